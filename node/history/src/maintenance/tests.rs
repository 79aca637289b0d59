//! Tests the driver with real Parquet files, in an object store in memory.

use super::*;
use crate::{
    delta::{Action, Metadata, json_arrow},
    read_rows,
    testing::{change, lookup, lookups_table, owner, view_table},
};
use net::object_location::ObjectLocation;
use object_store::memory::InMemory;
use proptest::{collection::vec, prelude::*};
use proto::{environment::ClockReading, id::RegionId};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};

const DAY: u64 = 86_400_000;

#[derive(Default)]
struct DayClock(AtomicU64);

impl Clock for DayClock {
    fn now(&self) -> ClockReading {
        ClockReading::new(Duration::ZERO, self.0.load(Ordering::Relaxed) * DAY * 1_000)
    }
}

struct Fixture {
    folder: ObjectLocation,
    definition: Arc<TableDefinition>,
    clock: Arc<DayClock>,
    next_random: AtomicU64,
}

impl Fixture {
    async fn new() -> Self {
        Self::for_table(view_table()).await
    }

    async fn for_table(definition: TableDefinition) -> Self {
        let definition = Arc::new(definition);
        let folder = ObjectLocation::in_store(Arc::new(InMemory::new()), "memory://").join("table");
        let metadata = Action::MetaData(Metadata::new(&definition, 1, 0));
        DeltaTable::open(folder.clone())
            .await
            .unwrap()
            .commit("WRITE", vec![metadata], 0)
            .await
            .unwrap();
        Self { folder, definition, clock: Arc::default(), next_random: AtomicU64::new(0) }
    }

    async fn upload(&self, region: u16, day: u64, rows: &[Value]) -> AddFile {
        let mut writer = DataFileWriter::new(&self.definition);
        writer.write(&json_arrow::to_batch(&self.definition.schema, rows).unwrap()).unwrap();
        let random = self.next_random.fetch_add(1, Ordering::Relaxed);
        let name = FileName { region: RegionId(region), began_at_millis: day * DAY, random };
        let DataFile { add, bytes } = writer.finish(name).unwrap().unwrap();
        self.folder.join(&add.path).put(bytes).await.unwrap();
        add
    }

    async fn add(&self, region: u16, day: u64, rows: &[Value]) {
        let add = Action::Add(self.upload(region, day, rows).await);
        DeltaTable::open(self.folder.clone())
            .await
            .unwrap()
            .commit("WRITE", vec![add], 0)
            .await
            .unwrap();
    }

    /// The maintenance of region 1 on a day.
    async fn on_day(&self, day: u64) -> TableMaintenance {
        self.clock.0.store(day, Ordering::Relaxed);
        let days = |count: u64| Duration::from_millis(count * DAY);
        TableMaintenance {
            table: DeltaTable::open(self.folder.clone()).await.unwrap(),
            definition: Arc::clone(&self.definition),
            owner: owner(),
            config: HistoryConfig {
                interval: days(0),
                compact_every: days(1),
                erase_within: days(8),
                batch_bytes: 1 << 20,
            },
            clock: self.clock.clone(),
            blocking: BlockingExecutor::Inline,
            random: self.next_random.fetch_add(1, Ordering::Relaxed) << 48,
        }
    }

    /// The key and time of each row in these files, sorted.
    async fn read(&self, names: impl IntoIterator<Item = String>) -> Vec<(i64, i64)> {
        let mut rows = Vec::new();
        for name in names.into_iter().filter(|name| name.starts_with("part-")) {
            let file = read_rows(self.folder.join(&name).get().await.unwrap().unwrap()).unwrap();
            rows.extend(file.iter().map(|row| {
                let time = row.get("_write_time").unwrap_or_else(|| &row["_lookup_id"]);
                (row["id"].as_i64().unwrap(), time.as_i64().unwrap())
            }));
        }
        rows.sort_unstable();
        rows
    }

    async fn table_rows(&self) -> Vec<(i64, i64)> {
        self.read(DeltaTable::open(self.folder.clone()).await.unwrap().snapshot.files.into_keys())
            .await
    }

