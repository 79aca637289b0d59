//! Clients that stall, send slowly, nest JSON deeply or send too much, over real sockets.

use crate::support::GatewayHarness;
use axum::{body::Bytes, http::Request};
use std::time::Duration;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// Longer than all timeouts of the gateway. The clock is paused, so the tests do not really wait.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Starts a gateway at its own port and connects to it.
async fn connect() -> TcpStream {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let router = gateway::http::router(&GatewayHarness::new().gateway);
    tokio::spawn(gateway::http::serve(
        router,
        listener,
        net::connection_limits::MAX_CONNECTIONS,
        gateway::http::DEFAULT_IDLE_TIMEOUT,
        std::future::pending(),
    ));
    TcpStream::connect(address).await.unwrap()
}

/// Reads until the server closes the connection.
async fn read_to_end(connection: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    let read = connection.read_to_end(&mut bytes);
    // The server may also reset the connection.
    let _ = timeout(TIMEOUT, read).await.expect("the server closes the connection in time");
    String::from_utf8_lossy(&bytes).into_owned()
}

#[tokio::test(start_paused = true)]
async fn silent_connection_is_closed() {
    assert_eq!(read_to_end(&mut connect().await).await, "");
}

#[tokio::test]
async fn idle_connection_outlasts_that_of_a_load_balancer() {
    let mut connection = connect().await;
    connection.write_all(b"GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    assert_eq!(connection.read_u8().await.unwrap(), b'H');
    // A paused clock would jump while the request is on its way.
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(61)).await;
    tokio::time::resume();
    let last = b"GET /healthz HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    connection.write_all(last).await.unwrap();
    assert_eq!(read_to_end(&mut connection).await.matches("200 OK").count(), 2);
}

#[tokio::test(start_paused = true)]
async fn connection_with_slow_headers_is_closed() {
    let (mut reading, mut writing) = connect().await.into_split();
    let head = format!("GET /healthz HTTP/1.1\r\nHost: a\r\nX-Slow: {}", "x".repeat(10_000));
    let slow_sender = tokio::spawn(async move {
        for byte in head.bytes() {
            if writing.write_all(&[byte]).await.is_err() {
                return true;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        false
    });
    let mut bytes = Vec::new();
    let read = reading.read_to_end(&mut bytes);
    let _ = timeout(TIMEOUT, read).await.expect("the server closes the connection in time");
    assert!(!String::from_utf8_lossy(&bytes).contains("200 OK"));
    assert!(
        slow_sender.await.unwrap(),
        "the server closed the connection before the headers were complete"
    );
}

#[tokio::test(start_paused = true)]
async fn slow_body_is_rejected_with_the_required_rate() {
    let mut connection = connect().await;
    let head = "POST /v1/lookup HTTP/1.1\r\nHost: a\r\nContent-Length: 1000\r\n\r\n{\"project\"";
    connection.write_all(head.as_bytes()).await.unwrap();
    let response = read_to_end(&mut connection).await;
    assert!(response.starts_with("HTTP/1.1 408 "), "{response}");
    assert!(
        response.contains("BODY_TIMEOUT") && response.contains("10 bytes in 10 s"),
        "{response}"
    );
}

#[tokio::test]
async fn too_large_content_length_is_rejected_before_the_body_arrives() {
    let mut connection = connect().await;
    let head = "POST /v1/write HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 99999999999\r\n\r\n";
    connection.write_all(head.as_bytes()).await.unwrap();
    let response = read_to_end(&mut connection).await;
    assert!(response.starts_with("HTTP/1.1 400 ") && response.contains("TOO_LARGE"), "{response}");
}

#[tokio::test]
async fn too_large_chunked_body_is_rejected() {
    let (mut reading, mut writing) = connect().await.into_split();
    let head = "POST /v1/write HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n";
    writing.write_all(head.as_bytes()).await.unwrap();
    let sender = tokio::spawn(async move {
        let chunk = format!("100000\r\n{}\r\n", "[".repeat(1 << 20));
        for _ in 0..80 {
            if writing.write_all(chunk.as_bytes()).await.is_err() {
                return;
            }
        }
    });
    let mut response = vec![0; 4_096];
    let read = timeout(TIMEOUT, reading.read(&mut response)).await.unwrap().unwrap();
    let response = String::from_utf8_lossy(&response[..read]).into_owned();
    assert!(response.starts_with("HTTP/1.1 400 ") && response.contains("TOO_LARGE"), "{response}");
    sender.abort();
}

#[tokio::test]
async fn too_large_http2_body_is_rejected_with_a_response() {
    for content_length in [None, Some(80 << 20)] {
        let (calls, connection) = h2::client::handshake(connect().await).await.unwrap();
        tokio::spawn(async move { drop(connection.await) });
        let mut request = Request::post("http://gateway/v1/write");
        if let Some(bytes) = content_length {
            request = request.header("content-length", u64::to_string(&bytes));
        }
        let mut calls = calls.ready().await.unwrap();
        let (response, mut request_body) =
            calls.send_request(request.body(()).unwrap(), false).unwrap();
        let chunk = Bytes::from(vec![b'['; 1 << 20]);
        for _ in 0..80 {
            request_body.send_data(chunk.clone(), false).unwrap();
        }
        let response = timeout(TIMEOUT, response).await.unwrap().unwrap();
        assert_eq!(response.status(), 400);
        let response_body = response.into_body().data().await.unwrap().unwrap();
        let text = String::from_utf8_lossy(&response_body);
        assert!(text.contains("TOO_LARGE"), "{text}");
    }
}

#[tokio::test]
async fn deeply_nested_bodies_are_rejected_without_stack_overflow() {
    let harness = GatewayHarness::new();
    for (open, path) in [("[", "/v1/lookup"), ("{\"a\":", "/v1/write"), ("[", "/v1/registry/apply")]
    {
        let body = format!("{{\"project\": {}", open.repeat(1 << 20));
        let (status, response) = harness.post(path, &body).await;
        assert_eq!(status, 400);
        let message = response["error"]["message"].as_str().unwrap();
        assert!(
            message.contains("nested too deeply") || message.contains("does not have the form"),
            "{message}"
        );
    }
}
