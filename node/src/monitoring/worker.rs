//! The background work of statistics: measures samples, saves summaries, samples views, and
//! computes the drift of models.

use super::{
    AddSummaries, BLOCK_COLUMNS, Columns, Monitor, Subject, check_report::CheckReport, compress,
    to_hour,
};
use crate::{
    admin::{
        members::Members,
        monitoring::{feature_statistics::StatisticsHandler, view_stats::ViewStatsHandler},
    },
    node::Node,
};
use anyhow::Context as _;
use datapath::error::ApiError;
use gateway::scan::visit_values;
use proto::{
    id::{NodeId, ServiceId, ViewId},
    time::EventTime,
};
use registry::{Catalog, catalog::CatalogView};
use runtime::workers::record_error;
use statistics::{Measure, Observation, Summary};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep_until, timeout};

const SEND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that stops tries to hand its summaries over.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// Each round samples at least this many views, and enough to reach all within half an hour.
const MIN_VIEWS_PER_ROUND: usize = 20;

struct Worker {
    node: Arc<Node>,
    members: Members,
    monitor: Arc<Monitor>,
    view_stats: Arc<ViewStatsHandler>,
    statistics: Arc<StatisticsHandler>,
    last_samples: BTreeMap<ViewId, ViewSample>,
    /// The last day on which old files were merged and deleted.
    cleaned_day: u64,
}

/// The last attempt to sample a view.
struct ViewSample {
    view: Arc<CatalogView>,
    at_micros: u64,
    has_rows: bool,
}

