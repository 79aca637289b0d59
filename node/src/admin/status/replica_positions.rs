//! Collects the log positions of the replicas on the region's nodes, and the progress of the
//! snapshots that each node sends.

use crate::admin::REPORT_TIMEOUT;
use async_trait::async_trait;
use futures::future::join_all;
use peer::{Call, Handler, Mesh, PeerHandlerError, Postcard, TrafficClass};
use proto::id::{Epoch, NodeId, Position, ShardId};
use serde::{Deserialize, Serialize};
use shards::{
    shard::LogThreadEvent,
    snapshot_transfer::{SnapshotProgress, SnapshotProgressMap},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

/// The log positions of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaPosition {
    /// The epoch of the last entry of its log; 0 if the log is empty or damaged.
    pub(crate) epoch: Epoch,
    pub(crate) end: Position,
    /// The committed position, as far as the replica knows it.
    pub(crate) committed: Position,
    pub(crate) validity: LogValidity,
}

/// Whether a log has everything that its replica has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LogValidity {
    Validated,
    /// The process has restarted, and has not compared the log with those of the other members yet.
    Unknown,
    /// The log is corrupt, or ends before committed entries.
    Damaged,
}

/// The log positions of a node's replicas.
pub(crate) type ReplicaPositions = BTreeMap<ShardId, ReplicaPosition>;

/// The report of one node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PositionReport {
    pub(crate) replicas: ReplicaPositions,
    /// The progress of the snapshots that the node sends, by shard and receiver.
    pub(super) snapshots_sent: BTreeMap<(ShardId, NodeId), SnapshotProgress>,
}

/// Requests the positions of other nodes, and reports those of this node.
#[derive(Clone)]
pub struct PositionCollector {
    shards: mpsc::Sender<LogThreadEvent>,
    mesh: Arc<Mesh>,
    progress: SnapshotProgressMap,
}

impl PositionCollector {
    /// Reports on these shards and snapshots, and calls other nodes over `mesh`.
    pub fn new(
        shards: mpsc::Sender<LogThreadEvent>,
        mesh: Arc<Mesh>,
        progress: SnapshotProgressMap,
    ) -> Self {
        Self { shards, mesh, progress }
    }

    /// Returns the reports of `nodes`. Nodes that do not answer in time are omitted.
    pub(crate) async fn collect(&self, nodes: Vec<NodeId>) -> BTreeMap<NodeId, PositionReport> {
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

    /// Returns the shards of which each node that answers is known to have all acknowledged writes.
    pub async fn collect_validated(
        &self,
        nodes: Vec<NodeId>,
    ) -> BTreeMap<NodeId, BTreeSet<ShardId>> {
        let validated = |report: PositionReport| {
            let replicas = report.replicas.into_iter();
            replicas
                .filter(|(_, replica)| replica.validity == LogValidity::Validated)
                .map(|(shard, _)| shard)
                .collect()
        };
        self.collect(nodes)
            .await
            .into_iter()
            .map(|(node, report)| (node, validated(report)))
            .collect()
    }

    async fn request_report(&self, node: NodeId) -> Option<PositionReport> {
        self.mesh.call(node, &ReportPositions, REPORT_TIMEOUT).await.ok()
    }

    async fn local_report(&self) -> Option<PositionReport> {
        let (reply, response) = oneshot::channel();
        self.shards.send(LogThreadEvent::Report(reply)).await.ok()?;
        let report = timeout(REPORT_TIMEOUT, response).await.ok()?.ok()?;
        let replicas = report.shards.into_iter().map(|report| {
            let position = ReplicaPosition {
                epoch: if report.is_damaged { Epoch(0) } else { report.end.epoch },
                end: report.end.position,
                committed: report.committed.position,
                validity: if report.is_damaged {
                    LogValidity::Damaged
                } else if report.is_validated {
                    LogValidity::Validated
                } else {
                    LogValidity::Unknown
                },
            };
            (report.shard, position)
        });
        Some(PositionReport { replicas: replicas.collect(), snapshots_sent: self.progress.read() })
    }
}

/// Asks for the last log positions of the callee's shards.
#[derive(Serialize, Deserialize)]
pub struct ReportPositions;

impl Call for ReportPositions {
    const NUMBER: u8 = 8;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = PositionReport;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ReportPositions> for PositionCollector {
    async fn call(
        &self,
        _: NodeId,
        _: ReportPositions,
    ) -> Result<PositionReport, PeerHandlerError> {
        self.local_report().await.ok_or_else(|| {
            PeerHandlerError("this node's log thread does not answer; try again".into())
        })
    }
}
