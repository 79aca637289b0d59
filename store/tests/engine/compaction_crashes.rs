//! Injects a power loss or an error into every disk operation of the background steps: writing hint
//! files, copying rows, publishing base segments, deleting segments. After each fault, every row
//! and every deletion must be the same as before.

use crate::common::*;
use proto::id::Position;
use std::{sync::Arc, time::Duration};
use store::{
    RowState, Store, StoreWriter,
    disk::{DiskFault, FaultDisk},
};

const KEYS: u64 = 12;

/// A store with much to compact: overwritten rows, deleted rows and a truncated tail.
fn store_to_compact(seed: u64) -> (FaultDisk, Arc<Store>, StoreWriter) {
    let disk = FaultDisk::new(seed);
    let (store, mut writer, _) = open(&disk);
    for n in 0..70 {
        let key = n % (KEYS - n / 20);
        let row = match n % 7 {
            3 => tombstone(key, n + 1),
            _ => TestRow { event_time: n + 1, padding: 4_000, ..put(key, n as i64) },
        };
        write(&mut writer, SHARD, &[row]);
        if n == 30 {
            append(&mut writer, SHARD, &[put(1, 9_999)]);
            writer.truncate(SHARD, Position(31)).unwrap();
        }
    }
    store.set_longest_lateness(ROW_SET, Some(Duration::ZERO));
    raise_tombstone_watermark(&mut writer, SHARD, hlc_at(Position(60)));
    flush(&mut writer);
    (disk, store, writer)
}

/// Runs the background steps until there is nothing left to do, or until one fails.
fn run_maintenance(store: &Store, writer: &mut StoreWriter) -> Option<()> {
    loop {
        writer.log_commits().ok()?;
        writer.sync().ok()?;
        while store.hint_step().ok()? {}
        store.sweep_step(1_000).ok()?;
        if store.compact_step(9_000).ok()?.is_idle {
            return Some(());
        }
    }
}

/// The value of each row; `None` if the row is deleted or its tombstone was collected.
fn rows(store: &Store) -> Vec<Option<i64>> {
    let keys: Vec<u64> = (0..KEYS).collect();
    let results = read_all(store, SHARD, ROW_SET, &keys);
    assert!(results.iter().all(|(state, _)| !matches!(state, RowState::Damaged)));
    results.into_iter().map(|(_, value)| value).collect()
}

fn check(fault: DiskFault, seed: u64) {
    let (disk, store, mut writer) = store_to_compact(seed);
    let expected = rows(&store);
    assert!(expected.contains(&None) && expected.iter().flatten().count() > 5);
    let first_operation = disk.change_count();
    run_maintenance(&store, &mut writer).unwrap();
    let operations = disk.change_count() - first_operation;
    assert!(operations > 40, "{operations}");
    assert!(disk.files().iter().any(|(name, _)| name.ends_with(".base")));
    for operation in 0..operations {
        let (disk, store, mut writer) = store_to_compact(seed + operation);
        disk.fail_change(disk.change_count() + operation, fault);
        run_maintenance(&store, &mut writer);
        if fault != DiskFault::PowerLoss {
            assert_eq!(rows(&store), expected, "reads succeed after {fault:?} at {operation}");
        }
        drop((store, writer));
        disk.crash();

        let (store, mut writer, recovered_store) = open(&disk);
        assert!(
            recovered_store.corrupt_ranges.is_empty(),
            "{fault:?} at {operation}: {:?}",
            recovered_store.corrupt_ranges
        );
        assert_eq!(
            recovered_store.shards[&SHARD].state.commit.position,
            Position(71),
            "{fault:?} at {operation}"
        );
        assert_eq!(rows(&store), expected, "{fault:?} at {operation}");
        store.set_longest_lateness(ROW_SET, Some(Duration::ZERO));
        run_maintenance(&store, &mut writer).unwrap();
        assert_eq!(rows(&store), expected, "{fault:?} at {operation}, after maintenance");
        drop((store, writer));
        disk.crash();
        assert_eq!(
            rows(&open(&disk).0),
            expected,
            "{fault:?} at {operation}, after another restart"
        );
    }
}

#[test]
fn power_loss_during_maintenance_changes_no_row() {
    check(DiskFault::PowerLoss, 1_000);
}

#[test]
fn disk_error_during_maintenance_changes_no_row() {
    check(DiskFault::IoError, 2_000);
    check(DiskFault::NoSpace, 3_000);
}
