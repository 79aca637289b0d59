//! Decides when erasures are carried out, and in which order the files are rewritten.
//! [`Erasures`](super::rows::Erasures) then decides which rows stay.

use super::{
    files::{FileOwner, SkipReason, archived_at, check_due, has_erasure},
    to_millis,
};
use crate::{
    ErasureFile,
    data_file::FileTag,
    delta::{Action, AddFile, Snapshot, Transaction},
    reading::{earliest_micros, first_known_micros},
    table::TableDefinition,
};
use proto::{
    id::{Position, ShardId},
    name::EVENT_TIME,
};
use raft::placement::archive::Archive;
use serde::{Deserialize, Serialize};
use shards::erasure::ListedErasure;
use std::{collections::BTreeMap, time::Duration};

/// All of a region's files in the table of a view. The log has no statistics about keys, so any
/// file may contain an erased key.
#[derive(Debug, PartialEq)]
pub(super) struct ErasurePlan {
    /// These files are rewritten first, one by one, if they contain an erased row.
    pub without_erasures: Vec<AddFile>,
    /// These files are rewritten last, in one commit. Until then their erasures hide the rows from
    /// readers, and tell the next leader what is left to do.
    pub with_erasures: Vec<AddFile>,
}

/// Erasing reads the whole table, so the oldest erasure waits a quarter of its deadline for others.
pub(super) fn plan(
    files: Vec<AddFile>,
    erase_within: Duration,
    now_millis: u64,
) -> Result<ErasurePlan, SkipReason> {
    let oldest = files.iter().filter_map(|file| FileTag::ErasedAt.get(file)).min();
    check_due(oldest, to_millis(erase_within / 4), now_millis)?;
    let (with_erasures, without_erasures) = files.into_iter().partition(has_erasure);
    Ok(ErasurePlan { without_erasures, with_erasures })
}

/// How far a region has applied the erasure lists to its files in the tables of one view. The view's table records
/// this as transactions. Times are milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct AppliedErasures {
    /// The table lists no file with a key whose erasure was archived before this time.
    pub through: u64,
    /// When the last of those files were dropped. They stay in the store for a grace period.
    pub dropped_at: u64,
    /// The last value of `through` before this one whose dropped files are deleted.
    pub deleted_through: u64,
}

impl AppliedErasures {
    /// Begins the names of the transactions. They change, and so all entries are applied again, when the region takes
    /// over the files of a removed region, and when the view's entity becomes part of another one.
    pub fn scope(owner: &FileOwner, table: &TableDefinition) -> String {
        format!(
            "atoll/region-{}/erasures-{}-{}",
            owner.region,
            owner.removed_regions.len(),
            table.owner_columns.len()
        )
    }

    fn transaction_ids(scope: &str) -> [String; 3] {
        ["through", "dropped-at", "deleted-through"].map(|name| format!("{scope}/{name}"))
    }

    pub fn read(scope: &str, table: &Snapshot) -> Self {
        let [through, dropped_at, deleted_through] = Self::transaction_ids(scope)
            .map(|id| table.transactions.get(&id).copied().unwrap_or(0));
        Self { through, dropped_at, deleted_through }
    }

    pub fn to_actions(self, scope: &str) -> Vec<Action> {
        let versions = [self.through, self.dropped_at, self.deleted_through];
        let transactions = Self::transaction_ids(scope).into_iter().zip(versions);
        transactions.map(|(app_id, version)| Action::Txn(Transaction { app_id, version })).collect()
    }

    /// The state after all entries were applied. Those from `settled_before` on must be applied again, because a
    /// batch that began before them can still add their keys. `dropped_at` is `None` if the tables never dropped a file.
    pub fn advance(self, settled_before: u64, dropped_at: Option<u64>) -> Self {
        Self {
            through: settled_before,
            dropped_at: dropped_at.unwrap_or(self.dropped_at),
            deleted_through: self.removed_through(settled_before),
        }
    }

    /// After a vacuum, the store has no file with a key whose erasure was archived before this time.
    pub const fn removed_through(self, settled_before: u64) -> u64 {
        if self.dropped_at < settled_before { self.through } else { self.deleted_through }
    }
}

