//! Tests of prepared rows and of how they depend on the stored row.

use super::*;
use crate::shard::row_merge::{MergeOptions, MergedRow, merge_row};
use datapath::write::writer::{RowWrite, WriteContent};
use proto::{
    id::{FeatureId, RowSetId, SchemaVersion},
    key::EntityKey,
    record::{seal, set_write_time},
    row::CellValue,
};
use registry::testing::catalog_with;
use std::collections::BTreeMap;

const NOW_MILLIS: u64 = 1_795_000_000_000;
const EVENT_MICROS: u64 = NOW_MILLIS * 1_000;

const DEFINITIONS: &str = "
project: shop
entities:
  - { name: customer, keys: [{ name: id, type: int64 }] }
views:
  - { name: facts, entity: customer, max_late: 1h, features: [{ name: a, type: int64 }, { name: b, type: int64 }] }
  - { name: log, entity: customer, order_by: write_time, features: [{ name: a, type: int64 }] }
  - { name: counts, entity: customer, features: [{ name: n, type: int64, combine: sum }] }
  - { name: recent, entity: customer, ttl: 30d, features: [{ name: a, type: int64 }] }
";

/// Creates a catalog with four views of one entity, in one region.
pub fn catalog() -> Catalog {
    catalog_of(&["eu"])
}

/// The same with several regions.
pub fn catalog_of(regions: &[&str]) -> Catalog {
    catalog_with(regions, DEFINITIONS)
}

/// The stored rows by view, and the tombstone watermark.
#[derive(Default)]
struct TestRows {
    records: BTreeMap<u32, Vec<u8>>,
    tombstone_watermark: Hlc,
}

impl CurrentRows for TestRows {
    fn known_state(&self, row: IndexedRowKey<'_>) -> KnownRowState {
        let Some(bytes) = self.records.get(&row.row_set.0) else {
            return KnownRowState::Absent;
        };
        let record = RecordView::parse(bytes).unwrap();
        if record.is_full() {
            KnownRowState::Full(record.version().event_time)
        } else {
            KnownRowState::Other
        }
    }

    fn read(&self, row: IndexedRowKey<'_>) -> Result<Option<Vec<u8>>, RequestError> {
        Ok(self.records.get(&row.row_set.0).cloned())
    }

    fn tombstone_watermark(&self) -> Hlc {
        self.tombstone_watermark
    }
}

struct UnreadableRows;

impl CurrentRows for UnreadableRows {
    fn known_state(&self, _: IndexedRowKey<'_>) -> KnownRowState {
        KnownRowState::Other
    }

    fn read(&self, _: IndexedRowKey<'_>) -> Result<Option<Vec<u8>>, RequestError> {
        Err(RequestError::new(ErrorReason::Damaged, "corrupt"))
    }

    fn tombstone_watermark(&self) -> Hlc {
        Hlc::ZERO
    }
}

fn view(catalog: &Catalog, name: &str) -> RowSetId {
    let found = catalog.views().find(|view| view.definition.name.as_str() == name);
    found.unwrap().row_set
}

fn new_write(catalog: &Catalog, name: &str, event_micros: u64, change: RowChange) -> WriteRow {
    row(catalog, name, 7, event_micros, change)
}

/// Creates a write to the row of the customer with this id.
pub fn row(
    catalog: &Catalog,
    name: &str,
    customer_id: i64,
    event_micros: u64,
    change: RowChange,
) -> WriteRow {
    let mut key = EntityKey::new();
    key.push_number(customer_id).unwrap();
    WriteRow {
        write: 0,
        row: 0,
        row_set: view(catalog, name),
        schema: SchemaVersion(1),
        hash: key.hash(),
        key,
        event_time: Some(EventTime::saturating(event_micros)),
        content: change.into(),
    }
}

/// Sets features by their ids.
pub fn set(cells: &[(u16, i64)]) -> RowChange {
    let cell = |(feature, value): &(u16, i64)| {
        (FeatureId(*feature), CellValue::Value(value.to_le_bytes().to_vec().into()))
    };
    RowChange::Set(cells.iter().map(cell).collect())
}

fn prepare_one(catalog: &Catalog, row: WriteRow, rows: &impl CurrentRows) -> PreparedPart {
    let context = ValidationContext {
        incarnation: None,
        events: None,
        catalog,
        region: RegionId(1),
        value_region: RegionId(1),
        min_write_time: Hlc::from_millis(NOW_MILLIS),
        default_event_time: Hlc::from_millis(NOW_MILLIS + 7).event_time(),
        injected_bug: BugInjection::NONE,
    };
    prepare(&[row], &context, rows)
}

