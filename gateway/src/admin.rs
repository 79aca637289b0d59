//! The table of administrative calls, which the gRPC and the HTTP server share.
//!
//! A call has its method in `proto/atoll/v1/admin.proto`, one [`AdminCallHandler`], and one line in
//! `access/endpoints.rs` that says who may call it and whether it is audited. Without any of the three, the build fails.

use crate::access::{AccessGuard, AccessRequirement, AuditNote, Caller, Permission, find_endpoint};
use bytes::Bytes;
use datapath::error::{ApiError, guard};
use futures::{
    StreamExt as _, TryStreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use prost::Message as _;
use proto::{limits::MESSAGE_BYTES, reason::ErrorReason};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use wire::admin::{AdminCall, AdminMethod};

/// Who calls, and where the handler describes the call for the audit log.
pub struct AdminContext {
    pub caller: Caller,
    pub note: AuditNote,
    /// How long a report may wait for another node, if the caller limits that.
    peer_timeout: Option<Duration>,
}

impl AdminContext {
    pub const fn new(caller: Caller, note: AuditNote) -> Self {
        Self { caller, note, peer_timeout: None }
    }

    pub(crate) fn with_peer_timeout(self, timeout: Duration) -> Self {
        Self { peer_timeout: Some(timeout), ..self }
    }

    /// How long to wait for another node before a report goes without it.
    pub fn peer_timeout(&self, longest: Duration) -> Duration {
        self.peer_timeout.map_or(longest, |timeout| timeout.min(longest))
    }
}

/// Answers the administrative call `C`.
pub trait AdminCallHandler<C: AdminCall>: Send + Sync + 'static {
    fn handle(
        &self,
        context: &AdminContext,
        request: C,
    ) -> impl Future<Output = Result<C::Response, ApiError>> + Send;
}

/// Like [`AdminCallHandler`], for a call with any number of responses.
pub trait AdminStreamHandler<C: AdminCall>: Send + Sync + 'static {
    fn handle(
        &self,
        context: &AdminContext,
        request: C,
    ) -> impl Future<Output = Result<Responses<C::Response>, ApiError>> + Send;
}

pub type Responses<T> = BoxStream<'static, Result<T, ApiError>>;
type ErasedHandler = Box<
    dyn Fn(AdminContext, Bytes) -> BoxFuture<'static, Result<Responses<Bytes>, ApiError>>
        + Send
        + Sync,
>;

/// The handlers of administrative calls, by the name of their method.
#[derive(Default)]
pub struct AdminCalls(BTreeMap<&'static str, ErasedHandler>);

impl AdminCalls {
    pub fn register<C: AdminCall>(&mut self, handler: &Arc<impl AdminCallHandler<C>>) {
        let handler = Arc::clone(handler);
        self.0.insert(
            C::METHOD.name,
            Box::new(move |context, request| {
                let handler = Arc::clone(&handler);
                Box::pin(async move {
                    Ok(only(handler.handle(&context, decode::<C>(request)?).await?.encode_to_vec()))
                })
            }),
        );
    }

    pub fn register_stream<C: AdminCall>(&mut self, handler: &Arc<impl AdminStreamHandler<C>>) {
        let handler = Arc::clone(handler);
        self.0.insert(
            C::METHOD.name,
            Box::new(move |context, request| {
                let handler = Arc::clone(&handler);
                Box::pin(async move {
                    let responses = handler.handle(&context, decode::<C>(request)?).await?;
                    Ok(responses.map_ok(|response| response.encode_to_vec().into()).boxed())
                })
            }),
        );
    }

    /// Handles an encoded request, and returns the encoded responses.
    pub(crate) async fn call(
        &self,
        guard: &AccessGuard,
        method: &AdminMethod,
        context: AdminContext,
        request: Bytes,
    ) -> Result<Responses<Bytes>, ApiError> {
        let unhandled = || ApiError::internal(format!("the call {} has no handler", method.name));
        let guard = guard.clone();
        let caller = context.caller.clone();
        let responses = self.0.get(method.name).ok_or_else(unhandled)?(context, request).await?;
        if !method.is_streaming {
            return Ok(responses);
        }
        // A stream ends when its token is revoked.
        Ok(responses.map(move |response| guard.recheck(&caller).and(response)).boxed())
    }
}

/// The size limit of a request. A decoded one can take a hundred times as much memory, so only those who administer the
/// cluster may send large ones, such as the definitions and rows of a backup.
pub(crate) fn max_request_bytes(method: &AdminMethod) -> usize {
    let requirement = find_endpoint(method.grpc_path).map(|endpoint| endpoint.requirement);
    match requirement {
        Some(AccessRequirement::InCluster(Permission::Administer)) => MESSAGE_BYTES,
        Some(AccessRequirement::Open) => 1 << 10,
        // A service can have 4,096 columns, each with a summary, a computation and categories.
        _ if matches!(method.name, "RegisterModel" | "CheckManifest") => 16 << 20,
        // They take the keys of any erasure, and need the same permission.
        _ if matches!(method.name, "ErasureStatus" | "LiftErasure") => MESSAGE_BYTES,
        _ => 256 << 10,
    }
}

fn only(response: Vec<u8>) -> Responses<Bytes> {
    stream::iter([Ok(response.into())]).boxed()
}

fn decode<C: AdminCall>(request: Bytes) -> Result<C, ApiError> {
    guard(|| {
        C::decode(request).map_err(|error| {
            ApiError::new(
                ErrorReason::InvalidRequest,
                format!("the message does not match the schema: {error}"),
            )
        })
    })
}
