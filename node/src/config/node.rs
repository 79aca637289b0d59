//! The settings file of a node, and the defaults.

use super::{
    KubernetesSection, OidcSection, StatisticsSection, TracingSection,
    region::KafkaSecurity,
    units::{ByteSize, ConfigDuration},
};
use kafka::{KafkaCompression, SaslMechanism};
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
    /// The node's name, location, roles and resources.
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
    #[serde(default)]
    pub statistics: StatisticsSection,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tracing: Option<TracingSection>,
    /// A Kafka cluster from which Atoll reads topics into views. A source's definition refers to
    /// the Kafka cluster by NAME. Add the section to every node in the region that reads the
    /// source.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kafka: BTreeMap<String, SourceBrokersSection>,
    /// A schema registry that Atoll uses to decode Kafka records. A source's definition refers to
    /// the registry by NAME. Add the section to every node in the region that reads the source.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schema_registry: BTreeMap<String, SchemaRegistrySection>,
    /// Credentials for Kafka brokers or a schema registry. Other sections refer to them with
    /// `credentials = "NAME"`. When one of the credential files changes, the node reconnects.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub credentials: BTreeMap<String, CredentialsSection>,
    /// Single sign-on with OpenID Connect. Add one `[[oidc]]` section for each identity provider
    /// (issuer) whose tokens this node should accept.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub oidc: Vec<OidcSection>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<KubernetesSection>,
}

impl NodeConfig {
    /// The host names and IP addresses at which clients reach this node: those that it listens on, and
    /// those that it advertises.
    pub fn host_names(&self) -> Vec<String> {
        let host = |address: &String| {
            let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
            host.trim_matches(['[', ']']).to_owned()
        };
        let advertised = [&self.advertise.grpc, &self.advertise.http, &self.advertise.peer];
        let advertised = advertised.into_iter().flatten().map(host);
        let listening = [self.listen.grpc, self.listen.http].map(|address| address.ip());
        let mut names: Vec<String> = listening
            .iter()
            .filter(|ip| !ip.is_unspecified())
            .map(ToString::to_string)
            .chain(advertised)
            .collect();
        names.extend(self.tls.iter().flat_map(|tls| tls.names.iter().cloned()));
        names.extend(["localhost".to_owned(), "127.0.0.1".to_owned()]);
        names.sort();
        names.dedup();
        names
    }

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
            statistics: StatisticsSection::default(),
            tracing: None,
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

/// What the node logs, and in which format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct LogSection {
    /// The format of log lines.
    pub format: LogFormat,
    /// Whether to copy audit log entries to the node's ordinary log, with the target
    /// `atoll::audit`. Turn this on if the data directory is deleted together with the node.
    pub audit: bool,
    /// Lookups that take at least this long are logged as slow, as are reads on behalf of other
    /// nodes. `"0s"` turns this logging off.
    pub slow_lookup: ConfigDuration,
    /// Writes and deletions that take at least this long are logged as slow. `"0s"` turns this
    /// logging off.
    pub slow_write: ConfigDuration,
}

/// See [`LogSection::format`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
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

/// Settings for the Feast-compatible API, which lets existing Feast clients use Atoll.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct FeastSection {
    /// The project to use when a Feast request does not name a project.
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
    /// Follow Feast's specification.
    #[default]
    Spec,
    /// Behave like Feast's Python server.
    Python,
}

