//! Waits until no replica in the region can return the rows that their primaries have erased.
//!
//! A node that is frozen or cut off serves its old rows when it is asked again, and nothing tells
//! such a node from a dead one. So a region confirms an erasure only once all its replicas have answered.

use super::ErasureHandler;
use crate::admin::{
    REPORT_TIMEOUT, members::members_with_replicas, status::replica_positions::PositionReport,
};
use async_trait::async_trait;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::id::{NodeId, Position, ShardId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::sleep;

/// A replica that keeps up learns of a commit within about this time.
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Asks from which shards a node would answer a lookup.
#[derive(Serialize, Deserialize)]
pub struct ListReadableShards;

impl Call for ListReadableShards {
    const NUMBER: u8 = 87;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = BTreeSet<ShardId>;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ListReadableShards> for ErasureHandler {
    async fn call(
        &self,
        _: NodeId,
        _: ListReadableShards,
    ) -> Result<BTreeSet<ShardId>, PeerHandlerError> {
        Ok(self.list_readable_shards())
    }
}

impl ErasureHandler {
    /// Waits until all readable replicas of these shards have committed all that their primaries
    /// have now. It waits forever for a node that is down, so the caller must limit the time.
    pub(super) async fn wait_for_replicas(&self, shards: &BTreeSet<ShardId>) {
        let placement = self.node.region.placement();
        // A node that has just been taken out of a shard may not know that, and still serve its rows.
        let mut waiting: Vec<_> =
            members_with_replicas(&placement).map(|member| member.node).collect();
        let mut log_ends = BTreeMap::new();
        loop {
            let reports = self.position_collector.collect(waiting.clone()).await;
            for shard in shards {
                if let Some(config) = placement.shards.get(shard)
                    && let Some(report) = reports.get(&config.primary.node)
                    && let Some(position) = report.replicas.get(shard)
                {
                    log_ends.entry(*shard).or_insert(position.end);
                }
            }
            if log_ends.len() == shards.len() {
                for (node, report) in &reports {
                    if self.has_caught_up(*node, report, &log_ends).await {
                        waiting.retain(|other| other != node);
                    }
                }
            }
            if waiting.is_empty() {
                return;
            }
            sleep(POLL_PAUSE).await;
        }
    }

    /// A replica that has left its shard stays behind until it is dropped, but no lookup reads it.
    async fn has_caught_up(
        &self,
        node: NodeId,
        report: &PositionReport,
        log_ends: &BTreeMap<ShardId, Position>,
    ) -> bool {
        let mut behind = BTreeSet::new();
        for (shard, end) in log_ends {
            if report.replicas.get(shard).is_some_and(|position| position.committed < *end) {
                behind.insert(*shard);
            }
        }
        if behind.is_empty() {
            return true;
        }
        if node == self.node.region.node_id() {
            return self.list_readable_shards().is_disjoint(&behind);
        }
        let readable = self.node.mesh.call(node, &ListReadableShards, REPORT_TIMEOUT).await;
        readable.is_ok_and(|readable| readable.is_disjoint(&behind))
    }

    fn list_readable_shards(&self) -> BTreeSet<ShardId> {
        let statuses = self.node.shard_status_table.read();
        statuses.iter().filter(|(_, status)| status.is_readable).map(|(shard, _)| shard).collect()
    }
}
