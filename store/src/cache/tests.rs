//! Compares the row cache with a model of the log.

use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// The part of a record that the cache reads: its length is in its second four bytes.
fn record(row: u64, at: u64, units: usize) -> Vec<u8> {
    let mut bytes = vec![(row * 31 + at * 7) as u8; units * 16];
    let length = bytes.len() as u32;
    bytes[4..8].copy_from_slice(&length.to_le_bytes());
    bytes
}

fn id(row: u64, at: u64) -> RecordId {
    let hash = row.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    RecordId { hash: hash ^ hash >> 29, address: at }
}

fn write(cache: &RowCache, id: RecordId, record: &[u8]) {
    cache.on_writes(0..1, |_| (id, record));
}

fn read(cache: &RowCache, id: RecordId) -> Option<Vec<u8>> {
    let reader = cache.reader([id.hash].into_iter());
    reader.read(id).map(<[u8]>::to_vec)
}

#[test]
fn each_row_is_prefetched_once_and_the_distance_ahead() {
    for (row_count, distance) in [(0, 4), (1, 4), (4, 4), (5, 4), (64, 4), (64, 10)] {
        let rows: Vec<usize> = (0..row_count).collect();
        let mut prefetched = Vec::new();
        for index in 0..row_count {
            prefetched.extend_from_slice(to_prefetch(&rows, index, distance));
            assert_eq!(prefetched, rows[..row_count.min(index + distance + 1)]);
        }
    }
}

#[derive(Debug, Clone)]
enum Op {
    Write(u64, usize),
    Read(u64),
    Move(u64),
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let row = || 0..400_u64;
    let op = prop_oneof![
        2 => (row(), 3..40_usize).prop_map(|(row, units)| Op::Write(row, units)),
        1 => row().prop_map(|row| Op::Write(row, 10)),
        4 => row().prop_map(Op::Read),
        1 => row().prop_map(Op::Move),
    ];
    prop::collection::vec(op, 0..3_000)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Each ring has space for about twenty records, so all records are evicted often. A cached
    /// record must be the latest one of its row, and complete.
    #[test]
    fn cached_records_equal_the_records_in_the_log(ops in ops()) {
        let cache = RowCache::new(100 << 10);
        let mut log = BTreeMap::new();
        for (now, op) in (1..).zip(ops) {
            match op {
                Op::Write(row, units) => {
                    let bytes = record(row, now, units);
                    write(&cache, id(row, now), &bytes);
                    log.insert(row, (now, bytes));
                }
                Op::Read(row) => {
                    let Some((at, bytes)) = log.get(&row) else {
                        prop_assert!(read(&cache, id(row, now)).is_none());
                        continue;
                    };
                    match read(&cache, id(row, *at)) {
                        Some(found) => prop_assert_eq!(&found, bytes),
                        None => cache.on_read(id(row, *at), bytes),
                    }
                }
                Op::Move(row) => {
                    if let Some((at, bytes)) = log.get_mut(&row) {
                        cache.on_move(id(row, *at), id(row, now));
                        prop_assert!(read(&cache, id(row, *at)).is_none());
                        if let Some(found) = read(&cache, id(row, now)) {
                            prop_assert_eq!(&found, &*bytes);
                        }
                        *at = now;
                    }
                }
            }
        }
    }
}

fn has_row(cache: &RowCache, row: u64) -> bool {
    read(cache, id(row, 1)).is_some()
}

#[test]
fn frequently_read_row_survives_thousands_of_evictions() {
    let cache = RowCache::new(256 << 10);
    let enter = |row| write(&cache, id(row, 1), &record(row, 1, 10));
    enter(0);
    let mut row = 1;
    while cache.evictions() < 1_000 {
        assert!(has_row(&cache, 0), "after {row} other rows");
        cache.on_read(id(row, 1), &record(row, 1, 10));
        cache.on_read(id(row, 1), &record(row, 1, 10));
        row += 1;
    }
    let cached_rows = (1..row).filter(|row| has_row(&cache, *row)).count();
    // Each record takes 176 bytes of seven eighths of the memory. Buckets fill unevenly.
    assert!((900..1_304).contains(&cached_rows), "{cached_rows} rows");
    assert!((1..200).all(|row| !has_row(&cache, row)));
}

#[test]
fn full_bucket_keeps_the_row_that_was_read() {
    let cache = RowCache::new(256 << 10);
    // These hashes differ only in their tags.
    let id = |row: u64| RecordId { hash: (row + 1) << 48, address: 1 };
    write(&cache, id(0), &record(0, 1, 10));
    assert!(read(&cache, id(0)).is_some());
    (1..20).for_each(|row| write(&cache, id(row), &record(row, 1, 10)));
    let cached = (0..20).filter(|row| read(&cache, id(*row)).is_some());
    assert_eq!(cached.collect::<Vec<_>>(), [0, 13, 14, 15, 16, 17, 18, 19]);
}

#[test]
fn updates_of_the_same_size_evict_no_other_row() {
    let cache = RowCache::new(256 << 10);
    (0..200).for_each(|row| write(&cache, id(row, 1), &record(row, 1, 10)));
    for at in 2..10_000 {
        write(&cache, id(0, at), &record(0, at, 10));
        assert_eq!(read(&cache, id(0, at - 1)), None);
        assert_eq!(read(&cache, id(0, at)), Some(record(0, at, 10)));
    }
    assert_eq!(cache.evictions(), 0);
    assert!((1..200).all(|row| has_row(&cache, row)));
}

#[test]
fn full_cache_accepts_only_cached_rows_and_rows_that_are_read_twice() {
    let cache = RowCache::new(64 << 10);
    for row in 0..2_000 {
        write(&cache, id(row, 1), &record(row, 1, 10));
    }
    let cached_row = (0..2_000).find(|row| has_row(&cache, *row)).unwrap();
    write(&cache, id(cached_row, 2), &record(cached_row, 2, 12));
    let found = read(&cache, id(cached_row, 2));
    assert_eq!(found, Some(record(cached_row, 2, 12)));

    let new_row = 5_000;
    write(&cache, id(new_row, 1), &record(new_row, 1, 10));
    assert!(!has_row(&cache, new_row), "the row was never read");
    cache.on_read(id(new_row, 1), &record(new_row, 1, 10));
    assert!(!has_row(&cache, new_row), "the row was read only once");
    cache.on_read(id(new_row, 1), &record(new_row, 1, 10));
    assert!(has_row(&cache, new_row));
}

#[test]
fn cache_ignores_outdated_records_and_records_that_are_too_large() {
    let cache = RowCache::new(64 << 10);
    write(&cache, id(1, 9), &record(1, 9, 10));
    // A slow reader offers the record that it read before the write.
    cache.on_read(id(1, 8), &record(1, 8, 10));
    assert!(read(&cache, id(1, 9)).is_some());
    write(&cache, id(2, 1), &record(2, 1, 60));
    assert!(!has_row(&cache, 2));
    assert!(read(&cache, id(1, 9)).is_some());
}

#[test]
fn cache_without_memory_stores_nothing() {
    let cache = RowCache::new(0);
    write(&cache, id(1, 1), &record(1, 1, 10));
    assert!(!has_row(&cache, 1));
    assert_eq!(cache.evictions(), 0);
}
