//! Hint files. A hint file lists the content of a segment, so that a restart, a catch-up or a
//! compaction need not read the segment itself. It is written once all entries of the segment are
//! committed or truncated, and it can always be rebuilt from the segment.
//!
//! ```text
//! header 88: magic 4 | version 2 | zeros 2 | segment id 8 | end 8 | first group 8 | last group 8 |
//!            created after group 8 | largest HLC 8 | shards 4 | views 4 | truncations 4 | zeros 4 |
//!            row bytes 8 | total length 4 | crc-32c 4 of all this and of directory, views, truncations
//! directory: per shard 48: shard 2 | zeros 6 | entries 4 | rows 4 | smallest, largest position of
//!            entries and rows 8 + 8 | offset of its section 8 | crc-32c of entries 4, of rows 4
//! views: 4 each, by the number that rows use | truncations: 24 each
//! sections, in the directory's order: entries 64 each, by position; rows 32 each, by hash
//! ```

mod codec;
mod file;

pub(crate) use codec::{ENTRY_BYTES, MAGIC, ROW_BYTES, encode};
pub(crate) use file::{HintFile, hint_path, rows_offset};

use crate::index_entry::{IndexEntry, RecordLocation, ViewAndEventTime};
use proto::{
    entry::{EntryHeader, EntryKind},
    hlc::Hlc,
    id::{Epoch, Incarnation, Position, RegionId, ResidencyId, Sequence, ShardId},
    request::{RequestId, RequestPartNumber},
};

/// A committed entry of a log segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HintEntry {
    pub(crate) shard: ShardId,
    pub(crate) position: Position,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    pub(crate) epoch: Epoch,
    pub(crate) incarnation: Incarnation,
    pub(crate) origin: RegionId,
    pub(crate) residency: ResidencyId,
    pub(crate) part: RequestPartNumber,
    pub(crate) kind: u8,
    /// Whether the entry has extras that describe the incarnations of a stream.
    pub(crate) has_start_extras: bool,
    pub(crate) sequence: Sequence,
    pub(crate) hlc: Hlc,
    pub(crate) request: RequestId,
}

/// A row of a segment. If the segment has several versions of a key, this is the one with the
/// greatest position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HintRow {
    pub(crate) shard: ShardId,
    pub(crate) hash: u64,
    pub(crate) location: RecordLocation,
    pub(crate) view_and_event_time: ViewAndEventTime,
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
    /// The total size of the indexed records, in bytes.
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
    pub(crate) offset: u64,
    pub(crate) entries_crc: u32,
    pub(crate) rows_crc: u32,
}

/// The content of a hint file, collected while its segment is written or scanned.
#[derive(Debug, Default)]
pub(crate) struct HintContent {
    pub(crate) entries: Vec<HintEntry>,
    pub(crate) rows: Vec<HintRow>,
    pub(crate) truncations: Vec<HintTruncation>,
}

impl HintEntry {
    /// The entry's header, with the fields that hint files store. `None` if the kind is unknown.
    pub(crate) fn header(&self) -> Option<EntryHeader> {
        Some(EntryHeader {
            shard: self.shard,
            origin: self.origin,
            kind: EntryKind::from_number(self.kind)?,
            epoch: self.epoch,
            previous_epoch: Epoch(0),
            position: self.position,
            incarnation: self.incarnation,
            residency: self.residency,
            part: self.part,
            sequence: self.sequence,
            hlc: self.hlc,
            request: self.request,
            transport_position: 0,
        })
    }
}

impl HintRow {
    pub(crate) fn entry(&self) -> IndexEntry {
        IndexEntry {
            hash: self.hash,
            location: self.location,
            view_and_event_time: self.view_and_event_time,
        }
    }
}

impl HintContent {
    /// Sorts the content in the order of hint files, and keeps only the newest row of each key.
    pub(crate) fn sort_and_deduplicate(&mut self) {
        self.entries.sort_by_key(|entry| (entry.shard, entry.position));
        let newest_first = |row: &HintRow| {
            // One entry may write a key twice: the later record counts.
            let newest = std::cmp::Reverse((row.position, row.location.offset()));
            (row.shard, row.hash, row.key_check, row.view_and_event_time.view(), newest)
        };
        self.rows.sort_unstable_by_key(newest_first);
        self.rows.dedup_by_key(|row| {
            (row.shard, row.hash, row.key_check, row.view_and_event_time.view())
        });
    }
}

#[cfg(test)]
mod tests;
