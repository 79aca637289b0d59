//! The handler of each call of `proto/atoll/v1/admin.proto`.

use super::{
    AdminHandler, definitions, dry_run_suffix, node_name, status::failure_impact::ImpactInputs,
};
use crate::endpoints::audit_log;
use datapath::error::ApiError;
use gateway::{
    access::Permission,
    admin::{AdminCallHandler, AdminCalls, AdminContext, AdminStreamHandler, Responses},
    cluster::ClusterBackend,
    registry::file_names,
};
use proto::id::Revision;
use shards::shard::storage_quota::sum_projects;
use std::sync::Arc;
use wire::v1;

type Result<T> = std::result::Result<T, ApiError>;

impl AdminHandler {
    /// The table of all calls. It does not compile if a call of the schema has no handler.
    pub fn calls(self: &Arc<Self>) -> AdminCalls {
        let mut calls = AdminCalls::default();
        macro_rules! register {
            (
                unary { $(#[$_doc:meta] $_name:ident($unary:ident);)* }
                streaming { $(#[$_stream_doc:meta] $_stream_name:ident($streaming:ident);)* }
            ) => {
                $(calls.register::<v1::$unary>(self);)*
                $(calls.register_stream::<v1::$streaming>(self);)*
            };
        }
        wire::with_admin_calls!(register);
        calls
    }

    fn own_name(&self) -> String {
        node_name(self.node.region.node_id(), &self.node.region.placement())
    }
}

impl AdminCallHandler<v1::StatusRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        request: v1::StatusRequest,
    ) -> Result<v1::StatusResponse> {
        ClusterBackend::status(self, request).await
    }
}

impl AdminCallHandler<v1::ShardsRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        request: v1::ShardsRequest,
    ) -> Result<v1::ShardsResponse> {
        ClusterBackend::shards(self, request).await
    }
}

impl AdminCallHandler<v1::LagRequest> for AdminHandler {
    async fn handle(&self, _: &AdminContext, request: v1::LagRequest) -> Result<v1::LagResponse> {
        ClusterBackend::lag(self, request).await
    }
}

impl AdminCallHandler<v1::ListWorkersRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::ListWorkersRequest,
    ) -> Result<v1::ListWorkersResponse> {
        Ok(self.node.list_workers().await)
    }
}

impl AdminCallHandler<v1::VerifyRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::VerifyRequest,
    ) -> Result<v1::VerifyResponse> {
        context.note.write(if request.full { "full check" } else { "check" });
        Ok(self.consistency_checker.check_all_shards(request.full).await)
    }
}

impl AdminCallHandler<v1::ExplainRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ExplainRequest,
    ) -> Result<v1::ExplainResponse> {
        self.explain_row(context, request).await
    }
}

impl AdminCallHandler<v1::RecoverRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RecoverRequest,
    ) -> Result<v1::RecoverResponse> {
        let v1::RecoverRequest { region, shards, group, accept_loss_of, .. } = &request;
        let mode = if accept_loss_of.is_empty() { "dry run" } else { "accepting data loss" };
        if group.is_empty() {
            context.note.write(format!("region {region}, shards {shards:?}, {mode}"));
            self.recover_shards(&request).await
        } else {
            context.note.write(format!("group {group}, {mode}"));
            self.recover_group(&request).await
        }
    }
}

impl AdminCallHandler<v1::CreateTokenRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse> {
        self.tokens.create(&context.caller, &context.note, request).await
    }
}

impl AdminCallHandler<v1::RevokeTokenRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RevokeTokenRequest,
    ) -> Result<v1::RevokeTokenResponse> {
        self.tokens.revoke(&context.caller, &context.note, request).await
    }
}

impl AdminCallHandler<v1::ListTokensRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        _: v1::ListTokensRequest,
    ) -> Result<v1::ListTokensResponse> {
        Ok(v1::ListTokensResponse { tokens: self.tokens.list(&context.caller) })
    }
}

