//! The sweep removes rows from the index that are below their row set's expiry watermark, and
//! tombstones that are no longer needed. Compaction deletes their bytes later.
//!
//! The index has no event times, so the sweep reads the hints of segments. It skips a segment whose oldest rows are
//! too new. It also takes apart the indexes of dropped row sets and shards, so that the writer need not visit their rows.

use super::MaintenanceError;
use crate::{
    config::ROWS_PER_LOCK,
    hint::HintRow,
    index::RowSetIndex,
    read::records::RecordAddress,
    row_sets::{PurgePolicy, RowSetTable},
    segment::SegmentId,
    segment_table::TrackedSegment,
    store::Store,
};
use proto::{hlc::Hlc, id::ShardId, time::EventTime};
use std::sync::atomic::Ordering;

/// The result of a sweep step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SweepOutcome {
    /// The number of rows that were checked.
    pub checked: u64,
    /// The number of rows that were removed from the index.
    pub removed: u64,
    /// The sweep has reached the end of the last segment.
    pub is_round_complete: bool,
}

/// Where the current round continues.
#[derive(Default, Clone, Copy)]
pub(super) struct SweepProgress {
    segment: SegmentId,
    /// `None` if the segment is not begun.
    shard: Option<ShardId>,
}

impl Store {
    /// Continues the sweep over at least `budget_rows` rows, or to the end of the round. It waits until all shards
    /// are loaded.
    pub fn sweep_step(&self, budget_rows: u64) -> Result<SweepOutcome, MaintenanceError> {
        let mut maintenance = self.maintenance.lock();
        if !self.load_progress().is_complete() {
            return Ok(SweepOutcome::default());
        }
        if self.progress.has_dropped_row_sets.swap(false, Ordering::AcqRel) {
            self.discard_dropped_row_sets();
        }
        let removed = self.release_discarded_rows(budget_rows);
        let mut outcome = SweepOutcome { checked: removed, removed, is_round_complete: false };
        if removed >= budget_rows {
            return Ok(outcome);
        }
        let policies = self.row_sets.read().clone();
        let shards = self.all_shards();
        let watermarks = shards.iter().map(|shard| shard.rows.read().state.tombstone_watermark);
        let largest_watermark = watermarks.max().unwrap_or_default();
        let start = std::mem::take(&mut maintenance.sweep);
        for tracked in
            self.segments.all().iter().filter(|tracked| tracked.segment.id >= start.segment)
        {
            let segment = tracked.segment.id;
            let first_shard = start.shard.filter(|_| segment == start.segment);
            if first_shard.is_none() {
                if !tracked.may_have_purgeable_rows(&policies, largest_watermark) {
                    continue;
                }
                // The rows that stay are noted again.
                tracked.set_oldest_event_times(EventTime::MAX);
            }
            for shard in tracked.shards().into_iter().filter(|shard| Some(*shard) >= first_shard) {
                if outcome.checked >= budget_rows {
                    maintenance.sweep = SweepProgress { segment, shard: Some(shard) };
                    return Ok(outcome);
                }
                let rows = self.segment_rows(tracked, shard).map_err(|error| {
                    // The next round tries again. This one continues with the other segments.
                    tracked.set_oldest_event_times(EventTime::default());
                    maintenance.sweep.segment = SegmentId(segment.0 + 1);
                    MaintenanceError { operation: "reading a hint file", error }
                })?;
                outcome.checked += rows.len() as u64;
                outcome.removed += self.sweep_rows(tracked, shard, rows, &policies);
            }
        }
        Ok(SweepOutcome { is_round_complete: true, ..outcome })
    }

    /// Hands indexes that are no longer used to the sweep. Their rows count as live until it has seen them, which
    /// keeps their segments in their slots.
    pub(crate) fn discard_indexes(&self, indexes: impl IntoIterator<Item = RowSetIndex>) {
        for index in indexes {
            self.update_index_bytes(index.bytes(), 0);
            self.discarded_indexes.lock().push(index);
        }
    }

    fn discard_dropped_row_sets(&self) {
        let is_dropped = |row_set| self.expiry_watermark(row_set) == EventTime::MAX;
        for shard in self.all_shards() {
            let row_sets: Vec<_> =
                shard.rows.read().index.row_sets().map(|(row_set, _)| row_set).collect();
            for row_set in row_sets.into_iter().filter(|row_set| is_dropped(*row_set)) {
                let index = shard.rows.write().index.take_row_set(row_set);
                self.discard_indexes(index);
            }
        }
        self.write_activity.lock().retain(|(row_set, _), _| !is_dropped(*row_set));
    }

    /// Subtracts at least `budget_rows` rows of discarded indexes from their segments, or all. Returns their number.
    fn release_discarded_rows(&self, budget_rows: u64) -> u64 {
        let mut released = 0;
        while released < budget_rows {
            let mut discarded = self.discarded_indexes.lock();
            let Some(index) = discarded.last_mut() else { break };
            let Some(entries) = index.pop_table() else {
                discarded.pop();
                continue;
            };
            drop(discarded);
            released += entries.len() as u64;
            self.segments.lock_slots().remove_rows(entries.iter().map(|entry| entry.location));
        }
        released
    }

    /// Removes those of a segment's rows that can be purged, and returns their number.
    fn sweep_rows(
        &self,
        tracked: &TrackedSegment,
        shard: ShardId,
        rows: Vec<HintRow>,
        policies: &RowSetTable,
    ) -> u64 {
        let Some(shard) = self.shard(shard) else { return 0 };
        let tombstone_watermark = shard.rows.read().state.tombstone_watermark;
        let mut purgeable = Vec::new();
        let mut remaining = Vec::new();
        for row in rows {
            let policy = policies.purge_policy(row.row_set);
            if row.event_time < policy.expiry_watermark {
                purgeable.push(row);
            } else if !row.location.is_tombstone() {
                remaining.push(row);
            } else if shard.rows.read().index.contains(row.row_set, row.entry()) {
                let is_collectable =
                    self.is_collectable(tracked, &row, policy, tombstone_watermark);
                if is_collectable { &mut purgeable } else { &mut remaining }.push(row);
            }
        }
        tracked.note_event_times(&remaining);
        let mut removed = 0;
        let by_row_set = purgeable.chunk_by(|one, other| one.row_set == other.row_set);
        for rows in by_row_set.flat_map(|rows| rows.chunks(ROWS_PER_LOCK)) {
            let mut guard = shard.rows.write();
            if guard.index.row_set(rows[0].row_set).is_none() {
                continue;
            }
            let index = guard.index.row_set_mut(rows[0].row_set);
            let bytes_before = index.bytes();
            rows.iter().for_each(|row| index.prefetch(row.hash));
            let live = rows.iter().filter(|row| index.remove(row.entry()));
            let locations: Vec<_> = live.map(|row| row.location).collect();
            self.update_index_bytes(bytes_before, index.bytes());
            removed += locations.len() as u64;
            self.segments.lock_slots().remove_rows(locations);
        }
        removed
    }

    /// Whether a tombstone is no longer needed. Only its record has its write time.
    fn is_collectable(
        &self,
        tracked: &TrackedSegment,
        row: &HintRow,
        policy: PurgePolicy,
        tombstone_watermark: Hlc,
    ) -> bool {
        let address = RecordAddress { tracked, location: row.location };
        policy.may_collect(row.event_time, tombstone_watermark)
            && self.read_verified(row.shard, row.hash, address, &mut Vec::new()).is_some_and(
                |record| {
                    record.version().is_collectable(tombstone_watermark, policy.longest_lateness)
                },
            )
    }
}
