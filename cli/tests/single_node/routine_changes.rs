//! New versions, rollbacks and renamed features while a model reads the view.

use serde_json::{Value as Json, json};
use test_harness::single_node::{SingleNode, check_rejection};

const FIRST: &str = "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: stock, entity: thing, features: [{ name: units, type: int64 }] }]
services: [{ name: live, features: ['stock@1:units'] }]
";

fn write_body(view: &str, units: i64) -> Json {
    json!({ "project": "lab", "view": view, "rows": [{ "id": 1, "units": units }] })
}

fn read_live(node: &SingleNode) -> Json {
    let body = json!({ "project": "lab", "service": "live", "rows": { "id": [1] } });
    node.post_ok("/v1/lookup", &body)["features"][0]["values"][0].clone()
}

#[test]
fn new_version_takes_no_writes_from_a_service_and_a_rollback_gives_the_name_back() {
    let node = SingleNode::start();
    node.apply(FIRST);
    let body = json!({ "project": "lab", "service": "live", "rows": { "id": [1] } });
    let revision = node.post_ok("/v1/lookup", &body)["revision"].to_string();
    let second =
        node.write_file("second.yaml", &FIRST.replace("name: stock,", "name: stock, version: 2,"));
    let second = second.to_str().unwrap();
    let plan = node.atoll(&["plan", second]).expect_success();
    assert!(plan.contains("breaks writers that name no version"), "{plan}");
    node.atoll(&["apply", second, "--yes"]).expect_failure(1, &["--break-readers"]);
    node.atoll(&["apply", second, "--yes", "--break-readers"]).expect_success();

    let words = ["stock@2", "service live reads stock@1"];
    node.expect_refusal("/v1/write", &write_body("stock", 5), 400, "INVALID_REQUEST", &words);
    node.post_ok("/v1/write", &write_body("stock@1", 6));
    node.post_ok("/v1/write", &write_body("stock@2", 7));
    assert_eq!(read_live(&node), 6);

    node.atoll(&["registry", "rollback", &revision, "--yes"]).expect_success();
    node.post_ok("/v1/write", &write_body("stock", 8));
    assert_eq!(read_live(&node), 8);
    assert_eq!(node.row("stock", 1)["units"][0], 8);
}

#[test]
fn plan_lists_an_omitted_feature_with_its_readers() {
    let node = SingleNode::start();
    node.apply(FIRST);
    let renamed = node.write_file("renamed.yaml", &FIRST.replace("name: units", "name: pieces"));
    let plan = node.atoll(&["plan", renamed.to_str().unwrap()]);
    assert!(plan.stdout.contains("feature stock@1:units (read by live)"), "{}", plan.stdout);
}

#[test]
fn lookup_that_uses_no_key_of_its_rows_is_refused() {
    let node = SingleNode::start();
    node.apply(FIRST);
    let body = json!({
        "project": "lab", "service": "live", "shared": { "id": 1 }, "rows": { "similar_id": [2, 3] },
    });
    node.expect_refusal("/v1/lookup", &body, 400, "INVALID_REQUEST", &["similar_id"]);
}

#[test]
fn default_replaces_a_null_only_on_request() {
    let node = SingleNode::start();
    let define = |settings: &str| {
        FIRST.replace("int64 }] }]\nservices", &format!("int64, {settings} }}] }}]\nservices"))
    };
    node.apply(&define("default: 3"));
    let row = json!({ "project": "lab", "view": "stock", "rows": [{ "id": 1, "units": null }] });
    node.post_ok("/v1/write", &row);
    assert_eq!(read_live(&node), Json::Null);

    node.apply(&define("default: 3, default_for_null: true"));
    assert_eq!(read_live(&node), 3);
    assert_eq!(node.row("stock", 1)["units"][0], Json::Null, "without defaults");
}

#[test]
fn file_without_a_project_serves_several_and_one_with_a_project_only_that() {
    let node = SingleNode::start();
    let apply = |text: &str, project| {
        let file = node.write_file("stock.yaml", text);
        node.atoll(&["apply", "--yes", "--project", project, file.to_str().unwrap()])
    };
    let refused = apply(FIRST, "trial");
    assert!(refused.stderr.contains("the file is for project lab"), "{}", refused.stderr);
    for project in ["trial", "lab"] {
        apply(&FIRST.replace("project: lab", ""), project).expect_success();
        let body = json!({ "project": project, "service": "live", "rows": { "id": [1] } });
        node.post_ok("/v1/lookup", &body);
    }
}

