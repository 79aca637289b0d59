//! Decides what the publisher commits to each table, and notices when a table was lost.
//!
//! Each commit records the number of its last batch, and the store accepts one commit for each
//! version. So a publisher that restarts, or a former leader that wakes up, adds no batch twice.

use crate::{
    data_file::FileTag,
    delta::{Action, AddFile, Metadata, Snapshot, Transaction},
    table::{TableDefinition, TableId},
};
use anyhow::Context as _;
use proto::{
    id::{RegionId, ViewId},
    injected_bug::{BugInjection, InjectedBug},
};
use raft::placement::{
    Placement,
    archive::{Archive, WaitingBatch},
};
use registry::Catalog;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const MAX_BATCHES_PER_COMMIT: usize = 100;

/// Returns the batches to publish next. They must be the oldest, because a table ignores every
/// batch up to the last number that it has recorded.
pub(super) fn select_batches(archive: &Archive) -> impl Iterator<Item = (&u64, &WaitingBatch)> {
    archive.waiting.iter().take(MAX_BATCHES_PER_COMMIT)
}

pub(super) fn list_archived_views(catalog: &Catalog, region: RegionId) -> BTreeSet<ViewId> {
    catalog
        .current_views()
        .filter(|view| view.history().is_some() && view.regions.contains(&region))
        .map(|view| view.definition.id)
        .collect()
}

/// The views of streams have no table of changes. So the tables of their logged lookups always
/// exist, and maintenance records its erasures there.
pub(super) fn list_stream_views(catalog: &Catalog, region: RegionId) -> BTreeSet<ViewId> {
    catalog
        .views()
        .filter(|view| view.definition.stream_id().is_some() && view.regions.contains(&region))
        .map(|view| view.definition.id)
        .collect()
}

/// These tables exist even without rows, so that a reader can tell a lost table from an empty one.
pub(super) fn list_required_tables(views: &BTreeSet<ViewId>) -> impl Iterator<Item = TableId> {
    views.iter().copied().map(TableId::View).chain([TableId::Gaps, TableId::Delays])
}

/// What a table must contain after a publication.
#[derive(Clone)]
pub(super) struct Commit<'a> {
    pub definition: &'a TableDefinition,
    /// The name under which the table records the batch numbers of this regional group.
    pub writer: String,
    pub through_batch: u64,
    /// The files, each with the number of its batch.
    pub files: Vec<(u64, AddFile)>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum TableState {
    /// The table records an earlier commit of this regional group.
    Intact,
    /// The table records no such commit, and none is expected.
    New,
    /// The group has published to the table, but the table does not record it. The affected views
    /// need a gap and a baseline.
    Lost { affected_views: BTreeSet<ViewId> },
}

impl Commit<'_> {
    /// Adds the size of the new files to that of their view. Erasure lists count toward no limit.
    pub fn count_bytes(&self, bytes_by_view: &mut BTreeMap<ViewId, u64>) {
        if let TableId::View(view) | TableId::Lookups(view) = self.definition.id
            && !view.first_generation().is_erasure_list()
        {
            for (_, file) in &self.files {
                *bytes_by_view.entry(view).or_default() += file.size;
            }
        }
    }

    pub fn check_table(
        &self,
        table: &Snapshot,
        archive: &Archive,
        archived_views: &BTreeSet<ViewId>,
    ) -> TableState {
        if table.transactions.contains_key(&self.writer) {
            return TableState::Intact;
        }
        match self.definition.id {
            TableId::View(view) if archive.tables.contains(&view) => {
                TableState::Lost { affected_views: [view].into() }
            }
            TableId::Gaps | TableId::Delays if !archive.tables.is_empty() => {
                TableState::Lost { affected_views: archived_views.clone() }
            }
            // Nothing can replace lost samples of lookups, so their table simply begins again.
            TableId::Lookups(_) | TableId::View(_) | TableId::Gaps | TableId::Delays => {
                TableState::New
            }
        }
    }

    /// Returns the commit that begins a lost table again. The files of all accepted batches may have
    /// been lost with the folder, so the table must never list them.
    pub fn skip_accepted_batches(self, archive: &Archive) -> Self {
        Self { through_batch: archive.last_batch, files: Vec::new(), ..self }
    }

    /// Returns the actions that this version of the table lacks, which may be none. `new_metadata` is
    /// called only if the table has to be created.
    pub fn plan(
        &self,
        table: &Snapshot,
        new_metadata: impl FnOnce() -> Metadata,
        injected_bug: BugInjection,
    ) -> Vec<Action> {
        let published = table.transactions.get(&self.writer).copied();
        let is_new = |batch: u64| {
            Some(batch) > published || injected_bug.has(InjectedBug::BatchPublishedAgain)
        };
        let files = self.files.iter().filter(|(batch, _)| is_new(*batch));
        let mut actions: Vec<_> = files.map(|(_, file)| Action::Add(file.clone())).collect();
        if !actions.is_empty() || published.is_none() {
            let version = self.through_batch;
            actions.push(Action::Txn(Transaction { app_id: self.writer.clone(), version }));
        }
        if !self.has_schema(table) {
            let metadata = match table.metadata.clone() {
                Some(metadata) => metadata.with_schema(self.definition),
                None => new_metadata(),
            };
            actions.insert(0, Action::MetaData(metadata));
        }
        actions
    }

    /// Whether the table's schema is at least as new as this node's. Another region may have committed
    /// a newer one, and a later release may add columns.
    pub fn has_schema(&self, table: &Snapshot) -> bool {
        let stored = table
            .metadata
            .as_ref()
            .map(|metadata| (metadata.schema_version(), metadata.column_count()));
        stored >= Some((self.definition.schema_version, self.definition.schema.fields().len()))
    }
}

