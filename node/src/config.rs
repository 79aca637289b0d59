//! Settings: numbers and addresses that an operator chooses. Replaceable parts such as clock, disk
//! and network are components and do not belong here.
//!
//! A node's own file and the environment make up [`NodeConfig`]. The file given to `atoll init` is
//! a [`ClusterConfig`]; the cluster's metadata stores those settings from then on.
//!
//! The doc comments of sections and their fields are the text of `docs/reference/configuration.md`.

mod cluster;
mod credentials;
mod kubernetes;
mod loader;
mod memory;
mod monitoring;
mod node;
mod oidc;
#[cfg(test)]
mod reference;
mod region;
pub mod single;
mod source;
mod units;

pub use cluster::{ClusterConfig, ClusterSection, RegionConfigFile, RegionSection};
pub use credentials::{BrokerConfigError, CredentialFileError, broker_config};
pub use kubernetes::{KubernetesSection, StatefulSetSection};
pub use loader::{ConfigError, load, override_settings, print_with_sources};
pub use memory::MemoryBudget;
pub use monitoring::{StatisticsSection, TracingSection};
pub use node::{
    AdvertiseSection, ClusterJoinSection, CredentialsSection, CutOffReadiness, FeastCompat,
    FeastSection, HistorySection, ListenSection, LogFormat, LogSection, NodeConfig, NodeRole,
    NodeSection, Password, RemoteReadCacheSection, SchemaRegistrySection, SourceBrokersSection,
    StoreSection, TlsSection,
};
pub use oidc::OidcSection;
pub use region::{KafkaSection, KafkaSecurity, ObjectStoreSection};
pub use registry::region::{Durability, LinkTransport};
pub use units::{ByteSize, ConfigDuration, ItemCount};
