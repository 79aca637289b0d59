//! Decides which data files and manifests may be deleted from the object store. The other steps of
//! maintenance only drop files from a table's log, so this is the step that cannot be undone.
//!
//! A file is needed while the table lists it, while a reader of a recent version may open it, and
//! while somebody can still commit it. The regional group refuses late batches, and the fence in
//! the table refuses the late commits of a former leader's maintenance.

use super::files::FileOwner;
use crate::{
    data_file::FileName,
    delta::{Action, Snapshot, TOMBSTONE_MILLIS},
    table::TableId,
};
use proto::id::RegionId;

/// Why a file in a table's folder must not be deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeepReason {
    /// Another region or another program wrote the file.
    NotOwned,
    /// The file is so new that its batch may still be accepted.
    NotSettled,
    /// Without the table's log, every file would look unused.
    LogMissing,
    InTable,
    /// A reader of an earlier version may still open the file.
    RecentlyDropped,
    /// A former leader may be about to commit the file, so the fence must be raised first.
    NotFenced,
}

/// One round of deleting files from the folder of a table.
pub(super) struct Vacuum<'a> {
    pub owner: &'a FileOwner,
    pub table_id: TableId,
    /// Each batch that began before this time is published already, or will be refused.
    pub settled_before: u64,
    pub now_millis: u64,
}

impl Vacuum<'_> {
    /// Returns the action to commit first, if some of these files can only be deleted behind a fence.
    pub fn plan_fence(&self, table: &Snapshot, names: &[String]) -> Option<Action> {
        let needs_fence =
            names.iter().any(|name| self.check_deletion(table, name) == Err(KeepReason::NotFenced));
        needs_fence.then(|| self.owner.raise_fence(self.settled_before))
    }

    /// Returns `Ok` if the file may be deleted.
    pub fn check_deletion(&self, table: &Snapshot, name: &str) -> Result<(), KeepReason> {
        let own_name = FileName::parse(name)
            .filter(|name| self.owner.owns(*name))
            .ok_or(KeepReason::NotOwned)?;
        if own_name.began_at_millis >= self.settled_before {
            return Err(KeepReason::NotSettled);
        }
        if table.version.is_none() {
            return match self.table_id {
                // Logged lookups get their table only with their first accepted batch, and the
                // files of refused batches may contain erased keys.
                TableId::Lookups(_) => Ok(()),
                TableId::Gaps | TableId::Delays | TableId::View(_) => Err(KeepReason::LogMissing),
            };
        }
        if table.files.contains_key(name) {
            return Err(KeepReason::InTable);
        }
        let dropped_before =
            self.settled_before.max(self.now_millis.saturating_sub(TOMBSTONE_MILLIS));
        match table.removed.get(name) {
            Some(file) if file.deletion_timestamp >= dropped_before => {
                Err(KeepReason::RecentlyDropped)
            }
            None if self.owner.fence(table) < self.settled_before => Err(KeepReason::NotFenced),
            Some(_) | None => Ok(()),
        }
    }
}

