//! Proposes commands to a group from a node that is not a member, through the group's members.
#![expect(
    clippy::disallowed_methods,
    reason = "a driver: call deadlines use tokio's clock, which the simulator pauses"
)]

use super::{
    network::{LeaderRequestError, PeerNetwork, RaftCallError, RaftRequest, RaftResponse},
    outcome::{AppliedCommand, ProposeError},
    types::{EncodedCommand, PeerAddress, RaftGroupId},
};
use proto::{
    id::NodeId,
    state_machine::{StateMachine, VersionedCommand},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, timeout_at};

/// A client of a group without own membership.
#[derive(Clone)]
pub struct RaftGroupClient {
    network: Arc<dyn PeerNetwork>,
    group: RaftGroupId,
    limit_bytes: usize,
}

impl RaftGroupClient {
    /// Creates a client of `group`. A command may have at most `limit_bytes`.
    pub fn new(network: Arc<dyn PeerNetwork>, group: RaftGroupId, limit_bytes: usize) -> Self {
        Self { network, group, limit_bytes }
    }

    /// Proposes a command through one of `members`, within `timeout`. Calls `leader` first. If no
    /// member leads the group, the caller may repeat the command later, with newer members.
    pub async fn propose<S: StateMachine>(
        &self,
        members: &BTreeMap<NodeId, PeerAddress>,
        leader: Option<NodeId>,
        command: &S::Command,
        timeout: Duration,
    ) -> Result<AppliedCommand<S::Outcome>, ProposeError> {
        let payload = EncodedCommand(command.encode());
        let bytes = payload.0.len();
        let limit = self.limit_bytes;
        if bytes > limit {
            return Err(ProposeError::TooLarge { bytes, limit });
        }
        let deadline = Instant::now() + timeout;
        let request = RaftRequest::Propose(payload);
        let leader = leader.and_then(|leader| Some((leader, members.get(&leader)?.clone())));
        let others = members.iter().map(|(node, peer)| (*node, peer.clone()));
        let members = leader.into_iter().chain(others).collect();
        match self.call_leader(members, &request, deadline).await? {
            RaftResponse::Propose(Ok((index, outcome))) => {
                Ok(AppliedCommand { index, outcome: serde_json::from_slice(outcome.0.as_bytes())? })
            }
            _ => Err(ProposeError::NoLeader),
        }
    }

    /// Calls each member once, in this order, until a leader responds. If a member names the leader,
    /// that one is next.
    async fn call_leader(
        &self,
        mut members: VecDeque<(NodeId, PeerAddress)>,
        request: &RaftRequest,
        deadline: Instant,
    ) -> Result<RaftResponse, ProposeError> {
        let mut called = BTreeSet::new();
        while let Some((node, peer)) = members.pop_front() {
            if !called.insert(node) {
                continue;
            }
            match self.call_member(node, &peer, request, deadline).await? {
                MemberReply::Response(response) => return Ok(response),
                MemberReply::OtherLeader(leader) => members.push_front(leader),
                MemberReply::NoLeader => {}
            }
        }
        Err(ProposeError::NoLeader)
    }

    async fn call_member(
        &self,
        node: NodeId,
        peer: &PeerAddress,
        request: &RaftRequest,
        deadline: Instant,
    ) -> Result<MemberReply, ProposeError> {
        let call = self.network.call(node, peer, self.group, request.clone());
        let response = match timeout_at(deadline, call).await {
            Ok(Ok(response)) => response,
            Ok(Err(RaftCallError::Unreachable(..))) => return Ok(MemberReply::NoLeader),
            Ok(Err(RaftCallError::Failed(..))) | Err(_) => {
                return Err(ProposeError::OutcomeUnknown);
            }
        };
        match response {
            RaftResponse::Propose(Err(error)) | RaftResponse::ReadIndex(Err(error)) => {
                match error {
                    LeaderRequestError::TimedOut => Err(ProposeError::OutcomeUnknown),
                    LeaderRequestError::NotLeader { leader } => {
                        Ok(leader.map_or(MemberReply::NoLeader, MemberReply::OtherLeader))
                    }
                    LeaderRequestError::Stopped(_) => Ok(MemberReply::NoLeader),
                }
            }
            response => Ok(MemberReply::Response(response)),
        }
    }
}

enum MemberReply {
    Response(RaftResponse),
    OtherLeader((NodeId, PeerAddress)),
    NoLeader,
}
