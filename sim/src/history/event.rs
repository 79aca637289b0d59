//! The events of a history.

use super::data::{CellBytes, HistoryTime, RowKey, TokenBytes, text};
use proto::{
    hlc::Hlc,
    id::{
        Epoch, FeatureId, Incarnation, NodeId, Position, ProcessRunId, RegionId, Sequence, ShardId,
        StreamId,
    },
    reason::{CallerAction, ErrorReason},
    request::RequestId,
    time::EventTime,
};
use serde::{Deserialize, Serialize};

/// Identifies a call. The event of its response has the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CallId(pub u64);

/// One event of a history with its time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryLine {
    /// The time just before a call was sent, or just after its response arrived.
    pub at: HistoryTime,
    pub event: HistoryEvent,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HistoryEvent {
    /// A client sent a write or a deletion. A retry is a new call with the same request id.
    WriteIssued(WriteCallEvent),
    /// A write or deletion ended.
    WriteAnswered(WriteResponseEvent),
    /// A client sent a lookup.
    LookupIssued(LookupCallEvent),
    /// A lookup ended.
    LookupAnswered(LookupResponseEvent),
    /// The content of one surviving replica, read after all faults were healed and all clients had
    /// stopped.
    FinalRead(FinalReadEvent),
    /// A process of a node acts as primary.
    Primary(PrimaryEvent),
    /// A node has committed this entry.
    Committed(EntryCommittedEvent),
    /// The log of a region contains this entry of a replication stream.
    Shipped(EntryShippedEvent),
    /// A primary closed a timestamp.
    Closed(ClosedTimestampEvent),
    /// The content of a shard on the disk of one replica, read after the run.
    ReplicaContent(ReplicaContentEvent),
    /// More nodes failed than the cluster tolerates, and an operator accepted the data loss: writes
    /// acknowledged before this event may be lost.
    LossAccepted,
    /// A note for people, such as an injected fault.
    Note(String),
}

/// See [`HistoryEvent::WriteIssued`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteCallEvent {
    /// The id of this attempt.
    pub call: CallId,
    /// The request id, which is the same for all attempts.
    #[serde(with = "text")]
    pub request: RequestId,
    /// The rows in the order of the request.
    pub rows: Vec<RecordedRowWrite>,
    /// The token that the request carried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenBytes>,
}

/// One row of a write. Its event time is always set, also for a deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedRowWrite {
    pub row: RowKey,
    pub event_time: EventTime,
    pub change: RecordedRowChange,
}

/// The change that a write makes to a row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordedRowChange {
    /// Sets these cells; `None` writes a null. Other cells do not change. Each feature occurs at
    /// most once.
    Set(Vec<(FeatureId, Option<CellBytes>)>),
    Delete,
}

/// See [`HistoryEvent::WriteAnswered`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteResponseEvent {
    pub call: CallId,
    pub answer: WriteCallOutcome,
}

/// The outcome of one attempt to write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteCallOutcome {
    /// The rows are durable, except those listed otherwise.
    Acknowledged(WriteAcknowledgement),
    /// This attempt wrote nothing and never will.
    Refused(ErrorReason),
    /// There was no response, or the response does not tell the outcome. The write may have been
    /// carried out or may still be carried out.
    Unknown(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct WriteAcknowledgement {
    /// The region that accepted the write.
    pub region: RegionId,
    /// The number of durable rows that lost against a newer event.
    #[serde(default)]
    pub superseded: u32,
    /// Rows that were not written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rejected: Vec<RejectedRow>,
    /// Rows whose outcome was unknown at the deadline.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown: Vec<u32>,
    /// The token that covers the durable rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenBytes>,
}

/// A row that was not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RejectedRow {
    /// The index of the row in the write.
    pub row: u32,
    pub reason: ErrorReason,
}

impl RejectedRow {
    /// Whether the row itself is invalid, so that every attempt is rejected. Otherwise only this
    /// attempt could not write the row, and another attempt may have written it or may still do so.
    pub fn is_permanent(&self) -> bool {
        self.reason.action() == CallerAction::Correct
    }
}

