//! Loads the indexes of a store that is already open, one shard after the other. If the disk contains several records
//! of a key, the one with the greatest position is loaded.
//!
//! A shard that waits for its turn takes part in replication as usual. Only its rows cannot be read.

use crate::{
    index::{RowIndex, RowSetIndex},
    index_entry::{IndexEntry, RecordLocation},
    shard::IndexState,
    state::ShardHealth,
    store::{Store, maintenance::MaintenanceError},
    usage::StorageUsage,
};
use proto::{
    id::{RowSetId, ShardId},
    time::EventTime,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
};

/// The shards whose indexes are not loaded yet.
#[derive(Debug, Default)]
pub(crate) struct LoadQueue {
    /// The next one first. A shard stays here while it is loaded.
    shards: VecDeque<ShardId>,
    /// The shards that the disk could not read. The others do not wait for them.
    failed: BTreeSet<ShardId>,
    total: usize,
}

/// How many of the shards that the store had when it was opened are loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LoadProgress {
    pub loaded_shards: usize,
    pub total_shards: usize,
}

impl LoadProgress {
    pub const fn is_complete(self) -> bool {
        self.loaded_shards == self.total_shards
    }
}

impl LoadQueue {
    pub(super) fn new(shards: VecDeque<ShardId>) -> Self {
        Self { total: shards.len(), shards, failed: BTreeSet::new() }
    }
}

/// A record that may be the newest one of its key. Each row of a shard takes two of these while it is loaded.
#[derive(Clone, Copy)]
struct Candidate {
    entry: IndexEntry,
    /// The key check in the highest 16 bits, the position in the next 47, and in the last whether the row has expired
    /// or was removed.
    rank: u64,
}

impl Candidate {
    const fn key_check(&self) -> u64 {
        self.rank >> 48
    }

    const fn is_expired(&self) -> bool {
        self.rank & 1 == 1
    }
}

/// The records of one row set in a shard.
#[derive(Default)]
struct RowSetCandidates {
    rows: Vec<Candidate>,
    newest_event_time: Option<EventTime>,
}

/// An index that is not published yet.
#[derive(Default)]
struct LoadedIndex {
    index: RowIndex,
    shared_hashes: BTreeSet<u64>,
}

impl Store {
    pub fn load_progress(&self) -> LoadProgress {
        let queue = self.load_queue.lock();
        LoadProgress { loaded_shards: queue.total - queue.shards.len(), total_shards: queue.total }
    }

    /// Whether the index of the shard is in memory. Until then, its rows are unavailable.
    pub fn is_loaded(&self, shard: ShardId) -> bool {
        self.shard(shard).is_none_or(|shard| shard.rows.read().is_loaded())
    }

    /// Lets a shard be the next one to be loaded, because somebody waits for it.
    pub fn load_next(&self, shard: ShardId) {
        let LoadQueue { shards, failed, .. } = &mut *self.load_queue.lock();
        if let Some(position) = shards.iter().position(|other| *other == shard)
            && !failed.contains(&shard)
        {
            shards.remove(position);
            shards.push_front(shard);
        }
    }

    /// Loads the index of one shard, and returns the shard; `None` if all are loaded. If the rows of a shard are
    /// corrupt both in a hint file and in its segment, the shard is quarantined.
    pub fn load_step(&self) -> Result<Option<ShardId>, MaintenanceError> {
        let _maintenance_guard = self.maintenance.lock();
        let Some(shard) = self.load_queue.lock().shards.front().copied() else {
            return Ok(None);
        };
        let result = self.load_shard(shard);
        let mut queue = self.load_queue.lock();
        queue.shards.retain(|other| *other != shard);
        if result.is_err() {
            queue.shards.push_back(shard);
            queue.failed.insert(shard);
        }
        result.map(|()| Some(shard))
    }

