//! Deletes rows that another region has deleted, and whose tombstones it has collected. A copy from
//! that region lacks such rows, so they are deleted here too. Other streams are paused until the
//! copy ends, and then continue from the positions that they had at the copy's source.

use super::{RegionLinks, apply::RowOrigin};
use crate::{
    erasure::find_erasure,
    region_link::{RegionCopyCommand, RowMergeError},
    shard::{ShardDriver, row_merge::remove_cells_deleted_at_source, write_preparer::PrimaryRows},
};
use bytes::Bytes;
use proto::{
    entry::EntryView,
    id::ShardId,
    record::{RecordView, UnsealedRecord},
    tombstone::TombstoneWatermarks,
};
use replication::{RemoteEntry, ReplicaEvent, link::RegionCopy};
use std::sync::Arc;

impl RegionLinks {
    /// Pauses the shard's other streams. Fails while earlier entries are uncommitted, because only
    /// committed rows are compared with the copy.
    pub(super) fn pause_other_streams(
        &mut self,
        shards: &ShardDriver,
        shard: ShardId,
        copy: &RegionCopy,
    ) -> Result<(), RowMergeError> {
        self.paused_shards.insert(shard);
        let has_covered_rows = |entry: &Bytes| {
            let view =
                EntryView::parse(entry).expect("entries are validated when they are received");
            view.records().any(|(_, record)| copy.covers(&record.version()))
        };
        if shards.writer().uncommitted_entries(shard).any(|entry| has_covered_rows(&entry)) {
            return Err(RowMergeError::UncommittedEntries);
        }
        Ok(())
    }

    /// Whether the shard installs a copy that deletes rows, and accepts nothing from other streams
    /// meanwhile.
    pub(super) fn are_other_streams_paused(&self, shard: ShardId) -> bool {
        self.paused_shards.contains(&shard)
    }

    /// Fails if other streams were resumed since the copy began.
    pub(super) fn check_other_streams_paused(&self, shard: ShardId) -> Result<(), RowMergeError> {
        if !self.are_other_streams_paused(shard) {
            return Err(RowMergeError::StreamsResumed);
        }
        Ok(())
    }

    /// Deletes the cells of `rows` that the source once had and has deleted.
    pub(super) fn delete_rows_missing_at_source(
        &mut self,
        shards: &mut ShardDriver,
        command: &RegionCopyCommand,
        rows: &[Bytes],
        copy: &RegionCopy,
    ) -> Result<(), RowMergeError> {
        let shard = command.shard;
        self.check_can_append(shards, shard)?;
        self.check_other_streams_paused(shard)?;
        let updated_rows = self.delete_missing_cells(shards, shard, rows, copy)?;
        if !updated_rows.is_empty() {
            tracing::info!(%shard, rows = updated_rows.len(), "deleting rows that another region has deleted");
        }
        let source = RowOrigin {
            shard,
            origin: command.source_region,
            residency: command.residency,
            hlc: shards.store().tombstone_watermarks(shard).complete,
            complete_copy: None,
            always_write: false,
        };
        self.append_in_entries(shards, &source, updated_rows)
    }

    fn delete_missing_cells(
        &self,
        shards: &ShardDriver,
        shard: ShardId,
        rows: &[Bytes],
        copy: &RegionCopy,
    ) -> Result<Vec<UnsealedRecord>, RowMergeError> {
        let catalog = Arc::clone(shards.catalog());
        let primary_rows = PrimaryRows::new(shards.writer(), shard);
        let mut updated_rows = Vec::new();
        for row in rows {
            let record = RecordView::parse(row)?;
            let Some(view) = catalog.view(record.row_set()) else {
                continue;
            };
            let row = remove_cells_deleted_at_source(
                &record,
                view,
                record.index_hash(),
                &primary_rows,
                copy,
                find_erasure(view, record.key(), &catalog, &primary_rows)?,
            );
            updated_rows.extend(row?);
        }
        Ok(updated_rows)
    }

    /// Adopts the tombstone watermarks of the copy's source, and resumes the other streams.
    pub(super) fn adopt_tombstone_watermarks(
        &mut self,
        shards: &mut ShardDriver,
        shard: ShardId,
        watermarks: TombstoneWatermarks,
    ) {
        // If views have different residencies, the copy covers only some of them, and the
        // tombstones of the others are still needed here.
        let has_one_residency = self.streams.own_residencies().count() == 1;
        let store = shards.store();
        let is_behind = watermarks.collected > store.tombstone_watermarks(shard).collected;
        if has_one_residency && is_behind {
            let remote = RemoteEntry::tombstone_watermarks(self.region, watermarks);
            shards.step(shard, ReplicaEvent::Remote(remote));
        }
        self.paused_shards.remove(&shard);
    }
}
