//! `atoll upgrade`: raises the cluster format once all nodes read the new one.

use super::AdminHandler;
use datapath::error::ApiError;
use gateway::access::Caller;
use metadata::registry_client::idempotency_key;
use proto::{
    format::{ClusterFormat, FormatRange},
    reason::ErrorReason,
};
use registry::RegistryRequest;
use wire::v1;

const NEWEST: ClusterFormat = FormatRange::SUPPORTED.newest;

impl AdminHandler {
    fn cluster_format(&self) -> ClusterFormat {
        self.node.global.catalog().registry().format
    }

    pub(super) async fn describe_upgrade(&self) -> v1::UpgradeStatus {
        let format = self.cluster_format();
        let mut waiting_for = Vec::new();
        if format < NEWEST {
            waiting_for = self.survey.find_older_releases(NEWEST).await.all();
        }
        v1::UpgradeStatus { format: format.0.into(), newest_format: NEWEST.0.into(), waiting_for }
    }

    pub(super) async fn finalize_upgrade(
        &self,
        caller: &Caller,
        request: &v1::FinalizeUpgradeRequest,
    ) -> Result<v1::UpgradeStatus, ApiError> {
        let key = idempotency_key(&request.request_id, request)?;
        let status = self.describe_upgrade().await;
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

    /// The warning of `atoll status` while the cluster uses the format of an earlier release.
    pub(super) fn describe_open_upgrade(&self) -> Vec<String> {
        let warning = "the upgrade is not final: nodes can still return to the previous release, and \
             operations that need the new format are refused; when all nodes run this release, \
             run `atoll upgrade finalize`";
        (self.cluster_format() < NEWEST).then(|| warning.into()).into_iter().collect::<Vec<_>>()
    }
}
