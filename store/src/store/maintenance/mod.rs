//! Background steps. Each does a limited amount of work on its caller's thread, never blocks the
//! writer, and locks a shard for a few rows at a time. Only one step runs at a time.

mod base_segment;
mod compact;
mod delete;
mod hints;
mod limits;
mod repair;
mod sweep;

pub(crate) use base_segment::{BaseSegmentWriter, PublishedSegment, RelocatedRow};
pub(crate) use compact::COMPACTION_LIVE_FRACTION;
pub use compact::CompactionOutcome;
pub(crate) use limits::{DISK_RESERVE_FRACTION, GENERATION_INDEX_FRACTION};

pub(crate) use hints::base_group_rows;
pub use limits::IndexSpace;
pub use repair::{RepairCandidate, RepairError};
pub use sweep::SweepOutcome;

use crate::segment_table::TrackedSegment;
use std::{io, sync::Arc};

/// The state that background steps keep between calls.
#[derive(Default)]
pub(crate) struct MaintenanceState {
    compaction: Option<compact::CompactionJob>,
    /// Segments whose live rows were copied. Each can be deleted once the given write group is
    /// synced.
    compacted: Vec<(Arc<TrackedSegment>, u64)>,
    sweep: sweep::SweepProgress,
}

/// A background step failed. It can be retried.
#[derive(Debug, thiserror::Error)]
#[error(
    "{operation} failed: {error}; free some disk space or check the disk, the step will be retried"
)]
pub struct MaintenanceError {
    /// The operation that failed.
    pub operation: &'static str,
    pub error: io::Error,
}

impl MaintenanceError {
    pub(crate) fn with_context(operation: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |error| Self { operation, error }
    }
}
