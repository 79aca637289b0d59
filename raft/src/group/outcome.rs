//! The results that a group returns to its node: outcomes, errors, status.

use super::{log::LogFileError, state_machine::OpenStateError};
use proto::id::NodeId;
use std::collections::BTreeSet;

/// The result of a command that was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedCommand<O> {
    /// The index of the command's entry.
    pub index: u64,
    pub outcome: O,
}

/// Why a command has no outcome.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// The command exceeds the size limit. It was not proposed.
    #[error(
        "the command has {bytes} bytes, and the limit is {limit}; split it into smaller changes"
    )]
    TooLarge {
        /// The command's size in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// Some nodes might not be able to read the command. It was not proposed.
    #[error(
        "this needs cluster format {0}; install this release on all nodes, and run `atoll upgrade finalize`"
    )]
    NeedsFormat(proto::format::ClusterFormat),
    /// There is no reachable leader. The command was not proposed: retry.
    #[error(
        "the group has no reachable leader, so nothing was changed; retry once a majority of its voters is reachable"
    )]
    NoLeader,
    /// The command was proposed, and no response arrived in time. It may still be applied: check
    /// the state before a retry.
    #[error(
        "no quorum answered in time; the command may still be applied; check its effect before you retry"
    )]
    OutcomeUnknown,
    /// The group has stopped on this node.
    #[error("the raft group has stopped on this node: {0}")]
    Stopped(String),
    /// The leader's response has an unknown format: it runs another release.
    #[error("the leader's response cannot be decoded: {0}; run the same release on all nodes")]
    InvalidResponse(#[from] serde_json::Error),
}

/// Why a group could not be started or changed.
#[derive(Debug, thiserror::Error)]
pub enum RaftGroupError {
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogFileError),
    /// The state cannot be opened.
    #[error(transparent)]
    State(#[from] OpenStateError),
    /// The disk failed.
    #[error("open the group's directory: {0}")]
    Disk(#[from] std::io::Error),
    /// openraft returned an error.
    #[error("{operation}: {error}")]
    Raft {
        /// The action that failed.
        operation: &'static str,
        /// The error from openraft.
        error: String,
    },
}

/// The status of a group as one member sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftGroupStatus {
    /// The member that reports.
    pub node: NodeId,
    /// The current term.
    pub term: u64,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// Whether this member is the leader.
    pub is_leader: bool,
    /// Whether a majority responds, as far as this member knows. A leader knows it from the
    /// responses that it receives. Other members assume it while there is a leader.
    pub has_quorum: bool,
    /// The members that vote.
    pub voters: BTreeSet<NodeId>,
    /// The members that replicate the log without a vote.
    pub learners: BTreeSet<NodeId>,
    /// The index of the last entry in the member's log.
    pub last_index: u64,
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// The index of the last entry in the snapshot.
    pub snapshot_index: u64,
    /// The index of the last entry purged from the log.
    pub purged_index: u64,
    /// Why the group stopped, if it did. The node must then stop as well.
    pub stop_reason: Option<String>,
}

impl RaftGroupStatus {
    /// Whether the member votes and knows a leader, which may be itself.
    pub fn follows_leader(&self) -> bool {
        self.voters.contains(&self.node) && self.leader.is_some()
    }
}
