//! Tests a gateway on node 1 with primaries on other nodes, over loopback. The tests answer instead
//! of the shards.

use super::*;
use crate::{
    routing::region_view::RegionView,
    write::{
        primaries::router::WriteRouter,
        writer::{
            AckLevel, BatchKind, RowChange, ShardWriter as _, WriteBatchOutcome, WritePart,
            WriteRow,
        },
    },
};
use net::network::{Network, TcpNetwork};
use peer::{ClusterMembership, Dispatcher, LocalNode, serve};
use proto::{
    environment::ClockReading,
    hlc::Hlc,
    id::{
        ClusterId, Epoch, FeatureId, Incarnation, Position, ProcessRunId, ProjectId, RegionId,
        ReplicaId, ResidencyId, Revision, SchemaVersion, Sequence, ShardId, StoreId, StreamId,
    },
    key::EntityKey,
    request::{RequestId, RequestPartNumber, RowSummary},
    row::CellValue,
    shard::{EntityDistribution, ShardHashAlgorithm, Sharding},
    time::EventTime,
    token::{ConsistencyToken, StreamPosition},
};
use raft::placement::{Placement, ShardConfig};
use registry::{Registry, RegistryCommand, RegistryRequest, parse_yaml, region};
use replication::{
    FencingToken,
    deduplication::WriteReceipt,
    write::{Copies, WriteOutcome},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};
use tokio::sync::{mpsc, oneshot};

pub(crate) const CLUSTER: ClusterId = ClusterId(1);
const SHARDING: Sharding =
    Sharding { shards: 4, seed: 1, algorithm: ShardHashAlgorithm::Xxh3Multiply };
pub(crate) const DEFINITIONS: &str = "
project: shop
entities:
  - { name: customer, keys: [{ name: id, type: int64 }] }
views:
  - { name: facts, entity: customer, features: [{ name: a, type: int64 }] }
";
pub(crate) const LONG: Duration = Duration::from_secs(20);
pub(crate) const SHORT: Duration = Duration::from_millis(300);

#[expect(clippy::disallowed_methods, reason = "this is the clock of these tests")]
static STARTED_AT: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);

/// Follows the time of the runtime, also when that is simulated.
pub(crate) struct RuntimeClock;

#[expect(clippy::disallowed_methods, reason = "this is the clock of these tests")]
impl Clock for RuntimeClock {
    fn now(&self) -> ClockReading {
        let elapsed = tokio::time::Instant::from_std(*STARTED_AT).elapsed();
        ClockReading::new(
            Duration::from_secs(100) + elapsed,
            1_795_000_000_000_000 + elapsed.as_micros() as u64,
        )
    }
}

