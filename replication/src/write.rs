//! The write request that a shard's protocol receives, and its outcome.

use crate::{configuration::FencingToken, deduplication::WriteReceipt};
use proto::{
    entry::HEADER_BYTES,
    hlc::Hlc,
    id::{NodeId, RegionId, ResidencyId},
    limits::{ENTRY_BYTES, ROWS_PER_ENTRY},
    reason::{ErrorReason, RequestError},
    record::UnsealedRecord,
    request::{RequestFingerprint, RequestId, RequestPartNumber, RowRejection, RowSummary},
    time::EventTime,
};
use smallvec::SmallVec;
use std::{collections::BTreeSet, time::Duration};

/// The size of an entry's header plus the length and padding of its extras, which take less than
/// two alignments.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = HEADER_BYTES + 32;

/// Identifies a waiting caller to the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplyId(pub u64);

/// Rows of a write request that become one log entry.
#[derive(Debug, Clone)]
pub struct ShardWrite {
    /// The caller that receives the outcome.
    pub reply_to: ReplyId,
    /// The fencing token under which the sender acts.
    pub fence: FencingToken,
    /// [`RequestId::NONE`] if the write needs no receipt, because a repeat does no harm.
    pub request: RequestId,
    /// The part of the request to which these rows belong.
    pub part: RequestPartNumber,
    /// The regions that hold the rows' view.
    pub residency: ResidencyId,
    /// The rows, in the order of the request.
    pub rows: Vec<PreparedRow>,
    /// The outcome that the caller receives once the entry is committed.
    pub outcome: RowSummary,
    /// The fingerprint of the rows as the client sent them.
    pub fingerprint: RequestFingerprint,
    /// The largest write time at which the rows are still admitted (`max_late`). Admission depends
    /// on the write time, which the primary assigns only when it appends the entry.
    pub max_write_time: Hlc,
}

/// An encoded row that has no write time yet.
#[derive(Debug, Clone)]
pub struct PreparedRow {
    /// The row's records: the merged image and, if it differs, the partial update that the client
    /// sent.
    pub records: SmallVec<UnsealedRecord, 2>,
    /// How the row's view orders writes.
    pub order: WriteOrder,
}

/// The capacity of an entry that is still available for rows and for reports of rejected rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryCapacity {
    bytes: usize,
    records: usize,
}

impl Default for EntryCapacity {
    fn default() -> Self {
        Self {
            bytes: ENTRY_BYTES
                - ENTRY_OVERHEAD_BYTES
                - RowSummary::HEAD_BYTES
                - RequestFingerprint::BYTES,
            records: ROWS_PER_ENTRY,
        }
    }
}

impl EntryCapacity {
    /// Whether nothing is reserved yet.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Reserves space for a row. Returns false if the row does not fit.
    pub fn reserve_row(&mut self, row: &PreparedRow) -> bool {
        self.reserve(row.bytes(), row.records.len())
    }

    /// Reserves space for a rejection. Returns false if the rejection does not fit.
    pub fn reserve_rejection(&mut self, rejection: &RowRejection) -> bool {
        self.reserve(rejection.stored_bytes(), 0)
    }

    fn reserve(&mut self, bytes: usize, records: usize) -> bool {
        let fits = bytes <= self.bytes && records <= self.records;
        if fits {
            self.bytes -= bytes;
            self.records -= records;
        }
        fits
    }
}

impl PreparedRow {
    /// The bytes that the row takes in an entry.
    pub fn bytes(&self) -> usize {
        self.records.iter().map(|record| record.bytes.len()).sum()
    }
}

/// How a view decides which of two writes is newer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOrder {
    /// By the event time in the row.
    EventTime,
    /// By the write time, which then is the event time as well.
    WriteTime,
    /// By an event time that lies this long after the write time. An erasure uses it, so that its
    /// tombstone hides every row that a client can write now.
    AfterWriteTime(Duration),
    /// Like `WriteTime`, but no earlier than this. New totals use it to follow the deletion of their key.
    WriteTimeFrom(EventTime),
}

/// How a write to one shard ended. The same type travels from the replica to the gateway, also from another
/// region. A replica refuses with a [`ShardWriteError`], which its driver turns into the error for the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOutcome<E = RequestError> {
    /// The write is committed. Every repeat of the request gets the same receipt.
    Written { receipt: WriteReceipt, copies: Copies },
    /// The write was refused and has no effect.
    Refused {
        error: E,
        /// When to retry, if a retry can help.
        retry_after: Option<Duration>,
    },
    /// The write may be committed or not, for example because the replica lost its primary role
    /// meanwhile. Repeat the write with the same request id.
    Unknown,
}

