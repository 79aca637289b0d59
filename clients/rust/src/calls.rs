//! One method of [`GatewayClient`] for each gRPC call.

use super::{
    gateway_client::{ClientError, GatewayClient},
    gateway_error::GatewayError,
    request_id,
};
use proto::limits::MESSAGE_BYTES;
use std::time::Duration;
use tonic::transport::Channel;
use wire::{
    codec,
    packed::{self, feature_service_client::FeatureServiceClient as PackedFeatureServiceClient},
    v1::{
        self, admin_service_client::AdminServiceClient,
        feature_service_client::FeatureServiceClient,
        registry_service_client::RegistryServiceClient,
    },
};

/// Deadline of a call that a user waits for.
pub const COMMAND_DEADLINE: Duration = Duration::from_secs(10);
/// Deadline of a change to the registry, which needs a majority of the global Raft group.
pub const CHANGE_DEADLINE: Duration = Duration::from_secs(30);

fn features(channel: Channel) -> FeatureServiceClient<Channel> {
    FeatureServiceClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES)
        .max_encoding_message_size(MESSAGE_BYTES)
}

fn registry(channel: Channel) -> RegistryServiceClient<Channel> {
    RegistryServiceClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES)
        .max_encoding_message_size(MESSAGE_BYTES)
}

fn admin(channel: Channel) -> AdminServiceClient<Channel> {
    AdminServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES)
}

