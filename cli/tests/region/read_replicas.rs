//! An entity with a replica on every node: each gateway reads its own replica, even if no other
//! node responds.

use rustix::process::Signal;
use serde_json::{Value as Json, json};
use std::time::{Duration, Instant};
use test_harness::{process::wait_for, single_region::SingleRegionCluster};

const ROWS: usize = 40;
/// The id of the first of the four shards with a replica on every node.
const FIRST_EVERY_NODE_SHARD: u64 = 16;
/// The tolerance of the reported staleness. It covers a heartbeat interval and delays on a busy
/// machine.
const TOLERANCE_SECONDS: f64 = 1.0;

fn codes() -> Vec<String> {
    (0..ROWS).map(|number| format!("p{number}")).collect()
}

fn write_places(cluster: &SingleRegionCluster) -> Json {
    let rows: Json = codes()
        .iter()
        .zip(0..)
        .map(|(code, number)| json!({ "code": code, "country": format!("c{number}") }))
        .collect();
    cluster.write_rows(0, "places", &rows)
}

fn lookup(cluster: &SingleRegionCluster, node: usize, token: &Json) -> Json {
    let mut body = json!({
        "project": "lab", "features": ["places:country"], "rows": { "code": codes() }, "deadline": "10s",
    });
    if !token.is_null() {
        body["token"] = token.clone();
    }
    cluster.post(node, "/v1/lookup", &body)
}

#[track_caller]
fn check_values(response: &Json) {
    let column = &response["features"][0];
    let expected: Vec<String> = (0..ROWS).map(|number| format!("c{number}")).collect();
    assert_eq!(column["values"], json!(expected), "{column}");
}

fn parse_staleness(response: &Json) -> Option<f64> {
    let text = response["staleness"]["worst"].as_str()?;
    text.strip_suffix('s')?.parse().ok()
}

/// Returns whether each shard of the entity has two in-sync replicas and a caught-up read replica,
/// and no other shard has a read replica.
fn has_read_replicas(cluster: &SingleRegionCluster) -> bool {
    let shards = cluster.shards(0);
    let is_read_replica = |replica: &&Json| replica["role"] == "read_replica";
    shards.iter().all(|shard| {
        let replicas = shard["replicas"].as_array().unwrap();
        let read_replicas: Vec<&Json> = replicas.iter().filter(is_read_replica).collect();
        let is_on_every_node = shard["shard"].as_u64().unwrap() >= FIRST_EVERY_NODE_SHARD;
        let are_caught_up =
            read_replicas.iter().all(|read_replica| read_replica["position"] == shard["committed"]);
        read_replicas.len() == usize::from(is_on_every_node) && are_caught_up
    })
}

#[test]
fn read_replica_serves_lookups_and_reports_its_staleness() {
    let cluster = SingleRegionCluster::start();
    let token = write_places(&cluster);
    for reader in SingleRegionCluster::nodes() {
        check_values(&lookup(&cluster, reader, &token));
    }
    wait_for("a read replica of each shard of the entity", || {
        has_read_replicas(&cluster).then_some(())
    });
    wait_for("a known staleness", || {
        parse_staleness(&lookup(&cluster, 2, &Json::Null)).filter(|seconds| *seconds < 2.0)
    });

    let frozen_at = Instant::now();
    cluster[0].signal(Signal::STOP);
    cluster[1].signal(Signal::STOP);
    while frozen_at.elapsed() < Duration::from_secs(6) {
        let frozen_seconds = frozen_at.elapsed().as_secs_f64();
        let response = lookup(&cluster, 2, &Json::Null);
        check_values(&response);
        let reported_seconds = parse_staleness(&response);
        assert!(
            reported_seconds.is_none_or(|seconds| seconds >= frozen_seconds - TOLERANCE_SECONDS),
            "the reported staleness is {reported_seconds:?} s, but the node received no data for {frozen_seconds} s"
        );
    }
    cluster[0].signal(Signal::CONT);
    cluster[1].signal(Signal::CONT);
}

