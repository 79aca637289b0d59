//! Reads a stream's table of real Parquet files with copies, loads and Kafka records.

mod event_ids;

use super::*;
use crate::{
    data_file::{DataFile, FileName, encode_rows},
    delta::{Action, DeltaTable, Metadata},
    gap::Gap,
    stream_reader::completeness::Completeness,
    table::TableDefinition,
    window_build::{
        BuiltView,
        opening::BuildShare,
        tests::{KEY_COUNT, NOW, Totals, finish, key_of},
    },
};
use futures::FutureExt as _;
use net::object_location::ObjectLocation;
use object_store::memory::InMemory;
use proto::{
    event_stream::KafkaOffset,
    id::{RegionId, SourceId, SourcePartition},
};
use registry::{
    RegistryRequest,
    command::RegistryCommand,
    stream::{StreamChange, load::LoadRequest},
};
use runtime::BlockingExecutor;
use serde_json::{Value, json};
use shards::background_pace::BackgroundPace;
use std::time::Duration;
use store::disk::FaultDisk;
use tokio::time::{Instant, advance};

const MINUTE: i64 = 60_000_000;
const DEFINITIONS: &str = "project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
streams:
  - name: activity
    fields: [{ name: note, type: string }, { name: id, type: int64 }, { name: amount, type: int64 }]
views:
  - name: seen
    entity: thing
    stream: activity
    features:
      - { name: total, aggregate: sum, of: amount, window: 1h }
      - { name: notes, aggregate: count, of: note, window: 1h }";

fn minutes_ago(minutes: i64) -> EventTime {
    EventTime::saturating((NOW - minutes * MINUTE).cast_unsigned())
}

/// Returns a catalog in which load 7 has started a build, and the generation of that build.
fn begin_build() -> (Catalog, Arc<CatalogView>) {
    complete_load(&registry::testing::catalog_with(&["eu"], DEFINITIONS))
}

fn complete_load(catalog: &Catalog) -> (Catalog, Arc<CatalogView>) {
    let stream = catalog.streams().next().unwrap().definition.id;
    let change = StreamChange::CompleteLoad(LoadRequest {
        id: LoadId(7),
        period: Period { start: minutes_ago(30), end: minutes_ago(20) },
        known_after_micros: 0,
        has_known_times: false,
        first_pass: None,
        holes: Vec::new(),
        synced: None,
        event_count: KEY_COUNT.cast_unsigned(),
        region: RegionId(1),
        written_before: minutes_ago(0),
        abandoned_parts: [1].into(),
    });
    let mut registry = catalog.registry().clone();
    registry.apply(RegistryCommand {
        idempotency_key: None,
        author: "test".into(),
        at_millis: NOW.cast_unsigned() / 1_000,
        request: RegistryRequest::ChangeStream { stream, change },
    });
    let catalog = Catalog::from_registry(&registry, catalog);
    let view = Arc::clone(catalog.generations_fed_by(stream).next().unwrap());
    (catalog, view)
}

/// Stores one file for each kind of event, with one event for each key.
async fn store_events(catalog: &Catalog, kinds: &[Value]) -> StreamReader {
    let mut files: Vec<Vec<Value>> = Vec::new();
    for (log, kind) in (0_u64..).zip(kinds) {
        let new_event = |id: i64| {
            let mut event = json!({
                "id": id, "amount": 1_000, "event_time": NOW, "_known_time": NOW - MINUTE,
                "_origin": 1, "_archived_by": 1, "_is_copy": false, "_log": log, "_offset": id,
                "_revision": 1, "_erased": false,
            });
            event.as_object_mut().unwrap().extend(kind.as_object().unwrap().clone());
            event
        };
        files.push((0..KEY_COUNT).map(new_event).collect());
    }
    store_files(catalog, &files).await
}

/// The rows of one file must have the same origin and load.
async fn store_files(catalog: &Catalog, files: &[Vec<Value>]) -> StreamReader {
    let stream = catalog.streams().next().unwrap();
    let table = TableDefinition::for_view(stream, catalog);
    let root = ObjectLocation::in_store(Arc::new(InMemory::new()), "memory://");
    let folder = root.join(&table.path);
    let mut actions = vec![Action::MetaData(Metadata::new(&table, 1, 0))];
    for (random, events) in (0_u64..).zip(files) {
        let name = FileName { region: RegionId(1), began_at_millis: 0, random };
        let DataFile { add, bytes } = encode_rows(&table, events, name).unwrap().unwrap();
        folder.join(&add.path).put(bytes).await.unwrap();
        actions.push(Action::Add(add));
    }
    DeltaTable::open(folder).await.unwrap().commit("WRITE", actions, 0).await.unwrap();
    StreamReader {
        roots: vec![root],
        table,
        region: RegionId(1),
        ids: stream.definition.event_ids().cloned(),
        interrupted_origins: BTreeSet::new(),
        blocking: BlockingExecutor::Inline,
        pace: Arc::default(),
    }
}