/// Lets time pass only while the test is idle, so that a busy machine cannot use up a short deadline. Time advances in
/// small steps, because the runtime would otherwise jump to the deadline while a message is on its way.
pub(crate) fn use_simulated_time() {
    LazyLock::force(&STARTED_AT);
    tokio::time::pause();
    tokio::spawn(async {
        loop {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
}

fn founding(regions: &[&str]) -> RegistryRequest {
    let region = |name: &&str| region::RegionConfig {
        name: name.parse().unwrap(),
        copies: 1,
        min_in_sync: 1,
        durability: region::Durability::Fsync,
        kafka: None,
        objects: None,
    };
    let record = region::ClusterSettings {
        id: CLUSTER,
        name: "test".into(),
        sharding: SHARDING,
        transport: region::LinkTransport::Direct,
        max_offset_millis: 500,
        max_future_millis: 300_000,
    };
    RegistryRequest::CreateCluster {
        settings: record,
        regions: regions.iter().map(region).collect(),
        security: None,
        format: Default::default(),
    }
}

fn eu_catalog(definitions: &str) -> Arc<Catalog> {
    catalog_with_regions(&["eu"], definitions)
}

/// The definitions of a cluster with these regions.
pub(crate) fn catalog_with_regions(regions: &[&str], definitions: &str) -> Arc<Catalog> {
    let definitions = parse_yaml("test.yaml", definitions).unwrap();
    let apply = RegistryRequest::Apply {
        definitions,
        prune: false,
        expect_revision: None,
        breaking_changes: Default::default(),
        keeps_removed_rows: true,
    };
    let mut registry = Registry::default();
    for request in [founding(regions), apply] {
        registry.apply(RegistryCommand {
            idempotency_key: None,
            author: "test".into(),
            at_millis: 1,
            request,
        });
    }
    Arc::new(Catalog::from_registry(&registry, &Catalog::default()))
}

pub(crate) fn local_node(node: u64) -> LocalNode {
    let cluster = ClusterMembership::default();
    cluster.join(CLUSTER);
    LocalNode {
        cluster,
        node: NodeId(node),
        process_run: ProcessRunId(node),
        security: peer::security::PeerSecurity::default(),
    }
}

fn system_clock() -> Arc<dyn Clock> {
    Arc::new(RuntimeClock)
}

/// A part that has reached the shards, for which the test answers.
pub(crate) struct PartWriteRequest {
    pub batch: Arc<WriteBatch>,
    pub part_index: usize,
    pub fence: FencingToken,
    pub after_hlc: Hlc,
    pub reply: oneshot::Sender<WriteOutcome>,
}

impl PartWriteRequest {
    pub fn part(&self) -> &WritePart {
        &self.batch.parts[self.part_index]
    }

    fn request_part(&self) -> RequestPartNumber {
        self.part().number
    }
}

struct TestPrimaries(mpsc::Sender<PartWriteRequest>);

#[async_trait::async_trait]
impl LocalPrimaries for TestPrimaries {
    async fn submit(&self, part: PartAttempt<'_>) -> WriteOutcome {
        let (reply, response) = oneshot::channel();
        let PartAttempt { batch, index: part_index, fence, after_hlc } = part;
        let request =
            PartWriteRequest { batch: Arc::clone(batch), part_index, fence, after_hlc, reply };
        let _ = self.0.send(request).await;
        response.await.unwrap_or(WriteOutcome::Unknown)
    }
}

pub(crate) fn shard_writer(shards: mpsc::Sender<PartWriteRequest>) -> Arc<dyn LocalPrimaries> {
    Arc::new(TestPrimaries(shards))
}

/// A node whose parts are answered by the test.
pub(crate) struct FakeNode {
    pub address: String,
    shards: mpsc::Receiver<PartWriteRequest>,
    catalogs: watch::Sender<Arc<Catalog>>,
}

impl FakeNode {
    pub async fn start(node: u64) -> Self {
        let listener = TcpNetwork.listen("127.0.0.1:0".parse().unwrap()).await;
        let listener = listener.unwrap();
        let address = listener.address().unwrap().to_string();
        let (inputs, shards) = mpsc::channel(16);
        let (catalogs, catalog_receiver) = watch::channel(eu_catalog(DEFINITIONS));
        let peers = Dispatcher::default();
        let handler =
            WriteHandler::new(shard_writer(inputs), catalog_receiver, None, &system_clock());
        peers.register(handler);
        tokio::spawn(serve(listener, local_node(node), Arc::new(peers), 16));
        Self { address, shards, catalogs }
    }

    /// Returns the next part that reaches the shards.
    pub(crate) async fn next_part(&mut self) -> PartWriteRequest {
        self.shards.recv().await.expect("a part arrives")
    }
}

/// A gateway on node 1, and the placement that it uses.
struct TestGatewayNode {
    write_router: Arc<WriteRouter>,
    placements: watch::Sender<Arc<Placement>>,
}

impl TestGatewayNode {
    fn new(addresses: &[(u64, &str)], primary: u64) -> Self {
        let (inputs, _) = mpsc::channel(16);
        let peers = Arc::new(Dispatcher::default());
        let mesh = Arc::new(Mesh::new(local_node(1), Arc::new(TcpNetwork), peers));
        let known_addresses =
            addresses.iter().map(|(node, address)| (NodeId(*node), (*address).to_owned()));
        mesh.set_addresses(known_addresses.collect());
        let (placements, placement_receiver) = watch::channel(placement(primary, 5));
        let region = RegionView::new(NodeId(1), RegionId(1), "eu".into(), placement_receiver);
        let write_router = WriteRouter::new(
            CLUSTER,
            region,
            shard_writer(inputs),
            WriteClient(mesh),
            Arc::new(RuntimeClock),
            Duration::from_millis(500),
        );
        Self { write_router: Arc::new(write_router), placements }
    }

    /// Starts a write. The task returns the outcome.
    fn write(&self, batch: WriteBatch) -> tokio::task::JoinHandle<WriteBatchOutcome> {
        let write_router = Arc::clone(&self.write_router);
        tokio::spawn(async move { write_router.write(Arc::new(batch)).await })
    }
}

pub(crate) fn placement(primary: u64, epoch: u32) -> Arc<Placement> {
    let replica = |node| ReplicaId { node: NodeId(node), store: StoreId(node), process_run: None };
    let config = Arc::new(ShardConfig {
        committed: Position(0),
        incarnation: Incarnation(1),
        epoch: Epoch(epoch),
        primary: replica(primary),
        process_run: ProcessRunId(primary),
        in_sync: BTreeSet::from([replica(primary)]),
        joining: BTreeSet::new(),
    });
    let shards = SHARDING.shard_ids().map(|shard| (shard, Arc::clone(&config)));
    Arc::new(Placement { shards: shards.collect::<BTreeMap<_, _>>(), ..Placement::default() })
}

fn customer(number: i64) -> EntityKey {
    let mut key = EntityKey::new();
    key.push_number(number).unwrap();
    key
}

/// A batch with parts of one shard, each with one row of the same customer.
fn batch(parts: u16, timeout: Duration) -> WriteBatch {
    batch_with(&eu_catalog(DEFINITIONS), parts, timeout)
}

/// Like [`batch`], but for the first view of `catalog`.
pub(crate) fn batch_with(catalog: &Catalog, parts: u16, timeout: Duration) -> WriteBatch {
    let view = &catalog.views().next().unwrap().definition;
    let key = customer(7);
    let shard = SHARDING.shard_of(view.project, &key, EntityDistribution::Sharded);
    let part = |number: u16| WritePart {
        shard,
        residency: view.residency,
        number: RequestPartNumber(number),
        rows: vec![WriteRow {
            write: 0,
            row: u32::from(number),
            row_set: view.id.first_generation(),
            schema: SchemaVersion(1),
            hash: key.hash(),
            key: key.clone(),
            event_time: Some(EventTime::saturating(1_795_000_000_000_000)),
            content: RowChange::Set(
                [(FeatureId(0), CellValue::Value(vec![9; 8].into()))].into_iter().collect(),
            )
            .into(),
        }],
    };
    let timeout_micros = timeout.as_micros() as u64;
    WriteBatch {
        project: view.project,
        revision: Revision(2),
        id: RequestId::from_parts(RuntimeClock.now().wall_millis(), 5),
        ack: AckLevel::Region,
        token: Bytes::new(),
        value_region: RegionId(1),
        deadline: Deadline(RuntimeClock.now().monotonic_micros() + timeout_micros),
        trace: None,
        kind: BatchKind::Request,
        parts: (0..parts).map(part).collect(),
    }
}

pub fn written(sequence: u64) -> WriteOutcome {
    let receipt = WriteReceipt {
        position: Position(sequence + 10),
        residency: ResidencyId(0),
        incarnation: Incarnation(1),
        sequence: Sequence(sequence),
        hlc: Hlc::from_millis(1_000),
        outcome: RowSummary { accepted: 1, ..RowSummary::default() },
        fingerprint: None,
    };
    WriteOutcome::Written { receipt, copies: Copies::in_own_region(2) }
}

fn refused(reason: ErrorReason) -> WriteOutcome {
    WriteOutcome::refused(RequestError::new(reason, "refused by the test"))
}

/// Describes an outcome briefly.
fn describe_outcome(outcome: &WriteOutcome) -> String {
    match outcome {
        WriteOutcome::Written {
            receipt: WriteReceipt { outcome, .. },
            copies: Copies { replicas: copies, .. },
        } => {
            format!("{} on {copies}", outcome.accepted)
        }
        WriteOutcome::Refused { error, .. } => error.reason.to_string(),
        WriteOutcome::Unknown => "unknown".into(),
    }
}

pub(crate) fn describe_outcomes(outcome: &WriteBatchOutcome) -> Vec<String> {
    outcome.parts.iter().map(describe_outcome).collect()
}

#[tokio::test]
async fn part_and_token_reach_primary_on_another_node() {
    let mut primary = FakeNode::start(2).await;
    let gateway = TestGatewayNode::new(&[(2, &primary.address)], 2);
    let after_hlc = Hlc::from_millis(RuntimeClock.now().wall_millis());
    let mut batch = batch(1, LONG);
    let shard = batch.parts[0].shard;
    let stream = StreamId { origin: RegionId(1), shard, residency: ResidencyId(0) };
    let position =
        |sequence| StreamPosition { incarnation: Incarnation(1), sequence: Sequence(sequence) };
    let mut token = ConsistencyToken::default();
    token.advance(stream, position(3), after_hlc);
    batch.token = token.encode(CLUSTER).into();
    let id = batch.id;
    let write_part = batch.parts[0].clone();
    let write = gateway.write(batch);
    let part = primary.next_part().await;
    assert_eq!(*part.part(), write_part);
    assert_eq!((part.batch.id, part.after_hlc), (id, after_hlc));
    let fence = FencingToken { incarnation: Incarnation(1), epoch: Epoch(5) };
    assert_eq!(part.fence, fence);
    part.reply.send(written(4)).unwrap();
    let outcome = write.await.unwrap();
    assert_eq!(describe_outcomes(&outcome), ["1 on 2"]);
    let token = ConsistencyToken::decode(&outcome.token, CLUSTER).unwrap();
    assert_eq!(token.streams().collect::<Vec<_>>(), [(stream, position(4))]);
}

#[tokio::test]
async fn part_is_repeated_with_its_request_id_at_next_primary() {
    let mut first = FakeNode::start(2).await;
    let mut second = FakeNode::start(3).await;
    let gateway = TestGatewayNode::new(&[(2, &first.address), (3, &second.address)], 2);
    let batch = batch(1, LONG);
    let id = batch.id;
    let write = gateway.write(batch);
    // The first primary receives the part and never answers.
    let unanswered = first.next_part().await;
    gateway.placements.send_replace(placement(3, 6));
    let part = second.next_part().await;
    assert_eq!((part.batch.id, part.request_part()), (id, unanswered.request_part()));
    assert_eq!(part.fence.epoch, Epoch(6));
    // The new primary does not know its epoch yet.
    part.reply.send(refused(ErrorReason::NoPrimary)).unwrap();
    second.next_part().await.reply.send(written(4)).unwrap();
    assert_eq!(describe_outcomes(&write.await.unwrap()), ["1 on 2"]);
}

#[tokio::test]
async fn refusal_after_unanswered_attempt_is_unknown() {
    let mut first = FakeNode::start(2).await;
    let mut second = FakeNode::start(3).await;
    let gateway = TestGatewayNode::new(&[(2, &first.address), (3, &second.address)], 2);
    let write = gateway.write(batch(1, LONG));
    let _unanswered = first.next_part().await;
    gateway.placements.send_replace(placement(3, 6));
    let part = second.next_part().await;
    part.reply.send(refused(ErrorReason::RequestIdExpired)).unwrap();
    assert_eq!(describe_outcomes(&write.await.unwrap()), ["unknown"]);
}

#[tokio::test]
async fn parts_after_unknown_part_of_same_shard_are_not_sent() {
    use_simulated_time();
    let mut primary = FakeNode::start(2).await;
    let gateway = TestGatewayNode::new(&[(2, &primary.address)], 2);
    let write = gateway.write(batch(3, SHORT));
    let _unanswered = primary.next_part().await;
    let outcome = write.await.unwrap();
    assert_eq!(describe_outcomes(&outcome), ["unknown", "unknown", "unknown"]);
    while let Ok(repeated) = primary.shards.try_recv() {
        assert_eq!(repeated.request_part(), RequestPartNumber(0));
    }
}

#[tokio::test]
async fn parts_after_temporary_refusal_are_not_sent() {
    let mut primary = FakeNode::start(2).await;
    let gateway = TestGatewayNode::new(&[(2, &primary.address)], 2);
    let write = gateway.write(batch(3, LONG));
    primary.next_part().await.reply.send(written(4)).unwrap();
    let second = primary.next_part().await;
    second.reply.send(refused(ErrorReason::NearlyFull)).unwrap();
    let outcome = write.await.unwrap();
    assert_eq!(describe_outcomes(&outcome), ["1 on 2", "NEARLY_FULL", "NEARLY_FULL"]);
    assert!(primary.shards.try_recv().is_err(), "the third part was sent");
}

#[tokio::test]
async fn unreachable_primary_is_reported_as_refusal() {
    use_simulated_time();
    let unknown_address = TestGatewayNode::new(&[], 2);
    let outcome = unknown_address.write(batch(1, SHORT)).await.unwrap();
    assert_eq!(describe_outcomes(&outcome), ["NO_PRIMARY"]);
    // No process listens on this address any more.
    let listener = TcpNetwork.listen("127.0.0.1:0".parse().unwrap()).await;
    let address = listener.unwrap().address().unwrap().to_string();
    let gateway = TestGatewayNode::new(&[(2, &address)], 2);
    let outcome = gateway.write(batch(1, SHORT)).await.unwrap();
    assert_eq!(describe_outcomes(&outcome), ["NO_PRIMARY"]);
}

#[tokio::test]
async fn part_waits_until_primary_has_definitions() {
    use_simulated_time();
    let mut primary = FakeNode::start(2).await;
    primary.catalogs.send_replace(Arc::default());
    let gateway = TestGatewayNode::new(&[(2, &primary.address)], 2);
    let outcome = gateway.write(batch(1, SHORT)).await.unwrap();
    assert_eq!(describe_outcomes(&outcome), ["NOT_READY"]);
    let write = gateway.write(batch(1, LONG));
    primary.catalogs.send_replace(eu_catalog(DEFINITIONS));
    primary.next_part().await.reply.send(written(4)).unwrap();
    assert_eq!(describe_outcomes(&write.await.unwrap()), ["1 on 2"]);
}

#[test]
fn row_with_inconsistent_hash_shard_or_schema_is_refused() {
    let catalog = eu_catalog(DEFINITIONS);
    let batch = batch(1, LONG);
    let message = PartWriteMessage {
        timeout: LONG,
        fence: FencingToken::default(),
        after_hlc: Hlc::ZERO,
        project: batch.project,
        revision: batch.revision,
        request: batch.id,
        ack: batch.ack,
        trace: None,
        kind: BatchKind::Request,
        value_region: batch.value_region,
        part: batch.parts[0].clone(),
    };
    assert_eq!(check::check_part(&message, &catalog), Ok(()));
    let reason = |change: &dyn Fn(&mut PartWriteMessage)| {
        let mut message = message.clone();
        change(&mut message);
        check::check_part(&message, &catalog).map_err(|error| error.reason)
    };
    let faults: [&dyn Fn(&mut PartWriteMessage); 6] = [
        &|message| message.part.rows[0].hash.0 ^= 1,
        &|message| message.part.rows[0].key = customer(8),
        &|message| message.part.shard = ShardId(message.part.shard.0 ^ 1),
        &|message| message.part.residency = ResidencyId(9),
        &|message| message.project = ProjectId(9),
        &|message| {
            let content = CellValue::Value(vec![0; 7].into());
            let cells = [(FeatureId(0), content)].into_iter().collect();
            message.part.rows[0].content = RowChange::Set(cells).into();
        },
    ];
    for fault in faults {
        assert_eq!(reason(fault), Err(ErrorReason::Internal));
    }
    let newer = reason(&|message| message.part.rows[0].schema = SchemaVersion(2));
    assert_eq!(newer, Err(ErrorReason::NotReady));
}

#[tokio::test]
async fn hlc_far_ahead_does_not_move_clock_of_primary() {
    let (inputs, _shards) = mpsc::channel(1);
    let (_catalogs, catalog_receiver) = watch::channel(eu_catalog(DEFINITIONS));
    let handler = WriteHandler::new(shard_writer(inputs), catalog_receiver, None, &system_clock());
    let ahead = Hlc::from_millis(RuntimeClock.now().wall_millis() + 60_000);
    let payload = encode_part(&batch(1, LONG), 0, FencingToken::default(), ahead, LONG);
    let response = handler.call(NodeId(1), WritePartCall(payload.unwrap())).await.unwrap();
    let WriteOutcome::Refused { error, .. } = response else { panic!("the part must be refused") };
    assert_eq!(error.reason, ErrorReason::TokenUnknown);
}
