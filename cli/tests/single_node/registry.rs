//! `atoll registry` and the commands that belong to it: export, history, rollback and prune.

use serde_json::{Value as Json, json};
use test_harness::single_node::SingleNode;

const DEFINITIONS: &str = "
project: lab
entities:
  - name: thing
    keys: [{ name: id, type: int64 }]
    owner: a team
views:
  - name: state
    entity: thing
    ttl: 30d
    owner: growth
    description: what it is
    tags: [core]
    freshness: 10m
    features:
      - { name: count, type: int32, default: 0, description: how many }
      - { name: label, type: string }
services:
  - { name: feed, features: [\"state:*\"], owner: ml, description: the feed }
";

fn run_for_json(node: &SingleNode, arguments: &[&str]) -> Json {
    let arguments: Vec<&str> = arguments.iter().copied().chain(["--output", "json"]).collect();
    let text = node.atoll(&arguments).expect_success();
    serde_json::from_str(&text).unwrap()
}

fn definitions_with_new_feature() -> String {
    DEFINITIONS.replace("services:", "      - { name: score, type: float64 }\nservices:")
}

#[test]
fn exported_definitions_plan_without_changes() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    node.apply(&definitions_with_new_feature());
    let exported = node.atoll(&["registry", "export"]).expect_success();
    assert!(exported.contains("columns:"), "{exported}");
    let file = node.write_file("exported.yaml", &exported);
    for prune in [&[][..], &["--prune"]] {
        let arguments: Vec<&str> =
            ["plan", file.to_str().unwrap()].into_iter().chain(prune.iter().copied()).collect();
        let plan = run_for_json(&node, &arguments);
        assert_eq!((&plan["changes"], &plan["errors"]), (&json!([]), &json!([])));
    }
    let service = run_for_json(&node, &["registry", "show", "feed"]);
    assert_eq!(service["columns"], json!(["state@1:count", "state@1:label"]));
    assert_eq!(service["definition"]["features"], json!(["state:*"]));
    assert_eq!(service["definition"]["owner"], "ml");
    let view = run_for_json(&node, &["registry", "show", "state"]);
    let details = ["owner", "description", "tags", "freshness"]
        .map(|field| view["definition"][field].clone());
    assert_eq!(json!(details), json!(["growth", "what it is", ["core"], "10m"]));
    assert_eq!(view["read_by"], json!(["feed"]));
    let revisions_until_change = |object: &Json| {
        let read_number = |field: &str| object[field].as_u64().unwrap();
        read_number("changed_revision") - read_number("revision")
    };
    assert_eq!((revisions_until_change(&view), revisions_until_change(&service)), (1, 0));
    node.atoll(&["registry", "show", "stat"])
        .expect_failure(1, &["did you mean state@1?", "UNKNOWN_VIEW"]);
}

#[test]
fn rollback_requires_confirmation_and_restores_the_definitions() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    let revision =
        run_for_json(&node, &["registry", "show", "state"])["revision"].as_u64().unwrap();
    let first_revision = revision.to_string();
    let folder = tempfile::tempdir().unwrap();
    let shorter = folder.path().join("shorter.yaml");
    std::fs::write(&shorter, definitions_with_new_feature().replace("ttl: 30d", "ttl: 7d"))
        .unwrap();
    let shorter = shorter.to_str().unwrap();
    node.atoll(&["apply", "--yes", shorter]).expect_failure(1, &["--break-readers"]);
    node.run_json(&["apply", "--yes", "--break-readers", shorter]).unwrap();
    let old_file = node.write_file("stale.yaml", DEFINITIONS);
    node.atoll(&[
        "apply",
        "--yes",
        "--expect-revision",
        &first_revision,
        old_file.to_str().unwrap(),
    ])
    .expect_failure(1, &["REVISION_CHANGED", "ttl 30d → 7d", "plan again"]);

    node.atoll(&["registry", "rollback", &first_revision])
        .expect_failure(1, &["there is no terminal to ask on"]);
    let rollback_report = run_for_json(&node, &["registry", "rollback", &first_revision, "--yes"]);
    assert_eq!(rollback_report["revision"].as_u64(), Some(revision + 2));
    let summaries: Vec<&Json> = rollback_report["changes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|change| &change["summary"])
        .collect();
    let expected = ["alter view state@1: ttl 7d → 30d", "deprecate feature state@1:score"];
    assert_eq!(json!(summaries), json!(expected));
    let history = node.atoll(&["registry", "history", "--output", "json"]).expect_success();
    let newest_change: Json = serde_json::from_str(history.lines().next().unwrap()).unwrap();
    assert_eq!(newest_change["changes"], json!(expected));
    assert_eq!(
        (&newest_change["revision"], &newest_change["author"]),
        (&rollback_report["revision"], &json!("anonymous"))
    );

    // A widened type cannot be rolled back, but the older definitions can still be exported.
    let third_revision = (revision + 2).to_string();
    node.apply(&DEFINITIONS.replace("type: int32", "type: int64"));
    node.atoll(&["registry", "rollback", &third_revision, "--yes"])
        .expect_failure(1, &["INCOMPATIBLE_CHANGE", "may hold values", "--revision"]);
    let exported =
        node.atoll(&["registry", "export", "--revision", &third_revision]).expect_success();
    assert!(exported.contains("int32"), "{exported}");
}

#[test]
fn objects_with_readers_are_removed_only_with_break_readers() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    let without_views = DEFINITIONS.split("views:").next().unwrap();
    let file = node.write_file("bare.yaml", without_views);
    let file = file.to_str().unwrap();
    let plan = run_for_json(&node, &["plan", "--prune", file]);
    assert_eq!(plan["breaks_readers"], true);
    assert_eq!(plan["changes"][1]["object"], "view state@1");
    assert_eq!(plan["changes"][1]["read_by"], json!(["feed"]));
    node.atoll(&["apply", "--prune", "--yes", file])
        .expect_failure(1, &["breaks readers", "--break-readers"]);
    let body = json!({ "files": [{ "name": "bare.yaml", "text": without_views }], "prune": true });
    node.expect_refusal(
        "/v1/registry/apply",
        &body,
        412,
        "INCOMPATIBLE_CHANGE",
        &["services that read it: feed", "break_readers"],
    );
    node.atoll(&["apply", "--prune", "--yes", "--break-readers", file]).expect_success();
    let remaining =
        node.atoll(&["registry", "list", "--project", "lab", "--output", "json"]).expect_success();
    assert_eq!(remaining.lines().count(), 1, "{remaining}");
}

