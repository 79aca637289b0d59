//! The messages between members of a group, and the trait that transports them.
//!
//! The node implements the transport, and encodes the messages with `postcard`. That format has no
//! names of fields, so raise `WIRE_VERSION` in `peer` when a message changes.

use super::types::{
    EncodedCommand, LogId, PeerAddress, RaftGroupId, SnapshotMeta, Types, Vote, to_node_id,
};
use openraft::{
    error::{
        Fatal, Infallible, InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError,
        Unreachable,
    },
    network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory},
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest,
        InstallSnapshotResponse, VoteRequest, VoteResponse,
    },
};
use proto::{
    codec::bytes_field,
    id::{NodeId, Revision},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, future::Future, iter, pin::Pin, sync::Arc, time::Duration};

/// The pause before the leader calls an unreachable member again. The transport reconnects by itself
/// within this time. With openraft's 500 ms, a short interruption would outlast the leader's lease.
const UNREACHABLE_PAUSE: Duration = Duration::from_millis(100);

/// A request to a member of a group.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum RaftRequest {
    /// Entries, or a heartbeat.
    Append(AppendEntriesRequest<Types>),
    /// A candidate requests a vote.
    Vote(VoteRequest<u64>),
    /// A member that does not hear the leader asks whether the callee would vote for it.
    PreVote {
        /// The last entry in the caller's log.
        last_log: Option<LogId>,
    },
    /// The leader wants the callee to lead the group.
    TakeLeadership,
    /// A part of a snapshot.
    Snapshot(#[serde(with = "SnapshotRequestFields")] InstallSnapshotRequest<Types>),
    /// A command for the leader to append.
    Propose(EncodedCommand),
    /// Requests the index that a node must have applied before it serves a linearizable read.
    ReadIndex,
    /// Asks how much of the log the callee has. It needs no leader.
    Describe,
    /// Makes the callee the only voter of a group that has lost its majority.
    Rebuild {
        /// The callee's own address.
        address: PeerAddress,
        /// Commands that the rebuilt group applies before any other.
        commands: Vec<EncodedCommand>,
    },
}

/// What a member knows of its group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberDescription {
    /// The last entry of its log.
    pub last_log: Option<LogId>,
    /// Its last vote.
    pub vote: Option<Vote>,
    /// The revision of its committed state.
    pub revision: Revision,
    pub voters: BTreeMap<NodeId, PeerAddress>,
}

/// Encodes openraft's request with its data in one piece.
#[derive(Serialize, Deserialize)]
#[serde(remote = "InstallSnapshotRequest<Types>")]
struct SnapshotRequestFields {
    vote: Vote,
    meta: SnapshotMeta,
    offset: u64,
    #[serde(with = "bytes_field")]
    data: Vec<u8>,
    done: bool,
}

/// The response to the [`RaftRequest`] of the same name.
#[derive(Debug, Serialize, Deserialize)]
pub enum RaftResponse {
    /// The response to entries or a heartbeat.
    Append(Result<AppendEntriesResponse<u64>, RaftMemberError>),
    /// The response to a candidate.
    Vote(Result<VoteResponse<u64>, RaftMemberError>),
    /// Whether the member would vote for the caller.
    PreVote(bool),
    /// Whether the member leads the group now.
    TakeLeadership(bool),
    /// The response to a part of a snapshot.
    Snapshot(Result<InstallSnapshotResponse<u64>, RaftMemberError<InstallSnapshotError>>),
    /// The index of the command's entry, and the outcome.
    Propose(Result<(u64, EncodedCommand), LeaderRequestError>),
    /// The index; 0 if the log is empty.
    ReadIndex(Result<u64, LeaderRequestError>),
    Describe(MemberDescription),
    /// Why the member does not lead the rebuilt group, if it does not.
    Rebuild(Result<(), String>),
}

/// A [`RaftError`] without the causes of a fatal error. Those nest to any depth, so a malformed
/// response could overflow the stack of its decoder.
#[derive(Debug, Serialize, Deserialize)]
pub enum RaftMemberError<E = Infallible> {
    /// The member refused the request.
    Refused(E),
    /// The group has stopped on the member, which logs the cause, or the member abstains.
    Stopped,
}

impl<E> From<RaftError<u64, E>> for RaftMemberError<E> {
    fn from(error: RaftError<u64, E>) -> Self {
        match error {
            RaftError::APIError(error) => Self::Refused(error),
            RaftError::Fatal(_) => Self::Stopped,
        }
    }
}

