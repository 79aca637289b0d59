//! Replication between regions. `driver` produces and applies the records of the streams, on the log
//! thread. They travel over QUIC (`direct_transport`) or Kafka (`kafka_region_logs`).

mod backlog;
mod counters;
pub mod direct_transport;
mod driver;
mod event;
pub mod kafka_region_logs;
mod own_stream_table;
mod stream_map;
mod stream_problem;
pub mod stream_status;

pub use backlog::{BacklogPermit, ReceiveBacklog};
pub use counters::{RecordOutcome, ReplicationCounters, ReplicationCounts};
pub use driver::RegionLinkDependencies;
pub(crate) use driver::RegionLinks;
pub use event::{
    CompletePosition, CopiedStreamPosition, NodeHeartbeat, RegionCopyCommand, RegionCopyError,
    RegionCopyEvent, RegionLinkEvent, RemoteLogBatch, RemoteLogEvent, RowErasureCommand,
    RowMergeError, RowRepairCommand,
};
pub use own_stream_table::OwnStreamTable;
pub use stream_map::StreamMap;
pub use stream_problem::StreamProblem;
use stream_problem::StreamProgress;
