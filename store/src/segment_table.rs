//! The store's bookkeeping of segments: their live rows, uncommitted entries and hint files.

use crate::{
    hint::{HintContent, HintFile, HintRow},
    index_entry::{RecordLocation, SLOTS, SegmentSlot},
    row_sets::RowSetTable,
    segment::Segment,
    usage::StorageUsage,
};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use proto::{
    hlc::Hlc,
    id::{RowSetId, ShardId},
    time::EventTime,
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

/// A segment in a slot of the table.
pub(crate) struct TrackedSegment {
    pub(crate) slot: SegmentSlot,
    pub(crate) segment: Arc<Segment>,
    pub(crate) is_base: bool,
    live_bytes: AtomicU64,
    live_rows: AtomicU64,
    /// By row set. They stand in for the event times of single rows, for which the index has no space.
    event_times: RwLock<BTreeMap<RowSetId, EventTimeBounds>>,
    /// A row of the segment cannot be read. The segment is not compacted, so that its index entries
    /// stay valid for the repair.
    pub(crate) is_damaged: AtomicBool,
    pub(crate) lifecycle: Mutex<SegmentLifecycle>,
}

/// Bounds of the event times of a row set's live rows in a segment.
#[derive(Debug, Clone, Copy)]
struct EventTimeBounds {
    newest: EventTime,
    oldest: EventTime,
    oldest_tombstone: EventTime,
}

/// The data that changes while the segment is written, committed and compacted.
#[derive(Default)]
pub(crate) struct SegmentLifecycle {
    /// The end of the last group in the file; known once the segment is full.
    pub(crate) end: Option<u64>,
    /// For a base segment, the last group of the log when its rows were looked up.
    pub(crate) last_group: u64,
    /// The number of entries that are neither committed nor truncated.
    pub(crate) uncommitted_entries: u64,
    /// The content of the segment's hint file, collected until the file is written.
    pub(crate) unwritten_hint: HintContent,
    /// The segment contains a *Truncate* entry, so older log segments must be deleted first.
    pub(crate) has_truncations: bool,
    pub(crate) hint: Option<Arc<HintFile>>,
    /// The write group with shard states that cover all entries of this log segment. Before that
    /// group is durable, the segment is not deleted: a restart would need its entries to restore
    /// the applied watermarks.
    pub(crate) covered_by_group: Option<u64>,
    /// What compaction found when it last examined the segment. Reset when any segment is deleted.
    pub(crate) retained: RetainedTombstones,
}

/// Tombstones that have left the index, but still hide dead records of other segments from a restart.
#[derive(Default, Clone, Copy)]
pub(crate) struct RetainedTombstones {
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
}

impl TrackedSegment {
    pub(crate) fn new(
        slot: SegmentSlot,
        segment: Arc<Segment>,
        is_base: bool,
        lifecycle: SegmentLifecycle,
    ) -> Self {
        Self {
            slot,
            segment,
            is_base,
            live_bytes: AtomicU64::new(0),
            live_rows: AtomicU64::new(0),
            event_times: RwLock::default(),
            is_damaged: AtomicBool::new(false),
            lifecycle: Mutex::new(lifecycle),
        }
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn live_rows(&self) -> u64 {
        self.live_rows.load(Ordering::Relaxed)
    }

    pub(crate) fn add_live(&self, usage: StorageUsage) {
        self.live_bytes.fetch_add(usage.bytes, Ordering::Relaxed);
        self.live_rows.fetch_add(usage.rows, Ordering::Relaxed);
    }

    fn subtract_live(&self, usage: StorageUsage) {
        self.live_bytes.fetch_sub(usage.bytes, Ordering::Relaxed);
        self.live_rows.fetch_sub(usage.rows, Ordering::Relaxed);
    }

    /// The shards with committed entries or rows in the segment, in ascending order.
    pub(crate) fn shards(&self) -> Vec<ShardId> {
        let lifecycle = self.lifecycle.lock();
        match &lifecycle.hint {
            Some(hint) => hint.sections.iter().map(|section| section.shard).collect(),
            None => lifecycle.unwritten_hint.shards.keys().copied().collect(),
        }
    }

    /// Widens the bounds of event times to these rows. It must be called before a reader can find them in the index.
    pub(crate) fn note_event_times(&self, rows: &[HintRow]) {
        for rows in rows.chunk_by(|one, other| one.row_set == other.row_set) {
            let mut event_times = self.event_times.write();
            let bounds = event_times.entry(rows[0].row_set).or_insert(EventTimeBounds {
                newest: EventTime::default(),
                oldest: EventTime::MAX,
                oldest_tombstone: EventTime::MAX,
            });
            for row in rows {
                bounds.newest = bounds.newest.max(row.event_time);
                bounds.oldest = bounds.oldest.min(row.event_time);
                if row.location.is_tombstone() {
                    bounds.oldest_tombstone = bounds.oldest_tombstone.min(row.event_time);
                }
            }
        }
    }

    /// No live row of the row set in this segment has a later event time.
    pub(crate) fn newest_event_time(&self, row_set: RowSetId) -> EventTime {
        self.event_times.read().get(&row_set).map_or(EventTime::MAX, |bounds| bounds.newest)
    }

    /// Replaces the lower bounds of all row sets.
    pub(crate) fn set_oldest_event_times(&self, time: EventTime) {
        for bounds in self.event_times.write().values_mut() {
            bounds.oldest = time;
            bounds.oldest_tombstone = time;
        }
    }

    /// Whether the sweep may find a row, if no shard has a greater tombstone watermark than this.
    pub(crate) fn may_have_purgeable_rows(
        &self,
        row_sets: &RowSetTable,
        tombstone_watermark: Hlc,
    ) -> bool {
        self.live_rows() > 0
            && self.event_times.read().iter().any(|(row_set, bounds)| {
                let policy = row_sets.purge_policy(*row_set);
                bounds.oldest < policy.expiry_watermark
                    || policy.may_collect(bounds.oldest_tombstone, tombstone_watermark)
            })
    }
}

/// All segments by slot.
#[derive(Default)]
pub(crate) struct SegmentTable {
    slots: RwLock<Vec<Option<Arc<TrackedSegment>>>>,
    /// A read that has found rows in the index holds this lock until it has read them, so that
    /// their segments stay. It waits for the locks of shards meanwhile, so nobody with the lock of
    /// a shard may remove a segment.
    removal: RwLock<()>,
    size_bytes: AtomicU64,
}

/// The segments while none is added or removed. Nobody may wait for the lock of a shard with it.
pub(crate) struct SegmentSlots<'a>(RwLockReadGuard<'a, Vec<Option<Arc<TrackedSegment>>>>);

impl SegmentSlots<'_> {
    /// The segment in `slot`. Index entries point only at segments in the table, so it exists.
    pub(crate) fn get(&self, slot: SegmentSlot) -> &Arc<TrackedSegment> {
        let found = self.0.get(slot.0 as usize).and_then(Option::as_ref);
        found.expect("index entries point only at segments in the table")
    }

    /// Counts rows that have entered an index.
    pub(crate) fn add_rows(&self, locations: impl IntoIterator<Item = RecordLocation>) {
        self.sum_by_segment(locations, TrackedSegment::add_live);
    }

    /// Counts rows that have left an index.
    pub(crate) fn remove_rows(&self, locations: impl IntoIterator<Item = RecordLocation>) {
        self.sum_by_segment(locations, TrackedSegment::subtract_live);
    }

    /// Passes on the sum of each run of locations in one segment. Atomic counters are too slow for each row.
    fn sum_by_segment(
        &self,
        locations: impl IntoIterator<Item = RecordLocation>,
        count: impl Fn(&TrackedSegment, StorageUsage),
    ) {
        let mut locations = locations.into_iter().peekable();
        while let Some(first) = locations.next() {
            let mut usage = StorageUsage::from(first);
            while let Some(next) = locations.next_if(|next| next.slot() == first.slot()) {
                usage += next.into();
            }
            count(self.get(first.slot()), usage);
        }
    }
}

