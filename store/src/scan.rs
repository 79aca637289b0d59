//! Reads all rows of some views in one shard at one applied position, for exports and backups.
//!
//! The scan collects the locations of the rows under one read lock and pins their segments. It
//! therefore reads the rows as they were at that moment, whatever is written or compacted
//! meanwhile. Only the locations are in memory, never all rows.

use crate::{
    hash_ranges::{HashRangeSet, hash_range_of},
    index::{IndexCursor, RowIndex},
    index_entry::{IndexEntry, RecordLocation, SegmentSlot},
    segment_table::TrackedSegment,
    snapshot::SnapshotScanError,
    store::Store,
    views::ViewNumber,
};
use bytes::{Bytes, BytesMut};
use proto::{
    id::{Position, ShardId, ViewId},
    time::EventTime,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    iter::successors,
    sync::Arc,
};

/// Writes to the shard wait while a sample searches its index. These tables have about 300,000 rows.
const MAX_SAMPLED_TABLES: usize = 64;

/// The rows of some views in one shard, read in the order in which they lie on disk.
pub struct ViewScan {
    store: Arc<Store>,
    shard: ShardId,
    views: BTreeSet<ViewId>,
    applied: Position,
    locations: std::vec::IntoIter<(u64, RecordLocation)>,
    pinned: BTreeMap<u32, Arc<TrackedSegment>>,
    includes_tombstones: bool,
}

impl Store {
    /// Starts a scan of all rows of `view` in `shard`.
    pub fn scan_view(
        self: &Arc<Self>,
        shard: ShardId,
        view: ViewId,
    ) -> Result<ViewScan, SnapshotScanError> {
        self.scan_views(shard, BTreeSet::from([view]))
    }

    /// Starts a scan of all rows of `views` in `shard`, at one applied position.
    pub fn scan_views(
        self: &Arc<Self>,
        shard: ShardId,
        views: BTreeSet<ViewId>,
    ) -> Result<ViewScan, SnapshotScanError> {
        self.scan_hash_ranges(shard, views, HashRangeSet::ALL)
    }

    /// As [`Self::scan_views`], limited to some of the shard's hash ranges.
    pub fn scan_hash_ranges(
        self: &Arc<Self>,
        shard: ShardId,
        views: BTreeSet<ViewId>,
        ranges: HashRangeSet,
    ) -> Result<ViewScan, SnapshotScanError> {
        self.begin_scan(shard, views, |index, views| find_locations(index, views, ranges))
    }

    /// Starts a scan of at most `row_count` rows with event times from `since` on. Their hashes choose them, so
    /// they are as good as random.
    pub fn sample_view(
        self: &Arc<Self>,
        shard: ShardId,
        view: ViewId,
        row_count: usize,
        since: EventTime,
    ) -> Result<ViewScan, SnapshotScanError> {
        self.begin_scan(shard, BTreeSet::from([view]), |index, views| {
            let first = index.walk(IndexCursor(0));
            let tables = successors(Some(first), |(_, next)| next.map(|next| index.walk(next)));
            let entries = tables.take(MAX_SAMPLED_TABLES).flat_map(|(entries, _)| entries);
            let rows = entries.filter(|it| {
                views.contains(&it.view_and_event_time.view())
                    && it.view_and_event_time.event_time() >= since
                    && !it.location.is_tombstone()
            });
            rows.take(row_count).map(|it| (it.hash, it.location)).collect()
        })
    }

