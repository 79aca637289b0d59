//! Rows that are older than the TTL of their view. The TTL applies when a row is read, so a longer
//! TTL makes older rows visible again.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value as Json, json};
use test_harness::single_node::SingleNode;

fn definitions(ttl: &str) -> String {
    format!(
        "
project: lab
entities:
  - name: thing
    keys: [{{ name: id, type: int64 }}]
views:
  - name: state
    version: 1
    entity: thing
    ttl: {ttl}
    purge_after: 7d
    features:
      - {{ name: a, type: int64 }}
      - {{ name: b, type: string }}
"
    )
}

/// Returns the value and status of each feature of a row.
fn read_cells(node: &SingleNode, id: u64) -> [Json; 2] {
    let row = node.row("state", id);
    ["a", "b"].map(|name| json!([row[name][0], row[name][1]]))
}

#[test]
fn expired_rows_are_outside_max_age_and_become_present_with_a_longer_ttl() {
    let mut node = SingleNode::start();
    node.apply(&definitions("1h"));
    let now = Timestamp::now();
    let two_hours_ago = (now - SignedDuration::from_hours(2)).to_string();
    let now = now.to_string();
    let response = node.write(
        "state",
        json!([
            { "id": 1, "event_time": two_hours_ago, "a": 1, "b": "old" },
            { "id": 2, "event_time": now, "a": 2, "b": "new" },
            { "id": 3, "event_time": two_hours_ago, "a": 3, "b": "old" },
        ]),
    );
    assert_eq!((&response["accepted"], &response["expired"]), (&json!(3), &json!(2)));
    // Only one value of the third row is recent.
    node.write("state", json!([{ "id": 3, "event_time": now, "b": "new" }]));
    let expired = json!([null, "OUTSIDE_MAX_AGE"]);
    let present = |value: Json| json!([value, "PRESENT"]);
    let check_with_short_ttl = |node: &SingleNode| {
        assert_eq!(read_cells(node, 1), [expired.clone(), expired.clone()]);
        assert_eq!(read_cells(node, 2), [present(json!(2)), present(json!("new"))]);
        assert_eq!(read_cells(node, 3), [expired.clone(), present(json!("new"))]);
    };
    check_with_short_ttl(&node);
    let explanation =
        node.run_json(&["explain", "--project", "lab", "--view", "state", "id=3"]).unwrap();
    let cells = &explanation[0]["replicas"][0]["cells"];
    assert_eq!([&cells[0]["status"], &cells[1]["status"]], ["OUTSIDE_MAX_AGE", "PRESENT"]);
    node.kill_and_restart();
    check_with_short_ttl(&node);
    node.apply(&definitions("3h"));
    let check_with_long_ttl = |node: &SingleNode| {
        assert_eq!(read_cells(node, 1), [present(json!(1)), present(json!("old"))]);
        assert_eq!(read_cells(node, 3), [present(json!(3)), present(json!("new"))]);
    };
    check_with_long_ttl(&node);
    node.kill_and_restart();
    check_with_long_ttl(&node);
}
