//! The rules that all steps of maintenance share: which files a region may touch, which tags a
//! rewritten file inherits, and when new files may be committed in place of old ones.

use crate::{
    data_file::{FileName, FileTag},
    delta::{Action, AddFile, Snapshot, Transaction},
    list_removed_regions,
};
use proto::id::RegionId;
use registry::Catalog;
use std::collections::BTreeSet;

/// A region as the owner of files. Regions can share a table, so each maintains only the files that
/// it wrote, and those of removed regions, which nobody else would maintain.
#[derive(Debug, Clone)]
pub struct FileOwner {
    pub region: RegionId,
    pub removed_regions: BTreeSet<RegionId>,
}

impl FileOwner {
    pub fn new(region: RegionId, catalog: &Catalog) -> Self {
        Self { region, removed_regions: list_removed_regions(catalog) }
    }

    /// The owner of just the files that one region wrote.
    pub const fn only(region: RegionId) -> Self {
        Self { region, removed_regions: BTreeSet::new() }
    }

    pub fn owns(&self, name: FileName) -> bool {
        name.region == self.region || self.removed_regions.contains(&name.region)
    }

    /// Returns the region's files in a table, oldest first. Erasure, retention and compaction
    /// choose among these files, and rely on their order.
    pub fn list_files(&self, table: &Snapshot) -> Vec<AddFile> {
        let is_own =
            |file: &&AddFile| FileName::parse(&file.path).is_some_and(|name| self.owns(name));
        let mut files: Vec<_> = table.files.values().filter(is_own).cloned().collect();
        files.sort_by_key(archived_at);
        files
    }

    /// Returns the region's fence in a table. Uncommitted files that began before this time may have
    /// been deleted as unused, so they must never be committed.
    pub fn fence(&self, table: &Snapshot) -> u64 {
        table.transactions.get(&self.fence_id()).copied().unwrap_or(0)
    }

    pub fn raise_fence(&self, millis: u64) -> Action {
        Action::Txn(Transaction { app_id: self.fence_id(), version: millis })
    }

    fn fence_id(&self) -> String {
        format!("atoll/region-{}/vacuum", self.region)
    }
}

/// Why a step of maintenance leaves a table as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SkipReason {
    /// The step applies to none of the files.
    NoFiles,
    /// The step is expensive, so it lets more work accumulate until this time.
    NotDueUntil(u64),
}

/// Checks that the oldest work of a step, if there is any, has waited for `delay_millis`.
pub(super) fn check_due(
    oldest_millis: Option<u64>,
    delay_millis: u64,
    now_millis: u64,
) -> Result<(), SkipReason> {
    let due_at = oldest_millis.ok_or(SkipReason::NoFiles)?.saturating_add(delay_millis);
    if now_millis < due_at { Err(SkipReason::NotDueUntil(due_at)) } else { Ok(()) }
}

/// The kind of a commit, under the name that Delta gives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    /// The commit removes rows.
    Delete,
    /// The commit only moves rows to other files, so readers that follow the table can skip it.
    Optimize,
}

impl Operation {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Delete => "DELETE",
            Self::Optimize => "OPTIMIZE",
        }
    }
}

