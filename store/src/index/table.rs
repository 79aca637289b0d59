//! A hash table of a few thousand index entries that is always about nine tenths full.
//!
//! It uses linear probing and keeps its entries ordered by their hashes (Amble and Knuth, "Ordered hash tables",
//! 1974). So a search ends early even in a nearly full table, and a resize is one pass. That makes it affordable to
//! grow by a fifteenth, where other tables double. The slots are in pages of equal size, because an allocator rounds
//! other sizes up by as much as a quarter.

use crate::index_entry::{IndexEntry, RecordLocation};
use prefetch_index::prefetch_index;
use std::sync::Arc;

/// The hash in 8 bytes, and the location in 7.
type Slot = [u8; 15];
type Page = [Slot; PAGE_SLOTS];

/// It has no location, and comes after all entries in the order.
const EMPTY: Slot = [255, 255, 255, 255, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
const PAGE_SLOTS: usize = 68;
/// The memory of a page, with the pointer to it.
pub(super) const PAGE_BYTES: usize = size_of::<Page>().next_power_of_two() + size_of::<usize>();
/// The last slots take only the entries that overflow from those before.
const OVERFLOW_SLOTS: usize = 12;
/// A table grows when it is fuller than this. An insertion then moves about 100 entries.
const MAX_LOAD_PERCENT: usize = 93;
/// How full a table is after a resize, if whole pages allow it.
const RESIZED_LOAD_PERCENT: usize = 87;
/// A table shrinks when it is emptier than this.
const MIN_LOAD_PERCENT: usize = 82;

/// Clones share their pages until one of them changes.
#[derive(Debug, Clone, Default)]
pub(super) struct Table {
    pages: Arc<[Box<Page>]>,
    /// The number of slots at which a search can begin.
    home_count: u32,
    len: u32,
}

/// The part of a hash by which a table orders its entries. The other half selects the table.
pub(super) const fn order_of(hash: u64) -> u32 {
    hash as u32
}

fn slot_order(slot: &Slot) -> u32 {
    u32::from_le_bytes([slot[0], slot[1], slot[2], slot[3]])
}

fn is_empty(slot: &Slot) -> bool {
    decode(slot).location.0 == 0
}

fn decode(slot: &Slot) -> IndexEntry {
    let word = |bytes: Option<&[u8; 8]>| u64::from_le_bytes(*bytes.expect("a slot has 15 bytes"));
    let location = RecordLocation(word(slot.last_chunk()) >> 8);
    IndexEntry { hash: word(slot.first_chunk()), location }
}

fn encode(entry: IndexEntry) -> Slot {
    let bytes = (u128::from(entry.location.0) << u64::BITS | u128::from(entry.hash)).to_le_bytes();
    *bytes.first_chunk().expect("a slot is shorter")
}

/// The number of pages for this many entries.
fn count_pages(len: usize) -> usize {
    let least = ((len * 100).div_ceil(MAX_LOAD_PERCENT) + OVERFLOW_SLOTS).div_ceil(PAGE_SLOTS);
    let preferred = (len * 100 / RESIZED_LOAD_PERCENT + OVERFLOW_SLOTS) / PAGE_SLOTS;
    if len == 0 { 0 } else { least.max(preferred) }
}

impl Table {
    /// A table of entries that are sorted by [`order_of`].
    pub(super) fn from_sorted(entries: &[IndexEntry]) -> Self {
        Self::build(entries.iter().copied().map(encode), count_pages(entries.len()))
    }

    fn build(slots: impl Iterator<Item = Slot>, page_count: usize) -> Self {
        let home_count = (page_count * PAGE_SLOTS).saturating_sub(OVERFLOW_SLOTS) as u32;
        let mut table = Self { home_count, ..Self::default() };
        let new_page = || Box::new([EMPTY; PAGE_SLOTS]);
        let mut pages: Vec<_> = std::iter::repeat_with(new_page).take(page_count).collect();
        let mut next_free = 0;
        slots.for_each(|slot| {
            let position = table.home(slot_order(&slot)).max(next_free);
            if position == pages.len() * PAGE_SLOTS {
                pages.push(new_page());
            }
            pages[position / PAGE_SLOTS][position % PAGE_SLOTS] = slot;
            next_free = position + 1;
            table.len += 1;
        });
        table.pages = pages.into();
        table
    }

    fn resize(&mut self, page_count: usize) {
        *self = Self::build(self.used_slots().copied(), page_count);
    }

    pub(super) fn page_count(&self) -> usize {
        self.pages.len()
    }

    fn used_slots(&self) -> impl Iterator<Item = &Slot> {
        self.pages.iter().flat_map(|page| page.iter()).filter(|slot| !is_empty(slot))
    }

    /// All entries, sorted by [`order_of`].
    pub(super) fn iter(&self) -> impl Iterator<Item = IndexEntry> {
        self.used_slots().map(decode)
    }

    /// The first position at which an entry can be.
    fn home(&self, order: u32) -> usize {
        ((u64::from(order) * u64::from(self.home_count)) >> u32::BITS) as usize
    }

    fn slot(&self, position: usize) -> &Slot {
        self.pages.get(position / PAGE_SLOTS).map_or(&EMPTY, |page| &page[position % PAGE_SLOTS])
    }

    /// The position of the first entry of this order, or where it would be inserted.
    fn seek(&self, order: u32) -> usize {
        let mut position = self.home(order);
        while let Some(page) = self.pages.get(position / PAGE_SLOTS) {
            let slots = &page[position % PAGE_SLOTS..];
            match slots.iter().position(|slot| slot_order(slot) >= order) {
                Some(distance) => return position + distance,
                None => position += slots.len(),
            }
        }
        position
    }

    /// Asks the CPU to load the slots in which a search for this hash usually ends.
    #[inline]
    pub(super) fn prefetch(&self, hash: u64) {
        let home = self.home(order_of(hash));
        if let Some(page) = self.pages.get(home / PAGE_SLOTS) {
            for distance in [0, 4, 8] {
                prefetch_index(&page[..], home % PAGE_SLOTS + distance);
            }
        }
    }

    /// The positions and locations of the entries with this hash.
    #[inline]
    pub(super) fn find(&self, hash: u64) -> impl Iterator<Item = (usize, RecordLocation)> {
        self.find_from(self.seek(order_of(hash)), hash)
    }

    #[inline]
    fn find_from(&self, start: usize, hash: u64) -> impl Iterator<Item = (usize, RecordLocation)> {
        (start..)
            .map(|position| (position, decode(self.slot(position))))
            .take_while(move |(_, entry)| {
                order_of(entry.hash) == order_of(hash) && entry.location.0 != 0
            })
            .filter(move |(_, entry)| entry.hash == hash)
            .map(|(position, entry)| (position, entry.location))
    }

    /// Replaces the first entry with the same hash whose location `is_replaced` selects, and returns that location.
    /// If there is none, it adds the entry.
    pub(super) fn upsert(
        &mut self,
        entry: IndexEntry,
        mut is_replaced: impl FnMut(RecordLocation) -> bool,
    ) -> Option<RecordLocation> {
        let start = self.seek(order_of(entry.hash));
        let found = self.find_from(start, entry.hash).find(|(_, old)| is_replaced(*old));
        if let Some((position, old)) = found {
            self.set(position, encode(entry));
            return Some(old);
        }
        let len = self.len as usize + 1;
        if len * 100 > self.home_count as usize * MAX_LOAD_PERCENT {
            self.resize(count_pages(len));
            self.insert_at(self.seek(order_of(entry.hash)), encode(entry));
        } else {
            self.insert_at(start, encode(entry));
        }
        None
    }

    fn set(&mut self, position: usize, slot: Slot) {
        Arc::make_mut(&mut self.pages)[position / PAGE_SLOTS][position % PAGE_SLOTS] = slot;
    }

    /// Moves the entries from `position` to the next empty slot up by one.
    fn insert_at(&mut self, position: usize, mut inserted: Slot) {
        self.len += 1;
        let mut start = position % PAGE_SLOTS;
        for page in &mut Arc::make_mut(&mut self.pages)[position / PAGE_SLOTS..] {
            let slots = &mut page[start..];
            let last = slots.iter().position(is_empty).unwrap_or(slots.len() - 1);
            let displaced = slots[last];
            slots.copy_within(..last, 1);
            slots[0] = inserted;
            if is_empty(&displaced) {
                return;
            }
            inserted = displaced;
            start = 0;
        }
        let mut page = Box::new([EMPTY; PAGE_SLOTS]);
        page[0] = inserted;
        self.pages = self.pages.iter().cloned().chain([page]).collect();
    }

    /// Changes the location of an entry. Returns whether the table has the entry.
    pub(super) fn relocate(&mut self, entry: IndexEntry, location: RecordLocation) -> bool {
        let found = self.position_of(entry);
        found.map(|position| self.set(position, encode(IndexEntry { location, ..entry }))).is_some()
    }

    pub(super) fn position_of(&self, entry: IndexEntry) -> Option<usize> {
        let mut found = self.find(entry.hash);
        found.find(|(_, location)| *location == entry.location).map(|(position, _)| position)
    }

    /// Removes an entry. Returns whether the table had it.
    pub(super) fn remove(&mut self, entry: IndexEntry) -> bool {
        let Some(mut position) = self.position_of(entry) else {
            return false;
        };
        // A search must not meet an empty slot between an entry's home and the entry.
        loop {
            let next = *self.slot(position + 1);
            if is_empty(&next) || self.home(slot_order(&next)) > position {
                break;
            }
            self.set(position, next);
            position += 1;
        }
        self.set(position, EMPTY);
        self.len -= 1;
        let len = self.len as usize;
        let home_count = self.home_count as usize;
        if len * 100 < home_count * MIN_LOAD_PERCENT && count_pages(len) * PAGE_SLOTS < home_count {
            self.resize(count_pages(len));
        }
        true
    }
}
