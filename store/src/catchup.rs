//! Reads a shard's log: for secondaries that catch up, for region links, and for the stored
//! outcomes of requests.

use crate::{
    hint::HintEntry, segment_table::TrackedSegment, store::Store, stored_form::StoredEntry,
    uncommitted::UncommittedEntry,
};
use bytes::Bytes;
use proto::id::{Position, ShardId};
use std::{io, sync::Arc};

/// The result of reading the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogReadOutcome {
    /// Entries in order. The first one has the requested position.
    Entries(Vec<Bytes>),
    /// The log has no entry at this position yet.
    End,
    /// The entries were compacted away or are corrupt. The reader must continue from a snapshot.
    Unavailable,
}

impl Store {
    /// Reads the entries of `shard` from position `from` on: at most `max_bytes`, but at least one
    /// entry. The newest entries come from memory, uncommitted ones included; older entries come
    /// from segments. Uncommitted entries that are no longer in memory here are available only from
    /// [`crate::StoreWriter::uncommitted_entries`].
    pub fn read_log(
        &self,
        shard: ShardId,
        from: Position,
        max_bytes: usize,
    ) -> io::Result<LogReadOutcome> {
        if let Some(entries) = self.tail.lock().read(shard, from, max_bytes) {
            return Ok(LogReadOutcome::Entries(entries));
        }
        let Some(state) = self.shard_state(shard) else {
            return Ok(LogReadOutcome::End);
        };
        if from > state.commit.position {
            return Ok(LogReadOutcome::End);
        }
        for tracked in
            self.segments.all().iter().filter(|tracked| is_log_since(tracked, state.reset_group))
        {
            let entries = committed_entries(tracked, shard, from)?;
            if let Ok(index) = entries.binary_search_by_key(&from, |entry| entry.header.position) {
                let read_entries = read_consecutive(tracked, &entries[index..], max_bytes)?;
                return Ok(if read_entries.is_empty() {
                    LogReadOutcome::Unavailable
                } else {
                    LogReadOutcome::Entries(read_entries)
                });
            }
        }
        Ok(LogReadOutcome::Unavailable)
    }

    /// The first position from `from` on at which a segment has a committed entry of the shard. That
    /// entry may be corrupt.
    pub(crate) fn find_logged_position(&self, shard: ShardId, from: Position) -> Option<Position> {
        let reset_group = self.shard_state(shard)?.reset_group;
        let find_in = |tracked: &Arc<TrackedSegment>| {
            let lifecycle = tracked.lifecycle.lock();
            let section = lifecycle.hint.as_ref().and_then(|hint| hint.section(shard));
            let hinted = section
                .filter(|section| section.entry_count > 0 && section.largest_position >= from)
                .map(|section| section.smallest_position.max(from));
            let entries = lifecycle.unwritten_hint.entries(shard).iter();
            entries.map(|entry| entry.header.position).find(|position| *position >= from).or(hinted)
        };
        self.segments
            .all()
            .iter()
            .filter(|tracked| is_log_since(tracked, reset_group))
            .filter_map(find_in)
            .min()
    }
}

/// Whether a segment is part of the log, and not older than the write group that emptied a shard.
fn is_log_since(tracked: &TrackedSegment, reset_group: u64) -> bool {
    !tracked.is_base && tracked.lifecycle.lock().last_group >= reset_group
}

/// The committed entries of a shard in a log segment from position `from` on, if it may contain that one.
fn committed_entries(
    tracked: &TrackedSegment,
    shard: ShardId,
    from: Position,
) -> io::Result<Vec<HintEntry>> {
    let lifecycle = tracked.lifecycle.lock();
    let Some(hint) = lifecycle.hint.clone() else {
        let entries = lifecycle.unwritten_hint.entries(shard);
        let start = entries.binary_search_by_key(&from, |entry| entry.header.position);
        return Ok(start.map_or(Vec::new(), |start| entries[start..].to_vec()));
    };
    drop(lifecycle);
    let range =
        hint.section(shard).map(|section| section.smallest_position..=section.largest_position);
    if range.is_some_and(|range| range.contains(&from)) {
        hint.entries(shard)
    } else {
        Ok(Vec::new())
    }
}

/// Reads entries at consecutive positions. It stops before an entry that is missing or corrupt, or
/// that exceeds `max_bytes`.
fn read_consecutive(
    tracked: &Arc<TrackedSegment>,
    entries: &[HintEntry],
    max_bytes: usize,
) -> io::Result<Vec<Bytes>> {
    let mut found = Vec::new();
    let mut total = 0;
    let first = entries.first().map_or(Position(0), |entry| entry.header.position);
    for (entry, position) in entries.iter().zip(first.0..) {
        let fits = |bytes| found.is_empty() || total + bytes <= max_bytes;
        // The stored size already shows that most further entries do not fit.
        let is_next = entry.header.position.0 == position && fits(entry.length as usize);
        let read = if is_next { tracked.read_entry(entry)? } else { None };
        let Some(read) = read.filter(|read| fits(read.bytes.len())) else {
            break;
        };
        total += read.bytes.len();
        found.push(read.bytes);
    }
    Ok(found)
}

impl TrackedSegment {
    /// Reads an entry that the segment's hint lists. `None` if it is corrupt.
    pub(crate) fn read_entry(
        self: &Arc<Self>,
        entry: &HintEntry,
    ) -> io::Result<Option<UncommittedEntry>> {
        let mut bytes = vec![0; entry.length as usize];
        self.segment.file()?.read_at(entry.offset.into(), &mut bytes)?;
        let stored =
            StoredEntry::parse(&bytes).ok().filter(|stored| *stored.head.header() == entry.header);
        Ok(stored
            .and_then(|stored| UncommittedEntry::unpack(&stored, self, entry.offset.into(), 0)))
    }
}
