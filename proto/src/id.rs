//! Ids. Each kind is a type of its own, so that a shard cannot be passed where a node is meant.
//!
//! The global Raft group assigns the ids of the registry (project, entity, view, feature, service,
//! region) and never reuses them. A [`ViewId`] identifies one *version* of a feature view.

use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident($inner:ty);)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    )*};
}

macro_rules! random_ids {
    ($($(#[$doc:meta])* $name:ident($inner:ty);)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:0width$x}", self.0, width = size_of::<$inner>() * 2)
            }
        }

        impl std::str::FromStr for $name {
            type Err = std::num::ParseIntError;
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                <$inner>::from_str_radix(text.trim(), 16).map(Self)
            }
        }
    )*};
}

ids! {
    /// A namespace and tenant.
    ProjectId(u32);
    /// What a feature view describes, such as a customer.
    EntityId(u32);
    /// The definition of one version of a feature view. Services and the history refer to it.
    ViewId(u32);
    /// A stored set of rows. Records, stores, region links and backups know only these ids. A view has
    /// one row set for each of its generations, and an aggregate view has another for its overlays.
    RowSetId(u32);
    /// A feature's index in its view, from 0, in the order in which features were added.
    FeatureId(u16);
    /// A feature service.
    ServiceId(u32);
    /// A Kafka topic that feeds feature views.
    SourceId(u32);
    /// A partition of a source's topic.
    SourcePartition(u32);
    /// A version of a view's schema. It starts at 1 and rises by one with each change of the view's
    /// features.
    SchemaVersion(u16);
    /// A region; as origin, the region in which a write was accepted.
    RegionId(u16);
    /// A fixed slice of the key hash space.
    ShardId(u16);
    /// A set of regions that hold a view.
    ResidencyId(u16);
    /// Rises with each change of a shard's primary or in-sync set. It belongs to one process run of
    /// one primary.
    Epoch(u32);
    /// Numbers the restarts of a shard's replication streams. It rises only when acknowledged
    /// entries may be lost.
    Incarnation(u32);
    /// The dense number of an entry in a shard's log in one region, whatever the entry's origin. It
    /// starts at 1.
    Position(u64);
    /// The dense number of an entry in its replication stream. It starts at 1 in each incarnation.
    Sequence(u64);
    /// The version of the metadata that a node, gateway or response uses.
    Revision(u64);
}

random_ids! {
    /// A cluster. The id is random and drawn when the cluster is initialized.
    ClusterId(u128);
    /// A node. The id is drawn when the data directory is created, so a wiped directory becomes
    /// another node.
    NodeId(u64);
    /// The store on one disk. In-sync sets name it, so a wiped disk never counts as the replica
    /// that it held before.
    StoreId(u64);
    /// One run of one process.
    ProcessRunId(u64);
    /// An access or join token. The id is no secret: people use it to refer to the token.
    TokenId(u64);
}

impl ViewId {
    /// The row set with which the view was created, which has the same number. After a replacement, lookups
    /// read another one, so most callers need the registry's `current_generation` instead.
    pub const fn first_generation(self) -> RowSetId {
        RowSetId(self.0)
    }
}

impl RowSetId {
    /// For the schema of values that are never stored. The registry assigns ids from 1.
    pub const NONE: Self = Self(0);
    const FIRST_ERASURE_LIST: u32 = 1 << 31;

    pub const fn is_erasure_list(self) -> bool {
        self.0 >= Self::FIRST_ERASURE_LIST
    }
}

impl EntityId {
    /// The row set of the erasure list that was created for this entity. These ids have a range of their own.
    pub const fn erasure_list(self) -> RowSetId {
        RowSetId(RowSetId::FIRST_ERASURE_LIST | self.0)
    }
}

impl Position {
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Sequence {
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// A replication stream: the entries of one origin, shard and residency. A [`Sequence`] numbers
/// them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StreamId {
    /// The region that accepted the entries.
    pub origin: RegionId,
    /// The shard whose log holds them.
    pub shard: ShardId,
    /// The regions that receive the entries.
    pub residency: ResidencyId,
}

/// The epoch and position of an entry in a shard's log. If two logs contain an entry with the same
/// log position, they are equal up to that entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogPosition {
    /// The epoch of the entry. It counts before the position when two logs are compared.
    pub epoch: Epoch,
    /// The entry's position; 0 is before the first entry.
    pub position: Position,
}

/// Identifies a replication stream within a shard, and also the log that carries the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamKey {
    /// The region that writes the stream.
    pub origin: RegionId,
    /// The residency of the stream's views.
    pub residency: ResidencyId,
}

impl StreamKey {
    /// The key of the stream that `origin` writes for `residency`.
    pub const fn new(origin: RegionId, residency: ResidencyId) -> Self {
        Self { origin, residency }
    }
}

impl From<StreamId> for StreamKey {
    fn from(stream: StreamId) -> Self {
        Self::new(stream.origin, stream.residency)
    }
}

/// The id of a replica: its node *and* its store. A node whose disk was replaced is therefore
/// another replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaId {
    pub node: NodeId,
    pub store: StoreId,
    /// The node's process run, if data in memory counts as durable (`replicated`): a restarted node
    /// is then another replica. `None` if only data on disk counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process_run: Option<ProcessRunId>,
}

impl fmt::Debug for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.node, self.store)?;
        self.process_run.map_or(Ok(()), |process_run| write!(f, "/{process_run}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_ids_round_trip_with_all_digits() {
        let node = NodeId(0x2a);
        assert_eq!(node.to_string(), "000000000000002a");
        assert_eq!("000000000000002a".parse(), Ok(node));
        assert_eq!(ClusterId(1).to_string().len(), 32);
    }
}
