//! Tests which rows are visible after each step of the writer, and after a restart.

use crate::common::*;
use proto::id::{Position, ShardId};
use std::sync::Arc;
use store::{
    CommitError, EntryAppendError, NewEntry, ReadRequest, RowState, StagingBuffer, Store,
    StoreConfig, TruncateError, disk::FaultDisk,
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
    assert_eq!(read_all(&store, SHARD, VIEW, &[1, 2, 3]), [found(10), found(20), MISSING]);
    assert_eq!(read_all(&store, SHARD, OTHER_VIEW, &[1]), [MISSING]);
    assert_eq!(read(&store, ShardId(4), 1), MISSING);
    write(&mut writer, SHARD, &[put(1, 11), tombstone(2, 30)]);
    assert_eq!(read_all(&store, SHARD, VIEW, &[1, 2]), [found(11), DELETED]);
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
        let record = writer.newest_uncommitted(SHARD, VIEW, hash(VIEW, n), key(n).as_bytes())?;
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
fn append_refuses_gaps_and_missing_hashes() {
    let disk = FaultDisk::new(1);
    let (_, mut writer, _) = open(&disk);
    let late = entry(SHARD, 1, Position(2), &[put(1, 1)]);
    let error = writer.append(&[NewEntry { bytes: late.bytes, hashes: &late.hashes }]).unwrap_err();
    assert!(
        matches!(
            error,
            EntryAppendError::OutOfOrder { last: Position(0), position: Position(2), .. }
        ),
        "{error}"
    );
    let first = entry(SHARD, 1, Position(1), &[put(1, 1)]);
    let error = writer.append(&[NewEntry { bytes: first.bytes, hashes: &[] }]).unwrap_err();
    assert!(
        matches!(error, EntryAppendError::HashCountMismatch { rows: 1, hashes: 0, .. }),
        "{error}"
    );
    let error = writer
        .append(&[NewEntry { bytes: bytes::Bytes::from_static(&[0; 90]), hashes: &[] }])
        .unwrap_err();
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
            &[put(n % 50, n as i64), TestRow { view: OTHER_VIEW, ..put(n % 50, -1) }],
        );
        write(&mut writer, ShardId(9), &[put(n, 1)]);
    }
    append(&mut writer, SHARD, &[put(1, 9_000)]);
    append(&mut writer, SHARD, &[put(2, 9_001)]);
    writer.sync().unwrap();
    drop(writer);
    disk.crash();

    let (store, mut writer, recovered_store) = open(&disk);
    assert!(recovered_store.corrupt_ranges.is_empty() && !recovered_store.has_torn_tail);
    let shard = &recovered_store.shards[&SHARD];
    assert_eq!(
        (shard.state.commit.position, shard.state.last.position),
        (Position(300), Position(302))
    );
    assert_eq!((shard.tail.len(), shard.requests.len()), (2, 8));
    assert_eq!(
        shard.state.streams.values().map(|watermark| watermark.sequence.0).collect::<Vec<_>>(),
        [300]
    );
    assert_eq!(read_all(&store, SHARD, VIEW, &[0, 1, 49]), [found(300), found(251), found(299)]);
    assert_eq!(read_all(&store, SHARD, OTHER_VIEW, &[3]), [found(-1)]);
    assert_eq!((store.row_count(SHARD), store.row_count(ShardId(9))), (100, 300));
    writer.commit(SHARD, Position(302)).unwrap();
    assert_eq!(read_all(&store, SHARD, VIEW, &[1, 2]), [found(9_000), found(9_001)]);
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
        view_index: 0,
        hash: hash(VIEW, n),
        key: keys[n as usize - 1].as_bytes(),
    });
    let mut staging = StagingBuffer::new();
    let cold = store.read_cached(&requests, &[VIEW], &mut staging);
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
fn rows_that_are_not_in_memory_are_left_for_read_cold() {
    let disk = FaultDisk::new(1);
    let settings = StoreConfig { row_cache_bytes: 0, ..settings() };
    let opened = Store::open(Arc::new(disk.clone()), settings);
    let (store, mut writer, _) = opened.unwrap();
    write(&mut writer, SHARD, &[put(1, 10), put(2, 20)]);
    disk.set_cached(false);
    let (one, two) = (key(1), key(2));
    let request = |n, key| ReadRequest { shard: SHARD, view_index: 0, hash: hash(VIEW, n), key };
    let requests =
        [request(1, one.as_bytes()), request(5, two.as_bytes()), request(2, two.as_bytes())];
    let mut staging = StagingBuffer::new();
    let cold = store.read_cached(&requests, &[VIEW], &mut staging);
    assert_eq!(cold.request_indexes().collect::<Vec<_>>(), [0, 2]);
    // The row is overwritten in the meantime. The batch must still show the row at its own applied
    // position.
    write(&mut writer, SHARD, &[put(1, 11)]);
    store.read_cold(&requests, &[VIEW], cold, &mut staging);
    let states = staging.rows().iter().map(|row| row.state);
    assert_eq!(states.collect::<Vec<_>>(), [RowState::Found, RowState::Missing, RowState::Found]);
    assert_eq!(staging.rows()[0].position, Position(1));
}

#[test]
fn keys_with_the_same_hash_are_separate_rows_after_a_read_detected_it() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    let shared_hash = hash(VIEW, 1);
    let read_as = |store: &Store, n| {
        let entity_key = key(n);
        let request = ReadRequest {
            shard: SHARD,
            view_index: 0,
            hash: shared_hash,
            key: entity_key.as_bytes(),
        };
        let mut staging = StagingBuffer::new();
        store.read_batch(&[request], &[VIEW], &mut staging);
        (staging.rows()[0].state, staging.record(0).map(|record| record.position().0))
    };
    let put_as = |writer: &mut store::StoreWriter, n, value| {
        let position = writer.log_end(SHARD).position.next();
        let built = entry(SHARD, 1, position, &[put(n, value)]);
        writer.append(&[NewEntry { bytes: built.bytes, hashes: &[shared_hash] }]).unwrap();
        writer.sync().unwrap();
        writer.commit(SHARD, position).unwrap();
    };
    put_as(&mut writer, 1, 10);
    assert_eq!(read_as(&store, 2), (RowState::Missing, None), "a merge reads before it writes");
    put_as(&mut writer, 2, 20);
    put_as(&mut writer, 1, 11);
    assert_eq!((read_as(&store, 1).1, read_as(&store, 2).1), (Some(3), Some(2)));
    drop((store, writer));
    disk.kill_process();
    let (store, mut writer, _) = open(&disk);
    put_as(&mut writer, 2, 21);
    assert_eq!((read_as(&store, 1).1, read_as(&store, 2).1), (Some(3), Some(4)));
}
