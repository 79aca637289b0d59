//! Sets and lists the request quotas of projects.

use crate::metadata::registry_client::{RegistryClient, idempotency_key};
use gateway::{
    access::{AuditNote, Caller},
    error::ApiError,
};
use proto::{name::Name, reason::ErrorReason};
use raft::registry::{Catalog, RegistryRequest, quota::Quota};
use wire::v1;

pub async fn set(
    global: &RegistryClient,
    caller: &Caller,
    note: &AuditNote,
    request: v1::SetQuotaRequest,
) -> Result<v1::SetQuotaResponse, ApiError> {
    let invalid = |message: String| {
        ApiError::for_field(ErrorReason::InvalidRequest, "quota.project", message)
    };
    let key = idempotency_key(&request.request_id, &request)?;
    let requested = request
        .quota
        .ok_or_else(|| invalid("give a quota with a project name".into()))?;
    let project = Name::new(&requested.project).map_err(|error| invalid(error.to_string()))?;
    let quota = Quota {
        lookups: requested.lookups_per_second,
        rows: requested.rows_per_second,
        bytes: requested.bytes_per_second,
    };
    note.write(format!("project {project}: {quota}"));
    let request = RegistryRequest::SetQuota { project, quota };
    let revision = global.change(caller, key, request).await?.0;
    Ok(v1::SetQuotaResponse { revision })
}

/// Lists the quotas of all projects that have one.
pub fn list(catalog: &Catalog) -> Vec<v1::Quota> {
    let registry = catalog.registry();
    let quotas = registry.quotas.iter().filter_map(|(project, quota)| {
        Some(v1::Quota {
            project: registry.projects.get(project)?.to_string(),
            lookups_per_second: quota.lookups,
            rows_per_second: quota.rows,
            bytes_per_second: quota.bytes,
        })
    });
    quotas.collect()
}
