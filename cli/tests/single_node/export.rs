//! Export and load: exported rows are loaded exactly.

use super::articles::{self, example_path};
use jiff::{SignedDuration, Timestamp};
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use serde_json::{Value as Json, json};
use std::{collections::BTreeMap, fs, fs::File};
use test_harness::{
    process::{CommandOutput, atoll},
    single_node::SingleNode,
};

type Environment = Vec<(String, String)>;

/// Runs a command against a node with additional environment variables. The working directory is
/// the node's test folder.
pub fn run_command(
    node: &SingleNode,
    environment: &Environment,
    arguments: &[&str],
) -> CommandOutput {
    atoll()
        .args(arguments)
        .args(["--gateway", &format!("127.0.0.1:{}", node.grpc_port()), "--output", "json"])
        .envs(environment.iter().cloned())
        .current_dir(node.file("."))
        .output()
        .unwrap()
        .into()
}

fn parse_output(output: CommandOutput) -> Json {
    serde_json::from_str(&output.expect_success()).unwrap()
}

/// Starts a node with the articles in project `shop`. Its project `copy` has the same definitions
/// and no rows.
fn start_node_with_articles() -> SingleNode {
    let node = SingleNode::start();
    let text = fs::read_to_string(example_path("shop/articles.yaml")).unwrap();
    node.apply(&text);
    node.apply(&text.replace("project: shop", "project: copy"));
    articles::load_articles(&node);
    node
}

fn export_articles(
    node: &SingleNode,
    environment: &Environment,
    target: &str,
    more_arguments: &[&str],
) -> Json {
    let base_arguments =
        ["export", "--project", "shop", "--view", "article_features", "--to", target];
    let arguments: Vec<&str> = base_arguments.iter().chain(more_arguments).copied().collect();
    parse_output(run_command(node, environment, &arguments))
}

#[test]
fn rows_exported_to_files_are_loaded_exactly() {
    let node = start_node_with_articles();
    let folder = node.file("out");
    let url = format!("file://{}", folder.display());
    let all_articles = articles::read_articles();
    let export_report = export_articles(&node, &Vec::new(), &url, &[]);
    assert_eq!(export_report["rows"], json!(all_articles.len()), "{export_report}");
    let arguments = ["load", "--project", "copy", "--view", "article_features", "--file", &url];
    let load_report = parse_output(run_command(&node, &Vec::new(), &arguments));
    let counts = ["accepted", "superseded", "rejected"].map(|name| load_report[name].clone());
    assert_eq!(json!(counts), json!([all_articles.len(), 0, 0]), "{load_report}");
    articles::check_over_grpc(&node, "copy", &all_articles);

    // Polars refuses a folder with another file, unless it is empty.
    let paths = fs::read_dir(&folder).unwrap();
    let paths = paths.map(|entry| entry.unwrap().path());
    let (files, others): (Vec<_>, Vec<_>) =
        paths.partition(|path| path.extension().is_some_and(|ending| ending == "parquet"));
    assert_eq!(others, [folder.join("_SUCCESS")]);
    assert_eq!(fs::read(&others[0]).unwrap(), b"");
    let rows = files.iter().map(|file| {
        let reader = SerializedFileReader::new(File::open(file).unwrap()).unwrap();
        reader.metadata().file_metadata().num_rows() as usize
    });
    assert_eq!(rows.sum::<usize>(), articles::read_articles().len());
    let arguments = ["export", "--project", "shop", "--view", "article_features", "--to", &url];
    run_command(&node, &Vec::new(), &arguments).expect_failure(1, &["contains a complete export"]);
}

