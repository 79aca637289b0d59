//! Tests which rows are visible after each step of the writer, and after a restart.

use crate::common::*;
use proto::id::{Position, RowSetId, ShardId};
use std::sync::Arc;
use store::{
    CommitError, EntryAppendError, ReadRequest, RowState, StagingBuffer, Store, StoreConfig,
    TruncateError, disk::FaultDisk,
};

#[test]
fn rows_are_visible_only_after_commit() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    let first = append(&mut writer, SHARD, &[put(1, 10), put(2, 20)]);
    assert_eq!(read(&store, SHARD, 1), MISSING);
    let error = writer.commit(SHARD, first).unwrap_err();
    assert!(matches!(error, CommitError::NotWritten { position: Position(1), .. }), "{error}");
    writer.sync().unwrap();
    assert_eq!(read(&store, SHARD, 1), MISSING);
    writer.commit(SHARD, first).unwrap();
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[1, 2, 3]), [found(10), found(20), MISSING]);
    assert_eq!(read_all(&store, SHARD, OTHER_ROW_SET, &[1]), [MISSING]);
    assert_eq!(read(&store, ShardId(4), 1), MISSING);
    write(&mut writer, SHARD, &[put(1, 11), tombstone(2, 30)]);
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[1, 2]), [found(11), DELETED]);
    assert_eq!((store.applied_position(SHARD), store.row_count(SHARD)), (Position(2), 2));
}

#[test]
fn newest_uncommitted_image_is_available_to_merges_until_it_is_truncated() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write(&mut writer, SHARD, &[put(1, 10)]);
    append(&mut writer, SHARD, &[put(1, 11)]);
    append(&mut writer, SHARD, &[put(1, 12), put(2, 20)]);
    let newest = |writer: &store::StoreWriter, n| {
        let record =
            writer.newest_uncommitted(SHARD, ROW_SET, hash(ROW_SET, n), key(n).as_bytes())?;
        Some(proto::record::RecordView::parse(&record).unwrap().position().0)
    };
    assert_eq!(
        (newest(&writer, 1), newest(&writer, 2), newest(&writer, 3)),
        (Some(3), Some(3), None)
    );
    writer.truncate(SHARD, Position(2)).unwrap();
    assert_eq!((newest(&writer, 1), newest(&writer, 2)), (Some(2), None));
    writer.truncate(SHARD, Position(1)).unwrap();
    assert_eq!(newest(&writer, 1), None);
    let error = writer.truncate(SHARD, Position(0)).unwrap_err();
    assert!(matches!(error, TruncateError::BelowCommit { .. }), "{error}");
    append_in_epoch(&mut writer, SHARD, 2, &[put(1, 50)]);
    writer.sync().unwrap();
    writer.commit(SHARD, Position(2)).unwrap();
    assert_eq!(read(&store, SHARD, 1), found(50));
}

#[test]
fn append_refuses_gaps_and_malformed_entries() {
    let disk = FaultDisk::new(1);
    let (_, mut writer, _) = open(&disk);
    let late = entry(SHARD, 1, Position(2), &[put(1, 1)]);
    let error = writer.append(&[late]).unwrap_err();
    assert!(
        matches!(
            error,
            EntryAppendError::OutOfOrder { last: Position(0), position: Position(2), .. }
        ),
        "{error}"
    );
    let error = writer.append(&[bytes::Bytes::from_static(&[0; 90])]).unwrap_err();
    assert!(matches!(error, EntryAppendError::Malformed(_)), "{error}");
    assert_eq!(writer.log_end(SHARD).position, Position(0));
}

#[test]
fn restart_shows_committed_rows_and_keeps_later_entries_uncommitted() {
    let disk = FaultDisk::new(1);
    let (_, mut writer, recovered_store) = open(&disk);
    assert!(recovered_store.shards.is_empty());
    for n in 1..=300 {
        write(
            &mut writer,
            SHARD,
            &[put(n % 50, n as i64), TestRow { row_set: OTHER_ROW_SET, ..put(n % 50, -1) }],
        );
        write(&mut writer, ShardId(9), &[put(n, 1)]);
    }
    append(&mut writer, SHARD, &[put(1, 9_000)]);
    append(&mut writer, SHARD, &[put(2, 9_001)]);
    writer.sync().unwrap();
    drop(writer);
    disk.crash();

    let limited = StoreConfig { max_recent_requests: 8, ..settings() };
    let (_, _, recovered_store) = Store::open(Arc::new(disk.clone()), limited).unwrap();
    let shard = &recovered_store.shards[&SHARD];
    assert_eq!((shard.requests.len(), shard.requests_omitted_through.is_some()), (4, true));

    let (store, mut writer, recovered_store) = open(&disk);
    assert!(recovered_store.corrupt_ranges.is_empty() && !recovered_store.has_torn_tail);
    let shard = &recovered_store.shards[&SHARD];
    assert_eq!(shard.requests_omitted_through, None);
    assert_eq!(
        (shard.state.commit.position, shard.state.last.position),
        (Position(300), Position(302))
    );
    assert_eq!((shard.tail.len(), shard.requests.len()), (2, 6));
    assert_eq!(
        shard.state.streams.values().map(|watermark| watermark.sequence.0).collect::<Vec<_>>(),
        [300]
    );
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[0, 1, 49]), [found(300), found(251), found(299)]);
    assert_eq!(read_all(&store, SHARD, OTHER_ROW_SET, &[3]), [found(-1)]);
    assert_eq!((store.row_count(SHARD), store.row_count(ShardId(9))), (100, 300));
    writer.commit(SHARD, Position(302)).unwrap();
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[1, 2]), [found(9_000), found(9_001)]);
}

