//! Compares the index with a set, and checks its memory.

use super::*;
use crate::index_entry::{RecordFlags, SegmentSlot};
use proptest::prelude::*;
use proto::{id::RowSetId, key::KeyHash};
use std::collections::BTreeSet;

fn hash(number: u64) -> u64 {
    KeyHash::from_canonical(&number.to_le_bytes()).with_row_set(RowSetId(1))
}

fn entry(hash: u64, place: u64) -> IndexEntry {
    IndexEntry {
        hash,
        location: RecordLocation::new(SegmentSlot(1), 4 * place, 44, RecordFlags(0)),
    }
}

fn entries_of(index: &RowSetIndex) -> Vec<(u64, u64)> {
    let mut entries: Vec<_> = index.iter().map(|entry| (entry.hash, entry.location.0)).collect();
    entries.sort_unstable();
    entries
}

fn index_of(numbers: std::ops::Range<u64>) -> RowSetIndex {
    let mut index = RowSetIndex::default();
    for number in numbers {
        assert_eq!(index.upsert(entry(hash(number), number), |_| true), None);
    }
    index
}

/// Hashes that are equal, that have the same order, and that lie at the ends of a table.
fn crowded_hashes() -> impl Strategy<Value = u64> {
    prop_oneof![
        (0..300_u64).prop_map(hash),
        (0..3_u64, 0..40_u64).prop_map(|(high, low)| high << 32 | low),
        (0..3_u64, 0..40_u64).prop_map(|(high, low)| !(high << 32 | low)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn index_agrees_with_a_set(steps in prop::collection::vec((0..5, crowded_hashes()), 0..1_500)) {
        let mut index = RowSetIndex::default();
        let mut model = BTreeSet::new();
        for (place, (step, hash)) in (0..).zip(steps) {
            let new = entry(hash, place);
            let stored = |model: &BTreeSet<(u64, u64)>| {
                model.range((hash, 0)..=(hash, u64::MAX)).map(|(_, location)| *location).collect::<Vec<_>>()
            };
            let old = stored(&model).first().map(|location| IndexEntry { hash, location: RecordLocation(*location) });
            match (step, old) {
                (0, Some(old)) => prop_assert!(index.relocate(old, new.location)),
                (1, Some(old)) => {
                    prop_assert_eq!(index.upsert(new, |location| location == old.location), Some(old.location));
                }
                (2, Some(old)) => prop_assert!(index.remove(old) && !index.remove(old)),
                _ => prop_assert_eq!(index.upsert(new, |_| false), None),
            }
            if let (0..=2, Some(old)) = (step, old) {
                model.remove(&(hash, old.location.0));
            }
            if step != 2 || old.is_none() {
                model.insert((hash, new.location.0));
            }
            let mut found: Vec<_> = index.find(hash).map(|location| location.0).collect();
            found.sort_unstable();
            prop_assert_eq!(found, stored(&model));
        }
        prop_assert!(model.iter().all(|(hash, location)| index.find(*hash).any(|found| found.0 == *location)));
        prop_assert_eq!(index.len(), model.len());
        prop_assert_eq!(entries_of(&index), model.into_iter().collect::<Vec<_>>());
    }
}

#[test]
fn row_takes_at_most_18_bytes_at_any_size_and_removed_rows_free_theirs() {
    let mut index = index_of(0..3_000);
    for number in 3_000..70_000 {
        index.upsert(entry(hash(number), number), |_| true);
        assert!(index.bytes() <= ROW_BYTES_MAX * (number + 1), "{} at {number}", index.bytes());
    }
    assert_eq!(index.tables.len(), 18);
    assert!((0..70_000).all(|number| index.find(hash(number)).eq([entry(0, number).location])));
    assert!((35_000..70_000).all(|number| index.remove(entry(hash(number), number))));
    assert!(index.bytes() <= 19 * 35_000);
    assert!((0..35_000).all(|number| index.remove(entry(hash(number), number))));
    assert_eq!((index.bytes(), index.contents()), (0, RowSetContents::default()));
}

#[test]
fn clone_keeps_its_rows_while_the_index_changes() {
    let mut index = index_of(0..5_000);
    let clone = index.clone();
    let before = entries_of(&index);
    for number in 2_500..12_000 {
        index.upsert(entry(hash(number), number + 1), |_| true);
    }
    assert!(index.remove(entry(hash(0), 0)));
    assert_eq!(entries_of(&clone), before);
    assert_eq!(index.len(), 11_999);
}

#[test]
fn index_that_is_built_at_once_equals_one_that_grew() {
    let rows = (0..20_000).chain(0..9_000).map(|number| entry(hash(number), number)).collect();
    let built = RowSetIndex::from_rows(rows, |row| row.hash, |same, entries| entries.push(same[0]));
    let grown = index_of(0..20_000);
    assert_eq!((entries_of(&built), built.contents()), (entries_of(&grown), grown.contents()));
    assert!((0..20_000).all(|number| built.find(hash(number)).count() == 1));
    assert!(built.bytes() <= ROW_BYTES_MAX * 20_000);
}
