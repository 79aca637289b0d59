//! The null server: a gRPC server that answers every lookup with the same bytes.

use super::grpc_connection::LOOKUP_PATH;
use bytes::Bytes;
use std::{
    convert::Infallible,
    future::{Ready, ready},
    net::SocketAddr,
    path::Path,
    task::{Context, Poll},
};
use tonic::{
    Request, Response, Status,
    body::Body,
    codegen::{BoxFuture, Service, http},
    server::{Grpc, NamedService, UnaryService},
    transport::{Server, server::TcpIncoming},
};
use wire::codec::BytesCodec;

/// The HTTP/2 flow control windows of the node's own server.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// Serves the content of the file `response` until the process is killed.
pub fn run(address: SocketAddr, response: &Path) -> anyhow::Result<()> {
    let service = FixedResponseService(Bytes::from(std::fs::read(response)?));
    let runtime = runtime::runtime_builder().build()?;
    let _runtime_guard = runtime.enter();
    let incoming = TcpIncoming::bind(address)?.with_nodelay(Some(true));
    let server = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .add_service(service)
        .serve_with_incoming(incoming);
    Ok(runtime.block_on(runtime.spawn(server))??)
}

/// Answers each lookup with the same bytes.
#[derive(Debug, Clone)]
struct FixedResponseService(Bytes);

impl NamedService for FixedResponseService {
    const NAME: &'static str = "atoll.v1.FeatureService";
}

impl UnaryService<Bytes> for FixedResponseService {
    type Response = Bytes;
    type Future = Ready<Result<Response<Bytes>, Status>>;

    fn call(&mut self, _: Request<Bytes>) -> Self::Future {
        ready(Ok(Response::new(self.0.clone())))
    }
}

impl Service<http::Request<Body>> for FixedResponseService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move {
            debug_assert_eq!(request.uri().path(), LOOKUP_PATH);
            Ok(Grpc::new(BytesCodec).unary(service, request).await)
        })
    }
}
