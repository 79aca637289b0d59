//! `atoll upgrade`: raises the cluster format once all nodes read the new one, and reports the
//! conversions that follow.

use crate::{endpoints::catalog_feed::CatalogFeed, membership::survey::Survey, node::Node};
use datapath::error::ApiError;
use gateway::{
    access::Caller,
    admin::{AdminCallHandler, AdminContext},
};
use metadata::registry_client::idempotency_key;
use migrate::{
    events::Importer,
    registry::conversion::{ConversionPhase, conversion_phase},
};
use proto::{
    format::{ClusterFormat, FormatRange},
    reason::ErrorReason,
};
use registry::{
    RegistryRequest,
    region::{Region, RegionState},
};
use std::sync::Arc;
use wire::v1;

const NEWEST: ClusterFormat = FormatRange::SUPPORTED.newest;
/// A failing import reports its error again within this time.
const RECENT_ERROR_SECONDS: f64 = 60.0;

/// Reports and finalizes an upgrade.
pub struct UpgradeHandler {
    pub node: Arc<Node>,
    pub survey: Survey,
    pub catalog_feed: Arc<CatalogFeed>,
}

impl AdminCallHandler<v1::DescribeUpgradeRequest> for UpgradeHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        _: v1::DescribeUpgradeRequest,
    ) -> Result<v1::UpgradeStatus, ApiError> {
        Ok(self.describe_upgrade(&context.caller).await)
    }
}

impl AdminCallHandler<v1::FinalizeUpgradeRequest> for UpgradeHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::FinalizeUpgradeRequest,
    ) -> Result<v1::UpgradeStatus, ApiError> {
        context.note.write("use the newest cluster format");
        self.finalize_upgrade(&context.caller, &request).await
    }
}

impl UpgradeHandler {
    fn cluster_format(&self) -> ClusterFormat {
        self.node.global.catalog().registry().format
    }

    pub(super) async fn describe_upgrade(&self, caller: &Caller) -> v1::UpgradeStatus {
        let format = self.cluster_format();
        let mut waiting_for = Vec::new();
        if format < NEWEST {
            waiting_for = self.survey.find_older_releases(NEWEST).await.all();
        }
        let mut conversions = self.list_conversions().await;
        conversions.retain(|conversion| caller.can_see(&conversion.project));
        v1::UpgradeStatus {
            format: format.0.into(),
            newest_format: NEWEST.0.into(),
            waiting_for,
            conversions,
        }
    }

    fn is_importing(&self) -> bool {
        self.node.global.catalog().current_views().any(|view| view.is_importing())
    }

    /// Whether the imports in this region keep failing.
    async fn has_failing_import(&self) -> bool {
        self.node.list_workers().await.workers.iter().any(|worker| {
            worker.name == Importer::WORKER
                && worker.last_error_age_seconds.is_some_and(|age| age < RECENT_ERROR_SECONDS)
        })
    }

    async fn list_conversions(&self) -> Vec<v1::ViewConversion> {
        let is_failing = self.is_importing() && self.has_failing_import().await;
        let catalog = self.catalog_feed.current();
        let registry = catalog.registry();
        let mut conversions = Vec::new();
        for view in registry.views.values() {
            let mut problem = String::new();
            let state = match conversion_phase(registry, view) {
                None => continue,
                Some(ConversionPhase::Unconverted | ConversionPhase::Closing) => "waiting",
                Some(ConversionPhase::Importing { origins }) => {
                    let mut regions = origins.iter().map(|origin| &registry.regions[origin]);
                    if let Some(absent) = regions.find(|region| has_nobody_to_import(region)) {
                        problem = format!(
                            "region {} is not running; start it, or decommission it",
                            absent.settings.name
                        );
                    } else if is_failing {
                        problem =
                            "an import keeps failing; `atoll status --workers` says why".into();
                    }
                    "copying"
                }
            };
            conversions.push(v1::ViewConversion {
                project: registry.projects[&view.project].to_string(),
                view: view.label(),
                state: state.to_owned(),
                problem,
                begins_to_keep_events: view.history().is_none(),
            });
        }
        conversions
    }

    pub(super) async fn finalize_upgrade(
        &self,
        caller: &Caller,
        request: &v1::FinalizeUpgradeRequest,
    ) -> Result<v1::UpgradeStatus, ApiError> {
        let key = idempotency_key(&request.request_id, request)?;
        let status = self.describe_upgrade(caller).await;
        if !status.waiting_for.is_empty() {
            let message = format!(
                "not all nodes are known to read format {NEWEST}, so nothing was changed: {}",
                status.waiting_for.join("; ")
            );
            return Err(ApiError::new(ErrorReason::IncompatibleChange, message));
        }
        self.node
            .global
            .change(&caller.author(), key, RegistryRequest::RaiseFormat { format: NEWEST })
            .await?;
        Ok(v1::UpgradeStatus { format: status.newest_format, ..status })
    }

    /// The warning of `atoll status` while the cluster or a view uses the format of an earlier release.
    pub(super) fn describe_open_upgrade(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.is_importing() {
            let warning = "aggregate views are importing their events from before the upgrade; \
                their Kafka sources, loads, builds and training sets wait; see `atoll upgrade status`";
            warnings.push(warning.to_owned());
        }
        if self.cluster_format() < NEWEST {
            let warning = "the upgrade is not final: nodes can still return to the previous release, \
                and operations that need the new format are refused; when all nodes run this \
                release, run `atoll upgrade finalize`";
            warnings.push(warning.to_owned());
        }
        warnings
    }
}

/// Whether a region has no nodes, and no other region has taken over its events.
fn has_nobody_to_import(region: &Region) -> bool {
    region.state == RegionState::Lost || region.group.is_none() && !region.state.has_handed_over()
}
