//! Tests which tokens the applied streams cover, and the staleness of shards relative to each
//! region.

mod key_cache;

use super::*;
use bytes::Bytes;
use datapath::{
    admission::LookupMemory,
    deadline::Deadline,
    lookup::{fetch::EntityRead, replicas::replica_status::ReplicaStatus},
};
use proto::{
    entry::{EntryBuilder, EntryHeader, EntryKind},
    environment::ClockReading,
    id::{
        Epoch, Incarnation, Position, ProjectId, RegionId, ResidencyId, Revision, RowSetId,
        Sequence,
    },
    request::{RequestId, RequestPartNumber},
};
use registry::{
    BreakingChanges, RegistryCommand, RegistryRequest, catalog::LastSwitch,
    generation::GenerationChange, testing::catalog_with,
};
use replication::{
    MonotonicMicros, ReplicaRole,
    streams::{EndedIncarnation, encode_incarnations},
};
use store::{StoreConfig, StoreWriter, disk::FaultDisk};

const SHARD: ShardId = ShardId(3);
/// A region other than that of the store.
const US: RegionId = RegionId(2);
const AP: RegionId = RegionId(3);
const RESIDENCY: ResidencyId = ResidencyId(0);
const NOW_MICROS: u64 = 5_000_000;
const WALL_MILLIS: u64 = 100_000;

struct FrozenClock;

impl Clock for FrozenClock {
    fn now(&self) -> ClockReading {
        ClockReading::new(Duration::from_micros(NOW_MICROS), WALL_MILLIS * 1_000)
    }
}

struct LocalShardTest {
    writer: StoreWriter,
    table: ShardStatusTable,
    reader: LocalShardReader,
    catalogs: watch::Sender<Arc<Catalog>>,
}

impl LocalShardTest {
    fn new() -> Self {
        let disk = Arc::new(FaultDisk::new(1));
        let (store, writer, _) = Store::open(disk, StoreConfig::default()).unwrap();
        let (sender, catalogs) = watch::channel(Arc::default());
        let table = ShardStatusTable::default();
        let clock: Arc<dyn Clock> = Arc::new(FrozenClock);
        Self {
            reader: LocalShardReader::new(
                store,
                table.clone(),
                catalogs,
                clock,
                BlockingExecutor::Inline,
                1 << 20,
            ),
            writer,
            table,
            catalogs: sender,
        }
    }

    /// Appends and commits an entry without rows, as received from another region's stream.
    fn apply(
        &mut self,
        kind: EntryKind,
        incarnation: u32,
        sequence: u64,
        ended_incarnations: &[EndedIncarnation],
    ) {
        let header = self.next_header(kind, incarnation, sequence);
        self.commit(match kind {
            EntryKind::Start => {
                EntryBuilder::with_extras(header, &encode_incarnations(ended_incarnations))
            }
            _ => EntryBuilder::new(header),
        });
    }

    fn next_header(&self, kind: EntryKind, incarnation: u32, sequence: u64) -> EntryHeader {
        let position = self.writer.log_end(SHARD).position.next();
        EntryHeader {
            shard: SHARD,
            origin: US,
            kind,
            epoch: Epoch(1),
            previous_epoch: Epoch(u32::from(position > Position(1))),
            position,
            incarnation: Incarnation(incarnation),
            residency: RESIDENCY,
            part: RequestPartNumber(0),
            sequence: Sequence(sequence),
            hlc: Hlc(sequence),
            request: RequestId::NONE,
            transport_position: 9,
        }
    }

    fn commit(&mut self, entry: EntryBuilder) {
        self.writer.append(&[entry.finish()]).unwrap();
        self.writer.sync().unwrap();
        self.writer.commit(SHARD, self.writer.log_end(SHARD).position).unwrap();
    }

    fn coverage(&self, incarnation: u32, sequence: u64) -> TokenCoverage {
        let token = token(US, incarnation, sequence);
        self.reader.token_coverage(&token, SHARD)
    }
}

