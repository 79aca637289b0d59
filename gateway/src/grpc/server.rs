//! Serves gRPC connections, with limits on their number and on the memory of each.
//!
//! It replaces tonic's own server, which does not limit idle connections or responses that HTTP/2
//! has not sent yet.
//!
//! A connection starts all calls that have arrived, so that admission control sees them before any
//! of them runs. Then it answers the first lookups, and sends their responses together. This
//! saves changes of thread and system calls. All other calls continue on tasks of
//! their own, so a busy connection still uses all threads.

use super::{
    coalescing::{PING_INTERVAL, RejectionFlag, ResponseChunks, coalesce},
    lookup::{InlineLookups, InlineRunner},
    middleware::with_limits,
};
use axum::http::{Request, Response};
use datapath::admission::{PendingRequests, StartLimiter};
use futures::{
    TryFutureExt as _,
    future::{BoxFuture, OptionFuture},
};
use http_body_util::BodyExt as _;
use hyper::{
    body::{Body as _, Incoming},
    rt::Executor,
    server::conn::http2,
    service::Service as HyperService,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use net::connection_limits::{
    ConnectionSlot, ConnectionTasks, OpenTimeoutConnection, WriteTimeoutConnection,
};
use std::{convert::Infallible, future::Future, pin::pin, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, copy, sink},
    sync::watch,
    time::{sleep, timeout},
};
use tokio_stream::{Stream, StreamExt as _};
use tonic::body::Body;
use tower::Service;

/// How much one stream may send before it is read: a complete request of usual size, instead of the
/// default of 64 KiB.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// How much all streams of a connection together may send before it is read.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// HTTP/2 takes no further part of a response while it has this much to send. The rest stays where
/// admission control counts it.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// The maximum number of concurrent calls on one connection; client libraries delay further calls.
const MAX_CALLS_PER_CONNECTION: u32 = 1_024;
/// How long a client that does not speak HTTP/2 has to read its response and close the connection.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// How many connections are served at a time, and for how long each one is.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionPolicy {
    pub max_connections: usize,
    /// After about this time, a client is asked to open a new connection, which a load balancer can give to another
    /// gateway. Its running calls and streams continue on the old one.
    pub max_age: Option<Duration>,
}

impl ConnectionPolicy {
    pub const fn without_max_age(max_connections: usize) -> Self {
        Self { max_connections, max_age: None }
    }
}

/// Serves connections until `shutdown`, then waits for the calls in
/// progress.
pub(super) async fn serve<S, Connection, Fault>(
    service: S,
    connections: impl Stream<Item = Result<Connection, Fault>>,
    ConnectionPolicy { max_connections, max_age }: ConnectionPolicy,
    pending_requests: PendingRequests,
    start_limiter: StartLimiter,
    shutdown: impl Future<Output = ()>,
) where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
    Connection: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let connection_tasks = ConnectionTasks::new(max_connections);
    let (stop_sender, stop_receiver) = watch::channel(());
    {
        let mut connections = pin!(connections);
        let mut shutdown = pin!(shutdown);
        // Clients that have connected together, as after a restart, should not all reconnect together.
        for age_percent in (90..=110).cycle() {
            let accepted = tokio::select! {
                () = &mut shutdown => break,
                accepted = connections.next() => accepted,
            };
            let connection = match accepted {
                Some(Ok(connection)) => connection,
                Some(Err(_)) => continue,
                None => break,
            };
            let Some(slot) = connection_tasks.reserve() else {
                tracing::warn!(
                    "a new connection was closed: the limit of {max_connections} connections is reached"
                );
                continue;
            };
            let service = service.clone();
            let stop_receiver = stop_receiver.clone();
            let pending_requests = pending_requests.clone();
            let limiter = start_limiter.clone();
            slot.spawn(|slot| {
                let service = ConnectionService {
                    service,
                    slot,
                    pending_requests,
                    inline_lookups: InlineLookups::default(),
                    chunks: ResponseChunks::default(),
                };
                let max_age = max_age.map(|age| age / 100 * age_percent);
                serve_connection(service, connection, limiter, max_age, stop_receiver)
            });
        }
    }
    drop(stop_receiver);
    // Each connection holds a receiver. When the last receiver is dropped, all calls are complete.
    let _ = stop_sender.send(());
    stop_sender.closed().await;
}

