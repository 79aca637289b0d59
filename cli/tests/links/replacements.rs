//! Three regions replace the rows of a view while lookups run, a primary dies and the links are cut.

use anyhow::Context as _;
use serde_json::{Value as Json, json};
use std::{
    sync::{
        LazyLock,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};
use test_harness::{
    http,
    link_relay::LinkRelay,
    multi_region::{CLUSTER, MultiRegionCluster},
    process::{ChildProcess, wait_for, wait_until},
    single_node::SingleNode,
};

/// `ATOLL_REPLACEMENT_ROWS` sets it. A million takes eleven minutes on two cores.
static ROWS: LazyLock<i64> = LazyLock::new(|| {
    std::env::var("ATOLL_REPLACEMENT_ROWS").map_or(100_000, |count| count.parse().unwrap())
});
const LOAD_TIMEOUT: Duration = Duration::from_mins(10);
const DEFINITIONS: &str = "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: state, entity: thing, features: [{ name: a, type: int64 }] }]
";

/// Each night has the value of its number, and a tenth of its keys are new.
fn ids_of(night: i64) -> std::ops::Range<i64> {
    night * *ROWS / 10..night * *ROWS / 10 + *ROWS
}

/// Returns the night whose rows a gateway serves, and fails if it is no single one.
fn look_up_night(port: u16) -> i64 {
    look_up_night_of(port, (0..2 * *ROWS).step_by(*ROWS as usize / 40 - 1).collect::<Vec<_>>())
}

fn look_up_night_of(port: u16, ids: Vec<i64>) -> i64 {
    let body = json!({ "project": "lab", "features": ["state:a"], "rows": { "id": ids }, "deadline": "20s" });
    let (status, response) = http::post(port, "/v1/lookup", &body.to_string()).unwrap();
    assert_eq!(status, 200, "{response}");
    let values_of =
        |night| ids.iter().map(|id| ids_of(night).contains(id).then_some(night)).collect::<Json>();
    let night = (0..2).find(|night| response["features"][0]["values"] == values_of(*night));
    night.unwrap_or_else(|| panic!("the response has neither night: {response}"))
}

fn start_replacement(cluster: &MultiRegionCluster, night: i64) -> ChildProcess {
    let gateway = cluster.gateway(0);
    let lines: String = ids_of(night).map(|id| format!("{id},{night}\n")).collect();
    let file = gateway.write_file("night.csv", &format!("id,a\n{lines}"));
    let load = ["load", "--project", "lab", "--view", "state", "--replace"];
    let mut command = gateway.command(&[&load[..], &["--file", file.to_str().unwrap()]].concat());
    command.args(["--gateway", &gateway.grpc_address().to_string()]);
    ChildProcess::spawn_with_log(&mut command, &gateway.file("load.log")).unwrap()
}

fn wait_for_success(cluster: &MultiRegionCluster, mut load: ChildProcess) {
    let status =
        wait_until("the load to end", LOAD_TIMEOUT, || load.exit_status().context("it runs"))
            .unwrap();
    assert!(status.success(), "{:?}", std::fs::read_to_string(cluster.gateway(0).file("load.log")));
}

fn wait_for_night(ports: &[u16], night: i64) {
    let is_served = |port: &u16| look_up_night(*port) == night;
    wait_for("all regions to switch", || ports.iter().all(is_served).then_some(()));
}

/// Stops the readers, also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn no_lookup_mixes_two_nights_and_undo_brings_the_old_one_back() {
    let relay = LinkRelay::default();
    let mut cluster = MultiRegionCluster::start_with(CLUSTER, |node| relay.add(node));
    wait_for("the definitions", || (cluster.apply(0, DEFINITIONS).0 == 200).then_some(()));
    wait_for_success(&cluster, start_replacement(&cluster, 0));
    let ports = [0, 1, 2].map(|region| cluster.gateway(region).http_port());
    for region in 0..3 {
        let history = || cluster.run(region, &["registry", "history"]).1;
        wait_for("the first switch", || {
            (history().matches("replace the rows").count() == 2).then_some(())
        });
    }

    let is_stopped = &AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(is_stopped);
        for port in &ports {
            scope.spawn(|| {
                while !is_stopped.load(Ordering::Relaxed) {
                    look_up_night(*port);
                    thread::sleep(Duration::from_millis(50));
                }
            });
        }
        let mut load = start_replacement(&cluster, 1);
        let state = cluster.gateway(0).file("night.csv.atoll-load");
        wait_for("the load to begin", || state.exists().then_some(()));
        relay.set_cut(true);
        cluster.kill(0, 0);
        wait_until("all rows to be written", LOAD_TIMEOUT, || {
            (!state.exists()).then_some(()).context("it runs")
        })
        .unwrap();
        cluster.restart(0, 0);
        cluster.wait_until_fully_replicated(0);

        // Two regions lack rows, so no region switches.
        let complete = json!({ "project": "lab", "target": "state@1#3" });
        let (_, refusal) = cluster.post(0, "/v1/admin/CompleteReplacement", &complete);
        assert!(refusal.to_string().contains("c may not have all new rows"), "{refusal}");
        wait_for("the warning of a node that the load does not call", || {
            let status = cluster.region(0)[1].run_json(&["status"]).ok()?;
            let warnings = status[0]["warnings"].to_string();
            warnings
                .contains("a load or build of view lab/state@1 waits until region")
                .then_some(())
        });
        assert_eq!((load.exit_status(), look_up_night(ports[0])), (None, 0));
        relay.set_cut(false);
        wait_for_success(&cluster, load);
        wait_for_night(&ports, 1);
        wait_for("equal replicas", || cluster.verify(1).0.then_some(()));

        // The gateway has no rows of its own.
        let stats =
            cluster.gateway(2).run_json(&["view", "stats", "state", "--project", "lab"]).unwrap();
        assert_eq!((&stats[0]["rows"], &stats[0]["sampled_rows"]), (&json!(*ROWS), &json!(1_000)));

        // A backup has only the generation that is served.
        let backup = cluster.gateway(0).file("backup");
        cluster.gateway(0).atoll(&["backup", "--to", backup.to_str().unwrap()]).expect_success();
        let restored = SingleNode::start();
        restored.atoll(&["restore", "--from", backup.to_str().unwrap()]).expect_success();
        assert_eq!(look_up_night(restored.http_port()), 1);

        cluster.gateway(1).atoll(&["view", "undo", "state", "--project", "lab"]).expect_success();
        wait_for_night(&ports, 0);
        for start in (0..ids_of(1).end).step_by(10_000) {
            assert_eq!(look_up_night_of(ports[2], (start..start + 10_000).collect()), 0);
        }
    });
}

