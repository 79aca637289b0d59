//! The row cache: copies of log records in memory, found by the hash of the row and the record's
//! location in the log. The bytes at a location never change, so a cached record always equals the
//! one on disk.
//!
//! While there is free space, every row that is written or read is cached. After that, a written
//! row is cached only if its previous version was, and a row that is read only on its second read.
//! The oldest records are evicted first, except those that were read since they were inserted:
//! these are inserted again.

mod ring;

use crate::{config::ROWS_PER_LOCK, index_entry::RecordLocation, segment::SegmentId};
use parking_lot::{RwLock, RwLockReadGuard};
use proto::id::RowSetId;
use ring::Ring;
use smallvec::SmallVec;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

/// The number of parts of the cache. Each has its own lock.
const STRIPES: usize = 16;
/// How many rows ahead of the current one a record is prefetched, and before it the bucket that
/// has its position. Some CPUs drop prefetches while many are pending, so those of a whole lookup
/// cannot be issued at once.
pub(crate) const RECORD_PREFETCH_DISTANCE: usize = 4;
pub(crate) const BUCKET_PREFETCH_DISTANCE: usize = 10;
/// The first of the hash bits that select a row's entry in `read_once`.
const READ_ONCE_SHIFT: u32 = 24;

/// Identifies a record by the hash of its row and its location in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordId {
    hash: u64,
    /// The location as a number that grows along the log: later records of a row have greater ones.
    address: u64,
}

/// The row cache.
#[derive(Debug)]
pub(crate) struct RowCache {
    /// Empty if the cache is disabled.
    stripes: Vec<Stripe>,
}

#[derive(Debug)]
struct Stripe {
    ring: RwLock<Ring>,
    has_free_space: AtomicBool,
    /// Tags of rows that were read once and are not cached. Rows that map to the same entry
    /// overwrite each other.
    read_once: Vec<AtomicU16>,
}

/// Reads some rows of the cache; see [`RowCache::reader`].
pub(crate) struct RowCacheReader<'a>([Option<RwLockReadGuard<'a, Ring>>; STRIPES]);

/// Lookups never read an erasure list, so its entries must not take the place of their rows.
pub(crate) const fn is_cacheable(row_set: RowSetId) -> bool {
    !row_set.is_erasure_list()
}

/// Returns the rows to prefetch before the row at `index` is used: the one that is `distance` ahead,
/// and at the start also all before it.
pub(crate) fn to_prefetch<T>(rows: &[T], index: usize, distance: usize) -> &[T] {
    let start = if index == 0 { 0 } else { index + distance };
    let end = rows.len().min(index + distance + 1);
    rows.get(start..end).unwrap_or_default()
}

impl RowCacheReader<'_> {
    /// Asks the CPU to load the bucket of a row.
    #[inline]
    pub(crate) fn prefetch_bucket(&self, hash: u64) {
        if let Some(ring) = &self.0[hash as usize % STRIPES] {
            ring.prefetch_bucket(hash);
        }
    }

    /// Asks the CPU to load a record, after its bucket.
    pub(crate) fn prefetch_record(&self, hash: u64) {
        if let Some(ring) = &self.0[hash as usize % STRIPES] {
            ring.prefetch_record(hash);
        }
    }

    /// Returns a record if it is cached.
    pub(crate) fn read(&self, id: RecordId) -> Option<&[u8]> {
        self.0[id.hash as usize % STRIPES].as_ref()?.record(id)
    }
}

impl RecordId {
    pub(crate) fn new(hash: u64, segment: SegmentId, location: RecordLocation) -> Self {
        // Segment ids count up from 1, and offsets in units of 4 bytes take 26 bits.
        let address = (segment.0 << 26) | (location.offset() / 4);
        Self { hash, address }
    }

    /// The highest 12 bits of the hash. They distinguish the rows that share a bucket.
    const fn tag(self) -> u16 {
        (self.hash >> 52) as u16
    }
}

impl RowCache {
    /// An empty cache that uses at most `bytes` of memory. The memory is allocated at once but
    /// touched only as rows are inserted.
    pub(crate) fn new(bytes: u64) -> Self {
        let stripe_bytes = usize::try_from(bytes).unwrap_or(usize::MAX) / STRIPES;
        let stripe = |_| {
            let ring = Ring::new(stripe_bytes);
            Stripe {
                read_once: (0..ring.bucket_count()).map(|_| AtomicU16::new(0)).collect(),
                ring: RwLock::new(ring),
                has_free_space: AtomicBool::new(true),
            }
        };
        Self { stripes: (0..if bytes == 0 { 0 } else { STRIPES }).map(stripe).collect() }
    }

