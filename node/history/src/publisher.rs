//! The publisher, on the leader of the regional group: commits the waiting batches to their tables.
//!
//! [`plan`] decides what each commit contains. This driver reads the manifests and writes the commits.

mod plan;

use crate::{
    History,
    batch::{MANIFESTS, Manifest},
    delta::{Action, AddFile, DeltaTable, Metadata, Transaction},
    table::TableId,
    view_record,
};
use anyhow::{bail, ensure};
use net::object_location::ObjectLocation;
use plan::{Commit, TableState};
use proto::id::{Revision, ViewId};
use raft::placement::{
    Placement,
    archive::{Archive, ArchiveCommand},
};
use registry::Catalog;
use runtime::wait_for_next_period;
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Other regions and maintenance commit to the same table, but rarely.
pub(crate) const MAX_COMMIT_ATTEMPTS: usize = 20;
/// How often tables without new files are read again, to notice that one was deleted.
const RELOAD_INTERVAL: Duration = Duration::from_hours(1);

/// The files of each table, with the numbers of their batches.
type NewFiles = BTreeMap<TableId, Vec<(u64, AddFile)>>;

struct Publisher<'a> {
    history: &'a History,
    root: &'a ObjectLocation,
    tables: BTreeMap<TableId, DeltaTable>,
    created_at: Instant,
    /// The last change of each view or its entity that its record in the store has.
    recorded_revisions: BTreeMap<ViewId, Revision>,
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
        check_put_if_absent(root).await?;
        Ok(Self {
            history,
            root,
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
        self.record_views(&catalog, archive).await?;
        let mut files: NewFiles =
            plan::list_required_tables(&views).map(|table| (table, Vec::new())).collect();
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
        let mut new_tables = BTreeSet::new();
        for (id, files) in files {
            let Some(definition) = plan::find_definition(id, &files, &catalog)? else {
                continue;
            };
            if let TableId::View(view) = id
                && !archive.tables.contains(&view)
            {
                new_tables.insert(view);
            }
            let commit = Commit {
                definition: &definition,
                writer: plan::writer_id(placement)?,
                through_batch,
                files,
            };
            let table = self.open(&commit).await?;
            match commit.check_table(&table.snapshot, archive, &views) {
                TableState::Intact | TableState::New => self.commit(commit).await?,
                TableState::Lost { affected_views } => {
                    self.rebuild(&affected_views, through_batch, &definition.path).await?;
                    self.commit(commit.skip_accepted_batches(archive)).await?;
                }
            }
        }
        let command = ArchiveCommand::Published { through_batch, new_tables };
        let placement = self.history.propose(command).await??;
        if catalog.registry().regions.len() > 1 {
            self.record_completeness(&placement, &catalog).await?;
        }
        Ok(())
    }

    /// Stores the definitions of the views before their tables get files that need them.
    async fn record_views(&mut self, catalog: &Catalog, archive: &Archive) -> anyhow::Result<()> {
        let region = self.history.region;
        for view in catalog.views() {
            let id = view.definition.id;
            let revision = view.definition.revisions.changed.max(view.entity.revisions.changed);
            let has_table = archive.tables.contains(&id)
                || view.history().is_some() && view.regions.contains(&region);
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
        let table = self.tables.get_mut(&TableId::Gaps).expect("each publication opens it");
        let recorded = table.snapshot.transactions.get(&app_id).copied().unwrap_or(0);
        let Some(version) = plan::advance_completeness(
            recorded,
            placement.archive.published_through_millis,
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
        for _ in 0..MAX_COMMIT_ATTEMPTS {
            let new_metadata =
                || Metadata::new(definition, history.entropy.bits(), history.now_millis());
            let actions = commit.plan(&table.snapshot, new_metadata, history.injected_bug);
            if actions.is_empty() || table.commit("WRITE", actions, history.now_millis()).await? {
                return Ok(());
            }
        }
        bail!("other writers keep committing to {}", table.folder.url())
    }
}

/// Some S3 servers accept the condition and ignore it. Two leaders could then overwrite each other's commits.
async fn check_put_if_absent(root: &ObjectLocation) -> anyhow::Result<()> {
    let probe = root.join(MANIFESTS).join("put-if-absent");
    let put = || probe.put_if_absent("Atoll checks that this object cannot be replaced.\n".into());
    ensure!(
        !(put().await? && put().await?),
        "the object store of {} ignores put-if-absent (If-None-Match), without which commits to a table can be \
         lost; use a store that supports it",
        root.url()
    );
    Ok(())
}
