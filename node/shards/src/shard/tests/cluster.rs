//! A region of three nodes, with a client.

use super::{
    logs::Topics,
    network::TestNetwork,
    node::{NOW_MILLIS, SHARD, TestClock, TestNode, TestNodeEnvironment},
    region::TestRegionalGroup,
};
use crate::{
    region_link::{RegionCopyCommand, RegionCopyError, RegionCopyEvent, RegionLinkEvent},
    shard::{
        LogThreadEvent, PartWriteRequest,
        prepare::tests::{row, set},
        write_preparer::PreparedWrite,
    },
};
use bytes::Bytes;
use datapath::{
    deadline::Deadline,
    write::writer::{AckLevel, BatchKind, RowChange, WriteBatch, WritePart},
};
use proto::{
    entry::EntryView,
    environment::Clock,
    hlc::Hlc,
    id::{NodeId, Position, ProjectId, RegionId, ResidencyId, Revision},
    record::RecordView,
    request::{RequestId, RequestPartNumber},
    row::Row,
    schema::SchemaProvider,
};
use registry::Catalog;
use replication::{PrimaryId, ReplicaRole, deduplication::WriteReceipt, write::WriteOutcome};
use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

pub struct TestCluster {
    pub nodes: Vec<TestNode>,
    pub region: TestRegionalGroup,
    pub clock: TestClock,
    pub catalog: Arc<Catalog>,
    origin: RegionId,
    requests: u64,
    writes: i64,
}

impl TestCluster {
    /// Creates three nodes. The first `replica_count` of them have replicas of the shard.
    pub async fn new(replica_count: usize) -> Self {
        Self::with_segments(replica_count, 64 << 10).await
    }

    /// The same, with log segments of this size.
    pub async fn with_segments(replica_count: usize, segment_bytes: u64) -> Self {
        Self::with_environment(
            replica_count,
            segment_bytes,
            &TestNetwork::new(),
            &TestClock::new(),
            TestNodeEnvironment::default(),
        )
        .await
    }

    /// Creates one region of several: its shard has two replicas, and its nodes have a network of
    /// their own.
    pub async fn in_region(
        region: RegionId,
        clock: &TestClock,
        catalog: Arc<Catalog>,
        topics: &Topics,
        copy_commands: mpsc::Sender<RegionCopyCommand>,
    ) -> Self {
        let environment =
            TestNodeEnvironment { region, catalog, topics: Some(topics.clone()), copy_commands };
        Self::with_environment(2, 64 << 10, &TestNetwork::new(), clock, environment).await
    }

    async fn with_environment(
        replica_count: usize,
        segment_bytes: u64,
        network: &TestNetwork,
        clock: &TestClock,
        environment: TestNodeEnvironment,
    ) -> Self {
        let mut nodes: Vec<TestNode> = (1..=3)
            .map(|id| TestNode::new(id, segment_bytes, network, clock, &environment))
            .collect();
        let in_sync: Vec<_> = nodes[..replica_count].iter().map(TestNode::member).collect();
        let process_run = proto::id::ProcessRunId(nodes[0].process_run.0 + 1);
        let region = TestRegionalGroup::new(&in_sync, process_run);
        for node in &mut nodes {
            node.start(&region).await;
        }
        Self {
            nodes,
            region,
            clock: clock.clone(),
            catalog: environment.catalog,
            origin: environment.region,
            requests: 0,
            writes: 0,
        }
    }

    pub async fn start(&mut self, index: usize) {
        let region = self.region.clone();
        self.nodes[index].start(&region).await;
    }

    /// Returns the index of the current primary.
    pub fn primary(&self) -> usize {
        (self.region.configuration().primary.node.0 - 1) as usize
    }

    pub async fn promote(&self, index: usize) {
        let node = &self.nodes[index];
        let primary = PrimaryId { node: node.id, process_run: node.process_run };
        self.region.promote(primary).await;
    }

