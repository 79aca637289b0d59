//! Initializes a cluster at an empty node: the call of `atoll init`, its handler, and the checks of
//! the settings.

use crate::config::{
    ClusterConfig, Durability, KafkaSection, NodeConfig, NodeRole, ObjectStoreSection,
    RegionSection, TlsSection,
};
use anyhow::{Context as _, bail, ensure};
use async_trait::async_trait;
use futures::future::join_all;
use metadata::group::MetadataGroup;
use net::{https::read_file, network::Network};
use peer::{
    Call, ClusterMembership, ClusterProbeOutcome, Handler, INITIALIZING, Json, LocalNode,
    PeerCallError, PeerHandlerError, SingleCallError, TrafficClass, call_address, probe_cluster,
};
use proto::{
    environment::Entropy,
    format::ClusterFormat,
    id::{ClusterId, NodeId, ProcessRunId},
    plural::counted,
    shard::{ShardHashAlgorithm, Sharding},
};
use registry::{
    Registry, RegistryRequest,
    access::{ClusterSecurity, TokenHash, TokenSecret},
    region,
    restore::RestoreSource,
};
use serde::{Deserialize, Serialize};
use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    sync::{
        mpsc::{self, error::TrySendError},
        oneshot, watch,
    },
    time::{Instant, sleep, timeout},
};

/// How long a seed may take to say whether it belongs to a cluster.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The end of the refusal by a node that cannot compare the settings with its cluster yet.
const STILL_STARTING: &str = "is still starting; try again when it is ready";
/// The end of the refusal by a node with a seed that does not answer.
const SILENT_SEED: &str =
    "or pass --ignore-silent-seeds if you are sure that there is no cluster yet";
/// How long such a seed has to start.
const SEED_WAIT: Duration = Duration::from_secs(10);
/// How long the answer to `atoll init` waits for the node's gateway.
const GATEWAY_WAIT: Duration = Duration::from_secs(20);
/// The unit of the pause before such a node is called again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The cluster to initialize.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct InitOptions {
    pub config: ClusterConfig,
    /// The backup that will be restored into the cluster, if there is one. The cluster accepts no
    /// clients before that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreSource>,
    #[serde(default)]
    pub overrides: InitOverrides,
}

/// What lets a node initialize a cluster although it would refuse by default.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct InitOverrides {
    /// Proves that a caller on another machine knows the token in `cluster.admin_token_file`. The
    /// connection has no TLS yet, so the token itself is not sent.
    pub admin_token_hash: Option<TokenHash>,
    /// Whether the caller knows that the seeds which do not answer belong to no cluster.
    pub ignores_silent_seeds: bool,
}

impl InitOverrides {
    /// No cluster has this id, so the hash is worth nothing once the cluster exists.
    const HASH_SALT: ClusterId = ClusterId(0);

    pub fn hash_admin_token(token: &TokenSecret) -> TokenHash {
        token.hash(Self::HASH_SALT)
    }

    /// Checks a caller on another machine, because whoever initializes a node controls it.
    fn check_admin_token(&self, file: Option<&Path>) -> anyhow::Result<()> {
        let (Some(hash), Some(file)) = (&self.admin_token_hash, file) else {
            bail!(
                "it creates a cluster only for a command on its own machine; run the command there, with \
                 127.0.0.1 in --at if the node listens on all addresses, or set cluster.admin_token_file on the \
                 node and pass the same token with --admin-token-file"
            );
        };
        let token = TokenSecret::parse(&read_file(file)?).context("cluster.admin_token_file")?;
        ensure!(
            token.matches(hash, Self::HASH_SALT),
            "--admin-token-file has another token than the node's cluster.admin_token_file"
        );
        Ok(())
    }
}

/// Returns the check for calls from other machines. It passes those that cannot create a cluster.
pub fn remote_init_check(
    settings: &NodeConfig,
    membership: ClusterMembership,
) -> impl Fn(&InitOptions) -> Result<(), PeerHandlerError> + Send + Sync + use<> {
    let token_file = settings.cluster.admin_token_file.clone();
    let is_in_kubernetes = settings.kubernetes.is_some();
    move |options| {
        if is_in_kubernetes || membership.cluster().is_some() {
            return Ok(());
        }
        let checked = options.overrides.check_admin_token(token_file.as_deref());
        checked.map_err(|error| PeerHandlerError(format!("{error:#}")))
    }
}

