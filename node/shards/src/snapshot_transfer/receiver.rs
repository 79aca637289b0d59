//! Receives snapshots. Each snapshot has its own task, which checks the order of the pieces and
//! writes the rows on a thread for blocking work. The thread of the log begins and ends the
//! snapshot.

use super::piece::{SnapshotPiece, SnapshotPieceContent};
use crate::shard::{LogThreadEvent, SnapshotEvent, SnapshotId};
use anyhow::{Context as _, anyhow, bail};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use peer::{Call, Handler, PeerHandlerError, TrafficClass, UnversionedPostcard};
use proto::id::{NodeId, ProcessRunId};
use replication::codec::{decode_checkpoint, encode_checkpoint};
use runtime::BlockingExecutor;
use std::{collections::BTreeMap, time::Duration};
use store::SnapshotInstaller;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

/// The number of snapshots that are received concurrently. Each uses an open file and some memory.
const CONCURRENT_SNAPSHOTS: usize = 8;
/// A snapshot is aborted if no piece arrives within this time. It is longer than a sender waits for
/// its own disk.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum size of a shard's checkpoint: ten minutes of request ids at tens of thousands per
/// second.
const CHECKPOINT_BYTES: usize = 256 << 20;

type PieceReply = oneshot::Sender<anyhow::Result<()>>;

/// A piece, and where to report its result.
type PieceDelivery = (SnapshotPiece, PieceReply);

/// The node that sends a snapshot, and the channel to the task that receives it.
type IncomingSnapshot = (NodeId, mpsc::Sender<PieceDelivery>);

/// Receives the pieces of snapshots from other nodes.
pub struct SnapshotReceiver {
    shard_events: mpsc::Sender<LogThreadEvent>,
    blocking: BlockingExecutor,
    snapshots: Mutex<BTreeMap<SnapshotId, IncomingSnapshot>>,
}

impl SnapshotReceiver {
    /// Creates a receiver of snapshots for the shards that `shard_events` leads to.
    pub fn new(shard_events: mpsc::Sender<LogThreadEvent>, executor: BlockingExecutor) -> Self {
        Self { shard_events, blocking: executor, snapshots: Mutex::default() }
    }

    /// Returns the channel of the task for a piece. The first piece of a snapshot starts the task,
    /// which then asks the shard's replica whether it accepts the snapshot.
    fn piece_channel(
        &self,
        from: NodeId,
        piece: &SnapshotPiece,
    ) -> anyhow::Result<mpsc::Sender<PieceDelivery>> {
        let mut snapshots = self.snapshots.lock();
        snapshots.retain(|_, (_, pieces)| !pieces.is_closed());
        let snapshot = piece.snapshot;
        let running = snapshots.get(&snapshot).filter(|(sender, _)| *sender == from);
        match (&piece.content, running) {
            (SnapshotPieceContent::Begin(_), Some(_)) => {
                bail!("the snapshot has already begun")
            }
            (SnapshotPieceContent::Begin(_), None) if snapshots.len() >= CONCURRENT_SNAPSHOTS => {
                bail!(
                    "this node already receives {CONCURRENT_SNAPSHOTS} snapshots; try again later"
                )
            }
            (SnapshotPieceContent::Begin(process_run), None) => {
                let (pieces, deliveries) = mpsc::channel(1);
                let task = ReceiveTask {
                    shard_events: self.shard_events.clone(),
                    blocking: self.blocking,
                    snapshot,
                    process_run: *process_run,
                    next_number: 0,
                    installer: None,
                    checkpoint: Vec::new(),
                };
                tokio::spawn(task.run(deliveries));
                snapshots.insert(snapshot, (from, pieces.clone()));
                Ok(pieces)
            }
            (_, Some((_, pieces))) => Ok(pieces.clone()),
            (_, None) => {
                bail!("this node is not receiving this snapshot; begin a new one")
            }
        }
    }
}

impl Call for SnapshotPiece {
    const NUMBER: u8 = 4;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = ();
    type Encoding = UnversionedPostcard;
}

#[async_trait]
impl Handler<SnapshotPiece> for SnapshotReceiver {
    async fn call(&self, from: NodeId, piece: SnapshotPiece) -> Result<(), PeerHandlerError> {
        let refused = |error: anyhow::Error| PeerHandlerError(error.to_string());
        let pieces = self.piece_channel(from, &piece).map_err(refused)?;
        let (reply, result) = oneshot::channel();
        let aborted = || PeerHandlerError("the snapshot was aborted here; begin a new one".into());
        pieces.send((piece, reply)).await.map_err(|_| aborted())?;
        result.await.map_err(|_| aborted())?.map_err(refused)
    }
}

