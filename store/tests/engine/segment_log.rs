//! Tests the segment log with crashes, faults and corruption, and compares it with a list of
//! appended and synced payloads.

use std::sync::Arc;
use store::{
    disk::{Disk, DiskFault, FaultDisk},
    segment::{LogOpenError, OpenedLog, ScannedGroup, SegmentLogConfig, SegmentLogWriter},
};

const SEGMENT_BYTES: u64 = 4 << 10;

fn settings() -> SegmentLogConfig {
    SegmentLogConfig {
        segment_bytes: SEGMENT_BYTES,
        spare_count: 1,
        payload_crc: true,
        ..SegmentLogConfig::new("log")
    }
}

struct ReopenedLog {
    opened: OpenedLog,
    payloads: Vec<Vec<u8>>,
    damaged: usize,
}

fn open(disk: &FaultDisk) -> Result<ReopenedLog, LogOpenError> {
    let mut payloads = Vec::new();
    let mut damaged = 0;
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let opened =
        SegmentLogWriter::open(disk, settings(), &|_| true, &mut |scanned| match scanned {
            ScannedGroup::Group(_, group) => payloads.push(group.payload().to_vec()),
            ScannedGroup::Damaged(..) => damaged += 1,
        })?;
    Ok(ReopenedLog { opened, payloads, damaged })
}

/// Payload `n`: its number, followed by bytes that depend on it. The length varies.
fn payload(n: u64) -> Vec<u8> {
    let mut bytes = n.to_le_bytes().to_vec();
    bytes.resize(8 + (n as usize * 97) % 900, n as u8);
    bytes
}

/// The payloads that a run appended and synced before it stopped.
#[derive(Default)]
struct RunProgress {
    appended: u64,
    synced: u64,
}

/// Appends up to 40 payloads from number `first` on, syncs every third and prepares spare files,
/// until something fails.
fn append_payloads(log: &mut SegmentLogWriter, first: u64, progress: &mut RunProgress) {
    for n in first..first + 40 {
        if log.append(b"preface", &[&payload(n)], 1).is_err() {
            return;
        }
        progress.appended = n;
        if n % 3 == 0 {
            // The next group is encoded before this batch is synced.
            let mut batch = log.take_batch();
            if batch.write().is_err() {
                return;
            }
            match batch.sync() {
                Ok(synced) => log.note_synced(synced),
                Err(_) => return,
            }
            progress.synced = n;
        }
        if n % 10 == 0 && log.directory().prepare_spare().is_err() {
            return;
        }
    }
}

fn check_recovered(found: &[Vec<u8>], progress: &RunProgress) {
    let numbers: Vec<u64> =
        found.iter().map(|payload| u64::from_le_bytes(payload[..8].try_into().unwrap())).collect();
    assert_eq!(
        numbers,
        (1..=numbers.len() as u64).collect::<Vec<_>>(),
        "the numbers are consecutive from 1"
    );
    for (payload_found, n) in found.iter().zip(1..) {
        assert_eq!(*payload_found, payload(n), "payload {n} is complete");
    }
    assert!(
        numbers.len() as u64 >= progress.synced,
        "{} of {} synced",
        numbers.len(),
        progress.synced
    );
    assert!(
        numbers.len() as u64 <= progress.appended,
        "{} of {} appended",
        numbers.len(),
        progress.appended
    );
}

#[test]
fn synced_payloads_are_recovered_in_order() {
    let disk = FaultDisk::new(1);
    let mut progress = RunProgress::default();
    append_payloads(&mut open(&disk).unwrap().opened.writer, 1, &mut progress);
    disk.kill_process();
    let reopened = open(&disk).unwrap();
    assert_eq!(reopened.payloads.len(), 39);
    assert!(reopened.opened.segments.len() > 3, "the test spans several segments");
    assert!(!reopened.opened.has_torn_tail && reopened.opened.corrupt_ranges.is_empty());
    assert_eq!(reopened.opened.writer.last_group(), 39);
}

#[test]
fn power_loss_at_any_operation_keeps_synced_payloads_and_never_returns_partial_ones() {
    let count = {
        let disk = FaultDisk::new(0);
        append_payloads(&mut open(&disk).unwrap().opened.writer, 1, &mut RunProgress::default());
        disk.change_count()
    };
    let mut torn_tails = 0;
    for crash_at in 0..count {
        for seed in 0..4 {
            let disk = FaultDisk::new(seed * 1_000 + crash_at);
            disk.fail_change(crash_at, DiskFault::PowerLoss);
            let mut progress = RunProgress::default();
            if let Ok(mut first) = open(&disk) {
                append_payloads(&mut first.opened.writer, 1, &mut progress);
            }
            disk.crash();
            // Recovery itself is interrupted once too.
            disk.fail_change(disk.change_count() + seed, DiskFault::PowerLoss);
            let _ = open(&disk);
            disk.crash();

            let mut second = open(&disk).unwrap();
            torn_tails += usize::from(second.opened.has_torn_tail);
            assert_eq!(second.damaged, 0, "a crash is never reported as corruption");
            assert!(
                second.opened.corrupt_ranges.is_empty(),
                "crash at {crash_at}: {:?}",
                second.opened.corrupt_ranges
            );
            check_recovered(&second.payloads, &progress);
            let recovered = second.payloads.len() as u64;

            // The log continues after the torn tail, and the groups that it then syncs survive the
            // next crash.
            let mut resumed_progress = RunProgress { appended: recovered, synced: recovered };
            append_payloads(&mut second.opened.writer, recovered + 1, &mut resumed_progress);
            disk.crash();
            let third = open(&disk).unwrap();
            assert!(
                third.opened.corrupt_ranges.is_empty(),
                "crash at {crash_at}, then a second crash: {:?}",
                third.opened.corrupt_ranges
            );
            check_recovered(&third.payloads, &resumed_progress);
        }
    }
    assert!(torn_tails > 0, "some crash must have torn a group");
}

