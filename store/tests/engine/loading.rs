//! A store loads its indexes after it was opened, shard by shard, while it takes writes.

use crate::common::*;
use proto::id::{Position, ShardId, StoreId};
use std::sync::Arc;
use store::{
    LoadProgress, ScanError, ShardHealth, Store, StoreWriter,
    disk::{Disk, DiskFault, FaultDisk},
    inspect::{FileElementKind, inspect},
};

const OTHER_SHARD: ShardId = ShardId(9);

/// A stopped store whose two shards have rows 0 to 3 in base segments, and row 99 in the log.
fn stopped_store() -> FaultDisk {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write_until_compacted(&store, &mut writer, &[SHARD, OTHER_SHARD]);
    drop((store, writer));
    disk.kill_process();
    disk
}

fn open_unloaded(disk: &FaultDisk) -> (Arc<Store>, StoreWriter) {
    let (store, writer, _) =
        Store::open_unloaded(Arc::new(disk.clone()), settings(), StoreId(1)).unwrap();
    (store, writer)
}

/// Flips a bit of the rows of [`SHARD`] in all hint files.
fn corrupt_hinted_rows(disk: &FaultDisk) {
    for (path, _) in disk.files().iter().filter(|(name, _)| name.ends_with(".hint")) {
        let mut offsets = Vec::new();
        inspect(path, &disk.open(path).unwrap(), None, &mut |element| {
            if matches!(element.element_kind, FileElementKind::HintShard(hint) if hint.shard == SHARD && hint.row_count > 0) {
                offsets.push(element.offset);
            }
        })
        .unwrap();
        offsets.into_iter().for_each(|offset| disk.flip_bit(path, offset + 5, 2));
    }
}

#[test]
fn shard_is_unavailable_until_it_is_loaded_and_a_wanted_one_is_next() {
    let (store, _writer) = open_unloaded(&stopped_store());
    assert_eq!(store.load_progress(), LoadProgress { loaded_shards: 0, total_shards: 2 });
    assert_eq!(
        read_all(&store, SHARD, ROW_SET, &[1, 777]),
        [DAMAGED; 2],
        "no row counts as absent"
    );
    assert!(matches!(store.snapshot(SHARD), Err(ScanError::Incomplete(_))));
    store.load_next(OTHER_SHARD);
    assert_eq!(store.load_step().unwrap(), Some(OTHER_SHARD));
    assert_eq!((read(&store, OTHER_SHARD, 1), read(&store, SHARD, 1)), (found(1), DAMAGED));

    // The segments of the unloaded shard have no live rows yet, and must stay nevertheless.
    let used_bytes = store.used_bytes();
    for _ in 0..10 {
        store.sweep_step(1_000).unwrap();
        store.compact_step(1 << 20).unwrap();
    }
    assert_eq!(store.used_bytes(), used_bytes);
    assert_eq!((store.load_step().unwrap(), store.load_step().unwrap()), (Some(SHARD), None));
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[1, 99, 777]), [found(1), found(79), MISSING]);
    assert!(store.load_progress().is_complete());
}

