//! Reads a shard's log: for secondaries that catch up, for region links, and for the stored
//! outcomes of requests.

use crate::{hint::HintEntry, segment_table::TrackedSegment, store::Store};
use bytes::Bytes;
use proto::{
    entry::EntryView,
    id::{Position, ShardId},
};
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
        for tracked in self.segments.all().iter().filter(|it| is_log_since(it, state.reset_group)) {
            let entries = committed_entries(tracked, shard, from)?;
            if let Ok(index) = entries.binary_search_by_key(&from, |entry| entry.position) {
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
            let entries = lifecycle.unwritten_hint.entries.iter();
            let later = entries.filter(|entry| entry.shard == shard && entry.position >= from);
            later.map(|entry| entry.position).chain(hinted).min()
        };
        self.segments
            .all()
            .iter()
            .filter(|it| is_log_since(it, reset_group))
            .filter_map(find_in)
            .min()
    }
}

/// Whether a segment is part of the log, and not older than the write group that emptied a shard.
fn is_log_since(tracked: &TrackedSegment, reset_group: u64) -> bool {
    !tracked.is_base && tracked.lifecycle.lock().last_group >= reset_group
}

/// The committed entries of a shard in a log segment, sorted by position. A hint file is read only
/// if it may contain the position `wanted`.
fn committed_entries(
    tracked: &Arc<TrackedSegment>,
    shard: ShardId,
    wanted: Position,
) -> io::Result<Vec<HintEntry>> {
    let (hint, mut entries) = {
        let lifecycle = tracked.lifecycle.lock();
        let of_shard = lifecycle.unwritten_hint.entries.iter().filter(|entry| entry.shard == shard);
        (lifecycle.hint.clone(), of_shard.copied().collect::<Vec<_>>())
    };
    if let Some(hint) = hint
        && let Some(section) = hint.section(shard)
        && (section.smallest_position..=section.largest_position).contains(&wanted)
    {
        entries = hint.entries(section)?;
    }
    entries.sort_by_key(|entry| entry.position);
    Ok(entries)
}

/// Reads entries at consecutive positions. It stops before an entry that is missing or corrupt, or
/// that exceeds `max_bytes`.
fn read_consecutive(
    tracked: &TrackedSegment,
    entries: &[HintEntry],
    max_bytes: usize,
) -> io::Result<Vec<Bytes>> {
    let mut found = Vec::new();
    let mut total = 0;
    let first = entries.first().map_or(Position(0), |entry| entry.position);
    for (entry, position) in entries.iter().zip(first.0..) {
        let length = entry.length as usize;
        if entry.position.0 != position || (!found.is_empty() && total + length > max_bytes) {
            break;
        }
        let mut bytes = vec![0; length];
        tracked.segment.file()?.read_at(entry.offset.into(), &mut bytes)?;
        let is_valid = EntryView::parse(&bytes).is_ok_and(|view| {
            view.verify().is_ok()
                && view.header().position == entry.position
                && view.header().shard == entry.shard
        });
        if !is_valid {
            break;
        }
        total += length;
        found.push(Bytes::from(bytes));
    }
    Ok(found)
}