#[test]
fn interrupted_export_resumes_and_refuses_other_options() {
    let node = start_node_with_articles();
    let folder = node.file("out");
    let target = folder.to_str().unwrap().to_owned();
    let complete_report = export_articles(&node, &Vec::new(), &format!("{target}-complete"), &[]);
    // A folder in place of the tenth file ends the first run.
    let obstacle = complete_report["files"][9].as_str().unwrap();
    let obstacle = folder.join(obstacle);
    fs::create_dir_all(&obstacle).unwrap();
    let arguments = [
        "export",
        "--project",
        "shop",
        "--view",
        "article_features",
        "--to",
        &target,
        "--since",
        "1970-01-01T00:00:01Z",
    ];
    run_command(&node, &Vec::new(), &arguments[..7]).expect_failure(1, &["part-"]);
    run_command(&node, &Vec::new(), &arguments)
        .expect_failure(1, &["a different incomplete export"]);
    fs::remove_dir(&obstacle).unwrap();
    let surplus_file = folder.join("part-00020-0009.parquet");
    fs::write(&surplus_file, "of an attempt that failed").unwrap();
    let second_report = export_articles(&node, &Vec::new(), &target, &[]);
    let resumed_shards = second_report["resumed_shards"].as_u64().unwrap();
    assert!((9..64).contains(&resumed_shards), "{second_report}");
    assert!(!surplus_file.exists());
    assert_eq!(
        (&second_report["rows"], &second_report["files"]),
        (&complete_report["rows"], &complete_report["files"])
    );
}

#[test]
fn interrupted_export_does_not_resume_after_a_replacement() {
    let node = start_node_with_articles();
    let complete = node.file("complete");
    let target = node.file("out");
    let complete = complete.to_str().unwrap();
    let target = target.to_str().unwrap();
    let report = export_articles(&node, &Vec::new(), complete, &[]);
    let obstacle = node.file("out").join(report["files"][9].as_str().unwrap());
    fs::create_dir_all(&obstacle).unwrap();
    let run = |arguments: &[&str]| {
        node.atoll(&[arguments, &["--project=shop", "--view=article_features"]].concat())
    };
    run(&["export", "--to", target]).expect_failure(1, &["part-"]);
    fs::remove_dir(&obstacle).unwrap();
    run(&["load", "--replace", "--file", complete]).expect_success();
    run(&["export", "--to", target]).expect_failure(1, &["was replaced since this export began"]);
}

#[test]
fn deleted_rows_and_rows_before_since_are_not_exported() {
    let node = start_node_with_articles();
    let all_articles = articles::read_articles();
    for article in all_articles.iter().take(3) {
        let key = format!("url={}", article.url);
        node.atoll(&["delete", "--project", "shop", "--view", "article_features", &key])
            .expect_success();
    }
    let mut times: Vec<i64> =
        all_articles.iter().skip(3).map(|article| article.event_time_us).collect();
    times.sort_unstable();
    let since_micros = times[times.len() / 2];
    let expected_count = times.iter().filter(|time| **time >= since_micros).count();
    assert!(expected_count > 0 && expected_count < times.len());
    let since = Timestamp::from_microsecond(since_micros).unwrap();
    let since = since.to_string();
    let target = node.file("all").to_str().unwrap().to_owned();
    let report = export_articles(&node, &Vec::new(), &target, &[]);
    assert_eq!(report["rows"], json!(times.len()));
    let target = node.file("late").to_str().unwrap().to_owned();
    let report = export_articles(&node, &Vec::new(), &target, &["--since", &since]);
    assert_eq!(report["rows"], json!(expected_count));
}

const TYPES_DEFINITIONS: &str = "
entities:
  - { name: thing, keys: [{ name: id, type: int64 }, { name: at, type: string }] }
