//! Pauses Kafka sources before a region accepts a data loss. The loss may include deletions, and a
//! source that reads its records again would bring the deleted data back before anybody has
//! repeated them.

use super::RecoveryHandler;
use datapath::error::ApiError;
use proto::{id::RegionId, reason::ErrorReason, version::OrderBy};
use raft::placement::{PlacementCommand, source::SourceCommand};
use registry::{Registry, source::Source};
use std::{sync::Arc, time::Duration};
use wire::v1;

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The sources of a region whose old records would count as new: events, and rows that are ordered
/// by write time.
fn list_risky_sources(registry: &Registry, region: RegionId) -> Vec<&Arc<Source>> {
    let is_risky = |source: &&Arc<Source>| {
        let mut views = registry.views_of_source(source.id);
        source.region == region
            && views.any(|view| view.events().is_some() || view.order_by == OrderBy::WriteTime)
    };
    registry.sources.values().filter(is_risky).collect()
}

impl RecoveryHandler {
    /// Pauses the sources if the request confirms the loss. Returns a note for each source.
    pub(super) async fn pause_sources(
        &self,
        request: &v1::RecoverRequest,
    ) -> Result<Vec<String>, ApiError> {
        if request.keep_sources_running {
            return Ok(Vec::new());
        }
        let catalog = self.node.global.catalog();
        let registry = catalog.registry();
        let placement = self.node.regional.latest();
        let mut notes = Vec::new();
        for source in list_risky_sources(registry, self.node.region.id()) {
            let name = &source.name;
            // A stopped source keeps its reason.
            let is_read =
                placement.sources.get(&source.id).is_none_or(|state| state.pause.is_none());
            if is_read && !request.accept_loss_of.is_empty() {
                let command = PlacementCommand::ChangeSource {
                    source: source.id,
                    command: SourceCommand::Pause,
                };
                self.node.regional.propose(&command, PROPOSE_TIMEOUT).await.map_err(|error| {
                    let message = format!("source {name} could not be paused: {error}");
                    ApiError::new(ErrorReason::NotReady, message)
                })?;
            }
            notes.push(format!(
                "the recovery pauses source {name}; repeat recent deletions, and then run `atoll \
                 ingest resume {name} --project {}`",
                registry.projects[&source.project]
            ));
        }
        Ok(notes)
    }
}
