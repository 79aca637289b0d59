//! Starts a node. `run` has all steps in their order.

mod admin_startup;
mod bound_listeners;
mod gateway_startup;
mod history_startup;
mod membership_startup;
mod metadata_startup;
mod monitoring_startup;
mod probes;
pub mod running_node;
mod shard_startup;

use crate::{
    components::Components,
    config::{ClusterConfig, HistorySection, MemoryBudget, NodeConfig, OidcSection},
    controllers::{region_activation, voter_manager::VoterManager},
    data_dir::DataDirError,
    kubernetes::{
        self,
        stateful_set::{Founder, StatefulSet},
    },
    membership::{
        clock_offsets::ClockOffsets,
        cluster_format, cluster_init, departures,
        enrollment::GatewayRetirement,
        gossip::{self, liveness::Liveness, usage},
        node_registration,
        safe_stop::SafeStop,
    },
    node::Node,
    start::running_node::RunningNode,
    start_error::{GatewayRetiredError, NodeRemovedError, StartError, io},
    storage::NodeStorage,
};
use anyhow::anyhow;
use bound_listeners::{ClientListeners, PreJoinServers};
use datapath::{
    admission::{CallMemory, PendingRequests, PendingResponses},
    routing::{other_regions::OtherRegions, region_view::RegionView},
};
use futures::future::BoxFuture;
use gateway::Readiness;
use kafka::settings::KafkaSettings as _;
use metadata::{
    MetadataGroups, raft_groups::LocalRaftGroups, region_directory::RegionDirectory,
    registry_client::RegistryClient,
};
use metadata_startup::MetadataStartup;
use peer::{
    Dispatcher, Mesh,
    datagrams::Socket,
    security::{GossipAuthentication, Removal},
};
use probes::Probes;
use proto::{
    environment::Clock,
    hlc::{Hlc, HybridClock},
    id::{NodeId, StoreId},
};
use raft::placement::{Placement, RegisteredNode};
use runtime::{monitored_clock::MonitoredClock, workers::Workers};
use shards::{
    background_pace::BackgroundPace,
    hlc_bound::HlcBound,
    local_reads::LocalShardReader,
    maintenance::expiry,
    shard::{self, LocalShardWriter, ShardStatusTable, WritePreparer},
};
use std::{sync::Arc, time::Duration};
use store::{RecoveredStore, Store, StoreWriter, disk::Disk};
use tokio::sync::{mpsc, watch};

/// What the shards take over from the data directory.
struct ShardFiles {
    writer: StoreWriter,
    recovered: RecoveredStore,
    hlc_bound: HlcBound,
    clock: HybridClock,
}

/// The open data directory.
struct DataDirectory {
    storage: Arc<dyn NodeStorage>,
    disk: Arc<dyn Disk>,
    store: Arc<Store>,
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
    Box::pin(async move { run(settings, None, components).await })
}

/// Starts a node that initializes the cluster `config` by itself if its data directory is empty.
pub fn start_single(
    settings: NodeConfig,
    config: ClusterConfig,
    components: Components,
) -> BoxFuture<'static, Result<RunningNode, StartError>> {
    Box::pin(async move {
        cluster_init::check_can_init(&settings, &config).map_err(StartError::Setting)?;
        run(settings, Some(&config), components).await
    })
}