#[test]
fn disk_error_at_any_operation_is_final_or_changes_nothing() {
    let count = {
        let disk = FaultDisk::new(0);
        append_payloads(&mut open(&disk).unwrap().opened.writer, 1, &mut RunProgress::default());
        disk.change_count()
    };
    for fault in [DiskFault::IoError, DiskFault::NoSpace, DiskFault::ShortWrite] {
        for fail_at in 0..count {
            let disk = FaultDisk::new(fail_at);
            disk.fail_change(fail_at, fault);
            let mut progress = RunProgress::default();
            if let Ok(mut first) = open(&disk) {
                let log = &mut first.opened.writer;
                append_payloads(log, 1, &mut progress);
                if log.has_failed() {
                    let error = log.append(b"", &[b"x"], 1).unwrap_err().to_string();
                    assert!(error.contains("restart the process"), "{error}");
                    assert!(log.write_and_sync().is_err());
                }
            }
            disk.crash();
            let second = open(&disk).unwrap();
            assert!(second.opened.corrupt_ranges.is_empty());
            check_recovered(&second.payloads, &progress);
        }
    }
}

#[test]
fn flipped_bit_before_synced_groups_is_reported_as_corruption() {
    let disk = FaultDisk::new(5);
    append_payloads(&mut open(&disk).unwrap().opened.writer, 1, &mut RunProgress::default());
    disk.kill_process();
    let (first, _) = disk.files().into_iter().find(|(name, _)| name.ends_with(".log")).unwrap();
    let used = open(&disk).unwrap().opened.segments[0].1.end;
    disk.kill_process();
    for byte in (0..used).step_by(7) {
        disk.flip_bit(&first, byte, (byte % 8) as u32);
        let found = open(&disk).unwrap();
        disk.kill_process();
        for bytes in &found.payloads {
            let n = u64::from_le_bytes(bytes[..8].try_into().unwrap());
            assert_eq!(*bytes, payload(n), "flipped byte {byte}");
        }
        let is_complete = found.payloads.len() == 39;
        assert!(
            is_complete || !found.opened.corrupt_ranges.is_empty(),
            "flipped byte {byte}: a loss is reported"
        );
        assert!(
            found.payloads.len() >= 37,
            "flipped byte {byte}: groups around the corruption are recovered"
        );
        assert!(!found.opened.has_torn_tail, "flipped byte {byte}: corruption is not a torn tail");
        disk.flip_bit(&first, byte, (byte % 8) as u32);
    }
}

#[test]
fn recycled_file_never_returns_its_old_groups() {
    let disk = FaultDisk::new(9);
    let mut log = open(&disk).unwrap().opened.writer;
    append_payloads(&mut log, 1, &mut RunProgress::default());
    log.write_and_sync().unwrap();
    drop(log);
    disk.kill_process();
    let reopened = open(&disk).unwrap();
    let mut log = reopened.opened.writer;
    let mut segments = reopened.opened.segments;
    let oldest = segments.remove(0).0;
    let retained = segments.len();
    drop(segments);
    while log.directory().spare_count() > 0 {
        log.append(b"", &[&[0; 3000]], 1).unwrap();
        log.write_and_sync().unwrap();
    }
    log.directory().remove_segment(oldest).unwrap();
    assert_eq!(log.directory().spare_count(), 1, "the file is kept for reuse");
    log.append(b"", &[&[0; 3000]], 1).unwrap();
    log.append(b"", &[b"last"], 1).unwrap();
    log.write_and_sync().unwrap();
    disk.kill_process();
    let recovered = open(&disk).unwrap();
    assert!(recovered.opened.segments.len() > retained);
    assert_eq!(recovered.payloads.last().unwrap(), b"last");
    assert!(!recovered.opened.has_torn_tail && recovered.opened.corrupt_ranges.is_empty());
}

#[test]
fn append_fails_without_disk_space_and_succeeds_once_there_is_some() {
    let disk = FaultDisk::new(3);
    let mut log = open(&disk).unwrap().opened.writer;
    disk.set_capacity(SEGMENT_BYTES);
    log.append(b"", &[&[1; 3000]], 1).unwrap();
    log.write_and_sync().unwrap();
    let error = log.append(b"", &[&[2; 3000]], 1).unwrap_err().to_string();
    assert!(error.contains("free some disk space"), "{error}");
    disk.set_capacity(1 << 20);
    log.append(b"", &[&[2; 3000]], 1).unwrap();
    log.write_and_sync().unwrap();
    disk.kill_process();
    assert_eq!(open(&disk).unwrap().payloads.len(), 2);
}
