//! Pauses Kafka sources before a region accepts a data loss. The loss may include deletions, and a
//! source that reads its records again would bring the deleted data back before anybody has
//! repeated them.

use super::RecoveryHandler;
use datapath::error::ApiError;
use proto::{id::RegionId, reason::ErrorReason, version::OrderBy};
use raft::placement::{Placement, PlacementCommand, source::SourceCommand};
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

/// What a recovery does to the sources of its region.
#[derive(Default)]
pub(super) struct SourcePauses {
    commands: Vec<PlacementCommand>,
    /// One for each source that the operator must resume.
    pub notes: Vec<String>,
}

impl SourcePauses {
    fn plan(registry: &Registry, region: RegionId, placement: &Placement) -> Self {
        let mut pauses = Self::default();
        for source in list_risky_sources(registry, region) {
            // A stopped source keeps its reason.
            if placement.sources.get(&source.id).is_none_or(|state| state.pause.is_none()) {
                let command = SourceCommand::Pause;
                pauses.commands.push(PlacementCommand::ChangeSource { source: source.id, command });
            }
            let name = &source.name;
            pauses.notes.push(format!(
                "the recovery pauses source {name}; repeat recent deletions, and then run `atoll \
                 ingest resume {name} --project {}`",
                registry.projects[&source.project]
            ));
        }
        pauses
    }

    /// The first commands of a rebuilt group. The sources are paused before `loss` lets any shard
    /// continue, and even if the request fails after the rebuild.
    pub(super) fn followed_by(&self, loss: PlacementCommand) -> Vec<PlacementCommand> {
        self.commands.iter().cloned().chain([loss]).collect()
    }
}

impl RecoveryHandler {
    pub(super) fn plan_source_pauses(&self, request: &v1::RecoverRequest) -> SourcePauses {
        if request.keep_sources_running {
            return SourcePauses::default();
        }
        let catalog = self.node.global.catalog();
        SourcePauses::plan(catalog.registry(), self.node.region.id(), &self.node.regional.latest())
    }

    /// Pauses the sources if the request confirms the loss. Returns a note for each source.
    pub(super) async fn pause_sources(
        &self,
        request: &v1::RecoverRequest,
    ) -> Result<Vec<String>, ApiError> {
        let pauses = self.plan_source_pauses(request);
        if !request.accept_loss_of.is_empty() {
            for command in &pauses.commands {
                self.node.regional.propose(command, PROPOSE_TIMEOUT).await.map_err(|error| {
                    let message = format!("the region's sources could not be paused: {error}");
                    ApiError::new(ErrorReason::NotReady, message)
                })?;
            }
        }
        Ok(pauses.notes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::test_fixtures;
    use proto::id::NodeId;

    const DEFINITIONS: &str = "
project: shop
entities: [{ name: user, keys: [{ name: id, type: int64 }] }]
sources: [{ name: feed, topic: feed, brokers: lab }]
views:
  - name: activity
    entity: user
    events: { sources: [feed], fields: [{ name: action, type: string }] }
    features: [{ name: clicks, aggregate: count, window: 30d }]";

    #[test]
    fn rebuilt_group_pauses_the_sources_before_any_shard_continues() {
        let catalog = registry::testing::catalog_with(&["eu"], DEFINITIONS);
        let mut placement = test_fixtures::region(3, &[&[1, 2]]);
        let pauses = SourcePauses::plan(catalog.registry(), RegionId(1), &placement);
        let loss = PlacementCommand::AbandonNodes { nodes: [NodeId(1), NodeId(3)].into() };
        let mut states = Vec::new();
        for command in pauses.followed_by(loss) {
            placement.apply(command);
            let paused = placement.sources.values().filter(|state| state.pause.is_some());
            states.push((paused.count(), placement.losses()));
        }
        assert_eq!(states, [(1, 0), (1, 1)]);
    }
}
