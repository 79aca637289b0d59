//! Gives lookups the rows that syncs have added to the history of a view.
//!
//! A period is finished as soon as its backfill is completed, and the registry lists it as unserved until
//! this controller has written its rows. A client that dies in between therefore leaves nothing half done.

use crate::{admin::lag::LagHandler, endpoints::catalog_feed::CatalogFeed, node::Node};
use anyhow::{Context as _, anyhow, ensure};
use datapath::write::writer::BatchKind;
use history::{History, PastRows, SyncedRows};
use net::object_location::ObjectLocation;
use proto::{
    backoff::Backoff,
    id::{Revision, RowSetId, ViewId},
    key::EntityKey,
    row::Row,
};
use registry::{
    Catalog, RegistryRequest,
    batch::{BatchChange, Unserved},
    catalog::CatalogView,
    generation::GenerationChange,
};
use runtime::{Jobs, wait_for_next_period, workers::record_error};
use shards::backup::restore::RestoreWriter;
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// How soon a new leader, or the end of a wait for further periods, is noticed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MIN_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(15);
/// Clients stop waiting when a problem is reported, so a failover or an expiring lease must not count as one.
const PROBLEM_AFTER: Duration = Duration::from_mins(1);
/// If this node dies during a replacement, the next attempt has to wait this long.
const LEASE: Duration = Duration::from_secs(15);
const ROWS_PER_WRITE: usize = 4_096;

pub struct PeriodServer {
    pub node: Arc<Node>,
    pub catalog_feed: Arc<CatalogFeed>,
    pub restore_writer: RestoreWriter,
    pub lag: Arc<LagHandler>,
}

/// Runs for as long as the node does. Only the leader of a region has jobs.
pub async fn run(server: Arc<PeriodServer>) -> anyhow::Result<()> {
    let mut catalogs = server.catalog_feed.subscribe();
    let mut jobs = Jobs::default();
    loop {
        let catalog = Arc::clone(&catalogs.borrow_and_update());
        jobs.update(server.list_own_views(&catalog), |view| Arc::clone(&server).repeat(*view));
        tokio::select! {
            biased;
            changed = catalogs.changed() => changed?,
            () = wait_for_next_period(CHECK_INTERVAL) => {}
        }
    }
}

impl PeriodServer {
    /// A view belongs to the region of its last backfill, whose store has the rows.
    fn list_own_views(&self, catalog: &Catalog) -> Vec<ViewId> {
        let registry = catalog.registry();
        if !self.node.regional.status().is_leader || registry.restore_progress.is_some() {
            return Vec::new();
        }
        let own = registry.views.values().filter(|view| {
            let Some(unserved) = &view.batch_progress.unserved else { return false };
            let writable = registry.writable_regions(view.residency);
            let last =
                unserved.backfills.values().next_back().filter(|last| writable.contains(last));
            last.or_else(|| writable.first()) == Some(&self.node.region.id())
        });
        own.map(|view| view.id).collect()
    }

