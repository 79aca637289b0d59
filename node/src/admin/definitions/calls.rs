//! The administrative calls about definitions: the search, proposals, projects and quotas.

use super::{RegistryHandler, list_quotas, set_quota};
use crate::membership::gossip::usage::sum_stored_data;
use datapath::error::ApiError;
use gateway::{
    admin::{AdminCallHandler, AdminContext},
    registry::file_names,
};
use proto::id::Revision;
use wire::v1;

impl AdminCallHandler<v1::SearchRequest> for RegistryHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::SearchRequest,
    ) -> Result<v1::SearchResponse, ApiError> {
        self.search(&context.caller, &request)
    }
}

impl AdminCallHandler<v1::CreateProposalRequest> for RegistryHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::CreateProposalRequest,
    ) -> Result<v1::Proposal, ApiError> {
        context.note.write(file_names(&request.files));
        self.create_proposal(&context.caller, request).await
    }
}

impl AdminCallHandler<v1::ListProposalsRequest> for RegistryHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ListProposalsRequest,
    ) -> Result<v1::ListProposalsResponse, ApiError> {
        self.list_proposals(&context.caller, &request.project)
    }
}

impl AdminCallHandler<v1::GetProposalRequest> for RegistryHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::GetProposalRequest,
    ) -> Result<v1::Proposal, ApiError> {
        self.get_proposal(&context.caller, &request)
    }
}

impl AdminCallHandler<v1::ApproveProposalRequest> for RegistryHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ApproveProposalRequest,
    ) -> Result<v1::Proposal, ApiError> {
        context.note.write(format!("proposal {}", request.id));
        self.approve_proposal(&context.caller, request).await
    }
}

impl AdminCallHandler<v1::RejectProposalRequest> for RegistryHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RejectProposalRequest,
    ) -> Result<v1::Proposal, ApiError> {
        context.note.write(format!("proposal {}", request.id));
        self.reject_proposal(&context.caller, request).await
    }
}

impl AdminCallHandler<v1::ManageProjectRequest> for RegistryHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ManageProjectRequest,
    ) -> Result<v1::ManageProjectResponse, ApiError> {
        context.note.write(format!("project {}, files {:?}", request.project, request.files));
        self.manage_project(&context.caller, request).await
    }
}

impl AdminCallHandler<v1::SetQuotaRequest> for RegistryHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::SetQuotaRequest,
    ) -> Result<v1::SetQuotaResponse, ApiError> {
        let response = set_quota(&self.global, &context.caller, &context.note, request).await?;
        // The caller's next request through this gateway sees the new quota.
        self.catalog_feed.wait_for_revision(Revision(response.revision)).await;
        Ok(response)
    }
}

impl AdminCallHandler<v1::ListQuotasRequest> for RegistryHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::ListQuotasRequest,
    ) -> Result<v1::ListQuotasResponse, ApiError> {
        let stored = sum_stored_data(&self.liveness);
        Ok(list_quotas(&self.catalog(), &stored))
    }
}
