//! The only writer of the store. Append, write, sync, commit and truncate are steps that the driver
//! calls.
//!
//! Rows are visible only after their entry is committed, and an entry can be committed only after
//! it is written. The driver decides whether it must be synced before that. A failed write or sync
//! is final.

mod append;
mod commit;
mod truncate;

use crate::{
    config::GROUP_BYTES,
    error::{StoreOpenError, TruncateError},
    segment::{self, SegmentLogWriter, SegmentWriteError},
    segment_table::{SegmentLifecycle, TrackedSegment},
    state::{ShardState, StateRecord},
    store::Store,
    uncommitted::UncommittedQueue,
};
use bytes::Bytes;
use proto::{
    id::{LogPosition, Position, RowSetId, ShardId},
    time::EventTime,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

pub use append::AppendReceipt;

pub struct StoreWriter {
    pub(crate) store: Arc<Store>,
    pub(crate) log: SegmentLogWriter,
    pub(crate) current_tracked: Option<Arc<TrackedSegment>>,
    pub(crate) shards: BTreeMap<ShardId, ShardWriteState>,
    /// Commit points that changed since the last group. The next group stores them.
    unlogged_commits: BTreeMap<ShardId, Position>,
    /// The current segment when [`Self::rotate_old_segment`] first saw it: its id, the time, and
    /// the last group of the log.
    current_first_seen: Option<(segment::SegmentId, u64, u64)>,
}

/// The state of a shard that only the writer knows.
#[derive(Default)]
pub(crate) struct ShardWriteState {
    pub(crate) last: LogPosition,
    pub(crate) uncommitted: UncommittedQueue,
}

/// Groups that are to be written to the disk; see [`segment::SegmentWriteBatch`]. Batches must be
/// written and synced in the order in which they were taken.
pub struct StoreWriteBatch {
    segment_batch: segment::SegmentWriteBatch,
    store: Arc<Store>,
}

impl StoreWriter {
    pub(crate) fn new(
        store: Arc<Store>,
        log: SegmentLogWriter,
        shards: BTreeMap<ShardId, ShardWriteState>,
    ) -> Self {
        let last = log.last_group();
        for group in [
            &store.progress.appended_group,
            &store.progress.written_group,
            &store.progress.synced_group,
            &store.progress.last_commit_group,
        ] {
            group.store(last, Ordering::Release);
        }
        Self {
            store,
            log,
            current_tracked: None,
            shards,
            unlogged_commits: BTreeMap::new(),
            current_first_seen: None,
        }
    }

    /// The state that is shared with readers and background steps.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// The last entry of a shard that was appended and not truncated.
    pub fn log_end(&self, shard: ShardId) -> LogPosition {
        self.shards.get(&shard).map_or(LogPosition::default(), |shard| shard.last)
    }

    /// The newest uncommitted image of a row, which a merge must start from. `None` if the
    /// committed row is the newest.
    pub fn newest_uncommitted(
        &self,
        shard: ShardId,
        row_set: RowSetId,
        hash: u64,
        key: &[u8],
    ) -> Option<Bytes> {
        self.shards.get(&shard)?.uncommitted.newest_image(row_set, hash, key)
    }

    /// The uncommitted entries of a shard, oldest first.
    pub fn uncommitted_entries(&self, shard: ShardId) -> impl Iterator<Item = Bytes> {
        self.shards
            .get(&shard)
            .into_iter()
            .flat_map(|shard| shard.uncommitted.iter())
            .map(|entry| entry.bytes.clone())
    }

    /// Whether a write or sync has failed. The process must then restart.
    pub fn has_failed(&self) -> bool {
        self.log.has_failed()
    }

    /// Takes the appended groups, for another thread to write and sync.
    pub fn take_batch(&mut self) -> StoreWriteBatch {
        StoreWriteBatch { segment_batch: self.log.take_batch(), store: Arc::clone(&self.store) }
    }

    /// Records that a batch was synced. Later groups contain this information, which helps recovery
    /// to distinguish corruption from a torn tail.
    pub fn note_synced(&mut self, synced: segment::SyncReceipt) {
        self.log.note_synced(synced);
    }

    /// Writes and syncs all appended groups.
    pub fn sync(&mut self) -> Result<segment::SyncReceipt, SegmentWriteError> {
        let mut batch = self.take_batch();
        batch.write()?;
        let synced = batch.sync()?;
        self.note_synced(synced);
        Ok(synced)
    }

    /// Starts a segment with the states of all shards and makes it durable.
    pub(crate) fn start_durable_segment(&mut self) -> Result<(), StoreOpenError> {
        self.start_segment()?;
        self.sync()?;
        Ok(())
    }

    fn start_segment(&mut self) -> Result<(), segment::GroupAppendError> {
        self.start_segment_with_head(None)?;
        let last = self.log.last_group();
        let progress = &self.store.progress;
        progress.appended_group.store(last, Ordering::Release);
        progress.last_commit_group.store(last, Ordering::Release);
        Ok(())
    }

    /// Whether an entry after this position may change an erasure list, whether it is committed or not.
    pub fn has_erasure_after(&self, shard: ShardId, position: Position) -> bool {
        self.shards.get(&shard).is_some_and(|shard| shard.uncommitted.last_erasure > position)
    }

    /// Starts a new segment if the current one is so old that its dead rows must be erased soon: a
    /// segment cannot be compacted while it is written to. Call it regularly. A segment without new
    /// groups stays, unless an older segment waits for the head of the next one.
    pub fn rotate_old_segment(&mut self) -> Result<(), segment::GroupAppendError> {
        let now = self.store.wall_millis();
        let last = self.log.last_group();
        let current = self.log.current().map(|(segment, _)| segment.id);
        let Some(id) = current else { return Ok(()) };
        let current_since = self.current_first_seen.get_or_insert((id, now, last));
        if current_since.0 != id {
            *current_since = (id, now, last);
        }
        let (_, started, first_seen_group) = *current_since;
        let age = Duration::from_millis(now.saturating_sub(started));
        if age <= self.store.settings.erase_within / 4 {
            return Ok(());
        }
        // Entries may have been appended before the segment was first seen here.
        let has_new_groups = last > first_seen_group || !self.current_segment().shards().is_empty();
        if has_new_groups || self.has_uncovered_segment() {
            self.start_segment()?;
        }
        Ok(())
    }

    /// Whether the last entries of a segment were committed after the current segment began. That segment can be
    /// deleted only when a later head has recorded their effect, and an idle store would never write one.
    fn has_uncovered_segment(&self) -> bool {
        self.store.segments.all().iter().filter(|tracked| !tracked.is_base).any(|tracked| {
            let lifecycle = tracked.lifecycle.lock();
            lifecycle.end.is_some()
                && lifecycle.uncommitted_entries == 0
                && lifecycle.covered_by_group.is_none()
        })
    }

    /// Appends a group that contains only commit points. The driver calls this when no further
    /// entry logs them. Once the group is synced, a restart restores these commits, and segments
    /// that wait for them can be deleted.
    pub fn log_commits(&mut self) -> Result<(), segment::GroupAppendError> {
        if self.unlogged_commits.is_empty() {
            return Ok(());
        }
        self.append_group(&[]).map(|_| ())
    }

    /// Raises the expiry watermark of `row_set`. Rows with an earlier event time disappear immediately
    /// and permanently.
    pub fn raise_expiry_watermark(
        &mut self,
        row_set: RowSetId,
        watermark: EventTime,
    ) -> Result<(), segment::GroupAppendError> {
        // Log the watermark first: a restart must not load rows that were purged because of it.
        let watermarks = vec![(row_set, watermark.max(self.store.expiry_watermark(row_set)))];
        self.append_internal(&[StateRecord::ExpiryWatermarks(watermarks).to_entry()])?;
        self.store.row_sets.write().raise_expiry_watermark(row_set, watermark);
        self.store
            .progress
            .has_dropped_row_sets
            .fetch_or(watermark == EventTime::MAX, Ordering::AcqRel);
        Ok(())
    }

    /// The shard's committed state, completed with the end of its log.
    pub(crate) fn full_state(&self, shard: ShardId) -> ShardState {
        let state = self.store.shard(shard).map(|shard| shard.rows.read().state.clone());
        ShardState { last: self.log_end(shard), ..state.unwrap_or_default() }
    }

    /// The entries at the head of each segment.
    fn segment_head(&self) -> Vec<Bytes> {
        let watermarks =
            StateRecord::ExpiryWatermarks(self.store.row_sets.read().expiry_watermarks())
                .to_entry();
        let shards = self.store.all_shards();
        let states = shards
            .iter()
            .map(|shard| StateRecord::Shard(shard.id, self.full_state(shard.id)).to_entry());
        std::iter::once(watermarks).chain(states).collect()
    }

    /// The bookkeeping of the segment that is being written.
    pub(crate) fn current_segment(&mut self) -> Arc<TrackedSegment> {
        let segment = self
            .log
            .current()
            .map(|(segment, _)| Arc::clone(segment))
            .expect("a group was appended before");
        if let Some(tracked) =
            self.current_tracked.as_ref().filter(|tracked| tracked.segment.id == segment.id)
        {
            return Arc::clone(tracked);
        }
        let tracked = self.store.segments.add(|slot| {
            let lifecycle = SegmentLifecycle {
                last_group: segment.header.first_group - 1,
                ..SegmentLifecycle::default()
            };
            TrackedSegment::new(slot, Arc::clone(&segment), false, lifecycle)
        });
        if let Some(previous) = self.current_tracked.replace(Arc::clone(&tracked)) {
            previous.lifecycle.lock().end = Some(segment.header.previous_end);
        }
        tracked
    }
}

/// Splits entries into ranges whose total size fits one write group.
pub(crate) fn split_into_groups(
    lengths: impl Iterator<Item = usize>,
) -> Vec<std::ops::Range<usize>> {
    let mut ranges = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    let mut end = 0;
    for length in lengths {
        if bytes > 0 && bytes + length > GROUP_BYTES {
            ranges.push(start..end);
            start = end;
            bytes = 0;
        }
        bytes += length;
        end += 1;
    }
    if start < end {
        ranges.push(start..end);
    }
    ranges
}

impl StoreWriteBatch {
    /// Whether there is nothing to write and sync.
    pub fn is_empty(&self) -> bool {
        self.segment_batch.is_empty()
    }

    /// Writes the groups. After that their entries can be committed, if copies on other nodes make
    /// them safe.
    pub fn write(&mut self) -> Result<(), SegmentWriteError> {
        self.segment_batch.write()?;
        self.store
            .progress
            .written_group
            .fetch_max(self.segment_batch.last_group(), Ordering::AcqRel);
        Ok(())
    }

    /// The number of the last group in the batch.
    pub fn last_group(&self) -> u64 {
        self.segment_batch.last_group()
    }

    /// The size of the batch's groups, and of the batches merged into it, in bytes.
    pub fn bytes(&self) -> u64 {
        self.segment_batch.bytes()
    }

    /// Merges an earlier batch into this one. Both must be written. Syncing this batch syncs the
    /// earlier one too.
    pub fn merge(&mut self, earlier: Self) {
        self.segment_batch.merge(earlier.segment_batch);
    }

    /// Makes the groups durable.
    pub fn sync(self) -> Result<segment::SyncReceipt, SegmentWriteError> {
        let synced = self.segment_batch.sync()?;
        self.store.progress.synced_group.fetch_max(synced.last_group, Ordering::AcqRel);
        Ok(synced)
    }
}

impl From<segment::GroupAppendError> for crate::error::EntryAppendError {
    fn from(error: segment::GroupAppendError) -> Self {
        Self::Log { error, appended: 0 }
    }
}

impl TruncateError {
    pub(crate) fn below_commit(shard: ShardId, commit: Position, after: Position) -> Self {
        Self::BelowCommit { shard, commit, after }
    }
}
