//! Starts a node, in this order: data directory and store, metadata groups, shards, and the
//! listeners for clients.

mod bound_listeners;
mod gateway_startup;
mod metadata_startup;
mod peer_runtime;
pub mod running_node;
mod shard_runtime;

use crate::{
    components::Components,
    config::{ClusterConfig, MemoryBudget, NodeConfig},
    controllers::{region_activation, voter_manager::VoterManager},
    membership::{
        clock_offsets::ClockOffsets,
        cluster_init,
        gossip::{self, liveness::Liveness, usage},
        node_registration,
    },
    start::running_node::RunningNode,
    start_error::{NodeRemovedError, StartError, io},
    storage::NodeStorage,
};
use bound_listeners::{ClientListeners, PreJoinServers};
use futures::future::BoxFuture;
use gateway::{
    Readiness,
    admission::{CallMemory, PendingRequests, PendingResponses},
};
use metadata::{
    MetadataGroups, group::MetadataGroup, region_directory::RegionDirectory,
    registry_client::RegistryClient,
};
use metadata_startup::MetadataStartup;
use peer::{
    LocalNode, Mesh,
    datagrams::Socket,
    security::{GossipAuthentication, NodeIdentity},
};
use peer_runtime::PeerRuntime;
use proto::{
    environment::Clock,
    hlc::{Hlc, HybridClock},
    id::{ClusterId, NodeId, StoreId},
};
use raft::placement::{Placement, RegisteredNode};
use runtime::{monitored_clock::MonitoredClock, workers::Workers};
use shard_runtime::ShardRuntime;
use shards::{hlc_bound::HlcBound, maintenance::expiry};
use std::sync::Arc;
use store::{RecoveredStore, Store, StoreWriter, disk::Disk};
use tokio::sync::watch;

/// The settings of the node that is being started, and the system components that it uses.
#[derive(Clone, Copy)]
struct NodeEnvironment<'a> {
    settings: &'a NodeConfig,
    /// Their clock is monitored.
    components: &'a Components,
    clocks: &'a ClockOffsets,
    memory: &'a MemoryBudget,
    call_memory: &'a CallMemory,
}

/// The contents of the data directory.
struct NodeFiles {
    disk: Arc<dyn Disk>,
    store: (Arc<Store>, StoreWriter, RecoveredStore),
    store_id: StoreId,
    hlc_bound: HlcBound,
    clock: HybridClock,
}

/// The cluster that the node has joined, and its metadata.
struct JoinedCluster {
    id: ClusterId,
    groups: MetadataGroups,
    global: Arc<RegistryClient>,
    region_directory: RegionDirectory,
}

/// Starts a node with these settings. If its data directory belongs to a cluster, the node
/// continues in that cluster. If it is empty, the node joins the cluster of `cluster.seeds`, or
/// waits until [`init`](crate::init) initializes a new one.
///
/// The future is boxed, so that the start-up is compiled once, and not in each crate that calls it.
pub fn start(
    settings: NodeConfig,
    components: Components,
) -> BoxFuture<'static, Result<RunningNode, StartError>> {
    Box::pin(async move { run(&settings, None, components).await })
}

/// Starts a node that initializes the cluster `config` by itself if its data directory is empty.
pub fn start_single(
    settings: NodeConfig,
    config: ClusterConfig,
    components: Components,
) -> BoxFuture<'static, Result<RunningNode, StartError>> {
    Box::pin(async move {
        cluster_init::check_can_init(&settings, &config).map_err(StartError::Setting)?;
        run(&settings, Some(&config), components).await
    })
}

