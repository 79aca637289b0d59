//! Sends randomly damaged bodies. The gateway must accept or reject them as documented, and never
//! panic.
//!
//! This is a fuzz test on stable Rust, with a corpus of valid bodies (`corpus/`), a seeded
//! generator and a limited number of runs. A failure names its seed; add the body that caused it to
//! the corpus. `ATOLL_MUTATIONS=100000` sets the number of runs.

use crate::mutations;
use crate::mutations::SeededRandom;
use crate::support;
use crate::support::{GatewayHarness, catalog};
use axum::http::uri::PathAndQuery;
use bytes::{Buf as _, BufMut as _};
use gateway::{FeastCompatibility, FeastConfig};
use prost::Message as _;
use serde_json::{Value, json};
use tonic::{
    Code, Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    transport::Channel,
};
use wire::v1;

const RUNS: u64 = 2_000;

/// The tested paths, each with a valid body.
const BODIES: [(&str, &str); 6] = [
    ("/v1/lookup", include_str!("corpus/lookup.json")),
    ("/v1/write", include_str!("corpus/write.json")),
    ("/v1/delete", include_str!("corpus/delete.json")),
    (
        "/get-online-features",
        include_str!("corpus/feast-get.json"),
    ),
    ("/push", include_str!("corpus/feast-push.json")),
    (
        "/write-to-online-store",
        include_str!("corpus/feast-write.json"),
    ),
];

/// Fragments with a meaning in JSON or in the tested bodies.
const FRAGMENTS: [&str; 28] = [
    "{",
    "}",
    "[",
    "]",
    ":",
    ",",
    "\"",
    "null",
    "true",
    "-0",
    "1e999",
    "-1e-999",
    "9223372036854775808",
    "-9223372036854775809",
    "123456789012345678901234567890",
    "\"NaN\"",
    "\"-Infinity\"",
    "\"\\ud800\"",
    "\\u0000",
    "\"\"",
    "{\"a\":",
    "[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[",
    "\"9999-12-31T23:59:60Z\"",
    "\"1969-01-01T00:00:00Z\"",
    "\"-5s\"",
    "\"99999999999999999999h\"",
    "é",
    "\u{0}",
];

fn feast_harness() -> GatewayHarness {
    let feast = FeastConfig {
        project: Some("shop".into()),
        compat: FeastCompatibility::Spec,
    };
    GatewayHarness::with_feast(catalog::shop(), feast)
}

/// Returns whether an error response has a message. Atoll's is in `error`; Feast's is in `detail`
/// or is the whole body.
fn has_message(response: &str) -> bool {
    let body: Value = serde_json::from_str(response).unwrap();
    let atoll_message = body.pointer("/error/message");
    let message = atoll_message
        .or_else(|| body.get("detail"))
        .unwrap_or(&body);
    !matches!(message, Value::Null) && *message != json!("") && *message != json!([])
}

#[tokio::test]
async fn damaged_json_is_accepted_or_rejected_as_documented() {
    let harness = feast_harness();
    for (path, valid_body) in BODIES {
        let (status, response) = harness.exchange("POST", path, valid_body).await;
        assert_eq!(
            status, 200,
            "the corpus must contain valid bodies: {path}: {response}"
        );
        let (mut accepted, mut rejected) = (0, 0);
        for seed in 0..mutations::runs(RUNS) {
            let body = mutations::text(valid_body, &FRAGMENTS, &mut SeededRandom::of(seed));
            // `exchange` also checks the response and accepted requests against `/openapi.json`.
            let (status, response) = harness.exchange("POST", path, &body).await;
            let exchange = || format!("{path}, seed {seed}: {status} {response} to {body}");
            // Feast's own server responds with 500 if a feature is named twice.
            let is_feast_error = status == 500 && response.contains("FeatureNameCollisionError");
            assert!(status < 500 || is_feast_error, "{}", exchange());
            accepted += u64::from(status < 400);
            rejected += u64::from(status >= 400);
            if status >= 400 {
                assert!(has_message(&response), "{}", exchange());
            }
        }
        assert!(
            accepted > 0 && rejected > mutations::runs(RUNS) / 4,
            "{path}: {accepted} accepted, {rejected} rejected: the mutations test too little"
        );
    }
}

/// A codec that sends bytes unchanged and drops the response.
#[derive(Clone, Copy, Default)]
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        buffer.advance(buffer.remaining());
        Ok(Some(()))
    }
}

/// Calls a method with these bytes. Returns the status code and message.
async fn call(client: &mut Grpc<Channel>, method: &str, message: Vec<u8>) -> (Code, String) {
    client.ready().await.unwrap();
    let path = format!("/atoll.v1.FeatureService/{method}");
    let path = PathAndQuery::from_maybe_shared(path).unwrap();
    match client.unary(Request::new(message), path, RawCodec).await {
        Ok(_) => (Code::Ok, String::new()),
        Err(status) => (status.code(), status.message().to_owned()),
    }
}

#[tokio::test]
async fn damaged_protobuf_messages_are_accepted_or_rejected() {
    let harness = feast_harness();
    let client_lookup = v1::LookupRequest {
        project: "shop".into(),
        select: Some(v1::lookup_request::Select::Features(v1::Features {
            names: ["activity:orders", "activity:recent"]
                .map(String::from)
                .to_vec(),
        })),
        rows: vec![support::clients::ints(
            "customer_id",
            &[17_850, -1, i64::MAX],
        )],
        event_times: true,
        ..Default::default()
    };
    let client_delete = v1::DeleteRequest {
        project: "shop".into(),
        what: Some(v1::delete_request::What::View("activity".into())),
        keys: vec![support::clients::ints("customer_id", &[17_850])],
        ..Default::default()
    };
    // Columns of different kinds, with a missing value and a null.
    let mut orders = support::clients::int64s("orders", &[7, 0, 0]);
    orders.cells = vec![1, 0, 2].into();
    let segment = v1::Column {
        feature: "segment".into(),
        r#type: v1::Type::String.into(),
        strings: vec!["a".into(), String::new(), "päivää".into()],
        ..Default::default()
    };
    let client_write = support::clients::write(
        "activity",
        vec![support::clients::ints("customer_id", &[17_850, -1, 3])],
        vec![orders, segment],
        &[support::START_MICROS; 3],
    );
    let corpus = [
        ("Lookup", client_lookup.encode_to_vec()),
        ("Delete", client_delete.encode_to_vec()),
        ("Write", client_write.encode_to_vec()),
    ];
    let mut client = Grpc::new(harness.channel().await);
    for (method, valid_message) in corpus {
        let result = call(&mut client, method, valid_message.clone()).await;
        assert_eq!(result.0, Code::Ok, "{method}: {}", result.1);
        let mut rejected = 0;
        for seed in 0..mutations::runs(RUNS) * 4 {
            let message = mutations::bytes(&valid_message, &mut SeededRandom::of(seed));
            let (code, error_message) = call(&mut client, method, message.clone()).await;
            let call_description =
                || format!("{method}, seed {seed}: {code:?} {error_message} to {message:02x?}");
            let is_unreadable = error_message.contains("decode") || error_message.contains("read");
            assert!(
                !matches!(code, Code::Unknown | Code::Unavailable)
                    && (code != Code::Internal || is_unreadable),
                "{}",
                call_description()
            );
            assert!(
                code == Code::Ok || !error_message.is_empty(),
                "{}",
                call_description()
            );
            rejected += u64::from(code != Code::Ok);
        }
        assert!(
            rejected > mutations::runs(RUNS),
            "{method}: only {rejected} were rejected"
        );
    }
}
