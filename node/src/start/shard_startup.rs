//! Recovers the node's shards from its store, starts them, and connects them with other nodes and regions.

use super::ShardFiles;
use crate::{
    controllers::placement_driver::PlacementDriver,
    node::Node,
    start_error::{StartError, io},
};
use datapath::{
    lookup::replicas::FetchHandler,
    write::primaries::{confirmations::ConfirmationHandler, rpc::WriteHandler},
};
use raft::placement::Placement;
use registry::region::LinkTransport;
use runtime::{BlockingExecutor, workers::Workers};
use shards::{
    hlc_bound,
    maintenance::{
        corruption_repair::{CorruptionRepairer, RepairHandler},
        store_maintenance,
    },
    move_pace::MovePace,
    region_link::{
        OwnStreamTable, RegionLinkDependencies,
        direct_transport::{DirectLogServer, DirectRegionLogs},
        kafka_region_logs::KafkaRegionLogs,
    },
    region_log::RegionLogs,
    scans::{RegionCopyFetcher, SnapshotUploader},
    shard::{
        self, LogThread, LogThreadEvent, PeerMessageBuffer, ReplicaHost, ShardDriver,
        ShardDriverDependencies,
    },
    snapshot_transfer,
};
use std::sync::Arc;
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
    time::sleep,
};

/// The limit on queued copies. A link repeats a command that does not fit.
const MAX_QUEUED_COPIES: usize = 4_096;

/// Starts the shards. `placements` receives each placement that is passed to them. When they have ended, the
/// returned receiver gets the error, if there was one.
pub(super) async fn start(
    node: &Arc<Node>,
    files: ShardFiles,
    event_queue: mpsc::Receiver<LogThreadEvent>,
    placements: watch::Sender<Arc<Placement>>,
    workers: &Workers,
) -> Result<watch::Receiver<Option<Option<String>>>, StartError> {
    let Node { settings, components, mesh, peers, store, shard_events, .. } = &**node;
    let me = node.me();
    let region = node.region.id();
    let blocking = components.blocking;
    // Timestamps continue from the last run's bound. If that were still in the future, training sets
    // would date the first writes later than lookups saw them.
    let lead = files.clock.last().ahead_of(node.clock().now().wall_millis());
    sleep(lead.min(hlc_bound::HEADROOM)).await;
    peers.register(WriteHandler::new(
        node.writer.clone(),
        node.global.catalogs(),
        settings.log.slow_write(),
        &components.clock,
    ));

    let move_pace = MovePace::new(settings.store.move_bytes_per_second.0);
    let (snapshot_requests, snapshot_queue) = mpsc::unbounded_channel();
    let snapshots = snapshot_transfer::start(
        Arc::clone(mesh),
        peers,
        shard_events.clone(),
        snapshot_queue,
        node.snapshot_progress.clone(),
        move_pace.clone(),
        blocking,
    );
    workers.spawn_consumer("snapshot-sender", snapshots);

    let (proposals, proposal_queue) = mpsc::unbounded_channel();
    let links = start_links(node, workers).await?;
    let driver = ShardDriver::new(ShardDriverDependencies {
        host: ReplicaHost { region, node: me.node, store: store.id(), process_run: me.process_run },
        writer: files.writer,
        clock: files.clock,
        bound: files.hlc_bound,
        shards: shard::recover_shards(store, files.recovered.shards, region)
            .map_err(StartError::Recover)?,
        catalog: node.global.catalog(),
        peer_messages: PeerMessageBuffer::new(Arc::clone(mesh)),
        proposals,
        snapshot_requests,
        now: components.clock.now(),
        status_table: node.shard_status_table.clone(),
        sync_policy: settings.store.sync_policy(),
        move_pace,
        copy_expiry: settings
            .node
            .has_reference_store()
            .then(|| shard::CopyExpiry::new(store.settings().erase_within)),
        injected_bug: components.injected_bug,
    });
    if blocking == BlockingExecutor::Inline {
        workers.spawn_consumer(
            "shard-ticks",
            shard::runner::send_ticks(shard_events.clone(), driver.activity()),
        );
    }
    let (end_sender, end) = watch::channel(None);
    let report_end = Box::new(move |error: Option<String>| drop(end_sender.send(Some(error))));
    shard::runner::spawn(
        LogThread::new(driver, links),
        shard_events.clone(),
        event_queue,
        node.clock(),
        blocking,
        report_end,
    );

    let placement_driver = PlacementDriver {
        group: node.regional.clone(),
        global: node.global.group().clone(),
        node: me.node,
        process_run: me.process_run,
        shard_events: shard_events.clone(),
        mesh: Arc::clone(mesh),
        clock: node.clock(),
        is_stopping: node.is_stopping.subscribe(),
        streams: node.streams.clone(),
    };
    placement_driver.start(proposal_queue, placements, peers, workers);

    peers.register(FetchHandler::new(
        node.cluster,
        Arc::new(node.reader.clone()),
        Arc::clone(&node.call_memory.responses),
        settings.log.slow_lookup(),
        &components.clock,
    ));
    peers.register(node.new_scan_handler());

    node.history.start(workers);
    store_maintenance::start(Arc::clone(store), node.shard_status_table.clone(), blocking, workers);
    peers.register(RepairHandler::new(Arc::clone(store), blocking));
    let view = node.region.clone();
    let in_sync_peers = Arc::new(move |shard| view.others_in_sync(shard));
    CorruptionRepairer::new(Arc::clone(store), Arc::clone(mesh), in_sync_peers, blocking)
        .start(workers);
    Ok(end)
}

