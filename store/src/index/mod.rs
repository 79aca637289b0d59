//! The index of one shard in memory: it maps the hash of a row to the location of its record. It
//! contains committed rows only.
//!
//! The index consists of tables with at most 8,192 buckets. A full table is split in two by the
//! next bit of the hash, so a writer never blocks readers for longer than one split takes. Two keys
//! with the same hash have two entries; only their records tell which key each belongs to.

use crate::{
    index_entry::{IndexEntry, RecordLocation},
    usage::ViewUsageTable,
};
use hashbrown::{HashTable, hash_table::OccupiedEntry};
use prefetch_index::prefetch_index;
use smallvec::SmallVec;

/// The number of entries in a full table: seven eighths of 8,192 buckets.
const TABLE_ENTRIES: usize = 7_168;
/// The memory per row, in bytes, in tables that have just grown: 7 of 16 buckets are then full, and
/// each bucket takes an entry and one byte of the hash.
pub(crate) const ROW_BYTES_MAX: u64 = ((size_of::<IndexEntry>() as u64 + 1) * 16).div_ceil(7);
/// Tables of this depth are not split any further. They grow if more rows share their hash prefix.
const MAX_DEPTH: u32 = 28;
/// The hash table derives bucket and tag from the two ends of the hash, so the directory uses the
/// bits between them.
const DIRECTORY_ROTATION: u32 = 16;

#[derive(Debug)]
pub(crate) struct RowIndex {
    /// One table for each hash prefix of `depth` bits. Neighbouring prefixes share a table that was
    /// not split yet.
    directory: Vec<u32>,
    depth: u32,
    tables: Vec<Table>,
    entry_count: usize,
    /// The memory of the entries of all tables. Each commit asks for it, and there may be thousands.
    entry_bytes: usize,
    usage: ViewUsageTable,
}

#[derive(Debug)]
struct Table {
    depth: u32,
    entries: HashTable<IndexEntry>,
}

/// The progress of a walk over the index. Rows that move to another table during the walk are
/// neither missed nor seen twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct IndexCursor(pub(crate) u64);

impl Default for RowIndex {
    fn default() -> Self {
        Self {
            directory: vec![0],
            depth: 0,
            tables: vec![Table::new(0)],
            entry_count: 0,
            entry_bytes: 0,
            usage: ViewUsageTable::default(),
        }
    }
}

impl Table {
    fn new(depth: u32) -> Self {
        Self { depth, entries: HashTable::new() }
    }
}

/// Rotates the hash so that its numeric order is the order of the directory, in which
/// [`RowIndex::walk`] visits the tables.
pub(crate) const fn index_order(hash: u64) -> u64 {
    hash.rotate_left(DIRECTORY_ROTATION)
}

impl RowIndex {
    /// The number of rows in the index.
    pub(crate) fn len(&self) -> usize {
        self.entry_count
    }

    /// The rows and bytes of each view.
    pub(crate) fn usage(&self) -> &ViewUsageTable {
        &self.usage
    }

    pub(crate) fn usage_mut(&mut self) -> &mut ViewUsageTable {
        &mut self.usage
    }

