//! The index of one shard in memory: for each row set, it maps the hash of a row to the location of its record. It
//! contains committed rows only.
//!
//! The index of a row set consists of small [tables](table). One of them is split whenever the row set has a table's worth
//! of further rows (Litwin, "Linear hashing", 1980), so a writer never blocks readers for longer than that takes.
//! Two keys with the same hash have two entries; only their records tell which key each belongs to.

mod table;

use crate::{
    index_entry::{IndexEntry, RecordLocation},
    usage::RowSetContents,
};
use proto::{id::RowSetId, time::EventTime};
use table::{PAGE_BYTES, Table};

/// The average number of entries in a table. A table has between half and twice as many.
const TABLE_ENTRIES: usize = 4_096;
/// The most memory for a row, in bytes, once a shard has a few thousand rows of its row set.
pub(crate) const ROW_BYTES_MAX: u64 = 18;

/// The indexes of a shard's row sets, in the order of their ids.
#[derive(Debug, Default)]
pub(crate) struct RowIndex {
    ids: Vec<RowSetId>,
    row_sets: Vec<RowSetIndex>,
}

/// The index of one row set in one shard. A clone is a snapshot: it copies one pointer for each table, and a table is
/// copied when it changes next.
#[derive(Debug, Clone)]
pub(crate) struct RowSetIndex {
    /// Never empty.
    tables: Vec<Table>,
    page_count: usize,
    contents: RowSetContents,
}

impl RowIndex {
    #[inline]
    pub(crate) fn row_set(&self, row_set: RowSetId) -> Option<&RowSetIndex> {
        self.ids.binary_search(&row_set).ok().map(|position| &self.row_sets[position])
    }

    /// The index of a row set, which is created if there is none.
    pub(crate) fn row_set_mut(&mut self, row_set: RowSetId) -> &mut RowSetIndex {
        let position = self.ids.binary_search(&row_set).unwrap_or_else(|position| {
            self.ids.insert(position, row_set);
            self.row_sets.insert(position, RowSetIndex::default());
            position
        });
        &mut self.row_sets[position]
    }

    pub(crate) fn take_row_set(&mut self, row_set: RowSetId) -> Option<RowSetIndex> {
        let position = self.ids.binary_search(&row_set).ok()?;
        self.ids.remove(position);
        Some(self.row_sets.remove(position))
    }

    pub(crate) fn row_sets(&self) -> impl Iterator<Item = (RowSetId, &RowSetIndex)> {
        self.ids.iter().copied().zip(&self.row_sets)
    }

    pub(crate) fn into_row_sets(self) -> Vec<RowSetIndex> {
        self.row_sets
    }

    /// The locations of the rows with this row set and hash; nearly always one or none.
    #[inline]
    pub(crate) fn find(
        &self,
        row_set: RowSetId,
        hash: u64,
    ) -> impl Iterator<Item = RecordLocation> {
        self.row_set(row_set).into_iter().flat_map(move |index| index.find(hash))
    }

    pub(crate) fn contains(&self, row_set: RowSetId, entry: IndexEntry) -> bool {
        self.find(row_set, entry.hash).any(|location| location == entry.location)
    }

    /// The number of rows, tombstones included.
    pub(crate) fn len(&self) -> usize {
        self.row_sets.iter().map(RowSetIndex::len).sum()
    }
}

impl Default for RowSetIndex {
    fn default() -> Self {
        Self { tables: vec![Table::default()], page_count: 0, contents: RowSetContents::default() }
    }
}

/// The table of a hash among `table_count` tables.
#[inline]
fn select_table(hash: u64, table_count: usize) -> usize {
    let bits = (hash >> u32::BITS) as usize;
    let mask = table_count.next_power_of_two() - 1;
    if bits & mask < table_count { bits & mask } else { bits & mask >> 1 }
}

/// Copies rows to `sorted` in the order of their keys, which are below `key_count`. Rows with equal keys keep their
/// order. Returns where the rows of each key end.
fn counting_sort<Row: Copy>(
    rows: &[Row],
    sorted: &mut [Row],
    key_count: usize,
    key_of: impl Fn(&Row) -> usize,
) -> Vec<usize> {
    let mut ends = vec![0; key_count + 1];
    rows.iter().for_each(|row| ends[key_of(row) + 1] += 1);
    (1..ends.len()).for_each(|key| ends[key] += ends[key - 1]);
    for row in rows {
        let end = &mut ends[key_of(row)];
        sorted[*end] = *row;
        *end += 1;
    }
    ends.truncate(key_count);
    ends
}

impl RowSetIndex {
    pub(crate) fn len(&self) -> usize {
        self.contents.usage.rows as usize
    }

    pub(crate) const fn contents(&self) -> RowSetContents {
        self.contents
    }

    /// The memory of the entries, in bytes.
    pub(crate) const fn bytes(&self) -> u64 {
        (self.page_count * PAGE_BYTES) as u64
    }

    pub(crate) fn raise_newest_event_time(&mut self, time: Option<EventTime>) {
        self.contents.newest_event_time = self.contents.newest_event_time.max(time);
    }

