//! Admission control for writes: checks the index memory and the disk space.

use crate::{error::StoreFullError, index_entry::SLOTS, store::Store};
use proto::id::{RowSetId, ShardId};
use std::sync::atomic::Ordering;

/// The fraction of the disk that is reserved for compaction and for acknowledged writes.
pub(crate) const DISK_RESERVE_FRACTION: f64 = 0.05;
/// The reserve is at least this many segments.
const RESERVE_SEGMENTS: u64 = 4;
/// New keys are accepted while the index uses at most this many quarters of its memory.
const MAX_INDEX_QUARTERS: u64 = 3;
/// A build or a replacement must leave live writes some of the index and the disk, so it stops at this
/// share of the index memory, and at this multiple of the disk's reserve.
pub(crate) const GENERATION_INDEX_FRACTION: f64 = 0.7;
const GENERATION_RESERVE_FACTOR: f64 = 1.25;

/// How close the index is to refusing new keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum IndexSpace {
    #[default]
    Enough,
    /// With a quarter more rows, new keys would be refused.
    NearlyFull,
    /// New keys are refused.
    Full,
}

impl Store {
    /// Whether a new write of these rows, each with its row set and hash, can be admitted. Entries that other replicas have
    /// acknowledged are appended without this check.
    pub fn check_write(
        &self,
        shard: ShardId,
        rows: impl IntoIterator<Item = (RowSetId, u64)>,
    ) -> Result<(), StoreFullError> {
        self.check_disk()?;
        let used = self.index_bytes();
        let limit = self.settings.index_memory_bytes;
        if used > self.max_index_bytes() && self.has_new_key(shard, rows) {
            return Err(StoreFullError::IndexMemory { used, limit });
        }
        Ok(())
    }

    /// Whether a build or a replacement may add more rows to its generation.
    pub fn check_room_for_generation(&self) -> Result<(), StoreFullError> {
        if self.index_room(0) < 0.0 {
            let limit = self.settings.index_memory_bytes;
            return Err(StoreFullError::IndexMemory { used: self.index_bytes(), limit });
        }
        if self.disk_room(0) < 0.0 {
            let (free, total) = self.free_and_total_bytes();
            return Err(StoreFullError::Disk { free, total });
        }
        Ok(())
    }

    /// The share of the index memory or of the disk, whichever is smaller, that builds and replacements
    /// could still fill if the store had no rows of these row sets. It is negative beyond their limit.
    pub fn room_for_generation(&self, without: &[RowSetId]) -> f64 {
        let mut index_bytes = 0;
        let mut disk_bytes = 0;
        for shard in self.all_shards() {
            let rows = shard.rows.read();
            for index in without.iter().filter_map(|row_set| rows.index.row_set(*row_set)) {
                index_bytes += index.bytes();
                disk_bytes += index.contents().usage.bytes;
            }
        }
        self.index_room(index_bytes).min(self.disk_room(disk_bytes))
    }

    fn index_room(&self, freed_bytes: u64) -> f64 {
        let used = self.index_bytes().saturating_sub(freed_bytes);
        GENERATION_INDEX_FRACTION - used as f64 / self.settings.index_memory_bytes as f64
    }

    fn disk_room(&self, freed_bytes: u64) -> f64 {
        let (free, total) = self.free_and_total_bytes();
        let reserve = self.reserve_bytes(total) as f64 * GENERATION_RESERVE_FACTOR;
        (free.saturating_add(freed_bytes) as f64 - reserve) / total as f64
    }

    /// Whether one of these rows is not in the shard's index yet.
    pub fn has_new_key(
        &self,
        shard: ShardId,
        rows: impl IntoIterator<Item = (RowSetId, u64)>,
    ) -> bool {
        let indexed_shard = self.shard(shard);
        let guard = indexed_shard.as_ref().map(|shard| shard.rows.read());
        let is_new = |(row_set, hash)| {
            guard.as_ref().is_none_or(|guard| guard.index.find(row_set, hash).next().is_none())
        };
        rows.into_iter().any(is_new)
    }

    /// How close the index is to refusing new keys.
    pub fn index_space(&self) -> IndexSpace {
        let used = self.index_bytes();
        let limit = self.max_index_bytes();
        if used > limit {
            IndexSpace::Full
        } else if used + used / 4 > limit {
            IndexSpace::NearlyFull
        } else {
            IndexSpace::Enough
        }
    }

