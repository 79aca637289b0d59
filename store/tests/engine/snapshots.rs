//! Snapshots of a shard: they are read while writes continue, and installed either completely or
//! not at all.

use crate::common::*;
use proto::id::{Position, ShardId};
use store::{
    LogReadOutcome, ShardHealth, SnapshotInstallError, Store, StoreWriter,
    disk::{DiskFault, FaultDisk},
};

#[test]
fn snapshot_taken_during_writes_and_compaction_creates_an_equal_replica() {
    let disk = FaultDisk::new(1);
    let (source, mut source_writer) = store_with_hint_files(&disk);
    write(&mut source_writer, SHARD, &[tombstone(3, 50)]);
    source.retain_log(store::LogConsumerId(1), SHARD, Position(1));
    let mut reader = source.snapshot(SHARD).unwrap();
    let mut chunks = vec![
        reader.next_chunk(4_000).unwrap().unwrap(),
        reader.next_chunk(4_000).unwrap().unwrap(),
    ];
    for n in 0..60 {
        write(
            &mut source_writer,
            SHARD,
            &[TestRow { padding: 2_500, ..put(n % 20, 1_000 + n as i64) }],
        );
        source_writer.log_commits().unwrap();
        source_writer.sync().unwrap();
        while source.hint_step().unwrap() {}
        source.compact_step(1 << 20).unwrap();
    }
    while let Some(chunk) = reader.next_chunk(4_000).unwrap() {
        chunks.push(chunk);
    }

    let other = FaultDisk::new(2);
    let (target, mut writer, _) = open(&other);
    write(&mut writer, SHARD, &[put(777, 1)]);
    let installed = install_snapshot(&mut writer, &chunks);
    assert_eq!(installed.state.commit.position, Position(61));
    assert_eq!(
        read_all(&target, SHARD, ROW_SET, &[3, 19]),
        [DELETED, found(19)],
        "no later write shows"
    );
    assert_eq!(read(&target, SHARD, 777), MISSING, "the shard's previous rows are void");
    writer.sync().unwrap();
    let next = catch_up(&source, &mut writer, Position(62));
    flush(&mut writer);
    assert_eq!(next, Position(122));
    let keys: Vec<u64> = (0..60).collect();
    assert_eq!(read_all(&target, SHARD, ROW_SET, &keys), read_all(&source, SHARD, ROW_SET, &keys));
    writer.sync().unwrap();
    drop((target, writer));
    other.crash();
    let (target, _, recovered_store) = open(&other);
    assert_eq!(read_all(&target, SHARD, ROW_SET, &keys), read_all(&source, SHARD, ROW_SET, &keys));
    assert_eq!(target.row_count(SHARD), source.row_count(SHARD));
    assert_eq!(recovered_store.shards[&SHARD].snapshot_attachment.as_deref(), Some(ATTACHMENT));
}

#[test]
fn interrupted_installation_leaves_an_empty_shard_that_needs_a_snapshot() {
    let disk = FaultDisk::new(1);
    let (source, _source_writer) = store_with_hint_files(&disk);
    let chunks = read_snapshot_chunks(&source, 20_000);
    for operation in 0..60 {
        let other = FaultDisk::new(operation);
        let (store, mut writer, _) = open(&other);
        write(&mut writer, SHARD, &[put(777, 1)]);
        write(&mut writer, ShardId(4), &[put(1, 1)]);
        flush(&mut writer);
        other.fail_change(other.change_count() + operation, DiskFault::PowerLoss);
        let installed = writer.begin_install(SHARD).ok().and_then(|mut installer| {
            writer.sync().ok()?;
            chunks.iter().try_for_each(|chunk| installer.receive_chunk(chunk)).ok()?;
            installer.seal(ATTACHMENT).ok()?;
            writer.finish_install(installer).ok()?;
            writer.sync().ok()
        });
        drop((store, writer));
        other.crash();
        let (store, _, recovered_store) = open(&other);
        assert_eq!(read(&store, ShardId(4), 1), found(1));
        match recovered_store.shards[&SHARD].state.health {
            ShardHealth::Complete if store.applied_position(SHARD) == Position(60) => {
                assert_eq!(
                    (read(&store, SHARD, 7), read(&store, SHARD, 777), store.row_count(SHARD)),
                    (found(7), MISSING, 60)
                );
            }
            ShardHealth::Complete => {
                assert!(installed.is_none());
                assert_eq!(
                    (read(&store, SHARD, 777), store.row_count(SHARD)),
                    (found(1), 1),
                    "at {operation}: the previous rows are unchanged"
                );
            }
            ShardHealth::Installing => {
                assert_eq!((read(&store, SHARD, 7), store.row_count(SHARD)), (DAMAGED, 0));
            }
            ShardHealth::Quarantined => panic!("a crash is not corruption"),
        }
    }
}

