//! Recovers the node's shards from its store, starts them, and connects them with other regions.

use super::{JoinedCluster, NodeEnvironment, NodeFiles, peer_runtime::PeerRuntime};
use crate::{
    admin::replica_positions::PositionCollector,
    components::Components,
    config::NodeConfig,
    controllers::placement_driver::PlacementDriver,
    endpoints::readiness::{self, ReadinessSources},
    membership::clock_offsets::ClockOffsets,
    start_error::{StartError, io},
};
use gateway::{
    Readiness,
    lookup::replicas::FetchHandler,
    routing::{other_regions::OtherRegions, region_view::RegionView},
    write::primaries::{
        confirmations::{ConfirmationHandler, Confirmations},
        rpc::WriteHandler,
    },
};
use metadata::registry_client::RegistryClient;
use peer::{Dispatcher, LocalNode, Mesh, links::LinkEndpoint};
use raft::{group::BlockingExecutor, placement::Placement};
use registry::region::LinkTransport;
use runtime::workers::Workers;
use shards::{
    local_reads::LocalShardReader,
    maintenance::{
        corruption_repair::{CorruptionRepairer, RepairHandler},
        store_maintenance,
    },
    region_link::{
        direct_transport::{DirectLogServer, DirectRegionLogs},
        kafka_region_logs::KafkaRegionLogs,
        stream_status::StreamStatusCache,
    },
    region_log::RegionLogs,
    scans::{RegionCopyFetcher, ScanHandler, SnapshotUploader},
    shard::{
        self, LocalShardWriter, OwnStreamTable, PeerMessageBuffer, RegionCopyCommand,
        RegionLinkDependencies, ReplicaHost, ShardDriver, ShardDriverDependencies,
        ShardDriverEvent, ShardProposal, ShardStatusTable, SnapshotRequest, WritePreparer,
    },
    snapshot_transfer::{self, SnapshotProgressMap},
};
use std::sync::Arc;
use store::Store;
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
};

/// The limit on queued copies. A link repeats a command that does not fit.
const MAX_QUEUED_COPIES: usize = 4_096;

