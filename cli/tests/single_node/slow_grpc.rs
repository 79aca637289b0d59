//! gRPC clients that stall, send single bytes slowly, nest messages deeply or exceed limits. The
//! node ends each such connection or call with a defined result, and still serves other clients.

use super::{bad_requests::NodeWithRow, reflection::ReflectionClient};
use h2::client::SendRequest;
use serde_json::json;
use std::{
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};
use test_harness::{http, single_node::SingleNode};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{sleep, timeout},
};
use tonic::{
    Code,
    codegen::{Bytes, http::Request},
};

#[allow(dead_code, reason = "the chaos tests use the rest")]
#[path = "../../../chaos/src/slow_clients/http2_frames.rs"]
mod frames;

/// This is much longer than any step takes. The longest step takes 40 s: after this time the node
/// closes a connection that sends no data.
const TIMEOUT: Duration = Duration::from_secs(200);
const LOOKUP_PATH: &str = "/atoll.v1.FeatureService/Lookup";
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;

async fn connect(port: u16) -> TcpStream {
    TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap()
}

/// Sends `first_bytes`, and then `slow_bytes` one after the other. Returns the bytes that the node sent
/// until it closed the connection.
async fn read_until_closed(
    port: u16,
    first_bytes: &[u8],
    slow_bytes: Vec<u8>,
    interval: Duration,
) -> Vec<u8> {
    let mut connection = connect(port).await;
    connection.write_all(first_bytes).await.unwrap();
    let (mut read_half, mut write_half) = connection.into_split();
    let sender = tokio::spawn(async move {
        for byte in slow_bytes {
            if write_half.write_all(&[byte]).await.is_err() {
                return;
            }
            sleep(interval).await;
        }
        // The client does not close its side.
        std::future::pending::<()>().await;
    });
    let mut received = Vec::new();
    // The node may end the connection with a reset or with a normal close.
    let read = timeout(TIMEOUT, read_half.read_to_end(&mut received)).await;
    sender.abort();
    assert!(read.is_ok(), "the connection is not closed");
    received
}

/// Returns the types of the frames in the received bytes.
fn read_frame_types(mut received: &[u8]) -> Vec<u8> {
    let mut types = Vec::new();
    while let Some((head, rest)) = received.split_first_chunk::<9>() {
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        types.push(head[3]);
        received = rest.get(length..).unwrap_or_default();
    }
    types
}

/// Opens connections that never start a call, and checks that the node closes them.
async fn check_connections_without_a_call(port: u16) {
    let second = Duration::from_secs(1);
    let with_preface = |bytes: Vec<u8>| [frames::encode_connection_start(), bytes].concat();
    let headers = frames::encode_headers(LOOKUP_PATH);
    let headers_without_end = frames::encode_frame(frames::HEADERS, 0, 1, &headers);
    let mut long_headers =
        frames::encode_frame(frames::HEADERS, frames::END_HEADERS, 1, &[0; 16_000]);
    let slow_bytes = long_headers.split_off(9);
    let mut flood = headers_without_end.clone();
    for _ in 0..50_000 {
        flood.extend(frames::encode_frame(CONTINUATION, 0, 1, b""));
    }
    let partial_headers = with_preface(headers_without_end[..20].to_vec());
    let headers_without_end = with_preface(headers_without_end);
    let long_headers = with_preface(long_headers);
    let flood = with_preface(flood);
    let (silent_response, preface_response, _, _, _, flood_response) = tokio::join!(
        read_until_closed(port, b"", vec![], second),
        read_until_closed(port, b"", frames::PREFACE.to_vec(), 2 * second),
        read_until_closed(port, &partial_headers, vec![], second),
        read_until_closed(port, &long_headers, slow_bytes, second / 2),
        read_until_closed(port, &headers_without_end, vec![], second),
        send_flood(port, &flood),
    );
    // The node may only have sent its own settings frame.
    for output in [silent_response, preface_response] {
        assert!(read_frame_types(&output).iter().all(|kind| *kind == frames::SETTINGS));
    }
    assert!(read_frame_types(&flood_response).contains(&GOAWAY), "{flood_response:?}");
}

