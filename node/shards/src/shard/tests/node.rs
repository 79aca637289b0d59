//! A node of the test cluster: its disk, and its running tasks.

use super::{
    links,
    logs::{MemoryLogs, Topics},
    network::TestNetwork,
    region::TestRegionalGroup,
};
use crate::{
    hlc_bound::HlcBound,
    maintenance::corruption_repair::{CorruptionRepairer, RepairHandler},
    move_pace::MovePace,
    region_link::{
        CopiedStreamPosition, OwnStreamTable, RegionCopyCommand, RegionLinkDependencies,
        StreamProblem,
    },
    region_log::RegionLogs,
    shard::{
        LogThread, LogThreadEvent, NodeReport, PeerMessageBuffer, ReplicaHost, ShardDriver,
        ShardDriverDependencies, ShardStatusTable, SyncPolicy, WritePreparer,
        prepare::tests::{catalog, row, set},
        recover_shards, runner,
    },
    snapshot_transfer,
};
use datapath::write::{primaries::confirmations::Confirmations, writer::WriteRow};
use net::network::Network;
use parking_lot::Mutex;
use peer::{ClusterMembership, Dispatcher, LocalNode, Mesh};
use proto::{
    environment::{Clock, ClockReading},
    hlc::HybridClock as HlcClock,
    id::{
        ClusterId, NodeId, ProcessRunId, RegionId, ReplicaId, ResidencyId, ShardId, StoreId,
        StreamKey,
    },
    injected_bug::BugInjection,
    token::StreamPosition,
};
use registry::Catalog;
use replication::{MonotonicMicros, link::AppliedWatermark};
use runtime::BlockingExecutor;
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};
use store::{
    ReadRequest, RowState, SnapshotChunk, StagingBuffer, Store, StoreConfig,
    disk::{Disk, FaultDisk},
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
    time::Instant,
};

/// The only shard of these tests.
pub const SHARD: ShardId = ShardId(0);
/// The initial value of the wall clocks.
pub const NOW_MILLIS: u64 = 1_795_000_000_000;

/// The clock of the test's runtime. Tests can advance its wall time.
#[derive(Clone)]
pub struct TestClock {
    start: Instant,
    wall_offset: Arc<Mutex<Duration>>,
}

impl TestClock {
    pub fn new() -> Self {
        Self { start: Instant::now(), wall_offset: Arc::default() }
    }

    pub fn advance(&self, span: Duration) {
        *self.wall_offset.lock() += span;
    }
}

impl Default for TestClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for TestClock {
    fn now(&self) -> ClockReading {
        let elapsed = self.start.elapsed();
        let wall = Duration::from_millis(NOW_MILLIS) + elapsed + *self.wall_offset.lock();
        ClockReading::new(Duration::from_secs(100) + elapsed, wall.as_micros() as u64)
    }
}

/// The tasks and state of a running node.
pub struct RunningTestNode {
    pub event_sender: mpsc::Sender<LogThreadEvent>,
    pub store: Arc<Store>,
    pub table: ShardStatusTable,
    pub preparer: WritePreparer,
    _tasks: JoinSet<()>,
}

pub struct TestNode {
    /// Applies from the next start on.
    pub move_pace: MovePace,
    pub id: NodeId,
    pub disk: FaultDisk,
    pub store_id: StoreId,
    pub process_run: ProcessRunId,
    pub running: Option<RunningTestNode>,
    /// Whether the node sends other nodes copies of their damaged rows.
    pub serves_repairs: bool,
    settings: StoreConfig,
    network: TestNetwork,
    clock: TestClock,
    environment: TestNodeEnvironment,
}

/// The region and the connections of a node.
#[derive(Clone)]
pub struct TestNodeEnvironment {
    pub region: RegionId,
    pub catalog: Arc<Catalog>,
    /// The logs of all regions, if there are several.
    pub topics: Option<Topics>,
    /// Receives the links' requests for copies.
    pub copy_commands: mpsc::Sender<RegionCopyCommand>,
}

impl Default for TestNodeEnvironment {
    fn default() -> Self {
        Self {
            region: RegionId(1),
            catalog: Arc::new(catalog()),
            topics: None,
            copy_commands: mpsc::channel(1).0,
        }
    }
}

