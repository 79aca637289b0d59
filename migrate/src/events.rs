//! Brings the events of converted views into the tables of their streams.
//!
//! Release 0.2.0 logged the events of a view beside its totals (`log`), and archived them in a
//! table of that view (`archive`). Each region archives what its logs still have, and then copies
//! its events from that table (`import`). Builds, loads, training sets and Kafka sources wait until
//! all regions have done so.

mod archive;
mod import;
mod log;

pub use archive::encode_logged_events;

use crate::registry::{
    conversion::{
        ConversionPhase, ConversionStep, ConvertView, FinishedImport, conversion_phase,
        was_converted_at_once,
    },
    regions_with_unlisted_deletions,
};
use anyhow::{Context as _, ensure};
use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use history::RegionHistory;
use import::{ImportedEvents, import_events};
use metadata::{group::MetadataGroup, registry_client::RegistryClient};
use proto::{
    event_stream::{KafkaOffset, KafkaOffsets},
    id::{RegionId, SourceId, ViewId},
};
use raft::placement::Placement;
use registry::{Catalog, catalog::CatalogView, region::RegionState, state::View};
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::{Instant, sleep};

/// Each import needs memory and a thread. With two, a long one does not hold up the short ones.
const MAX_IMPORTS: usize = 2;

/// What an import needs to know about the links between regions.
#[async_trait]
pub trait Replication: Send + Sync {
    /// Waits until each region that serves a view has every write that was acknowledged before this call.
    async fn wait_until_complete(&self, view: &CatalogView) -> anyhow::Result<()>;
}

/// Imports old events while this node leads its region. Two nodes can safely do that at once.
#[derive(Clone)]
pub struct Importer {
    pub region: RegionId,
    pub global: Arc<RegistryClient>,
    pub regional: MetadataGroup<Placement>,
    pub history: Arc<RegionHistory>,
    pub replication: Arc<dyn Replication>,
}

impl Importer {
    /// The name of the worker, whose error says why imports do not finish.
    pub const WORKER: &str = "view-conversion";

    pub async fn run(self) -> anyhow::Result<()> {
        let mut catalogs = self.global.catalogs();
        loop {
            catalogs.wait_for(|catalog| !self.list_imports(catalog).is_empty()).await?;
            self.regional.wait_until_leader().await;
            self.finish_imports().await;
        }
    }

    async fn finish_imports(&self) {
        let began = Instant::now();
        loop {
            let imports = self.list_imports(&self.global.catalog());
            if imports.is_empty() || !self.regional.status().is_leader {
                return;
            }
            let attempt = async |(view, origin)| {
                crate::report_failure(self.import(view, origin).await, began);
            };
            stream::iter(imports).for_each_concurrent(MAX_IMPORTS, attempt).await;
            sleep(crate::RETRY_PAUSE).await;
        }
    }

    /// The views with events that this region must import, each with the region that accepted them.
    fn list_imports(&self, catalog: &Catalog) -> Vec<(ViewId, RegionId)> {
        let registry = catalog.registry();
        if registry.restore_progress.is_some() {
            return Vec::new();
        }
        let find_import = |view: &Arc<View>| {
            let ConversionPhase::Importing { origins } = conversion_phase(registry, view)? else {
                return None;
            };
            let stream = registry.stored_view(view.stream_id()?)?;
            let is_own = |id: &&RegionId| registry.builder_of(stream, **id) == Some(self.region);
            Some((view.id, *origins.iter().find(is_own)?))
        };
        registry.views.values().filter_map(find_import).collect()
    }

    async fn import(&self, id: ViewId, origin: RegionId) -> anyhow::Result<()> {
        let catalog = self.global.catalog();
        let view = catalog.current_view(id).context("the view was removed")?;
        // Until then, the import could bring the events of a deleted key back.
        ensure!(
            regions_with_unlisted_deletions(catalog.registry(), &view.definition).is_empty(),
            "not all regions have listed the deleted keys of view {} yet; start all regions, and \
             see the worker erasure-upgrade in `atoll status --workers`",
            view.definition.label()
        );
        // The last deletions of another region may have been listed only there.
        self.replication.wait_until_complete(view).await?;
        let checkpoints = self.read_checkpoints(view, &catalog);
        let imported = self.copy_events(view, origin, &checkpoints, &catalog).await?;
        let mut last_offsets = imported.last_offsets;
        last_offsets.extend(checkpoints);
        let import = FinishedImport {
            origin,
            first_loaded_event: imported.load.map(|load| load.first_event),
            loaded_event_count: imported.load.map_or(0, |load| load.event_count),
            last_offsets,
            has_uncounted_events: imported.has_uncounted_events,
        };
        let request = ConvertView { view: id, step: ConversionStep::FinishImport(import) };
        self.global.change("atoll", None, request.into()).await?;
        Ok(())
    }

    async fn copy_events(
        &self,
        view: &CatalogView,
        origin: RegionId,
        checkpoints: &BTreeMap<SourceId, KafkaOffsets>,
        catalog: &Catalog,
    ) -> anyhow::Result<ImportedEvents> {
        let Some(history) = self.history.current() else {
            return Ok(ImportedEvents::default());
        };
        ensure!(
            !history.lacks_earlier_history(),
            "the history from before the restore is not copied yet; see `atoll history status`"
        );
        let closed_at_millis =
            view.definition.imported_through_millis().context("the old table is still open")?;
        if catalog.registry().regions[&origin].state == RegionState::Evacuated {
            // Such a region may be shut down. If it runs, it archives its last writes by itself.
            let archived_after = 2 * history.config.interval;
            sleep(archived_after.saturating_sub(history.age_of(closed_at_millis))).await;
        }
        if view.definition.history().is_some() {
            history.flush_stream(view, catalog).await?;
        }
        let stream = view.definition.stream_id().and_then(|id| catalog.current_view(id));
        let stream = stream.context("the view was removed")?;
        // This includes the erasure lists, which the import applies.
        history.flush_stream(stream, catalog).await?;
        // The stream has taken events before its lists knew the keys that were deleted earlier.
        history.blank_erased_events(stream, catalog).await?;
        history::record_lost_import(&history, stream, catalog).await?;
        import_events(&history, view, stream, origin, checkpoints, catalog).await
    }

    /// Returns the Kafka records up to which this region had written all events of a view. The old
    /// table may have later ones, but with holes from a batch that was half written. So the stream
    /// reads those again, and each key skips the records that it has counted.
    ///
    /// The checkpoints cannot move meanwhile, because a source is not read during an import.
    fn read_checkpoints(
        &self,
        view: &CatalogView,
        catalog: &Catalog,
    ) -> BTreeMap<SourceId, KafkaOffsets> {
        let mut last_offsets = BTreeMap::<SourceId, KafkaOffsets>::new();
        if !was_converted_at_once(&view.definition) {
            return last_offsets;
        }
        let placement = self.regional.latest();
        let old_rows = view.definition.id.first_generation();
        for source in view.feed().into_iter().flat_map(|feed| feed.stream.sources()) {
            let is_read_here = catalog.registry().sources[&source].region == self.region;
            let Some(state) = placement.sources.get(&source).filter(|_| is_read_here) else {
                continue;
            };
            for (partition, checkpoint) in &state.checkpoints {
                if checkpoint.events.as_ref().is_some_and(|pass| pass.views.contains(&old_rows))
                    && let Some(offset) = checkpoint.next_offset.checked_sub(1)
                {
                    let last = KafkaOffset { topic: checkpoint.topic.hash(), offset };
                    last_offsets.entry(source).or_default().0.insert(*partition, last);
                }
            }
        }
        last_offsets
    }
}