#[test]
fn replica_that_was_away_gets_past_the_rows_of_a_cancelled_replacement() {
    let mut cluster = MultiRegionCluster::start();
    wait_for("the definitions", || (cluster.apply(0, DEFINITIONS).0 == 200).then_some(()));
    cluster.kill(0, 0);
    // That node may have led the global group, and `BeginReplacement` cannot safely be repeated.
    let other_project = DEFINITIONS.replace("project: lab", "project: other");
    wait_for("the global group to commit a change again", || {
        (cluster.apply(0, &other_project).0 == 200).then_some(())
    });
    let view = json!({ "project": "lab", "view": "state" });
    let (status, begun) = cluster.post(0, "/v1/admin/BeginReplacement", &view);
    assert_eq!(status, 200, "{begun}");
    let rows: Vec<_> = (0..200).map(|id| json!({ "id": id, "a": id })).collect();
    let rows = json!({ "project": "lab", "view": begun["target"], "rows": rows });
    wait_for("the rows", || {
        (cluster.post(0, "/v1/write", &rows).1["accepted"] == 200).then_some(())
    });
    assert_eq!(cluster.post(0, "/v1/admin/CancelReplacement", &view).0, 200);

    cluster.restart(0, 0);
    cluster.wait_until_fully_replicated(0);
    wait_for("equal replicas", || cluster.verify(1).0.then_some(()));
}
