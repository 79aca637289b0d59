//! Passes the parts of writes to the `log` thread.

use super::{
    event::{LogThreadEvent, PartWriteRequest},
    write_preparer::WritePreparer,
};
use async_trait::async_trait;
use datapath::write::primaries::part_attempt::{LocalPrimaries, PartAttempt, overloaded_response};
use replication::write::WriteOutcome;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Writes parts to the shards of this process.
pub struct LocalShardWriter {
    pub shards: mpsc::Sender<LogThreadEvent>,
    pub preparer: WritePreparer,
}

#[async_trait]
impl LocalPrimaries for LocalShardWriter {
    async fn submit(&self, part: PartAttempt<'_>) -> WriteOutcome {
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
        if self.shards.try_send(LogThreadEvent::Write(write)).is_err() {
            return overloaded_response(
                "the shard's primary has too many writes in progress; try again later",
            );
        }
        // There is no response if the node stops.
        response.await.unwrap_or(WriteOutcome::Unknown)
    }
}