/// The running shards, and the parts of the node that depend on them.
pub(super) struct ShardRuntime {
    pub(super) shard_events: mpsc::Sender<ShardDriverEvent>,
    pub(super) shard_writer: Arc<LocalShardWriter>,
    pub(super) mesh: Arc<Mesh>,
    pub(super) peers: Arc<Dispatcher>,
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
    cluster: &JoinedCluster,
    workers: &Workers,
) -> Result<ShardRuntime, StartError> {
    let (settings, components) = (environment.settings, environment.components);
    let (groups, global) = (&cluster.groups, &cluster.global);
    let shard_writer = register_write_handler(environment, &files.store.0, &peering, cluster);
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
        workers,
    );
    let (transport, links) =
        RegionTransport::open(environment, &me, cluster, &peers, &shard_events).await?;
    let confirmations = links.confirmations.clone();
    let table = ShardStatusTable::default();
    let driver = ShardDriver::new(ShardDriverDependencies {
        host: ReplicaHost {
            region: groups.region,
            node: me.node,
            store: files.store_id,
            process_run: me.process_run,
        },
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
    let end = run_driver(driver, shard_events.clone(), shard_event_queue, components, workers);
    store_maintenance::start(Arc::clone(&store), table.clone(), components.blocking, workers);
    let placement_driver = PlacementDriver {
        group: groups.regional.clone(),
        global: groups.global.clone(),
        node: me.node,
        process_run: me.process_run,
        shard_events: shard_events.clone(),
        mesh: Arc::clone(&mesh),
        clock: Arc::clone(&components.clock),
        is_stopping: is_stopping.subscribe(),
        streams: StreamStatusCache::default(),
    };
    let (streams, placement) =
        start_placement_driver(placement_driver, &peers, proposal_queue, workers);
    let reader = register_read_handlers(environment, &me, &peers, &store, &table, global);
    let name = settings.node.region.to_string();
    let region = RegionView::new(me.node, groups.region, name, placement);
    start_corruption_repair(components, &mesh, &peers, &store, &region, workers);
    let others = OtherRegions::new(Arc::clone(&mesh), Arc::clone(&components.clock));
    workers.spawn(
        "region-latency",
        (cluster.region_directory.clone(), others.clone()),
        |(directory, others)| directory.measure(others),
    );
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
    transport.serve(&runtime, cluster, components, workers);
    Ok(runtime)
}

/// Accepts writes from gateways on other nodes. Returns the writer that this node's own gateway
/// uses.
fn register_write_handler(
    environment: NodeEnvironment<'_>,
    store: &Arc<Store>,
    peering: &PeerRuntime,
    cluster: &JoinedCluster,
) -> Arc<LocalShardWriter> {
    let clock = &environment.components.clock;
    let preparer = WritePreparer::new(
        Arc::clone(store),
        cluster.groups.region,
        cluster.global.catalogs(),
        Arc::clone(clock),
        environment.components.blocking,
    );
    let shard_writer =
        Arc::new(LocalShardWriter { shards: peering.shard_events.clone(), preparer });
    let handler = WriteHandler::new(
        shard_writer.clone(),
        cluster.global.catalogs(),
        environment.settings.log.slow_write(),
        clock,
    );
    peering.peers.register(handler);
    shard_writer
}

/// Starts the transfer of shard snapshots to other replicas. Returns the sender through which the
/// shards request snapshots.
fn start_snapshot_transfer(
    executor: BlockingExecutor,
    mesh: &Arc<Mesh>,
    peers: &Dispatcher,
    shard_events: &mpsc::Sender<ShardDriverEvent>,
    progress: &SnapshotProgressMap,
    workers: &Workers,
) -> mpsc::UnboundedSender<SnapshotRequest> {
    let (requests, request_queue) = mpsc::unbounded_channel();
    workers.spawn_consumer(
        "snapshot-sender",
        snapshot_transfer::start(
            Arc::clone(mesh),
            peers,
            shard_events.clone(),
            request_queue,
            progress.clone(),
            executor,
        ),
    );
    requests
}

impl ShardRuntime {
    /// Watches whether this process is ready for traffic.
    pub(super) fn watch_readiness(
        &self,
        settings: &NodeConfig,
        cluster: &JoinedCluster,
        workers: &Workers,
    ) -> watch::Receiver<Readiness> {
        let sources = ReadinessSources {
            region: self.region.clone(),
            process_run: self.mesh.local_node().process_run,
            table: self.table.clone(),
            catalogs: cluster.global.catalogs(),
            is_stopping: self.is_stopping.subscribe(),
            clocks: self.clocks.clone(),
            regional: cluster.groups.regional.clone(),
            when_cut_off: settings.node.when_cut_off,
        };
        readiness::watch(sources, workers)
    }
}

/// Starts the shard driver and its timer. When the driver ends, the returned receiver gets the
/// error, if there was one.
fn run_driver(
    driver: ShardDriver,
    shard_events: mpsc::Sender<ShardDriverEvent>,
    shard_event_queue: mpsc::Receiver<ShardDriverEvent>,
    components: &Components,
    workers: &Workers,
) -> watch::Receiver<Option<Option<String>>> {
    let (end_sender, end) = watch::channel(None);
    let report_end = move |error: Option<String>| drop(end_sender.send(Some(error)));
    if matches!(components.blocking, BlockingExecutor::Inline) {
        workers.spawn_consumer(
            "shard-ticks",
            shard::runner::send_ticks(shard_events.clone(), driver.activity()),
        );
    }
    shard::runner::spawn_driver(
        driver,
        shard_events,
        shard_event_queue,
        Arc::clone(&components.clock),
        components.blocking,
        Box::new(report_end),
    );
    end
}

/// Registers the handlers with which other nodes look up rows of this node's shards and scan whole
/// views. Returns the reader that this node's own gateway uses.
fn register_read_handlers(
    environment: NodeEnvironment<'_>,
    me: &LocalNode,
    peers: &Dispatcher,
    store: &Arc<Store>,
    table: &ShardStatusTable,
    global: &RegistryClient,
) -> LocalShardReader {
    let (clock, executor) = (&environment.components.clock, environment.components.blocking);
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
    let responses = Arc::clone(&environment.call_memory.responses);
    let handler = FetchHandler::new(
        cluster,
        Arc::new(local_shard_reader.clone()),
        responses,
        slow_threshold,
        clock,
    );
    peers.register(handler);
    let scans = ScanHandler::new(
        Arc::clone(store),
        local_shard_reader.clone(),
        Arc::clone(clock),
        executor,
    );
    peers.register(scans);
    local_shard_reader
}

/// Starts to replace rows that this node cannot read with the copies of other replicas, and
/// registers the handler that sends them this node's copies.
fn start_corruption_repair(
    components: &Components,
    mesh: &Arc<Mesh>,
    peers: &Dispatcher,
    store: &Arc<Store>,
    region: &RegionView,
    workers: &Workers,
) {
    let executor = components.blocking;
    let handler = RepairHandler::new(Arc::clone(store), executor);
    peers.register(handler);
    let region = region.clone();
    let in_sync_peers = Arc::new(move |shard| region.others_in_sync(shard));
    let repairer =
        CorruptionRepairer::new(Arc::clone(store), Arc::clone(mesh), in_sync_peers, executor);
    repairer.start(workers);
}

/// Starts the placement driver, which passes the placement to the shards, and the shards' proposals
/// to the Raft group. Returns the status of the replication streams and the region's placement,
/// which both follow changes.
fn start_placement_driver(
    driver: PlacementDriver,
    peers: &Dispatcher,
    proposals: mpsc::UnboundedReceiver<ShardProposal>,
    workers: &Workers,
) -> (StreamStatusCache, watch::Receiver<Arc<Placement>>) {
    let streams = driver.streams.clone();
    (streams, driver.start(proposals, peers, workers))
}

/// The transport for replication streams between regions: direct links or Kafka, as the cluster's
/// settings say.
struct RegionTransport {
    /// Accepts connections from nodes of other regions; `None` if Kafka carries the streams.
    endpoint: Option<Arc<dyn LinkEndpoint>>,
    /// The logs of all regions, if Kafka carries the streams.
    kafka: Option<KafkaRegionLogs>,
    /// The state of the replication streams that this node leads.
    table: OwnStreamTable,
    copy_command_queue: mpsc::Receiver<RegionCopyCommand>,
}

impl RegionTransport {
    /// Opens the transport, and returns it with the dependencies of the shards' region links. With
    /// direct links, it starts to listen for nodes of other regions.
    async fn open(
        environment: NodeEnvironment<'_>,
        me: &LocalNode,
        cluster: &JoinedCluster,
        peers: &Dispatcher,
        shard_events: &mpsc::Sender<ShardDriverEvent>,
    ) -> Result<(Self, RegionLinkDependencies), StartError> {
        // Gateways on other nodes query the confirmations of other regions.
        let confirmations = Confirmations::default();
        let handler = ConfirmationHandler(confirmations.clone());
        peers.register(handler);
        let link_transport =
            cluster.global.catalog().cluster_settings().map(|settings| settings.transport);
        let endpoint = match link_transport {
            Some(LinkTransport::Direct) => {
                let address = environment.settings.listen.link;
                let links = &environment.components.links;
                let endpoint = links.open(address, &me.security).await;
                let operation =
                    format!("listen on {address}, the address in the setting listen.link");
                Some(endpoint.map_err(io(operation))?)
            }
            Some(LinkTransport::Kafka) | None => None,
        };
        let (copy_commands, copy_command_queue) = mpsc::channel(MAX_QUEUED_COPIES);
        let own_region_id = cluster.groups.region;
        let mut kafka = None;
        let clock = Arc::clone(&environment.components.clock);
        let shard_events = shard_events.clone();
        let logs: Arc<dyn RegionLogs> = match &endpoint {
            Some(endpoint) => Arc::new(DirectRegionLogs {
                cluster: cluster.id,
                own_region_id,
                region_directory: cluster.region_directory.clone(),
                endpoint: Arc::clone(endpoint),
                shard_events,
                clock,
                runtime: Handle::current(),
            }),
            None => {
                let logs = KafkaRegionLogs {
                    own_region_id,
                    catalogs: cluster.global.catalogs(),
                    settings: Arc::new(environment.settings.clone()),
                    shard_events,
                    clock,
                    runtime: Handle::current(),
                };
                kafka = Some(logs.clone());
                Arc::new(logs)
            }
        };
        let table = OwnStreamTable::default();
        let links = RegionLinkDependencies {
            cluster: cluster.id,
            logs: Some(logs),
            own_streams: table.clone(),
            copy_commands,
            confirmations,
        };
        let transport = Self { endpoint, kafka, table, copy_command_queue };
        Ok((transport, links))
    }

    /// Starts to fetch copies of other regions' rows. Also lets other regions read this node's log,
    /// or uploads snapshots for them if Kafka carries the streams.
    fn serve(
        self,
        runtime: &ShardRuntime,
        cluster: &JoinedCluster,
        components: &Components,
        workers: &Workers,
    ) {
        let (executor, clock) = (components.blocking, Arc::clone(&components.clock));
        let fetcher = RegionCopyFetcher::new(
            Arc::clone(&runtime.mesh),
            cluster.region_directory.clone(),
            cluster.global.catalogs(),
            runtime.shard_events.clone(),
            Arc::clone(&runtime.store),
            executor,
            self.kafka,
        );
        fetcher.start(self.copy_command_queue, workers);
        let Some(endpoint) = self.endpoint else {
            let scans = ScanHandler::new(
                Arc::clone(&runtime.store),
                runtime.reader.clone(),
                Arc::clone(&clock),
                executor,
            );
            let uploader = SnapshotUploader {
                scans,
                region: runtime.region.clone(),
                catalogs: cluster.global.catalogs(),
                cluster: cluster.id,
                clock,
                erase_within: runtime.store.settings().erase_within,
            };
            uploader.start(workers);
            return;
        };
        let server = DirectLogServer {
            cluster: cluster.id,
            store: Arc::clone(&runtime.store),
            table: self.table,
            region: runtime.region.clone(),
            blocking: executor,
        };
        server.start(endpoint, workers);
    }
}
