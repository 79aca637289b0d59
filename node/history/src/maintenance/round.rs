//! One round of maintenance over all tables of a region, and the order of its steps.

mod stream;
mod unlinked;

use super::{
    RowFilter, TableMaintenance,
    erasure::{self, AppliedErasures, ErasureProgress},
    files::{FileOwner, Operation, has_erasure},
    find_erasure_lists,
    new_parts::{self, NewPart},
    publish_gaps, read_next_erasures,
    related::{self, Activity},
    retention::{self, RetentionPolicy},
    rows::{Erasures, find_other_lookups},
    soft_delete::{self, SoftDelete},
    widening,
};
use crate::{
    ErasureFile, History,
    data_file::FileName,
    gap::Gap,
    reading::read_gaps,
    store_move::open_present_folder,
    successors,
    table::{TableDefinition, view_path},
    view_record,
};
use anyhow::{Context as _, bail};
use net::object_location::ObjectLocation;
use proto::id::{RegionId, RowSetId, ViewId};
use raft::placement::archive::Archive;
use registry::{
    catalog::{Catalog, CatalogView},
    earlier_history::HistoryFolder,
};
use runtime::workers::record_error;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The reason for the gaps that retention leaves. The Python client recognizes this text.
const EXPIRED: &str = "its changes are older than the `history` of the view";

struct Round<'a> {
    history: &'a History,
    catalog: Arc<Catalog>,
    archive: &'a Archive,
    /// No batch that began before this time can still add a file.
    settled_before: u64,
    /// Readers wait for the tables of these entities, so their erasures are due at once.
    new_parts: &'a [NewPart],
    /// The files of the erasure lists that were read so far.
    lists: BTreeMap<RowSetId, Vec<ErasureFile>>,
    /// The streams whose erasure notices this round removes. Readers of logged lookups rely on those
    /// notices, so the lookups of the streams' views must lose the erased keys first.
    blanked_streams: BTreeSet<ViewId>,
    /// `None` once a step has failed, because its table may then still have any key.
    progress: Option<ErasureProgress>,
    /// The first error of this round.
    problem: Option<String>,
}

/// The tables of one region in one history.
struct Tables {
    /// The folder and the region, if they belong to a related cluster.
    related: Option<(ObjectLocation, RegionId)>,
    /// All views that have a table, including those that the registry has dropped.
    views: Vec<Arc<CatalogView>>,
}

/// The two tables of a view.
struct ViewTables {
    changes: TableMaintenance,
    lookups: TableMaintenance,
}

/// Maintains all tables. A table that fails is reported, and does not delay the erasures in the others. Returns the size
/// of the region's files for each view that did not fail.
pub(super) async fn maintain_all(
    history: &History,
    catalog: Arc<Catalog>,
    archive: &Archive,
    settled_before: u64,
    new_parts: &[NewPart],
) -> BTreeMap<ViewId, u64> {
    let mut round = Round {
        history,
        catalog,
        archive,
        settled_before,
        new_parts,
        lists: BTreeMap::new(),
        blanked_streams: BTreeSet::new(),
        problem: None,
        progress: Some(ErasureProgress::new(archive, history.started_at_millis)),
    };
    let mut own = Tables { related: None, views: Vec::new() };
    let mut plain_tables = vec![TableDefinition::gaps(), TableDefinition::delays()];
    // The publisher may have created tables while this round was waiting for it.
    for id in &history.regional.latest().archive.tables {
        match round.find_view(*id).await {
            Ok(Some(list)) if list.is_erasure_list() => {
                plain_tables.push(TableDefinition::for_view(&list, &round.catalog));
            }
            Ok(view) => own.views.extend(view),
            Err(error) => round.report(&format!("view {id}"), error),
        }
    }
    let mut sizes = BTreeMap::new();
    for view in &own.views {
        match round.maintain_view(&own, view).await {
            Ok(bytes) => drop(sizes.insert(view.definition.id, bytes)),
            Err(error) => round.report(&view_path(view, &round.catalog), error),
        }
    }
    for part in new_parts {
        let has_failed = |view: &Arc<CatalogView>| {
            !sizes.contains_key(&view.definition.id)
                && new_parts::has_rows_of(view, part, &round.catalog)
        };
        if !own.views.iter().any(has_failed)
            && let Err(error) = history.record_finished_part(part).await
        {
            round.report(new_parts::FOLDER, error);
        }
    }
    let listed = async { successors::list(history.root()?).await }.await;
    let successors = listed.unwrap_or_else(|error| {
        round.report(successors::FOLDER, error);
        Vec::new()
    });
    for folder in related::list_assigned(round.catalog.registry(), history.region, &successors) {
        if let Err(error) = round.erase_in_related(&folder).await {
            round.report(&folder.url, error);
        }
    }
    // During a move, the other store may still have the keys.
    if history.store_move().is_none()
        && let Some(progress) = round.progress.take()
        && let Err(error) = publish_progress(history, progress).await
    {
        round.report(soft_delete::FOLDER, error);
    }
    for table in plain_tables {
        let path = table.path.clone();
        if let Err(error) = round.maintain_plain_table(table).await {
            round.report(&path, error);
        }
    }
    history.maintenance_problem.send_replace(round.problem);
    sizes
}

