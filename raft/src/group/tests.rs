//! Tests of Raft groups: openraft's storage test suite, power loss, corruption of the applied
//! state's files, and three members over an in-memory network.

mod applied;
mod cluster;
mod cluster_harness;
mod older_volumes;
mod power;
mod storage;

use super::{
    RaftGroupId,
    applied::AppliedState,
    log::{DurableSnapshotIndex, LogFileError, MissingSegments, RaftLog},
    snapshot::SnapshotFiles,
    state_machine::StateMachineStore,
    types::{EncodedCommand, LogId, RaftEntry},
};
use crate::placement::{Placement, PlacementCommand, state::PlacementPolicy};
use openraft::{CommittedLeaderId, EntryPayload};
use proto::{id::RegionId, state_machine::VersionedCommand};
use runtime::BlockingExecutor;
use std::sync::Arc;
use store::{disk::Disk, segment::SegmentLogConfig};

const SEGMENT_BYTES: u64 = 32 << 10;

/// Opens a log and a state machine on a disk, as a group does.
fn open(
    disk: &Arc<dyn Disk>,
    applied: Box<dyn AppliedState>,
) -> (RaftLog, StateMachineStore<Placement>) {
    let durable_snapshot = DurableSnapshotIndex::default();
    let log = open_log(disk, durable_snapshot.clone(), MissingSegments::Refuse).unwrap();
    let files =
        SnapshotFiles::open(Arc::clone(disk), "raft/snapshot".into(), RaftGroupId::Global).unwrap();
    let machine = StateMachineStore::open(
        Placement::apply,
        files,
        applied,
        durable_snapshot,
        log.last(),
        BlockingExecutor::Inline,
    )
    .unwrap();
    (log, machine)
}

fn open_log(
    disk: &Arc<dyn Disk>,
    durable_snapshot: DurableSnapshotIndex,
    missing_segments: MissingSegments,
) -> Result<RaftLog, LogFileError> {
    let settings = SegmentLogConfig {
        segment_bytes: SEGMENT_BYTES,
        spare_count: 1,
        ..SegmentLogConfig::new("raft/log")
    };
    let disk = Arc::clone(disk);
    RaftLog::open(disk, settings, durable_snapshot, missing_segments, BlockingExecutor::Inline)
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term, 1), index)
}

/// An entry that changes the state differently for each index.
fn entry(term: u64, index: u64) -> RaftEntry {
    let copies = u8::try_from(index % 5 + 1).unwrap();
    let command = PlacementCommand::SetPolicy(PlacementPolicy {
        region: RegionId(1),
        group_number: 1,
        shards: 8,
        copies,
        min_in_sync: 1,
        identified_by_process_run: false,
    });
    RaftEntry {
        log_id: log_id(term, index),
        payload: EntryPayload::Normal(EncodedCommand(command.encode())),
    }
}