#[test]
fn renamed_feature_keeps_its_values_for_old_and_new_readers_and_writers() {
    let node = SingleNode::start();
    node.apply(FIRST);
    node.post_ok("/v1/write", &write_body("stock", 5));
    node.apply(&FIRST.replace("name: units", "name: pieces, renamed_from: units"));
    assert_eq!(node.row("stock", 1)["pieces"][0], 5);

    node.write("stock", json!([{ "id": 1, "pieces": 6 }]));
    assert_eq!(read_live(&node), 6);
    node.post_ok("/v1/write", &write_body("stock", 7));
    assert_eq!(node.row("stock", 1)["pieces"][0], 7);
    let file = node.write_file("old.csv", "id,units\n1,8\n");
    node.atoll(&["load", "--project", "lab", "--view", "stock", "--file", file.to_str().unwrap()])
        .expect_success();
    for select in [json!({ "service": "live" }), json!({ "features": ["stock:units"] })] {
        let mut body = select;
        body["project"] = json!("lab");
        body["rows"] = json!({ "id": [1] });
        let column = &node.post_ok("/v1/lookup", &body)["features"][0];
        assert_eq!((&column["name"], &column["values"]), (&json!("stock:units"), &json!([8])));
    }
    let file = node.write_file("both.jsonl", r#"{"id": 1, "units": 1, "pieces": 2}"#);
    let output = node.atoll(&[
        "load",
        "--project",
        "lab",
        "--view",
        "stock",
        "--file",
        file.to_str().unwrap(),
    ]);
    assert!(output.stdout.contains("two fields for feature pieces"), "{output:?}");
    let both = json!({ "project": "lab", "view": "stock", "rows": [{ "id": 1, "units": 1, "pieces": 2 }] });
    check_rejection(&node.post("/v1/write", &both).1, 0, "INVALID_REQUEST", "units");
}

#[test]
fn load_counts_the_values_that_lost_and_says_why_it_changed_nothing() {
    let node = SingleNode::start();
    node.apply(&FIRST.replace("{ name: units,", "{ name: sold, type: int64 }, { name: units,"));
    node.write("stock", json!([{ "id": 1, "units": 5, "event_time": "2026-11-20T10:00:00Z" }]));
    let load = |name, time: &str| {
        let file = node.write_file(name, &format!("id,units,sold,event_time\n1,3,4,{time}\n"));
        node.atoll(&[
            "load",
            "--project",
            "lab",
            "--view",
            "stock",
            "--file",
            file.to_str().unwrap(),
        ])
        .expect_success()
    };
    let output = load("partly.csv", "2026-11-19T10:00:00Z");
    assert!(
        output.contains("superseded 0") && output.contains("\n1 value of the file lost"),
        "{output}"
    );
    let output = load("older.csv", "2026-11-18T10:00:00Z");
    assert!(
        output.contains("the load changed nothing: 2 values of the file lost")
            && output.contains("after 2026-11-20T10:00:00Z"),
        "{output}"
    );
}

#[test]
fn erasure_is_refused_while_an_entity_with_the_key_names_no_owner() {
    let node = SingleNode::start();
    let pair = "entities: [{ name: thing_shop, keys: [{ name: id, type: int64 }, { name: shop, type: string }] }, ";
    node.apply(&FIRST.replace("entities: [", pair));
    let erase = ["erase", "--project", "lab", "--entity", "thing", "id=1"];
    let refusal = node.atoll(&erase);
    assert!(refusal.status != Some(0) && refusal.stderr.contains("entity thing_shop"));
    let pair = pair.replace("keys:", "part_of: none, keys:");
    let narrow =
        "{ name: narrow, keys: [{ name: id, type: int32 }, { name: shop, type: string }] }, ";
    node.apply(&FIRST.replace("entities: [", &format!("{pair}{narrow}")));
    let refusal = node.atoll(&erase);
    assert!(refusal.status != Some(0) && refusal.stderr.contains("entity narrow contain"));
    let narrow = narrow.replace("keys:", "part_of: none, keys:");
    node.apply(&FIRST.replace("entities: [", &format!("{pair}{narrow}")));
    let receipt = node.atoll(&erase).expect_success();
    assert!(!receipt.contains("not erased"), "{receipt}");
}

#[test]
fn erasure_is_refused_while_no_entity_can_erase_the_key_in_a_stream() {
    let node = SingleNode::start();
    let with_stream =
        format!("{FIRST}streams: [{{ name: scans, fields: [{{ name: id, type: string }}] }}]");
    node.apply(&with_stream);
    let erase = ["erase", "--project", "lab", "--entity", "thing", "id=1"];
    let refusal = node.atoll(&erase);
    assert!(refusal.status != Some(0) && refusal.stderr.contains("stream scans has the key"));
    let namesake = "entities: [{ name: scanned, keys: [{ name: id, type: string }] }, ";
    node.apply(&with_stream.replace("entities: [", namesake));
    let receipt = node.atoll(&erase).expect_success();
    assert!(receipt.contains("not erased") && receipt.contains("scanned"), "{receipt}");
}

#[test]
fn apply_succeeds_although_nobody_reads_its_output() {
    let node = SingleNode::start();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = test_harness::process::atoll();
    command.args(["apply", "--yes"]).arg(node.write_file("first.yaml", FIRST));
    command.args(["--gateway", &format!("127.0.0.1:{}", node.grpc_port())]);
    command.stdout(writer.try_clone().unwrap()).stderr(writer);
    assert!(command.status().unwrap().success());
    assert_eq!(read_live(&node), Json::Null);
}
