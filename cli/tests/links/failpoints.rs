//! Nodes crash at those steps of a replication stream where an entry could be lost or applied
//! twice.

use super::streams::{IDS, build_rows, kafka_settings, start_cluster, wait_for_values, write_rows};
use serde_json::json;
use test_harness::{
    broker::KafkaBroker,
    multi_region::{MultiRegionCluster, REGIONS},
    process::wait_for,
};

/// One failpoint for each region. The failpoints lie before and after the steps that receive, send
/// and record entries.
const ROUNDS: [[&str; 3]; 2] = [
    ["link-read:9", "link-sent:7", "link-appended:5"],
    ["link-delivered:5", "link-committed:7", "link-shipped:2"],
];

/// Restarts the data nodes of each region with the region's failpoint. Writes until one node of
/// each region has crashed there, and then restarts the nodes without failpoints.
fn crash_nodes(cluster: &mut MultiRegionCluster, failpoints: [&str; 3], value: &mut i64) {
    for (region, failpoint) in failpoints.iter().enumerate() {
        for node in 0..2 {
            let node = cluster.node_mut(region, node);
            let mut command = node.serve_command();
            command.env("ATOLL_FAILPOINT", failpoint);
            node.spawn(command).unwrap();
        }
    }
    let mut remaining: Vec<usize> = (0..failpoints.len()).collect();
    wait_for("each region to reach its failpoint", || {
        *value += 1;
        write_all(cluster, *value);
        remaining.retain(|region| {
            let has_ended = (0..2).any(|node| cluster.has_ended(*region, node));
            if has_ended {
                println!("{}: crashed at {}", REGIONS[*region], failpoints[*region]);
                // The other regions reach their failpoints only if this region runs.
                (0..2).for_each(|node| cluster.restart(*region, node));
            }
            !has_ended
        });
        remaining.is_empty().then_some(())
    });
}

/// Writes through all regions. Ignores failed writes, because nodes crash during the writes.
fn write_all(cluster: &MultiRegionCluster, value: i64) {
    let row = |id: i64| json!({ "id": id, "n": value });
    let rows: Vec<_> = (0..IDS).map(row).collect();
    let body = json!({ "project": "lab", "view": "counts", "rows": rows, "deadline": "1s" });
    for writer in 0..REGIONS.len() {
        let _ = cluster.try_post(writer, "/v1/write", &body);
    }
}

#[test]
fn crashes_at_any_step_of_a_stream_neither_lose_nor_duplicate_entries() {
    let regions = REGIONS.iter();
    let Some(brokers): Option<Vec<KafkaBroker>> =
        regions.map(|region| KafkaBroker::start(region)).collect()
    else {
        return;
    };
    let mut cluster = start_cluster(&kafka_settings(&brokers));
    let mut value = 0;
    for failpoints in ROUNDS {
        crash_nodes(&mut cluster, failpoints, &mut value);
        for region in 0..REGIONS.len() {
            cluster.wait_until_fully_replicated(region);
        }
        value += 1;
        for region in 0..REGIONS.len() {
            let last_rows = build_rows(0..IDS, |_| json!({ "n": value }));
            write_rows(&cluster, region, "counts", last_rows);
        }
        wait_for_values(&cluster, "counts:n", |_| json!(3 * value));
    }
    wait_for("all replicas to be equal", || {
        let (is_equal, output) = cluster.verify(0);
        assert!(!output.contains("differed between replicas"), "{output}");
        is_equal.then_some(())
    });
}
