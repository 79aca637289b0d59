//! Gives each aggregate view of release 0.2.0 a private stream, after an upgrade or a restore.
//!
//! 1. The leader of the global group notes up to which Kafka records the view's old table is
//!    complete, and announces a cutover time. If all nodes confirm that time in advance, it converts
//!    the view. The time in a request's id then decides the request's path, so no retry counts twice.
//! 2. Once clients have stopped sending earlier ids, that leader closes the old path.
//! 3. The leader of each region copies the region's events from the old table to the stream's table.
//!
//! Each job is repeated until its result is in the registry. A job can stop at any moment, and two
//! nodes can run it at once.

use super::stream_build::flush::{flush_stream, wait_for_clock};
use crate::{
    admin::conversions::{CONFIRM_TIMEOUT, ConversionHandler},
    node::Node,
};
use anyhow::{Context as _, ensure};
use futures::{
    FutureExt as _, StreamExt as _,
    future::{AbortHandle, abortable},
    stream::FuturesUnordered,
};
use history::{ImportedEvents, import_events};
use ingest::WrittenPartition;
use proto::{
    event_stream::{KafkaOffset, KafkaOffsets},
    id::{RegionId, Revision, SourceId, SourcePartition, ViewId},
    injected_bug::InjectedBug,
    limits::REQUEST_ID_WINDOW,
};
use registry::{
    Catalog, RegistryRequest,
    region::RegionState,
    state::View,
    stream::conversion::{ConversionPhase, ConversionStep, Cutover, FinishedImport},
};
use runtime::{wait_for_next_period, workers::record_error};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};

/// How soon a new leader is noticed, and the first pause between two attempts.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(8);
/// `atoll upgrade finalize` stops waiting at a problem, so a failover must not count as one.
const PROBLEM_AFTER: Duration = Duration::from_secs(30);
/// The time for two changes of the registry. If they take longer, the view's writes wait.
const PROPOSAL_MARGIN: Duration = Duration::from_secs(1);
/// The old path stays open this long after its last request, because that one may be retried.
const QUIET_MILLIS: u64 = 15_000;
/// Further cutovers at once would delay each other's confirmations.
const MAX_CUTOVERS: usize = 4;
/// Each import needs memory and a thread. With two, a long one does not hold up the short ones.
const MAX_IMPORTS: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Convert,
    Close { cutover_millis: u64 },
    Import { origin: RegionId },
}

/// What the jobs of one node share.
struct Converter {
    admin: Arc<ConversionHandler>,
    cutovers: Semaphore,
    imports: Semaphore,
}

/// Starts and stops this node's jobs for as long as the node runs.
pub async fn run(admin: Arc<ConversionHandler>) -> anyhow::Result<()> {
    let mut catalogs = admin.catalog_feed.subscribe();
    let converter = Converter {
        admin: Arc::clone(&admin),
        cutovers: Semaphore::new(MAX_CUTOVERS),
        imports: Semaphore::new(MAX_IMPORTS),
    };
    let mut handles = BTreeMap::<(ViewId, Task), AbortHandle>::new();
    let mut running = FuturesUnordered::new();
    loop {
        let catalog = Arc::clone(&catalogs.borrow_and_update());
        let mut obsolete = std::mem::take(&mut handles);
        for (view, task) in list_jobs(&admin.node, &catalog) {
            if let Some(handle) = obsolete.remove(&(view, task)) {
                handles.insert((view, task), handle);
            } else {
                let (future, handle) = abortable(converter.repeat(view, task).boxed());
                running.push(future);
                handles.insert((view, task), handle);
            }
        }
        for ((view, _), handle) in obsolete {
            handle.abort();
            admin.conversions.problems.lock().remove(&view);
        }
        tokio::select! {
            biased;
            changed = catalogs.changed() => changed?,
            () = wait_for_next_period(CHECK_INTERVAL) => {}
            Some(_) = running.next() => {}
        }
    }
}

fn list_jobs(node: &Node, catalog: &Catalog) -> Vec<(ViewId, Task)> {
    let registry = catalog.registry();
    if !registry.has_private_streams() || registry.restore_progress.is_some() {
        return Vec::new();
    }
    let leads_cluster = node.global.group().status().is_leader;
    let leads_region = node.regional.status().is_leader;
    let find_task = |view: &View| match registry.conversion_phase(view)? {
        ConversionPhase::Unconverted => leads_cluster.then_some(Task::Convert),
        ConversionPhase::Closing { cutover_millis } => {
            leads_cluster.then_some(Task::Close { cutover_millis })
        }
        ConversionPhase::Importing { origins } => {
            let stream = registry.private_stream_of(view)?;
            let mut origins = origins.iter().copied();
            let origin =
                origins.find(|id| registry.builder_of(stream, *id) == Some(node.region.id()))?;
            leads_region.then_some(Task::Import { origin })
        }
    };
    registry.views.values().filter_map(|view| Some((view.id, find_task(view)?))).collect()
}

