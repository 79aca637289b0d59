//! What the log thread receives about replication streams: records of other regions, the steps of a
//! copy, and the requests of operations.

use super::backlog::BacklogPermit;
use crate::{
    backup::objects::BackupObjectError,
    region_log::{LogPartition, LogReadEvent, RegionLogWriter},
};
use bytes::Bytes;
use peer::PeerCallError;
use proto::{
    codec::DecodeError,
    hlc::Hlc,
    id::{NodeId, Position, RegionId, ResidencyId, ShardId},
    link::{Heartbeat, LinkRecord, LinkRecordError},
    reason::RequestError,
    record::RecordView,
    tombstone::TombstoneWatermarks,
};
use registry::regions::StreamCopyRequest;
use replication::{
    FencingToken,
    link::{AppliedWatermark, InvalidCopyError, RegionCopy},
};
use runtime::BlockingExecutor;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};
use store::{ScanError, Store, UncachedRows};
use tokio::sync::oneshot;

/// An event of the transport between regions, or of an operation on streams.
pub enum RegionLinkEvent {
    /// Records of another region's log.
    Received(RemoteLogBatch),
    /// The next step of a requested copy.
    CopyProgress {
        command: RegionCopyCommand,
        event: RegionCopyEvent,
        /// Receives the result once the step is appended to the shard's log.
        reply: oneshot::Sender<Result<(), RegionCopyError>>,
    },
    /// Requests copies from other regions, for shards that lack entries of a region that no longer
    /// sends any.
    RequestCopies(Vec<StreamCopyRequest>),
    /// A writer for this region's own log is open.
    WriterOpened {
        /// The residency whose log it writes.
        residency: ResidencyId,
        writer: Box<dyn RegionLogWriter>,
    },
    /// A writer for this region's own log cannot be opened. Attempts continue.
    WriterUnavailable {
        residency: ResidencyId,
        /// The reason, and what to do about it.
        reason: String,
    },
    /// Requests how far a shard has all writes of all regions. The response is `None` if another
    /// node leads the shard.
    GetCompletePosition { shard: ShardId, reply: oneshot::Sender<Option<CompletePosition>> },
    /// Repairs rows that differ between replicas.
    RepairRows(RowRepairCommand),
    /// Removes stored rows that an erasure list covers.
    EraseRows(RowErasureCommand),
}

impl RegionLinkEvent {
    /// The stored rows that the log thread will read to merge the rows of this event, and that may be only on disk.
    /// The sender of the event loads them first, because all writes of the node wait while that thread does.
    pub fn find_uncached_rows(&self, store: &Store) -> UncachedRows {
        let mut uncached = UncachedRows::default();
        let mut add_page = |shard, mut page: &[u8]| {
            let next_record = || {
                let record = RecordView::parse(page).ok()?;
                page = &page[record.bytes().len()..];
                Some(record)
            };
            uncached.add(store, shard, std::iter::from_fn(next_record));
        };
        match self {
            Self::CopyProgress { command, event: RegionCopyEvent::Rows { page, .. }, .. } => {
                add_page(command.shard, page);
            }
            Self::RepairRows(command) => add_page(command.shard, &command.records),
            Self::EraseRows(command) => {
                command.records.iter().for_each(|record| add_page(command.shard, record));
            }
            Self::Received(batch) => {
                for event in &batch.events {
                    if let RemoteLogEvent::Record { record: Ok(LinkRecord::Entry(entry)), .. } =
                        event
                    {
                        uncached.add(store, entry.stream().shard, entry.rows());
                    }
                }
            }
            // Rows that a copy lacks were just read by a scan.
            Self::CopyProgress { .. }
            | Self::RequestCopies(_)
            | Self::WriterOpened { .. }
            | Self::WriterUnavailable { .. }
            | Self::GetCompletePosition { .. } => {}
        }
        uncached
    }

    /// Loads the [uncached rows](Self::find_uncached_rows) on a thread that may block.
    pub fn preload_rows(
        &self,
        store: &Store,
        blocking: BlockingExecutor,
    ) -> impl Future<Output = ()> + use<> {
        let uncached = self.find_uncached_rows(store);
        async move {
            if !uncached.is_empty() {
                blocking.run(move || uncached.load()).await;
            }
        }
    }
}

/// The result of one poll of a reader.
pub struct RemoteLogBatch {
    /// The region that wrote the log.
    pub origin: RegionId,
    pub residency: ResidencyId,
    /// The last generation of read positions that the reader had received, see
    /// [`crate::region_log::LogReaderHandle::set_positions`].
    pub read_generation: u64,
    /// The events, in order within each partition.
    pub events: Vec<RemoteLogEvent>,
    /// The batch's share of the receive backlog.
    pub backlog: BacklogPermit,
}

/// An event of another region's log.
pub enum RemoteLogEvent {
    /// A decoded record.
    Record {
        partition: LogPartition,
        /// The position after the record.
        position: u64,
        record: Result<LinkRecord, LinkRecordError>,
    },
    /// The log no longer has the position that was to be read next.
    PositionUnavailable(LogPartition),
    /// A heartbeat that arrived outside of a partition.
    Heartbeat(NodeHeartbeat),
    /// A warning for the node's log.
    Warning(String),
}

/// The heartbeat of a node whose log is read directly.
pub struct NodeHeartbeat {
    /// The position from which reading continues after the heartbeat, for each shard that the node
    /// leads.
    pub positions: BTreeMap<ShardId, u64>,
    pub heartbeat: Heartbeat,
}