async fn serve_connection<S, Connection>(
    service: ConnectionService<S>,
    connection: Connection,
    start_limiter: StartLimiter,
    max_age: Option<Duration>,
    mut stop_receiver: watch::Receiver<()>,
) where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
    Connection: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut connection = OpenTimeoutConnection::new(WriteTimeoutConnection::new(connection));
    let start = tokio::select! {
        start = connection.peek_start() => start,
        _ = stop_receiver.changed() => return,
    };
    let response = match start {
        Ok(start) => respond_to_http1(start),
        Err(error) => return tracing::debug!(%error, "a gRPC connection did not begin"),
    };
    if let Some(response) = response {
        let rejection = async {
            connection.write_all(response.as_bytes()).await?;
            connection.shutdown().await?;
            // Closing a connection with unread data would discard the response.
            copy(&mut connection, &mut sink()).await
        };
        // If the client does not read the response in time, the connection closes without it.
        let _ = timeout(REJECTION_TIMEOUT, rejection).await;
        return;
    }
    let flag = RejectionFlag::default();
    let inline_lookups = service.inline_lookups.clone();
    let mut builder = http2::Builder::new(CallExecutor {
        flag: flag.clone(),
        inline_lookups: inline_lookups.clone(),
    });
    builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(MAX_CALLS_PER_CONNECTION)
        // After a short stall, many calls have timed out before they were read. By default, more than
        // 20 of them would close the connection, and so fail the client's other calls.
        .max_pending_accept_reset_streams(MAX_CALLS_PER_CONNECTION as usize)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_INTERVAL);
    let (connection, sender) = coalesce(connection, &flag, &service.chunks);
    let connection = builder.serve_connection(TokioIo::new(connection), service);
    let connection_future = async {
        let mut connection = pin!(connection);
        tokio::select! {
            result = connection.as_mut() => return result,
            _ = stop_receiver.changed() => {}
            Some(()) = OptionFuture::from(max_age.map(sleep)) => {}
        }
        connection.as_mut().graceful_shutdown();
        connection.await
    };
    let runner = InlineRunner::new(&inline_lookups, &start_limiter);
    match sender.drive(connection_future, runner).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "a gRPC connection ended with an error"),
        Err(error) => tracing::debug!(%error, "a gRPC connection failed while data was sent"),
    }
}

/// The response to a client that speaks HTTP/1, such as curl or a browser, and probably wants the
/// HTTP port. `None` if the connection does not begin with a request of HTTP/1.
fn respond_to_http1(start: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(start);
    let (method, rest) = text.split_once(' ')?;
    let is_method = !method.is_empty() && method.bytes().all(|byte| byte.is_ascii_uppercase());
    if !is_method || method == "PRI" {
        return None;
    }
    let host = rest
        .lines()
        .filter_map(|line| line.split_once(':'))
        .find(|(name, _)| name.eq_ignore_ascii_case("host"));
    let port = host.and_then(|(_, host)| host.rsplit_once(':')?.1.trim().parse::<u16>().ok());
    let http_port = match port.and_then(|port| port.checked_add(1)) {
        Some(port) => format!("port {port}"),
        None => "the next port".to_owned(),
    };
    let body = format!("this port speaks gRPC; HTTP is usually on {http_port}\n");
    Some(format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    ))
}

/// Starts each call on the task of its connection. A call that completes at once was rejected: its
/// response is sent together with others, and reads from the connection pause. All others continue
/// on tasks of their own, except a few lookups.
#[derive(Clone)]
struct CallExecutor {
    flag: RejectionFlag,
    inline_lookups: InlineLookups,
}

impl<F> Executor<F> for CallExecutor
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, call: F) {
        if !self.inline_lookups.start(Box::pin(call)) {
            self.flag.set();
        }
    }
}

/// Adapts the services to the interface of hyper.
struct ConnectionService<S> {
    service: S,
    slot: Arc<ConnectionSlot>,
    pending_requests: PendingRequests,
    inline_lookups: InlineLookups,
    chunks: ResponseChunks,
}

impl<S> HyperService<Request<Incoming>> for ConnectionService<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        self.slot.mark_used();
        let (mut head, body) = request.into_parts();
        if let Some(offer) = self.inline_lookups.offer_for(head.uri.path()) {
            head.extensions.insert(offer);
        }
        let body = with_limits(head.uri.path(), body, self.pending_requests.start());
        // All services are always ready.
        let response = self.service.clone().call(Request::from_parts(head, body));
        let chunks = self.chunks.clone();
        Box::pin(response.map_ok(|response| response.map(|body| share_chunks(body, chunks))))
    }
}

/// Adds each chunk of a response to `chunks` when the HTTP/2 library takes it.
fn share_chunks(body: Body, chunks: ResponseChunks) -> Body {
    // A rejection has only headers, and must end with them.
    if body.is_end_stream() {
        return body;
    }
    Body::new(body.map_frame(move |frame| {
        if let Some(chunk) = frame.data_ref() {
            chunks.add(chunk);
        }
        frame
    }))
}

#[cfg(test)]
mod tests;
