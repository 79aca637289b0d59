//! Makes one attempt at a job of a stream.

use super::{Job, Task, compute::LastCut, erasures, late_deletions, list_built_views};
use crate::{admin::lag::LagHandler, endpoints::catalog_feed::CatalogFeed, node::Node};
use anyhow::{Context as _, ensure};
use datapath::{lookup::source_watermarks::SourceWatermarks, write::writer::BatchKind};
use history::{BuildBlockedError, StreamReader};
use parking_lot::Mutex;
use proto::{
    conversion::value_text::format_micros,
    event_stream::{KafkaOffsets, StreamPartition},
    id::{Revision, SourceId, ViewId},
    injected_bug::InjectedBug,
    key::EntityKey,
    row::Row,
};
use registry::{
    Catalog, RegistryRequest,
    catalog::CatalogView,
    stream::{Recovery, StreamChange, build::BuildChange},
};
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
/// A write is repeated for this long, because a new attempt would have to read the history again.
const WRITE_PATIENCE: Duration = Duration::from_mins(1);
const WRITE_PAUSE: Duration = Duration::from_millis(250);

/// What the jobs of one node share.
pub struct StreamBuilder {
    pub(super) node: Arc<Node>,
    pub(super) catalog_feed: Arc<CatalogFeed>,
    pub(super) restore_writer: RestoreWriter,
    pub(super) lag: Arc<LagHandler>,
    pub(super) source_watermarks: Arc<SourceWatermarks>,
    pub(super) cuts: Mutex<BTreeMap<ViewId, LastCut>>,
    pub(super) scans: Semaphore,
}

/// The state of the cluster when an attempt began.
pub(super) struct Attempt<'a> {
    pub catalog: &'a Catalog,
    pub stream: &'a CatalogView,
    pub incarnations: u64,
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
            Task::Compute { origin, .. } => {
                self.compute(&attempt, list_built_views(job, &self.node, &catalog), origin).await
            }
            Task::Switch { .. } => {
                let Some(view) = list_built_views(job, &self.node, &catalog).pop() else {
                    return Ok(());
                };
                self.switch(&attempt, &view).await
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

    async fn switch(&self, attempt: &Attempt<'_>, view: &CatalogView) -> anyhow::Result<()> {
        let ready_at_millis = view.running_build().map_or(0, |build| build.ready_at_millis);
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
        self.change_running_build(view, BuildChange::Complete { complete_at_millis }).await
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

    pub(super) fn check_no_loss(&self, attempt: &Attempt<'_>) -> anyhow::Result<()> {
        let incarnations = self.node.regional.latest().incarnations();
        ensure!(incarnations == attempt.incarnations, "a shard has lost data in the meantime");
        Ok(())
    }

    pub async fn change_build(
        &self,
        view: &CatalogView,
        change: BuildChange,
    ) -> anyhow::Result<()> {
        let (view, generation) = (view.definition.id, view.row_set);
        self.propose(RegistryRequest::ChangeBuild { view, generation, patch: None, change }).await
    }

    /// Like [`Self::change_build`], for the build or the patch that is writing the generation.
    pub(super) async fn change_running_build(
        &self,
        view: &CatalogView,
        change: BuildChange,
    ) -> anyhow::Result<()> {
        let patch = view.running_patch();
        let (view, generation) = (view.definition.id, view.row_set);
        self.propose(RegistryRequest::ChangeBuild { view, generation, patch, change }).await
    }

    pub(super) async fn change_stream(
        &self,
        stream: &CatalogView,
        change: StreamChange,
    ) -> anyhow::Result<()> {
        self.propose(RegistryRequest::ChangeStream { stream: stream.definition.id, change }).await
    }

    async fn propose(&self, request: RegistryRequest) -> anyhow::Result<()> {
        let revision = self.node.global.change("atoll", None, request).await?;
        self.catalog_feed.wait_for_revision(revision).await;
        Ok(())
    }

    pub(super) fn has_bug(&self, bug: InjectedBug) -> bool {
        self.node.components.injected_bug.has(bug)
    }
}
