//! Step 4 of a write: sends the rows to the primaries of their shards.
//!
//! The gateway determines which rows belong to which shard. The implementation of the trait below
//! finds the primary, retries and forwards.

use crate::{deadline::Deadline, trace::TraceContext};
use async_trait::async_trait;
use bytes::Bytes;
use proto::{cell_list::CellList, id::{Epoch, Incarnation, NodeId, ProjectId, RegionId, ResidencyId, Revision, SchemaVersion, ShardId, ViewId}, key::{EntityKey, KeyHash}, request::{RequestId, RequestPartNumber}, row::EventWriter, time::EventTime, version::ChangelogPosition};
use replication::write::WriteOutcome;
use std::{sync::Arc, time::Duration};

/// Writes rows to their shards.
#[async_trait]
pub trait ShardWriter: Send + Sync {
    /// Writes a batch and returns by its deadline, with one outcome for each of `batch.parts`, in
    /// their order.
    async fn write(&self, batch: Arc<WriteBatch>) -> WriteBatchOutcome;
}

/// When a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AckLevel {
    /// When it is durable in this region.
    #[default]
    Region,
    /// When one other region holds it too.
    OneOther,
    /// When all regions that hold the view hold it.
    All,
}

/// The rows of one request.
#[derive(Debug, Clone)]
pub struct WriteBatch {
    pub project: ProjectId,
    /// The revision of the definitions with which the rows were parsed.
    pub revision: Revision,
    /// The request id, for deduplication.
    pub id: RequestId,
    /// When to acknowledge the write.
    pub ack: AckLevel,
    /// The consistency token of an earlier call that this write must follow; empty for none.
    pub token: Bytes,
    /// The region whose regional value is written, in features with `combine`.
    pub value_region: RegionId,
    /// When the caller needs the response.
    pub deadline: Deadline,
    /// The caller's trace context.
    pub trace: Option<TraceContext>,
    /// Set if the rows come from a Kafka topic that this node reads.
    pub reader: Option<ReaderToken>,
    /// Set if the rows are events with offsets.
    pub events: Option<EventOrigin>,
    /// The rows, in parts that each become one log entry of their shard.
    pub parts: Vec<WritePart>,
}

impl WriteBatch {
    /// Whether its sender repeats each refused part before it goes on, and skips none.
    pub const fn is_sequential(&self) -> bool {
        self.reader.is_some() || self.events.is_some()
    }
}

/// The right to read a partition of a Kafka topic, which belongs to the primary of a shard. Shards
/// refuse the writes of a reader that was replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReaderToken {
    /// The shard that the partition belongs to.
    pub shard: ShardId,
    /// The incarnation and epoch of that shard under which the node reads.
    pub incarnation: Incarnation,
    pub epoch: Epoch,
}

/// The topic or the backfill that events come from. Their partitions and offsets are in [`WriteRow::position`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventOrigin {
    pub writer: EventWriter,
    /// See [`aggregate::TopicOffset::topic`]. For a backfill, its fingerprint.
    pub topic: u32,
    /// The sum of the incarnations of the region's shards when the sender began. After any data loss it is
    /// larger, and senders start again: a later event would hide the lost ones of its key for ever.
    pub incarnations: u64,
    /// Whether the readers of other partitions send at the same time, so that primaries should wait for them.
    pub is_synchronized: bool,
}

/// Rows with the same shard and residency that become one log entry and are therefore atomic.
#[derive(Debug, Clone, PartialEq)]
pub struct WritePart {
    pub shard: ShardId,
    /// The regions that hold the rows.
    pub residency: ResidencyId,
    /// The number of this part among the request's parts for this shard, from 0.
    pub number: RequestPartNumber,
    /// The rows, in the request's order, except that the events of a key are adjacent.
    pub rows: Vec<WriteRow>,
}

/// One row of a request.
#[derive(Debug, Clone, PartialEq)]
pub struct WriteRow {
    /// The index of the write in the request.
    pub write: u32,
    /// The index of the row in that write.
    pub row: u32,
    pub view: ViewId,
    /// The schema version of the cells.
    pub schema: SchemaVersion,
    pub key: EntityKey,
    /// The hash of the key.
    pub hash: KeyHash,
    /// The event time. If the request has none, the shard's primary uses the write time. It also
    /// does so in views that are ordered by write time.
    pub event_time: Option<EventTime>,
    /// Set if the row comes from a partition of a Kafka topic, which orders it against deletions. The
    /// `changelog` of an event is the number of its partition.
    pub position: Option<ChangelogPosition>,
    /// What the write does to the row.
    pub change: RowChange,
}

impl WriteRow {
    /// Whether both are events of one key. Adjacent ones are added together.
    pub fn is_event_of_same_key(&self, other: &Self) -> bool {
        matches!((&self.change, &other.change), (RowChange::Event(_), RowChange::Event(_)))
            && (self.view, self.hash, &self.key) == (other.view, other.hash, &other.key)
    }
}

/// What a write does to a row.
#[derive(Debug, Clone, PartialEq)]
pub enum RowChange {
    /// Sets these features and leaves the others unchanged.
    Set(CellList),
    /// Deletes the row and then sets these features, as one change. The row's position is that of the
    /// deletion, and its event time that of the features.
    Replace(CellList),
    /// Deletes the row.
    Delete,
    /// Restores the row from a backup: a record that keeps its versions.
    Restore(Bytes),
    /// Deletes the row regardless of event times, and also discards writes to it that have not
    /// arrived yet.
    Erase,
    /// Adds an event with these fields to a key of an aggregate view.
    Event(CellList),
}

impl RowChange {
    /// The features that the change sets, or the fields of its event.
    pub const fn cells(&self) -> Option<&CellList> {
        match self {
            Self::Set(cells) | Self::Replace(cells) | Self::Event(cells) => Some(cells),
            Self::Delete | Self::Restore(_) | Self::Erase => None,
        }
    }

    /// The size of the encoded values.
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Set(cells) | Self::Replace(cells) | Self::Event(cells) => cells.as_bytes().len(),
            Self::Restore(record) => record.len(),
            Self::Delete | Self::Erase => 0,
        }
    }
}

/// The outcome of a batch.
#[derive(Debug)]
pub struct WriteBatchOutcome {
    /// The outcome of each part.
    pub parts: Vec<WriteOutcome>,
    /// The regions that accepted any of the parts, this one first.
    pub regions: Vec<String>,
    /// The regions that hold all accepted rows.
    pub confirmed: Vec<String>,
    /// The consistency token that a later call can send to see this write.
    pub token: Bytes,
    /// The shard that took longest.
    pub slowest: Option<SlowestShard>,
}

/// The shard that a write waited for longest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlowestShard {
    pub shard: ShardId,
    /// Its primary in this region, if it has one.
    pub primary: Option<NodeId>,
    /// The time until it answered.
    pub elapsed: Duration,
}

