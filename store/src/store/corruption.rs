//! Records whose bytes on disk are corrupt. They are listed and counted; they are never served and
//! never count as absent. Their index entries stay until a copy from another replica replaces them.

use crate::{
    read::records::RecordAddress, segment_table::TrackedSegment, store::Store,
    stored_form::unpack_record,
};
use proto::{id::ShardId, record::RecordView};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
};

/// The largest number of corrupt rows in the list.
const MAX_LISTED_ROWS: usize = 10_000;
/// If a shard has more corrupt rows than this, they are not repaired one by one. The shard is
/// replaced by a snapshot from another replica.
const MAX_ROW_REPAIRS: usize = 1_000;
/// After this many attempts that found no copy of a row, its shard is replaced by a snapshot too.
const MAX_REPAIR_ATTEMPTS: u32 = 20;

/// The corrupt rows that are not repaired yet.
#[derive(Debug, Default)]
pub(crate) struct CorruptRowMap {
    /// Each row with the number of attempts that found no copy.
    rows: BTreeMap<CorruptRow, u32>,
    /// Shards whose index could not be loaded.
    lost_shards: BTreeSet<ShardId>,
    counts: RepairCounts,
}

/// The number of corrupt rows since the store was opened, and the results of their repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RepairCounts {
    /// Rows found corrupt.
    pub found: u64,
    /// Rows that a copy from another replica replaced.
    pub repaired: u64,
    /// Attempts that found no copy.
    pub failed: u64,
}

/// A corrupt row. Its key is unknown because its record cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CorruptRow {
    pub shard: ShardId,
    pub hash: u64,
}

impl CorruptRowMap {
    fn insert(&mut self, row: CorruptRow) {
        if self.rows.len() < MAX_LISTED_ROWS && !self.rows.contains_key(&row) {
            self.rows.insert(row, 0);
            self.counts.found += 1;
        }
    }

    fn remove(&mut self, row: CorruptRow) {
        self.rows.remove(&row);
    }

    /// The rows with the fewest repair attempts.
    pub(crate) fn next_to_repair(&self, limit: usize) -> Vec<CorruptRow> {
        let mut rows: Vec<_> = self.rows.iter().map(|(row, tries)| (*tries, *row)).collect();
        rows.sort_unstable();
        rows.into_iter().map(|(_, row)| row).take(limit).collect()
    }

    pub(crate) fn count_repaired(&mut self) {
        self.counts.repaired += 1;
    }

    fn is_unrepairable(&self, shard: ShardId) -> bool {
        let mut rows = self.rows.iter().filter(|(row, _)| row.shard == shard);
        rows.clone().any(|(_, tries)| *tries >= MAX_REPAIR_ATTEMPTS)
            || rows.nth(MAX_ROW_REPAIRS).is_some()
    }

    pub(crate) fn contains_shard(&self, shard: ShardId) -> bool {
        self.rows.keys().any(|row| row.shard == shard)
    }

    pub(crate) fn remove_shard(&mut self, shard: ShardId) {
        self.rows.retain(|row, _| row.shard != shard);
        self.lost_shards.remove(&shard);
    }

    pub(crate) fn add_lost_shard(&mut self, shard: ShardId) {
        self.lost_shards.insert(shard);
    }
}

impl Store {
    /// The corrupt rows that are not repaired yet.
    pub fn corrupt_rows(&self) -> Vec<CorruptRow> {
        self.corrupt_rows.lock().rows.keys().copied().collect()
    }

    /// Whether there are corrupt rows. This is cheap.
    pub fn has_corrupt_rows(&self) -> bool {
        !self.corrupt_rows.lock().rows.is_empty()
    }

    /// The number of corrupt rows since the store was opened, and the results of their repair.
    pub fn repair_counts(&self) -> RepairCounts {
        self.corrupt_rows.lock().counts
    }

    /// Records that none of the queried replicas had a copy of the row.
    pub fn record_repair_failure(&self, row: CorruptRow) {
        let mut corrupt_rows = self.corrupt_rows.lock();
        let Some(tries) = corrupt_rows.rows.get_mut(&row) else {
            return;
        };
        *tries = tries.saturating_add(1);
        corrupt_rows.counts.failed += 1;
    }

    /// Records that no replica can have a copy of the row. The row's shard then counts as
    /// unrepairable.
    pub fn abandon_repair(&self, row: CorruptRow) {
        if let Some(tries) = self.corrupt_rows.lock().rows.get_mut(&row) {
            *tries = MAX_REPAIR_ATTEMPTS;
        }
    }

    /// The shards with a row that cannot be repaired, or with too many corrupt rows to repair one
    /// by one.
    pub fn unrepairable_shards(&self) -> BTreeSet<ShardId> {
        let corrupt_rows = self.corrupt_rows.lock();
        let shards: BTreeSet<ShardId> = corrupt_rows.rows.keys().map(|row| row.shard).collect();
        let is_unrepairable = |shard: &ShardId| corrupt_rows.is_unrepairable(*shard);
        let lost = corrupt_rows.lost_shards.iter().copied();
        shards.into_iter().filter(is_unrepairable).chain(lost).collect()
    }

    /// Unpacks and verifies the bytes that were read from `address`, and appends the record to `out`. If they are
    /// corrupt, the row is recorded as corrupt and the result is `None`.
    pub(crate) fn verify_record<'a>(
        &self,
        shard: ShardId,
        hash: u64,
        address: RecordAddress<'_>,
        stored: &[u8],
        out: &'a mut Vec<u8>,
    ) -> Option<RecordView<'a>> {
        let unpacked =
            unpack_record(stored, out).ok().filter(|(_, length)| *length == stored.len());
        if unpacked.is_none() {
            self.record_corruption(shard, hash, address.tracked);
        }
        unpacked.map(|(record, _)| record)
    }

    /// Reads a record, and [verifies](Self::verify_record) it. It may wait for the disk.
    pub(crate) fn read_verified<'a>(
        &self,
        shard: ShardId,
        hash: u64,
        address: RecordAddress<'_>,
        out: &'a mut Vec<u8>,
    ) -> Option<RecordView<'a>> {
        self.verify_record(shard, hash, address, &address.read().unwrap_or_default(), out)
    }

    /// Removes a row from the list. When the list is empty, all segments can be compacted again.
    pub(crate) fn remove_repaired_row(&self, row: CorruptRow) {
        let mut corrupt_rows = self.corrupt_rows.lock();
        corrupt_rows.remove(row);
        if corrupt_rows.rows.is_empty() {
            for tracked in self.segments.all() {
                tracked.is_damaged.store(false, Ordering::Relaxed);
            }
        }
    }

    pub(crate) fn record_corruption(&self, shard: ShardId, hash: u64, tracked: &TrackedSegment) {
        tracked.is_damaged.store(true, Ordering::Relaxed);
        self.corrupt_rows.lock().insert(CorruptRow { shard, hash });
    }
}