impl Converter {
    /// Repeats a job until it is dropped.
    async fn repeat(&self, view: ViewId, task: Task) {
        let mut pause = CHECK_INTERVAL;
        let mut failing_since: Option<Instant> = None;
        loop {
            let result = match task {
                Task::Convert => self.convert(view).boxed().await,
                Task::Close { cutover_millis } => self.close(view, cutover_millis).boxed().await,
                Task::Import { origin } => self.import(view, origin).boxed().await,
            };
            if let Err(error) = result {
                let problem = format!("{error:#}");
                tracing::info!(%view, ?task, "the conversion of a view waits: {problem}");
                if failing_since.get_or_insert_with(Instant::now).elapsed() >= PROBLEM_AFTER {
                    record_error(&problem);
                    self.admin.conversions.problems.lock().insert(view, problem);
                }
                pause = MAX_PAUSE.min(2 * pause);
            } else {
                self.admin.conversions.problems.lock().remove(&view);
                failing_since = None;
                pause = CHECK_INTERVAL;
            }
            // Writes wait for an abandoned cutover, so the next attempt must cancel it soon.
            sleep(if self.is_prepared(view) { CHECK_INTERVAL } else { pause }).await;
        }
    }

    fn is_prepared(&self, view: ViewId) -> bool {
        let catalog = self.admin.node.global.catalog();
        let view = catalog.registry().views.get(&view).filter(|view| view.is_unconverted());
        view.and_then(|view| view.aggregation.as_ref()?.conversion.as_ref()).is_some()
    }

    async fn convert(&self, id: ViewId) -> anyhow::Result<()> {
        if self.is_prepared(id) {
            self.propose(id, ConversionStep::Cancel).await?;
        }
        let _permit = self.cutovers.acquire().await?;
        let admin = &self.admin;
        let catalog = admin.node.global.catalog();
        let view = catalog.registry().views.get(&id).context("the view was removed")?;
        let regions = admin.list_running_regions();

        // This first round also keeps a cutover from being announced while a node is absent.
        let confirmations =
            admin.collect_confirmations(&regions, catalog.definitions_revision()).await?;
        let mut losses = BTreeMap::<RegionId, u64>::new();
        for confirmation in confirmations {
            let fewest = losses.entry(confirmation.region).or_insert(confirmation.losses);
            *fewest = confirmation.losses.min(*fewest);
        }
        let last_offsets = self.note_last_offsets(view, &catalog).await?;

        // A primary admits ids that are ahead of its clock, and that clock may be ahead of this one.
        let max_offset = catalog.max_offset();
        let lead = CONFIRM_TIMEOUT + PROPOSAL_MARGIN + 2 * max_offset;
        let at_millis = admin.node.clock().now().wall_millis() + lead.as_millis() as u64;
        let revision =
            self.propose(id, ConversionStep::Prepare { cutover_millis: at_millis }).await?;
        let confirmations = admin.collect_confirmations(&regions, revision).await?;
        let latest_millis = at_millis - 2 * max_offset.as_millis() as u64;
        ensure!(
            confirmations.iter().all(|confirmation| confirmation.at_millis < latest_millis),
            "the nodes took too long to get a change of the definitions"
        );

        let cutover = Cutover { at_millis, checked_at: catalog.revision(), last_offsets, losses };
        self.propose(id, ConversionStep::Convert(cutover)).await?;
        Ok(())
    }

    /// Returns [`Cutover::last_offsets`]. The largest offsets in the old table would not do, because
    /// a batch that is half written leaves holes below them.
    async fn note_last_offsets(
        &self,
        view: &View,
        catalog: &Catalog,
    ) -> anyhow::Result<BTreeMap<SourceId, KafkaOffsets>> {
        let registry = catalog.registry();
        let sources: Vec<_> = view.sources().map(|id| &registry.sources[&id]).collect();
        let mut regions = self.admin.list_running_regions();
        regions.retain(|region| sources.iter().any(|source| source.region == region.id));
        let reports = self.admin.flush_old_table_in(&regions, view.id).await?;
        let mut last_offsets = BTreeMap::new();
        for source in sources {
            let of_source = reports.iter().filter_map(|report| report.get(&source.id));
            let partitions: Vec<_> = of_source.flatten().copied().collect();
            let offsets = combine_partitions(&partitions).with_context(|| {
                format!(
                    "region {} has not read source {} to its end; see `atoll ingest status` there, \
                     or take the source out of the view",
                    registry.regions[&source.region].settings.name, source.name
                )
            })?;
            last_offsets.insert(source.id, offsets);
        }
        Ok(last_offsets)
    }