/// Sends all bytes at once and returns the response. The node may close the connection before it
/// has received all bytes.
async fn send_flood(port: u16, bytes: &[u8]) -> Vec<u8> {
    let mut connection = connect(port).await;
    let (mut read_half, mut write_half) = connection.split();
    let mut received = Vec::new();
    let (_, read) = tokio::join!(
        write_half.write_all(bytes),
        timeout(TIMEOUT, read_half.read_to_end(&mut received))
    );
    assert!(read.is_ok(), "the connection is not closed");
    received
}

/// Opens an HTTP/2 connection that answers pings.
async fn connect_http2(port: u16) -> SendRequest<Bytes> {
    let (calls, connection) = h2::client::handshake(connect(port).await).await.unwrap();
    tokio::spawn(connection);
    calls.ready().await.unwrap()
}

fn create_request(path: &str) -> Request<()> {
    let request = Request::post(format!("http://gateway{path}"));
    let request = request.header("content-type", "application/grpc");
    request.header("te", "trailers").body(()).unwrap()
}

/// Starts a call, sends the pieces of its body one second apart and never ends the body. Returns
/// the status code and message.
async fn call_without_end(
    calls: &SendRequest<Bytes>,
    path: &str,
    pieces: impl IntoIterator<Item = Vec<u8>>,
) -> (Code, String) {
    let mut calls = calls.clone().ready().await.unwrap();
    let (response, mut body) = calls.send_request(create_request(path), false).unwrap();
    let send_pieces = async {
        for piece in pieces {
            if body.send_data(piece.into(), false).is_err() {
                break;
            }
            sleep(Duration::from_secs(1)).await;
        }
        std::future::pending::<()>().await;
    };
    let response_headers = async { response.await.unwrap() };
    let response = tokio::select! {
        response = timeout(TIMEOUT, response_headers) => response.expect("the node ends the call"),
        () = send_pieces => unreachable!("the client never ends the body"),
    };
    let header = |name| response.headers()[name].to_str().unwrap().to_owned();
    let code = header("grpc-status").parse::<i32>().unwrap();
    (Code::from(code), header("grpc-message").replace("%20", " "))
}

/// Checks that calls end whose bodies arrive too slowly or not at all. They do not block other
/// calls on the same connection.
async fn check_slow_bodies(port: u16) {
    let calls = connect_http2(port).await;
    let message = frames::encode_message(1, b"", 0).split_off(9);
    let single_bytes = || vec![0_u8; 100].into_iter().map(|byte| vec![byte]);
    let (no_body, slow_body, body_without_end) = tokio::join!(
        call_without_end(&calls, LOOKUP_PATH, []),
        call_without_end(&calls, LOOKUP_PATH, single_bytes()),
        call_without_end(&calls, "/atoll.v1.RegistryService/Get", [message]),
    );
    for (code, message_text) in [no_body, slow_body, body_without_end] {
        assert_eq!(code, Code::DeadlineExceeded, "{message_text}");
        assert!(message_text.contains("arrived too slowly"), "{message_text}");
    }
}

/// Checks that messages are refused that are too large or nested too deeply.
async fn check_oversized_messages(port: u16) {
    let calls = connect_http2(port).await;
    let mut huge_message = vec![0];
    huge_message.extend(u32::MAX.to_be_bytes());
    huge_message.extend([0; 100]);
    let (code, error_message) = call_without_end(&calls, LOOKUP_PATH, [huge_message]).await;
    assert_eq!(code, Code::OutOfRange, "{error_message}");
    assert!(error_message.contains("67108864"), "{error_message}");

    // Deeply nested groups in an unknown field.
    let mut calls = calls.ready().await.unwrap();
    let nested = [0xfb_u8, 0x01].repeat(500_000);
    let (response, mut request_body) =
        calls.send_request(create_request(LOOKUP_PATH), false).unwrap();
    let mut body = vec![0];
    body.extend(u32::try_from(nested.len()).unwrap().to_be_bytes());
    body.extend(nested);
    request_body.send_data(body.into(), true).unwrap();
    let response = timeout(TIMEOUT, response).await.unwrap().unwrap();
    let code = response.headers()["grpc-status"].to_str().unwrap();
    let code = Code::from(code.parse::<i32>().unwrap());
    let error_message = response.headers()["grpc-message"].to_str().unwrap();
    assert!(
        matches!(code, Code::Internal | Code::InvalidArgument)
            && error_message.contains("recursion"),
        "{code:?} {error_message}"
    );
}

