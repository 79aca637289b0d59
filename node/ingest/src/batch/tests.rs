//! Tests of the rows that a batch of records writes.

use super::*;
use crate::{decoder::DecodedBatch, delayed_deletions::DelayedDeletions};
use datapath::write::writer::{RowWrite, WriteContent, WriteRow};
use proptest::prelude::*;
use proto::{
    changelog::{date_change, is_order_unknown},
    hlc::Hlc,
    id::{FeatureId, RegionId, ResidencyId, RowSetId, SchemaVersion, ShardId},
    key::EntityKey,
    merge::merge,
    request::{RowRejection, RowSummary},
    row::{Cell, CellValue, Row},
    schema::{Column, RowSchema},
    time::EventTime,
    types::{FeatureType, ScalarType},
    version::CellVersion,
};
use replication::{deduplication::WriteReceipt, write::Copies};

const VIEW: RowSetId = RowSetId(1);
const FEATURES: u16 = 3;

/// What a record does: its event time, and the features that it sets. Without features, it deletes
/// the row.
type Update = (u64, Vec<u16>);

/// The change of a record. Each record sets its own value, so that it can be recognized.
fn change(record: usize, key: u8, (event_time, features): &Update) -> RecordChange {
    let key = EntityKey::from_canonical(&[key]);
    let value = CellValue::Value(vec![u8::try_from(record).unwrap()].into());
    let cells = features.iter().map(|feature| (FeatureId(*feature), value.clone()));
    let change = match features.as_slice() {
        [] => RowChange::Delete,
        _ => RowChange::Set(cells.collect()),
    };
    RecordChange {
        record,
        order: OrderBy::EventTime,
        row: RoutedRow {
            shard: ShardId(0),
            residency: ResidencyId(0),
            entry_bytes: 100,
            row: WriteRow {
                write: 0,
                row: 0,
                row_set: VIEW,
                schema: SchemaVersion(1),
                hash: key.hash(),
                key,
                event_time: Some(EventTime::saturating(*event_time)),
                content: WriteContent::Row(RowWrite {
                    change,
                    position: Some(ChangelogPosition { changelog: 1, offset: record as u64 }),
                    is_new_upsert: false,
                }),
            },
        },
    }
}

fn changes(updates: &[Update]) -> Vec<RecordChange> {
    updates.iter().enumerate().map(|(record, update)| change(record, 1, update)).collect()
}

/// Writes these parts one after the other. Returns the refused records: the given ones, and those
/// that a shard cannot order.
fn apply(
    row: &mut Row,
    write_time: &mut u64,
    parts: &[WritePart],
    refused: &[usize],
    origins: &PendingWrite,
) -> Vec<usize> {
    let mut refused = refused.to_vec();
    let column = Column::new(FeatureType::Scalar(ScalarType::Int64));
    let schema = RowSchema::new(VIEW, SchemaVersion(1), vec![column; usize::from(FEATURES)]);
    for written in parts.iter().flat_map(|part| &part.rows) {
        let record = origins.origins[written.row as usize].record;
        if refused.contains(&record) {
            continue;
        }
        let write = written.content.as_row().unwrap();
        *write_time += 1;
        let version = CellVersion {
            event_time: written.event_time.unwrap(),
            write_time: Hlc(*write_time),
            origin: RegionId(1),
        };
        let mut sent = Row {
            deletion: (!matches!(write.change, RowChange::Set(_))).then_some(version),
            ..Row::default()
        };
        for (feature, content) in write.change.cells().into_iter().flat_map(CellList::to_values) {
            sent.set(feature, Cell::Latest { version, content });
        }
        let position = write.position.unwrap();
        if is_order_unknown(row, &sent, version, position) {
            refused.push(record);
        } else if let Some(sent) = date_change(row, sent, version, position) {
            *row = merge(std::mem::take(row), sent, &schema);
        }
    }
    refused
}

fn values(row: &Row) -> Vec<Option<CellValue>> {
    let value = |feature| match row.cell(FeatureId(feature)) {
        Some(Cell::Latest { content, .. }) => Some(content.clone()),
        _ => None,
    };
    (0..FEATURES).map(value).collect()
}

fn durable(rejected: Vec<RowRejection>) -> WriteOutcome {
    WriteOutcome::Written {
        receipt: WriteReceipt {
            outcome: RowSummary { rejected, ..RowSummary::default() },
            ..Default::default()
        },
        copies: Copies::in_own_region(1),
    }
}

