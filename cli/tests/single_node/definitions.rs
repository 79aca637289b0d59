//! Changes of definitions while rows exist. A plan shows the changes before they are applied, and
//! incompatible changes are refused.

use serde_json::{Value as Json, json};
use test_harness::{process::CommandOutput, single_node::SingleNode};

const DEFINITIONS_HEAD: &str = "
project: lab
entities:
  - name: thing
    keys: [{ name: id, type: int64 }]
views:
  - name: state
    version: 1
    entity: thing
    features:
";
const OLD_FEATURES: &str = "
      - { name: count, type: int32 }
      - { name: label, type: string }
";
const NEW_FEATURES: &str = "
      - { name: count, type: int64 }
      - { name: label, type: string, deprecated: true }
      - { name: score, type: float64, default: 0.5 }
";
const INCOMPATIBLE_FEATURES: &str = "
      - { name: count, type: int64 }
      - { name: label, type: int64 }
";
const FEATURES: [&str; 3] = ["count", "label", "score"];
const TIME: &str = "2024-03-01T10:00:00Z";

fn definitions(features: &str) -> String {
    format!("{DEFINITIONS_HEAD}{features}")
}

fn run_plan(node: &SingleNode, features: &str) -> CommandOutput {
    let file = node.write_file("planned.yaml", &definitions(features));
    node.atoll(&["plan", "--output", "json", file.to_str().unwrap()])
}

fn read_revision(node: &SingleNode) -> u64 {
    let (_, text) = test_harness::http::get(node.http_port(), "/v1/registry/projects/lab").unwrap();
    serde_json::from_str::<Json>(&text).unwrap()["revision"].as_u64().unwrap()
}

/// Returns the name, type, values and statuses of each feature. `*` does not include deprecated
/// features.
fn look_up(node: &SingleNode, features: &[&str], ids: &[u64]) -> Json {
    let features: Vec<String> = features.iter().map(|name| format!("state:{name}")).collect();
    let body = json!({ "project": "lab", "features": features, "rows": { "id": ids } });
    let response = node.post_ok("/v1/lookup", &body);
    let results = response["features"].as_array().unwrap().iter().map(|column| {
        let name = column["name"].as_str().unwrap().split(':').nth(1);
        json!([name, column["type"], column["values"], column["statuses"]])
    });
    results.collect()
}

/// Starts a node with the features [`OLD_FEATURES`] and two rows. Returns the node and the result of a
/// lookup of these rows.
fn start_node() -> (SingleNode, Json) {
    let node = SingleNode::start();
    node.apply(&definitions(OLD_FEATURES));
    node.write(
        "state",
        json!([
            { "id": 1, "event_time": TIME, "count": i32::MAX, "label": "one" },
            { "id": 2, "event_time": TIME, "count": -7, "label": null },
        ]),
    );
    let expected = json!([
        ["count", "int32", [i32::MAX, -7], ["PRESENT", "PRESENT"]],
        ["label", "string", ["one", null], ["PRESENT", "NULL_VALUE"]],
    ]);
    assert_eq!(look_up(&node, &["count", "label"], &[1, 2]), expected);
    (node, expected)
}

#[test]
fn plan_lists_all_changes_and_applies_none() {
    let (node, initial_rows) = start_node();
    let revision_before = read_revision(&node);
    let planned_changes: Json =
        serde_json::from_str(&run_plan(&node, NEW_FEATURES).expect_success()).unwrap();
    let revision_and_errors = [&planned_changes["base_revision"], &planned_changes["errors"]];
    assert_eq!(revision_and_errors, [&json!(revision_before), &json!([])], "{planned_changes}");
    let changes = planned_changes["changes"].as_array().unwrap();
    let summarize = |change: &Json| {
        let keys = ["action", "object", "field", "from", "to", "breaks_readers"];
        json!(keys.map(|key| change[key].clone()))
    };
    let expected = json!([
        ["alter", "feature state@1:count", "type", "int32", "int64", false],
        ["deprecate", "feature state@1:label", "", null, null, false],
        ["create", "feature state@1:score", "", null, "float64, default 0.5", false],
    ]);
    assert_eq!(changes.iter().map(summarize).collect::<Json>(), expected, "{planned_changes}");
    assert_eq!(read_revision(&node), revision_before);
    assert_eq!(look_up(&node, &["count", "label"], &[1, 2]), initial_rows);
    let lookup = json!({ "project": "lab", "features": ["state:score"], "rows": { "id": [1] } });
    node.expect_refusal("/v1/lookup", &lookup, 404, "UNKNOWN_FEATURE", &["score"]);
}