    #[inline]
    fn table(&self, hash: u64) -> &Table {
        &self.tables[select_table(hash, self.tables.len())]
    }

    fn change_table<T>(&mut self, hash: u64, change: impl FnOnce(&mut Table) -> T) -> T {
        let position = select_table(hash, self.tables.len());
        let table = &mut self.tables[position];
        self.page_count -= table.page_count();
        let result = change(table);
        self.page_count += table.page_count();
        result
    }

    /// The locations of the rows with this hash; nearly always one or none.
    #[inline]
    pub(crate) fn find(&self, hash: u64) -> impl Iterator<Item = RecordLocation> {
        self.table(hash).find(hash).map(|(_, location)| location)
    }

    /// Asks the CPU to load the entries that may have this hash.
    #[inline]
    pub(crate) fn prefetch(&self, hash: u64) {
        self.table(hash).prefetch(hash);
    }

    /// Replaces the first entry with the same hash whose location `is_replaced` selects, and returns that location.
    /// If there is none, it adds the entry.
    pub(crate) fn upsert(
        &mut self,
        entry: IndexEntry,
        is_replaced: impl FnMut(RecordLocation) -> bool,
    ) -> Option<RecordLocation> {
        let old = self.change_table(entry.hash, |table| table.upsert(entry, is_replaced));
        self.contents.add(entry.location);
        if let Some(old) = old {
            self.contents.subtract(old);
        } else if self.len() > self.tables.len() * TABLE_ENTRIES {
            self.split();
        }
        old
    }

    /// Points an entry at a copy of its record. Returns whether the index has the entry.
    pub(crate) fn relocate(&mut self, entry: IndexEntry, copy: RecordLocation) -> bool {
        self.change_table(entry.hash, |table| table.relocate(entry, copy))
    }

    /// Removes an entry. Returns whether the index had it.
    pub(crate) fn remove(&mut self, entry: IndexEntry) -> bool {
        let was_present = self.change_table(entry.hash, |table| table.remove(entry));
        if was_present {
            self.contents.subtract(entry.location);
        }
        was_present
    }

    /// All entries, in an order that only their hashes decide.
    pub(crate) fn iter(&self) -> impl Iterator<Item = IndexEntry> {
        self.tables.iter().flat_map(Table::iter)
    }

    /// Removes the last table and returns its entries, to take the index apart in small steps. It cannot be searched
    /// after that.
    pub(crate) fn pop_table(&mut self) -> Option<Vec<IndexEntry>> {
        self.tables.pop().map(|table| table.iter().collect())
    }

    fn split(&mut self) {
        let added = self.tables.len();
        let source = added - (1 << added.ilog2());
        let (moved, staying): (Vec<_>, Vec<_>) = self.tables[source]
            .iter()
            .partition(|entry| select_table(entry.hash, added + 1) == added);
        self.page_count -= self.tables[source].page_count();
        self.tables[source] = Table::from_sorted(&staying);
        self.tables.push(Table::from_sorted(&moved));
        self.page_count += self.tables[source].page_count() + self.tables[added].page_count();
    }

    /// Builds an index table by table, which is several times faster than row by row. `rows` may have several
    /// versions of a key: `select` gets the rows of each hash, and adds the entries that the index is to have.
    pub(crate) fn from_rows<Row: Copy>(
        mut rows: Vec<Row>,
        hash_of: impl Fn(&Row) -> u64,
        mut select: impl FnMut(&mut [Row], &mut Vec<IndexEntry>),
    ) -> Self {
        let table_count = rows.len().div_ceil(TABLE_ENTRIES).max(1);
        let mut by_table = rows.clone();
        let table_of = |row: &Row| select_table(hash_of(row), table_count);
        let ends = counting_sort(&rows, &mut by_table, table_count, table_of);
        let mut index = Self { tables: Vec::with_capacity(table_count), ..Self::default() };
        let mut start = 0;
        let mut entries = Vec::new();
        for end in ends {
            // A table fits the processor's cache. Sorted by two bytes, few of its rows need a comparison.
            let of_table = &mut by_table[start..end];
            let scratch = &mut rows[..end - start];
            let prefix_of = |row: &Row| (table::order_of(hash_of(row)) >> 16) as usize;
            counting_sort(of_table, scratch, 256, |row| prefix_of(row) % 256);
            counting_sort(scratch, of_table, 256, |row| prefix_of(row) / 256);
            entries.clear();
            for run in of_table.chunk_by_mut(|one, other| prefix_of(one) == prefix_of(other)) {
                run.sort_unstable_by_key(|row| hash_of(row).rotate_left(u32::BITS));
                let same_hashes = run.chunk_by_mut(|one, other| hash_of(one) == hash_of(other));
                same_hashes.for_each(|rows| select(rows, &mut entries));
            }
            start = end;
            entries.iter().for_each(|entry| index.contents.add(entry.location));
            let table = Table::from_sorted(&entries);
            index.page_count += table.page_count();
            index.tables.push(table);
        }
        index
    }
}

#[cfg(test)]
mod tests;
