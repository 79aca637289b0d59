//! `atoll authority`: shows the certificate authority, and requests its rotation.

use super::AccessHandler;
use datapath::error::ApiError;
use gateway::access::Caller;
use metadata::registry_client::idempotency_key;
use proto::reason::ErrorReason;
use registry::{
    Catalog, RegistryRequest,
    access::{RotationChange, RotationPhase},
};
use wire::v1;

impl AccessHandler {
    pub(super) async fn describe_authority(&self) -> Result<v1::AuthorityStatus, ApiError> {
        let catalog = self.node.global.catalog();
        let access = &catalog.registry().access;
        if access.authority.is_none() {
            let message = "this cluster is open, so it has no certificate authority";
            return Err(ApiError::new(ErrorReason::InvalidRequest, message));
        }
        let laggards = if access.rotation.is_unused() {
            Default::default()
        } else {
            self.survey.find_older_credentials(access.rotation.step).await
        };
        let phase = match access.rotation.phase {
            RotationPhase::Requested => "requested",
            RotationPhase::Trusting { .. } => "trusting",
            RotationPhase::Signing { .. } => "signing",
            RotationPhase::Complete if laggards.behind.is_empty() => "complete",
            RotationPhase::Complete => "retiring",
        };
        Ok(v1::AuthorityStatus {
            certificates: access.trusted_authorities().collect(),
            phase: phase.into(),
            waiting_for: laggards.all(),
            revision: catalog.revision().0,
        })
    }

    pub(super) async fn rotate_authority(
        &self,
        caller: &Caller,
        request: &v1::RotateAuthorityRequest,
    ) -> Result<v1::AuthorityStatus, ApiError> {
        let key = idempotency_key(&request.request_id, request)?;
        let request = RegistryRequest::RotateAuthority { change: RotationChange::Request };
        self.node.global.change(&caller.author(), key, request).await?;
        self.describe_authority().await
    }
}

/// The warning of `atoll status` during a rotation.
pub(crate) fn describe_open_rotation(catalog: &Catalog) -> Vec<String> {
    let is_open = catalog.registry().access.rotation.phase != RotationPhase::Complete;
    let warning =
        "the certificate authority is being replaced; `atoll authority show` shows the progress";
    is_open.then(|| warning.into()).into_iter().collect::<Vec<_>>()
}