impl AdminCallHandler<v1::ListIssuersRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::ListIssuersRequest,
    ) -> Result<v1::ListIssuersResponse> {
        let issuers = self.node.settings.oidc.iter().filter_map(|section| {
            Some(v1::LoginIssuer {
                url: section.issuer.clone(),
                client_id: section.client_id.clone()?,
                scopes: section.scopes.join(" "),
                uses_id_token: section.use_id_token,
            })
        });
        Ok(v1::ListIssuersResponse { issuers: issuers.collect() })
    }
}

impl AdminCallHandler<v1::DescribeAuthorityRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::DescribeAuthorityRequest,
    ) -> Result<v1::AuthorityStatus> {
        self.describe_authority().await
    }
}

impl AdminCallHandler<v1::RotateAuthorityRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RotateAuthorityRequest,
    ) -> Result<v1::AuthorityStatus> {
        context.note.write("replace the certificate authority");
        self.rotate_authority(&context.caller, &request).await
    }
}

impl AdminCallHandler<v1::DescribeUpgradeRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        _: v1::DescribeUpgradeRequest,
    ) -> Result<v1::UpgradeStatus> {
        Ok(self.describe_upgrade(&context.caller).await)
    }
}

impl AdminCallHandler<v1::FinalizeUpgradeRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::FinalizeUpgradeRequest,
    ) -> Result<v1::UpgradeStatus> {
        context.note.write("use the newest cluster format");
        self.finalize_upgrade(&context.caller, &request).await
    }
}

impl AdminCallHandler<v1::AuditLogRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        request: v1::AuditLogRequest,
    ) -> Result<v1::AuditLogResponse> {
        Ok(v1::AuditLogResponse {
            node: self.own_name(),
            entries: audit_log::list_newest(&self.audit_log, request.limit),
        })
    }
}

impl AdminCallHandler<v1::SetQuotaRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::SetQuotaRequest,
    ) -> Result<v1::SetQuotaResponse> {
        let response =
            definitions::set_quota(&self.node.global, &context.caller, &context.note, request)
                .await?;
        // The caller's next request through this gateway sees the new quota.
        self.catalog_feed.wait_for_revision(Revision(response.revision)).await;
        Ok(response)
    }
}

impl AdminCallHandler<v1::ListQuotasRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::ListQuotasRequest,
    ) -> Result<v1::ListQuotasResponse> {
        let stored = sum_projects(self.liveness.usages().values().map(|usage| &usage.projects));
        Ok(definitions::list_quotas(&self.node.global.catalog(), &stored))
    }
}

impl AdminCallHandler<v1::DebugBundleRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::DebugBundleRequest,
    ) -> Result<v1::DebugBundleResponse> {
        let node = self.own_name();
        Ok(v1::DebugBundleResponse { files: self.debug_bundle.to_files(&node), node })
    }
}

impl AdminCallHandler<v1::DrainNodeRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::DrainNodeRequest,
    ) -> Result<v1::NodeOperation> {
        let action = if request.cancel { "cancel drain" } else { "drain" };
        context.note.write(format!(
            "node {}: {action}{}",
            request.node,
            dry_run_suffix(request.dry_run)
        ));
        self.drain_node(request).await
    }
}

impl AdminCallHandler<v1::RemoveNodeRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RemoveNodeRequest,
    ) -> Result<v1::NodeOperation> {
        context.note.write(format!("node {}{}", request.node, dry_run_suffix(request.dry_run)));
        self.remove_node(request).await
    }
}

impl AdminCallHandler<v1::ListRegionsRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::ListRegionsRequest,
    ) -> Result<v1::ListRegionsResponse> {
        Ok(self.regions_with_progress().await)
    }
}

impl AdminCallHandler<v1::AddRegionRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::AddRegionRequest,
    ) -> Result<v1::RegionOperation> {
        self.add_region(&context.caller, &context.note, request).await
    }
}

impl AdminCallHandler<v1::OperateRegionRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::OperateRegionRequest,
    ) -> Result<v1::RegionOperation> {
        self.operate_region(&context.caller, &context.note, request).await
    }
}