/// An initialized cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitializedCluster {
    pub cluster: ClusterId,
    /// The node that initialized it.
    pub node: NodeId,
    /// The address of that node for clients, with `https://` in front if it uses TLS.
    pub gateway: String,
    /// The file on that node with the first access token, if the cluster is secured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_token: Option<PathBuf>,
    /// Whether the node belonged to this cluster before the call, which then changed nothing.
    #[serde(default)]
    pub has_existed: bool,
}

/// Why a cluster was not initialized.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The cluster's settings are invalid.
    #[error("{0}")]
    Settings(anyhow::Error),
    /// No node answers at the address.
    #[error(
        "no node answers at {address}: {reason}; start one with `atoll serve --config FILE` and use its listen.peer address"
    )]
    Unreachable {
        address: String,
        /// Why the connection failed.
        reason: String,
    },
    /// The node already belongs to a secure cluster.
    #[error("the node at {address} already belongs to a secure cluster")]
    Secured { address: String },
    /// The node refused the request.
    #[error("the node at {address} refused: {reason}")]
    Refused {
        address: String,
        /// Why the node refused.
        reason: String,
    },
    /// The node did not answer in time, so the cluster may or may not be initialized.
    #[error(
        "the node at {address} did not answer in time; run `atoll status` to see whether the cluster was initialized"
    )]
    Unknown { address: String },
}

/// Initializes a cluster at the empty node with the peer address `address`. If that node belongs to
/// an open cluster with these settings, the call succeeds and changes nothing. It waits for such a
/// node to finish its start, and for other calls at the node or its seeds, for at most `timeout`.
pub async fn init(
    network: &dyn Network,
    entropy: &dyn Entropy,
    address: &str,
    options: &InitOptions,
    timeout: Duration,
) -> Result<InitializedCluster, InitError> {
    let started = Instant::now();
    let is_worth_waiting = |reason: &str| {
        if reason.ends_with(SILENT_SEED) {
            return started.elapsed() < SEED_WAIT;
        }
        (reason.ends_with(STILL_STARTING) || reason.contains(INITIALIZING))
            && started.elapsed() < timeout
    };
    loop {
        match try_init(network, entropy, address, options, timeout).await {
            Err(InitError::Refused { reason, .. }) if is_worth_waiting(&reason) => {
                // Calls that have refused each other must not meet again.
                sleep(RETRY_INTERVAL * (1 + entropy.id() % 10) as u32).await;
            }
            result => return result,
        }
    }
}

async fn try_init(
    network: &dyn Network,
    entropy: &dyn Entropy,
    address: &str,
    options: &InitOptions,
    timeout: Duration,
) -> Result<InitializedCluster, InitError> {
    options.config.check().map_err(InitError::Settings)?;
    let me = LocalNode {
        cluster: ClusterMembership::default(),
        node: NodeId(entropy.id()),
        process_run: ProcessRunId(entropy.id()),
        security: peer::security::PeerSecurity::default(),
    };

    let result = call_address(network, &me, address, options, timeout).await;
    let address = address.to_owned();
    match result {
        Ok((_, cluster)) => Ok(cluster),
        Err(SingleCallError::Unreachable(error))
            if error.kind() == io::ErrorKind::PermissionDenied =>
        {
            match probe(network, &me, &address).await {
                Some(ClusterProbeOutcome::SecureCluster) => Err(InitError::Secured { address }),
                Some(_) | None => Err(InitError::Refused { address, reason: error.to_string() }),
            }
        }
        Err(SingleCallError::Unreachable(error)) => {
            Err(InitError::Unreachable { address, reason: error.to_string() })
        }
        Err(SingleCallError::Call(PeerCallError::Failed(peer_handler_error))) => {
            Err(InitError::Refused { address, reason: peer_handler_error.0 })
        }
        Err(SingleCallError::Call(_)) => Err(InitError::Unknown { address }),
    }
}

/// Returns `None` if no node answers at the address.
pub async fn probe(
    network: &dyn Network,
    me: &LocalNode,
    address: &str,
) -> Option<ClusterProbeOutcome> {
    let outcome = timeout(PROBE_TIMEOUT, probe_cluster(network, me, address)).await;
    outcome.ok()?.ok()
}

