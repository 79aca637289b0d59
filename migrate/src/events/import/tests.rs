//! Imports real Parquet files, in an object store in memory.

use super::{rows::OFFSETS_PER_PAGE, *};
use history::{
    HistoryConfig,
    data_file::{FileName, encode_rows},
    delta::{DeltaTable, Metadata},
    maintenance::files::FileOwner,
    read_rows,
};
use object_store::memory::InMemory;
use proto::{
    environment::{Clock, ClockReading},
    event_stream::KafkaOffset,
    format::ClusterFormat,
    id::SourcePartition,
};
use runtime::BlockingExecutor;
use serde_json::{Value, json};

const DEFINITIONS: &str = "project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views:
  - name: seen
    entity: thing
    events: { fields: [{ name: amount, type: int64 }] }
    features: [{ name: n, aggregate: count, window: 1h }]";
const ORIGIN: RegionId = RegionId(1);
const LAST_OFFSET: u64 = 3 * OFFSETS_PER_PAGE;

struct StoppedClock;

impl Clock for StoppedClock {
    fn now(&self) -> ClockReading {
        ClockReading::new(Duration::ZERO, 1_000_000)
    }
}

/// The tests tell events apart by their keys.
fn event(id: i64, fields: Value) -> Value {
    let mut row = json!({
        "id": id, "event_time": id * 1_000, "_known_time": id * 1_000, "_write_time": id, "_origin": 1,
        "_deleted": false, "_erased": false, "_backfill": false, "_schema_version": 1, "_deleted_through": 0,
    });
    row.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    row
}

fn record(id: i64, offset: u64) -> Value {
    event(id, json!({ "_source": 1, "_topic": 7, "_partition": 0, "_offset": offset }))
}

fn list_old_files() -> [Vec<Value>; 2] {
    let loaded = json!({ "_backfill": true, "_topic": 7, "_partition": 0, "_offset": 0 });
    let mut of_predecessor = record(20, 1);
    of_predecessor["_origin"] = 3.into();
    let mut of_earlier_topic = record(5, LAST_OFFSET + 1);
    of_earlier_topic["_topic"] = 6.into();
    [
        vec![event(1, json!({ "amount": 5 })), record(2, 0), event(3, loaded.clone())],
        vec![
            record(4, LAST_OFFSET),
            of_earlier_topic,
            // These are not imported.
            record(10, 0),
            event(11, loaded),
            record(12, LAST_OFFSET + 1),
            record(13, 1),
            of_predecessor,
            event(14, json!({})),
            event(14, json!({ "_deleted": true, "_erased": true, "_deleted_through": 99_000 })),
        ],
    ]
}

async fn prepare() -> (Target, OldFiles, Arc<Converter>) {
    let catalog =
        registry::testing::catalog_in_format(ClusterFormat::EVENT_STREAMS, &["eu"], DEFINITIONS);
    let stream = catalog.views().find(|view| view.is_stream()).unwrap();
    let view = catalog.views().find(|view| view.feed().is_some()).unwrap();
    let old_table = TableDefinition::for_view(view, &catalog);
    let new_table = TableDefinition::for_view(stream, &catalog);
    let root = ObjectLocation::in_store(Arc::new(InMemory::new()), "memory://");
    let mut files = Vec::new();
    for (began_at_millis, rows) in (0..).zip(list_old_files()) {
        let name = FileName { region: ORIGIN, began_at_millis, random: 0 };
        let DataFile { add, bytes } = encode_rows(&old_table, &rows, name).unwrap().unwrap();
        root.join(&add.path).put(bytes).await.unwrap();
        files.push((root.clone(), add));
    }
    let mut table = DeltaTable::open(root.join(&new_table.path)).await.unwrap();
    let metadata = Action::MetaData(Metadata::new(&new_table, 1, 0));
    table.commit("WRITE", vec![metadata], 0).await.unwrap();
    let hour = Duration::from_hours(1);
    let maintenance = TableMaintenance {
        table,
        definition: Arc::new(new_table.clone()),
        owner: FileOwner { region: ORIGIN, removed_regions: [RegionId(3)].into() },
        config: HistoryConfig {
            interval: hour,
            compact_every: hour,
            erase_within: hour,
            batch_bytes: 1 << 20,
        },
        clock: Arc::new(StoppedClock),
        blocking: BlockingExecutor::Inline,
        random: 0,
    };
    let last = KafkaOffset { topic: 7, offset: LAST_OFFSET };
    let offsets = KafkaOffsets([(SourcePartition(0), last)].into());
    let converter = Converter {
        deletions: read_erasures(&files, &old_table, BlockingExecutor::Inline).await.unwrap(),
        erasures: StreamErasures::default(),
        old_table,
        new_table,
        origin: ORIGIN,
        predecessors: vec![RegionId(3)],
        writes_copies: false,
        cut: KafkaCut { last_offsets: [(SourceId(1), offsets)].into(), cutover_micros: 500_000 },
    };
    (Target::new(maintenance, ORIGIN), OldFiles::select(files, &converter), Arc::new(converter))
}

async fn read_imported(target: &Target) -> Vec<Value> {
    let mut rows = Vec::new();
    for file in target.files.table.snapshot.files.values() {
        rows.extend(read_rows(target.files.download(file).await.unwrap()).unwrap());
    }
    rows.sort_by_key(|row| row["id"].as_i64());
    rows
}

async fn read_keys(target: &Target) -> Vec<i64> {
    read_imported(target).await.iter().map(|row| row["id"].as_i64().unwrap()).collect()
}

#[tokio::test]
async fn each_event_is_imported_once_however_many_passes_the_offsets_need() {
    for (max_pages, pass_count) in [(MAX_PAGES, 1), (2, 2)] {
        let (mut target, files, converter) = prepare().await;
        target.copy_files(&files, &converter, max_pages).await.unwrap();
        assert_eq!(target.progress.pass_count, pass_count);
        assert_eq!(read_keys(&target).await, [1, 2, 3, 4, 5]);
        let rows = read_imported(&target).await;
        assert_eq!(rows[0]["amount"], 5);
        assert_eq!(rows[0]["_known_time"], 1_000);
        assert_eq!(rows[3]["_kafka_offset"], LAST_OFFSET);
        let load = ImportedLoad { event_count: 1, first_event: EventTime::saturating(3_000) };
        assert_eq!(target.summarize_load(), Some(load));
    }
}

#[tokio::test]
async fn import_resumes_after_a_failure_and_begins_again_if_the_old_files_change() {
    let (mut target, mut files, converter) = prepare().await;
    let folder = files.own[1].0.clone();
    files.own[1].0 = folder.join("missing");
    target.copy_files(&files, &converter, MAX_PAGES).await.unwrap_err();
    assert_eq!(read_keys(&target).await, [1, 2, 3]);

    files.own[1].0 = folder;
    let mut target = Target::new(target.files, ORIGIN);
    let outdated = target.progress;
    target.copy_files(&files, &converter, MAX_PAGES).await.unwrap();
    assert_eq!(read_keys(&target).await, [1, 2, 3, 4, 5]);

    // A former leader tries the same step.
    target.progress = outdated;
    target.copy_files(&files, &converter, MAX_PAGES).await.unwrap_err();

    files.own.pop();
    let mut target = Target::new(target.files, ORIGIN);
    target.copy_files(&files, &converter, MAX_PAGES).await.unwrap();
    assert_eq!(read_keys(&target).await, [1, 2, 3]);
}
