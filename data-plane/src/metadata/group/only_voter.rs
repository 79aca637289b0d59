//! Asks other nodes whether a member that has restarted as the only voter is still that.

use super::{MetadataGroup, StateQuery};
use proto::id::NodeId;
use raft::{group::PeerAddress, state_machine::StateMachine};
use std::{sync::Arc, time::Duration};

/// How long a node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

impl<S: StateMachine> MetadataGroup<S> {
    /// Adopts the state of a node if that is newer, and follows the group if that has had a later
    /// term. Returns whether the node has answered, and knows of no other voter.
    pub async fn is_only_voter_according_to(&self, node: NodeId, peer: &PeerAddress) -> bool {
        self.0.mesh.suggest_address(node, &peer.address);
        let query = StateQuery {
            known: self.latest().revision(),
            wait: Duration::ZERO,
            timeout: ANSWER_TIMEOUT,
        };
        let (Some(member), Some((info, state))) =
            (self.member(), self.query_peer(node, query).await)
        else {
            return false;
        };
        if let Some(state) = state {
            self.update_latest(Arc::new(state));
        }
        let is_only_voter = info.voters.keys().all(|voter| *voter == self.0.me);
        // In the same term, the node may just not have heard that the group has shrunk.
        if !is_only_voter && info.term > member.status().term {
            member.record_later_term();
            self.update_info(info);
        }
        is_only_voter
    }
}