/// The cluster that a node belongs to, and how the node finds it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ClusterJoinSection {
    /// The name of the cluster to join. The node refuses to join a cluster with a different name.
    #[serde(default)]
    pub name: String,
    /// The peer addresses of a few existing nodes, in any region. A node that starts with an empty
    /// data directory contacts these nodes to join their cluster.
    #[serde(default)]
    pub seeds: Vec<String>,
    /// A file that contains a join token. A new node needs this token to join a secure cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub join_token_file: Option<PathBuf>,
    /// A PEM file with the private key (PKCS #8) for the cluster's certificate authority. Only the
    /// node that creates a secure cluster uses this setting. By default, the node generates a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority_key_file: Option<PathBuf>,
    /// A file that contains the first admin token. Only the node that creates a secure cluster uses
    /// this setting. By default, the node generates a token.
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
    /// Answers client requests.
    Gateway,
    /// Votes in the Raft groups that manage the cluster's metadata. A node with only this role
    /// stores no rows.
    Voter,
    /// Lets a gateway keep a temporary copy of the entities with `copies: every_node`, so that it
    /// reads their rows without asking a node.
    Reference,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NodeSection {
    /// A human-readable name for the node. The cluster identifies the node by an ID that is stored
    /// in the data directory.
    pub name: String,
    /// The region that the node belongs to.
    #[cfg_attr(test, schemars(with = "String"))]
    pub region: Name,
    /// The node's failure domain within the region, such as an availability zone. Atoll places a
    /// shard's replicas in different zones.
    #[serde(default = "default_zone")]
    pub zone: String,
    /// The roles that the node performs.
    #[serde(default = "default_roles")]
    pub roles: Vec<NodeRole>,
    /// The directory in which the node stores all of its data.
    pub data_dir: PathBuf,
    /// How much memory the node may use, at least 512 MiB. The node sizes its index, caches and
    /// buffers from this value. Defaults to the container's (cgroup) memory limit, or to the
    /// machine's memory if there is no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<ByteSize>,
    /// What `/readyz` reports while the node cannot reach any other node in its region.
    #[serde(default)]
    pub when_cut_off: CutOffReadiness,
    /// The longest time that the node keeps serving after SIGTERM while the cluster still needs its
    /// shards or Raft votes. The shutdown that follows usually takes less than 1 s, and at most 40
    /// s.
    #[serde(default = "default_stop_within")]
    pub stop_within: ConfigDuration,
    /// How long the node accepts the cluster's access tokens while it cannot reach a quorum of the
    /// global Raft group, and therefore cannot learn that a token was revoked. A restart begins the
    /// period again.
    #[serde(default = "default_trust_tokens_for")]
    pub trust_tokens_for: ConfigDuration,
    /// How long a gateway that has left a secure cluster can return with its certificate. After that,
    /// it needs a join token. The setting of the region's Raft leader applies.
    #[serde(default = "default_lock_out_gateways_after")]
    pub lock_out_gateways_after: ConfigDuration,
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
            trust_tokens_for: default_trust_tokens_for(),
            lock_out_gateways_after: default_lock_out_gateways_after(),
        }
    }

    /// Whether the node stores no rows that count as a copy, and may not vote.
    pub fn is_stateless(&self) -> bool {
        self.roles.iter().all(|role| matches!(role, NodeRole::Gateway | NodeRole::Reference))
    }

    /// Whether the node is a gateway with read replicas in a temporary store.
    pub fn has_reference_store(&self) -> bool {
        self.roles.contains(&NodeRole::Reference)
    }

    /// Fails if the roles make no sense together.
    pub fn check_roles(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            !self.roles.is_empty(),
            "node.roles is empty; set it to one or more of \"node\", \"gateway\" and \"voter\""
        );
        let has_role = |role| self.roles.contains(&role);
        anyhow::ensure!(
            !self.has_reference_store() || has_role(NodeRole::Gateway) && !has_role(NodeRole::Node),
            "node.roles has \"reference\", which is for gateways that store no shards; use \
             [\"gateway\", \"reference\"], or remove \"reference\", because the role \"node\" \
             stores the entities with `copies: every_node` anyway"
        );
        Ok(())
    }
}

/// See [`NodeSection::when_cut_off`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum CutOffReadiness {
    /// The node reports that it is not ready, so load balancers send requests to other nodes.
    #[default]
    NotReady,
    /// The node stays ready. Lookups may return stale values, and writes fail.
    Ready,
}

fn default_stop_within() -> ConfigDuration {
    ConfigDuration(Duration::from_secs(30))
}

/// Long enough for a machine to reboot, or for a network to be repaired.
fn default_lock_out_gateways_after() -> ConfigDuration {
    ConfigDuration(Duration::from_hours(1))
}

/// Long enough for a region to keep serving through a network partition.
fn default_trust_tokens_for() -> ConfigDuration {
    ConfigDuration(Duration::from_hours(24))
}

fn default_zone() -> String {
    "default".into()
}

fn default_roles() -> Vec<NodeRole> {
    vec![NodeRole::Node, NodeRole::Gateway, NodeRole::Voter]
}

/// The addresses on which the node listens, each as `IP:PORT`. With the defaults, only programs on
/// the same machine can connect.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct ListenSection {
    /// The address for gRPC requests from clients.
    pub grpc: SocketAddr,
    /// The address for HTTP requests from clients, health checks and metrics.
    pub http: SocketAddr,
    /// The address for traffic from other nodes in the region, and for cluster metadata (TCP).
    pub peer: SocketAddr,
    /// The address for traffic from other regions (QUIC over UDP).
    pub link: SocketAddr,
    /// The address for gossip, by which a region's nodes report their liveness and load to each
    /// other (UDP).
    pub gossip: SocketAddr,
    /// An optional address for health probes, which serves only `/healthz`, `/readyz` and `/syncz`,
    /// without TLS. This address answers as soon as the process starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probes: Option<SocketAddr>,
    /// The approximate connection age at which the node asks a gRPC client to reconnect, at least 1
    /// s. Reconnecting lets a load balancer move clients to newly added gateways, and does not
    /// interrupt running calls or streams. There is no limit by default, but the Helm chart sets 30
    /// minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_connection_age: Option<ConfigDuration>,
    /// How long an idle HTTP/1 connection stays open. Make it longer than the idle timeout of your
    /// load balancer, which may otherwise answer 502. Google's load balancers need 620 s.
    pub http_idle_timeout: ConfigDuration,
    /// Whether the node may listen on non-loopback addresses without TLS and access control.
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
            http_idle_timeout: ConfigDuration(gateway::http::DEFAULT_IDLE_TIMEOUT),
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