    async fn stored_rows(&self) -> Vec<(i64, i64)> {
        self.read(self.folder.list().await.unwrap()).await
    }
}

#[tokio::test]
async fn each_column_with_a_range_has_a_null_count() {
    let rows = [change(7, 1, json!({})), change(8, 2, json!({ "event_time": null }))];
    let file = Fixture::new().await.upload(1, 0, &rows).await;
    let stats: Value = serde_json::from_str(&file.stats).unwrap();
    assert_eq!(stats["nullCount"], json!({ "event_time": 1, "_known_time": 0 }));
}

#[tokio::test]
async fn widening_rewrites_each_file_with_the_narrower_type_once() {
    use arrow_schema::{DataType, Field, Schema};
    use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;

    // Version 2 adds the feature, and version 3 widens it.
    let mut fixture = Fixture::new().await;
    for (version, ty) in [(1, None), (2, Some(DataType::Int32)), (3, Some(DataType::Int64))] {
        let table = view_table();
        let mut fields = table.schema.fields().to_vec();
        fields.extend(ty.map(|ty| Arc::new(Field::new("c", ty, true))));
        let schema = Arc::new(Schema::new(fields));
        fixture.definition = Arc::new(TableDefinition { schema, schema_version: version, ..table });
        let row = if version == 1 { json!({}) } else { json!({ "c": version }) };
        fixture.add(1, 0, &[change(version.into(), 1, row)]).await;
    }
    let narrow_versions = 2..3;
    for day in [1, 2] {
        let mut maintenance = fixture.on_day(day).await;
        maintenance.widen(std::slice::from_ref(&narrow_versions)).await.unwrap();
        assert_eq!(maintenance.table.snapshot.removed.len(), 1);
        for file in maintenance.own_files() {
            let bytes = maintenance.download(&file).await.unwrap();
            let reader = ParquetRecordBatchReaderBuilder::try_new(bytes).unwrap();
            let column = reader.schema().field_with_name("c");
            assert!(column.ok().is_none_or(|column| *column.data_type() == DataType::Int64));
        }
    }
    assert_eq!(fixture.table_rows().await, [(1, 1), (2, 1), (3, 1)]);
}

#[tokio::test]
async fn erasure_removes_the_key_from_all_files_of_the_region_but_not_what_was_written_later() {
    let fixture = Fixture::new().await;
    let a = || json!({ "a": 1 });
    fixture.add(1, 0, &[change(7, 1, a()), change(8, 2, a())]).await;
    fixture.add(2, 0, &[change(7, 3, a())]).await;
    // Region 3 was removed, so nobody else would erase its file.
    fixture.add(3, 0, &[change(7, 2, a())]).await;
    fixture
        .add(
            1,
            0,
            &[
                change(7, 4, a()),
                change(7, 5, json!({ "_deleted": true, "_erased": true })),
                change(7, 6, a()),
            ],
        )
        .await;
    let mut lookups = Fixture::new().await.on_day(0).await;
    fixture.on_day(1).await.erase(&mut lookups, 0).await.unwrap();
    assert_eq!(fixture.table_rows().await.len(), 7, "it waits for other erasures");

    fixture.on_day(3).await.erase(&mut lookups, 2 * DAY).await.unwrap();
    let remaining = [(7, 3), (7, 6), (8, 2)];
    assert_eq!(fixture.table_rows().await, remaining);
    fixture.on_day(3).await.vacuum(2 * DAY).await.unwrap();
    assert!(fixture.stored_rows().await.contains(&(7, 1)), "a reader may still need the old files");
    fixture.on_day(5).await.vacuum(4 * DAY).await.unwrap();
    assert_eq!(fixture.stored_rows().await, remaining);
}

