//! Quotas that are set by a command and enforced by the gateway.

use serde_json::{Value as Json, json};
use std::{
    thread::sleep,
    time::{Duration, Instant},
};
use test_harness::single_node::SingleNode;

const DEFINITIONS: &str = "
project: lab
entities:
  - { name: thing, keys: [{ name: id, type: int64 }] }
views:
  - { name: state, entity: thing, ttl: none, features: [{ name: count, type: int64 }] }
";

fn lookup(node: &SingleNode) -> (u16, Json) {
    let body = json!({ "project": "lab", "features": ["state:count"], "rows": { "id": [1] } });
    node.post("/v1/lookup", &body)
}

fn write_rows(node: &SingleNode, row_count: i64) -> (u16, Json) {
    let rows: Json = (0..row_count).map(|id| json!({ "id": id, "count": id })).collect();
    node.post("/v1/write", &json!({ "project": "lab", "view": "state", "rows": rows }))
}

/// Repeats a call until the quota refuses it. Returns the number of successful calls and the
/// refusal.
fn call_until_refused(mut call: impl FnMut() -> (u16, Json)) -> (usize, Json) {
    for success_count in 0..10_000 {
        match call() {
            (200, _) => {}
            (429, refusal) => return (success_count, refusal),
            other => panic!("{other:?}"),
        }
    }
    panic!("the quota refused none of 10,000 calls");
}

#[test]
fn quota_limits_the_requests_of_a_project() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    assert_eq!(write_rows(&node, 1).0, 200);
    let output = node.atoll(&["quota", "set", "lab", "--lookups-per-second", "20"]);
    assert!(output.expect_success().contains("project lab is limited to 20 lookups a second"));

    let started = Instant::now();
    let (success_count, refusal) = call_until_refused(|| lookup(&node));
    // The quota of one second is available at once, and more becomes available during the calls.
    let maximum = 21.0 + started.elapsed().as_secs_f64() * 20.0;
    assert!((1..=maximum as usize).contains(&success_count), "{success_count} of {maximum}");
    assert_eq!(refusal["error"]["reason"], "QUOTA");
    let message = refusal["error"]["message"].as_str().unwrap();
    assert!(message.contains("20 lookups a second"), "{message}");
    // The quota recovers with time. Writes have no quota yet.
    assert_eq!(write_rows(&node, 100).0, 200);
    sleep(Duration::from_millis(300));
    assert_eq!(lookup(&node).0, 200);

    let arguments =
        ["quota", "set", "lab", "--rows-per-second", "50", "--lookups-per-second", "none"];
    node.atoll(&arguments).expect_success();
    let text = node.atoll(&["quota", "list", "--output", "json"]).expect_success();
    let quota: Json = serde_json::from_str(&text).unwrap();
    assert_eq!(
        quota,
        json!({
            "project": "lab", "lookups_per_second": null, "rows_per_second": 50, "bytes_per_second": null,
            "stored_rows": null, "stored_bytes": null
        })
    );
    // A write larger than the quota succeeds. It uses the quota of the following seconds, so the
    // next write is refused.
    assert_eq!(write_rows(&node, 500).0, 200);
    let (status, refusal) = write_rows(&node, 1);
    assert_eq!((status, &refusal["error"]["reason"]), (429, &json!("QUOTA")));
    assert_eq!(lookup(&node).0, 200);
    node.atoll(&["quota", "set", "lab", "--rows-per-second", "none"]).expect_success();
    assert_eq!(write_rows(&node, 1).0, 200);
}

#[test]
fn invalid_quota_is_refused_with_a_reason() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    let check_refusal = |arguments: &[&str], words: &str| {
        node.atoll(arguments).expect_failure(1, &[words]);
    };
    let set_quota = |project, limit, amount| ["quota", "set", project, limit, amount];
    check_refusal(&set_quota("lap", "--lookups-per-second", "1"), "there is no project lap");
    check_refusal(&set_quota("lab", "--rows-per-second", "0"), "would refuse everything");
}

#[test]
fn quota_on_bytes_applies_to_exports() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    assert_eq!(write_rows(&node, 5_000).0, 200);
    // The first page takes the quota of minutes, so the next one cannot wait for it.
    node.atoll(&["quota", "set", "lab", "--bytes-per-second", "1"]).expect_success();
    let folder = node.file("export");
    let to = folder.to_str().unwrap();
    let export = ["export", "--project", "lab", "--view", "state", "--to", to];
    node.atoll(&export).expect_failure(1, &["quota of 1 bytes a second"]);
    node.atoll(&["quota", "set", "lab", "--bytes-per-second", "100KiB"]).expect_success();
    node.atoll(&export).expect_success();
}
