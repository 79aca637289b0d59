//! Corruption that is found when a store is opened: which shards are affected, and that it is
//! reported only once.

use crate::common::*;
use proto::id::{Position, ShardId};
use std::sync::Arc;
use store::{
    LogReadError, LogReader, ShardHealth, Store, StoreWriter,
    disk::{Disk, FaultDisk},
};

const OTHER_SHARD: ShardId = ShardId(9);

fn find_file(disk: &FaultDisk, extension: &str) -> String {
    let files = disk.files();
    files.into_iter().map(|(name, _)| name).find(|name| name.ends_with(extension)).unwrap()
}

fn count_files(disk: &FaultDisk, extension: &str) -> usize {
    let files = disk.files();
    files.iter().filter(|(name, _)| name.ends_with(extension)).count()
}

/// A store whose rows of two shards are in base segments.
fn compacted_store(disk: &FaultDisk) -> (Arc<Store>, StoreWriter) {
    let (store, mut writer, _) = open(disk);
    write_until_compacted(&store, &mut writer, &[SHARD, OTHER_SHARD]);
    (store, writer)
}

fn read_compacted_rows(store: &Store, shard: ShardId) -> Vec<ReadResult> {
    read_all(store, shard, ROW_SET, &[0, 1, 2, 3])
}

const COMPACTED_ROWS: [ReadResult; 4] = [found(0), found(1), found(2), found(3)];

#[test]
fn corrupt_base_segment_header_is_restored_from_the_hint_file() {
    let disk = FaultDisk::new(1);
    drop(compacted_store(&disk));
    disk.kill_process();
    let base = find_file(&disk, ".base");
    disk.flip_bit(&base, 20, 3);
    let (store, _, recovered_store) = open(&disk);
    assert_eq!(recovered_store.corrupt_ranges.len(), 1, "the corruption is reported once");
    assert_eq!(
        (read_compacted_rows(&store, SHARD), read_compacted_rows(&store, OTHER_SHARD)),
        (COMPACTED_ROWS.to_vec(), COMPACTED_ROWS.to_vec())
    );
    drop(store);
    disk.crash();
    let (store, _, recovered_store) = open(&disk);
    assert!(recovered_store.corrupt_ranges.is_empty(), "{:?}", recovered_store.corrupt_ranges);
    assert_eq!(
        (read_compacted_rows(&store, SHARD), read_compacted_rows(&store, OTHER_SHARD)),
        (COMPACTED_ROWS.to_vec(), COMPACTED_ROWS.to_vec())
    );
}

#[test]
fn base_segment_without_header_and_hint_file_is_discarded_once() {
    let disk = FaultDisk::new(1);
    // The base segment contains rows of one shard only.
    let (store, mut writer, _) = open(&disk);
    write(&mut writer, OTHER_SHARD, &[put(1, 10)]);
    drop((store, writer));
    disk.kill_process();
    let healthy = FaultDisk::new(2);
    let (source, _of_source) = store_with_hint_files(&healthy);
    let (_, mut writer, _) = open(&disk);
    install_snapshot(&mut writer, &read_snapshot_chunks(&source, 1 << 20));
    writer.sync().unwrap();
    drop(writer);
    disk.kill_process();
    let base = find_file(&disk, ".base");
    disk.flip_bit(&base, 20, 3);
    disk.delete(&base.replace(".base", ".hint")).unwrap();
    disk.sync_dir("store").unwrap();

    let (store, writer, recovered_store) = open(&disk);
    assert!(recovered_store.shards[&SHARD].needs_snapshot());
    assert!(
        !recovered_store.shards[&OTHER_SHARD].needs_snapshot(),
        "the segment had no rows of this shard"
    );
    assert_eq!(count_files(&disk, ".corrupt"), 1);
    drop((store, writer));
    disk.crash();
    let (_, mut writer, recovered_store) = open(&disk);
    assert!(recovered_store.corrupt_ranges.is_empty(), "{:?}", recovered_store.corrupt_ranges);
    assert_eq!(writer.store().health(SHARD), ShardHealth::Quarantined, "its rows are still lost");
    install_snapshot(&mut writer, &read_snapshot_chunks(&source, 1 << 20));
    writer.sync().unwrap();
    drop(writer);
    disk.crash();
    let (store, _, recovered_store) = open(&disk);
    assert!(
        recovered_store.corrupt_ranges.is_empty()
            && !recovered_store.shards[&SHARD].needs_snapshot()
    );
    assert_eq!(read(&store, SHARD, 59), found(59));
    assert_eq!(count_files(&disk, ".corrupt"), 1, "the discarded file is kept for inspection");
}

