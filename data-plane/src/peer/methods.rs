//! The calls and messages between nodes, with their numbers in the protocol, and the trait of
//! their handlers.

use async_trait::async_trait;
use bytes::Bytes;
use proto::id::NodeId;
use transport::peer::{NonMember, PeerHandlerError};

/// Calls, which have a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum PeerCall {
    /// Carries a Raft message of a metadata group.
    Raft = 1,
    /// Fetches rows from the callee's shards.
    Fetch = 2,
    /// Sends a part of a write to its shard's primary.
    Write = 3,
    /// Sends a piece of a shard's snapshot to a joining replica.
    Snapshot = 4,
    /// Fetches the newest committed state of a metadata group.
    State = 5,
    /// Asks a seed for the peers that an empty node needs to join. A caller without a cluster may
    /// use it.
    Join = 6,
    /// Initializes a cluster at an empty node. A caller without a cluster may use it.
    Init = 7,
    /// Fetches the last log positions of the callee's shards.
    Positions = 8,
    /// Fetches copies of rows that are corrupt at the caller.
    RepairRows = 9,
    /// Reads a complete view in one of the callee's shards, page by page.
    Scan = 10,
    /// Reads the callee's clock.
    Clock = 11,
    /// Tells the caller's address, and fetches the addresses that other voters told the callee.
    ExchangeAddresses = 12,
    /// Exchanges the member lists of the cluster's regions.
    ExchangeDirectory = 15,
    /// Fetches the staleness of the callee's shards and the state of their replication streams.
    Lag = 16,
    /// Asks a primary which regions hold entries of its streams.
    Confirmations = 17,
    /// Fetches digests of a shard's rows for a consistency check, and sends rows that differ to be
    /// merged.
    Digest = 18,
    /// Fetches the callee's copy of one row.
    Row = 19,
    /// Sends rows of a backup that the caller's region does not hold.
    Restore = 35,
    /// Requests credentials with a join token. A caller without a cluster may use it.
    Enroll = 20,
    /// Renews the caller's credentials.
    Renew = 21,
    /// Fetches the certificate authority's key. Only voters of the global group may use it.
    Authority = 22,
    /// Fetches how far the callee's shards have applied the replication streams of other regions.
    ReplicationStatus = 23,
    /// Tells primaries which data to copy from other regions and merge.
    RegionCopies = 24,
    /// Fetches how far the callee has read the sources of its region.
    Sources = 25,
    /// Forwards a part of a write that the caller's region cannot accept.
    ForwardWrite = 30,
    /// Fetches rows that the caller's region cannot read.
    FetchFromOtherRegion = 31,
    /// Succeeds if the callee has the certificate authority's key.
    ProbeAuthority = 40,
}

/// Messages, which have no response and may be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum PeerMessage {
    /// Carries the replication messages between the replicas of shards.
    Replication = 1,
    /// Reports a node's status to the voters of its placement group.
    Report = 2,
}

impl PeerCall {
    /// Returns the call with this number.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        let all = [
            Self::Raft,
            Self::Fetch,
            Self::Write,
            Self::Snapshot,
            Self::State,
            Self::Join,
            Self::Init,
            Self::Positions,
            Self::RepairRows,
            Self::Scan,
            Self::Clock,
            Self::ExchangeAddresses,
            Self::ExchangeDirectory,
            Self::Lag,
            Self::Confirmations,
            Self::Digest,
            Self::Row,
            Self::Restore,
            Self::Enroll,
            Self::Renew,
            Self::Authority,
            Self::ProbeAuthority,
            Self::ReplicationStatus,
            Self::RegionCopies,
            Self::Sources,
            Self::ForwardWrite,
            Self::FetchFromOtherRegion,
        ];
        all.into_iter().find(|call| *call as u8 == number)
    }
}

impl PeerCall {
    /// Whether a caller that is not a member of the cluster may use this call.
    #[must_use]
    pub const fn is_allowed_for(self, member: NonMember) -> bool {
        match self {
            Self::Enroll => true,
            Self::Join | Self::Init => matches!(member, NonMember::Authenticated),
            Self::Raft
            | Self::Fetch
            | Self::Write
            | Self::Snapshot
            | Self::State
            | Self::Positions
            | Self::RepairRows
            | Self::Scan
            | Self::Clock
            | Self::ExchangeAddresses
            | Self::ExchangeDirectory
            | Self::Lag
            | Self::Confirmations
            | Self::Digest
            | Self::Row
            | Self::Restore
            | Self::Renew
            | Self::Authority
            | Self::ProbeAuthority
            | Self::ReplicationStatus
            | Self::RegionCopies
            | Self::Sources
            | Self::ForwardWrite
            | Self::FetchFromOtherRegion => false,
        }
    }
}

impl PeerMessage {
    /// Returns the message with this number.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        [Self::Replication, Self::Report].into_iter().find(|message| *message as u8 == number)
    }
}

/// Handles one kind of call from other nodes.
#[async_trait]
pub trait PeerCallHandler: Send + Sync {
    /// Handles a call from node `from`.
    async fn call(&self, from: NodeId, payload: Bytes) -> Result<Bytes, PeerHandlerError>;
}