#[test]
fn truncated_entries_do_not_reappear_after_a_restart() {
    let disk = FaultDisk::new(1);
    let (_, mut writer, _) = open(&disk);
    write(&mut writer, SHARD, &[put(1, 10)]);
    append(&mut writer, SHARD, &[put(1, 11)]);
    append(&mut writer, SHARD, &[put(1, 12)]);
    writer.sync().unwrap();
    writer.truncate(SHARD, Position(1)).unwrap();
    append_in_epoch(&mut writer, SHARD, 2, &[put(1, 77)]);
    writer.sync().unwrap();
    drop(writer);
    disk.kill_process();
    let (store, mut writer, recovered_store) = open(&disk);
    assert_eq!(recovered_store.shards[&SHARD].tail.len(), 1);
    assert_eq!(recovered_store.shards[&SHARD].state.last.epoch.0, 2);
    assert_eq!(read(&store, SHARD, 1), found(10));
    writer.commit(SHARD, Position(2)).unwrap();
    assert_eq!(read(&store, SHARD, 1), found(77));
}

#[test]
fn cached_rows_are_read_without_the_disk() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write(&mut writer, SHARD, &[put(1, 10), put(2, 20)]);
    write(&mut writer, SHARD, &[put(1, 11)]);
    disk.set_cached(false);
    let keys = [key(1), key(2), key(3)];
    let requests = [1, 2, 3].map(|n| ReadRequest {
        shard: SHARD,
        row_set_index: 0,
        hash: hash(ROW_SET, n),
        key: keys[n as usize - 1].as_bytes(),
    });
    let mut staging = StagingBuffer::new();
    let cold = store.read_cached(&requests, &[ROW_SET], &mut staging);
    assert!(cold.is_empty());
    let rows = staging.rows().iter().map(|row| (row.state, row.position));
    let expected = [
        (RowState::Found, Position(2)),
        (RowState::Found, Position(1)),
        (RowState::Missing, Position(0)),
    ];
    assert_eq!(rows.collect::<Vec<_>>(), expected);
    let counters = store.counters();
    let tiers = [
        counters.rows_from_memory,
        counters.rows_from_page_cache,
        counters.rows_from_disk,
        counters.rows_absent,
    ];
    assert_eq!(tiers, [2, 0, 0, 1]);
}

#[test]
fn erasure_lists_take_no_space_in_the_row_cache() {
    let list = RowSetId(1 << 31);
    assert!(list.is_erasure_list());
    let (store, mut writer, _) = open(&FaultDisk::new(1));
    write(&mut writer, SHARD, &[TestRow { row_set: list, ..put(1, 10) }, put(2, 20)]);
    for _ in 0..3 {
        assert_ne!(read_all(&store, SHARD, list, &[1]), [MISSING]);
    }
    assert_eq!(store.counters().rows_from_memory, 0);
    read(&store, SHARD, 2);
    assert_eq!(store.counters().rows_from_memory, 1);
}

#[test]
fn rows_that_are_not_in_memory_are_left_for_read_cold() {
    let disk = FaultDisk::new(1);
    let settings = StoreConfig { row_cache_bytes: 0, ..settings() };
    let opened = Store::open(Arc::new(disk.clone()), settings);
    let (store, mut writer, _) = opened.unwrap();
    write(&mut writer, SHARD, &[put(1, 10), put(2, 20)]);
    disk.set_cached(false);
    let one = key(1);
    let two = key(2);
    let request =
        |n, key| ReadRequest { shard: SHARD, row_set_index: 0, hash: hash(ROW_SET, n), key };
    let requests =
        [request(1, one.as_bytes()), request(5, two.as_bytes()), request(2, two.as_bytes())];
    let mut staging = StagingBuffer::new();
    let cold = store.read_cached(&requests, &[ROW_SET], &mut staging);
    assert_eq!(cold.request_indexes().collect::<Vec<_>>(), [0, 2]);
    // The row is overwritten in the meantime. The batch must still show the row at its own applied
    // position.
    write(&mut writer, SHARD, &[put(1, 11)]);
    store.read_cold(&requests, &[ROW_SET], cold, &mut staging);
    let states = staging.rows().iter().map(|row| row.state);
    assert_eq!(states.collect::<Vec<_>>(), [RowState::Found, RowState::Missing, RowState::Found]);
    assert_eq!(staging.rows()[0].position, Position(1));
}

