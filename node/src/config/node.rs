//! The settings file of a node, and the defaults.

use super::{
    KubernetesSection, OidcSection,
    region::KafkaSecurity,
    units::{ByteSize, ConfigDuration},
};
use kafka::SaslMechanism;
use proto::{limits, name::Name};
use registry::region::Durability;
use serde::{Deserialize, Serialize};
use shards::shard::SyncPolicy;
use std::{collections::BTreeMap, fmt, net::SocketAddr, path::PathBuf, time::Duration};

/// All settings of one node's file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    #[serde(default)]
    pub cluster: ClusterJoinSection,
    /// The identity and the roles of the node.
    pub node: NodeSection,
    #[serde(default)]
    pub listen: ListenSection,
    #[serde(default)]
    pub advertise: AdvertiseSection,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsSection>,
    #[serde(default)]
    pub store: StoreSection,
    #[serde(default)]
    pub history: HistorySection,
    #[serde(default)]
    pub remote_read_cache: RemoteReadCacheSection,
    #[serde(default)]
    pub feast: FeastSection,
    #[serde(default)]
    pub log: LogSection,
    /// The brokers of sources, by the names that definitions use. All nodes of the region that reads
    /// a source need its section.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kafka: BTreeMap<String, SourceBrokersSection>,
    /// The schema registries of sources, by the names that definitions use. All nodes of the region
    /// that reads a source need its section.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schema_registry: BTreeMap<String, SchemaRegistrySection>,
    /// Credentials for Kafka brokers and schema registries, by the names that their settings use. When
    /// one of their files changes, the node connects anew.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub credentials: BTreeMap<String, CredentialsSection>,
    /// The OpenID Connect providers whose tokens this node accepts, one section for each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub oidc: Vec<OidcSection>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<KubernetesSection>,
}

impl NodeConfig {
    /// The default settings of a node.
    pub fn new(node: NodeSection) -> Self {
        Self {
            cluster: ClusterJoinSection::default(),
            node,
            listen: ListenSection::default(),
            advertise: AdvertiseSection::default(),
            tls: None,
            store: StoreSection::default(),
            history: HistorySection::default(),
            remote_read_cache: RemoteReadCacheSection::default(),
            feast: FeastSection::default(),
            log: LogSection::default(),
            kafka: BTreeMap::new(),
            schema_registry: BTreeMap::new(),
            credentials: BTreeMap::new(),
            oidc: Vec::new(),
            kubernetes: None,
        }
    }

    /// The address under which other nodes reach this one.
    pub fn peer_address(&self) -> String {
        let advertised = self.advertise.peer.clone();
        advertised.unwrap_or_else(|| self.listen.peer.to_string())
    }

    /// The address under which clients reach the gRPC listener.
    pub fn grpc_address(&self) -> String {
        let advertised = self.advertise.grpc.clone();
        advertised.unwrap_or_else(|| self.listen.grpc.to_string())
    }

    /// Finds the credentials with a name. `-` and `_` count as the same, because names of
    /// environment variables cannot have a `-`.
    pub fn find_credentials(&self, name: &str) -> Option<&CredentialsSection> {
        let matching_section =
            self.credentials.iter().find(|(section, _)| is_same_key(section, name));
        matching_section.map(|(_, section)| section)
    }
}

/// Whether two keys are the same except for `-` and `_`. An environment variable has `_` where a
/// key in a file may have `-`.
pub(super) fn is_same_key(one: &str, other: &str) -> bool {
    one.replace('-', "_") == other.replace('-', "_")
}

/// What a node logs, and in which form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct LogSection {
    /// The form of each line.
    pub format: LogFormat,
    /// Also logs the entries of the audit log, with the target `atoll::audit`. For nodes whose data
    /// directory does not outlive them.
    pub audit: bool,
    /// Lookups, and reads on behalf of other nodes, that take at least this long are logged as
    /// slow. "0s" logs none.
    pub slow_lookup: ConfigDuration,
    /// Writes and deletions that take at least this long are logged as slow. "0s" logs none.
    pub slow_write: ConfigDuration,
}

/// See [`LogSection::format`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Text for people.
    #[default]
    Text,
    /// A JSON object.
    Json,
}

impl Default for LogSection {
    fn default() -> Self {
        Self {
            format: LogFormat::Text,
            audit: false,
            slow_lookup: ConfigDuration(Duration::from_millis(100)),
            slow_write: ConfigDuration(Duration::from_millis(500)),
        }
    }
}