/// Prepares a row, sets its write time, and stores it as a commit would. Returns the kinds of its
/// records.
fn write(catalog: &Catalog, rows: &mut TestRows, position: u64, row: WriteRow) -> Vec<RecordKind> {
    let prepared = prepare_one(catalog, row, rows);
    let mut kinds = Vec::new();
    for row in prepared.rows {
        for mut record in row.records {
            let hlc = Hlc(Hlc::from_millis(NOW_MILLIS).0 + position);
            let event_time = match row.order {
                WriteOrder::EventTime => None,
                WriteOrder::WriteTime => Some(hlc.event_time()),
                WriteOrder::AfterWriteTime(span) => Some(hlc.event_time().plus(span)),
                WriteOrder::WriteTimeFrom(earliest) => Some(hlc.event_time().max(earliest)),
            };
            set_write_time(&mut record, hlc, event_time);
            seal(&mut record.bytes, proto::id::Position(position));
            let record_view = RecordView::parse(&record.bytes).unwrap();
            kinds.push(record_view.kind());
            if record_view.kind().is_indexed() {
                rows.records.insert(record_view.row_set().0, record.bytes);
            }
        }
    }
    kinds
}

/// Adds the key of [`new_write`] to the erasure list, as a gateway does after it has erased the key's rows.
fn list_erasure(catalog: &Catalog, rows: &mut TestRows, position: u64) {
    let erasure = new_write(catalog, "facts", EVENT_MICROS, RowChange::Erase);
    let list = catalog.views().find(|view| view.is_erasure_list()).unwrap();
    let key = list.entity.digest(erasure.key.as_bytes(), catalog.sharding().unwrap()).to_key();
    let entry = WriteRow { row_set: list.row_set, hash: key.hash(), key, ..erasure };
    write(catalog, rows, position, entry);
}

fn cells(catalog: &Catalog, rows: &TestRows, name: &str) -> Vec<Option<i64>> {
    let id = view(catalog, name);
    let record = RecordView::parse(&rows.records[&id.0]).unwrap();
    let row = record.to_row(catalog.view(id).unwrap().newest_schema()).unwrap();
    let value = |cell: &Option<Cell>| match cell {
        Some(Cell::Latest { content: CellValue::Value(bytes), .. }) => {
            Some(i64::from_le_bytes(bytes.as_ref().try_into().unwrap()))
        }
        _ => None,
    };
    row.cells.iter().map(value).collect()
}

#[test]
fn row_with_every_feature_replaces_an_older_full_row_without_a_read() {
    let catalog = catalog();
    let mut rows = TestRows::default();
    write(
        &catalog,
        &mut rows,
        1,
        new_write(&catalog, "facts", EVENT_MICROS, set(&[(0, 1), (1, 2)])),
    );
    let kinds = write(
        &catalog,
        &mut rows,
        2,
        new_write(&catalog, "facts", EVENT_MICROS + 1, set(&[(0, 3), (1, 4)])),
    );
    assert_eq!(kinds, [RecordKind::ImageAndDelta]);
    assert_eq!(cells(&catalog, &rows, "facts"), [Some(3), Some(4)]);
}

#[test]
fn unreadable_row_is_not_treated_as_absent() {
    let catalog = catalog();
    let row = new_write(&catalog, "facts", EVENT_MICROS, set(&[(0, 1), (1, 2)]));
    let rejections = prepare_one(&catalog, row, &UnreadableRows).outcome.rejected;
    assert_eq!(rejections[0].error.reason, ErrorReason::Damaged);
}

#[test]
fn older_row_is_replicated_and_changes_nothing() {
    let catalog = catalog();
    let mut rows = TestRows::default();
    write(
        &catalog,
        &mut rows,
        1,
        new_write(&catalog, "facts", EVENT_MICROS, set(&[(0, 1), (1, 2)])),
    );
    let late = new_write(&catalog, "facts", EVENT_MICROS - 5, set(&[(0, 9), (1, 9)]));
    let outcome = prepare_one(&catalog, late.clone(), &rows).outcome;
    assert_eq!(
        (outcome.superseded, outcome.superseded_by),
        (1, Some(EventTime::saturating(EVENT_MICROS)))
    );
    assert_eq!(write(&catalog, &mut rows, 2, late), [RecordKind::Delta]);
    assert_eq!(cells(&catalog, &rows, "facts"), [Some(1), Some(2)]);
}

