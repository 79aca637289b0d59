//! Checks erasures and folds by examples, and against a simple point-in-time join.

use super::*;
use crate::{
    delta::json_arrow,
    testing::{change, lookup, lookups_table, view_table},
};
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::{Value, json};
use std::sync::LazyLock;

static TABLE: LazyLock<TableDefinition> = LazyLock::new(view_table);
const AMPLE_BYTES: usize = 1 << 20;

fn write(id: i64, time: i64) -> Value {
    change(id, time, json!({ "a": time }))
}

fn deletion(id: i64, time: i64) -> Value {
    change(id, time, json!({ "_deleted": true }))
}

fn erasure(id: i64, time: i64) -> Value {
    change(id, time, json!({ "_deleted": true, "_erased": true }))
}

fn to_batch(rows: &[Value]) -> RecordBatch {
    json_arrow::to_batch(&TABLE.schema, rows).unwrap()
}

fn filter(rows: &[Value], remaining: &BooleanArray) -> Vec<Value> {
    remaining.values().set_indices().map(|row| rows[row].clone()).collect()
}

fn find_erasures(rows: &[Value]) -> Erasures {
    let mut erasures = Erasures::new(TABLE.key_count);
    erasures.add(&to_batch(rows));
    erasures
}

fn erase(rows: &[Value]) -> Vec<Value> {
    filter(rows, &find_erasures(rows).find_remaining(&to_batch(rows)))
}

/// Returns the remaining rows and the end of the gap. A file has six rows, in two batches.
fn fold(rows: &[Value], max_bytes: usize) -> (Vec<Value>, Option<u64>) {
    let files = || rows.chunks(6).enumerate();
    let row_counts: Vec<_> = files().map(|(_, file)| file.len()).collect();
    let mut fold = Fold::new(&TABLE, &row_counts, max_bytes);
    while fold.begin_pass() {
        for (index, file) in files() {
            fold.begin_file(index);
            file.chunks(3).for_each(|batch| fold.add(&to_batch(batch)));
        }
        fold = fold.end_pass();
    }
    let remaining =
        files().flat_map(|(index, file)| filter(file, &fold.find_remaining(index, 0, file.len())));
    (remaining.collect(), fold.last_replacement_millis())
}

#[test]
fn erasure_removes_itself_and_the_rows_of_its_key_up_to_its_version() {
    let rows = [write(7, 4), write(7, 5), erasure(7, 5), write(7, 6), write(8, 1)];
    assert_eq!(erase(&rows), [write(7, 6), write(8, 1)]);
}

#[test]
fn erasure_outlasts_the_rows_of_its_key_until_all_earlier_batches_are_settled() {
    let rows = [erasure(7, 4), write(8, 5), erasure(8, 5)];
    let remaining = find_erasures(&rows).find_remaining_or_unsettled(&to_batch(&rows), 5);
    assert_eq!(filter(&rows, &remaining), [erasure(8, 5)]);
}

#[test]
fn ordinary_deletion_erases_nothing() {
    let rows = [write(7, 1), deletion(7, 2)];
    assert_eq!(erase(&rows), rows);
}

/// Says which logged lookups remain. Each has a key, and its time and staleness in milliseconds.
fn list_remaining_lookups(erasures: &Erasures, lookups: &[(i64, i64, Option<i64>)]) -> Vec<bool> {
    let rows: Vec<_> =
        lookups.iter().map(|&(id, time, staleness)| lookup(id, time, staleness)).collect();
    let batch = json_arrow::to_batch(&lookups_table().schema, &rows).unwrap();
    erasures.find_remaining_lookups(&batch).values().iter().collect()
}

#[test]
fn later_lookup_of_an_erased_key_is_removed_only_if_it_may_have_read_the_old_data() {
    let erasures = find_erasures(&[erasure(7, 10_000)]);
    let lookups = [
        (7, 12_000, Some(0)),
        (7, 60_000, Some(48_000)),
        (7, 60_000, None),
        (7, 12_001, Some(0)),
        (8, 1, None),
    ];
    assert_eq!(list_remaining_lookups(&erasures, &lookups), [false, false, false, true, true]);
}

#[test]
fn lookups_of_a_blocked_key_are_removed_until_its_lift() {
    let mut key = EntityKey::new();
    key.push_number(7).unwrap();
    let mut erasures = Erasures::new(1);
    let mut add_step = |kind, seconds: i64| {
        let erasure = Erasure { through: to_event_time(seconds * 1_000_000), kind };
        erasures.add_listed(KeyDigest::new(key.as_bytes(), 0), erasure);
        list_remaining_lookups(&erasures, &[(7, 20_000, Some(0)), (7, 40_000, Some(0))])
    };
    assert_eq!(add_step(ErasureKind::Blocking, 10), [false, false]);
    assert_eq!(add_step(ErasureKind::Lifting, 30), [false, true]);
    assert_eq!(add_step(ErasureKind::Dated, 31), [false, true]);
    assert_eq!(add_step(ErasureKind::Blocking, 32), [false, false]);
}

#[test]
fn fold_that_removes_nothing_leaves_no_gap() {
    let rows = vec![write(7, 1), change(7, 2, json!({ "b": "x" })), write(8, 3)];
    assert_eq!(fold(&rows, AMPLE_BYTES), (rows, None));
}

