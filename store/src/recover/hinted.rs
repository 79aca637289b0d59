//! Recovers the part of the shard states that the replay of the log does not restore: committed
//! entries in segments with hint files, and snapshot attachments.

use super::replay::{ReplayedShard, ReplayedStoreLog};
use crate::{
    error::StoreOpenError, hint::HintEntry, segment_table::TrackedSegment, state::ShardHealth,
    store::Store, uncommitted::start_extras_of,
};
use bytes::Bytes;
use proto::{
    entry::{EntryHeader, EntryView},
    id::{Position, ShardId},
};
use std::{collections::BTreeSet, io, sync::Arc};

/// The parts of a committed entry that a shard's state needs.
struct CommittedEntry {
    header: EntryHeader,
    /// The extras, if the entry starts or resumes a replication stream, of this region or another.
    start_extras: Option<Bytes>,
}

impl ReplayedStoreLog {
    /// Updates each shard's state with the entries that were committed after the state was written,
    /// as far as they are in segments with hint files. This also completes the commit points.
    pub(super) fn replay_hint_files(&mut self, store: &Store) -> Result<(), StoreOpenError> {
        for (id, replayed) in &mut self.shards {
            let mut committed = Vec::new();
            for tracked in store.segments.all() {
                let read = collect_committed(&tracked, *id, replayed, &mut committed);
                read.map_err(StoreOpenError::with_context("reading a hint file"))?;
            }
            replayed.apply_committed(committed);
        }
        Ok(())
    }

    /// Reads the snapshot attachments. A shard whose attachment is lost needs a new snapshot,
    /// because it could not distinguish a retried request from a new one.
    pub(super) fn read_snapshot_attachments(
        &mut self,
        store: &Store,
    ) -> Result<Vec<(ShardId, Bytes)>, StoreOpenError> {
        let mut attachments = Vec::new();
        for (id, replayed) in &mut self.shards {
            let Some(attachment) = replayed.state.snapshot_attachment else {
                continue;
            };
            let content = attachment.read(&store.directory);
            match content.map_err(StoreOpenError::with_context("reading a snapshot attachment"))? {
                Some(content) => attachments.push((*id, content)),
                None => replayed.quarantine(),
            }
        }
        Ok(attachments)
    }
}

/// Adds a shard's entries after its commit point from a segment with a hint file.
fn collect_committed(
    tracked: &Arc<TrackedSegment>,
    shard: ShardId,
    replayed: &mut ReplayedShard,
    committed: &mut Vec<CommittedEntry>,
) -> io::Result<()> {
    let Some(hint) = tracked.lifecycle.lock().hint.clone() else {
        return Ok(());
    };
    let position = replayed.state.commit.position;
    let is_valid = hint.summary.last_group >= replayed.state.reset_group;
    let section = hint.section(shard).filter(|section| {
        is_valid && section.entry_count > 0 && section.largest_position > position
    });
    let Some(section) = section else {
        return Ok(());
    };
    for entry in hint.entries(section)? {
        let Some(header) = entry.header().filter(|_| entry.position > position) else {
            continue;
        };
        let mut start_extras = None;
        if entry.has_start_extras {
            start_extras = read_start_extras(tracked, &entry)?;
            if start_extras.is_none() {
                replayed.quarantine();
            }
        }
        committed.push(CommittedEntry { header, start_extras });
    }
    Ok(())
}

/// Reads the extras of a *start* entry from a segment with a hint file. `None` if the entry is
/// corrupt.
fn read_start_extras(tracked: &TrackedSegment, entry: &HintEntry) -> io::Result<Option<Bytes>> {
    let mut bytes = vec![0; entry.length as usize];
    let file = tracked.segment.file()?;
    file.read_at(entry.offset.into(), &mut bytes)?;
    let is_valid = EntryView::parse(&bytes).is_ok_and(|view| {
        view.verify().is_ok()
            && view.header().position == entry.position
            && view.header().shard == entry.shard
    });
    Ok(is_valid.then(|| start_extras_of(&bytes)).flatten())
}

impl ReplayedShard {
    /// Updates the shard's state with all committed entries. The entries in `from_hints` are
    /// committed, because hint files list only committed entries.
    fn apply_committed(&mut self, mut from_hints: Vec<CommittedEntry>) {
        let largest = from_hints.iter().map(|entry| entry.header.position).max();
        self.commit = self.commit.max(largest.unwrap_or_default());
        let mut entries: Vec<CommittedEntry> = self
            .entries
            .iter()
            .filter(|entry| entry.header.position <= self.commit)
            .map(|entry| CommittedEntry {
                header: entry.header,
                start_extras: entry.start_extras(),
            })
            .collect();
        let positions: BTreeSet<Position> =
            entries.iter().map(|entry| entry.header.position).collect();
        from_hints.retain(|entry| !positions.contains(&entry.header.position));
        entries.extend(from_hints);
        entries.sort_by_key(|entry| entry.header.position);
        let previous_commit = self.state.commit.position;
        for entry in entries {
            if entry.header.position > previous_commit {
                self.state.apply_commit(&entry.header, entry.start_extras);
            }
        }
        if self.state.commit.position < self.commit {
            // The commit point is known, but some entries before it are missing.
            self.quarantine();
        }
    }

    /// Marks the shard's rows as incomplete, so that they are not used.
    pub(super) fn quarantine(&mut self) {
        if self.state.health == ShardHealth::Complete {
            self.state.health = ShardHealth::Quarantined;
        }
    }
}
