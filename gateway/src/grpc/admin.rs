//! Serves the administrative calls as the gRPC service `AdminService`.

use super::status::to_status;
use crate::{
    Gateway,
    access::{AuditNote, Caller},
    admin::{AdminContext, max_request_bytes},
};
use axum::http;
use bytes::Bytes;
use futures::{TryStreamExt as _, future::BoxFuture};
use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
};
use tonic::{
    Request, Response, Status,
    body::Body,
    server::{Grpc, NamedService},
};
use wire::{admin::METHODS, codec::BytesCodec};

#[derive(Clone)]
pub struct AdminService(pub Arc<Gateway>);

impl NamedService for AdminService {
    const NAME: &str = "atoll.v1.AdminService";
}

impl tower::Service<http::Request<Body>> for AdminService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let gateway = Arc::clone(&self.0);
        Box::pin(async move {
            let Some(method) =
                METHODS.iter().find(|method| method.grpc_path == request.uri().path())
            else {
                return Ok(Status::unimplemented("there is no such method").into_http());
            };
            let handler = tower::service_fn(|request: Request<Bytes>| {
                let gateway = Arc::clone(&gateway);
                async move {
                    let context = AdminContext::new(
                        Caller::from_request(&request),
                        AuditNote::from_request(&request),
                    );
                    let responses = gateway
                        .admin()
                        .call(gateway.guard(), method, context, request.into_inner())
                        .await;
                    Ok(Response::new(responses.map_err(to_status)?.map_err(to_status)))
                }
            });

            let mut grpc =
                Grpc::new(BytesCodec).max_decoding_message_size(max_request_bytes(method));
            // On the wire, the response of a unary call is a stream of one message.
            Ok(grpc.server_streaming(handler, request).await)
        })
    }
}