/// The addresses that clients and other nodes use to reach this node, each as `HOST:PORT`. Each
/// address defaults to the matching address in `[listen]`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct AdvertiseSection {
    /// The address that clients use for gRPC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc: Option<String>,
    /// The address that clients use for HTTP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// The address that other nodes use for traffic within the region, and for cluster metadata.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// The address that nodes in other regions connect to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// The address to which other nodes send gossip about their liveness and load.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gossip: Option<String>,
}

/// TLS for client connections over gRPC and HTTP. Adding the `[tls]` section turns TLS on, even if
/// the section is empty. The node reloads the certificate and key files when they change.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct TlsSection {
    /// A PEM file with the server certificate and its chain. By default, the cluster's own
    /// certificate authority issues a certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_file: Option<PathBuf>,
    /// A PEM file with the server certificate's private key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// A file with CA certificates for mutual TLS. If set, clients must present a certificate that
    /// one of these authorities has signed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_ca_file: Option<PathBuf>,
    /// Additional host names to include in the certificate that the cluster issues, such as a load
    /// balancer's name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

/// Disk, memory and durability settings for the node's part of the online store.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct StoreSection {
    /// How much disk space the store may use. The node refuses writes that would exceed this limit.
    pub max_bytes: ByteSize,
    /// How much memory the key index may use. The node refuses new keys once 75 % of this memory is
    /// in use. Defaults to the part of `node.memory` that is not needed for anything else.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index_memory: Option<ByteSize>,
    /// How much memory the cache of frequently read rows may use. The memory is allocated as
    /// needed. Defaults to a share of `node.memory`, at most 1 GiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub row_cache: Option<ByteSize>,
    /// The size of each file (segment) in the store's log, from 2 MiB to 256 MiB.
    pub segment_bytes: ByteSize,
    /// When a write counts as durable. With `"fsync"`, the write must be on disk. With
    /// `"replicated"`, it only needs to be in the memory of several nodes. The value must be the
    /// same on all nodes of a region, and cannot be changed later.
    #[cfg_attr(test, schemars(with = "String"))]
    pub durability: Durability,
    /// How long written data may wait before it is synced to disk. Applies only with `durability =
    /// "replicated"`.
    pub sync_within: ConfigDuration,
    /// How much written data may be waiting to be synced to disk. Above this limit, new writes wait
    /// for the disk. Applies only with `durability = "replicated"`.
    pub sync_bytes: ByteSize,
    /// How long overwritten, deleted or erased data may remain in files before it is physically
    /// removed. Use the same value on all nodes, because `atoll erase` promises this deadline for
    /// all of them. The minimum is 20 minutes, because a restarted node would otherwise forget
    /// request IDs too early. For tests, a node that listens only on loopback accepts less.
    pub erase_within: ConfigDuration,
    /// How much data this node may send per second when replicas are moved or copied, measured by
    /// the rows' size in memory. The minimum is 1 MiB. The value must exceed the write rate of the
    /// moving shards, or the new replicas never catch up.
    pub move_bytes_per_second: ByteSize,
    /// How many times as long bulk loads, compaction, builds and archiving may take while they make
    /// this node's lookups wait for the disk, from 1 to 100. With 1, they do not pause for the disk.
    pub max_background_slowdown: u32,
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
            (1..=100).contains(&self.max_background_slowdown),
            "store.max_background_slowdown is {}; choose a number from 1 to 100",
            self.max_background_slowdown
        );
        anyhow::ensure!(
            (2 << 20..=256 << 20).contains(&self.segment_bytes.0),
            "store.segment_bytes is {}; choose a size from 2MiB to 256MiB",
            self.segment_bytes
        );
        Ok(())
    }

    /// Refuses a deadline for erasures that the node could not keep without forgetting recent requests.
    pub fn check_erase_within(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.erase_within.0 >= 2 * limits::REQUEST_ID_WINDOW,
            "store.erase_within is too short, so a restarted node could apply a retried write twice; \
             set at least \"20m\""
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
            max_background_slowdown: 8,
            deduplication_window: ConfigDuration(limits::REQUEST_ID_WINDOW),
        }
    }
}

