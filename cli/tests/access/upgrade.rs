//! Upgrades a secure region from the previous release, node by node, while a client writes.
//!
//! The tests in `migrate/tests/releases` cover several regions, Kafka, training sets and backups.

use super::{
    checked_writer::CheckedWriter,
    secured_test_nodes::{SecuredNodeOptions, SecuredTestNodes},
};
use jiff::Timestamp;
use serde_json::{Value as Json, json};
use std::{
    path::{Path, PathBuf},
    process::Command,
};
use test_harness::process::{DEADLINE, atoll_path, wait_for};

const PREVIOUS_RELEASE: &str = "0.3.0";

const AGGREGATE_VIEW: &str = "
project: shop
views:
  - name: restarts
    entity: customer
    events: { fields: [{ name: node, type: int64 }] }
    features: [{ name: count, aggregate: count, window: 24h }]
";

const FIRST_COUNTS: &str = "
project: shop
views: [{ name: counts, entity: customer, features: [{ name: week, type: int64 }] }]
";

/// Writes an event through a node. Each node must then have `count` events, whichever release has added them.
fn add_event(nodes: &SecuredTestNodes, node: usize, admin: &str, count: usize) {
    let post = |node, path, body: &Json| -> Json {
        serde_json::from_str(&nodes.post(node, path, admin, &body.to_string())).unwrap()
    };
    let event = json!({ "id": 1, "node": node, "event_time": Timestamp::now().to_string() });
    let write =
        json!({ "project": "shop", "view": "restarts", "rows": [event], "deadline": "15s" });
    let written = post(node, "/v1/write", &write);
    assert_eq!(written["accepted"], 1, "{written}");
    let lookup =
        json!({ "project": "shop", "features": ["restarts:count"], "rows": { "id": [1] } });
    for node in 0..nodes.len() {
        wait_for("each event to count once", || {
            (post(node, "/v1/lookup", &lookup)["features"][0]["values"] == json!([count]))
                .then_some(())
        });
    }
}

/// Inserts a feature before the one of [`FIRST_COUNTS`], and adds a service with all features.
fn reordered_view(service: &str) -> String {
    format!(
        "project: shop
views:
  - name: counts
    entity: customer
    features: [{{ name: day, type: int64 }}, {{ name: week, type: int64 }}]
services: [{{ name: {service}, features: ['counts:*'] }}]"
    )
}

/// Waits until every node serves the columns of a service in this order.
fn check_columns(nodes: &SecuredTestNodes, admin: &str, service: &str, expected: [&str; 2]) {
    let lookup = json!({ "project": "shop", "service": service, "rows": { "id": [1] } });
    for node in 0..nodes.len() {
        let columns = wait_for("the service", || {
            let response = nodes.post(node, "/v1/lookup", admin, &lookup.to_string());
            serde_json::from_str::<Json>(&response).unwrap().get("features").cloned()
        });
        assert_eq!([&columns[0]["name"], &columns[1]["name"]], expected, "node {node}");
    }
}

/// The binary that `deploy/dev/previous-release.sh` has built.
fn find_previous_release() -> Option<PathBuf> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/dev/previous-release.sh");
    let path = Command::new(script).args(["path", PREVIOUS_RELEASE]).output().unwrap().stdout;
    let path = PathBuf::from(String::from_utf8(path).unwrap().trim());
    if !path.exists() {
        test_harness::skip(&format!(
            "release {PREVIOUS_RELEASE} is not built: run deploy/dev/previous-release.sh install {PREVIOUS_RELEASE}"
        ));
    }
    path.exists().then_some(path)
}

