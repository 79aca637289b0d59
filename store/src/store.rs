//! The state that readers, the writer and background steps share. The child modules are the parts of
//! [`Store`] that have state of their own.

pub(crate) mod corruption;
pub(crate) mod counters;
mod erasure;
pub(crate) mod log_consumers;
pub(crate) mod maintenance;

use crate::{
    cache::RowCache,
    config::StoreConfig,
    hash_ranges::HashRangeWrites,
    index::RowSetIndex,
    recover::LoadQueue,
    row_sets::RowSetTable,
    segment::SegmentDirectory,
    segment_table::SegmentTable,
    shard::{Shard, ShardRows},
    state::{ShardHealth, ShardState, StoredWatermark},
    tail::TailCache,
    usage::{RowSetContents, StorageUsage, WriteActivity},
};
use bytes::Bytes;
use corruption::CorruptRowMap;
use counters::AtomicStoreCounters;
use log_consumers::LogConsumerMap;
use maintenance::MaintenanceState;
use parking_lot::{Mutex, RwLock};
use proto::{
    hlc::Hlc,
    id::{Position, RowSetId, ShardId, StoreId, StreamKey},
    time::EventTime,
    tombstone::TombstoneWatermarks,
};
use smallvec::SmallVec;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

/// The rows of one node. Any number of threads can read at the same time.
pub struct Store {
    pub(crate) settings: StoreConfig,
    pub(crate) directory: Arc<SegmentDirectory>,
    pub(crate) shards: RwLock<Vec<Option<Arc<Shard>>>>,
    pub(crate) segments: SegmentTable,
    pub(crate) cache: RowCache,
    pub(crate) row_sets: RwLock<RowSetTable>,
    pub(crate) write_activity: Mutex<BTreeMap<(RowSetId, ShardId), WriteActivity>>,
    pub(crate) tail: Mutex<TailCache>,
    pub(crate) corrupt_rows: Mutex<CorruptRowMap>,
    pub(crate) log_consumers: Mutex<LogConsumerMap>,
    pub(crate) maintenance: Mutex<MaintenanceState>,
    pub(crate) load_queue: Mutex<LoadQueue>,
    /// Of dropped row sets and shards, until the sweep has taken them apart.
    pub(crate) discarded_indexes: Mutex<Vec<RowSetIndex>>,
    /// Held while a shard is reset; see [`Self::last_group_before_lookup`].
    pub(crate) reset: Mutex<()>,
    pub(crate) progress: LogProgress,
    pub(crate) counters: AtomicStoreCounters,
}

/// The progress of the log, visible to all threads.
#[derive(Default)]
pub(crate) struct LogProgress {
    pub(crate) appended_group: AtomicU64,
    pub(crate) written_group: AtomicU64,
    pub(crate) synced_group: AtomicU64,
    /// The group that records the latest commit points. Once it is synced, a restart restores
    /// everything that the indexes contain now.
    pub(crate) last_commit_group: AtomicU64,
    /// The largest HLC timestamp of a committed entry of any shard.
    pub(crate) largest_hlc: AtomicU64,
    /// The latest wall-clock time that the driver reported, in milliseconds since 1970.
    pub(crate) wall_millis: AtomicU64,
    /// Whether a row set was dropped since the sweep last looked.
    pub(crate) has_dropped_row_sets: AtomicBool,
    /// The memory that all indexes use, in bytes.
    pub(crate) index_bytes: AtomicU64,
    /// The free space that the file system reported last.
    pub(crate) free_bytes: AtomicU64,
    pub(crate) total_bytes: AtomicU64,
    /// While other files fill the disk: the space (used and free) at which the store has enough
    /// again. Otherwise 0.
    pub(crate) needed_bytes: AtomicU64,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Store({})", self.settings.directory)
    }
}

impl Store {
    pub fn settings(&self) -> &StoreConfig {
        &self.settings
    }

    /// The id of this store. It stays the same as long as the store has its log.
    pub fn id(&self) -> StoreId {
        StoreId(self.directory.owner())
    }

    pub(crate) fn shard(&self, id: ShardId) -> Option<Arc<Shard>> {
        self.shards.read().get(usize::from(id.0)).and_then(Clone::clone)
    }

