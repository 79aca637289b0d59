//! Settings: numbers and addresses that an operator chooses. Replaceable parts such as clock, disk
//! and network are components and do not belong here.
//!
//! A node's own file and the environment make up [`NodeConfig`]. The file given to `atoll init` is
//! a [`ClusterConfig`]; the cluster's metadata stores those settings from then on.

mod cluster;
mod credentials;
mod loader;
mod node;
mod region;
mod source;
mod units;

pub use cluster::{ClusterConfig, ClusterSection, RegionConfigFile, RegionSection};
pub use credentials::{
    BrokerConfigError, CredentialFileError, CredentialsSection, Password, broker_config,
};
pub use loader::{ConfigError, load, override_settings, print_with_sources};
pub use node::{
    AdvertiseSection, ClusterJoinSection, FeastCompat, FeastSection, ListenSection, LogSection,
    NodeConfig, NodeRole, NodeSection, RemoteReadCacheSection, StoreSection, TlsSection,
};
pub use raft::registry::region::{Durability, LinkTransport};
pub use region::{KafkaSection, KafkaSecurity, ObjectStoreSection};
pub use source::{SchemaRegistrySection, SourceBrokersSection};
pub use units::{ByteSize, ConfigDuration, ItemCount};

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Serialize;
    use toml::{Table, Value};

    const REFERENCE: &str = include_str!("../../docs/reference/configuration.md");
    /// Stands for values that have no default.
    const REQUIRED: &str = "required";

    /// Checks that the reference has each key of a section with its default.
    #[track_caller]
    fn check_reference(section: &str, settings: &impl Serialize) {
        check_table(section, &Table::try_from(settings).unwrap());
    }

    #[track_caller]
    fn check_table(section: &str, table: &Table) {
        for (key, value) in table {
            let key = format!("{section}{key}");
            if let Value::Table(inner) = value {
                check_table(&format!("{key}."), inner);
                continue;
            }
            let default = match value.to_string() {
                text if text.contains(REQUIRED) => REQUIRED.to_owned(),
                text => format!("`{text}`"),
            };
            let row = format!("| `{key}` | {default} |");
            assert!(
                REFERENCE.contains(&row),
                "docs/reference/configuration.md has no row {row}"
            );
        }
    }

    #[test]
    fn reference_has_every_key_with_its_default() {
        let node = "[node]\nname = \"required\"\nregion = \"required\"\ndata_dir = \"required\"";
        check_reference("", &toml::from_str::<NodeConfig>(node).unwrap());
        let cluster = "name = \"required\"";
        check_reference(
            "cluster.",
            &toml::from_str::<ClusterSection>(cluster).unwrap(),
        );
        check_reference(
            "region.",
            &toml::from_str::<RegionSection>(cluster).unwrap(),
        );
        let kafka = "brokers = [\"required\"]";
        check_reference(
            "region.kafka.",
            &toml::from_str::<KafkaSection>(kafka).unwrap(),
        );
    }
}
