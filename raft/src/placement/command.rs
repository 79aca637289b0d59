//! The commands of a regional Raft group, and their outcomes.
//!
//! The log stores commands for ever; [`proto::state_machine::VersionedCommand`] says how they may
//! evolve.

use super::{
    archive::ArchiveCommand,
    source::{CheckpointUpdate, SourceCommand},
    state::{PlacementPolicy, RegisteredNode, ShardConfig, is_start},
};
use proto::{
    format::ClusterFormat,
    id::{
        Epoch, Incarnation, NodeId, Position, ProcessRunId, ReplicaId, Revision, ShardId, SourceId,
        StoreId,
    },
    state_machine::{self, IdempotencyKey},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A command to the regional group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum PlacementCommand {
    /// Initializes the group, or adopts new numbers of replicas and in-sync replicas from the
    /// registry.
    SetPolicy(PlacementPolicy),
    /// Registers a node, whichever process run is registered.
    Register(RegisteredNode),
    /// Registers a new process run of a node, if `previous` is the registered one. A command of a
    /// process that has ended may arrive late, and must not replace its successor. Since version 4.
    RegisterAfter { previous: Option<ProcessRunId>, node: RegisteredNode },
    /// Continues without nodes that are lost together with the group's majority. The group may have
    /// lost its last changes too, so each shard with an in-sync replica on such a node begins a new
    /// incarnation. Since version 4.
    AbandonNodes { nodes: BTreeSet<NodeId> },
    /// Starts or ends the drain of a node.
    Drain {
        node: NodeId,
        draining: bool,
        /// Whether replicas may leave the node even if the other nodes cannot hold the configured
        /// number.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        fewer_copies: bool,
    },
    /// Removes a node permanently; refused while a shard needs it. Since version 4.
    #[serde(rename = "remove_permanently")]
    Remove { node: NodeId },
    /// Changes one shard, if its configuration is still the one that the proposer saw.
    Change {
        shard: ShardId,
        /// The incarnation and epoch of the configuration that the proposer saw; `None` if the
        /// shard has no configuration yet.
        expected: Option<(Incarnation, Epoch)>,
        change: ShardChange,
    },
    /// Carries out an operator's command once, also if the operator's client repeats it. Since
    /// version 2.
    Once { key: IdempotencyKey, command: Box<PlacementCommand> },
    /// Changes several shards, each as with [`PlacementCommand::Change`]. Refused changes do not
    /// prevent the others. A node that fails takes part in many shards, and single entries would
    /// keep the group busy for seconds.
    ChangeMany { changes: Vec<ShardUpdate> },
    /// Records up to where a node has written the partitions that it reads. Since version 3.
    SaveCheckpoints { checkpoints: Vec<CheckpointUpdate> },
    /// Pauses, resumes or replays a source. Since version 3.
    ChangeSource { source: SourceId, command: SourceCommand },
    /// Advances the archive of the region's writes. Since version 5.
    Archive(ArchiveCommand),
    /// Drops this process run of a node that stores no rows and may not vote. The node may register
    /// again. Since version 6.
    Deregister { node: NodeId, process_run: ProcessRunId },
    /// Like [`Self::Deregister`], and lists the node as departed until it registers again. Since
    /// version 8.
    Depart { node: NodeId, process_run: ProcessRunId },
    /// Stops listing a departed gateway, because all regions refuse its certificate. Since version 8.
    ForgetDeparture { node: NodeId },
}

impl PlacementCommand {
    /// The command for a request that the client identifies by `key` and may repeat.
    #[must_use]
    pub fn with_key(self, key: Option<IdempotencyKey>) -> Self {
        match key {
            Some(key) => Self::Once { key, command: Box::new(self) },
            None => self,
        }
    }
}

/// A change with the shard and the configuration for which it was made; see
/// [`PlacementCommand::Change`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShardUpdate {
    pub shard: ShardId,
    pub expected: Option<(Incarnation, Epoch)>,
    pub change: ShardChange,
    /// A position that the proposer knows to be committed; see [`ShardConfig::committed`]. Since
    /// version 4.
    #[serde(default, skip_serializing_if = "is_start")]
    pub committed: Position,
}

impl From<ShardUpdate> for PlacementCommand {
    /// The command for a single change, which records no committed position.
    fn from(update: ShardUpdate) -> Self {
        Self::Change { shard: update.shard, expected: update.expected, change: update.change }
    }
}

