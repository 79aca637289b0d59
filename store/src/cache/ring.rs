//! A ring buffer of records with a hash table of their positions.

use super::RecordId;
use prefetch_index::prefetch_index;
use std::sync::atomic::{AtomicU8, Ordering};

/// Records and positions are aligned to this many bytes, as the lengths of records are.
pub(super) const UNIT: usize = 16;
/// Each record has a header: the hash of its row, and its address in the log.
const HEAD_BYTES: usize = 16;
/// The address in a header that marks the end of the records in the buffer. The next record is at
/// the buffer's start.
const END: u64 = u64::MAX;
/// The number of rows that a bucket of the table can hold.
const WAYS: usize = 8;
/// The table has one entry for this many bytes of the buffer, which is the size of the smallest
/// rows.
const BYTES_PER_TABLE_ENTRY: usize = 128;
/// Records larger than the buffer divided by this number are not cached, since one of them would
/// evict too many others.
const MAX_RECORD_DIVISOR: usize = 8;
/// The largest number of records that are inserted again to make space for a new one. A reader may
/// wait for this.
const MAX_REINSERTS: usize = 16;
/// A table entry consists of the record's position, 4 bits that count its cache lines, and the hash's tag.
const POSITION_SHIFT: u32 = 16;
const TAG_BITS: u32 = 12;
const CACHE_LINE_BYTES: usize = 64;
/// The CPU prefetches the rest of a longer record by itself when it is read.
const MAX_PREFETCH_LINES: usize = 16;

/// The ring buffer. Positions count units from its creation and are never reused.
#[derive(Debug)]
pub(super) struct Ring {
    bytes: Vec<u8>,
    /// The position of the next record.
    head: u64,
    /// The position of the oldest record.
    tail: u64,
    /// The position at which the head passed the start of the buffer the time before last.
    previous_wrap: u64,
    table: Vec<[u64; WAYS]>,
    /// For each bucket, one bit per row: whether it was read since it was inserted.
    read_flags: Vec<AtomicU8>,
    evictions: u64,
}

/// An entry of the table that contains a row.
#[derive(Debug, Clone, Copy)]
struct Way {
    bucket: usize,
    way: usize,
    position: u64,
}

impl Ring {
    /// An empty ring that uses at most `bytes` of memory, including its table.
    pub(super) fn new(bytes: usize) -> Self {
        // The table takes a sixteenth, and the read flags of the buckets take less than another
        // sixteenth.
        let ring_bytes = (bytes / 8 * 7 / UNIT).max(1) * UNIT;
        let buckets = (ring_bytes / BYTES_PER_TABLE_ENTRY / WAYS).max(1);
        let first_position = (ring_bytes / UNIT) as u64;
        Self {
            bytes: vec![0; ring_bytes],
            // Positions start after one complete round, so that no record has position 0.
            head: first_position,
            tail: first_position,
            previous_wrap: 0,
            table: vec![[0; WAYS]; buckets],
            read_flags: (0..buckets).map(|_| AtomicU8::new(0)).collect(),
            evictions: 0,
        }
    }

    pub(super) fn bucket_count(&self) -> usize {
        self.table.len()
    }

    /// The number of records that were evicted to free memory for others.
    pub(super) fn evictions(&self) -> u64 {
        self.evictions
    }

    /// Returns a record and marks it as read.
    pub(super) fn record(&self, id: RecordId) -> Option<&[u8]> {
        let found = self.find(id).filter(|found| self.id_at(found.position) == id)?;
        Some(self.read(found))
    }

    /// Like [`Self::record`], for whichever record of a row is cached.
    pub(super) fn any_record(&self, hash: u64) -> Option<&[u8]> {
        self.find(RecordId { hash, address: 0 }).map(|found| self.read(found))
    }

    #[inline]
    fn read(&self, found: Way) -> &[u8] {
        let flags = &self.read_flags[found.bucket];
        let flag = 1 << found.way;
        // The flag is written rarely, so that readers on several cores can share the cache line.
        if flags.load(Ordering::Relaxed) & flag == 0 {
            flags.fetch_or(flag, Ordering::Relaxed);
        }
        let start = self.offset(found.position) + HEAD_BYTES;
        &self.bytes[start..start + self.length_at(found.position)]
    }

    /// Asks the CPU to load the row's bucket and its read flags.
    #[inline]
    pub(super) fn prefetch_bucket(&self, hash: u64) {
        let bucket = self.bucket(RecordId { hash, address: 0 });
        // A bucket may lie in two cache lines.
        prefetch_index(self.table[bucket].as_slice(), 0);
        prefetch_index(self.table[bucket].as_slice(), WAYS - 1);
        prefetch_index(&self.read_flags, bucket);
    }