#[test]
fn commits_and_a_reset_before_the_load_take_effect() {
    let (store, mut writer) = open_unloaded(&stopped_store());
    write(&mut writer, SHARD, &[put(1, 50), tombstone(2, 51), put(7, 52)]);
    append(&mut writer, SHARD, &[put(3, 53)]);
    writer.drop_shard(OTHER_SHARD).unwrap();
    write(&mut writer, OTHER_SHARD, &[put(8, 54)]);
    while store.load_step().unwrap().is_some() {}
    assert_eq!(
        read_all(&store, SHARD, ROW_SET, &[0, 1, 2, 3, 7]),
        [found(0), found(50), DELETED, found(3), found(52)]
    );
    assert_eq!(read_all(&store, OTHER_SHARD, ROW_SET, &[1, 8]), [MISSING, found(54)]);
    assert_eq!((store.row_count(SHARD), store.row_count(OTHER_SHARD)), (6, 1));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test is about two threads")]
fn no_commit_is_lost_while_another_thread_loads_the_shard() {
    let disk = FaultDisk::new(1);
    let (_, mut writer, _) = open(&disk);
    for first in (0..5_000).step_by(250) {
        write(&mut writer, SHARD, &(first..first + 250).map(|key| put(key, 1)).collect::<Vec<_>>());
    }
    flush(&mut writer);
    drop(writer);
    let mut values = vec![1; 5_000];
    for round in 2..8 {
        disk.kill_process();
        let (store, mut writer) = open_unloaded(&disk);
        std::thread::scope(|scope| {
            let loader = scope.spawn(|| store.load_step().unwrap());
            for key in (0..400).take_while(|_| !loader.is_finished()) {
                write(&mut writer, SHARD, &[put(key, round)]);
                values[key as usize] = round;
            }
        });
        flush(&mut writer);
        let expected: Vec<_> = values.iter().copied().map(found).collect();
        assert_eq!(read_all(&store, SHARD, ROW_SET, &(0..5_000).collect::<Vec<_>>()), expected);
        let usage = store.row_set_contents(SHARD, ROW_SET).usage;
        assert_eq!((usage.rows, usage.bytes), (5_000, store.used_and_live_bytes().1));
    }
}

#[test]
fn rows_are_read_from_the_segment_if_its_hint_cannot_be_read() {
    let disk = stopped_store();
    let (store, _writer) = open_unloaded(&disk);
    disk.fail_read(disk.read_count(), DiskFault::IoError);
    assert_eq!(store.load_step().unwrap(), Some(SHARD));
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[0, 3, 99]), [found(0), found(3), found(79)]);
}

#[test]
fn hint_that_is_durable_before_a_reset_still_has_the_rows_of_the_shard() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    for key in 0..60 {
        write(&mut writer, SHARD, &[TestRow { padding: 2_500, ..put(key, 1) }]);
    }
    flush(&mut writer);
    writer.drop_shard(SHARD).unwrap();
    assert!(store.hint_step().unwrap());
    disk.crash();
    let (store, ..) = open(&disk);
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[0, 59]), [found(1), found(1)]);
}

#[test]
fn shard_that_the_disk_cannot_read_is_tried_again_after_the_others() {
    let disk = stopped_store();
    let (store, _writer) = open_unloaded(&disk);
    (0..2).for_each(|read| disk.fail_read(disk.read_count() + read, DiskFault::IoError));
    assert!(store.load_step().is_err());
    store.load_next(SHARD);
    assert_eq!(
        (store.load_step().unwrap(), store.load_step().unwrap()),
        (Some(OTHER_SHARD), Some(SHARD))
    );
    assert_eq!(read(&store, SHARD, 1), found(1));
}

#[test]
fn rows_that_are_corrupt_in_hint_files_are_read_from_the_segments() {
    let disk = stopped_store();
    corrupt_hinted_rows(&disk);
    for _ in 0..2 {
        let (store, _, recovered) = open(&disk);
        assert!(!recovered.shards[&SHARD].needs_snapshot());
        assert_eq!(read_all(&store, SHARD, ROW_SET, &[0, 3, 99]), [found(0), found(3), found(79)]);
        disk.kill_process();
    }
}

#[test]
fn shard_whose_rows_are_corrupt_in_a_segment_and_its_hint_file_is_quarantined() {
    let disk = stopped_store();
    corrupt_hinted_rows(&disk);
    let (base, _) = disk.files().into_iter().find(|(name, _)| name.ends_with(".base")).unwrap();
    let row = record(&TestRow { padding: 2_500, ..put(1, 1) }, Position(2));
    disk.flip_bit(&base, offset_of(&disk, &base, &row) + 100, 0);
    let (store, mut writer, recovered) = open(&disk);
    assert!(recovered.shards[&SHARD].needs_snapshot());
    assert_eq!(
        (store.health(SHARD), store.unrepairable_shards()),
        (ShardHealth::Quarantined, [SHARD].into())
    );
    assert_eq!((read(&store, SHARD, 3), read(&store, OTHER_SHARD, 3)), (DAMAGED, found(3)));

    // Compaction goes on, and removes the damaged segment once the shard is emptied.
    write_until_compacted(&store, &mut writer, &[OTHER_SHARD]);
    writer.drop_shard(SHARD).unwrap();
    write_until_compacted(&store, &mut writer, &[OTHER_SHARD]);
    assert!(disk.files().iter().all(|(name, _)| *name != base));
}
