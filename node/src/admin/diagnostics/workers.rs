//! Collects the state of the workers of all nodes in the region.

use crate::{admin::REPORT_TIMEOUT, node::Node};
use async_trait::async_trait;
use futures::future::join_all;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::id::NodeId;
use runtime::workers::{WorkerState, WorkerStatus, WorkerTable};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use wire::v1;

/// An election is enough to make a worker restart once or twice.
const RESTARTS_BEFORE_WARNING: u64 = 3;

/// Asks for the state of the callee's workers.
#[derive(Serialize, Deserialize)]
pub struct ReportWorkers;

impl Call for ReportWorkers {
    const NUMBER: u8 = 26;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = Vec<WorkerStatus>;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<ReportWorkers> for WorkerTable {
    async fn call(
        &self,
        _: NodeId,
        _: ReportWorkers,
    ) -> Result<Vec<WorkerStatus>, PeerHandlerError> {
        Ok(self.statuses())
    }
}

impl Node {
    pub(crate) async fn list_workers(&self) -> v1::ListWorkersResponse {
        let placement = self.region.placement();
        let mut members: Vec<_> = placement.nodes.values().collect();
        members.sort_by_key(|member| &member.name);
        let reports = join_all(members.iter().map(|member| self.fetch_workers(member.node))).await;
        let mut response = v1::ListWorkersResponse::default();
        for (member, report) in members.iter().zip(reports) {
            match report {
                Some(workers) => response
                    .workers
                    .extend(workers.into_iter().map(|worker| to_message(&member.name, worker))),
                None => response.unreachable_nodes.push(member.name.clone()),
            }
        }
        response
    }

    /// The warnings of `atoll status` about the workers of these nodes. They lack the errors, which can name any project.
    pub(crate) async fn describe_failed_workers(&self, nodes: &BTreeSet<NodeId>) -> Vec<String> {
        let placement = self.region.placement();
        let members: Vec<_> =
            placement.nodes.values().filter(|member| nodes.contains(&member.node)).collect();
        let reports = join_all(members.iter().map(|member| self.fetch_workers(member.node))).await;
        let mut warnings = Vec::new();
        for (member, workers) in members.iter().zip(reports) {
            for worker in workers.unwrap_or_default() {
                let problem = match worker.state {
                    WorkerState::Failed => {
                        "has failed; see `atoll status --workers`, and restart the node"
                    }
                    WorkerState::Backoff if worker.restart_count >= RESTARTS_BEFORE_WARNING => {
                        "keeps failing; `atoll status --workers` says why"
                    }
                    WorkerState::Backoff | WorkerState::Running | WorkerState::Done => continue,
                };
                warnings
                    .push(format!("the worker {} of node {} {problem}", worker.name, member.name));
            }
        }
        warnings
    }

    async fn fetch_workers(&self, node: NodeId) -> Option<Vec<WorkerStatus>> {
        if node == self.region.node_id() {
            return Some(self.workers.statuses());
        }
        self.mesh.call(node, &ReportWorkers, REPORT_TIMEOUT).await.ok()
    }
}

fn to_message(node: &str, worker: WorkerStatus) -> v1::WorkerStatus {
    let (last_error, age) = worker.last_error.unzip();
    v1::WorkerStatus {
        node: node.to_owned(),
        name: worker.name,
        state: worker.state.name().to_owned(),
        restarts: worker.restart_count,
        errors: worker.error_count,
        last_error: last_error.unwrap_or_default(),
        last_error_age_seconds: age.map(|age| age.as_secs_f64()),
    }
}
