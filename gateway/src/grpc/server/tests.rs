//! Tests the start and the end of connections, and which calls run on the task of a connection.

use super::*;
use crate::grpc::lookup::{self, InlineOffer, MAX_INLINE_LOOKUPS};
use axum::http::StatusCode;
use h2::client::{self, SendRequest};
use net::connection_limits::OPEN_TIMEOUT;
use std::{
    future::poll_fn,
    io,
    sync::mpsc::{Sender, channel},
    task::{Context, Poll, Waker},
};
use tokio::{
    io::{AsyncReadExt as _, DuplexStream, duplex},
    sync::{Notify, mpsc, oneshot},
    task::{JoinHandle, yield_now},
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
        Self::with_max_age(None)
    }

    fn with_max_age(max_age: Option<Duration>) -> (Self, DuplexStream) {
        let (ours, theirs) = duplex(1 << 20);
        let release = Arc::<Notify>::default();
        let stop = Arc::<Notify>::default();
        let released = Arc::clone(&release);
        let stopped = Arc::clone(&stop);
        let service = service_fn(move |request: Request<Body>| {
            let released = Arc::clone(&released);
            let is_now = request.uri().path() == "/now";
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
                ConnectionPolicy { max_connections: 1, max_age },
                pending,
                StartLimiter::default(),
                stopped.notified(),
            )
            .await;
        });
        (Self { release, stop, server_task }, ours)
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
    let pending = PendingRequests::default();
    let never = std::future::pending();
    tokio::spawn(serve(
        service,
        connections,
        ConnectionPolicy::without_max_age(1),
        pending,
        limiter,
        never,
    ));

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

/// Starts lookups that send their numbers when they run. Returns how many had an offer.
fn start_lookups(lookups: &InlineLookups, count: usize, ran: &Sender<usize>) -> usize {
    let start = |number: &usize| {
        let offer = lookups.offer_for(lookup::PATH);
        let number = *number;
        let ran = ran.clone();
        let is_inline = offer.as_ref().map(InlineOffer::accept).is_some();
        assert!(lookups.start(Box::pin(async move {
            futures::pending!();
            ran.send(number).unwrap();
        })));
        is_inline
    };
    (0..count).filter(start).count()
}

#[tokio::test]
async fn only_the_first_lookups_run_on_the_task_of_the_connection() {
    let lookups = InlineLookups::default();
    let limiter = StartLimiter::default();
    let (sender, ran) = channel();
    assert!(lookups.offer_for("/other").is_none());
    let inline_count = start_lookups(&lookups, MAX_INLINE_LOOKUPS + 1, &sender);
    assert_eq!(inline_count, MAX_INLINE_LOOKUPS);
    let mut runner = InlineRunner::new(&lookups, &limiter);
    assert!(runner.run(&mut Context::from_waker(Waker::noop())));
    assert!(ran.try_iter().eq(0..MAX_INLINE_LOOKUPS));
    yield_now().await;
    assert!(ran.try_iter().eq([MAX_INLINE_LOOKUPS]));
}

#[tokio::test]
async fn inline_lookups_do_not_overtake_calls_that_wait_for_a_permit() {
    let lookups = InlineLookups::default();
    let limiter = StartLimiter::default();
    let (sender, ran) = channel();
    let only_permit = limiter.permits().acquire().await.unwrap();
    let other_limiter = limiter.clone();
    let other_sender = sender.clone();
    tokio::spawn(async move { other_limiter.run(async move { other_sender.send(99) }).await });
    yield_now().await;
    start_lookups(&lookups, 2, &sender);
    drop(only_permit);
    let mut runner = InlineRunner::new(&lookups, &limiter);
    poll_fn(|context| if runner.run(context) { Poll::Ready(()) } else { Poll::Pending }).await;
    assert!(ran.try_iter().eq([99, 0, 1]));
}

#[tokio::test(start_paused = true)]
async fn old_connection_takes_no_new_calls_and_completes_its_running_ones() {
    let (server, connection) = TestConnection::with_max_age(Some(Duration::from_secs(100)));
    let mut calls = connect(connection).await;
    let slow = call(&mut calls, "/later");
    sleep(Duration::from_secs(89)).await;
    assert!(call(&mut calls, "/now").await.is_ok());
    sleep(Duration::from_secs(22)).await;
    assert!(calls.ready().await.unwrap_err().is_go_away());
    server.release.notify_one();
    assert_eq!(slow.await.unwrap().status(), StatusCode::OK);
}
