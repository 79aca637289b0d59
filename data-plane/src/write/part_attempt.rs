//! Passes parts of writes to the shards of this process, and builds the responses of failed
//! attempts.

use crate::{
    shard::{PartWriteRequest, PartWriteResponse, ShardDriverEvent, WritePreparer},
    write::attempts::MAX_BACKOFF,
};
use gateway::write::writer::WriteBatch;
use proto::{
    hlc::Hlc,
    id::ShardId,
    reason::{ErrorReason, RequestError},
};
use replication::FencingToken;
use std::{sync::Arc, time::Duration};
use tokio::sync::{mpsc, oneshot};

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

/// Writes parts to the shards of this process. Clones share their limits.
#[derive(Clone)]
pub struct LocalShardWriter {
    shards: mpsc::Sender<ShardDriverEvent>,
    preparer: Arc<WritePreparer>,
}

impl LocalShardWriter {
    #[must_use]
    pub fn new(shards: mpsc::Sender<ShardDriverEvent>, preparer: WritePreparer) -> Self {
        Self { shards, preparer: Arc::new(preparer) }
    }

    /// Passes a part to its shard and waits for the outcome.
    pub async fn write(&self, part: PartAttempt<'_>, timeout: Duration) -> PartWriteResponse {
        // If there is no response in time, or none because the node stops, the outcome is unknown.
        let response = tokio::time::timeout(timeout, self.submit(part)).await;
        response.unwrap_or(PartWriteResponse::Unknown)
    }

    async fn submit(&self, part: PartAttempt<'_>) -> PartWriteResponse {
        let prepared = self.preparer.prepare(part.batch, part.index).await;
        let (reply, response) = oneshot::channel();
        let write = PartWriteRequest {
            batch: Arc::clone(part.batch),
            part_index: part.index,
            fence: part.fence,
            after_hlc: part.after_hlc,
            prepared: prepared.map(Box::new),
            reply,
        };
        let write = ShardDriverEvent::Write(write);
        if self.shards.try_send(write).is_err() {
            return overloaded_response(
                "the shard's primary has too many writes in progress; try again later",
            );
        }
        response.await.unwrap_or(PartWriteResponse::Unknown)
    }
}

pub fn no_primary_response(shard: ShardId, reason: &str) -> PartWriteResponse {
    let message = format!("shard {shard} has no reachable primary now: {reason}");
    PartWriteResponse::Refused {
        error: RequestError::new(ErrorReason::NoPrimary, message),
        retry_after: Some(MAX_BACKOFF),
    }
}

pub fn overloaded_response(message: &str) -> PartWriteResponse {
    PartWriteResponse::Refused {
        error: RequestError::new(ErrorReason::Overloaded, message),
        retry_after: Some(MAX_BACKOFF),
    }
}

pub fn refused_response(error: RequestError) -> PartWriteResponse {
    PartWriteResponse::Refused { error, retry_after: None }
}

pub fn deadline_response() -> PartWriteResponse {
    let message = "no time was left to send the rows; give the call a longer deadline";
    refused_response(RequestError::new(ErrorReason::Deadline, message))
}

/// The approximate memory that the rows of a batch use.
pub fn size_bytes(batch: &WriteBatch) -> usize {
    let rows = batch.parts.iter().flat_map(|part| &part.rows);
    rows.map(|row| ROW_OVERHEAD_BYTES + row.key.as_bytes().len() + row.change.value_bytes()).sum()
}
