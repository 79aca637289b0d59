//! Starts a node, in this order: data directory and store, metadata groups, shards, and the
//! listeners for clients.

mod bound_listeners;
mod gateway_startup;
mod gossip_startup;
mod metadata_startup;
mod node_files;
mod peer_runtime;
mod pre_join_servers;
mod region_transport;
pub mod running_node;
mod shard_runtime;
pub mod single;

use crate::{
    admin::{AdminHandler, debug_bundle::DebugBundle, tokens::TokenHandler},
    background_tasks::BackgroundTasks,
    clock::{monitored_clock::MonitoredClock, offsets::ClockOffsets},
    config::{ClusterConfig, NodeConfig},
    controllers::region_activation,
    endpoints::{access_guard, catalog_feed::CatalogFeed},
    maintenance::expiry,
    membership::{cluster_init, gossip::liveness::Liveness, node_registration},
    metadata::{self, region_directory::RegionDirectory, registry_client::RegistryClient},
    start::running_node::RunningNode,
    start_error::StartError,
};
use bound_listeners::ClientListeners;
use gateway_startup::GatewayStartup;
use metadata_startup::MetadataStartup;
use node_files::NodeFiles;
use peer_runtime::PeerRuntime;
use pre_join_servers::PreJoinServers;
use std::sync::Arc;
use transport::{
    components::{Clock, Components, Socket},
    peer::Mesh,
    security::{GossipAuthentication, NodeIdentity},
    storage::NodeStorage,
};

/// The settings of the node that is being started, and the system components that it uses.
#[derive(Clone, Copy)]
struct NodeEnvironment<'a> {
    settings: &'a NodeConfig,
    /// Their clock is monitored.
    components: &'a Components,
    clocks: &'a ClockOffsets,
}

/// The parts of a node that has joined its cluster.
struct ClusterConnection {
    peering: PeerRuntime,
    groups: metadata::MetadataGroups,
    client_listeners: ClientListeners,
    gossip_socket: Box<dyn Socket>,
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
    check_settings(settings)?;
    let mut background = BackgroundTasks::default();
    let (storage, files) = node_files::open(settings, components)?;
    let joined = join_cluster(
        environment,
        cluster_config,
        &storage,
        &files,
        &mut background,
    )
    .await?;
    let (peering, groups) = (joined.peering, joined.groups);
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
    let (node, cluster) = (peering.me.node, peering.cluster());
    let global = Arc::new(RegistryClient::new(
        groups.global.clone(),
        Arc::clone(&components.clock),
        &mut background,
    ));
    let runtime = shard_runtime::start_shards(
        environment,
        files,
        peering,
        &groups,
        &global,
        &region_directory,
        &mut background,
    )
    .await?;
    let liveness = gossip_startup::start(
        environment,
        me,
        cluster,
        &runtime,
        joined.gossip_socket,
        gossip_authentication(&*storage)?,
        &mut background,
    )
    .await?;
    start_leader_tasks(
        environment,
        &groups,
        &runtime.mesh,
        &liveness,
        &region_directory,
        &mut background,
    );
    let readiness = runtime.watch_readiness(&global, &mut background);
    let (guard, audit_log, guard_revision) =
        access_guard::start(&global, components, &*storage, &mut background);
    let gateway = GatewayStartup::new(environment, cluster, &global, guard);
    let catalog_feed = CatalogFeed::start(&global, runtime.shard_events.clone(), &mut background)?;
    let region_operation_driver =
        runtime.start_region_operations(&global, &region_directory, &mut background);
    let (backup_reader, restore_writer) =
        gateway.register_backup_handlers(&runtime, &global, &region_directory);
    let (consistency_checker, row_explainer) =
        runtime.register_row_handlers(&global, &region_directory, components, &mut background);
    let source_operator = runtime.register_source_handler(environment, &global, &groups);
    let admin = Arc::new(AdminHandler {
        tokens: TokenHandler::new(cluster, &global, guard_revision),
        catalog_feed,
        clock_offsets: runtime.clocks.clone(),
        debug_bundle: DebugBundle::new(settings, &components.clock),
        global: Arc::clone(&global),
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
        region_directory,
        position_collector: runtime.positions.clone(),
        lag_collector: runtime.register_lag_handler(&global, components),
        audit_log,
        source_operator,
        clock: Arc::clone(&components.clock),
    });
    let listeners = joined.client_listeners;
    let (grpc, http) = gateway.serve(
        listeners,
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
        groups,
        storage,
    })
}

/// Binds the node's addresses, connects it to other nodes, and starts the metadata groups of the
/// cluster that it continues in, joins or initializes. Until the node belongs to a cluster, it only
/// answers health and readiness checks.
async fn join_cluster(
    environment: NodeEnvironment<'_>,
    cluster_config: Option<&ClusterConfig>,
    storage: &Arc<dyn NodeStorage>,
    files: &NodeFiles,
    background: &mut BackgroundTasks,
) -> Result<ClusterConnection, StartError> {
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
    Ok(ClusterConnection {
        peering,
        groups,
        client_listeners,
        gossip_socket,
    })
}

/// Starts the tasks that act only while this node leads a metadata group. They choose voters, raise
/// expiry watermarks and activate the region.
fn start_leader_tasks(
    environment: NodeEnvironment<'_>,
    groups: &metadata::MetadataGroups,
    mesh: &Arc<Mesh>,
    liveness: &Liveness,
    region_directory: &RegionDirectory,
    background: &mut BackgroundTasks,
) {
    peer_runtime::start_voter_manager(
        environment.settings,
        mesh,
        groups,
        liveness.clone(),
        region_directory.clone(),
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

/// Returns how gossip is authenticated, according to the node's credentials.
fn gossip_authentication(storage: &dyn NodeStorage) -> Result<GossipAuthentication, StartError> {
    let Some(identity) = NodeIdentity::load(storage)? else {
        return Ok(GossipAuthentication::Disabled);
    };
    let missing_key = || {
        StartError::Setting("secrets/identity.json in the data directory has no gossip key; restore the file, or let the node join again with a new join token".into())
    };
    GossipAuthentication::from_hex_key(&identity.credentials.gossip).ok_or_else(missing_key)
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
