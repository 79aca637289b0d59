//! Reads a snapshot of a shard: it walks the index table by table, pins the segments and reads the
//! records.

use super::chunk::{self, SnapshotTrailer};
use crate::{
    index::IndexCursor,
    index_entry::RecordLocation,
    segment_table::TrackedSegment,
    state::{ShardHealth, ShardState},
    store::Store,
};
use bytes::Bytes;
use proto::id::{Position, ShardId};
use std::{collections::VecDeque, io, sync::Arc};

/// Why a snapshot, or its next chunk, could not be created.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotScanError {
    /// The shard does not exist here, or its rows cannot be used.
    #[error("shard {0} is incomplete on this node; take the snapshot from another replica")]
    Incomplete(ShardId),
    /// A row is corrupt.
    #[error(
        "a row of shard {0} is damaged; repair it first or take the snapshot from another replica"
    )]
    Damaged(ShardId),
    /// The disk failed.
    #[error("reading rows failed: {0}; retry")]
    Disk(#[from] io::Error),
}

/// Reads a snapshot of a shard.
pub struct SnapshotReader {
    store: Arc<Store>,
    shard: ShardId,
    reset_group: u64,
    stage: Stage,
    pinned_rows: VecDeque<(u64, Arc<TrackedSegment>, RecordLocation)>,
    row_count: u64,
    checksum: u32,
}

enum Stage {
    Header,
    Rows(IndexCursor),
    LastRows,
    Done,
}

impl Store {
    /// Starts a snapshot of `shard`.
    pub fn snapshot(self: &Arc<Self>, shard: ShardId) -> Result<SnapshotReader, SnapshotScanError> {
        let state = self.shard_state(shard).filter(|state| state.health == ShardHealth::Complete);
        // Refuse even to start: the receiver would drop the data that it still has.
        if self.corrupt_rows.lock().contains_shard(shard) {
            return Err(SnapshotScanError::Damaged(shard));
        }
        let reset_group = state.ok_or(SnapshotScanError::Incomplete(shard))?.reset_group;
        Ok(SnapshotReader {
            store: Arc::clone(self),
            shard,
            reset_group,
            stage: Stage::Header,
            pinned_rows: VecDeque::new(),
            row_count: 0,
            checksum: 0,
        })
    }
}

impl SnapshotReader {
    /// The number of rows that were read so far.
    pub const fn row_count(&self) -> u64 {
        self.row_count
    }

    /// The next chunk, of about `bytes` bytes; `None` after the trailer.
    pub fn next_chunk(&mut self, bytes: usize) -> Result<Option<Bytes>, SnapshotScanError> {
        let chunk = match &mut self.stage {
            Stage::Header => {
                self.stage = Stage::Rows(IndexCursor::default());
                let state = self.store.shard_state(self.shard).unwrap_or_default();
                chunk::encode_header(self.shard, &ShardState { snapshot_attachment: None, ..state })
            }
            Stage::Rows(_) | Stage::LastRows => match self.next_rows(bytes)? {
                Some(rows) => rows,
                None => {
                    self.stage = Stage::Done;
                    return Ok(Some(self.trailer()?));
                }
            },
            Stage::Done => return Ok(None),
        };
        self.checksum =
            crc32c::crc32c_append(self.checksum, &chunk::stored_crc(&chunk).to_le_bytes());
        Ok(Some(chunk))
    }

    fn next_rows(&mut self, bytes: usize) -> Result<Option<Bytes>, SnapshotScanError> {
        let (mut hashes, mut records) = (Vec::new(), Vec::new());
        while records.len() < bytes {
            if self.pinned_rows.is_empty() && !self.pin_next_rows()? {
                break;
            }
            let Some((hash, tracked, location)) = self.pinned_rows.pop_front() else {
                continue;
            };
            let mut record = vec![0; location.length()];
            tracked.segment.file()?.read_at(location.offset(), &mut record)?;
            if self.store.verify_record(self.shard, hash, &tracked, location, &record).is_none() {
                return Err(SnapshotScanError::Damaged(self.shard));
            }
            hashes.push(hash);
            records.extend(record);
        }
        self.row_count += hashes.len() as u64;
        Ok((!hashes.is_empty()).then(|| chunk::encode_rows(&hashes, &records)))
    }

    /// Looks up the rows of the next index table and pins their segments, which stay readable if
    /// compaction deletes them. Returns `false` after the last table.
    fn pin_next_rows(&mut self) -> Result<bool, SnapshotScanError> {
        let Stage::Rows(cursor) = self.stage else {
            return Ok(false);
        };
        let shard =
            self.store.shard(self.shard).ok_or(SnapshotScanError::Incomplete(self.shard))?;
        let rows = shard.rows.read();
        if rows.state.reset_group != self.reset_group || !rows.is_usable() {
            return Err(SnapshotScanError::Incomplete(self.shard));
        }
        let (mut entries, next) = rows.index.walk(cursor);
        entries.sort_by_key(|entry| (entry.location.slot(), entry.location.offset()));
        let pinned = entries.iter().map(|entry| {
            (entry.hash, self.store.segments.get(entry.location.slot()), entry.location)
        });
        self.pinned_rows.extend(pinned);
        self.stage = next.map_or(Stage::LastRows, Stage::Rows);
        Ok(true)
    }

    fn trailer(&self) -> Result<Bytes, SnapshotScanError> {
        let state = self
            .store
            .shard_state(self.shard)
            .filter(|state| state.reset_group == self.reset_group)
            .ok_or(SnapshotScanError::Incomplete(self.shard))?;
        let scan_end: Position = state.commit.position;
        Ok(chunk::encode_trailer(&SnapshotTrailer {
            row_count: self.row_count,
            scan_end,
            tombstone_watermark: state.tombstone_watermark,
            checksum: self.checksum,
        }))
    }
}
