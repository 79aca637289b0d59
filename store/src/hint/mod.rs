//! Hint files. A hint file lists the content of a segment, so that a restart, a catch-up or a
//! compaction need not read the segment itself. It is written once all entries of the segment are
//! committed or truncated, and it can always be rebuilt from the segment.
//!
//! ```text
//! header 88: magic 4 | version 2 | zeros 2 | segment id 8 | end 8 | first group 8 | last group 8 |
//!            created after group 8 | largest HLC 8 | row bytes 8 | shards 4 | truncations 4 | zeros 8 |
//!            total length 4 | crc-32c 4 of all this and of directory and truncations
//! directory: per shard 50: shard 2 | entries 4 | rows 4 | smallest, largest position of entries and rows 8 + 8 |
//!            for its entries, and for its rows: offset 4, length 4, crc-32c 4
//! truncations: shard 2 | after 8 | offset 8
//! entries of each shard: words 4 | without zeros: offset 4, length 4, the entry without its records, for each
//! rows of each shard: see `rows`
//! ```
//! A store reads the entries when it opens, and the rows when it loads their shard.

mod codec;
mod file;
mod rows;

pub(crate) use codec::{HintEncoder, MAGIC};
pub(crate) use file::{HintFile, hint_path};

use crate::index_entry::{IndexEntry, RecordLocation};
use bytes::Bytes;
use proto::{
    entry::{EntryHead, EntryHeader, EntryKind},
    hlc::Hlc,
    id::{Position, RowSetId, ShardId},
    key::key_check,
    record::RecordView,
    time::EventTime,
};
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// A committed entry of a log segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HintEntry {
    pub(crate) header: EntryHeader,
    pub(crate) extras: SmallVec<u8, 48>,
    /// The place of its stored form in the segment.
    pub(crate) offset: u32,
    pub(crate) length: u32,
}

/// An indexed record of a segment. A later record may have replaced it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HintRow {
    pub(crate) shard: ShardId,
    pub(crate) row_set: RowSetId,
    pub(crate) hash: u64,
    pub(crate) location: RecordLocation,
    pub(crate) event_time: EventTime,
    pub(crate) position: Position,
    pub(crate) key_check: u16,
}

/// Entries of `shard` after position `after` are void if they precede this record in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HintTruncation {
    pub(crate) shard: ShardId,
    pub(crate) after: Position,
    pub(crate) offset: u64,
}

/// Totals of a segment, and the range of its groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct SegmentSummary {
    pub(crate) segment: u64,
    pub(crate) end: u64,
    pub(crate) first_group: u64,
    pub(crate) last_group: u64,
    pub(crate) created_after_group: u64,
    pub(crate) largest_hlc: Hlc,
    /// The total stored size of the indexed records, in bytes.
    pub(crate) row_bytes: u64,
}

/// The section of one shard in a hint file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HintShardSection {
    pub(crate) shard: ShardId,
    pub(crate) entry_count: u32,
    pub(crate) row_count: u32,
    pub(crate) smallest_position: Position,
    pub(crate) largest_position: Position,
    pub(crate) entries: HintPart,
    pub(crate) rows: HintPart,
}

/// A range of a hint file, and its checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HintPart {
    pub(crate) offset: u32,
    pub(crate) length: u32,
    crc: u32,
}

/// The content of a hint file, collected while its segment is written or scanned.
#[derive(Debug, Default)]
pub(crate) struct HintContent {
    pub(crate) shards: BTreeMap<ShardId, ShardHint>,
    pub(crate) truncations: Vec<HintTruncation>,
}

/// The entries and rows of one shard in a segment. The entries are sorted by position.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ShardHint {
    pub(crate) entries: Vec<HintEntry>,
    pub(crate) rows: Vec<HintRow>,
}

impl HintEntry {
    pub(crate) fn new(head: &EntryHead<'_>, offset: u32, length: u32) -> Self {
        Self { header: *head.header(), extras: head.extras().into(), offset, length }
    }

    /// The extras, if the entry describes the incarnations of a stream, of this region or another.
    pub(crate) fn start_extras(&self) -> Option<Bytes> {
        let is_start = match self.header.kind {
            EntryKind::Start | EntryKind::End | EntryKind::Resume | EntryKind::RecoveryComplete => {
                true
            }
            EntryKind::Remote => !self.extras.is_empty(),
            _ => false,
        };
        is_start.then(|| Bytes::copy_from_slice(&self.extras))
    }
}

impl HintRow {
    /// See [`RecordView::is_removal`].
    pub(crate) fn is_removal(&self) -> bool {
        self.location.is_tombstone() && self.event_time == EventTime::default()
    }

    pub(crate) fn new(
        shard: ShardId,
        record: &RecordView<'_>,
        IndexEntry { hash, location }: IndexEntry,
    ) -> Self {
        Self {
            shard,
            row_set: record.row_set(),
            hash,
            location,
            event_time: record.version().event_time,
            position: record.position(),
            key_check: key_check(record.key()),
        }
    }

    pub(crate) const fn entry(&self) -> IndexEntry {
        IndexEntry { hash: self.hash, location: self.location }
    }
}

impl HintContent {
    pub(crate) fn entries(&self, shard: ShardId) -> &[HintEntry] {
        self.shards.get(&shard).map_or(&[], |hint| &hint.entries)
    }

    pub(crate) fn rows(&self, shard: ShardId) -> &[HintRow] {
        self.shards.get(&shard).map_or(&[], |hint| &hint.rows)
    }

    pub(crate) fn add_entry(&mut self, entry: HintEntry, rows: &[HintRow]) {
        let hint = self.shards.entry(entry.header.shard).or_default();
        hint.entries.push(entry);
        hint.rows.extend_from_slice(rows);
    }

    pub(crate) fn add_rows(&mut self, rows: &[HintRow]) {
        for rows in rows.chunk_by(|one, other| one.shard == other.shard) {
            self.shards.entry(rows[0].shard).or_default().rows.extend_from_slice(rows);
        }
    }
}

#[cfg(test)]
mod tests;
