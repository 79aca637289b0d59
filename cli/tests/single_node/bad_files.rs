//! Invalid files: definitions with errors, and data files whose columns do not match the view.

use arrow_array::{ArrayRef, BooleanArray, Int64Array, RecordBatch, StringArray};
use parquet::arrow::ArrowWriter;
use serde_json::{Value as Json, json};
use std::{fs, path::PathBuf, sync::Arc};
use test_harness::single_node::SingleNode;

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
      - { name: b, type: string }
";

fn start_node() -> SingleNode {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    node.write(
        "state",
        json!([{ "id": 1, "event_time": "2024-03-01T10:00:00Z", "a": 1, "b": "unchanged" }]),
    );
    node
}

fn check_row_is_unchanged(node: &SingleNode) {
    assert_eq!(
        (&node.row("state", 1)["a"][0], &node.row("state", 1)["b"][0]),
        (&json!(1), &json!("unchanged"))
    );
}

fn int_column(values: &[i64]) -> ArrayRef {
    Arc::new(Int64Array::from(values.to_vec()))
}

fn text_column(values: &[&str]) -> ArrayRef {
    Arc::new(StringArray::from(values.to_vec()))
}

fn write_parquet(node: &SingleNode, name: &str, columns: Vec<(&str, ArrayRef)>) -> PathBuf {
    let batch = RecordBatch::try_from_iter(columns).unwrap();
    let path = node.file(name);
    let mut writer =
        ArrowWriter::try_new(fs::File::create(&path).unwrap(), batch.schema(), None).unwrap();
    writer.write(&batch).unwrap();
    writer.close().unwrap();
    path
}

#[test]
fn invalid_definition_files_are_refused_with_file_and_line() {
    let node = start_node();
    let entity_twice = "project: lab\nentities:\n  - name: other\n    keys: [{ name: id, type: int64 }]\n  - name: other\n    keys: [{ name: id, type: int64 }]\n";
    let feature_twice =
        DEFINITIONS.replace("{ name: b, type: string }", "{ name: a, type: string }");
    let unknown_type = DEFINITIONS.replace("type: string", "type: strings");
    let unknown_entity = DEFINITIONS.replace("entity: thing", "entity: thin");
    let unknown_field = DEFINITIONS.replace("version: 1", "versio: 1");
    let reserved_name = DEFINITIONS.replace("name: b", "name: event_time");
    let uppercase_name = DEFINITIONS.replace("name: b", "name: B");
    let invalid_default = DEFINITIONS.replace("type: string", "type: int32, default: \"x\"");
    let cases: [(&str, &[&str]); 9] = [
        (entity_twice, &["other", "twice"]),
        (&feature_twice, &["a", "twice"]),
        (&unknown_type, &["strings"]),
        (&unknown_entity, &["thin"]),
        (&unknown_field, &["versio"]),
        (&reserved_name, &["event_time"]),
        (&uppercase_name, &["B"]),
        (&invalid_default, &["default"]),
        ("project: lab\nviews: [", &[]),
    ];
    for (text, words) in cases {
        let file = node.write_file("faulty.yaml", text);
        let file = file.to_str().unwrap();
        for command in ["plan", "apply"] {
            let output = node.atoll(&[command, file]);
            assert_eq!(output.status, Some(1), "{text}: {output:?}");
            let command_output = format!("{}{}", output.stdout, output.stderr);
            assert!(
                words.iter().all(|word| command_output.contains(word)),
                "not all of {words:?} in {command_output}"
            );
        }
    }
    let output = node.atoll(&["apply", "--yes", node.file("missing.yaml").to_str().unwrap()]);
    output.expect_failure(1, &["missing.yaml"]);
    let body = json!({ "files": [{ "name": "types.yaml", "text": unknown_type }] });
    node.expect_refusal(
        "/v1/registry/apply",
        &body,
        400,
        "INVALID_DEFINITION",
        &["types.yaml:12", "strings"],
    );
    check_row_is_unchanged(&node);
    let plan: Json = serde_json::from_str(&{
        let file = node.write_file("definitions.yaml", DEFINITIONS);
        node.atoll(&["plan", "--output", "json", file.to_str().unwrap()]).expect_success()
    })
    .unwrap();
    assert_eq!(plan["changes"], json!([]), "{plan}");
}

#[test]
fn parquet_with_extra_columns_or_without_key_is_refused_before_any_row_is_written() {
    let node = start_node();
    let load_file = |file: &PathBuf, more_arguments: &[&str]| {
        let arguments = [
            "load",
            "--project",
            "lab",
            "--view",
            "state",
            "--output",
            "json",
            "--file",
            file.to_str().unwrap(),
        ];
        node.atoll(&[&arguments, more_arguments].concat())
    };
    let ids = || ("id", int_column(&[1, 2]));
    let a = || ("a", int_column(&[10, 20]));
    let b = || ("b", text_column(&["x", "y"]));
    let no_key = write_parquet(&node, "no_key.parquet", vec![a(), b()]);
    load_file(&no_key, &[]).expect_failure(1, &["join key id", "--map"]);
    let extra =
        write_parquet(&node, "extra.parquet", vec![ids(), a(), b(), ("more", int_column(&[1, 2]))]);
    load_file(&extra, &[]).expect_failure(1, &["more", "--map more=-"]);
    let wrong_type: ArrayRef = Arc::new(BooleanArray::from(vec![true, false]));
    let file_with_wrong_type =
        write_parquet(&node, "wrong.parquet", vec![ids(), ("a", wrong_type), b()]);
    load_file(&file_with_wrong_type, &[]).expect_failure(1, &["a", "int64"]);
    let text_file = node.write_file("text.parquet", "this is text");
    load_file(&text_file, &[]).expect_failure(1, &["text.parquet"]);
    load_file(&node.file("nowhere.parquet"), &[]).expect_failure(1, &["nowhere.parquet"]);
    check_row_is_unchanged(&node);
    assert_eq!(node.row("state", 2)["a"][1], "NOT_FOUND");

    // The options that the error messages suggest solve the problem.
    let report: Json =
        serde_json::from_str(&load_file(&extra, &["--map", "more=-"]).expect_success()).unwrap();
    assert_eq!((&report["accepted"], &report["rejected"]), (&json!(2), &json!(0)), "{report}");
    assert_eq!(node.row("state", 2)["b"][0], "y");
    // The file is older than feature b, which keeps its value.
    let missing = write_parquet(&node, "missing.parquet", vec![ids(), a()]);
    let report: Json = serde_json::from_str(&load_file(&missing, &[]).expect_success()).unwrap();
    assert_eq!(report["absent_features"], json!(["b"]));
    assert_eq!(node.row("state", 2)["b"][0], "y");
}