    /// Creates a request with one part, which gives some customers a new value of feature `b`.
    pub fn batch(&mut self, customers: Range<i64>) -> Arc<WriteBatch> {
        let value = self.writes + 1;
        self.request(customers, &|number| set(&[(0, number), (1, value)]))
    }

    /// Creates a request with one part, which changes some customers.
    pub fn request(
        &mut self,
        customers: Range<i64>,
        change: &dyn Fn(i64) -> RowChange,
    ) -> Arc<WriteBatch> {
        self.requests += 1;
        self.writes += 1;
        let event_micros = NOW_MILLIS * 1_000 + self.writes as u64;
        let to_row = |customer| {
            let change = change(customer);
            row(&self.catalog, "facts", customer, event_micros, change)
        };
        let part = WritePart {
            shard: SHARD,
            residency: ResidencyId(0),
            number: RequestPartNumber(0),
            rows: customers.map(to_row).collect(),
        };
        Arc::new(WriteBatch {
            project: ProjectId(1),
            revision: Revision(1),
            id: RequestId::from_parts(
                self.clock.now().wall_millis(),
                u128::from(self.requests) << 16 | u128::from(self.origin.0),
            ),
            ack: AckLevel::Region,
            token: Bytes::new(),
            value_region: self.origin,
            deadline: Deadline(u64::MAX),
            trace: None,
            kind: BatchKind::Request,
            parts: vec![part],
        })
    }

    /// Sends a newer catalog to the nodes with these indexes.
    pub async fn update_catalog(&self, nodes: &[usize], catalog: &Arc<Catalog>) {
        for index in nodes {
            let inputs = &self.nodes[*index].running().event_sender;
            let sent = inputs.send(LogThreadEvent::Catalog(Arc::clone(catalog))).await;
            assert!(sent.is_ok());
        }
    }

    /// Sends a request to the primary once.
    pub async fn try_send(&self, batch: &Arc<WriteBatch>) -> Option<WriteOutcome> {
        let primary = self.nodes[self.primary()].running.as_ref()?;
        let prepared = primary.preparer.prepare(batch, 0).await;
        self.send_prepared(batch, prepared, Hlc::ZERO).await
    }

    /// Sends a request whose rows were prepared before.
    pub async fn send_prepared(
        &self,
        batch: &Arc<WriteBatch>,
        prepared: Option<PreparedWrite>,
        after_hlc: Hlc,
    ) -> Option<WriteOutcome> {
        let (reply, response) = oneshot::channel();
        let write = PartWriteRequest {
            batch: Arc::clone(batch),
            part_index: 0,
            fence: self.region.configuration().fence,
            after_hlc,
            prepared: prepared.map(Box::new),
            reply,
        };
        let primary = self.nodes[self.primary()].running.as_ref()?;
        let _ = primary.event_sender.send(LogThreadEvent::Write(write)).await;
        let response = timeout(Duration::from_secs(2), response).await;
        response.ok()?.ok()
    }

    /// Sends a request to the primary until it is written.
    pub async fn send(&self, batch: &Arc<WriteBatch>) -> WriteReceipt {
        for _ in 0..400 {
            if let Some(WriteOutcome::Written { receipt, .. }) = self.try_send(batch).await {
                return receipt;
            }
            sleep(Duration::from_millis(50)).await;
        }
        panic!("a write did not succeed: {:?}", self.region.configuration());
    }

    /// Sends the primary a step of a copy.
    pub async fn send_copy_event(
        &self,
        command: RegionCopyCommand,
        event: RegionCopyEvent,
    ) -> Result<(), RegionCopyError> {
        let (reply, response) = oneshot::channel();
        let event = RegionLinkEvent::CopyProgress { command, event, reply };
        let primary = &self.nodes[self.primary()];
        let sent = primary.running().event_sender.send(LogThreadEvent::Link(event)).await;
        assert!(sent.is_ok());
        response.await.unwrap()
    }

