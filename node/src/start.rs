//! Starts a node, in this order: data directory and store, metadata groups, shards, and the
//! listeners for clients.

mod bound_listeners;
mod gateway_startup;
mod gossip_startup;
mod metadata_startup;
mod peer_runtime;
mod region_transport;
pub mod running_node;
mod shard_runtime;
pub mod single;

use crate::{
    admin::{AdminHandler, debug_bundle::DebugBundle, tokens::TokenHandler},
    config::{ClusterConfig, NodeConfig},
    controllers::region_activation,
    endpoints::{access_guard, catalog_feed::CatalogFeed},
    membership::{cluster_init, gossip::liveness::Liveness, node_registration},
    start::running_node::RunningNode,
    start_error::{StartError, io},
};
use bound_listeners::{BoundListeners, ClientListeners};
use data_plane::{
    background_tasks::BackgroundTasks,
    clock::{hlc_bound::HlcBound, monitored_clock::MonitoredClock, offsets::ClockOffsets},
    maintenance::expiry,
    metadata::{
        MetadataGroups, region_directory::RegionDirectory, registry_client::RegistryClient,
    },
};
use gateway::{
    Readiness,
    access::AccessGuard,
    admission::{AdmissionController, RejectionMetrics},
};
use gateway_startup::GatewayStartup;
use metadata_startup::MetadataStartup;
use peer_runtime::PeerRuntime;
use proto::{
    hlc::{Hlc, HybridClock},
    id::{ClusterId, NodeId, StoreId},
};
use shard_runtime::ShardRuntime;
use std::{sync::Arc, time::Duration};
use store::{RecoveredStore, Store, StoreWriter, disk::Disk};
use tokio::{sync::watch, task::JoinHandle, time::timeout};
use transport::{
    components::{Clock, Components, Socket},
    peer::Mesh,
    storage::NodeStorage,
};

/// How long requests to the [`PreJoinServers`] may take once the real servers start.
const PRE_JOIN_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// The settings of the node that is being started, and the system components that it uses.
#[derive(Clone, Copy)]
struct NodeEnvironment<'a> {
    settings: &'a NodeConfig,
    /// Their clock is monitored.
    components: &'a Components,
    clocks: &'a ClockOffsets,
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
pub async fn start(
    settings: NodeConfig,
    components: Components,
) -> Result<RunningNode, StartError> {
    monitor_clock_and_run(&settings, None, components).await
}

/// Starts a node that initializes the cluster `config` by itself if its data directory is empty.
pub async fn start_single(
    settings: NodeConfig,
    config: ClusterConfig,
    components: Components,
) -> Result<RunningNode, StartError> {
    cluster_init::check_can_init(&settings, &config).map_err(StartError::Setting)?;
    monitor_clock_and_run(&settings, Some(&config), components).await
}

/// Replaces the clock with a monitored one, so that a wrong clock affects no part of the node.
async fn monitor_clock_and_run(
    settings: &NodeConfig,
    cluster_config: Option<&ClusterConfig>,
    mut components: Components,
) -> Result<RunningNode, StartError> {
    let clock = Arc::new(MonitoredClock::new(components.clock));
    components.clock = Arc::clone(&clock) as Arc<dyn Clock>;
    let environment = NodeEnvironment {
        settings,
        components: &components,
        clocks: &ClockOffsets::new(clock),
    };
    run(environment, cluster_config).await
}

