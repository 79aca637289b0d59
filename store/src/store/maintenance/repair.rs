//! Replaces corrupt records by copies from other replicas, and provides such copies to them.
//!
//! The bytes of a record are the same on all replicas of a region, and each record has the unique
//! position of its entry. So the position identifies the right copy.

use super::BaseSegmentWriter;
use crate::{
    hint::HintRow,
    index_entry::{IndexEntry, RecordLocation, SegmentSlot, ViewAndEventTime, key_check},
    segment::SegmentId,
    segment_table::TrackedSegment,
    store::{Store, corruption::CorruptRow},
};
use proto::{
    codec::DecodeError,
    id::{Position, ShardId},
    record::RecordView,
};
use std::{
    collections::{BTreeMap, btree_map::Entry},
    io,
    sync::{Arc, atomic::Ordering},
};

/// A corrupt row for which a copy is needed.
#[derive(Debug, Clone, Copy)]
pub struct RepairCandidate {
    /// The corrupt row.
    pub row: CorruptRow,
    /// The position that the copy must have.
    pub position: Position,
    /// The data of the row that the hint file of its segment contains.
    hint_row: HintRow,
    segment: SegmentId,
    /// The group that records the row's commit. The row can be repaired once this group is synced.
    last_commit_group: u64,
}

/// Why a row was not repaired.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The copy is not a valid record.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// The copy has another position than the corrupt record.
    #[error(
        "the copy has position {found} and the damaged record {expected_position}; request it from a replica that has applied that position, and no later change of the row"
    )]
    OtherPosition {
        /// The position of the corrupt record.
        expected_position: Position,
        /// The position of the copy.
        found: Position,
    },
    /// The copy has the position of the corrupt record, but it belongs to another row or has
    /// another event time or size.
    #[error(
        "the copy has the position of the damaged row but other content; request it from another replica"
    )]
    OtherRow,
    /// The row with this hash is no longer corrupt.
    #[error("no damaged row has this hash; nothing to repair")]
    NotDamaged,
    /// The row's commit is not durable. The copy could survive a crash that loses the commit.
    #[error("commits are not durable yet; log and sync them, then repair")]
    CommitNotDurable,
    /// The disk failed.
    #[error("writing the copy failed: {0}; retry")]
    Disk(#[from] io::Error),
}

/// An index entry and the segment that it points at.
type PinnedRow = (IndexEntry, Arc<TrackedSegment>);

/// Hint rows by segment and shard, so that each section is read only once.
type HintRowCache = BTreeMap<(SegmentSlot, ShardId), Vec<HintRow>>;

impl Store {
    /// Selects up to `limit` corrupt rows from the list and returns them with the positions of their
    /// copies. Rows that are no longer corrupt are removed from the list: they were overwritten, or
    /// a read had failed only temporarily.
    pub fn repair_candidates(&self, limit: usize) -> io::Result<Vec<RepairCandidate>> {
        let corrupt_rows = self.corrupt_rows.lock().next_to_repair(limit);
        let (mut candidates, mut hint_rows) = (Vec::new(), HintRowCache::new());
        for row in corrupt_rows {
            let row_candidates = self.find_candidates(row, &mut hint_rows)?;
            if row_candidates.is_empty() {
                self.remove_repaired_row(row);
            }
            candidates.extend(row_candidates);
        }
        Ok(candidates)
    }

    /// The valid records with this hash and position. Another replica needs them to repair its row.
    pub fn find_record_copies(
        &self,
        shard: ShardId,
        hash: u64,
        position: Position,
    ) -> io::Result<Vec<Vec<u8>>> {
        let mut copies = Vec::new();
        for (_, bytes) in self.find_records(shard, hash) {
            let bytes = bytes?;
            let record = RecordView::parse(&bytes).ok();
            let is_match = record
                .is_some_and(|record| record.position() == position && record.verify().is_ok());
            if is_match {
                copies.push(bytes);
            }
        }
        Ok(copies)
    }

    /// Replaces corrupt rows by copies from a replica and writes them to one new segment. Returns a
    /// result for each copy.
    pub fn repair_rows(
        &self,
        copies: &[(RepairCandidate, Vec<u8>)],
    ) -> io::Result<Vec<Result<(), RepairError>>> {
        let _maintenance_guard = self.maintenance.lock();
        let mut output = None;
        let mut results = Vec::with_capacity(copies.len());
        for (candidate, copy) in copies {
            let checked = self.check_copy(candidate, copy);
            if checked.is_ok() {
                let created_after_group = self.progress.appended_group.load(Ordering::Acquire);
                let output = match &mut output {
                    Some(output) => output,
                    none => none.insert(BaseSegmentWriter::create(self, created_after_group)?),
                };
                output.push(
                    candidate.hint_row,
                    copy[..candidate.hint_row.location.length()].to_vec(),
                )?;
            }
            results.push(checked);
        }
        if let Some(output) = output {
            self.publish_base_segment(output)?;
        }
        for ((candidate, _), result) in copies.iter().zip(&results) {
            match result {
                Ok(()) => self.corrupt_rows.lock().count_repaired(),
                Err(RepairError::NotDamaged) => {}
                Err(_) => continue,
            }
            self.remove_repaired_row(candidate.row);
        }
        Ok(results)
    }

