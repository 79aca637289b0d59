//! Fills the totals and lists that were added to aggregate views from the history, on the leader of the regional group.
//!
//! A window build replaces what an earlier attempt has written, so it can stop at any moment, and two leaders can run it at
//! once. It runs again if a node with old definitions has added further events. `docs/explanation/aggregates.md` has more.

use crate::node::Node;
use anyhow::ensure;
use datapath::write::writer::{BatchKind, EventBatch, EventOrigin};
use history::{EarlierEvents, History, table::list_paths_to_read};
use metadata::registry_client::outcome_to_revision;
use parking_lot::Mutex;
use proto::{
    id::{RegionId, SchemaVersion, ViewId},
    time::EventTime,
};
use registry::{Catalog, RegistryRequest, catalog::CatalogView, window_build::BuildProgress};
use runtime::workers::record_error;
use shards::backup::restore::RestoreWriter;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A window build begins when no node has added events by an earlier version for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// The pause between two checks of a window build doubles up to this.
const MAX_PAUSE: Duration = Duration::from_mins(10);
const FLUSH_TIMEOUT: Duration = Duration::from_mins(1);
const ROWS_PER_WRITE: usize = 1_024;
/// A pass or a write that fails is repeated after a second. After so many failures, the window build begins again later.
const MAX_FAILURES: usize = 120;

/// The window build of one version with the events of one region.
struct BuildJob {
    view: Arc<CatalogView>,
    version: SchemaVersion,
    origin: RegionId,
    done: Option<BuildProgress>,
}

/// Since when this node has seen each unfinished window build. The registry does not record when one began.
#[derive(Default)]
pub struct RunningBuilds(Mutex<BTreeMap<(ViewId, SchemaVersion), Instant>>);

impl RunningBuilds {
    /// Returns the views whose new windows still lack events of this region, each with the age of its oldest build.
    /// The age counts from the first call that saw the build. The builds of streams' views are
    /// included, with the age that the registry records.
    pub fn measure_ages(&self, node: &Node, catalog: &Catalog) -> BTreeMap<ViewId, Duration> {
        let mut first_seen = self.0.lock();
        let earlier = std::mem::take(&mut *first_seen);
        let mut ages = BTreeMap::<ViewId, Duration>::new();
        for job in list_jobs(node, catalog).iter().filter(|job| job.done.is_none()) {
            let build = (job.view.definition.id, job.version);
            let since = earlier.get(&build).copied().unwrap_or_else(Instant::now);
            first_seen.insert(build, since);
            let age = ages.entry(job.view.definition.id).or_default();
            *age = since.elapsed().max(*age);
        }
        let now_millis = node.clock().now().wall_millis();
        for view in catalog.current_views() {
            if let Some(generations) = &view.generations
                && let Some((_, build)) = generations.running_build()
            {
                let age = Duration::from_millis(now_millis.saturating_sub(build.began_at_millis));
                ages.insert(view.definition.id, age);
            }
        }
        ages
    }
}

