//! The shards of a node: their replicas, their log and their replication streams. This module
//! exports what the rest of the process uses.

mod admit;
mod disk_batches;
mod disk_schedule;
mod disk_space;
mod drain;
mod driver;
mod effects;
mod event;
mod housekeeping;
mod log_reads;
mod log_retention;
pub mod peer_messages;
mod pieces;
mod prepare;
mod recovery;
mod replication_status;
mod reports;
mod row_merge;
pub mod runner;
mod snapshots;
mod status_table;
mod streams;
mod tombstone_collectors;
mod write_preparer;

pub use admit::check_reader;
pub use disk_schedule::SyncPolicy;
pub use driver::{ReplicaHost, ShardDriver, ShardDriverDependencies, ShardProposal};
pub use event::{
    LinkReport, NodeReport, OutboxReport, PartWriteRequest, PartWriteResponse, ShardDriverEvent,
    ShardReport,
};
pub use peer_messages::PeerMessageBuffer;
pub use recovery::{RecoveredShards, recover_shards, stream_head};
pub use row_merge::row_hash;
pub use snapshots::{OpenSnapshot, SnapshotEvent, SnapshotId, SnapshotRequest};
pub use status_table::{ReplicaStatus, ReplicaStatusMap, ShardStatusTable};
pub use streams::{
    BacklogPermit, Confirmations, CopiedStreamPosition, NodeHeartbeat, OwnStreamKey,
    OwnStreamTable, ReceiveBacklog, RecordOutcome, RegionCopyCommand, RegionCopyError,
    RegionCopyEvent, RegionLinkDependencies, RegionLinkEvent, RemoteLogBatch, RemoteLogEvent,
    ReplicationCounts, RowRepairCommand, StreamMap, StreamProblem,
};
pub use tombstone_collectors::CompletePosition;
pub use write_preparer::WritePreparer;

#[cfg(test)]
pub mod tests;
