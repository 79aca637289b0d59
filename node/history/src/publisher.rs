//! The publisher, on the leader of the regional group: commits the waiting batches to their tables.
//!
//! `plan` decides what each commit contains. This driver reads the manifests and writes the commits.

pub(crate) mod backlog;
mod plan;

use crate::{
    History, RegionRecord, ViewRecord,
    batch::{MANIFESTS, Manifest},
    delta::{Action, AddFile, DeltaTable, Metadata, Transaction},
    store_move,
    table::TableId,
    view_record,
};
use anyhow::{bail, ensure};
use backlog::Backlog;
use net::object_location::ObjectLocation;
use plan::{Commit, TableState};
use proto::id::{Revision, ViewId};
use raft::placement::{
    Placement,
    archive::{Archive, ArchiveCommand, Publication},
};
use registry::Catalog;
use runtime::{wait_for_next_period, workers::record_error};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Other regions and maintenance commit to the same table, but rarely.
pub const MAX_COMMIT_ATTEMPTS: usize = 20;
/// How often tables without new files are read again, to notice that one was deleted.
const RELOAD_INTERVAL: Duration = Duration::from_hours(1);

/// A table with a longer backlog catches up over several publications, so that the other tables need not wait.
const MAX_MISSED_COMMITS: usize = 100;

/// The files of each table, with the numbers of their batches.
type NewFiles = BTreeMap<TableId, Vec<(u64, AddFile)>>;

struct Publisher<'a> {
    history: &'a History,
    root: &'a ObjectLocation,
    tables: BTreeMap<TableId, DeltaTable>,
    created_at: Instant,
    /// The last change of each view or its entity that its record in the store has.
    recorded_revisions: BTreeMap<ViewId, Revision>,
    /// See [`RegionRecord::committed_batches`].
    committed_batches: BTreeMap<String, u64>,
}

/// The transaction in the table of gaps whose version is the millisecond through which a region is archived.
pub(crate) fn complete_through_id(region: impl std::fmt::Display) -> String {
    format!("atoll/region-{region}/complete-through")
}

pub(crate) async fn run(history: Arc<History>) -> anyhow::Result<()> {
    let mut placements = history.regional.watch();
    let mut publisher: Option<Publisher<'_>> = None;
    loop {
        let placement = Arc::clone(&placements.borrow_and_update());
        let is_leader = history.regional.status().is_leader;
        publisher
            .take_if(|publisher| !is_leader || publisher.created_at.elapsed() > RELOAD_INTERVAL);
        if is_leader && !placement.archive.waiting.is_empty() {
            let publisher = match &mut publisher {
                Some(publisher) => publisher,
                none => none.insert(Publisher::new(&history).await?),
            };
            publisher.publish(&placement).await?;
        }
        tokio::select! {
            biased;
            changed = placements.changed() => changed?,
            () = wait_for_next_period(CHECK_INTERVAL) => {}
        }
    }
}

impl<'a> Publisher<'a> {
    async fn new(history: &'a History) -> anyhow::Result<Self> {
        let root = history.root()?;
        store_move::prepare_publishing(history).await?;
        check_put_if_absent(&root.join(MANIFESTS).join("put-if-absent")).await?;
        // A damaged record must not stop the history, and the next publication replaces it.
        let record = RegionRecord::read(root, history.region).await.ok().flatten();
        Ok(Self {
            history,
            root,
            committed_batches: record.map_or_default(|record| record.committed_batches),
            tables: BTreeMap::new(),
            created_at: Instant::now(),
            recorded_revisions: BTreeMap::new(),
        })
    }