#[test]
fn rows_stay_readable_when_features_are_added_widened_or_deprecated() {
    let (mut node, _) = start_node();
    let revision_before = read_revision(&node);
    node.apply(&definitions(NEW_FEATURES));
    assert!(read_revision(&node) > revision_before);
    let expected = json!([
        ["count", "int64", [i32::MAX, -7], ["PRESENT", "PRESENT"]],
        ["label", "string", ["one", null], ["PRESENT", "NULL_VALUE"]],
        ["score", "float64", [0.5, 0.5], ["NOT_FOUND", "NOT_FOUND"]],
    ]);
    assert_eq!(look_up(&node, &FEATURES, &[1, 2]), expected);
    node.kill_and_restart();
    assert_eq!(look_up(&node, &FEATURES, &[1, 2]), expected);
    let current_features = look_up(&node, &["*"], &[1, 2]);
    assert_eq!(current_features, json!([expected[0], expected[2]]));

    // New rows use the new features. A partial update does not change the other values of an old
    // row.
    node.write(
        "state",
        json!([
            { "id": 2, "event_time": "2024-03-02T00:00:00Z", "score": 2.5 },
            { "id": 3, "event_time": TIME, "count": i64::MAX, "label": "three" },
        ]),
    );
    let expected = json!([
        ["count", "int64", [-7, i64::MAX], ["PRESENT", "PRESENT"]],
        ["label", "string", [null, "three"], ["NULL_VALUE", "PRESENT"]],
        ["score", "float64", [2.5, 0.5], ["PRESENT", "NOT_FOUND"]],
    ]);
    assert_eq!(look_up(&node, &FEATURES, &[2, 3]), expected);
    node.kill_and_restart();
    assert_eq!(look_up(&node, &FEATURES, &[2, 3]), expected);
    let new_plan: Json =
        serde_json::from_str(&run_plan(&node, NEW_FEATURES).expect_success()).unwrap();
    assert_eq!(new_plan["changes"], json!([]));
}

#[test]
fn incompatible_change_is_refused_with_reason_and_solution() {
    let node = SingleNode::start();
    node.apply(&definitions(OLD_FEATURES));
    node.write("state", json!([{ "id": 1, "event_time": TIME, "count": 1, "label": "one" }]));
    let row = node.row("state", 1);
    let initial_revision = read_revision(&node);

    let output = run_plan(&node, INCOMPATIBLE_FEATURES);
    assert_eq!(output.status, Some(1), "{output:?}");
    let errors: Json = serde_json::from_str::<Json>(&output.stdout).unwrap()["errors"].clone();
    assert_eq!(errors[0]["reason"], "INCOMPATIBLE_CHANGE", "{errors}");
    let message = errors[0]["message"].as_str().unwrap();
    assert!(message.contains("label") && message.contains("version"), "{message}");

    let file = node.write_file("refused.yaml", &definitions(INCOMPATIBLE_FEATURES));
    let file = file.to_str().unwrap();
    node.atoll(&["apply", "--yes", file])
        .expect_failure(1, &["INCOMPATIBLE_CHANGE", "label", "version"]);
    let body = json!({ "files": [{ "name": "refused.yaml", "text": definitions(INCOMPATIBLE_FEATURES) }] });
    node.expect_refusal(
        "/v1/registry/apply",
        &body,
        412,
        "INCOMPATIBLE_CHANGE",
        &["label", "version"],
    );
    let body = json!({ "files": [{ "name": "moved.yaml", "text": definitions(NEW_FEATURES) }], "expect_revision": initial_revision - 1 });
    node.expect_refusal(
        "/v1/registry/apply",
        &body,
        409,
        "REVISION_CHANGED",
        &[&initial_revision.to_string()],
    );
    assert_eq!((node.row("state", 1), read_revision(&node)), (row, initial_revision));
}

#[test]
fn applied_definitions_are_usable_in_the_next_request() {
    let node = SingleNode::start();
    for round in 0..40 {
        let text =
            definitions(OLD_FEATURES).replace("name: state", &format!("name: state_{round}"));
        let body = json!({ "files": [{ "name": "round.yaml", "text": text }] });
        node.post_ok("/v1/registry/apply", &body);
        let rows = json!([{ "id": 1, "event_time": TIME, "count": round }]);
        node.write(&format!("state_{round}"), rows);
    }
}

#[test]
fn objects_missing_from_a_file_remain_without_prune() {
    let node = SingleNode::start();
    node.apply(&definitions(OLD_FEATURES));
    node.write("state", json!([{ "id": 1, "event_time": TIME, "count": 1, "label": "one" }]));
    let row = node.row("state", 1);
    node.apply(
        "project: lab\nentities:\n  - name: other\n    keys: [{ name: id, type: string }]\n",
    );
    assert_eq!(node.row("state", 1), row);
}
