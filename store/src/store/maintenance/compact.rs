//! Compaction copies the live rows of segments that are more than 20 % dead to base segments. The
//! rows are sorted by shard and keep their log positions. The index points at the copies once they
//! are durable.
//!
//! Each job frees something. Otherwise its result would be the next job's input, without end.

use super::{BaseSegmentWriter, MaintenanceError, MaintenanceState};
use crate::{
    cache::{BUCKET_PREFETCH_DISTANCE, to_prefetch},
    hint::HintRow,
    index_entry::RecordLocation,
    read::records::{RecordAddress, read_records},
    segment_table::{RetainedTombstones, TrackedSegment},
    store::Store,
    stored_form::pack_record,
};
use proto::{
    erasure::KeyDigest,
    id::{Position, ShardId},
    record::{RecordView, UnsealedRecord, seal},
    schema::RowSchema,
    time::EventTime,
};
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// A segment is compacted if a smaller fraction of its bytes is live.
pub(crate) const COMPACTION_LIVE_FRACTION: f64 = 0.8;
/// From this share of dead bytes, compaction may copy as many bytes as are written.
const URGENT_DEAD_FRACTION: f64 = 0.4;
/// With the usual reserve, the disk is this full when a fifth of it is free.
const URGENT_FULLNESS: f64 = 0.25;
/// The largest number of segments in one job. Planning visits all segments for each of them, and
/// thousands have no live rows after a large row set was dropped.
const MAX_VICTIMS: usize = 32;
/// The number of rows that are looked up under one read lock of their shard, while its commits wait.
const LOOKUPS_PER_LOCK: usize = 512;

/// The result of a compaction step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CompactionOutcome {
    /// The size of the copied records, in bytes.
    pub copied_bytes: u64,
    /// The size of the deleted files, in bytes.
    pub freed_bytes: u64,
    /// No segment is worth compacting now.
    pub is_idle: bool,
    /// All rows are copied, but the commits of some of them are not durable. The caller must append
    /// the commit records and sync the log before compaction can finish.
    pub waits_for_sync: bool,
}

/// A compaction in progress.
pub(super) struct CompactionJob {
    victims: Vec<Arc<TrackedSegment>>,
    /// The last write group that was appended before the rows were looked up. If a shard is reset
    /// (emptied, for example for a snapshot) after that, the copies of its rows are void.
    created_after_group: u64,
    /// The write group that records the commits of all looked-up rows. The copies are published
    /// after it is synced.
    last_commit_group: u64,
    /// The rows to copy, sorted by shard and location.
    rows: Vec<HintRow>,
    next_row: usize,
    output: Option<BaseSegmentWriter>,
}

impl Store {
    /// Continues compaction until about `budget_bytes` of records are copied, and deletes segments
    /// that are no longer needed.
    pub fn compact_step(&self, budget_bytes: u64) -> Result<CompactionOutcome, MaintenanceError> {
        let with_context = MaintenanceError::with_context;
        let mut maintenance = self.maintenance.lock();
        // Until then, no row counts as live.
        if !self.load_progress().is_complete() {
            return Ok(CompactionOutcome::default());
        }
        self.enforce_retention_limit();
        let mut outcome = CompactionOutcome {
            freed_bytes: self.delete_compacted_segments(&mut maintenance)?,
            ..CompactionOutcome::default()
        };
        if maintenance.compaction.is_none() {
            maintenance.compaction =
                self.plan_compaction(&maintenance).map_err(with_context("planning compaction"))?;
        }
        let Some(mut job) = maintenance.compaction.take() else {
            outcome.is_idle = outcome.freed_bytes == 0;
            return Ok(outcome);
        };
        match self.copy_rows(&mut job, budget_bytes) {
            Ok(copied) => {
                outcome.copied_bytes = copied;
                self.counters.record_compaction(copied);
            }
            Err(error) => {
                job.abandon();
                return Err(MaintenanceError { operation: "copying rows", error });
            }
        }
        let is_copied = job.next_row == job.rows.len();
        // Publish the copies only once the commits of their rows are durable. A restart loads all
        // rows of a base segment. If an entry were no longer committed by then, some of its rows
        // would still appear.
        outcome.waits_for_sync = is_copied && job.last_commit_group > self.synced_through();
        if !is_copied || outcome.waits_for_sync {
            maintenance.compaction = Some(job);
            return Ok(outcome);
        }
        if let Some(output) = job.output.take() {
            self.publish_base_segment(output).map_err(with_context("publishing a base segment"))?;
        }
        // Delete the old rows only after their replacements, and the commits of these, are durable.
        let last_commit_group = self.progress.last_commit_group.load(Ordering::Acquire);
        maintenance
            .compacted
            .extend(job.victims.into_iter().map(|victim| (victim, last_commit_group)));
        outcome.freed_bytes += self.delete_compacted_segments(&mut maintenance)?;
        self.refresh_disk_space();
        Ok(outcome)
    }

