//! Collects the log positions of the replicas on the region's nodes, and the progress of the
//! snapshots that each node sends. Nodes exchange them in this format, where all numbers are little
//! endian:
//!
//! ```text
//! version 2 | shards 4    | each: shard 2 | epoch 4 | end 8 | committed 8
//!           | snapshots 4 | each: shard 2 | receiver 8 | rows sent 8 | rows 8 | bytes sent 8
//! ```

use crate::{
    peer::{dispatcher::PeerCallHandler, methods::PeerCall},
    shard::{
        ShardDriverEvent,
        snapshot_transfer::{SnapshotProgress, SnapshotProgressMap},
    },
};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use proto::{
    codec::{ByteReader, DecodeError},
    id::{Epoch, NodeId, Position, ShardId},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use transport::peer::{Mesh, PeerHandlerError, TrafficClass};

const VERSION: u8 = 2;
/// The timeout for one node. A person waits for the result, so a node that takes longer is shown
/// without positions.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The log positions of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplicaPosition {
    /// The epoch of the last entry of its log; 0 if the log is empty or damaged.
    pub(super) epoch: Epoch,
    pub(super) end: Position,
    /// The committed position, as far as the replica knows it.
    pub(super) committed: Position,
}

/// The log positions of a node's replicas.
pub(super) type ReplicaPositions = BTreeMap<ShardId, ReplicaPosition>;

/// The report of one node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct PositionReport {
    pub(super) replicas: ReplicaPositions,
    /// The progress of the snapshots that the node sends, by shard and receiver.
    pub(super) snapshots_sent: BTreeMap<(ShardId, NodeId), SnapshotProgress>,
}

/// Requests the positions of other nodes, and reports those of this node.
#[derive(Clone)]
pub struct PositionCollector {
    shards: mpsc::Sender<ShardDriverEvent>,
    mesh: Arc<Mesh>,
    progress: SnapshotProgressMap,
}

impl PositionCollector {
    /// Reports on these shards and snapshots, and calls other nodes over `mesh`.
    #[must_use]
    pub fn new(
        shards: mpsc::Sender<ShardDriverEvent>,
        mesh: Arc<Mesh>,
        progress: SnapshotProgressMap,
    ) -> Self {
        Self {
            shards,
            mesh,
            progress,
        }
    }

    /// Returns the reports of `nodes`. Nodes that do not answer in time are omitted.
    pub(super) async fn collect(&self, nodes: Vec<NodeId>) -> BTreeMap<NodeId, PositionReport> {
        let requests = nodes.into_iter().map(|node| async move {
            let report = if node == self.mesh.local_node().node {
                self.local_report().await
            } else {
                self.request_report(node).await
            };
            Some((node, report?))
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    async fn request_report(&self, node: NodeId) -> Option<PositionReport> {
        let call = PeerCall::Positions as u8;
        let response = self.mesh.call(
            node,
            TrafficClass::Metadata,
            call,
            Bytes::new(),
            RESPONSE_TIMEOUT,
        );
        decode(&response.await.ok()?).ok()
    }

    async fn local_report(&self) -> Option<PositionReport> {
        let (reply, response) = oneshot::channel();
        self.shards
            .send(ShardDriverEvent::Report(reply))
            .await
            .ok()?;
        let report = timeout(RESPONSE_TIMEOUT, response).await.ok()?.ok()?;
        let replicas = report.shards.into_iter().map(|report| {
            let position = ReplicaPosition {
                epoch: if report.is_damaged {
                    Epoch(0)
                } else {
                    report.end.epoch
                },
                end: report.end.position,
                committed: report.committed.position,
            };
            (report.shard, position)
        });
        Some(PositionReport {
            replicas: replicas.collect(),
            snapshots_sent: self.progress.read(),
        })
    }
}

#[async_trait]
impl PeerCallHandler for PositionCollector {
    async fn call(&self, _: NodeId, _: Bytes) -> Result<Bytes, PeerHandlerError> {
        let report = self.local_report().await;
        report.map(|report| encode(&report)).ok_or_else(|| {
            PeerHandlerError("this node's log thread does not answer; try again".into())
        })
    }
}

fn encode(report: &PositionReport) -> Bytes {
    let mut out = vec![VERSION];
    out.extend((report.replicas.len() as u32).to_le_bytes());
    for (shard, position) in &report.replicas {
        out.extend(shard.0.to_le_bytes());
        out.extend(position.epoch.0.to_le_bytes());
        out.extend(position.end.0.to_le_bytes());
        out.extend(position.committed.0.to_le_bytes());
    }
    out.extend((report.snapshots_sent.len() as u32).to_le_bytes());
    for ((shard, receiver), progress) in &report.snapshots_sent {
        out.extend(shard.0.to_le_bytes());
        for number in [
            receiver.0,
            progress.rows,
            progress.total_rows,
            progress.bytes,
        ] {
            out.extend(number.to_le_bytes());
        }
    }
    out.into()
}

fn decode(bytes: &[u8]) -> Result<PositionReport, DecodeError> {
    let mut reader = ByteReader::new(bytes, "replica positions");
    if reader.u8()? != VERSION {
        return Err(reader
            .malformed("its version is unknown to this node; run the same release on all nodes"));
    }
    let mut report = PositionReport::default();
    for _ in 0..reader.u32()? {
        let shard = ShardId(reader.u16()?);
        let position = ReplicaPosition {
            epoch: Epoch(reader.u32()?),
            end: Position(reader.u64()?),
            committed: Position(reader.u64()?),
        };
        report.replicas.insert(shard, position);
    }
    for _ in 0..reader.u32()? {
        let shard_and_receiver = (ShardId(reader.u16()?), NodeId(reader.u64()?));
        let progress = SnapshotProgress {
            rows: reader.u64()?,
            total_rows: reader.u64()?,
            bytes: reader.u64()?,
        };
        report.snapshots_sent.insert(shard_and_receiver, progress);
    }
    reader.finish()?;
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_survives_encoding_and_truncated_bytes_are_rejected() {
        let position = |end, committed| ReplicaPosition {
            epoch: Epoch(5),
            end: Position(end),
            committed: Position(committed),
        };
        let progress = SnapshotProgress {
            rows: 5,
            total_rows: 70,
            bytes: 900,
        };
        let report = PositionReport {
            replicas: [
                (ShardId(3), position(9, 7)),
                (ShardId(900), position(u64::MAX, 0)),
            ]
            .into(),
            snapshots_sent: [((ShardId(3), NodeId(8)), progress)].into(),
        };
        let bytes = encode(&report);
        assert_eq!(decode(&bytes), Ok(report));
        for length in 0..bytes.len() {
            assert!(decode(&bytes[..length]).is_err(), "{length}");
        }
    }
}