/// Returns the time through which the region declares its tables complete, with a margin for the
/// offsets of clocks. Returns `None` if the time has advanced too little to be worth a commit.
pub(super) fn advance_completeness(
    recorded_millis: u64,
    published_millis: u64,
    max_offset: Duration,
    batch_interval: Duration,
) -> Option<u64> {
    let millis = published_millis.saturating_sub(2 * max_offset.as_millis() as u64);
    (millis >= recorded_millis + batch_interval.as_millis() as u64 / 2).then_some(millis)
}

/// Returns `None` for a view that was removed. Fails while the catalog is older than a file.
pub(super) fn find_definition(
    id: TableId,
    files: &[(u64, AddFile)],
    catalog: &Catalog,
) -> anyhow::Result<Option<TableDefinition>> {
    if let TableId::View(view) | TableId::Lookups(view) = id
        && catalog.was_removed(view.first_generation())
        && catalog.current_view(view).is_none()
    {
        return Ok(None);
    }
    let needed = files.iter().filter_map(|(_, file)| FileTag::SchemaVersion.get(file)).max();
    let definition = TableDefinition::find(id, catalog)
        .filter(|table| Some(table.schema_version.into()) >= needed);
    definition.map(Some).context("this node does not have the newest definitions yet")
}

/// Names the sequence of batch numbers. A new group begins a new one.
pub(super) fn writer_id(placement: &Placement) -> anyhow::Result<String> {
    let policy = placement.policy.context("the regional group is not initialized")?;
    Ok(format!("atoll/region-{}/group-{}", policy.region, policy.group_number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{commit, file};
    use proptest::{collection::vec, prelude::*, sample::Index};
    use std::ops::RangeInclusive;

    /// Each of the batches has one file.
    fn batches(definition: &TableDefinition, numbers: RangeInclusive<u64>) -> Commit<'_> {
        Commit {
            definition,
            writer: "eu".into(),
            through_batch: *numbers.end(),
            files: numbers.map(|number| (number, file(number))).collect(),
        }
    }

    /// Commits what the table lacks, and returns the numbers of the batches whose files were added.
    fn publish(table: &mut Snapshot, batches: &Commit<'_>) -> Vec<u64> {
        let actions =
            batches.plan(table, || Metadata::new(batches.definition, 0, 0), BugInjection::NONE);
        let mut added = Vec::new();
        for action in &actions {
            if let Action::Add(file) = action {
                added.extend(FileTag::ArchivedAt.get(file));
            }
        }
        if !actions.is_empty() {
            commit(table, actions);
        }
        added
    }

    #[test]
    fn restarted_publisher_adds_only_the_batches_that_the_table_lacks() {
        let definition = TableDefinition::gaps();
        let mut table = Snapshot::default();
        assert_eq!(publish(&mut table, &batches(&definition, 1..=2)), [1, 2]);
        assert_eq!(publish(&mut table, &batches(&definition, 1..=3)), [3]);
    }

    #[test]
    fn former_leader_does_not_bring_back_a_file_that_maintenance_has_dropped() {
        let definition = TableDefinition::gaps();
        let mut table = Snapshot::default();
        publish(&mut table, &batches(&definition, 1..=3));
        table.files.clear();
        let before = table.clone();
        publish(&mut table, &batches(&definition, 1..=2));
        assert_eq!(table, before);
    }

    #[test]
    fn regions_that_share_a_table_number_their_batches_independently() {
        let definition = TableDefinition::gaps();
        let mut table = Snapshot::default();
        publish(&mut table, &batches(&definition, 8..=9));
        let other = Commit { writer: "us".into(), ..batches(&definition, 1..=1) };
        assert_eq!(publish(&mut table, &other), [1]);
    }

    #[test]
    fn schema_of_a_table_is_upgraded_but_never_downgraded() {
        let mut table = Snapshot::default();
        for (schema_version, expected) in [(1, 1), (3, 3), (2, 3)] {
            let definition = TableDefinition { schema_version, ..TableDefinition::gaps() };
            publish(&mut table, &batches(&definition, 1..=1));
            assert_eq!(table.metadata.as_ref().unwrap().schema_version(), expected);
        }
    }

    #[test]
    fn missing_table_is_lost_only_if_the_region_has_published_to_it() {
        let views = BTreeSet::from([ViewId(1), ViewId(2)]);
        let check = |id, archive: &Archive| {
            let definition = TableDefinition { id, ..TableDefinition::gaps() };
            batches(&definition, 1..=1).check_table(&Snapshot::default(), archive, &views)
        };
        let lost = |affected_views| TableState::Lost { affected_views };
        let archive = Archive { tables: [ViewId(1)].into(), ..Archive::default() };
        assert_eq!(check(TableId::View(ViewId(1)), &archive), lost([ViewId(1)].into()));
        assert_eq!(check(TableId::View(ViewId(2)), &archive), TableState::New);
        assert_eq!(check(TableId::Lookups(ViewId(1)), &archive), TableState::New);
        assert_eq!(check(TableId::Gaps, &archive), lost(views.clone()));
        assert_eq!(check(TableId::Gaps, &Archive::default()), TableState::New);
    }

    #[test]
    fn lost_table_begins_again_after_all_batches_that_were_accepted() {
        let definition = TableDefinition::gaps();
        let archive = Archive { last_batch: 5, tables: [ViewId(1)].into(), ..Archive::default() };
        let mut table = Snapshot::default();
        let first = batches(&definition, 2..=3).skip_accepted_batches(&archive);
        assert!(publish(&mut table, &first).is_empty());
        let next = batches(&definition, 4..=6);
        assert_eq!(next.check_table(&table, &archive, &archive.tables), TableState::Intact);
        assert_eq!(publish(&mut table, &next), [6]);
    }

    #[test]
    fn file_waits_until_this_node_knows_its_schema_and_its_view() {
        let catalog = registry::testing::catalog_with(&["eu"], "project: lab");
        let find = |id, schema| {
            find_definition(id, &[(1, file(1).with(FileTag::SchemaVersion, schema))], &catalog)
        };
        assert!(find(TableId::Gaps, 1).unwrap().is_some());
        assert!(find(TableId::Gaps, 2).is_err());
        assert!(find(TableId::View(ViewId(9)), 1).is_err());
    }

    #[test]
    fn completeness_lags_by_two_clock_offsets_and_advances_by_at_least_half_an_interval() {
        let millis = Duration::from_millis;
        assert_eq!(advance_completeness(1_000, 1_069, millis(10), millis(100)), None);
        assert_eq!(advance_completeness(1_000, 1_070, millis(10), millis(100)), Some(1_050));
    }

    proptest! {
        /// In each round the group accepts some batches. Then a publisher acts on any state that the
        /// group has ever had, and may die before it reports to the group.
        #[test]
        fn each_batch_is_published_exactly_once(
            rounds in vec((0..50u64, any::<Index>(), any::<bool>()), 0..10),
        ) {
            let definition = TableDefinition::gaps();
            let mut table = Snapshot::default();
            let mut added = Vec::new();
            let mut run_publisher = |archive: &Archive| {
                let numbers: Vec<_> = select_batches(archive).map(|(number, _)| *number).collect();
                let last = *numbers.last()?;
                added.extend(publish(&mut table, &batches(&definition, numbers[0]..=last)));
                Some(last)
            };
            let mut archive = Archive::default();
            let mut states = Vec::new();
            for (accepted_count, state, survives) in rounds {
                for _ in 0..accepted_count {
                    archive.last_batch += 1;
                    let batch = WaitingBatch { manifest: None, complete_through_millis: 0 };
                    archive.waiting.insert(archive.last_batch, batch);
                }
                states.push(archive.clone());
                if let Some(last) = run_publisher(state.get(&states)) && survives {
                    archive.waiting.retain(|number, _| *number > last);
                }
            }
            while let Some(last) = run_publisher(&archive) {
                archive.waiting.retain(|number, _| *number > last);
            }
            prop_assert_eq!(added, (1..=archive.last_batch).collect::<Vec<_>>());
        }
    }
}
