//! Sends snapshots of shards between nodes. A replica needs one if the log no longer has the
//! entries that it lacks.
//!
//! The replication protocol decides which replica gets a snapshot and which may replace its log
//! with one. The thread of the log opens, begins and ends snapshots (`shard/driver/snapshots.rs`).
//! This module transfers them as a sequence of pieces, one call each, on separate connections and
//! at a limited rate. An error ends the complete snapshot, and the protocol requests a new one.
//! `docs/internals/replication-within-a-region.md` describes the steps.

mod piece;
mod receiver;
mod sender;

use crate::{
    move_pace::MovePace,
    shard::{LogThreadEvent, SnapshotRequest},
};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use peer::{Dispatcher, Mesh};
use proto::id::{NodeId, ShardId};
use receiver::SnapshotReceiver;
use runtime::BlockingExecutor;
use sender::SnapshotSender;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::mpsc;

/// Bytes of rows in one piece: large enough to be efficient, small enough to share a connection.
const PIECE_BYTES: usize = 1 << 20;

/// Registers the handler that receives pieces from other nodes. Returns the task that sends the
/// requested snapshots, at the given pace, and records their progress.
pub fn start(
    mesh: Arc<Mesh>,
    peers: &Dispatcher,
    shard_events: mpsc::Sender<LogThreadEvent>,
    requests: mpsc::UnboundedReceiver<SnapshotRequest>,
    progress: SnapshotProgressMap,
    pace: MovePace,
    executor: BlockingExecutor,
) -> BoxFuture<'static, ()> {
    let receiver = SnapshotReceiver::new(shard_events.clone(), executor);
    peers.register(receiver);
    Box::pin(SnapshotSender::new(mesh, shard_events, executor, progress, pace).run(requests))
}

/// The progress of one snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SnapshotProgress {
    /// Rows that were sent.
    pub rows: u64,
    /// Rows in the shard when the snapshot began.
    pub total_rows: u64,
    /// Bytes that were sent.
    pub bytes: u64,
}

/// The progress of all snapshots that this node sends. Clones share it.
#[derive(Clone, Default)]
pub struct SnapshotProgressMap {
    running: Arc<Mutex<BTreeMap<(ShardId, NodeId), SnapshotProgress>>>,
    /// Bytes of all snapshots since the process started.
    sent_bytes: Arc<AtomicU64>,
}

impl SnapshotProgressMap {
    /// The snapshots that are being sent, by shard and receiver.
    pub fn read(&self) -> BTreeMap<(ShardId, NodeId), SnapshotProgress> {
        self.running.lock().clone()
    }

    /// Bytes of all snapshots since the process started.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    fn update(&self, shard: ShardId, to: NodeId, progress: SnapshotProgress) {
        let previous = self.running.lock().insert((shard, to), progress);
        let previous_bytes = previous.map_or(0, |previous| previous.bytes);
        let added = progress.bytes.saturating_sub(previous_bytes);
        self.sent_bytes.fetch_add(added, Ordering::Relaxed);
    }

    fn remove(&self, shard: ShardId, to: NodeId) {
        self.running.lock().remove(&(shard, to));
    }
}