#[test]
fn crash_while_a_segment_is_discarded_does_not_hide_the_loss() {
    for step in 0..20 {
        let disk = FaultDisk::new(step);
        drop(compacted_store(&disk));
        disk.kill_process();
        let base = find_file(&disk, ".base");
        disk.flip_bit(&base, 20, 3);
        disk.delete(&base.replace(".base", ".hint")).unwrap();
        disk.sync_dir("store").unwrap();
        disk.fail_change(disk.change_count() + step, store::disk::DiskFault::PowerLoss);
        drop(Store::open(Arc::new(disk.clone()), settings()));
        disk.crash();
        let (store, _, _) = open(&disk);
        for shard in [SHARD, OTHER_SHARD] {
            let results = read_compacted_rows(&store, shard);
            assert!(
                results == COMPACTED_ROWS || results == [DAMAGED; 4],
                "step {step}: {results:?}"
            );
        }
        assert!(
            [SHARD, OTHER_SHARD]
                .iter()
                .any(|shard| store.health(*shard) == ShardHealth::Quarantined),
            "step {step}: the loss of rows is recorded"
        );
    }
}

#[test]
fn only_a_few_discarded_segments_are_kept() {
    let disk = FaultDisk::new(1);
    drop(compacted_store(&disk));
    for _ in 0..7 {
        disk.kill_process();
        let (store, mut writer, _) = open(&disk);
        let healthy = FaultDisk::new(2);
        let (source, _of_source) = store_with_hint_files(&healthy);
        install_snapshot(&mut writer, &read_snapshot_chunks(&source, 1 << 20));
        writer.sync().unwrap();
        drop((store, writer));
        disk.kill_process();
        let base = find_file(&disk, ".base");
        disk.flip_bit(&base, 20, 3);
        let _ = disk.delete(&base.replace(".base", ".hint"));
        disk.sync_dir("store").unwrap();
    }
    disk.kill_process();
    drop(open(&disk));
    assert!((2..=4).contains(&count_files(&disk, ".corrupt")), "{:?}", disk.files());
}

/// Writes entries of two shards in one group of the log.
fn write_shared_group(disk: &FaultDisk) {
    let (_, mut writer, _) = open(disk);
    write(&mut writer, SHARD, &[put(1, 10)]);
    write(&mut writer, OTHER_SHARD, &[put(1, 11)]);
    let both = [(SHARD, put(2, 20)), (OTHER_SHARD, put(2, 21))].map(|(shard, row)| {
        let position = writer.log_end(shard).position.next();
        entry(shard, 1, position, &[row])
    });
    writer.append(&both).unwrap();
    writer.sync().unwrap();
    for shard in [SHARD, OTHER_SHARD] {
        let position = writer.log_end(shard).position;
        writer.commit(shard, position).unwrap();
        write(&mut writer, shard, &[put(3, 30)]);
    }
    flush(&mut writer);
}

#[test]
fn corrupt_record_in_the_log_quarantines_only_its_own_shard() {
    let disk = FaultDisk::new(1);
    write_shared_group(&disk);
    disk.kill_process();
    let log = find_file(&disk, ".log");
    let second = record(&put(2, 20), Position(2));
    disk.flip_bit(&log, offset_of(&disk, &log, &second) + 50, 0);
    let (store, _, recovered_store) = open(&disk);
    assert_eq!(recovered_store.corrupt_ranges.len(), 1);
    assert_eq!(store.health(SHARD), ShardHealth::Quarantined);
    assert!(!recovered_store.shards[&OTHER_SHARD].needs_snapshot());
    let results = read_all(&store, OTHER_SHARD, ROW_SET, &[1, 2, 3, 4]);
    assert_eq!(results, [found(11), found(21), found(30), MISSING]);
}