    /// Does nothing while clients still send ids from before the cutover. They may be retrying, or
    /// their clocks may be slow.
    async fn close(&self, view: ViewId, cutover_millis: u64) -> anyhow::Result<()> {
        let admin = &self.admin;
        if admin.node.components.injected_bug.has(InjectedBug::ImportBeforeClose) {
            return self.propose(view, ConversionStep::Close).await.map(drop);
        }
        wait_for_clock(&admin.node, cutover_millis + QUIET_MILLIS).await;
        let revision = admin.node.global.catalog().definitions_revision();
        let regions = admin.list_running_regions();
        let confirmations = admin.collect_confirmations(&regions, revision).await?;
        let ids_expire_at = cutover_millis + REQUEST_ID_WINDOW.as_millis() as u64;
        let is_quiet = confirmations.iter().all(|node| {
            node.at_millis >= ids_expire_at.min(node.quiet_since_millis + QUIET_MILLIS)
        });
        if is_quiet {
            self.propose(view, ConversionStep::Close).await?;
        }
        Ok(())
    }

    async fn import(&self, id: ViewId, origin: RegionId) -> anyhow::Result<()> {
        let _permit = self.imports.acquire().await?;
        let node = &self.admin.node;
        let catalog = self.admin.catalog_feed.current();
        let view = catalog.current_view(id).context("the view was removed")?;
        // Until then, the import could bring the events of a deleted key back.
        ensure!(
            catalog.registry().has_inherited_deletions(&view.definition),
            "not all regions have listed the view's deleted keys yet; see the worker \
             erasure-upgrade in `atoll status --workers`"
        );
        self.complete_old_table(id, origin, &catalog).await?;
        let imported = match node.history.current() {
            Some(history) => {
                let stream = view.definition.stream_id().and_then(|id| catalog.current_view(id));
                let stream = stream.context("the view was removed")?;
                // This includes the erasure lists, which the import applies.
                flush_stream(node, &history, stream, &catalog).await?;
                self.admin.conversions.problems.lock().remove(&id);
                import_events(&history, view, origin, &catalog).await?
            }
            None => ImportedEvents::default(),
        };
        let import = FinishedImport {
            origin,
            first_loaded_event: imported.load.map(|load| load.first_event),
            loaded_event_count: imported.load.map_or(0, |load| load.event_count),
            last_offsets: imported.last_offsets,
            has_uncounted_events: imported.has_uncounted_events,
        };
        self.propose(id, ConversionStep::FinishImport(import)).await?;
        Ok(())
    }

    /// Waits until the old table of a closed view has all that it will ever get from an origin.
    async fn complete_old_table(
        &self,
        view: ViewId,
        origin: RegionId,
        catalog: &Catalog,
    ) -> anyhow::Result<()> {
        let admin = &self.admin;
        let regions = &catalog.registry().regions;
        let own_region = std::slice::from_ref(&regions[&admin.node.region.id()]);
        admin.collect_confirmations(own_region, catalog.definitions_revision()).await?;
        admin.flush_old_table(view).await?;
        // An evacuated region may not have archived its last writes yet, but may also be shut down.
        let origin = &regions[&origin];
        if origin.state == RegionState::Evacuated
            && let Err(error) = admin.flush_old_table_in(std::slice::from_ref(origin), view).await
        {
            tracing::warn!("the history of an evacuated region cannot be flushed: {error:#}");
        }
        Ok(())
    }

    async fn propose(&self, view: ViewId, step: ConversionStep) -> anyhow::Result<Revision> {
        let request = RegistryRequest::ConvertView { view, step };
        Ok(self.admin.node.global.change("atoll", None, request).await?)
    }
}

/// Returns `None` unless the readers agree on the topic, and cover all of its partitions.
fn combine_partitions(reports: &[WrittenPartition]) -> Option<KafkaOffsets> {
    let topic = reports.first()?.topic;
    if reports.iter().any(|report| report.topic != topic) {
        return None;
    }
    let partition_count = reports.iter().map(|report| report.topic_partitions).max()?;
    let mut offsets = KafkaOffsets::default();
    for partition in (0..partition_count).map(SourcePartition) {
        let of_partition = reports.iter().filter(|report| report.partition == partition);
        let next_offset = of_partition.map(|report| report.next_offset).max()?;
        if let Some(offset) = next_offset.checked_sub(1) {
            offsets.0.insert(partition, KafkaOffset { topic, offset });
        }
    }
    Some(offsets)
}