/// New files that are uploaded, and take the place of old files in one commit.
#[derive(Debug)]
pub(super) struct FileSwap {
    pub operation: Operation,
    /// The time in the names of the new files.
    pub began_at_millis: u64,
    pub old: Vec<AddFile>,
    pub new: Vec<AddFile>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SwapError {
    /// The commit would repeat rows, or bring erased rows back.
    #[error("another leader has replaced one of the old files")]
    AlreadyReplaced,
    #[error("another leader may have deleted the new files")]
    Fenced,
}

impl FileSwap {
    /// Returns the actions of the commit that follows this version of the table.
    pub fn plan(
        &self,
        owner: &FileOwner,
        table: &Snapshot,
        now_millis: u64,
    ) -> Result<Vec<Action>, SwapError> {
        if !self.old.iter().all(|file| table.files.contains_key(&file.path)) {
            return Err(SwapError::AlreadyReplaced);
        }
        if self.began_at_millis < owner.fence(table) {
            return Err(SwapError::Fenced);
        }
        let data_change = self.operation == Operation::Delete;
        let removals =
            self.old.iter().map(|file| Action::Remove(file.to_removal(now_millis, data_change)));
        let additions =
            self.new.iter().map(|file| Action::Add(AddFile { data_change, ..file.clone() }));
        Ok(removals.chain(additions).collect())
    }
}

/// Whether a rewrite must finish its new file after the source at `index`, because a file contains
/// rows of only one generation.
pub(super) fn must_finish_file(sources: &[AddFile], index: usize) -> bool {
    sources.get(index + 1).map(generation_of) != Some(generation_of(&sources[index]))
}

/// Tags a new file that was finished after the source at `index`. The file is as old as the newest
/// source so far, so that retention removes none of its rows early.
pub(super) fn inherit_tags(new: &mut AddFile, sources: &[AddFile], index: usize) {
    FileTag::ArchivedAt.set(new, sources[..=index].iter().map(archived_at).max().unwrap_or(0));
    if let Some(generation) = generation_of(&sources[index]) {
        FileTag::Generation.set(new, generation);
    }
    if let Some(count) =
        sources.iter().map(|file| FileTag::AppliedEntries.get(file)).min().flatten()
    {
        FileTag::AppliedEntries.set(new, count);
    }
    if sources.iter().all(is_imported) {
        FileTag::Imported.set(new, 1);
    }
    if sources.iter().all(is_folded) {
        FileTag::Folded.set(new, 1);
    }
}

pub fn archived_at(file: &AddFile) -> u64 {
    FileTag::ArchivedAt.get(file).unwrap_or(file.modification_time)
}

/// Returns `None` for the first generation of a view.
pub(super) fn generation_of(file: &AddFile) -> Option<u64> {
    FileTag::Generation.get(file)
}

/// The tags by which readers choose among the files of a stream. Files of notices have none of them.
pub(crate) fn stream_class_of(file: &AddFile) -> [Option<u64>; 3] {
    [FileTag::EventOrigin, FileTag::CopyBy, FileTag::Load].map(|tag| tag.get(file))
}

/// An import that begins again removes these files, so they are never merged with others.
pub fn is_imported(file: &AddFile) -> bool {
    FileTag::Imported.get(file).is_some()
}

pub(super) fn is_folded(file: &AddFile) -> bool {
    FileTag::Folded.get(file).is_some()
}

pub(super) fn has_erasure(file: &AddFile) -> bool {
    FileTag::ErasedAt.get(file).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{commit, file, file_of_region, owner, table_with, times_of};

    /// Merges the files of the times 1 and 2 at the time 50.
    fn swap(operation: Operation) -> FileSwap {
        FileSwap {
            operation,
            began_at_millis: 50,
            old: vec![file(1), file(2)],
            new: vec![file(50)],
        }
    }

    #[test]
    fn region_maintains_its_own_files_and_those_of_removed_regions_oldest_first() {
        let table = table_with([file(100), file(20), file_of_region(2, 30), file_of_region(3, 40)]);
        assert_eq!(times_of(&owner().list_files(&table)), [20, 40, 100]);
    }

    #[test]
    fn swap_is_refused_once_any_old_file_has_left_the_table() {
        let refusal = swap(Operation::Optimize).plan(&owner(), &table_with([file(1)]), 60).err();
        assert_eq!(refusal, Some(SwapError::AlreadyReplaced));
    }

    #[test]
    fn swap_is_refused_only_if_it_began_before_the_fence_of_its_own_region() {
        let other = FileOwner { region: RegionId(2), ..owner() };
        for (fence, refusal) in [
            (owner().raise_fence(50), None),
            (owner().raise_fence(51), Some(SwapError::Fenced)),
            (other.raise_fence(51), None),
        ] {
            let mut table = table_with([file(1), file(2)]);
            commit(&mut table, [fence]);
            assert_eq!(swap(Operation::Optimize).plan(&owner(), &table, 60).err(), refusal);
        }
    }

    #[test]
    fn only_a_swap_that_removes_rows_is_marked_as_a_change_of_data() {
        for (operation, data_change) in [(Operation::Delete, true), (Operation::Optimize, false)] {
            let mut table = table_with([file(1), file(2)]);
            let actions = swap(operation).plan(&owner(), &table, 60).unwrap();
            commit(&mut table, actions);
            assert_eq!(owner().list_files(&table), [AddFile { data_change, ..file(50) }]);
            assert_eq!(table.removed[&file(1).path], file(1).to_removal(60, data_change));
        }
    }

    #[test]
    fn rewrite_finishes_a_file_where_the_generation_changes_and_at_the_end() {
        let sources = [file(1), file(2), file(3).with(FileTag::Generation, 7), file(4)];
        assert_eq!(
            [0, 1, 2, 3].map(|index| must_finish_file(&sources, index)),
            [false, true, true, true]
        );
    }

    #[test]
    fn rewritten_file_has_the_age_and_the_generation_of_its_newest_rows() {
        let sources = [1, 2, 3].map(|millis| file(millis).with(FileTag::Generation, 7));
        let mut new = file(50);
        inherit_tags(&mut new, &sources, 1);
        assert_eq!((archived_at(&new), generation_of(&new)), (2, Some(7)));
    }

    #[test]
    fn rewritten_file_counts_as_folded_only_if_all_its_sources_do() {
        let folded = |millis| file(millis).with(FileTag::Folded, 1);
        for (second, expected) in [(folded(2), true), (file(2), false)] {
            let mut new = file(50);
            inherit_tags(&mut new, &[folded(1), second], 1);
            assert_eq!(is_folded(&new), expected);
        }
    }
}