/// Starts what the links to other regions need, over the transport that the cluster's settings name.
async fn start_links(node: &Node, workers: &Workers) -> Result<RegionLinkDependencies, StartError> {
    node.peers.register(ConfirmationHandler(node.confirmations.clone()));
    let own_streams = OwnStreamTable::default();
    let transport = node.global.catalog().cluster_settings().map(|settings| settings.transport);
    let (logs, kafka): (Arc<dyn RegionLogs>, _) = match transport {
        Some(LinkTransport::Direct) => {
            (Arc::new(start_direct_links(node, &own_streams, workers).await?), None)
        }
        Some(LinkTransport::Kafka) | None => {
            let logs = start_kafka_links(node, workers);
            (Arc::new(logs.clone()), Some(logs))
        }
    };
    let (copy_commands, copy_queue) = mpsc::channel(MAX_QUEUED_COPIES);
    let fetcher = RegionCopyFetcher::new(
        Arc::clone(&node.mesh),
        node.region_directory.clone(),
        node.global.catalogs(),
        node.shard_events.clone(),
        Arc::clone(&node.store),
        node.components.blocking,
        kafka,
    );
    fetcher.start(copy_queue, workers);
    let history = Arc::clone(&node.history);
    Ok(RegionLinkDependencies {
        counters: node.shard_status_table.replication_counters().clone(),
        injected_bug: node.components.injected_bug,
        archive: Arc::new(move || Some(Arc::clone(&history.current()?.regional.latest().archive))),
        cluster: node.cluster,
        logs: Some(logs),
        own_streams,
        copy_commands,
        confirmations: node.confirmations.clone(),
    })
}

/// Lets nodes of other regions read this node's log, and returns the way to read theirs.
async fn start_direct_links(
    node: &Node,
    own_streams: &OwnStreamTable,
    workers: &Workers,
) -> Result<DirectRegionLogs, StartError> {
    let address = node.settings.listen.link;
    let endpoint = node
        .components
        .links
        .open(address, &node.me().security)
        .await
        .map_err(io(format!("listen on {address}, the address in the setting listen.link")))?;
    let server = DirectLogServer {
        cluster: node.cluster,
        store: Arc::clone(&node.store),
        table: own_streams.clone(),
        region: node.region.clone(),
        blocking: node.components.blocking,
    };
    server.start(Arc::clone(&endpoint), workers);
    Ok(DirectRegionLogs {
        cluster: node.cluster,
        own_region_id: node.region.id(),
        own_node_id: node.region.node_id(),
        region_directory: node.region_directory.clone(),
        endpoint,
        blocking: node.components.blocking,
        shard_events: node.shard_events.clone(),
        store: Arc::clone(&node.store),
        clock: node.clock(),
        runtime: Handle::current(),
    })
}

/// Uploads snapshots for other regions, and returns the way to write and read the regions' topics.
fn start_kafka_links(node: &Node, workers: &Workers) -> KafkaRegionLogs {
    let uploader = SnapshotUploader {
        scans: node.new_scan_handler(),
        region: node.region.clone(),
        catalogs: node.global.catalogs(),
        cluster: node.cluster,
        clock: node.clock(),
        erase_within: node.store.settings().erase_within,
    };
    uploader.start(workers);
    KafkaRegionLogs {
        own_region_id: node.region.id(),
        catalogs: node.global.catalogs(),
        settings: Arc::new(node.settings.clone()),
        brokers: Arc::clone(&node.components.region_brokers),
        blocking: node.components.blocking,
        shard_events: node.shard_events.clone(),
        store: Arc::clone(&node.store),
        clock: node.clock(),
        runtime: Handle::current(),
    }
}
