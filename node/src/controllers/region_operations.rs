//! Carries out operations on whole regions, such as adding or evacuating one. The leader of the
//! global group collects reports from the nodes of all regions and completes an operation once its
//! conditions are met. After a change of leader the new one continues, because the registry and the
//! logs of the shards have the complete state.
//!
//! [`registry::regions`] decides whether the conditions are met. This module collects the reports and
//! executes the decisions.

use crate::node::Node;
use async_trait::async_trait;
use futures::future::join_all;
use metadata::{region_directory::RegionDirectory, registry_client::RegistryClient};
use peer::{Call, Handler, Json, Mesh, PeerHandlerError, TrafficClass};
use proto::id::{NodeId, RegionId};
use registry::{
    RegistryOutcome, RegistryRequest,
    region::{Region, RegionState},
    regions::{
        NodeStreamReport, OperationProgress, RegionStreamReport, StreamCopyRequest,
        evaluate_progress,
    },
};
use runtime::{
    wait_for_next_period,
    workers::{Workers, record_error},
};
use serde::{Deserialize, Serialize};
use shards::{region_link::RegionLinkEvent, shard::LogThreadEvent};
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

/// How often pending operations are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// If a node does not answer within this time, its report is missing from the check.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Drives the operations on regions. Clones share their state.
#[derive(Clone)]
pub struct RegionOperationDriver {
    node: Weak<Node>,
    global: Arc<RegistryClient>,
    region_directory: RegionDirectory,
    mesh: Arc<Mesh>,
    shard_events: mpsc::Sender<LogThreadEvent>,
}

/// Reports how far this node's shards have applied the replication streams. Has the channel to the
/// shards.
struct ReplicationStatusHandler(mpsc::Sender<LogThreadEvent>);

/// Passes requests to copy data from other regions on to this node's shards. Has the channel to the
/// shards.
struct RegionCopyHandler(mpsc::Sender<LogThreadEvent>);

/// Asks how far the callee's shards have applied the replication streams of other regions.
#[derive(Serialize, Deserialize)]
struct ReportStreams;

impl Call for ReportStreams {
    const NUMBER: u8 = 23;
    const CLASS: TrafficClass = TrafficClass::Request;
    type Response = NodeStreamReport;
    type Encoding = Json;
}

#[async_trait]
impl Handler<ReportStreams> for ReplicationStatusHandler {
    async fn call(
        &self,
        _: NodeId,
        _: ReportStreams,
    ) -> Result<NodeStreamReport, PeerHandlerError> {
        collect_own_report(&self.0)
            .await
            .ok_or_else(|| PeerHandlerError("the node is stopping".into()))
    }
}

/// Tells primaries which data to copy from other regions and merge.
#[derive(Serialize, Deserialize)]
struct CopyStreams(Vec<StreamCopyRequest>);

impl Call for CopyStreams {
    const NUMBER: u8 = 24;
    const CLASS: TrafficClass = TrafficClass::Request;
    type Response = ();
    type Encoding = Json;
}

#[async_trait]
impl Handler<CopyStreams> for RegionCopyHandler {
    async fn call(
        &self,
        _: NodeId,
        CopyStreams(requests): CopyStreams,
    ) -> Result<(), PeerHandlerError> {
        request_copies(&self.0, requests).await;
        Ok(())
    }
}

/// Sends copy requests to this node's shards. A lost request is repeated at the next check.
async fn request_copies(
    shard_events: &mpsc::Sender<LogThreadEvent>,
    requests: Vec<StreamCopyRequest>,
) {
    let _ = shard_events.send(LogThreadEvent::Link(RegionLinkEvent::RequestCopies(requests))).await;
}

/// Collects the report of this node's shards; `None` if they have stopped.
async fn collect_own_report(
    shard_events: &mpsc::Sender<LogThreadEvent>,
) -> Option<NodeStreamReport> {
    let (reply, response) = oneshot::channel();
    shard_events.send(LogThreadEvent::ReplicationStatus(reply)).await.ok()?;
    response.await.ok()
}

impl RegionOperationDriver {
    /// Registers the handlers for other nodes, and drives operations while this node leads the
    /// global group.
    pub fn start(node: &Arc<Node>, workers: &Workers) -> Self {
        let Node { global, region_directory, mesh, peers, shard_events, .. } = &**node;
        peers.register(ReplicationStatusHandler(shard_events.clone()));
        peers.register(RegionCopyHandler(shard_events.clone()));
        let driver = Self {
            node: Arc::downgrade(node),
            global: Arc::clone(global),
            region_directory: region_directory.clone(),
            mesh: Arc::clone(mesh),
            shard_events: shard_events.clone(),
        };
        workers.spawn("region-operations", driver.clone(), Self::run);
        driver
    }

