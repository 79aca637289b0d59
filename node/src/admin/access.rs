//! Manages who may call: tokens, logins, the certificate authority and the audit log.

pub mod authority;
pub mod tokens;

use super::own_name;
use crate::{endpoints::audit_log, membership::survey::Survey, node::Node};
use datapath::error::ApiError;
use gateway::{
    access::AuditLog,
    admin::{AdminCallHandler, AdminContext},
};
use std::sync::Arc;
use wire::v1;

/// Answers the calls about logins, the audit log and the certificate authority.
pub struct AccessHandler {
    pub node: Arc<Node>,
    pub survey: Survey,
    pub audit_log: Arc<AuditLog>,
}

impl AdminCallHandler<v1::ListIssuersRequest> for AccessHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::ListIssuersRequest,
    ) -> Result<v1::ListIssuersResponse, ApiError> {
        let issuers = self.node.settings.oidc.iter().filter_map(|section| {
            Some(v1::LoginIssuer {
                url: section.issuer.clone(),
                client_id: section.client_id.clone()?,
                scopes: section.scopes.join(" "),
                uses_id_token: section.use_id_token,
                parameters: section.login_parameters.clone().into_iter().collect(),
            })
        });
        Ok(v1::ListIssuersResponse { issuers: issuers.collect() })
    }
}

impl AdminCallHandler<v1::AuditLogRequest> for AccessHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        request: v1::AuditLogRequest,
    ) -> Result<v1::AuditLogResponse, ApiError> {
        Ok(v1::AuditLogResponse {
            node: own_name(&self.node),
            entries: audit_log::list_newest(&self.audit_log, request.limit),
        })
    }
}

impl AdminCallHandler<v1::DescribeAuthorityRequest> for AccessHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::DescribeAuthorityRequest,
    ) -> Result<v1::AuthorityStatus, ApiError> {
        self.describe_authority().await
    }
}

impl AdminCallHandler<v1::RotateAuthorityRequest> for AccessHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RotateAuthorityRequest,
    ) -> Result<v1::AuthorityStatus, ApiError> {
        context.note.write("replace the certificate authority");
        self.rotate_authority(&context.caller, &request).await
    }
}
