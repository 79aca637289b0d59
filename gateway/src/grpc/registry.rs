//! The `RegistryService` of the gRPC API. It forwards calls to the gateway's registry interface.

use super::status::to_status;
use crate::{
    Gateway,
    access::{AuditNote, Caller},
};
use futures::{StreamExt, stream::BoxStream};
use std::sync::Arc;
use tonic::{Request, Response, Status, async_trait};
use wire::v1::{
    ApplyRequest, ApplyResponse, ClusterIdentity, GetClusterRequest, GetRequest, HistoryRequest,
    HistoryResponse, ListRequest, ListResponse, PlanRequest, PlanResponse, RegistryObject,
    RevisionNotice, RollbackRequest, WatchRequest, registry_service_server::RegistryService,
};

/// Converts between gRPC and the gateway.
pub struct GrpcRegistryHandler {
    gateway: Arc<Gateway>,
}

impl GrpcRegistryHandler {
    pub fn new(gateway: Arc<Gateway>) -> Self {
        Self { gateway }
    }
}

#[async_trait]
impl RegistryService for GrpcRegistryHandler {
    async fn plan(&self, request: Request<PlanRequest>) -> Result<Response<PlanResponse>, Status> {
        let caller = Caller::from_request(&request);
        let response = self.gateway.registry().plan(&caller, request.into_inner()).await;
        response.map(Response::new).map_err(to_status)
    }

    async fn apply(
        &self,
        request: Request<ApplyRequest>,
    ) -> Result<Response<ApplyResponse>, Status> {
        let caller = Caller::from_request(&request);
        AuditNote::from_request(&request)
            .write(crate::registry::file_names(&request.get_ref().files));
        let response = self.gateway.registry().apply(&caller, request.into_inner()).await;
        response.map(Response::new).map_err(to_status)
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<RegistryObject>, Status> {
        let caller = Caller::from_request(&request);
        let object = self.gateway.registry().get(&caller, request.into_inner()).await;
        object.map(Response::new).map_err(to_status)
    }

    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        let caller = Caller::from_request(&request);
        let response = self.gateway.registry().list(&caller, request.into_inner()).await;
        response.map(Response::new).map_err(to_status)
    }

    type WatchStream = BoxStream<'static, Result<RevisionNotice, Status>>;

    async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let caller = Caller::from_request(&request);
        let guard = self.gateway.guard().clone();
        let notices = self.gateway.registry().watch(request.into_inner());
        // If the caller's token expires, the stream returns an error instead of the next notice.
        let notices =
            notices.map(move |notice| guard.recheck(&caller).map(|()| notice).map_err(to_status));
        Ok(Response::new(notices.boxed()))
    }

    async fn history(
        &self,
        request: Request<HistoryRequest>,
    ) -> Result<Response<HistoryResponse>, Status> {
        let caller = Caller::from_request(&request);
        let response = self.gateway.registry().history(&caller, request.into_inner()).await;
        response.map(Response::new).map_err(to_status)
    }

    async fn rollback(
        &self,
        request: Request<RollbackRequest>,
    ) -> Result<Response<ApplyResponse>, Status> {
        let caller = Caller::from_request(&request);
        AuditNote::from_request(&request)
            .write(format!("to revision {}", request.get_ref().revision));
        let response = self.gateway.registry().rollback(&caller, request.into_inner()).await;
        response.map(Response::new).map_err(to_status)
    }

    async fn plan_rollback(
        &self,
        request: Request<RollbackRequest>,
    ) -> Result<Response<PlanResponse>, Status> {
        let registry = self.gateway.registry();
        let response = registry.plan_rollback(request.into_inner()).await;
        response.map(Response::new).map_err(to_status)
    }

    async fn get_cluster(
        &self,
        _: Request<GetClusterRequest>,
    ) -> Result<Response<ClusterIdentity>, Status> {
        self.gateway.cluster().identity().map(Response::new).map_err(to_status)
    }
}