fn token(origin: RegionId, incarnation: u32, sequence: u64) -> ConsistencyToken {
    let stream = StreamId { origin, shard: SHARD, residency: RESIDENCY };
    let position =
        StreamPosition { incarnation: Incarnation(incarnation), sequence: Sequence(sequence) };
    let mut token = ConsistencyToken::default();
    token.advance(stream, position, Hlc(1));
    token
}

fn ended_incarnation(incarnation: u32, last_sequence: u64) -> EndedIncarnation {
    EndedIncarnation {
        incarnation: Incarnation(incarnation),
        last_sequence: Sequence(last_sequence),
    }
}

fn new_fetch(revision: Revision, groups: Vec<EntityRead>) -> FetchRequest {
    FetchRequest {
        project: ProjectId(1),
        revision,
        shards: vec![SHARD, ShardId(4)],
        groups,
        token: Bytes::new(),
        max_staleness: None,
        deadline: Deadline(u64::MAX),
        memory: LookupMemory::default(),
        trace: None,
        replacement_ages: Vec::new(),
        needs_all_rows: false,
        time: Default::default(),
    }
}

#[test]
fn token_is_covered_up_to_the_applied_sequence() {
    let mut test = LocalShardTest::new();
    assert_eq!(test.coverage(1, 1), TokenCoverage::NotYet, "no entry is applied yet");
    test.apply(EntryKind::Start, 1, 1, &[]);
    test.apply(EntryKind::Remote, 1, 2, &[]);
    assert_eq!(test.coverage(1, 2), TokenCoverage::Covered);
    assert_eq!(test.coverage(1, 3), TokenCoverage::NotYet);
    let other_origin = token(AP, 1, 1);
    assert_eq!(test.reader.token_coverage(&other_origin, SHARD), TokenCoverage::NotYet);
}

#[test]
fn later_incarnation_covers_retained_entries_and_reports_the_others_as_lost() {
    let mut test = LocalShardTest::new();
    test.apply(EntryKind::Start, 1, 1, &[]);
    (2..=9).for_each(|sequence| test.apply(EntryKind::Remote, 1, sequence, &[]));
    test.apply(EntryKind::Start, 2, 1, &[ended_incarnation(1, 7)]);
    assert_eq!(test.coverage(1, 7), TokenCoverage::Covered, "up to the last retained sequence");
    assert_eq!(test.coverage(1, 8), TokenCoverage::Lost, "after the last retained sequence");
    assert_eq!(test.coverage(2, 1), TokenCoverage::Covered);
    // Sequences of the later incarnation do not count for the earlier one.
    (2..=9).for_each(|sequence| test.apply(EntryKind::Remote, 2, sequence, &[]));
    assert_eq!(test.coverage(1, 8), TokenCoverage::Lost);
    assert_eq!(test.coverage(3, 1), TokenCoverage::NotYet, "the incarnation may still start");

    test.apply(EntryKind::Start, 4, 1, &[ended_incarnation(1, 7), ended_incarnation(2, 5)]);
    let expected = [
        ((1, 7), TokenCoverage::Covered),
        ((2, 5), TokenCoverage::Covered),
        ((2, 6), TokenCoverage::Lost),
        ((3, 1), TokenCoverage::Lost),
        ((4, 1), TokenCoverage::Covered),
        ((4, 2), TokenCoverage::NotYet),
    ];
    for ((incarnation, sequence), expected) in expected {
        let coverage = test.coverage(incarnation, sequence);
        assert_eq!(coverage, expected, "{incarnation}/{sequence}");
    }
}

#[test]
fn lost_entries_of_one_stream_outweigh_missing_entries_of_another() {
    let mut test = LocalShardTest::new();
    test.apply(EntryKind::Start, 2, 1, &[ended_incarnation(1, 7)]);
    let mut consistency_token = token(US, 1, 8);
    consistency_token.merge(&token(AP, 1, 1));
    assert_eq!(test.reader.token_coverage(&consistency_token, SHARD), TokenCoverage::Lost);
}