impl AdminCallHandler<v1::RecordBackupRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RecordBackupRequest,
    ) -> Result<v1::RecordBackupResponse> {
        context.note.write(if request.is_verified {
            "record a verified backup"
        } else {
            "record a complete backup"
        });
        self.record_backup(&context.caller.author(), &request).await?;
        Ok(v1::RecordBackupResponse {})
    }
}

impl AdminCallHandler<v1::BackUpRegistryRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::BackUpRegistryRequest,
    ) -> Result<v1::BackUpRegistryResponse> {
        context.note.write("back up all definitions");
        self.backup_definitions(request.age_us)
    }
}

impl AdminStreamHandler<v1::BackUpPartRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::BackUpPartRequest,
    ) -> Result<Responses<v1::BackUpPage>> {
        context.note.write(format!("shard {}, residency {}", request.shard, request.residency));
        self.backup_part(request).await
    }
}

impl AdminCallHandler<v1::BeginRestoreRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::BeginRestoreRequest,
    ) -> Result<v1::RestoreState> {
        context.note.write(format!("restore from backup {}", request.backup));
        self.restore(&context.caller, request).await
    }
}

impl AdminCallHandler<v1::RestoreRowsRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        request: v1::RestoreRowsRequest,
    ) -> Result<v1::RestoreRowsResponse> {
        let rows = self.restore_writer.write_records(&request.backup, &request.records).await?;
        Ok(v1::RestoreRowsResponse { rows })
    }
}

impl AdminCallHandler<v1::ReportRestoreProgressRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ReportRestoreProgressRequest,
    ) -> Result<v1::RestoreState> {
        self.record_restored_part(&context.caller, request).await
    }
}

impl AdminCallHandler<v1::ListSourcesRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ListSourcesRequest,
    ) -> Result<v1::ListSourcesResponse> {
        self.list_sources(&context.caller, &request).await
    }
}

impl AdminCallHandler<v1::OperateSourceRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::OperateSourceRequest,
    ) -> Result<v1::SourceStatus> {
        context.note.write(format!("{} source {}", request.operation, request.source));
        self.operate_source(&context.caller, &request).await
    }
}

impl AdminCallHandler<v1::PeekSourceRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::PeekSourceRequest,
    ) -> Result<v1::PeekSourceResponse> {
        self.peek_source(&context.caller, &request).await
    }
}

impl AdminCallHandler<v1::ErasureStatusRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ErasureStatusRequest,
    ) -> Result<v1::ErasureStatusResponse> {
        context.caller.require_in_project(Permission::Administer, &request.project)?;
        self.report_erasures(request).await
    }
}

impl AdminCallHandler<v1::HistoryStatusRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::HistoryStatusRequest,
    ) -> Result<v1::HistoryStatusResponse> {
        self.report_history(context, &request.project, None, Vec::new()).await
    }
}

impl AdminCallHandler<v1::FlushHistoryRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::FlushHistoryRequest,
    ) -> Result<v1::HistoryStatusResponse> {
        if !request.project.is_empty() {
            context.caller.require_in_project(Permission::Read, &request.project)?;
        }
        let through_micros =
            request.through_us.map_or(u64::MAX, |micros| micros.try_into().unwrap_or(0));
        self.report_history(context, &request.project, Some(through_micros), request.tables).await
    }
}

impl AdminCallHandler<v1::DescribeTrainingSetRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::DescribeTrainingSetRequest,
    ) -> Result<v1::DescribeTrainingSetResponse> {
        context.caller.require_in_project(Permission::See, &request.project)?;
        self.describe_training_set(&request)
    }
}

impl AdminCallHandler<v1::BeginReplacementRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::BeginReplacementRequest,
    ) -> Result<v1::BeginReplacementResponse> {
        self.begin_replacement(context, &request).await
    }
}

impl AdminCallHandler<v1::RenewReplacementRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RenewReplacementRequest,
    ) -> Result<v1::ReplacementResponse> {
        Ok(v1::ReplacementResponse { revision: self.renew_replacement(context, &request).await?.0 })
    }
}