impl RemoteLogEvent {
    /// Decodes an event of a reader.
    pub fn from_read_event(event: LogReadEvent) -> Self {
        match event {
            LogReadEvent::Record { partition, position, record } => {
                Self::Record { partition, position, record: proto::link::decode(&record) }
            }
            LogReadEvent::PositionUnavailable(partition) => Self::PositionUnavailable(partition),
            LogReadEvent::Warning(error) => Self::Warning(error),
        }
    }
}

/// Requests a copy of rows from another region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RegionCopyCommand {
    pub shard: ShardId,
    /// The region whose stream lacks entries here. If it is this region, this region lost them.
    pub origin: RegionId,
    /// The residency of the stream.
    pub residency: ResidencyId,
    /// The region that provides the copy. Normally this is the origin. If the origin no longer
    /// sends entries, it is the region that has the most of them.
    pub source_region: RegionId,
    /// The fencing token under which this node leads the shard. Rows that were merged under another
    /// token may be lost.
    pub fence: FencingToken,
}

/// The reason why a step of a copy failed. Unless the copy is superseded, the step may succeed if
/// it is repeated a moment later.
#[derive(Debug, thiserror::Error)]
pub enum RegionCopyError {
    /// The shard's new primary requests its own copy.
    #[error("the shard's configuration changed since the copy was requested")]
    Superseded,
    #[error("this node does not know the region's nodes yet")]
    UnknownNodes,
    #[error("this node does not have the source's definitions yet")]
    MissingDefinitions,
    #[error("it has no entries of the stream")]
    MissingStream,
    #[error("it does not know the stream's new incarnation yet")]
    UnknownIncarnation,
    #[error("the node sent a response of an unexpected type")]
    UnexpectedResponse,
    #[error("the region has no nodes that store rows")]
    NoStoreNodes,
    #[error("the node stops")]
    Stopped,
    #[error("node {node}: {error}")]
    Node { node: NodeId, error: Box<Self> },
    /// The node that provides the copy answered with this reason.
    #[error("{reason}")]
    Source { reason: String },
    #[error(transparent)]
    StoredSnapshot(anyhow::Error),
    #[error(transparent)]
    Object(#[from] BackupObjectError),
    #[error(transparent)]
    Call(#[from] PeerCallError),
    #[error(transparent)]
    Scan(#[from] ScanError),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    InvalidCopy(#[from] InvalidCopyError),
    #[error(transparent)]
    Merge(#[from] RowMergeError),
}

/// The reason why rows of another region or replica cannot be merged into a shard now.
#[derive(Debug, thiserror::Error)]
pub enum RowMergeError {
    #[error("this node cannot append to the shard now")]
    CannotAppend,
    #[error("this node is still loading the shard's index")]
    NotLoaded,
    #[error("too many bytes wait for their commit on this node")]
    TooManyUncommittedBytes,
    #[error("the stream is paused until a copy ends")]
    StreamPaused,
    #[error("earlier entries are not committed yet")]
    UncommittedEntries,
    #[error("other streams were resumed during the copy")]
    StreamsResumed,
    #[error("this region's stream has not started its new incarnation yet")]
    IncarnationNotStarted,
    #[error("tombstones were collected during the check; run the consistency check again")]
    TombstonesCollected,
    #[error("a row's write time is too far ahead of this node's clock")]
    WriteTimeAhead,
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Row(#[from] RequestError),
}

/// A step of a copy.
pub enum RegionCopyEvent {
    /// The copy will delete rows that the source lacks. From now on, the shard accepts nothing from
    /// other streams.
    Begin(Arc<RegionCopy>),
    /// A page of the source's rows.
    Rows {
        /// Valid records, one after another.
        page: Bytes,
        copy: Arc<RegionCopy>,
    },
    /// Rows that exist here and not in the copy.
    MissingAtSource {
        /// One record of each row.
        rows: Vec<Bytes>,
        copy: Arc<RegionCopy>,
    },
    /// The copy is complete.
    Complete {
        /// The positions of the streams at the source before its rows were read.
        streams: Vec<CopiedStreamPosition>,
        /// The tombstone watermarks that the shard's log adopts.
        tombstone_watermarks: TombstoneWatermarks,
        copy: Arc<RegionCopy>,
    },
    /// No region could provide a complete copy.
    Failed,
}

/// The position of a stream from which it continues after a copy.
pub struct CopiedStreamPosition {
    /// The region that writes the stream.
    pub origin: RegionId,
    /// The stream's watermark. Its transport position refers to the log of the stream's own region.
    pub watermark: AppliedWatermark,
    /// The extras of the stream's last *start* entry, which list the ended incarnations.
    pub start: Bytes,
}

/// A command to apply the erasure lists to some stored rows.
pub struct RowErasureCommand {
    pub shard: ShardId,
    /// The rows as a scan has found them. They may have changed since.
    pub records: Arc<[Bytes]>,
    /// Receives the result once the removals are appended.
    pub reply: oneshot::Sender<Result<(), RowMergeError>>,
}

/// A command to merge the versions that several replicas have of some rows.
pub struct RowRepairCommand {
    pub shard: ShardId,
    /// The residency of the rows' views.
    pub residency: ResidencyId,
    /// The replicas that sent the rows had applied all writes up to here.
    pub through: Hlc,
    /// The records, one after another.
    pub records: Bytes,
    /// Receives the result once the merged rows are appended.
    pub reply: oneshot::Sender<Result<(), RowMergeError>>,
}

/// The position up to which a shard's primary has all writes of all regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletePosition {
    /// All writes with an HLC timestamp up to this one are committed.
    pub through: Hlc,
    /// A replica that has applied this position has all of these writes.
    pub applied: Position,
}