/// Checks that a request is refused whose headers are larger than the server accepts.
async fn check_oversized_headers(port: u16) {
    let mut calls = connect_http2(port).await;
    let mut request = create_request(LOOKUP_PATH);
    let long_value = "x".repeat(60_000);
    request.headers_mut().insert("x-long", long_value.parse().unwrap());
    let (response, _) = calls.send_request(request, true).unwrap();
    match timeout(TIMEOUT, response).await.unwrap() {
        Ok(response) => assert_eq!(response.status(), 431),
        Err(error) => assert!(error.reason().is_some(), "{error}"),
    }
}

/// Checks that a write stream still works after it was idle.
async fn check_idle_write_stream(port: u16) {
    let mut calls = connect_http2(port).await;
    let path = "/atoll.v1.FeatureService/WriteStream";
    let (response, mut batches) = calls.send_request(create_request(path), false).unwrap();
    let mut acks = response.await.unwrap().into_body();
    sleep(Duration::from_secs(15)).await;
    let empty_batch = frames::encode_message(1, b"", 0).split_off(9);
    batches.send_data(empty_batch.into(), true).unwrap();
    let ack = timeout(TIMEOUT, acks.data()).await.unwrap();
    assert!(!ack.expect("the node acknowledges the batch").unwrap().is_empty());
}

/// Looks up the same row over HTTP and gRPC until `stop` is set. Returns the number of rounds.
fn lookup_until_stopped(node: &SingleNode, stop: &AtomicBool) -> usize {
    let client = ReflectionClient::connect(node);
    let grpc_request = json!({
        "project": "lab", "features": { "names": ["state:small"] }, "rows": [{ "name": "id", "ints": [1] }],
    });
    let http_request =
        json!({ "project": "lab", "features": ["state:small"], "rows": { "id": [1] } });
    let mut count = 0;
    while !stop.load(Ordering::Relaxed) {
        let response = client.call_json("Lookup", &grpc_request);
        assert_eq!(response["columns"][0]["i32"], json!([1]), "{response}");
        let response = http::post(node.http_port(), "/v1/lookup", &http_request.to_string());
        let (status, response) = response.expect("the node responds");
        assert_eq!((status, &response["features"][0]["values"]), (200, &json!([1])));
        count += 1;
        thread::sleep(Duration::from_millis(100));
    }
    count
}

#[test]
fn stalled_and_oversized_calls_end_while_other_clients_are_served() {
    let node_with_row = NodeWithRow::new();
    let port = node_with_row.node.grpc_port();
    let stop = Arc::<AtomicBool>::default();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let lookup_rounds = thread::scope(|scope| {
        let lookups = scope.spawn(|| lookup_until_stopped(&node_with_row.node, &stop));
        let results = runtime.block_on(async {
            let checks = [
                tokio::spawn(check_connections_without_a_call(port)),
                tokio::spawn(check_slow_bodies(port)),
                tokio::spawn(check_oversized_messages(port)),
                tokio::spawn(check_oversized_headers(port)),
                tokio::spawn(check_idle_write_stream(port)),
            ];
            let mut results = Vec::new();
            for attack in checks {
                results.push(attack.await);
            }
            results
        });
        stop.store(true, Ordering::Relaxed);
        let lookup_rounds = lookups.join().unwrap();
        for attack in results {
            attack.unwrap();
        }
        lookup_rounds
    });
    assert!(lookup_rounds > 0);
    node_with_row.check_row_is_unchanged();
}

#[test]
fn deeply_nested_definitions_are_refused_over_grpc_without_stack_overflow() {
    let node_with_row = NodeWithRow::new();
    let client = ReflectionClient::connect_to_service(
        node_with_row.node.grpc_port(),
        "atoll.v1.RegistryService",
    );
    for nesting in ["[", "{ a: ", "- "] {
        let text = format!("project: lab\nviews: {}", nesting.repeat(300_000));
        let request = json!({ "files": [{ "name": "deep.yaml", "text": text }] });
        let status = client.call("Plan", &request).expect_err("the node refuses the definitions");
        assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
        assert!(status.message().contains("deep.yaml"), "{status:?}");
    }
    node_with_row.check_row_is_unchanged();
}
