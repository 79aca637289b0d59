//! Recovers the node's shards from its store and starts them.

use super::{
    NodeEnvironment, NodeFiles, peer_runtime::PeerRuntime, region_transport::RegionTransport,
};
use crate::{
    admin::{
        lag_collector::LagCollector, replica_positions::PositionCollector,
        row_explainer::RowExplainer,
    },
    controllers::{
        placement_driver::{NODE_EVENT_QUEUE_LENGTH, PlacementDriver},
        region_operations::RegionOperationDriver,
    },
    endpoints::readiness::{self, ReadinessSources},
    start_error::StartError,
};
use data_plane::{
    background_tasks::BackgroundTasks,
    clock::offsets::ClockOffsets,
    dispatcher::PeerDispatcher,
    ingest::{SourceConnector, SourceOperator, SourceProgressTable},
    lookup::{FetchHandler, LocalShardReader},
    maintenance::store_maintenance,
    maintenance::{
        consistency_check::ConsistencyChecker,
        corruption_repair::{CorruptionRepairer, RepairHandler},
    },
    metadata::{
        MetadataGroups, region_directory::RegionDirectory, region_view::RegionView,
        registry_client::RegistryClient,
    },
    peer::methods::{PeerCall, PeerCallHandler},
    region_link::{other_regions::OtherRegions, stream_status::StreamStatusCache},
    scans::{BackupReader, ScanHandler},
    shard::{
        self, Confirmations, PeerMessageBuffer, RegionLinkDependencies, ReplicaHost, ShardDriver,
        ShardDriverDependencies, ShardDriverEvent, ShardProposal, ShardStatusTable,
        SnapshotRequest, WritePreparer,
    },
    snapshot_transfer::{self, SnapshotProgressMap},
    write::{confirmations::ConfirmationHandler, part_attempt::LocalShardWriter},
};
use gateway::Readiness;
use proto::id::{RegionId, StoreId};
use raft::{group::BlockingExecutor, placement::Placement};
use std::sync::Arc;
use store::Store;
use tokio::sync::{mpsc, watch};
use transport::{
    components::Components,
    peer::{LocalNode, Mesh},
};

/// The running shards, and the parts of the node that depend on them.
pub(super) struct ShardRuntime {
    pub(super) shard_events: mpsc::Sender<ShardDriverEvent>,
    pub(super) shard_writer: LocalShardWriter,
    pub(super) mesh: Arc<Mesh>,
    pub(super) peers: Arc<PeerDispatcher>,
    pub(super) store: Arc<Store>,
    pub(super) table: ShardStatusTable,
    pub(super) reader: LocalShardReader,
    pub(super) region: RegionView,
    /// Receives a value when the shard driver has ended: the error, if there was one.
    pub(super) end: watch::Receiver<Option<Option<String>>>,
    pub(super) progress: SnapshotProgressMap,
    pub(super) positions: PositionCollector,
    pub(super) clocks: ClockOffsets,
    pub(super) streams: StreamStatusCache,
    /// The entries of this node's shards that other regions have confirmed.
    pub(super) confirmations: Confirmations,
    pub(super) others: OtherRegions,
    /// Becomes true when this process begins to stop.
    pub(super) is_stopping: watch::Sender<bool>,
}

