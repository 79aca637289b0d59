//! One shard in memory: its index and its state. Readers and the writer share it.

use crate::{
    hash_ranges::HashRangeWrites,
    hint::HintRow,
    index::RowIndex,
    index_entry::RecordLocation,
    segment_table::SegmentTable,
    state::{ShardHealth, ShardState},
};
use parking_lot::RwLock;
use proto::id::{Position, ShardId, ViewId};
use std::collections::BTreeSet;

/// A shard. One lock guards its index and its state, so a batch of reads under the lock sees one
/// applied position.
pub(crate) struct Shard {
    pub(crate) id: ShardId,
    pub(crate) rows: RwLock<ShardRows>,
}

/// The data that the lock guards.
#[derive(Default)]
pub(crate) struct ShardRows {
    pub(crate) index: RowIndex,
    /// The committed state. Only its `last` may be out of date, because the writer has the current
    /// end of the log.
    pub(crate) state: ShardState,
    /// Hashes that two keys are known to share. To distinguish their rows, the store reads the
    /// records.
    pub(crate) shared_hashes: BTreeSet<u64>,
    pub(crate) range_writes: HashRangeWrites,
}

/// A committed row that is about to enter the index.
pub(crate) struct CommittedRow<'a> {
    pub(crate) row: HintRow,
    pub(crate) key: &'a [u8],
    pub(crate) view: ViewId,
}

impl Shard {
    pub(crate) fn new(id: ShardId, rows: ShardRows) -> Self {
        Self { id, rows: RwLock::new(rows) }
    }
}

impl ShardRows {
    pub(crate) fn applied_position(&self) -> Position {
        self.state.commit.position
    }

    pub(crate) fn is_usable(&self) -> bool {
        self.state.health == ShardHealth::Complete
    }

    /// Points the index at the row `new`. `has_key` reads a record and compares its key; it is
    /// called only for hashes that are known to be shared.
    pub(crate) fn apply(
        &mut self,
        new: &CommittedRow<'_>,
        segments: &SegmentTable,
        has_key: &dyn Fn(&HintRow, &[u8], RecordLocation) -> bool,
    ) {
        let entry = new.row.entry();
        self.range_writes.record_write(entry.hash, new.row.position);
        let mut old_location = None;
        if self.shared_hashes.contains(&entry.hash) {
            for other in self.index.find(entry.hash) {
                if other.view_and_event_time.view() == entry.view_and_event_time.view()
                    && has_key(&new.row, new.key, other.location)
                {
                    old_location = Some(other.location);
                }
            }
            let old = self.index.upsert(entry, |other| Some(other.location) == old_location);
            segments.move_row(old.map(|old| old.location), Some(entry.location));
            return;
        }
        let view = entry.view_and_event_time.view();
        let old = self.index.upsert(entry, |other| other.view_and_event_time.view() == view);
        segments.move_row(old.map(|old| old.location), Some(entry.location));
    }
}
