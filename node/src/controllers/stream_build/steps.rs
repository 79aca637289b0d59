//! Makes one attempt at a job of a stream.

use super::{Job, Task, erasures, late_deletions, list_own_slices};
use crate::{admin::lag::LagHandler, endpoints::catalog_feed::CatalogFeed, node::Node};
use anyhow::{Context as _, ensure};
use datapath::{
    lookup::source_watermarks::SourceWatermarks,
    write::writer::{BatchKind, EventBatch, EventOrigin},
};
use history::{
    BuildBlockedError, BuildShare, EarlierEvents, History, STREAM_BUILD_VERSION, StreamReader,
};
use parking_lot::Mutex;
use proto::{
    conversion::value_text::format_micros,
    event_stream::{KafkaOffsets, StreamPartition},
    format::ClusterFormat,
    id::{RegionId, Revision, SourceId, ViewId},
    injected_bug::InjectedBug,
    key::EntityKey,
    row::Row,
};
use registry::{
    Catalog, RegistryRequest,
    catalog::CatalogView,
    stream::{Recovery, StreamChange, build::BuildChange},
};
use runtime::workers::record_error;
use shards::{backup::restore::RestoreWriter, event_stream::PartitionReader};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};

/// Each scan needs memory and a thread. With two, a long build does not hold up the short ones.
const MAX_SCANS: usize = 2;
const ROWS_PER_WRITE: usize = 1_024;
/// Each report is a change of the registry, which reaches every node.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);
/// A write is repeated for this long, because a new attempt would have to read the history again.
const WRITE_PATIENCE: Duration = Duration::from_mins(1);
const WRITE_PAUSE: Duration = Duration::from_millis(250);

/// Says that a stream's table contains all events from before a revision.
#[derive(Clone, Copy)]
struct Cut {
    revision: Revision,
    incarnations: u64,
    store_epoch: u32,
}

/// Locked while a cut is made, so that the builds of several views share it.
type LastCut = Arc<tokio::sync::Mutex<Option<Cut>>>;

/// What the jobs of one node share.
pub struct StreamBuilder {
    pub(super) node: Arc<Node>,
    pub(super) catalog_feed: Arc<CatalogFeed>,
    pub(super) restore_writer: RestoreWriter,
    pub(super) lag: Arc<LagHandler>,
    pub(super) source_watermarks: Arc<SourceWatermarks>,
    cuts: Mutex<BTreeMap<ViewId, LastCut>>,
    scans: Semaphore,
}

/// The state of the cluster when an attempt began.
struct Attempt<'a> {
    catalog: &'a Catalog,
    stream: &'a CatalogView,
    incarnations: u64,
}

