//! Commits entries: their rows become visible to readers.

use super::StoreWriter;
use crate::{
    cache::{RecordId, is_cacheable},
    config::ROWS_PER_LOCK,
    error::CommitError,
    hint::HintRow,
    index_entry::RecordLocation,
    read::records::RecordAddress,
    shard::Shard,
    store::Store,
    uncommitted::UncommittedEntry,
};
use proto::{
    id::{Position, ShardId},
    key::key_check,
};
use smallvec::SmallVec;
use std::sync::atomic::Ordering;

impl StoreWriter {
    /// Makes the entries of `shard` up to position `through` visible. The driver calls it once
    /// every in-sync replica has them. They must already be written here.
    pub fn commit(&mut self, shard: ShardId, through: Position) -> Result<(), CommitError> {
        let indexed_shard = self.store.shard_or_new(shard);
        if through <= indexed_shard.rows.read().applied_position() {
            return Ok(());
        }
        self.check_written(shard, through)?;
        let mut batch = Vec::new();
        let mut rows = 0;
        while let Some(entry) = self
            .shards
            .get_mut(&shard)
            .and_then(|write_state| write_state.uncommitted.pop_through(through))
        {
            rows += entry.rows.len();
            batch.push(entry);
            if rows >= ROWS_PER_LOCK {
                apply_entries(&self.store, &indexed_shard, &batch);
                batch.clear();
                rows = 0;
            }
        }
        apply_entries(&self.store, &indexed_shard, &batch);
        self.unlogged_commits.insert(shard, through);
        // The group after the last one makes these commits durable.
        self.store.progress.last_commit_group.store(self.log.last_group() + 1, Ordering::Release);
        Ok(())
    }

    fn check_written(&self, shard: ShardId, position: Position) -> Result<(), CommitError> {
        let written_group = self.store.progress.written_group.load(Ordering::Acquire);
        let write_state = self.shards.get(&shard);
        let entry = write_state.and_then(|write_state| write_state.uncommitted.get(position));
        if entry.is_some_and(|entry| entry.group <= written_group) {
            return Ok(());
        }
        let written = write_state
            .into_iter()
            .flat_map(|write_state| write_state.uncommitted.iter())
            .take_while(|entry| entry.group <= written_group)
            .last();
        let applied = self.store.applied_position(shard);
        let written = written.map_or(applied, |entry| entry.header.position);
        Err(CommitError::NotWritten { shard, written, position })
    }
}

/// Applies complete entries under one lock, so that readers see each entry completely or not at
/// all.
fn apply_entries(store: &Store, shard: &Shard, entries: &[UncommittedEntry]) {
    if entries.is_empty() {
        return;
    }
    let mut rows = SmallVec::<HintRow, 4>::new();
    let mut start_extras = SmallVec::<_, 4>::new();
    for entry in entries {
        let start = rows.len();
        rows.extend(entry.hint_rows());
        entry.segment.note_event_times(&rows[start..]);
        // The hint gets the rows first, so that a load of the shard that begins meanwhile finds them.
        let hint_entry = entry.to_hint_entry();
        start_extras.push(hint_entry.start_extras());
        entry.segment.lifecycle.lock().unwritten_hint.add_entry(hint_entry, &rows[start..]);
    }
    let mut guard = shard.rows.write();
    guard.apply(store, &rows);
    for (entry, start_extras) in entries.iter().zip(start_extras) {
        guard.state.apply_commit(&entry.header, start_extras);
    }
    drop(guard);
    let mut rest = rows.as_slice();
    for entry in entries {
        let entry_rows = rest.split_off(..entry.rows.len()).expect("all rows were listed");
        record_committed(store, entry, entry_rows);
    }
}

/// Adds a committed entry to the bookkeeping of its segment, and offers its rows to the cache.
fn record_committed(store: &Store, entry: &UncommittedEntry, rows: &[HintRow]) {
    store.advance_largest_hlc(entry.header.hlc);
    for run in rows.chunk_by(|one, other| one.row_set == other.row_set) {
        let mut activities = store.write_activity.lock();
        let activity = activities.entry((run[0].row_set, entry.header.shard)).or_default();
        activity.last = activity.last.max(entry.header.hlc);
        activity.rows.add(run.len() as u64, entry.header.hlc.millis());
    }
    let cacheable = (0..rows.len()).filter(|index| is_cacheable(rows[*index].row_set));
    store.cache.on_writes(cacheable, |index| {
        let id = RecordId::new(rows[index].hash, entry.segment.segment.id, rows[index].location);
        (id, &entry.bytes[entry.rows[index].offset as usize..])
    });
    // Again, because a sweep that ran since did not find the rows in the index.
    entry.segment.note_event_times(rows);
    entry.segment.lifecycle.lock().uncommitted_entries -= 1;
}

impl Store {
    /// Whether the record at `location` has the key of `row`. A record that cannot be read counts as
    /// another key's, so that its index entry stays and the row is known to be corrupt.
    pub(crate) fn has_key_at(&self, row: &HintRow, location: RecordLocation) -> bool {
        let address = RecordAddress { tracked: &self.segments.get(location.slot()), location };
        self.read_verified(row.shard, row.hash, address, &mut Vec::new())
            .is_some_and(|record| key_check(record.key()) == row.key_check)
    }

    pub(crate) fn update_index_bytes(&self, before: u64, after: u64) {
        // In two's complement, adding the wrapped difference also subtracts.
        self.progress.index_bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }
}