/// Recovers the shards from the store and starts their driver.
pub(super) async fn start_shards(
    environment: NodeEnvironment<'_>,
    files: NodeFiles,
    peering: PeerRuntime,
    groups: &MetadataGroups,
    global: &RegistryClient,
    region_directory: &RegionDirectory,
    background: &mut BackgroundTasks,
) -> Result<ShardRuntime, StartError> {
    let (settings, components) = (environment.settings, environment.components);
    let shard_writer = new_shard_writer(components, &files, &peering, groups.region, global);
    peering.register_write_handler(shard_writer.clone(), global, environment);
    let positions = peering.register_position_handler();
    let PeerRuntime {
        me,
        mesh,
        peers,
        shard_events,
        shard_event_queue,
        progress,
        clocks,
        is_stopping,
        ..
    } = peering;
    let (store, writer, recovered_store) = files.store;
    let (proposals, proposal_queue) = mpsc::unbounded_channel();
    let snapshot_requests = start_snapshot_transfer(
        components.blocking,
        &mesh,
        &peers,
        &shard_events,
        &progress,
        background,
    );
    let (transport, links, confirmations) = open_region_transport(
        environment,
        &me,
        &peers,
        groups.region,
        global,
        region_directory,
        &shard_events,
    )
    .await?;
    let table = ShardStatusTable::default();
    let driver = ShardDriver::new(ShardDriverDependencies {
        host: replica_host(groups.region, &me, files.store_id),
        writer,
        clock: files.clock,
        bound: files.hlc_bound,
        shards: shard::recover_shards(&store, recovered_store.shards, groups.region)
            .map_err(StartError::Recover)?,
        catalog: global.catalog(),
        peer_messages: PeerMessageBuffer::new(Arc::clone(&mesh)),
        proposals,
        snapshot_requests,
        now: components.clock.now(),
        status_table: table.clone(),
        links,
        sync_policy: settings.store.sync_policy(),
        injected_bug: components.injected_bug,
    });
    let end = run_driver(
        driver,
        shard_events.clone(),
        shard_event_queue,
        components,
        background,
    );
    store_maintenance::start(
        Arc::clone(&store),
        table.clone(),
        components.blocking,
        background,
    );
    let placement_driver = new_placement_driver(
        components,
        groups,
        &me,
        &mesh,
        &shard_events,
        is_stopping.subscribe(),
    );
    let (streams, placement) =
        start_placement_driver(placement_driver, &peers, proposal_queue, background);
    let reader = register_read_handlers(environment, &me, &peers, &store, &table, global);
    let name = settings.node.region.to_string();
    let region = RegionView::new(me.node, groups.region, name, placement);
    start_corruption_repair(components, &mesh, &peers, &store, &region, background);
    let others = measure_regions(components, &mesh, region_directory, background);
    let runtime = ShardRuntime {
        shard_events,
        shard_writer,
        mesh,
        peers,
        store,
        table,
        reader,
        region,
        end,
        progress,
        positions,
        clocks,
        streams,
        confirmations,
        others,
        is_stopping,
    };
    transport.serve(&runtime, global, components, background);
    Ok(runtime)
}

/// Creates the writer that gateways use for this node's shards.
fn new_shard_writer(
    components: &Components,
    files: &NodeFiles,
    peering: &PeerRuntime,
    region: RegionId,
    global: &RegistryClient,
) -> LocalShardWriter {
    let preparer = WritePreparer::new(
        Arc::clone(&files.store.0),
        region,
        global.catalogs(),
        Arc::clone(&components.clock),
        components.blocking,
    );
    LocalShardWriter::new(peering.shard_events.clone(), preparer)
}

/// The identity of the replicas on this node.
fn replica_host(region: RegionId, me: &LocalNode, store: StoreId) -> ReplicaHost {
    ReplicaHost {
        region,
        node: me.node,
        store,
        process_run: me.process_run,
    }
}

/// Starts to measure the round trip times to the other regions.
fn measure_regions(
    components: &Components,
    mesh: &Arc<Mesh>,
    region_directory: &RegionDirectory,
    background: &mut BackgroundTasks,
) -> OtherRegions {
    let others = OtherRegions::new(Arc::clone(mesh), Arc::clone(&components.clock));
    background.spawn(others.clone().run(region_directory.clone()));
    others
}

/// Opens the transport between regions. Returns it with the dependencies of the shards' region
/// links and the table of other regions' confirmations.
async fn open_region_transport(
    environment: NodeEnvironment<'_>,
    me: &LocalNode,
    peers: &PeerDispatcher,
    region: RegionId,
    global: &RegistryClient,
    region_directory: &RegionDirectory,
    shard_events: &mpsc::Sender<ShardDriverEvent>,
) -> Result<(RegionTransport, RegionLinkDependencies, Confirmations), StartError> {
    let confirmations = register_confirmation_handler(peers);
    let mut transport = RegionTransport::open(environment, me, global, region_directory).await?;
    let links = transport.link_dependencies(
        environment,
        me,
        region,
        global,
        shard_events,
        &confirmations,
    );
    Ok((transport, links, confirmations))
}

/// Creates the table of other regions' confirmations, and lets gateways on other nodes query it.
fn register_confirmation_handler(peers: &PeerDispatcher) -> Confirmations {
    let confirmations = Confirmations::default();
    let handler = ConfirmationHandler(confirmations.clone());
    peers.register(PeerCall::Confirmations, Arc::new(handler));
    confirmations
}

/// Starts the transfer of shard snapshots to other replicas. Returns the sender through which the
/// shards request snapshots.
fn start_snapshot_transfer(
    executor: BlockingExecutor,
    mesh: &Arc<Mesh>,
    peers: &PeerDispatcher,
    shard_events: &mpsc::Sender<ShardDriverEvent>,
    progress: &SnapshotProgressMap,
    background: &mut BackgroundTasks,
) -> mpsc::UnboundedSender<SnapshotRequest> {
    let (requests, request_queue) = mpsc::unbounded_channel();
    background.spawn(snapshot_transfer::start(
        Arc::clone(mesh),
        peers,
        shard_events.clone(),
        request_queue,
        progress.clone(),
        executor,
    ));
    requests
}

