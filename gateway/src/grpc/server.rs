//! Serves gRPC connections, with limits on their number and on the memory of each.
//!
//! It replaces tonic's own server, which does not limit idle connections or responses that HTTP/2
//! has not sent yet.

use super::{
    body_limits::with_limits,
    coalescing::{RejectionFlag, ResponseChunks, coalesce},
    inline_lookup::{InlineLookups, InlineRunner},
};
use crate::{
    ConnectionSlot, ConnectionTasks,
    admission::{PendingRequests, StartLimiter},
    open_timeout::OpenTimeoutConnection,
    write_timeout::WriteTimeoutConnection,
};
use axum::http::{Request, Response};
use futures::{TryFutureExt as _, future::BoxFuture};
use http_body_util::BodyExt as _;
use hyper::{
    body::{Body as _, Incoming},
    rt::Executor,
    server::conn::http2,
    service::Service as HyperService,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{convert::Infallible, future::Future, pin::pin, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, copy, sink},
    sync::watch,
    time::timeout,
};
use tokio_stream::{Stream, StreamExt as _};
use tonic::body::Body;
use tower::Service;

/// How much one stream may send before it is read: a complete request of usual size, instead of the
/// default of 64 KiB.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// How much all streams of a connection together may send before it is read.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// How much of a response HTTP/2 buffers before the socket accepts it. The rest stays where
/// admission control counts it.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// The maximum number of concurrent calls on one connection; client libraries delay further calls.
const MAX_CALLS_PER_CONNECTION: u32 = 1_024;
/// The interval of pings on an idle connection, and the time that the client has to answer one.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(20);
/// How long a client that does not speak HTTP/2 has to read its response and close the connection.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves at most `max_connections` at a time until `shutdown`, then waits for the calls in
/// progress.
pub(super) async fn serve<S, Connection, Fault>(
    service: S,
    connections: impl Stream<Item = Result<Connection, Fault>>,
    max_connections: usize,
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
        let (mut connections, mut shutdown) = (pin!(connections), pin!(shutdown));
        loop {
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
            let (service, stop_receiver) = (service.clone(), stop_receiver.clone());
            let (pending_requests, limiter) = (pending_requests.clone(), start_limiter.clone());
            slot.spawn(|slot| {
                let service = ConnectionService {
                    service,
                    slot,
                    pending_requests,
                    inline_lookups: InlineLookups::default(),
                    chunks: ResponseChunks::default(),
                };
                serve_connection(service, connection, limiter, stop_receiver)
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
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_INTERVAL);
    let (connection, sender) = coalesce(connection, &flag, &service.chunks);
    let connection = builder.serve_connection(TokioIo::new(connection), service);
    let connection_future = async {
        let mut connection = pin!(connection);
        tokio::select! {
            result = connection.as_mut() => result,
            _ = stop_receiver.changed() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        }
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
    let mut headers = rest.lines().filter_map(|line| line.split_once(':'));
    let host = headers.find(|(name, _)| name.eq_ignore_ascii_case("host"));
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
mod tests {
    use super::*;
    use crate::{admission::InlineOffer, grpc::lookup, open_timeout::OPEN_TIMEOUT};
    use axum::http::StatusCode;
    use h2::client::{self, SendRequest};
    use std::io;
    use tokio::{
        io::{AsyncReadExt as _, DuplexStream, duplex},
        sync::{Notify, mpsc, oneshot},
        task::JoinHandle,
    };
    use tokio_stream::iter;
    use tower::service_fn;

    /// A server with one connection. It answers `/now` at once, and all other paths after `release`
    /// is notified.
    struct TestConnection {
        release: Arc<Notify>,
        stop: Arc<Notify>,
        server_task: JoinHandle<()>,
    }

    impl TestConnection {
        fn new() -> (Self, DuplexStream) {
            let (ours, theirs) = duplex(1 << 20);
            let (release, stop) = (Arc::<Notify>::default(), Arc::<Notify>::default());
            let (released, stopped) = (Arc::clone(&release), Arc::clone(&stop));
            let service = service_fn(move |request: Request<Body>| {
                let (released, is_now) = (Arc::clone(&released), request.uri().path() == "/now");
                async move {
                    if !is_now {
                        released.notified().await;
                    }
                    Ok(Response::new(Body::empty()))
                }
            });
            let connections = iter([Ok::<_, io::Error>(theirs)]).chain(tokio_stream::pending());
            let server_task = tokio::spawn(async move {
                let pending = PendingRequests::default();
                serve(
                    service,
                    connections,
                    1,
                    pending,
                    StartLimiter::default(),
                    stopped.notified(),
                )
                .await;
            });
            (
                Self {
                    release,
                    stop,
                    server_task,
                },
                ours,
            )
        }
    }

    async fn connect(connection: DuplexStream) -> SendRequest<axum::body::Bytes> {
        let (calls, connection) = client::handshake(connection).await.unwrap();
        tokio::spawn(async move { drop(connection.await) });
        calls.ready().await.unwrap()
    }

    fn call(calls: &mut SendRequest<axum::body::Bytes>, path: &str) -> client::ResponseFuture {
        let request = Request::post(format!("http://gateway{path}"));
        let request = request.body(()).unwrap();
        calls.send_request(request, true).unwrap().0
    }

    #[tokio::test(start_paused = true)]
    async fn slow_call_delays_no_other_call_and_completes_before_shutdown() {
        for path in ["/later", lookup::PATH] {
            let (mut server, connection) = TestConnection::new();
            let mut calls = connect(connection).await;
            let slow = call(&mut calls, path);
            assert!(call(&mut calls, "/now").await.is_ok());
            server.stop.notify_one();
            let ends = timeout(Duration::from_secs(5), &mut server.server_task);
            assert!(ends.await.is_err(), "a call is in flight");
            server.release.notify_one();
            assert_eq!(slow.await.unwrap().status(), StatusCode::OK);
            drop(calls);
            server.server_task.await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lookup_that_waits_for_its_turn_ends_with_its_connection() {
        let (connection, theirs) = duplex(1 << 20);
        let (permit_sender, mut permits) = mpsc::unbounded_channel();
        let service = service_fn(move |request: Request<Body>| {
            request.extensions().get::<InlineOffer>().unwrap().accept();
            let (permit, released) = oneshot::channel::<()>();
            permit_sender.send(released).unwrap();
            async move {
                let _permit = permit;
                std::future::pending().await
            }
        });
        let limiter = StartLimiter::default();
        limiter.permits().acquire().await.unwrap().forget();
        let connections = iter([Ok::<_, io::Error>(theirs)]).chain(tokio_stream::pending());
        let (pending, never) = (PendingRequests::default(), std::future::pending());
        tokio::spawn(serve(service, connections, 1, pending, limiter, never));

        let (mut calls, connection) = client::handshake(connection).await.unwrap();
        let client_task = tokio::spawn(connection);
        let _response = call(&mut calls, lookup::PATH);
        let released = permits.recv().await.unwrap();
        client_task.abort();
        let released = timeout(Duration::from_secs(5), released).await;
        assert!(released.is_ok(), "the call must be dropped");
    }

    #[tokio::test(start_paused = true)]
    async fn http1_request_is_answered_with_the_http_port() {
        let (server, mut connection) = TestConnection::new();
        let request = b"GET /healthz HTTP/1.1\r\nHost: 127.0.0.1:6570\r\n\r\n";
        connection.write_all(request).await.unwrap();
        let mut response = String::new();
        connection.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
        assert!(response.ends_with("HTTP is usually on port 6571\n"));
        server.stop.notify_one();
        server.server_task.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_without_a_request_is_closed() {
        let (server, mut connection) = TestConnection::new();
        let mut output = Vec::new();
        let early = timeout(OPEN_TIMEOUT / 2, connection.read_to_end(&mut output));
        assert!(early.await.is_err(), "the connection is still open");
        let late = timeout(OPEN_TIMEOUT, connection.read_to_end(&mut output));
        late.await.expect("it is closed").unwrap();
        server.stop.notify_one();
        server.server_task.await.unwrap();
    }
}