#[test]
fn region_is_upgraded_under_load_and_can_go_back_until_that_is_final() {
    let Some(old) = find_previous_release() else {
        return;
    };
    let new = atoll_path().unwrap();
    let mut nodes = SecuredTestNodes::with_program(Some(&old));
    nodes.add_node("eu-0", &SecuredNodeOptions { is_voter: true, ..Default::default() });
    let admin = nodes.init_cluster(0);
    let seeds = [nodes[0].peer_address()];
    let join = |nodes: &mut SecuredTestNodes, name: &str| {
        let token = nodes.create_join_token(0, &admin);
        let options = SecuredNodeOptions {
            seeds: &seeds,
            token: Some(&token),
            is_voter: true,
            ..Default::default()
        };
        nodes.add_node(name, &options)
    };
    for node in ["eu-1", "eu-2"].map(|name| join(&mut nodes, name)) {
        wait_for("the node to vote", || {
            nodes.secret_path(node, "authority.key").exists().then_some(())
        });
    }
    nodes.wait_until_fully_replicated(0, &admin);
    let writer = CheckedWriter::start(&nodes, &admin);
    let file = nodes[0].write_file("restarts.yaml", AGGREGATE_VIEW);
    nodes.atoll(0, 0, &admin, &["apply", "--yes", file.to_str().unwrap()]).expect_success();
    let mut event_count = 1;
    add_event(&nodes, 0, &admin, event_count);
    let mut replace = |nodes: &mut SecuredTestNodes, node: usize, program: &Path| {
        assert!(nodes[node].stop(DEADLINE).unwrap().success());
        program.clone_into(&mut nodes[node].program);
        nodes[node].start().unwrap();
        wait_for("the node to be ready", || nodes.get(node, "/readyz", &admin));
        nodes.wait_until_fully_replicated(node, &admin);
        writer.wait_for_progress();
        event_count += 1;
        add_event(nodes, node, &admin, event_count);
    };
    let run = |nodes: &SecuredTestNodes, node, command: &str| {
        nodes.atoll(node, node, &admin, &command.split(' ').collect::<Vec<_>>())
    };

    replace(&mut nodes, 1, &new);
    replace(&mut nodes, 0, &new);
    assert!(run(&nodes, 0, "status").stdout.contains("the upgrade is not final"));
    run(&nodes, 0, "upgrade finalize")
        .expect_failure(1, &["eu-2 in region eu runs an earlier release"]);
    let apply = |nodes: &SecuredTestNodes, node, definitions: &str| {
        let file = nodes[0].write_file("definitions.yaml", definitions);
        run(nodes, node, &format!("apply --yes {}", file.display()))
    };
    // Both releases must plan this change alike.
    apply(&nodes, 0, FIRST_COUNTS).expect_success();
    apply(&nodes, 0, &reordered_view("early")).expect_success();
    check_columns(&nodes, &admin, "early", ["counts:week", "counts:day"]);
    for page in ["", "catalog", "projects/shop/views/restarts", "operations/nodes/eu-2"] {
        assert!(nodes.get(0, &format!("/console/{page}"), &admin).is_some(), "{page}");
    }
    // The previous release has to read what this one writes to the metadata.
    run(&nodes, 0, "token create --role reader --project shop --name half-way").expect_success();

    replace(&mut nodes, 0, &old);
    replace(&mut nodes, 1, &old);
    assert!(run(&nodes, 0, "token list").expect_success().contains("half-way"));

    (0..3).for_each(|node| replace(&mut nodes, node, &new));
    run(&nodes, 1, "upgrade finalize").expect_success();
    replace(&mut nodes, 2, &new);
    assert!(!run(&nodes, 1, "status").stdout.contains("the upgrade is not final"));
    apply(&nodes, 1, &reordered_view("late")).expect_success();
    check_columns(&nodes, &admin, "early", ["counts:week", "counts:day"]);
    check_columns(&nodes, &admin, "late", ["counts:day", "counts:week"]);
    run(&nodes, 1, "authority rotate").expect_success();
    assert_eq!(writer.finish(), [""; 0]);

    // Now the previous release says that it is too old, with its data or without.
    nodes[2].stop(DEADLINE).unwrap();
    nodes[2].program = old;
    nodes[2].start_refused().expect_failure(1, &["is too old"]);
    let late = join(&mut nodes, "eu-3");
    wait_for("the refusal of the old node", || {
        nodes[late].read_log().contains("is too old").then_some(())
    });
}