/// Why a member did not handle a request that needs a leader with a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LeaderRequestError {
    /// The member is not the leader. The request had no effect.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader that the member knows, if any.
        leader: Option<(NodeId, PeerAddress)>,
    },
    /// No quorum responded in time. A proposed command may still be applied.
    #[error("no quorum answered in time")]
    TimedOut,
    /// The group has stopped on the member.
    #[error("the raft group has stopped on that node: {0}")]
    Stopped(String),
}

/// Why a call has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftCallError {
    /// The request was not sent.
    #[error("node {0} cannot be reached: {1}")]
    Unreachable(NodeId, String),
    /// The request was sent, and no valid response arrived.
    #[error("the call to node {0} failed: {1}")]
    Failed(NodeId, String),
}

pub type RaftCallFuture = Pin<Box<dyn Future<Output = Result<RaftResponse, RaftCallError>> + Send>>;

/// Sends requests to members and returns their responses.
pub trait PeerNetwork: Send + Sync + 'static {
    /// Calls a member. The callee passes the request to
    /// [`RaftGroup::handle_request`](super::RaftGroup::handle_request).
    fn call(
        &self,
        target: NodeId,
        peer: &PeerAddress,
        group: RaftGroupId,
        request: RaftRequest,
    ) -> RaftCallFuture;
}

/// Creates openraft's connections to the members.
#[derive(Clone)]
pub(super) struct RaftPeerConnector {
    pub(super) network: Arc<dyn PeerNetwork>,
    pub(super) group: RaftGroupId,
}

/// openraft's connection to one member.
pub(super) struct RaftPeerConnection {
    connector: RaftPeerConnector,
    target: u64,
    peer: PeerAddress,
}

impl RaftNetworkFactory<Types> for RaftPeerConnector {
    type Network = RaftPeerConnection;

    async fn new_client(&mut self, target: u64, peer: &PeerAddress) -> RaftPeerConnection {
        RaftPeerConnection { connector: self.clone(), target, peer: peer.clone() }
    }
}

type Rpc<E> = RPCError<u64, PeerAddress, E>;

impl RaftPeerConnection {
    #[expect(clippy::result_large_err, reason = "openraft defines the error")]
    async fn call<E: std::error::Error>(
        &self,
        request: RaftRequest,
    ) -> Result<RaftResponse, Rpc<E>> {
        let RaftPeerConnector { network, group } = &self.connector;
        let response = network.call(to_node_id(self.target), &self.peer, *group, request).await;
        response.map_err(|error| match error {
            RaftCallError::Unreachable(..) => Unreachable::new(&error).into(),
            RaftCallError::Failed(..) => NetworkError::new(&error).into(),
        })
    }

    fn remote_error<E: std::error::Error>(
        &self,
        error: RaftMemberError<E>,
    ) -> Rpc<RaftError<u64, E>> {
        match error {
            RaftMemberError::Refused(error) => {
                RemoteError::new(self.target, RaftError::APIError(error)).into()
            }
            // After any other error, openraft would call again without a pause.
            RaftMemberError::Stopped => Unreachable::new(&Fatal::<u64>::Stopped).into(),
        }
    }

    fn unexpected_response<E: std::error::Error>(&self) -> Rpc<E> {
        let error = RaftCallError::Failed(
            to_node_id(self.target),
            "the response is of another kind than the request".into(),
        );
        NetworkError::new(&error).into()
    }
}

impl RaftNetwork<Types> for RaftPeerConnection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Rpc<RaftError<u64>>> {
        match self.call(RaftRequest::Append(request)).await? {
            RaftResponse::Append(response) => response.map_err(|error| self.remote_error(error)),
            _ => Err(self.unexpected_response()),
        }
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Rpc<RaftError<u64, InstallSnapshotError>>> {
        match self.call(RaftRequest::Snapshot(request)).await? {
            RaftResponse::Snapshot(response) => response.map_err(|error| self.remote_error(error)),
            _ => Err(self.unexpected_response()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _: RPCOption,
    ) -> Result<VoteResponse<u64>, Rpc<RaftError<u64>>> {
        match self.call(RaftRequest::Vote(request)).await? {
            RaftResponse::Vote(response) => response.map_err(|error| self.remote_error(error)),
            _ => Err(self.unexpected_response()),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(iter::repeat(UNREACHABLE_PAUSE))
    }
}
