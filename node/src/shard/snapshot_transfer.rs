//! Sends snapshots of shards between nodes. A replica needs one if the log no longer has the
//! entries that it lacks.
//!
//! The replication protocol decides which replica gets a snapshot and which may replace its log
//! with one. The thread of the log opens, begins and ends snapshots (`shards/snapshots.rs`). This
//! module transfers them as a sequence of pieces, one call each, on separate connections and at a
//! limited rate. An error ends the complete snapshot, and the protocol requests a new one.
//! `docs/explanation/replication-within-a-region.md` describes the steps.

mod piece;
mod progress;
mod receiver;
mod sender;

pub use progress::{SnapshotProgress, SnapshotProgressMap};

use super::{ShardDriverEvent, SnapshotRequest};
use crate::peer::{dispatcher::PeerDispatcher, methods::PeerCall};
use raft::group::BlockingExecutor;
use receiver::SnapshotReceiver;
use sender::SnapshotSender;
use std::sync::Arc;
use tokio::sync::mpsc;
use transport::peer::Mesh;

/// Bytes of rows in one piece: large enough to be efficient, small enough to share a connection.
const PIECE_BYTES: usize = 1 << 20;

/// Registers the handler that receives pieces from other nodes. Returns the task that sends the
/// requested snapshots and records their progress.
pub fn start(
    mesh: Arc<Mesh>,
    peers: &PeerDispatcher,
    shard_events: mpsc::Sender<ShardDriverEvent>,
    requests: mpsc::UnboundedReceiver<SnapshotRequest>,
    progress: SnapshotProgressMap,
    executor: BlockingExecutor,
) -> impl Future<Output = ()> + Send + 'static {
    let receiver = SnapshotReceiver::new(shard_events.clone(), executor);
    peers.register(PeerCall::Snapshot, Arc::new(receiver));
    SnapshotSender::new(mesh, shard_events, executor, progress).run(requests)
}
