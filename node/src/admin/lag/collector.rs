//! Collects the lag reports of the region's nodes, and answers the requests of other nodes for this
//! node's report. A report has the staleness of the node's shards and the state of their
//! replication streams.

use super::{NodeLagReport, writing_regions};
use async_trait::async_trait;
use futures::future::join_all;
use peer::{Call, Handler, Mesh, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    environment::Clock,
    id::{NodeId, RegionId},
};
use registry::Catalog;
use serde::{Deserialize, Serialize};
use shards::{region_link::stream_status::StreamStatusCache, shard::ShardStatusTable};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::watch;

/// Requests the lag reports of other nodes, and builds that of this node.
#[derive(Clone)]
pub struct LagCollector {
    own_region_id: RegionId,
    shard_status_table: ShardStatusTable,
    streams: StreamStatusCache,
    catalogs: watch::Receiver<Arc<Catalog>>,
    mesh: Arc<Mesh>,
    clock: Arc<dyn Clock>,
}

impl LagCollector {
    /// Reports on this node's shards, and calls other nodes over `mesh`.
    pub fn new(
        own_region_id: RegionId,
        catalogs: watch::Receiver<Arc<Catalog>>,
        shard_status_table: ShardStatusTable,
        streams: StreamStatusCache,
        mesh: Arc<Mesh>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { own_region_id, shard_status_table, streams, catalogs, mesh, clock }
    }

    /// Returns the reports of `nodes`, and the time that it took to collect them. Nodes that do not
    /// answer in time are omitted.
    pub(crate) async fn collect(
        &self,
        nodes: Vec<NodeId>,
        timeout: Duration,
    ) -> (BTreeMap<NodeId, NodeLagReport>, Duration) {
        let started_at = self.now_micros();
        let requests = nodes.into_iter().map(|node| async move {
            let report = if node == self.mesh.local_node().node {
                Some(self.local_report())
            } else {
                self.mesh.call(node, &ReportLag, timeout).await.ok()
            };
            Some((node, report?))
        });
        let reports = join_all(requests).await.into_iter().flatten().collect();
        let collection_time = self.now_micros().saturating_sub(started_at);
        (reports, Duration::from_micros(collection_time))
    }

    /// Builds this node's report.
    pub(crate) fn local_report(&self) -> NodeLagReport {
        let catalog = Arc::clone(&self.catalogs.borrow());
        let streams = self.streams.read();
        NodeLagReport::new(
            self.own_region_id,
            writing_regions(catalog.registry(), self.own_region_id),
            &self.shard_status_table.read(),
            streams.as_deref().map(Vec::as_slice),
            self.now_micros(),
        )
    }

    /// Counts the replication streams of this node's primaries that make no progress, by the region
    /// that writes them and the label of the reason.
    pub(crate) fn blocked_streams(&self) -> BTreeMap<(RegionId, &'static str), u64> {
        let mut counts = BTreeMap::new();
        let streams = self.streams.read().unwrap_or_default();
        for (origin, problem) in
            streams.iter().flat_map(|streams| streams.problems(self.own_region_id))
        {
            *counts.entry((origin, problem.label())).or_default() += 1;
        }
        counts
    }

    fn now_micros(&self) -> u64 {
        self.clock.now().monotonic_micros()
    }
}

/// Asks for the staleness of the callee's shards and the state of their replication streams.
#[derive(Serialize, Deserialize)]
pub struct ReportLag;

impl Call for ReportLag {
    const NUMBER: u8 = 16;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = NodeLagReport;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ReportLag> for LagCollector {
    async fn call(&self, _: NodeId, _: ReportLag) -> Result<NodeLagReport, PeerHandlerError> {
        Ok(self.local_report())
    }
}
