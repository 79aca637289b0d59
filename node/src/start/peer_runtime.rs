//! Starts the communication with other nodes: the listener, the connections, and the handlers of
//! peer calls.

use super::NodeEnvironment;
use crate::{
    admin::replica_positions::PositionCollector,
    membership::{
        address_exchange::AddressExchange,
        clock_offsets::{ClockHandler, ClockOffsets},
        cluster_init::{
            InitHandler, InitOptions, InitRequest, RepeatedInitHandler, {self},
        },
        cluster_join::{JoinHandler, JoinRequest},
        enrollment::{
            CertificateIssuer, EnrollmentRequest, SigningAuthority, {self},
        },
        node_registration,
        node_removal::RemovalEnforcer,
    },
    start_error::StartError,
    storage::NodeStorage,
};
use metadata::{
    MetadataGroups,
    group::MetadataStateHandler,
    raft_groups::LocalRaftGroups,
    region_directory::{DirectoryHandler, RegionDirectory},
};
use net::network::Listener;
use peer::{ClusterMembership, Dispatcher, LocalNode, Mesh, NonMember, security::PeerSecurity};
use proto::id::{ClusterId, ProcessRunId};
use runtime::workers::Workers;
use shards::{
    shard::{self, ShardDriverEvent},
    snapshot_transfer::SnapshotProgressMap,
};
use std::{sync::Arc, time::Duration};
use tokio::sync::{mpsc, watch};

/// The parts of a node that communicate with other nodes.
pub(super) struct PeerRuntime {
    pub(super) me: LocalNode,
    pub(super) mesh: Arc<Mesh>,
    pub(super) peers: Arc<Dispatcher>,
    pub(super) groups: Arc<LocalRaftGroups>,
    pub(super) shard_events: mpsc::Sender<ShardDriverEvent>,
    pub(super) shard_event_queue: mpsc::Receiver<ShardDriverEvent>,
    pub(super) progress: SnapshotProgressMap,
    pub(super) clocks: ClockOffsets,
    /// Becomes true when this process begins to stop.
    pub(super) is_stopping: watch::Sender<bool>,
}

impl PeerRuntime {
    /// The id of the cluster.
    ///
    /// # Panics
    /// If the node does not belong to a cluster yet.
    pub(super) fn cluster(&self) -> ClusterId {
        let cluster = self.me.cluster.cluster();
        cluster.expect("a node with metadata belongs to a cluster")
    }

    /// Accepts `atoll init` calls until the returned receiver is dropped.
    pub(super) fn accept_init_requests(&self) -> mpsc::Receiver<InitRequest> {
        let (sender, requests) = mpsc::channel(1);
        let me = self.me.clone();
        self.peers.register(InitHandler { requests: sender, me });
        requests
    }

    /// Reports the positions that this node's replicas have applied to other nodes. Returns a
    /// collector that requests the positions of all nodes.
    pub(super) fn register_position_handler(&self) -> PositionCollector {
        let (shard_events, mesh) = (self.shard_events.clone(), Arc::clone(&self.mesh));
        let collector = PositionCollector::new(shard_events, mesh, self.progress.clone());
        self.peers.register(collector.clone());
        collector
    }
}

/// Connects the node to other nodes, and starts to accept their connections. If the data directory
/// belongs to a cluster, the node connects as a member of it.
pub(super) fn connect(
    NodeEnvironment { settings, components, clocks, .. }: NodeEnvironment<'_>,
    storage: &dyn NodeStorage,
    listener: Box<dyn Listener>,
    max_handshakes: usize,
    workers: &Workers,
) -> Result<PeerRuntime, StartError> {
    let me = LocalNode {
        cluster: ClusterMembership::default(),
        node: storage.node(),
        process_run: ProcessRunId(components.entropy.id()),
        security: PeerSecurity::new(components.injected_bug),
    };
    enrollment::load_credentials(&me.security, storage, &components.clock)?;
    let (shard_events, shard_event_queue) = mpsc::channel(shard::runner::EVENT_QUEUE_CAPACITY);
    let handler = Arc::new(Dispatcher::default());
    handler.open_to::<EnrollmentRequest>(NonMember::Unauthenticated);
    handler.open_to::<JoinRequest>(NonMember::Authenticated);
    handler.open_to::<InitOptions>(NonMember::Authenticated);
    let groups = LocalRaftGroups::register(&handler);
    shard::peer_messages::register(&handler, shard_events.clone());
    let mesh = Arc::new(Mesh::new(me.clone(), Arc::clone(&components.network), handler.clone()));
    let exchange = Arc::new(AddressExchange::new(
        settings,
        Arc::clone(&components.network),
        Arc::clone(&mesh),
    ));
    handler.register(exchange.clone());
    workers.spawn("address-exchange", (exchange, Arc::clone(&groups)), |(exchange, groups)| {
        exchange.run(groups)
    });
    let (peers, own_node) = (Arc::clone(&handler), me.clone());
    let shutdown_on_drop = peers.clear_on_drop();
    workers.spawn_consumer("peer-server", async move {
        let _shutdown_on_drop = shutdown_on_drop;
        peer::serve(listener, own_node, handler, max_handshakes).await;
    });
    Ok(PeerRuntime {
        me,
        mesh,
        peers,
        groups,
        shard_events,
        shard_event_queue,
        progress: SnapshotProgressMap::default(),
        clocks: clocks.clone(),
        is_stopping: watch::Sender::new(false),
    })
}

