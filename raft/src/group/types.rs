//! The types with which openraft runs.
//!
//! Both kinds of groups use the same types: commands and outcomes are text on the network and in
//! the log, so log, network and applied state are implemented once. Node ids are plain numbers here
//! and [`NodeId`] in other code, because openraft's own tests create ids from numbers.

use super::runtime::RaftRuntime;
use proto::id::{NodeId, RegionId};
use serde::{Deserialize, Serialize};
use std::{fmt, io::Cursor};

openraft::declare_raft_types!(
    /// The type configuration of openraft.
    pub Types:
        D = EncodedCommand,
        R = EncodedCommand,
        NodeId = u64,
        Node = PeerAddress,
        Entry = openraft::Entry<Types>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = RaftRuntime,
);

/// A command or an outcome in its stored form.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EncodedCommand(pub String);

impl fmt::Debug for EncodedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The address of a group member.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PeerAddress {
    /// The peer address, `host:port`.
    pub address: String,
    /// The member's region in the global group; its zone in a regional group.
    pub location: String,
}

/// The id of a group. A rebuilt regional group has a new number, so that messages of the old group
/// are not delivered to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RaftGroupId {
    /// The group of the registry.
    Global,
    /// The group of a region's placement.
    Regional {
        region: RegionId,
        /// Rises when the region's group is rebuilt.
        number: u32,
    },
}

impl fmt::Display for RaftGroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Global => f.write_str("global"),
            Self::Regional { region, number } => write!(f, "region-{region}-{number}"),
        }
    }
}

/// Converts openraft's node id.
pub(crate) fn to_node_id(id: u64) -> NodeId {
    NodeId(id)
}

/// The position of an entry in the log: term, leader and index.
pub type LogId = openraft::LogId<u64>;
pub type RaftEntry = openraft::Entry<Types>;
/// The content of an entry.
pub type EntryPayload = openraft::EntryPayload<Types>;
/// The term and the candidate for which a member voted.
pub type Vote = openraft::Vote<u64>;
/// The members of a group, and the entry that defined them.
pub type Membership = openraft::StoredMembership<u64, PeerAddress>;
/// The last entry and the members that a snapshot covers.
pub type SnapshotMeta = openraft::SnapshotMeta<u64, PeerAddress>;
/// A storage error, which stops the group.
pub type StorageError = openraft::StorageError<u64>;
/// A storage error before it is boxed into [`StorageError`].
pub type StorageIoError = openraft::StorageIOError<u64>;

/// The candidate of a vote that only raises the term. No node has this id.
pub(super) const NO_NODE: u64 = 0;