fn too_large(row: u32) -> RowRejection {
    RowRejection {
        write: 0,
        row,
        error: RequestError::new(ErrorReason::TooLarge, "the row is too large"),
    }
}

/// Writes changes as a reader does, while the shard refuses some records.
fn write_changes(changes: &[RecordChange], refused: &[usize]) -> (Row, RefusalMap) {
    let mut row = Row::default();
    let mut write_time = 0;
    let mut refusals = RefusalMap::new();
    let mut next = Some(PendingWrite::new(changes.to_vec()));
    while let Some(mut pending) = next {
        let parts = pending.take_parts();
        let refused = apply(&mut row, &mut write_time, &parts, refused, &pending);
        let is_refused =
            |row: &&WriteRow| refused.contains(&pending.origins[row.row as usize].record);
        let outcome = |part: &WritePart| {
            let rejected = part.rows.iter().filter(is_refused);
            durable(rejected.map(|row| too_large(row.row)).collect())
        };
        let outcomes = parts.iter().map(outcome).collect();
        let after = pending.record_outcomes(&parts, outcomes, &mut refusals);
        assert_eq!(after, AttemptOutcome::Complete);
        next = pending.superseded_rows_to_resend();
    }
    (row, refusals)
}

#[test]
fn only_the_last_of_many_complete_updates_is_written() {
    let updates = [(5, vec![0, 1]), (7, vec![0, 1]), (6, vec![0]), (7, vec![0, 1, 2])];
    let mut pending = PendingWrite::new(changes(&updates));
    let parts = pending.take_parts();
    assert_eq!(parts.len(), 1);
    assert_eq!(parts[0].rows.len(), 1);
    assert_eq!(pending.origins[0].record, 3);
}

#[test]
fn deletion_and_its_row_are_one_change_unless_the_row_is_refused() {
    let updates = changes(&[(5, vec![0, 1]), (9, vec![]), (4, vec![0]), (4, vec![0])]);
    let parts = PendingWrite::new(updates.clone()).take_parts();
    let [row] = &parts.iter().flat_map(|part| &part.rows).collect::<Vec<_>>()[..] else {
        panic!("{parts:?}");
    };
    assert!(matches!(row.content.as_row().unwrap().change, RowChange::Replace(_)));
    assert_eq!(row.content.as_row().unwrap().position.unwrap().offset, 1);
    let last = Some(CellValue::Value(vec![3].into()));
    assert_eq!(values(&write_changes(&updates, &[]).0), [last, None, None]);
    assert!(!write_changes(&updates, &[2, 3]).0.has_cells());
}

#[test]
fn deletion_waits_for_its_row_in_the_next_batch_but_not_for_ever() {
    let mut delayed = DelayedDeletions::default();
    // Reads a batch of one record, and returns the offsets that are written and the checkpoint's limit.
    let mut read = |offset: usize, key, features: Vec<u16>, now_micros| {
        let record = crate::topic::TopicRecord { offset: offset as u64, ..Default::default() };
        let change = RecordChange { record: 0, ..change(offset, key, &(5, features)) };
        let mut batch = DecodedBatch { changes: vec![change], ..Default::default() };
        delayed.exchange(&[record], &mut batch, now_micros);
        let offsets = batch
            .changes
            .iter()
            .map(|change| change.row.row.content.as_row().unwrap().position.unwrap().offset);
        (offsets.collect::<Vec<_>>(), delayed.first_offset())
    };
    assert_eq!(read(0, 1, vec![], 0), (vec![], Some(0)));
    assert_eq!(read(1, 2, vec![0], 10), (vec![1], Some(0)));
    assert_eq!(read(2, 1, vec![0], 20), (vec![0, 2], None));
    assert_eq!(read(3, 1, vec![], 30), (vec![], Some(3)));
    assert_eq!(read(4, 2, vec![0], 2_000_000), (vec![3, 4], None));
    // A second deletion of the key does not end the wait.
    assert_eq!(read(5, 1, vec![], 2_000_010), (vec![], Some(5)));
    assert_eq!(read(6, 1, vec![], 2_000_020), (vec![], Some(5)));
    assert_eq!(read(7, 1, vec![0], 2_000_030), (vec![5, 6, 7], None));
}

#[test]
fn a_refused_row_uncovers_the_last_one_that_can_be_written() {
    let updates = changes(&[(5, vec![0]), (5, vec![0]), (5, vec![0])]);
    let (row, refusals) = write_changes(&updates, &[2]);
    assert_eq!(values(&row)[0], Some(CellValue::Value(vec![1].into())));
    assert_eq!(refusals.into_keys().collect::<Vec<_>>(), [2]);
}