#[test]
fn rejected_rows_are_listed_with_reasons_and_the_others_are_loaded() {
    let node = start_node();
    // The years 2024, 1969 and 2099, and a time in nanoseconds.
    let times =
        int_column(&[1_709_251_200_000_000, -1, 4_070_908_800_000_000, 1_709_251_200_000_000_000]);
    let file = write_parquet(
        &node,
        "times.parquet",
        vec![
            ("id", int_column(&[5, 6, 7, 8])),
            ("a", int_column(&[50, 60, 70, 80])),
            ("b", text_column(&["w", "x", "y", "z"])),
            ("at", times),
        ],
    );
    let output = node.atoll(&[
        "load",
        "--project",
        "lab",
        "--view",
        "state",
        "--file",
        file.to_str().unwrap(),
        "--event-time",
        "at:us",
        "--output",
        "json",
    ]);
    assert_eq!(output.status, Some(1), "the command must fail if rows are rejected: {output:?}");
    let report: Json = serde_json::from_str(output.stdout.trim())
        .unwrap_or_else(|error| panic!("{error} in {output:?}"));
    assert_eq!((&report["accepted"], &report["rejected"]), (&json!(1), &json!(3)), "{output:?}");
    let rejects = fs::read_to_string(report["rejects"].as_str().unwrap()).unwrap();
    let reasons: Vec<Json> = rejects
        .lines()
        .map(|line| serde_json::from_str::<Json>(line).unwrap()["reason"].clone())
        .collect();
    assert_eq!(reasons, ["WRONG_TYPE", "EVENT_TIME_TOO_OLD", "EVENT_TIME_IN_FUTURE"], "{rejects}");
    assert!(rejects.contains("it looks like nanoseconds"), "{rejects}");
    assert_eq!(node.row("state", 5)["a"][0], 50);
    check_row_is_unchanged(&node);
}

#[test]
fn write_command_reports_rejected_rows_and_exits_with_1() {
    let node = start_node();
    let rows = concat!(
        r#"{ "id": 2, "event_time": "2024-03-01T10:00:00Z", "a": 2 }"#,
        "\n",
        r#"{ "id": 3, "event_time": "2024-03-01T10:00:00Z", "a": "three" }"#,
        "\n",
        r#"{ "id": 4, "event_time": "2024-03-01T10:00:00Z", "a": 4 }"#,
        "\n",
    );
    let file = node.write_file("rows.jsonl", rows);
    let output = node.atoll(&[
        "write",
        "--project",
        "lab",
        "--view",
        "state",
        "--file",
        file.to_str().unwrap(),
        "--output",
        "json",
    ]);
    output.expect_failure(1, &["row 2", "a", "WRONG_TYPE"]);
    let report: Json = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(report["accepted"], 2, "{report}");
    assert_eq!(
        [2, 3, 4].map(|id| node.row("state", id)["a"][1].clone()),
        ["PRESENT", "NOT_FOUND", "PRESENT"]
    );
}

#[test]
fn rejected_rows_fail_a_command_unless_it_may_skip_them() {
    let node = start_node();
    let file = node.write_file(
        "rows.jsonl",
        "{\"id\": 2, \"a\": 2, \"b\": \"x\"}\n{\"id\": 3, \"a\": \"three\"}",
    );
    let run = |options: &[&str]| {
        let view = ["--project", "lab", "--view", "state", "--file", file.to_str().unwrap()];
        node.atoll(&[options, &view].concat())
    };
    for command in ["write", "load"] {
        run(&[command]).expect_failure(
            1,
            &["stored 1 row and rejected 1", "row 2, a: \"three\"", "--on-rejected skip"],
        );
        let summary = run(&[command, "--on-rejected", "skip"]).expect_success();
        assert!(summary.starts_with("accepted 1, superseded 0, rejected 1"), "{summary}");
    }
    run(&["load", "--replace", "--on-rejected", "skip"]).expect_failure(1, &["was not replaced"]);
    node.write_file("rows.jsonl", "{\"id\": 3, \"a\": \"three\"}");
    for command in ["write", "load"] {
        run(&[command, "--on-rejected", "skip"])
            .expect_failure(1, &["stored 0 rows and rejected 1"]);
    }
    check_row_is_unchanged(&node);
}

#[test]
fn status_takes_the_keys_file_of_the_largest_erasure() {
    let node = start_node();
    let keys: String = (0..100_000).map(|id| format!("{id}\n")).collect();
    let file = node.write_file("keys.txt", &keys);
    let erase = ["erase", "--project", "lab", "--entity", "thing", "--status", "--keys-file"];
    let status = node.atoll(&[&erase[..], &[file.to_str().unwrap()]].concat());
    status.expect_failure(1, &["no erasure for 100000 of these keys"]);
}