    /// Asks the CPU to load the record that has the row's tag. The search has no branches, because a
    /// wrongly predicted one would make the next rows wait for this bucket.
    #[inline]
    pub(super) fn prefetch_record(&self, hash: u64) {
        let id = RecordId { hash, address: 0 };
        let entry = self.table[self.bucket(id)]
            .iter()
            .fold(0, |found, entry| found | (entry * u64::from(tag_of(*entry) == id.tag())));
        let start = self.offset(entry >> POSITION_SHIFT);
        for line in 0..=usize::from(entry as u16 >> TAG_BITS) {
            prefetch_index(&self.bytes, start + line * CACHE_LINE_BYTES);
        }
    }

    pub(super) fn contains(&self, id: RecordId) -> bool {
        self.find(id).is_some_and(|found| self.id_at(found.position) == id)
    }

    /// Whether any record of the row is cached.
    pub(super) fn has_row(&self, id: RecordId) -> bool {
        self.find(id).is_some()
    }

    /// Changes the id of a record after it was copied to another location in the log.
    pub(super) fn rename(&mut self, from: RecordId, to: RecordId) {
        if let Some(found) = self.find(from)
            && self.id_at(found.position) == from
        {
            let start = self.offset(found.position);
            self.bytes[start + 8..start + HEAD_BYTES].copy_from_slice(&to.address.to_le_bytes());
        }
    }

    /// Inserts a record, unless it is too large or a later record of its row is cached. An earlier
    /// record of the same size is overwritten, so that updates need no further memory. Returns
    /// whether other records had to be evicted.
    pub(super) fn insert(&mut self, id: RecordId, record: &[u8]) -> bool {
        let found = self.find(id);
        let is_outdated =
            found.is_some_and(|found| self.id_at(found.position).address >= id.address);
        !is_outdated && self.insert_in_place_of(found, id, record)
    }

    /// Like [`Self::insert`], but whichever record of the row is cached gives way.
    pub(super) fn replace(&mut self, id: RecordId, record: &[u8]) -> bool {
        self.insert_in_place_of(self.find(id), id, record)
    }

    fn insert_in_place_of(&mut self, found: Option<Way>, id: RecordId, record: &[u8]) -> bool {
        let needed = HEAD_BYTES + record.len();
        if needed > self.bytes.len() / MAX_RECORD_DIVISOR {
            return false;
        }
        if let Some(found) = found
            && self.length_at(found.position) == record.len()
        {
            self.write_at(found.position, id, record);
            return false;
        }
        let did_fit = self.fits(needed);
        let mut reinserted = 0;
        while !self.fits(needed) {
            reinserted += usize::from(self.evict_oldest(reinserted < MAX_REINSERTS));
        }
        let position = self.reserve(needed);
        self.write_at(position, id, record);
        self.set_table_entry(id, table_entry(id, position, needed));
        !did_fit
    }

    fn write_at(&mut self, position: u64, id: RecordId, record: &[u8]) {
        let start = self.offset(position);
        let (head, rest) = self.bytes[start..].split_at_mut(HEAD_BYTES);
        head[..8].copy_from_slice(&id.hash.to_le_bytes());
        head[8..].copy_from_slice(&id.address.to_le_bytes());
        rest[..record.len()].copy_from_slice(record);
    }

    /// Removes the oldest record. If it was read since it was inserted, it may be inserted again;
    /// returns whether that happened.
    fn evict_oldest(&mut self, may_reinsert: bool) -> bool {
        let position = self.tail;
        let start = self.offset(self.tail);
        let id = self.id_at(position);
        if id.address == END {
            self.tail += ((self.bytes.len() - start) / UNIT) as u64;
            return false;
        }
        let length = HEAD_BYTES + self.length_at(position);
        self.tail += (length / UNIT) as u64;
        // The table entry may belong to a later record of the row, or to another row.
        let Some(found) = self.find(id).filter(|found| found.position == position) else {
            return false;
        };
        let flag = 1 << found.way;
        let was_read =
            self.read_flags[found.bucket].fetch_and(!flag, Ordering::Relaxed) & flag != 0;
        if was_read && may_reinsert && self.fits(length) {
            let new_position = self.reserve(length);
            let target = self.offset(new_position);
            self.bytes.copy_within(start..start + length, target);
            self.table[found.bucket][found.way] = table_entry(id, new_position, length);
            return true;
        }
        self.table[found.bucket][found.way] = 0;
        self.evictions += 1;
        false
    }

