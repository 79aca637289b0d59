//! The deduplication table: the requests that a shard carried out recently, so that a repeated
//! request has no effect. The primary consults it in `reply_to_duplicate` (`primary/admit.rs`).
//!
//! Every replica fills its table from committed entries, and every snapshot contains one. How long
//! a request stays is measured by the replica's monotonic clock, so a wall clock that is wrong
//! makes no replica forget requests too early. If the table outgrows its memory, the oldest requests
//! are *evicted*, and the primary refuses their repeats instead of carrying them out again.

use crate::entry::LogEntry;
use proto::{
    entry::{EntryHead, EntryHeader},
    hlc::Hlc,
    id::{Incarnation, Position, ResidencyId, Sequence},
    request::{RequestFingerprint, RequestId, RequestPartNumber, RowRejection, RowSummary},
};
use std::collections::BTreeMap;

/// Identifies one entry of a request, since a request may become several entries of a shard.
pub type RequestKey = (RequestId, RequestPartNumber);

/// The memory of a receipt without rejected rows, with its share of the table and its age.
pub const RECEIPT_BYTES: usize = 320;

/// The result of a committed write request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteReceipt {
    /// The position of the entry in the shard's log.
    pub position: Position,
    /// The residency of the entry's stream. The stream's origin is this region.
    pub residency: ResidencyId,
    /// The stream's incarnation.
    pub incarnation: Incarnation,
    /// The entry's sequence in the stream, which consistency tokens contain.
    pub sequence: Sequence,
    /// The largest write time of the rows.
    pub hlc: Hlc,
    /// The outcome of each row.
    pub outcome: RowSummary,
    /// The fingerprint of the rows as the client sent them. None if it is unknown or withheld from
    /// the holder of this receipt.
    pub fingerprint: Option<RequestFingerprint>,
}

impl WriteReceipt {
    /// The receipt of the request that `entry` carries out, if it carries out one.
    pub fn from_entry(entry: &LogEntry) -> Option<Self> {
        Self::from_head(entry.header(), EntryHead::parse(entry.bytes()).ok()?.extras())
    }

    fn memory_bytes(&self) -> usize {
        let of_rejection = |RowRejection { error, .. }: &RowRejection| {
            size_of::<RowRejection>() + error.field.len() + error.message.len()
        };
        RECEIPT_BYTES + self.outcome.rejected.iter().map(of_rejection).sum::<usize>()
    }

    /// Like [`Self::from_entry`], from the header and the extras of the entry.
    pub fn from_head(header: &EntryHeader, extras: &[u8]) -> Option<Self> {
        crate::entry::decode_outcome(header, extras).map(|(outcome, fingerprint)| Self {
            position: header.position,
            residency: header.residency,
            incarnation: header.incarnation,
            sequence: header.sequence,
            hlc: header.hlc,
            outcome,
            fingerprint: Some(fingerprint),
        })
    }
}

/// The committed requests of the deduplication window. Request ids are ordered by their time of
/// issue.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeduplicationTable {
    receipts: BTreeMap<RequestKey, WriteReceipt>,
    memory_bytes: usize,
    /// No evicted request has an id that was issued later. Milliseconds since 1970.
    evicted_through_millis: Option<u64>,
}

impl DeduplicationTable {
    /// Adds the request that `entry` carries out, if it carries out one.
    pub fn record(&mut self, entry: &LogEntry) {
        let &EntryHeader { request, part, .. } = entry.header();
        if request != RequestId::NONE
            && let Some(receipt) = WriteReceipt::from_entry(entry)
        {
            self.restore((request, part), receipt);
        }
    }

    /// Adds a receipt from a snapshot. Those of the previous release also have receipts without an id.
    pub fn restore(&mut self, key: RequestKey, receipt: WriteReceipt) {
        if key.0 == RequestId::NONE {
            return;
        }
        self.memory_bytes += receipt.memory_bytes();
        let replaced = self.receipts.insert(key, receipt);
        self.memory_bytes -= replaced.map_or(0, |receipt| receipt.memory_bytes());
    }

    /// Forgets a request.
    pub fn remove(&mut self, key: &RequestKey) {
        self.memory_bytes -= self.receipts.remove(key).map_or(0, |receipt| receipt.memory_bytes());
    }

    /// Notes that the table may lack requests whose ids were issued up to a time.
    pub fn mark_evicted_through(&mut self, millis: u64) {
        self.evicted_through_millis = self.evicted_through_millis.max(Some(millis));
    }

    pub const fn evicted_through_millis(&self) -> Option<u64> {
        self.evicted_through_millis
    }

    pub const fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// The receipt of a committed request.
    pub fn get(&self, key: &RequestKey) -> Option<&WriteReceipt> {
        // Nearly all requests are new, and their ids are later than all others.
        let (newest, _) = self.receipts.last_key_value()?;
        (key <= newest).then(|| self.receipts.get(key))?
    }

    /// All requests, the oldest id first.
    pub fn iter(&self) -> impl Iterator<Item = (&RequestKey, &WriteReceipt)> {
        self.receipts.iter()
    }

    pub fn len(&self) -> usize {
        self.receipts.len()
    }

    pub fn is_empty(&self) -> bool {
        self.receipts.is_empty()
    }
}
