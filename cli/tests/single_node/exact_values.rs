//! Checks that extreme values of every type are read back exactly, through JSON and through gRPC.

use super::reflection::ReflectionClient;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use prost_reflect::Value;
use serde_json::{Value as Json, json};
use test_harness::single_node::SingleNode;

const DEFINITIONS: &str = "
project: lab
entities:
  - name: thing
    keys: [{ name: id, type: int64 }]
views:
  - name: exact
    version: 1
    entity: thing
    features:
      - { name: flag, type: bool }
      - { name: small, type: int32 }
      - { name: whole, type: int64 }
      - { name: single, type: float32 }
      - { name: double, type: float64 }
      - { name: text, type: string }
      - { name: blob, type: bytes }
      - { name: moment, type: timestamp }
      - { name: texts, type: list<string> }
      - { name: doubles, type: list<float64> }
      - { name: vector, type: \"vector<float32, 3>\" }
      - { name: bytes_vector, type: \"vector<int8, 2>\" }
";

/// Returns rows in the JSON form in which the API must return them.
fn expected_rows() -> Vec<Json> {
    let blob = STANDARD.encode([0, 255, 0, 10]);
    vec![
        json!({ "flag": true, "small": i32::MIN, "whole": i64::MIN, "single": "NaN", "double": "NaN", "text": "",
            "blob": "", "moment": "1970-01-01T00:00:00Z", "texts": [], "doubles": [], "vector": [0.0, -1.5, 3.0e38],
            "bytes_vector": [-128, 127] }),
        json!({ "flag": false, "small": i32::MAX, "whole": i64::MAX, "single": "Infinity", "double": "-Infinity",
            "text": "\u{0}\u{1F600}\"\\\n", "blob": blob, "moment": "2024-02-29T23:59:59.999999Z",
            "texts": ["", "a", ""], "doubles": ["NaN", "Infinity", "-Infinity", -0.0, 0.1], "vector": ["NaN", "Infinity", "-Infinity"],
            "bytes_vector": [0, -1] }),
        json!({ "flag": null, "small": null, "whole": null, "single": null, "double": null, "text": null, "blob": null,
            "moment": null, "texts": null, "doubles": null, "vector": null, "bytes_vector": null }),
        json!({ "flag": true, "small": 0, "whole": 9_007_199_254_740_993_i64, "single": 16_777_216.0, "double": f64::MIN_POSITIVE / 4.0,
            "text": "é", "blob": blob, "moment": "1969-12-31T23:59:59.999999Z", "texts": ["x"], "doubles": [f64::MAX, f64::MIN],
            "vector": [-0.0, 1.0e-45, 0.1], "bytes_vector": [1, 2] }),
        json!({ "flag": true, "small": -1, "whole": -1, "single": -0.0, "double": -0.0, "text": "x", "blob": blob,
            "moment": "9999-12-31T23:59:59.999999Z", "texts": ["x"], "doubles": [1.0], "vector": [0.0, 0.0, 0.0], "bytes_vector": [0, 0] }),
    ]
}

fn check_over_http(node: &SingleNode, expected_rows: &[Json]) {
    let ids: Vec<u64> = (0..).take(expected_rows.len()).collect();
    for (id, (found, expected_row)) in
        node.rows("exact", &ids).iter().zip(expected_rows).enumerate()
    {
        for (name, value) in expected_row.as_object().unwrap() {
            let status = if value.is_null() { "NULL_VALUE" } else { "PRESENT" };
            // Compares the JSON text, because as numbers `0.0` and `-0.0` are equal.
            let value_and_status = [found[name][0].to_string(), found[name][1].to_string()];
            let expected_text = if name == "vector" || name == "single" {
                float32_text(value)
            } else {
                value.to_string()
            };
            assert_eq!(
                value_and_status,
                [expected_text, format!("\"{status}\"")],
                "{name} of {id}"
            );
        }
    }
}

/// Returns the JSON text of a value with 32-bit floats. Each float has only the digits that
/// identify it.
fn float32_text(value: &Json) -> String {
    match value {
        Json::Array(items) => {
            format!("[{}]", items.iter().map(float32_text).collect::<Vec<_>>().join(","))
        }
        Json::Number(number) => serde_json::to_string(&(number.as_f64().unwrap() as f32)).unwrap(),
        other => other.to_string(),
    }
}

#[test]
fn extreme_values_are_exact_in_json_and_after_a_restart() {
    let mut node = SingleNode::start();
    node.apply(DEFINITIONS);
    let written_rows = expected_rows();
    let rows_with_ids = (0..).zip(&written_rows).map(|(id, row): (u64, &Json)| {
        let mut row = row.clone();
        row["id"] = json!(id);
        row
    });
    node.write("exact", rows_with_ids.collect());
    check_over_http(&node, &written_rows);
    node.kill_and_restart();
    check_over_http(&node, &written_rows);
}

#[test]
fn commands_write_and_read_the_same_values_as_http() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    let written_rows = expected_rows();
    let lines = (0..).zip(&written_rows).map(|(id, row): (u64, &Json)| {
        let mut row = row.clone();
        row["id"] = json!(id);
        format!("{row}\n")
    });
    let file = node.write_file("rows.jsonl", &lines.collect::<String>());
    node.atoll(&["write", "--project", "lab", "--view", "exact", "--file", file.to_str().unwrap()])
        .expect_success();
    check_over_http(&node, &written_rows);
    let output = node.atoll(&[
        "get",
        "--project",
        "lab",
        "--features",
        "exact:*",
        "--rows",
        "id=0,1,2,3,4,99",
        "--event-times",
        "--output",
        "json",
    ]);
    let response: Json = serde_json::from_str(&output.expect_success()).unwrap();
    let body = json!({
        "project": "lab", "features": ["exact:*"], "rows": { "id": [0, 1, 2, 3, 4, 99] }, "event_times": true,
    });
    let expected = node.post_ok("/v1/lookup", &body);
    // Compares the text, because as numbers `0.0` and `-0.0` are equal.
    assert_eq!(response["features"].to_string(), expected["features"].to_string());
    assert_eq!((&response["rows"], &response["token"]), (&expected["rows"], &expected["token"]));
}

const DOUBLES: [f64; 7] =
    [f64::NAN, f64::INFINITY, f64::NEG_INFINITY, -0.0, f64::MIN_POSITIVE / 4.0, 0.1, f64::MAX];

/// Returns a float in the API's JSON form. Infinity and NaN are strings, because JSON has no number
/// for them.
fn float_to_json(value: f64) -> Json {
    match value {
        value if value.is_nan() => json!("NaN"),
        f64::INFINITY => json!("Infinity"),
        f64::NEG_INFINITY => json!("-Infinity"),
        value => json!(value),
    }
}

fn lookup_bits_over_grpc(client: &ReflectionClient, ids: &[u64]) -> Vec<u64> {
    let request = json!({
        "project": "lab", "features": { "names": ["exact:double"] }, "rows": [{ "name": "id", "ints": ids }],
    });
    let response = client.call("Lookup", &request).unwrap();
    let columns = response.get_field_by_name("columns").unwrap();
    let column = columns.as_list().unwrap()[0].as_message().unwrap();
    let values = column.get_field_by_name("f64").unwrap();
    let to_bits = |value: &Value| value.as_f64().unwrap().to_bits();
    values.as_list().unwrap().iter().map(to_bits).collect()
}

#[test]
fn floats_keep_their_bits_over_grpc_and_json() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    let client = ReflectionClient::connect(&node);
    let json_values = DOUBLES.map(float_to_json);
    let ids: Vec<u64> = (0..).take(DOUBLES.len()).collect();
    let request = json!({
        "project": "lab",
        "writes": [{
            "view": "exact", "keys": [{ "name": "id", "ints": ids }],
            "features": [{ "feature": "double", "type": "TYPE_FLOAT64", "f64": json_values }],
        }],
    });
    let response = client.call_json("Write", &request);
    assert_eq!(response["accepted"], DOUBLES.len(), "{response}");
    let json_ids: Vec<u64> = ids.iter().map(|id| id + 100).collect();
    let rows =
        json_ids.iter().zip(&json_values).map(|(id, value)| json!({ "id": id, "double": value }));
    node.write("exact", rows.collect());
    for ids in [&ids, &json_ids] {
        assert_eq!(lookup_bits_over_grpc(&client, ids), DOUBLES.map(f64::to_bits));
    }
}

#[test]
fn grpc_write_distinguishes_values_nulls_and_unset_cells() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    let request = json!({
        "project": "lab",
        "writes": [{
            "view": "exact", "keys": [{ "name": "id", "ints": [1, 2, 3] }],
            "features": [
                { "feature": "whole", "type": "TYPE_INT64", "i64": [i64::MIN, i64::MAX, 0] },
                { "feature": "text", "type": "TYPE_STRING", "strings": ["", "", ""], "cells": STANDARD.encode([1, 2, 0]) },
            ],
        }],
    });
    let response = ReflectionClient::connect(&node).call_json("Write", &request);
    assert_eq!(response["accepted"], 3, "{response}");
    let rows = node.rows("exact", &[1, 2, 3]);
    let found: Json =
        rows.iter().map(|row| json!([row["whole"][0], row["text"][0], row["text"][1]])).collect();
    let expected =
        json!([[i64::MIN, "", "PRESENT"], [i64::MAX, null, "NULL_VALUE"], [0, null, "NOT_FOUND"],]);
    assert_eq!(found, expected);
}
