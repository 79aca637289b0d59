//! Finds the nodes of other regions that may vote in the global group, and checks whether they
//! respond.

use super::VoterManager;
use metadata::state_feed::MetadataStateRequest;
use proto::id::{NodeId, Revision};
use raft::{group::PeerAddress, placement::RegisteredNode};
use registry::region::Region;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The limit on nodes of another region that are called in one check.
const CALLS_PER_REGION: usize = 5;
/// A node of another region that does not respond within this time counts as unresponsive.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

impl VoterManager {
    /// The candidates in other regions: the current voters first, then nodes that responded before.
    /// Lost and removed regions have no candidates.
    pub(super) fn remote_candidates(
        &self,
        unresponsive: &BTreeSet<NodeId>,
    ) -> BTreeMap<NodeId, PeerAddress> {
        let registry = self.global.latest();
        let mut voters = self.global.voters();
        voters.retain(|_, peer| peer.location != self.region);
        let others =
            registry.regions.values().filter(|region| region.settings.name.as_str() != self.region);
        let candidates =
            |region: &Arc<Region>| self.region_candidates(region, &voters, unresponsive);
        others.flat_map(candidates).collect()
    }

    fn region_candidates(
        &self,
        region: &Region,
        voters: &BTreeMap<NodeId, PeerAddress>,
        unresponsive: &BTreeSet<NodeId>,
    ) -> Vec<(NodeId, PeerAddress)> {
        let region_name = region.settings.name.to_string();
        if region.state.is_lost_or_removed() {
            return Vec::new();
        }
        let Some(region_members) = self.region_directory.members_of(region.id) else {
            // The region's nodes are unknown here, so its current voters remain.
            let current = voters.iter().filter(|(_, peer)| peer.location == region_name);
            return current.map(|(node, peer)| (*node, peer.clone())).collect();
        };
        // The member list may be older than the election of a voter.
        let unlisted = voters
            .iter()
            .filter(|(node, peer)| {
                peer.location == region_name && !region_members.members.contains_key(node)
            })
            .map(|(node, peer)| (*node, peer.clone()));
        let mut listed: Vec<&Arc<RegisteredNode>> = region_members.voters().collect();
        listed.sort_by_key(|member| {
            let node = member.node;
            (!voters.contains_key(&node), unresponsive.contains(&node), node)
        });
        let peer = |member: &Arc<RegisteredNode>| {
            let address = member.addresses.peer.clone();
            let location = region_name.clone();
            (member.node, PeerAddress { address, location })
        };
        listed.into_iter().take(CALLS_PER_REGION).map(peer).chain(unlisted).collect()
    }

    /// Whether a voter in another region was removed, or the region itself is lost or removed.
    pub(super) fn is_removed_remote_node(
        &self,
        node: NodeId,
        peer: &PeerAddress,
        unresponsive: &BTreeSet<NodeId>,
    ) -> bool {
        let registry = self.global.latest();
        let Some(region) = registry.region(&peer.location) else {
            return false;
        };
        let region_members = self.region_directory.members_of(region.id);
        let is_unlisted = region_members
            .is_some_and(|region_members| !region_members.members.contains_key(&node));
        region.state.is_lost_or_removed() || (is_unlisted && unresponsive.contains(&node))
    }

    /// Whether a node of another region responds.
    pub(super) async fn is_responding(&self, node: NodeId, peer: &PeerAddress) -> bool {
        let request = MetadataStateRequest {
            caller: None,
            base: None,
            group: self.global.id(),
            known: Revision(u64::MAX),
            held_for: Duration::ZERO,
        };
        self.mesh.suggest_address(node, &peer.address);
        self.mesh.call(node, &request, PROBE_TIMEOUT).await.is_ok()
    }
}
