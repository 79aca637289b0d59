//! Asks other nodes whether a member that has restarted as the only voter is still that.

use super::{MetadataGroup, StateQuery};
use crate::state_feed::{GroupInfo, MetadataStateResponse, StateCaller};
use proto::{
    id::{NodeId, Revision},
    state_machine::StateMachine,
};
use raft::group::{PeerAddress, RaftGroup};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How long a node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of followers that are asked. Any one that is up to date is enough.
const MAX_FOLLOWERS: usize = 64;

impl<S: StateMachine> MetadataGroup<S> {
    /// Adopts the state of a node if that is newer, and only follows from now on if the node's Raft log
    /// shows that the group has continued with other voters.
    ///
    /// Returns the voters of which a node that does not vote has heard. The group may have shrunk since, so
    /// only their own logs can tell. Returns `None` if the node does not answer.
    pub async fn compare_only_voter_with(
        &self,
        node: NodeId,
        peer: &PeerAddress,
    ) -> Option<BTreeMap<NodeId, PeerAddress>> {
        let member = self.member()?;
        self.0.mesh.suggest_address(node, &peer.address);
        let query = StateQuery {
            known: self.latest().revision(),
            wait: Duration::ZERO,
            timeout: ANSWER_TIMEOUT,
            caller: Some(StateCaller::OnlyVoter(member.committed_state().state.revision())),
        };
        let (info, state) = self.query_peer(node, query).await?;
        if let Some(state) = state {
            self.update_latest(Arc::new(state));
        }
        if info.voters.contains_key(&node) {
            let other = self.describe_member(node, peer).await?;
            if member.compare_only_voter_with(&other) {
                self.update_info(info);
            }
        } else if info.term >= member.status().term {
            return Some(info.voters);
        }
        Some(BTreeMap::new())
    }

    /// The nodes that have polled this one while it was unconfirmed as the only voter.
    pub fn followers(&self) -> BTreeMap<NodeId, PeerAddress> {
        self.0.followers.lock().clone()
    }

    pub(super) fn record_follower(&self, node: NodeId, address: PeerAddress) {
        let mut followers = self.0.followers.lock();
        if followers.len() < MAX_FOLLOWERS
            && self.member().is_some_and(RaftGroup::needs_confirmation)
        {
            followers.insert(node, address);
        }
    }

    /// Answers from this node's Raft log or its last report, for a caller whose volume has the revision
    /// `stored`. What this node believes at present may come from that very volume.
    pub(super) fn answer_only_voter(
        &self,
        stored: Revision,
        known: Revision,
    ) -> MetadataStateResponse {
        let report = self.0.last_report.report();
        let voters = self.member().map_or_default(RaftGroup::voters);
        let info = if voters.contains_key(&self.0.me) {
            GroupInfo { voters, ..GroupInfo::default() }
        } else if report.revision >= stored {
            report.info
        } else {
            GroupInfo::default()
        };
        let newest =
            report.state.into_iter().chain([self.latest()]).max_by_key(|state| state.revision());
        MetadataStateResponse::new(info, newest.as_deref().filter(|state| state.revision() > known))
    }
}