fn new_build(
    reader: StreamReader,
    share: &BuildShare,
    catalog: &Catalog,
    memory_bytes: usize,
) -> EarlierEvents {
    let time = minutes_ago(0);
    let events = StreamSelection::new(Arc::new(reader), &share.views, &share.slices, catalog, time);
    let mut events = events.unwrap();
    // From cluster format 7 on, a load starts a patch, which computes its keys with the new loads.
    if let Some(loads) = &share.views[0].feed().unwrap().patch_loads {
        events = events.within(find_reach(&share.views, time), loads);
    }
    let stream = Arc::new(events);
    let selection =
        Selection { origin: share.origin, time, max_bytes: memory_bytes, stream, patch: None };
    EarlierEvents {
        views: share.views.iter().map(|view| BuiltView::new(view, 0)).collect(),
        obstacle: None,
        selection: Arc::new(selection),
        blocking: BlockingExecutor::Inline,
        disk: Arc::new(FaultDisk::new(1)),
        reserve_bytes: 0,
        shuffled: None,
        next_hash: Some(0),
    }
}

/// Returns a build of all slices from these kinds of events.
pub(crate) async fn build_from(kinds: &[Value], memory_bytes: usize) -> EarlierEvents {
    let (catalog, view) = begin_build();
    let share =
        BuildShare { views: vec![view], origin: RegionId(1), slices: (0..SLICE_COUNT).collect() };
    new_build(store_events(&catalog, kinds).await, &share, &catalog, memory_bytes)
}

pub(crate) async fn delete_history(build: &EarlierEvents) {
    let reader = &build.selection.stream.reader;
    let folder = reader.roots[0].join(&reader.table.path);
    for name in folder.list().await.unwrap() {
        folder.join(&name).delete().await.unwrap();
    }
}

#[tokio::test]
async fn shares_of_a_build_together_count_each_visible_event_once() {
    let (catalog, view) = begin_build();
    let loaded = NOW - 25 * MINUTE;
    let kinds = [
        json!({ "amount": 1 }),
        json!({ "amount": 10, "_is_copy": true }),
        json!({ "amount": 100, "event_time": loaded, "_load": 7, "_load_part": 0 }),
        // These do not count.
        json!({ "amount": 1, "_is_copy": true, "_log": 0 }),
        json!({ "_origin": 2 }),
        json!({ "id": null }),
        json!({ "_revision": catalog.revision().0 }),
        json!({ "event_time": loaded }),
        json!({ "event_time": loaded, "_load": 7, "_load_part": 1 }),
        json!({ "event_time": loaded, "_load": 7, "_load_part": 2, "_known_time": NOW }),
        json!({ "event_time": loaded, "_load": 8, "_load_part": 0 }),
    ];
    let mut totals = Totals::new();
    for first_slice in [0, 1] {
        let slices = (first_slice..SLICE_COUNT).step_by(2).collect();
        let share = BuildShare { views: vec![Arc::clone(&view)], origin: RegionId(1), slices };
        let reader = store_events(&catalog, &kinds).await;
        let mut build = new_build(reader, &share, &catalog, 1);
        assert!(!build.has_passed_slice(first_slice));
        finish(&mut build, &mut totals).await.unwrap();
        assert!(build.has_passed_slice(SLICE_COUNT - 1));
    }
    let expected: Totals =
        (0..KEY_COUNT).map(|id| (key_of(id).as_bytes().to_vec(), vec![111, 0])).collect();
    assert_eq!(totals, expected);
}

#[tokio::test(start_paused = true)]
async fn scan_pauses_after_each_file_while_lookups_wait_for_the_disk() {
    const READ_TIME: Duration = Duration::from_millis(100);
    let (catalog, _) = begin_build();
    let mut reader = store_events(&catalog, &[json!({}), json!({})]).await;
    for (max_slowdown, expected) in [(1, 2 * READ_TIME), (2, 4 * READ_TIME)] {
        reader.pace = Arc::new(BackgroundPace::new(max_slowdown));
        reader.pace.record_read(51, Duration::from_millis(1));
        reader.pace.record_read(51, Duration::from_millis(30));
        advance(Duration::from_secs(1)).await;

        let files = reader.list_files().await.unwrap();
        let read_slowly = |(): &mut (), _, _| {
            // The paused clock moves when this future is first polled.
            advance(READ_TIME).now_or_never();
            Ok(())
        };
        let started = Instant::now();
        reader.scan(files, &["id".to_owned()], (), read_slowly).await.unwrap();
        assert_eq!(started.elapsed(), expected);
    }
}