#[test]
fn partial_row_is_replicated_as_sent_and_stored_merged() {
    let catalog = catalog();
    let mut rows = TestRows::default();
    write(
        &catalog,
        &mut rows,
        1,
        new_write(&catalog, "facts", EVENT_MICROS, set(&[(0, 1), (1, 2)])),
    );
    let kinds = write(
        &catalog,
        &mut rows,
        2,
        new_write(&catalog, "facts", EVENT_MICROS + 9, set(&[(1, 5)])),
    );
    assert_eq!(kinds, [RecordKind::Delta, RecordKind::Image]);
    assert_eq!(cells(&catalog, &rows, "facts"), [Some(1), Some(5)]);
}

/// The cells of a row that was copied from another region have different event times. That one cell
/// is newer does not mean that the others are.
#[test]
fn copied_row_removes_no_newer_cell() {
    let catalog = catalog_of(&["eu", "us"]);
    let mut rows = TestRows::default();
    let full = new_write(&catalog, "facts", EVENT_MICROS + 7, set(&[(0, 1), (1, 2)]));
    let key = full.key.clone();
    let hash = full.hash;
    write(&catalog, &mut rows, 1, full);
    let catalog_view = catalog.view(view(&catalog, "facts")).unwrap();
    let mut copied = Row::default();
    for (feature, event_micros) in [(0, EVENT_MICROS + 5), (1, EVENT_MICROS + 9)] {
        let version = CellVersion {
            event_time: EventTime::saturating(event_micros),
            write_time: Hlc::from_millis(NOW_MILLIS + 1),
            origin: RegionId(2),
        };
        let content = CellValue::Value(8_i64.to_le_bytes().to_vec().into());
        copied.set(FeatureId(feature), Cell::Latest { version, content });
    }
    let record =
        encode_row(&copied, RecordKind::Image, key.as_bytes(), catalog_view.newest_schema())
            .unwrap();
    let record_view = RecordView::parse(&record.bytes).unwrap();
    let merged = merge_row(
        &record_view,
        catalog_view,
        hash.with_row_set(catalog_view.row_set),
        &rows,
        MergeOptions::default(),
    );
    let Some(MergedRow::Row(row)) = merged.unwrap().row else {
        panic!("nothing changed");
    };
    rows.records.insert(catalog_view.row_set.0, row.bytes);
    assert_eq!(cells(&catalog, &rows, "facts"), [Some(1), Some(8)]);
}

#[test]
fn deletion_hides_older_updates_and_allows_newer_ones() {
    let catalog = catalog();
    let mut rows = TestRows::default();
    write(
        &catalog,
        &mut rows,
        1,
        new_write(&catalog, "facts", EVENT_MICROS, set(&[(0, 1), (1, 2)])),
    );
    let kinds = write(
        &catalog,
        &mut rows,
        2,
        new_write(&catalog, "facts", EVENT_MICROS + 10, RowChange::Delete),
    );
    assert_eq!(kinds, [RecordKind::Tombstone]);
    let late = write(
        &catalog,
        &mut rows,
        3,
        new_write(&catalog, "facts", EVENT_MICROS + 9, set(&[(0, 7)])),
    );
    assert_eq!(late, [RecordKind::Delta]);
    let newer = write(
        &catalog,
        &mut rows,
        4,
        new_write(&catalog, "facts", EVENT_MICROS + 11, set(&[(0, 8)])),
    );
    assert_eq!(
        newer,
        [RecordKind::Delta, RecordKind::Image],
        "the row stores the deletion beside the cell"
    );
    assert_eq!(cells(&catalog, &rows, "facts"), [Some(8)]);
}

#[test]
fn deletion_that_leaves_newer_values_is_superseded() {
    let catalog = catalog();
    let mut rows = TestRows::default();
    let feature_a = new_write(&catalog, "facts", EVENT_MICROS, set(&[(0, 1)]));
    write(&catalog, &mut rows, 1, feature_a);
    let feature_b = new_write(&catalog, "facts", EVENT_MICROS + 9, set(&[(1, 2)]));
    write(&catalog, &mut rows, 2, feature_b);
    for (time, superseded_by) in [
        (EVENT_MICROS - 1, Some(EVENT_MICROS + 9)),
        (EVENT_MICROS + 5, Some(EVENT_MICROS + 9)),
        (EVENT_MICROS + 10, None),
    ] {
        let deletion = new_write(&catalog, "facts", time, RowChange::Delete);
        let outcome = prepare_one(&catalog, deletion, &rows).outcome;
        assert_eq!(
            (outcome.accepted, outcome.superseded, outcome.superseded_by),
            (1, u32::from(superseded_by.is_some()), superseded_by.map(EventTime::saturating))
        );
    }
}