impl LogSection {
    /// The target of the log lines that repeat entries of the audit log.
    pub const AUDIT_TARGET: &str = "atoll::audit";

    /// The duration from which a lookup counts as slow, if any does.
    pub fn slow_lookup(&self) -> Option<Duration> {
        Some(self.slow_lookup.0).filter(|span| !span.is_zero())
    }

    /// The duration from which a write counts as slow, if any does.
    pub fn slow_write(&self) -> Option<Duration> {
        Some(self.slow_write.0).filter(|span| !span.is_zero())
    }
}

/// Compatibility with clients of Feast.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct FeastSection {
    /// The project of requests that do not name one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub project: Option<Name>,
    /// Which behaviour to follow where Feast's specification and its Python server differ.
    pub compat: FeastCompat,
}

/// See [`FeastSection::compat`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum FeastCompat {
    /// As the specification says.
    #[default]
    Spec,
    /// As Feast's Python server does.
    Python,
}

/// The cluster that a node belongs to, and how the node finds it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ClusterJoinSection {
    /// The name of the cluster to join. A cluster with another name is refused.
    #[serde(default)]
    pub name: String,
    /// Peer addresses of some nodes in any region. A node with seeds and an empty data directory
    /// joins their cluster.
    #[serde(default)]
    pub seeds: Vec<String>,
    /// A file with the join token. A node without credentials needs it to join a secure cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub join_token_file: Option<PathBuf>,
    /// Only for the node that creates a secure cluster: the private key of its certificate authority, as
    /// PKCS #8 in PEM. Default: a new key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority_key_file: Option<PathBuf>,
    /// Only for the node that creates a secure cluster: a file with the first admin token. Default: a new
    /// token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin_token_file: Option<PathBuf>,
}

/// What a node does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum NodeRole {
    /// Stores rows.
    Node,
    /// Answers clients.
    Gateway,
    /// Votes on metadata. A node with this role alone stores nothing else.
    Voter,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NodeSection {
    /// The node's name, for people. Its id comes from its data directory.
    pub name: String,
    /// The region of the node.
    #[cfg_attr(test, schemars(with = "String"))]
    pub region: Name,
    /// The failure domain within the region. Replicas of a shard go to different zones.
    #[serde(default = "default_zone")]
    pub zone: String,
    /// What the node does.
    #[serde(default = "default_roles")]
    pub roles: Vec<NodeRole>,
    /// The folder of all its data.
    pub data_dir: PathBuf,
    /// The memory that the node may use, at least 512 MiB. Its index, caches and buffers follow from
    /// it. Default: the limit of its control group (cgroup), or else
    /// the memory of the machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<ByteSize>,
    /// What `/readyz` reports while the node reaches no other node of its region.
    #[serde(default)]
    pub when_cut_off: CutOffReadiness,
    /// How long the node keeps serving after SIGTERM while its shards or its votes are needed. The stop
    /// itself then takes at most 40 s more, and usually less than one.
    #[serde(default = "default_stop_within")]
    pub stop_within: ConfigDuration,
}

impl NodeSection {
    /// The settings of a node with all roles, and otherwise the defaults.
    pub fn new(name: String, region: Name, data_dir: PathBuf) -> Self {
        Self {
            name,
            region,
            zone: default_zone(),
            roles: default_roles(),
            data_dir,
            memory: None,
            when_cut_off: CutOffReadiness::default(),
            stop_within: default_stop_within(),
        }
    }

    /// Whether the node stores no rows and may not vote.
    pub fn is_stateless(&self) -> bool {
        self.roles.iter().all(|role| *role == NodeRole::Gateway)
    }
}

/// See [`NodeSection::when_cut_off`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum CutOffReadiness {
    /// The node is not ready, so that load balancers use other nodes.
    #[default]
    NotReady,
    /// The node stays ready. Its values may be stale, and its writes fail.
    Ready,
}

fn default_stop_within() -> ConfigDuration {
    ConfigDuration(Duration::from_secs(30))
}

fn default_zone() -> String {
    "default".into()
}

fn default_roles() -> Vec<NodeRole> {
    vec![NodeRole::Node, NodeRole::Gateway, NodeRole::Voter]
}

