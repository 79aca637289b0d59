//! Counts the entries that are replicated between regions, and the conflicts between regions. The
//! metrics export these counts.

use parking_lot::Mutex;
use proto::id::{RegionId, RowSetId};
use std::{collections::BTreeMap, sync::Arc};

/// The outcome of an entry of a replication stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordOutcome {
    /// The entry was sent and is stored durably.
    Sent,
    /// The entry was appended to this region's log.
    Applied,
    /// The log already had the entry.
    Duplicate,
    /// The entry arrived out of order, or the log refused it. It is read again.
    Deferred,
}

impl RecordOutcome {
    pub const ALL: [Self; 4] = [Self::Sent, Self::Applied, Self::Duplicate, Self::Deferred];

    /// Returns the direction and the result, as the metrics name them.
    pub const fn labels(self) -> (&'static str, &'static str) {
        match self {
            Self::Sent => ("out", "sent"),
            Self::Applied => ("in", "applied"),
            Self::Duplicate => ("in", "duplicate"),
            Self::Deferred => ("in", "deferred"),
        }
    }
}

/// The counts since the process started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicationCounts {
    /// Entries by the region that wrote them.
    pub records: BTreeMap<(RegionId, RecordOutcome), u64>,
    /// The number of cells for which two regions had written different versions when they were
    /// merged here, by view.
    pub conflicts: BTreeMap<RowSetId, u64>,
}

/// The counters; see the module. Clones share the same counters.
#[derive(Debug, Clone, Default)]
pub struct ReplicationCounters(Arc<Mutex<ReplicationCounts>>);

impl ReplicationCounters {
    /// Returns the current counts.
    pub fn read(&self) -> ReplicationCounts {
        self.0.lock().clone()
    }

    pub(super) fn add_records(&self, origin: RegionId, outcome: RecordOutcome, records: u64) {
        if records > 0 {
            *self.0.lock().records.entry((origin, outcome)).or_default() += records;
        }
    }

    pub(super) fn add_conflicts(&self, view: RowSetId, cells: u64) {
        if cells > 0 {
            *self.0.lock().conflicts.entry(view).or_default() += cells;
        }
    }
}
