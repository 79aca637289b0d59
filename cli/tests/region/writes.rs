//! Writes through gateways that forward them to primaries on other nodes, while a primary is
//! killed.

use rustix::process::Signal;
use serde_json::{Value as Json, json};
use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};
use test_harness::{process::wait_for, single_region::SingleRegionCluster};
use uuid::Uuid;

const WRITERS: i64 = 3;
/// This is much longer than a failover, so no write may end with an unknown outcome.
const DEADLINE: &str = "40s";
/// The response fields that must be equal for a request and its retry.
const OUTCOME_FIELDS: [&str; 5] = ["accepted", "superseded", "rejected", "unknown", "token"];

/// Returns a write request with four rows that belong to several shards.
pub fn create_request(writer: i64, number: i64) -> Json {
    let first_id = writer * 1_000_000 + number * 4;
    let row = |id: i64| json!({ "id": id, "a": number, "b": "x" });
    json!({
        "project": "lab", "view": "state", "deadline": DEADLINE,
        "request_id": Uuid::now_v7().to_string(),
        "rows": (first_id..first_id + 4).map(row).collect::<Vec<Json>>(),
    })
}

pub fn read_outcome(response: &Json) -> [&Json; 5] {
    OUTCOME_FIELDS.map(|name| &response[name])
}

/// Writes through two nodes until `stop` is set. Returns each request with its response.
pub fn write_until_stopped(
    cluster: &SingleRegionCluster,
    gateways: [usize; 2],
    stop: &AtomicBool,
    response_count: &AtomicUsize,
) -> Vec<(Json, Json)> {
    let run_writer = |writer: i64| {
        let mut requests = Vec::new();
        for number in 0.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let body = create_request(writer, number);
            let response = cluster.post(gateways[(number % 2) as usize], "/v1/write", &body);
            response_count.fetch_add(1, Ordering::Relaxed);
            requests.push((body, response));
        }
        requests
    };
    thread::scope(|scope| {
        let writers: Vec<_> =
            (0..WRITERS).map(|number| scope.spawn(move || run_writer(number))).collect();
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    })
}

fn read_status(cluster: &SingleRegionCluster, node: usize) -> Json {
    cluster.run_command(node, &["status"])
}

/// Stops the writers when the scope ends, also after a panic.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn retry_after_failover_returns_the_original_outcome() {
    let cluster = SingleRegionCluster::start();
    let initial_status = wait_for("every node to be reachable", || {
        let status = read_status(&cluster, 1);
        let nodes = status["nodes"].as_array().unwrap();
        nodes.iter().all(|node| node["reachable"] == true).then(|| status.clone())
    });
    assert!(initial_status["nodes"][0]["primaries"].as_u64() > Some(0), "{initial_status}");

    let stop = AtomicBool::new(false);
    let response_count = AtomicUsize::new(0);
    let requests = thread::scope(|scope| {
        let writer = scope.spawn(|| write_until_stopped(&cluster, [1, 2], &stop, &response_count));
        // Stops the writers if this scope panics. Otherwise the scope would wait for them forever.
        let _stop_on_drop = StopOnDrop(&stop);
        let wait_for_responses = |count: usize| {
            let target = response_count.load(Ordering::Relaxed) + count;
            wait_for("writes", || (response_count.load(Ordering::Relaxed) >= target).then_some(()));
        };
        wait_for_responses(50);
        // On a busy machine, a replica may be out of sync. The killed node could then have the only
        // in-sync replica of a shard.
        wait_for("every replica to be in sync", || {
            (read_status(&cluster, 1)["shards_under_replicated"] == 0).then_some(())
        });
        cluster[0].signal(Signal::KILL);
        wait_for("the killed node to be reported as unreachable", || {
            let status = read_status(&cluster, 1);
            let killed_node = &status["nodes"][0];
            (killed_node["reachable"] == false && killed_node["primaries"] == 0).then_some(())
        });
        wait_for_responses(50);
        stop.store(true, Ordering::Relaxed);
        writer.join().unwrap()
    });
    wait_for("the other node to warn about the killed one", || {
        let warnings = read_status(&cluster, 2)["warnings"].clone();
        let mut warnings = warnings.as_array().unwrap().iter();
        let is_about_killed_node = |warning: &Json| warning == "eu-0 is not reachable";
        warnings.any(is_about_killed_node).then_some(())
    });

    for (body, response) in &requests {
        let all_accepted = [&json!(4), &json!(0), &json!([]), &json!([])];
        assert_eq!(read_outcome(response)[..4], all_accepted, "{body}");
    }
    // The requests are repeated at the current primaries. If a write were executed again, its token
    // would have later sequences.
    for (body, response) in &requests {
        let repeated = cluster.post(2, "/v1/write", body);
        assert_eq!(read_outcome(&repeated), read_outcome(response), "{body}");
    }
}
