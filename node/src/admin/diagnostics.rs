//! Helps an operator to look for a fault: explains rows, lists workers, and collects debug bundles.

pub mod debug_bundle;
pub mod row_explainer;
mod workers;

use super::own_name;
use crate::{endpoints::catalog_feed::CatalogFeed, node::Node};
use datapath::error::ApiError;
use debug_bundle::DebugBundle;
use gateway::admin::{AdminCallHandler, AdminContext};
use row_explainer::RowExplainer;
use shards::maintenance::consistency_check::ConsistencyChecker;
use std::sync::Arc;
use wire::v1;

/// Answers the calls with which an operator looks for a fault.
pub struct DiagnosticsHandler {
    pub node: Arc<Node>,
    pub catalog_feed: Arc<CatalogFeed>,
    pub consistency_checker: ConsistencyChecker,
    pub row_explainer: RowExplainer,
    pub debug_bundle: Arc<DebugBundle>,
}

impl AdminCallHandler<v1::VerifyRequest> for DiagnosticsHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::VerifyRequest,
    ) -> Result<v1::VerifyResponse, ApiError> {
        context.note.write(if request.full { "full check" } else { "check" });
        Ok(self.consistency_checker.check_all_shards(request.full).await)
    }
}

impl AdminCallHandler<v1::ExplainRequest> for DiagnosticsHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ExplainRequest,
    ) -> Result<v1::ExplainResponse, ApiError> {
        self.explain_row(context, request).await
    }
}

impl AdminCallHandler<v1::ListWorkersRequest> for DiagnosticsHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::ListWorkersRequest,
    ) -> Result<v1::ListWorkersResponse, ApiError> {
        Ok(self.node.list_workers().await)
    }
}

impl AdminCallHandler<v1::DebugBundleRequest> for DiagnosticsHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::DebugBundleRequest,
    ) -> Result<v1::DebugBundleResponse, ApiError> {
        let node = own_name(&self.node);
        Ok(v1::DebugBundleResponse { files: self.debug_bundle.to_files(&node), node })
    }
}