#[test]
fn rows_older_than_the_ttl_are_counted_as_expired() {
    const TTL_MICROS: u64 = 30 * 86_400_000_000;
    let catalog = catalog();
    let mut rows = TestRows::default();
    let expired = |rows: &TestRows, time, change| {
        let row = new_write(&catalog, "recent", time, change);
        let outcome = prepare_one(&catalog, row, rows).outcome;
        (outcome.accepted, outcome.superseded, outcome.expired)
    };
    let limit = EVENT_MICROS - TTL_MICROS;
    assert_eq!(expired(&rows, limit, set(&[(0, 1)])), (1, 0, 0));
    assert_eq!(expired(&rows, limit - 1, set(&[(0, 1)])), (1, 0, 1));
    assert_eq!(expired(&rows, limit - 1, RowChange::Delete), (1, 0, 0));
    let newer = new_write(&catalog, "recent", EVENT_MICROS, set(&[(0, 2)]));
    write(&catalog, &mut rows, 1, newer);
    assert_eq!(expired(&rows, limit, set(&[(0, 1)])), (1, 1, 0));
    assert_eq!(expired(&rows, limit - 1, set(&[(0, 1)])), (1, 0, 1));
}

#[test]
fn erased_row_stays_erased_when_events_are_dated_ahead() {
    let catalog = catalog();
    let mut rows = TestRows::default();
    let ahead = EVENT_MICROS + 299_000_000;
    let write = |rows: &mut TestRows, position, event_micros, change| {
        write(&catalog, rows, position, new_write(&catalog, "facts", event_micros, change))
    };
    write(&mut rows, 1, ahead, set(&[(0, 1), (1, 2)]));
    write(&mut rows, 2, EVENT_MICROS, RowChange::Delete);
    assert_eq!(cells(&catalog, &rows, "facts"), [Some(1), Some(2)]);
    let erased = write(&mut rows, 3, EVENT_MICROS, RowChange::Erase);
    assert_eq!(erased, [RecordKind::Tombstone]);
    list_erasure(&catalog, &mut rows, 3);
    // The event time is as far ahead as any region accepts now.
    let late = write(&mut rows, 4, ahead + 1_000_000, set(&[(0, 7)]));
    assert_eq!(late, [], "its values must not even reach the log");
    let view = view(&catalog, "facts");
    let row = RecordView::parse(&rows.records[&view.0]).unwrap();
    assert!(row.kind().is_tombstone());
    assert!(row.version().event_time > EventTime::saturating(ahead + 1_000_000));
}

#[test]
fn erasure_blocks_later_rows_only_in_the_format_that_can_store_a_block() {
    use proto::format::ClusterFormat;
    for (format, erased) in [(ClusterFormat::EVENT_STREAMS, 0), (ClusterFormat::SAFE_DEFAULTS, 1)] {
        let catalog = registry::testing::catalog_in_format(format, &["eu"], DEFINITIONS);
        let mut rows = TestRows::default();
        list_erasure(&catalog, &mut rows, 1);
        let row = new_write(&catalog, "facts", EVENT_MICROS, set(&[(0, 1)]));
        let outcome = prepare_one(&catalog, row, &rows).outcome;
        assert_eq!((outcome.erased, outcome.superseded), (erased, 1 - erased));
        let repeat = new_write(&catalog, "facts", EVENT_MICROS, RowChange::Erase);
        assert_eq!(write(&catalog, &mut rows, 2, repeat), [RecordKind::Tombstone]);
    }
}

#[test]
fn row_drops_its_deletion_once_the_tombstone_watermark_passed_it() {
    let catalog = catalog();
    let mut rows = TestRows::default();
    let write = |rows: &mut TestRows, position, event_micros, change| {
        write(&catalog, rows, position, new_write(&catalog, "facts", event_micros, change))
    };
    write(&mut rows, 1, EVENT_MICROS, RowChange::Delete);
    write(&mut rows, 2, EVENT_MICROS + 1, set(&[(0, 1)]));
    let is_full = |rows: &TestRows| {
        let bytes = &rows.records[&view(&catalog, "facts").0];
        RecordView::parse(bytes).unwrap().is_full()
    };
    write(&mut rows, 3, EVENT_MICROS + 2, set(&[(0, 1), (1, 2)]));
    assert!(!is_full(&rows), "an event from before the deletion may still arrive");
    rows.tombstone_watermark = Hlc::from_millis(NOW_MILLIS + 3_600_001);
    write(&mut rows, 4, EVENT_MICROS + 3, set(&[(0, 1), (1, 2)]));
    assert!(is_full(&rows));
}