impl AdminCallHandler<v1::CompleteReplacementRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::CompleteReplacementRequest,
    ) -> Result<v1::CompleteReplacementResponse> {
        self.complete_replacement(context, &request).await
    }
}

impl AdminCallHandler<v1::CancelReplacementRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::CancelReplacementRequest,
    ) -> Result<v1::ReplacementResponse> {
        Ok(v1::ReplacementResponse {
            revision: self.cancel_replacement(context, &request).await?.0,
        })
    }
}

impl AdminCallHandler<v1::BeginLoadRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::BeginLoadRequest,
    ) -> Result<v1::BeginLoadResponse> {
        self.begin_load(context, &request)
    }
}

impl AdminCallHandler<v1::CompleteLoadRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::CompleteLoadRequest,
    ) -> Result<v1::CompleteLoadResponse> {
        self.complete_load(context, &request).await
    }
}

impl AdminCallHandler<v1::ListBuildsRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ListBuildsRequest,
    ) -> Result<v1::ListBuildsResponse> {
        self.list_builds(&context.caller, &request).await
    }
}

impl AdminCallHandler<v1::UndoReplacementRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::UndoReplacementRequest,
    ) -> Result<v1::ReplacementResponse> {
        Ok(v1::ReplacementResponse { revision: self.undo_replacement(context, &request).await?.0 })
    }
}

impl AdminCallHandler<v1::PurgeViewRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::PurgeViewRequest,
    ) -> Result<v1::ReplacementResponse> {
        Ok(v1::ReplacementResponse { revision: self.purge_view(context, &request).await?.0 })
    }
}

impl AdminStreamHandler<v1::RestoreViewFromHistoryRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RestoreViewFromHistoryRequest,
    ) -> Result<Responses<v1::RestoreViewProgress>> {
        self.restore_view_from_history(context, &request)
    }
}

impl AdminCallHandler<v1::RestoreViewRowsRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RestoreViewRowsRequest,
    ) -> Result<v1::RestoreRowsResponse> {
        Ok(v1::RestoreRowsResponse { rows: self.restore_view_rows(context, request).await? })
    }
}

impl AdminCallHandler<v1::ViewStatsRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ViewStatsRequest,
    ) -> Result<v1::ViewStatsResponse> {
        context.caller.require_in_project(Permission::Read, &request.project)?;
        self.view_stats(&request).await
    }
}

impl AdminCallHandler<v1::ServiceStatsRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ServiceStatsRequest,
    ) -> Result<v1::ServiceStatsResponse> {
        context.caller.require_in_project(Permission::See, &request.project)?;
        self.service_stats(request).await
    }
}

impl AdminCallHandler<v1::FeatureStatisticsRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::FeatureStatisticsRequest,
    ) -> Result<v1::FeatureStatisticsResponse> {
        context.caller.require_in_project(Permission::Read, &request.project)?;
        self.feature_statistics(&request).await
    }
}

impl AdminCallHandler<v1::RegisterModelRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RegisterModelRequest,
    ) -> Result<v1::RegisteredModel> {
        context.caller.require_in_project(Permission::Write, &request.project)?;
        self.register_model(context, request).await
    }
}

impl AdminCallHandler<v1::CheckManifestRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::CheckManifestRequest,
    ) -> Result<v1::CheckManifestResponse> {
        context.caller.require_in_project(Permission::See, &request.project)?;
        let plan = request.plan.unwrap_or_default();
        self.check_manifest(&request.project, &request.service, &plan)?;
        Ok(v1::CheckManifestResponse {})
    }
}

impl AdminCallHandler<v1::UnregisterModelRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::UnregisterModelRequest,
    ) -> Result<v1::UnregisterModelResponse> {
        context.caller.require_in_project(Permission::Write, &request.project)?;
        self.unregister_model(context, &request).await
    }
}

impl AdminCallHandler<v1::ListModelsRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ListModelsRequest,
    ) -> Result<v1::ListModelsResponse> {
        context.caller.require_in_project(Permission::See, &request.project)?;
        self.list_models(&request)
    }
}

