//! Commits entries: their rows become visible to readers.

use super::StoreWriter;
use crate::{
    cache::RecordId,
    config::ROWS_PER_LOCK,
    error::CommitError,
    hint::HintRow,
    index_entry::{RecordLocation, ViewAndEventTime, key_check},
    shard::{CommittedRow, Shard},
    store::Store,
    uncommitted::UncommittedEntry,
};
use proto::id::{Position, ShardId};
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
    let rows: Vec<Vec<CommittedRow<'_>>> =
        entries.iter().map(|entry| committed_rows(store, entry)).collect();
    let mut guard = shard.rows.write();
    let before = guard.index.bytes() as u64;
    let has_key = |row: &HintRow, key: &[u8], location: RecordLocation| {
        store.has_key_at(row.shard, location, row.hash, key)
    };
    for (entry, rows) in entries.iter().zip(&rows) {
        rows.iter().for_each(|row| guard.index.prefetch(row.row.hash));
        for row in rows {
            guard.apply(row, &store.segments, &has_key);
        }
        guard.state.apply_commit(&entry.header, entry.start_extras());
    }
    let after = guard.index.bytes() as u64;
    drop(guard);
    store.update_index_bytes(before, after);
    for (entry, rows) in entries.iter().zip(rows) {
        record_committed(store, entry, &rows);
    }
}

/// Adds a committed entry to the bookkeeping of its segment, and offers its rows to the cache.
fn record_committed(store: &Store, entry: &UncommittedEntry, rows: &[CommittedRow<'_>]) {
    store.advance_largest_hlc(entry.header.hlc);
    for run in rows.chunk_by(|one, other| one.view == other.view) {
        let mut activities = store.write_activity.lock();
        let activity = activities.entry((run[0].view, entry.header.shard)).or_default();
        activity.last = activity.last.max(entry.header.hlc);
        activity.rows.add(run.len() as u64, entry.header.hlc.millis());
    }
    store.cache.prefetch_buckets(rows.iter().map(|row| row.row.hash));
    for (committed_row, row) in rows.iter().zip(&entry.rows) {
        let id = RecordId::new(row.hash, entry.segment.segment.id, committed_row.row.location);
        store.cache.on_write(id, entry.record(*row).bytes());
    }
    let mut lifecycle = entry.segment.lifecycle.lock();
    lifecycle.uncommitted_entries -= 1;
    lifecycle.unwritten_hint.entries.push(entry.to_hint_entry());
    lifecycle.unwritten_hint.rows.extend(rows.iter().map(|row| row.row));
}

/// The index entries for the rows of a log entry.
pub(crate) fn committed_rows<'a>(
    store: &Store,
    entry: &'a UncommittedEntry,
) -> Vec<CommittedRow<'a>> {
    let row = |row: &crate::uncommitted::UncommittedRow| {
        let record = entry.record(*row);
        let view = store.view_number(record.view());
        CommittedRow {
            row: HintRow {
                shard: entry.header.shard,
                hash: row.hash,
                location: RecordLocation::from_record(
                    &record,
                    entry.segment.slot,
                    entry.offset + u64::from(row.offset),
                ),
                view_and_event_time: ViewAndEventTime::new(record.version().event_time, view),
                position: record.position(),
                key_check: key_check(record.key()),
            },
            key: record.key(),
            view: record.view(),
        }
    };
    entry.rows.iter().map(row).collect()
}

impl Store {
    /// Whether the record at `location` has this key. A record that cannot be read counts as
    /// another key's, so that its index entry stays and the row is known to be corrupt.
    pub(crate) fn has_key_at(
        &self,
        shard: ShardId,
        location: RecordLocation,
        hash: u64,
        key: &[u8],
    ) -> bool {
        let tracked = self.segments.get(location.slot());
        let mut bytes = vec![0; location.length()];
        let read =
            tracked.segment.file().and_then(|file| file.read_at(location.offset(), &mut bytes));
        let record =
            read.ok().and_then(|()| self.verify_record(shard, hash, &tracked, location, &bytes));
        record.is_some_and(|record| record.key() == key)
    }

    pub(crate) fn update_index_bytes(&self, before: u64, after: u64) {
        // In two's complement, adding the wrapped difference also subtracts.
        self.progress.index_bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }
}