/// See [`HistoryEvent::LookupIssued`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookupCallEvent {
    pub call: CallId,
    /// The requested cells.
    pub wanted: Vec<RequestedCells>,
    /// The token that the lookup carried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenBytes>,
}

/// Features of one row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedCells {
    pub row: RowKey,
    /// The features in the order of the response.
    pub features: Vec<FeatureId>,
}

/// See [`HistoryEvent::LookupAnswered`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookupResponseEvent {
    pub call: CallId,
    pub answer: LookupCallOutcome,
}

/// The outcome of a lookup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LookupCallOutcome {
    /// Values and statuses.
    Values(LookupValues),
    /// `STALE`: no replica met the token or the staleness bound before the deadline.
    Stale,
    /// Any other error, or no response.
    Failed(String),
}

/// The response to a lookup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LookupValues {
    /// One list for each requested row, with one cell for each requested feature.
    pub rows: Vec<Vec<ReadCell>>,
    /// The region that answered.
    pub region: RegionId,
    /// The node that answered, if it is known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub replica: String,
    /// Whether the response says that it may not satisfy the token or the staleness bound.
    #[serde(default)]
    pub stale: bool,
    /// The claimed staleness for each origin region.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub staleness: Vec<OriginStaleness>,
    /// The token that covers the returned values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenBytes>,
}

/// The staleness that a response claims for one origin region: its data is at most this old.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginStaleness {
    /// The region whose writes the claim is about.
    pub origin: RegionId,
    /// The staleness in microseconds; `None` means unknown.
    pub micros: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ReadCellStatus {
    Present,
    /// A client wrote a null.
    NullValue,
    /// The row does not exist, or the cell was never set.
    NotFound,
    /// The value is past its TTL.
    OutsideMaxAge,
    /// The value cannot be read at the moment.
    Unavailable,
}

/// One value of a response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadCell {
    pub status: ReadCellStatus,
    /// The value if it is present, or the view's default if it was not found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<CellBytes>,
    /// The event time, if it was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_time: Option<EventTime>,
}

/// See [`HistoryEvent::FinalRead`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalReadEvent {
    /// The replica that was read.
    pub replica: String,
    /// When the read was sent.
    pub began: HistoryTime,
    /// The requested cells.
    pub wanted: RequestedCells,
    /// One cell per feature.
    pub cells: Vec<ReadCell>,
}

/// See [`HistoryEvent::Primary`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryEvent {
    pub region: RegionId,
    pub shard: ShardId,
    /// The epoch in which the process acts as primary.
    pub epoch: Epoch,
    #[serde(with = "text")]
    pub node: NodeId,
    /// The process run of the node.
    #[serde(with = "text")]
    pub process_run: ProcessRunId,
}

/// See [`HistoryEvent::Committed`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryCommittedEvent {
    /// The region of the log.
    pub region: RegionId,
    pub shard: ShardId,
    pub epoch: Epoch,
    pub position: Position,
    /// A digest of the entry's bytes.
    pub digest: u64,
    /// The node that has the entry.
    #[serde(with = "text")]
    pub node: NodeId,
}

/// See [`HistoryEvent::Shipped`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryShippedEvent {
    pub stream: StreamId,
    pub incarnation: Incarnation,
    pub sequence: Sequence,
    /// A digest of the entry's bytes.
    pub digest: u64,
    /// The write time of its last row, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hlc: Option<Hlc>,
}

/// See [`HistoryEvent::Closed`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedTimestampEvent {
    pub stream: StreamId,
    pub incarnation: Incarnation,
    /// The last sequence whose write time may be at or below `hlc`.
    pub sequence: Sequence,
    /// No later entry of the stream has a write time at or below this one.
    pub hlc: Hlc,
    /// The node that closed the timestamp.
    pub by: String,
}

/// See [`HistoryEvent::ReplicaContent`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaContentEvent {
    /// The node whose disk was read.
    pub replica: String,
    pub region: RegionId,
    pub shard: ShardId,
    /// The commit position of the shard on this disk.
    pub position: Position,
    /// The number of rows.
    pub rows: u64,
    /// A digest of the rows.
    pub digest: u64,
}
