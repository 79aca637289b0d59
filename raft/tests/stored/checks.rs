//! Checks that hold for any stored bytes: they are read or refused, and what is read can be stored
//! again. The fuzz targets use them too.

use proto::state_machine::{StateMachine, VersionedCommand as _};
use raft::{
    group::{
        log::{DurableSnapshotIndex, LogRecord, MissingSegments, RaftLog},
        snapshot,
    },
    placement::Placement,
};
use runtime::BlockingExecutor;
use std::sync::Arc;
use store::{
    disk::{Disk, FaultDisk},
    segment::{SegmentLogConfig, SegmentLogWriter},
};

/// Applies one command from each line. Returns the state, or `None` if a line cannot be decoded.
pub fn apply_commands<S: StateMachine>(lines: &str) -> Option<S> {
    let mut state = S::default();
    for line in lines.lines() {
        let command = S::Command::decode(line);
        let command = command
            .inspect_err(|error| assert!(error.to_string().contains("the node stops"), "{error}"));
        let outcome = serde_json::to_string(&state.apply(command.ok()?)).unwrap();
        assert!(serde_json::from_str::<S::Outcome>(&outcome).is_ok(), "{outcome}");
        assert_eq!(S::from_entries(&state.entries()).as_ref(), Ok(&state));
    }
    Some(state)
}

/// Writes one record from each line, with a correct checksum. Returns whether the log can be opened.
pub fn replay_log(lines: &[u8]) -> bool {
    let settings = SegmentLogConfig {
        segment_bytes: 32 << 10,
        spare_count: 0,
        payload_crc: true,
        ..SegmentLogConfig::new("log")
    };
    let disk: Arc<dyn Disk> = Arc::new(FaultDisk::new(1));
    let opened =
        SegmentLogWriter::open(Arc::clone(&disk), settings.clone(), &|_| true, &mut |_| {});
    let mut writer = opened.unwrap().writer;
    for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        if let Ok(record) = LogRecord::decode(line) {
            assert_eq!(LogRecord::decode(&record.encode()).unwrap(), record);
        }
        writer.append(b"", &[line], 1).unwrap();
    }
    writer.write_and_sync().unwrap();
    drop(writer);
    let snapshot_index = DurableSnapshotIndex::default();
    RaftLog::open(disk, settings, snapshot_index, MissingSegments::Refuse, BlockingExecutor::Inline)
        .is_ok()
}

/// Reads a snapshot file, after correcting its checksum.
pub fn read_snapshot(file: &[u8]) -> Option<Placement> {
    let checksum = crc32c::crc32c(file.get(14..)?).to_le_bytes();
    let file = [&file[..10], &checksum, &file[14..]].concat();
    let (_, body) = snapshot::decode(&file).ok()?;
    let state = Placement::from_entries(&snapshot::decode_state_entries(body).ok()?);
    let state = state.inspect_err(|error| {
        assert!(error.to_string().starts_with("the state entry \""), "{error}");
    });
    let state = state.ok()?;
    assert_eq!(Placement::from_entries(&state.entries()).as_ref(), Ok(&state));
    Some(state)
}