/// Whether the batch of a manifest is published or refused, so that no publisher needs the manifest.
pub(super) fn can_delete_manifest(name: &str, region: RegionId, settled_before: u64) -> bool {
    FileName::parse(name)
        .is_some_and(|name| name.region == region && name.began_at_millis < settled_before)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        delta::AddFile,
        maintenance::files::{FileSwap, Operation},
        testing::{commit, file, file_of_region, owner, table_with},
    };
    use proptest::{collection::vec, prelude::*, sample::Index};
    use proto::id::ViewId;
    use std::collections::BTreeMap;

    const GRACE_PERIOD: u64 = 5;

    fn vacuum(owner: &FileOwner, settled_before: u64) -> Vacuum<'_> {
        let now_millis = settled_before + GRACE_PERIOD;
        Vacuum { owner, table_id: TableId::View(ViewId(1)), settled_before, now_millis }
    }

    /// Decides about a file when all batches before the time 100 are settled.
    fn check(table: &Snapshot, file: &AddFile) -> Result<(), KeepReason> {
        vacuum(&owner(), 100).check_deletion(table, &file.path)
    }

    fn table_after(action: Action) -> Snapshot {
        let mut table = table_with([file(1)]);
        commit(&mut table, [action]);
        table
    }

    #[test]
    fn file_of_the_table_is_kept_however_old_it_is() {
        assert_eq!(
            check(&table_after(owner().raise_fence(100)), &file(1)),
            Err(KeepReason::InTable)
        );
    }

    #[test]
    fn dropped_file_is_kept_for_the_grace_period() {
        let dropped_at = |millis| table_after(Action::Remove(file(1).to_removal(millis, true)));
        assert_eq!(check(&dropped_at(100), &file(1)), Err(KeepReason::RecentlyDropped));
        assert_eq!(check(&dropped_at(99), &file(1)), Ok(()));
    }

    #[test]
    fn unlisted_file_is_kept_while_its_batch_can_be_accepted() {
        let table = table_after(owner().raise_fence(100));
        assert_eq!(check(&table, &file(100)), Err(KeepReason::NotSettled));
        assert_eq!(check(&table, &file(99)), Ok(()));
    }

    #[test]
    fn unlisted_file_is_deleted_only_after_the_fence_is_raised() {
        let mut table = table_after(owner().raise_fence(99));
        assert_eq!(check(&table, &file(99)), Err(KeepReason::NotFenced));
        let fence = vacuum(&owner(), 100).plan_fence(&table, &[file(99).path]);
        commit(&mut table, fence);
        assert_eq!(check(&table, &file(99)), Ok(()));
    }

    #[test]
    fn fence_is_neither_lowered_nor_raised_without_need() {
        let table = table_after(owner().raise_fence(150));
        assert!(vacuum(&owner(), 100).plan_fence(&table, &[file(2).path]).is_none());
        assert!(vacuum(&owner(), 200).plan_fence(&table, &[file(1).path]).is_none());
    }

    #[test]
    fn files_of_active_regions_and_of_other_programs_are_kept() {
        let table = table_after(owner().raise_fence(100));
        assert_eq!(check(&table, &file_of_region(2, 1)), Err(KeepReason::NotOwned));
        assert_eq!(check(&table, &file_of_region(3, 1)), Ok(()), "region 3 was removed");
        for name in ["notes.txt", "_delta_log", "part-00001-3f2a9c1e-77aa-c000.snappy.parquet"] {
            assert_eq!(
                vacuum(&owner(), 100).check_deletion(&table, name),
                Err(KeepReason::NotOwned)
            );
        }
    }

    #[test]
    fn table_without_a_log_keeps_its_files_unless_they_are_logged_lookups() {
        let owner = owner();
        let missing = Snapshot::default();
        assert_eq!(check(&missing, &file(1)), Err(KeepReason::LogMissing));
        let lookups = Vacuum { table_id: TableId::Lookups(ViewId(1)), ..vacuum(&owner, 100) };
        assert_eq!(lookups.check_deletion(&missing, &file(1).path), Ok(()));
    }

    #[test]
    fn region_deletes_only_the_manifests_of_its_settled_batches() {
        let names = ["part-1-99-0.json", "part-1-100-0.json", "part-2-99-0.json", "put-if-absent"];
        assert_eq!(
            names.map(|name| can_delete_manifest(name, RegionId(1), 100)),
            [true, false, false, false]
        );
    }

    /// Leaders can pause for any time between reading a table and acting on what they read.
    #[derive(Debug, Clone)]
    enum Step {
        Publish,
        UploadMergedFile { first_source: Index },
        CommitMergedFile { swap: Index },
        BeginVacuum,
        FinishVacuum { vacuum: Index },
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            Just(Step::Publish),
            any::<Index>().prop_map(|first_source| Step::UploadMergedFile { first_source }),
            any::<Index>().prop_map(|swap| Step::CommitMergedFile { swap }),
            Just(Step::BeginVacuum),
            any::<Index>().prop_map(|vacuum| Step::FinishVacuum { vacuum }),
        ];
        vec(step, 0..60)
    }

    /// A table and its folder. Each batch has one row, which is the time of the batch.
    #[derive(Default)]
    struct Model {
        table: Snapshot,
        folder: BTreeMap<String, Vec<u64>>,
        published_rows: Vec<u64>,
        swaps: Vec<FileSwap>,
        /// Each unfinished vacuum has its settled time, and the version of the table that it read.
        vacuums: Vec<(u64, Snapshot)>,
    }

    impl Model {
        fn step(&mut self, step: Step, now: u64) {
            let owner = owner();
            match step {
                Step::Publish => {
                    self.folder.insert(file(now).path, vec![now]);
                    self.published_rows.push(now);
                    commit(&mut self.table, [Action::Add(file(now))]);
                }
                Step::UploadMergedFile { first_source } if !self.table.files.is_empty() => {
                    let mut files = owner.list_files(&self.table);
                    let old = files.split_off(first_source.index(files.len()));
                    self.folder.insert(file(now).path, self.read(&old));
                    self.swaps.push(FileSwap {
                        operation: Operation::Optimize,
                        began_at_millis: now,
                        old,
                        new: vec![file(now)],
                    });
                }
                Step::CommitMergedFile { swap } if !self.swaps.is_empty() => {
                    if let Ok(actions) = swap.get(&self.swaps).plan(&owner, &self.table, now) {
                        commit(&mut self.table, actions);
                    }
                }
                Step::BeginVacuum => self.vacuums.push((now - GRACE_PERIOD, self.table.clone())),
                Step::FinishVacuum { vacuum: index } if !self.vacuums.is_empty() => {
                    let (settled_before, mut seen) =
                        self.vacuums.remove(index.index(self.vacuums.len()));
                    let vacuum = vacuum(&owner, settled_before);
                    let names: Vec<_> = self.folder.keys().cloned().collect();
                    if let Some(fence) = vacuum.plan_fence(&seen, &names)
                        && seen.version == self.table.version
                    {
                        commit(&mut self.table, [fence]);
                        seen = self.table.clone();
                    }
                    self.folder.retain(|name, _| vacuum.check_deletion(&seen, name).is_err());
                }
                Step::UploadMergedFile { .. }
                | Step::CommitMergedFile { .. }
                | Step::FinishVacuum { .. } => {}
            }
        }

        fn read(&self, files: &[AddFile]) -> Vec<u64> {
            let rows_of =
                |file: &AddFile| self.folder.get(&file.path).expect("a needed file was deleted");
            let mut rows: Vec<_> = files.iter().flat_map(rows_of).copied().collect();
            rows.sort_unstable();
            rows
        }
    }

    proptest! {
        #[test]
        fn every_version_within_the_grace_period_has_each_row_once(steps in steps()) {
            let mut model = Model::default();
            let mut versions = Vec::new();
            for (now, step) in (100..).zip(steps) {
                model.step(step, now);
                versions.push((owner().list_files(&model.table), model.published_rows.clone()));
                for (files, rows) in versions.iter().rev().take(GRACE_PERIOD as usize + 1) {
                    prop_assert_eq!(&model.read(files), rows);
                }
            }
        }

        #[test]
        fn only_the_files_of_the_table_remain_in_the_end(steps in steps(), vacuum: Index) {
            let mut model = Model::default();
            for (now, step) in (100..).zip(steps) {
                model.step(step, now);
            }
            model.vacuums.clear();
            model.step(Step::BeginVacuum, 1_000);
            model.step(Step::FinishVacuum { vacuum }, 1_000);
            prop_assert!(model.folder.keys().eq(model.table.files.keys()));
        }
    }
}