#[tokio::test]
async fn recent_erasure_also_reaches_the_lookups_that_a_gateway_had_not_archived_yet() {
    let changes = Fixture::new().await;
    let lookups = Fixture::for_table(lookups_table()).await;
    let erase_on_day = async |day| {
        let mut lookups = lookups.on_day(day).await;
        changes.on_day(day).await.erase(&mut lookups, (day - 1) * DAY).await.unwrap();
    };
    // The erasure of key 7 is due on day 3, and takes the new erasure of key 8 along.
    for (id, day) in [(7, 0), (8, 3)] {
        let fields = json!({ "_deleted": true, "_erased": true });
        changes.add(1, day, &[change(id, (day * DAY).cast_signed(), fields)]).await;
    }
    erase_on_day(3).await;
    lookups.add(1, 2, &[lookup(8, 1, Some(0)), lookup(9, 1, Some(0))]).await;
    erase_on_day(5).await;
    assert_eq!(lookups.table_rows().await, [(9, 1)]);
    assert_eq!(changes.table_rows().await, []);
}

#[tokio::test]
async fn fold_keeps_the_winner_of_each_cell_and_the_last_deletion_in_any_number_of_passes() {
    for batch_bytes in [1 << 20, 300] {
        let fixture = Fixture::new().await;
        let a = || json!({ "a": 1 });
        let both = || json!({ "a": 1, "b": "x" });
        let deletion = || json!({ "_deleted": true });
        let of_region = |region: i32| json!({ "a": 1, "_value_region": region });
        fixture
            .add(
                1,
                0,
                &[
                    change(1, 1, both()),
                    change(1, 2, both()),
                    change(2, 1, both()),
                    change(2, 2, deletion()),
                ],
            )
            .await;
        fixture
            .add(
                1,
                1,
                &[
                    change(1, 3, a()),
                    change(1, 4, json!({ "_nulls": ["a"] })),
                    change(2, 3, deletion()),
                    change(2, 4, a()),
                ],
            )
            .await;
        fixture
            .add(
                1,
                1,
                &[
                    change(3, 1, of_region(1)),
                    change(3, 2, of_region(2)),
                    change(3, 3, of_region(2)),
                ],
            )
            .await;
        fixture
            .add(1, 1, &[change(4, 1, a()), change(4, 9, json!({ "a": 1, "_backfill": true }))])
            .await;
        fixture.add(1, 5, &[change(1, 5, both()), change(1, 6, both())]).await;
        let mut gaps = Vec::new();
        for day in [10, 12, 13] {
            let mut maintenance = fixture.on_day(day).await;
            maintenance.config.batch_bytes = batch_bytes;
            let record_gap = async |millis| {
                gaps.push((day, millis));
                Ok(())
            };
            maintenance
                .fold(
                    Duration::from_millis(10 * DAY),
                    Default::default(),
                    async { Ok(Vec::new()) },
                    record_gap,
                )
                .await
                .unwrap();
        }
        assert_eq!(gaps, [(12, 4)]);
        let remaining =
            [(1, 2), (1, 4), (1, 5), (1, 6), (2, 3), (2, 4), (3, 1), (3, 3), (4, 1), (4, 9)];
        assert_eq!(fixture.table_rows().await, remaining);
    }
}

#[tokio::test]
async fn compaction_merges_the_files_of_each_past_day() {
    let fixture = Fixture::new().await;
    for (time, day) in (0..).zip([0, 0, 0, 1, 1, 2, 2]) {
        fixture.add(1, day, &[change(1, time, json!({ "a": 1 }))]).await;
    }
    let before = fixture.table_rows().await;
    let mut maintenance = fixture.on_day(2).await;
    maintenance.compact().await.unwrap();
    let row_counts =
        maintenance.own_files().into_iter().filter_map(|file| FileTag::Rows.get(&file));
    assert_eq!(row_counts.into_iter().collect::<Vec<_>>(), [3, 2, 1, 1]);
    assert_eq!(fixture.table_rows().await, before);
}

#[tokio::test]
async fn former_leader_commits_no_files_that_were_replaced_or_deleted_meanwhile() {
    let fixture = Fixture::new().await;
    for time in [1, 2] {
        fixture.add(1, 0, &[change(1, time, json!({ "a": 1 }))]).await;
    }
    fixture.upload(1, 0, &[change(9, 9, json!({ "a": 1 }))]).await;
    let mut former = fixture.on_day(1).await;
    let old = former.own_files();
    let (name, new) = former.rewrite(&old, None).await.unwrap();
    fixture.on_day(3).await.vacuum(2 * DAY).await.unwrap();
    assert!(former.commit_replacement(Operation::Optimize, name, &old, new).await.is_err());
    assert_eq!(fixture.stored_rows().await, [(1, 1), (1, 2)]);

    let (name, new) = former.rewrite(&old, None).await.unwrap();
    fixture.on_day(3).await.compact().await.unwrap();
    assert!(former.commit_replacement(Operation::Optimize, name, &old, new).await.is_err());
    assert_eq!(fixture.table_rows().await, [(1, 1), (1, 2)]);
}

