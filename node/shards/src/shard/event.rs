//! The events that a node's shards receive from gateways, peers, the metadata and the disk.

use super::{
    log_reads::LogReadResult, snapshot_event::SnapshotEvent, storage_quota::StorageQuotaCheck,
    write_preparer::PreparedWrite,
};
use crate::{
    hlc_bound::BoundWrite,
    region_link::{RegionLinkEvent, StreamProblem},
};
use datapath::write::writer::{WriteBatch, WritePart};
use proto::{
    hlc::Hlc,
    id::{NodeId, RegionId, ResidencyId, ShardId},
    request::RequestPartNumber,
    token::StreamPosition,
};
use raft::placement::controller::DiskSpace;
use registry::{Catalog, regions::NodeStreamReport};
use replication::{
    FencingToken, MonotonicMicros, ReplicaMessage, ReplicaSetConfig, link::LinkState,
    write::WriteOutcome,
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use store::segment::SegmentWriteError;
use tokio::sync::oneshot;

/// The number of bytes of another region's entries that take as much work as one other event.
const LINK_BYTES_PER_EVENT: usize = 1 << 10;

/// An event for the log thread.
pub enum LogThreadEvent {
    /// A part of a write. This node should be the shard's primary.
    Write(PartWriteRequest),
    /// Messages from a peer's replicas.
    Messages { from: NodeId, messages: Vec<(ShardId, ReplicaMessage)> },
    /// Committed configurations of shards.
    Configurations(Vec<(ShardId, ReplicaSetConfig)>),
    /// A newer catalog.
    Catalog(Arc<Catalog>),
    /// The replication connection to a peer opened.
    PeerUp(NodeId),
    /// The replication connection to a peer broke.
    PeerDown(NodeId),
    /// The disk wrote a batch that is synced later, or failed permanently.
    Written(Result<store::StoreWriteBatch, SegmentWriteError>),
    /// The disk synced a batch, or failed permanently.
    Synced(Result<store::segment::SyncReceipt, SegmentWriteError>),
    /// The clock's bound is durable, or the disk failed permanently.
    BoundWritten(std::io::Result<BoundWrite>),
    /// Old entries of the log were read for another replica or region.
    LogRead(LogReadResult),
    /// The nodes that report a nearly full disk.
    NearlyFull(BTreeSet<NodeId>),
    /// The projects that have reached a quota on stored data.
    StorageQuotas(StorageQuotaCheck),
    /// An event of the replication streams between regions.
    Link(RegionLinkEvent),
    /// An event of a snapshot transfer.
    Snapshot(SnapshotEvent),
    /// Time has passed.
    Tick,
    /// Requests a report about this node's shards.
    Report(oneshot::Sender<NodeReport>),
    /// Requests the state of the replication streams of the shards that this node leads.
    ReplicationStatus(oneshot::Sender<NodeStreamReport>),
    /// The node stops and accepts no more events. Writes without a response have an *unknown*
    /// outcome.
    Stop(oneshot::Sender<()>),
}

impl LogThreadEvent {
    /// Returns the amount of work that the event causes, in units of a small event. Entries of
    /// another region count by their size.
    pub const fn weight(&self) -> usize {
        match self {
            Self::Link(RegionLinkEvent::Received(batch)) => {
                1 + batch.backlog.bytes() / LINK_BYTES_PER_EVENT
            }
            _ => 1,
        }
    }

    /// Whether the driver needs a tick soon after the event, because the event can change the state
    /// of a shard. The tick publishes the state. For messages, the driver checks what has changed.
    pub const fn is_activity(&self) -> bool {
        match self {
            Self::Write(_)
            | Self::Configurations(_)
            | Self::Catalog(_)
            | Self::PeerUp(_)
            | Self::PeerDown(_)
            | Self::Written(_)
            | Self::Synced(_)
            | Self::LogRead(_)
            | Self::Link(_)
            | Self::Snapshot(_) => true,
            Self::Messages { .. }
            | Self::BoundWritten(_)
            | Self::NearlyFull(_)
            | Self::StorageQuotas(_)
            | Self::Tick
            | Self::Report(_)
            | Self::ReplicationStatus(_)
            | Self::Stop(_) => false,
        }
    }
}

/// A part of a write, with the channel for its response.
pub struct PartWriteRequest {
    /// The complete write.
    pub batch: Arc<WriteBatch>,
    /// The index of the part in the batch.
    pub part_index: usize,
    /// The fencing token that the sender knows.
    pub fence: FencingToken,
    /// The write time of the part must be larger than this.
    pub after_hlc: Hlc,
    /// The first rows of the part, if the caller could prepare them.
    pub prepared: Option<Box<PreparedWrite>>,
    /// Receives the response. It is no error if the receiver no longer exists.
    pub reply: oneshot::Sender<WriteOutcome>,
}

impl PartWriteRequest {
    pub fn part(&self) -> &WritePart {
        &self.batch.parts[self.part_index]
    }

    /// The number of the part within its shard.
    pub fn request_part(&self) -> RequestPartNumber {
        self.part().number
    }
}

/// A report about the shards and the disk of this node.
#[derive(Debug, Clone)]
pub struct NodeReport {
    pub shards: Vec<ShardReport>,
    /// How long the disk has worked on its current job, or on the sync before it if that took longer.
    pub disk_busy_for: Duration,
    pub disk_space: DiskSpace,
    /// Whether the store still loads indexes.
    pub is_loading: bool,
}

/// The state of one shard on this node.
#[derive(Debug, Clone)]
pub struct ShardReport {
    pub shard: ShardId,
    /// The role of this replica.
    pub role: replication::ReplicaRole,
    /// The fencing token of the configuration that this replica follows.
    pub fence: FencingToken,
    /// The last position in this replica's log.
    pub end: proto::id::LogPosition,
    /// The last position that this replica knows to be committed.
    pub committed: proto::id::LogPosition,
    /// Whether the disk has lost durable data of the shard.
    pub is_damaged: bool,
    /// Whether the log is known to have everything that earlier process runs acknowledged.
    pub is_validated: bool,
    /// The replication streams that the shard receives from other regions. Empty unless this
    /// replica is the primary.
    pub links: Vec<LinkReport>,
    /// The replication streams that the shard sends to other regions. Empty unless this replica is
    /// the primary.
    pub outboxes: Vec<OutboxReport>,
}

/// The state of an incoming replication stream at the primary that receives it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkReport {
    /// The region that sends the stream.
    pub origin: RegionId,
    /// The residency of the stream's views.
    pub residency: ResidencyId,
    /// The state of the link.
    pub state: LinkState,
    /// Why the link makes no progress, if it makes none.
    pub problem: Option<StreamProblem>,
    /// Every write that the origin acknowledged before this instant of this node's monotonic clock
    /// is applied here. `None` means unknown.
    pub complete_as_of: Option<MonotonicMicros>,
    /// The last entry of the stream that is committed here.
    pub position: StreamPosition,
}

/// The state of an outgoing replication stream at the primary that sends it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxReport {
    /// The residency of the stream's views.
    pub residency: ResidencyId,
    /// The last entry that must be sent.
    pub end: StreamPosition,
    /// The last entry that the transport has stored durably.
    pub position: StreamPosition,
    /// The size of the entries that are not delivered yet.
    pub backlog_bytes: usize,
    /// Why nothing can be sent, if nothing can.
    pub problem: Option<StreamProblem>,
}
