//! One method of [`GatewayClient`] for each gRPC call.

use super::{
    gateway_client::{ClientError, GatewayClient},
    gateway_error::GatewayError,
    request_id,
};
use anstream::eprintln;
use bytes::Bytes;
use prost::Message as _;
use proto::{limits::MESSAGE_BYTES, reason::ErrorReason};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status, client::Grpc, codegen::http::uri::PathAndQuery, transport::Channel};
use wire::{
    admin::AdminCall,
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

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// After this time, a command that keeps repeating a call says why.
const QUIET_WAIT: Duration = Duration::from_secs(20);

/// Repeats a call that is safe to repeat, until it has a final outcome or `timeout` has passed.
pub async fn retry_for<T, F>(timeout: Duration, call: impl Fn() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let started = Instant::now();
    let mut reported = String::new();
    loop {
        match call().await {
            Err(error) if error.is_retryable() && started.elapsed() < timeout => {
                let reason = error.to_string();
                if started.elapsed() >= QUIET_WAIT && reason != reported {
                    eprintln!("still waiting after {} s: {reason}", started.elapsed().as_secs());
                    reported = reason;
                }
            }
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Refuses a request that no gateway would accept. The transport would only close the call, which
/// looks like an outage and would be retried.
fn check_size(request_bytes: usize) -> Result<(), GatewayError> {
    if request_bytes <= MESSAGE_BYTES {
        return Ok(());
    }
    Err(GatewayError {
        code: Code::InvalidArgument,
        reason: Some(ErrorReason::TooLarge.as_str().to_owned()),
        message: format!(
            "the request has {request_bytes} bytes, and the limit is {} MiB; split the input into smaller parts",
            MESSAGE_BYTES >> 20
        ),
        fields: Vec::new(),
        retry_after: None,
    })
}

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
                check_size(request.encoded_len())?;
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
                check_size(request.encoded_len())?;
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
    /// Erases entity keys from all views. Safe to repeat with the same request id.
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
}

changes! {
    /// Applies definition files to the registry.
    apply: registry(ApplyRequest) -> ApplyResponse;
    /// Restores the definitions of an earlier revision as a new revision.
    rollback: registry(RollbackRequest) -> ApplyResponse;
}

/// Defines the method of each administrative call.
macro_rules! admin_calls {
    (unary { $(#[$doc:meta] $name:ident($request:ident);)* } streaming $streaming:tt) => {
        impl GatewayClient {$(
            #[$doc]
            pub async fn $name(
                &self,
                request: v1::$request,
                deadline: Duration,
            ) -> Result<<v1::$request as AdminCall>::Response, ClientError> {
                self.call_admin(request, deadline).await
            }
        )*}
    };
}

wire::with_admin_calls!(admin_calls);

impl GatewayClient {
    /// A call that changes something gets a request id, as in `changes`.
    async fn call_admin<C: AdminCall>(
        &self,
        mut request: C,
        deadline: Duration,
    ) -> Result<C::Response, ClientError> {
        if let Some(id) = request.request_id().filter(|id| id.is_empty()) {
            *id = request_id::to_bytes(request_id::new_request_id());
        }
        let request = Bytes::from(request.encode_to_vec());
        let response = self.call_encoded(C::METHOD.grpc_path, request, deadline).await?;
        C::Response::decode(response).map_err(|error| {
            let status = Status::internal(format!("the response cannot be decoded: {error}"));
            GatewayError::from_status(&status).into()
        })
    }

    /// Sends and receives bytes, so that tonic's client and the failover between gateways are compiled
    /// once, and not once for each of about fifty calls.
    async fn call_encoded(
        &self,
        path: &'static str,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, ClientError> {
        check_size(request.len())?;
        self.call(request, deadline, |channel, request| async move {
            let mut client = Grpc::new(channel).max_decoding_message_size(MESSAGE_BYTES);
            client.ready().await.map_err(|error| Status::from_error(error.into()))?;
            client.unary(request, PathAndQuery::from_static(path), codec::BytesCodec).await
        })
        .await
    }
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
        check_size(request.encoded_len())?;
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

    /// Begins to write the rows that a view had at a time to a replacement.
    pub async fn restore_view_from_history(
        &self,
        request: v1::RestoreViewFromHistoryRequest,
        deadline: Duration,
    ) -> Result<PageStream<v1::RestoreViewProgress>, ClientError> {
        let response = self.call(request, deadline, |channel, request| async move {
            admin(channel).restore_view_from_history(request).await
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
            Err(_) => Err(connection_error(
                "timed out while waiting for the next page of results".to_owned(),
            )),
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
