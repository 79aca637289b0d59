//! Enforces the removal of nodes. `atoll node remove` records a node in the placement of its
//! region. Once the node has lost its votes, the region refuses its connections, and the leader of
//! the region copies the record to the registry, for the other regions.

use metadata::group::MetadataGroup;
use peer::security::{Removal, RemovedNodeSet};
use proto::{environment::Clock, id::NodeId};
use raft::placement::Placement;
use registry::{Registry, RegistryCommand, RegistryRequest};
use runtime::wait_for_next_period;
use runtime::workers::record_error;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// How often the removals are checked. A change of voters changes no state that could be watched.
const CHECK_INTERVAL: Duration = Duration::from_millis(1_000);
/// How long one attempt waits for a quorum.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Passes the removals in the metadata to the connections of this node.
#[derive(Clone)]
pub struct RemovalEnforcer {
    pub global: MetadataGroup<Registry>,
    pub regional: MetadataGroup<Placement>,
    pub removed_nodes: RemovedNodeSet,
    pub clock: Arc<dyn Clock>,
}

impl RemovalEnforcer {
    /// Runs for as long as the node does.
    pub async fn run(self) {
        loop {
            let registry = self.global.latest();
            let placement = self.regional.latest();
            let in_registry = &registry.access.removed_nodes;
            let only_in_region = placement.removed_nodes.difference(in_registry);
            let only_in_region = only_in_region.filter(|node| {
                let voters = [self.global.voters(), self.regional.voters()];
                has_no_vote(**node, voters.map(|voters| voters.into_keys().collect()))
            });
            let only_in_region: Vec<NodeId> = only_in_region.copied().collect();
            for node in in_registry.iter().chain(&only_in_region) {
                self.removed_nodes.insert(*node, Removal::Permanent);
            }
            for node in registry.access.retired_gateways.keys() {
                self.removed_nodes.insert(*node, Removal::Retired);
            }
            if let Some(node) = only_in_region.first()
                && self.regional.status().is_leader
            {
                self.record_in_registry(*node).await;
            }
            wait_for_next_period(CHECK_INTERVAL).await;
        }
    }

    async fn record_in_registry(&self, node: NodeId) {
        let command = RegistryCommand {
            idempotency_key: None,
            author: "atoll".into(),
            at_millis: self.clock.now().wall_millis(),
            request: RegistryRequest::RecordNodeRemoval { node },
        };
        if let Err(error) = self.global.propose(&command, PROPOSE_TIMEOUT).await {
            tracing::info!(%node, %error, "the other regions could not be told of a removed node yet; retrying");
            record_error(error);
        }
    }
}

/// Whether a node is known to vote in none of the groups. An empty set means that the voters are
/// unknown. A group may need the vote of a removed node to take that vote away: with two voters,
/// refusing one of them would stop the group for good.
fn has_no_vote(node: NodeId, groups: [BTreeSet<NodeId>; 2]) -> bool {
    groups.iter().all(|voters| !voters.is_empty() && !voters.contains(&node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_refused_only_once_it_is_known_to_vote_in_neither_group() {
        let is_refused = |global: &[u64], regional: &[u64]| {
            let voters = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
            has_no_vote(NodeId(2), [voters(global), voters(regional)])
        };
        assert!(is_refused(&[1], &[1, 3]));
        assert!(!is_refused(&[1, 2], &[1]));
        assert!(!is_refused(&[1], &[1, 2]));
        assert!(!is_refused(&[], &[1]));
    }
}
