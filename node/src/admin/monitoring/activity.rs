//! Adds up what the console's lists show: the state of all views and services, and the load of nodes.

use super::view_stats::ViewStatsHandler;
use crate::{
    admin::{members::Members, node_name},
    monitoring::{
        Findings, Monitor,
        node_load::{LoadReading, NodeLoad, SPAN_SECONDS, STEP_SECONDS},
    },
    node::Node,
};
use async_trait::async_trait;
use datapath::{
    error::ApiError,
    lookup::{LookupCounts, ServedValues, replicas::node_fetch::LocalReplicas as _},
};
use gateway::{
    access::{Caller, Permission},
    admin::{AdminCallHandler, AdminContext},
};
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    id::{NodeId, ServiceId, ShardId, ViewId},
    reason::ErrorReason,
};
use registry::{Registry, catalog::CatalogView, state::Service};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wire::v1;

const DEFAULT_SPAN_SECONDS: u64 = 600;

#[derive(Serialize, Deserialize)]
pub struct ReportActivity;

/// What one node has counted, or the sum of all nodes.
#[derive(Default, Serialize, Deserialize)]
pub struct Activity {
    /// The shards whose rows are counted. Each node counts its primaries.
    shards: BTreeSet<ShardId>,
    views: BTreeMap<ViewId, ViewCounts>,
    services: BTreeMap<ServiceId, ServedValues>,
    findings: Findings,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct ViewCounts {
    rows: u64,
    newest_event_micros: Option<u64>,
    lookups: u64,
}

impl Call for ReportActivity {
    const NUMBER: u8 = 77;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = Activity;
    type Encoding = Postcard;
}

#[derive(Serialize, Deserialize)]
pub struct ReportLoad {
    since_seconds: u64,
    step_seconds: u64,
}

impl Call for ReportLoad {
    const NUMBER: u8 = 78;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = Vec<LoadReading>;
    type Encoding = Postcard;
}

/// Reports the activity of all views and services, and the load of nodes.
pub struct ActivityHandler {
    pub node: Arc<Node>,
    pub members: Members,
    pub view_stats: Arc<ViewStatsHandler>,
    pub lookup_counts: Arc<LookupCounts>,
    pub monitor: Arc<Monitor>,
    pub load: Arc<NodeLoad>,
}

#[async_trait]
impl Handler<ReportActivity> for ActivityHandler {
    async fn call(&self, _: NodeId, _: ReportActivity) -> Result<Activity, PeerHandlerError> {
        Ok(self.count_own_activity())
    }
}

#[async_trait]
impl Handler<ReportLoad> for ActivityHandler {
    async fn call(
        &self,
        _: NodeId,
        request: ReportLoad,
    ) -> Result<Vec<LoadReading>, PeerHandlerError> {
        Ok(self.load.read(request.since_seconds, request.step_seconds))
    }
}

impl AdminCallHandler<v1::ListActivityRequest> for ActivityHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ListActivityRequest,
    ) -> Result<v1::ListActivityResponse, ApiError> {
        self.list_activity(&context.caller, &request.project).await
    }
}

impl AdminCallHandler<v1::NodeLoadRequest> for ActivityHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        request: v1::NodeLoadRequest,
    ) -> Result<v1::NodeLoadResponse, ApiError> {
        self.report_load(request).await
    }
}

impl ActivityHandler {
    pub(super) async fn list_activity(
        &self,
        caller: &Caller,
        project: &str,
    ) -> Result<v1::ListActivityResponse, ApiError> {
        let catalog = self.node.global.catalog();
        let registry = catalog.registry();
        if !project.is_empty() {
            caller.require_in_project(Permission::See, project)?;
            catalog.project(project)?;
        }
        let mut total = Activity::default();
        let reports =
            self.members.ask_live_nodes(&ReportActivity, || self.count_own_activity()).await;
        reports.into_values().for_each(|report| total.add(report));
        let is_complete =
            self.node.regional.latest().shards.keys().all(|shard| total.shards.contains(shard));
        let is_listed = |id| {
            let name = registry.projects[&id].as_str();
            caller.can_see(name) && (project.is_empty() || project == name)
        };
        let now_micros = self.node.clock().now().wall_micros;
        let views = catalog
            .current_views()
            .filter(|view| !view.is_stream() && view.regions.contains(&self.node.region.id()))
            .filter(|view| is_listed(view.definition.project))
            .map(|view| total.describe_view(registry, view, is_complete, now_micros));
        let services = registry.services.values().filter(|service| is_listed(service.project));
        Ok(v1::ListActivityResponse {
            views: views.collect(),
            services: services.map(|service| total.describe_service(registry, service)).collect(),
        })
    }

    fn count_own_activity(&self) -> Activity {
        let catalog = self.node.global.catalog();
        let placement = self.node.region.placement();
        let now_millis = self.node.clock().now().wall_millis();
        let me = self.node.region.node_id();
        let is_primary =
            |shard| placement.shards.get(&shard).is_some_and(|config| config.primary.node == me);
        let statuses = self.node.reader.replica_statuses();
        let own_shards =
            statuses.iter().filter(|(shard, status)| status.is_readable && is_primary(*shard));
        let mut activity = Activity {
            shards: own_shards.map(|(shard, _)| shard).collect(),
            findings: self.monitor.findings.lock().clone(),
            ..Activity::default()
        };
        for view in catalog.current_views().filter(|view| !view.is_stream()) {
            let id = view.definition.id;
            let counts = activity.views.entry(id).or_default();
            counts.lookups = self.lookup_counts.last_hour(id, now_millis);
            for shard in &activity.shards {
                let count = self.view_stats.count_local_shard(*shard, view.row_set, view.overlay());
                counts.rows += count.rows;
                counts.newest_event_micros =
                    counts.newest_event_micros.max(count.newest_event_micros);
            }
        }
        for service in catalog.registry().services.values() {
            let views = self.lookup_counts.served_last_hour(
                service.project,
                service.name.as_str(),
                now_millis,
            );
            let total = activity.services.entry(service.id).or_default();
            for served in views.values() {
                total.lookups = total.lookups.max(served.lookups);
                total.values += served.values;
                total.missing += served.missing;
            }
        }
        activity
    }