    /// Whether this many contiguous bytes are free. A record never wraps around the end of the
    /// buffer.
    fn fits(&self, bytes: usize) -> bool {
        let free = self.bytes.len() - (self.head - self.tail) as usize * UNIT;
        let to_end = self.bytes.len() - self.offset(self.head);
        let skipped = if to_end < bytes { to_end } else { 0 };
        free >= skipped + bytes
    }

    /// Reserves space for the next record and returns its position. The caller checks that the
    /// record fits.
    fn reserve(&mut self, bytes: usize) -> u64 {
        let start = self.offset(self.head);
        let to_end = self.bytes.len() - start;
        if to_end < bytes {
            self.bytes[start + 8..start + HEAD_BYTES].copy_from_slice(&END.to_le_bytes());
            self.head += (to_end / UNIT) as u64;
        }
        let position = self.head;
        self.head += (bytes / UNIT) as u64;
        let units = (self.bytes.len() / UNIT) as u64;
        self.previous_wrap = self.head - self.offset(self.head) as u64 / UNIT as u64 - units;
        position
    }

    /// Points the table at a row's record. If the bucket is full, the record replaces the oldest
    /// row in it that was not read.
    fn set_table_entry(&mut self, id: RecordId, entry: u64) {
        let found = self.find(id);
        let bucket = self.bucket(id);
        let read_flags = self.read_flags[bucket].load(Ordering::Relaxed);
        let ways = &mut self.table[bucket];
        // An empty entry was not read, and is older than all others.
        let oldest =
            (0..WAYS).min_by_key(|way| (read_flags >> way & 1, ways[*way] >> POSITION_SHIFT));
        let way = found.map_or(oldest.unwrap_or(0), |found| found.way);
        self.evictions += u64::from(found.is_none() && ways[way] != 0);
        ways[way] = entry;
        self.read_flags[bucket].fetch_and(!(1 << way), Ordering::Relaxed);
    }

    /// Finds the table entry of a row, whichever record of the row it points at.
    fn find(&self, id: RecordId) -> Option<Way> {
        let bucket = self.bucket(id);
        let has_tag = |entry: u64| entry != 0 && tag_of(entry) == id.tag();
        self.table[bucket].iter().enumerate().find_map(|(way, entry)| {
            let position = entry >> POSITION_SHIFT;
            let is_match = has_tag(*entry) && self.id_at(position).hash == id.hash;
            is_match.then_some(Way { bucket, way, position })
        })
    }

    fn bucket(&self, id: RecordId) -> usize {
        // These bits lie above those that select the stripe. Multiplying is faster than dividing.
        (((id.hash >> 8) as u32 as usize) * self.table.len()) >> u32::BITS
    }

    fn offset(&self, position: u64) -> usize {
        let units = (self.bytes.len() / UNIT) as u64;
        // A cached record is less than two buffers after `previous_wrap`, so it needs no division.
        let offset = match position.wrapping_sub(self.previous_wrap) {
            offset if offset < units => offset,
            offset if offset < 2 * units => offset - units,
            _ => position % units,
        };
        offset as usize * UNIT
    }

    fn id_at(&self, position: u64) -> RecordId {
        let start = self.offset(position);
        RecordId { hash: self.read_u64(start), address: self.read_u64(start + 8) }
    }

    /// The size of the record at this position, from the record's own header.
    fn length_at(&self, position: u64) -> usize {
        record_length(&self.bytes[self.offset(position) + HEAD_BYTES..])
    }

    fn read_u64(&self, start: usize) -> u64 {
        let bytes = self.bytes[start..].first_chunk();
        u64::from_le_bytes(*bytes.expect("headers and records lie within the buffer"))
    }
}

/// The size of the record at the start of `bytes`, from its header.
pub(super) fn record_length(bytes: &[u8]) -> usize {
    u32::from_le_bytes(*bytes[4..].first_chunk().expect("a record has a header")) as usize
}

/// `bytes` is the size of the record with its header in the ring.
fn table_entry(id: RecordId, position: u64, bytes: usize) -> u64 {
    let further_lines = bytes.div_ceil(CACHE_LINE_BYTES).min(MAX_PREFETCH_LINES - 1) as u64;
    position << POSITION_SHIFT | further_lines << TAG_BITS | u64::from(id.tag())
}

const fn tag_of(entry: u64) -> u16 {
    entry as u16 & ((1 << TAG_BITS) - 1)
}
