//! Invalid requests. Each is refused over gRPC and HTTP with the same reason, the matching status
//! code and a message that names the error. Stored rows do not change.

use super::reflection::ReflectionClient;
use serde_json::{Value as Json, json};
use test_harness::single_node::{SingleNode, check_rejection};
use tonic::Code;

const DEFINITIONS: &str = "
project: lab
entities:
  - name: thing
    keys: [{ name: id, type: int64 }]
  - name: pair
    keys: [{ name: left, type: string }, { name: right, type: int32 }]
views:
  - name: state
    version: 1
    entity: thing
    features:
      - { name: small, type: int32 }
      - { name: text, type: string }
      - { name: vector, type: \"vector<float32, 2>\" }
  - name: link
    version: 1
    entity: pair
    features:
      - { name: weight, type: float64 }
";
const TIME: &str = "2024-03-01T10:00:00Z";
/// One row more than a request may have.
const TOO_MANY_ROWS: usize = 10_001;
const TOO_LONG_KEY: usize = 1_025;

/// A node with one row that no invalid request may change.
pub struct NodeWithRow {
    pub node: SingleNode,
    row: Json,
}

impl NodeWithRow {
    pub fn new() -> Self {
        let node = SingleNode::start();
        node.apply(DEFINITIONS);
        node.write("state", json!([{ "id": 1, "event_time": TIME, "small": 1, "text": "unchanged", "vector": [1, 2] }]));
        let row = node.row("state", 1);
        Self { node, row }
    }

    /// Checks that the row is unchanged, and that it is still unchanged after a restart.
    pub fn check_row_is_unchanged(mut self) {
        assert_eq!(self.node.row("state", 1), self.row);
        self.node.kill_and_restart();
        assert_eq!(self.node.row("state", 1), self.row);
    }

    #[track_caller]
    fn expect_lookup_refusal(&self, change: Json, status: u16, reason: &str, words: &[&str]) {
        let mut body =
            json!({ "project": "lab", "features": ["state:small"], "rows": { "id": [1] } });
        change_fields(&mut body, change);
        self.node.expect_refusal("/v1/lookup", &body, status, reason, words);
    }

    /// Writes this row together with a valid one, and checks that only this row is rejected.
    #[track_caller]
    fn expect_row_rejection(&self, row: Json, reason: &str, field: &str) {
        let body = json!({ "project": "lab", "view": "state", "rows": [row, { "id": 2, "event_time": TIME, "small": 2 }] });
        let response = self.node.post_ok("/v1/write", &body);
        check_rejection(&response, 0, reason, field);
        assert_eq!(response["accepted"], 1, "{response}");
    }
}

/// Sets fields of a request body. A null value removes the field.
fn change_fields(body: &mut Json, change: Json) {
    for (name, value) in change.as_object().unwrap() {
        if value.is_null() {
            body.as_object_mut().unwrap().remove(name);
        } else {
            body[name] = value.clone();
        }
    }
}

#[test]
fn unknown_names_are_refused_with_their_kind() {
    let node_with_row = NodeWithRow::new();
    node_with_row.expect_lookup_refusal(
        json!({ "project": "labb" }),
        404,
        "UNKNOWN_PROJECT",
        &["labb"],
    );
    node_with_row.expect_lookup_refusal(
        json!({ "features": ["stat:small"] }),
        404,
        "UNKNOWN_VIEW",
        &["stat", "state"],
    );
    node_with_row.expect_lookup_refusal(
        json!({ "features": ["state@2:small"] }),
        404,
        "UNKNOWN_VIEW",
        &["state"],
    );
    node_with_row.expect_lookup_refusal(
        json!({ "features": ["state:smal"] }),
        404,
        "UNKNOWN_FEATURE",
        &["smal", "small"],
    );
    node_with_row.expect_lookup_refusal(
        json!({ "features": null, "service": "ranking" }),
        404,
        "UNKNOWN_SERVICE",
        &["ranking"],
    );
    for (change, reason) in [
        (json!({ "project": "labb" }), "UNKNOWN_PROJECT"),
        (json!({ "view": "stat" }), "UNKNOWN_VIEW"),
    ] {
        for (path, rows) in [("/v1/write", "rows"), ("/v1/delete", "keys")] {
            let mut body = json!({ "project": "lab", "view": "state", rows: [{ "id": 1 }] });
            change_fields(&mut body, change.clone());
            node_with_row.node.expect_refusal(path, &body, 404, reason, &[]);
        }
    }
    node_with_row.expect_row_rejection(json!({ "id": 1, "smal": 2 }), "UNKNOWN_FEATURE", "smal");
    node_with_row.check_row_is_unchanged();
}

#[test]
fn unknown_names_are_refused_over_grpc_and_by_commands() {
    let node_with_row = NodeWithRow::new();
    let client = ReflectionClient::connect(&node_with_row.node);
    let rows = json!([{ "name": "id", "ints": [1] }]);
    let lookup_request = |project: &str, features: &str| json!({ "project": project, "features": { "names": [features] }, "rows": rows });
    let check_refusal = |request: &Json, reason: &str| {
        client.expect_refusal("Lookup", request, Code::NotFound, reason, &[]);
    };
    check_refusal(&lookup_request("labb", "state:small"), "UNKNOWN_PROJECT");
    check_refusal(&lookup_request("lab", "stat:small"), "UNKNOWN_VIEW");
    check_refusal(&lookup_request("lab", "state:smal"), "UNKNOWN_FEATURE");
    check_refusal(
        &json!({ "project": "lab", "service": "ranking", "rows": rows }),
        "UNKNOWN_SERVICE",
    );
    let write_request = json!({
        "project": "lab",
        "writes": [{ "view": "state", "keys": rows, "features": [{ "feature": "smal", "type": "TYPE_INT32", "i32": [1] }] }],
    });
    client.expect_refusal("Write", &write_request, Code::NotFound, "UNKNOWN_FEATURE", &["smal"]);
    for (features, reason) in [("stat:small", "UNKNOWN_VIEW"), ("state:smal", "UNKNOWN_FEATURE")] {
        let output = node_with_row.node.atoll(&[
            "get",
            "--project",
            "lab",
            "--features",
            features,
            "--rows",
            "id=1",
        ]);
        output.expect_failure(1, &[reason]);
    }
    node_with_row.check_row_is_unchanged();
}

#[test]
fn invalid_join_keys_are_refused_in_lookups() {
    let node_with_row = NodeWithRow::new();
    node_with_row.expect_lookup_refusal(
        json!({ "rows": { "id": ["one"] } }),
        400,
        "WRONG_TYPE",
        &["id", "int64"],
    );
    node_with_row.expect_lookup_refusal(
        json!({ "rows": { "id": [1.5] } }),
        400,
        "WRONG_TYPE",
        &["id", "int64"],
    );
    node_with_row.expect_lookup_refusal(
        json!({ "rows": { "id": [[1]] } }),
        400,
        "WRONG_TYPE",
        &["id"],
    );
    node_with_row.expect_lookup_refusal(
        json!({ "rows": { "ident": [1] } }),
        400,
        "MISSING_KEY",
        &["id"],
    );
    let link_lookup = |left: Json, right: Json| json!({ "features": ["link:weight"], "rows": { "left": left, "right": right } });
    node_with_row.expect_lookup_refusal(
        link_lookup(json!(["a", "b"]), json!([1])),
        400,
        "UNEQUAL_LENGTHS",
        &["left", "right"],
    );
    node_with_row.expect_lookup_refusal(
        link_lookup(json!(["a"]), json!([i64::from(i32::MAX) + 1])),
        400,
        "WRONG_TYPE",
        &["right", "int32"],
    );
    node_with_row.expect_lookup_refusal(
        link_lookup(json!(["a".repeat(TOO_LONG_KEY)]), json!([1])),
        400,
        "TOO_LARGE",
        &["1024"],
    );
    let ids: Vec<usize> = (0..TOO_MANY_ROWS).collect();
    node_with_row.expect_lookup_refusal(
        json!({ "rows": { "id": ids } }),
        400,
        "TOO_MANY_ROWS",
        &["10000"],
    );
    let rows: Vec<Json> = ids.iter().map(|id| json!({ "id": id, "small": 1 })).collect();
    let body = json!({ "project": "lab", "view": "state", "rows": rows });
    node_with_row.node.expect_refusal("/v1/write", &body, 400, "TOO_MANY_ROWS", &["10000"]);
    assert_eq!(node_with_row.node.row("state", 2)["small"][1], "NOT_FOUND");

    node_with_row.check_row_is_unchanged();
}

#[test]
fn rows_with_invalid_join_keys_are_rejected_and_others_written() {
    let node_with_row = NodeWithRow::new();
    node_with_row.expect_row_rejection(json!({ "id": "one", "small": 2 }), "WRONG_TYPE", "id");
    node_with_row.expect_row_rejection(json!({ "small": 2 }), "MISSING_KEY", "id");
    let body = json!({ "project": "lab", "view": "link", "rows": [
        { "left": "a".repeat(TOO_LONG_KEY), "right": 1, "weight": 1 }, { "left": "a", "right": 1, "weight": 1 },
    ] });
    let response = node_with_row.node.post_ok("/v1/write", &body);
    assert_eq!(
        (&response["accepted"], &response["rejected"][0]["reason"]),
        (&json!(1), &json!("TOO_LARGE")),
        "{response}"
    );

    node_with_row.check_row_is_unchanged();
}

#[test]
fn invalid_columns_are_refused_over_grpc() {
    let node_with_row = NodeWithRow::new();
    let ids: Vec<usize> = (0..TOO_MANY_ROWS).collect();
    let client = ReflectionClient::connect(&node_with_row.node);
    let lookup_request = |rows: Json| json!({ "project": "lab", "features": { "names": ["state:small"] }, "rows": rows });
    let check_refusal = |rows: Json, reason: &str| {
        client.expect_refusal("Lookup", &lookup_request(rows), Code::InvalidArgument, reason, &[]);
    };
    check_refusal(json!([{ "name": "id", "strings": ["one"] }]), "WRONG_TYPE");
    check_refusal(json!([]), "MISSING_KEY");
    check_refusal(
        json!([{ "name": "id", "ints": [1, 2] }, { "name": "more", "ints": [1] }]),
        "UNEQUAL_LENGTHS",
    );
    check_refusal(json!([{ "name": "id", "ints": ids }]), "TOO_MANY_ROWS");
    let write_request = json!({
        "project": "lab",
        "writes": [{ "view": "state", "keys": [{ "name": "id", "ints": [1, 2] }],
            "features": [{ "feature": "small", "type": "TYPE_INT32", "i32": [1] }] }],
    });
    client.expect_refusal(
        "Write",
        &write_request,
        Code::InvalidArgument,
        "UNEQUAL_LENGTHS",
        &["small"],
    );
    node_with_row.check_row_is_unchanged();
}

#[test]
fn values_of_wrong_types_reject_only_their_row() {
    let node_with_row = NodeWithRow::new();
    for (feature, value) in [
        ("small", json!(i64::from(i32::MAX) + 1)),
        ("small", json!(1.5)),
        ("small", json!("many")),
        ("small", json!(true)),
        ("text", json!(1)),
        ("vector", json!([1])),
        ("vector", json!([1, "two"])),
        ("vector", json!(1)),
    ] {
        node_with_row.expect_row_rejection(
            json!({ "id": 1, "event_time": "2024-03-02T00:00:00Z", feature: value }),
            "WRONG_TYPE",
            feature,
        );
    }
    // A value may have at most 256 KiB.
    let long_text = "x".repeat((256 << 10) + 1);
    node_with_row.expect_row_rejection(
        json!({ "id": 1, "event_time": "2024-03-02T00:00:00Z", "text": long_text }),
        "TOO_LARGE",
        "text",
    );
    let write_request = json!({
        "project": "lab",
        "writes": [{ "view": "state", "keys": [{ "name": "id", "ints": [1] }],
            "features": [{ "feature": "small", "type": "TYPE_STRING", "strings": ["1"] }] }],
    });
    ReflectionClient::connect(&node_with_row.node).expect_refusal(
        "Write",
        &write_request,
        Code::InvalidArgument,
        "WRONG_TYPE",
        &["small", "int32"],
    );
    node_with_row.check_row_is_unchanged();
}

#[test]
fn event_times_in_the_future_or_before_1971_reject_only_their_row() {
    let node_with_row = NodeWithRow::new();
    let an_hour_ahead = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(1);
    let an_hour_ahead_micros = an_hour_ahead.as_microsecond();
    let an_hour_ago_micros = an_hour_ahead_micros - 7_200_000_000;
    let an_hour_ahead = an_hour_ahead.to_string();
    node_with_row.expect_row_rejection(
        json!({ "id": 1, "event_time": an_hour_ahead, "small": 2 }),
        "EVENT_TIME_IN_FUTURE",
        "event_time",
    );
    node_with_row.expect_row_rejection(
        json!({ "id": 1, "event_time": "1969-12-31T23:59:59Z", "small": 2 }),
        "EVENT_TIME_TOO_OLD",
        "event_time",
    );
    node_with_row.expect_row_rejection(
        json!({ "id": 1, "event_time": "yesterday", "small": 2 }),
        "WRONG_TYPE",
        "event_time",
    );
    let write_request = json!({
        "project": "lab",
        "writes": [{ "view": "state", "keys": [{ "name": "id", "ints": [1, 2, 3] }], "event_times_us": [an_hour_ahead_micros, -1, an_hour_ago_micros],
            "features": [{ "feature": "small", "type": "TYPE_INT32", "i32": [1, 2, 3] }] }],
    });
    let response =
        ReflectionClient::connect(&node_with_row.node).call_json("Write", &write_request);
    let reasons: Vec<_> = response["rejected"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| (&row["row"], &row["reason"]))
        .collect();
    let expected =
        [(json!(0), json!("EVENT_TIME_IN_FUTURE")), (json!(1), json!("EVENT_TIME_TOO_OLD"))];
    assert_eq!(
        reasons,
        expected.iter().map(|(row, reason)| (row, reason)).collect::<Vec<_>>(),
        "{response}"
    );
    assert_eq!(response["accepted"], 1, "{response}");
    let delete_request = json!({ "project": "lab", "view": "state", "keys": [{ "id": 1 }], "event_time": an_hour_ahead });
    let (status, response) = node_with_row.node.post("/v1/delete", &delete_request);
    let rejection_reason = &response["rejected"][0]["reason"];
    assert!(status == 400 && rejection_reason == "EVENT_TIME_IN_FUTURE", "{status} {response}");
    node_with_row.check_row_is_unchanged();
}
