//! Checks that hold for every body of a request. The fuzz targets use them too.

// The fuzz targets cannot depend on `test-harness`, which would build a Kafka client for them.

use super::{GatewayHarness, catalog};
use axum::http::uri::PathAndQuery;
use gateway::{FeastCompatibility, FeastConfig};
use serde_json::{Value, json};
use tonic::{Code, Request, client::Grpc, transport::Channel};
use wire::codec::BytesCodec;

/// The paths that take JSON, each with a valid body.
pub const JSON_BODIES: [(&str, &str); 6] = [
    ("/v1/lookup", include_str!("../corpus/lookup.json")),
    ("/v1/write", include_str!("../corpus/write.json")),
    ("/v1/delete", include_str!("../corpus/delete.json")),
    ("/get-online-features", include_str!("../corpus/feast-get.json")),
    ("/push", include_str!("../corpus/feast-push.json")),
    ("/write-to-online-store", include_str!("../corpus/feast-write.json")),
];

/// A gateway that also serves Feast's API.
pub fn feast_harness() -> GatewayHarness {
    let feast = FeastConfig { project: Some("shop".into()), compat: FeastCompatibility::Spec };
    GatewayHarness::with_feast(catalog::shop(), feast)
}

/// Returns whether an error response has a message. Atoll's is in `error`; Feast's is in `detail`
/// or is the whole body.
fn has_message(response: &str) -> bool {
    let body: Value = serde_json::from_str(response).unwrap();
    let atoll_message = body.pointer("/error/message");
    let message = atoll_message.or_else(|| body.get("detail")).unwrap_or(&body);
    !matches!(message, Value::Null) && *message != json!("") && *message != json!([])
}

/// Posts a body, and checks that it is accepted or refused as documented. Returns whether it was
/// accepted.
pub async fn check_json(harness: &GatewayHarness, path: &str, body: &str) -> bool {
    // `exchange` also checks the response and accepted requests against `/openapi.json`.
    let (status, response) = harness.exchange("POST", path, body).await;
    // Feast's own server responds with 500 if a feature is named twice.
    let is_feast_error = status == 500 && response.contains("FeatureNameCollisionError");
    let is_documented =
        (status < 500 || is_feast_error) && (status < 400 || has_message(&response));
    assert!(is_documented, "{path}: {status} {response} to {body}");
    status < 400
}

/// Calls a method with these bytes, and checks that they are accepted or refused with a reason.
/// Returns whether they were accepted.
pub async fn check_grpc(client: &mut Grpc<Channel>, method: &str, message: &[u8]) -> bool {
    client.ready().await.unwrap();
    let path = format!("/atoll.v1.FeatureService/{method}");
    let path = PathAndQuery::from_maybe_shared(path).unwrap();
    let Err(status) = client.unary(Request::new(message.to_vec().into()), path, BytesCodec).await
    else {
        return true;
    };
    let reason = status.message();
    let is_refusal = match status.code() {
        Code::Unknown | Code::Unavailable => false,
        Code::Internal => reason.contains("decode") || reason.contains("read"),
        _ => !reason.is_empty(),
    };
    assert!(is_refusal, "{method}: {status} to {message:02x?}");
    false
}
