//! Builds a view from a real Parquet file, with little memory and little disk space.

use super::*;
use crate::{
    data_file::{DataFile, FileName, encode_rows},
    delta::{Action, DeltaTable, Metadata},
};
use aggregate::{Aggregate, AggregateFunction, AggregateQuery, Operand, Window, WindowAggregate};
use object_store::memory::InMemory;
use proto::{
    id::FeatureId,
    record::{RecordKind, RecordView, encode},
    value::TypedValue,
};
use serde_json::{Value, json};
use store::disk::FaultDisk;

pub(super) const NOW: i64 = 1_796_000_000_000_000;
/// Most buckets get several keys.
const KEY_COUNT: i64 = 600;
const ERASED_KEY: i64 = 7;
const DEFINITIONS: &str = "project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views:
  - name: seen
    entity: thing
    events: { fields: [{ name: note, type: string }, { name: amount, type: int64 }] }
    features: [{ name: n, aggregate: count, window: 1h }]";

/// For each key: its number of events, the number of those with a note, and the sum of their amounts.
pub(super) type Totals = BTreeMap<Vec<u8>, Vec<i64>>;

pub(super) fn key_of(id: i64) -> EntityKey {
    let mut key = EntityKey::new();
    key.push(ScalarType::Int64, &TypedValue::Int64(id)).unwrap();
    key
}

fn event(id: i64, changes: &Value) -> Value {
    let mut event = json!({
        "id": id, "amount": id, "event_time": NOW, "_known_time": NOW, "_write_time": 1, "_origin": 1,
        "_shard": 0, "_schema_version": 1, "_deleted_through": 0, "_deleted": false, "_erased": false,
    });
    event.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    event
}

/// Each key has two events that count. They name the shards of an earlier cluster.
fn list_events() -> Vec<Value> {
    let kinds = [
        json!({ "note": "" }),
        json!({ "_shard": 3, "_known_time": NOW + 1 }),
        // These do not count.
        json!({ "_shard": 3 }),
        json!({ "_origin": 2 }),
        json!({ "_schema_version": 2 }),
        json!({ "event_time": NOW - 7_200_000_000 }),
    ];
    let erasure = json!({ "_schema_version": null, "_deleted_through": 9, "_deleted": true, "_erased": true });
    let events = kinds.iter().flat_map(|kind| (0..KEY_COUNT).map(|id| event(id, kind)));
    events.chain([event(ERASED_KEY, &erasure)]).collect()
}

fn new_schema() -> AggregateSchema {
    let mut schema = AggregateSchema::new(vec![ScalarType::String, ScalarType::Int64]);
    schema.begin_version(SchemaVersion(2));
    for (function, field) in [
        (AggregateFunction::Count, None),
        (AggregateFunction::Count, Some(FeatureId(0))),
        (AggregateFunction::Sum, Some(FeatureId(1))),
    ] {
        let aggregate = WindowAggregate {
            function,
            operand: field.map(Operand::Field),
            filter: BTreeMap::new(),
            window: Window::new(Duration::from_hours(1)).unwrap(),
            n: None,
        };
        schema.add_feature(&Aggregate::Window(aggregate)).unwrap();
    }
    schema
}

async fn store_events(table: &TableDefinition) -> ObjectLocation {
    let root = ObjectLocation::in_store(Arc::new(InMemory::new()), "memory://");
    let folder = root.join(&table.path);
    let name = FileName { region: RegionId(1), began_at_millis: 0, random: 0 };
    let DataFile { add, bytes } = encode_rows(table, &list_events(), name).unwrap().unwrap();
    folder.join(&add.path).put(bytes).await.unwrap();
    let actions = vec![Action::MetaData(Metadata::new(table, 1, 0)), Action::Add(add)];
    DeltaTable::open(folder).await.unwrap().commit("WRITE", actions, 0).await.unwrap();
    root
}

