//! Computes this node's slices of the builds and patches that have one cut, and writes their rows.

use super::{
    list_own_slices,
    steps::{Attempt, StreamBuilder},
};
use datapath::write::writer::{BatchKind, EventBatch, EventOrigin};
use history::{
    BuildShare, BuiltView, EarlierEvents, History, PatchRefusedError, STREAM_BUILD_VERSION,
};
use proto::{
    event_stream::KafkaOffsets,
    id::{RegionId, Revision, SourceId},
    injected_bug::InjectedBug,
};
use registry::{catalog::CatalogView, stream::build::BuildChange};
use runtime::workers::record_error;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

const ROWS_PER_WRITE: usize = 1_024;
/// Each report is a change of the registry, which reaches every node.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

/// Says that a stream's table contains all events from before a revision.
#[derive(Clone, Copy)]
pub(super) struct Cut {
    revision: Revision,
    incarnations: u64,
    store_epoch: u32,
}

/// Locked while a cut is made, so that the builds of several views share it.
pub(super) type LastCut = Arc<tokio::sync::Mutex<Option<Cut>>>;

impl StreamBuilder {
    /// The builds of all these views have the same cut. A failure of some views does not hold up the others.
    pub(super) async fn compute(
        &self,
        attempt: &Attempt<'_>,
        mut views: Vec<Arc<CatalogView>>,
        origin: RegionId,
    ) -> anyhow::Result<()> {
        let node = &self.node;
        let own = list_own_slices(node, attempt.stream, attempt.catalog, &node.regional.latest());
        let mut result = Ok(());
        while let Some(first) = views.first().cloned() {
            let views: Vec<_> = views.extract_if(.., |view| can_share_scan(view, &first)).collect();
            let builds = views.iter().filter_map(|view| view.running_build());
            let pending = builds.flat_map(|build| &build.pending_slices[&origin]);
            let slices = pending.filter(|slice| own.contains(slice)).copied().collect();
            result = result
                .and(self.compute_share(attempt, &BuildShare { views, origin, slices }).await);
        }
        result
    }

    async fn compute_share(&self, attempt: &Attempt<'_>, share: &BuildShare) -> anyhow::Result<()> {
        let cut = share.views[0].running_build().expect("only running builds are listed").revision;
        let is_patch = share.views[0].running_patch().is_some();
        let Some(history) = self.node.history.current() else {
            if is_patch {
                return self.give_up_patch(share, "a region has no object store").await;
            }
            return self.finish_without_history(attempt, share, cut).await;
        };
        self.make_cut(attempt, &history, cut).await?;
        let offsets_at_cut = self.read_offsets_at_cut(attempt, share, cut).await?;
        let _permit = self.scans.acquire().await?;
        let disk = Arc::clone(&self.node.disk);
        match Box::pin(EarlierEvents::open_stream(&history, disk, share, attempt.catalog)).await {
            Ok(mut events) => {
                self.write_slices(attempt, share, &mut events, offsets_at_cut).await?;
                events.obstacle.map_or(Ok(()), |obstacle| Err(obstacle.into()))
            }
            Err(error) => match error.downcast_ref() {
                Some(PatchRefusedError(reason)) => self.give_up_patch(share, reason).await,
                None => Err(error),
            },
        }
    }

    async fn give_up_patch(&self, share: &BuildShare, reason: &str) -> anyhow::Result<()> {
        for view in &share.views {
            let change = BuildChange::GiveUpPatch { reason: reason.to_owned() };
            self.change_running_build(view, change).await?;
        }
        Ok(())
    }

