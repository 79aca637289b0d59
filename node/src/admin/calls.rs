//! Says which handler answers each call of `proto/atoll/v1/admin.proto`.

use super::{
    access::{AccessHandler, tokens::TokenHandler},
    backfills::BackfillHandler,
    backups::BackupHandler,
    definitions::RegistryHandler,
    diagnostics::DiagnosticsHandler,
    erasures::ErasureHandler,
    history::{HistoryHandler, object_store::ObjectStoreHandler, sharing::SharingHandler},
    lag::LagHandler,
    monitoring::{
        activity::ActivityHandler, feature_statistics::StatisticsHandler, models::ModelHandler,
        traffic::TrafficHandler, view_stats::ViewStatsHandler,
    },
    node_operations::NodeOperationHandler,
    recovery::RecoveryHandler,
    regions::RegionHandler,
    replacements::ReplacementHandler,
    status::StatusHandler,
    streams::{builds::BuildHandler, loads::LoadHandler, sources::SourceHandler},
    training_plan::TrainingPlanner,
    upgrade::UpgradeHandler,
};
use gateway::admin::AdminCalls;
use std::sync::Arc;
use wire::v1;

/// Selects the handler of the call `C`.
trait Route<C> {
    type Handler;

    fn handler(&self) -> &Arc<Self::Handler>;
}

macro_rules! routes {
    ($($field:ident: $handler:ty { $($request:ident),* })*) => {
        /// The handlers on their way into the gateway's table. It exists only during start-up.
        pub struct CallHandlers {
            $(pub $field: Arc<$handler>,)*
        }

        $($(impl Route<v1::$request> for CallHandlers {
            type Handler = $handler;

            fn handler(&self) -> &Arc<$handler> {
                &self.$field
            }
        })*)*
    };
}

routes! {
    access: AccessHandler {
        ListIssuersRequest, AuditLogRequest, DescribeAuthorityRequest, RotateAuthorityRequest
    }
    tokens: TokenHandler { CreateTokenRequest, RevokeTokenRequest, ListTokensRequest }
    backups: BackupHandler {
        RecordBackupRequest, BackUpRegistryRequest, BackUpPartRequest, BeginRestoreRequest,
        RestoreRowsRequest, ReportRestoreProgressRequest
    }
    registry: RegistryHandler {
        SearchRequest, CreateProposalRequest, ListProposalsRequest, GetProposalRequest,
        ApproveProposalRequest, RejectProposalRequest, ManageProjectRequest, SetQuotaRequest,
        ListQuotasRequest
    }
    diagnostics: DiagnosticsHandler {
        VerifyRequest, ExplainRequest, ListWorkersRequest, DebugBundleRequest
    }
    erasures: ErasureHandler { ErasureStatusRequest, LiftErasureRequest }
    history: HistoryHandler { HistoryStatusRequest, FlushHistoryRequest }
    object_store: ObjectStoreHandler { SetObjectStoreRequest }
    sharing: SharingHandler {
        ShareHistoryTableRequest, SignHistoryFilesRequest, ReadHistoryFileRequest
    }
    lag: LagHandler { LagRequest }
    activity: ActivityHandler { ListActivityRequest, NodeLoadRequest }
    statistics: StatisticsHandler { FeatureStatisticsRequest, DriftRequest }
    models: ModelHandler {
        RegisterModelRequest, CheckManifestRequest, UnregisterModelRequest, ListModelsRequest,
        RecordSkewReportRequest
    }
    traffic: TrafficHandler { TrafficRequest, ServiceStatsRequest }
    view_stats: ViewStatsHandler { ViewStatsRequest }
    node_operations: NodeOperationHandler { DrainNodeRequest, RemoveNodeRequest }
    recovery: RecoveryHandler { RecoverRequest }
    regions: RegionHandler {
        ListRegionsRequest, AddRegionRequest, OperateRegionRequest, RegionHealthRequest
    }
    replacements: ReplacementHandler {
        BeginReplacementRequest, RenewReplacementRequest, CompleteReplacementRequest,
        CancelReplacementRequest, UndoReplacementRequest, ListReplacementsRequest, PurgeViewRequest,
        RestoreViewFromHistoryRequest, RestoreViewRowsRequest
    }
    status: StatusHandler { StatusRequest, ShardsRequest, FailureImpactRequest }
    builds: BuildHandler { ListBuildsRequest }
    loads: LoadHandler { BeginLoadRequest, CompleteLoadRequest }
    backfills: BackfillHandler {
        BeginBackfillRequest, CompleteBackfillRequest, ListBatchSourcesRequest,
        FinishEmptyPeriodRequest, ServePeriodsRequest
    }
    sources: SourceHandler { ListSourcesRequest, OperateSourceRequest, PeekSourceRequest }
    training: TrainingPlanner { DescribeTrainingSetRequest }
    upgrade: UpgradeHandler { DescribeUpgradeRequest, FinalizeUpgradeRequest }
}

impl CallHandlers {
    /// The table of all calls. It does not compile if a call of the schema has no handler.
    pub fn into_calls(self) -> AdminCalls {
        let mut calls = AdminCalls::default();
        macro_rules! register {
            (
                unary { $(#[$_doc:meta] $_name:ident($unary:ident);)* }
                streaming { $(#[$_stream_doc:meta] $_stream_name:ident($streaming:ident);)* }
            ) => {
                $(calls.register::<v1::$unary>(Route::<v1::$unary>::handler(&self));)*
                $(calls.register_stream::<v1::$streaming>(Route::<v1::$streaming>::handler(&self));)*
            };
        }
        wire::with_admin_calls!(register);
        calls
    }
}
