//! Chooses the voters of the global group, on its leader, so that they are spread over the regions.
//! The controller of the placement group does the same for the regional group.
//!
//! The candidates of this region are the nodes in its placement, whose liveness is known by gossip.
//! Those of other regions come from the region directory, and some of them are called to see
//! whether they answer.

mod other_regions;

use super::placement_driver::{change_voters, maintain_voters, set_voters};
use crate::membership::gossip::liveness::Liveness;
use futures::future::join_all;
use metadata::{group::MetadataGroup, region_directory::RegionDirectory};
use peer::Mesh;
use proto::id::NodeId;
use raft::{
    group::PeerAddress,
    placement::{
        Placement,
        voters::{VoterCandidate, VoterSpread, has_replacement, retain_leader, select_voters},
    },
};
use registry::Registry;
use runtime::wait_for_next_period;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// How often the leader checks the voters.
const CHECK_INTERVAL: Duration = Duration::from_millis(1_000);
/// A voter that does not respond for this long may be replaced.
const REPLACE_AFTER: Duration = Duration::from_secs(60);
/// A voter that does not respond for this long may be replaced if another node has taken over its
/// name. The time covers two unanswered probes.
const REPLACE_RENAMED_AFTER: Duration = Duration::from_secs(3);

/// Manages the voters of the global group.
#[derive(Clone)]
pub struct VoterManager {
    /// The global group.
    pub global: MetadataGroup<Registry>,
    /// The placement group, which has the nodes of this region.
    pub regional: MetadataGroup<Placement>,
    /// The connections to other nodes.
    pub mesh: Arc<Mesh>,
    /// The name of this region, which is the location of its voters.
    pub region: String,
    /// The liveness of this region's nodes.
    pub liveness: Liveness,
    /// The nodes of other regions.
    pub region_directory: RegionDirectory,
}

/// The responses of candidates that the leader has observed.
struct CandidateObservations {
    /// When this node became leader.
    leader_since: Instant,
    /// When each candidate last responded.
    last_response: BTreeMap<NodeId, Instant>,
    /// Candidates that did not respond at the last check.
    unresponsive: BTreeSet<NodeId>,
}

impl VoterManager {
    /// Checks the voters for as long as the node runs.
    pub async fn run(self) {
        let mut observations: Option<CandidateObservations> = None;
        loop {
            wait_for_next_period(CHECK_INTERVAL).await;
            let status = self.global.status();
            if !status.is_leader {
                observations = None;
                self.global.wait_until_leader().await;
                continue;
            }
            let observations = observations.get_or_insert_with(|| CandidateObservations {
                leader_since: Instant::now(),
                last_response: BTreeMap::new(),
                unresponsive: BTreeSet::new(),
            });
            let candidates = self.candidates(&observations.unresponsive);
            let responsive = self.find_responsive(&candidates).await;
            let now = Instant::now();
            // Nodes that are no longer candidates are dropped.
            let is_watched =
                |node: &NodeId| candidates.contains_key(node) || status.voters.contains(node);
            observations.last_response.retain(|node, _| is_watched(node));
            observations.last_response.extend(responsive.iter().map(|node| (*node, now)));
            let unresponsive = candidates.keys().filter(|node| !responsive.contains(node));
            observations.unresponsive = unresponsive.copied().collect();
            let is_replaceable = |node: &&NodeId| {
                let last = observations
                    .last_response
                    .get(node)
                    .copied()
                    .unwrap_or(observations.leader_since);
                let silent_for = now - last.max(observations.leader_since);
                silent_for >= REPLACE_AFTER
                    || (silent_for >= REPLACE_RENAMED_AFTER
                        && self.has_successor(**node, &responsive))
            };
            let replaceable = status.voters.iter().filter(is_replaceable).copied().collect();
            maintain_voters(&self.global, &candidates).await;
            self.update_voters(&candidates, &responsive, &status.voters, &replaceable).await;
        }
    }

    /// Whether this node's own region is lost or decommissioned. Its nodes may be stopped for good
    /// at any time, so the group must leave them, even though one of them leads it.
    fn is_own_region_removed(&self) -> bool {
        let registry = self.global.latest();
        let region = registry.region(&self.region);
        region.is_some_and(|region| region.state.is_lost_or_removed())
    }

