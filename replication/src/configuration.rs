//! The configuration of a shard in its region, as the regional Raft group committed it.
//!
//! The Raft group itself is in another crate. A replica proposes changes by compare-and-set and
//! acts on committed configurations only.

use proto::id::{Epoch, Incarnation, NodeId, Position, ProcessRunId, ReplicaId, Revision};
use serde::{Deserialize, Serialize};

/// Identifies a configuration of a shard. Messages and acknowledgements count only under the token
/// with which they were sent.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct FencingToken {
    /// The incarnation of the shard's streams.
    pub incarnation: Incarnation,
    /// The epoch. Epochs keep rising across incarnations.
    pub epoch: Epoch,
}

/// The only process run that may append in an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PrimaryId {
    pub node: NodeId,
    /// The process run. A restarted node needs a new epoch.
    pub process_run: ProcessRunId,
}

/// The replicas of a shard, as committed by the regional Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaSetConfig {
    /// The fencing token. It changes with the primary and with the in-sync set.
    pub fence: FencingToken,
    /// The metadata revision. It orders configurations of one fencing token, which differ only in
    /// joining replicas and read replicas.
    pub revision: Revision,
    /// The replica that may append.
    pub primary: PrimaryId,
    /// The replicas that must hold an entry before it is committed, the primary included.
    pub in_sync: Vec<ReplicaId>,
    /// A position that was committed when a member last left the in-sync set. A member whose log
    /// ends before it has lost entries, even if no other member is left to show that.
    pub committed: Position,
    /// The least size of the in-sync set. Below it the primary refuses writes, and the set does not
    /// shrink further.
    pub min_in_sync: usize,
    /// The intended size of the in-sync set.
    pub replication_factor: usize,
    /// Replicas that catch up in order to join the in-sync set.
    pub joining: Vec<ReplicaId>,
    /// Read replicas: they follow the log only to answer lookups and never join the in-sync set.
    pub read_replicas: Vec<ReplicaId>,
}

/// The role of a member in its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRole {
    /// Every commit requires this member.
    InSync,
    /// The primary proposes this member for the in-sync set once it has the log.
    Joining,
    /// This member follows the log and never joins the in-sync set.
    ReadReplica,
}

impl ReplicaSetConfig {
    /// The key by which two configurations are ordered; the larger one is newer.
    pub const fn version(&self) -> (FencingToken, Revision) {
        (self.fence, self.revision)
    }

    /// The role of `member` in this configuration.
    pub fn role_of(&self, member: ReplicaId) -> Option<MemberRole> {
        let mut members = self.members();
        let found = members.find(|(other, _)| *other == member);
        found.map(|(_, role)| role)
    }

    /// All replicas with their roles.
    pub fn members(&self) -> impl Iterator<Item = (ReplicaId, MemberRole)> + '_ {
        let in_sync = self.in_sync.iter().map(|member| (*member, MemberRole::InSync));
        let joining = self.joining.iter().map(|member| (*member, MemberRole::Joining));
        let read_replicas =
            self.read_replicas.iter().map(|member| (*member, MemberRole::ReadReplica));
        in_sync.chain(joining).chain(read_replicas)
    }

    /// Whether data in the members' memory counts as durable. This requires that each member is
    /// identified by its process run and that there are several, so that no single failure loses
    /// the data. A single member counts by its disk.
    pub fn is_memory_durable(&self) -> bool {
        self.in_sync.len() > 1 && self.in_sync.iter().all(|member| member.process_run.is_some())
    }

    /// How many members can leave the in-sync set.
    pub fn removable_member_count(&self) -> usize {
        self.in_sync.len().saturating_sub(self.min_in_sync.max(1))
    }

    /// Whether all replicas are in sync and none is joining.
    pub fn is_fully_replicated(&self) -> bool {
        self.joining.is_empty() && self.in_sync.len() >= self.replication_factor
    }

    /// Proposes the same in-sync set with another primary.
    pub fn with_primary(&self, primary: PrimaryId) -> ConfigProposal {
        ConfigProposal { expected: self.fence, primary, in_sync: self.in_sync.clone() }
    }

    /// Proposes an in-sync set that includes `joiner`.
    pub fn with_member(&self, joiner: ReplicaId) -> ConfigProposal {
        let mut proposal = self.with_primary(self.primary);
        proposal.in_sync.push(joiner);
        proposal
    }

    /// A proposal that changes only the epoch, which reveals whether an earlier proposal was committed.
    pub fn with_next_epoch(&self) -> ConfigProposal {
        self.with_primary(self.primary)
    }

    /// A proposal that removes members from the in-sync set.
    pub fn without_members(&self, lost_member_ids: &[ReplicaId]) -> ConfigProposal {
        let mut proposal = self.with_primary(self.primary);
        proposal.in_sync.retain(|member| !lost_member_ids.contains(member));
        proposal
    }
}

/// A proposed change of a shard's configuration. The Raft group commits it only if the shard's
/// fencing token is still `expected`, and gives it the next epoch. Other replicas that the
/// placement assigns to the shard become joining replicas or read replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigProposal {
    /// The fencing token that the shard must still have.
    pub expected: FencingToken,
    /// The new primary.
    pub primary: PrimaryId,
    /// The new in-sync set.
    pub in_sync: Vec<ReplicaId>,
}
