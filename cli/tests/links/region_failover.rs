//! A region forwards reads and writes to another region if it has no primaries, has no replicas or
//! does not store the view.

use super::streams::{apply_definitions, direct_settings, wait_for_blocked_replication};
use serde_json::{Value as Json, json};
use std::{io::Write as _, process::Stdio};
use test_harness::{
    multi_region::{MultiRegionCluster, REGIONS},
    process::{atoll, wait_for},
};

const DEFINITIONS: &str = "
project: lab
entities:
  - { name: thing, keys: [{ name: id, type: int64 }] }
views:
  - { name: counts, entity: thing, features: [{ name: n, type: int64, combine: sum }] }
  - { name: refused, entity: thing, regions: [b], features: [{ name: a, type: string }] }
  - { name: fetched, entity: thing, regions: [b], remote_reads: fetch, features: [{ name: a, type: string }] }
  - { name: kept, entity: thing, regions: [b], remote_reads: cache, features: [{ name: n, type: int64 }] }
";
const IDS: i64 = 40;
/// No other row contains this text.
const MARKER: &str = "a text that only region b may store";

fn start_cluster() -> MultiRegionCluster {
    let cluster = MultiRegionCluster::start_with_settings(&direct_settings());
    apply_definitions(&cluster, DEFINITIONS, "counts:n");
    cluster
}

/// Writes the same value of a feature for all ids through a region's gateway, and returns the
/// response.
#[track_caller]
fn write_value(
    cluster: &MultiRegionCluster,
    region: usize,
    view: &str,
    feature: &str,
    value: &Json,
) -> Json {
    let row = |id: i64| json!({ "id": id, feature: value });
    let rows: Vec<Json> = (0..IDS).map(row).collect();
    let body = json!({ "project": "lab", "view": view, "rows": rows, "deadline": "30s" });
    let (status, response) = cluster.post(region, "/v1/write", &body);
    assert_eq!(status, 200, "{response}");
    let outcome = (&response["accepted"], &response["unknown"]);
    assert_eq!(outcome, (&json!(IDS), &json!([])), "{response}");
    response
}

/// A gateway may send rows to a killed primary before it notices the broken connection. Their
/// outcome is unknown, so it must not forward them: another region could write them a second time.
fn wait_until_writes_leave_region(cluster: &MultiRegionCluster, region: usize) {
    let rows: Vec<Json> = (0..IDS).map(|id| json!({ "id": id, "n": 11 })).collect();
    let body = json!({ "project": "lab", "view": "counts", "rows": rows, "deadline": "5s" });
    wait_for("the gateway to forward all rows", || {
        let (_, response) = cluster.post(region, "/v1/write", &body);
        (response["accepted"] == IDS).then_some(())
    });
}

fn lookup(
    cluster: &MultiRegionCluster,
    region: usize,
    feature: &str,
    deadline: &str,
) -> (u16, Json) {
    let ids: Vec<i64> = (0..IDS).collect();
    let body = json!({
        "project": "lab", "features": [feature], "rows": { "id": ids }, "deadline": deadline,
    });
    cluster.post(region, "/v1/lookup", &body)
}

/// Waits until a region's gateway returns this value for all ids, and returns the response.
#[track_caller]
fn wait_for_value(
    cluster: &MultiRegionCluster,
    region: usize,
    feature: &str,
    value: &Json,
) -> Json {
    let expected = json!(vec![value; IDS as usize]);
    wait_for(&format!("{feature} in {}", REGIONS[region]), || {
        let (status, response) = lookup(cluster, region, feature, "10s");
        assert_eq!(status, 200, "{response}");
        (response["features"][0]["values"] == expected).then_some(response)
    })
}

/// Writes and reads views of region `b` through region `a`, which must not store their rows.
fn check_view_of_one_region(cluster: &MultiRegionCluster) {
    for view in ["refused", "fetched"] {
        let response = write_value(cluster, 0, view, "a", &json!(MARKER));
        let routing = (&response["region"], &response["forwarded_to"], &response["confirmed"]);
        assert_eq!(routing, (&json!("b"), &json!(["b"]), &json!(["b"])), "{response}");
        wait_for_value(cluster, 1, &format!("{view}:a"), &json!(MARKER));
    }
    let (status, response) = lookup(cluster, 0, "refused:a", "10s");
    assert_eq!(
        (status, &response["error"]["reason"]),
        (412, &json!("NOT_HELD_HERE")),
        "{response}"
    );
    let response = wait_for_value(cluster, 0, "fetched:a", &json!(MARKER));
    assert_eq!(response["region"], "b", "{response}");
    for region in [0, 2] {
        assert!(!cluster.files_contain(region, MARKER), "region {}", REGIONS[region]);
    }
    assert!(cluster.files_contain(1, MARKER));
}