/// The addresses on which a node listens.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct ListenSection {
    /// gRPC for clients.
    pub grpc: SocketAddr,
    /// HTTP for clients, health and metrics.
    pub http: SocketAddr,
    /// Other nodes of the region, and metadata (TCP).
    pub peer: SocketAddr,
    /// Other regions (UDP, QUIC).
    pub link: SocketAddr,
    /// Gossip in the region about liveness and load (UDP).
    pub gossip: SocketAddr,
    /// HTTP without TLS for `/healthz`, `/readyz` and `/syncz` only. It answers from the start of the
    /// process on. Default: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probes: Option<SocketAddr>,
    /// After about this time, a gRPC client is asked to reconnect, so that a load balancer can give it a gateway that was
    /// added since. Running calls and streams continue. At least 1 s. Default: no limit; the Helm chart sets 30 minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_connection_age: Option<ConfigDuration>,
    /// Allows addresses other than loopback without TLS and access control.
    pub allow_insecure: bool,
}

impl Default for ListenSection {
    fn default() -> Self {
        Self::with_ports_from(6570)
    }
}

impl ListenSection {
    /// Loopback, on five ports from `port`.
    pub fn with_ports_from(port: u16) -> Self {
        let address_at = |offset: u16| SocketAddr::from(([127, 0, 0, 1], port + offset));
        Self {
            grpc: address_at(0),
            http: address_at(1),
            peer: address_at(2),
            link: address_at(3),
            gossip: address_at(4),
            probes: None,
            max_connection_age: None,
            allow_insecure: false,
        }
    }

    /// The first client address that is not loopback, with its key.
    pub fn unsecured_client_address(&self) -> Option<(&'static str, SocketAddr)> {
        let client_addresses = [("grpc", self.grpc), ("http", self.http)];
        client_addresses.into_iter().find(|(_, address)| !address.ip().is_loopback())
    }

    /// The first address that is not loopback, with its key.
    pub fn unsecured_address(&self) -> Option<(&'static str, SocketAddr)> {
        let all = [
            ("grpc", self.grpc),
            ("http", self.http),
            ("peer", self.peer),
            ("link", self.link),
            ("gossip", self.gossip),
        ];
        all.into_iter().find(|(_, address)| !address.ip().is_loopback())
    }
}

/// The addresses under which others reach a node, as `HOST:PORT`. The default of each is the address
/// on which the node listens.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct AdvertiseSection {
    /// gRPC for clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc: Option<String>,
    /// HTTP for clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// Nodes of the region, and metadata.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// Other regions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// Gossip about liveness and load.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gossip: Option<String>,
}

/// TLS for clients, on gRPC and HTTP. The section turns it on, also if it is empty. Files are
/// reloaded when they change.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct TlsSection {
    /// The certificate and its chain, as PEM. Default: a certificate from the cluster's authority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_file: Option<PathBuf>,
    /// The private key of the certificate, as PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// If set, clients must also present a certificate from one of the authorities in this file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_ca_file: Option<PathBuf>,
    /// Further host names for the certificate from the cluster's authority, such as that of a load balancer.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

/// Disk and memory of a node's store.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct StoreSection {
    /// The disk space that the store may use. Writes that would exceed it are refused.
    pub max_bytes: ByteSize,
    /// The memory that the index may use. New keys are refused once three quarters are in use.
    /// Default: what is left of `node.memory`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index_memory: Option<ByteSize>,
    /// The memory that the cache of frequently read rows may use. It is allocated as needed.
    /// Default: a share of `node.memory`, at most 1 GiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub row_cache: Option<ByteSize>,
    /// The size of one segment file of the log, from 2 MiB to 256 MiB.
    pub segment_bytes: ByteSize,
    /// When a write counts as durable: with `"fsync"` when it is on disk, with `"replicated"` when
    /// it is in the memory of several nodes. Must be the same on all nodes of a region, and cannot
    /// be changed later.
    #[cfg_attr(test, schemars(with = "String"))]
    pub durability: Durability,
    /// With `durability = "replicated"`: how long written data may wait for its sync.
    pub sync_within: ConfigDuration,
    /// With `durability = "replicated"`: how much written data may wait for its sync. Beyond it
    /// writes wait for the disk.
    pub sync_bytes: ByteSize,
    /// How long the bytes of overwritten, deleted or erased rows may stay in files. Must be the
    /// same on all nodes, because the receipts of `atoll erase` state it for all of them. Keep it above
    /// 20 minutes outside tests: with less, a restarted node forgets request ids before their ten minutes end.
    pub erase_within: ConfigDuration,
    /// The most that this node sends to others when replicas are moved or copied, as rows take it in memory. At least
    /// 1 MiB. It must exceed the rate of writes to the shards that move, or they never catch up.
    pub move_bytes_per_second: ByteSize,
    /// How much of the log is retained to detect retried requests. The settings file cannot change
    /// it, because it must cover the time during which clients may retry. Only tests whose clients
    /// give up sooner may shorten it.
    #[serde(skip)]
    pub deduplication_window: ConfigDuration,
}

