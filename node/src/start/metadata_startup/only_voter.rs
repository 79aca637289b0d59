//! Lets a node that restarts as the only voter of a group lead it only after it has looked for other
//! nodes. Its volume may be from before the group grew, or lack changes that they know
//! (`docs/internals/metadata.md`).

use super::CHECK_INTERVAL;
use crate::{components::Components, config::NodeConfig, membership::cluster_join::call_seed};
use futures::future::join_all;
use metadata::group::MetadataGroup;
use peer::LocalNode;
use proto::{id::NodeId, state_machine::StateMachine};
use raft::{
    group::{PeerAddress, RaftGroupId},
    placement::Placement,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// How long a node that knows no other one waits for the messages of voters. They try to connect at
/// least once a second.
const LISTENING_TIME: Duration = Duration::from_secs(3);
/// How long the node waits for seeds and known nodes that do not answer.
const SILENT_NODE_TIMEOUT: Duration = Duration::from_secs(10);

/// The node's seeds without itself: it would only repeat what its own disk says.
pub(super) fn other_seeds(settings: &NodeConfig) -> Vec<String> {
    let own = [settings.peer_address(), settings.listen.peer.to_string()];
    settings.cluster.seeds.iter().filter(|seed| !own.contains(seed)).cloned().collect()
}

/// Finds the nodes that can confirm the only voter.
pub(super) struct OnlyVoterCheck {
    pub settings: NodeConfig,
    pub components: Components,
    pub me: LocalNode,
    /// The group of the region, once it has started.
    pub regional: Arc<OnceLock<MetadataGroup<Placement>>>,
}

impl OnlyVoterCheck {
    pub(super) async fn run<S: StateMachine>(self, group: MetadataGroup<S>) {
        let Some(member) = group.member() else {
            return;
        };
        let started_at = Instant::now();
        let mut silent_seeds = other_seeds(&self.settings);
        let mut nodes = BTreeMap::new();
        let mut answered = BTreeSet::new();
        // They may have continued the group, so there is no timeout for them.
        let mut named_voters = BTreeSet::new();
        let mut has_warned = false;
        while member.needs_confirmation() {
            nodes.extend(self.registered_nodes());
            nodes.extend(self.ask_seeds(group.id(), &mut silent_seeds).await);
            nodes.retain(|node, _| *node != self.me.node && !answered.contains(node));
            let ask = async |(node, peer): (NodeId, PeerAddress)| {
                Some((node, group.compare_only_voter_with(node, &peer).await?))
            };
            let answers = join_all(nodes.clone().into_iter().map(ask)).await;
            for (node, mut voters) in answers.into_iter().flatten() {
                answered.insert(node);
                voters.remove(&self.me.node);
                named_voters.extend(voters.keys().copied());
                nodes.extend(voters);
            }
            // An answer may have brought a newer placement.
            nodes.extend(self.registered_nodes());
            nodes.extend(group.followers());
            nodes.remove(&self.me.node);
            let waited = started_at.elapsed();
            let has_looked =
                silent_seeds.is_empty() && (!answered.is_empty() || waited >= LISTENING_TIME);
            let is_confirmed = has_looked && nodes.keys().all(|node| answered.contains(node));
            if is_confirmed || waited >= SILENT_NODE_TIMEOUT && named_voters.is_subset(&answered) {
                if !is_confirmed && member.needs_confirmation() {
                    tracing::warn!(
                        group = %group.id(),
                        "this node leads its metadata group as the only voter, although not all seeds and nodes have confirmed that"
                    );
                }
                return member.resume_as_only_voter(&group.latest()).await;
            }
            if waited >= SILENT_NODE_TIMEOUT && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    group = %group.id(),
                    voters = ?named_voters,
                    "other nodes know voters that this node's volume does not name, so this node waits for them; \
                     if they are lost for good, restore a backup"
                );
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns whether the group of the region exists, for its founder that has no log of it. The founder
    /// may have stopped before it initialized the group, or have a volume from that time.
    pub(super) async fn find_existing_group(&self, group: &MetadataGroup<Placement>) -> bool {
        let started_at = Instant::now();
        while started_at.elapsed() < SILENT_NODE_TIMEOUT {
            let nodes = self.ask_seeds(group.id(), &mut other_seeds(&self.settings)).await;
            if group.is_reachable() || !nodes.is_empty() {
                return true;
            }
            sleep(CHECK_INTERVAL).await;
        }
        false
    }

    fn registered_nodes(&self) -> BTreeMap<NodeId, PeerAddress> {
        let placement = self.regional.get().map(MetadataGroup::latest);
        placement
            .iter()
            .flat_map(|placement| placement.nodes.values())
            .map(|member| {
                let address = member.addresses.peer.clone();
                let location = member.zone.clone();
                (member.node, PeerAddress { address, location })
            })
            .collect()
    }

    /// The nodes that follow the group according to the seeds. Seeds that answer leave the list.
    async fn ask_seeds(
        &self,
        group: RaftGroupId,
        seeds: &mut Vec<String>,
    ) -> BTreeMap<NodeId, PeerAddress> {
        let ask = async |seed: String| {
            (call_seed(&seed, &self.settings, &self.components, &self.me).await, seed)
        };
        let mut nodes = BTreeMap::new();
        for (answer, address) in join_all(std::mem::take(seeds).into_iter().map(ask)).await {
            let Ok((seed, response)) = answer else {
                seeds.push(address);
                continue;
            };
            nodes.extend(match group {
                RaftGroupId::Global => response.global().voters,
                RaftGroupId::Regional { .. } => response.regional().voters,
            });
            if group == RaftGroupId::Global || response.region == self.settings.node.region.as_str()
            {
                nodes.extend(response.nodes_with_registry().clone());
                let location = response.region;
                nodes.insert(seed, PeerAddress { address, location });
            }
        }
        nodes
    }
}
