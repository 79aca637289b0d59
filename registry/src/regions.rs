//! Operations on regions: which ones an operator can request, and which conditions a running
//! operation waits for.
//!
//! There is no IO, clock or async code here. Nodes report the state of their shards' replication
//! streams (`stream_report`), and the leader of the global group evaluates the reports
//! (`operation_progress`). The registry changes a region's state by compare-and-set, as planned in
//! `operations`.

mod operation_progress;
mod operations;
mod stream_report;

pub use operation_progress::{
    OperationBlocker, OperationProgress, StreamCopyRequest, evaluate_progress,
};
pub use operations::{RegionOperation, RegionOperationPlan};
pub use stream_report::{NodeStreamReport, RegionStreamReport, ShardStreamReport, StreamReport};

#[cfg(test)]
mod tests;
