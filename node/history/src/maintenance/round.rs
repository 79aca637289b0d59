//! One round of maintenance over all tables of a region, and the order of its steps.

use super::{
    RowFilter, TableMaintenance,
    erasure::{self, AppliedErasures, ErasureProgress},
    files::{Operation, has_erasure},
    record_gap,
    retention::{self, RetentionPolicy},
    rows::{Erasures, find_other_lookups},
};
use crate::{
    ErasureFile, History,
    data_file::FileName,
    publisher::MAX_COMMIT_ATTEMPTS,
    table::{TableDefinition, view_path},
    view_record,
};
use anyhow::{Context, bail};
use proto::id::{RowSetId, ViewId};
use raft::placement::archive::Archive;
use registry::catalog::{Catalog, CatalogView};
use runtime::workers::record_error;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// About the memory that one entry of an erasure list takes while it is applied.
const BYTES_PER_ERASURE: usize = 128;

struct Round<'a> {
    history: &'a History,
    catalog: Arc<Catalog>,
    archive: &'a Archive,
    /// No batch that began before this time can still add a file.
    settled_before: u64,
    /// All views that have a table, including those that the registry has dropped.
    views: Vec<Arc<CatalogView>>,
    /// The files of the erasure lists that were read so far.
    lists: BTreeMap<RowSetId, Vec<ErasureFile>>,
    /// `None` once a step has failed, because its table may then still have any key.
    progress: Option<ErasureProgress>,
}

/// Maintains all tables. A table that fails is reported, and does not delay the erasures in the others.
pub(super) async fn maintain_all(history: &History, archive: &Archive, settled_before: u64) {
    let mut round = Round {
        history,
        catalog: history.shards.catalog(),
        archive,
        settled_before,
        views: Vec::new(),
        lists: BTreeMap::new(),
        progress: Some(ErasureProgress::new(archive, history.started_at_millis)),
    };
    let mut plain_tables = vec![TableDefinition::gaps(), TableDefinition::delays()];
    // The publisher may have created tables while this round was waiting for it.
    for id in &history.regional.latest().archive.tables {
        match round.find_view(*id).await {
            Ok(Some(list)) if list.is_erasure_list() => {
                plain_tables.push(TableDefinition::for_view(&list, &round.catalog));
            }
            Ok(view) => round.views.extend(view),
            Err(error) => round.report(&format!("view {id}"), error),
        }
    }
    for view in round.views.clone() {
        if let Err(error) = round.maintain_view(&view).await {
            round.report(&view_path(&view, &round.catalog), error);
        }
    }
    if round.progress.is_some() {
        history.erasure_progress.send_replace(round.progress.take());
    }
    for table in plain_tables {
        let path = table.path.clone();
        if let Err(error) = round.maintain_plain_table(table).await {
            round.report(&path, error);
        }
    }
}