/// Checks that no seed belongs to a cluster, which a new one would compete with. A seed that does not
/// answer may belong to one.
pub async fn check_seeds(
    settings: &NodeConfig,
    network: &dyn Network,
    me: &LocalNode,
    overrides: &InitOverrides,
) -> anyhow::Result<()> {
    let seeds = &settings.cluster.seeds;
    let mut silent = Vec::new();
    let outcomes = join_all(seeds.iter().map(|seed| probe(network, me, seed))).await;
    for (seed, outcome) in seeds.iter().zip(outcomes) {
        let finding = match outcome {
            None if *seed != settings.peer_address() => {
                silent.push(seed.as_str());
                continue;
            }
            None | Some(ClusterProbeOutcome::NoCluster) => continue,
            Some(ClusterProbeOutcome::OpenCluster(cluster)) => format!(
                "belongs to cluster {cluster}, which this node tries to join; `atoll health` says what it waits for"
            ),
            Some(ClusterProbeOutcome::SecureCluster) => {
                "belongs to a secure cluster; to join it, put a token in cluster.join_token_file (`atoll token create \
                 --role join`), and restart this node if that setting is new"
                    .into()
            }
            Some(ClusterProbeOutcome::Refused(reason)) => format!("may belong to a cluster: {reason}"),
        };
        bail!(
            "its seed {seed} {finding}. For a separate cluster, remove that seed from cluster.seeds"
        );
    }
    ensure!(
        silent.is_empty() || overrides.ignores_silent_seeds,
        "a cluster may exist already, because not all of its seeds answer ({}); start those nodes, {SILENT_SEED}",
        silent.join(", ")
    );
    Ok(())
}

/// A request to initialize a cluster at this node.
pub struct InitRequest {
    pub options: InitOptions,
    /// Receives the new cluster, or why the node refused.
    pub reply: oneshot::Sender<Result<InitializedCluster, PeerHandlerError>>,
}

/// Handles the calls of `atoll init`. It passes them on to the node's start, which initializes the
/// cluster.
pub struct InitHandler {
    /// Passes requests to the node's start, which receives them until the node belongs to a
    /// cluster.
    pub requests: mpsc::Sender<InitRequest>,
    /// Closes once the calls of clients reach the node's gateway.
    pub joining: watch::Receiver<()>,
    /// Whether the node is a pod that initializes or joins its cluster by itself.
    pub is_in_kubernetes: bool,
    pub me: LocalNode,
}

impl Call for InitOptions {
    const NUMBER: u8 = 7;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = InitializedCluster;
    type Encoding = Json;
}

#[async_trait]
impl Handler<InitOptions> for InitHandler {
    async fn call(
        &self,
        _: NodeId,
        options: InitOptions,
    ) -> Result<InitializedCluster, PeerHandlerError> {
        if self.is_in_kubernetes {
            return Err(PeerHandlerError(
                "its settings have [kubernetes], so it needs no `atoll init`".into(),
            ));
        }
        let (reply, response) = oneshot::channel();
        match self.requests.try_send(InitRequest { options, reply }) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => return Err(PeerHandlerError(INITIALIZING.into())),
            Err(TrySendError::Closed(_)) => return Err(self.closed_error()),
        }
        let cluster = response.await.map_err(|_| self.closed_error())??;
        // The caller's next command may need the gateway. The cluster exists even if that is late.
        let _ = timeout(GATEWAY_WAIT, self.joining.clone().changed()).await;
        Ok(cluster)
    }
}

impl InitHandler {
    fn closed_error(&self) -> PeerHandlerError {
        let reason = match self.me.cluster.cluster() {
            Some(cluster) => {
                format!("it already belongs to cluster {cluster} and {STILL_STARTING}")
            }
            None => "the node is stopping".into(),
        };
        PeerHandlerError(reason)
    }
}

/// Handles `atoll init` at a node that belongs to a cluster, so that a set-up job may run again.
pub struct RepeatedInitHandler {
    pub global: MetadataGroup<Registry>,
    pub node: NodeId,
    /// The node's address for clients.
    pub gateway: String,
}

#[async_trait]
impl Handler<InitOptions> for RepeatedInitHandler {
    async fn call(
        &self,
        _: NodeId,
        options: InitOptions,
    ) -> Result<InitializedCluster, PeerHandlerError> {
        Ok(InitializedCluster {
            cluster: check_repetition(&self.global.latest(), &options)
                .map_err(|error| PeerHandlerError(error.to_string()))?,
            node: self.node,
            gateway: self.gateway.clone(),
            first_token: None,
            has_existed: true,
        })
    }
}