/// Returns a build with these limits, and the totals that it must compute.
async fn open_build(memory_bytes: usize, disk_bytes: u64) -> (EarlierEvents, Totals) {
    let catalog = registry::testing::catalog_with(&["eu"], DEFINITIONS);
    let view = Arc::clone(catalog.current_views().next().unwrap());
    let sharding = *catalog.sharding().unwrap();
    let shard_of_id = |id| shard_of(&view, &key_of(id), &sharding).unwrap();
    let lost_shard = shard_of_id(0);
    let expected = (0..KEY_COUNT)
        .filter(|id| *id != ERASED_KEY && shard_of_id(*id) != lost_shard)
        .map(|id| (key_of(id).as_bytes().to_vec(), vec![2, 1, 2 * id]))
        .collect();
    let selection = Selection {
        table: TableDefinition::for_view(&view, &catalog),
        view,
        schema: Arc::new(new_schema()),
        origin: RegionId(1),
        version: SchemaVersion(2),
        time: EventTime::saturating(NOW.cast_unsigned()),
        losses: [(lost_shard, NOW + 1)].into(),
        losses_before_restore: [(ShardId(3), NOW)].into(),
        sharding,
        max_future: Duration::ZERO,
        max_bytes: memory_bytes,
        stream: None,
    };
    let disk = FaultDisk::new(1);
    let free_bytes = disk.capacity().unwrap().free_bytes;
    let build = EarlierEvents {
        progress: BuildProgress { before_millis: 0, lacks_before_millis: 0 },
        root: store_events(&selection.table).await,
        selection: Arc::new(selection),
        blocking: BlockingExecutor::Inline,
        disk: Arc::new(disk),
        reserve_bytes: free_bytes - disk_bytes * FREE_SPACE_DIVISOR,
        shuffled: None,
        next_hash: Some(0),
    };
    (build, expected)
}

/// Takes one step of the build, and adds its rows to `totals`. Returns false after the last step.
async fn advance(build: &mut EarlierEvents, totals: &mut Totals) -> anyhow::Result<bool> {
    let Some(rows) = build.next().await? else { return Ok(false) };
    let selection = &build.selection;
    let query = AggregateQuery::for_all(Arc::clone(&selection.schema));
    for (key, row) in rows {
        let record = encode(&row, RecordKind::Image, &[], selection.view.newest_schema()).unwrap();
        let record = RecordView::parse(&record.bytes).unwrap();
        let values = query.evaluate(Some(&record), None, selection.time).unwrap().into_iter();
        let numbers = values.map(|bytes| i64::from_le_bytes(bytes.unwrap().try_into().unwrap()));
        assert_eq!(totals.insert(key.as_bytes().to_vec(), numbers.collect()), None, "a key twice");
    }
    Ok(true)
}

/// Runs the build to its end. Returns the number of steps.
pub(super) async fn finish(
    build: &mut EarlierEvents,
    totals: &mut Totals,
) -> anyhow::Result<usize> {
    let mut steps = 0;
    while advance(build, totals).await? {
        steps += 1;
    }
    Ok(steps)
}

#[tokio::test]
async fn small_build_takes_one_step_and_no_disk_space() {
    let (mut build, expected) = open_build(16 << 20, 0).await;
    let mut totals = Totals::new();
    assert_eq!(finish(&mut build, &mut totals).await.unwrap(), 1);
    assert_eq!(totals, expected);
}

#[tokio::test]
async fn history_is_read_once_even_if_only_one_key_fits_into_memory() {
    let (mut build, expected) = open_build(1, 1 << 20).await;
    let mut totals = Totals::new();
    advance(&mut build, &mut totals).await.unwrap();
    build.root = ObjectLocation::in_store(Arc::new(InMemory::new()), "memory://empty");
    assert!(finish(&mut build, &mut totals).await.unwrap() > BUCKET_COUNT);
    assert_eq!(totals, expected);
}

#[tokio::test]
async fn history_is_read_several_times_if_the_disk_cannot_hold_all_events() {
    let (mut build, expected) = open_build(2_000, 8_000).await;
    let mut totals = Totals::new();
    finish(&mut build, &mut totals).await.unwrap();
    assert!(build.shuffled.unwrap().buckets.start >= BUCKET_COUNT / 2);
    assert_eq!(totals, expected);
}

#[tokio::test]
async fn build_succeeds_without_any_disk_space() {
    let (mut build, expected) = open_build(10_000, 0).await;
    let mut totals = Totals::new();
    let mut steps_without_shuffle = 0;
    while advance(&mut build, &mut totals).await.unwrap() {
        steps_without_shuffle += usize::from(build.shuffled.is_none());
    }
    assert!(steps_without_shuffle > 3, "{steps_without_shuffle}");
    assert_eq!(totals, expected);
}

#[tokio::test]
async fn build_continues_with_the_next_key_after_losing_its_temporary_file() {
    let (mut build, expected) = open_build(1, 1 << 20).await;
    let disk = FaultDisk::new(1);
    build.disk = Arc::new(disk.clone());
    let mut totals = Totals::new();
    for _ in 0..5 {
        advance(&mut build, &mut totals).await.unwrap();
        // This invalidates all open files.
        disk.kill_process();
        advance(&mut build, &mut totals).await.unwrap_err();
    }
    finish(&mut build, &mut totals).await.unwrap();
    assert_eq!(totals, expected);
}