async fn publish_progress(history: &History, progress: ErasureProgress) -> anyhow::Result<()> {
    let bucket = SoftDelete {
        folder: history.root()?.join(&format!("{}/{}", soft_delete::FOLDER, history.region)),
        period: history.soft_delete(),
        erase_within: history.config.erase_within,
    };
    let progress = bucket.delay(progress, history.now_millis()).await?;
    history.erasure_progress.send_replace(Some(progress));
    Ok(())
}

impl Round<'_> {
    fn report(&mut self, path: &str, error: anyhow::Error) {
        self.progress = None;
        tracing::warn!(path, "the maintenance of a table of the history failed: {error:#}");
        self.problem.get_or_insert_with(|| format!("{path}: {error:#}"));
        record_error(error.context(format!("maintain {path}")));
    }

    async fn find_view(&self, id: ViewId) -> anyhow::Result<Option<Arc<CatalogView>>> {
        if let Some(view) = self.catalog.current_view(id) {
            return Ok(Some(Arc::clone(view)));
        }
        if !self.catalog.was_removed(id.first_generation()) {
            bail!("this node does not have the newest definitions yet");
        }
        let history = self.history;
        Ok(view_record::read(history.root()?, id, history.region, &self.catalog)
            .await?
            .map(Arc::new))
    }

    async fn open(
        &self,
        tables: &Tables,
        definition: TableDefinition,
    ) -> anyhow::Result<TableMaintenance> {
        match &tables.related {
            None => TableMaintenance::open(self.history, definition).await,
            Some((root, region)) => {
                TableMaintenance::open_in(self.history, root, FileOwner::only(*region), definition)
                    .await
            }
        }
    }

    /// Files are deleted first, so that no later step that keeps failing can keep them.
    async fn open_and_vacuum(
        &mut self,
        tables: &Tables,
        definition: TableDefinition,
    ) -> anyhow::Result<TableMaintenance> {
        let mut table = self.open(tables, definition).await?;
        if !table.vacuum(self.settled_before).await? {
            self.progress = None;
        }
        if let Err(error) = table.delete_unfinished_uploads(self.settled_before).await {
            self.report(&table.definition.path, error);
        }
        Ok(table)
    }

    async fn maintain_plain_table(&self, definition: TableDefinition) -> anyhow::Result<()> {
        let mut table = TableMaintenance::open(self.history, definition).await?;
        table.compact().await?;
        table.vacuum(self.settled_before).await.map(drop)
    }

    /// Runs all steps on the two tables of a view, and returns their size.
    async fn maintain_view(&mut self, own: &Tables, view: &CatalogView) -> anyhow::Result<u64> {
        let mut tables = self.erase(own, view).await?;
        self.expire_and_compact(own, view, &mut tables).await?;
        let narrow_versions = widening::list_narrow_versions(&view.definition);
        tables.changes.widen(&narrow_versions).await?;
        tables.lookups.widen(&narrow_versions).await?;
        Ok(tables.changes.own_bytes() + tables.lookups.own_bytes())
    }

    async fn expire_and_compact(
        &self,
        own: &Tables,
        view: &CatalogView,
        tables: &mut ViewTables,
    ) -> anyhow::Result<()> {
        let ViewTables { changes, lookups } = tables;
        let history = self.history;
        let id = view.definition.id;
        let is_dropped = self.catalog.current_view(id).is_none();
        if view.as_aggregate().is_none() && !is_dropped {
            changes.drop_generations(id, self.catalog.registry()).await?;
        }
        let expired_before = retention::lookups_expire_before(
            view.definition.history(),
            self.settled_before,
            history.now_millis(),
        );
        lookups.clear(expired_before).await?;
        lookups.compact().await?;
        // The import would begin again if these files changed.
        if view.is_importing() && !is_dropped {
            return Ok(());
        }
        let record_gap = async |end_millis| {
            publish_gaps(history, vec![Gap::until(id, history.region, end_millis, EXPIRED)]).await
        };
        if is_dropped && !changes.own_files().is_empty() {
            // For one more period, a restore of an older backup gets the newest values, however old they are.
            let dropped_at = changes.record_drop().await?;
            if history.age_of(dropped_at) >= view.definition.history().unwrap_or_default() {
                publish_gaps(history, vec![Gap::until(id, history.region, dropped_at, EXPIRED)])
                    .await?;
                return changes.clear(u64::MAX).await;
            }
        }
        match RetentionPolicy::choose(view, self.archive) {
            RetentionPolicy::FoldChanges(age) => {
                let gaps = async {
                    history.check_not_stuck(&TableDefinition::gaps().path)?;
                    read_gaps(std::slice::from_ref(history.root()?), id).await
                };
                let registry = self.catalog.registry();
                let backfills =
                    retention::decide_backfills(&view.definition, registry, history.now_millis());
                changes.fold(age, backfills, gaps, record_gap).await?;
            }
            RetentionPolicy::DropEvents(age) => changes.drop_events(age, record_gap).await?,
            RetentionPolicy::DropStreamEvents => self.expire_stream(own, view, changes).await?,
            RetentionPolicy::DropSettledFiles => changes.clear(self.settled_before).await?,
            RetentionPolicy::WaitForShards => {}
        }
        changes.compact().await
    }

    /// Applies this cluster's erasures to the history of a related cluster that has stopped.
    async fn erase_in_related(&mut self, folder: &HistoryFolder) -> anyhow::Result<()> {
        let root = open_present_folder(folder).await?;
        let activity =
            related::read_activity(self.history, &root, folder.region, self.catalog.registry())
                .await?;
        if matches!(activity, Activity::Deleted | Activity::Running) {
            return Ok(());
        }
        let views = related::list_views(&root, folder.region, &self.catalog).await?;
        let tables = Tables { related: Some((root, folder.region)), views };
        for view in &tables.views {
            let entries = self.list_erasure_files(view).await?;
            // The lookups of a stream's view can contain the values of other entities.
            if entries.is_empty() && !self.may_serve_erased_values(view).await? {
                continue;
            }
            if activity == Activity::Unknown {
                self.progress = None;
                if self.are_entries_due(&entries, None) {
                    bail!(
                        "its cluster has not missed three batches yet, so it may still be running"
                    );
                }
            } else if let Err(error) = self.erase(&tables, view).await {
                self.report(&format!("{}/{}", folder.url, view_path(view, &self.catalog)), error);
            }
        }
        Ok(())
    }

    /// Removes the erased keys from the two tables of a view or a stream.
    async fn erase(&mut self, tables: &Tables, view: &CatalogView) -> anyhow::Result<ViewTables> {
        if !view.is_stream() {
            return self.erase_in_view(tables, view).await;
        }
        let changes =
            self.open_and_vacuum(tables, TableDefinition::for_view(view, &self.catalog)).await;
        let lookups =
            self.open_and_vacuum(tables, TableDefinition::for_lookups(view, &self.catalog)).await;
        let mut changes = changes?;
        self.erase_in_stream(tables, view, &mut changes).await?;
        Ok(ViewTables { changes, lookups: lookups? })
    }

    /// If one of a view's tables fails, the other still loses the erased rows, and the next round
    /// repeats the work.
    async fn erase_in_view(
        &mut self,
        tables: &Tables,
        view: &CatalogView,
    ) -> anyhow::Result<ViewTables> {
        let definition = TableDefinition::for_view(view, &self.catalog);
        let mut changes = self.open_and_vacuum(tables, definition.clone()).await;
        let mut lookups =
            self.open_and_vacuum(tables, TableDefinition::for_lookups(view, &self.catalog)).await;
        // A converted view still has its old table.
        let has_only_lookups = view.definition.stream_id().is_some()
            && !changes.as_ref().is_ok_and(|changes| changes.table.snapshot.version.is_some());
        let entries = self.list_erasure_files(view).await?;
        let scope = self.name_scope(tables, &definition)?;
        let ledger = if has_only_lookups { &lookups } else { &changes };
        let recorded =
            ledger.as_ref().map(|ledger| AppliedErasures::read(&scope, &ledger.table.snapshot));
        let mut applied = recorded.unwrap_or_default();
        let mut pending = erasure::select_since(&entries, applied.through);
        let is_blanked =
            view.definition.stream_id().is_some_and(|id| self.blanked_streams.contains(&id));
        let is_due = (is_blanked || self.is_of_new_part(view)) && !pending.is_empty()
            || self.are_entries_due(&pending, changes.as_ref().ok());
        while is_due && !pending.is_empty() {
            let erasures =
                Arc::new(read_next_erasures(self.history, &mut pending, &definition).await?);
            // Readers of logged lookups rely on the notices among the changes, so those go last.
            if let Ok(table) = &mut lookups
                && let Err(error) =
                    self.remove_lookups(tables, view, Arc::clone(&erasures), table).await
            {
                lookups = Err(error);
            }
            let notices_before = self.find_notice_cutoff(lookups.is_ok());
            if let Ok(table) = &mut changes
                && let Err(error) = remove_changes(erasures, table, notices_before).await
            {
                changes = Err(error);
            }
        }
        let mut changes = changes?;
        let mut lookups = lookups?;
        if is_due {
            let dropped = changes
                .table
                .snapshot
                .removed
                .values()
                .chain(lookups.table.snapshot.removed.values());
            applied = applied
                .advance(self.settled_before, dropped.map(|file| file.deletion_timestamp).max());
            let ledger = if has_only_lookups { &mut lookups } else { &mut changes };
            ledger.record(applied.to_actions(&scope)).await?;
        }
        self.add_pending(&entries, applied);
        self.drop_lookups_of_earlier_builds(tables, view, &mut lookups).await?;
        changes.erase(&mut lookups, self.settled_before).await?;
        self.remove_unlinked_lookups(tables, view, &mut lookups).await?;
        for table in [&changes, &lookups] {
            if !entries.is_empty()
                && let Err(error) = table.check_no_foreign_files().await
            {
                self.report(&table.definition.path, error);
            }
        }
        Ok(ViewTables { changes, lookups })
    }

    /// Returns the time before which the notices of erasures may be removed. The notices tell readers
    /// which logged lookups to hide, so all of them stay until those lookups are gone.
    const fn find_notice_cutoff(&self, are_lookups_removed: bool) -> u64 {
        if are_lookups_removed { self.settled_before } else { 0 }
    }

    /// Notes the entries whose keys may still be in a file of a table.
    fn add_pending(&mut self, entries: &[ErasureFile], applied: AppliedErasures) {
        if let Some(progress) = &mut self.progress {
            for pending in
                erasure::select_since(entries, applied.removed_through(self.settled_before))
            {
                progress.add_pending(&pending);
            }
        }
    }

    /// Several clusters may apply their lists to the tables of a related one, so each records its own progress there.
    fn name_scope(&self, tables: &Tables, definition: &TableDefinition) -> anyhow::Result<String> {
        let own =
            AppliedErasures::scope(&FileOwner::new(self.history.region, &self.catalog), definition);
        let Some((_, region)) = &tables.related else {
            return Ok(own);
        };
        let cluster = self.catalog.cluster_settings().context("there is no cluster yet")?.id;
        Ok(format!("{own}/of-cluster-{cluster}/in-region-{region}"))
    }

    fn is_of_new_part(&self, view: &CatalogView) -> bool {
        self.new_parts.iter().any(|part| new_parts::has_rows_of(view, part, &self.catalog))
    }

    fn are_entries_due(&self, pending: &[ErasureFile], changes: Option<&TableMaintenance>) -> bool {
        let erase_within = self.history.config.erase_within;
        let now_millis = self.history.now_millis();
        // If the table's own erasures ran first, the logged lookups that lead to the other tables would be gone.
        let are_own_erasures_due = changes.is_some_and(|changes| {
            erasure::plan(changes.own_files(), erase_within, now_millis).is_ok()
        });
        erasure::check_entries_due(pending, erase_within, now_millis).is_ok()
            || are_own_erasures_due && !pending.is_empty()
    }

    /// The region's own files of the lists that concern a view. Only their times say what its batches may contain.
    async fn list_erasure_files(&mut self, view: &CatalogView) -> anyhow::Result<Vec<ErasureFile>> {
        let mut all_files = Vec::new();
        let catalog = Arc::clone(&self.catalog);
        for list in find_erasure_lists(view, &catalog) {
            all_files.extend_from_slice(self.list_own_files_of(list).await?);
        }
        Ok(all_files)
    }

    async fn list_own_files_of(&mut self, list: &CatalogView) -> anyhow::Result<&[ErasureFile]> {
        if !self.lists.contains_key(&list.row_set) {
            self.history.check_not_stuck(&view_path(list, &self.catalog))?;
            let mut files = ErasureFile::list(self.history.root()?, list, &self.catalog).await?;
            files.retain(|entries| {
                FileName::parse(&entries.file.path)
                    .is_some_and(|name| name.region == self.history.region)
            });
            self.lists.insert(list.row_set, files);
        }
        Ok(&self.lists[&list.row_set])
    }

    async fn remove_lookups(
        &self,
        tables: &Tables,
        view: &CatalogView,
        erasures: Arc<Erasures>,
        lookups: &mut TableMaintenance,
    ) -> anyhow::Result<()> {
        let mut ids = BTreeSet::new();
        for file in lookups.own_files() {
            let keys = Arc::clone(&erasures);
            ids = lookups
                .scan(&file, ids, move |ids, batch| keys.find_personal_lookups(batch, ids))
                .await?;
        }
        let ids = Arc::new(ids);
        if !ids.is_empty() {
            self.remove_lookups_from_other_views(tables, view, Arc::clone(&ids)).await?;
        }
        let filter: RowFilter = Arc::new(move |_, _, batch| {
            (erasures.find_remaining_lookups(batch).values()
                & find_other_lookups(batch, &ids).values())
            .into()
        });
        lookups.delete_rows(lookups.own_files(), &filter).await
    }

    /// The rows of a lookup's candidates have its request features, but not the key of its user.
    async fn remove_lookups_from_other_views(
        &self,
        tables: &Tables,
        view: &CatalogView,
        ids: Arc<BTreeSet<i64>>,
    ) -> anyhow::Result<()> {
        let filter: RowFilter = Arc::new(move |_, _, batch| find_other_lookups(batch, &ids));
        for other in &tables.views {
            if other.definition.project == view.definition.project
                && other.definition.id != view.definition.id
            {
                let mut lookups =
                    self.open(tables, TableDefinition::for_lookups(other, &self.catalog)).await?;
                lookups.delete_rows(lookups.own_files(), &filter).await?;
            }
        }
        Ok(())
    }
}

/// Removes the rows of the erased keys from a view's changes, and their notices from before a time.
async fn remove_changes(
    erasures: Arc<Erasures>,
    table: &mut TableMaintenance,
    notices_before: u64,
) -> anyhow::Result<()> {
    let filter: RowFilter =
        Arc::new(move |_, _, batch| erasures.find_remaining_or_unsettled(batch, notices_before));
    // The table's own erasures hide the keys from readers, so they go last, and in one commit.
    let (with_erasures, others): (Vec<_>, Vec<_>) =
        table.own_files().into_iter().partition(has_erasure);
    table.delete_rows(others, &filter).await?;
    if !with_erasures.is_empty() {
        table.replace(Operation::Delete, &with_erasures, Some(&filter)).await?;
    }
    Ok(())
}