/// Returns the id of the cluster if `options` agree with its name and with the settings that cannot
/// change. The cluster may have got further regions since.
fn check_repetition(registry: &Registry, options: &InitOptions) -> anyhow::Result<ClusterId> {
    let existing = registry.cluster_settings.as_ref();
    let existing = existing.expect("the handler is registered once the node has the registry");
    let cluster = &options.config.cluster;
    let regions = &options.config.regions;
    let is_secure = registry.access.authority.is_some();
    let other_region = regions.iter().find(|section| {
        let region = registry.region(section.name.as_str());
        region.is_none_or(|region| region.settings.copies != section.copies)
    });
    let difference = if options.restore.is_some() {
        String::new()
    } else if cluster.name != existing.name {
        format!(", which is named {:?}", existing.name)
    } else if cluster.shards != existing.sharding.shards {
        format!(", which has {}", counted(existing.sharding.shards, "shard"))
    } else if cluster.secure.is_some_and(|secure| secure != is_secure) {
        format!(", which has secure = {is_secure}")
    } else if let Some(RegionSection { name, copies, .. }) = other_region {
        format!(", which has no region {name} with copies = {copies}")
    } else {
        return Ok(existing.id);
    };
    bail!(
        "it already belongs to cluster {}{difference}; a cluster can be initialized only once, at a node with an empty data directory",
        existing.id
    )
}

/// The node's address for clients, with `https://` in front if it uses TLS.
pub fn gateway_address(settings: &NodeConfig) -> String {
    let scheme = settings.tls.as_ref().map_or("", |_| "https://");
    format!("{scheme}{}", settings.grpc_address())
}

/// Checks whether this node can initialize a cluster with these settings. The error says what to
/// change.
pub fn check_can_init(settings: &NodeConfig, config: &ClusterConfig) -> anyhow::Result<()> {
    config.check()?;
    let region = &settings.node.region;
    if config.regions.iter().all(|section| section.name != *region) {
        bail!(
            "the node is in region {region}, which the cluster's settings do not define; add a [[region]] for it, or use a node in one of the defined regions"
        );
    }
    let name = &settings.cluster.name;
    if !name.is_empty() && *name != config.cluster.name {
        bail!(
            "the node belongs to a cluster named {name:?} (cluster.name in its settings), not {:?}",
            config.cluster.name
        );
    }
    if config.cluster.secure == Some(false) {
        check_security_settings(settings)?;
    }
    ensure!(
        settings.oidc.is_empty() || is_secured(settings, config),
        "the node's settings have [[oidc]], and an open cluster asks nobody for a token; initialize it with cluster.secure = true"
    );
    let has_no_files = |tls: &TlsSection| tls.certificate_file.is_none();
    if !is_secured(settings, config) && settings.tls.as_ref().is_some_and(has_no_files) {
        bail!(
            "the node's [tls] names no files, and an open cluster has no authority that could sign a certificate; set tls.certificate_file and tls.key_file there, or initialize the cluster with cluster.secure = true"
        );
    }
    ensure!(
        settings.node.roles.contains(&NodeRole::Voter),
        "the node does not have the role voter; use a node that has it"
    );
    check_copies(settings, config)?;
    Ok(())
}

/// Replicated durability counts copies in memory, so every region needs several of them.
fn check_copies(settings: &NodeConfig, config: &ClusterConfig) -> anyhow::Result<()> {
    if settings.store.durability == Durability::Fsync {
        return Ok(());
    }
    let mut regions = config.regions.iter();
    match regions.find(|region| region.copies < 2) {
        Some(region) => bail!(
            "store.durability is \"replicated\", which relies on copies in the memory of several nodes, but region {} has copies = {}; set copies to 2 or more, or store.durability to \"fsync\"",
            region.name,
            region.copies
        ),
        None => Ok(()),
    }
}

/// Checks whether the node may belong to an open cluster. The error says what to change.
pub fn check_security_settings(settings: &NodeConfig) -> anyhow::Result<()> {
    match settings.listen.unsecured_address() {
        Some((key, address)) if !settings.listen.allow_insecure => bail!(
            "listen.{key} is {address}, which other machines can reach, and the cluster is open: it requires no \
             certificates and no tokens; initialize it with cluster.secure = true, listen on loopback, or \
             set listen.allow_insecure = true if only trusted machines are in the network"
        ),
        Some(_) | None => Ok(()),
    }
}

