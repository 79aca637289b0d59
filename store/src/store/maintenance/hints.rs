//! Writes the hint files of segments whose entries are all committed or truncated, and lists the rows of a segment.

use super::MaintenanceError;
use crate::{
    group_prefix::BaseGroupPrefix,
    hint::{HintEncoder, HintFile, HintRow, SegmentSummary, hint_path},
    index_entry::{IndexEntry, RecordFlags, RecordLocation},
    segment::{ScannedGroup, WriteGroup, scan_all},
    segment_table::TrackedSegment,
    store::Store,
    stored_form::unpack_record,
    uncommitted::UncommittedEntry,
};
use proto::id::ShardId;
use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

impl Store {
    /// Writes the hint file of one full segment whose entries are all committed or truncated.
    /// Returns whether there was one.
    pub fn hint_step(&self) -> Result<bool, MaintenanceError> {
        let _maintenance_guard = self.maintenance.lock();
        let all = self.segments.all();
        let synced = self.progress.synced_group.load(Ordering::Acquire);
        // A restart reads the shard states at the head of the newest log segment. So the newest
        // segment whose head is durable gets no hint file.
        let newest_durable = all
            .iter()
            .filter(|tracked| !tracked.is_base)
            .map(|tracked| &tracked.segment)
            .filter(|segment| segment.header.first_group <= synced)
            .map(|segment| segment.id)
            .max();
        let next_segment = all.iter().find(|tracked| {
            let lifecycle = tracked.lifecycle.lock();
            let is_complete = lifecycle.hint.is_none()
                && lifecycle.end.is_some()
                && lifecycle.uncommitted_entries == 0;
            is_complete
                && (tracked.is_base
                    || newest_durable.is_some_and(|newest| tracked.segment.id < newest))
        });
        let Some(tracked) = next_segment else {
            return Ok(false);
        };
        self.write_hint(tracked).map_err(MaintenanceError::with_context("writing a hint file"))?;
        Ok(true)
    }

    /// The segment is complete, so nothing is added to its content meanwhile. The writer needs the segment's lock, which
    /// is therefore held only to copy one shard.
    fn write_hint(&self, tracked: &TrackedSegment) -> io::Result<()> {
        let mut encoder = HintEncoder::default();
        for shard in tracked.shards() {
            let hint = tracked.lifecycle.lock().unwritten_hint.shards.get(&shard).cloned();
            encoder.add_shard(shard, &hint.unwrap_or_default());
        }
        let id = tracked.segment.id;
        let header = &tracked.segment.header;
        let lifecycle = tracked.lifecycle.lock();
        let summary = SegmentSummary {
            segment: id.0,
            end: lifecycle.end.unwrap_or(tracked.segment.size_bytes()),
            first_group: header.first_group,
            last_group: lifecycle.last_group,
            created_after_group: header.created_after_group,
            ..SegmentSummary::default()
        };
        let truncations = lifecycle.unwritten_hint.truncations.clone();
        drop(lifecycle);
        encoder.finish(&summary, &truncations).write(&self.directory, id)?;
        self.directory.sync()?;
        let file = HintFile::open(self.directory.disk().as_ref(), &hint_path(&self.directory, id))?;
        let file = file.ok_or_else(|| io::Error::other("the new hint file cannot be read"))?;
        let mut lifecycle = tracked.lifecycle.lock();
        lifecycle.hint = Some(Arc::new(file));
        let written = std::mem::take(&mut lifecycle.unwritten_hint);
        drop((lifecycle, written));
        Ok(())
    }

    /// The committed rows of a shard in a segment. If its hint file is corrupt or cannot be read, they are read from
    /// the segment, and the next start writes the hint file again. The error is `InvalidData` if both are corrupt.
    ///
    /// A shard has no rows in a segment that was written before the shard was emptied, for example for a snapshot.
    pub(crate) fn segment_rows(
        &self,
        tracked: &Arc<TrackedSegment>,
        shard: ShardId,
    ) -> io::Result<Vec<HintRow>> {
        let reset_group = self.shard(shard).map_or(0, |shard| shard.rows.read().state.reset_group);
        let lifecycle = tracked.lifecycle.lock();
        if lifecycle.last_group < reset_group {
            return Ok(Vec::new());
        }
        let Some(hint) = lifecycle.hint.clone() else {
            return Ok(lifecycle.unwritten_hint.rows(shard).to_vec());
        };
        drop(lifecycle);
        if let Ok(rows) = hint.rows(shard, tracked.slot) {
            return Ok(rows);
        }
        self.delete_hint_file(tracked.segment.id)?;
        let mut rows = Vec::new();
        if tracked.is_base {
            scan_all(&tracked.segment, &|_| true, &mut |scanned| {
                let (ScannedGroup::Group(_, group) | ScannedGroup::Damaged(_, group)) = scanned;
                let of_group = base_group_rows(tracked, &group).into_iter().flatten();
                rows.extend(of_group.filter(|row| row.shard == shard));
            })?;
        }
        for entry in hint.entries(shard)? {
            let stored = tracked.read_entry(&entry)?;
            rows.extend(stored.iter().flat_map(UncommittedEntry::hint_rows));
        }
        if hint.section(shard).is_some_and(|section| section.row_count as usize != rows.len()) {
            let message = "rows are corrupt both in a segment and in its hint file";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        Ok(rows)
    }
}

/// The rows of a group in a base segment. `None` if one of its records is invalid.
pub(crate) fn base_group_rows(
    tracked: &TrackedSegment,
    group: &WriteGroup,
) -> Option<Vec<HintRow>> {
    let shard = BaseGroupPrefix::decode(group.prefix()).ok()?.shard;
    let mut rows = Vec::new();
    let mut buffer = Vec::new();
    let mut start = 0;
    while start < group.payload().len() {
        buffer.clear();
        let (record, length) = unpack_record(&group.payload()[start..], &mut buffer).ok()?;
        let offset = group.payload_offset() + start as u64;
        let location =
            RecordLocation::new(tracked.slot, offset, length, RecordFlags::from(&record));
        rows.push(HintRow::new(shard, &record, IndexEntry { hash: record.index_hash(), location }));
        start += length;
    }
    Some(rows)
}
