//! `atoll upgrade`: raises the cluster format once all nodes read the new one, and reports the
//! conversions that follow.

use super::conversions::ConversionHandler;
use crate::{endpoints::catalog_feed::CatalogFeed, membership::survey::Survey, node::Node};
use datapath::error::ApiError;
use gateway::{
    access::Caller,
    admin::{AdminCallHandler, AdminContext},
};
use metadata::registry_client::idempotency_key;
use proto::{
    format::{ClusterFormat, FormatRange},
    reason::ErrorReason,
};
use registry::{
    RegistryRequest,
    region::{Region, RegionState},
    stream::conversion::ConversionPhase,
};
use std::{collections::BTreeMap, sync::Arc};
use wire::v1;

const NEWEST: ClusterFormat = FormatRange::SUPPORTED.newest;

/// Reports and finalizes an upgrade.
pub struct UpgradeHandler {
    pub node: Arc<Node>,
    pub survey: Survey,
    pub catalog_feed: Arc<CatalogFeed>,
    pub conversion: Arc<ConversionHandler>,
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

    fn has_running_conversions(&self) -> bool {
        let catalog = self.node.global.catalog();
        let registry = catalog.registry();
        registry.has_private_streams()
            && registry.views.values().any(|view| registry.conversion_phase(view).is_some())
    }

    async fn list_conversions(&self) -> Vec<v1::ViewConversion> {
        let mut problems = BTreeMap::new();
        if self.has_running_conversions() {
            problems = self.conversion.collect_conversion_problems().await;
        }
        let catalog = self.catalog_feed.current();
        let registry = catalog.registry();
        let mut conversions = Vec::new();
        for view in registry.views.values() {
            let mut problem = problems.remove(&view.id).unwrap_or_default();
            let state = match registry.conversion_phase(view) {
                None => continue,
                Some(ConversionPhase::Unconverted) => "waiting",
                Some(ConversionPhase::Closing { .. }) => "switching",
                Some(ConversionPhase::Importing { origins }) => {
                    let mut regions = origins.iter().map(|origin| &registry.regions[origin]);
                    if let Some(absent) = regions.find(|region| has_nobody_to_import(region)) {
                        problem = format!(
                            "region {} is not running; start it, or decommission it",
                            absent.settings.name
                        );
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
        if self.has_running_conversions() {
            let warning = "aggregate views of release 0.2.0 are being converted, and take no loads \
                 or new windows meanwhile; see `atoll upgrade status`";
            return vec![warning.to_owned()];
        }
        let warning = "the upgrade is not final: nodes can still return to the previous release, and \
             operations that need the new format are refused; when all nodes run this release, \
             run `atoll upgrade finalize`";
        (self.cluster_format() < NEWEST).then(|| warning.into()).into_iter().collect::<Vec<_>>()
    }
}

/// Whether a region has no nodes, and no other region has taken over its events.
fn has_nobody_to_import(region: &Region) -> bool {
    region.state == RegionState::Lost || region.group.is_none() && !region.state.has_handed_over()
}