    fn begin_scan(
        self: &Arc<Self>,
        shard: ShardId,
        views: BTreeSet<ViewId>,
        find: impl FnOnce(&RowIndex, &BTreeSet<ViewNumber>) -> Vec<(u64, RecordLocation)>,
    ) -> Result<ViewScan, SnapshotScanError> {
        let incomplete = || SnapshotScanError::Incomplete(shard);
        let numbers: BTreeSet<ViewNumber> = {
            let table = self.views.read();
            views.iter().filter_map(|view| table.find_number(*view)).collect()
        };
        let indexed_shard = self.shard(shard).ok_or_else(incomplete)?;
        let rows = indexed_shard.rows.read();
        if !rows.is_usable() {
            return Err(incomplete());
        }
        let mut locations = find(&rows.index, &numbers);
        let pinned = self.pin(&locations);
        let applied = rows.applied_position();
        drop(rows);
        locations.sort_unstable_by_key(|(_, location)| (location.slot(), location.offset()));
        Ok(ViewScan {
            store: Arc::clone(self),
            shard,
            views,
            applied,
            locations: locations.into_iter(),
            pinned,
            includes_tombstones: false,
        })
    }
}

/// The locations of the rows of these views and hash ranges, with their hashes.
fn find_locations(
    index: &RowIndex,
    views: &BTreeSet<ViewNumber>,
    ranges: HashRangeSet,
) -> Vec<(u64, RecordLocation)> {
    // Views beyond the last number share one number: only the record tells to which of them a row
    // belongs.
    let is_selected = |entry: &&IndexEntry| {
        views.contains(&entry.view_and_event_time.view())
            && ranges.contains(hash_range_of(entry.hash))
    };
    let start = |order| ranges.next_start(order).map(IndexCursor);
    let mut locations = Vec::new();
    let mut cursor = start(0).filter(|_| !views.is_empty());
    while let Some(current) = cursor {
        let (entries, next) = index.walk(current);
        let selected = entries.iter().filter(is_selected);
        locations.extend(selected.map(|entry| (entry.hash, entry.location)));
        cursor = next.and_then(|IndexCursor(order)| start(order));
    }
    locations
}

impl Store {
    /// The segments of these locations. Their files stay readable as long as the result exists.
    fn pin(&self, locations: &[(u64, RecordLocation)]) -> BTreeMap<u32, Arc<TrackedSegment>> {
        let mut pinned = BTreeMap::new();
        // Writes to the shard wait meanwhile, and searching the map for each row would be slow.
        let mut is_pinned = Vec::new();
        for (_, location) in locations {
            let SegmentSlot(slot) = location.slot();
            is_pinned.resize(is_pinned.len().max(slot as usize + 1), false);
            if !std::mem::replace(&mut is_pinned[slot as usize], true) {
                pinned.insert(slot, self.segments.get(location.slot()));
            }
        }
        pinned
    }
}

impl ViewScan {
    /// The applied position that the rows reflect.
    pub fn applied_position(&self) -> Position {
        self.applied
    }

    /// Includes tombstones. A caller that merges the rows needs them, since otherwise deleted rows
    /// would reappear.
    #[must_use]
    pub fn with_tombstones(mut self) -> Self {
        self.includes_tombstones = true;
        self
    }

    /// The next records, concatenated, about `bytes` bytes of them; `None` at the end.
    pub fn next_records(&mut self, bytes: usize) -> Result<Option<Bytes>, SnapshotScanError> {
        let mut records = BytesMut::new();
        while records.len() < bytes {
            let Some((hash, location)) = self.locations.next() else {
                break;
            };
            if location.is_tombstone() && !self.includes_tombstones {
                continue;
            }
            let SegmentSlot(slot) = location.slot();
            let tracked = &self.pinned[&slot];
            let start = records.len();
            records.resize(start + location.length(), 0);
            tracked.segment.file()?.read_at(location.offset(), &mut records[start..])?;
            let record_bytes = &records[start..];
            let verified =
                self.store.verify_record(self.shard, hash, tracked, location, record_bytes);
            let Some(record) = verified else {
                return Err(SnapshotScanError::Damaged(self.shard));
            };
            if !self.views.contains(&record.view()) {
                records.truncate(start);
            }
        }
        Ok((!records.is_empty()).then(|| records.freeze()))
    }
}
