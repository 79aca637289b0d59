//! Changes the voters of a group and their addresses.

use super::{RaftGroup, raft_error};
use crate::group::{
    outcome::RaftGroupError,
    types::{PeerAddress, to_node_id},
};
use openraft::ChangeMembers;
use proto::{id::NodeId, state_machine::StateMachine};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

impl<S: StateMachine> RaftGroup<S> {
    /// Adds a node that replicates the log without a vote. Only works on the leader.
    pub async fn add_learner(&self, node: NodeId, peer: PeerAddress) -> Result<(), RaftGroupError> {
        let result = self.raft.add_learner(node.0, peer, false).await;
        result.map(|_| ()).map_err(|error| raft_error("add a learner")(&error))
    }

    /// Sets the group's voters. New voters first catch up; previous voters that are not listed
    /// leave the group. Only works on the leader.
    pub async fn change_voters(
        &self,
        voters: BTreeMap<NodeId, PeerAddress>,
    ) -> Result<(), RaftGroupError> {
        let current_voters = self.status().voters;
        for (node, peer) in &voters {
            if !current_voters.contains(node) {
                let result = self.raft.add_learner(node.0, peer.clone(), true).await;
                result.map_err(|error| raft_error("catch up a new voter")(&error))?;
            }
        }
        let ids: BTreeSet<u64> = voters.keys().map(|node| node.0).collect();
        let result = self.raft.change_membership(ids, false).await;
        result.map(|_| ()).map_err(|error| raft_error("change the voters")(&error))
    }

    /// Completes a change of voters that was interrupted, for example by an election. Until then the
    /// group is in Raft's *joint consensus*: it needs a majority of the old voters too, so the loss
    /// of a single one can stop it. Only works on the leader.
    pub async fn complete_voter_change(&self) -> Result<(), RaftGroupError> {
        let membership = Arc::clone(&self.raft.metrics().borrow().membership_config);
        if membership.membership().get_joint_config().len() < 2 {
            return Ok(());
        }
        // openraft adds these to the new voters, and drops the old ones.
        let no_change = ChangeMembers::AddVoterIds(BTreeSet::new());
        let result = self.raft.change_membership(no_change, false).await;
        result.map(|_| ()).map_err(|error| raft_error("complete a change of voters")(&error))
    }

    /// Records the new addresses of voters. Ignores other nodes. Only works on the leader.
    pub async fn update_addresses(
        &self,
        peers: &BTreeMap<NodeId, PeerAddress>,
    ) -> Result<(), RaftGroupError> {
        let voters = self.voters();
        let moved = peers.iter().filter(|(node, peer)| {
            let current = voters.get(node);
            current.is_some_and(|current| current.address != peer.address)
        });
        let moved: BTreeMap<u64, PeerAddress> =
            moved.map(|(node, peer)| (node.0, peer.clone())).collect();
        if moved.is_empty() {
            return Ok(());
        }
        // openraft warns that a wrong address can lead to two leaders. It cannot here, because a node
        // refuses connections that are meant for another one.
        let change = ChangeMembers::SetNodes(moved);
        let result = self.raft.change_membership(change, true).await;
        result.map(|_| ()).map_err(|error| raft_error("update the addresses of voters")(&error))
    }

    /// The voters and their addresses.
    pub fn voters(&self) -> BTreeMap<NodeId, PeerAddress> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let is_voter = |id: &u64| membership.voter_ids().any(|voter| voter == *id);
        membership
            .nodes()
            .filter(|(id, _)| is_voter(id))
            .map(|(id, peer)| (to_node_id(*id), peer.clone()))
            .collect()
    }
}