    /// Publishes the first waiting batches.
    async fn publish(&mut self, placement: &Placement) -> anyhow::Result<()> {
        let archive = &placement.archive;
        let catalog = self.history.shards.catalog();
        let mut views = plan::list_archived_views(&catalog, self.history.region);
        // An erasure list gets its table with its first entry.
        views.extend(archive.tables.iter().filter(|id| id.first_generation().is_erasure_list()));
        // A restore ends with a switch in each view, which the records must have.
        if catalog.registry().restore_progress.is_none() {
            self.record_views(&catalog, archive).await?;
        }
        let mut files: NewFiles =
            plan::list_required_tables(&views).map(|table| (table, Vec::new())).collect();
        let stream_views = plan::list_stream_views(&catalog, self.history.region);
        files.extend(stream_views.iter().map(|view| (TableId::Lookups(*view), Vec::new())));
        for table in archive.stuck_tables.values() {
            files.entry(table.id).or_default();
        }
        let mut through_batch = 0;
        for (number, batch) in plan::select_batches(archive) {
            through_batch = *number;
            let Some(name) = &batch.manifest else {
                continue;
            };
            let Some(manifest) = Manifest::read(self.root, name).await? else {
                self.rebuild(&views, *number, name).await?;
                continue;
            };
            for (table, file) in manifest.files {
                files.entry(table).or_default().push((*number, file));
            }
        }
        let mut publication = Publication { through_batch, ..Publication::default() };
        for (id, files) in files {
            let Some(definition) = plan::find_definition(id, &files, &catalog)? else {
                continue;
            };
            let commit = Commit {
                definition: &definition,
                writer: plan::writer_id(placement)?,
                through_batch,
                files,
            };
            commit.count_bytes(&mut publication.added_bytes);
            match self.publish_table(commit.clone(), archive, &views).await {
                Ok(()) => {
                    if let TableId::View(view) | TableId::Lookups(view) = id
                        && (id == TableId::View(view) || stream_views.contains(&view))
                        && !archive.tables.contains(&view)
                    {
                        publication.new_tables.insert(view);
                    }
                }
                // Once any view has a table, a table of gaps that was never created would look lost.
                Err(error) if archive.tables.is_empty() => return Err(error),
                Err(error) => {
                    let reason = format!("table {} is stuck: {error:#}", definition.path);
                    self.set_aside(commit, archive, &reason).await?;
                    publication.stuck_tables.insert(definition.path, (id, reason));
                }
            }
        }
        self.record_region(&publication, &catalog).await?;
        let placement = self.history.propose(ArchiveCommand::Published(publication)).await??;
        if catalog.registry().regions.len() > 1
            && let Err(error) = self.record_completeness(&placement, &catalog).await
        {
            record_error(error);
        }
        Ok(())
    }

    /// Commits what the table has missed while it was stuck, and then the new files.
    async fn publish_table(
        &mut self,
        commit: Commit<'_>,
        archive: &Archive,
        archived_views: &BTreeSet<ViewId>,
    ) -> anyhow::Result<()> {
        let definition = commit.definition;
        let backlog = Backlog::for_commit(self.root, &commit);
        let was_stuck = archive.stuck_tables.contains_key(&definition.path);
        let mut missed = Vec::new();
        if was_stuck {
            missed = backlog.list().await?;
            self.tables.remove(&definition.id);
        }
        let table = self.open(&commit).await?;
        let affected_views =
            match (commit.check_table(&table.snapshot, archive, archived_views), definition.id) {
                (TableState::Lost { affected_views }, _) => Some(affected_views),
                // The table was stuck from its beginning, and its backlog has gone with its folder.
                (TableState::New, TableId::View(view)) if was_stuck && missed.is_empty() => {
                    Some([view].into())
                }
                (TableState::Intact | TableState::New, _) => None,
            };
        if let Some(views) = affected_views {
            self.rebuild(&views, commit.through_batch, &definition.path).await?;
            return self.commit(commit.skip_accepted_batches(archive)).await;
        }
        for name in missed.iter().take(MAX_MISSED_COMMITS) {
            self.commit(backlog.read(name).await?).await?;
            backlog.remove(name).await?;
        }
        ensure!(missed.len() <= MAX_MISSED_COMMITS, "it works again, and is catching up");
        self.commit(commit).await
    }

    /// Adds a commit that has failed to the backlog of its table.
    async fn set_aside(
        &mut self,
        commit: Commit<'_>,
        archive: &Archive,
        reason: &str,
    ) -> anyhow::Result<()> {
        record_error(reason);
        self.tables.remove(&commit.definition.id);
        let was_stuck = archive.stuck_tables.contains_key(&commit.definition.path);
        if !was_stuck {
            tracing::error!("{reason}");
        }
        if !was_stuck || !commit.files.is_empty() {
            Backlog::for_commit(self.root, &commit).add(commit).await?;
        }
        Ok(())
    }

    /// This precedes the proposal, so the record has all that a flush has waited for.
    async fn record_region(
        &self,
        publication: &Publication,
        catalog: &Catalog,
    ) -> anyhow::Result<()> {
        let history = self.history;
        let mut archive = Archive::clone(&history.regional.latest().archive);
        archive.record_publication(publication.clone());
        let table_versions = self.tables.values().filter_map(|table| {
            let path = table.folder.url().strip_prefix(self.root.url())?.trim_start_matches('/');
            Some((path.to_owned(), table.snapshot.version?))
        });
        let record = RegionRecord {
            table_versions: table_versions.collect(),
            committed_batches: self.committed_batches.clone(),
            last_batch_with_rows: archive.last_batch_with_rows,
            written_at_millis: history.now_millis(),
            interval_millis: history.config.batch_interval().as_millis() as u64,
            complete_through_millis: archive.published_through_millis,
            stuck_tables: archive
                .stuck_tables
                .into_iter()
                .map(|(path, table)| (path, table.complete_through_millis))
                .collect(),
            has_erasure_lists: true,
            region_count: catalog.registry().regions.len(),
            is_copying: history.lacks_earlier_history(),
            other_store: history.store_move().map(|unfinished| unfinished.other_url().to_owned()),
        };
        record.write(self.root, history.region).await
    }