macro_rules! calls {
    ($($(#[$doc:meta])* $name:ident: $client:ident($request:ident) -> $response:ident;)*) => {
        impl GatewayClient {$(
            $(#[$doc])*
            pub async fn $name(
                &self,
                request: v1::$request,
                deadline: Duration,
            ) -> Result<v1::$response, ClientError> {
                self.call(request, deadline, |channel, request| async move {
                    $client(channel).$name(request).await
                })
                .await
            }
        )*}
    };
}

/// Like `calls`, for requests that change something. All attempts have the same request id, so the
/// change is made once, even if the answer of a gateway is lost.
macro_rules! changes {
    ($($(#[$doc:meta])* $name:ident: $client:ident($request:ident) -> $response:ident;)*) => {
        impl GatewayClient {$(
            $(#[$doc])*
            pub async fn $name(
                &self,
                mut request: v1::$request,
                deadline: Duration,
            ) -> Result<v1::$response, ClientError> {
                if request.request_id.is_empty() {
                    request.request_id = request_id::to_bytes(request_id::new_request_id());
                }
                self.call(request, deadline, |channel, request| async move {
                    $client(channel).$name(request).await
                })
                .await
            }
        )*}
    };
}

calls! {
    /// Looks up features of one shared entity and any number of rows.
    lookup: features(LookupRequest) -> LookupResponse;
    /// Writes rows of one or several views. Safe to repeat with the same request id.
    write: features(WriteRequest) -> WriteResponse;
    /// Deletes rows. Safe to repeat with the same request id.
    delete: features(DeleteRequest) -> WriteResponse;
    /// Erases one entity key from all views. Safe to repeat with the same request id.
    erase: features(EraseRequest) -> EraseResponse;
    /// Returns the changes that definition files would make to the registry.
    plan: registry(PlanRequest) -> PlanResponse;
    /// Returns one object of the registry.
    get: registry(GetRequest) -> RegistryObject;
    /// Lists the projects, or the objects of one project.
    list: registry(ListRequest) -> ListResponse;
    /// Lists the changes of the registry, newest first.
    history: registry(HistoryRequest) -> HistoryResponse;
    /// Returns the changes that a rollback would make.
    plan_rollback: registry(RollbackRequest) -> PlanResponse;
    /// Returns the identity of the cluster and the region of the gateway.
    get_cluster: registry(GetClusterRequest) -> ClusterIdentity;
    /// Returns the state of the nodes and the Raft groups.
    status: admin(StatusRequest) -> StatusResponse;
    /// Returns the shard map.
    shards: admin(ShardsRequest) -> ShardsResponse;
    /// Lists the regions and their gateways.
    list_regions: admin(ListRegionsRequest) -> ListRegionsResponse;
    /// Checks whether all replicas have the same rows.
    verify: admin(VerifyRequest) -> VerifyResponse;
    /// Returns the values and versions of a row on each replica.
    explain: admin(ExplainRequest) -> ExplainResponse;
    /// Returns the replication lag between regions.
    lag: admin(LagRequest) -> LagResponse;
    /// Lists the tokens, without their secrets.
    list_tokens: admin(ListTokensRequest) -> ListTokensResponse;
    /// Lists the quotas of the projects.
    list_quotas: admin(ListQuotasRequest) -> ListQuotasResponse;
    /// Lists the sources with their state.
    list_sources: admin(ListSourcesRequest) -> ListSourcesResponse;
    /// Returns the next records of a source.
    peek_source: admin(PeekSourceRequest) -> PeekSourceResponse;
    /// Lists the administrative calls that a node has logged.
    audit_log: admin(AuditLogRequest) -> AuditLogResponse;
    /// Returns the diagnostics of a node.
    debug_bundle: admin(DebugBundleRequest) -> DebugBundleResponse;
    /// Returns the definitions in the form that a backup stores.
    back_up_registry: admin(BackUpRegistryRequest) -> BackUpRegistryResponse;
    /// Writes rows of a backup. Safe to repeat.
    restore_rows: admin(RestoreRowsRequest) -> RestoreRowsResponse;
}

changes! {
    /// Applies definition files to the registry.
    apply: registry(ApplyRequest) -> ApplyResponse;
    /// Restores the definitions of an earlier revision as a new revision.
    rollback: registry(RollbackRequest) -> ApplyResponse;
    /// Recovers shards that have no valid replica left, and accepts the data loss.
    recover: admin(RecoverRequest) -> RecoverResponse;
    /// Creates a token.
    create_token: admin(CreateTokenRequest) -> CreateTokenResponse;
    /// Revokes a token.
    revoke_token: admin(RevokeTokenRequest) -> RevokeTokenResponse;
    /// Sets the quota of a project.
    set_quota: admin(SetQuotaRequest) -> SetQuotaResponse;
    /// Begins a restore: an empty cluster takes over the definitions of a backup.
    begin_restore: admin(BeginRestoreRequest) -> RestoreState;
    /// Records the progress of a restore.
    report_restore_progress: admin(ReportRestoreProgressRequest) -> RestoreState;
    /// Drains a node, or cancels the drain.
    drain_node: admin(DrainNodeRequest) -> NodeOperation;
    /// Adds a region.
    add_region: admin(AddRegionRequest) -> RegionOperation;
    /// Drains, evacuates, rejoins or decommissions a region.
    operate_region: admin(OperateRegionRequest) -> RegionOperation;
    /// Pauses, resumes or replays a source.
    operate_source: admin(OperateSourceRequest) -> SourceStatus;
    /// Removes a node from its region.
    remove_node: admin(RemoveNodeRequest) -> NodeOperation;
}

/// The pages of a response, in the order in which the gateway sends them.
#[derive(Debug)]
pub struct PageStream<P> {
    stream: tonic::Streaming<P>,
    gateway: String,
}

impl GatewayClient {
    /// Like [`Self::write`], for columns that are encoded already. Repeating the request does not
    /// copy them.
    pub async fn write_packed(
        &self,
        request: packed::WriteRequest,
        deadline: Duration,
    ) -> Result<v1::WriteResponse, ClientError> {
        let response = self.call(request, deadline, |channel, request| async move {
            PackedFeatureServiceClient::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES)
                .max_encoding_message_size(MESSAGE_BYTES)
                .write(request)
                .await
        });
        Ok(codec::unpack(&response.await?))
    }

    /// Begins to read one part of a scan.
    pub async fn scan(
        &self,
        request: v1::ScanRequest,
        deadline: Duration,
    ) -> Result<PageStream<v1::ScanPage>, ClientError> {
        let response = self.call(request, deadline, |channel, request| async move {
            features(channel).scan(request).await
        });
        Ok(PageStream { stream: response.await?, gateway: self.preferred_address().to_string() })
    }

    /// Begins to read one part of a backup.
    pub async fn backup_part(
        &self,
        request: v1::BackUpPartRequest,
        deadline: Duration,
    ) -> Result<PageStream<v1::BackUpPage>, ClientError> {
        let response = self.call(request, deadline, |channel, request| async move {
            admin(channel).back_up_part(request).await
        });
        Ok(PageStream { stream: response.await?, gateway: self.preferred_address().to_string() })
    }
}

impl<P> PageStream<P> {
    /// Returns the next page, or `None` at the end. `timeout` limits the wait for this page.
    pub async fn next(&mut self, timeout: Duration) -> Result<Option<P>, ClientError> {
        let connection_error =
            |cause: String| ClientError::Unreachable { addresses: self.gateway.clone(), cause };
        match tokio::time::timeout(timeout, self.stream.message()).await {
            Ok(Ok(page)) => Ok(page),
            Err(_) => Err(connection_error("no page arrived in time".to_owned())),
            Ok(Err(status)) => {
                let error = GatewayError::from_status(&status);
                // Every error of an Atoll gateway has a reason. Without one, the connection has
                // failed.
                match error.known_reason() {
                    Some(_) => Err(error.into()),
                    None => Err(connection_error(status.message().to_owned())),
                }
            }
        }
    }
}