/// Checks whether the node's region still belongs to the cluster. The error says what to change.
pub fn check_region(settings: &NodeConfig, registry: &Registry) -> anyhow::Result<()> {
    let region = registry.region(settings.node.region.as_str());
    match region.filter(|region| region.state.is_lost_or_removed()) {
        None => Ok(()),
        Some(region) => bail!(removed_region_message(region)),
    }
}

/// The error for a node whose region is lost or removed.
pub fn removed_region_message(region: &region::Region) -> String {
    format!(
        "region {} is {}: its nodes can no longer join; add a new region with `atoll region add`, and start the node \
         there with an empty node.data_dir",
        region.settings.name,
        region.state.name()
    )
}

/// Checks whether the node has the same durability setting as its region. The error says what to
/// change. The in-sync set counts durable copies, so all nodes of a region must agree on what
/// "durable" means.
pub fn check_durability(settings: &NodeConfig, registry: &Registry) -> anyhow::Result<()> {
    let name = &settings.node.region;
    let region = registry.regions.values().find(|region| region.settings.name == *name);
    let node_durability = settings.store.durability;
    match region.map(|region| region.settings.durability) {
        Some(region_durability)
            if region_durability != node_durability
                && settings.node.roles.contains(&NodeRole::Node) =>
        {
            let text = |durability| match durability {
                Durability::Fsync => "fsync",
                Durability::Replicated => "replicated",
            };
            bail!(
                "store.durability is \"{}\" here, but region {name} was initialized with \"{}\", which cannot change; use that value in this node's settings",
                text(node_durability),
                text(region_durability)
            )
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks whether the node has a certificate if its cluster is secured. The error says what to
/// change.
pub fn check_security(
    settings: &NodeConfig,
    registry: &Registry,
    me: &LocalNode,
) -> anyhow::Result<()> {
    match (registry.access.authority.is_some(), me.security.has_certificate()) {
        (true, false) => bail!(
            "the cluster is secured, but secrets/ in {} has no certificate for this node; put a join token in \
             cluster.join_token_file",
            settings.node.data_dir.display()
        ),
        (false, _) if !settings.oidc.is_empty() => bail!(
            "the settings have [[oidc]], but the cluster is open and asks nobody for a token; remove those sections, \
             or create a cluster with cluster.secure = true"
        ),
        (false, _) => check_security_settings(settings),
        (true, true) => Ok(()),
    }
}

/// Whether the new cluster is to be secured. By default it is if another machine can reach the
/// node.
pub fn is_secured(settings: &NodeConfig, config: &ClusterConfig) -> bool {
    let is_reachable =
        settings.listen.unsecured_address().is_some() && !settings.listen.allow_insecure;
    config.cluster.secure.unwrap_or(is_reachable)
}

/// Checks whether the node's data belongs to the cluster that its settings name. The error says
/// what to change.
pub fn check_name(settings: &NodeConfig, registry: &Registry) -> anyhow::Result<()> {
    let name = &settings.cluster.name;
    match &registry.cluster_settings {
        Some(founding) if !name.is_empty() && *name != founding.name => bail!(
            "data directory {} belongs to a cluster named {:?}, not {name:?}; correct cluster.name, or choose another node.data_dir",
            settings.node.data_dir.display(),
            founding.name
        ),
        Some(_) | None => Ok(()),
    }
}

/// Builds the request that records the new cluster in the registry.
pub fn init_request(
    config: &ClusterConfig,
    settings: &NodeConfig,
    cluster_id: ClusterId,
    security: Option<ClusterSecurity>,
    format: ClusterFormat,
    entropy: &dyn Entropy,
) -> RegistryRequest {
    let cluster = &config.cluster;
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    RegistryRequest::CreateCluster {
        settings: region::ClusterSettings {
            id: cluster_id,
            name: cluster.name.clone(),
            sharding: Sharding {
                shards: cluster.shards,
                seed: entropy.id(),
                algorithm: ShardHashAlgorithm::Xxh3Multiply,
            },
            transport: cluster.transport,
            max_offset_millis: millis(cluster.max_offset.0),
            max_future_millis: millis(cluster.max_future.0),
        },
        regions: config
            .regions
            .iter()
            .map(|region| region_settings(region, settings.store.durability))
            .collect(),
        security,
        format,
    }
}

/// Checks that the other regions could exchange writes with a new one.
pub fn check_transport(registry: &Registry, region: &region::RegionConfig) -> anyhow::Result<()> {
    let transport = registry.cluster_settings.as_ref().map(|settings| settings.transport);
    ensure!(
        transport != Some(region::LinkTransport::Kafka) || region.kafka.is_some(),
        "the cluster's transport is \"kafka\"; add a [region.kafka] with the region's brokers"
    );
    Ok(())
}

/// Converts a region's settings to the form in the registry.
pub fn region_settings(region: &RegionSection, durability: Durability) -> region::RegionConfig {
    region::RegionConfig {
        name: region.name.clone(),
        copies: region.copies,
        min_in_sync: region.effective_min_in_sync(),
        durability,
        kafka: region.kafka.as_ref().map(KafkaSection::to_registry),
        objects: region.object_store.as_ref().map(ObjectStoreSection::to_registry),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicated_durability_needs_two_copies_in_every_region() {
        let (mut node, mut config) = crate::config::single::config(Path::new("/tmp/x"), 6570);
        config.regions[0].copies = 2;
        node.store.durability = Durability::Replicated;
        check_can_init(&node, &config).unwrap();
        let mut other = config.regions[0].clone();
        other.name = proto::name::Name::new("other").unwrap();
        config.regions.push(other);
        check_can_init(&node, &config).unwrap();
        config.regions[1].copies = 1;
        let reason = check_can_init(&node, &config).unwrap_err().to_string();
        assert!(reason.contains("region other has copies = 1"), "{reason}");
        node.store.durability = Durability::Fsync;
        check_can_init(&node, &config).unwrap();
    }

    #[tokio::test]
    async fn second_init_is_refused_during_and_after_the_first() {
        let (requests, mut received) = mpsc::channel(1);
        let me = LocalNode {
            cluster: ClusterMembership::default(),
            node: NodeId(1),
            process_run: ProcessRunId(1),
            security: peer::security::PeerSecurity::default(),
        };
        let (_, joining) = watch::channel(());
        let handler = InitHandler { requests, joining, is_in_kubernetes: false, me: me.clone() };
        let options = InitOptions {
            config: ClusterConfig::single(),
            restore: None,
            overrides: InitOverrides::default(),
        };

        let call = async || handler.call(NodeId(2), options.clone()).await.unwrap_err().0;
        let initializer = async {
            let first = received.recv().await.unwrap();
            me.cluster.join(ClusterId(7));
            drop(first);
        };
        let (during, ()) = tokio::join!(call(), initializer);
        assert!(during.contains("belongs to cluster"), "{during}");
        drop(received);
        let after = call().await;
        assert!(after.contains("still starting"), "{after}");
    }

    #[test]
    fn other_machine_initializes_a_node_only_with_its_admin_token() {
        let folder = tempfile::tempdir().unwrap();
        let (mut settings, config) = crate::config::single::config(folder.path(), 6570);
        settings.cluster.join_token_file = Some(folder.path().join("missing"));
        let token = TokenSecret::new(proto::id::TokenId(1), [1; 32]);
        let other_token = TokenSecret::new(proto::id::TokenId(1), [2; 32]);
        let membership = ClusterMembership::default();
        let check = |settings: &NodeConfig, token: Option<&TokenSecret>| {
            let admin_token_hash = token.map(InitOverrides::hash_admin_token);
            let overrides = InitOverrides { admin_token_hash, ..Default::default() };
            let options = InitOptions { config: config.clone(), restore: None, overrides };
            remote_init_check(settings, membership.clone())(&options).map_err(|error| error.0)
        };
        for token in [None, Some(&token)] {
            assert!(check(&settings, token).unwrap_err().contains("on its own machine"));
        }

        let file = folder.path().join("admin-token");
        std::fs::write(&file, token.text() + "\n").unwrap();
        settings.cluster.admin_token_file = Some(file);
        assert!(check(&settings, None).unwrap_err().contains("on its own machine"));
        assert!(check(&settings, Some(&other_token)).unwrap_err().contains("another token"));
        check(&settings, Some(&token)).unwrap();

        // A repeated call changes nothing.
        membership.join(ClusterId(7));
        check(&settings, None).unwrap();
    }
}