    /// Reads the offsets of this region's sources, in the partitions with the numbers of the share's
    /// slices. The barriers must have been written.
    async fn read_offsets_at_cut(
        &self,
        attempt: &Attempt<'_>,
        share: &BuildShare,
        cut: Revision,
    ) -> anyhow::Result<BTreeMap<SourceId, KafkaOffsets>> {
        let node = &self.node;
        let region = node.region.id();
        let registry = attempt.catalog.registry();
        let feed = share.views[0].feed().expect("only views of streams are built");
        let is_own = |id: &SourceId| {
            registry.sources.get(id).is_some_and(|source| {
                registry.builder_of(&feed.stream, source.region) == Some(region)
            })
        };
        let all_sources = feed.stream.stream.iter().flat_map(|stream| stream.topics.values());
        let sources: BTreeSet<_> = all_sources.copied().filter(is_own).collect();
        let cut = if self.has_bug(InjectedBug::BuildWithoutBarrier) { Revision(0) } else { cut };
        self.read_offsets(feed.stream.id, sources, share.slices.clone(), cut).await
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
        share: &BuildShare,
        events: &mut EarlierEvents,
        offsets_at_cut: BTreeMap<SourceId, KafkaOffsets>,
    ) -> anyhow::Result<()> {
        let origin = share.origin;
        let kind = BatchKind::Events(EventBatch {
            origin: EventOrigin::WindowBuild { origin, version: STREAM_BUILD_VERSION },
            incarnations: attempt.incarnations,
        });
        let mut pending = share.slices.clone();
        let mut reported_at = Instant::now();
        while !pending.is_empty() {
            let mut started = Instant::now();
            let rows = events.next().await?.unwrap_or_default();
            for (built, rows) in events.views.iter().zip(rows) {
                for rows in rows.chunks(ROWS_PER_WRITE) {
                    self.write_rows(&built.view, rows, kind).await?;
                    self.node.shard_status_table.background_pace().rest(started).await;
                    started = Instant::now();
                }
            }
            let slices: BTreeSet<u8> =
                pending.iter().copied().filter(|slice| events.has_passed_slice(*slice)).collect();
            let is_last = slices == pending;
            if is_last || !slices.is_empty() && reported_at.elapsed() >= REPORT_INTERVAL {
                self.check_no_loss(attempt)?;
                match self.report_slices(&events.views, origin, &slices, &offsets_at_cut).await {
                    Ok(()) => pending = &pending - &slices,
                    Err(error) if is_last => return Err(error),
                    // The next report includes these slices.
                    Err(error) => record_error(error),
                }
                reported_at = Instant::now();
            }
        }
        Ok(())
    }

    async fn report_slices(
        &self,
        views: &[BuiltView],
        origin: RegionId,
        slices: &BTreeSet<u8>,
        offsets_at_cut: &BTreeMap<SourceId, KafkaOffsets>,
    ) -> anyhow::Result<()> {
        for built in views {
            let mut lists_with_long_texts = built.lists_with_long_texts.clone();
            if !self.catalog().registry().has_safe_defaults() {
                lists_with_long_texts.clear();
            }
            let change = BuildChange::FinishSlices {
                origin,
                slices: slices.clone(),
                lacks_before_millis: built.lacks_before_millis,
                includes_history: true,
                offsets_at_cut: offsets_at_cut.clone(),
                lists_with_long_texts,
            };
            self.change_running_build(&built.view, change).await?;
        }
        Ok(())
    }

    /// A new view starts empty, as its plan has said. A served view keeps its totals until the
    /// windows of the new generation have passed the missing events.
    async fn finish_without_history(
        &self,
        attempt: &Attempt<'_>,
        share: &BuildShare,
        cut: Revision,
    ) -> anyhow::Result<()> {
        self.restore_writer.write_barriers(attempt.stream, attempt.incarnations).await?;
        let change = BuildChange::FinishSlices {
            origin: share.origin,
            slices: share.slices.clone(),
            offsets_at_cut: self.read_offsets_at_cut(attempt, share, cut).await?,
            lacks_before_millis: self.node.clock().now().wall_millis(),
            includes_history: false,
            lists_with_long_texts: BTreeSet::new(),
        };
        for view in &share.views {
            self.change_running_build(view, change.clone()).await?;
        }
        Ok(())
    }
}

/// A view with short windows can have ignored an old load, and then starts its patch from other loads.
fn can_share_scan(one: &CatalogView, other: &CatalogView) -> bool {
    let [one, other] =
        [one, other].map(|view| view.feed().map(|feed| (&feed.loads, &feed.patch_loads)));
    one == other
}
