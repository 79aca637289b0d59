//! Passes parts of writes to the shards of this process, and builds the responses of failed
//! attempts.

use crate::write::{primaries::retry_policy::MAX_BACKOFF, writer::WriteBatch};
use async_trait::async_trait;
use proto::{
    hlc::Hlc,
    id::ShardId,
    reason::{ErrorReason, RequestError},
};
use replication::{FencingToken, write::WriteOutcome};
use std::{sync::Arc, time::Duration};

/// The approximate memory that a row uses besides its key and values.
const ROW_OVERHEAD_BYTES: usize = 128;

/// One attempt to write a part of a batch.
#[derive(Clone, Copy)]
pub struct PartAttempt<'a> {
    pub batch: &'a Arc<WriteBatch>,
    /// The index of the part in the batch.
    pub index: usize,
    /// The shard's configuration that the sender knows. A replica with another one refuses the part.
    pub fence: FencingToken,
    /// The write gets an HLC timestamp later than this.
    pub after_hlc: Hlc,
}

impl PartAttempt<'_> {
    /// The shard of the part.
    pub fn shard(&self) -> ShardId {
        self.batch.parts[self.index].shard
    }
}

/// The primaries in this process.
#[async_trait]
pub trait LocalPrimaries: Send + Sync {
    /// Passes a part to its shard, and waits for the outcome without a time limit.
    async fn submit(&self, part: PartAttempt<'_>) -> WriteOutcome;
}

impl dyn LocalPrimaries {
    /// Passes a part to its shard. Without a response in time, the outcome is unknown.
    pub async fn write(&self, part: PartAttempt<'_>, timeout: Duration) -> WriteOutcome {
        tokio::time::timeout(timeout, self.submit(part)).await.unwrap_or(WriteOutcome::Unknown)
    }
}

pub fn no_primary_response(shard: ShardId, reason: &str) -> WriteOutcome {
    let message = format!("shard {shard} has no reachable primary now: {reason}");
    WriteOutcome::Refused {
        error: RequestError::new(ErrorReason::NoPrimary, message),
        retry_after: Some(MAX_BACKOFF),
    }
}

pub fn overloaded_response(message: &str) -> WriteOutcome {
    WriteOutcome::Refused {
        error: RequestError::new(ErrorReason::Overloaded, message),
        retry_after: Some(MAX_BACKOFF),
    }
}

pub fn deadline_response() -> WriteOutcome {
    let message = "no time was left to send the rows; give the call a longer deadline";
    WriteOutcome::refused(RequestError::new(ErrorReason::Deadline, message))
}

/// The approximate memory that the rows of a batch use.
pub fn size_bytes(batch: &WriteBatch) -> usize {
    batch
        .parts
        .iter()
        .flat_map(|part| &part.rows)
        .map(|row| ROW_OVERHEAD_BYTES + row.key.as_bytes().len() + row.content.value_bytes())
        .sum()
}
