//! Writes base segments. A base segment contains copies of records that compaction, repair or a
//! snapshot installation moved. Once it is durable, the index points at its records.

use crate::{
    cache::RecordId,
    config::{GROUP_BYTES, ROWS_PER_LOCK},
    group_prefix::BaseGroupPrefix,
    hint::{self, HintContent, HintFile, HintRow, SegmentSummary, hint_path},
    index_entry::{RecordLocation, SegmentSlot},
    segment::{SealedSegmentWriter, Segment},
    segment_table::{SegmentLifecycle, TrackedSegment},
    store::Store,
};
use proto::hlc::Hlc;
use std::{io, sync::Arc};

/// A row of a new base segment.
pub(crate) struct RelocatedRow {
    /// The row with its location in the new segment. The segment has no slot yet, so the location
    /// contains slot 0.
    pub(crate) row: HintRow,
    /// The location that the record was copied from.
    old_location: RecordLocation,
}

/// A durable base segment that has a slot.
pub(crate) struct PublishedSegment {
    pub(crate) tracked: Arc<TrackedSegment>,
    pub(crate) rows: Vec<RelocatedRow>,
}

/// A durable base segment that has no slot yet.
pub(crate) struct SealedSegment {
    segment: Arc<Segment>,
    lifecycle: SegmentLifecycle,
    rows: Vec<RelocatedRow>,
}

/// Writes a base segment.
pub(crate) struct BaseSegmentWriter {
    writer: SealedSegmentWriter,
    created_after_group: u64,
    groups: u64,
    rows: Vec<RelocatedRow>,
    group: Vec<(HintRow, Vec<u8>)>,
    group_bytes: usize,
}

impl Store {
    /// Makes a base segment durable, adds it to the table of segments, and points the index at its
    /// rows.
    pub(crate) fn publish_base_segment(
        &self,
        output: BaseSegmentWriter,
    ) -> io::Result<Arc<TrackedSegment>> {
        let sealed = self.seal_base_segment(output)?;
        let PublishedSegment { tracked, rows } = self.add_sealed_segment(sealed);
        for same_shard in rows.chunk_by(|a, b| a.row.shard == b.row.shard) {
            let Some(shard) = self.shard(same_shard[0].row.shard) else {
                continue;
            };
            for chunk in same_shard.chunks(ROWS_PER_LOCK) {
                let mut guard = shard.rows.write();
                for RelocatedRow { row, old_location } in chunk {
                    let new_location = row.location.with_slot(tracked.slot);
                    if guard.index.move_row(row.hash, *old_location, new_location) {
                        let old_record = RecordId::new(
                            row.hash,
                            self.segments.segment_id(old_location.slot()),
                            *old_location,
                        );
                        let new_record = RecordId::new(row.hash, tracked.segment.id, new_location);
                        self.cache.on_move(old_record, new_record);
                        self.segments.move_row(Some(*old_location), Some(new_location));
                    }
                }
            }
        }
        Ok(tracked)
    }

    /// Finishes the segment and writes its hint file. Both are durable on return.
    pub(crate) fn seal_base_segment(
        &self,
        mut output: BaseSegmentWriter,
    ) -> io::Result<SealedSegment> {
        output.flush()?;
        let BaseSegmentWriter { writer, created_after_group, groups, rows, .. } = output;
        let mut content = HintContent {
            rows: rows.iter().map(|relocated| relocated.row).collect(),
            ..HintContent::default()
        };
        content.sort_and_deduplicate();
        let summary = SegmentSummary {
            segment: writer.id().0,
            end: writer.size_bytes(),
            first_group: 1,
            last_group: groups,
            created_after_group,
            // The segment has no entries, so this is the time of its creation.
            largest_hlc: Hlc::from_millis(self.wall_millis()),
            row_bytes: content.rows.iter().map(|row| row.location.length() as u64).sum(),
        };
        let id = writer.id();
        hint::encode(&summary, &content, &self.views.read().views_by_number())
            .write(&self.directory, id)?;
        let segment = writer.publish("base")?;
        self.directory.sync()?;
        self.directory.manifest.add(id)?;
        let hint = HintFile::open(self.directory.disk().as_ref(), &hint_path(&self.directory, id))?;
        let lifecycle = SegmentLifecycle {
            end: Some(summary.end),
            last_group: created_after_group,
            hint: hint.map(Arc::new),
            unwritten_hint: HintContent::default(),
            ..SegmentLifecycle::default()
        };
        Ok(SealedSegment { segment, lifecycle, rows })
    }

    /// Gives the segment a slot. The caller holds the maintenance lock until the index points at
    /// the segment's rows, since compaction considers a segment without live rows dead.
    pub(crate) fn add_sealed_segment(&self, sealed: SealedSegment) -> PublishedSegment {
        let SealedSegment { segment, lifecycle, rows } = sealed;
        let tracked = self.segments.add(|slot| TrackedSegment::new(slot, segment, true, lifecycle));
        PublishedSegment { tracked, rows }
    }
}

impl BaseSegmentWriter {
    /// Creates the file. `created_after_group` is the last group of the log when the caller looked
    /// up the rows.
    pub(crate) fn create(store: &Store, created_after_group: u64) -> io::Result<Self> {
        let writer =
            SealedSegmentWriter::create(Arc::clone(&store.directory), created_after_group)?;
        Ok(Self {
            writer,
            created_after_group,
            groups: 0,
            rows: Vec::new(),
            group: Vec::new(),
            group_bytes: 0,
        })
    }

    /// Adds a record. `row` contains the location that the record was read from.
    pub(crate) fn push(&mut self, row: HintRow, record: Vec<u8>) -> io::Result<()> {
        let is_other_shard = self.group.last().is_some_and(|(last, _)| last.shard != row.shard);
        if is_other_shard || self.group_bytes + record.len() > GROUP_BYTES {
            self.flush()?;
        }
        self.group_bytes += record.len();
        self.group.push((row, record));
        Ok(())
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.writer.size_bytes() + self.group_bytes as u64
    }

    fn flush(&mut self) -> io::Result<()> {
        let Some((first, _)) = self.group.first() else {
            return Ok(());
        };
        let hashes = self.group.iter().map(|(row, _)| row.hash).collect();
        let prefix = BaseGroupPrefix { shard: first.shard, hashes }.encode();
        let parts: Vec<&[u8]> = self.group.iter().map(|(_, record)| record.as_slice()).collect();
        let mut offset = self.writer.append(&prefix, &parts, parts.len() as u32)?;
        self.groups += 1;
        for (row, record) in self.group.drain(..) {
            let old_location = row.location;
            let row = HintRow {
                location: old_location.with_slot_and_offset(SegmentSlot(0), offset),
                ..row
            };
            self.rows.push(RelocatedRow { row, old_location });
            offset += record.len() as u64;
        }
        self.group_bytes = 0;
        Ok(())
    }

    /// Deletes the file. If that fails, it is deleted when the store is opened again.
    pub(crate) fn abandon(self) {
        let _ = self.writer.abandon();
    }
}
