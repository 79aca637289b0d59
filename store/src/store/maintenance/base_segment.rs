//! Writes base segments. A base segment contains copies of records that compaction, repair or a
//! snapshot installation moved. Once it is durable, the index points at its records.

use crate::{
    cache::RecordId,
    config::{GROUP_BYTES, ROWS_PER_LOCK},
    group_prefix::BaseGroupPrefix,
    hint::{HintContent, HintEncoder, HintFile, HintRow, SegmentSummary, hint_path},
    index_entry::{IndexEntry, RecordLocation, SegmentSlot},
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
    /// The rows and the stored records of the next group.
    group: Vec<HintRow>,
    payload: Vec<u8>,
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
        let runs =
            rows.chunk_by(|a, b| (a.row.shard, a.row.row_set) == (b.row.shard, b.row.row_set));
        for chunk in runs.flat_map(|run| run.chunks(ROWS_PER_LOCK)) {
            let HintRow { shard, row_set, .. } = chunk[0].row;
            let shard = self.shard_or_new(shard);
            let mut guard = shard.rows.write();
            if guard.index.row_set(row_set).is_none() {
                continue;
            }
            let index = guard.index.row_set_mut(row_set);
            chunk.iter().for_each(|relocated| index.prefetch(relocated.row.hash));
            let segments = self.segments.lock_slots();
            let mut old_locations = Vec::new();
            let mut new_locations = Vec::new();
            for &RelocatedRow { row: HintRow { hash, location, .. }, old_location } in chunk {
                let new_location = location.with_slot(tracked.slot);
                if index.relocate(IndexEntry { hash, location: old_location }, new_location) {
                    let old_segment = segments.get(old_location.slot()).segment.id;
                    let old_record = RecordId::new(hash, old_segment, old_location);
                    self.cache
                        .on_move(old_record, RecordId::new(hash, tracked.segment.id, new_location));
                    old_locations.push(old_location);
                    new_locations.push(new_location);
                }
            }
            segments.add_rows(new_locations);
            segments.remove_rows(old_locations);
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
        let mut content = HintContent::default();
        let mut encoder = HintEncoder::default();
        content.add_rows(&rows.iter().map(|relocated| relocated.row).collect::<Vec<_>>());
        content.shards.iter().for_each(|(shard, hint)| encoder.add_shard(*shard, hint));
        let summary = SegmentSummary {
            segment: writer.id().0,
            end: writer.size_bytes(),
            first_group: 1,
            last_group: groups,
            created_after_group,
            // The segment has no entries, so this is the time of its creation.
            largest_hlc: Hlc::from_millis(self.wall_millis()),
            row_bytes: 0,
        };
        let id = writer.id();
        encoder.finish(&summary, &[]).write(&self.directory, id)?;
        let segment = writer.publish("base")?;
        self.directory.sync()?;
        self.directory.manifest.add(id)?;
        let hint = HintFile::open(self.directory.disk().as_ref(), &hint_path(&self.directory, id))?;
        let lifecycle = SegmentLifecycle {
            end: Some(summary.end),
            last_group: created_after_group,
            hint: hint.map(Arc::new),
            ..SegmentLifecycle::default()
        };
        Ok(SealedSegment { segment, lifecycle, rows })
    }

    /// Gives the segment a slot. The caller holds the maintenance lock until the index points at
    /// the segment's rows, since compaction considers a segment without live rows dead.
    pub(crate) fn add_sealed_segment(&self, sealed: SealedSegment) -> PublishedSegment {
        let SealedSegment { segment, lifecycle, rows } = sealed;
        let tracked = self.segments.add(|slot| TrackedSegment::new(slot, segment, true, lifecycle));
        for rows in rows.chunks(ROWS_PER_LOCK) {
            tracked
                .note_event_times(&rows.iter().map(|relocated| relocated.row).collect::<Vec<_>>());
        }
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
            payload: Vec::new(),
        })
    }

    /// Adds a record in its stored form. `row` contains the location that the record was read from.
    pub(crate) fn push(&mut self, row: HintRow, stored: &[u8]) -> io::Result<()> {
        let is_other_shard = self.group.last().is_some_and(|last| last.shard != row.shard);
        if is_other_shard || self.payload.len() + stored.len() > GROUP_BYTES {
            self.flush()?;
        }
        self.payload.extend_from_slice(stored);
        self.group.push(row);
        Ok(())
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.writer.size_bytes() + self.payload.len() as u64
    }

    fn flush(&mut self) -> io::Result<()> {
        let Some(first) = self.group.first() else {
            return Ok(());
        };
        let prefix = BaseGroupPrefix { shard: first.shard }.encode();
        let mut offset = self.writer.append(&prefix, &[&self.payload], self.group.len() as u32)?;
        self.groups += 1;
        for row in self.group.drain(..) {
            let location = row.location.moved_to(SegmentSlot(0), offset);
            self.rows.push(RelocatedRow {
                row: HintRow { location, ..row },
                old_location: row.location,
            });
            offset = location.end();
        }
        self.payload.clear();
        Ok(())
    }

    /// Deletes the file. If that fails, it is deleted when the store is opened again.
    pub(crate) fn abandon(self) {
        let _ = self.writer.abandon();
    }
}