    pub(crate) fn shard_or_new(&self, id: ShardId) -> Arc<Shard> {
        if let Some(shard) = self.shard(id) {
            return shard;
        }
        let mut shards = self.shards.write();
        let index = usize::from(id.0);
        if shards.len() <= index {
            shards.resize(index + 1, None);
        }
        let shard =
            shards[index].get_or_insert_with(|| Arc::new(Shard::new(id, ShardRows::default())));
        Arc::clone(shard)
    }

    pub(crate) fn all_shards(&self) -> Vec<Arc<Shard>> {
        self.shards.read().iter().flatten().map(Arc::clone).collect()
    }

    /// The shard's committed state; `None` for a shard that was never written.
    pub fn shard_state(&self, shard: ShardId) -> Option<ShardState> {
        Some(self.shard(shard)?.rows.read().state.clone())
    }

    /// The tombstone watermarks of the shard, as far as its log is applied.
    pub fn tombstone_watermarks(&self, shard: ShardId) -> TombstoneWatermarks {
        self.shard(shard).map_or_else(TombstoneWatermarks::default, |shard| {
            let rows = shard.rows.read();
            TombstoneWatermarks {
                complete: rows.state.complete_through(),
                collected: rows.state.tombstone_watermark,
            }
        })
    }

    /// The applied watermark of one replication stream in the shard.
    pub fn applied_watermark(&self, shard: ShardId, stream: StreamKey) -> Option<StoredWatermark> {
        let shard = self.shard(shard)?;
        let rows = shard.rows.read();
        rows.state.streams.get(&stream).copied()
    }

    /// The extras of the stream's last *start* entry that was applied to the shard. They describe
    /// the earlier incarnations of the stream.
    pub fn stream_start(&self, shard: ShardId, stream: StreamKey) -> Option<Bytes> {
        let shard = self.shard(shard)?;
        let rows = shard.rows.read();
        rows.state.stream_starts.get(&stream).cloned()
    }

    /// The applied watermarks of all replication streams in the shard.
    pub fn applied_watermarks(&self, shard: ShardId) -> SmallVec<(StreamKey, StoredWatermark), 4> {
        let Some(shard) = self.shard(shard) else {
            return SmallVec::new();
        };
        let rows = shard.rows.read();
        rows.state.streams.iter().map(|(stream, watermark)| (*stream, *watermark)).collect()
    }

    /// The position up to which the shard's rows are visible; 0 before the first entry.
    pub fn applied_position(&self, shard: ShardId) -> Position {
        self.shard(shard).map_or(Position(0), |shard| shard.rows.read().applied_position())
    }

    /// The last writes to the hash ranges of a shard.
    pub fn hash_range_writes(&self, shard: ShardId) -> HashRangeWrites {
        self.shard(shard).map_or_else(HashRangeWrites::default, |shard| {
            let rows = shard.rows.read();
            let mut writes = rows.range_writes.clone();
            writes.reset_group = rows.state.reset_group;
            writes
        })
    }

    /// The number of rows in the shard's index, tombstones included.
    pub fn row_count(&self, shard: ShardId) -> usize {
        self.shard(shard).map_or(0, |shard| shard.rows.read().index.len())
    }

    /// The rows and bytes of each row set in these shards.
    pub fn usage_by_row_set(
        &self,
        shards: impl Iterator<Item = ShardId>,
    ) -> BTreeMap<RowSetId, StorageUsage> {
        let mut usages = BTreeMap::<RowSetId, StorageUsage>::new();
        self.visit_contents(shards, |row_set, contents| {
            if contents.usage.rows > 0 {
                *usages.entry(row_set).or_default() += contents.usage;
            }
        });
        usages
    }

    /// What a shard has of a row set.
    pub fn row_set_contents(&self, shard: ShardId, row_set: RowSetId) -> RowSetContents {
        let contents =
            |shard: Arc<Shard>| shard.rows.read().index.row_set(row_set).map(RowSetIndex::contents);
        self.shard(shard).and_then(contents).unwrap_or_default()
    }