impl StoreSection {
    /// Fails if a size is out of range. Only simulations, whose writes fit smaller segments, skip this check.
    pub fn check_sizes(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.move_bytes_per_second.0 >= 1 << 20,
            "store.move_bytes_per_second is too low for a replica to be copied; set at least \"1MiB\""
        );
        anyhow::ensure!(
            (2 << 20..=256 << 20).contains(&self.segment_bytes.0),
            "store.segment_bytes is {}; choose a size from 2MiB to 256MiB",
            self.segment_bytes
        );
        Ok(())
    }

    /// When written batches are synced.
    pub fn sync_policy(&self) -> SyncPolicy {
        match self.durability {
            Durability::Fsync => SyncPolicy::EachBatch,
            Durability::Replicated => SyncPolicy::Periodic {
                max_delay_micros: u64::try_from(self.sync_within.0.as_micros()).unwrap_or(u64::MAX),
                max_unsynced_bytes: self.sync_bytes.0,
            },
        }
    }
}

impl Default for StoreSection {
    fn default() -> Self {
        Self {
            max_bytes: ByteSize(100 << 30),
            index_memory: None,
            row_cache: None,
            segment_bytes: ByteSize(64 << 20),
            durability: Durability::Fsync,
            sync_within: ConfigDuration(Duration::from_millis(100)),
            sync_bytes: ByteSize(16 << 20),
            erase_within: ConfigDuration(limits::ERASE_WITHIN),
            move_bytes_per_second: ByteSize(128 << 20),
            deduplication_window: ConfigDuration(limits::REQUEST_ID_WINDOW),
        }
    }
}

/// How a node archives writes for training sets, if its region has an object store. Use the same
/// settings on all nodes of a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct HistorySection {
    /// How long a write waits before it is archived, at least 1 s. A shorter time makes more files.
    pub interval: ConfigDuration,
    /// The files of each such period are merged when it has ended. Replaced files stay for as long,
    /// so it must exceed the time that a training set takes. At least 1 s.
    pub compact_every: ConfigDuration,
    /// How long a signed URL for a file of the history is valid, from 1 s to 1 h. Clients renew their
    /// URLs, so this only limits how long a revoked token can still download the files that it had asked for.
    pub url_lifetime: ConfigDuration,
}

impl Default for HistorySection {
    fn default() -> Self {
        Self {
            interval: ConfigDuration(Duration::from_mins(5)),
            compact_every: ConfigDuration(Duration::from_hours(24)),
            url_lifetime: ConfigDuration(Duration::from_mins(5)),
        }
    }
}

/// The gateway's cache for views that its region does not hold and that have `remote_reads: cache`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct RemoteReadCacheSection {
    /// Memory for cached rows. Default: a share of `node.memory`, at most 64 MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<ByteSize>,
    /// Disk space for cached rows.
    pub disk: ByteSize,
}

impl Default for RemoteReadCacheSection {
    fn default() -> Self {
        Self { memory: None, disk: ByteSize(1 << 30) }
    }
}

/// A section `[credentials.NAME]`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct CredentialsSection {
    /// The user name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
    /// A file that contains only the user name, for credentials whose name changes with the password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub username_file: Option<PathBuf>,
    /// A file that contains only the password. A line break at its end is ignored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// The password itself. It can only be set in the environment, and is never printed.
    #[serde(skip_serializing)]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub password: Option<Password>,
    /// The certificate authorities that sign the servers' certificates, as PEM. Default: the
    /// machine's own list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
}

/// A password. It is never printed.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Password(pub String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a password")
    }
}

/// A section `[kafka.NAME]`: brokers of topics that feed views.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SourceBrokersSection {
    /// The brokers to connect to first, as `HOST:PORT`.
    pub brokers: Vec<String>,
    /// The security protocol of connections to the brokers.
    #[serde(default)]
    pub security: KafkaSecurity,
    /// With a `sasl_…` protocol: `"PLAIN"`, `"SCRAM-SHA-256"` or `"SCRAM-SHA-512"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub mechanism: Option<SaslMechanism>,
    /// The NAME of a section `[credentials.NAME]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<String>,
}

/// A section `[schema_registry.NAME]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SchemaRegistrySection {
    /// The `http://` or `https://` address of an API like that of Confluent's registry. Apicurio has
    /// it under `/apis/ccompat/v7`.
    pub url: String,
    /// The NAME of a section `[credentials.NAME]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<String>,
}
