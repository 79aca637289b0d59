//! Lets a node that restarts as the only voter of a group lead it only after it has looked for other
//! nodes. Its volume may be from before the group grew, or lack changes that they know
//! (`docs/decisions/0151-the-only-voter.md`).

use super::CHECK_INTERVAL;
use crate::{config::NodeConfig, membership::cluster_join::find_groups_through_seeds};
use data_plane::metadata::group::MetadataGroup;
use futures::future::join_all;
use proto::id::NodeId;
use raft::{
    group::{PeerAddress, RaftGroupId},
    placement::Placement,
    state_machine::StateMachine,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::time::{Instant, sleep};
use transport::{components::Components, peer::LocalNode};

/// How long a node that knows no other one waits for the messages of voters. They try to connect at
/// least once a second.
const LISTENING_TIME: Duration = Duration::from_secs(3);
/// How long the node waits for seeds and known nodes that do not answer.
const SILENT_NODE_TIMEOUT: Duration = Duration::from_secs(10);

/// The node's seeds without itself: it would only repeat what its own disk says.
pub(super) fn other_seeds(settings: &NodeConfig) -> Vec<String> {
    let own = [settings.peer_address(), settings.listen.peer.to_string()];
    let seeds = settings.cluster.seeds.iter();
    seeds.filter(|seed| !own.contains(seed)).cloned().collect()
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
        let mut awaits_seeds = !other_seeds(&self.settings).is_empty();
        let mut nodes = BTreeMap::new();
        let mut agreeing = BTreeSet::new();
        while member.needs_confirmation() {
            nodes.extend(self.registered_nodes());
            if awaits_seeds && let Some(others) = self.ask_seeds(group.id()).await {
                awaits_seeds = false;
                nodes.extend(others);
            }
            nodes.retain(|node, _| *node != self.me.node && !agreeing.contains(node));
            let ask = async |(node, peer): (NodeId, PeerAddress)| {
                group
                    .is_only_voter_according_to(node, &peer)
                    .await
                    .then_some(node)
            };
            agreeing.extend(
                join_all(nodes.clone().into_iter().map(ask))
                    .await
                    .into_iter()
                    .flatten(),
            );
            let waited = started_at.elapsed();
            let has_looked = !agreeing.is_empty() || (!awaits_seeds && waited >= LISTENING_TIME);
            let is_confirmed = has_looked && nodes.keys().all(|node| agreeing.contains(node));
            if is_confirmed || waited >= SILENT_NODE_TIMEOUT {
                if !is_confirmed && member.needs_confirmation() {
                    tracing::warn!(
                        group = %group.id(),
                        "this node leads its metadata group as the only voter, although not all seeds and nodes have confirmed that"
                    );
                }
                return member.resume_as_only_voter(&group.latest()).await;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn registered_nodes(&self) -> BTreeMap<NodeId, PeerAddress> {
        let placement = self.regional.get().map(MetadataGroup::latest);
        let members = placement
            .iter()
            .flat_map(|placement| placement.nodes.values());
        members
            .map(|member| {
                let (address, location) = (member.addresses.peer.clone(), member.zone.clone());
                (member.node, PeerAddress { address, location })
            })
            .collect()
    }

    /// The nodes that follow the group according to a seed. `None` if no seed answers.
    async fn ask_seeds(&self, group: RaftGroupId) -> Option<BTreeMap<NodeId, PeerAddress>> {
        let mut settings = self.settings.clone();
        settings.cluster.seeds = other_seeds(&settings);
        let response = find_groups_through_seeds(&settings, &self.components, &self.me);
        let response = response.await.ok()?;
        Some(match group {
            RaftGroupId::Global => {
                let mut nodes = response.global().voters;
                nodes.extend(response.nodes_with_registry().clone());
                nodes
            }
            RaftGroupId::Regional { .. } => response.regional().voters,
        })
    }
}
