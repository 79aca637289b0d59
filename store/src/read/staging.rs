//! A buffer for the records of a batch.

use super::RowSink;
use crate::state::ShardState;
use bytes::Bytes;
use proto::{
    id::{Position, ShardId},
    record::RecordView,
};
use std::ops::Range;

/// The result of reading a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowState {
    /// The row does not exist.
    Missing,
    /// The row exists.
    Found,
    /// The row was deleted. The buffer has its tombstone.
    Deleted,
    /// The row cannot be read, or the shard waits for a new copy. The row is unavailable; it does
    /// not count as absent.
    Damaged,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StagedRow {
    pub state: RowState,
    /// The position of the entry that wrote the row.
    pub position: Position,
    record: Range<usize>,
}

/// The rows of a batch, in the order of its requests. Reuse the buffer for later batches: it keeps
/// its memory.
#[derive(Default)]
pub struct StagingBuffer {
    rows: Vec<StagedRow>,
    records: Vec<u8>,
    applied: Vec<(ShardId, Position)>,
}

impl StagingBuffer {
    /// An empty buffer.
    pub fn new() -> Self {
        Self::default()
    }

    /// The rows, in the order of the requests.
    pub fn rows(&self) -> &[StagedRow] {
        &self.rows
    }

    /// The record of the row at index `index`, if it was read.
    pub fn record(&self, index: usize) -> Option<RecordView<'_>> {
        let bytes = &self.records[self.rows[index].record.clone()];
        (!bytes.is_empty()).then(|| {
            RecordView::parse(bytes).expect("the record was verified before it was staged")
        })
    }

    /// The state and the record of each row. The records share one buffer, and are empty for rows that
    /// were not read.
    pub fn into_records(self) -> impl Iterator<Item = (RowState, Bytes)> {
        let records = Bytes::from(self.records);
        self.rows.into_iter().map(move |row| (row.state, records.slice(row.record)))
    }

    /// The applied position at which each shard of the batch was read, in the order of the shards.
    pub fn applied_positions(&self) -> &[(ShardId, Position)] {
        &self.applied
    }

    /// Empties the buffer for a new batch with this number of requests.
    pub(super) fn start_batch(&mut self, request_count: usize) {
        let missing_row =
            StagedRow { state: RowState::Missing, position: Position(0), record: 0..0 };
        self.rows.clear();
        self.rows.resize(request_count, missing_row);
        self.records.clear();
        self.applied.clear();
    }
}

impl RowSink for StagingBuffer {
    fn add_shard(&mut self, shard: ShardId, state: &ShardState) {
        self.applied.push((shard, state.commit.position));
    }

    fn add_record(&mut self, request_index: usize, record: &RecordView<'_>) {
        let start = self.records.len();
        self.records.extend_from_slice(record.bytes());
        self.rows[request_index] = StagedRow {
            state: if record.kind().is_tombstone() { RowState::Deleted } else { RowState::Found },
            position: record.position(),
            record: start..self.records.len(),
        };
    }

    fn add_damaged(&mut self, request_index: usize) {
        self.rows[request_index].state = RowState::Damaged;
    }
}