impl Round<'_> {
    fn report(&mut self, path: &str, error: anyhow::Error) {
        self.progress = None;
        tracing::warn!(path, "the maintenance of a table of the history failed: {error:#}");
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

    async fn open_lookups(&self, view: &CatalogView) -> anyhow::Result<TableMaintenance> {
        TableMaintenance::open(self.history, TableDefinition::for_lookups(view, &self.catalog))
            .await
    }

    async fn maintain_plain_table(&self, definition: TableDefinition) -> anyhow::Result<()> {
        let mut table = TableMaintenance::open(self.history, definition).await?;
        table.compact().await?;
        table.vacuum(self.settled_before).await.map(drop)
    }

    /// Runs all steps on the two tables of a view. Those of a dropped view only lose their erased keys.
    async fn maintain_view(&mut self, view: &CatalogView) -> anyhow::Result<()> {
        let settled_before = self.settled_before;
        let definition = TableDefinition::for_view(view, &self.catalog);
        let mut table = TableMaintenance::open(self.history, definition).await?;
        let mut lookups = self.open_lookups(view).await?;
        // Files are deleted first, so that no later step that keeps failing can keep them.
        if !(table.vacuum(settled_before).await? & lookups.vacuum(settled_before).await?) {
            self.progress = None;
        }
        let entries = self.list_erasure_files(view).await?;
        let applied = self.apply_lists(view, &entries, &mut table, &mut lookups).await?;
        if let Some(progress) = &mut self.progress {
            for pending in erasure::select_since(&entries, applied.removed_through(settled_before))
            {
                progress.add_pending(pending);
            }
        }
        table.erase(&mut lookups, settled_before).await?;
        let id = view.definition.id;
        if self.catalog.current_view(id).is_none() {
            return Ok(());
        }
        let history = self.history;
        table.drop_generations(id, self.catalog.registry()).await?;
        let expired_before =
            retention::lookups_expire_before(view.history(), settled_before, history.now_millis());
        lookups.clear(expired_before).await?;
        lookups.compact().await?;
        let record_gap = async |end_millis| record_gap(history, id, end_millis).await;
        match RetentionPolicy::choose(view, self.archive) {
            RetentionPolicy::FoldChanges(age) => table.fold(age, record_gap).await?,
            RetentionPolicy::DropEvents(age) => table.drop_events(age, record_gap).await?,
            RetentionPolicy::DropSettledFiles => table.clear(settled_before).await?,
            RetentionPolicy::WaitForShards => {}
        }
        table.compact().await
    }

    /// The region's own files of the lists that concern a view. Only their times say what its batches may contain.
    async fn list_erasure_files(&mut self, view: &CatalogView) -> anyhow::Result<Vec<ErasureFile>> {
        let mut all_files = Vec::new();
        let Some(own_list) = &view.erasure_list else {
            return Ok(all_files);
        };
        for id in own_list.owner.into_iter().chain([own_list.row_set()]) {
            if !self.lists.contains_key(&id) {
                let list =
                    self.catalog.view(id).context("an erasure list is not in the catalog")?;
                let mut files =
                    ErasureFile::list(self.history.root()?, list, &self.catalog).await?;
                files.retain(|entries| {
                    FileName::parse(&entries.file.path)
                        .is_some_and(|name| name.region == self.history.region)
                });
                self.lists.insert(id, files);
            }
            all_files.extend_from_slice(&self.lists[&id]);
        }
        Ok(all_files)
    }

    /// Applies the new entries if that is due, in as many passes over the tables as their memory requires.
    async fn apply_lists(
        &self,
        view: &CatalogView,
        entries: &[ErasureFile],
        table: &mut TableMaintenance,
        lookups: &mut TableMaintenance,
    ) -> anyhow::Result<AppliedErasures> {
        let config = self.history.config;
        let scope = AppliedErasures::scope(&table.owner, &table.definition);
        let applied = AppliedErasures::read(&scope, &table.table.snapshot);
        let mut pending = erasure::select_since(entries, applied.through);
        let now_millis = table.now_millis();
        // If the table's own erasures ran first, the logged lookups that lead to the other tables would be gone.
        let is_due = erasure::check_entries_due(&pending, config.erase_within, now_millis).is_ok()
            || erasure::plan(table.own_files(), config.erase_within, now_millis).is_ok();
        if pending.is_empty() || !is_due {
            return Ok(applied);
        }
        while !pending.is_empty() {
            let mut erasures = Erasures::for_table(&table.definition);
            let mut bytes = 0;
            while bytes < config.batch_bytes
                && let Some(file) = pending.pop()
            {
                for (digest, erasure) in file.read(self.history.blocking).await? {
                    erasures.add_listed(digest, erasure);
                    bytes += BYTES_PER_ERASURE;
                }
            }
            self.remove_keys(view, Arc::new(erasures), table, lookups).await?;
        }
        let dropped =
            table.table.snapshot.removed.values().chain(lookups.table.snapshot.removed.values());
        let applied =
            applied.advance(self.settled_before, dropped.map(|file| file.deletion_timestamp).max());
        // A commit would create a table whose folder was deleted.
        if table.table.snapshot.version.is_none() {
            return Ok(applied);
        }
        for _ in 0..MAX_COMMIT_ATTEMPTS {
            if table
                .table
                .commit("DELETE", applied.to_actions(&scope), self.history.now_millis())
                .await?
            {
                return Ok(applied);
            }
        }
        bail!("other writers keep committing to {}", table.table.folder.url())
    }

    async fn remove_keys(
        &self,
        view: &CatalogView,
        erasures: Arc<Erasures>,
        table: &mut TableMaintenance,
        lookups: &mut TableMaintenance,
    ) -> anyhow::Result<()> {
        let settled_before = self.settled_before;
        let keys = Arc::clone(&erasures);
        let filter: RowFilter =
            Arc::new(move |_, _, batch| keys.find_remaining_or_unsettled(batch, settled_before));
        // The table's own erasures hide the keys from readers, so they go last, and in one commit.
        let (with_erasures, others): (Vec<_>, Vec<_>) =
            table.own_files().into_iter().partition(has_erasure);
        table.delete_rows(others, &filter).await?;
        if !with_erasures.is_empty() {
            table.replace(Operation::Delete, &with_erasures, Some(&filter)).await?;
        }

        let mut ids = BTreeSet::new();
        for file in lookups.own_files() {
            let keys = Arc::clone(&erasures);
            ids = lookups
                .scan(&file, ids, move |ids, batch| keys.find_personal_lookups(batch, ids))
                .await?;
        }
        let ids = Arc::new(ids);
        if !ids.is_empty() {
            self.remove_lookups_from_other_views(view, Arc::clone(&ids)).await?;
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
        view: &CatalogView,
        ids: Arc<BTreeSet<i64>>,
    ) -> anyhow::Result<()> {
        let filter: RowFilter = Arc::new(move |_, _, batch| find_other_lookups(batch, &ids));
        for other in &self.views {
            if other.definition.project == view.definition.project
                && other.definition.id != view.definition.id
            {
                let mut lookups = self.open_lookups(other).await?;
                lookups.delete_rows(lookups.own_files(), &filter).await?;
            }
        }
        Ok(())
    }
}