#[test]
fn response_has_the_staleness_relative_to_each_region() {
    let test = LocalShardTest::new();
    let status = ReplicaStatus {
        role: ReplicaRole::Secondary,
        is_readable: true,
        complete_as_of: Some(MonotonicMicros(NOW_MICROS - 1_000)),
        origins: vec![(US, Some(MonotonicMicros(NOW_MICROS - 200_000))), (AP, None)],
    };
    test.table.write([(SHARD, status)].into_iter().collect());
    let fetch = Arc::new(new_fetch(Revision(1), Vec::new()));
    let request = NodeFetchRequest::all(&fetch, &ConsistencyToken::default(), Duration::ZERO);
    let response = test.reader.fetch_cached(&request).unwrap();
    let micros = |micros| Some(Duration::from_micros(micros));
    assert_eq!(response.shards[0].staleness, micros(1_000 + 1 + 1));
    let expected = [(US, micros(200_000 + 200 + 1)), (AP, None)];
    assert_eq!(response.shards[0].staleness_by_origin, expected);
    assert_eq!(response.shards[1].staleness, None);
    assert!(response.shards[1].staleness_by_origin.is_empty(), "this node does not hold the shard");
}

#[test]
fn rows_that_were_replaced_are_as_stale_as_the_switch_that_the_gateway_missed() {
    let test = LocalShardTest::new();
    let status = ReplicaStatus {
        role: ReplicaRole::Secondary,
        is_readable: true,
        complete_as_of: Some(MonotonicMicros(NOW_MICROS)),
        origins: Vec::new(),
    };
    test.table.write([(SHARD, status)].into_iter().collect());
    let known_to_gateway = catalog_with(
        &["eu"],
        "project: shop
entities: [{ name: item, keys: [{ name: id, type: int64 }] }]
views: [{ name: sales, entity: item, features: [{ name: units, type: int64 }] }]",
    );
    let view = known_to_gateway.project("shop").unwrap().view("sales").unwrap();
    let read = EntityRead {
        entity: view.entity.id,
        keys: Default::default(),
        hashes: Vec::new(),
        shard_indexes: Vec::new(),
        views: vec![Arc::new(RowLayout::new(Arc::clone(&view.features.schema), []))],
    };
    let fetch = Arc::new(new_fetch(known_to_gateway.definitions_revision(), vec![read]));
    let request = NodeFetchRequest::all(&fetch, &ConsistencyToken::default(), Duration::ZERO);

    let mut registry = known_to_gateway.registry().clone();
    let to_request =
        |change| RegistryRequest::ChangeGeneration { view: view.definition.id, change };
    let mut staleness_after = |at_millis, change| {
        let author = "test".into();
        registry.apply(RegistryCommand {
            idempotency_key: None,
            author,
            at_millis,
            request: change,
        });
        test.catalogs.send_replace(Arc::new(Catalog::from_registry(&registry, &known_to_gateway)));
        test.reader.fetch_cached(&request).unwrap().shards[0].staleness.unwrap().as_secs()
    };
    let begin = GenerationChange::Begin { lease_millis: 60_000 };
    assert_eq!(staleness_after(60_000, to_request(begin)), 0);
    let complete = GenerationChange::Complete { generation: RowSetId(2), complete_at_millis: 0 };
    assert_eq!(staleness_after(70_000, to_request(complete)), 30);
    let undo = to_request(GenerationChange::Undo);
    assert_eq!(staleness_after(80_000, undo), 0, "the rows are current again");

    let define_views = |views: &str| {
        let entities = "entities: [{ name: item, keys: [{ name: id, type: int64 }] }]";
        let file = format!("project: shop\n{entities}\nviews: [{views}]");
        RegistryRequest::Apply {
            definitions: registry::parse_yaml("test.yaml", &file).unwrap(),
            prune: true,
            expect_revision: None,
            breaking_changes: BreakingChanges::Allowed,
            keeps_removed_rows: true,
        }
    };
    let versions = [1, 2].map(|version| {
        let features = "[{ name: units, type: int64 }]";
        format!("{{ name: sales, version: {version}, entity: item, features: {features} }}")
    });
    assert_eq!(staleness_after(85_000, define_views(&versions.join(", "))), 15);
    assert_eq!(staleness_after(90_000, define_views("")), 15, "the first switch counts");
}

