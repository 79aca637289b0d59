//! The progress of the snapshots that this node sends, for status reports and metrics.

use parking_lot::Mutex;
use proto::id::{NodeId, ShardId};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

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
    #[must_use]
    pub fn read(&self) -> BTreeMap<(ShardId, NodeId), SnapshotProgress> {
        self.running.lock().clone()
    }

    /// Bytes of all snapshots since the process started.
    #[must_use]
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn update(&self, shard: ShardId, to: NodeId, progress: SnapshotProgress) {
        let previous = self.running.lock().insert((shard, to), progress);
        let previous_bytes = previous.map_or(0, |previous| previous.bytes);
        let added = progress.bytes.saturating_sub(previous_bytes);
        self.sent_bytes.fetch_add(added, Ordering::Relaxed);
    }

    pub(super) fn remove(&self, shard: ShardId, to: NodeId) {
        self.running.lock().remove(&(shard, to));
    }
}
