//! Replaces corrupt records by copies from other replicas, and provides such copies to them.
//!
//! The bytes of a record are the same on all replicas of a region, and each record has the unique
//! position of its entry. So the position identifies the right copy.

use super::BaseSegmentWriter;
use crate::{
    hint::HintRow,
    index_entry::{RecordLocation, SegmentSlot},
    read::records::RecordAddress,
    segment::SegmentId,
    segment_table::TrackedSegment,
    store::{Store, corruption::CorruptRow},
    stored_form::{pack_record, unpack_record},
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

/// Hint rows by segment and shard, so that each section is read only once.
type HintRowCache = BTreeMap<(SegmentSlot, ShardId), Vec<HintRow>>;

impl Store {
    /// Selects up to `limit` corrupt rows from the list and returns them with the positions of their
    /// copies. Rows that are no longer corrupt are removed from the list: they were overwritten, or
    /// a read had failed only temporarily.
    pub fn repair_candidates(&self, limit: usize) -> io::Result<Vec<RepairCandidate>> {
        let corrupt_rows = self.corrupt_rows.lock().next_to_repair(limit);
        let mut candidates = Vec::new();
        let mut hint_rows = HintRowCache::new();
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
        for (tracked, location) in self.find_records(shard, hash) {
            let stored = RecordAddress { tracked: &tracked, location }.read()?;
            let mut copy = Vec::new();
            if unpack_record(&stored, &mut copy)
                .is_ok_and(|(record, _)| record.position() == position)
            {
                copies.push(copy);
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
        let created_after_group = self.last_group_before_lookup();
        let mut results = Vec::with_capacity(copies.len());
        for (candidate, copy) in copies {
            let checked = self.check_copy(candidate, copy);
            if let Ok(stored) = &checked {
                let output = match &mut output {
                    Some(output) => output,
                    none => none.insert(BaseSegmentWriter::create(self, created_after_group)?),
                };
                output.push(candidate.hint_row, stored)?;
            }
            results.push(checked.map(drop));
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

    /// Returns the stored form of the copy, if it can replace the corrupt row.
    fn check_copy(&self, candidate: &RepairCandidate, copy: &[u8]) -> Result<Vec<u8>, RepairError> {
        let row = &candidate.hint_row;
        let record = RecordView::parse(copy)?;
        record.verify()?;
        if record.position() != candidate.position {
            return Err(RepairError::OtherPosition {
                expected_position: candidate.position,
                found: record.position(),
            });
        }
        let mut stored = Vec::new();
        let is_match = pack_record(&record, &mut stored) == row.location.length()
            && HintRow::new(row.shard, &record, row.entry()) == *row;
        if !is_match {
            return Err(RepairError::OtherRow);
        }
        if candidate.last_commit_group > self.synced_through() {
            return Err(RepairError::CommitNotDurable);
        }
        let shard = self.shard(candidate.row.shard);
        let is_current = shard.is_some_and(|shard| {
            let rows = shard.rows.read();
            rows.index.contains(row.row_set, row.entry())
                && self.segments.get(row.location.slot()).segment.id == candidate.segment
        });
        if is_current { Ok(stored) } else { Err(RepairError::NotDamaged) }
    }

    /// The corrupt records of a row that the index still points at.
    fn find_candidates(
        &self,
        row: CorruptRow,
        hint_rows: &mut HintRowCache,
    ) -> io::Result<Vec<RepairCandidate>> {
        let mut candidates = Vec::new();
        let last_commit_group = self.progress.last_commit_group.load(Ordering::Acquire);
        for (tracked, location) in self.find_records(row.shard, row.hash) {
            let address = RecordAddress { tracked: &tracked, location };
            if self.read_verified(row.shard, row.hash, address, &mut Vec::new()).is_some() {
                continue;
            }
            let rows = match hint_rows.entry((tracked.slot, row.shard)) {
                Entry::Occupied(cached) => cached.into_mut(),
                Entry::Vacant(entry) => entry.insert(self.segment_rows(&tracked, row.shard)?),
            };
            if let Some(&hint_row) = rows.iter().find(|row| row.location == location) {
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

    /// The segments and locations of the rows with this hash, of any row set.
    fn find_records(
        &self,
        shard: ShardId,
        hash: u64,
    ) -> Vec<(Arc<TrackedSegment>, RecordLocation)> {
        let Some(shard) = self.shard(shard) else {
            return Vec::new();
        };
        let rows = shard.rows.read();
        let locations = rows.index.row_sets().flat_map(|(_, index)| index.find(hash));
        locations.map(|location| (self.segments.get(location.slot()), location)).collect()
    }
}
