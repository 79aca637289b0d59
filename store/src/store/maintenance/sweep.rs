//! The sweep removes rows from the index that are below their view's expiry watermark, and
//! tombstones that are no longer needed. Compaction deletes their bytes later.

use super::MaintenanceError;
use crate::{
    config::ROWS_PER_LOCK, index::IndexCursor, index_entry::IndexEntry, shard::Shard,
    state::ShardHealth, store::Store,
};
use proto::{hlc::Hlc, id::ShardId};
use std::sync::{Arc, atomic::Ordering};

/// How long the number of a dropped view stays unused at least.
const RETIRED_NUMBER_MILLIS: u64 = 60_000;

/// The result of a sweep step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SweepOutcome {
    /// The number of rows that were checked.
    pub checked: u64,
    /// The number of rows that were removed from the index.
    pub removed: u64,
    /// The sweep has reached the end of the last shard.
    pub is_round_complete: bool,
}

/// The progress of the current sweep.
#[derive(Default)]
pub(super) struct SweepProgress {
    shard: ShardId,
    cursor: IndexCursor,
    /// The number of tombstones found so far that must stay.
    tombstones: u64,
}

impl Store {
    /// Continues the sweep over at least `budget_rows` rows, or to the end of the round.
    pub fn sweep_step(&self, budget_rows: u64) -> Result<SweepOutcome, MaintenanceError> {
        let mut maintenance = self.maintenance.lock();
        let mut outcome = SweepOutcome::default();
        while outcome.checked < budget_rows {
            let shards = self.all_shards();
            let Some(shard) = shards.iter().find(|shard| shard.id >= maintenance.sweep.shard)
            else {
                let counter = &self.progress.tombstone_count;
                counter.store(maintenance.sweep.tombstones, Ordering::Relaxed);
                maintenance.sweep = SweepProgress::default();
                if maintenance.compaction.is_none() {
                    self.release_view_numbers();
                }
                outcome.is_round_complete = true;
                break;
            };
            let (entries, next) = shard.rows.read().index.walk(maintenance.sweep.cursor);
            outcome.checked += entries.len() as u64 + 1;
            let (removed, tombstones) = self.sweep_rows(shard, &entries);
            outcome.removed += removed;
            let (shard, cursor) = match next {
                Some(cursor) => (shard.id, cursor),
                None => (ShardId(shard.id.0 + 1), IndexCursor::default()),
            };
            maintenance.sweep = SweepProgress {
                shard,
                cursor,
                tombstones: maintenance.sweep.tombstones + tombstones,
            };
        }
        Ok(outcome)
    }

    /// Frees the numbers of dropped views, once no row has them: in no index, no snapshot that is being installed, and no
    /// hint that is still to be written. The caller knows that no compaction has rows.
    fn release_view_numbers(&self) {
        // The log thread sets this time, so it is not about to commit a row with a number from before.
        let now_millis = self.wall_millis();
        let dropped = self.views.write().retire_dropped_views(now_millis);
        if !dropped.is_empty() {
            self.write_activity.lock().retain(|(view, _), _| !dropped.contains(view));
        }
        let mut unused = self
            .views
            .read()
            .numbers_retired_before(now_millis.saturating_sub(RETIRED_NUMBER_MILLIS));
        // Commits wait while the rows of a hint are visited, so that is only done when numbers become scarce.
        if unused.is_empty() || self.views.read().has_spare_numbers() {
            return;
        }
        let shards = self.all_shards();
        for shard in &shards {
            let rows = shard.rows.read();
            unused.retain(|number| {
                rows.state.health != ShardHealth::Installing
                    && rows.index.usage().get(*number).usage.rows == 0
            });
        }
        for tracked in self.segments.all() {
            for row in &tracked.lifecycle.lock().unwritten_hint.rows {
                unused.remove(&row.view_and_event_time.view());
            }
        }
        for number in unused {
            shards.iter().for_each(|shard| shard.rows.write().index.usage_mut().clear(number));
            self.views.write().release(number);
        }
    }

    /// The number of tombstones that the last complete sweep found.
    pub fn tombstone_count(&self) -> u64 {
        self.progress.tombstone_count.load(Ordering::Relaxed)
    }

    /// Removes rows that can be purged. Returns their number, and the number of tombstones that
    /// stay.
    fn sweep_rows(&self, shard: &Arc<Shard>, entries: &[IndexEntry]) -> (u64, u64) {
        let tombstone_watermark = shard.rows.read().state.tombstone_watermark;
        let (purgeable, remaining): (Vec<&IndexEntry>, Vec<&IndexEntry>) = entries
            .iter()
            .partition(|entry| self.is_purgeable(shard.id, entry, tombstone_watermark));
        let tombstones = remaining.iter().filter(|entry| entry.location.is_tombstone());
        let mut removed = 0;
        for chunk in purgeable.chunks(ROWS_PER_LOCK) {
            let mut rows = shard.rows.write();
            for entry in chunk
                .iter()
                .filter(|entry| rows.index.has_row_at(entry.hash, entry.location))
                .collect::<Vec<_>>()
            {
                rows.index.remove(entry.hash, entry.location);
                self.segments.move_row(Some(entry.location), None);
                removed += 1;
            }
        }
        if let Some(entry) = purgeable.first() {
            let mut rows = shard.rows.write();
            let bytes_before = rows.index.bytes() as u64;
            rows.index.shrink_table(entry.hash);
            self.update_index_bytes(bytes_before, rows.index.bytes() as u64);
        }
        (removed, tombstones.count() as u64)
    }

    /// Whether a row can be removed from the index.
    fn is_purgeable(&self, shard: ShardId, entry: &IndexEntry, tombstone_watermark: Hlc) -> bool {
        let policy = self.purge_policy_of(entry.view_and_event_time.view());
        if policy
            .is_some_and(|purge| entry.view_and_event_time.event_time() < purge.expiry_watermark)
        {
            return true;
        }
        let may_be_collected = entry.location.is_tombstone()
            && policy.is_none_or(|purge| {
                purge.longest_lateness.is_some_and(|max_late| {
                    entry.view_and_event_time.event_time()
                        < tombstone_watermark.event_time().minus(max_late)
                })
            });
        (may_be_collected || policy.is_none())
            && self.is_record_purgeable(shard, entry, tombstone_watermark)
    }

    /// As [`Self::is_purgeable`], for rows whose index entry does not contain enough data. It reads
    /// the record.
    fn is_record_purgeable(
        &self,
        shard: ShardId,
        entry: &IndexEntry,
        tombstone_watermark: Hlc,
    ) -> bool {
        let tracked = self.segments.get(entry.location.slot());
        let mut bytes = vec![0; entry.location.length()];
        let read = tracked
            .segment
            .file()
            .and_then(|file| file.read_at(entry.location.offset(), &mut bytes));
        let record = read
            .ok()
            .and_then(|()| self.verify_record(shard, entry.hash, &tracked, entry.location, &bytes));
        let Some(record) = record else { return false };
        let policy = self.views.read().purge_policy(record.view());
        let version = record.version();
        let is_collected = record.kind().is_tombstone()
            && version.is_collectable(tombstone_watermark, policy.longest_lateness);
        version.event_time < policy.expiry_watermark || is_collected
    }
}