/// Region `a` may cache rows of region `b`. The lookup accepts the staleness of the cached rows,
/// and the response reports it.
fn check_cached_view(cluster: &MultiRegionCluster) {
    write_value(cluster, 1, "kept", "n", &json!(1));
    wait_for_value(cluster, 0, "kept:n", &json!(1));
    let response = write_value(cluster, 1, "kept", "n", &json!(2));
    let lookup_with_options = |options: Json| {
        let ids: Vec<i64> = (0..IDS).collect();
        let mut body = json!({ "project": "lab", "features": ["kept:n"], "rows": { "id": ids } });
        body.as_object_mut().unwrap().extend(options.as_object().unwrap().clone());
        let (status, response) = cluster.post(0, "/v1/lookup", &body);
        assert_eq!(status, 200, "{response}");
        response
    };
    let all_values = |n: i64| json!(vec![n; IDS as usize]);
    let cached = lookup_with_options(json!({}));
    assert_eq!(cached["features"][0]["values"], all_values(1), "{cached}");
    assert!(cached["staleness"]["origins"]["b"].is_string(), "{cached}");
    let current = lookup_with_options(json!({ "token": response["token"] }));
    assert_eq!(current["features"][0]["values"], all_values(2), "{current}");
    // The lookup with the token replaced the cached rows.
    assert_eq!(lookup_with_options(json!({}))["features"][0]["values"], all_values(2));
}

/// Returns `count` rows for `atoll write` that set the feature `n` of the ids.
fn json_lines(count: i64, n: i64) -> String {
    let index = |row: i64| json!({ "id": row % IDS, "n": n }).to_string() + "\n";
    (0..count).map(index).collect()
}

/// Region `a` is killed while a command writes through its gateway. The command continues through
/// the gateway of region `b`, and its writes still change the counts of region `a`, where it
/// started.
fn check_write_command_survives_loss_of_its_region(cluster: &mut MultiRegionCluster) {
    let gateways = [cluster.grpc_address(0), cluster.grpc_address(1)].join(",");
    let mut command = atoll();
    command.args(["write", "--project", "lab", "--view", "counts", "-", "--gateway", &gateways]);
    let mut process = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut input = process.stdin.take().unwrap();
    // These are more rows than fit into one request, so the first request is sent at once.
    input.write_all(json_lines(1_001, 100).as_bytes()).unwrap();
    input.flush().unwrap();
    wait_for_value(cluster, 1, "counts:n", &json!(105));
    cluster.kill_region(0);
    input.write_all(json_lines(IDS, 200).as_bytes()).unwrap();
    drop(input);
    assert!(process.wait().unwrap().success());
    for region in [1, 2] {
        wait_for_value(cluster, region, "counts:n", &json!(205));
    }
}

#[test]
fn requests_fail_over_to_another_region() {
    let mut cluster = start_cluster();
    check_view_of_one_region(&cluster);
    check_cached_view(&cluster);
    // Each region has its own count.
    write_value(&cluster, 0, "counts", "n", &json!(10));
    write_value(&cluster, 1, "counts", "n", &json!(5));
    (0..3).for_each(|region| drop(wait_for_value(&cluster, region, "counts:n", &json!(15))));

    // Region `a` loses all its replicas; its gateway keeps running.
    cluster.kill(0, 0);
    cluster.kill(0, 1);
    let response = wait_for_value(&cluster, 0, "counts:n", &json!(15));
    assert_ne!(response["region"], "a", "{response}");
    wait_until_writes_leave_region(&cluster, 0);
    // The write replaces the count of region `a`, no matter which region executes it.
    let response = write_value(&cluster, 0, "counts", "n", &json!(12));
    assert_ne!(response["region"], "a", "{response}");
    for region in [1, 2] {
        wait_for_value(&cluster, region, "counts:n", &json!(17));
    }

    // After a restart, region `a` serves its own requests again.
    cluster.restart(0, 0);
    cluster.restart(0, 1);
    cluster.wait_until_fully_replicated(0);
    wait_for("region a to execute writes and lookups itself", || {
        let response = write_value(&cluster, 0, "counts", "n", &json!(13));
        let (_, lookup_response) = lookup(&cluster, 0, "counts:n", "10s");
        (response["region"] == "a" && lookup_response["region"] == "a").then_some(())
    });
    (0..3).for_each(|region| drop(wait_for_value(&cluster, region, "counts:n", &json!(18))));
    check_write_command_survives_loss_of_its_region(&mut cluster);
    wait_for_blocked_replication(&cluster, 1, "from a", "disconnected", "nothing arrives");
}