/// The state of a snapshot after a piece.
enum ReceiveState {
    /// More pieces follow.
    Incomplete,
    /// The snapshot is installed.
    Complete,
}

/// Receives one snapshot.
struct ReceiveTask {
    shard_events: mpsc::Sender<LogThreadEvent>,
    blocking: BlockingExecutor,
    snapshot: SnapshotId,
    process_run: ProcessRunId,
    /// The number of the next piece.
    next_number: u32,
    installer: Option<Box<SnapshotInstaller>>,
    checkpoint: Vec<u8>,
}

impl ReceiveTask {
    async fn run(mut self, mut pieces: mpsc::Receiver<PieceDelivery>) {
        while let Ok(Some((piece, reply))) = timeout(IDLE_TIMEOUT, pieces.recv()).await {
            let state = self.handle_piece(piece).await;
            let is_incomplete = matches!(state, Ok(ReceiveState::Incomplete));
            let is_complete = matches!(state, Ok(ReceiveState::Complete));
            // If the sender no longer waits, no more pieces arrive and the task times out.
            let _ = reply.send(state.map(drop));
            if is_complete {
                return;
            }
            if !is_incomplete {
                break;
            }
        }
        let aborted = LogThreadEvent::Snapshot(SnapshotEvent::Aborted(self.snapshot));
        // The thread of the log stops only with the process.
        let _ = self.shard_events.send(aborted).await;
    }

    async fn handle_piece(&mut self, piece: SnapshotPiece) -> anyhow::Result<ReceiveState> {
        if piece.number != self.next_number {
            bail!(
                "received piece {} instead of {}; begin a new one",
                piece.number,
                self.next_number
            );
        }
        self.next_number += 1;
        match piece.content {
            SnapshotPieceContent::Begin(_) => self.begin().await?,
            SnapshotPieceContent::Base(bytes)
                if self.checkpoint.len() + bytes.len() > CHECKPOINT_BYTES =>
            {
                bail!("the shard's checkpoint is larger than this release accepts");
            }
            SnapshotPieceContent::Base(bytes) => self.checkpoint.extend(bytes),
            SnapshotPieceContent::Rows(bytes) => self.receive_rows(bytes).await?,
            SnapshotPieceContent::End => {
                self.end().await?;
                return Ok(ReceiveState::Complete);
            }
        }
        Ok(ReceiveState::Incomplete)
    }

    async fn begin(&mut self) -> anyhow::Result<()> {
        let snapshot = self.snapshot;
        let process_run = self.process_run;
        let begin = |reply| SnapshotEvent::Begin { snapshot, process_run, reply };
        self.installer = Some(self.send_event(begin).await?);
        Ok(())
    }

    async fn receive_rows(&mut self, bytes: Bytes) -> anyhow::Result<()> {
        let mut installer = self.take_installer()?;
        let work = move || {
            let result = installer.receive_chunk(&bytes);
            (installer, result)
        };
        let (installer, result) = self.blocking.run(work).await;
        self.installer = Some(installer);
        Ok(result?)
    }

    /// Completes the snapshot. The checkpoint and the rows must belong to the same log position,
    /// because the log continues after both.
    async fn end(&mut self) -> anyhow::Result<()> {
        let mut installer = self.take_installer()?;
        let checkpoint = decode_checkpoint(&self.checkpoint)?;
        let Some(end) = installer.log_end() else {
            bail!("the snapshot's rows are incomplete; begin a new one");
        };
        if end != checkpoint.committed {
            bail!(
                "the snapshot's checkpoint and rows have different log positions; begin a new one"
            );
        }
        let work = move || {
            let sealed = installer.seal(&encode_checkpoint(&checkpoint));
            sealed.map(|()| (installer, checkpoint))
        };
        let (installer, base) = self.blocking.run(work).await?;
        let snapshot = self.snapshot;
        let finish = |reply| SnapshotEvent::Finish {
            snapshot,
            installer,
            checkpoint: Box::new(base),
            reply,
        };
        self.send_event(finish).await
    }

    async fn send_event<T>(
        &self,
        to_event: impl FnOnce(oneshot::Sender<anyhow::Result<T>>) -> SnapshotEvent,
    ) -> anyhow::Result<T> {
        let (reply, response) = oneshot::channel();
        let stopped = || anyhow!("the node is stopping");
        let event = LogThreadEvent::Snapshot(to_event(reply));
        self.shard_events.send(event).await.map_err(|_| stopped())?;
        response.await.map_err(|_| stopped())?
    }

    fn take_installer(&mut self) -> anyhow::Result<Box<SnapshotInstaller>> {
        self.installer.take().context("the snapshot has not begun; begin a new one")
    }
}