    /// The compaction budget for this number of appended bytes: 0.5 times as many at 20 % garbage,
    /// and up to 4 times on a nearly full disk.
    pub fn compaction_budget(&self, appended_bytes: u64) -> u64 {
        let by_dead_rows = (self.dead_fraction() / URGENT_DEAD_FRACTION).min(1.0);
        let by_disk_space = 4.0 * self.fullness();
        (appended_bytes as f64 * by_dead_rows.max(by_disk_space)) as u64
    }

    /// Whether compaction must not pause for lookups, because dead rows pile up, the disk gets full,
    /// or the deadline of an erasure approaches.
    pub fn is_compaction_urgent(&self) -> bool {
        self.dead_fraction() >= URGENT_DEAD_FRACTION
            || self.fullness() >= URGENT_FULLNESS
            || self.has_overdue_segments()
    }

    fn dead_fraction(&self) -> f64 {
        let (used, live) = self.used_and_live_bytes();
        if used == 0 { 0.0 } else { 1.0 - live as f64 / used as f64 }
    }

    /// Whether some segments must be compacted even if that frees little space, because they
    /// contain rows that have been dead for too long.
    pub fn has_overdue_segments(&self) -> bool {
        let all = self.segments.all();
        all.iter().any(|tracked| self.is_overdue(tracked))
    }

    /// Whether the segment must be compacted to erase its dead rows within `erase_within`. The age
    /// of a log segment counts from its last entry, that of a base segment from its creation. The
    /// limit is half of `erase_within`: writing the log segment took up to a quarter of it, and the
    /// rest remains for copying.
    pub(super) fn is_overdue(&self, tracked: &TrackedSegment) -> bool {
        let lifecycle = tracked.lifecycle.lock();
        let Some(hint) = lifecycle.hint.as_ref().filter(|_| !tracked.is_damaged()) else {
            return false;
        };
        // A log segment also contains deltas: the written cells for other regions. They are never
        // indexed, so they are dead from the start.
        let has_dead_rows = !tracked.is_base || hint.row_count() > tracked.live_rows();
        let age = self.wall_millis().saturating_sub(hint.summary.largest_hlc.millis());
        has_dead_rows && Duration::from_millis(age) > self.settings.erase_within / 2
    }

    /// Whether compacting this segment alone would gain anything. A copy of a small base segment has
    /// the same headers, and so the same small fraction of live bytes.
    fn justifies_job(&self, tracked: &TrackedSegment) -> bool {
        let has_enough_dead_rows = || {
            let lifecycle = tracked.lifecycle.lock();
            let needed_bytes = tracked.live_bytes() + lifecycle.retained.bytes;
            lifecycle.hint.as_ref().is_some_and(|hint| {
                needed_bytes as f64 <= COMPACTION_LIVE_FRACTION * hint.summary.row_bytes as f64
            })
        };
        !tracked.is_base || has_enough_dead_rows() || self.is_overdue(tracked)
    }