impl AdminCallHandler<v1::DriftRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::DriftRequest,
    ) -> Result<v1::DriftResponse> {
        context.caller.require_in_project(Permission::Read, &request.project)?;
        self.drift(&request).await
    }
}

impl AdminCallHandler<v1::RecordSkewReportRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RecordSkewReportRequest,
    ) -> Result<v1::RecordSkewReportResponse> {
        context.caller.require_in_project(Permission::Write, &request.project)?;
        self.record_skew_report(context, request).await?;
        Ok(v1::RecordSkewReportResponse {})
    }
}

impl AdminCallHandler<v1::ListActivityRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ListActivityRequest,
    ) -> Result<v1::ListActivityResponse> {
        self.list_activity(&context.caller, &request.project).await
    }
}

impl AdminCallHandler<v1::NodeLoadRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        request: v1::NodeLoadRequest,
    ) -> Result<v1::NodeLoadResponse> {
        self.report_load(request).await
    }
}

impl AdminCallHandler<v1::ListReplacementsRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ListReplacementsRequest,
    ) -> Result<v1::ListReplacementsResponse> {
        self.list_replacements(&context.caller, &request.project).await
    }
}

impl AdminCallHandler<v1::SearchRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::SearchRequest,
    ) -> Result<v1::SearchResponse> {
        self.registry.search(&context.caller, &request)
    }
}

impl AdminCallHandler<v1::CreateProposalRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::CreateProposalRequest,
    ) -> Result<v1::Proposal> {
        context.note.write(file_names(&request.files));
        self.registry.create_proposal(&context.caller, request).await
    }
}

impl AdminCallHandler<v1::ListProposalsRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ListProposalsRequest,
    ) -> Result<v1::ListProposalsResponse> {
        self.registry.list_proposals(&context.caller, &request.project)
    }
}

impl AdminCallHandler<v1::GetProposalRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::GetProposalRequest,
    ) -> Result<v1::Proposal> {
        self.registry.get_proposal(&context.caller, &request)
    }
}

impl AdminCallHandler<v1::ApproveProposalRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ApproveProposalRequest,
    ) -> Result<v1::Proposal> {
        context.note.write(format!("proposal {}", request.id));
        self.registry.approve_proposal(&context.caller, request).await
    }
}

impl AdminCallHandler<v1::RejectProposalRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::RejectProposalRequest,
    ) -> Result<v1::Proposal> {
        context.note.write(format!("proposal {}", request.id));
        self.registry.reject_proposal(&context.caller, request).await
    }
}

impl AdminCallHandler<v1::ManageProjectRequest> for AdminHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ManageProjectRequest,
    ) -> Result<v1::ManageProjectResponse> {
        context.note.write(format!("project {}, files {:?}", request.project, request.files));
        self.registry.manage_project(&context.caller, request).await
    }
}

impl AdminCallHandler<v1::TrafficRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        request: v1::TrafficRequest,
    ) -> Result<v1::TrafficResponse> {
        self.report_traffic(request).await
    }
}

impl AdminCallHandler<v1::RegionHealthRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::RegionHealthRequest,
    ) -> Result<v1::RegionHealthResponse> {
        Ok(self.region_health().await)
    }
}

impl AdminCallHandler<v1::FailureImpactRequest> for AdminHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::FailureImpactRequest,
    ) -> Result<v1::FailureImpactResponse> {
        let catalog = self.node.global.catalog();
        let placement = self.node.region.placement();
        let global_voters = self.node.global.group().voters().into_iter();
        let inputs = ImpactInputs {
            registry: catalog.registry(),
            placement: &placement,
            alive: &self.present_members(&placement),
            regional_voters: &self.node.regional.voters().into_keys().collect(),
            global_voters: &global_voters.map(|(node, address)| (node, address.location)).collect(),
        };
        Ok(v1::FailureImpactResponse { impacts: inputs.describe_all() })
    }
}