impl TestNode {
    pub fn new(
        id: u64,
        segment_bytes: u64,
        network: &TestNetwork,
        clock: &TestClock,
        environment: &TestNodeEnvironment,
    ) -> Self {
        Self {
            move_pace: MovePace::new(128 << 20),
            id: NodeId(id),
            disk: FaultDisk::new(id),
            store_id: StoreId(id * 10),
            process_run: ProcessRunId(id * 100 + u64::from(environment.region.0) * 10_000),
            running: None,
            serves_repairs: true,
            settings: settings(segment_bytes),
            network: network.view_of(&address(NodeId(id)).to_string()),
            clock: clock.clone(),
            environment: environment.clone(),
        }
    }

    pub fn member(&self) -> ReplicaId {
        ReplicaId { node: self.id, store: self.store_id, process_run: None }
    }

    pub fn running(&self) -> &RunningTestNode {
        self.running.as_ref().expect("the node runs")
    }

    pub fn new_mesh(&self, peers: &Arc<Dispatcher>) -> Arc<Mesh> {
        let network: Arc<dyn Network> = Arc::new(self.network.clone());
        Arc::new(Mesh::new(self.local_node(), network, peers.clone()))
    }

    /// Starts the tasks that serve the node's shards.
    pub async fn start(&mut self, region: &TestRegionalGroup) {
        self.process_run = ProcessRunId(self.process_run.0 + 1);
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let (store, writer, recovered_store) =
            Store::open(Arc::clone(&disk), self.settings.clone()).unwrap();
        let (bound, initial_hlc) = HlcBound::open(&*disk).unwrap();
        let hlc = HlcClock::starting_at(initial_hlc);
        let local_node = self.local_node();
        let (event_sender, events) = mpsc::channel(runner::EVENT_QUEUE_CAPACITY);
        let peers = Arc::new(Dispatcher::default());
        crate::shard::peer_messages::register(&peers, event_sender.clone());
        let network: Arc<dyn Network> = Arc::new(self.network.clone());
        let mesh = self.new_mesh(&peers);
        mesh.set_addresses(
            (1..=3)
                .map(|id| (NodeId(id), address(NodeId(id)).to_string()))
                .collect::<BTreeMap<_, _>>(),
        );
        let (snapshot_requests, snapshot_request_queue) = mpsc::unbounded_channel();
        let (proposals, proposal_queue) = mpsc::unbounded_channel();
        let send_snapshots = snapshot_transfer::start(
            Arc::clone(&mesh),
            &peers,
            event_sender.clone(),
            snapshot_request_queue,
            snapshot_transfer::SnapshotProgressMap::default(),
            self.move_pace.clone(),
            BlockingExecutor::Inline,
        );
        let repairer = self.new_repairer(region, &store, &mesh, &peers);
        let table = ShardStatusTable::default();
        let region_id = self.environment.region;
        let links = self.link_dependencies(&event_sender, &table);
        let driver = ShardDriver::new(ShardDriverDependencies {
            copy_expiry: None,
            host: ReplicaHost {
                region: region_id,
                node: self.id,
                store: self.store_id,
                process_run: self.process_run,
            },
            writer,
            clock: hlc,
            bound,
            shards: recover_shards(&store, recovered_store.shards, region_id).unwrap(),
            catalog: Arc::clone(&self.environment.catalog),
            peer_messages: PeerMessageBuffer::new(mesh),
            proposals,
            snapshot_requests,
            now: self.clock.now(),
            status_table: table.clone(),
            sync_policy: SyncPolicy::EachBatch,
            move_pace: self.move_pace.clone(),
            injected_bug: BugInjection::NONE,
        });
        let listener = network.listen(address(self.id)).await.unwrap();
        let clock: Arc<dyn Clock> = Arc::new(self.clock.clone());
        let preparer = WritePreparer::new(
            Arc::clone(&store),
            region_id,
            watch::channel(Arc::clone(&self.environment.catalog)).1,
            Arc::clone(&clock),
            BlockingExecutor::Inline,
            BugInjection::NONE,
        );
        let mut tasks = JoinSet::new();
        tasks.spawn(async move { peer::serve(listener, local_node, peers, 16).await });
        tasks.spawn(send_snapshots);
        tasks.spawn(repairer.run());
        tasks.spawn(runner::send_ticks(event_sender.clone(), driver.activity()));
        tasks.spawn(runner::run_inline(
            LogThread::new(driver, links),
            events,
            clock,
            Box::new(|_| {}),
        ));
        tasks.spawn(region.clone().apply_proposals(proposal_queue));
        region.subscribe(self.id, event_sender.clone()).await;
        self.running =
            Some(RunningTestNode { event_sender, store, table, preparer, _tasks: tasks });
    }

