//! Lookups through every gateway: exact values, consistency tokens, staleness and a frozen replica.

use rustix::process::Signal;
use serde_json::{Value as Json, json};
use test_harness::single_region::SingleRegionCluster;

const ROWS: i64 = 200;

pub fn parse_seconds(staleness: &Json) -> Option<f64> {
    let text = staleness.as_str()?;
    text.strip_suffix('s').map(|number| number.parse().unwrap())
}

/// Checks the values of all ids. Each value is calculated from the id and `round`.
#[track_caller]
fn check_values(response: &Json, ids: &[i64], round: i64) {
    let expected = [
        ids.iter().map(|id| json!(id * 1_000 + round)).collect(),
        ids.iter().map(|id| json!(format!("{id}/{round}"))).collect(),
        ids.iter().map(|id| json!(*id as f64 + 0.5)).collect::<Vec<Json>>(),
    ];
    for (column, expected) in response["features"].as_array().unwrap().iter().zip(expected) {
        assert_eq!(column["values"], json!(expected), "{}", column["name"]);
        let statuses = column["statuses"].as_array().unwrap();
        assert!(statuses.iter().all(|status| status == "PRESENT"), "{column}");
    }
    assert_eq!(response["stale"], false);
}

fn state_rows(ids: &[i64], round: i64) -> Json {
    let row = |id: &i64| json!({ "id": id, "a": id * 1_000 + round, "b": format!("{id}/{round}") });
    ids.iter().map(row).collect()
}

#[test]
fn rows_written_through_any_gateway_are_read_through_all_even_with_a_frozen_replica() {
    let cluster = SingleRegionCluster::start();
    let ids: Vec<i64> = (0..ROWS).collect();
    let extra_rows: Json =
        ids.iter().map(|id| json!({ "id": id, "c": *id as f64 + 0.5 })).collect();
    cluster.write_rows(1, "extra", &extra_rows);
    let mut round = 0;
    for writer in SingleRegionCluster::nodes() {
        for _ in 0..5 {
            round += 1;
            let mut token = cluster.write_rows(writer, "state", &state_rows(&ids, round));
            // Each lookup follows without a delay and uses the token of the previous request.
            for reader in SingleRegionCluster::nodes() {
                let response = cluster.lookup(reader, &ids, &token);
                check_values(&response, &ids, round);
                token = response["token"].clone();
            }
        }
    }

    // Each node has two thirds of the shards. It must report its staleness, which is about the
    // interval between closed timestamps.
    for reader in SingleRegionCluster::nodes() {
        let staleness_seconds = test_harness::process::wait_for("a known staleness", || {
            let response = cluster.lookup(reader, &ids, &Json::Null);
            parse_seconds(&response["staleness"]["worst"])
        });
        assert!((0.0..5.0).contains(&staleness_seconds), "{staleness_seconds} s");
    }

    // The region reports the staleness of its stalest node. A single region has no links and no
    // outboxes.
    let lag = test_harness::process::wait_for("a known lag", || {
        let lag = cluster.run_command(0, &["lag"]);
        parse_seconds(&lag["origins"]["eu"]).map(|worst| (worst, lag))
    });
    let nodes: Vec<f64> = lag.1["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| parse_seconds(&node["staleness"]).unwrap())
        .collect();
    assert_eq!(nodes.len(), 3);
    assert_eq!(nodes.into_iter().reduce(f64::max), Some(lag.0));
    assert_eq!((&lag.1["links"], &lag.1["outboxes"]), (&json!({}), &json!([])));

    // A third of the shards has replicas only on other nodes.
    for exporter in SingleRegionCluster::nodes() {
        assert_eq!(cluster.count_exported_rows(exporter, "state"), ROWS, "node {exporter}");
    }

    cluster[2].signal(Signal::STOP);
    for _ in 0..30 {
        for reader in [0, 1] {
            check_values(&cluster.lookup(reader, &ids, &Json::Null), &ids, round);
        }
    }
    // The shards of the frozen node get another primary. New writes are readable, and the node
    // catches up when it continues.
    round += 1;
    let token = cluster.write_rows(0, "state", &state_rows(&ids, round));
    for reader in [0, 1] {
        check_values(&cluster.lookup(reader, &ids, &token), &ids, round);
    }
    cluster[2].signal(Signal::CONT);
    check_values(&cluster.lookup(2, &ids, &token), &ids, round);
}