    async fn run(self) {
        loop {
            wait_for_next_period(CHECK_INTERVAL).await;
            self.global.group().wait_until_leader().await;
            let catalog = self.global.catalog();
            let regions = catalog.registry().regions.values();
            for region in regions.filter(|region| has_pending_operation(region)) {
                self.advance(region).await;
            }
        }
    }

    /// Requests missing copies, and completes the region's operation once nothing blocks it.
    async fn advance(&self, region: &Region) {
        let OperationProgress { blockers, copies } = self.check_progress(region).await;
        self.send_copy_requests(copies.into_iter().collect()).await;
        let Some(order) = region.operation.as_ref().filter(|_| blockers.is_empty()) else {
            return;
        };
        if order.target_state == RegionState::Evacuated && region.fully_archived_at.is_none() {
            self.complete_history(region).await;
        }
        let request = RegistryRequest::CompleteRegionOperation {
            region: region.id,
            state_revision: region.state_revision,
            target_state: order.target_state,
        };
        let name = &region.settings.name;
        let target = order.target_state.name();
        match self.global.propose("atoll", None, request).await {
            Ok(RegistryOutcome::Done { .. }) => {
                tracing::info!(%name, target, "an operation on a region is complete");
            }
            Ok(RegistryOutcome::Refused { refusals, .. }) => {
                tracing::info!(%name, target, ?refusals, "an operation on a region was replaced by another one");
            }
            Err(error) => {
                tracing::info!(%name, target, %error, "an operation on a region could not be completed yet; retrying");
                record_error(error);
            }
        }
    }

    /// Archives the last writes of a drained region, and records that its history is complete. If that
    /// fails, the evacuation goes on, and the time until the region is removed becomes a gap.
    async fn complete_history(&self, region: &Region) {
        let Some(node) = self.node.upgrade() else { return };
        if !self.global.catalog().registry().has_safe_defaults()
            || !node.archive_last_writes(region).await
        {
            return;
        }
        let request = RegistryRequest::RecordFinalArchive {
            region: region.id,
            state_revision: region.state_revision,
        };
        if let Err(error) = self.global.propose("atoll", None, request).await {
            record_error(error);
        }
    }

    /// Evaluates the progress of the region's operation, from the reports of the nodes in all
    /// regions.
    pub async fn check_progress(&self, region: &Region) -> OperationProgress {
        let reports = self.collect_reports().await;
        evaluate_progress(self.global.catalog().registry(), region, &reports)
    }

    async fn collect_reports(&self) -> BTreeMap<RegionId, RegionStreamReport> {
        let catalog = self.global.catalog();
        let members_by_region = catalog
            .registry()
            .regions
            .values()
            .filter(|region| region.state.can_have_unreplicated_writes())
            .filter_map(|region| self.region_directory.members_of(region.id));
        let mut requests = Vec::new();
        for region_members in members_by_region {
            let members = region_members.members.values();
            for member in members.filter(|member| member.store.is_some()) {
                self.mesh.suggest_address(member.node, &member.addresses.peer);
                let region = region_members.region;
                let node = member.node;
                requests.push(async move { (region, node, self.fetch_report(node).await) });
            }
        }
        let mut reports: BTreeMap<RegionId, RegionStreamReport> = BTreeMap::new();
        for (region, node, report) in join_all(requests).await {
            if let Some(report) = report {
                reports.entry(region).or_default().add(node, report);
            }
        }
        reports
    }

    async fn fetch_report(&self, node: NodeId) -> Option<NodeStreamReport> {
        if node == self.mesh.local_node().node {
            return timeout(REPORT_TIMEOUT, collect_own_report(&self.shard_events)).await.ok()?;
        }
        self.mesh.call(node, &ReportStreams, REPORT_TIMEOUT).await.ok()
    }

    /// Sends each request to the node that copies the data.
    async fn send_copy_requests(&self, requests: Vec<StreamCopyRequest>) {
        let mut by_node: BTreeMap<NodeId, Vec<StreamCopyRequest>> = BTreeMap::new();
        for request in requests {
            by_node.entry(request.target_node).or_default().push(request);
        }
        if let Some(requests) = by_node.remove(&self.mesh.local_node().node) {
            request_copies(&self.shard_events, requests).await;
        }
        let calls = by_node.into_iter().map(|(node, requests)| async move {
            // A lost request is repeated at the next check.
            let _ = self.mesh.call(node, &CopyStreams(requests), REPORT_TIMEOUT).await;
        });
        join_all(calls).await;
    }
}

/// Whether a region has an operation that is not complete yet.
pub fn has_pending_operation(region: &Region) -> bool {
    let order = region.operation.as_ref();
    order.is_some_and(|order| order.target_state != region.state)
}