#[tokio::test]
async fn generations_are_neither_merged_nor_folded_together_and_abandoned_ones_are_dropped() {
    let fixture = Fixture::new().await;
    for (time, generation) in [(1, None), (2, Some(2)), (3, Some(2)), (4, Some(9))] {
        let mut file = fixture.upload(1, 0, &[change(7, time, json!({ "a": 1 }))]).await;
        generation.inspect(|id| FileTag::Generation.set(&mut file, *id));
        fixture.on_day(0).await.table.commit("WRITE", vec![Action::Add(file)], 0).await.unwrap();
    }
    fixture.on_day(2).await.compact().await.unwrap();
    for _generation in 0..3 {
        let record_gap = async |_| Ok(());
        fixture
            .on_day(9)
            .await
            .fold(
                Duration::from_millis(DAY),
                Default::default(),
                async { Ok(Vec::new()) },
                record_gap,
            )
            .await
            .unwrap();
    }
    assert_eq!(fixture.table_rows().await, [(7, 1), (7, 3), (7, 4)]);

    // The registry has never served generation 2, and does not know 9 yet.
    let mut registry = Registry::default();
    registry.next_ids.view = ViewId(3);
    fixture.on_day(9).await.drop_generations(ViewId(1), &registry).await.unwrap();
    assert_eq!(fixture.table_rows().await, [(7, 1), (7, 4)]);
}

#[tokio::test]
async fn fold_keeps_the_later_backfill_and_drops_the_rows_that_it_replaced() {
    let backfill = |id, known: i64, began: i64, replaces: bool| {
        let fields = json!({
            "a": 1, "event_time": 1, "_backfill": true, "_backfill_time": began, "_replaces": replaces,
            "_known_time": known, "_write_time": 100 - began,
        });
        change(id, 0, fields)
    };
    let fixture = Fixture::new().await;
    let repeated = [backfill(1, 5, 1, false), backfill(1, 5, 2, false)];
    let known_earlier = [backfill(2, 9, 1, false), backfill(2, 5, 2, false)];
    let replaced = [backfill(3, 9, 1, false), backfill(3, 5, 2, true)];
    fixture.add(1, 0, &[repeated, known_earlier, replaced].concat()).await;
    fixture
        .on_day(9)
        .await
        .fold(
            Duration::from_millis(DAY),
            Default::default(),
            async { Ok(Vec::new()) },
            async |_| Ok(()),
        )
        .await
        .unwrap();
    assert_eq!(fixture.table_rows().await, [(1, 98), (2, 99), (3, 98)]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    /// The limit on the size is so low that some groups are merged into several files.
    #[test]
    fn compaction_neither_loses_nor_repeats_a_row(
        files in vec((1..4u16, 0..3u64, 1..80i64), 0..16),
        batch_bytes in 2_000..6_000usize,
    ) {
        tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(async {
            let fixture = Fixture::new().await;
            for (id, (region, day, row_count)) in (0..).zip(files) {
                let row = |time| change(id, time, json!({ "b": format!("{id}{time:050}") }));
                let rows: Vec<_> = (0..row_count).map(row).collect();
                fixture.add(region, day, &rows).await;
            }
            let before = fixture.table_rows().await;
            let mut maintenance = fixture.on_day(2).await;
            maintenance.config.batch_bytes = batch_bytes;
            maintenance.compact().await.unwrap();
            fixture.on_day(4).await.vacuum(3 * DAY).await.unwrap();
            assert_eq!(fixture.table_rows().await, before);
            assert_eq!(fixture.stored_rows().await, before);
        });
    }
}
