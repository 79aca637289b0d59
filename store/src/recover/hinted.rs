//! Recovers the part of the shard states that the replay of the log does not restore: committed
//! entries in segments with hint files, and snapshot attachments.

use super::replay::{ReplayedShard, ReplayedStoreLog};
use crate::{
    error::StoreOpenError, hint::HintEntry, state::ShardHealth, store::Store,
    uncommitted::UncommittedEntry,
};
use bytes::Bytes;
use proto::id::{Position, ShardId};
use std::collections::BTreeSet;

impl ReplayedStoreLog {
    /// Updates each shard's state with the entries that were committed after the state was written,
    /// as far as they are in segments with hint files. This also completes the commit points.
    pub(super) fn replay_hint_files(&mut self, store: &Store) -> Result<(), StoreOpenError> {
        let hints: Vec<_> = store
            .segments
            .all()
            .iter()
            .filter_map(|tracked| tracked.lifecycle.lock().hint.clone())
            .collect();
        for (id, replayed) in &mut self.shards {
            let position = replayed.state.commit.position;
            let mut committed = Vec::new();
            for hint in
                hints.iter().filter(|hint| hint.summary.last_group >= replayed.state.reset_group)
            {
                if hint.section(*id).is_some_and(|section| section.largest_position > position) {
                    let entries = hint.entries(*id);
                    let entries =
                        entries.map_err(StoreOpenError::with_context("reading a hint file"))?;
                    committed.extend(
                        entries.into_iter().filter(|entry| entry.header.position > position),
                    );
                }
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

impl ReplayedShard {
    /// Updates the shard's state with all committed entries. The entries in `from_hints` are
    /// committed, because hint files list only committed entries.
    fn apply_committed(&mut self, mut from_hints: Vec<HintEntry>) {
        let largest = from_hints.iter().map(|entry| entry.header.position).max();
        self.commit = self.commit.max(largest.unwrap_or_default());
        let mut entries: Vec<HintEntry> = self
            .entries
            .iter()
            .filter(|entry| entry.header.position <= self.commit)
            .map(UncommittedEntry::to_hint_entry)
            .collect();
        let positions: BTreeSet<Position> =
            entries.iter().map(|entry| entry.header.position).collect();
        from_hints.retain(|entry| !positions.contains(&entry.header.position));
        entries.extend(from_hints);
        entries.sort_by_key(|entry| entry.header.position);
        let previous_commit = self.state.commit.position;
        for entry in entries {
            if entry.header.position > previous_commit {
                self.state.apply_commit(&entry.header, entry.start_extras());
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
