//! The administrative calls about replacements.

use super::ReplacementHandler;
use datapath::error::ApiError;
use gateway::admin::{AdminCallHandler, AdminContext, AdminStreamHandler, Responses};
use proto::id::Revision;
use wire::v1;

const fn to_response(revision: Revision) -> v1::ReplacementResponse {
    v1::ReplacementResponse { revision: revision.0, undone_backfill: None }
}

impl AdminCallHandler<v1::BeginReplacementRequest> for ReplacementHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::BeginReplacementRequest,
    ) -> Result<v1::BeginReplacementResponse, ApiError> {
        self.begin_replacement(context, &request).await
    }
}

impl AdminCallHandler<v1::RenewReplacementRequest> for ReplacementHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RenewReplacementRequest,
    ) -> Result<v1::ReplacementResponse, ApiError> {
        self.renew_replacement(context, &request).await.map(to_response)
    }
}

impl AdminCallHandler<v1::CompleteReplacementRequest> for ReplacementHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::CompleteReplacementRequest,
    ) -> Result<v1::CompleteReplacementResponse, ApiError> {
        self.complete_replacement(context, &request).await
    }
}

impl AdminCallHandler<v1::CancelReplacementRequest> for ReplacementHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::CancelReplacementRequest,
    ) -> Result<v1::ReplacementResponse, ApiError> {
        self.cancel_replacement(context, &request).await.map(to_response)
    }
}

impl AdminCallHandler<v1::UndoReplacementRequest> for ReplacementHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::UndoReplacementRequest,
    ) -> Result<v1::ReplacementResponse, ApiError> {
        self.undo_replacement(context, &request).await
    }
}

impl AdminCallHandler<v1::ListReplacementsRequest> for ReplacementHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ListReplacementsRequest,
    ) -> Result<v1::ListReplacementsResponse, ApiError> {
        self.list_replacements(&context.caller, &request.project).await
    }
}

impl AdminCallHandler<v1::PurgeViewRequest> for ReplacementHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::PurgeViewRequest,
    ) -> Result<v1::ReplacementResponse, ApiError> {
        self.purge_view(context, &request).await.map(to_response)
    }
}

impl AdminStreamHandler<v1::RestoreViewFromHistoryRequest> for ReplacementHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RestoreViewFromHistoryRequest,
    ) -> Result<Responses<v1::RestoreViewProgress>, ApiError> {
        self.restore_view_from_history(context, &request)
    }
}

impl AdminCallHandler<v1::RestoreViewRowsRequest> for ReplacementHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RestoreViewRowsRequest,
    ) -> Result<v1::RestoreRowsResponse, ApiError> {
        Ok(v1::RestoreRowsResponse { rows: self.restore_view_rows(context, request).await? })
    }
}
