//! The shards of a node: their replicas and their log. This module exports what the rest of the
//! process uses.

mod copy_expiry;
mod disk_schedule;
mod disk_space;
mod driver;
mod event;
mod local_writes;
pub(crate) mod log_reads;
mod log_retention;
mod log_thread;
pub mod peer_messages;
mod pieces;
pub(crate) mod prepare;
mod recovery;
pub(crate) mod row_merge;
pub mod runner;
mod snapshot_event;
mod status_table;
pub mod storage_quota;
mod switch_reports;
pub(crate) mod write_preparer;

pub use copy_expiry::CopyExpiry;
pub use disk_schedule::SyncPolicy;
pub(crate) use driver::{Origins, PrimaryEvent, step_time};
pub use driver::{
    Refusal, RegionFences, ReplicaHost, ShardDriver, ShardDriverDependencies, ShardProposal,
};
pub use event::{
    LinkReport, LogThreadEvent, NodeReport, OutboxReport, PartWriteRequest, ShardReport,
};
pub use local_writes::LocalShardWriter;
pub use log_thread::LogThread;
pub use peer_messages::PeerMessageBuffer;
pub use recovery::{RecoveredShards, RecoveryError, recover_shards, stream_head};
pub use snapshot_event::{OpenSnapshot, SnapshotEvent, SnapshotId, SnapshotRequest};
pub use status_table::ShardStatusTable;
pub use switch_reports::MAX_SILENCE;
pub use write_preparer::WritePreparer;

#[cfg(test)]
pub mod tests;