impl ShardRuntime {
    /// Registers the handler of a peer call.
    pub(super) fn register_handler(&self, call: PeerCall, handler: Arc<dyn PeerCallHandler>) {
        self.peers.register(call, handler);
    }

    /// Registers the handlers with which other nodes compare this node's rows with theirs and read
    /// single rows. Returns the checker and the explainer that do the same from this node.
    pub(super) fn register_row_handlers(
        &self,
        global: &Arc<RegistryClient>,
        region_directory: &RegionDirectory,
        components: &Components,
        background: &mut BackgroundTasks,
    ) -> (ConsistencyChecker, RowExplainer) {
        let checker = ConsistencyChecker::new(
            Arc::clone(&self.store),
            self.reader.clone(),
            self.region.clone(),
            region_directory.clone(),
            Arc::clone(&self.mesh),
            self.shard_events.clone(),
            components,
        );
        self.peers
            .register(PeerCall::Digest, Arc::new(checker.clone()));
        checker
            .clone()
            .start_scrubber(Arc::clone(global), background);
        let explainer = RowExplainer(checker.clone());
        self.peers
            .register(PeerCall::Row, Arc::new(explainer.clone()));
        (checker, explainer)
    }

    /// Creates the reader that a backup uses for rows on this node and on others.
    pub(super) fn backup_reader(
        &self,
        global: &Arc<RegistryClient>,
        region_directory: &RegionDirectory,
        components: &Components,
    ) -> BackupReader {
        let clock = Arc::clone(&components.clock);
        let store = Arc::clone(&self.store);
        let handler = ScanHandler::new(store, self.reader.clone(), clock, components.blocking);
        BackupReader::new(
            Arc::new(handler),
            self.region.clone(),
            Arc::clone(global),
            Arc::clone(&self.mesh),
            region_directory.clone(),
        )
    }

    /// Watches whether this process is ready for traffic.
    pub(super) fn watch_readiness(
        &self,
        global: &RegistryClient,
        background: &mut BackgroundTasks,
    ) -> watch::Receiver<Readiness> {
        let sources = ReadinessSources {
            region: self.region.clone(),
            process_run: self.mesh.local_node().process_run,
            table: self.table.clone(),
            catalogs: global.catalogs(),
            is_stopping: self.is_stopping.subscribe(),
            clock: Arc::clone(self.clocks.clock()),
        };
        readiness::watch(sources, background)
    }

    /// Starts the driver that carries out operations on whole regions.
    pub(super) fn start_region_operations(
        &self,
        global: &Arc<RegistryClient>,
        region_directory: &RegionDirectory,
        background: &mut BackgroundTasks,
    ) -> RegionOperationDriver {
        RegionOperationDriver::start(
            global,
            region_directory,
            &self.mesh,
            &self.peers,
            &self.shard_events,
            background,
        )
    }

    /// Registers the handler with which other nodes learn how far this node has read its sources.
    /// Returns the operator of the region's sources.
    pub(super) fn register_source_handler(
        &self,
        environment: NodeEnvironment<'_>,
        global: &Arc<RegistryClient>,
        groups: &MetadataGroups,
    ) -> Arc<SourceOperator> {
        let NodeEnvironment {
            settings,
            components,
            ..
        } = environment;
        let operator = Arc::new(SourceOperator {
            global: Arc::clone(global),
            regional: groups.regional.clone(),
            region: self.region.clone(),
            connector: SourceConnector {
                region: self.region.id(),
                settings: Arc::new(settings.clone()),
                topics: Arc::clone(&components.topics),
                catalogs: global.catalogs(),
                clock: Arc::clone(&components.clock),
            },
            table: SourceProgressTable::default(),
            mesh: Arc::clone(&self.mesh),
        });
        let handler = Arc::clone(&operator);
        self.peers.register(PeerCall::Sources, handler);
        operator
    }

    /// Registers the handler with which other nodes read the staleness of this node's shards.
    /// Returns a collector that requests it from all nodes.
    pub(super) fn register_lag_handler(
        &self,
        global: &RegistryClient,
        components: &Components,
    ) -> LagCollector {
        let lags = LagCollector::new(
            self.region.id(),
            global.catalogs(),
            self.table.clone(),
            self.streams.clone(),
            Arc::clone(&self.mesh),
            Arc::clone(&components.clock),
        );
        self.peers.register(PeerCall::Lag, Arc::new(lags.clone()));
        lags
    }
}

