//! The interface to a log that carries a region's replication streams to other regions. Kafka
//! implements it, as does the direct transport.
//!
//! All records of a shard go to one partition and stay in order there. Each reading region has a
//! position of its own. This module does not look into records. [`RegionLogWriter`] and
//! [`RegionLogReader`] are synchronous: their callers provide the threads.

pub mod kafka;
mod reader_thread;

pub use reader_thread::{
    LogReaderHandle, PendingReaderCommands, PollResult, ReaderCommand, ReaderCommandReceiver,
    ReaderLoop,
};

use bytes::Bytes;
use proto::id::{RegionId, ResidencyId, ShardId};
use replication::link::ReadStart;
use std::time::Duration;

/// A part of a log within which records stay in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPartition(pub u16);

impl LogPartition {
    /// The partition that carries the replication streams of a shard.
    pub const fn for_shard(shard: ShardId, partitions: u16) -> Self {
        Self(shard.0 % partitions)
    }
}

/// Identifies a record in the [`DeliveryReport`] to the caller that sent it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordTag(pub usize);

/// The writer refused a record. It is not in flight.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordSendError {
    /// Too many records are in flight. Send again after the next delivery reports.
    #[error("too many records are in flight; send again after the next delivery reports")]
    Full,
    /// The writer is no longer usable.
    #[error("the writer of the region log failed ({0}); open another one")]
    Broken(String),
}

/// The outcome of a record that the writer accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeliveryReport {
    /// The log has stored the record durably.
    Delivered(RecordTag),
    /// It is unknown whether the log has the record or those sent after it. Later reports of this
    /// writer do not count.
    Unknown(RecordTag, String),
}

/// Writes to the log of this node's region. An outbox opens a new writer after each failure.
pub trait RegionLogWriter: Send {
    /// Sends a record to a partition.
    fn send(
        &mut self,
        partition: LogPartition,
        tag: RecordTag,
        record: &Bytes,
    ) -> Result<(), RecordSendError>;
    /// Returns the outcomes of records since the last call, in order within a partition.
    fn take_delivery_reports(&mut self) -> Vec<DeliveryReport>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogReadEvent {
    Record {
        partition: LogPartition,
        /// The position after the record.
        position: u64,
        record: Bytes,
    },
    /// The next record to read is no longer in the log. Reading stopped until the caller gives a
    /// new position.
    PositionUnavailable(LogPartition),
    /// A message for the operator. Reading continues.
    Warning(String),
}

impl LogReadEvent {
    /// The approximate size in memory.
    pub fn bytes(&self) -> usize {
        let payload_bytes = match self {
            Self::Record { record, .. } => record.len(),
            Self::PositionUnavailable(_) => 0,
            Self::Warning(error) => error.len(),
        };
        payload_bytes + size_of::<Self>()
    }
}

/// Reading a partition could not start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot read partition {partition} ({error}); try again", partition = partition.0)]
pub struct PartitionReadError {
    pub partition: LogPartition,
    /// The error that the log returned.
    pub error: String,
}

/// Reads the log of another region.
pub trait RegionLogReader: Send {
    /// Starts to read a partition at `from`, whether or not it was read before.
    fn read(&mut self, partition: LogPartition, from: ReadStart) -> Result<(), PartitionReadError>;
    /// Pauses or resumes a partition.
    fn set_flow(
        &mut self,
        partition: LogPartition,
        flow: PartitionFlow,
    ) -> Result<(), PartitionReadError>;
    /// Returns the events that have arrived, after waiting up to `wait` for the first one.
    fn poll(&mut self, wait: Duration) -> Vec<LogReadEvent>;

    /// Whether the reader should be replaced, because its credentials have changed.
    fn is_outdated(&self) -> bool {
        false
    }
}

/// The region logs of a cluster, as the log thread uses them. No method blocks.
pub trait RegionLogs: Send + Sync {
    /// Whether each record is written once for all regions, as in Kafka. Otherwise each region
    /// reads this node's own log.
    fn is_shared_log(&self) -> bool {
        true
    }
    /// The partition of a region's log that carries the replication streams of a shard.
    fn partition(&self, region: RegionId, shard: ShardId) -> LogPartition;
    /// Starts to read another region's log of a residency, and passes its events to the shards.
    /// Reading ends when the returned handle is dropped.
    fn start_reader(&self, origin: RegionId, residency: ResidencyId) -> LogReaderHandle;
    /// Starts to open a writer to this region's log of a residency. The shards receive the writer
    /// once it is open. Failed attempts are repeated.
    fn open_writer(&self, residency: ResidencyId);
    /// Closes a writer. Its records in flight may still arrive.
    fn close_writer(&self, writer: Option<Box<dyn RegionLogWriter>>);
}

/// Whether the reader receives the records of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitionFlow {
    Open,
    /// The records wait in the log.
    Paused,
}