#[test]
fn later_write_wins_under_write_time_order() {
    let catalog = catalog();
    let mut rows = TestRows::default();
    write(&catalog, &mut rows, 1, new_write(&catalog, "log", EVENT_MICROS + 500, set(&[(0, 1)])));
    write(&catalog, &mut rows, 2, new_write(&catalog, "log", EVENT_MICROS - 500, set(&[(0, 2)])));
    assert_eq!(cells(&catalog, &rows, "log"), [Some(2)]);
}

#[test]
fn combined_feature_is_written_as_a_regional_value() {
    let catalog = catalog();
    let mut rows = TestRows::default();
    write(&catalog, &mut rows, 1, new_write(&catalog, "counts", EVENT_MICROS, set(&[(0, 5)])));
    let id = view(&catalog, "counts");
    let record = RecordView::parse(&rows.records[&id.0]).unwrap();
    let row = record.to_row(catalog.view(id).unwrap().newest_schema()).unwrap();
    assert!(
        matches!(row.cell(FeatureId(0)), Some(Cell::Regional(values)) if values[0].region == RegionId(1))
    );
}

#[test]
fn row_without_an_event_time_gets_that_of_the_primary() {
    let catalog = catalog();
    let row = WriteRow { event_time: None, ..new_write(&catalog, "facts", 0, set(&[(0, 1)])) };
    let prepared = prepare_one(&catalog, row, &TestRows::default());
    let record = RecordView::parse(&prepared.rows[0].records[0].bytes).unwrap();
    assert_eq!(record.version().event_time.micros(), (NOW_MILLIS + 7) * 1_000);
}

#[test]
fn rows_with_event_times_out_of_bounds_are_rejected() {
    let catalog = catalog();
    let rejection_reason = |event_micros| {
        let row = new_write(&catalog, "facts", event_micros, set(&[(0, 1)]));
        prepare_one(&catalog, row, &TestRows::default())
            .outcome
            .rejected
            .first()
            .map(|rejection| rejection.error.reason)
    };
    let minute = 60_000_000;
    let hour = 3_600_000_000;
    assert_eq!(rejection_reason(EVENT_MICROS + 5 * minute), None);
    assert_eq!(
        rejection_reason(EVENT_MICROS + 5 * minute + 1_000),
        Some(ErrorReason::EventTimeInFuture)
    );
    assert_eq!(rejection_reason(EVENT_MICROS - hour), None);
    assert_eq!(rejection_reason(EVENT_MICROS - hour - 1_000), Some(ErrorReason::EventTimeTooOld));
}

#[test]
fn deletion_of_a_changelog_that_may_have_been_collected_leaves_newer_values() {
    let catalog = catalog();
    let mut rows = TestRows::default();
    let newer = new_write(&catalog, "facts", EVENT_MICROS, set(&[(0, 1)]));
    write(&catalog, &mut rows, 1, newer);
    let two_hours_ago = EVENT_MICROS - 7_200_000_000;
    let replayed = WriteRow {
        content: WriteContent::Row(RowWrite {
            change: RowChange::Delete,
            position: Some(proto::version::ChangelogPosition { changelog: 1, offset: 5 }),
            is_new_upsert: false,
        }),
        ..new_write(&catalog, "facts", two_hours_ago, RowChange::Delete)
    };
    let rejected = prepare_one(&catalog, replayed, &rows).outcome.rejected;
    assert_eq!(rejected[0].error.reason, ErrorReason::EventTimeTooOld);
}

#[test]
fn new_upsert_that_loses_to_the_stored_row_is_archived_and_reported() {
    let catalog = catalog();
    let mut rows = TestRows::default();
    let stored = new_write(&catalog, "facts", EVENT_MICROS, set(&[(0, 1)]));
    write(&catalog, &mut rows, 1, stored);
    for (event_micros, is_new_upsert, rejected) in [
        (EVENT_MICROS - 1, true, vec![older_upsert_error()]),
        (EVENT_MICROS - 1, false, vec![]),
        (EVENT_MICROS, true, vec![]),
    ] {
        let position = Some(proto::version::ChangelogPosition { changelog: 1, offset: 5 });
        let upsert = WriteRow {
            content: WriteContent::Row(RowWrite {
                change: set(&[(0, 2)]),
                position,
                is_new_upsert,
            }),
            ..new_write(&catalog, "facts", event_micros, RowChange::Delete)
        };
        let prepared = prepare_one(&catalog, upsert, &rows);
        assert!(!prepared.rows[0].records.is_empty());
        let errors = prepared.outcome.rejected.into_iter().map(|rejection| rejection.error);
        assert_eq!(Vec::from_iter(errors), rejected);
    }
}