    /// Writes new values for all customers below `count`, a hundred at a time.
    pub async fn write_all(&mut self, count: i64) {
        for first in (0..count).step_by(100) {
            let batch = self.batch(first..(first + 100).min(count));
            self.send(&batch).await;
        }
    }

    /// Compacts the start of the primary's log, so that new replicas need a snapshot.
    pub async fn compact_log(&mut self, count: i64) {
        self.write_all(count).await;
        self.expire_requests(count).await;
        let store = &self.nodes[self.primary()].running().store;
        let first = store.read_log(SHARD, Position(1), 1).unwrap();
        assert!(
            matches!(first, store::LogReadOutcome::Unavailable),
            "the log still has its first entry"
        );
    }

    /// Waits until the deduplication window has passed, writes all customers again, and runs the
    /// maintenance of the primary's store. Afterwards the store retains old entries only if a peer
    /// or another region needs them.
    pub async fn expire_requests(&mut self, count: i64) {
        self.clock.advance(Duration::from_mins(11));
        self.write_all(count).await;
        let primary = self.primary();
        for _ in 0..10 {
            sleep(Duration::from_secs(2)).await;
            self.nodes[primary].run_maintenance();
        }
    }

    /// Returns the number of entries in the primary's log that belong to a request.
    pub fn entries_of(&self, batch: &WriteBatch) -> usize {
        let store = &self.nodes[self.primary()].running().store;
        let ids: Vec<_> = (0..10).map(|piece| batch.id.for_piece(piece)).collect();
        let mut count = 0;
        for position in 1..=store.applied_position(SHARD).0 {
            let read = store.read_log(SHARD, Position(position), 1).unwrap();
            let store::LogReadOutcome::Entries(entries) = read else {
                panic!("the log holds position {position}");
            };
            let view = EntryView::parse(&entries[0]).unwrap();
            count += usize::from(ids.contains(&view.header().request));
        }
        count
    }

    /// Waits until all replicas are in sync and have the same rows.
    pub async fn settle(&self) {
        let initial_configuration = self.region.configuration();
        for _ in 0..1_200 {
            sleep(Duration::from_millis(100)).await;
            let configuration = self.region.configuration();
            if configuration.joining.is_empty() && self.has_equal_replicas() {
                return;
            }
        }
        let roles: Vec<_> = (0..3).map(|index| self.role(index)).collect();
        panic!("the replicas did not become equal: {initial_configuration:?} {roles:?}");
    }

    fn has_equal_replicas(&self) -> bool {
        let content = |node: NodeId| {
            let node = &self.nodes[(node.0 - 1) as usize];
            let status = node.running.as_ref()?.table.read().get(SHARD).cloned()?;
            status.is_readable.then(|| (node.running().store.applied_position(SHARD), node.rows()))
        };
        let configuration = self.region.configuration();
        let expected = content(configuration.primary.node);
        expected.is_some()
            && configuration.in_sync.iter().all(|member| content(member.node) == expected)
    }

    /// Returns the nodes' monotonic clock in microseconds.
    pub fn now(&self) -> u64 {
        self.clock.now().monotonic_micros()
    }

    /// Returns the decoded rows of each in-sync replica.
    pub fn rows(&self) -> Vec<BTreeMap<u64, Row>> {
        let nodes = self
            .region
            .configuration()
            .in_sync
            .into_iter()
            .map(|member| &self.nodes[(member.node.0 - 1) as usize])
            .filter(|node| node.running.is_some());
        let decode = |bytes: &[u8]| {
            let record = RecordView::parse(bytes).unwrap();
            let schema = self.catalog.schema(record.row_set(), record.schema_version());
            record.to_row(schema.unwrap()).unwrap()
        };
        let rows = |node: &TestNode| {
            node.rows().into_iter().map(|(hash, bytes)| (hash, decode(&bytes))).collect()
        };
        nodes.map(rows).collect()
    }

    pub fn role(&self, index: usize) -> Option<ReplicaRole> {
        let node = self.nodes[index].running.as_ref()?;
        node.table.read().get(SHARD).map(|status| status.role)
    }
}