async fn run(
    mut settings: NodeConfig,
    cluster_config: Option<&ClusterConfig>,
    mut components: Components,
) -> Result<RunningNode, StartError> {
    // All parts of the node get a monitored clock, so that a wrong clock affects none of them.
    let clock = Arc::new(MonitoredClock::new(components.clock));
    components.clock = Arc::clone(&clock) as Arc<dyn Clock>;
    let workers = Workers::default();

    // 1. Check the settings, and open the data directory.
    let memory = divide_memory(&settings, &components)?;
    check_settings(&settings)?;
    let probes = Probes::start(&settings, &components, &workers).await?;
    let report = |reason: &str| probes.report_waiting(reason);
    let stateful_set = kubernetes::prepare(&mut settings, &components, report).await?;
    let (directory, shard_files) = open_data_directory(&settings, &components, &memory)?;
    if directory.storage.is_removed()? {
        return stay_removed(&settings, &components, &*directory.storage, &probes).await;
    }

    // 2. Bind the addresses, and wait until the node belongs to a cluster.
    let (shard_events, shard_event_queue) = mpsc::channel(shard::runner::EVENT_QUEUE_CAPACITY);
    let peers = Arc::new(Dispatcher::default());
    shard::peer_messages::register(&peers, shard_events.clone());
    peers.register(workers.table());
    let founding = Founding { cluster_config, stateful_set: stateful_set.as_ref() };
    let JoinedCluster { mesh, groups, client_listeners, gossip_socket } =
        join_cluster(&settings, founding, &components, &directory, &peers, &probes, &workers)
            .await?;

    // 3. Create what the parts of the node share.
    let DataDirectory { storage, disk, store } = directory;
    let clock_offsets = ClockOffsets::new(clock);
    let clock = Arc::clone(&components.clock);
    let blocking = components.blocking;
    let hold = components.definition_hold.clone();
    let global =
        Arc::new(RegistryClient::new(groups.global.clone(), Arc::clone(&clock), hold, &workers));
    let (placements, placement) = watch::channel(groups.regional.latest());
    let shard_status_table =
        ShardStatusTable::new(BackgroundPace::new(settings.store.max_background_slowdown));
    let me = mesh.local_node().clone();
    let max_copy_staleness = settings
        .node
        .has_reference_store()
        .then(|| shard::CopyExpiry::max_silence(store.settings().erase_within));
    let node = Arc::new_cyclic(|node| Node {
        disk,
        call_memory: new_call_memory(&memory, &clock),
        erased_keys: Default::default(),
        workers: workers.table(),
        is_stopping: watch::Sender::new(false),
        cluster: me.cluster.cluster().expect("a node with metadata belongs to a cluster"),
        regional: groups.regional.clone(),
        region: RegionView::new(
            me.node,
            groups.region,
            settings.node.region.to_string(),
            placement,
        ),
        region_directory: RegionDirectory::new(
            groups.region,
            groups.global.clone(),
            groups.regional.clone(),
        ),
        other_regions: OtherRegions::new(Arc::clone(&mesh), Arc::clone(&clock)),
        reader: LocalShardReader::new(
            Arc::clone(&store),
            shard_status_table.clone(),
            global.catalogs(),
            Arc::clone(&clock),
            blocking,
            memory.key_cache(),
        )
        .with_max_staleness(max_copy_staleness),
        writer: Arc::new(LocalShardWriter {
            shards: shard_events.clone(),
            preparer: WritePreparer::new(
                Arc::clone(&store),
                groups.region,
                global.catalogs(),
                clock,
                blocking,
                components.injected_bug,
            ),
        }),
        snapshot_progress: Default::default(),
        streams: Default::default(),
        confirmations: Default::default(),
        history: history_startup::create(node.clone(), groups.region, Arc::clone(&global), &memory),
        quotas: Arc::default(),
        settings,
        components,
        memory,
        mesh,
        peers,
        clock_offsets,
        global,
        store,
        shard_events,
        shard_status_table,
    });

    // 4. Let other nodes join, and register this node in its region.
    let survey = membership_startup::start(&node, &storage, &workers)?;
    let member = node_registration::own_member(&node.settings, &me, node.store.id());
    let registration_failure = keep_registered(&member, &node, &workers);

    // 5. Recover the shards from the store, and start them.
    let shards_end =
        shard_startup::start(&node, shard_files, shard_event_queue, placements, &workers).await?;

    // 6. Publish this node's state, observe the other nodes, and act while it leads a metadata group.
    let liveness = start_gossip(&node, member.clone(), gossip_socket, &workers).await?;
    start_leader_tasks(&node, &liveness, &workers);
    let safe_stop = SafeStop::new(&node);
    node.peers.register(safe_stop.clone());

    // 7. Serve clients and administrators, and read the region's sources.
    let grpc = client_listeners.grpc.address();
    let http = client_listeners.http.address();
    let (readiness, admin) =
        gateway_startup::start(&node, liveness, survey, client_listeners, &*storage, &workers)?;
    probes.follow(readiness.clone());
    if let Some(set) = &stateful_set {
        set.start_workers(&Arc::new(admin), &storage, &workers);
    }

    Ok(RunningNode {
        grpc,
        http,
        readiness,
        shard_events: node.shard_events.clone(),
        shards_end,
        registration_failure,
        is_stopping: node.is_stopping.clone(),
        member,
        retirement: GatewayRetirement::new(&node).map(Box::new),
        stop_within: node.settings.node.stop_within.0,
        safe_stop,
        stateful_set,
        removed_nodes: me.security.removed_nodes().clone(),
        history: Arc::clone(&node.history),
        workers,
        groups,
        storage,
    })
}