views:
  - name: kinds
    entity: thing
    features:
      - { name: b, type: bool }
      - { name: i, type: int32 }
      - { name: l, type: int64 }
      - { name: f, type: float32 }
      - { name: d, type: float64 }
      - { name: s, type: string }
      - { name: y, type: bytes }
      - { name: t, type: timestamp }
      - { name: names, type: list<string> }
      - { name: whole, type: list<int64> }
      - { name: v, type: \"vector<float32, 2>\" }
      - { name: h, type: \"vector<float16, 2>\" }
      - { name: q, type: \"vector<int8, 3>\" }
      - { name: n, type: int64, combine: sum }
  - name: short
    entity: thing
    ttl: 30d
    features: [{ name: x, type: int64 }]
";

#[test]
fn every_type_is_exported_and_loaded_exactly_without_expired_rows() {
    let node = SingleNode::start();
    for project in ["lab", "copy"] {
        node.apply(&format!("project: {project}{TYPES_DEFINITIONS}"));
    }
    let time = "2024-03-01T10:00:00.000001Z";
    let rows = json!([
        { "id": i64::MAX, "at": "größe", "event_time": time, "b": true, "i": i32::MIN, "l": i64::MIN, "f": 0.1,
          "d": -0.0, "s": "", "y": "AAH/", "t": "2020-02-29T23:59:59.999999Z", "names": ["a", ""],
          "whole": [i64::MAX, 0], "v": [0.5, -1], "h": [0.5, 65504], "q": [-128, 0, 127], "n": 7 },
        { "id": -1, "at": "", "event_time": time, "b": false, "i": 0, "l": 0, "f": "NaN", "d": "-Infinity",
          "s": "x", "y": "", "t": "1970-01-01T00:00:00Z", "names": [], "whole": [], "v": [0, 0],
          "h": [0, 0], "q": [0, 0, 0], "n": -7 },
    ]);
    node.write("kinds", rows);
    // This row has features that were never set, and others with an event time of their own.
    node.write(
        "kinds",
        json!([{ "id": 5, "at": "part", "event_time": time, "s": "x", "l": null }]),
    );
    node.write(
        "kinds",
        json!([{ "id": 5, "at": "part", "event_time": "2024-03-02T10:00:00Z", "i": 5 }]),
    );
    node.write("short", json!([{ "id": 1, "at": "old", "event_time": time, "x": 1 }, { "id": 2, "at": "new", "x": 2 }]));
    let lookup_by_name = |project: &str| {
        let body = json!({ "project": project, "features": ["kinds:*"], "event_times": true,
            "rows": { "id": [i64::MAX, -1, 5], "at": ["größe", "", "part"] } });
        let response = node.post_ok("/v1/lookup", &body);
        let columns = response["features"].as_array().unwrap().iter();
        let values_by_name = |column: &Json| {
            let name = column["name"].as_str().unwrap().to_owned();
            (
                name,
                [&column["values"], &column["statuses"], &column["event_times"]]
                    .map(Json::to_string),
            )
        };
        columns.map(values_by_name).collect::<BTreeMap<_, _>>()
    };
    for (view, count) in [("kinds", 3), ("short", 1)] {
        let target = node.file(view).to_str().unwrap().to_owned();
        let no_environment = Vec::new();
        let arguments = ["export", "--project", "lab", "--view", view, "--to", &target];
        assert_eq!(
            parse_output(run_command(&node, &no_environment, &arguments))["rows"],
            count,
            "{view}"
        );
    }
    let target = node.file("float32").to_str().unwrap().to_owned();
    let arguments =
        ["export", "--project", "lab", "--view", "kinds", "--to", &target, "--float16-as-float32"];
    parse_output(run_command(&node, &Vec::new(), &arguments));
    let load_arguments = ["load", "--project", "copy", "--view", "kinds", "--file", &target];
    assert_eq!(parse_output(run_command(&node, &Vec::new(), &load_arguments))["accepted"], 3);
    let expected = lookup_by_name("lab");
    assert!(expected.len() == 14 && !expected["kinds:s"][1].contains("NOT_FOUND"), "{expected:?}");
    assert_eq!(lookup_by_name("copy"), expected);
}

#[test]
fn expired_value_of_an_exported_row_is_not_loaded_as_null() {
    let node = SingleNode::start();
    for project in ["lab", "copy"] {
        node.apply(&format!(
            "project: {project}
entities: [{{ name: thing, keys: [{{ name: id, type: int64 }}] }}]
views:
  - {{ name: short, entity: thing, ttl: 1h, features: [{{ name: old, type: int64 }}, {{ name: new, type: int64 }}] }}
"
        ));
    }
    let two_hours_ago = (Timestamp::now() - SignedDuration::from_hours(2)).to_string();
    node.write("short", json!([{ "id": 1, "old": 1, "event_time": two_hours_ago }]));
    node.write("short", json!([{ "id": 1, "new": 2 }]));
    let target = node.file("out").to_str().unwrap().to_owned();
    for (command, project, option) in [("export", "lab", "--to"), ("load", "copy", "--file")] {
        let arguments = [command, "--project", project, "--view", "short", option, &target];
        parse_output(run_command(&node, &Vec::new(), &arguments));
    }
    let body =
        json!({ "project": "copy", "features": ["short:old", "short:new"], "rows": { "id": [1] } });
    let response = node.post_ok("/v1/lookup", &body);
    assert_eq!(response["features"][0]["statuses"], json!(["NOT_FOUND"]), "{response}");
    assert_eq!(response["features"][1]["values"], json!([2]), "{response}");
}