/// How the node archives writes to the history, the offline store from which training sets are
/// built. These settings apply if the region has an object store. Use the same values on all nodes
/// of a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct HistorySection {
    /// How long a write waits before the node archives it, at least 1 s. A shorter interval keeps
    /// the history more current, but creates more files.
    pub interval: ConfigDuration,
    /// How often the history's files are merged, at least 1 s. The replaced files are kept for one
    /// more such period. Choose a period longer than it takes to build a training set, so that no
    /// file is deleted while it is being read.
    pub compact_every: ConfigDuration,
    /// How long a signed download URL for a history file is valid, from 1 s to 1 h. Clients renew
    /// their URLs automatically. The setting therefore only limits how long a client can keep using
    /// its existing URLs after its token is revoked.
    pub url_lifetime: ConfigDuration,
    /// How long the buckets can restore a deleted object, through soft delete or old versions. An
    /// erasure is complete only after this time. The default is 7 days for `gs://` and `az://`, as
    /// in a new bucket there, and otherwise `"0s"`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub soft_delete: Option<ConfigDuration>,
}

impl Default for HistorySection {
    fn default() -> Self {
        Self {
            interval: ConfigDuration(Duration::from_mins(5)),
            compact_every: ConfigDuration(Duration::from_hours(24)),
            url_lifetime: ConfigDuration(Duration::from_mins(5)),
            soft_delete: None,
        }
    }
}

/// The cache for rows that a gateway fetches from other regions. The cache is used for views that
/// set `remote_reads: cache` and are not stored in the gateway's own region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct RemoteReadCacheSection {
    /// How much memory the cached rows may use. Defaults to a share of `node.memory`, at most 64
    /// MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<ByteSize>,
    /// How much disk space the cached rows may use.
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
    /// A file that contains only the user name. Use a file if the user name is rotated together
    /// with the password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub username_file: Option<PathBuf>,
    /// A file that contains only the password. A line break at its end is ignored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// The password. You can only set this key through an environment variable, and Atoll never
    /// prints the value.
    #[serde(skip_serializing)]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub password: Option<Password>,
    /// A PEM file with the CA certificates that verify the servers. Defaults to the system's
    /// trusted certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// A PEM file with the client certificate and its chain, for Kafka brokers that require mutual
    /// TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_file: Option<PathBuf>,
    /// A PEM file with the client certificate's private key, which must not be encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// For `OAUTHBEARER`: a file that contains only the token. The node rereads it every five
    /// seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// For `OAUTHBEARER`: the token endpoint of an OAuth 2.0 server. The user name is the client ID,
    /// and the password is the client secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_url: Option<String>,
    /// The scope to request from `token_url`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
    /// For `OAUTHBEARER`: the AWS region of an Amazon MSK cluster with IAM access control. The node
    /// finds its AWS credentials as it does for S3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aws_region: Option<String>,
    /// SASL extensions to send with the token, each as `KEY=VALUE`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub token_extensions: Vec<String>,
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
    /// The bootstrap brokers, each as `HOST:PORT`.
    pub brokers: Vec<String>,
    /// The security protocol of connections to the brokers.
    #[serde(default)]
    pub security: KafkaSecurity,
    /// The SASL mechanism, if `security` is a `sasl_…` protocol: `"PLAIN"`, `"SCRAM-SHA-256"`,
    /// `"SCRAM-SHA-512"` or `"OAUTHBEARER"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub mechanism: Option<SaslMechanism>,
    /// How Atoll compresses dead letters: `"lz4"`, `"zstd"`, `"gzip"` or `"none"`. Defaults to
    /// `"lz4"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub compression: Option<KafkaCompression>,
    /// The name of the `[credentials.NAME]` section to connect with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<String>,
}

/// A section `[schema_registry.NAME]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SchemaRegistrySection {
    /// The `http://` or `https://` URL of a Confluent-compatible schema registry API. Apicurio
    /// serves this API under `/apis/ccompat/v7`.
    pub url: String,
    /// The name of the `[credentials.NAME]` section to connect with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn erase_within_below_twenty_minutes_is_refused() {
        for (seconds, is_allowed) in [(1_199, false), (1_200, true)] {
            let erase_within = ConfigDuration(Duration::from_secs(seconds));
            let store = StoreSection { erase_within, ..StoreSection::default() };
            assert_eq!(store.check_erase_within().is_ok(), is_allowed);
        }
    }
}
