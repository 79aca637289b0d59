//! Step 4 of a write: sends the rows to the primaries of their shards.
//!
//! The gateway determines which rows belong to which shard. The implementation of the trait below
//! finds the primary, retries and forwards.

use crate::{deadline::Deadline, trace::TraceContext};
use async_trait::async_trait;
use bytes::Bytes;
use proto::{
    cell_list::CellList,
    event_stream::{PARTITION_COUNT, StreamPartition},
    id::{
        Epoch, FeatureId, Incarnation, NodeId, ProjectId, RegionId, ResidencyId, Revision,
        RowSetId, SchemaVersion, ShardId, SourcePartition,
    },
    key::{EntityKey, KeyHash},
    reason::{ErrorReason, RequestError},
    request::{RequestId, RequestPartNumber},
    row::EventWriter,
    time::EventTime,
    version::ChangelogPosition,
};
use replication::write::WriteOutcome;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// Writes rows to their shards.
#[async_trait]
pub trait ShardWriter: Send + Sync {
    /// Writes a batch and returns by its deadline, with one outcome for each of `batch.parts`, in
    /// their order.
    async fn write(&self, batch: Arc<WriteBatch>) -> WriteBatchOutcome;
}

/// When a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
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
    pub kind: BatchKind,
    /// The rows, in parts that each become one log entry of their shard.
    pub parts: Vec<WritePart>,
}

/// What a batch contains, and so what makes it safe to send again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchKind {
    /// A client's request, which a primary recognizes by its id. It may write rows to some views and
    /// events to others.
    Request,
    /// Rows from a Kafka topic. Writing them again does no harm, provided that only one node reads
    /// each partition.
    Rows { reader: ReaderToken },
    /// Events from a sequence that can be read again, such as a topic.
    Events(EventBatch),
}

impl BatchKind {
    /// Whether the sender repeats each refused part before it goes on, and skips none.
    pub const fn is_sequential(self) -> bool {
        match self {
            Self::Request => false,
            Self::Rows { .. } | Self::Events(_) => true,
        }
    }

    /// The sender's right to read its partition, if the batch comes from Kafka.
    pub const fn reader(self) -> Option<ReaderToken> {
        match self {
            Self::Request => None,
            Self::Rows { reader } => Some(reader),
            Self::Events(events) => match events.origin {
                EventOrigin::Topic { reader, .. } => Some(reader),
                EventOrigin::WindowBuild { .. } => None,
            },
        }
    }

    pub fn event_origin(self) -> Option<EventOrigin> {
        self.as_events().map(|events| events.origin)
    }

    pub const fn as_events(self) -> Option<EventBatch> {
        match self {
            Self::Request | Self::Rows { .. } => None,
            Self::Events(events) => Some(events),
        }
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

impl ReaderToken {
    const ALL_SHARDS: ShardId = ShardId(u16::MAX);

    /// The right to read the partitions of several shards. It ends as soon as any shard of the region
    /// gets another fencing token. This needs [`proto::format::ClusterFormat::SAFE_DEFAULTS`].
    pub fn for_all_shards(fences: impl Iterator<Item = (Incarnation, Epoch)>) -> Self {
        let mut sum =
            Self { shard: Self::ALL_SHARDS, incarnation: Incarnation(0), epoch: Epoch(0) };
        for (incarnation, epoch) in fences {
            sum.incarnation.0 = sum.incarnation.0.wrapping_add(incarnation.0);
            sum.epoch.0 = sum.epoch.0.wrapping_add(epoch.0);
        }
        sum
    }

    pub fn is_for_all_shards(self) -> bool {
        self.shard == Self::ALL_SHARDS
    }
}

/// What all events of a batch have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventBatch {
    pub origin: EventOrigin,
    /// The sum of the incarnations of the region's shards when the sender began. After any data loss it is
    /// larger, and senders start again: a later event would hide the lost ones of its key for ever.
    pub incarnations: u64,
}

/// The sequence that events are read from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventOrigin {
    /// A partition of a Kafka topic, or of a stream that a follower reads.
    Topic { topic: EventTopic, reader: ReaderToken },
    /// The history of region `origin`, for the totals that a version of the schema has added. The
    /// sender has already added these events up, so the batch contains one stored row for each key.
    WindowBuild { origin: RegionId, version: SchemaVersion },
}

/// A Kafka topic with events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventTopic {
    /// The owner of the partial aggregates in which the topic's events are counted.
    pub writer: EventWriter,
    /// A hash of the topic's id, which changes when the topic is created again.
    pub id_hash: u32,
}

impl EventOrigin {
    /// The owner of the partial aggregates in which these events are counted.
    pub const fn writer(self) -> EventWriter {
        match self {
            Self::Topic { topic, .. } => topic.writer,
            Self::WindowBuild { origin, version } => EventWriter::WindowBuild { origin, version },
        }
    }