#[test]
fn rows_are_as_stale_as_the_first_switch_that_only_other_nodes_know() {
    let test = LocalShardTest::new();
    let status = ReplicaStatus {
        role: ReplicaRole::ReadReplica,
        is_readable: true,
        complete_as_of: Some(MonotonicMicros(NOW_MICROS)),
        origins: Vec::new(),
    };
    test.table.write([(SHARD, status)].into_iter().collect());
    let staleness_for = |gateway_revision| {
        let fetch = Arc::new(new_fetch(Revision(gateway_revision), Vec::new()));
        let request = NodeFetchRequest::all(&fetch, &ConsistencyToken::default(), Duration::ZERO);
        test.reader.fetch_cached(&request).unwrap().shards[0].staleness.unwrap().as_secs()
    };
    let report = |revision, at_millis, own_revision| {
        let switch = LastSwitch { revision: Revision(revision), at_millis };
        test.table.report_switch(Some(switch), Revision(own_revision));
    };
    report(5, 70_000, 0);
    report(8, 90_000, 0);
    assert_eq!(staleness_for(4), 30);
    assert_eq!(staleness_for(8), 0, "the gateway has asked for the new rows");
    report(8, 90_000, 5);
    assert_eq!(staleness_for(5), 10);
}

#[tokio::test(start_paused = true)]
async fn read_replica_is_stale_after_a_silence_until_gossip_has_caught_up() {
    const GOSSIP_INTERVAL: Duration = Duration::from_millis(500);
    let test = LocalShardTest::new();
    let stale_seconds = |role| {
        let complete_as_of = Some(MonotonicMicros(NOW_MICROS));
        let status = ReplicaStatus { role, is_readable: true, complete_as_of, origins: Vec::new() };
        test.table.write([(SHARD, status)].into_iter().collect());
        let fetch = Arc::new(new_fetch(Revision(0), Vec::new()));
        let request = NodeFetchRequest::all(&fetch, &ConsistencyToken::default(), Duration::ZERO);
        test.reader.fetch_cached(&request).unwrap().shards[0].staleness.unwrap().as_secs()
    };
    let gossip = async |rounds| {
        for _ in 0..rounds {
            tokio::time::advance(GOSSIP_INTERVAL).await;
            test.table.record_gossip_contact();
        }
    };
    gossip(10).await;
    assert_eq!(stale_seconds(ReplicaRole::ReadReplica), 0);

    tokio::time::advance(Duration::from_secs(60)).await;
    assert_eq!(stale_seconds(ReplicaRole::ReadReplica), 60);
    assert_eq!(stale_seconds(ReplicaRole::Secondary), 0);
    // Messages that were queued during a pause do not show that the other nodes are back.
    gossip(2).await;
    assert_eq!(stale_seconds(ReplicaRole::ReadReplica), 61);
    tokio::time::advance(Duration::from_secs(10)).await;
    gossip(3).await;
    assert_eq!(stale_seconds(ReplicaRole::ReadReplica), 72);
    gossip(1).await;
    assert_eq!(stale_seconds(ReplicaRole::ReadReplica), 0);
}

#[tokio::test(start_paused = true)]
async fn silence_counts_only_since_the_last_replacement_that_the_gateway_knows() {
    let test = LocalShardTest::new();
    let status = ReplicaStatus {
        role: ReplicaRole::ReadReplica,
        is_readable: true,
        complete_as_of: Some(MonotonicMicros(NOW_MICROS)),
        origins: Vec::new(),
    };
    test.table.write([(SHARD, status)].into_iter().collect());
    test.table.record_gossip_contact();
    tokio::time::advance(Duration::from_secs(60)).await;

    let age = Duration::from_secs(20);
    let mut fetch = new_fetch(Revision(0), Vec::new());
    fetch.replacement_ages.push((RowSetId(2), age));
    let token = ConsistencyToken::default();
    let request = NodeFetchRequest::all(&Arc::new(fetch), &token, Duration::ZERO);
    assert_eq!(test.reader.fetch_cached(&request).unwrap().shards[0].staleness, Some(age));
}