    /// Serves a view whenever it is due, until the job is dropped.
    async fn repeat(self: Arc<Self>, view: ViewId) {
        let mut catalogs = self.catalog_feed.subscribe();
        let mut backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);
        let mut failing_since: Option<Instant> = None;
        loop {
            let catalog = Arc::clone(&catalogs.borrow_and_update());
            if let Err(error) = self.serve_if_due(view, &catalog).await {
                let problem = format!("{error:#}");
                record_error(error.context("serve the synced rows of a view"));
                if failing_since.get_or_insert_with(Instant::now).elapsed() >= PROBLEM_AFTER
                    && let Err(error) =
                        self.change_batch(view, BatchChange::ReportProblem(problem)).await
                {
                    record_error(error);
                }
                sleep(backoff.next_pause()).await;
                continue;
            }
            failing_since = None;
            backoff.reset();
            tokio::select! {
                biased;
                Ok(()) = catalogs.changed() => {}
                () = wait_for_next_period(CHECK_INTERVAL) => {}
            }
        }
    }

    async fn serve_if_due(&self, id: ViewId, catalog: &Catalog) -> anyhow::Result<()> {
        let Some(view) = catalog.current_view(id) else { return Ok(()) };
        let now_millis = self.node.clock().now().wall_millis();
        let unserved = view.definition.batch_progress.unserved.as_ref();
        let Some(unserved) = unserved.filter(|unserved| unserved.due_at_millis <= now_millis)
        else {
            return Ok(());
        };
        let history = self.node.history.current().context("this region has no object store")?;
        if unserved.corrected.is_empty() {
            self.add_rows(&history, view, unserved, catalog).await?;
        } else {
            self.replace_rows(&history, view, unserved).await?;
        }
        self.change_batch(id, BatchChange::RecordServed(unserved.changed_in)).await
    }

    async fn add_rows(
        &self,
        history: &History,
        view: &Arc<CatalogView>,
        unserved: &Unserved,
        catalog: &Catalog,
    ) -> anyhow::Result<()> {
        view.check_not_being_replaced()?;
        let own = find_root(history)?;
        let roots = if unserved.backfills.values().all(|region| *region == self.node.region.id()) {
            vec![own.clone()]
        } else {
            self.node.complete_history_of(view, own, None).await?
        };
        let ids = unserved.backfills.keys().map(|id| id.0.cast_signed()).collect();
        let rows = SyncedRows::open(history, &roots, Arc::clone(view), catalog, Some(ids)).await?;
        self.write_synced_rows(view, rows).await
    }

    /// An older row cannot overwrite a wrong one, so a correction gives the view a new generation.
    async fn replace_rows(
        &self,
        history: &History,
        current: &CatalogView,
        unserved: &Unserved,
    ) -> anyhow::Result<()> {
        let id = current.definition.id;
        let begin = GenerationChange::Begin { lease_millis: LEASE.as_millis() as u64 };
        let revision = self.change_generation(id, begin).await?;
        let catalog = self.catalog_feed.current();
        let replacement = catalog.registry().generations.get(&id).and_then(|all| all.replacement);
        let replacement = replacement.filter(|replacement| replacement.revision == revision);
        let view = replacement.and_then(|replacement| catalog.view(replacement.generation));
        let view = view.context("the replacement has ended")?;
        let generation = view.row_set;
        let fill = async {
            let roots = self.node.complete_history_of(view, find_root(history)?, None).await?;
            let synced =
                SyncedRows::open(history, &roots, Arc::clone(view), &catalog, None).await?;
            self.write_synced_rows(view, synced).await?;
            // These come last, so that a write or a deletion still wins against a synced row of its time.
            let now = self.node.clock().now().wall_micros.cast_signed();
            let corrected = &unserved.corrected;
            let mut kept =
                PastRows::open(history, &roots, Arc::clone(view), &catalog, now, corrected).await?;
            while let Some(rows) = kept.next().await? {
                self.write(view, &rows).await?;
            }
            let complete_at_millis = self.lag.wait_until_ready_to_switch(current).await?;
            self.change_generation(
                id,
                GenerationChange::Complete { generation, complete_at_millis },
            )
            .await
        };
        let result = tokio::select! {
            biased;
            result = Box::pin(fill) => result,
            Err(error) = self.keep_alive(id, generation) => Err(error),
        };
        if result.is_err() {
            self.change_generation(id, GenerationChange::Cancel { generation }).await?;
        } else if let Some(switch) = self.catalog_feed.current().last_switch() {
            self.node.wait_until_switch_is_known(switch).await;
        }
        result.map(drop)
    }

    async fn keep_alive(&self, view: ViewId, generation: RowSetId) -> anyhow::Result<Infallible> {
        loop {
            sleep(LEASE / 3).await;
            self.change_generation(view, GenerationChange::Renew { generation }).await?;
        }
    }

    async fn write_synced_rows(
        &self,
        view: &CatalogView,
        mut synced: SyncedRows,
    ) -> anyhow::Result<()> {
        while let Some(rows) = synced.next().await? {
            self.write(view, &rows).await?;
        }
        Ok(())
    }

    async fn write(&self, view: &CatalogView, rows: &[(EntityKey, Row)]) -> anyhow::Result<()> {
        for rows in rows.chunks(ROWS_PER_WRITE) {
            let started = Instant::now();
            // A new attempt would have to read the history again.
            while let Err(error) =
                self.restore_writer.write_cells(view, rows, BatchKind::Request).await
            {
                ensure!(error.reason.is_temporary() && started.elapsed() < PROBLEM_AFTER, error);
                sleep(MIN_PAUSE).await;
            }
            self.node.shard_status_table.background_pace().rest(started).await;
        }
        Ok(())
    }

    async fn change_batch(&self, view: ViewId, change: BatchChange) -> anyhow::Result<()> {
        self.propose(RegistryRequest::ChangeBatch { view, change }).await.map(drop)
    }

    async fn change_generation(
        &self,
        view: ViewId,
        change: GenerationChange,
    ) -> anyhow::Result<Revision> {
        self.propose(RegistryRequest::ChangeGeneration { view, change }).await
    }

    async fn propose(&self, request: RegistryRequest) -> anyhow::Result<Revision> {
        let revision = self.node.global.change("atoll", None, request).await?;
        self.catalog_feed.wait_for_revision(revision).await;
        Ok(revision)
    }
}

fn find_root(history: &History) -> anyhow::Result<&ObjectLocation> {
    history.root.as_ref().map_err(|problem| anyhow!("{problem}"))
}