#[test]
fn definition_errors_name_the_position_and_suggest_a_correction() {
    let node = SingleNode::start();
    let expect_error = |text: &str, words: &[&str]| {
        let file = node.write_file("faulty.yaml", text);
        node.atoll(&["plan", file.to_str().unwrap()]).expect_failure(1, words);
    };
    let expect_invalid_plan = |text: &str, words: &[&str]| {
        let file = node.write_file("faulty.yaml", text);
        let output = node.atoll(&["plan", file.to_str().unwrap()]);
        assert_eq!(output.status, Some(1), "{output:?}");
        let line = output.stdout.lines().find(|line| words.iter().all(|word| line.contains(word)));
        assert!(line.is_some(), "{words:?} are not in {output:?}");
    };
    expect_error(
        &DEFINITIONS.replace("ttl: 30d", "tll: 30d"),
        &["faulty.yaml:10:5", "there is no field tll here; did you mean ttl?"],
    );
    expect_error(
        &DEFINITIONS.replace("type: int32", "type: int"),
        &["faulty.yaml:16:", "did you mean int64?"],
    );
    expect_invalid_plan(
        &DEFINITIONS.replace("state:*", "stat:*"),
        &["faulty.yaml:19:5", "there is no view stat; did you mean state?", "UNKNOWN_VIEW"],
    );
    expect_invalid_plan(
        &DEFINITIONS.replace("entity: thing", "entity: thin"),
        &["faulty.yaml:8:5", "did you mean thing?"],
    );
}