/// Lets other nodes find the metadata groups here, and join the cluster through this node.
pub(super) fn register_membership_handlers(
    environment: NodeEnvironment<'_>,
    peering: &PeerRuntime,
    groups: &MetadataGroups,
    storage: &Arc<dyn NodeStorage>,
    workers: &Workers,
) -> Result<RegionDirectory, StartError> {
    let (settings, components) = (environment.settings, environment.components);
    let (me, peers) = (&peering.me, &peering.peers);
    let (global, regional) = (groups.global.clone(), groups.regional.clone());
    let region_directory = RegionDirectory::new(groups.region, global.clone(), regional.clone());
    let states = MetadataStateHandler { global: global.clone(), regional: regional.clone() };
    peers.register(states);
    start_clock_comparison(peering, groups, workers);
    let handler = JoinHandler {
        me: me.clone(),
        global: global.clone(),
        regional: regional.clone(),
        region: settings.node.region.to_string(),
        region_directory: region_directory.clone(),
    };
    peers.register(handler);
    let handler = RepeatedInitHandler {
        global: global.clone(),
        node: me.node,
        gateway: cluster_init::gateway_address(settings),
    };
    peers.register(handler);
    peers.register(DirectoryHandler(region_directory.clone()));
    workers.spawn(
        "region-directory",
        (region_directory.clone(), Arc::clone(&peering.mesh)),
        |(directory, mesh)| directory.run_exchange(mesh),
    );
    let removals = RemovalEnforcer {
        global: global.clone(),
        regional: regional.clone(),
        removed_nodes: me.security.removed_nodes().clone(),
        clock: Arc::clone(&components.clock),
    };
    workers.spawn("node-removals", removals, RemovalEnforcer::run);
    let mesh = Arc::clone(&peering.mesh);
    workers.spawn_consumer(
        "peer-addresses",
        node_registration::update_mesh_addresses(regional.clone(), mesh),
    );
    workers.spawn_consumer(
        "group-discovery",
        node_registration::run_group_discovery(
            settings.clone(),
            components.clone(),
            me.clone(),
            global,
            regional,
        ),
    );
    start_enrollment(environment, peering, groups, &region_directory, storage, workers)?;
    Ok(region_directory)
}

/// Lets other nodes read this node's clock, and starts to compare it with theirs.
fn start_clock_comparison(peering: &PeerRuntime, groups: &MetadataGroups, workers: &Workers) {
    let clocks = peering.clocks.clone();
    if let Some(settings) = &groups.global.latest().cluster_settings {
        let max_offset = Duration::from_millis(settings.max_offset_millis);
        clocks.clock().set_max_offset(max_offset);
    }
    let handler = ClockHandler(Arc::clone(clocks.clock()));
    peering.peers.register(handler);
    let mesh = Arc::clone(&peering.mesh);
    workers.spawn(
        "clock-offsets",
        (clocks, groups.regional.clone(), mesh),
        |(clocks, regional, mesh)| clocks.run(regional, mesh),
    );
}

/// Issues and renews certificates for other nodes, and renews this node's own.
fn start_enrollment(
    environment: NodeEnvironment<'_>,
    peering: &PeerRuntime,
    groups: &MetadataGroups,
    region_directory: &RegionDirectory,
    storage: &Arc<dyn NodeStorage>,
    workers: &Workers,
) -> Result<(), StartError> {
    if !peering.me.security.has_certificate() {
        return Ok(());
    }
    let issuer = CertificateIssuer {
        me: peering.me.clone(),
        global: groups.global.clone(),
        regional: groups.regional.clone(),
        region_directory: region_directory.clone(),
        mesh: Arc::clone(&peering.mesh),
        clock: Arc::clone(&environment.components.clock),
        signing: SigningAuthority::load(&**storage).map_err(StartError::Setting)?,
    };
    issuer.register(&peering.peers);
    workers.spawn_consumer(
        "certificate-renewal",
        issuer.run_renewal(Arc::downgrade(storage), environment.settings.clone()),
    );
    Ok(())
}