#[test]
fn reference_gateway_answers_from_a_copy_that_no_file_keeps() {
    let mut cluster = SingleRegionCluster::start_one_node();
    let token = write_places(&cluster);
    let gateway = cluster.add_node(&["gateway", "reference"]);
    for _ in 0..2 {
        wait_for("the gateway's copy", || has_read_replicas(&cluster).then_some(()));
        check_values(&lookup(&cluster, gateway, &token));
        // The copy becomes readable with the primary's next heartbeat.
        wait_for("a lookup that reads only the copy", || {
            let series = r#"atoll_store_rows_read_total{tier="page_cache"}"#;
            let count_read_rows = || cluster[gateway].fetch_metric::<usize>(series);
            let before = count_read_rows()?;
            lookup(&cluster, gateway, &Json::Null);
            (count_read_rows()? - before == ROWS).then_some(())
        });
        cluster[0].signal(Signal::STOP);
        check_values(&lookup(&cluster, gateway, &Json::Null));
        cluster[0].signal(Signal::CONT);

        assert!(cluster[0].data_dir.join("store").exists());
        assert!(!cluster[gateway].data_dir.join("store").exists());
        cluster.restart(gateway);
    }

    // No erasure would reach the rows of an earlier role.
    cluster[gateway].kill();
    let store = cluster[gateway].data_dir.join("store");
    std::fs::create_dir(&store).unwrap();
    std::fs::write(store.join("segment"), "rows").unwrap();
    cluster[gateway].start_refused().expect_failure(1, &["the folder store/"]);
}

/// Erases a key while a process with a replica is frozen, and again after it has woken up.
fn erase_with_frozen(cluster: &SingleRegionCluster, frozen: usize, entity: &str, key: &str) {
    let erase = ["erase", "--project", "lab", "--entity", entity, key];
    cluster[frozen].signal(Signal::STOP);
    // The erasure commits once a frozen node has been taken out of its shards.
    wait_for("a receipt without a confirmation", || {
        let output = cluster[0].atoll(&[&erase[..], &["--deadline", "8s"]].concat());
        assert!(!output.stdout.contains("Z "), "the receipt has a date: {}", output.stdout);
        output.stderr.contains("not confirmed by").then_some(())
    });
    cluster[frozen].signal(Signal::CONT);
    wait_for("a complete receipt", || cluster[0].run_json(&erase).ok());
}

#[test]
fn erasure_is_not_confirmed_while_a_gateway_could_return_the_row() {
    let mut cluster = SingleRegionCluster::start_one_node();
    write_places(&cluster);
    let gateway = cluster.add_node(&["gateway", "reference"]);
    wait_for("the gateway's copy", || has_read_replicas(&cluster).then_some(()));
    erase_with_frozen(&cluster, gateway, "place", &format!("code={}", codes()[0]));

    // With the node frozen, only the copy can answer.
    cluster[0].signal(Signal::STOP);
    let request = json!({
        "project": "lab", "features": ["places:country"], "rows": { "code": codes() },
        "deadline": "5s", "on_unavailable": "serve",
    });
    let response = cluster.post(gateway, "/v1/lookup", &request);
    cluster[0].signal(Signal::CONT);
    assert!(response["features"][0]["values"][0].is_null(), "{response}");
}

#[test]
fn erasure_is_not_confirmed_while_a_secondary_could_return_the_row() {
    let cluster = SingleRegionCluster::start();
    let token = cluster.write_rows(0, "state", &json!([{ "id": 1, "a": 7 }]));
    cluster.lookup(2, &[1], &token);
    erase_with_frozen(&cluster, 2, "thing", "id=1");
    let response = cluster.lookup(2, &[1], &Json::Null);
    assert!(response["features"][0]["values"][0].is_null(), "{response}");
}
