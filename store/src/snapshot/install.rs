//! Installs a snapshot. The shard is emptied, its rows are written as base segments, and a new
//! state in the log marks the shard as complete. If the store restarts before that, the shard is
//! empty.
//!
//! The writer starts and finishes the installation. In between, reading chunks and writing rows
//! need the writer no more than compaction does. This part runs on a thread that may block.

use super::chunk::{self, SnapshotChunk, SnapshotTrailer};
use crate::{
    config::ROWS_PER_LOCK,
    hint::HintRow,
    index_entry::{IndexEntry, RecordFlags, RecordLocation, SegmentSlot},
    segment,
    shard::{Shard, ShardRows},
    state::{ShardHealth, ShardState, SnapshotAttachment, StateRecord},
    store::{
        Store,
        maintenance::{BaseSegmentWriter, PublishedSegment, RelocatedRow},
    },
    stored_form::pack_record,
    writer::StoreWriter,
};
use proto::{
    codec::DecodeError,
    id::{LogPosition, ShardId},
    record::RecordView,
};
use std::{io, sync::Arc};

/// An installation in progress. If it is dropped before it is finished, the shard stays empty and
/// unusable until another installation.
pub struct SnapshotInstaller {
    store: Arc<Store>,
    shard: ShardId,
    /// The group that emptied the shard. Before it is durable, no rows may be written: after a
    /// crash they would belong to the shard's previous content.
    reset_group: u64,
    /// The attachment of the shard's previous snapshot.
    replaced_attachment: Option<SnapshotAttachment>,
    state: Option<ShardState>,
    output: Option<BaseSegmentWriter>,
    row_count: u64,
    checksum: u32,
    trailer: Option<SnapshotTrailer>,
    attachment: Option<SnapshotAttachment>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstalledSnapshot {
    /// The shard's state. Its log continues after this state.
    pub state: ShardState,
    /// The snapshot is durable once the log is synced through this group.
    pub group: u64,
}

/// Why a snapshot was not installed. The installation must be started again.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotInstallError {
    /// A chunk is corrupt.
    #[error("{0}; request the snapshot again")]
    Malformed(#[from] DecodeError),
    /// Chunks are missing, duplicated, out of order or of another shard.
    #[error("the snapshot's chunks are out of sequence: {0}; request the snapshot again")]
    Sequence(&'static str),
    /// Rows were received before the group that empties the shard was durable.
    #[error("the emptied shard is not durable yet; sync the log before rows are installed")]
    NotDurable,
    /// The shard was reset during the installation.
    #[error("the shard was reset while its snapshot was installed; request the snapshot again")]
    Superseded,
    /// The disk failed.
    #[error("writing rows failed: {0}; retry")]
    Disk(#[from] io::Error),
    /// The log accepts no more data.
    #[error(transparent)]
    Log(#[from] segment::GroupAppendError),
}

impl StoreWriter {
    /// Empties `shard` for a snapshot. Its rows can be received once the log is synced through the
    /// group that the installer returns.
    pub fn begin_install(
        &mut self,
        shard: ShardId,
    ) -> Result<SnapshotInstaller, SnapshotInstallError> {
        let replaced = self.store.shard_state(shard).and_then(|state| state.snapshot_attachment);
        self.reset_shard(shard, ShardHealth::Installing)?;
        let state = self.store.shard_state(shard).unwrap_or_default();
        Ok(SnapshotInstaller {
            store: Arc::clone(&self.store),
            shard,
            reset_group: state.reset_group,
            replaced_attachment: replaced,
            state: None,
            output: None,
            row_count: 0,
            checksum: 0,
            trailer: None,
            attachment: None,
        })
    }

    /// Makes the installed rows visible.
    pub fn finish_install(
        &mut self,
        mut installer: SnapshotInstaller,
    ) -> Result<InstalledSnapshot, SnapshotInstallError> {
        let (Some(state), Some(_)) = (installer.state.take(), installer.trailer) else {
            return Err(SnapshotInstallError::Sequence("the trailer is missing"));
        };
        if installer.attachment.is_none() {
            return Err(SnapshotInstallError::Sequence("the rows were not made durable"));
        }
        let shard = installer.shard;
        let indexed_shard = self.store.shard_or_new(shard);
        installer.check_is_current(&indexed_shard.rows.read())?;
        let state = ShardState {
            last: state.commit,
            health: ShardHealth::Complete,
            snapshot_attachment: installer.attachment,
            reset_group: installer.reset_group,
            ..state
        };
        let (_, location) =
            self.append_internal(&[StateRecord::Shard(shard, state.clone()).to_entry()])?;
        self.shards.entry(shard).or_default().last = state.commit;
        indexed_shard.rows.write().state = state.clone();
        self.store.advance_largest_hlc(state.largest_hlc);
        Ok(InstalledSnapshot { state, group: location.number })
    }
}

impl SnapshotInstaller {
    /// The group that must be durable before the first rows are received.
    pub fn reset_group(&self) -> u64 {
        self.reset_group
    }

    /// The last entry that the snapshot contains. `None` before the header was received.
    pub fn log_end(&self) -> Option<LogPosition> {
        self.state.as_ref().map(|state| state.commit)
    }

    /// Processes the next chunk.
    pub fn receive_chunk(&mut self, bytes: &[u8]) -> Result<(), SnapshotInstallError> {
        let chunk = SnapshotChunk::parse(bytes)?;
        if self.trailer.is_some() {
            return Err(SnapshotInstallError::Sequence("a chunk follows the trailer"));
        }
        match chunk {
            SnapshotChunk::Header { shard, state } => {
                if shard != self.shard || self.state.is_some() {
                    return Err(SnapshotInstallError::Sequence(
                        "the header is of another shard, or it is the second one",
                    ));
                }
                self.state = Some(*state);
            }
            SnapshotChunk::Rows(rows) => {
                if self.state.is_none() {
                    return Err(SnapshotInstallError::Sequence("rows precede the header"));
                }
                let mut stored = Vec::new();
                for record in rows.iter() {
                    self.add_row(&record?, &mut stored)?;
                }
            }
            SnapshotChunk::Trailer(trailer) => {
                if trailer.row_count != self.row_count || trailer.checksum != self.checksum {
                    return Err(SnapshotInstallError::Sequence(
                        "the trailer does not match the received rows",
                    ));
                }
                self.trailer = Some(trailer);
                return Ok(());
            }
        }
        self.checksum =
            crc32c::crc32c_append(self.checksum, &chunk::stored_crc(bytes).to_le_bytes());
        Ok(())
    }

    fn add_row(
        &mut self,
        record: &RecordView<'_>,
        stored: &mut Vec<u8>,
    ) -> Result<(), SnapshotInstallError> {
        stored.clear();
        let length = pack_record(record, stored);
        let location = RecordLocation::new(SegmentSlot(0), 0, length, RecordFlags::from(record));
        let row =
            HintRow::new(self.shard, record, IndexEntry { hash: record.index_hash(), location });
        let is_full = |output: &mut BaseSegmentWriter| {
            output.size_bytes() >= self.store.settings.segment_bytes
        };
        if let Some(full_output) = self.output.take_if(|output| is_full(output)) {
            self.publish_rows(full_output)?;
        }
        let output = match &mut self.output {
            Some(output) => output,
            none => none.insert(BaseSegmentWriter::create(&self.store, self.reset_group)?),
        };
        self.row_count += 1;
        output.push(row, stored)?;
        Ok(())
    }

    /// Makes all rows durable, and stores `attachment` with them. The store returns the attachment
    /// each time it is opened.
    pub fn seal(&mut self, attachment: &[u8]) -> Result<(), SnapshotInstallError> {
        if self.trailer.is_none() {
            return Err(SnapshotInstallError::Sequence("the trailer is missing"));
        }
        if let Some(output) = self.output.take() {
            self.publish_rows(output)?;
        }
        if let Some(replaced) = self.replaced_attachment.take() {
            replaced.delete(&self.store.directory)?;
        }
        self.attachment = Some(SnapshotAttachment::write(&self.store.directory, attachment)?);
        Ok(())
    }

    /// Publishes a base segment: its rows are durable and enter the index of the shard, which
    /// cannot be read yet.
    fn publish_rows(&self, output: BaseSegmentWriter) -> Result<(), SnapshotInstallError> {
        if self.store.synced_through() < self.reset_group {
            output.abandon();
            return Err(SnapshotInstallError::NotDurable);
        }
        let sealed = self.store.seal_base_segment(output)?;
        // Hold the lock so that compaction does not delete the segment as dead.
        let _maintenance_guard = self.store.maintenance.lock();
        let published = self.store.add_sealed_segment(sealed);
        let indexed_shard = self.store.shard_or_new(self.shard);
        self.fill_index(&indexed_shard, &published)
    }

    fn check_is_current(&self, rows: &ShardRows) -> Result<(), SnapshotInstallError> {
        let state = &rows.state;
        let is_current =
            state.health == ShardHealth::Installing && state.reset_group == self.reset_group;
        is_current.then_some(()).ok_or(SnapshotInstallError::Superseded)
    }

    fn fill_index(
        &self,
        indexed_shard: &Shard,
        PublishedSegment { tracked, rows }: &PublishedSegment,
    ) -> Result<(), SnapshotInstallError> {
        let runs = rows.chunk_by(|one, other| one.row.row_set == other.row.row_set);
        for chunk in runs.flat_map(|run| run.chunks(ROWS_PER_LOCK)) {
            let guard = &mut *indexed_shard.rows.write();
            self.check_is_current(guard)?;
            let index = guard.index.row_set_mut(chunk[0].row.row_set);
            let bytes_before = index.bytes();
            chunk.iter().for_each(|relocated| index.prefetch(relocated.row.hash));
            let locate = |row: &HintRow| row.location.with_slot(tracked.slot);
            for RelocatedRow { row, .. } in chunk {
                // A snapshot has each key once, so another row with this hash has another key.
                index.upsert(IndexEntry { hash: row.hash, location: locate(row) }, |_| {
                    guard.shared_hashes.insert(row.hash);
                    false
                });
                index.raise_newest_event_time(
                    (!row.location.is_tombstone()).then_some(row.event_time),
                );
            }
            self.store.update_index_bytes(bytes_before, index.bytes());
            self.store
                .segments
                .lock_slots()
                .add_rows(chunk.iter().map(|received| locate(&received.row)));
        }
        Ok(())
    }
}

impl Drop for SnapshotInstaller {
    fn drop(&mut self) {
        if let Some(output) = self.output.take() {
            output.abandon();
        }
    }
}