    /// Replaces one corrupt row by a copy from a replica.
    pub fn repair(&self, shard: ShardId, hash: u64, copy: &[u8]) -> Result<(), RepairError> {
        let row = CorruptRow { shard, hash };
        RecordView::parse(copy)?.verify()?;
        let candidates = self.find_candidates(row, &mut HintRowCache::new())?;
        let Some(candidate) = candidates.first() else {
            self.remove_repaired_row(row);
            return Err(RepairError::NotDamaged);
        };
        let mut results = self.repair_rows(&[(*candidate, copy.to_vec())])?;
        results.remove(0)
    }

    /// Whether the copy can replace the corrupt row.
    fn check_copy(&self, candidate: &RepairCandidate, copy: &[u8]) -> Result<(), RepairError> {
        let row = &candidate.hint_row;
        let record = RecordView::parse(copy)?;
        record.verify()?;
        if record.position() != candidate.position {
            return Err(RepairError::OtherPosition {
                expected_position: candidate.position,
                found: record.position(),
            });
        }
        let view_and_event_time =
            ViewAndEventTime::new(record.version().event_time, self.view_number(record.view()));
        let is_match = view_and_event_time == row.view_and_event_time
            && key_check(record.key()) == row.key_check
            && record.bytes().len() == row.location.length();
        if !is_match {
            return Err(RepairError::OtherRow);
        }
        if candidate.last_commit_group > self.synced_through() {
            return Err(RepairError::CommitNotDurable);
        }
        let shard = self.shard(candidate.row.shard);
        let is_current = shard.is_some_and(|shard| {
            let rows = shard.rows.read();
            rows.index.has_row_at(row.hash, row.location)
                && self.segments.get(row.location.slot()).segment.id == candidate.segment
        });
        if is_current { Ok(()) } else { Err(RepairError::NotDamaged) }
    }

    /// The corrupt records of a row that the index still points at.
    fn find_candidates(
        &self,
        row: CorruptRow,
        hint_rows: &mut HintRowCache,
    ) -> io::Result<Vec<RepairCandidate>> {
        let mut candidates = Vec::new();
        let last_commit_group = self.progress.last_commit_group.load(Ordering::Acquire);
        for ((entry, tracked), bytes) in self.find_records(row.shard, row.hash) {
            let is_valid = bytes.is_ok_and(|bytes| {
                self.verify_record(row.shard, row.hash, &tracked, entry.location, &bytes).is_some()
            });
            if is_valid {
                continue;
            }
            if let Some(hint_row) =
                self.find_hint_row(&tracked, row.shard, entry.location, hint_rows)?
            {
                candidates.push(RepairCandidate {
                    row,
                    position: hint_row.position,
                    hint_row,
                    segment: tracked.segment.id,
                    last_commit_group,
                });
            }
        }
        Ok(candidates)
    }

    /// The index entries with this hash, and the bytes of their records.
    fn find_records(&self, shard: ShardId, hash: u64) -> Vec<(PinnedRow, io::Result<Vec<u8>>)> {
        let Some(shard) = self.shard(shard) else {
            return Vec::new();
        };
        let found = {
            let rows = shard.rows.read();
            let pin = |entry: IndexEntry| (entry, self.segments.get(entry.location.slot()));
            rows.index.find(hash).into_iter().map(pin).collect::<Vec<_>>()
        };
        let read = |(entry, tracked): PinnedRow| {
            let mut bytes = vec![0; entry.location.length()];
            let file = tracked.segment.file();
            let read = file.and_then(|file| file.read_at(entry.location.offset(), &mut bytes));
            ((entry, tracked), read.map(|()| bytes))
        };
        found.into_iter().map(read).collect()
    }

    /// Finds the hint row of the record at `location`, in memory or in the segment's hint file.
    fn find_hint_row(
        &self,
        tracked: &Arc<TrackedSegment>,
        shard: ShardId,
        location: RecordLocation,
        cache: &mut HintRowCache,
    ) -> io::Result<Option<HintRow>> {
        let hint = {
            let lifecycle = tracked.lifecycle.lock();
            let content = lifecycle.unwritten_hint.rows.iter().find(|row| row.location == location);
            if content.is_some() {
                return Ok(content.copied());
            }
            lifecycle.hint.clone()
        };
        let Some((hint, section)) =
            hint.as_ref().and_then(|hint| hint.section(shard).map(|section| (hint, section)))
        else {
            return Ok(None);
        };
        let rows = match cache.entry((tracked.slot, shard)) {
            Entry::Occupied(cached) => cached.into_mut(),
            Entry::Vacant(entry) => entry.insert(hint.rows(section, tracked.slot, &self.views)?),
        };
        Ok(rows.iter().find(|row| row.location == location).copied())
    }
}