    fn load_shard(&self, id: ShardId) -> Result<(), MaintenanceError> {
        let shard = self.shard_or_new(id);
        match &mut shard.rows.write().index_state {
            IndexState::Loaded => return Ok(()),
            state => *state = IndexState::Loading(Vec::new()),
        }
        let loaded = self.read_candidates(id).map(|row_sets| self.build_index(row_sets));

        let mut rows = shard.rows.write();
        let IndexState::Loading(later_rows) = std::mem::take(&mut rows.index_state) else {
            // The shard was reset meanwhile.
            loaded
                .into_iter()
                .for_each(|loaded| self.discard_indexes(loaded.index.into_row_sets()));
            return Ok(());
        };
        match loaded {
            Ok(loaded) => (rows.index, rows.shared_hashes) = (loaded.index, loaded.shared_hashes),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                rows.state.health = ShardHealth::Quarantined;
                self.corrupt_rows.lock().add_lost_shard(id);
            }
            Err(error) => {
                rows.index_state = IndexState::Unloaded;
                return Err(MaintenanceError { operation: "loading an index", error });
            }
        }
        rows.apply(self, &later_rows);
        Ok(())
    }

    /// Reads the shard's rows in all segments since it was reset.
    fn read_candidates(&self, shard: ShardId) -> io::Result<BTreeMap<RowSetId, RowSetCandidates>> {
        let mut row_sets = BTreeMap::<RowSetId, RowSetCandidates>::new();
        for tracked in self.segments.all() {
            let rows = self.segment_rows(&tracked, shard)?;
            tracked.note_event_times(&rows);
            for rows in rows.chunk_by(|one, other| one.row_set == other.row_set) {
                let watermark = self.expiry_watermark(rows[0].row_set);
                if watermark == EventTime::MAX {
                    continue;
                }
                let row_set = row_sets.entry(rows[0].row_set).or_default();
                let with_values = rows.iter().filter(|row| !row.location.is_tombstone());
                let newest = with_values.map(|row| row.event_time).max();
                row_set.newest_event_time = row_set.newest_event_time.max(newest);
                row_set.rows.extend(rows.iter().map(|row| Candidate {
                    entry: row.entry(),
                    rank: u64::from(row.key_check) << 48
                        | row.position.0 << 1
                        | u64::from(row.event_time < watermark || row.is_removal()),
                }));
            }
        }
        Ok(row_sets)
    }

    /// Builds the index, and counts its rows as live in their segments.
    fn build_index(&self, row_sets: BTreeMap<RowSetId, RowSetCandidates>) -> LoadedIndex {
        let segments = self.segments.by_slot();
        let segment_of = |location: RecordLocation| {
            segments[location.slot().0 as usize].as_ref().expect("no segment is deleted meanwhile")
        };
        let mut live = vec![StorageUsage::default(); segments.len()];
        let mut loaded = LoadedIndex::default();
        for (row_set, RowSetCandidates { rows, newest_event_time }) in row_sets {
            let select = |same_hash: &mut [Candidate], entries: &mut Vec<IndexEntry>| {
                // Of several copies of a record, those in older segments may be about to be deleted. And one entry
                // may write a key twice.
                same_hash.sort_unstable_by_key(
                    |&Candidate { entry: IndexEntry { location, .. }, rank }| {
                        Reverse((rank >> 1, segment_of(location).segment.id, location.offset()))
                    },
                );
                let keys = same_hash.chunk_by(|one, other| one.key_check() == other.key_check());
                let newest = keys.map(|versions| versions[0]).filter(|row| !row.is_expired());
                for (number, Candidate { entry, .. }) in newest.enumerate() {
                    if number > 0 {
                        loaded.shared_hashes.insert(entry.hash);
                    }
                    live[entry.location.slot().0 as usize] += entry.location.into();
                    entries.push(entry);
                }
            };
            let mut index = RowSetIndex::from_rows(rows, |row| row.entry.hash, select);
            index.raise_newest_event_time(newest_event_time);
            self.update_index_bytes(0, index.bytes());
            *loaded.index.row_set_mut(row_set) = index;
        }
        for (tracked, live) in segments.iter().zip(live) {
            tracked.iter().for_each(|tracked| tracked.add_live(live));
        }
        loaded
    }
}
