//! Sends snapshots: a few in parallel, piece by piece, and at a limited rate that leaves disk and
//! network capacity for other work.

use super::{
    PIECE_BYTES, SnapshotProgress, SnapshotProgressMap,
    piece::{SnapshotPiece, SnapshotPieceContent},
};
use crate::{
    move_pace::MovePace,
    shard::{LogThreadEvent, OpenSnapshot, SnapshotEvent, SnapshotRequest},
};
use bytes::Bytes;
use peer::{Mesh, PeerCallError};
use replication::codec::encode_checkpoint;
use runtime::BlockingExecutor;
use runtime::workers::{record_error, spawn_subtask};
use std::{sync::Arc, time::Duration};
use store::ScanError;
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::sleep,
};

/// The number of snapshots that a node sends concurrently to read replicas, and to other replicas.
/// More would only compete for its disk and network.
const CONCURRENT_SNAPSHOTS: usize = 2;
/// How long the receiver may take for a piece. For the last one it waits for its disk.
const PIECE_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause after a failed snapshot. The replication protocol then requests another one, and a
/// permanent error must not cause a busy loop.
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(1);

/// Why a snapshot was not sent completely.
#[derive(Debug, thiserror::Error)]
enum SnapshotSendError {
    #[error("could not open the snapshot: {0}")]
    Open(anyhow::Error),
    #[error("could not read rows: {0}")]
    Read(#[from] ScanError),
    #[error("could not send a piece: {0}")]
    Call(#[from] PeerCallError),
    #[error("the node is stopping")]
    Stopped,
}

/// Sends snapshots to other nodes. Clones share their state.
#[derive(Clone)]
pub struct SnapshotSender {
    mesh: Arc<Mesh>,
    shard_events: mpsc::Sender<LogThreadEvent>,
    blocking: BlockingExecutor,
    progress: SnapshotProgressMap,
    concurrency_limit: Arc<Semaphore>,
    /// Read replicas wait separately, so that the repair of a shard never waits for many gateways.
    read_replica_limit: Arc<Semaphore>,
    pace: MovePace,
}

impl SnapshotSender {
    /// Creates a sender that sends snapshots over `mesh`. `shard_events` leads to the thread of the
    /// log.
    pub fn new(
        mesh: Arc<Mesh>,
        shard_events: mpsc::Sender<LogThreadEvent>,
        executor: BlockingExecutor,
        progress: SnapshotProgressMap,
        pace: MovePace,
    ) -> Self {
        Self {
            mesh,
            shard_events,
            blocking: executor,
            progress,
            pace,
            concurrency_limit: Arc::new(Semaphore::new(CONCURRENT_SNAPSHOTS)),
            read_replica_limit: Arc::new(Semaphore::new(CONCURRENT_SNAPSHOTS)),
        }
    }

    /// Sends the requested snapshots. Requests beyond the concurrency limit wait. A replica protocol
    /// has at most one request for each receiver, which limits their number.
    pub async fn run(self, mut requests: mpsc::UnboundedReceiver<SnapshotRequest>) {
        while let Some(request) = requests.recv().await {
            let sender = self.clone();
            spawn_subtask(async move {
                let limit = if request.is_for_read_replica {
                    &sender.read_replica_limit
                } else {
                    &sender.concurrency_limit
                };
                let permit = limit.acquire().await.expect("the semaphore is never closed");
                let result = sender.send(request).await;
                sender.progress.remove(request.snapshot.shard, request.to.node);
                drop(permit);
                sender.finish(request, result).await;
            });
        }
    }

    async fn finish(&self, request: SnapshotRequest, result: Result<u64, SnapshotSendError>) {
        let shard = request.snapshot.shard;
        let node = request.to.node;
        match result {
            Ok(bytes) => tracing::info!(%shard, %node, bytes, "a snapshot was sent"),
            Err(error) => {
                tracing::warn!(%shard, %node, %error, "a snapshot could not be sent and will be started again");
                record_error(error);
                sleep(PAUSE_AFTER_ERROR).await;
            }
        }
        // The thread of the log stops only with the process.
        let event = SnapshotEvent::Ended(request);
        let _ = self.shard_events.send(LogThreadEvent::Snapshot(event)).await;
    }

    async fn send(&self, request: SnapshotRequest) -> Result<u64, SnapshotSendError> {
        let snapshot = self.open(request).await?;
        let mut piece_sender = PieceSender { sender: self, request, number: 0, bytes: 0 };
        piece_sender.send(SnapshotPieceContent::Begin(request.process_run)).await?;
        let base = encode_checkpoint(&snapshot.checkpoint);
        for piece in base.chunks(PIECE_BYTES) {
            piece_sender.send(SnapshotPieceContent::Base(Bytes::copy_from_slice(piece))).await?;
        }
        piece_sender.send(SnapshotPieceContent::Rows(snapshot.header)).await?;
        let mut reader = snapshot.reader;
        let total_rows = snapshot.rows;
        loop {
            let read = move || {
                let chunk = reader.next_chunk(PIECE_BYTES);
                (reader, chunk)
            };
            let (next, chunk) = self.blocking.run(read).await;
            reader = next;
            let progress = SnapshotProgress {
                rows: reader.row_count(),
                total_rows,
                bytes: piece_sender.bytes,
            };
            self.progress.update(request.snapshot.shard, request.to.node, progress);
            let Some(chunk) = chunk? else {
                break;
            };
            self.pace.wait_for_turn(chunk.len()).await;
            piece_sender.send(SnapshotPieceContent::Rows(chunk)).await?;
        }
        piece_sender.send(SnapshotPieceContent::End).await?;
        Ok(piece_sender.bytes)
    }

    /// Opens a snapshot. This happens only once it can be sent, so that its data is as new as
    /// possible.
    async fn open(&self, request: SnapshotRequest) -> Result<OpenSnapshot, SnapshotSendError> {
        let (reply, response) = oneshot::channel();
        let event = LogThreadEvent::Snapshot(SnapshotEvent::Open { request, reply });
        let sent = self.shard_events.send(event).await;
        sent.map_err(|_| SnapshotSendError::Stopped)?;
        let snapshot = response.await.map_err(|_| SnapshotSendError::Stopped)?;
        snapshot.map_err(SnapshotSendError::Open)
    }
}

/// Sends the pieces of one snapshot.
struct PieceSender<'a> {
    sender: &'a SnapshotSender,
    request: SnapshotRequest,
    /// The number of the next piece.
    number: u32,
    /// Bytes that were sent so far.
    bytes: u64,
}

impl PieceSender<'_> {
    async fn send(&mut self, content: SnapshotPieceContent) -> Result<(), PeerCallError> {
        if let SnapshotPieceContent::Base(bytes) | SnapshotPieceContent::Rows(bytes) = &content {
            self.bytes += bytes.len() as u64;
        }
        let piece = SnapshotPiece { snapshot: self.request.snapshot, number: self.number, content };
        self.number += 1;
        self.sender.mesh.call(self.request.to.node, &piece, PIECE_TIMEOUT).await
    }
}
