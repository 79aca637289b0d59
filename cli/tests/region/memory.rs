//! A cluster with `durability = "replicated"`, which acknowledges a write when two nodes have it in
//! memory. A killed node rejoins as a new replica, without its old data. If all nodes are killed,
//! the region reports the loss, and it works again when an operator accepts the loss.

use super::writes::{StopOnDrop, create_request, read_outcome, write_until_stopped};
use rustix::process::Signal;
use serde_json::{Value as Json, json};
use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};
use test_harness::{process::wait_for, single_region::SingleRegionCluster};

/// Kills and restarts one node after the other while clients write. Returns the requests with their
/// responses.
fn restart_each_node_during_writes(cluster: &mut SingleRegionCluster) -> Vec<(Json, Json)> {
    let mut requests = Vec::new();
    for killed_node in SingleRegionCluster::nodes() {
        let other_nodes: Vec<usize> =
            SingleRegionCluster::nodes().filter(|node| *node != killed_node).collect();
        let stop = AtomicBool::new(false);
        let response_count = AtomicUsize::new(0);
        requests.extend(thread::scope(|scope| {
            let shared_cluster = &*cluster;
            let writer = scope.spawn(|| {
                write_until_stopped(
                    shared_cluster,
                    [other_nodes[0], other_nodes[1]],
                    &stop,
                    &response_count,
                )
            });
            let _stop_on_drop = StopOnDrop(&stop);
            let wait_for_responses = |count: usize| {
                let target = response_count.load(Ordering::Relaxed) + count;
                wait_for("writes", || {
                    (response_count.load(Ordering::Relaxed) >= target).then_some(())
                });
            };
            wait_for_responses(30);
            // On a busy machine, the node may have the only in-sync replica of a shard by now.
            cluster.wait_until_fully_replicated();
            cluster[killed_node].signal(Signal::KILL);
            wait_for_responses(30);
            stop.store(true, Ordering::Relaxed);
            writer.join().unwrap()
        }));
        cluster.restart(killed_node);
        cluster.wait_until_fully_replicated();
    }
    requests
}

/// Checks through each node that it returns the rows of these requests.
fn check_written_rows(cluster: &SingleRegionCluster, requests: &[(Json, Json)]) {
    for (body, response) in requests {
        let rows = body["rows"].as_array().unwrap();
        let ids: Vec<i64> = rows.iter().map(|row| row["id"].as_i64().unwrap()).collect();
        for node in SingleRegionCluster::nodes() {
            let lookup_response = cluster.lookup(node, &ids, &response["token"]);
            let column = &lookup_response["features"][0];
            assert_eq!(column["statuses"], json!(vec!["PRESENT"; 4]), "{body}: {lookup_response}");
            let expected: Vec<&Json> = rows.iter().map(|row| &row["a"]).collect();
            assert_eq!(column["values"], json!(expected), "{body}");
        }
    }
}

fn read_warnings(cluster: &SingleRegionCluster) -> String {
    cluster.run_command(0, &["status"])["warnings"].to_string()
}

#[test]
fn replicated_durability_survives_single_kills_and_reports_the_loss_of_all_nodes() {
    let mut cluster =
        SingleRegionCluster::start_with(|node| node.configure("store.durability = 'replicated'"));
    let requests = restart_each_node_during_writes(&mut cluster);
    check_written_rows(&cluster, &requests);
    for (body, response) in &requests {
        let repeated = cluster.post(0, "/v1/write", body);
        assert_eq!(read_outcome(&repeated), read_outcome(response), "{body}");
    }

    for node in SingleRegionCluster::nodes() {
        cluster[node].signal(Signal::KILL);
    }
    for node in SingleRegionCluster::nodes() {
        cluster.restart(node);
    }
    // The cluster has 16 shards, and 4 more for entities with a replica on every node.
    wait_for("the cluster to report the loss", || {
        let output = read_warnings(&cluster);
        output.contains("20 shards are without a valid in-sync replica").then_some(())
    });
    // The cluster must not report a row as absent, return an old value or accept a write.
    let (status, lookup_response) = cluster
        .try_post(
            0,
            "/v1/lookup",
            &json!({ "project": "lab", "features": ["state:a"], "rows": { "id": [0, 1, 2] }, "deadline": "1s" }),
        )
        .expect("the gateway responds");
    assert!(
        status == 503 && lookup_response["error"]["reason"] == "VALUE_UNAVAILABLE",
        "{status} {lookup_response}"
    );
    let mut late_request = create_request(9, 0);
    late_request["deadline"] = json!("2s");
    let (_, write_response) =
        cluster.try_post(1, "/v1/write", &late_request).expect("the gateway responds");
    assert_ne!(write_response["accepted"], json!(4), "{write_response}");

    let wrong_arguments = ["recover", "--region", "eu", "--accept-loss", "--cluster", "other"];
    let recover_refusal = cluster.run_command(0, &wrong_arguments);
    assert!(recover_refusal.to_string().contains("nothing was changed"), "{recover_refusal}");
    let arguments = ["recover", "--region", "eu", "--accept-loss", "--cluster", "lab"];
    let recover_report = cluster.run_command(0, &arguments);
    let recovered_shards = recover_report["shards"].as_array().expect("shards");
    assert!(
        recovered_shards.len() >= 16
            && recovered_shards.iter().all(|shard| shard["incarnation"] == 2),
        "{recovered_shards:?}"
    );
    cluster.wait_until_fully_replicated();
    // Only the processes were killed, not the machine, so the longest logs contain all rows.
    let without_tokens: Vec<(Json, Json)> =
        requests.into_iter().map(|(body, _)| (body, json!({ "token": null }))).collect();
    check_written_rows(&cluster, &without_tokens);
    cluster.write_rows(2, "state", &json!([{ "id": 77, "a": 1, "b": "on" }]));
    assert!(!read_warnings(&cluster).contains("without a valid in-sync replica"));
}