#[test]
fn log_reader_leaves_out_only_the_corrupt_entries() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    for key in 1..=6 {
        write(&mut writer, SHARD, &[put(key, 10)]);
    }
    flush(&mut writer);
    // After a restart, the entries are no longer in memory.
    drop((store, writer));
    disk.kill_process();
    let (store, _writer, _) = open(&disk);
    let log = find_file(&disk, ".log");
    for key in [2, 4, 6] {
        let record = record(&put(key, 10), Position(key));
        disk.flip_bit(&log, offset_of(&disk, &log, &record) + 50, 0);
    }

    let mut reader = LogReader::open(&store, SHARD, Position(0));
    for corrupt in [2, 4, 6].map(Position) {
        assert_eq!(reader.read(1 << 20).unwrap().len(), 1);
        assert!(matches!(reader.read(1 << 20), Err(LogReadError::Gap(at)) if at == corrupt));
        assert_eq!(reader.skip_gap(), corrupt..=corrupt);
    }
    assert!(reader.read(1 << 20).unwrap().is_empty());
}

#[test]
fn corrupt_entry_header_quarantines_every_shard_without_later_proof() {
    let disk = FaultDisk::new(1);
    write_shared_group(&disk);
    disk.kill_process();
    let log = find_file(&disk, ".log");
    let second = record(&put(2, 20), Position(2));
    disk.flip_bit(&log, offset_of(&disk, &log, &second) - 40, 0);
    let (store, writer, _) = open(&disk);
    for shard in [SHARD, OTHER_SHARD] {
        assert_eq!(store.health(shard), ShardHealth::Quarantined, "{shard}");
    }
    drop((store, writer));
}

#[test]
fn later_shard_state_proves_that_an_idle_shard_lost_nothing() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write(&mut writer, OTHER_SHARD, &[put(1, 11)]);
    flush(&mut writer);
    let lost_position = write(&mut writer, SHARD, &[put(1, 10)]);
    // Write enough to start the next segment, which begins with the states of all shards.
    for n in 2..30 {
        write(&mut writer, SHARD, &[TestRow { padding: 2_500, ..put(n, n as i64) }]);
    }
    flush(&mut writer);
    drop((store, writer));
    disk.kill_process();
    assert!(count_files(&disk, ".log") > 1, "there is a later segment");
    let log = find_file(&disk, ".log");
    let first = record(&put(1, 10), lost_position);
    disk.flip_bit(&log, offset_of(&disk, &log, &first) - 40, 0);
    let (store, _, recovered_store) = open(&disk);
    assert_eq!(recovered_store.corrupt_ranges.len(), 1);
    assert_eq!(store.health(SHARD), ShardHealth::Quarantined);
    assert!(!recovered_store.shards[&OTHER_SHARD].needs_snapshot());
    assert_eq!(read(&store, OTHER_SHARD, 1), found(11));
}

#[test]
fn corrupt_log_segment_header_loses_no_rows() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    for n in 0..40 {
        let shard = if n % 2 == 0 { SHARD } else { OTHER_SHARD };
        write(&mut writer, shard, &[TestRow { padding: 2_500, ..put(n, n as i64) }]);
    }
    flush(&mut writer);
    drop((store, writer));
    disk.kill_process();
    let logs: Vec<String> = disk.files().into_iter().map(|(name, _)| name).collect();
    let last = logs.iter().rfind(|name| name.ends_with(".log")).unwrap();
    disk.flip_bit(last, 20, 3);
    let (store, _, recovered_store) = open(&disk);
    assert!(!recovered_store.corrupt_ranges.is_empty());
    for n in 0..40 {
        let shard = if n % 2 == 0 { SHARD } else { OTHER_SHARD };
        assert_eq!(read(&store, shard, n), found(n as i64), "{n}");
    }
}