#[test]
fn only_rows_that_a_merge_will_read_are_preloaded() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) =
        Store::open(Arc::new(disk.clone()), StoreConfig { row_cache_bytes: 0, ..settings() })
            .unwrap();
    write(&mut writer, SHARD, &[put(1, 10), tombstone(2, 10)]);
    let count_reads = |row| {
        let record = record(&row, Position(9));
        let mut rows = store::UncachedRows::default();
        let before = disk.read_count();
        rows.add(&store, SHARD, [proto::record::RecordView::parse(&record).unwrap()]);
        assert_eq!(disk.read_count(), before);
        rows.load();
        disk.read_count() - before
    };
    assert_eq!([put(1, 11), put(3, 5)].map(count_reads), [0, 0], "a newer row, and a new one");
    assert_eq!([put(1, 9), tombstone(1, 11), put(2, 11)].map(count_reads), [1, 1, 1]);
}

#[test]
fn scan_shows_one_position_even_if_it_first_reads_after_its_shard_was_dropped() {
    let disk = FaultDisk::new(1);
    let (store, mut writer) = store_with_hint_files(&disk);
    let mut scan = store.scan_row_set(SHARD, ROW_SET).unwrap();
    write(&mut writer, SHARD, &[put(1, 77), tombstone(2, 78), put(100, 79)]);
    writer.drop_shard(SHARD).unwrap();
    store.sweep_step(u64::MAX).unwrap();
    let first_log = disk.files().into_iter().find(|(name, _)| name.ends_with(".log")).unwrap();
    write_until_compacted(&store, &mut writer, &[SHARD]);
    assert!(!disk.files().contains(&first_log));
    let pages = std::iter::from_fn(|| scan.next_records(10_000).unwrap());
    let expected = (0..60)
        .flat_map(|n| record(&TestRow { padding: 2_500, ..put(n, n as i64) }, Position(n + 1)));
    assert!(pages.flatten().eq(expected));
    assert_eq!(scan.applied_position(), Position(60));
}

#[test]
fn scan_can_return_one_row_set_before_the_next_whatever_was_written_first() {
    let (store, mut writer, _) = open(&FaultDisk::new(1));
    let rows = [TestRow { row_set: OTHER_ROW_SET, ..put(1, 1) }, put(2, 2)];
    write(&mut writer, SHARD, &rows);
    let scan = || store.scan_row_sets(SHARD, [ROW_SET, OTHER_ROW_SET].into()).unwrap();
    let [first, second] = rows.each_ref().map(|row| record(row, Position(1)));
    assert_eq!(scan().next_records(10_000).unwrap().unwrap(), [&first[..], &second].concat());
    assert_eq!(
        scan().row_set_by_row_set().next_records(10_000).unwrap().unwrap(),
        [second, first].concat()
    );
}

#[test]
fn keys_with_the_same_hash_are_separate_rows_after_a_read_detected_it() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    // A search of five billion keys found these two.
    let keys @ [one, other] = [10_278_674_484_398_503_421, 9_471_513_827_963_626_253];
    assert_eq!(hash(ROW_SET, one), hash(ROW_SET, other));
    write(&mut writer, SHARD, &[put(one, 10)]);
    assert_eq!(read(&store, SHARD, other), MISSING, "a merge reads before it writes");
    write(&mut writer, SHARD, &[put(other, 20)]);
    write(&mut writer, SHARD, &[put(one, 11)]);
    assert_eq!(read_all(&store, SHARD, ROW_SET, &keys), [found(11), found(20)]);
    flush(&mut writer);
    drop((store, writer));
    disk.kill_process();
    let (store, mut writer, _) = open(&disk);
    write(&mut writer, SHARD, &[put(other, 21)]);
    assert_eq!(read_all(&store, SHARD, ROW_SET, &keys), [found(11), found(21)]);

    let (copy, mut writer, _) = open(&FaultDisk::new(2));
    install_snapshot(&mut writer, &read_snapshot_chunks(&store, 1 << 20));
    write(&mut writer, SHARD, &[put(one, 12)]);
    assert_eq!(
        (read_all(&copy, SHARD, ROW_SET, &keys), copy.row_count(SHARD)),
        (vec![found(12), found(21)], 2)
    );
}