    /// The nodes that may vote: those of this region with the role voter, some of each other
    /// region, and the current voters of regions whose nodes are unknown.
    fn candidates(&self, unresponsive: &BTreeSet<NodeId>) -> BTreeMap<NodeId, PeerAddress> {
        if self.is_own_region_removed() {
            return self.remote_candidates(unresponsive);
        }
        let placement = self.regional.latest();
        let own_candidates =
            placement.nodes.values().filter(|member| placement.may_vote(member)).map(|member| {
                let address = member.addresses.peer.clone();
                let region = self.region.clone();
                (member.node, PeerAddress { address, location: region })
            });
        own_candidates.chain(self.remote_candidates(unresponsive)).collect()
    }

    /// Whether another node has taken over the name of a node and responds.
    fn has_successor(&self, node: NodeId, responsive: &BTreeSet<NodeId>) -> bool {
        let is_responsive = |other| responsive.contains(&other);
        let placement = self.regional.latest();
        let other_regions = self.region_directory.others();
        other_regions
            .iter()
            .map(|region_members| &region_members.members)
            .chain([&placement.nodes])
            .any(|members| has_replacement(members, node, is_responsive))
    }

    /// Returns the candidates that respond now. Gossip reports the liveness of this region's nodes;
    /// nodes of other regions are called.
    async fn find_responsive(
        &self,
        candidates: &BTreeMap<NodeId, PeerAddress>,
    ) -> BTreeSet<NodeId> {
        let me = self.mesh.local_node().node;
        let probes = candidates.iter().map(|(node, peer)| async move {
            if peer.location == self.region {
                *node == me || self.liveness.is_alive(*node)
            } else {
                self.is_responding(*node, peer).await
            }
        });
        let responses = join_all(probes).await;
        candidates
            .keys()
            .zip(responses)
            .filter(|(_, is_responsive)| *is_responsive)
            .map(|(node, _)| *node)
            .collect()
    }

    /// Selects new voters, and changes the group if they differ from the current ones.
    /// `replaceable` has the voters that have not responded for too long.
    async fn update_voters(
        &self,
        candidates: &BTreeMap<NodeId, PeerAddress>,
        responsive: &BTreeSet<NodeId>,
        current: &BTreeSet<NodeId>,
        replaceable: &BTreeSet<NodeId>,
    ) {
        let candidate = |(node, peer): (&NodeId, &PeerAddress)| VoterCandidate {
            node: *node,
            domain: peer.location.clone(),
            is_reachable: responsive.contains(node),
        };
        let voter_candidates: Vec<_> = candidates.iter().map(candidate).collect();
        // A removed node stops voting even if no other node can replace it.
        let placement = self.regional.latest();
        let voters = self.global.voters();
        let is_own_region_removed = self.is_own_region_removed();
        let is_removed = |node: &&NodeId| match voters.get(*node) {
            Some(peer) if peer.location == self.region => {
                is_own_region_removed || !placement.nodes.contains_key(*node)
            }
            Some(peer) => self.is_removed_remote_node(**node, peer, replaceable),
            None => false,
        };
        let removed: BTreeSet<NodeId> = current.iter().filter(is_removed).copied().collect();
        let remaining: BTreeSet<NodeId> = current.difference(&removed).copied().collect();
        if remaining.is_empty() && !is_own_region_removed {
            // The first node of the cluster has not registered yet.
            return;
        }
        let selected =
            select_voters(&voter_candidates, &remaining, replaceable, VoterSpread::Regions);
        let leader = self.mesh.local_node().node;
        let selected = retain_leader(selected, &voter_candidates, leader);
        if selected == *current || selected.is_empty() {
            return;
        }
        let known_addresses = self.global.voters();
        let peer = |node: &NodeId| {
            Some((*node, candidates.get(node).or(known_addresses.get(node))?.clone()))
        };
        let new_voters = selected.iter().filter_map(peer).collect();
        if !is_own_region_removed {
            change_voters(&self.global, new_voters).await;
        } else if selected.intersection(responsive).count() > selected.len() / 2 {
            // A transfer of the leadership could go back and forth within this region, and the
            // other regions may have no voter yet. So the leader removes itself.
            set_voters(&self.global, new_voters).await;
        }
    }
}