    fn local_node(&self) -> LocalNode {
        let cluster = ClusterMembership::default();
        cluster.join(ClusterId(1));
        LocalNode {
            cluster,
            node: self.id,
            process_run: self.process_run,
            security: peer::security::PeerSecurity::default(),
        }
    }

    fn link_dependencies(
        &self,
        event_sender: &mpsc::Sender<LogThreadEvent>,
        table: &ShardStatusTable,
    ) -> RegionLinkDependencies {
        let logs = self.environment.topics.clone().map(|topics| {
            let logs = MemoryLogs {
                own_region_id: self.environment.region,
                topics,
                event_sender: event_sender.clone(),
                clock: Arc::new(self.clock.clone()),
            };
            Arc::new(logs) as Arc<dyn RegionLogs>
        });
        RegionLinkDependencies {
            cluster: ClusterId(1),
            logs,
            own_streams: OwnStreamTable::default(),
            copy_commands: self.environment.copy_commands.clone(),
            confirmations: Confirmations::default(),
            counters: table.replication_counters().clone(),
            archive: Arc::new(|| None),
            injected_bug: BugInjection::NONE,
        }
    }

    fn new_repairer(
        &self,
        region: &TestRegionalGroup,
        store: &Arc<Store>,
        mesh: &Arc<Mesh>,
        peers: &Arc<Dispatcher>,
    ) -> CorruptionRepairer {
        let executor = BlockingExecutor::Inline;
        if self.serves_repairs {
            let handler = RepairHandler::new(Arc::clone(store), executor);
            peers.register(handler);
        }
        let members = region.in_sync_peers_of(self.id);
        CorruptionRepairer::new(Arc::clone(store), Arc::clone(mesh), members, executor)
    }

    /// Simulates a power loss.
    pub fn crash(&mut self) {
        self.stop();
        self.disk.crash();
    }

    fn stop(&mut self) {
        self.network.disconnect(&address(self.id).to_string());
        self.running = None;
        self.disk.clear_faults();
    }

    /// Replaces the disk with an empty one.
    pub fn wipe(&mut self) {
        self.stop();
        self.store_id = StoreId(self.store_id.0 + 1);
        self.disk = FaultDisk::new(self.store_id.0);
    }

    /// Returns the encoded rows of the shard, by hash.
    pub fn rows(&self) -> BTreeMap<u64, Vec<u8>> {
        let mut rows = BTreeMap::new();
        let Ok(mut reader) = self.running().store.snapshot(SHARD) else {
            return rows;
        };
        while let Some(chunk) = reader.next_chunk(1 << 20).unwrap() {
            if let SnapshotChunk::Rows(chunk_rows) = SnapshotChunk::parse(&chunk).unwrap() {
                let rows_in_chunk = chunk_rows.iter().map(|row| row.unwrap());
                rows.extend(
                    rows_in_chunk.map(|record| (record.index_hash(), record.bytes().to_vec())),
                );
            }
        }
        rows
    }

    /// Returns a copy of the shard: the position of region `origin`'s stream, all rows, and the
    /// tombstone watermarks.
    pub fn region_copy(&self, origin: RegionId) -> links::TestRegionCopy {
        let store = &self.running().store;
        let tombstone_watermarks = store.tombstone_watermarks(SHARD);
        let stream = StreamKey::new(origin, ResidencyId(0));
        let watermark = store.applied_watermark(SHARD, stream).unwrap();
        let watermark = AppliedWatermark {
            stream_position: StreamPosition {
                incarnation: watermark.incarnation,
                sequence: watermark.sequence,
            },
            hlc: watermark.hlc,
            transport_position: store.applied_position(SHARD).0,
        };
        let start = store.stream_start(SHARD, stream).unwrap();
        let position = CopiedStreamPosition { origin, watermark, start };
        (position, self.rows(), tombstone_watermarks)
    }

