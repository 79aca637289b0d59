//! Adds up what the region's nodes have served: lookups and writes over time, and the defaults of a service.

use crate::{
    admin::{members::Members, node_name},
    node::Node,
};
use async_trait::async_trait;
use datapath::{
    error::ApiError,
    lookup::{LookupCounts, ServedValues},
    traffic::{LatencyHistogram, Resolution, TrafficLog, TrafficSteps},
};
use gateway::{
    access::Permission,
    admin::{AdminCallHandler, AdminContext},
};
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    id::{NodeId, ProjectId},
    reason::ErrorReason,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};
use wire::v1;

#[derive(Serialize, Deserialize)]
pub struct ReportTraffic {
    resolution: Resolution,
    since_seconds: u64,
}

#[derive(Serialize, Deserialize)]
pub struct TrafficReport {
    started_at_seconds: u64,
    steps: TrafficSteps,
}

impl Call for ReportTraffic {
    const NUMBER: u8 = 59;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = TrafficReport;
    type Encoding = Postcard;
}

#[derive(Serialize, Deserialize)]
pub struct CountServedValues {
    project: ProjectId,
    service: String,
}

impl Call for CountServedValues {
    const NUMBER: u8 = 60;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = BTreeMap<String, ServedValues>;
    type Encoding = Postcard;
}

/// Reports the lookups and writes that the region has served.
pub struct TrafficHandler {
    pub node: Arc<Node>,
    pub members: Members,
    pub traffic: Arc<TrafficLog>,
    pub lookup_counts: Arc<LookupCounts>,
    /// In milliseconds since 1970.
    pub started_at_millis: u64,
}

#[async_trait]
impl Handler<ReportTraffic> for TrafficHandler {
    async fn call(
        &self,
        _: NodeId,
        request: ReportTraffic,
    ) -> Result<TrafficReport, PeerHandlerError> {
        Ok(self.report_local_traffic(&request))
    }
}

#[async_trait]
impl Handler<CountServedValues> for TrafficHandler {
    async fn call(
        &self,
        _: NodeId,
        request: CountServedValues,
    ) -> Result<BTreeMap<String, ServedValues>, PeerHandlerError> {
        Ok(self.count_local_values(&request))
    }
}

impl AdminCallHandler<v1::TrafficRequest> for TrafficHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        request: v1::TrafficRequest,
    ) -> Result<v1::TrafficResponse, ApiError> {
        self.report_traffic(request).await
    }
}

impl AdminCallHandler<v1::ServiceStatsRequest> for TrafficHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ServiceStatsRequest,
    ) -> Result<v1::ServiceStatsResponse, ApiError> {
        context.caller.require_in_project(Permission::See, &request.project)?;
        self.service_stats(request).await
    }
}

impl TrafficHandler {
    pub(super) async fn report_traffic(
        &self,
        request: v1::TrafficRequest,
    ) -> Result<v1::TrafficResponse, ApiError> {
        let seconds = match request.seconds {
            0 => Resolution::Seconds.span_seconds(),
            seconds => seconds.into(),
        };
        let resolution = Resolution::ALL.into_iter().find(|resolution| seconds <= resolution.span_seconds()).ok_or_else(|| {
            let message = "nodes keep six hours of traffic; ask for at most 21600 seconds, or use Prometheus";
            ApiError::for_field(ErrorReason::InvalidRequest, "seconds", message)
        })?;
        let end = resolution.start_of_step(self.node.clock().now().wall_millis() / 1_000);
        let since_seconds = resolution.start_of_step(end.saturating_sub(seconds));
        let request = ReportTraffic { resolution, since_seconds };
        let reports =
            self.members.ask_live_nodes(&request, || self.report_local_traffic(&request)).await;

        let mut total = TrafficSteps::new();
        let mut oldest_start = end;
        for report in reports.values() {
            oldest_start = oldest_start.min(resolution.start_of_step(report.started_at_seconds));
            for (start, counts) in &report.steps {
                total.entry(*start).or_default().add(counts);
            }
        }
        let step_seconds = resolution.step_seconds();
        let summarize = |calls: &LatencyHistogram| v1::TrafficSummary {
            per_second: calls.count() as f64 / step_seconds as f64,
            p50_seconds: calls.quantile(0.5).map(|latency| latency.as_secs_f64()),
            p99_seconds: calls.quantile(0.99).map(|latency| latency.as_secs_f64()),
        };
        let steps =
            (since_seconds.max(oldest_start)..end).step_by(step_seconds as usize).map(|start| {
                let counts = total.remove(&start).unwrap_or_default();
                v1::TrafficStep {
                    at_seconds: start.cast_signed(),
                    lookups: Some(summarize(&counts.lookups)),
                    writes: Some(summarize(&counts.writes)),
                    rows_per_second: counts.rows as f64 / step_seconds as f64,
                }
            });
        let placement = self.node.region.placement();
        let silent = placement.nodes.keys().filter(|node| !reports.contains_key(node));
        Ok(v1::TrafficResponse {
            step_seconds: step_seconds as u32,
            steps: steps.collect(),
            unreachable_nodes: silent.map(|node| node_name(*node, &placement)).collect(),
        })
    }

    pub(super) async fn service_stats(
        &self,
        request: v1::ServiceStatsRequest,
    ) -> Result<v1::ServiceStatsResponse, ApiError> {
        let catalog = self.node.global.catalog();
        let project = catalog.project(&request.project)?;
        project.service(&request.service)?;
        let request = CountServedValues { project: project.id, service: request.service };
        let reports =
            self.members.ask_live_nodes(&request, || self.count_local_values(&request)).await;
        let mut views = BTreeMap::<String, ServedValues>::new();
        for (view, served) in reports.into_values().flatten() {
            let total = views.entry(view).or_default();
            total.lookups += served.lookups;
            total.values += served.values;
            total.missing += served.missing;
            total.defaults += served.defaults;
        }
        let describe = |(name, served): (String, ServedValues)| v1::ServedView {
            name,
            values: served.values,
            missing: served.missing,
            defaults: served.defaults,
        };
        Ok(v1::ServiceStatsResponse {
            lookups: views.values().map(|served| served.lookups).max().unwrap_or(0),
            views: views.into_iter().map(describe).collect(),
        })
    }

    fn report_local_traffic(&self, request: &ReportTraffic) -> TrafficReport {
        TrafficReport {
            started_at_seconds: self.started_at_millis / 1_000,
            steps: self.traffic.read(request.resolution, request.since_seconds),
        }
    }

    fn count_local_values(&self, request: &CountServedValues) -> BTreeMap<String, ServedValues> {
        let now_millis = self.node.clock().now().wall_millis();
        self.lookup_counts.served_last_hour(request.project, &request.service, now_millis)
    }
}
