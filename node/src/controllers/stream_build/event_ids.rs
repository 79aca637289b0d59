//! The jobs of a stream with an `event_id`: they raise its cutoff, note which Kafka records precede its
//! ids, give lost ids back to the shards, and ask for a build if a duplicate has left something behind.

use super::{list_own_slices, steps::StreamBuilder};
use anyhow::Context as _;
use datapath::{
    deadline::MonotonicInstant,
    write::writer::{BatchKind, EventBatch, EventOrigin},
};
use history::{STREAM_BUILD_VERSION, StreamReader};
use proto::{
    event_stream::{EventIdHash, StreamPartition},
    hlc::Hlc,
    id::FeatureId,
    injected_bug::InjectedBug,
    row::{Cell, CellValue, Row},
    time::EventTime,
    version::CellVersion,
};
use registry::{
    Catalog,
    catalog::CatalogView,
    stream::{StreamChange, build::BuildChange},
};
use runtime::wait_for_next_period;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

const CUTOFF_INTERVAL: Duration = Duration::from_secs(2);
const LEFTOVERS_INTERVAL: Duration = Duration::from_secs(5);

impl StreamBuilder {
    /// Raises the cutoff once, if that is due.
    pub(super) async fn raise_id_cutoff(&self, stream: &CatalogView) -> anyhow::Result<()> {
        let ids = stream.definition.event_ids().context("the stream has no ids")?;
        let now = EventTime::saturating(self.node.clock().now().wall_micros);
        if ids.next_cutoff(now).is_some()
            && let Some(lag) = self.find_largest_lag(stream).await
            && ids.next_cutoff(now.minus(lag)).is_some()
        {
            let change = StreamChange::RaiseIdCutoff { complete_through: now.minus(lag) };
            self.change_stream(stream, change).await?;
        }
        wait_for_next_period(CUTOFF_INTERVAL).await;
        Ok(())
    }

    /// How far the slowest source or region is behind. `None` if that is unknown.
    async fn find_largest_lag(&self, stream: &CatalogView) -> Option<Duration> {
        if self.has_bug(InjectedBug::CutoffIgnoresLag) {
            return Some(Duration::ZERO);
        }
        let now_micros = self.node.clock().now().monotonic_micros();
        let mut lag = self.lag.find_largest_staleness(stream).await?;
        // A source that has just caught up may have written old events that are still on their way.
        let replicated = MonotonicInstant(now_micros.checked_sub(lag.as_micros() as u64)?);
        for source in stream.definition.sources() {
            lag =
                lag.max(self.source_watermarks.complete_as_of(source, replicated)?.age(now_micros));
        }
        Some(lag)
    }

    /// Reports the last Kafka records of this node's partitions, once they can get no more without ids.
    pub(super) async fn record_offsets_before_ids(
        &self,
        stream: &CatalogView,
        catalog: &Catalog,
        incarnations: u64,
    ) -> anyhow::Result<()> {
        let region = self.node.region.id();
        let state = stream.definition.stream.as_ref().expect("the job belongs to a stream");
        let ids = state.ids.as_ref().context("the stream has no ids")?;
        let Some(unreported) = ids.unreported_partitions.get(&region) else { return Ok(()) };
        let partitions = unreported
            & &list_own_slices(&self.node, stream, catalog, &self.node.regional.latest());
        if partitions.is_empty() {
            return Ok(());
        }
        self.restore_writer.write_barriers(stream, incarnations).await?;
        // The sources of other regions may already be writing records with ids.
        let mut sources: BTreeSet<_> = state.topics.values().copied().collect();
        sources.retain(|id| {
            catalog.registry().sources.get(id).is_some_and(|source| source.region == region)
        });
        if self.has_bug(InjectedBug::OffsetsBeforeIdsIgnored) {
            sources.clear();
        }
        let offsets =
            self.read_offsets(stream.definition.id, sources, partitions.clone(), ids.since).await?;
        self.change_stream(
            stream,
            StreamChange::RecordOffsetsBeforeIds { region, partitions, offsets },
        )
        .await
    }

    /// Writes the ids of the archived events again. Without those that a data loss or a restore has
    /// taken, a further copy would count beside the one that the next build finds.
    pub(super) async fn restore_ids(
        &self,
        reader: &StreamReader,
        stream: &CatalogView,
        catalog: &Catalog,
        incarnations: u64,
    ) -> anyhow::Result<()> {
        let ids = stream.definition.event_ids().and_then(|ids| catalog.view(ids.row_set));
        let Some(ids) = ids else { return Ok(()) };
        if self.has_bug(InjectedBug::RecoveryWithoutIds) {
            return Ok(());
        }
        let origin = self.node.region.id();
        let kind = BatchKind::Events(EventBatch {
            origin: EventOrigin::WindowBuild { origin, version: STREAM_BUILD_VERSION },
            incarnations,
        });
        let to_row = move |(id, event_time): (EventIdHash, EventTime)| {
            let version = CellVersion { event_time, write_time: Hlc::ZERO, origin };
            let mut row = Row::default();
            row.set(
                FeatureId(0),
                Cell::Latest { version, content: CellValue::Value(Default::default()) },
            );
            (id.row_key().encode(), row)
        };
        let write = move |recent: Vec<(EventIdHash, EventTime)>| async move {
            let rows: Vec<_> = recent.into_iter().map(to_row).collect();
            self.write_rows(ids, &rows, kind).await
        };
        reader.visit_recent_ids(stream, write).await
    }

    /// Checks the served generation of a view once, in the partitions that this node leads.
    pub(super) async fn check_leftovers(&self, view: &Arc<CatalogView>) -> anyhow::Result<()> {
        wait_for_next_period(LEFTOVERS_INTERVAL).await;
        // Without a history, the leftovers would leave their windows before a build could end.
        if self.node.history.current().is_none() || self.has_bug(InjectedBug::LeftoversIgnored) {
            return Ok(());
        }
        let aggregate = view.as_aggregate().expect("only views of streams are built");
        let feed = view.feed().expect("only views of streams are built");
        let (revision, has_inverse) = (feed.build.revision, aggregate.stored.schema.has_inverse());
        let node = Arc::clone(&self.node);
        let is_affected = self.read_partitions(feed.stream.id, move |reader| {
            for partition in list_own_slices(&node, reader.stream, reader.catalog, reader.placement)
            {
                let leftovers = reader.read_leftovers(StreamPartition(partition))?;
                if revision <= leftovers.of_whole_copy
                    || revision <= leftovers.of_different_copy && !has_inverse
                {
                    return Ok(true);
                }
            }
            Ok(false)
        });
        if is_affected.await? {
            self.change_build(view, BuildChange::Erase).await?;
        }
        Ok(())
    }
}
