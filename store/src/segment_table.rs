//! The store's bookkeeping of segments: their live rows, uncommitted entries and hint files.

use crate::{
    hint::{HintContent, HintFile},
    index_entry::{RecordLocation, SLOTS, SegmentSlot},
    segment::{Segment, SegmentId},
};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

/// A segment in a slot of the table.
pub(crate) struct TrackedSegment {
    pub(crate) slot: SegmentSlot,
    pub(crate) segment: Arc<Segment>,
    pub(crate) is_base: bool,
    live_bytes: AtomicU64,
    live_rows: AtomicU64,
    /// A row of the segment cannot be read. The segment is not compacted, so that its index entries
    /// stay valid for the repair.
    pub(crate) is_damaged: AtomicBool,
    pub(crate) lifecycle: Mutex<SegmentLifecycle>,
}

/// The data that changes while the segment is written, committed and compacted.
#[derive(Default)]
pub(crate) struct SegmentLifecycle {
    /// The end of the last group in the file; known once the segment is full.
    pub(crate) end: Option<u64>,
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

    pub(crate) fn add_row(&self, location: RecordLocation) {
        self.live_bytes.fetch_add(location.length() as u64, Ordering::Relaxed);
        self.live_rows.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn remove_row(&self, location: RecordLocation) {
        self.live_bytes.fetch_sub(location.length() as u64, Ordering::Relaxed);
        self.live_rows.fetch_sub(1, Ordering::Relaxed);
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
        assert!(
            slot.0 < SLOTS,
            "the table has space for a million segments, more than any disk holds"
        );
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

    /// The id of the segment in `slot`.
    pub(crate) fn segment_id(&self, slot: SegmentSlot) -> SegmentId {
        self.lock_slots().get(slot).segment.id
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

    /// Moves a row from the counters of its old segment to those of its new one.
    pub(crate) fn move_row(&self, old: Option<RecordLocation>, new: Option<RecordLocation>) {
        let segments = self.lock_slots();
        if let Some(old) = old {
            segments.get(old.slot()).remove_row(old);
        }
        if let Some(new) = new {
            segments.get(new.slot()).add_row(new);
        }
    }
}
