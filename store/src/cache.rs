//! The row cache: copies of log records in memory, found by the hash of the row and the record's
//! location in the log. The bytes at a location never change, so a cached record always equals the
//! one on disk.
//!
//! While there is free space, every row that is written or read is cached. After that, a written
//! row is cached only if its previous version was, and a row that is read only on its second read.
//! The oldest records are evicted first, except those that were read since they were inserted:
//! these are inserted again.
//!
//! The index does not point into the cache. That would save a probe, but each eviction would have
//! to change the index under its lock. A cache library such as foyer allocates and counts
//! references for each row, which cost more than reading the page cache.

mod derived;
mod ring;

use crate::{config::ROWS_PER_LOCK, index_entry::RecordLocation, segment::SegmentId};
pub use derived::DerivedRowCache;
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
const RECORD_PREFETCH_DISTANCE: usize = 4;
pub(crate) const BUCKET_PREFETCH_DISTANCE: usize = 10;
/// The number of rows that are read while the same locks are held.
pub(crate) const ROWS_PER_GROUP: usize = 64;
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
    fn ring(&self, hash: u64) -> Option<&Ring> {
        self.0[hash as usize % STRIPES].as_deref()
    }

    /// Returns a record if it is cached.
    pub(crate) fn read(&self, id: RecordId) -> Option<&[u8]> {
        self.ring(id.hash)?.record(id)
    }
}

impl RecordId {
    pub(crate) fn new(hash: u64, segment: SegmentId, location: RecordLocation) -> Self {
        Self { hash, address: location.address_in(segment) }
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

    /// Calls `read` for each row in turn, while the CPU already loads the records of the next rows.
    /// `read` must access the cache only through the reader that it gets.
    pub(crate) fn read_each<T>(
        &self,
        rows: &[T],
        hash_of: impl Fn(&T) -> u64,
        mut read: impl FnMut(&T, &RowCacheReader<'_>),
    ) {
        for rows in rows.chunks(ROWS_PER_GROUP) {
            let reader = self.reader(rows.iter().map(&hash_of));
            for (index, row) in rows.iter().enumerate() {
                for hash in to_prefetch(rows, index, BUCKET_PREFETCH_DISTANCE).iter().map(&hash_of)
                {
                    reader.ring(hash).inspect(|ring| ring.prefetch_bucket(hash));
                }
                for hash in to_prefetch(rows, index, RECORD_PREFETCH_DISTANCE).iter().map(&hash_of)
                {
                    reader.ring(hash).inspect(|ring| ring.prefetch_record(hash));
                }
                read(row, &reader);
            }
        }
    }

    /// Locks the parts of the cache that these rows are in, to read them. Locking for each row would
    /// make the CPU wait for the memory of the previous one. The caller must not access the cache
    /// otherwise while it holds the reader.
    fn reader(&self, hashes: impl Iterator<Item = u64>) -> RowCacheReader<'_> {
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
        let mut order: SmallVec<_, 8> =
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