/// Checks the window builds of this region for as long as the node runs.
pub async fn run(node: Arc<Node>, writer: RestoreWriter) {
    // When each is checked next, and the pause before that.
    let mut checks = BTreeMap::<(ViewId, SchemaVersion, RegionId), (Instant, Duration)>::new();
    loop {
        let catalog = node.global.catalog();
        let jobs =
            if node.regional.status().is_leader { list_jobs(&node, &catalog) } else { Vec::new() };
        let mut earlier_checks = std::mem::take(&mut checks);
        for job in jobs {
            let id = (job.view.definition.id, job.version, job.origin);
            let mut check =
                earlier_checks.remove(&id).unwrap_or((Instant::now() + QUIET_PERIOD, QUIET_PERIOD));
            if check.0 <= Instant::now() {
                if let Err(error) = job.run(&node, &writer, &catalog).await {
                    let error = job.explain(error);
                    tracing::warn!("{error:#}");
                    record_error(error);
                }
                check = (Instant::now() + check.1, MAX_PAUSE.min(2 * check.1));
            }
            checks.insert(id, check);
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// This region also fills in the events of removed regions, if its store has them.
fn list_jobs(node: &Node, catalog: &Catalog) -> Vec<BuildJob> {
    let own = node.region.id();
    let now_millis = node.clock().now().wall_millis();
    let mut jobs = Vec::new();
    let is_held = |view: &&Arc<CatalogView>| view.regions.contains(&own);
    for view in catalog.current_views().filter(is_held) {
        let Some(aggregation) = &view.definition.aggregation else { continue };
        let origins = catalog.registry().regions.values();
        for origin in origins.filter(|region| region.id == own || !region.state.holds_data()) {
            for (version, window_builds) in &aggregation.window_builds {
                let done = window_builds.get(&origin.settings.name).copied();
                let retention = aggregation.retention.as_millis() as u64;
                // Without earlier events so far, it is unknown how old the version is.
                if done.is_none_or(|progress| {
                    progress.before_millis == 0 || progress.before_millis + retention > now_millis
                }) {
                    jobs.push(BuildJob {
                        view: Arc::clone(view),
                        version: *version,
                        origin: origin.id,
                        done,
                    });
                }
            }
        }
    }
    jobs
}

impl BuildJob {
    fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        error.context(format!("fill the new features of view {}", self.view.definition.label()))
    }

    async fn run(
        &self,
        node: &Node,
        writer: &RestoreWriter,
        catalog: &Catalog,
    ) -> anyhow::Result<()> {
        let progress = match &node.history.current() {
            Some(history) => self.build(node, history, writer, catalog).await?,
            None => {
                let lacks_before_millis = node.clock().now().wall_millis();
                self.done
                    .is_none()
                    .then_some(BuildProgress { before_millis: 0, lacks_before_millis })
            }
        };
        if let Some(progress) = progress {
            let view = self.view.definition.id;
            let version = self.version;
            let origin = self.origin;
            let request = RegistryRequest::RecordWindowBuild { view, version, origin, progress };
            outcome_to_revision(node.global.propose("atoll", None, request).await?)?;
        }
        Ok(())
    }

    /// Returns `None` if there is nothing to do yet.
    async fn build(
        &self,
        node: &Node,
        history: &History,
        writer: &RestoreWriter,
        catalog: &Catalog,
    ) -> anyhow::Result<Option<BuildProgress>> {
        let open = |millis: u64| {
            let view = Arc::clone(&self.view);
            let time = EventTime::saturating(millis * 1_000);
            let disk = Arc::clone(&node.disk);
            EarlierEvents::open(history, disk, view, catalog, (self.origin, self.version), time)
        };
        let now_millis = history.clock.now().wall_millis();
        if let Some(done) = self.done
            && open(now_millis).await?.progress.before_millis <= done.before_millis
        {
            return Ok(None);
        }
        // A data loss before this is among the gaps of the history, and after a later one the rows are refused.
        let incarnations = history.regional.latest().incarnations();
        let now_millis = history.clock.now().wall_millis();
        let is_complete = history
            .flush(now_millis, &list_paths_to_read(&self.view, catalog), FLUSH_TIMEOUT)
            .await?;
        ensure!(is_complete, "the history is behind; see `atoll history status`");
        let mut events = open(now_millis).await?;
        if events.progress.before_millis + QUIET_PERIOD.as_millis() as u64 > now_millis {
            return Ok(None);
        }
        let origin = EventOrigin::WindowBuild { origin: self.origin, version: self.version };
        let kind = BatchKind::Events(EventBatch { origin, incarnations });
        let mut failures = 0;
        let mut pause_after = |error: anyhow::Error| {
            failures += 1;
            let may_retry =
                failures < MAX_FAILURES && history.regional.latest().incarnations() == incarnations;
            if !may_retry {
                return Err(error);
            }
            record_error(self.explain(error));
            Ok(sleep(CHECK_INTERVAL))
        };
        loop {
            let rows = match events.next().await {
                Ok(Some(rows)) => rows,
                Ok(None) => return Ok(Some(events.progress)),
                Err(error) => {
                    pause_after(error)?.await;
                    continue;
                }
            };
            for rows in rows.chunks(ROWS_PER_WRITE) {
                while let Err(error) = writer.write_cells(&self.view, rows, kind).await {
                    ensure!(error.reason.is_temporary(), error);
                    pause_after(error.into())?.await;
                }
            }
        }
    }
}
