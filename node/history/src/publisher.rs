//! The publisher, on the leader of the regional group: commits the waiting batches to their tables.
//!
//! Each commit has the number of its last batch, and the store accepts one commit for each version. So a
//! publisher that restarts, or a former leader that wakes up, adds no batch twice.

use crate::{
    History,
    batch::{MANIFESTS, Manifest},
    data_file::FileTag,
    delta::{Action, AddFile, DeltaTable, Metadata, Transaction},
    table::{TableDefinition, TableId},
};
use anyhow::{Context as _, bail, ensure};
use net::object_location::ObjectLocation;
use proto::{id::ViewId, injected_bug::InjectedBug};
use raft::placement::{Placement, archive::ArchiveCommand};
use registry::Catalog;
use runtime::wait_for_next_period;
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_BATCHES_PER_COMMIT: usize = 100;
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
        publisher.take_if(|it| !is_leader || it.created_at.elapsed() > RELOAD_INTERVAL);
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
        Ok(Self { history, root, tables: BTreeMap::new(), created_at: Instant::now() })
    }

    /// Publishes the first waiting batches.
    async fn publish(&mut self, placement: &Placement) -> anyhow::Result<()> {
        let (archive, catalog) = (&placement.archive, self.history.shards.catalog());
        let views = catalog
            .current_views()
            .filter(|it| it.view.history().is_some() && it.regions.contains(&self.history.region));
        let views: BTreeSet<ViewId> = views.map(|it| it.definition.id).collect();
        // Each view has a table, also without changes: a reader must not take a missing table for an empty one.
        let tables =
            views.iter().copied().map(TableId::View).chain([TableId::Gaps, TableId::Delays]);
        let mut files: NewFiles = tables.map(|table| (table, Vec::new())).collect();
        let mut through_batch = 0;
        for (number, batch) in archive.waiting.iter().take(MAX_BATCHES_PER_COMMIT) {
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
            let Some(definition) = find_definition(id, &files, &catalog)? else {
                continue;
            };
            let (dependent_views, is_known) = match id {
                TableId::View(view) => ([view].into(), archive.tables.contains(&view)),
                // Nothing can replace a lost sample.
                TableId::Lookups(_) => (BTreeSet::new(), false),
                TableId::Gaps | TableId::Delays => (views.clone(), !archive.tables.is_empty()),
            };
            if let TableId::View(view) = id
                && !is_known
            {
                new_tables.insert(view);
            }
            let commit = Commit {
                definition: &definition,
                writer: writer_id(placement)?,
                through_batch,
                files,
            };
            if self.open(&commit).await?.snapshot.transactions.contains_key(&commit.writer)
                || !is_known
            {
                self.commit(commit).await?;
                continue;
            }
            // The files of all accepted batches may have been lost with the table.
            self.rebuild(&dependent_views, through_batch, &definition.path).await?;
            self.commit(Commit { through_batch: archive.last_batch, files: Vec::new(), ..commit })
                .await?;
        }
        let command = ArchiveCommand::Published { through_batch, new_tables };
        let placement = self.history.propose(command).await??;
        if catalog.registry().regions.len() > 1 {
            self.record_completeness(&placement, &catalog).await?;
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
        let margin = 2 * catalog.max_offset().as_millis() as u64;
        let version = placement.archive.published_through_millis.saturating_sub(margin);
        let app_id = complete_through_id(history.region);
        let table = self.tables.get_mut(&TableId::Gaps).expect("each publication opens it");
        let recorded = table.snapshot.transactions.get(&app_id).copied().unwrap_or(0);
        if version < recorded + history.config.batch_interval().as_millis() as u64 / 2 {
            return Ok(());
        }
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
        let generations = catalog.views().filter(|it| views.contains(&it.definition.id));
        let views = generations.map(|it| it.view.id).collect();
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
                if !commit.files.is_empty() || !commit.has_schema(table) {
                    table.refresh().await?;
                }
                table
            }
        })
    }

    async fn commit(&mut self, commit: Commit<'_>) -> anyhow::Result<()> {
        let (history, definition) = (self.history, commit.definition);
        let table = self.tables.get_mut(&definition.id).expect("it was opened");
        for _ in 0..MAX_COMMIT_ATTEMPTS {
            let published = table.snapshot.transactions.get(&commit.writer).copied();
            let is_new = |number: u64| {
                Some(number) > published
                    || history.injected_bug.has(InjectedBug::BatchPublishedAgain)
            };
            let files = commit.files.iter().filter(|(number, _)| is_new(*number));
            let mut actions = Vec::from_iter(files.map(|(_, file)| Action::Add(file.clone())));
            if !actions.is_empty() || published.is_none() {
                let version = commit.through_batch;
                actions.push(Action::Txn(Transaction { app_id: commit.writer.clone(), version }));
            }
            if !commit.has_schema(table) {
                let metadata = match table.snapshot.metadata.clone() {
                    Some(metadata) => metadata.with_schema(definition),
                    None => Metadata::new(definition, history.entropy.bits(), history.now_millis()),
                };
                actions.insert(0, Action::MetaData(metadata));
            }
            if actions.is_empty() || table.commit("WRITE", actions, history.now_millis()).await? {
                return Ok(());
            }
        }
        bail!("other writers keep committing to {}", table.folder.url())
    }
}

/// What a table must have.
struct Commit<'a> {
    definition: &'a TableDefinition,
    writer: String,
    through_batch: u64,
    files: Vec<(u64, AddFile)>,
}

impl Commit<'_> {
    /// Another region may have committed a newer schema than this node knows. A later release may add columns.
    fn has_schema(&self, table: &DeltaTable) -> bool {
        let age =
            table.snapshot.metadata.as_ref().map(|it| (it.schema_version(), it.column_count()));
        age >= Some((self.definition.schema_version, self.definition.schema.fields().len()))
    }
}

/// Returns `None` for a view that was removed. Fails while the catalog is older than a file.
fn find_definition(
    id: TableId,
    files: &[(u64, AddFile)],
    catalog: &Catalog,
) -> anyhow::Result<Option<TableDefinition>> {
    if let TableId::View(view) | TableId::Lookups(view) = id
        && catalog.was_removed(view)
        && catalog.current_view(view).is_none()
    {
        return Ok(None);
    }
    let needed = files.iter().filter_map(|(_, file)| FileTag::SchemaVersion.get(file)).max();
    let definition =
        TableDefinition::find(id, catalog).filter(|it| Some(it.schema_version.into()) >= needed);
    definition.map(Some).context("this node does not have the newest definitions yet")
}

/// Names the sequence of batch numbers. A new group begins a new one.
fn writer_id(placement: &Placement) -> anyhow::Result<String> {
    let policy = placement.policy.context("the regional group is not initialized")?;
    Ok(format!("atoll/region-{}/group-{}", policy.region, policy.group_number))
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