    fn stripe(&self, id: RecordId) -> Option<&Stripe> {
        self.stripes.get(id.hash as usize % STRIPES)
    }

    /// Locks the parts of the cache that these rows are in, to read them. Locking for each row would
    /// make the CPU wait for the memory of the previous one. The caller must not access the cache
    /// otherwise while it holds the reader.
    pub(crate) fn reader(&self, hashes: impl Iterator<Item = u64>) -> RowCacheReader<'_> {
        let mut is_needed = [false; STRIPES];
        hashes.for_each(|hash| is_needed[hash as usize % STRIPES] = true);
        // All readers lock in the same order, and a writer locks only one stripe.
        RowCacheReader(std::array::from_fn(|index| {
            let stripe = self.stripes.get(index).filter(|_| is_needed[index]);
            stripe.map(|stripe| stripe.ring.read())
        }))
    }

    /// Whether a record is cached. This does not count as a read.
    pub(crate) fn contains(&self, id: RecordId) -> bool {
        self.stripe(id).is_some_and(|stripe| stripe.ring.read().contains(id))
    }

    /// Offers a record that was read from a segment. It is cached if there is free space, or if its
    /// row was read before.
    pub(crate) fn on_read(&self, id: RecordId, record: &[u8]) {
        if let Some(stripe) = self.stripe(id)
            && (stripe.has_free_space() || stripe.check_and_mark_read(id))
        {
            stripe.insert(&mut stripe.ring.write(), id, record);
        }
    }

    /// Offers the new records of some rows. One is cached if there is free space, or if an earlier record of its row is
    /// cached. `row` returns the id of each, and bytes that begin with the record.
    pub(crate) fn on_writes<'a>(
        &self,
        numbers: impl Iterator<Item = usize>,
        row: impl Fn(usize) -> (RecordId, &'a [u8]),
    ) {
        if self.stripes.is_empty() {
            return;
        }
        // One lock for all rows of a stripe lets the CPU load their buckets at the same time.
        let mut order: SmallVec<[_; 8]> =
            numbers.map(|number| (row(number).0.hash as usize % STRIPES, number)).collect();
        order.sort_unstable();
        let by_stripe = order.chunk_by(|one, other| one.0 == other.0);
        for rows in by_stripe.flat_map(|rows| rows.chunks(ROWS_PER_LOCK)) {
            let stripe = &self.stripes[rows[0].0];
            let mut ring = stripe.ring.write();
            rows.iter().for_each(|(_, index)| ring.prefetch_bucket(row(*index).0.hash));
            for (id, bytes) in rows.iter().map(|(_, index)| row(*index)) {
                if stripe.has_free_space() || ring.has_row(id) {
                    stripe.insert(&mut ring, id, &bytes[..ring::record_length(bytes)]);
                }
            }
        }
    }

    /// Changes the location of a cached record after the record was copied to another segment.
    pub(crate) fn on_move(&self, from: RecordId, to: RecordId) {
        if let Some(stripe) = self.stripe(from) {
            stripe.ring.write().rename(from, to);
        }
    }

    /// The number of records that were evicted to free memory for others.
    pub(crate) fn evictions(&self) -> u64 {
        let count = |stripe: &Stripe| stripe.ring.read().evictions();
        self.stripes.iter().map(count).sum()
    }
}

impl Stripe {
    fn has_free_space(&self) -> bool {
        self.has_free_space.load(Ordering::Relaxed)
    }

    fn check_and_mark_read(&self, id: RecordId) -> bool {
        let index = (id.hash >> READ_ONCE_SHIFT) as usize % self.read_once.len();
        // 0 marks an unused entry.
        let tag = (id.hash >> 48) as u16 | 1;
        self.read_once[index].swap(tag, Ordering::Relaxed) == tag
    }

    fn insert(&self, ring: &mut Ring, id: RecordId, record: &[u8]) {
        if ring.insert(id, record) {
            self.has_free_space.store(false, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests;