async fn run(
    settings: &NodeConfig,
    cluster_config: Option<&ClusterConfig>,
    mut components: Components,
) -> Result<RunningNode, StartError> {
    // All parts of the node get a monitored clock, so that a wrong clock affects none of them.
    let clock = Arc::new(MonitoredClock::new(components.clock));
    components.clock = Arc::clone(&clock) as Arc<dyn Clock>;
    let components = &components;
    let memory = &divide_memory(settings, components)?;
    let environment = NodeEnvironment {
        settings,
        components,
        clocks: &ClockOffsets::new(clock),
        memory,
        call_memory: &new_call_memory(memory, &components.clock),
    };

    // 1. Check the settings, and open the data directory.
    check_settings(settings)?;
    let workers = Workers::default();
    let (storage, files) = open_data_directory(environment)?;
    if storage.is_removed()? {
        return stay_removed(settings, components, &*storage).await;
    }

    // 2. Bind the addresses, and wait until the node belongs to a cluster.
    let (peering, groups, client_listeners, gossip_socket) =
        join_cluster(environment, cluster_config, &storage, &files, &workers).await?;

    // 3. Let other nodes join, register this node in its region, and follow the registry.
    let region_directory = peer_runtime::register_membership_handlers(
        environment,
        &peering,
        &groups,
        &storage,
        &workers,
    )?;
    let me = node_registration::own_member(settings, &peering.me, files.store_id);
    let registration_failure = keep_registered(&me, &peering.me, &groups.regional, &workers);
    let node = peering.me.node;
    let cluster = JoinedCluster {
        id: peering.cluster(),
        global: Arc::new(RegistryClient::new(
            groups.global.clone(),
            Arc::clone(&components.clock),
            &workers,
        )),
        groups,
        region_directory,
    };

    // 4. Recover the shards from the store, and start them.
    let runtime =
        shard_runtime::start_shards(environment, files, peering, &cluster, &workers).await?;

    // 5. Publish this node's state, and observe the other nodes.
    let liveness =
        start_gossip(environment, me, &cluster, &runtime, gossip_socket, &*storage, &workers)
            .await?;

    // 6. Start the tasks that act while this node leads a metadata group.
    start_leader_tasks(environment, &cluster, &runtime.mesh, &liveness, &workers);

    // 7. Serve clients and administrators.
    let readiness = runtime.watch_readiness(settings, &cluster, &workers);
    let (gateway, admin) =
        gateway_startup::prepare(environment, &cluster, &runtime, liveness, &*storage, &workers)?;
    let (grpc, http) =
        gateway.serve(client_listeners, &runtime, readiness.clone(), admin, &workers);

    Ok(RunningNode {
        grpc,
        http,
        readiness,
        shard_events: runtime.shard_events,
        shards_end: runtime.end,
        registration_failure,
        is_stopping: runtime.is_stopping,
        node,
        removed_nodes: runtime.mesh.local_node().security.removed_nodes().clone(),
        workers,
        groups: cluster.groups,
        storage,
    })
}

/// Keeps the node registered in its region. Returns where the reason appears if it has to stop.
fn keep_registered(
    me: &RegisteredNode,
    local_node: &LocalNode,
    regional: &MetadataGroup<Placement>,
    workers: &Workers,
) -> watch::Receiver<Option<String>> {
    let (failure, receiver) = watch::channel(None);
    workers.spawn_job(
        "registration",
        node_registration::maintain_registration(
            regional.clone(),
            me.clone(),
            local_node.security.process_runs().clone(),
            failure.clone(),
        ),
    );
    let local_node = local_node.clone();
    workers.spawn_job("second-process-check", async move {
        let process_runs = local_node.security.process_runs();
        failure.send_replace(Some(process_runs.wait_until_refused(local_node.node).await));
    });
    receiver
}

/// Answers health checks with the reason, and nothing else, until the process is stopped. A process
/// that ended would be started again and again by supervisors such as Kubernetes.
async fn stay_removed(
    settings: &NodeConfig,
    components: &Components,
    storage: &dyn NodeStorage,
) -> Result<RunningNode, StartError> {
    storage.record_removal()?;
    let reason = NodeRemovedError(storage.node()).to_string();
    tracing::warn!("{reason}");
    let listeners = bound_listeners::bind(settings, components, storage).await?;
    let servers = PreJoinServers::start(&listeners, components);
    servers.readiness.send_replace(Readiness::NotReady(reason));
    // Other nodes may still have this one among their seeds, and must not wait for its answer.
    drop(listeners.peer);
    std::future::pending().await
}

fn check_settings(settings: &NodeConfig) -> Result<(), StartError> {
    if settings.node.roles.is_empty() {
        return Err(StartError::Setting(
            "node.roles is empty; set it to one or more of \"node\", \"gateway\" and \"voter\""
                .into(),
        ));
    }
    for (name, credentials) in &settings.credentials {
        let result = credentials.check(name);
        result.map_err(|error| StartError::Setting(error.to_string()))?;
    }
    for (name, brokers) in &settings.kafka {
        let result = brokers.check();
        result.map_err(|error| StartError::Setting(format!("[kafka.{name}]: {error}")))?;
    }
    let unsecured_address = settings.listen.unsecured_client_address();
    match unsecured_address {
        Some((key, address)) if settings.tls.is_none() && !settings.listen.allow_insecure => {
            Err(StartError::Setting(format!(
                "listen.{key} is {address}, which other machines can reach, and clients would connect to it without TLS; add a \
                 section [tls], listen on loopback, or set listen.allow_insecure = true if only trusted machines can reach it"
            )))
        }
        Some(_) | None => Ok(()),
    }
}

/// Divides the node's memory. Settings that exceed it are refused if they name `node.memory`. Others
/// only cause a warning, because they may be older than that setting.
fn divide_memory(
    settings: &NodeConfig,
    components: &Components,
) -> Result<MemoryBudget, StartError> {
    let memory = MemoryBudget::new(settings, components.max_memory_bytes);
    match (memory.check(), settings.node.memory) {
        (Ok(()), _) => {}
        (Err(problem), Some(_)) => return Err(StartError::Setting(problem)),
        (Err(problem), None) => tracing::warn!("the node may run out of memory: {problem}"),
    }
    Ok(memory)
}

