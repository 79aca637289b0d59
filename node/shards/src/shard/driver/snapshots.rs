//! The log thread's part in snapshots. It opens snapshots that this node sends. For a snapshot that
//! this node receives, it empties the shard and completes the installation. The rows themselves do
//! not pass through this thread.

use super::ShardDriver;
use crate::shard::snapshot_event::{OpenSnapshot, SnapshotEvent, SnapshotId, SnapshotRequest};
use anyhow::{Context as _, anyhow};
use proto::id::{ProcessRunId, ShardId};
use replication::{ReplicaEvent, ShardCheckpoint};
use std::{collections::BTreeMap, mem};
use store::SnapshotInstaller;
use tokio::sync::{mpsc, oneshot};

/// Requested snapshots, and replies that wait for a sync.
pub(super) struct PendingSnapshots {
    requests: mpsc::UnboundedSender<SnapshotRequest>,
    /// Shards that were emptied in the current step.
    reset_shards: BTreeMap<ShardId, Box<SnapshotInstaller>>,
    /// Replies with the write group after whose sync they are sent.
    deferred_replies: Vec<(u64, DeferredReply)>,
}

/// A reply that is sent once the writes that it reports are durable.
enum DeferredReply {
    Begun {
        snapshot: SnapshotId,
        installer: Box<SnapshotInstaller>,
        reply: oneshot::Sender<anyhow::Result<Box<SnapshotInstaller>>>,
    },
    Installed {
        snapshot: SnapshotId,
        checkpoint: Box<ShardCheckpoint>,
        reply: oneshot::Sender<anyhow::Result<()>>,
    },
}

impl PendingSnapshots {
    pub(super) fn new(requests: mpsc::UnboundedSender<SnapshotRequest>) -> Self {
        Self { requests, reset_shards: BTreeMap::new(), deferred_replies: Vec::new() }
    }

    /// Queues a request. The queue needs no limit, because a replica protocol has at most one
    /// request per peer.
    pub(super) fn send_request(&self, request: SnapshotRequest) {
        // The task that sends snapshots ends with the node.
        let _ = self.requests.send(request);
    }

    pub(super) fn add_reset_shard(&mut self, shard: ShardId, installer: Box<SnapshotInstaller>) {
        self.reset_shards.insert(shard, installer);
    }
}

impl ShardDriver {
    pub(in crate::shard) fn handle_snapshot_event(&mut self, event: SnapshotEvent) {
        match event {
            SnapshotEvent::Open { request, reply } => {
                // It is no error if the transfer task no longer exists, here and below.
                let _ = reply.send(self.open_snapshot(request));
            }
            SnapshotEvent::Ended(request) => {
                let peer = request.to;
                let now = self.monotonic();
                self.log_retention.start_expiry(request.snapshot.shard, peer, now);
                self.step(request.snapshot.shard, ReplicaEvent::SnapshotEnded { peer });
            }
            SnapshotEvent::Begin { snapshot, process_run, reply } => {
                self.begin_install(snapshot, process_run, reply);
            }
            SnapshotEvent::Finish { snapshot, installer, checkpoint, reply } => {
                self.finish_install(snapshot, installer, checkpoint, reply);
            }
            SnapshotEvent::Aborted(snapshot) => self.abort_install(snapshot),
        }
    }

    /// Opens a snapshot. Events are handled one after the other, so the replica protocol and the
    /// store have the same commit point here.
    fn open_snapshot(&mut self, request: SnapshotRequest) -> anyhow::Result<OpenSnapshot> {
        let shard = request.snapshot.shard;
        let replica = self.replicas.get(&shard);
        let replica = replica.with_context(|| format!("shard {shard} is not on this node"))?;
        // A gateway can leave while its request waits, and a call to it would only time out.
        let has_left = request.is_for_read_replica
            && replica.configuration().is_some_and(|config| config.role_of(request.to).is_none());
        anyhow::ensure!(!has_left, "the receiver is no longer a replica of shard {shard}");
        let mut reader = self.writer.store().snapshot(shard)?;
        let header = reader.next_chunk(0)?;
        let checkpoint = replica.checkpoint().clone();
        let from = checkpoint.committed.position.next();
        self.log_retention.hold_for_snapshot(self.writer.store(), shard, request.to, from);
        Ok(OpenSnapshot {
            rows: self.writer.store().row_count(shard) as u64,
            checkpoint,
            header: header.expect("a snapshot begins with a header"),
            reader,
        })
    }

    fn begin_install(
        &mut self,
        snapshot: SnapshotId,
        process_run: ProcessRunId,
        reply: oneshot::Sender<anyhow::Result<Box<SnapshotInstaller>>>,
    ) {
        let SnapshotId { shard, fence, session } = snapshot;
        let event = ReplicaEvent::SnapshotBegun { fence, process_run, session };
        self.step(shard, event);
        let Some(installer) = self.snapshots.reset_shards.remove(&shard) else {
            let error = anyhow!("shard {shard} on this node does not expect this snapshot");
            let _ = reply.send(Err(error));
            return;
        };
        let group = installer.reset_group();
        let deferred = DeferredReply::Begun { snapshot, installer, reply };
        self.snapshots.deferred_replies.push((group, deferred));
    }

    fn finish_install(
        &mut self,
        snapshot: SnapshotId,
        installer: Box<SnapshotInstaller>,
        checkpoint: Box<ShardCheckpoint>,
        reply: oneshot::Sender<anyhow::Result<()>>,
    ) {
        match self.writer.finish_install(*installer) {
            Ok(installed) => {
                let deferred = DeferredReply::Installed { snapshot, checkpoint, reply };
                self.snapshots.deferred_replies.push((installed.group, deferred));
            }
            Err(error) => {
                let _ = reply.send(Err(error.into()));
                self.abort_install(snapshot);
            }
        }
    }

    /// Sends the replies that waited for the sync of the write groups up to `through`.
    pub(super) fn send_deferred_replies(&mut self, through: u64) {
        let (due, later) = mem::take(&mut self.snapshots.deferred_replies)
            .into_iter()
            .partition(|(group, _)| *group <= through);
        self.snapshots.deferred_replies = later;
        let due: Vec<(u64, DeferredReply)> = due;
        for (_, deferred) in due {
            match deferred {
                DeferredReply::Begun { snapshot, installer, reply } => {
                    if reply.send(Ok(installer)).is_err() {
                        self.abort_install(snapshot);
                    }
                }
                DeferredReply::Installed { snapshot, checkpoint, reply } => {
                    let SnapshotId { shard, fence, session } = snapshot;
                    tracing::info!(%shard, "a snapshot is installed");
                    let event =
                        ReplicaEvent::SnapshotInstalled { fence, session, base: *checkpoint };
                    self.step(shard, event);
                    let _ = reply.send(Ok(()));
                }
            }
        }
    }

    /// Empties a shard whose snapshot failed, if its replica protocol still waits for that
    /// snapshot.
    fn abort_install(&mut self, snapshot: SnapshotId) {
        let SnapshotId { shard, fence, session } = snapshot;
        let replica = self.replicas.get(&shard);
        if !replica.is_some_and(|replica| replica.is_installing_snapshot(fence, session)) {
            return;
        }
        tracing::warn!(%shard, "a snapshot transfer failed; the shard is empty on this node until the next snapshot");
        match self.writer.drop_shard(shard) {
            Ok(()) => self.step(shard, ReplicaEvent::SnapshotAborted),
            Err(error) => self.fatal_error = Some(error.to_string()),
        }
    }
}