impl SegmentTable {
    /// Keeps all segments in the table while the guard exists.
    pub(crate) fn pin(&self) -> RwLockReadGuard<'_, ()> {
        self.removal.read()
    }

    /// Locks the table, to find many segments at once.
    pub(crate) fn lock_slots(&self) -> SegmentSlots<'_> {
        SegmentSlots(self.slots.read())
    }

    /// Adds the segment that `create` creates to the first free slot.
    pub(crate) fn add(
        &self,
        create: impl FnOnce(SegmentSlot) -> TrackedSegment,
    ) -> Arc<TrackedSegment> {
        let mut slots = self.slots.write();
        let free_index = slots.iter().position(Option::is_none).unwrap_or(slots.len());
        let slot =
            SegmentSlot(u32::try_from(free_index).expect("there are fewer segments than slots"));
        assert!(slot.0 < SLOTS, "the store refuses writes long before all slots are used");
        let tracked = Arc::new(create(slot));
        if free_index == slots.len() {
            slots.push(None);
        }
        slots[free_index] = Some(Arc::clone(&tracked));
        self.size_bytes.fetch_add(tracked.segment.size_bytes(), Ordering::Relaxed);
        tracked
    }

    /// The segment in `slot`. Index entries point only at segments in the table, so it exists.
    pub(crate) fn get(&self, slot: SegmentSlot) -> Arc<TrackedSegment> {
        Arc::clone(self.lock_slots().get(slot))
    }

    /// Empties a slot that no index entry points at any more.
    pub(crate) fn remove(&self, slot: SegmentSlot) -> Option<Arc<TrackedSegment>> {
        let _removal = self.removal.write();
        let removed = self.slots.write()[slot.0 as usize].take()?;
        self.size_bytes.fetch_sub(removed.segment.size_bytes(), Ordering::Relaxed);
        Some(removed)
    }

    /// The size of all segments.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    /// All segments, oldest first. A disk has thousands, so this is too slow to call for a request.
    pub(crate) fn all(&self) -> Vec<Arc<TrackedSegment>> {
        let mut all: Vec<_> = self.slots.read().iter().flatten().map(Arc::clone).collect();
        all.sort_by_key(|tracked| tracked.segment.id);
        all
    }

    /// All segments, with their slots as indexes.
    pub(crate) fn by_slot(&self) -> Vec<Option<Arc<TrackedSegment>>> {
        self.slots.read().clone()
    }
}
