//! Backup and restore: all rows of a cluster are restored exactly into a cluster with another
//! number of shards.

use serde_json::{Value as Json, json};
use std::{fs, path::Path};
use test_harness::{
    http,
    node::NodeProcess,
    process::{CommandOutput, DEADLINE, atoll},
    single_node::SingleNode,
};

const DEFINITIONS: &str = "
entities:
  - { name: thing, keys: [{ name: id, type: int64 }, { name: at, type: string }], shard_by: [id] }
  - { name: place, keys: [{ name: at, type: string }], copies: every_node }
views:
  - name: kinds
    entity: thing
    features:
      - { name: b, type: bool }
      - { name: d, type: float64 }
      - { name: s, type: string }
      - { name: names, type: list<string> }
      - { name: v, type: \"vector<float32, 2>\" }
      - { name: n, type: int64, combine: sum }
  - { name: short, entity: thing, ttl: 30d, purge_after: 36500d, features: [{ name: x, type: int64, default: 9 }] }
  - { name: log, entity: thing, order_by: write_time, features: [{ name: x, type: int64 }] }
  - { name: names, entity: place, features: [{ name: title, type: string }] }
services:
  - { name: model, features: [\"kinds:*\", \"short:x\", \"log:x\", \"names:title\"] }
";
const ROWS: i64 = 300;
const TIME: &str = "2024-03-01T10:00:00.000001Z";

fn run_command(grpc: u16, arguments: &[&str]) -> CommandOutput {
    let gateway = format!("127.0.0.1:{grpc}");
    let mut command = atoll();
    let command = command.args(arguments).args(["--output", "json"]);
    let command = command.args(["--gateway", &gateway]);
    command.output().unwrap().into()
}

fn parse_output(output: CommandOutput) -> Json {
    serde_json::from_str(&output.expect_success()).unwrap()
}

fn write(node: &SingleNode, project: &str, view: &str, rows: &[Json]) {
    let body = json!({ "project": project, "view": view, "rows": rows });
    let (status, response) = http::post(node.http_port(), "/v1/write", &body.to_string()).unwrap();
    assert_eq!((status, &response["rejected"]), (200, &json!([])), "{response}");
}

/// Writes rows to two projects. Some rows have all values, some are partial, some are deleted, one
/// is written again after its deletion, and one is expired.
fn write_test_data(node: &SingleNode) {
    for (project, sign) in [("lab", 1), ("other", -1)] {
        node.apply(&format!("project: {project}{DEFINITIONS}"));
        let row_with_key = |id: i64, values: Json| {
            let mut row = json!({ "id": id, "at": "größe", "event_time": TIME });
            row.as_object_mut().unwrap().extend(values.as_object().unwrap().clone());
            row
        };
        let kinds_row = |id: i64| {
            let complete = json!({ "b": id % 2 == 0, "d": "NaN", "s": "", "names": ["a", ""], "v": [0.5, -1], "n": sign * id });
            let partial = json!({ "s": format!("row {id}"), "d": null });
            row_with_key(id, if id % 3 == 0 { partial } else { complete })
        };
        let kinds_rows: Vec<Json> = (0..ROWS).map(kinds_row).collect();
        write(node, project, "kinds", &kinds_rows);
        let log_rows: Vec<Json> =
            (0..ROWS).map(|id| row_with_key(id, json!({ "x": sign * id }))).collect();
        write(node, project, "log", &log_rows);
        let short_rows =
            [json!({ "id": 1, "at": "größe", "x": 1 }), row_with_key(2, json!({ "x": 2 }))];
        write(node, project, "short", &short_rows);
        write(
            node,
            project,
            "names",
            &[json!({ "at": "größe", "title": format!("of {project}") })],
        );
        for id in ["id=4", "id=5"] {
            let arguments = ["delete", "--project", project, "--view", "kinds", id, "at=größe"];
            node.atoll(&arguments).expect_success();
        }
        let new_row = json!({ "id": 5, "at": "größe", "s": "again" });
        write(node, project, "kinds", &[new_row]);
    }
}

/// Looks up all rows in both projects and returns their features.
fn lookup_all(http: u16) -> Vec<Json> {
    let features = ["lab", "other"].map(|project| {
        let ids: Vec<i64> = (0..ROWS).collect();
        let body = json!({ "project": project, "service": "model", "shared": { "at": "größe" }, "rows": { "id": ids },
            "event_times": true });
        let (status, response) = http::post(http, "/v1/lookup", &body.to_string()).unwrap();
        assert_eq!(status, 200, "{response}");
        response["features"].clone()
    });
    features.into()
}

#[test]
fn backup_restores_into_a_cluster_with_another_number_of_shards() {
    let folder = tempfile::tempdir().unwrap();
    let backup_url = format!("file://{}/shop", folder.path().display());
    let node = SingleNode::start();
    write_test_data(&node);
    let before = lookup_all(node.http_port());
    let backup = parse_output(run_command(node.grpc_port(), &["backup", "--to", &backup_url]));
    // The backup contains tombstones as rows. Otherwise late writes could restore deleted rows.
    assert_eq!(backup["rows"], json!(2 * (2 * ROWS + 3)), "{backup}");
    let verify_report = parse_output(run_command(1, &["backup", "verify", &backup_url]));
    assert_eq!(
        verify_report["bytes"], backup["bytes"],
        "the verification must work without a cluster"
    );
    run_command(node.grpc_port(), &["backup", "--to", &backup_url])
        .expect_failure(1, &["contains a complete backup"]);
    let restore = ["restore", "--from", &backup_url];
    run_command(node.grpc_port(), &restore).expect_failure(1, &["definitions of its own"]);
    drop(node);

    let mut new_node = NodeProcess::start_unjoined("local");
    // The history was in the old node's data directory.
    run_command(new_node.grpc_port(), &restore).expect_failure(1, &["history is missing"]);
    let restore_with_shards = [&restore[..], &["--shards", "7", "--skip-old-history"]].concat();
    let report = parse_output(run_command(new_node.grpc_port(), &restore_with_shards));
    assert_eq!((&report["shards"], &report["rows"]), (&json!(7), &backup["rows"]));
    assert_ne!(report["cluster_id"], backup["cluster_id"]);
    assert!(report["warnings"].to_string().contains("repeat those erasures"), "{report}");
    new_node.wait_until_ready(DEADLINE).unwrap();
    assert_eq!(lookup_all(new_node.http_port()), before);

    // The restored tombstones supersede older writes, and newer writes are accepted.
    let rows = json!([{ "id": 4, "at": "größe", "event_time": TIME, "s": "late" }, { "id": 6, "at": "größe", "s": "new" }]);
    let body = json!({ "project": "lab", "view": "kinds", "rows": rows });
    let (_, response) = http::post(new_node.http_port(), "/v1/write", &body.to_string()).unwrap();
    assert_eq!(
        (&response["accepted"], &response["superseded"]),
        (&json!(2), &json!(1)),
        "{response}"
    );
}

/// Returns the parts that a backup's manifest lists.
fn read_parts(folder: &Path) -> Vec<Json> {
    let manifest = fs::read(folder.join("manifest.json")).unwrap();
    let manifest: Json = serde_json::from_slice(&manifest).unwrap();
    manifest["backup"]["parts"].as_array().unwrap().clone()
}

#[test]
fn interrupted_backup_and_restore_resume_and_never_count_as_complete() {
    let folder = tempfile::tempdir().unwrap();
    let backup_path = folder.path().to_str().unwrap();
    let node = SingleNode::start();
    write_test_data(&node);
    let before = lookup_all(node.http_port());
    let backup = parse_output(run_command(node.grpc_port(), &["backup", "--to", backup_path]));
    let parts = read_parts(folder.path());

    // This is the state after a backup that was killed when ten parts were complete.
    fs::remove_file(folder.path().join("manifest.json")).unwrap();
    fs::create_dir_all(folder.path().join("_progress")).unwrap();
    for part in &parts[..10] {
        let name = format!("_progress/{:05}-{:05}.json", part["shard"].as_u64().unwrap(), 0);
        fs::write(folder.path().join(name), part.to_string()).unwrap();
    }
    run_command(1, &["restore", "--from", backup_path]).expect_failure(1, &["no complete backup"]);
    let resumed_backup =
        parse_output(run_command(node.grpc_port(), &["backup", "--to", backup_path]));
    assert_eq!(
        (&resumed_backup["resumed_parts"], &resumed_backup["rows"]),
        (&json!(10), &backup["rows"])
    );

    // A missing object stops the restore. The cluster answers no lookups before the restore is
    // complete.
    let last_part_with_rows = parts.iter().rfind(|part| part["rows"].as_u64() > Some(0));
    let object = last_part_with_rows.unwrap()["objects"][0]["name"].as_str().unwrap();
    let object = folder.path().join(object);
    let moved_object = folder.path().join("aside");
    fs::rename(&object, &moved_object).unwrap();
    let mut new_node = SingleNode::start();
    run_command(new_node.grpc_port(), &["restore", "--from", backup_path, "--shards", "7"])
        .expect_failure(1, &["created with 64 shards"]);
    run_command(new_node.grpc_port(), &["restore", "--from", backup_path])
        .expect_failure(1, &["is missing", "refuses clients"]);
    let (status, reason) = http::get(new_node.http_port(), "/readyz").unwrap();
    assert!(status == 503 && reason.contains("restored from a backup"), "{status} {reason}");
    let arguments =
        ["get", "--project", "lab", "--features", "kinds:s", "--shared", "id=1", "at=größe"];
    run_command(new_node.grpc_port(), &arguments).expect_failure(1, &["NOT_READY"]);
    fs::rename(&moved_object, &object).unwrap();
    parse_output(run_command(new_node.grpc_port(), &["restore", "--from", backup_path]));
    new_node.wait_until_ready(DEADLINE).unwrap();
    assert_eq!(lookup_all(new_node.http_port()), before);
}
