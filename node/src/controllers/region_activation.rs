//! Activates a region that was created together with the cluster: once all its shards are placed,
//! the leader of its placement group sets it to active in the registry. A region that is added
//! later has to meet more conditions, see `region_operations`.

use metadata::group::MetadataGroup;
use proto::{environment::Clock, id::RegionId};
use raft::placement::Placement;
use registry::{Registry, RegistryCommand, RegistryOutcome, RegistryRequest, region::RegionState};
use runtime::workers::record_error;
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// How long one attempt waits for a quorum.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the conditions are checked while the region is joining.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often the region's state is checked once it is no longer joining.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Activates the region once it can be, and watches its state for as long as the node runs.
pub async fn run(
    region: RegionId,
    global: MetadataGroup<Registry>,
    regional: MetadataGroup<Placement>,
    clock: Arc<dyn Clock>,
) {
    let mut registries = global.watch();
    loop {
        let is_joining = is_joining(&registries.borrow_and_update(), region);
        if !is_joining {
            // Checks again after a change or after the interval.
            let _ = timeout(IDLE_CHECK_INTERVAL, registries.changed()).await;
            continue;
        }
        if regional.status().is_leader && has_all_primaries(&regional.latest()) {
            activate(region, &global, &*clock).await;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn is_joining(registry: &Registry, id: RegionId) -> bool {
    let region = registry.regions.get(&id);
    region.is_some_and(|region| region.state == RegionState::Joining && region.operation.is_none())
}

/// Whether every shard of the region has a primary.
fn has_all_primaries(placement: &Placement) -> bool {
    placement
        .policy
        .map(|policy| usize::from(policy.shards))
        .is_some_and(|shards| placement.shards.len() >= shards)
}

async fn activate(region: RegionId, global: &MetadataGroup<Registry>, clock: &dyn Clock) {
    let command = RegistryCommand {
        idempotency_key: None,
        author: "atoll".into(),
        at_millis: clock.now().wall_millis(),
        request: RegistryRequest::SetRegionState {
            region,
            expected_state: RegionState::Joining,
            new_state: RegionState::Active,
        },
    };
    match global.propose(&command, PROPOSE_TIMEOUT).await {
        Ok(applied) => match applied.outcome {
            RegistryOutcome::Done { .. } => tracing::info!("the region is active"),
            RegistryOutcome::Refused { refusals, .. } => {
                tracing::info!(?refusals, "the registry refused to activate the region; retrying");
            }
        },
        Err(error) => {
            tracing::info!(%error, "the region could not be activated yet; retrying");
            record_error(error);
        }
    }
}