    /// The memory that the index uses, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.entry_bytes + self.directory.len() * 4 + self.tables.len() * size_of::<Table>()
    }

    /// The memory that the index would use with a quarter more rows. Keys are spread evenly, so all
    /// tables double at about the same time.
    pub(crate) fn bytes_after_growth(&self) -> usize {
        let buckets = ((self.entry_count + self.entry_count / 4) * 8 / 7).next_power_of_two();
        self.bytes().max(buckets * (size_of::<IndexEntry>() + 1))
    }

    /// All entries with this hash; nearly always one or none.
    pub(crate) fn find(&self, hash: u64) -> SmallVec<[IndexEntry; 1]> {
        self.iter_hash(hash).copied().collect()
    }

    /// Asks the CPU to load the entries that may have this hash.
    pub(crate) fn prefetch(&self, hash: u64) {
        for entry in self.tables[self.find_table(hash)].entries.iter_hash(hash) {
            // An entry may lie in two cache lines. The next one begins where this one ends.
            prefetch_index(std::slice::from_ref(entry), 0);
            prefetch_index(std::slice::from_ref(entry), 1);
        }
    }

    /// Like [`Self::find`], without copies.
    pub(crate) fn iter_hash(&self, hash: u64) -> impl Iterator<Item = &IndexEntry> {
        let entries = self.tables[self.find_table(hash)].entries.iter_hash(hash);
        entries.filter(move |entry| entry.hash == hash)
    }

    /// Replaces the entry with the same hash that `is_same` selects, and returns the old entry. If
    /// there is no such entry, it inserts the new one.
    pub(crate) fn upsert(
        &mut self,
        entry: IndexEntry,
        mut is_same: impl FnMut(&IndexEntry) -> bool,
    ) -> Option<IndexEntry> {
        let table_index = self.find_table(entry.hash);
        let table = &mut self.tables[table_index].entries;
        let old = table.find_mut(entry.hash, |other| other.hash == entry.hash && is_same(other));
        if let Some(old) = old {
            self.usage.subtract(old);
            self.usage.add(&entry);
            return Some(std::mem::replace(old, entry));
        }
        self.insert(entry);
        None
    }

    /// Adds `entry`, and keeps all others with the same hash.
    pub(crate) fn insert(&mut self, entry: IndexEntry) {
        let mut table_index = self.find_table(entry.hash);
        while self.tables[table_index].entries.len() >= TABLE_ENTRIES
            && self.tables[table_index].depth < MAX_DEPTH
        {
            self.split(table_index);
            table_index = self.find_table(entry.hash);
        }
        self.insert_into(table_index, entry);
        self.entry_count += 1;
        self.usage.add(&entry);
    }

    fn insert_into(&mut self, table_index: usize, entry: IndexEntry) {
        let entries = &mut self.tables[table_index].entries;
        let bytes_before = entries.allocation_size();
        entries.insert_unique(entry.hash, entry, |entry| entry.hash);
        self.entry_bytes += entries.allocation_size() - bytes_before;
    }

    /// Changes the location of a row. Returns `false` if the row is no longer at `from`.
    pub(crate) fn move_row(&mut self, hash: u64, from: RecordLocation, to: RecordLocation) -> bool {
        let table_index = self.find_table(hash);
        let found = self.tables[table_index]
            .entries
            .find_mut(hash, |entry| entry.hash == hash && entry.location == from);
        let Some(entry) = found else {
            return false;
        };
        self.usage.subtract(entry);
        entry.location = to;
        self.usage.add(entry);
        true
    }

    /// Removes the row at `location`. Returns whether there was one.
    pub(crate) fn remove(&mut self, hash: u64, location: RecordLocation) -> bool {
        let table_index = self.find_table(hash);
        let found = self.tables[table_index]
            .entries
            .find_entry(hash, |entry| entry.hash == hash && entry.location == location);
        let Ok((entry, _)) = found.map(OccupiedEntry::remove) else {
            return false;
        };
        self.entry_count -= 1;
        self.usage.subtract(&entry);
        true
    }

    /// Frees the memory that the table of `hash` no longer needs since rows were removed.
    pub(crate) fn shrink_table(&mut self, hash: u64) {
        let table_index = self.find_table(hash);
        let entries = &mut self.tables[table_index].entries;
        let bytes_before = entries.allocation_size();
        entries.shrink_to_fit(|entry| entry.hash);
        self.entry_bytes -= bytes_before - entries.allocation_size();
    }

    /// Whether the index has a row at this location.
    pub(crate) fn has_row_at(&self, hash: u64, location: RecordLocation) -> bool {
        let table = &self.tables[self.find_table(hash)];
        table.entries.find(hash, |entry| entry.hash == hash && entry.location == location).is_some()
    }

    /// The rows of the table that `cursor` points at, in no particular order, and the cursor of the
    /// next table.
    pub(crate) fn walk(&self, cursor: IndexCursor) -> (Vec<IndexEntry>, Option<IndexCursor>) {
        let prefix = self.prefix_of(cursor.0);
        let table = &self.tables[self.directory[prefix] as usize];
        let from_cursor = |entry: &&IndexEntry| index_order(entry.hash) >= cursor.0;
        let entries = table.entries.iter().filter(from_cursor).copied().collect();
        let span = 64 - table.depth;
        let next = if span == 64 { None } else { ((cursor.0 >> span) + 1).checked_shl(span) };
        // After the last table the next cursor overflows.
        (entries, next.filter(|next| *next > cursor.0).map(IndexCursor))
    }

    fn find_table(&self, hash: u64) -> usize {
        self.directory[self.prefix_of(index_order(hash))] as usize
    }

    fn prefix_of(&self, order: u64) -> usize {
        if self.depth == 0 { 0 } else { (order >> (64 - self.depth)) as usize }
    }

    fn split(&mut self, table_index: usize) {
        if self.tables[table_index].depth == self.depth {
            self.directory = self.directory.iter().flat_map(|table| [*table, *table]).collect();
            self.depth += 1;
        }
        let depth = self.tables[table_index].depth + 1;
        let full = std::mem::replace(&mut self.tables[table_index], Table::new(depth));
        let upper_table = u32::try_from(self.tables.len()).expect("there are at most 2^28 tables");
        self.tables.push(Table::new(depth));
        self.entry_bytes -= full.entries.allocation_size();
        for entry in full.entries {
            let is_upper = index_order(entry.hash) >> (64 - depth) & 1 == 1;
            let target_table = if is_upper { upper_table as usize } else { table_index };
            self.insert_into(target_table, entry);
        }
        // The upper half of the table's directory entries now points at the new table.
        let bit = self.depth - depth;
        for (prefix, table) in self.directory.iter_mut().enumerate() {
            if *table as usize == table_index && prefix >> bit & 1 == 1 {
                *table = upper_table;
            }
        }
    }
}

#[cfg(test)]
mod tests;
