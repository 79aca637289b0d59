//! Reads a snapshot of a shard: the chunks of a scan of all its row sets.

use super::chunk::{self, SnapshotTrailer};
use crate::{
    scan::{RowSetScan, ScanError},
    state::ShardState,
    store::Store,
};
use bytes::Bytes;
use proto::id::ShardId;
use std::sync::Arc;

/// Reads a snapshot of a shard.
pub struct SnapshotReader {
    shard: ShardId,
    scan: RowSetScan,
    stage: Stage,
    row_count: u64,
    checksum: u32,
}

enum Stage {
    Header,
    Rows,
    Done,
}

impl Store {
    /// Starts a snapshot of `shard` at its applied position.
    pub fn snapshot(self: &Arc<Self>, shard: ShardId) -> Result<SnapshotReader, ScanError> {
        // Refuse even to start: the receiver would drop the data that it still has.
        if self.corrupt_rows.lock().contains_shard(shard) {
            return Err(ScanError::Damaged(shard));
        }
        let scan = self.begin_scan(shard, |_| true)?.with_tombstones();
        Ok(SnapshotReader { shard, scan, stage: Stage::Header, row_count: 0, checksum: 0 })
    }
}

impl SnapshotReader {
    /// The number of rows that were read so far.
    pub const fn row_count(&self) -> u64 {
        self.row_count
    }

    /// The next chunk, of about `bytes` bytes; `None` after the trailer. The first one needs no disk.
    pub fn next_chunk(&mut self, bytes: usize) -> Result<Option<Bytes>, ScanError> {
        let chunk = match self.stage {
            Stage::Header => {
                self.stage = Stage::Rows;
                let state = ShardState { snapshot_attachment: None, ..self.scan.state().clone() };
                chunk::encode_header(self.shard, &state)
            }
            Stage::Rows => {
                let Some(records) = self.scan.next_records(bytes)? else {
                    self.stage = Stage::Done;
                    let row_count = self.row_count;
                    let checksum = self.checksum;
                    return Ok(Some(chunk::encode_trailer(&SnapshotTrailer {
                        row_count,
                        checksum,
                    })));
                };
                self.row_count += chunk::count_records(&records);
                chunk::encode_rows(&records)
            }
            Stage::Done => return Ok(None),
        };
        self.checksum =
            crc32c::crc32c_append(self.checksum, &chunk::stored_crc(&chunk).to_le_bytes());
        Ok(Some(chunk))
    }
}