#[test]
fn gap_of_a_fold_lasts_until_the_winner_was_known() {
    let winner = change(7, 2, json!({ "a": 2, "_known_time": 8_001 }));
    assert_eq!(fold(&[write(7, 1), winner.clone()], AMPLE_BYTES), (vec![winner], Some(9)));
}

#[test]
fn gap_of_a_fold_lasts_until_the_event_time_of_a_winner_that_was_dated_ahead() {
    // An example of the time 5 does not see the winner yet, and would need the removed row.
    let winner = change(7, 9, json!({ "a": 2, "_known_time": 2_000 }));
    assert_eq!(fold(&[write(7, 1), winner.clone()], AMPLE_BYTES), (vec![winner], Some(9)));
}

#[test]
fn fold_keeps_the_last_deletion_and_any_erasure_that_is_not_carried_out() {
    let rows = [write(7, 1), erasure(7, 2), deletion(7, 3), deletion(7, 4)];
    assert_eq!(fold(&rows, AMPLE_BYTES).0, [erasure(7, 2), deletion(7, 4)]);
}

#[test]
fn fold_keeps_one_copy_of_a_change_that_a_baseline_has_repeated() {
    assert_eq!(fold(&[write(7, 1), write(7, 1)], AMPLE_BYTES).0, [write(7, 1)]);
}

/// A row of key 7, from the backfill that began at `began`.
fn backfilled(time: i64, began: i64, mut fields: Value) -> Value {
    fields["_backfill"] = json!(true);
    fields["_backfill_time"] = json!(began);
    change(7, time, fields)
}

#[test]
fn fold_keeps_a_superseded_row_that_takes_back_earlier_backfills() {
    // A file of another region may contain a row of the time 1 that sets `b`.
    let replacing = backfilled(1, 20, json!({ "a": 1, "_replaces": true }));
    let rows = vec![replacing, backfilled(2, 30, json!({ "a": 2 }))];
    assert_eq!(fold(&rows, AMPLE_BYTES), (rows, None));
}

#[test]
fn fold_drops_a_replacing_row_that_was_itself_taken_back() {
    let replacing = |began| backfilled(1, began, json!({ "a": 1, "_replaces": true }));
    assert_eq!(fold(&[replacing(20), replacing(30)], AMPLE_BYTES).0, [replacing(30)]);
}

fn version(row: &Value) -> (Option<i64>, Option<i64>) {
    (row["event_time"].as_i64(), row["_write_time"].as_i64())
}

/// Returns the change that decides a feature for an example, as `docs/internals/history.md`
/// defines it.
fn join<'a>(rows: &'a [Value], id: i64, feature: &str, millis: u64) -> Option<&'a Value> {
    let time = Some(millis * 1_000);
    rows.iter()
        .filter(|row| row["id"] == id)
        .filter(|row| row["_known_time"].as_u64() <= time && row["event_time"].as_u64() < time)
        .filter(|row| {
            row["_deleted"] == true || !row[feature].is_null() || row["_nulls"][0] == feature
        })
        .max_by_key(|row| version(row))
}

/// Generates partial updates and deletions of three keys. They have distinct write times, and
/// become known in any order.
fn changes() -> impl Strategy<Value = Vec<Value>> {
    let fields = select(vec![
        json!({ "a": 1 }),
        json!({ "b": "x" }),
        json!({ "a": 1, "b": "x" }),
        json!({ "_nulls": ["a"] }),
        json!({ "_deleted": true }),
    ]);
    // The clock of a writer may be ahead.
    let delay = -4..8i64;
    vec((0..3i64, 10..20i64, delay, fields), 1..16).prop_map(|changes| {
        let mut rows = Vec::new();
        for (write_time, (id, time, delay, mut fields)) in changes.into_iter().enumerate() {
            fields["_write_time"] = json!(write_time);
            fields["_known_time"] = json!((time + delay) * 1_000);
            rows.push(change(id, time, fields));
        }
        rows
    })
}

proptest! {
    /// The rows that are not folded stand for newer files, and for those of other regions.
    #[test]
    fn fold_changes_no_example_after_its_gap(rows in changes(), folded_count in 1..16usize) {
        let (old, others) = rows.split_at(folded_count.min(rows.len()));
        let (mut remaining, gap_end) = fold(old, AMPLE_BYTES);
        remaining.extend_from_slice(others);
        for millis in gap_end.map_or(0, |end| end + 1)..30 {
            for id in 0..3 {
                for feature in ["a", "b"] {
                    let expected = join(&rows, id, feature, millis);
                    prop_assert_eq!(join(&remaining, id, feature, millis), expected);
                }
            }
        }
    }

    #[test]
    fn fold_does_not_depend_on_its_memory(rows in changes(), max_bytes in 400..1_000usize) {
        prop_assert_eq!(fold(&rows, max_bytes), fold(&rows, AMPLE_BYTES));
    }

    #[test]
    fn erasures_remove_all_earlier_rows_of_their_keys_and_no_others(
        mut rows in changes(),
        erasures in vec((0..3i64, 10..20i64).prop_map(|(id, time)| erasure(id, time)), 0..5),
    ) {
        let remaining = erase(&[erasures.clone(), rows.clone()].concat());
        for erasure in &erasures {
            rows.retain(|row| row["id"] != erasure["id"] || version(row) > version(erasure));
        }
        prop_assert_eq!(remaining, rows);
    }
}
