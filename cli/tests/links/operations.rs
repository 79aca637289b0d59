//! Operations on regions while clients write: a region is evacuated and rejoins, one is added, and
//! one is lost and decommissioned. Every acknowledged write must remain readable.

use super::streams::{IDS, build_rows, direct_settings, read_values, start_cluster, write_rows};
use serde_json::{Value as Json, json};
use std::{
    sync::atomic::{AtomicBool, AtomicI64, Ordering},
    thread,
};
use test_harness::{
    http,
    multi_region::{MultiRegionCluster, REGIONS},
    process::wait_for,
};

const NOON: &str = "2026-11-20T12:00:00Z";
/// How long an operation on a region may take on a busy machine.
const TIMEOUT: &str = "--timeout=5m";

/// Writes increasing numbers to all ids through a region's gateway, until a write is refused or
/// `stop` is set. Returns the last accepted number and the response of the refused write.
fn write_until_stopped(
    cluster: &MultiRegionCluster,
    region: usize,
    last_number: &AtomicI64,
    stop: &AtomicBool,
) -> (i64, Json) {
    let mut accepted = 0;
    while !stop.load(Ordering::Relaxed) {
        let next = last_number.fetch_add(1, Ordering::Relaxed) + 1;
        let rows = build_rows(0..IDS, |_| json!({ "a": next, "event_time": event_time(next) }));
        let body = json!({ "project": "lab", "view": "state", "rows": rows, "deadline": "10s" });
        match cluster.try_post(region, "/v1/write", &body) {
            Some((200, response)) if response["accepted"] == IDS => accepted = next,
            Some((_, response)) => return (accepted, response),
            None => {}
        }
    }
    (accepted, Json::Null)
}

/// Returns the event time of a number. A higher number has a later event time.
fn event_time(number: i64) -> String {
    let minute = number / 60 % 60;
    let second = number % 60;
    format!("2026-11-20T{:02}:{minute:02}:{second:02}Z", 13 + number / 3_600)
}

/// Runs `action` while [`write_until_stopped`] writes through a region's gateway. Returns the last
/// accepted number.
fn write_during(
    cluster: &MultiRegionCluster,
    region: usize,
    last_number: &AtomicI64,
    action: impl FnOnce(),
) -> i64 {
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let writer = scope.spawn(|| write_until_stopped(cluster, region, last_number, &stop));
        let first_number = last_number.load(Ordering::Relaxed);
        wait_for("writes", || {
            (last_number.load(Ordering::Relaxed) > first_number + 5).then_some(())
        });
        action();
        stop.store(true, Ordering::Relaxed);
        let (accepted, refusal) = writer.join().unwrap();
        println!("region {region}: last accepted number {accepted}, refusal {refusal}");
        accepted
    })
}

/// Runs a command and retries it while the global group has no leader.
#[track_caller]
fn run_command(cluster: &MultiRegionCluster, region: usize, arguments: &[&str]) {
    wait_for(&format!("{arguments:?}"), || {
        let (has_succeeded, output) = cluster.run(region, arguments);
        println!("{output}");
        assert!(has_succeeded || output.contains("NO_GLOBAL_QUORUM"), "{output}");
        has_succeeded.then_some(())
    });
}

/// Returns whether all ids have this value or a newer one. Some shards may have accepted their part
/// of the refused write, so newer values are possible.
fn has_value(cluster: &MultiRegionCluster, region: usize, value: i64) -> bool {
    let found_values = read_values(cluster, region, "state:a");
    found_values.iter().all(|found_value| found_value.as_i64() >= Some(value))
}

fn wait_for_value(cluster: &MultiRegionCluster, region: usize, value: i64) {
    wait_for("the value to reach the other region", || {
        has_value(cluster, region, value).then_some(())
    });
}