#[test]
fn missing_duplicated_and_reordered_chunks_are_refused() {
    let disk = FaultDisk::new(1);
    let (source, _source_writer) = store_with_hint_files(&disk);
    let chunks = read_snapshot_chunks(&source, 20_000);
    assert!(chunks.len() > 5);
    let other = FaultDisk::new(2);
    let (_, mut writer, _) = open(&other);
    let mut without_one = chunks.clone();
    without_one.remove(2);
    let mut with_duplicate = chunks.clone();
    with_duplicate.insert(2, chunks[2].clone());
    let mut swapped = chunks.clone();
    swapped.swap(2, 3);
    for invalid_chunks in
        [without_one, with_duplicate, swapped, chunks[1..].to_vec(), chunks[..3].to_vec()]
    {
        let mut installer = writer.begin_install(SHARD).unwrap();
        writer.sync().unwrap();
        let result = invalid_chunks
            .iter()
            .try_for_each(|chunk| installer.receive_chunk(chunk))
            .and_then(|()| installer.seal(ATTACHMENT));
        assert!(result.is_err() || writer.finish_install(installer).is_err());
    }
    assert_eq!(install_snapshot(&mut writer, &chunks).state.commit.position, Position(60));
}

#[test]
fn compaction_does_not_affect_an_installation_in_progress() {
    let disk = FaultDisk::new(1);
    let (source, _source_writer) = store_with_hint_files(&disk);
    let other = FaultDisk::new(2);
    let (target, mut writer) = store_with_hint_files(&other);
    let mut installer = writer.begin_install(SHARD).unwrap();
    writer.sync().unwrap();
    for chunk in read_snapshot_chunks(&source, 20_000) {
        installer.receive_chunk(&chunk).unwrap();
        write(&mut writer, ShardId(4), &[put(1, 1)]);
        flush(&mut writer);
        while !target.compact_step(1 << 20).unwrap().is_idle {}
    }
    installer.seal(ATTACHMENT).unwrap();
    while !target.compact_step(1 << 20).unwrap().is_idle {}
    assert_eq!(
        read(&target, SHARD, 7),
        DAMAGED,
        "no row is visible before the installation is finished"
    );
    writer.finish_install(installer).unwrap();
    writer.sync().unwrap();
    let keys: Vec<u64> = (0..60).collect();
    let expected = read_all(&source, SHARD, ROW_SET, &keys);
    assert_eq!(read_all(&target, SHARD, ROW_SET, &keys), expected);
    drop((target, writer));
    other.crash();
    let (target, _, _) = open(&other);
    assert_eq!(read_all(&target, SHARD, ROW_SET, &keys), expected);
}

#[test]
fn rows_are_refused_until_the_emptied_shard_is_durable() {
    let disk = FaultDisk::new(1);
    let (source, _source_writer) = store_with_hint_files(&disk);
    let (_, mut writer, _) = open(&FaultDisk::new(2));
    let mut installer = writer.begin_install(SHARD).unwrap();
    let result = read_snapshot_chunks(&source, 20_000)
        .iter()
        .try_for_each(|chunk| installer.receive_chunk(chunk));
    assert!(matches!(result, Err(SnapshotInstallError::NotDurable)), "{result:?}");
}

