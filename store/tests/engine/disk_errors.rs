//! Tests that the store never serves wrong data, after corruption, read errors and failed syncs,
//! and that it refuses directories of other versions.

use crate::common::*;
use proto::id::Position;
use std::sync::Arc;
use store::{
    CorruptRow, RepairError, RowPresence, ScanError, ShardHealth, Store, StoreConfig,
    StoreOpenError,
    disk::{DiskFault, FaultDisk, RealDisk},
};

fn first_log(disk: &FaultDisk) -> String {
    disk.files().into_iter().map(|(name, _)| name).find(|name| name.ends_with(".log")).unwrap()
}

#[test]
fn flipped_bit_in_a_segment_never_produces_wrong_rows() {
    let disk = FaultDisk::new(1);
    drop(store_with_hint_files(&disk));
    disk.kill_process();
    let keys: Vec<u64> = (0..60).collect();
    let segment = first_log(&disk);
    let mut damaged = 0;
    for byte in (0..60_000).step_by(131) {
        disk.flip_bit(&segment, byte, (byte % 8) as u32);
        let (store, _, _) = open(&disk);
        for (key, result) in keys.iter().zip(read_all(&store, SHARD, ROW_SET, &keys)) {
            assert!(
                result == found(*key as i64) || result == DAMAGED,
                "byte {byte}, key {key}: {result:?}"
            );
            damaged += u32::from(result == DAMAGED);
        }
        disk.kill_process();
        disk.flip_bit(&segment, byte, (byte % 8) as u32);
    }
    assert!(damaged > 100, "{damaged}");
}

#[test]
fn log_start_is_readable_whichever_entry_is_corrupt() {
    let disk = FaultDisk::new(1);
    drop(store_with_hint_files(&disk));
    disk.kill_process();
    let segment = first_log(&disk);
    let mut later_starts = 0;
    for byte in (0..60_000).step_by(1_301) {
        disk.flip_bit(&segment, byte, 1);
        let (store, _, _) = open(&disk);
        // A reader may begin later than it has to, and then copies the rows instead.
        let start = store.log_start(SHARD);
        assert!(store.read_committed(SHARD, start, 1).is_ok(), "byte {byte}: {start}");
        later_starts += u32::from(start > Position(0));
        disk.kill_process();
        disk.flip_bit(&segment, byte, 1);
    }
    assert!(later_starts > 0);
}

#[test]
fn damaged_row_is_repaired_only_by_the_matching_copy_from_a_replica() {
    let disk = FaultDisk::new(1);
    let (store, mut writer) = store_with_hint_files(&disk);
    let segment = first_log(&disk);
    let good = record(&TestRow { padding: 2_500, ..put(5, 5) }, Position(6));
    let at = offset_of(&disk, &segment, &good);
    disk.flip_bit(&segment, at + 200, 1);
    assert_eq!(read(&store, SHARD, 5), DAMAGED);
    assert_eq!(store.corrupt_rows(), [CorruptRow { shard: SHARD, hash: hash(ROW_SET, 5) }]);
    assert!(matches!(store.check_presence(SHARD, ROW_SET, hash(ROW_SET, 5)), RowPresence::Full(_)));

    let older = record(&TestRow { padding: 2_500, ..put(5, 5) }, Position(4));
    let error = store.repair(SHARD, hash(ROW_SET, 5), &older).unwrap_err();
    assert!(
        matches!(error, RepairError::OtherPosition { expected_position: Position(6), .. }),
        "{error}"
    );
    let mut broken = good.clone();
    broken[100] ^= 1;
    assert!(matches!(
        store.repair(SHARD, hash(ROW_SET, 5), &broken),
        Err(RepairError::Malformed(_))
    ));
    assert!(matches!(store.repair(SHARD, hash(ROW_SET, 6), &good), Err(RepairError::NotDamaged)));

    store.repair(SHARD, hash(ROW_SET, 5), &good).unwrap();
    assert_eq!(read(&store, SHARD, 5), found(5));
    assert_eq!((store.corrupt_rows().len(), store.repair_counts().found), (0, 1));
    drop((store, writer));
    disk.crash();
    let (store, reopened_writer, _) = open(&disk);
    writer = reopened_writer;
    assert_eq!(read(&store, SHARD, 5), found(5), "the copy survives a restart");
    assert_eq!(writer.log_end(SHARD).position, Position(60));
}

#[test]
fn read_error_makes_a_row_unavailable_and_not_absent() {
    let disk = FaultDisk::new(1);
    let (store, _writer) = store_with_hint_files(&disk);
    // The store tries the page cache, the device, and the record without its neighbours.
    (0..3).for_each(|attempt| disk.fail_read(disk.read_count() + attempt, DiskFault::IoError));
    assert_eq!(read(&store, SHARD, 5), DAMAGED);
    assert_eq!(read(&store, SHARD, 5), found(5));
    assert_eq!(store.corrupt_rows().len(), 1);
    let good = record(&TestRow { padding: 2_500, ..put(5, 5) }, Position(6));
    let error = store.repair(SHARD, hash(ROW_SET, 5), &good).unwrap_err();
    assert!(matches!(error, RepairError::NotDamaged), "{error}");
    assert_eq!(store.corrupt_rows(), [], "the read error was temporary");
}