fn check_replicas_are_equal(cluster: &MultiRegionCluster, region: usize) {
    let mut last_output = String::new();
    let is_equal = (0..5).any(|_| {
        let (is_equal, output) = cluster.verify(region);
        assert!(!output.contains("differed between replicas"), "{output}");
        last_output = output;
        is_equal
    });
    assert!(is_equal, "{last_output}");
}

/// Region `b` is evacuated while clients write, is stopped, and rejoins.
fn check_evacuation(cluster: &mut MultiRegionCluster, last_number: &AtomicI64) {
    let evacuate = ["region", "evacuate", "b", "--reason=new racks", TIMEOUT];
    let accepted = write_during(cluster, 1, last_number, || {
        run_command(cluster, 0, &evacuate);
    });
    // These writes include those that the gateway of `b` forwarded to other regions during the
    // evacuation.
    for region in [0, 2] {
        wait_for_value(cluster, region, accepted);
    }
    wait_for("region b to know that it is evacuated", || {
        let (_, reason) = http::get(cluster.gateway(1).http_port(), "/readyz").unwrap();
        reason.contains("region b is evacuated").then_some(())
    });
    let row = json!([{ "id": 1, "a": 1, "event_time": NOON }]);
    let body = json!({ "project": "lab", "view": "state", "rows": row, "deadline": "30s" });
    let response = cluster.post(1, "/v1/write", &body).1;
    assert_eq!(response["accepted"], 1, "{response}");
    assert!(response["region"] != "b", "{response}");
    assert!(cluster.run(0, &["status"]).1.contains("region b is evacuated: new racks"));
    cluster.kill_region(1);
    let accepted_without_b = write_during(cluster, 0, last_number, || ());
    cluster.restart_region(1);
    run_command(cluster, 2, &["region", "rejoin", "b", TIMEOUT]);
    cluster.wait_until_fully_replicated(1);
    assert!(
        has_value(cluster, 1, accepted_without_b),
        "the region must not be ready before it has the writes that it missed"
    );
    let accepted_by_b = write_during(cluster, 1, last_number, || ());
    wait_for_value(cluster, 2, accepted_by_b);
}

/// A fourth region is added while clients write to another one.
fn check_added_region(cluster: &mut MultiRegionCluster, last_number: &AtomicI64) -> usize {
    run_command(cluster, 2, &["region", "add", "d", "--copies", "2"]);
    let new_region = cluster.start_region("d");
    let accepted = write_during(cluster, 0, last_number, || {
        cluster.wait_until_fully_replicated(new_region);
    });
    wait_for_value(cluster, new_region, accepted);
    let accepted = write_during(cluster, new_region, last_number, || ());
    wait_for_value(cluster, 0, accepted);
    check_replicas_are_equal(cluster, new_region);
    new_region
}

#[test]
fn evacuation_addition_and_loss_of_regions_keep_acknowledged_writes() {
    let mut cluster = start_cluster(&direct_settings());
    let last_number = AtomicI64::new(0);
    for region in 0..REGIONS.len() {
        write_rows(
            &cluster,
            region,
            "state",
            build_rows(0..IDS, |id| json!({ "b": id.to_string(), "event_time": NOON })),
        );
    }
    check_evacuation(&mut cluster, &last_number);
    let new_region = check_added_region(&mut cluster, &last_number);
    // Region `c` is lost. The remaining regions exchange the entries of `c`, so that each has all
    // entries that any of them received.
    write_during(&cluster, 2, &last_number, || ());
    cluster.kill_region(2);
    let (has_succeeded, output) = cluster.run(0, &["region", "decommission", "c"]);
    assert!(!has_succeeded && output.contains("--accept-loss"), "{output}");
    let decommission =
        ["region", "decommission", "c", "--accept-loss", "--cluster", "lab", TIMEOUT];
    run_command(&cluster, 0, &decommission);
    let accepted = write_during(&cluster, new_region, &last_number, || ());
    wait_for_value(&cluster, 1, accepted);
    check_replicas_are_equal(&cluster, 0);
}
