//! Entries that are appended and not committed. The merges of a primary see their rows; lookups do
//! not.

use crate::{hint::HintEntry, segment_table::TrackedSegment};
use bytes::Bytes;
use hashbrown::HashTable;
use proto::{
    entry::{EntryHeader, EntryKind, EntryView},
    id::{Position, ViewId},
    record::RecordView,
};
use smallvec::SmallVec;
use std::{collections::VecDeque, sync::Arc};

/// An uncommitted entry.
pub(crate) struct UncommittedEntry {
    pub(crate) header: EntryHeader,
    pub(crate) bytes: Bytes,
    pub(crate) segment: Arc<TrackedSegment>,
    /// The offset of the entry in the segment's file.
    pub(crate) offset: u64,
    pub(crate) group: u64,
    pub(crate) rows: SmallVec<[UncommittedRow; 1]>,
}

/// An indexed record of an uncommitted entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UncommittedRow {
    pub(crate) hash: u64,
    /// The offset of the record in the entry.
    pub(crate) offset: u32,
}

/// The uncommitted entries of a shard by position, and the row images in them.
#[derive(Default)]
pub(crate) struct UncommittedQueue {
    entries: VecDeque<UncommittedEntry>,
    images: HashTable<RowImages>,
}

/// The positions and offsets of the images with one hash, oldest first.
struct RowImages {
    hash: u64,
    locations: SmallVec<[(Position, u32); 1]>,
}

/// The number of hashes for which an empty queue keeps its memory.
const RETAINED_HASHES: usize = 512;

impl UncommittedEntry {
    /// Pairs the indexed records of an entry with their hashes. `None` if the numbers differ.
    pub(crate) fn pair_rows(
        entry: &EntryView<'_>,
        hashes: &[u64],
    ) -> Option<SmallVec<[UncommittedRow; 1]>> {
        let mut hashes = hashes.iter();
        let rows = entry
            .records()
            .filter(|(_, record)| record.kind().is_indexed())
            .map(|(offset, _)| {
                hashes.next().map(|hash| UncommittedRow { hash: *hash, offset: offset as u32 })
            })
            .collect::<Option<SmallVec<_>>>()?;
        hashes.next().is_none().then_some(rows)
    }

    /// The extras, if the entry starts or resumes a replication stream.
    pub(crate) fn start_extras(&self) -> Option<Bytes> {
        // Most entries contain rows, and parsing looks at each of them.
        (self.header.kind != EntryKind::Rows).then(|| start_extras_of(&self.bytes)).flatten()
    }

    pub(crate) fn to_hint_entry(&self) -> HintEntry {
        let header = &self.header;
        HintEntry {
            shard: header.shard,
            position: header.position,
            offset: u32::try_from(self.offset).expect("segments are below 256 MiB"),
            length: u32::try_from(self.bytes.len()).expect("entries have a size limit"),
            epoch: header.epoch,
            incarnation: header.incarnation,
            origin: header.origin,
            residency: header.residency,
            part: header.part,
            kind: header.kind as u8,
            has_start_extras: self.start_extras().is_some(),
            sequence: header.sequence,
            hlc: header.hlc,
            request: header.request_id(),
        }
    }

    pub(crate) fn record(&self, row: UncommittedRow) -> RecordView<'_> {
        RecordView::parse(&self.bytes[row.offset as usize..])
            .expect("entries are verified when they are appended")
    }
}

/// The extras of a verified entry that describes the incarnations of a stream, of this region or
/// another.
pub(crate) fn start_extras_of(entry: &[u8]) -> Option<Bytes> {
    let view = EntryView::parse(entry).expect("entries are verified when they are appended");
    let is_start = match view.header().kind {
        EntryKind::Start | EntryKind::End | EntryKind::Resume | EntryKind::RecoveryComplete => true,
        EntryKind::Remote => !view.extras().is_empty(),
        _ => false,
    };
    is_start.then(|| Bytes::copy_from_slice(view.extras()))
}

impl UncommittedQueue {
    pub(crate) fn push(&mut self, entry: UncommittedEntry) {
        for row in &entry.rows {
            let hash = row.hash;
            let images =
                self.images.entry(hash, |images| images.hash == hash, |images| images.hash);
            let images = images.or_insert(RowImages { hash, locations: SmallVec::new() });
            images.into_mut().locations.push((entry.header.position, row.offset));
        }
        self.entries.push_back(entry);
    }

    /// The newest uncommitted image of a row.
    pub(crate) fn newest_image(&self, view: ViewId, hash: u64, key: &[u8]) -> Option<Bytes> {
        let first = self.entries.front()?.header.position;
        let images = self.images.find(hash, |images| images.hash == hash)?;
        images.locations.iter().rev().copied().find_map(|(position, offset)| {
            let entry = &self.entries[usize::try_from(position.0 - first.0).ok()?];
            let record = entry.record(UncommittedRow { hash, offset });
            let start = offset as usize;
            let is_match = record.view() == view && record.key() == key;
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