    /// Selects segments to compact until their live rows fill a new segment. Segments that justify no
    /// job of their own are added to one that has space left.
    fn plan_compaction(&self, maintenance: &MaintenanceState) -> io::Result<Option<CompactionJob>> {
        let last_group = self.last_group_before_lookup();
        let all = self.segments.all();
        let is_compacted = |tracked: &Arc<TrackedSegment>| {
            maintenance.compacted.iter().any(|(compacted, _)| Arc::ptr_eq(compacted, tracked))
        };
        let score = |tracked: &TrackedSegment| {
            compaction_score(tracked, last_group)
                .or_else(|| self.is_overdue(tracked).then_some(0.0))
        };
        let mut candidates: Vec<(f64, Arc<TrackedSegment>)> = all
            .iter()
            .filter_map(|tracked| Some((score(tracked)?, Arc::clone(tracked))))
            .filter(|(_, tracked)| !is_compacted(tracked) && self.is_deletable(tracked))
            .collect();
        // Both sorts are stable, so the oldest of equal segments comes first.
        candidates.sort_by(|a, b| b.0.total_cmp(&a.0));
        candidates.sort_by_cached_key(|(_, tracked)| !self.justifies_job(tracked));
        let mut job = CompactionJob {
            victims: Vec::new(),
            created_after_group: last_group,
            last_commit_group: 0,
            rows: Vec::new(),
            next_row: 0,
            output: None,
        };
        let mut job_bytes = 0;
        for (_, tracked) in candidates.into_iter().take(MAX_VICTIMS) {
            let is_useful = || {
                self.justifies_job(&tracked) || !job.victims.is_empty() && score(&tracked).is_some()
            };
            let fits = |bytes| job_bytes == 0 || job_bytes + bytes <= self.settings.segment_bytes;
            if !is_useful() || !fits(tracked.live_bytes()) {
                break;
            }
            // Only this shows how many of its dead rows are tombstones that must stay.
            let rows = match self.find_rows_to_copy(&tracked, &all) {
                // The segment stays until the shard that it has damaged is replaced.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => continue,
                rows => rows?,
            };
            let bytes = rows.iter().map(|row| row.location.length() as u64).sum();
            if is_useful() && fits(bytes) {
                job_bytes += bytes;
                job.rows.extend(rows);
                job.victims.push(tracked);
            }
        }
        job.last_commit_group = self.progress.last_commit_group.load(Ordering::Acquire);
        job.rows.sort_by_key(|row| (row.shard, row.location.disk_order()));
        Ok((!job.victims.is_empty()).then_some(job))
    }

    /// Finds the rows that must be copied before `victim` is deleted: rows that the index points
    /// at, and tombstones that prevent a restart from loading an older record of their key. It
    /// records the latter in a base segment.
    fn find_rows_to_copy(
        &self,
        victim: &Arc<TrackedSegment>,
        segments: &[Arc<TrackedSegment>],
    ) -> io::Result<Vec<HintRow>> {
        let mut rows_to_copy = Vec::new();
        let mut retained = RetainedTombstones::default();
        let oldest_dead = oldest_dead_positions(victim, segments);
        for shard in victim.shards().into_iter().filter_map(|shard| self.shard(shard)) {
            let oldest_dead_position = oldest_dead.get(&shard.id);
            for rows in self.segment_rows(victim, shard.id)?.chunks(LOOKUPS_PER_LOCK) {
                let guard = shard.rows.read();
                for (number, row) in rows.iter().enumerate() {
                    for later in to_prefetch(rows, number, BUCKET_PREFETCH_DISTANCE) {
                        guard
                            .index
                            .row_set(later.row_set)
                            .inspect(|index| index.prefetch(later.hash));
                    }
                    let has_older_dead_record =
                        oldest_dead_position.is_some_and(|oldest| *oldest < row.position);
                    let hides_older_record = row.location.is_tombstone()
                        && has_older_dead_record
                        && guard.index.find(row.row_set, row.hash).next().is_none();
                    if hides_older_record {
                        retained.rows += 1;
                        retained.bytes += row.location.length() as u64;
                    }
                    if hides_older_record && guard.has_erasure_list() {
                        // In a busy store it may be retained for ever, so its copy must not have the key. Only
                        // stores with an erasure list are sure never to be opened by a release without removals.
                        rows_to_copy.push(HintRow { event_time: EventTime::default(), ..*row });
                    } else if guard.index.contains(row.row_set, row.entry()) || hides_older_record {
                        rows_to_copy.push(*row);
                    }
                }
            }
        }
        if victim.is_base {
            victim.lifecycle.lock().retained = retained;
        }
        Ok(rows_to_copy)
    }