    pub(super) async fn report_load(
        &self,
        request: v1::NodeLoadRequest,
    ) -> Result<v1::NodeLoadResponse, ApiError> {
        let seconds = match u64::from(request.seconds) {
            0 => DEFAULT_SPAN_SECONDS,
            seconds @ ..=SPAN_SECONDS => seconds,
            _ => {
                let message = "nodes keep six hours of their load; ask for at most 21600 seconds";
                return Err(ApiError::for_field(ErrorReason::InvalidRequest, "seconds", message));
            }
        };
        let step_seconds = if seconds <= DEFAULT_SPAN_SECONDS { STEP_SECONDS } else { 60 };
        let since_seconds = (self.node.clock().now().wall_millis() / 1_000).saturating_sub(seconds);
        let request = ReportLoad { since_seconds, step_seconds };
        let reports = self
            .members
            .ask_live_nodes(&request, || self.load.read(since_seconds, step_seconds))
            .await;
        let placement = self.node.region.placement();
        let nodes = reports.into_iter().map(|(node, readings)| v1::NodeLoadHistory {
            node: node_name(node, &placement),
            steps: readings.windows(2).map(|pair| to_step(&pair[0], &pair[1])).collect(),
        });
        Ok(v1::NodeLoadResponse { nodes: nodes.collect(), step_seconds: step_seconds as u32 })
    }
}

fn to_step(before: &LoadReading, after: &LoadReading) -> v1::NodeLoadStep {
    let micros = after.monotonic_micros.saturating_sub(before.monotonic_micros).max(1) as f64;
    v1::NodeLoadStep {
        at_seconds: after.at_seconds.cast_signed(),
        cores: after.cpu_micros.saturating_sub(before.cpu_micros) as f64 / micros,
        memory_bytes: after.memory_bytes,
        errors_per_second: after.failed_calls.saturating_sub(before.failed_calls) as f64 * 1e6
            / micros,
    }
}

impl Activity {
    fn add(&mut self, other: Self) {
        self.shards.extend(other.shards);
        for (id, counts) in other.views {
            let total = self.views.entry(id).or_default();
            total.rows += counts.rows;
            total.newest_event_micros = total.newest_event_micros.max(counts.newest_event_micros);
            total.lookups += counts.lookups;
        }
        for (id, served) in other.services {
            let total = self.services.entry(id).or_default();
            total.lookups += served.lookups;
            total.values += served.values;
            total.missing += served.missing;
        }
        self.findings.models.extend(other.findings.models);
        self.findings.failing_features.extend(other.findings.failing_features);
    }

    fn describe_view(
        &self,
        registry: &Registry,
        view: &CatalogView,
        is_complete: bool,
        now_micros: u64,
    ) -> v1::ViewActivity {
        let definition = &view.definition;
        let counts = self.views.get(&definition.id).copied().unwrap_or_default();
        let age_millis =
            counts.newest_event_micros.map(|micros| now_micros.saturating_sub(micros) / 1_000);
        let freshness = match (age_millis, definition.settings.freshness.span()) {
            (Some(age), Some(limit)) if age <= limit.millis() => "fresh",
            _ if !is_complete => "unknown",
            _ if counts.rows == 0 => "empty",
            (_, Some(_)) => "late",
            (_, None) => "",
        };
        v1::ViewActivity {
            project: registry.projects[&definition.project].to_string(),
            view: definition.label(),
            is_aggregate: view.as_aggregate().is_some(),
            rows: is_complete.then_some(counts.rows),
            newest_event_time_us: counts.newest_event_micros.map(u64::cast_signed),
            freshness: freshness.into(),
            lookups_last_hour: counts.lookups,
            failing_features: self
                .findings
                .failing_features
                .get(&definition.id)
                .cloned()
                .unwrap_or_default(),
        }
    }

    fn describe_service(&self, registry: &Registry, service: &Service) -> v1::ServiceActivity {
        let served = self.services.get(&service.id).copied().unwrap_or_default();
        let models = registry.newest_models_of(service.id).map(|model| {
            let mut measured = self.findings.models.get(&service.id).into_iter().flatten();
            let health = measured
                .find(|health| health.name == model.name && health.version == model.version);
            v1::ModelHealth {
                name: model.name.clone(),
                version: model.version.clone(),
                psi: health.and_then(|health| health.largest_index),
                drifted_columns: health.map_or(0, |health| health.drifted_columns),
            }
        });
        v1::ServiceActivity {
            project: registry.projects[&service.project].to_string(),
            service: service.name.to_string(),
            lookups_last_hour: served.lookups,
            missing_share: (served.values > 0)
                .then(|| served.missing as f64 / served.values as f64),
            models: models.collect(),
        }
    }
}