    /// Identifies the sequence within which offsets can be compared. Each key stores it beside its
    /// offsets, as [`aggregate::TopicOffset::topic`].
    pub const fn sequence_id(self) -> u32 {
        match self {
            Self::Topic { topic, .. } => topic.id_hash,
            Self::WindowBuild { .. } => 0,
        }
    }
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

/// One row of a request, which either changes the features of a key or is an event of that key.
#[derive(Debug, Clone, PartialEq)]
pub struct WriteRow {
    /// The index of the write in the request.
    pub write: u32,
    /// The index of the row in that write.
    pub row: u32,
    pub row_set: RowSetId,
    /// The schema version of the cells.
    pub schema: SchemaVersion,
    pub key: EntityKey,
    /// The hash of the key.
    pub hash: KeyHash,
    /// The event time. If the request has none, the shard's primary uses the write time. It also
    /// does so in views that are ordered by write time.
    pub event_time: Option<EventTime>,
    pub content: WriteContent,
}

impl WriteRow {
    /// Whether both are events of one key. Adjacent ones are added together.
    pub fn is_event_of_same_key(&self, other: &Self) -> bool {
        self.content.is_event()
            && other.content.is_event()
            && (self.row_set, self.hash, &self.key) == (other.row_set, other.hash, &other.key)
    }
}

/// What is written for a key.
#[derive(Debug, Clone, PartialEq)]
pub enum WriteContent {
    Row(RowWrite),
    Event(EventWrite),
}

/// A change of a stored row. The merge rule decides whether it wins, so a repeat does no harm.
#[derive(Debug, Clone, PartialEq)]
pub struct RowWrite {
    pub change: RowChange,
    /// Set if the change comes from a partition of a Kafka topic, which orders it against deletions.
    pub position: Option<ChangelogPosition>,
    /// Whether the change is an upsert that no reader has written before. If it loses to the stored
    /// row, the primary writes it and also reports [`older_upsert_error`]. This needs a position, and
    /// [`proto::format::ClusterFormat::SAFE_DEFAULTS`].
    pub is_new_upsert: bool,
}

const OLDER_UPSERT_ERROR: &str = "the record has an older event time than the row that it would replace, so the view keeps \
     that row; if the last record of a key must win, as behind a Top-N, remove from.event_time, and if the records are \
     late events instead of upserts, set from.tombstones: ignore";

/// The refusal of an upsert that may be either a late event or the new content of its row.
pub fn older_upsert_error() -> RequestError {
    RequestError::for_field(ErrorReason::InvalidRequest, "from.event_time", OLDER_UPSERT_ERROR)
}

pub fn is_older_upsert_error(error: &RequestError) -> bool {
    error.message == OLDER_UPSERT_ERROR
}

/// An event of an aggregate view. It is added to totals, so a repeat must be recognized and skipped.
#[derive(Debug, Clone, PartialEq)]
pub struct EventWrite {
    pub fields: CellList,
    /// Set in a batch of the kind [`BatchKind::Events`].
    pub offset: Option<EventOffset>,
    /// When the stream accepted the event, if that was before its event time. A later deletion then
    /// covers the event. This needs [`proto::format::ClusterFormat::SAFE_DEFAULTS`].
    pub accepted_at: Option<EventTime>,
    /// See [`aggregate::UpdateContext::era`]. Only followers set it.
    pub era: Revision,
    /// Tells a stream to store the event without its erased fields. They are sent anyway, so that
    /// all attempts of a request have the same fingerprint.
    pub blanking: Option<Box<Blanking>>,
}

/// The fields that an event loses because one of its keys is erased.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Blanking {
    /// All of them, because the event is dated before the erasure or deletion of its only key.
    All,
    /// This needs [`proto::format::ClusterFormat::SAFE_DEFAULTS`].
    Fields {
        fields: BTreeSet<FeatureId>,
        /// Whether a key of the event can have no data at all, whatever its time.
        is_blocked: bool,
    },
}

impl Blanking {
    /// Returns the fields that remain.
    pub fn apply(&self, cells: &CellList) -> CellList {
        match self {
            Self::All => CellList::default(),
            Self::Fields { fields, .. } => {
                cells.to_values().filter(|(field, _)| !fields.contains(field)).collect()
            }
        }
    }
}

/// The place of an event in its [`EventOrigin`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventOffset {
    pub partition: SourcePartition,
    pub offset: u64,
}

impl EventOffset {
    /// The place of a retraction. Those of each partition of a stream are a sequence of their own.
    pub fn of_retraction(partition: StreamPartition, offset: u64) -> Self {
        Self { partition: SourcePartition((PARTITION_COUNT + partition.0).into()), offset }
    }

    /// Whether a follower sends the event to be subtracted from the totals of this writer.
    pub fn is_retraction(self, writer: EventWriter) -> bool {
        matches!(writer, EventWriter::Region(_)) && self.partition.0 >= u32::from(PARTITION_COUNT)
    }
}

impl From<RowChange> for WriteContent {
    fn from(change: RowChange) -> Self {
        Self::Row(RowWrite { change, position: None, is_new_upsert: false })
    }
}

impl WriteContent {
    pub const fn is_event(&self) -> bool {
        matches!(self, Self::Event(_))
    }

    pub const fn as_row(&self) -> Option<&RowWrite> {
        match self {
            Self::Row(write) => Some(write),
            Self::Event(_) => None,
        }
    }

    pub const fn as_event(&self) -> Option<&EventWrite> {
        match self {
            Self::Row(_) => None,
            Self::Event(event) => Some(event),
        }
    }

    /// The change of the row, unless this is an event.
    pub fn change(&self) -> Option<&RowChange> {
        self.as_row().map(|write| &write.change)
    }

    /// The features that are set, or the fields of the event.
    pub const fn cells(&self) -> Option<&CellList> {
        match self {
            Self::Row(write) => write.change.cells(),
            Self::Event(event) => Some(&event.fields),
        }
    }

    /// The size of the encoded values.
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Row(write) => write.change.value_bytes(),
            Self::Event(event) => event.fields.as_bytes().len(),
        }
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
    /// arrived yet. In an erasure list, it adds the entry.
    Erase,
}

impl RowChange {
    /// The features that the change sets.
    pub const fn cells(&self) -> Option<&CellList> {
        match self {
            Self::Set(cells) | Self::Replace(cells) => Some(cells),
            Self::Delete | Self::Restore(_) | Self::Erase => None,
        }
    }

    /// The size of the encoded values.
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Set(cells) | Self::Replace(cells) => cells.as_bytes().len(),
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