impl<E> WriteOutcome<E> {
    /// A refusal that does not say when to retry.
    pub const fn refused(error: E) -> Self {
        Self::Refused { error, retry_after: None }
    }
}

impl WriteOutcome {
    /// Whether the same rows may be written later, if the client repeats the request.
    pub fn can_be_repeated(&self) -> bool {
        match self {
            Self::Written { .. } => false,
            Self::Refused { error, .. } => error.reason.is_temporary(),
            Self::Unknown => true,
        }
    }
}

/// Where a committed write is known to be stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copies {
    /// The number of replicas that hold the write in the region that accepted it.
    pub replicas: u32,
    /// The region that accepted the write, unless this region did.
    pub forwarded_to: Option<RegionId>,
    /// The regions that have confirmed the write, if the request asked to wait for them.
    pub confirmed_by: BTreeSet<RegionId>,
}

impl Copies {
    /// The copies of a write that this region has just committed.
    pub const fn in_own_region(replicas: u32) -> Self {
        Self { replicas, forwarded_to: None, confirmed_by: BTreeSet::new() }
    }

    /// The region that accepted the write.
    pub fn origin(&self, own_region: RegionId) -> RegionId {
        self.forwarded_to.unwrap_or(own_region)
    }

    /// All regions that are known to hold the write, including its origin.
    pub fn regions(&self, own_region: RegionId) -> BTreeSet<RegionId> {
        let mut regions = self.confirmed_by.clone();
        regions.insert(self.origin(own_region));
        regions
    }
}

/// Why a shard refuses a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ShardWriteError {
    /// This replica is not the primary.
    #[error("this replica is not the shard's primary; send the write to the primary")]
    NotPrimary {
        /// The shard's primary, if this replica knows it.
        primary: Option<NodeId>,
    },
    /// The sender acts on another epoch.
    #[error("the write names another epoch than the shard's current epoch {}; refresh the shard's placement and send the write again", current.epoch)]
    EpochMismatch {
        /// The shard's current fencing token.
        current: FencingToken,
    },
    /// The epoch is not open yet, or the clock waits until its bound is durable.
    #[error("the primary is not ready for writes yet; send the write again")]
    NotReady,
    /// The in-sync set has too few responsive replicas.
    #[error(
        "the shard has only {in_sync} of the {needed} in-sync replicas that it needs; send the \
         write again later"
    )]
    UnderReplicated {
        /// The in-sync replicas that respond.
        in_sync: usize,
        /// The least number of in-sync replicas.
        needed: usize,
    },
    /// The node has too many uncommitted bytes.
    #[error(
        "{pending_bytes} bytes of writes on the primary's node are not committed yet; send the write again later"
    )]
    Overloaded {
        /// The uncommitted bytes on this node.
        pending_bytes: usize,
    },
    /// The primary's write time would exceed [`ShardWrite::max_write_time`], so the rows must be admitted again.
    #[error("the clock advanced too fast to admit the rows; try again")]
    AdmissionExpired,
    /// The request id is older than the deduplication window.
    #[error("the request id was not issued within the last ten minutes; make a new one")]
    RequestIdExpired,
    /// The request id was used for other rows, so the first receipt does not apply to these rows.
    #[error(
        "request id {request} was already used for other rows, so these rows were not written; make a new id for each request, and repeat an id only with the same rows"
    )]
    RequestIdReused { request: RequestId },
    /// The id's time of issue is further ahead of this node's clock than clocks may differ.
    #[error(
        "the request id is dated ahead of this node's clock; send the write again, and if that fails \
         too, correct the clocks of the writer and of the region's nodes"
    )]
    RequestIdAhead,
    /// The region is drained.
    #[error("the region is drained and accepts no writes; send the write to another region")]
    RegionDrained,
    /// The rows do not fit into one entry.
    #[error("the rows take {bytes} bytes, more than an entry holds; split the request")]
    TooLarge {
        /// The size of the rows.
        bytes: usize,
    },
}

impl ShardWriteError {
    /// The error reason that the client receives.
    pub const fn reason(&self) -> ErrorReason {
        match self {
            Self::NotPrimary { .. } | Self::EpochMismatch { .. } => ErrorReason::NoPrimary,
            Self::NotReady | Self::RequestIdAhead => ErrorReason::NotReady,
            Self::UnderReplicated { .. } => ErrorReason::UnderReplicated,
            Self::Overloaded { .. } | Self::AdmissionExpired => ErrorReason::Overloaded,
            Self::RequestIdExpired => ErrorReason::RequestIdExpired,
            Self::RequestIdReused { .. } => ErrorReason::RequestIdReused,
            Self::RegionDrained => ErrorReason::NoWritesHere,
            Self::TooLarge { .. } => ErrorReason::TooLarge,
        }
    }
}