#[test]
fn corruption_in_the_replayed_log_quarantines_a_shard_until_a_snapshot_is_installed() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    for n in 0..10 {
        write(&mut writer, SHARD, &[put(n, n as i64)]);
    }
    drop((store, writer));
    disk.kill_process();
    let segment = first_log(&disk);
    let third = record(&put(2, 2), Position(3));
    disk.flip_bit(&segment, offset_of(&disk, &segment, &third) + 50, 0);
    let (store, mut writer, recovered_store) = open(&disk);
    assert_eq!(recovered_store.corrupt_ranges.len(), 1);
    assert!(recovered_store.shards[&SHARD].needs_snapshot());
    assert_eq!(store.health(SHARD), ShardHealth::Quarantined);
    assert_eq!(
        read_all(&store, SHARD, ROW_SET, &[1, 2, 99]),
        [DAMAGED; 3],
        "rows of a quarantined shard do not count as absent"
    );
    assert!(matches!(store.snapshot(SHARD), Err(ScanError::Incomplete(_))));

    let healthy = FaultDisk::new(2);
    let (source, mut source_writer, _) = open(&healthy);
    for n in 0..10 {
        write(&mut source_writer, SHARD, &[put(n, n as i64)]);
    }
    install_snapshot(&mut writer, &read_snapshot_chunks(&source, 300));
    writer.sync().unwrap();
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[1, 2, 99]), [found(1), found(2), MISSING]);
    drop((store, writer));
    disk.crash();
    let (store, _, recovered_store) = open(&disk);
    assert!(!recovered_store.shards[&SHARD].needs_snapshot());
    assert_eq!(read_all(&store, SHARD, ROW_SET, &[1, 2, 99]), [found(1), found(2), MISSING]);
}

#[test]
fn directory_of_a_newer_version_is_refused_with_a_clear_error() {
    let disk = FaultDisk::new(1);
    drop(open(&disk));
    disk.kill_process();
    let set_format =
        |text: &[u8]| store::disk::replace_file(&disk, "store", "FORMAT", text).unwrap();
    set_format(b"atoll store 8\n");
    let error = Store::open(Arc::new(disk.clone()), settings()).err().unwrap();
    assert_eq!(
        error.to_string(),
        "the store in store has format 8, this program reads up to 7; start the newer version"
    );
    set_format(b"atoll store 6\n");
    let older = Store::open(Arc::new(disk.clone()), settings());
    assert!(matches!(older, Err(StoreOpenError::UnreleasedFormat { .. })));
    set_format(b"ctoll store 7\n");
    assert!(matches!(
        Store::open(Arc::new(disk), settings()),
        Err(StoreOpenError::UnknownFormat { .. })
    ));
}

#[test]
fn store_refuses_writes_after_a_failed_sync() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write(&mut writer, SHARD, &[put(1, 10)]);
    append(&mut writer, SHARD, &[put(1, 11)]);
    disk.fail_change(disk.change_count() + 1, DiskFault::IoError);
    let error = writer.sync().unwrap_err().to_string();
    assert!(error.contains("restart the process"), "{error}");
    assert!(writer.has_failed());
    assert!(
        writer.sync().is_err()
            && writer.raise_expiry_watermark(ROW_SET, proto::time::EventTime::MAX).is_err()
    );
    assert_eq!(read(&store, SHARD, 1), found(10), "reads still succeed");
}

#[test]
fn store_survives_a_restart_on_a_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        let disk = Arc::new(RealDisk::open(dir.path()).unwrap());
        Store::open(disk, StoreConfig { segment_bytes: 256 << 10, ..StoreConfig::default() })
            .unwrap()
    };
    let (store, mut writer, _) = open();
    for n in 0..200 {
        write(&mut writer, SHARD, &[TestRow { padding: 3_000, ..put(n % 20, n as i64) }]);
        writer.log_commits().unwrap();
        writer.sync().unwrap();
        while store.hint_step().unwrap() {}
        store.compact_step(store.compaction_budget(6_000)).unwrap();
    }
    drop((store, writer));
    let (store, _, recovered_store) = open();
    assert!(recovered_store.corrupt_ranges.is_empty() && !recovered_store.has_torn_tail);
    let keys: Vec<u64> = (0..20).collect();
    assert_eq!(read_all(&store, SHARD, ROW_SET, &keys), (180..200).map(found).collect::<Vec<_>>());
}