    /// Returns the instant before which every write that `origin` acknowledged is applied here, as
    /// far as this node knows.
    pub fn origin_complete_as_of(&self, origin: RegionId) -> Option<MonotonicMicros> {
        let statuses = self.running().table.read();
        let mut origins = statuses.get(SHARD)?.origins.iter();
        let (_, complete_as_of) = origins.find(|(other, _)| *other == origin)?;
        *complete_as_of
    }

    /// Whether the node reports to the controller that its disk lost data of the shard.
    pub async fn reports_damage(&self) -> bool {
        let report = self.report().await;
        report.shards.iter().any(|shard| shard.is_damaged)
    }

    /// Returns why the streams that the node receives make no progress.
    pub async fn link_problems(&self) -> Vec<StreamProblem> {
        let report = self.report().await;
        report
            .shards
            .into_iter()
            .flat_map(|shard| shard.links)
            .filter_map(|link| link.problem)
            .collect()
    }

    async fn report(&self) -> NodeReport {
        let (reply, report) = oneshot::channel();
        self.running().event_sender.send(LogThreadEvent::Report(reply)).await.unwrap();
        report.await.unwrap()
    }

    /// Returns the state in which a lookup finds a customer's row.
    pub fn read(&self, customer: i64) -> RowState {
        let row = self.customer_row(customer);
        let requests = [ReadRequest {
            shard: SHARD,
            row_set_index: 0,
            hash: row.hash.with_row_set(row.row_set),
            key: row.key.as_bytes(),
        }];
        let mut staging = StagingBuffer::new();
        self.running().store.read_batch(&requests, &[row.row_set], &mut staging);
        staging.rows()[0].state
    }

    fn customer_row(&self, customer: i64) -> WriteRow {
        row(&catalog(), "facts", customer, 0, set(&[]))
    }

    /// Flips a bit in the stored rows of some customers.
    pub fn corrupt_rows(&self, customers: &[i64]) {
        let rows = self.rows();
        for customer in customers {
            let row = self.customer_row(*customer);
            self.corrupt_record(&rows[&row.hash.with_row_set(row.row_set)]);
        }
    }

    fn corrupt_record(&self, record: &[u8]) {
        let mut packed = Vec::new();
        let mut is_found = false;
        proto::record::pack(&proto::record::RecordView::parse(record).unwrap(), &mut packed);
        for (name, size) in self.disk.files() {
            let mut bytes = vec![0; size as usize];
            let file = self.disk.open(&name).unwrap();
            file.read_at(0, &mut bytes).unwrap();
            if let Some(offset) = bytes.windows(packed.len()).position(|window| window == packed) {
                self.disk.flip_bit(&name, (offset + packed.len() - 1) as u64, 0);
                is_found = true;
            }
        }
        assert!(is_found, "no file has the record");
    }

    /// Whether the shard was restored from a snapshot, and not from its log alone.
    pub fn has_installed_snapshot(&self) -> bool {
        let files = self.disk.files();
        files.iter().any(|(name, _)| name.ends_with(".attachment"))
    }

    /// Collects all tombstones that the store may collect. Returns the number of removed rows.
    pub fn collect_tombstones(&self) -> u64 {
        let store = &self.running().store;
        let mut removed = 0;
        loop {
            let step = store.sweep_step(1_000).unwrap();
            removed += step.removed;
            if step.is_round_complete {
                return removed;
            }
        }
    }

    /// Runs all maintenance of the store that need not wait for a disk sync.
    pub fn run_maintenance(&self) {
        let store = &self.running().store;
        while store.hint_step().unwrap() {}
        loop {
            let step = store.compact_step(1 << 20).unwrap();
            if step.is_idle || step.waits_for_sync {
                return;
            }
        }
    }
}

fn settings(segment_bytes: u64) -> StoreConfig {
    StoreConfig { segment_bytes, spare_count: 1, tail_bytes: 4 << 10, ..StoreConfig::default() }
}

fn address(node: NodeId) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, node.0 as u8], 6572))
}
