//! Stops and resumes writes when the registry drains this region or lets it rejoin. The primaries
//! log the state, so that later primaries know it too.

use super::{ShardDriver, admit::Refusal};
use proto::{
    id::ShardId,
    reason::{ErrorReason, RequestError},
};
use registry::{
    region::{Region, RegionState},
    state::ALL_REGIONS,
};
use replication::{ReplicaEvent, ReplicaProtocol, streams::DrainState, write::ShardWriteError};
use std::time::Duration;

/// How long a caller should wait while a newly founded region becomes active.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Returns the drain state that the logs of a region's shards should have. `None` while the region
/// joins: the logs keep their state.
fn target_drain_state(region: &Region) -> Option<DrainState> {
    let is_ended = match region.state {
        RegionState::Joining => return None,
        RegionState::Active | RegionState::Recovering => false,
        RegionState::Draining
        | RegionState::Evacuated
        | RegionState::Lost
        | RegionState::Removed => true,
    };
    let revision = region.state_revision;
    Some(DrainState { revision, is_ended })
}

impl ShardDriver {
    fn own_region(&self) -> Option<&Region> {
        let regions = &self.catalog.registry().regions;
        regions.get(&self.host.region).map(AsRef::as_ref)
    }

    /// Ends the replication streams of shards whose logs do not record the end yet, or resumes
    /// them.
    pub(super) fn update_drain_state(&mut self) {
        let Some(target) = self.own_region().and_then(target_drain_state) else {
            return;
        };
        let is_behind = |replica: &ReplicaProtocol| {
            let state = replica.drain_state();
            let never_ended = state == DrainState::default() && !target.is_ended;
            replica.can_append() && state.revision < target.revision && !never_ended
        };
        let behind: Vec<ShardId> = self
            .replicas
            .iter()
            .filter(|(_, replica)| is_behind(replica))
            .map(|(shard, _)| *shard)
            .collect();
        for shard in behind {
            self.step(shard, ReplicaEvent::DrainStateChanged(target, ALL_REGIONS));
        }
    }

    /// Refuses a write early if the region does not accept writes.
    pub(super) fn check_not_drained(&self) -> Result<(), Refusal> {
        let Some(region) = self.own_region() else {
            return Ok(());
        };
        if region.state.accepts_writes() {
            return Ok(());
        }
        let name = &region.settings.name;
        // A region that was founded with the cluster becomes active by itself.
        let is_starting = region.state == RegionState::Joining && region.operation.is_none();
        let (reason, retry_after) = if is_starting {
            (ErrorReason::NotReady, Some(RETRY_AFTER))
        } else {
            (ErrorReason::NoWritesHere, None)
        };
        let message = format!(
            "region {name} is {} and does not accept writes; send the write to another region",
            region.state.name()
        );
        let error = RequestError::new(reason, message);
        Err(Refusal { error, retry_after })
    }

    /// Converts the error for the caller. If the region has rejoined, its streams resume within
    /// moments, so the caller should retry.
    pub(super) fn to_request_error(
        &self,
        shard: Option<ShardId>,
        error: ShardWriteError,
    ) -> RequestError {
        let has_rejoined = || {
            let replica = self.replicas.get(&shard?)?;
            let region = self.own_region()?;
            Some(
                region.state.accepts_writes()
                    && replica.drain_state().revision < region.state_revision,
            )
        };
        match error {
            ShardWriteError::RegionDrained if has_rejoined() == Some(true) => RequestError::new(
                ErrorReason::NotReady,
                "the region has rejoined and accepts writes in a moment; try again",
            ),
            error => RequestError::new(error.reason(), error.to_string()),
        }
    }
}
