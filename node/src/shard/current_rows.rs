//! Reads the rows that a write is merged with: the newest appended ones, or else the committed
//! ones.

use super::prepare::{CurrentRows, IndexedRowKey, KnownRowState};
use bytes::Bytes;
use proto::{
    hlc::Hlc,
    id::ShardId,
    reason::{ErrorReason, RequestError},
};
use std::cell::Cell;
use store::{ReadRequest, RowState, StagingBuffer, Store, StoreWriter};

/// The committed rows of one shard.
pub struct CommittedRows<'a> {
    store: &'a Store,
    shard: ShardId,
    access: DiskAccess,
    /// Whether a row was requested that is only on disk, without access to it.
    has_cold_row: Cell<bool>,
}

/// Whether a reader may wait for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskAccess {
    Allowed,
    Forbidden,
}

/// The rows of one shard as its primary sees them.
pub struct PrimaryRows<'a> {
    /// Has the uncommitted rows.
    writer: &'a StoreWriter,
    committed: CommittedRows<'a>,
}

impl<'a> CommittedRows<'a> {
    #[must_use]
    pub const fn new(store: &'a Store, shard: ShardId, access: DiskAccess) -> Self {
        Self {
            store,
            shard,
            access,
            has_cold_row: Cell::new(false),
        }
    }

    #[must_use]
    pub const fn has_cold_row(&self) -> bool {
        self.has_cold_row.get()
    }
}

impl<'a> PrimaryRows<'a> {
    #[must_use]
    pub fn new(writer: &'a StoreWriter, shard: ShardId) -> Self {
        Self {
            writer,
            committed: CommittedRows::new(writer.store(), shard, DiskAccess::Allowed),
        }
    }
}

impl CurrentRows for CommittedRows<'_> {
    fn known_state(&self, row: IndexedRowKey<'_>) -> KnownRowState {
        match self.store.check_presence(self.shard, row.view, row.hash) {
            store::RowPresence::Absent => KnownRowState::Absent,
            store::RowPresence::Full(event_time) => KnownRowState::Full(event_time),
            store::RowPresence::Unknown => KnownRowState::Other,
        }
    }

    fn tombstone_watermark(&self) -> Hlc {
        self.store.tombstone_watermarks(self.shard).collected
    }

    fn read(&self, row: IndexedRowKey<'_>) -> Result<Option<Vec<u8>>, RequestError> {
        let IndexedRowKey { view, hash, key } = row;
        let requests = [ReadRequest {
            shard: self.shard,
            view_index: 0,
            hash,
            key,
        }];
        let mut staging = StagingBuffer::new();
        let cold = self.store.read_cached(&requests, &[view], &mut staging);
        match self.access {
            _ if cold.is_empty() => {}
            DiskAccess::Allowed => self.store.read_cold(&requests, &[view], cold, &mut staging),
            // The caller discards what it makes of this row.
            DiskAccess::Forbidden => self.has_cold_row.set(true),
        }
        match staging.rows()[0].state {
            RowState::Missing => Ok(None),
            RowState::Found | RowState::Deleted => {
                Ok(staging.record(0).map(|record| record.bytes().to_vec()))
            }
            RowState::Damaged => {
                let message = "the stored row is damaged and waits for repair from another replica; try again";
                Err(RequestError::new(ErrorReason::Damaged, message))
            }
        }
    }
}

impl CurrentRows for PrimaryRows<'_> {
    fn known_state(&self, row: IndexedRowKey<'_>) -> KnownRowState {
        match self.newest_uncommitted(row) {
            Some(record) => KnownRowState::from_record(&record),
            None => self.committed.known_state(row),
        }
    }

    fn tombstone_watermark(&self) -> Hlc {
        self.committed.tombstone_watermark()
    }

    fn read(&self, row: IndexedRowKey<'_>) -> Result<Option<Vec<u8>>, RequestError> {
        match self.newest_uncommitted(row) {
            Some(record) => Ok(Some(record.to_vec())),
            None => self.committed.read(row),
        }
    }
}

impl PrimaryRows<'_> {
    fn newest_uncommitted(&self, row: IndexedRowKey<'_>) -> Option<Bytes> {
        let IndexedRowKey { view, hash, key } = row;
        self.writer
            .newest_uncommitted(self.committed.shard, view, hash, key)
    }
}