#[tokio::test]
async fn scan_fails_if_the_history_has_got_a_gap_since_the_build_checked_it() {
    let (catalog, view) = begin_build();
    let reader = store_events(&catalog, &[json!({})]).await;
    let table = TableDefinition::gaps();
    let folder = reader.roots[0].join(&table.path);
    let stream = view.definition.stream_id().unwrap();
    let share = BuildShare { views: vec![view], origin: RegionId(1), slices: [0].into() };
    let time = minutes_ago(0);
    let selection = new_build(reader, &share, &catalog, 1).selection;
    let events = &selection.stream;
    let scan = || events.scan(Arc::clone(&selection), (), |(), _, _, _, _| Ok(()));
    scan().await.unwrap();

    let gap = Gap::until(stream, RegionId(1), time.micros() / 1_000, "files were lost");
    let name = FileName { region: RegionId(1), began_at_millis: 0, random: 0 };
    let DataFile { add, bytes } = encode_rows(&table, &[gap.to_row()], name).unwrap().unwrap();
    folder.join(&add.path).put(bytes).await.unwrap();
    let actions = vec![Action::MetaData(Metadata::new(&table, 1, 0)), Action::Add(add)];
    DeltaTable::open(folder).await.unwrap().commit("WRITE", actions, 0).await.unwrap();
    assert!(scan().await.unwrap_err().to_string().contains("lost events during the build"));
}

#[tokio::test]
async fn last_offsets_come_from_the_newest_topic() {
    let (catalog, _) = begin_build();
    let record = |topic: u32, offset: u64, age: i64| {
        json!({
            "_source": 3, "_topic": topic, "_kafka_partition": 2, "_kafka_offset": offset,
            "_known_time": NOW - age,
        })
    };
    let kinds = [record(9, 500, 30), record(8, 4, 20), record(8, 5, 10), json!({})];
    let offsets = store_events(&catalog, &kinds).await.find_last_offsets().await.unwrap();
    assert_eq!(offsets.len(), 1);
    assert_eq!(offsets[&SourceId(3)].0[&SourcePartition(2)], KafkaOffset { topic: 8, offset: 5 });
}

#[test]
fn gap_stops_a_build_unless_a_load_covers_it_or_the_windows_have_passed_it() {
    let (_, view) = begin_build();
    let millis = |minutes| minutes_ago(minutes).micros() / 1_000;
    let check = |start, end| {
        let gap = Gap::until(view.definition.id, RegionId(1), millis(end), "files were lost");
        let mut completeness =
            Completeness::new(&view, &view.feed().unwrap().loads, minutes_ago(0));
        completeness.add_gap(&Gap { start_millis: Some(millis(start)), ..gap });
        completeness.check(|time| window_start(&view, time))
    };
    assert_eq!(check(28, 22).unwrap(), 0);
    assert_eq!(check(200, 100).unwrap(), millis(100));
    let uncovered = Period { start: minutes_ago(20), end: minutes_ago(10) };
    assert!(check(28, 10).unwrap_err().0.contains(&uncovered.to_string()));
}

#[tokio::test]
async fn abandoned_part_does_not_hide_the_lost_files_of_a_load() {
    let (catalog, view) = begin_build();
    let origin = RegionId(1);
    let now = minutes_ago(0);
    let share = BuildShare { views: vec![Arc::clone(&view)], origin, slices: [0].into() };
    for (part, is_complete) in [(0, true), (1, false)] {
        let original = json!({ "_load": 7, "_load_part": part, "_log": 0 });
        let copy = json!({ "_load": 7, "_load_part": part, "_log": 0, "_is_copy": true });
        let reader = store_events(&catalog, &[original, copy]).await;
        let files = reader.list_files().await.unwrap();
        let events = Arc::clone(&new_build(reader, &share, &catalog, 1).selection.stream);
        let surplus = events.reader.count_surplus_rows(origin, &events.visible, &files).await;
        let mut completeness = Completeness::new(&view, &view.feed().unwrap().loads, now);
        completeness.add_lost_loads(origin, &events.visible, &files, &surplus.unwrap());
        assert_eq!(completeness.check(|time| window_start(&view, time)).is_ok(), is_complete);
    }
}
