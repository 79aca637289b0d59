//! The events, tables and counters of the replication streams between regions, which the log thread
//! shares with the rest of the node. `driver::links` runs the streams.

mod backlog;
mod counters;
mod link_event;
mod own_stream_table;
mod stream_map;
mod stream_problem;

pub use backlog::{BacklogPermit, ReceiveBacklog};
pub use counters::{RecordOutcome, ReplicationCounters, ReplicationCounts};
pub use link_event::{
    CompletePosition, CopiedStreamPosition, NodeHeartbeat, RegionCopyCommand, RegionCopyError,
    RegionCopyEvent, RegionLinkEvent, RemoteLogBatch, RemoteLogEvent, RowMergeError,
    RowRepairCommand,
};
pub use own_stream_table::OwnStreamTable;
pub use stream_map::StreamMap;
pub use stream_problem::StreamProblem;
pub(super) use stream_problem::StreamProgress;