async fn run(
    environment: NodeEnvironment<'_>,
    cluster_config: Option<&ClusterConfig>,
) -> Result<RunningNode, StartError> {
    let (settings, components) = (environment.settings, environment.components);

    // 1. Check the settings, and open the data directory.
    check_settings(settings)?;
    let mut background = BackgroundTasks::default();
    let (storage, files) = open_data_directory(settings, components)?;

    // 2. Bind the addresses, and wait until the node belongs to a cluster.
    let (peering, groups, client_listeners, gossip_socket) = join_cluster(
        environment,
        cluster_config,
        &storage,
        &files,
        &mut background,
    )
    .await?;

    // 3. Let other nodes join, register this node in its region, and follow the registry.
    let region_directory = peer_runtime::register_membership_handlers(
        environment,
        &peering,
        &groups,
        &storage,
        &mut background,
    )?;
    let me = node_registration::own_member(settings, &peering.me, files.store_id);
    let registration_failure =
        peer_runtime::start_registration(me.clone(), &groups, &mut background);
    let node = peering.me.node;
    let cluster = JoinedCluster {
        id: peering.cluster(),
        global: Arc::new(RegistryClient::new(
            groups.global.clone(),
            Arc::clone(&components.clock),
            &mut background,
        )),
        groups,
        region_directory,
    };

    // 4. Recover the shards from the store, and start them.
    let runtime = shard_runtime::start_shards(
        environment,
        files,
        peering,
        &cluster.groups,
        &cluster.global,
        &cluster.region_directory,
        &mut background,
    )
    .await?;

    // 5. Publish this node's state, and observe the other nodes.
    let liveness = gossip_startup::start(
        environment,
        me,
        cluster.id,
        &runtime,
        gossip_socket,
        &*storage,
        &mut background,
    )
    .await?;

    // 6. Start the tasks that act while this node leads a metadata group.
    start_leader_tasks(
        environment,
        &cluster,
        &runtime.mesh,
        &liveness,
        &mut background,
    );

    // 7. Serve clients and administrators.
    let readiness = runtime.watch_readiness(&cluster.global, &mut background);
    let (gateway, admin) = prepare_gateway(
        environment,
        &cluster,
        &runtime,
        liveness,
        &*storage,
        &mut background,
    )?;
    let (grpc, http) = gateway.serve(
        client_listeners,
        &runtime,
        readiness.clone(),
        admin,
        &mut background,
    );

    Ok(RunningNode {
        grpc,
        http,
        readiness,
        shard_events: runtime.shard_events,
        shards_end: runtime.end,
        registration_failure,
        is_stopping: runtime.is_stopping,
        node,
        background,
        groups: cluster.groups,
        storage,
    })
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

/// Locks the data directory and opens its contents.
fn open_data_directory(
    settings: &NodeConfig,
    components: &Components,
) -> Result<(Arc<dyn NodeStorage>, NodeFiles), StartError> {
    let new_node_id = NodeId(components.entropy.id());
    let storage = components
        .storage
        .open(&settings.node.data_dir, new_node_id)?;
    let storage: Arc<dyn NodeStorage> = Arc::from(storage);
    let disk = storage.disk().map_err(io("open the data directory"))?;
    let store_id_candidates =
        storage.store_id_candidates(StoreId(components.entropy.id().max(1)))?;
    let store = Store::open_with_id(
        Arc::clone(&disk),
        store::StoreConfig {
            opened_at: Hlc::from_millis(components.clock.now().wall_millis()),
            ..store_settings(settings)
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
    Ok((
        storage,
        NodeFiles {
            disk,
            store,
            store_id,
            hlc_bound,
            clock,
        },
    ))
}

fn store_settings(settings: &NodeConfig) -> store::StoreConfig {
    let defaults = store::StoreConfig::default();
    store::StoreConfig {
        // Small segments are configured on machines with little memory.
        tail_bytes: defaults.tail_bytes.min(settings.store.segment_bytes.0),
        segment_bytes: settings.store.segment_bytes.0,
        max_bytes: settings.store.max_bytes.0,
        index_memory_bytes: settings.store.index_memory.0,
        row_cache_bytes: settings.store.row_cache.0,
        deduplication_window: settings.store.deduplication_window.0,
        erase_within: settings.store.erase_within.0,
        ..defaults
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
    background: &mut BackgroundTasks,
) -> Result<
    (
        PeerRuntime,
        MetadataGroups,
        ClientListeners,
        Box<dyn Socket>,
    ),
    StartError,
> {
    let (settings, components) = (environment.settings, environment.components);
    let listeners = bound_listeners::bind(settings, components, &**storage).await?;
    let pre_join_servers = PreJoinServers::start(&listeners, components);
    let max_handshakes = listeners.limits.handshakes;
    let (mut client_listeners, peer_listener, gossip_socket) = listeners.split();
    let peering = peer_runtime::connect(
        environment,
        &**storage,
        peer_listener,
        max_handshakes,
        background,
    )?;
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
    };
    let groups = startup
        .start_groups(&peering.groups, &mut init_requests, background)
        .await?;
    drop(init_requests);
    let registry = groups.global.latest();
    cluster_init::check_name(settings, &registry).map_err(StartError::Setting)?;
    cluster_init::check_region(settings, &registry).map_err(StartError::Setting)?;
    cluster_init::check_durability(settings, &registry).map_err(StartError::Setting)?;
    cluster_init::check_security(settings, &registry, &peering.me).map_err(StartError::Setting)?;
    pre_join_servers.stop().await;
    client_listeners.start_tls(storage, background)?;
    Ok((peering, groups, client_listeners, gossip_socket))
}

/// The servers of a node that does not belong to a cluster yet. HTTP says what the node waits for,
/// and the gRPC health service reports that it does not serve.
struct PreJoinServers {
    readiness: watch::Sender<Readiness>,
    stop: watch::Sender<bool>,
    servers: [JoinHandle<()>; 2],
}

impl PreJoinServers {
    /// Starts servers on the addresses that the gateway uses later.
    fn start(listeners: &BoundListeners, components: &Components) -> Self {
        let starting = Readiness::NotReady("the node is starting".into());
        let readiness = watch::Sender::new(starting);
        let stop = watch::Sender::new(false);
        let stopping = || {
            let mut stop = stop.subscribe();
            Box::pin(async move { drop(stop.wait_for(|stop| *stop).await) })
        };
        let max_connections = listeners.limits.connections;
        let router = gateway::http::not_ready_router(readiness.subscribe());
        let http = listeners
            .http
            .serve_http(router, max_connections, stopping());
        let services = gateway::grpc::not_ready_services(&readiness.subscribe());
        let clock = Arc::clone(&components.clock);
        let admission = AdmissionController::new(Arc::clone(&clock), RejectionMetrics::default());
        let guard = AccessGuard::new(clock);
        let grpc =
            listeners
                .grpc
                .serve_grpc(services, guard, admission, max_connections, stopping());
        let servers = [http, grpc].map(tokio::spawn);
        Self {
            readiness,
            stop,
            servers,
        }
    }

    /// Stops the servers; the addresses stay bound. Clients connect again, and streams that watch
    /// the gRPC health service end.
    async fn stop(self) {
        drop(self.readiness);
        self.stop.send_replace(true);
        for mut server in self.servers {
            if timeout(PRE_JOIN_SHUTDOWN_TIMEOUT, &mut server)
                .await
                .is_err()
            {
                server.abort();
                // The server has now stopped accepting connections in either case.
                let _ = server.await;
            }
        }
    }
}

/// Starts the tasks that act only while this node leads a metadata group. They choose voters, raise
/// expiry watermarks and activate the region.
fn start_leader_tasks(
    environment: NodeEnvironment<'_>,
    cluster: &JoinedCluster,
    mesh: &Arc<Mesh>,
    liveness: &Liveness,
    background: &mut BackgroundTasks,
) {
    let groups = &cluster.groups;
    peer_runtime::start_voter_manager(
        environment.settings,
        mesh,
        groups,
        liveness.clone(),
        cluster.region_directory.clone(),
        background,
    );
    let clock = &environment.components.clock;
    background.spawn(expiry::run(groups.global.clone(), Arc::clone(clock)));
    background.spawn(region_activation::run(
        groups.region,
        groups.global.clone(),
        groups.regional.clone(),
        Arc::clone(clock),
    ));
}

/// Starts access control and the handlers of administrative calls, which the gateway serves.
fn prepare_gateway<'a>(
    environment: NodeEnvironment<'a>,
    cluster: &JoinedCluster,
    runtime: &ShardRuntime,
    liveness: Liveness,
    storage: &dyn NodeStorage,
    background: &mut BackgroundTasks,
) -> Result<(GatewayStartup<'a>, Arc<AdminHandler>), StartError> {
    let (settings, components) = (environment.settings, environment.components);
    let JoinedCluster {
        groups,
        global,
        region_directory,
        ..
    } = cluster;
    let (guard, audit_log, guard_revision) =
        access_guard::start(global, components, storage, background);
    let gateway = GatewayStartup::new(environment, cluster.id, global, guard);
    let catalog_feed = CatalogFeed::start(global, runtime.shard_events.clone(), background)?;
    let region_operation_driver =
        runtime.start_region_operations(global, region_directory, background);
    let (backup_reader, restore_writer) =
        gateway.register_backup_handlers(runtime, global, region_directory);
    let (consistency_checker, row_explainer) =
        runtime.register_row_handlers(global, region_directory, components, background);
    let source_operator = runtime.register_source_handler(environment, global, groups);
    let admin = Arc::new(AdminHandler {
        tokens: TokenHandler::new(cluster.id, global, guard_revision),
        catalog_feed,
        clock_offsets: runtime.clocks.clone(),
        debug_bundle: DebugBundle::new(settings, &components.clock),
        global: Arc::clone(global),
        regional: groups.regional.clone(),
        region: runtime.region.clone(),
        other_regions: runtime.others.clone(),
        shard_status_table: runtime.table.clone(),
        store: Arc::clone(&runtime.store),
        liveness,
        region_operation_driver,
        backup_reader,
        restore_writer,
        consistency_checker,
        row_explainer,
        region_directory: region_directory.clone(),
        position_collector: runtime.positions.clone(),
        lag_collector: runtime.register_lag_handler(global, components),
        audit_log,
        source_operator,
        clock: Arc::clone(&components.clock),
    });
    Ok((gateway, admin))
}