    /// The size of the index above which new keys are refused.
    fn max_index_bytes(&self) -> u64 {
        self.settings.index_memory_bytes / 4 * MAX_INDEX_QUARTERS
    }

    /// Whether the disk has space for new writes. Primaries on other nodes check this too, because
    /// their entries are replicated to this store.
    pub fn check_disk(&self) -> Result<(), StoreFullError> {
        // Something else may have filled the disk since the last background step. The check is
        // repeated while a spare file is missing, so that the last one remains for entries that
        // cannot be refused.
        if self.directory.spare_count() < self.settings.spare_count {
            self.refresh_disk_space();
        }
        let (free, total) = self.free_and_total_bytes();
        if free < self.reserve_bytes(total) {
            return Err(StoreFullError::Disk { free, total });
        }
        Ok(())
    }

    /// Whether other files have filled the disk: it became nearly full while they took more than half
    /// of it. This lasts until they shrink or the disk grows. It does not end if the store drops rows,
    /// because it would then get the same rows back.
    pub fn is_disk_filled_by_other_files(&self) -> bool {
        let spares = self.directory.spare_count() as u64 * self.settings.segment_bytes;
        let free = self.progress.free_bytes.load(Ordering::Relaxed).saturating_add(spares);
        let total = self.progress.total_bytes.load(Ordering::Relaxed);
        let reserve = self.reserve_bytes(total.min(self.max_bytes()));
        let space_for_store = free.saturating_add(self.used_bytes());
        let needed = match self.progress.needed_bytes.load(Ordering::Relaxed) {
            _ if space_for_store >= total / 2 => 0,
            needed if space_for_store < needed => needed,
            _ if free < reserve => space_for_store + 2 * reserve,
            _ => 0,
        };
        self.progress.needed_bytes.store(needed, Ordering::Relaxed);
        needed > 0
    }

    /// The memory that the indexes use, in bytes.
    pub fn index_bytes(&self) -> u64 {
        self.progress.index_bytes.load(Ordering::Relaxed)
    }

    /// The size of all segment files, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.segments.size_bytes()
    }

    /// The size of all segment files, and the size of the live rows in them, in bytes. It visits
    /// every segment.
    pub fn used_and_live_bytes(&self) -> (u64, u64) {
        let segments = self.segments.all();
        let live = segments.iter().map(|tracked| tracked.live_bytes()).sum();
        (self.used_bytes(), live)
    }

    /// The memory that the newest log entries use, in bytes.
    pub fn tail_bytes(&self) -> u64 {
        self.tail.lock().bytes()
    }

    /// Asks the file system how much space is left. [`Self::check_write`] uses the last result.
    pub fn refresh_disk_space(&self) {
        if let Ok(capacity) = self.directory.disk().capacity() {
            self.progress.free_bytes.store(capacity.free_bytes, Ordering::Relaxed);
            self.progress.total_bytes.store(capacity.total_bytes, Ordering::Relaxed);
        }
    }

    /// The number of bytes that can still be written, and the total. Both the file system and
    /// `max_bytes` limit them.
    pub fn free_and_total_bytes(&self) -> (u64, u64) {
        let spares = self.directory.spare_count() as u64 * self.settings.segment_bytes;
        let remaining_quota = self.max_bytes().saturating_sub(self.used_bytes());
        let free = self.progress.free_bytes.load(Ordering::Relaxed).saturating_add(spares);
        let total = self.progress.total_bytes.load(Ordering::Relaxed).min(self.max_bytes());
        (remaining_quota.min(free), total)
    }

    /// The limit of the settings, or the size of three quarters of the segments that an index can address.
    fn max_bytes(&self) -> u64 {
        self.settings.max_bytes.min(u64::from(SLOTS) / 4 * 3 * self.settings.segment_bytes)
    }

    /// Writes are refused once less than this is free on a disk of `total` bytes.
    pub fn reserve_bytes(&self, total: u64) -> u64 {
        ((total as f64 * DISK_RESERVE_FRACTION) as u64)
            .max(RESERVE_SEGMENTS * self.settings.segment_bytes)
    }

    /// 0 if there is plenty of space, 1 if writes are refused.
    pub(super) fn fullness(&self) -> f64 {
        let (free, total) = self.free_and_total_bytes();
        let reserve = self.reserve_bytes(total) as f64;
        (reserve / (free as f64).max(1.0)).min(1.0)
    }
}