fn new_call_memory(memory: &MemoryBudget, clock: &Arc<dyn Clock>) -> CallMemory {
    CallMemory {
        requests: PendingRequests::new(memory.requests as usize),
        responses: PendingResponses::new(memory.responses as usize, Arc::clone(clock)),
        max_scans: memory.scans as usize,
    }
}

/// Locks the data directory and opens its contents.
fn open_data_directory(
    environment: NodeEnvironment<'_>,
) -> Result<(Arc<dyn NodeStorage>, NodeFiles), StartError> {
    let (settings, components) = (environment.settings, environment.components);
    let new_node_id = NodeId(components.entropy.id());
    let storage = components.storage.open(&settings.node.data_dir, new_node_id)?;
    let storage: Arc<dyn NodeStorage> = Arc::from(storage);
    let disk = storage.disk().map_err(io("open the data directory"))?;
    let store_id_candidates =
        storage.store_id_candidates(StoreId(components.entropy.id().max(1)))?;
    let store = Store::open_with_id(
        Arc::clone(&disk),
        store::StoreConfig {
            opened_at: Hlc::from_millis(components.clock.now().wall_millis()),
            ..store_settings(settings, environment.memory)
        },
        store_id_candidates,
    )?;
    let store_id = store.0.id();
    storage.clear_legacy_store_id(store_id)?;
    if let Some(lost_store_id) = store.2.lost_store_id {
        tracing::warn!(
            %lost_store_id, %store_id,
            "the log of the store in this data directory is missing: the store starts empty with a new id, and its shards are \
             copied from other replicas"
        );
    }
    let (hlc_bound, first_hlc) =
        HlcBound::open(&*disk).map_err(io("read the upper bound of the clock"))?;
    let clock = HybridClock::starting_at(first_hlc);
    Ok((storage, NodeFiles { disk, store, store_id, hlc_bound, clock }))
}

fn store_settings(settings: &NodeConfig, memory: &MemoryBudget) -> store::StoreConfig {
    store::StoreConfig {
        tail_bytes: memory.log_tail,
        segment_bytes: settings.store.segment_bytes.0,
        max_bytes: settings.store.max_bytes.0,
        index_memory_bytes: memory.index,
        row_cache_bytes: memory.row_cache,
        deduplication_window: settings.store.deduplication_window.0,
        erase_within: settings.store.erase_within.0,
        ..store::StoreConfig::default()
    }
}

/// Binds the node's addresses, connects it to other nodes, and starts the metadata groups of the
/// cluster that it continues in, joins or initializes. Until the node belongs to a cluster, it only
/// answers health and readiness checks. Also returns the bound addresses that later steps serve.
async fn join_cluster(
    environment: NodeEnvironment<'_>,
    cluster_config: Option<&ClusterConfig>,
    storage: &Arc<dyn NodeStorage>,
    files: &NodeFiles,
    workers: &Workers,
) -> Result<(PeerRuntime, MetadataGroups, ClientListeners, Box<dyn Socket>), StartError> {
    let (settings, components) = (environment.settings, environment.components);
    let listeners = bound_listeners::bind(settings, components, &**storage).await?;
    let pre_join_servers = PreJoinServers::start(&listeners, components);
    let max_handshakes = listeners.limits.handshakes;
    let (mut client_listeners, peer_listener, gossip_socket) = listeners.split();
    let peering =
        peer_runtime::connect(environment, &**storage, peer_listener, max_handshakes, workers)?;
    let mut init_requests = peering.accept_init_requests();
    let startup = MetadataStartup {
        settings,
        cluster_config,
        components,
        disk: Arc::clone(&files.disk),
        storage: &**storage,
        mesh: &peering.mesh,
        me: &peering.me,
        readiness: &pre_join_servers.readiness,
        regional: Arc::default(),
    };
    let node = peering.me.node;
    let groups = tokio::select! {
        biased;
        () = peering.me.security.removed_nodes().wait_for(node) => {
            storage.record_removal()?;
            return Err(NodeRemovedError(node).into());
        }
        reason = peering.me.security.process_runs().wait_until_refused(node) => {
            return Err(StartError::SecondProcess(reason));
        }
        groups = startup.start_groups(&peering.groups, &mut init_requests, workers) => groups?,
    };
    drop(init_requests);
    let registry = groups.global.latest();
    cluster_init::check_name(settings, &registry).map_err(StartError::Setting)?;
    cluster_init::check_region(settings, &registry).map_err(StartError::Setting)?;
    cluster_init::check_durability(settings, &registry).map_err(StartError::Setting)?;
    cluster_init::check_security(settings, &registry, &peering.me).map_err(StartError::Setting)?;
    check_segments(&files.store.0, &groups.regional.latest())?;
    pre_join_servers.stop().await;
    client_listeners.start_tls(storage, workers)?;
    Ok((peering, groups, client_listeners, gossip_socket))
}