#[test]
fn superseded_installation_adds_no_rows() {
    let disk = FaultDisk::new(1);
    let (source, _source_writer) = store_with_hint_files(&disk);
    let chunks = read_snapshot_chunks(&source, 20_000);
    let (target, mut writer, _) = open(&FaultDisk::new(2));
    let mut first = writer.begin_install(SHARD).unwrap();
    writer.sync().unwrap();
    first.receive_chunk(&chunks[0]).unwrap();
    let mut second = writer.begin_install(SHARD).unwrap();
    writer.sync().unwrap();
    let result = chunks[1..].iter().try_for_each(|chunk| first.receive_chunk(chunk));
    assert!(matches!(result, Err(SnapshotInstallError::Superseded)), "{result:?}");
    assert_eq!(target.row_count(SHARD), 0);
    chunks.iter().for_each(|chunk| second.receive_chunk(chunk).unwrap());
    second.seal(ATTACHMENT).unwrap();
    writer.finish_install(second).unwrap();
    assert_eq!(target.row_count(SHARD), 60);
}

#[test]
fn shard_with_a_corrupt_snapshot_attachment_needs_a_new_snapshot() {
    let disk = FaultDisk::new(1);
    let (source, _source_writer) = store_with_hint_files(&disk);
    let other = FaultDisk::new(2);
    let (_, mut writer, _) = open(&other);
    install_snapshot(&mut writer, &read_snapshot_chunks(&source, 20_000));
    writer.sync().unwrap();
    drop(writer);
    other.kill_process();
    let files = other.files();
    let (path, _) = files.iter().find(|(name, _)| name.ends_with(".attachment")).unwrap();
    other.flip_bit(path, 12, 0);
    let (_, mut writer, recovered_store) = open(&other);
    assert!(recovered_store.shards[&SHARD].needs_snapshot());
    assert_eq!(recovered_store.shards[&SHARD].snapshot_attachment, None);
    install_snapshot(&mut writer, &read_snapshot_chunks(&source, 20_000));
    writer.sync().unwrap();
    drop(writer);
    other.kill_process();
    let (_, _, recovered_store) = open(&other);
    assert_eq!(recovered_store.shards[&SHARD].snapshot_attachment.as_deref(), Some(ATTACHMENT));
    let attachments =
        other.files().iter().filter(|(name, _)| name.ends_with(".attachment")).count();
    assert_eq!(attachments, 1, "the earlier attachment was deleted");
}

#[test]
fn dropped_shard_is_still_empty_after_a_restart() {
    let disk = FaultDisk::new(1);
    let (store, mut writer) = store_with_hint_files(&disk);
    writer.drop_shard(SHARD).unwrap();
    assert_eq!((read(&store, SHARD, 5), store.row_count(SHARD)), (MISSING, 0));
    write(&mut writer, SHARD, &[put(9, 1)]);
    flush(&mut writer);
    drop((store, writer));
    disk.crash();
    let (store, mut writer, recovered_store) = open(&disk);
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[5, 9]), [MISSING, found(1)]);
    assert_eq!(
        (recovered_store.shards[&SHARD].state.commit.position, store.row_count(SHARD)),
        (Position(1), 1)
    );
    writer.drop_shard(SHARD).unwrap();
}

/// Appends and commits the entries of the source's log from position `next` on, as a secondary does
/// that catches up.
fn catch_up(source: &Store, writer: &mut StoreWriter, mut next: Position) -> Position {
    while let LogReadOutcome::Entries(entries) = source.read_log(SHARD, next, 20_000).unwrap() {
        for bytes in entries {
            let row_set = proto::entry::EntryView::parse(&bytes).unwrap();
            next = row_set.header().position.next();
            writer.append(&[bytes]).unwrap();
        }
        writer.sync().unwrap();
        writer.commit(SHARD, Position(next.0 - 1)).unwrap();
    }
    next
}
