//! One shard in memory: its index and its state. Readers and the writer share it.

use crate::{
    cache::to_prefetch,
    hash_ranges::HashRangeWrites,
    hint::HintRow,
    index::RowIndex,
    index_entry::RecordLocation,
    key_writes::{KeyChanges, KeyWrites},
    state::{ShardHealth, ShardState},
    store::Store,
};
use parking_lot::RwLock;
use proto::{
    id::{Position, ShardId},
    key::KeyHash,
};
use smallvec::SmallVec;
use std::collections::BTreeSet;

/// How many rows ahead of the current one an index entry is prefetched.
const PREFETCH_DISTANCE: usize = 6;

/// A shard. One lock guards its index and its state, so a batch of reads under the lock sees one
/// applied position.
pub(crate) struct Shard {
    pub(crate) id: ShardId,
    pub(crate) rows: RwLock<ShardRows>,
}

/// The data that the lock guards.
#[derive(Default)]
pub(crate) struct ShardRows {
    pub(crate) index: RowIndex,
    pub(crate) index_state: IndexState,
    /// The committed state. Only its `last` may be out of date, because the writer has the current
    /// end of the log.
    pub(crate) state: ShardState,
    /// Hashes that two keys are known to share. To distinguish their rows, the store reads the
    /// records.
    pub(crate) shared_hashes: BTreeSet<u64>,
    pub(crate) range_writes: HashRangeWrites,
    pub(crate) key_writes: KeyWrites,
    /// See [`Store::last_committed_erasure`].
    pub(crate) last_erasure: Position,
}

/// Whether the index has the shard's rows. Entries are appended and committed in all states.
#[derive(Debug, Default)]
pub(crate) enum IndexState {
    #[default]
    Loaded,
    /// The rows are only in the hints of their segments.
    Unloaded,
    /// The hints are being read. They may lack these rows, which were committed meanwhile.
    Loading(Vec<HintRow>),
}

impl Shard {
    pub(crate) fn new(id: ShardId, rows: ShardRows) -> Self {
        Self { id, rows: RwLock::new(rows) }
    }
}

impl ShardRows {
    pub(crate) fn applied_position(&self) -> Position {
        self.state.commit.position
    }

    pub(crate) const fn is_loaded(&self) -> bool {
        matches!(self.index_state, IndexState::Loaded)
    }

    pub(crate) fn is_usable(&self) -> bool {
        self.state.health == ShardHealth::Complete && self.is_loaded()
    }

    /// `None` unless the shard is usable, because rows can then enter the index without a write.
    pub(crate) fn key_changes(&self) -> Option<KeyChanges<'_>> {
        self.is_usable().then(|| KeyChanges::new(&self.state, &self.key_writes))
    }

    pub(crate) fn has_erasure_list(&self) -> bool {
        self.index.row_sets().any(|(row_set, _)| row_set.is_erasure_list())
    }

    /// Points the index at committed rows, in their order.
    pub(crate) fn apply(&mut self, store: &Store, rows: &[HintRow]) {
        match &mut self.index_state {
            IndexState::Loaded => {}
            IndexState::Unloaded => return,
            IndexState::Loading(later_rows) => return later_rows.extend_from_slice(rows),
        }
        let mut replaced = SmallVec::<RecordLocation, 8>::new();
        for rows in rows.chunk_by(|one, other| one.row_set == other.row_set) {
            let index = self.index.row_set_mut(rows[0].row_set);
            let bytes_before = index.bytes();
            for (number, row) in rows.iter().enumerate() {
                for later in to_prefetch(rows, number, PREFETCH_DISTANCE) {
                    index.prefetch(later.hash);
                }
                self.range_writes.record_write(row.hash, row.position);
                let key = KeyHash::from_row_hash(row.hash, row.row_set);
                self.key_writes.record_write(key, row.position);
                let is_same_key =
                    |old| !self.shared_hashes.contains(&row.hash) || store.has_key_at(row, old);
                replaced.extend(index.upsert(row.entry(), is_same_key));
                if row.is_removal() {
                    index.remove(row.entry());
                    replaced.push(row.location);
                } else if row.row_set.is_erasure_list() {
                    self.last_erasure = self.last_erasure.max(row.position);
                }
            }
            let with_values = rows.iter().filter(|row| !row.location.is_tombstone());
            index.raise_newest_event_time(with_values.map(|row| row.event_time).max());
            store.update_index_bytes(bytes_before, index.bytes());
        }
        let segments = store.segments.lock_slots();
        segments.add_rows(rows.iter().map(|row| row.location));
        segments.remove_rows(replaced);
    }
}