/// Refuses a store with missing segments if no other node could replace its shards. The files can
/// be put back as long as nothing is written.
fn check_segments(store: &Store, placement: &Placement) -> Result<(), StartError> {
    if !store.has_missing_segments() {
        return Ok(());
    }
    let known = store.missing_segments();
    let segments: Vec<String> = known.iter().map(ToString::to_string).collect();
    let segments = match segments.is_empty() {
        true => "unknown ones, as in a copy that was not made at one instant".into(),
        false => segments.join(", "),
    };
    if placement.nodes.values().filter(|node| node.store.is_some()).count() == 1 {
        return Err(StartError::MissingSegments(segments));
    }
    tracing::error!(
        segments,
        "segment files of the store are missing; all its shards are copied from other replicas"
    );
    Ok(())
}

/// Starts gossip as the node `me`.
async fn start_gossip(
    environment: NodeEnvironment<'_>,
    me: RegisteredNode,
    cluster: &JoinedCluster,
    runtime: &ShardRuntime,
    socket: Box<dyn Socket>,
    storage: &dyn NodeStorage,
    workers: &Workers,
) -> Result<Liveness, StartError> {
    let (settings, components) = (environment.settings, environment.components);
    let authentication = load_gossip_authentication(storage)?;
    let listen = settings.listen.gossip;
    let meter = usage::UsageMeter {
        store: Arc::clone(&runtime.store),
        table: runtime.table.clone(),
        region: runtime.region.clone(),
        catalogs: cluster.global.catalogs(),
        clocks: runtime.clocks.clone(),
    };
    let dependencies = gossip::GossipDependencies {
        me,
        cluster: cluster.id,
        listen,
        region: runtime.region.clone(),
        authentication,
        datagrams: Arc::clone(&components.datagrams),
        clock: Arc::clone(&components.clock),
        measure_usage: meter.into_function(),
    };
    // The address was bound before the node knew whether the cluster is secured.
    let socket = match &dependencies.authentication {
        GossipAuthentication::Disabled => socket,
        GossipAuthentication::Keyed(_) => {
            drop(socket);
            let authenticated =
                dependencies.datagrams.open(listen, &dependencies.authentication).await;
            authenticated.map_err(io(format!(
                "listen for gossip on {listen}, the address in the setting listen.gossip"
            )))?
        }
    };
    let liveness = gossip::start(dependencies, socket, workers);
    workers.spawn_consumer(
        "full-nodes",
        usage::report_nearly_full_nodes(liveness.clone(), runtime.shard_events.clone()),
    );
    workers.spawn_consumer(
        "storage-quotas",
        usage::report_storage_quotas(
            liveness.clone(),
            cluster.global.catalogs(),
            runtime.shard_events.clone(),
        ),
    );
    Ok(liveness)
}

/// Returns how gossip is authenticated, according to the node's credentials.
fn load_gossip_authentication(
    storage: &dyn NodeStorage,
) -> Result<GossipAuthentication, StartError> {
    let Some(identity) = NodeIdentity::load(storage)? else {
        return Ok(GossipAuthentication::Disabled);
    };
    let missing_key = || {
        StartError::Setting("secrets/identity.json in the data directory has no gossip key; restore the file, or let the node join again with a new join token".into())
    };
    GossipAuthentication::from_hex_key(&identity.credentials.gossip).ok_or_else(missing_key)
}

/// Starts the tasks that act only while this node leads a metadata group. They choose voters, raise
/// expiry watermarks and activate the region.
fn start_leader_tasks(
    environment: NodeEnvironment<'_>,
    cluster: &JoinedCluster,
    mesh: &Arc<Mesh>,
    liveness: &Liveness,
    workers: &Workers,
) {
    let groups = &cluster.groups;
    let voter_manager = VoterManager {
        global: groups.global.clone(),
        regional: groups.regional.clone(),
        mesh: Arc::clone(mesh),
        region: environment.settings.node.region.to_string(),
        liveness: liveness.clone(),
        region_directory: cluster.region_directory.clone(),
    };
    workers.spawn("global-voters", voter_manager, VoterManager::run);
    let clock = &environment.components.clock;
    workers.spawn("expiry", (groups.global.clone(), Arc::clone(clock)), |(global, clock)| {
        expiry::run(global, clock)
    });
    workers.spawn("region-activation", (groups.clone(), Arc::clone(clock)), |(groups, clock)| {
        region_activation::run(groups.region, groups.global, groups.regional, clock)
    });
}