impl StreamBuilder {
    pub fn new(
        node: Arc<Node>,
        catalog_feed: Arc<CatalogFeed>,
        restore_writer: RestoreWriter,
        lag: Arc<LagHandler>,
        source_watermarks: Arc<SourceWatermarks>,
    ) -> Self {
        Self {
            node,
            catalog_feed,
            restore_writer,
            lag,
            source_watermarks,
            cuts: Mutex::default(),
            scans: Semaphore::new(MAX_SCANS),
        }
    }

    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalog_feed.current()
    }

    pub fn forget_removed_streams(&self, catalog: &Catalog) {
        self.cuts.lock().retain(|stream, _| catalog.current_view(*stream).is_some());
    }

    pub(super) async fn attempt(&self, job: Job) -> anyhow::Result<()> {
        let catalog = self.catalog();
        let Some(stream) = catalog.current_view(job.stream) else { return Ok(()) };
        let attempt = Attempt { catalog: &catalog, stream, incarnations: job.incarnations };
        match job.task {
            Task::Recover { losses, disrupted_at } => {
                let archived_offsets = self.archive_remaining_events(&attempt).await?;
                let recovery = Recovery { losses, disrupted_at, archived_offsets };
                let region = self.node.region.id();
                let change = StreamChange::RecordRecovery { region, recovery };
                self.check_no_loss(&attempt)?;
                self.change_stream(stream, change).await
            }
            Task::Compute { generation, origin } => {
                let Some(view) = catalog.view(generation) else { return Ok(()) };
                self.compute(&attempt, view, origin).await
            }
            Task::Switch { generation } => {
                let Some(view) = catalog.view(generation) else { return Ok(()) };
                self.switch(&attempt, view).await
            }
            Task::Erase { generation } => {
                let Some(view) = catalog.view(generation) else { return Ok(()) };
                let pause = erasures::check(self, &self.node, view, &catalog).await?;
                sleep(pause).await;
                Ok(())
            }
            Task::Repair { generation } => {
                let Some(view) = catalog.view(generation) else { return Ok(()) };
                late_deletions::check(self, view).await
            }
            Task::RemoveLeftovers { generation } => {
                let Some(view) = catalog.view(generation) else { return Ok(()) };
                self.check_leftovers(view).await
            }
            Task::RaiseIdCutoff => self.raise_id_cutoff(stream).await,
            Task::RecordOffsetsBeforeIds => {
                self.record_offsets_before_ids(stream, &catalog, job.incarnations).await
            }
        }
    }

    async fn compute(
        &self,
        attempt: &Attempt<'_>,
        view: &Arc<CatalogView>,
        origin: RegionId,
    ) -> anyhow::Result<()> {
        let node = &self.node;
        let build = &view.feed().expect("only views of streams are built").build;
        let own = list_own_slices(node, attempt.stream, attempt.catalog, &node.regional.latest());
        let slices = &own & &build.pending_slices[&origin];
        if slices.is_empty() {
            return Ok(());
        }
        let share = BuildShare { view: Arc::clone(view), origin, slices };
        let Some(history) = node.history.current() else {
            return self.finish_without_history(attempt, share).await;
        };
        self.make_cut(attempt, &history, build.revision).await?;
        let offsets_at_cut = self.read_offsets_at_cut(attempt, &share).await?;
        let _permit = self.scans.acquire().await?;
        let disk = Arc::clone(&node.disk);
        let events = EarlierEvents::open_stream(&history, disk, &share, attempt.catalog).await?;
        self.write_slices(attempt, share, events, offsets_at_cut).await
    }

    /// Reads the offsets of this region's sources, in the partitions with the numbers of the share's
    /// slices. The barriers must have been written.
    async fn read_offsets_at_cut(
        &self,
        attempt: &Attempt<'_>,
        share: &BuildShare,
    ) -> anyhow::Result<BTreeMap<SourceId, KafkaOffsets>> {
        let node = &self.node;
        let region = node.region.id();
        let registry = attempt.catalog.registry();
        let feed = share.view.feed().expect("only views of streams are built");
        let is_own = |id: &SourceId| {
            registry.sources.get(id).is_some_and(|source| {
                registry.builder_of(&feed.stream, source.region) == Some(region)
            })
        };
        let all_sources = feed.stream.stream.iter().flat_map(|stream| stream.topics.values());
        let sources: BTreeSet<_> = all_sources.copied().filter(is_own).collect();
        let cut = if self.has_bug(InjectedBug::BuildWithoutBarrier) {
            Revision(0)
        } else {
            feed.build.revision
        };
        self.read_offsets(feed.stream.id, sources, share.slices.clone(), cut).await
    }

    /// Reads the offsets of sources in partitions that have the barrier of revision `cut`.
    pub(super) async fn read_offsets(
        &self,
        stream: ViewId,
        sources: BTreeSet<SourceId>,
        partitions: BTreeSet<u8>,
        cut: Revision,
    ) -> anyhow::Result<BTreeMap<SourceId, KafkaOffsets>> {
        self.read_partitions(stream, move |reader| {
            let mut offsets = BTreeMap::<SourceId, KafkaOffsets>::new();
            for source in sources {
                for partition in &partitions {
                    let found = reader.read_offsets(StreamPartition(*partition), source, cut)?;
                    offsets.entry(source).or_default().0.extend(found.0);
                }
            }
            Ok(offsets)
        })
        .await
    }

    /// Reads this node's replicas of a stream on a thread that may wait for the disk.
    pub(super) async fn read_partitions<T: Send + 'static>(
        &self,
        stream: ViewId,
        read: impl FnOnce(&PartitionReader<'_>) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let node = Arc::clone(&self.node);
        let catalog = self.catalog();
        let job = move || {
            read(&PartitionReader {
                store: &node.store,
                catalog: &catalog,
                placement: &node.regional.latest(),
                region: node.region.id(),
                stream: catalog.current_view(stream).context("the stream was removed")?,
            })
        };
        self.node.components.blocking.run(job).await
    }

    /// Writes the barriers and flushes the history, unless another build has done so in time.
    async fn make_cut(
        &self,
        attempt: &Attempt<'_>,
        history: &History,
        revision: Revision,
    ) -> anyhow::Result<()> {
        let &Attempt { catalog, stream, incarnations } = attempt;
        let store_epoch = history.store_epoch;
        let shared = Arc::clone(self.cuts.lock().entry(stream.definition.id).or_default());
        let mut last = shared.lock().await;
        if last.is_some_and(|cut| {
            cut.revision >= revision
                && cut.incarnations == incarnations
                && cut.store_epoch == store_epoch
        }) {
            return Ok(());
        }
        if !self.has_bug(InjectedBug::BuildWithoutBarrier) {
            self.restore_writer.write_barriers(stream, incarnations).await?;
        }
        if stream.definition.event_ids().is_some()
            && stream.regions.len() > 1
            && !self.has_bug(InjectedBug::BuildBeforeRivals)
        {
            // The build must see each copy that can beat a past event. Other regions accept none once
            // they have the past events, and the second wait is for those that they have accepted by then.
            self.lag.wait_until_all_regions_are_complete(stream).await?;
            self.lag.wait_until_all_regions_are_complete(stream).await?;
        }
        if !self.has_bug(InjectedBug::BuildWithoutFlush) {
            history.flush_stream(stream, catalog).await?;
        }
        *last = Some(Cut { revision: catalog.definitions_revision(), incarnations, store_epoch });
        Ok(())
    }

    async fn write_slices(
        &self,
        attempt: &Attempt<'_>,
        share: BuildShare,
        mut events: EarlierEvents,
        offsets_at_cut: BTreeMap<SourceId, KafkaOffsets>,
    ) -> anyhow::Result<()> {
        let BuildShare { view, origin, slices: mut pending } = share;
        let kind = BatchKind::Events(EventBatch {
            origin: EventOrigin::WindowBuild { origin, version: STREAM_BUILD_VERSION },
            incarnations: attempt.incarnations,
        });
        let lacks_before_millis = events.lacks_before_millis;
        let mut reported_at = Instant::now();
        while !pending.is_empty() {
            let mut started = Instant::now();
            let rows = events.next().await?.unwrap_or_default();
            for rows in rows.chunks(ROWS_PER_WRITE) {
                self.write_rows(&view, rows, kind).await?;
                self.node.shard_status_table.background_pace().rest(started).await;
                started = Instant::now();
            }
            let slices: BTreeSet<u8> =
                pending.iter().copied().filter(|slice| events.has_passed_slice(*slice)).collect();
            let is_last = slices == pending;
            if is_last || !slices.is_empty() && reported_at.elapsed() >= REPORT_INTERVAL {
                self.check_no_loss(attempt)?;
                let remaining = &pending - &slices;
                let mut lists_with_long_texts = events.lists_with_long_texts.clone();
                if attempt.catalog.registry().format < ClusterFormat::SAFE_DEFAULTS {
                    lists_with_long_texts.clear();
                }
                let change = BuildChange::FinishSlices {
                    origin,
                    slices,
                    lacks_before_millis,
                    includes_history: true,
                    offsets_at_cut: offsets_at_cut.clone(),
                    lists_with_long_texts,
                };
                match self.change_build(&view, change).await {
                    Ok(()) => pending = remaining,
                    Err(error) if is_last => return Err(error),
                    // The next report includes these slices.
                    Err(error) => record_error(error),
                }
                reported_at = Instant::now();
            }
        }
        Ok(())
    }

    pub(super) async fn write_rows(
        &self,
        view: &CatalogView,
        rows: &[(EntityKey, Row)],
        kind: BatchKind,
    ) -> anyhow::Result<()> {
        let started = Instant::now();
        while let Err(error) = self.restore_writer.write_cells(view, rows, kind).await {
            ensure!(error.reason.is_temporary() && started.elapsed() < WRITE_PATIENCE, error);
            sleep(WRITE_PAUSE).await;
        }
        Ok(())
    }

    /// A new view starts empty, as its plan has said. A served view keeps its totals until the
    /// windows of the new generation have passed the missing events.
    async fn finish_without_history(
        &self,
        attempt: &Attempt<'_>,
        share: BuildShare,
    ) -> anyhow::Result<()> {
        let node = &self.node;
        self.restore_writer.write_barriers(attempt.stream, attempt.incarnations).await?;
        let offsets_at_cut = self.read_offsets_at_cut(attempt, &share).await?;
        let BuildShare { view, origin, slices } = share;
        let lacks_before_millis = node.clock().now().wall_millis();
        let change = BuildChange::FinishSlices {
            origin,
            slices,
            lacks_before_millis,
            includes_history: false,
            offsets_at_cut,
            lists_with_long_texts: BTreeSet::new(),
        };
        self.change_build(&view, change).await
    }

    async fn switch(&self, attempt: &Attempt<'_>, view: &CatalogView) -> anyhow::Result<()> {
        let ready_at_millis = view.feed().map_or(0, |feed| feed.build.ready_at_millis);
        if self.node.clock().now().wall_millis() < ready_at_millis {
            let message = format!(
                "a region has no object store, so the build counts only its new events, and ends \
                 at {} when the windows are full; to finish sooner, run `atoll region \
                 set-object-store`, and load the earlier events",
                format_micros(ready_at_millis.cast_signed() * 1_000)
            );
            return Err(BuildBlockedError(message).into());
        }
        let complete_at_millis = if self.has_bug(InjectedBug::SwitchBeforeArrival) {
            0
        } else {
            self.lag.wait_until_ready_to_switch(view).await?
        };
        self.check_no_loss(attempt)?;
        self.change_build(view, BuildChange::Complete { complete_at_millis }).await
    }

    /// Returns [`Recovery::archived_offsets`].
    async fn archive_remaining_events(
        &self,
        attempt: &Attempt<'_>,
    ) -> anyhow::Result<Option<BTreeMap<SourceId, KafkaOffsets>>> {
        let &Attempt { catalog, stream, incarnations } = attempt;
        let node = &self.node;
        let region = node.region.id();
        let state = stream.definition.stream.as_ref().expect("the job belongs to a stream");
        let may_follow_restore =
            state.complete_archives.is_empty() && !state.recoveries.contains_key(&region);
        if may_follow_restore && stream.regions.len() > 1 {
            // The backup's chunks and offsets may have been written in another region.
            self.lag.wait_until_all_regions_are_complete(stream).await?;
        }
        self.restore_writer.write_barriers(stream, incarnations).await?;
        let history =
            node.history.current().filter(|_| !self.has_bug(InjectedBug::NoBuildAfterLoss));
        let Some(history) = history else { return Ok(None) };
        let mut reader = StreamReader::open(&history, stream, catalog).await?;
        history.flush_stream(stream, catalog).await?;
        history::record_lost_import(&history, stream, catalog).await?;
        // The removal of a region or the move of a source takes no ids from the shards.
        let known_losses = state.recoveries.get(&region).map_or(0, |last| last.losses);
        if known_losses != node.regional.latest().losses()
            || state.restored_at == Some(state.disrupted_at)
        {
            self.restore_ids(&reader, stream, catalog, incarnations).await?;
        }
        if state.topics.is_empty() || self.has_bug(InjectedBug::ArchivedOffsetsIgnored) {
            return Ok(Some(BTreeMap::new()));
        }
        for &origin in catalog.registry().regions.keys() {
            // A store that is gone must not stop the sources forever. The builds report it.
            if catalog.registry().builder_of(&stream.definition, origin) == Some(region)
                && let Err(error) = reader.include_store_of(origin, &history, stream, catalog).await
            {
                tracing::warn!(%origin, "the history of another region cannot be read: {error:#}");
            }
        }
        let _permit = self.scans.acquire().await?;
        reader.find_last_offsets().await.map(Some)
    }

    fn check_no_loss(&self, attempt: &Attempt<'_>) -> anyhow::Result<()> {
        let incarnations = self.node.regional.latest().incarnations();
        ensure!(incarnations == attempt.incarnations, "a shard has lost data in the meantime");
        Ok(())
    }

    pub async fn change_build(
        &self,
        view: &CatalogView,
        change: BuildChange,
    ) -> anyhow::Result<()> {
        let generation = view.row_set;
        self.propose(RegistryRequest::ChangeBuild { view: view.definition.id, generation, change })
            .await
    }

    pub(super) async fn change_stream(
        &self,
        stream: &CatalogView,
        change: StreamChange,
    ) -> anyhow::Result<()> {
        self.propose(RegistryRequest::ChangeStream { stream: stream.definition.id, change }).await
    }

    async fn propose(&self, request: RegistryRequest) -> anyhow::Result<()> {
        self.node.global.change("atoll", None, request).await?;
        Ok(())
    }

    pub(super) fn has_bug(&self, bug: InjectedBug) -> bool {
        self.node.components.injected_bug.has(bug)
    }
}
