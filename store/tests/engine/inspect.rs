//! Inspects the files of a stopped store: intact, corrupted in one place, and corrupted at random.

use crate::common::*;
use proptest::{proptest, sample::Index};
use proto::{entry::EntryKind, id::ShardId};
use std::sync::Arc;
use store::{
    disk::{Disk, DiskFile, FaultDisk},
    inspect::{FileElementKind, inspect},
};

/// The elements found in a file.
#[derive(Debug, Default, PartialEq, Eq)]
struct InspectionSummary {
    /// The positions of valid entries with rows.
    entries: Vec<u64>,
    /// The number of valid rows in a segment, or of rows listed in a hint file.
    rows: usize,
    faults: Vec<String>,
}

fn inspect_file(path: &str, file: &Arc<dyn DiskFile>, end: Option<u64>) -> InspectionSummary {
    let mut summary = InspectionSummary::default();
    inspect(path, file, end, &mut |found| {
        let error = found.error;
        match found.element_kind {
            FileElementKind::Entry(head, _)
                if error.is_none() && head.header().kind == EntryKind::Rows =>
            {
                summary.entries.push(head.header().position.0);
            }
            FileElementKind::Row(..) | FileElementKind::HintRow(_) if error.is_none() => {
                summary.rows += 1;
            }
            _ => {}
        }
        summary.faults.extend(error);
    })
    .unwrap();
    summary
}

fn inspect_path(disk: &FaultDisk, path: &str) -> InspectionSummary {
    inspect_file(path, &disk.open(path).unwrap(), None)
}

fn files(disk: &FaultDisk, ending: &str) -> Vec<String> {
    disk.files().into_iter().map(|(name, _)| name).filter(|name| name.ends_with(ending)).collect()
}

/// The offset of the last non-zero byte in a file.
fn last_used_byte(disk: &FaultDisk, path: &str) -> u64 {
    let file = disk.open(path).unwrap();
    let mut bytes = vec![0; file.size_bytes().unwrap() as usize];
    file.read_at(0, &mut bytes).unwrap();
    bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64
}

#[test]
fn intact_files_are_inspected_completely() {
    let disk = FaultDisk::new(1);
    drop(store_with_hint_files(&disk));
    disk.kill_process();
    let logs: Vec<InspectionSummary> =
        files(&disk, ".log").iter().map(|path| inspect_path(&disk, path)).collect();
    assert!(logs.iter().all(|summary| summary.faults.is_empty()), "{logs:?}");
    let entries: Vec<u64> = logs.into_iter().flat_map(|summary| summary.entries).collect();
    assert_eq!(entries, (1..=60).collect::<Vec<_>>());
    let hints = files(&disk, ".hint");
    let rows: usize = hints.iter().map(|path| inspect_path(&disk, path).rows).sum();
    assert!(rows > 30, "{rows}");
    disk.create("store/00000000000000ff.spare", 4_096).unwrap();
    for ending in [".spare", "FORMAT", "ID"] {
        let path = files(&disk, ending).remove(0);
        assert_eq!(inspect_path(&disk, &path), InspectionSummary::default(), "{path}");
    }
}

#[test]
fn corruption_in_a_log_is_reported_and_hides_at_most_one_entry() {
    let disk = FaultDisk::new(1);
    drop(store_with_hint_files(&disk));
    disk.kill_process();
    let path = files(&disk, ".log").remove(0);
    let summary = inspect_path(&disk, &path);
    let mut tried = 0;
    let mut reported = 0;
    for byte in (0..=last_used_byte(&disk, &path)).step_by(61) {
        disk.flip_bit(&path, byte, (byte % 8) as u32);
        let damaged_summary = inspect_path(&disk, &path);
        tried += 1;
        reported += usize::from(!damaged_summary.faults.is_empty());
        let lost = summary.entries.len() - damaged_summary.entries.len();
        let lost = lost.max(summary.rows - damaged_summary.rows);
        assert!(lost <= 1, "byte {byte} hides {lost} entries: {damaged_summary:?}");
        disk.flip_bit(&path, byte, (byte % 8) as u32);
    }
    // The zeros that pad a group's prefix to sixteen bytes have no checksum.
    assert!(reported * 100 > tried * 98, "{reported} of {tried}");
}

#[test]
fn corruption_in_a_base_segment_hides_one_row() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write_until_compacted(&store, &mut writer, &[SHARD, ShardId(9)]);
    drop((store, writer));
    disk.kill_process();
    let path = files(&disk, ".base").remove(0);
    let summary = inspect_path(&disk, &path);
    assert!(summary.faults.is_empty() && summary.rows > 1, "{summary:?}");
    let last = last_used_byte(&disk, &path);
    for byte in [last, last - 2_000] {
        disk.flip_bit(&path, byte, 1);
        let damaged_summary = inspect_path(&disk, &path);
        assert_eq!((damaged_summary.rows, damaged_summary.faults.len()), (summary.rows - 1, 1));
        disk.flip_bit(&path, byte, 1);
    }
    // Without a valid header, the type of the file is known only from its groups.
    disk.flip_bit(&path, 9, 1);
    let headerless_summary = inspect_path(&disk, &path);
    assert_eq!(
        (headerless_summary.rows, headerless_summary.faults.len()),
        (summary.rows, 1),
        "{headerless_summary:?}"
    );
}

#[test]
fn data_after_the_recorded_end_of_a_segment_is_not_an_error() {
    let disk = FaultDisk::new(1);
    drop(store_with_hint_files(&disk));
    disk.kill_process();
    let path = files(&disk, ".log").remove(0);
    let end = last_used_byte(&disk, &path).next_multiple_of(16);
    let file = disk.open(&path).unwrap();
    file.write_at(end + 64, b"a torn write").unwrap();
    assert_eq!(inspect_file(&path, &file, Some(end)).faults, [""; 0]);
    assert_eq!(inspect_file(&path, &file, None).faults.len(), 1);
    assert_eq!(inspect_file(&path, &file, Some(end + 160)).faults.len(), 1);
}

#[test]
fn inspecting_corrupt_files_never_panics() {
    let disk = FaultDisk::new(1);
    let (store, mut writer, _) = open(&disk);
    write_until_compacted(&store, &mut writer, &[SHARD]);
    drop((store, writer));
    disk.kill_process();
    for path in [".log", ".base", ".hint"].map(|ending| files(&disk, ending).remove(0)) {
        let file = disk.open(&path).unwrap();
        let mut original = vec![0; file.size_bytes().unwrap() as usize];
        file.read_at(0, &mut original).unwrap();
        proptest!(|(at: Index, byte: u8)| {
                   let mut damaged = original.clone();
                   *at.get_mut(&mut damaged) = byte;
                   let disk = FaultDisk::new(1);
        let file = disk.create("damaged", 0).unwrap();
                   file.write_at(0, &damaged).unwrap();
                   for end in [None, Some(damaged.len() as u64 * 2)] {
                       inspect_file(&path, &file, end);
                   }
               });
    }
}