/// Starts the shard driver and its timer. When the driver ends, the returned receiver gets the
/// error, if there was one.
fn run_driver(
    driver: ShardDriver,
    shard_events: mpsc::Sender<ShardDriverEvent>,
    shard_event_queue: mpsc::Receiver<ShardDriverEvent>,
    components: &Components,
    background: &mut BackgroundTasks,
) -> watch::Receiver<Option<Option<String>>> {
    let (end_sender, end) = watch::channel(None);
    let report_end = move |error: Option<String>| drop(end_sender.send(Some(error)));
    if matches!(components.blocking, BlockingExecutor::Inline) {
        background.spawn(shard::runner::send_ticks(
            shard_events.clone(),
            driver.activity(),
        ));
    }
    shard::runner::spawn_driver(
        driver,
        shard_events,
        shard_event_queue,
        Arc::clone(&components.clock),
        components.blocking,
        report_end,
    );
    end
}

/// Registers the handlers with which other nodes look up rows of this node's shards and scan whole
/// views. Returns the reader that this node's own gateway uses.
fn register_read_handlers(
    environment: NodeEnvironment<'_>,
    me: &LocalNode,
    peers: &PeerDispatcher,
    store: &Arc<Store>,
    table: &ShardStatusTable,
    global: &RegistryClient,
) -> LocalShardReader {
    let (clock, executor) = (
        &environment.components.clock,
        environment.components.blocking,
    );
    let local_shard_reader = LocalShardReader::new(
        Arc::clone(store),
        table.clone(),
        global.catalogs(),
        Arc::clone(clock),
        executor,
    );
    let cluster = me.cluster.cluster();
    let cluster = cluster.expect("a node with metadata belongs to a cluster");
    let slow_threshold = environment.settings.log.slow_lookup();
    let handler = FetchHandler::new(cluster, local_shard_reader.clone(), slow_threshold, clock);
    peers.register(PeerCall::Fetch, Arc::new(handler));
    let scans = ScanHandler::new(
        Arc::clone(store),
        local_shard_reader.clone(),
        Arc::clone(clock),
        executor,
    );
    peers.register(PeerCall::Scan, Arc::new(scans));
    local_shard_reader
}

/// Starts to replace rows that this node cannot read with the copies of other replicas, and
/// registers the handler that sends them this node's copies.
fn start_corruption_repair(
    components: &Components,
    mesh: &Arc<Mesh>,
    peers: &PeerDispatcher,
    store: &Arc<Store>,
    region: &RegionView,
    background: &mut BackgroundTasks,
) {
    let executor = components.blocking;
    let handler = RepairHandler::new(Arc::clone(store), executor);
    peers.register(PeerCall::RepairRows, Arc::new(handler));
    let region = region.clone();
    let in_sync_peers = Arc::new(move |shard| region.others_in_sync(shard));
    let repairer =
        CorruptionRepairer::new(Arc::clone(store), Arc::clone(mesh), in_sync_peers, executor);
    repairer.start(background);
}

/// Creates the driver of the region's placement. It passes the placement to the shards, and the
/// shards' proposals to the Raft group.
fn new_placement_driver(
    components: &Components,
    groups: &MetadataGroups,
    me: &LocalNode,
    mesh: &Arc<Mesh>,
    shard_events: &mpsc::Sender<ShardDriverEvent>,
    is_stopping: watch::Receiver<bool>,
) -> PlacementDriver {
    PlacementDriver {
        group: groups.regional.clone(),
        global: groups.global.clone(),
        node: me.node,
        process_run: me.process_run,
        shard_events: shard_events.clone(),
        mesh: Arc::clone(mesh),
        clock: Arc::clone(&components.clock),
        is_stopping,
        streams: StreamStatusCache::default(),
    }
}

/// Starts the placement driver. Returns the status of the replication streams and the region's
/// placement, which both follow changes.
fn start_placement_driver(
    driver: PlacementDriver,
    peers: &PeerDispatcher,
    proposals: mpsc::UnboundedReceiver<ShardProposal>,
    background: &mut BackgroundTasks,
) -> (StreamStatusCache, watch::Receiver<Arc<Placement>>) {
    let (node_event_sender, node_events) = mpsc::channel(NODE_EVENT_QUEUE_LENGTH);
    peers.send_node_events_to(node_event_sender);
    let streams = driver.streams.clone();
    (streams, driver.start(proposals, node_events, background))
}
