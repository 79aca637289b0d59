//! Writes whose merged rows need far more space than one log entry has.

use serde_json::{Value as Json, json};
use test_harness::single_node::{SingleNode, check_rejection};

const DEFINITIONS: &str = "
project: lab
entities:
  - { name: thing, keys: [{ name: home, type: int64 }, { name: id, type: int64 }], shard_by: [home] }
views:
  - { name: state, entity: thing, features: [{ name: a, type: string }, { name: b, type: string }, { name: c, type: string }, { name: d, type: string }] }
";
/// All rows belong to one shard, because the entity is sharded by `home` and all rows have the same
/// `home`.
const ROWS: usize = 10_000;
const KIB: usize = 1 << 10;
const WRITE_PATH: &str = "/v1/write";

fn create_request(id: &str, second: u64, rows: Vec<Json>) -> Json {
    let rows_with_time = rows.into_iter().map(|mut row| {
        row["event_time"] = json!(format!("2024-03-01T10:00:0{second}Z"));
        row["home"] = json!(1);
        row
    });
    json!({
        "project": "lab", "view": "state", "request_id": id, "deadline": "60s",
        "rows": rows_with_time.collect::<Vec<Json>>(),
    })
}

fn feature_text(feature: &str, id: usize) -> String {
    format!("{feature}{id}").repeat(KIB).chars().take(KIB).collect()
}

fn create_rows(feature: &str) -> Vec<Json> {
    let row = |id: usize| json!({ "id": id, feature: feature_text(feature, id) });
    (0..ROWS).map(row).collect()
}

fn check_values(node: &SingleNode) {
    for first_id in (0..ROWS).step_by(1_000) {
        let ids: Vec<usize> = (first_id..first_id + 1_000).collect();
        let body = json!({
            "project": "lab", "features": ["state:a", "state:b"], "shared": { "home": 1 },
            "rows": { "id": ids }, "deadline": "20s",
        });
        let response = node.post_ok("/v1/lookup", &body);
        for (column, feature) in response["features"].as_array().unwrap().iter().zip(["a", "b"]) {
            let expected: Vec<String> = ids.iter().map(|id| feature_text(feature, *id)).collect();
            assert!(column["values"] == json!(expected), "{feature} from {first_id} on");
        }
    }
}

#[test]
fn one_write_updates_ten_thousand_large_rows() {
    let mut node = SingleNode::start();
    node.apply(DEFINITIONS);
    let request_ids = [(); 2].map(|()| uuid::Uuid::now_v7().to_string());
    node.post_ok(WRITE_PATH, &create_request(&request_ids[0], 1, create_rows("a")));
    let body = create_request(&request_ids[1], 2, create_rows("b"));
    let response = node.post_ok(WRITE_PATH, &body);
    let read_outcome = |response: &Json| {
        (
            response["accepted"].clone(),
            response["rejected"].clone(),
            response["unknown"].clone(),
            response["token"].clone(),
        )
    };
    assert_eq!(response["accepted"], ROWS, "{}", response["rejected"][0]);
    check_values(&node);
    assert_eq!(read_outcome(&node.post_ok(WRITE_PATH, &body)), read_outcome(&response));
    node.kill_and_restart();
    check_values(&node);
    assert_eq!(
        read_outcome(&node.post_ok(WRITE_PATH, &body)),
        read_outcome(&response),
        "after a restart"
    );
}

#[test]
fn row_larger_than_a_log_entry_is_rejected_and_others_are_accepted() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    let large_text = |letter: &str| letter.repeat(250 << 10);
    let new_request_id = || uuid::Uuid::now_v7().to_string();
    let row = json!({ "id": 7, "a": large_text("a"), "b": large_text("b"), "c": large_text("c") });
    let response = node.post_ok(WRITE_PATH, &create_request(&new_request_id(), 1, vec![row]));
    assert_eq!(response["accepted"], 1, "{response}");
    let rows = vec![
        json!({ "id": 1, "a": "x" }),
        json!({ "id": 7, "d": large_text("d") }),
        json!({ "id": 2, "a": "y" }),
    ];
    let response = node.post_ok(WRITE_PATH, &create_request(&new_request_id(), 2, rows));
    check_rejection(&response, 1, "TOO_LARGE", "");
    assert_eq!(response["accepted"], 2, "{response}");
    // The merged row would have 1,000 KiB. This write replaces 500 of the row's 750 KiB, and this
    // does not fit into an entry either.
    let rows = vec![json!({ "id": 7, "a": large_text("e"), "b": large_text("f") })];
    let (status, response) = node.post(WRITE_PATH, &create_request(&new_request_id(), 3, rows));
    assert_eq!(status, 400, "{response}");
    check_rejection(&response, 0, "TOO_LARGE", "");
    let message = response["rejected"][0]["message"].as_str().unwrap();
    assert!(message.contains("together"), "{message}");
}