    /// Stores the definitions of the views before their tables get files that need them.
    async fn record_views(&mut self, catalog: &Catalog, archive: &Archive) -> anyhow::Result<()> {
        let region = self.history.region;
        for view in catalog.views() {
            let id = view.definition.id;
            let revision = ViewRecord::revision_of(view);
            let has_table = archive.tables.contains(&id)
                || view.definition.history().is_some() && view.regions.contains(&region);
            if has_table
                && !view.is_erasure_list()
                && self.recorded_revisions.get(&id) != Some(&revision)
            {
                view_record::write(self.root, view, region).await?;
                self.recorded_revisions.insert(id, revision);
            }
        }
        Ok(())
    }

    /// Says in the table of gaps how complete the region's tables are. If the region is lost, its gap
    /// begins there.
    async fn record_completeness(
        &mut self,
        placement: &Placement,
        catalog: &Catalog,
    ) -> anyhow::Result<()> {
        let history = self.history;
        let app_id = complete_through_id(history.region);
        // Each publication opens the table, unless it is stuck.
        let Some(table) = self.tables.get_mut(&TableId::Gaps) else {
            return Ok(());
        };
        let recorded = table.snapshot.transactions.get(&app_id).copied().unwrap_or(0);
        let Some(version) = plan::advance_completeness(
            recorded,
            placement.archive.complete_through_millis(&[]),
            catalog.max_offset(),
            history.config.batch_interval(),
        ) else {
            return Ok(());
        };
        table.refresh().await?;
        // If the table was deleted, or another commit comes first, the next publication does it.
        if table.snapshot.version.is_some() {
            let actions = vec![Action::Txn(Transaction { app_id, version })];
            table.commit("WRITE", actions, history.now_millis()).await?;
        }
        Ok(())
    }

    /// Lets the archivers write baselines, because `lost` is missing from the store.
    async fn rebuild(
        &self,
        views: &BTreeSet<ViewId>,
        batch: u64,
        lost: &str,
    ) -> anyhow::Result<()> {
        let catalog = self.history.shards.catalog();
        // What was lost may have had the first entries of any erasure list.
        let generations = catalog
            .views()
            .filter(|view| views.contains(&view.definition.id) || view.is_erasure_list());
        let views = generations.map(|view| view.row_set).collect();
        self.history.propose(ArchiveCommand::Rebuild { views, batch }).await??;
        tracing::error!(
            lost,
            root = self.root.url(),
            "files of the history are missing; it continues with a gap and a baseline"
        );
        Ok(())
    }

    /// Returns the table, and reads it again if there is something to commit.
    async fn open(&mut self, commit: &Commit<'_>) -> anyhow::Result<&DeltaTable> {
        Ok(match self.tables.entry(commit.definition.id) {
            Entry::Vacant(entry) => {
                entry.insert(DeltaTable::open(self.root.join(&commit.definition.path)).await?)
            }
            Entry::Occupied(entry) => {
                let table = entry.into_mut();
                if !commit.files.is_empty() || !commit.has_schema(&table.snapshot) {
                    table.refresh().await?;
                }
                table
            }
        })
    }

    async fn commit(&mut self, commit: Commit<'_>) -> anyhow::Result<()> {
        let history = self.history;
        let definition = commit.definition;
        let table = self.tables.get_mut(&definition.id).expect("it was opened");
        let last_batch_in =
            |table: &DeltaTable| table.snapshot.transactions.get(&commit.writer).copied();
        let committed = self
            .committed_batches
            .entry(format!("{}/{}", commit.writer, definition.path))
            .or_default();
        ensure!(
            last_batch_in(table).is_none_or(|batch| batch >= *committed),
            "the last commits of {} are missing; put them back, or move the table's folder away, so that Atoll begins a new one",
            table.folder.url()
        );
        for _ in 0..MAX_COMMIT_ATTEMPTS {
            let new_metadata =
                || Metadata::new(definition, history.entropy.bits(), history.now_millis());
            let actions = commit.plan(&table.snapshot, new_metadata, history.injected_bug);
            if actions.is_empty() || table.commit("WRITE", actions, history.now_millis()).await? {
                *committed = last_batch_in(table).unwrap_or(0);
                return Ok(());
            }
        }
        bail!("other writers keep committing to {}", table.folder.url())
    }
}

/// Some S3 servers accept the condition and ignore it. Two leaders could then overwrite each other's commits.
pub async fn check_put_if_absent(probe: &ObjectLocation) -> anyhow::Result<()> {
    let put = || probe.put_if_absent("Atoll checks that this object cannot be replaced.\n".into());
    ensure!(
        !(put().await? && put().await?),
        "the object store of {} ignores put-if-absent (If-None-Match), without which commits to a table can be \
         lost; use a store that supports it",
        probe.url()
    );
    Ok(())
}