    /// The largest [`RowSetContents::newest_event_time`] of each row set in some shards, if there is one. It visits each
    /// shard once, however many row sets there are.
    pub fn newest_event_times(
        &self,
        shards: impl IntoIterator<Item = ShardId>,
        row_sets: impl IntoIterator<Item = RowSetId>,
    ) -> BTreeMap<RowSetId, EventTime> {
        let mut times: BTreeMap<_, _> =
            row_sets.into_iter().map(|row_set| (row_set, None)).collect();
        self.visit_contents(shards, |row_set, contents| {
            times.entry(row_set).and_modify(|time| *time = contents.newest_event_time.max(*time));
        });
        times.into_iter().filter_map(|(row_set, time)| Some((row_set, time?))).collect()
    }

    /// The number of tombstones in all indexes.
    pub fn tombstone_count(&self) -> u64 {
        let mut count = 0;
        let shards = self.all_shards().into_iter().map(|shard| shard.id);
        self.visit_contents(shards, |_, contents| count += contents.tombstones);
        count
    }

    fn visit_contents(
        &self,
        shards: impl IntoIterator<Item = ShardId>,
        mut visit: impl FnMut(RowSetId, RowSetContents),
    ) {
        for shard in shards.into_iter().filter_map(|shard| self.shard(shard)) {
            shard
                .rows
                .read()
                .index
                .row_sets()
                .for_each(|(row_set, index)| visit(row_set, index.contents()));
        }
    }

    /// When a row of a row set last changed in a shard, and how many changed in the last hour. `None` if none has since the
    /// store was opened.
    pub fn recent_writes(
        &self,
        shard: ShardId,
        row_set: RowSetId,
        now_millis: u64,
    ) -> Option<(Hlc, u64)> {
        self.write_activity
            .lock()
            .get(&(row_set, shard))
            .map(|activity| (activity.last, activity.rows.sum(now_millis)))
    }

    /// Whether the shard's rows can be read. If not, the shard waits for a new copy from another
    /// replica.
    pub fn health(&self, shard: ShardId) -> ShardHealth {
        self.shard(shard).map_or(ShardHealth::Complete, |shard| shard.rows.read().state.health)
    }

    /// Sets the longest time after its event time at which a row of `row_set` may still arrive. It
    /// decides when tombstones can be collected. The value is not stored, so set it after each
    /// start. Until then all tombstones stay.
    pub fn set_longest_lateness(&self, row_set: RowSetId, max_late: Option<Duration>) {
        self.row_sets.write().set_longest_lateness(row_set, max_late);
    }

    /// The row sets that have rows in a loaded shard, or a watermark or a lateness.
    pub fn row_sets(&self) -> BTreeSet<RowSetId> {
        let mut row_sets: BTreeSet<_> = self.row_sets.read().ids().collect();
        let shards = self.all_shards().into_iter().map(|shard| shard.id);
        self.visit_contents(shards, |row_set, _| row_sets.extend([row_set]));
        row_sets
    }

    /// The expiry watermark of `row_set`: rows with an earlier event time no longer exist.
    pub fn expiry_watermark(&self, row_set: RowSetId) -> EventTime {
        self.row_sets.read().purge_policy(row_set).expiry_watermark
    }

    /// The largest HLC timestamp of any committed entry: the log's own clock.
    pub fn largest_hlc(&self) -> Hlc {
        Hlc(self.progress.largest_hlc.load(Ordering::Acquire))
    }

    pub(crate) fn advance_largest_hlc(&self, hlc: Hlc) {
        self.progress.largest_hlc.fetch_max(hlc.0, Ordering::AcqRel);
    }

    /// Reports the wall-clock time to the store. Background steps use it to erase dead rows from
    /// the disk in time. It may go back, if the clock was ahead.
    pub fn set_wall_time(&self, wall_millis: u64) {
        let latest = &self.progress.wall_millis;
        latest.store(wall_millis, Ordering::Relaxed);
    }

    pub(crate) fn wall_millis(&self) -> u64 {
        self.progress.wall_millis.load(Ordering::Relaxed)
    }

    /// The last write group that was appended.
    pub fn appended_through(&self) -> u64 {
        self.progress.appended_group.load(Ordering::Acquire)
    }

    /// The last write group, for a base segment whose rows are looked up after this call. A reset of their shard
    /// either has already emptied the index, or gets a later group, which voids the copies.
    pub(crate) fn last_group_before_lookup(&self) -> u64 {
        let _reset_guard = self.reset.lock();
        self.appended_through()
    }

    /// The last write group that is durable.
    pub fn synced_through(&self) -> u64 {
        self.progress.synced_group.load(Ordering::Acquire)
    }
}
