//! Compares the index with a map, and checks walks while tables are split.

use super::*;
use crate::{index_entry::ViewAndEventTime, usage::StorageUsage};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

fn entry(hash: u64, location: u64) -> IndexEntry {
    IndexEntry {
        hash,
        location: RecordLocation(location),
        view_and_event_time: ViewAndEventTime(location * 3),
    }
}

/// Spreads small numbers over all possible hashes.
fn mix(n: u64) -> u64 {
    let mixed = (n ^ n >> 31).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ mixed >> 29
}

fn walk_all(index: &RowIndex) -> Vec<IndexEntry> {
    let (mut all, mut cursor) = (Vec::new(), Some(IndexCursor::default()));
    while let Some(current) = cursor {
        let (entries, next) = index.walk(current);
        all.extend(entries);
        cursor = next;
    }
    all
}

#[derive(Debug, Clone)]
enum Op {
    Upsert(u64, u64),
    Remove(u64),
    Move(u64, u64),
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let op = prop_oneof![
        4 => (0..300_u64, any::<u32>()).prop_map(|(key, index)| Op::Upsert(key, index.into())),
        1 => (0..300_u64).prop_map(Op::Remove),
        1 => (0..300_u64, any::<u32>()).prop_map(|(key, index)| Op::Move(key, index.into())),
    ];
    prop::collection::vec(op, 0..600)
}

proptest! {
    #[test]
    fn index_behaves_like_a_map(ops in ops()) {
        let (mut index, mut model) = (RowIndex::default(), BTreeMap::new());
        for op in ops {
            match op {
                Op::Upsert(key, location) => {
                    let old = index.upsert(entry(mix(key), location), |_| true);
                    prop_assert_eq!(old.map(|old| old.location.0), model.insert(key, location));
                }
                Op::Remove(key) => {
                    let location = model.remove(&key);
                    prop_assert_eq!(index.remove(mix(key), RecordLocation(location.unwrap_or(0))), location.is_some());
                }
                Op::Move(key, to) => {
                    let from = model.get(&key).copied();
                    prop_assert_eq!(index.move_row(mix(key), RecordLocation(from.unwrap_or(0)), RecordLocation(to)), from.is_some());
                    model.entry(key).and_modify(|location| *location = to);
                }
            }
        }
        prop_assert_eq!(index.len(), model.len());
        for key in 0..300 {
            let found: Vec<u64> = index.find(mix(key)).iter().map(|entry| entry.location.0).collect();
            prop_assert_eq!(found, model.get(&key).copied().into_iter().collect::<Vec<_>>());
        }
        prop_assert_eq!(walk_all(&index).len(), model.len());
        let mut usages: BTreeMap<_, StorageUsage> = BTreeMap::new();
        for entry in walk_all(&index) {
            let bytes = entry.location.length() as u64;
            *usages.entry(entry.view_and_event_time.view()).or_default() += StorageUsage { rows: 1, bytes };
        }
        prop_assert_eq!(index.usage().iter().collect::<BTreeMap<_, _>>(), usages);
    }
}

#[test]
fn every_row_is_found_and_walked_once_after_tables_split() {
    let mut index = RowIndex::default();
    for n in 0..60_000 {
        index.insert(entry(mix(n), n));
    }
    assert!(index.tables.len() >= 9, "{} tables", index.tables.len());
    assert!(index.tables.iter().all(|table| table.entries.len() <= TABLE_ENTRIES));
    assert!((0..60_000).all(|n| index.find(mix(n)).as_slice() == [entry(mix(n), n)]));
    let walked = walk_all(&index);
    assert_eq!(walked.len(), 60_000);
    assert_eq!(walked.iter().map(|entry| entry.hash).collect::<BTreeSet<_>>().len(), 60_000);
    let allocated: usize = index.tables.iter().map(|table| table.entries.allocation_size()).sum();
    assert_eq!(index.entry_bytes, allocated);
    let per_row = index.bytes() / 60_000;
    assert!((25..60).contains(&per_row), "{per_row} bytes a row");
}

#[test]
fn walk_visits_every_existing_row_while_inserts_split_tables() {
    let mut index = RowIndex::default();
    for n in 0..20_000 {
        index.insert(entry(mix(n), n));
    }
    let (mut seen, mut cursor, mut next) = (Vec::new(), Some(IndexCursor::default()), 20_000);
    while let Some(current) = cursor {
        let (entries, next_cursor) = index.walk(current);
        seen.extend(
            entries.iter().map(|entry| entry.location.0).filter(|location| *location < 20_000),
        );
        cursor = next_cursor;
        for _ in 0..20_000 {
            index.insert(entry(mix(next), next));
            next += 1;
        }
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..20_000).collect::<Vec<_>>());
}

#[test]
fn keys_with_equal_hashes_have_separate_rows() {
    let mut index = RowIndex::default();
    index.insert(entry(7, 1));
    index.insert(entry(7, 2));
    assert_eq!(index.find(7).len(), 2);
    assert_eq!(
        index.upsert(entry(7, 3), |other| other.location == RecordLocation(2)),
        Some(entry(7, 2))
    );
    assert!(index.remove(7, RecordLocation(1)));
    assert_eq!(index.find(7).as_slice(), [entry(7, 3)]);
}
