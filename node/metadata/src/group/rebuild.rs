//! Finds the survivor from which a metadata group without a majority continues, and rebuilds the
//! group there.

use super::{MetadataGroup, StateQuery};
use crate::{raft_groups::MeshRaftNetwork, state_feed::GroupInfo};
use anyhow::{Context as _, bail};
use futures::future::join_all;
use proto::{
    id::{NodeId, Revision},
    state_machine::{StateMachine, VersionedCommand},
};
use raft::group::{
    PeerAddress, PeerNetwork as _, RaftRequest, RaftResponse, network::MemberDescription,
    state_machine::encode_newer_state, types::EncodedCommand,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

/// How long a node may take to answer before it counts as lost.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before a node that did not answer is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How a group would be rebuilt.
#[derive(Debug, Clone)]
pub struct RebuildPlan {
    /// The node with the longest log among those that answer and may vote.
    pub survivor: NodeId,
    address: PeerAddress,
    description: MemberDescription,
    /// The newest revision that a node has. Later changes are lost.
    pub revision: Revision,
    /// The voters and other nodes that do not answer.
    pub lost_nodes: BTreeSet<NodeId>,
}

impl RebuildPlan {
    /// The voters that do not answer.
    pub fn lost_voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.description.voters.keys().copied().filter(|voter| self.lost_nodes.contains(voter))
    }

    /// Whether more than half of the voters answer, so that the group needs no rebuild.
    pub fn has_majority(&self) -> bool {
        self.lost_voters().count() * 2 < self.description.voters.len()
    }
}

impl<S: StateMachine> MetadataGroup<S> {
    /// Asks `nodes` and the voters what they have of the group. Returns `None` if no node with the
    /// role voter answers.
    pub async fn plan_rebuild(
        &self,
        mut nodes: BTreeMap<NodeId, PeerAddress>,
    ) -> Option<RebuildPlan> {
        for (voter, address) in self.voters() {
            nodes.entry(voter).or_insert(address);
        }
        let surveys = nodes
            .iter()
            .map(|(node, address)| async move { (*node, self.survey(*node, address).await) });
        let answers = join_all(surveys).await;
        let members = answers.iter().filter_map(|(node, answer)| {
            let description = answer.as_ref()?.as_ref()?;
            Some((*node, description))
        });
        let (survivor, description) = members.max_by_key(|(_, member)| member.last_log)?;
        let mut lost_nodes: BTreeSet<NodeId> = description.voters.keys().copied().collect();
        lost_nodes.extend(nodes.keys());
        lost_nodes.retain(|node| {
            !answers.iter().any(|(asked, answer)| asked == node && answer.is_some())
        });
        Some(RebuildPlan {
            survivor,
            address: nodes[&survivor].clone(),
            description: description.clone(),
            revision: self.latest().revision(),
            lost_nodes,
        })
    }

    /// Adopts a node's state if that is newer. Returns `None` if the node does not answer, and
    /// otherwise the description of its Raft member, if it has one.
    async fn survey(
        &self,
        node: NodeId,
        address: &PeerAddress,
    ) -> Option<Option<MemberDescription>> {
        if node != self.0.me {
            self.0.mesh.suggest_address(node, &address.address);
            self.adopt_newer_state(node).await?;
        }
        Some(self.describe_member(node, address).await)
    }

    /// Returns `None` if the node has no Raft member, or does not answer.
    pub(super) async fn describe_member(
        &self,
        node: NodeId,
        address: &PeerAddress,
    ) -> Option<MemberDescription> {
        let call = self.call_member(node, address, RaftRequest::Describe);
        match timeout(ANSWER_TIMEOUT, call).await {
            Ok(Ok(RaftResponse::Describe(description))) => Some(description),
            _ => None,
        }
    }

    /// Returns `None` if the node does not answer.
    async fn adopt_newer_state(&self, node: NodeId) -> Option<()> {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        loop {
            let query = StateQuery {
                caller: None,
                known: self.latest().revision(),
                wait: Duration::ZERO,
                timeout: deadline.checked_duration_since(Instant::now())?,
            };
            if let Some((_, state)) = self.query_peer(node, query).await {
                if let Some(state) = state {
                    self.update_latest(Arc::new(state));
                }
                return Some(());
            }
            // A call fails at once while the connection is being opened again.
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Makes the survivor the only voter. The group applies `first_commands` before any new one.
    pub async fn rebuild(
        &self,
        plan: &RebuildPlan,
        first_commands: &[S::Command],
    ) -> anyhow::Result<()> {
        let latest = self.latest();
        let is_newer = latest.revision() > plan.description.revision;
        let state = is_newer.then(|| encode_newer_state(&*latest));
        let commands = first_commands.iter().map(|command| EncodedCommand(command.encode()));
        let request = RaftRequest::Rebuild {
            address: plan.address.clone(),
            commands: state.into_iter().chain(commands).collect(),
        };
        match self.call_member(plan.survivor, &plan.address, request).await? {
            RaftResponse::Rebuild(result) => result.map_err(anyhow::Error::msg)?,
            _ => bail!("its response is of another kind"),
        }
        self.update_info(GroupInfo {
            voters: [(plan.survivor, plan.address.clone())].into(),
            leader: Some(plan.survivor),
            ..self.info()
        });
        Ok(())
    }

    async fn call_member(
        &self,
        node: NodeId,
        address: &PeerAddress,
        request: RaftRequest,
    ) -> anyhow::Result<RaftResponse> {
        if node == self.0.me {
            let member = self.member().context("it does not have the role voter")?;
            return Ok(member.handle_request(request).await);
        }
        let network = MeshRaftNetwork(Arc::clone(&self.0.mesh));
        Ok(network.call(node, address, self.0.id, request).await?)
    }
}
