//! Entries that are appended and not committed. The merges of a primary see their rows; lookups do
//! not.

use crate::{
    hint::{HintEntry, HintRow},
    index_entry::{IndexEntry, RecordLocation},
    segment_table::TrackedSegment,
    stored_form::{EntryRows, StoredEntry},
};
use bytes::Bytes;
use hashbrown::HashTable;
use proto::{
    entry::{EntryHead, EntryHeader},
    id::{Position, RowSetId},
    record::RecordView,
};
use smallvec::SmallVec;
use std::{collections::VecDeque, sync::Arc};

/// An uncommitted entry.
pub(crate) struct UncommittedEntry {
    pub(crate) header: EntryHeader,
    pub(crate) bytes: Bytes,
    pub(crate) segment: Arc<TrackedSegment>,
    /// The offset of the entry in the segment's file, and its size there.
    pub(crate) offset: u64,
    pub(crate) stored_bytes: usize,
    pub(crate) group: u64,
    pub(crate) rows: EntryRows,
}

/// An indexed record of an uncommitted entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UncommittedRow {
    pub(crate) hash: u64,
    /// The offset of the record in the entry.
    pub(crate) offset: u32,
    /// Whether it is an entry of an erasure list.
    pub(crate) is_erasure: bool,
    /// The location of its stored form, from the start of the stored entry.
    pub(crate) location: RecordLocation,
}

/// The uncommitted entries of a shard by position, and the row images in them.
#[derive(Default)]
pub(crate) struct UncommittedQueue {
    entries: VecDeque<UncommittedEntry>,
    images: HashTable<RowImages>,
    /// No later entry changes an erasure list. This one may have been committed since.
    pub(crate) last_erasure: Position,
}

/// The positions and offsets of the images with one hash, oldest first.
struct RowImages {
    hash: u64,
    locations: SmallVec<(Position, u32), 1>,
}

/// The number of hashes for which an empty queue keeps its memory.
const RETAINED_HASHES: usize = 512;

impl UncommittedEntry {
    /// The entry that is stored at `offset` of a segment, in write group `group`. `None` if it is corrupt.
    pub(crate) fn unpack(
        stored: &StoredEntry<'_>,
        segment: &Arc<TrackedSegment>,
        offset: u64,
        group: u64,
    ) -> Option<Self> {
        let (bytes, rows) = stored.unpack().ok()?;
        let header = *stored.head.header();
        let segment = Arc::clone(segment);
        Some(Self { header, bytes, segment, offset, stored_bytes: stored.len(), group, rows })
    }

    pub(crate) fn to_hint_entry(&self) -> HintEntry {
        let head =
            EntryHead::parse(&self.bytes).expect("entries are verified when they are appended");
        let to_u32 = |bytes: u64| u32::try_from(bytes).expect("segments are below 256 MiB");
        HintEntry::new(&head, to_u32(self.offset), to_u32(self.stored_bytes as u64))
    }

    pub(crate) fn hint_rows(&self) -> impl Iterator<Item = HintRow> {
        self.rows.iter().map(|&UncommittedRow { hash, offset, location, .. }| {
            let location = location.moved_to(self.segment.slot, self.offset + location.offset());
            HintRow::new(self.header.shard, &self.record(offset), IndexEntry { hash, location })
        })
    }

    /// The record at this offset of the entry.
    pub(crate) fn record(&self, offset: u32) -> RecordView<'_> {
        RecordView::parse(&self.bytes[offset as usize..])
            .expect("entries are verified when they are appended")
    }
}

impl UncommittedQueue {
    pub(crate) fn push(&mut self, entry: UncommittedEntry) {
        self.images.reserve(entry.rows.len(), |images| images.hash);
        for row in &entry.rows {
            let hash = row.hash;
            let images =
                self.images.entry(hash, |images| images.hash == hash, |images| images.hash);
            let images = images.or_insert(RowImages { hash, locations: SmallVec::new() });
            images.into_mut().locations.push((entry.header.position, row.offset));
        }
        if entry.rows.iter().any(|row| row.is_erasure) {
            self.last_erasure = entry.header.position;
        }
        self.entries.push_back(entry);
    }

    /// The newest uncommitted image of a row.
    pub(crate) fn newest_image(&self, row_set: RowSetId, hash: u64, key: &[u8]) -> Option<Bytes> {
        let first = self.entries.front()?.header.position;
        let images = self.images.find(hash, |images| images.hash == hash)?;
        images.locations.iter().rev().copied().find_map(|(position, offset)| {
            let entry = &self.entries[usize::try_from(position.0 - first.0).ok()?];
            let record = entry.record(offset);
            let start = offset as usize;
            let is_match = record.row_set() == row_set && record.key() == key;
            is_match.then(|| entry.bytes.slice(start..start + record.bytes().len()))
        })
    }

    /// Removes and returns the oldest entry if its position is at most `through`.
    pub(crate) fn pop_through(&mut self, through: Position) -> Option<UncommittedEntry> {
        if self.entries.front()?.header.position > through {
            return None;
        }
        let entry = self.entries.pop_front()?;
        self.remove_images(&entry);
        Some(entry)
    }

    /// Removes and returns the newest entry if its position is greater than `after`.
    pub(crate) fn pop_after(&mut self, after: Position) -> Option<UncommittedEntry> {
        self.last_erasure = self.last_erasure.min(after);
        if self.entries.back()?.header.position <= after {
            return None;
        }
        let entry = self.entries.pop_back()?;
        self.remove_images(&entry);
        Some(entry)
    }

    fn remove_images(&mut self, entry: &UncommittedEntry) {
        if self.entries.is_empty() {
            self.images.clear();
            self.images.shrink_to(RETAINED_HASHES, |images| images.hash);
            return;
        }
        for row in &entry.rows {
            if let Ok(mut images) =
                self.images.find_entry(row.hash, |images| images.hash == row.hash)
            {
                let locations = &mut images.get_mut().locations;
                locations.retain(|(position, _)| *position != entry.header.position);
                if locations.is_empty() {
                    images.remove();
                }
            }
        }
    }

    pub(crate) fn get(&self, position: Position) -> Option<&UncommittedEntry> {
        let first = self.entries.front()?.header.position;
        self.entries.get(usize::try_from(position.0.checked_sub(first.0)?).ok()?)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &UncommittedEntry> {
        self.entries.iter()
    }
}