/// Works until `stop` completes, and then saves what is still in memory.
pub async fn run(
    node: Arc<Node>,
    members: Members,
    monitor: Arc<Monitor>,
    view_stats: Arc<ViewStatsHandler>,
    statistics: Arc<StatisticsHandler>,
    stop: impl Future<Output = ()>,
) {
    let mut worker = Worker {
        node,
        members,
        monitor,
        view_stats,
        statistics,
        last_samples: BTreeMap::new(),
        cleaned_day: 0,
    };
    tokio::select! {
        () = worker.work() => {}
        () = stop => {}
    }
    if timeout(STOP_TIMEOUT, worker.hand_over(Destination::Nearest)).await.is_err() {
        tracing::warn!("the node stops before it has saved the statistics of its last minute");
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    Owner,
    /// This node's own disk if it stores rows, because the owner may be stopping too.
    Nearest,
}

impl Worker {
    async fn work(&mut self) {
        let interval = self.node.settings.statistics.interval.0;
        loop {
            let next_round = Instant::now() + interval;
            loop {
                tokio::select! {
                    () = sleep_until(next_round) => break,
                    () = self.monitor.samples.wait_until_half_full() => {}
                }
                self.run_blocking(Monitor::measure_samples).await;
            }
            self.hand_over(Destination::Owner).await;
            self.sample_views(interval).await;
            self.measure_drift().await;
            if let Err(error) = self.clean_up().await {
                record_error(format!("old statistics cannot be merged or deleted: {error}"));
            }
        }
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Monitor) -> T + Send + 'static,
    ) -> T {
        let monitor = Arc::clone(&self.monitor);
        self.node.components.blocking.run(move || work(&monitor)).await
    }

    /// Spreads views and services over the live nodes that store rows.
    fn find_owner(&self, id: u32) -> Option<NodeId> {
        let nodes = self.members.live_nodes_with_store();
        nodes.get((id as usize).checked_rem(nodes.len())?).copied()
    }

    fn is_owner(&self, id: u32) -> bool {
        self.find_owner(id) == Some(self.node.region.node_id())
    }

    /// Saves the summaries in memory, or sends them to their owners.
    async fn hand_over(&self, destination: Destination) {
        self.run_blocking(Monitor::measure_samples).await;
        let node = &self.node;
        let me = node.region.node_id();
        let has_store = self.members.live_nodes_with_store().contains(&me);
        let keeps_all = has_store && destination == Destination::Nearest;
        let keys: Vec<_> = self.monitor.pending.lock().keys().copied().collect();
        for (subject, hour) in keys {
            let owner = match subject {
                Subject::Service(id) if !keeps_all => self.find_owner(id.0),
                Subject::Service(_) | Subject::View { .. } => None,
            };
            if let Some(owner) = owner.filter(|owner| *owner != me) {
                self.send(owner, subject, hour).await;
            } else if let Err(error) =
                self.run_blocking(move |monitor| monitor.save(subject, hour)).await
            {
                record_error(format!("statistics cannot be saved: {error}"));
            }
        }
    }

    /// Summaries that were not confirmed wait for the next round. If they did arrive, their minute
    /// then has twice its weight, which is better than a gap whenever a node restarts.
    async fn send(&self, owner: NodeId, subject: Subject, hour: u64) {
        let monitor = &self.monitor;
        let Some(mut columns) = monitor.pending.lock().remove(&(subject, hour)) else { return };
        let request = self
            .run_blocking(move |_| {
                compress(&mut columns, 2 * subject.stored_bins());
                AddSummaries { subject, hour, columns }
            })
            .await;
        if self.node.mesh.call(owner, &request, SEND_TIMEOUT).await.is_err() {
            monitor.add(request);
        }
    }

    /// Samples each view once an hour, and again after a replacement or a change of its definition.
    async fn sample_views(&mut self, interval: Duration) {
        let node = Arc::clone(&self.node);
        let catalog = node.global.catalog();
        let now_micros = node.clock().now().wall_micros;
        let owned: BTreeMap<_, _> = catalog
            .current_views()
            .filter(|view| !view.is_stream() && view.regions.contains(&node.region.id()))
            .filter(|view| self.is_owner(view.definition.id.0))
            .map(|view| (view.definition.id, view))
            .collect();
        self.last_samples.retain(|id, _| owned.contains_key(id));
        self.monitor.findings.lock().failing_features.retain(|id, _| owned.contains_key(id));
        self.monitor.unmatched_filters.lock().retain(|id, _| owned.contains_key(id));

        let is_current = |last: &ViewSample, view| {
            let is_of_this_hour = to_hour(last.at_micros) == to_hour(now_micros);
            last.has_rows && is_of_this_hour && Arc::ptr_eq(&last.view, view)
        };
        let mut due: Vec<_> = owned
            .iter()
            .map(|(id, view)| (self.last_samples.get(id), *view))
            .filter(|(last, view)| last.is_none_or(|last| !is_current(last, view)))
            .map(|(last, view)| (last.map(|last| last.at_micros), view))
            .collect();
        due.sort_by_key(|(last_micros, _)| *last_micros);
        let share_of_round = (owned.len() * interval.as_secs() as usize).div_ceil(1_800);
        for (_, view) in due.into_iter().take(share_of_round.max(MIN_VIEWS_PER_ROUND)) {
            let has_rows = self.sample_view(&catalog, view).await.unwrap_or_else(|error| {
                record_error(format!("view {}: {error:#}", view.definition.label()));
                false
            });
            let sample = ViewSample { view: Arc::clone(view), at_micros: now_micros, has_rows };
            self.last_samples.insert(view.definition.id, sample);
        }
    }

    /// Returns whether the view had rows to sample.
    async fn sample_view(
        &self,
        catalog: &Arc<Catalog>,
        view: &Arc<CatalogView>,
    ) -> anyhow::Result<bool> {
        let now = EventTime::saturating(self.node.clock().now().wall_micros);
        // Other alerts report a shard that cannot be read, and the next round tries again.
        let Ok(records) = self.view_stats.sample_view(view, now).await else { return Ok(false) };
        if view.feed().is_some()
            && let Ok(warnings) =
                self.view_stats.warn_of_unmatched_filters(view, &records, catalog, now).await
        {
            self.monitor.unmatched_filters.lock().insert(view.definition.id, warnings.len());
        }
        let catalog = Arc::clone(catalog);
        let view = Arc::clone(view);
        self.run_blocking(move |monitor| {
            let id = view.definition.id;
            let (blocks, report) = summarize(&records, &catalog, &view, now)?;
            if view.features.has_checks {
                let failed = report.list_failed(&view.features).into_iter();
                let names = failed.map(|feature| feature.name).collect();
                monitor.findings.lock().failing_features.insert(id, names);
            } else {
                monitor.findings.lock().failing_features.remove(&id);
            }
            let has_rows = !blocks.is_empty();
            for (block, columns) in blocks {
                let subject = Subject::View { id, block };
                let hour = to_hour(now.micros());
                let result = monitor.files.lock().update(subject, hour, |stored| *stored = columns);
                result.context("its statistics cannot be saved")?;
            }
            Ok(has_rows)
        })
        .await
    }

    async fn measure_drift(&self) {
        let catalog = self.node.global.catalog();
        let services: BTreeSet<ServiceId> =
            catalog.registry().models.values().map(|model| model.service).collect();
        let mut last_days = BTreeMap::new();
        let mut health = BTreeMap::new();
        for service in services.into_iter().filter(|service| self.is_owner(service.0)) {
            if let Ok((served, models)) = self.statistics.measure_drift(&catalog, service).await {
                last_days.insert(service, served);
                health.insert(service, models);
            }
        }
        *self.monitor.last_days.lock() = last_days;
        self.monitor.findings.lock().models = health;
    }

    async fn clean_up(&mut self) -> std::io::Result<()> {
        let today = to_hour(self.node.clock().now().wall_micros) / 24;
        // A clock that is far ahead would delete everything.
        if today == self.cleaned_day || self.node.clock_offsets.clock().fault().is_some() {
            return Ok(());
        }
        let old = self.run_blocking(move |monitor| monitor.files.lock().list_old(today)).await?;
        for ((day, subject), names) in old {
            let clean_up = move |monitor: &Monitor| {
                monitor.files.lock().clean_up(today, day, &subject, &names)
            };
            self.run_blocking(clean_up).await?;
        }
        self.cleaned_day = today;
        Ok(())
    }
}

/// Summarizes the features of sampled records, by the number of their block, and checks them.
fn summarize(
    records: &[u8],
    catalog: &Catalog,
    view: &Arc<CatalogView>,
    now: EventTime,
) -> Result<(BTreeMap<usize, Columns>, CheckReport), ApiError> {
    let features = &view.features;
    let mut summaries = BTreeMap::new();
    let mut report = CheckReport::default();
    visit_values(records, catalog, view, now, |id, value| {
        // A feature that is still being built would look as if it were null.
        if !view.is_available(id) {
            return;
        }
        let ty = features.type_of(id);
        let categories = &features[id].categories;
        let new_summary = || Summary::new(Measure::for_column(ty, categories));
        let summary = summaries.entry(id).or_insert_with(new_summary);
        summary.add(Observation::new(ty, categories, value, now.micros()), 1);
        report.add(features, id, value);
    })?;
    let mut blocks = BTreeMap::<_, Columns>::new();
    for (id, summary) in summaries {
        blocks
            .entry(usize::from(id.0) / BLOCK_COLUMNS)
            .or_default()
            .insert(id.0.to_string(), summary);
    }
    Ok((blocks, report))
}
