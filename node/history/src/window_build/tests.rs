//! Builds a view from a real Parquet file, with little memory and little disk space.

use super::{
    stream::tests::{build_from, delete_history},
    *,
};
use aggregate::AggregateQuery;
use proto::{
    record::{RecordKind, RecordView, encode},
    types::ScalarType,
    value::TypedValue,
};
use serde_json::json;
use std::collections::BTreeMap;
use store::disk::FaultDisk;

pub(super) const NOW: i64 = 1_796_000_000_000_000;
/// Most buckets get several keys.
pub(super) const KEY_COUNT: i64 = 600;

/// For each key: the sum of its amounts, and the number of its events with a note.
pub(super) type Totals = BTreeMap<Vec<u8>, Vec<i64>>;

pub(super) fn key_of(id: i64) -> EntityKey {
    let mut key = EntityKey::new();
    key.push(ScalarType::Int64, &TypedValue::Int64(id)).unwrap();
    key
}

/// Returns a build with these limits, and the totals that it must compute.
async fn open_build(memory_bytes: usize, disk_bytes: u64) -> (EarlierEvents, Totals) {
    let kinds = [
        json!({ "amount": 1, "note": "" }),
        json!({ "amount": 10 }),
        json!({ "event_time": NOW - 7_200_000_000 }),
    ];
    let mut build = build_from(&kinds, memory_bytes).await;
    let free_bytes = build.disk.capacity().unwrap().free_bytes;
    build.reserve_bytes = free_bytes - disk_bytes * FREE_SPACE_DIVISOR;
    let expected = (0..KEY_COUNT).map(|id| (key_of(id).as_bytes().to_vec(), vec![11, 1])).collect();
    (build, expected)
}

/// Takes one step of the build, and adds its rows to `totals`. Returns false after the last step.
async fn advance(build: &mut EarlierEvents, totals: &mut Totals) -> anyhow::Result<bool> {
    let Some(rows) = build.next().await? else { return Ok(false) };
    let selection = &build.selection;
    let query = AggregateQuery::for_all(Arc::clone(&selection.stream.views[0].schema));
    for (key, row) in rows.concat() {
        let record =
            encode(&row, RecordKind::Image, &[], build.views[0].view.newest_schema()).unwrap();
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
    delete_history(&build).await;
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
