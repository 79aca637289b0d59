//! Runs the gateway's gRPC and HTTP servers on the listeners of `components`.

use crate::{access::AccessGuard, grpc::GrpcServices, http::Router};
use async_trait::async_trait;
use datapath::admission::AdmissionController;
use futures::{future::BoxFuture, stream};
use net::network::{Connection, Listener, accept_next};
use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::Mutex,
};

/// A connection that implements the traits that the servers need.
struct ServerConnection(Box<dyn Connection>);

impl AsyncRead for ServerConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for ServerConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }
}

/// A listener that outlives the server that accepts from it. The next server continues with the
/// same port, which no other process can take in between. Clones share the listener.
#[derive(Clone)]
pub struct SharedListener {
    listener: Arc<Mutex<Box<dyn Listener>>>,
    address: SocketAddr,
}

impl SharedListener {
    /// Wraps a listener.
    pub fn new(listener: Box<dyn Listener>) -> io::Result<Self> {
        Ok(Self { address: listener.address()?, listener: Arc::new(Mutex::new(listener)) })
    }

    /// The address that it listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves gRPC until `stop` completes, and then waits for the running calls.
    pub fn serve_grpc(
        &self,
        services: GrpcServices,
        guard: AccessGuard,
        admission: Arc<AdmissionController>,
        policy: crate::grpc::ConnectionPolicy,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        let connections = stream::unfold(self.clone(), |mut listener| async move {
            let accepted = ServerConnection(accept_next(&mut listener).await.0);
            Some((io::Result::Ok(accepted), listener))
        });
        Box::pin(crate::grpc::serve(services, guard, admission, connections, policy, stop))
    }

    /// Serves HTTP until `stop` completes, and then waits for the running calls.
    pub fn serve_http(
        &self,
        router: Router,
        max_connections: usize,
        idle_timeout: std::time::Duration,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        let listener = HttpListener(self.clone());
        Box::pin(async move {
            if let Err(error) =
                crate::http::serve(router, listener, max_connections, idle_timeout, stop).await
            {
                tracing::error!(%error, "the HTTP server failed; clients can no longer connect to it");
            }
        })
    }
}

#[async_trait]
impl Listener for SharedListener {
    async fn accept(&mut self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        self.listener.lock().await.accept().await
    }

    fn address(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// Adapts a listener to the HTTP server.
struct HttpListener(SharedListener);

impl crate::http::Listener for HttpListener {
    type Io = ServerConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (ServerConnection, SocketAddr) {
        let (connection, from) = accept_next(&mut self.0).await;
        (ServerConnection(connection), from)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0.address)
    }
}