/// The files of erasure lists with entries that were archived from a time on.
pub(super) fn select_since(files: &[ErasureFile], millis: u64) -> Vec<ErasureFile> {
    files.iter().filter(|entries| archived_at(&entries.file) >= millis).cloned().collect()
}

/// Like [`plan`], the oldest entry waits for others.
pub(super) fn check_entries_due(
    pending: &[ErasureFile],
    erase_within: Duration,
    now_millis: u64,
) -> Result<(), SkipReason> {
    check_due(pending.iter().map(first_archived_at).min(), to_millis(erase_within / 4), now_millis)
}

fn first_archived_at(entries: &ErasureFile) -> u64 {
    first_known_micros(&entries.file).unwrap_or(0).cast_unsigned() / 1_000
}

/// Which erased keys are in no file of a region's history any more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureProgress {
    /// The entries up to these positions were archived when the maintenance began.
    positions: BTreeMap<ShardId, Position>,
    /// The earliest date of an entry among them that some table is not done with.
    first_pending_micros: i64,
    /// All tables are done with the entries that the region had by this time.
    pub(crate) erased_through_millis: u64,
}

impl ErasureProgress {
    /// Begins with a state of the archive whose batches are all published.
    pub(super) fn new(archive: &Archive, started_at_millis: u64) -> Self {
        Self {
            positions: archive
                .positions
                .iter()
                .map(|(shard, archived)| (*shard, archived.position))
                .collect(),
            first_pending_micros: i64::MAX,
            erased_through_millis: archive.published_through_millis.max(started_at_millis),
        }
    }

    pub(super) fn add_pending(&mut self, entries: &ErasureFile) {
        let date = earliest_micros(&entries.file, EVENT_TIME).unwrap_or(0);
        self.first_pending_micros = self.first_pending_micros.min(date);
        self.erased_through_millis = self.erased_through_millis.min(first_archived_at(entries));
    }

    /// Counts only those keys as removed that an earlier round had removed.
    pub(super) fn with_keys_of(self, earlier: Option<Self>) -> Self {
        let Some(earlier) = earlier else {
            return Self { positions: BTreeMap::new(), ..self };
        };
        let first_pending_micros = self.first_pending_micros.min(earlier.first_pending_micros);
        Self { positions: earlier.positions, first_pending_micros, ..self }
    }

    #[cfg(test)]
    pub(super) fn through(position: Option<u64>) -> Self {
        let positions = position.into_iter().map(|position| (ShardId(0), Position(position)));
        Self {
            positions: positions.collect(),
            first_pending_micros: i64::MAX,
            erased_through_millis: 0,
        }
    }

    pub fn has_removed(&self, shard: ShardId, entry: ListedErasure) -> bool {
        self.positions.get(&shard).is_some_and(|archived| entry.position <= *archived)
            && entry.erasure.through.micros().cast_signed() < self.first_pending_micros
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{file, times_of};

    const ERASE_WITHIN: Duration = Duration::from_millis(400);

    #[test]
    fn table_without_erasures_is_not_read() {
        assert_eq!(plan(vec![file(1)], ERASE_WITHIN, 900), Err(SkipReason::NoFiles));
    }

    #[test]
    fn erasure_waits_a_quarter_of_its_deadline_however_late_it_was_archived() {
        let files = vec![file(90).with(FileTag::ErasedAt, 10)];
        assert_eq!(plan(files.clone(), ERASE_WITHIN, 109), Err(SkipReason::NotDueUntil(110)));
        assert!(plan(files, ERASE_WITHIN, 110).is_ok());
    }

    #[test]
    fn due_erasure_takes_newer_erasures_along_and_covers_all_files() {
        let erasure = |millis| file(millis).with(FileTag::ErasedAt, millis);
        let files = vec![
            file(1).with(FileTag::Folded, 1),
            erasure(10),
            file(20).with(FileTag::Generation, 2),
            erasure(105),
        ];
        let plan = plan(files, ERASE_WITHIN, 110).unwrap();
        assert_eq!(times_of(&plan.with_erasures), [10, 105]);
        assert_eq!(times_of(&plan.without_erasures), [1, 20]);
    }
}