/// Keeps the node registered in its region. Returns where the reason appears if it has to stop.
fn keep_registered(
    me: &RegisteredNode,
    node: &Node,
    workers: &Workers,
) -> watch::Receiver<Option<String>> {
    let local_node = node.me();
    let regional = &node.regional;
    let (failure, receiver) = watch::channel(None);
    workers.spawn_job(
        "registration",
        node_registration::maintain_registration(
            regional.clone(),
            me.clone(),
            local_node.clone(),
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

/// Deletes the secrets of a node that its cluster refuses. Only a retired gateway can start again.
fn give_up_secrets(storage: &dyn NodeStorage, removal: Removal) -> Result<(), DataDirError> {
    match removal {
        Removal::Permanent => storage.record_removal(),
        Removal::Retired => storage.forget_identity(),
    }
}

/// Answers health checks with the reason, and nothing else, until the process is stopped. A process
/// that ended would be started again and again by supervisors such as Kubernetes.
async fn stay_removed(
    settings: &NodeConfig,
    components: &Components,
    storage: &dyn NodeStorage,
    probes: &Probes,
) -> Result<RunningNode, StartError> {
    storage.record_removal()?;
    let reason = NodeRemovedError(storage.node()).to_string();
    tracing::warn!("{reason}");
    let listeners = bound_listeners::bind(settings, components, storage).await?;
    let servers = PreJoinServers::start(&listeners, components);
    probes.report_waiting(&reason);
    servers.readiness.send_replace(Readiness::NotReady(reason));
    // Other nodes may still have this one among their seeds, and must not wait for its answer.
    drop(listeners.peer);
    std::future::pending().await
}

/// Fails if no node could start with these settings. It reads the files of credentials, but not the data directory.
pub fn check_settings(settings: &NodeConfig) -> Result<(), StartError> {
    settings.node.check_roles().map_err(StartError::Setting)?;
    if let Some(age) =
        settings.listen.max_connection_age.filter(|age| age.0 < Duration::from_secs(1))
    {
        return Err(StartError::Setting(anyhow!(
            "listen.max_connection_age is {age}; choose 1s or more, or leave it out"
        )));
    }
    let idle_timeout = settings.listen.http_idle_timeout;
    if !(Duration::from_secs(1)..=Duration::from_hours(2)).contains(&idle_timeout.0) {
        return Err(StartError::Setting(anyhow!(
            "listen.http_idle_timeout is {idle_timeout}; choose 1s to 2h"
        )));
    }
    let HistorySection { interval, compact_every, url_lifetime, .. } = settings.history;
    if !(Duration::from_secs(1)..=Duration::from_hours(1)).contains(&url_lifetime.0) {
        return Err(StartError::Setting(anyhow!(
            "history.url_lifetime is {url_lifetime}; choose 1s to 1h"
        )));
    }
    if interval.0.min(compact_every.0) < Duration::from_secs(1) {
        return Err(StartError::Setting(anyhow!(
            "history.interval is {interval} and history.compact_every is {compact_every}; choose 1s or more for each"
        )));
    }
    for (name, credentials) in &settings.credentials {
        let result = credentials.check(name);
        result.map_err(|error| StartError::Setting(error.into()))?;
    }
    for (name, brokers) in &settings.kafka {
        let result = brokers.check();
        result.map_err(|error| StartError::Setting(anyhow!("[kafka.{name}]: {error}")))?;
        // Nodes with other incomplete logins have always started, and report them in their sources.
        if brokers.mechanism == Some(kafka::SaslMechanism::OAuthBearer) {
            settings.source_brokers(Some(name), None).map_err(StartError::Setting)?;
        }
    }
    settings.statistics.check().map_err(StartError::Setting)?;
    if let Some(tracing) = &settings.tracing {
        tracing.traces_url().map_err(StartError::Setting)?;
    }
    OidcSection::to_issuers(&settings.oidc).map_err(StartError::Setting)?;
    let unsecured_address = settings.listen.unsecured_client_address();
    match unsecured_address {
        Some((key, address)) if settings.tls.is_none() && !settings.listen.allow_insecure => {
            Err(StartError::Setting(anyhow!(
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
    settings: &NodeConfig,
    components: &Components,
    memory: &MemoryBudget,
) -> Result<(DataDirectory, ShardFiles), StartError> {
    let new_node_id = NodeId(components.entropy.id());
    let storage = components.storage.open(&settings.node.data_dir, new_node_id)?;
    let storage: Arc<dyn NodeStorage> = Arc::from(storage);
    let disk = storage.disk().map_err(io("open the data directory"))?;
    let random_store_id = StoreId(components.entropy.id().max(1));
    let store_config = store::StoreConfig {
        opened_at: Hlc::from_millis(components.clock.now().wall_millis()),
        first_segment_bytes: components.first_segment_bytes,
        ..store_settings(settings, memory)
    };
    // Erasures cannot reach a gateway that has left its region, so its rows end with its process.
    let (store_disk, new_store_id) = if settings.node.has_reference_store() {
        if !disk.list(&store_config.directory).map_err(io("list the store's files"))?.is_empty() {
            return Err(StartError::UnusedStore);
        }
        (storage.temporary_disk().map_err(io("create temporary files"))?, random_store_id)
    } else {
        (Arc::clone(&disk), storage.choose_store_id(random_store_id))
    };
    let (store, writer, recovered) = Store::open_unloaded(store_disk, store_config, new_store_id)?;
    if let Some(lost_store_id) = recovered.lost_store_id {
        tracing::warn!(
            %lost_store_id, store_id = %store.id(),
            "the log of the store in this data directory is missing: the store starts empty with a new id, and its shards are \
             copied from other replicas"
        );
    }
    let (hlc_bound, first_hlc) =
        HlcBound::open(&*disk).map_err(io("read the upper bound of the clock"))?;
    let clock = HybridClock::starting_at(first_hlc);
    Ok((DataDirectory { storage, disk, store }, ShardFiles { writer, recovered, hlc_bound, clock }))
}

fn store_settings(settings: &NodeConfig, memory: &MemoryBudget) -> store::StoreConfig {
    store::StoreConfig {
        tail_bytes: memory.log_tail,
        segment_bytes: settings.store.segment_bytes.0,
        max_bytes: settings.store.max_bytes.0,
        index_memory_bytes: memory.index,
        row_cache_bytes: memory.row_cache - memory.key_cache(),
        deduplication_window: settings.store.deduplication_window.0,
        max_recent_requests: memory.receipt_bytes() / replication::deduplication::RECEIPT_BYTES,
        erase_within: settings.store.erase_within.0,
        ..store::StoreConfig::default()
    }
}

/// How an empty node gets a cluster without `atoll init`.
#[derive(Clone, Copy)]
struct Founding<'a> {
    /// The cluster that it initializes at once.
    cluster_config: Option<&'a ClusterConfig>,
    stateful_set: Option<&'a StatefulSet>,
}

/// What a node has once it belongs to a cluster.
struct JoinedCluster {
    mesh: Arc<Mesh>,
    groups: MetadataGroups,
    client_listeners: ClientListeners,
    gossip_socket: Box<dyn Socket>,
}

/// Binds the node's addresses, connects it to other nodes, and starts the metadata groups of the
/// cluster that it continues in, joins or initializes. Until the node belongs to a cluster, it only
/// answers health and readiness checks.
async fn join_cluster(
    settings: &NodeConfig,
    Founding { cluster_config, stateful_set }: Founding<'_>,
    components: &Components,
    DataDirectory { storage, disk, store }: &DataDirectory,
    peers: &Arc<Dispatcher>,
    probes: &Probes,
    workers: &Workers,
) -> Result<JoinedCluster, StartError> {
    let listeners = bound_listeners::bind(settings, components, &**storage).await?;
    let pre_join_servers = PreJoinServers::start(&listeners, components);
    probes.follow(pre_join_servers.readiness.subscribe());
    let max_handshakes = listeners.limits.handshakes;
    let (mut client_listeners, peer_listener, gossip_socket) = listeners.split();
    let raft_groups = LocalRaftGroups::register(peers);
    let mesh =
        membership_startup::connect(settings, components, storage, peers, &raft_groups, workers)?;
    let me = mesh.local_node();
    let (requests, mut init_requests) = mpsc::channel(1);
    if let Some(set) = stateful_set
        && storage.cluster()?.is_none()
    {
        let founder = Founder {
            pod: settings.node.name.clone(),
            seeds: settings.cluster.seeds.clone(),
            network: Arc::clone(&components.network),
            me: me.clone(),
            requests: requests.clone(),
        };
        set.start_founder(founder, workers);
    }
    let is_in_kubernetes = settings.kubernetes.is_some();
    // The sender is dropped with this function, when no server answers clients with NOT_READY any more.
    let (_joining, joining) = watch::channel(());
    peers.register(cluster_init::InitHandler {
        requests,
        joining,
        is_in_kubernetes,
        me: me.clone(),
    });
    let guard = peers.clear_on_drop();
    let server = peer::serve(peer_listener, me.clone(), peers.clone(), max_handshakes);
    workers.spawn_consumer("peer-server", async move {
        let _guard = guard;
        server.await;
    });
    let startup = MetadataStartup {
        settings,
        cluster_config,
        components,
        disk: Arc::clone(disk),
        storage: &**storage,
        mesh: &mesh,
        me,
        readiness: &pre_join_servers.readiness,
        regional: Arc::default(),
    };
    let node = me.node;
    let groups = tokio::select! {
        biased;
        removal = me.security.removed_nodes().wait_for(node) => {
            give_up_secrets(&**storage, removal)?;
            return Err(match removal {
                Removal::Permanent => NodeRemovedError(node).into(),
                Removal::Retired => GatewayRetiredError(node).into(),
            });
        }
        reason = me.security.process_runs().wait_until_refused(node) => {
            return Err(StartError::SecondProcess(reason));
        }
        groups = startup.start_groups(&raft_groups, &mut init_requests, workers) => groups?,
    };
    drop(init_requests);
    probes.report_waiting("the node recovers its shards");
    let registry = groups.global.latest();
    cluster_format::adopt(registry.format, me, &**storage)?;
    cluster_init::check_name(settings, &registry).map_err(StartError::Setting)?;
    cluster_init::check_region(settings, &registry).map_err(StartError::Setting)?;
    cluster_init::check_durability(settings, &registry).map_err(StartError::Setting)?;
    cluster_init::check_security(settings, &registry, me).map_err(StartError::Setting)?;
    check_segments(store, &groups.regional.latest())?;
    pre_join_servers.stop().await;
    client_listeners.start_tls(storage, workers)?;
    Ok(JoinedCluster { mesh, groups, client_listeners, gossip_socket })
}

/// Refuses a store with missing segments if no other node could replace its shards. The files can
/// be put back as long as nothing is written.
fn check_segments(store: &Store, placement: &Placement) -> Result<(), StartError> {
    if !store.has_missing_segments() {
        return Ok(());
    }
    let known = store.missing_segments();
    let segments: Vec<String> = known.iter().map(ToString::to_string).collect();
    let segments = if segments.is_empty() {
        "unknown ones, as in a copy that was not made at one instant".into()
    } else {
        segments.join(", ")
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
    node: &Node,
    me: RegisteredNode,
    socket: Box<dyn Socket>,
    workers: &Workers,
) -> Result<Liveness, StartError> {
    let Node { settings, components, .. } = node;
    let authentication = node.me().security.gossip_authentication();
    let listen = settings.listen.gossip;
    let meter = usage::UsageMeter {
        quotas: Arc::clone(&node.quotas),
        store: Arc::clone(&node.store),
        table: node.shard_status_table.clone(),
        region: node.region.clone(),
        catalogs: node.global.catalogs(),
        clocks: node.clock_offsets.clone(),
    };
    let dependencies = gossip::GossipDependencies {
        me,
        cluster: node.cluster,
        listen,
        region: node.region.clone(),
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
        usage::report_nearly_full_nodes(liveness.clone(), node.shard_events.clone()),
    );
    let state = (liveness.clone(), node.me().node, Arc::clone(&node.quotas));
    workers.spawn("rate-quotas", state, usage::share_rate_quotas);
    let table = node.shard_status_table.clone();
    let state = (liveness.clone(), node.me().node, node.global.catalogs(), table);
    workers.spawn("reported-switches", state, usage::report_switches);
    workers.spawn_consumer(
        "storage-quotas",
        usage::report_storage_quotas(
            liveness.clone(),
            node.global.catalogs(),
            node.shard_events.clone(),
        ),
    );
    Ok(liveness)
}

/// Starts the tasks that act only while this node leads a metadata group. They choose voters, forget
/// nodes, raise expiry watermarks and activate the region.
fn start_leader_tasks(node: &Arc<Node>, liveness: &Liveness, workers: &Workers) {
    let voter_manager = VoterManager {
        global: node.global.group().clone(),
        regional: node.regional.clone(),
        mesh: Arc::clone(&node.mesh),
        region: node.region.name(),
        liveness: liveness.clone(),
        region_directory: node.region_directory.clone(),
    };
    workers.spawn("global-voters", voter_manager, VoterManager::run);
    workers.spawn("departures", (Arc::clone(node), liveness.clone()), departures::run);
    workers.spawn("expiry", Arc::clone(node), |node| {
        expiry::run(node.global.group().clone(), node.clock())
    });
    workers.spawn("region-activation", Arc::clone(node), |node| {
        let global = node.global.group().clone();
        region_activation::run(node.region.id(), global, node.regional.clone(), node.clock())
    });
}
