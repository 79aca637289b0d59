//! All regions write the same rows while nodes and a whole region are killed. Afterwards all
//! regions must have the same rows.

use super::streams::{direct_settings, start_cluster};
use rustix::process::Signal;
use serde_json::{Value as Json, json};
use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};
use test_harness::{
    multi_region::{MultiRegionCluster, REGIONS},
    process::wait_for,
};

const IDS: u64 = 400;
/// The number of rows in each request.
const ROWS_PER_WRITE: u64 = 40;

/// Writes through a region's gateway until `stop` is set. Returns the number of accepted rows.
fn write_until_stopped(
    cluster: &MultiRegionCluster,
    region: usize,
    stop: &AtomicBool,
    accepted_writes: &AtomicU64,
) -> u64 {
    let mut accepted = 0;
    let mut round = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        round += 1;
        let row = |index: u64| {
            let id = (round * 7 + index * 13 + region as u64) % IDS;
            // Regions overwrite each other's values, sometimes with an older event and sometimes
            // with a newer one.
            let minute = (round * 31 + index + region as u64 * 17) % 60;
            let event_time = format!("2026-11-20T12:{minute:02}:00Z");
            match index % 3 {
                0 => json!({ "id": id, "a": round, "event_time": event_time }),
                1 => {
                    json!({ "id": id, "b": format!("{region}/{round}"), "event_time": event_time })
                }
                _ => json!({ "id": id, "a": null, "b": "both", "event_time": event_time }),
            }
        };
        let rows: Vec<Json> = (0..ROWS_PER_WRITE).map(row).collect();
        let body = json!({ "project": "lab", "view": "state", "rows": rows, "deadline": "2s" });
        // Unreachable gateways and shards without a primary are expected here.
        if let Some((200, response)) = cluster.try_post(region, "/v1/write", &body) {
            accepted += response["accepted"].as_u64().unwrap_or(0);
            accepted_writes.fetch_add(1, Ordering::Relaxed);
        }
    }
    accepted
}

#[test]
fn regions_have_the_same_rows_after_kills_under_load() {
    let mut cluster = start_cluster(&direct_settings());
    let stop = AtomicBool::new(false);
    let accepted_writes = AtomicU64::new(0);
    let wait_for_writes = |count: u64| {
        let target = accepted_writes.load(Ordering::Relaxed) + count;
        wait_for("writes", || (accepted_writes.load(Ordering::Relaxed) >= target).then_some(()));
    };
    // In each phase all regions write while one fault happens.
    for phase in 0..3 {
        stop.store(false, Ordering::Relaxed);
        let accepted: u64 = thread::scope(|scope| {
            let writers: Vec<_> = (0..REGIONS.len())
                .map(|region| {
                    let cluster = &cluster;
                    let stop = &stop;
                    let rounds = &accepted_writes;
                    scope.spawn(move || write_until_stopped(cluster, region, stop, rounds))
                })
                .collect();
            let _stop_on_drop = StopOnDrop(&stop);
            wait_for_writes(30);
            match phase {
                0 => cluster.region(0)[0].signal(Signal::KILL),
                1 => cluster.region(2)[1].signal(Signal::STOP),
                _ => (0..3).for_each(|node| cluster.region(1)[node].signal(Signal::KILL)),
            }
            wait_for_writes(30);
            thread::sleep(Duration::from_secs(2));
            if phase == 1 {
                cluster.region(2)[1].signal(Signal::CONT);
            }
            wait_for_writes(20);
            stop.store(true, Ordering::Relaxed);
            writers.into_iter().map(|load| load.join().unwrap()).sum()
        });
        println!("phase {phase}: {accepted} rows accepted");
        assert!(accepted > 0);
    }
    // On a busy machine, a killed node may be the only replica that has acknowledged writes. All
    // killed nodes therefore restart.
    cluster.kill(0, 0);
    cluster.restart(0, 0);
    cluster.kill_region(1);
    cluster.restart_region(1);
    for region in 0..REGIONS.len() {
        cluster.wait_until_fully_replicated(region);
    }
    for region in [1, 2] {
        // Replicas that were unreachable catch up first, so it can take several checks until all
        // are equal.
        let reports = (0..5).map(|_| cluster.verify(region));
        let mut output = String::new();
        let equal_report = reports.into_iter().find(|(equal, text)| {
            assert!(!text.contains("differed between replicas"), "{text}");
            output.clone_from(text);
            *equal
        });
        assert!(equal_report.is_some(), "{output}");
        println!("{output}");
    }
}

/// Stops the writers when the scope ends, also after a panic. Otherwise the scope would wait for
/// them forever.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
