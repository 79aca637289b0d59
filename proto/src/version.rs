//! A cell's version, which decides which of two writes wins.

use crate::{hlc::Hlc, id::RegionId, time::EventTime};
use serde::{Deserialize, Serialize};

/// Which of two writes of a cell wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OrderBy {
    /// The write with the later event time.
    #[default]
    EventTime,
    /// The write that was accepted later.
    WriteTime,
}

/// Versions compare by event time, then write time, then origin region; the larger one wins. The
/// order of the fields is the order of comparison.
///
/// In a view with `order_by: write_time`, the primary sets the event time to the write time, so
/// later steps need not know the view's order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CellVersion {
    /// When the fact was true.
    pub event_time: EventTime,
    /// The HLC timestamp that the primary gave the write when it admitted it.
    pub write_time: Hlc,
    /// The region that accepted the write.
    pub origin: RegionId,
}

/// The place of a change in its changelog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangelogPosition {
    /// A hash that identifies the changelog. Offsets of different ones cannot be compared.
    pub changelog: u64,
    pub offset: u64,
}

/// What a row stores beside a deletion that came from a changelog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeletionMark {
    pub position: ChangelogPosition,
    /// The latest event time that a row had before it was raised above the deletion. All such rows are
    /// stored with the same one, so this keeps their order.
    pub newest_raised: EventTime,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_event_time_then_write_time_then_origin() {
        let version = |event, write, origin| CellVersion {
            event_time: EventTime::saturating(event),
            write_time: Hlc(write),
            origin: RegionId(origin),
        };
        assert!(version(2, 1, 1) > version(1, 9, 9));
        assert!(version(1, 2, 1) > version(1, 1, 9));
        assert!(version(1, 1, 2) > version(1, 1, 1));
    }
}
