//! Large rows, and the lookups that request them.

use super::http2_frames;
use crate::cluster::Cluster;
use anyhow::{Result, ensure};
use prost::Message as _;
use serde_json::json;
use std::time::Duration;
use test_harness::http;
use wire::v1::{self, lookup_request::Select};

const PROJECT: &str = "slow";
const DEFINITIONS: &str = "
project: slow
entities:
  - name: page
    keys: [{ name: page_id, type: int64 }]
views:
  - name: pages
    version: 1
    entity: page
    features: [{ name: text, type: string }]
";
/// Size of the text in a row.
const TEXT_BYTES: usize = 8 << 10;
const ROW_COUNT: usize = 512;
const ROWS_PER_WRITE: usize = 128;
/// The size of an HTTP response. It is larger than the kernel's buffers for a connection.
pub const HTTP_RESPONSE_BYTES: usize = ROW_COUNT * TEXT_BYTES;
/// Number of calls on a gRPC connection.
const CALLS_PER_CONNECTION: u32 = 8;
const ROWS_PER_CALL: usize = 128;
/// Total size of the responses on a gRPC connection.
pub const GRPC_RESPONSE_BYTES: usize = CALLS_PER_CONNECTION as usize * ROWS_PER_CALL * TEXT_BYTES;
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Defines the view and writes the rows.
pub fn write_rows(cluster: &Cluster) -> Result<()> {
    cluster[0].apply_definitions(DEFINITIONS)?;
    let text = "x".repeat(TEXT_BYTES);
    let ids: Vec<usize> = (0..ROW_COUNT).collect();
    for chunk in ids.chunks(ROWS_PER_WRITE) {
        let rows: Vec<_> = chunk.iter().map(|id| json!({ "page_id": id, "text": text })).collect();
        let body = json!({ "project": PROJECT, "view": "pages", "rows": rows, "deadline": "20s" });
        let (status, response) =
            http::post_to(cluster[0].http_address(), "/v1/write", &body, CALL_TIMEOUT)?;
        let is_written = status == 200 && response["accepted"] == chunk.len();
        ensure!(is_written, "the gateway did not accept all rows: status {status} {response}");
    }
    Ok(())
}

/// Encodes the HTTP request for a lookup of all rows.
pub fn encode_http_request() -> Vec<Vec<u8>> {
    let ids: Vec<usize> = (0..ROW_COUNT).collect();
    let body = json!({
        "project": PROJECT, "features": ["pages:text"], "rows": { "page_id": ids }, "deadline": "20s",
    });
    let body = body.to_string();
    let length = body.len();
    let request = format!(
        "POST /v1/lookup HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    vec![request.into_bytes()]
}

/// Encodes the lookups for a gRPC connection. The first one includes the start of the connection.
pub fn encode_grpc_requests() -> Vec<Vec<u8>> {
    let key = v1::KeyColumn {
        name: "page_id".into(),
        ints: (0..).take(ROWS_PER_CALL).collect(),
        ..v1::KeyColumn::default()
    };
    let names = vec!["pages:text".to_owned()];
    let request = v1::LookupRequest {
        project: PROJECT.into(),
        select: Some(Select::Features(v1::Features { names })),
        rows: vec![key],
        ..v1::LookupRequest::default()
    };
    let request = request.encode_to_vec();
    let path = "/atoll.v1.FeatureService/Lookup";
    let calls = (0..CALLS_PER_CONNECTION)
        .map(|call| http2_frames::encode_call(2 * call + 1, path, &request));
    let mut requests: Vec<Vec<u8>> = calls.collect();
    requests[0].splice(..0, http2_frames::encode_connection_start());
    requests
}
