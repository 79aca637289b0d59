//! The requests and events that pass between the log thread and the tasks that transfer snapshots.

use proto::id::{ProcessRunId, ReplicaId, ShardId};
use replication::{FencingToken, ShardCheckpoint};
use serde::{Deserialize, Serialize};
use store::{SnapshotInstaller, SnapshotReader};
use tokio::sync::oneshot;

/// Identifies a snapshot for its sender and its receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SnapshotId {
    pub shard: ShardId,
    /// The fencing token of the sender.
    pub fence: FencingToken,
    /// The session that the sender opened for the snapshot.
    pub session: u32,
}

/// A replica protocol's request to send a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotRequest {
    pub snapshot: SnapshotId,
    /// The replica that receives the snapshot.
    pub to: ReplicaId,
    /// The process run of the receiver.
    pub process_run: ProcessRunId,
    /// Whether the receiver only answers lookups, so that no data is at risk while it waits.
    pub is_for_read_replica: bool,
}

/// A snapshot that is ready to be read. Everything except the rows is from one point in time.
pub struct OpenSnapshot {
    /// The replication state of the shard.
    pub checkpoint: ShardCheckpoint,
    /// The first chunk.
    pub header: bytes::Bytes,
    /// Reads the remaining chunks.
    pub reader: SnapshotReader,
    /// The approximate number of rows.
    pub rows: u64,
}

/// An event of a snapshot transfer for the log thread.
pub enum SnapshotEvent {
    /// The sender is ready to send a requested snapshot.
    Open {
        request: SnapshotRequest,
        /// Receives the opened snapshot.
        reply: oneshot::Sender<anyhow::Result<OpenSnapshot>>,
    },
    /// A snapshot was sent, or failed.
    Ended(SnapshotRequest),
    /// The first part of a snapshot arrived.
    Begin {
        snapshot: SnapshotId,
        /// The process run that should receive the snapshot.
        process_run: ProcessRunId,
        /// Receives the installer for the rows once the emptied shard is durable.
        reply: oneshot::Sender<anyhow::Result<Box<SnapshotInstaller>>>,
    },
    /// All rows of a snapshot are on disk.
    Finish {
        snapshot: SnapshotId,
        /// Has written the rows.
        installer: Box<SnapshotInstaller>,
        /// The replication state of the shard at the sender.
        checkpoint: Box<ShardCheckpoint>,
        /// Receives the result once the installation is durable.
        reply: oneshot::Sender<anyhow::Result<()>>,
    },
    /// The transfer of an arriving snapshot failed.
    Aborted(SnapshotId),
}