    fn copy_rows(&self, job: &mut CompactionJob, budget_bytes: u64) -> io::Result<u64> {
        let mut planned_bytes = 0;
        let is_within_budget = |row: &&HintRow| {
            let is_within = planned_bytes < budget_bytes;
            planned_bytes += row.location.length() as u64;
            is_within
        };
        let count = job.rows[job.next_row..].iter().take_while(is_within_budget).count();
        let planned = &job.rows[job.next_row..job.next_row + count];
        job.next_row += count;
        let mut copied_bytes = 0;
        let mut record = Vec::new();
        for rows in planned.chunk_by(|one, other| one.shard == other.shard) {
            let to_address = |row: &HintRow| {
                let victim = job.victims.iter().find(|victim| victim.slot == row.location.slot());
                RecordAddress {
                    tracked: victim.expect("the rows are of victims"),
                    location: row.location,
                }
            };
            let addresses: Vec<_> = rows.iter().map(to_address).collect();
            let mut copy = |index: usize, stored: &[u8]| {
                let row = rows[index];
                record.clear();
                // A corrupt record stays where it is until it is repaired, and so does its segment.
                let Some(verified) =
                    self.verify_record(row.shard, row.hash, addresses[index], stored, &mut record)
                else {
                    return Ok(());
                };
                copied_bytes += stored.len() as u64;
                let output = match &mut job.output {
                    Some(output) => output,
                    none => none.insert(BaseSegmentWriter::create(self, job.created_after_group)?),
                };
                if row.is_removal() && !verified.is_removal() {
                    let (row, removal) = to_removal(row, &verified);
                    return output.push(row, &removal);
                }
                output.push(row, stored)
            };
            let mut result = Ok(());
            read_records(&addresses, |index, stored, _| {
                if result.is_ok() {
                    result = stored.and_then(|stored| copy(index, stored));
                }
            });
            result?;
        }
        Ok(copied_bytes)
    }
}

/// Returns the stored form of a removal that hides the same older records as a tombstone.
fn to_removal(row: HintRow, tombstone: &RecordView<'_>) -> (HintRow, Vec<u8>) {
    let schema = RowSchema::new(row.row_set, tombstone.schema_version(), Vec::new());
    let mut removal = UnsealedRecord::removal(KeyDigest::new(tombstone.key(), 0), &schema);
    seal(&mut removal.bytes, row.position);
    let removal = RecordView::parse(&removal.bytes).expect("it was just encoded");
    let mut stored = Vec::new();
    let length = pack_record(&removal, &mut stored);
    let old = row.location;
    let location = RecordLocation::new(old.slot(), old.offset(), length, old.flags());
    (HintRow { location, ..row }, stored)
}

/// How much it is worth to compact a segment: the score grows with the fraction of its dead bytes
/// and with its age in write groups. `None` if the segment has too many live bytes.
fn compaction_score(tracked: &TrackedSegment, last_group: u64) -> Option<f64> {
    let lifecycle = tracked.lifecycle.lock();
    if lifecycle.hint.is_none() || tracked.is_damaged() {
        return None;
    }
    let needed_bytes = tracked.live_bytes() + lifecycle.retained.bytes;
    let live_fraction = needed_bytes as f64 / tracked.segment.size_bytes() as f64;
    let age = last_group.saturating_sub(lifecycle.last_group) as f64 + 1.0;
    (live_fraction < COMPACTION_LIVE_FRACTION)
        .then(|| (1.0 - live_fraction) * age / (1.0 + live_fraction))
}

/// For each shard, the smallest position in the other segments with dead records. A restart could
/// load such a record if no tombstone hid it. Retained tombstones need no hiding; if they counted,
/// those of two segments would retain each other.
fn oldest_dead_positions(
    victim: &Arc<TrackedSegment>,
    segments: &[Arc<TrackedSegment>],
) -> BTreeMap<ShardId, Position> {
    let mut oldest = BTreeMap::<ShardId, Position>::new();
    let mut update = |shard, position: Position| {
        let smallest = oldest.entry(shard).or_insert(position);
        *smallest = (*smallest).min(position);
    };
    for tracked in segments.iter().filter(|tracked| !Arc::ptr_eq(tracked, victim)) {
        let lifecycle = tracked.lifecycle.lock();
        if let Some(hint) = &lifecycle.hint
            && hint.row_count() > tracked.live_rows() + lifecycle.retained.rows
        {
            hint.sections
                .iter()
                .filter(|section| section.row_count > 0)
                .for_each(|section| update(section.shard, section.smallest_position));
        }
        for (shard, hint) in &lifecycle.unwritten_hint.shards {
            // The rows of a log segment are in the order of their positions.
            let rows = hint.rows.iter().take(if tracked.is_base { usize::MAX } else { 1 });
            rows.for_each(|row| update(*shard, row.position));
        }
    }
    oldest
}

impl CompactionJob {
    fn abandon(self) {
        if let Some(output) = self.output {
            output.abandon();
        }
    }
}
