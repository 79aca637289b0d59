//! Request ids, which make retries safe, and consistency tokens, which let a client read its own
//! writes.

use super::reflection::ReflectionClient;
use serde_json::{Value as Json, json};
use test_harness::single_node::SingleNode;
use tonic::Code;
use uuid::Uuid;

const DEFINITIONS: &str = "
project: lab
entities:
  - name: thing
    keys: [{ name: id, type: int64 }]
views:
  - name: state
    version: 1
    entity: thing
    features:
      - { name: a, type: int64 }
";
const TIME: &str = "2024-03-01T10:00:00Z";

fn start_node() -> SingleNode {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    node
}

fn write_with_id(node: &SingleNode, request_id: &str, rows: Json) -> Json {
    node.post_ok(
        "/v1/write",
        &json!({ "project": "lab", "view": "state", "request_id": request_id, "rows": rows }),
    )
}

#[test]
fn retry_gets_the_original_response_and_its_request_id_is_refused_for_other_rows() {
    let mut node = start_node();
    let id = Uuid::now_v7().to_string();
    node.write("state", json!([{ "id": 2, "event_time": "2024-03-02T00:00:00Z", "a": 20 }]));
    // One row is accepted, one is superseded and one is rejected.
    let rows = json!([
        { "id": 1, "event_time": TIME, "a": 1 },
        { "id": 2, "event_time": TIME, "a": 2 },
        { "id": 3, "event_time": "1969-01-01T00:00:00Z", "a": 3 },
    ]);
    let first_response = write_with_id(&node, &id, rows.clone());
    let read_counts =
        |response: &Json| (response["accepted"].clone(), response["superseded"].clone());
    assert_eq!(read_counts(&first_response), (json!(2), json!(1)), "{first_response}");
    assert_eq!(first_response["request_id"], id.as_str());

    // The row changes before the retry. If the retry were executed again, its row would be
    // superseded.
    node.write("state", json!([{ "id": 1, "event_time": "2024-03-03T00:00:00Z", "a": 100 }]));
    assert_eq!(write_with_id(&node, &id, rows.clone()), first_response);
    node.kill_and_restart();
    assert_eq!(write_with_id(&node, &id, rows), first_response);
    assert_eq!(node.row("state", 1)["a"][0], 100);

    let id = Uuid::now_v7().to_string();
    let first_response =
        write_with_id(&node, &id, json!([{ "id": 7, "event_time": TIME, "a": 1 }]));
    let other_request = json!({
        "project": "lab", "view": "state", "request_id": id.as_str(),
        "rows": [{ "id": 7, "event_time": "2024-03-04T00:00:00Z", "a": 2 }],
    });
    let words = [id.as_str(), "make a new id"];
    node.expect_refusal("/v1/write", &other_request, 400, "REQUEST_ID_REUSED", &words);
    node.kill_and_restart();
    node.expect_refusal("/v1/write", &other_request, 400, "REQUEST_ID_REUSED", &words);
    let same_rows = json!([{ "id": 7, "event_time": TIME, "a": 1 }]);
    assert_eq!(write_with_id(&node, &id, same_rows), first_response);
    assert_eq!(node.row("state", 7)["a"], json!([1, "PRESENT", TIME]));
}

#[test]
fn retried_deletion_gets_the_original_response() {
    let mut node = start_node();
    node.write("state", json!([{ "id": 1, "event_time": TIME, "a": 1 }]));
    let body = json!({
        "project": "lab", "view": "state", "keys": [{ "id": 1 }], "event_time": "2024-03-02T00:00:00Z",
        "request_id": Uuid::now_v7().to_string(),
    });
    let first_response = node.post_ok("/v1/delete", &body);
    assert_eq!(first_response["accepted"], 1, "{first_response}");
    node.write("state", json!([{ "id": 1, "event_time": "2024-03-03T00:00:00Z", "a": 2 }]));
    node.kill_and_restart();
    assert_eq!(node.post_ok("/v1/delete", &body), first_response);
    assert_eq!(node.row("state", 1)["a"][0], 2);
}

#[test]
fn lookup_with_the_token_of_a_write_returns_that_write() {
    let mut node = start_node();
    let mut token = Json::Null;
    for value in 0..150 {
        let id = value % 7;
        let mut body =
            json!({ "project": "lab", "view": "state", "rows": [{ "id": id, "a": value }] });
        if value % 2 == 1 {
            body["token"] = token;
        }
        token = node.post_ok("/v1/write", &body)["token"].clone();
        assert_ne!(token, "");
        let body = json!({ "project": "lab", "features": ["state:a"], "rows": { "id": [id] }, "token": token });
        let response = node.post_ok("/v1/lookup", &body);
        assert_eq!(
            (&response["features"][0]["values"], &response["stale"]),
            (&json!([value]), &json!(false)),
            "{response}"
        );
    }
    node.kill_and_restart();
    let body = json!({ "project": "lab", "features": ["state:a"], "rows": { "id": [149 % 7] }, "token": token });
    assert_eq!(node.post_ok("/v1/lookup", &body)["features"][0]["values"], json!([149]));
}

#[test]
fn token_of_another_cluster_is_refused() {
    let node = start_node();
    let other_node = start_node();
    let token = other_node.write("state", json!([{ "id": 1, "a": 1 }]))["token"].clone();
    let lookup_request =
        json!({ "project": "lab", "features": ["state:a"], "rows": { "id": [1] }, "token": token });
    assert_eq!(
        other_node.post_ok("/v1/lookup", &lookup_request)["features"][0]["values"],
        json!([1])
    );
    node.expect_refusal("/v1/lookup", &lookup_request, 412, "TOKEN_UNKNOWN", &["cluster"]);
    let write_request =
        json!({ "project": "lab", "view": "state", "rows": [{ "id": 1, "a": 1 }], "token": token });
    node.expect_refusal("/v1/write", &write_request, 412, "TOKEN_UNKNOWN", &["cluster"]);
    let invalid_request = json!({ "project": "lab", "features": ["state:a"], "rows": { "id": [1] }, "token": "AAAA" });
    node.expect_refusal("/v1/lookup", &invalid_request, 412, "TOKEN_UNKNOWN", &["token"]);
    let lookup_request = json!({
        "project": "lab", "features": { "names": ["state:a"] }, "rows": [{ "name": "id", "ints": [1] }], "token": token,
    });
    ReflectionClient::connect(&node).expect_refusal(
        "Lookup",
        &lookup_request,
        Code::FailedPrecondition,
        "TOKEN_UNKNOWN",
        &["cluster"],
    );
    let output = node.atoll(&[
        "get",
        "--project",
        "lab",
        "--features",
        "state:a",
        "--rows",
        "id=1",
        "--consistency-token",
        token.as_str().unwrap(),
    ]);
    output.expect_failure(1, &["TOKEN_UNKNOWN"]);
}