/// A change of one shard's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ShardChange {
    /// Creates a shard. All replicas begin with an empty log, so all are in sync.
    Create {
        /// The first primary.
        primary: ReplicaId,
        /// The process run of the primary.
        process_run: ProcessRunId,
        /// All members, including the primary.
        members: BTreeSet<ReplicaId>,
    },
    /// Makes an in-sync replica the primary, and removes lost replicas from the in-sync set.
    Promote {
        new_primary: ReplicaId,
        /// The process run of the new primary.
        process_run: ProcessRunId,
        /// The replicas that are removed from the in-sync set.
        removed: BTreeSet<ReplicaId>,
    },
    /// The node of the primary has restarted. It remains the primary, in a new epoch.
    Restart {
        /// The new process run.
        process_run: ProcessRunId,
    },
    /// The primary continues with the same in-sync set in a new epoch. It proposes this if it
    /// cannot know the outcome of an earlier proposal, which the new epoch invalidates.
    Renew {
        /// The process run of the primary.
        process_run: ProcessRunId,
    },
    /// Adds a joiner that has the complete log to the in-sync set; proposed by the primary.
    Grow { joiner: ReplicaId },
    /// Removes a replica from the in-sync set; proposed by the primary before it continues without
    /// that replica.
    Shrink { leaver: ReplicaId },
    /// Removes several replicas at once; proposed by the primary, like [`ShardChange::Shrink`].
    Leave {
        /// Either all of these leave, or none.
        leavers: BTreeSet<ReplicaId>,
    },
    /// Adds a replica that must catch up before it can be in sync; changes no epoch.
    AddJoiner { joiner: ReplicaId },
    /// Removes a joiner; changes no epoch.
    RemoveJoiner { joiner: ReplicaId },
    /// Continues from the log of a surviving replica after all in-sync replicas were lost; an
    /// operator accepts the loss of data. This begins a new incarnation. The stores of the lost
    /// replicas are retired, unless replicas are identified by process run: a lost run never
    /// returns.
    AcceptLoss {
        /// The replica with the longest log that was found. It becomes the primary.
        survivor: ReplicaId,
        /// The process run of the survivor.
        process_run: ProcessRunId,
        /// Stores that are not retired, because their logs are known to be no longer than the
        /// survivor's. Since version 4.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        kept_stores: BTreeSet<StoreId>,
    },
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlacementOutcome {
    /// The command succeeded.
    Done {
        revision: Revision,
        /// The shard's configuration, if the command changes a shard.
        config: Option<ShardConfig>,
    },
    /// The command was refused and changed nothing.
    Refused {
        /// The present revision.
        revision: Revision,
        /// The reason.
        refusal: PlacementError,
        /// The shard's present configuration, if the command changes a shard.
        config: Option<ShardConfig>,
    },
}

/// The reason why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum PlacementError {
    /// Another change was applied first.
    #[error("the shard's configuration has changed; read it again and retry")]
    ConfigurationChanged,
    /// The group has no policy yet.
    #[error("the regional group is not initialized yet; retry later")]
    NotInitialized,
    /// The policy is for another region, group or number of shards, or its numbers contradict each
    /// other.
    #[error(
        "the policy is for another region, group or number of shards, or its numbers contradict each other"
    )]
    PolicyMismatch,
    /// The shard id is out of range.
    #[error("there is no shard {0}")]
    NoSuchShard(ShardId),
    #[error("node {0} is not registered")]
    NotAMember(NodeId),
    #[error("node {0} was removed; empty its data directory, so that it joins as a new node")]
    NodeRemoved(NodeId),
    /// The store was retired: its data may be older than acknowledged writes.
    #[error("store {0} is retired; empty its directory, so that it joins as a new one")]
    StoreRetired(StoreId),
    /// The replica id contains another store or process run than its node has now.
    #[error("{0:?} does not match the present store and process run of its node")]
    NotCurrent(ReplicaId),
    /// Only in-sync members can become the primary or leave.
    #[error("{0:?} is not in sync")]
    NotInSync(ReplicaId),
    /// Only a joiner can become a member.
    #[error("{0:?} is not a joiner of this shard")]
    NotJoining(ReplicaId),
    #[error("{0:?} is a member already")]
    AlreadyMember(ReplicaId),
    /// The in-sync set would fall below its minimum.
    #[error("{remaining} in-sync members would remain, and at least {min_in_sync} are needed")]
    TooFewInSync {
        /// The number of members that would remain.
        remaining: usize,
        min_in_sync: u8,
    },
    /// The primary can only leave after another member is promoted.
    #[error("the primary cannot leave; promote another member first")]
    IsPrimary,
    /// The epoch already belongs to this process run.
    #[error("the epoch already belongs to this process run")]
    SameProcessRun,
    /// The node's registration is not the one that the command was made for.
    #[error("another process run of node {0} has registered meanwhile; read the placement again")]
    RegistrationChanged(NodeId),
    /// A shard needs the node.
    #[error("node {node} is needed by shard {shard}; drain it first")]
    StillNeeded {
        node: NodeId,
        /// One of the shards that need the node.
        shard: ShardId,
    },
    /// The batch does not continue the archive, or took too long.
    #[error("the archive has advanced since the batch began; collect it again")]
    ArchiveAdvanced,
    #[error("too many batches wait for their tables; see `atoll history status`")]
    TooManyWaitingBatches,
    #[error("the history is switching to another object store; try again")]
    StoreClosed,
    /// The request id belongs to another request.
    #[error("{0}")]
    RequestIdReused(String),
}

impl state_machine::VersionedCommand for PlacementCommand {
    const VERSION: u8 = 8;

    fn required_format(&self) -> ClusterFormat {
        match self {
            Self::SaveCheckpoints { checkpoints }
                if checkpoints.iter().any(|update| update.checkpoint.read_mark.is_some()) =>
            {
                ClusterFormat::SAFE_DEFAULTS
            }
            Self::Depart { .. } | Self::ForgetDeparture { .. } => ClusterFormat::SAFE_DEFAULTS,
            _ => ClusterFormat::EVENT_STREAMS,
        }
    }

    fn version(&self) -> u8 {
        if self.required_format() >= ClusterFormat::SAFE_DEFAULTS { Self::VERSION } else { 7 }
    }
}
