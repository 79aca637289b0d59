//! Collects the log positions of the replicas on the region's nodes, and the progress of the
//! snapshots that each node sends.

use crate::admin::{REPORT_TIMEOUT, members::nodes_with_store};
use async_trait::async_trait;
use datapath::routing::region_view::read_replicas;
use futures::future::join_all;
use peer::{Call, Handler, Mesh, PeerHandlerError, Postcard, TrafficClass};
use proto::id::{Epoch, NodeId, Position, ShardId};
use raft::placement::Placement;
use serde::{Deserialize, Serialize};
use shards::{
    shard::LogThreadEvent,
    snapshot_transfer::{SnapshotProgress, SnapshotProgressMap},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

/// A replica that keeps up learns of a commit within about this time.
const POLL_PAUSE: Duration = Duration::from_millis(20);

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

    /// Waits until all replicas of these shards have committed all that their primaries have now.
    /// It waits forever for a node that is down, so the caller must limit the time.
    pub(crate) async fn wait_for_replicas(
        &self,
        shards: &BTreeSet<ShardId>,
        placement: &Placement,
    ) {
        // A node that has just been taken out of a shard may not know that, and still serve its rows.
        let mut waiting: BTreeSet<_> = nodes_with_store(placement).into_iter().collect();
        let mut primaries = BTreeMap::new();
        for (shard, config) in placement.shards.iter().filter(|(shard, _)| shards.contains(shard)) {
            primaries.insert(*shard, config.primary.node);
            let read_replicas = read_replicas(*shard, config, placement);
            waiting.extend(read_replicas.iter().map(|replica| replica.node));
        }
        let mut log_ends = BTreeMap::new();
        loop {
            let reports = self.collect(waiting.iter().copied().collect()).await;
            for (shard, primary) in &primaries {
                if let Some(position) =
                    reports.get(primary).and_then(|report| report.replicas.get(shard))
                {
                    log_ends.entry(*shard).or_insert(position.end);
                }
            }
            let has_caught_up = |report: &PositionReport| {
                log_ends.iter().all(|(shard, end)| {
                    report.replicas.get(shard).is_none_or(|position| position.committed >= *end)
                })
            };
            if log_ends.len() == primaries.len() {
                waiting.retain(|node| !reports.get(node).is_some_and(has_caught_up));
            }
            if waiting.is_empty() {
                return;
            }
            sleep(POLL_PAUSE).await;
        }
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