#[test]
fn parts_without_an_outcome_are_repeated_with_their_numbers() {
    let mut pending = PendingWrite::new(changes(&[(5, vec![0]), (6, vec![1]), (7, vec![2])]));
    let parts = pending.take_parts();
    assert_eq!(parts.len(), 3);
    let retry_after = Some(Duration::from_millis(50));
    let error = RequestError::new(ErrorReason::NotReady, "the shard has no primary");
    let outcomes =
        vec![durable(Vec::new()), WriteOutcome::Refused { error: error.clone(), retry_after }];
    let after = pending.record_outcomes(&parts, outcomes, &mut RefusalMap::new());
    assert_eq!(after, AttemptOutcome::Retry { after: Duration::from_millis(50), error });
    assert!(pending.may_be_written());
    assert_eq!(pending.take_parts(), parts[1..]);
}

#[test]
fn a_source_stops_before_the_first_of_a_hundred_refused_records() {
    use RecordResult::{Refused, Skipped, Written};
    let mut run = ConsecutiveRejections::default();
    let mut batch = vec![Refused; 60];
    batch.push(Written);
    batch.extend([Refused; 40]);
    assert_eq!(run.continue_with(&batch, 0), None);
    assert_eq!(run.continue_with(&[Skipped; 200], 0), None);
    assert_eq!(run.continue_with(&[Refused; 59], 0), None);
    assert_eq!(run.continue_with(&[Refused, Written], 0), Some(0));
    let mut next_batch = vec![Refused, Written];
    next_batch.extend([Refused; 100]);
    assert_eq!(ConsecutiveRejections::default().continue_with(&next_batch, 0), Some(2));
    assert_eq!(ConsecutiveRejections::default().continue_with(&next_batch, 3), None);
}

/// Keeps rows after a deletion from being both partial and out of order. A deletion stores one time
/// for all features, so it cannot order such rows.
fn make_orderable(updates: &mut [Update], are_rows_complete: bool) {
    let rows = updates.iter_mut().skip_while(|(_, features)| !features.is_empty());
    let mut newest = 0;
    for (time, features) in rows.filter(|(_, features)| !features.is_empty()) {
        newest = newest.max(*time);
        if are_rows_complete { *features = (0..FEATURES).collect() } else { *time = newest }
    }
}

#[test]
fn hidden_row_that_is_resent_too_late_for_its_order_is_refused() {
    let before = [(2, vec![1]), (1, vec![2]), (1, vec![])];
    let after = [(1, vec![2]), (1, vec![0]), (1, vec![2]), (1, vec![2]), (2, vec![0])];
    let (_, refusals) = write_changes(&changes(&[&before[..], &after].concat()), &[6]);
    assert!(refusals.contains_key(&5));
}

proptest! {
    /// Hidden rows make no difference, whichever records are refused, unless they are refused in turn.
    #[test]
    fn hidden_rows_do_not_change_the_result(
        updates in prop::collection::vec(
            (1_u64..4, prop::collection::btree_set(0..FEATURES, 0..=usize::from(FEATURES))),
            1..12,
        ),
        refused in prop::collection::vec(0_usize..12, 0..4),
        are_rows_complete: bool,
    ) {
        let mut updates: Vec<Update> = updates.into_iter().map(|(time, features)| (time, features.into_iter().collect())).collect();
        make_orderable(&mut updates, are_rows_complete);
        // A shard refuses rows for their cells, and a deletion has none.
        let has_cells = |record: &usize| updates.get(*record).is_some_and(|update| !update.1.is_empty());
        let refused: Vec<usize> = refused.into_iter().filter(has_cells).collect();
        let all = changes(&updates);
        let (row, refusals) = write_changes(&all, &refused);
        let unordered: Vec<_> = refusals.keys().copied().filter(|record| !refused.contains(record)).collect();
        // Only a refusal makes a reader send partial rows out of their order.
        prop_assert!(unordered.is_empty() || !are_rows_complete && !refused.is_empty());
        let mut expected = Row::default();
        let every_row = PendingWrite::for_rows(all);
        apply(&mut expected, &mut 0, &every_row.parts, &refused, &every_row);
        for (value, expected) in values(&row).into_iter().zip(values(&expected)) {
            let is_unordered = matches!(&expected, Some(CellValue::Value(record)) if unordered.contains(&record[0].into()));
            prop_assert!(value == expected || is_unordered, "{value:?} is not {expected:?}");
        }
    }
}
