//! Volumes that are older than they seem: snapshots, deleted segments and clones. Also the way out
//! of a majority that is lost for good.

use serde_json::{Value as Json, json};
use std::{fs, ops::Range};
use test_harness::{
    cluster::ALL_ROLES,
    process::{DEADLINE, wait_for},
    single_region::SingleRegionCluster,
};

const ROWS: i64 = 400;
const LATER_PROJECT: &str = "
project: later
entities: [{ name: other, keys: [{ name: id, type: int64 }] }]
views: [{ name: v, entity: other, features: [{ name: a, type: int64 }] }]
";

/// Shards are replicated before the groups have grown, and until then the first node is their majority.
fn start_with_three_voters() -> SingleRegionCluster {
    let cluster = SingleRegionCluster::start();
    wait_for_three_voters(&cluster);
    cluster
}

fn wait_for_three_voters(cluster: &SingleRegionCluster) {
    for node in SingleRegionCluster::nodes() {
        wait_for("three voters in both groups", || {
            let status = cluster.run_command(node, &["status"]);
            let has_three = |group: &Json| group["voters"].as_array().unwrap().len() == 3;
            status["groups"].as_array().unwrap().iter().all(has_three).then_some(())
        });
    }
}

fn write(cluster: &SingleRegionCluster, node: usize, ids: Range<i64>) -> Json {
    let rows = ids.map(|id| json!({ "id": id, "a": id })).collect();
    cluster.write_rows(node, "state", &rows)
}

/// Looks up all rows through a node. Returns how many are present, or `None` without an answer.
/// Fails if a row is reported as absent or has another value.
#[track_caller]
fn count_present(cluster: &SingleRegionCluster, node: usize) -> Option<i64> {
    let ids: Vec<i64> = (0..ROWS).collect();
    let body = json!({ "project": "lab", "features": ["state:a"], "rows": { "id": ids }, "deadline": "1s", "on_unavailable": "serve" });
    let (200, response) = cluster.try_post(node, "/v1/lookup", &body)? else {
        return None;
    };
    let feature = &response["features"][0];
    let is_present = |id: &&i64| {
        let status = &feature["statuses"][**id as usize];
        let value = &feature["values"][**id as usize];
        assert!(value == **id || status == "UNAVAILABLE", "row {id} is {status} at node {node}");
        value == **id
    };
    Some(ids.iter().filter(is_present).count() as i64)
}

#[track_caller]
fn wait_for_all_rows(cluster: &SingleRegionCluster) {
    wait_for("all rows at all nodes", || {
        let counts: Vec<_> =
            SingleRegionCluster::nodes().map(|node| count_present(cluster, node)).collect();
        counts.iter().all(|count| *count == Some(ROWS)).then_some(())
    });
}

/// Kills all nodes at one instant, so that none of them changes an in-sync set.
fn cut_power(cluster: &mut SingleRegionCluster) {
    SingleRegionCluster::nodes()
        .for_each(|node| cluster[node].signal(rustix::process::Signal::KILL));
    SingleRegionCluster::nodes().for_each(|node| cluster[node].kill());
}

#[test]
fn older_volume_answers_nothing_until_the_intact_replica_returns() {
    let mut cluster = start_with_three_voters();
    write(&cluster, 0, 0..ROWS / 2);
    let snapshot = cluster[1].snapshot_volume().unwrap();
    // The node may have left in-sync sets while it was suspended.
    cluster.wait_until_balanced();
    // The warning below needs a commit point, which a secondary learns with the next write and stores
    // with the one after it.
    for _ in 0..3 {
        write(&cluster, 0, ROWS / 2..ROWS);
    }
    cut_power(&mut cluster);
    cluster[1].restore_volume(&snapshot).unwrap();

    // These two are a majority, but only node 0 has the newest rows of its shards on node 1.
    cluster.restart(1);
    cluster.restart(2);
    let present = wait_for("the rows that nodes 1 and 2 share", || {
        count_present(&cluster, 2);
        count_present(&cluster, 1).filter(|count| *count > 0)
    });
    assert!(present < ROWS);
    cluster.restart(0);
    wait_for_all_rows(&cluster);
    let has_warned = |node: usize| cluster[node].read_log().contains("older copy of its volume");
    assert_eq!([0, 1, 2].map(has_warned), [false, true, false]);
    cluster.wait_until_fully_replicated();
    wait_for_all_rows(&cluster);
}

#[test]
fn volume_from_before_the_cluster_grew_does_not_split_it() {
    let mut cluster = SingleRegionCluster::start_one_node();
    write(&cluster, 0, 0..ROWS / 2);
    let snapshot = cluster[0].snapshot_volume().unwrap();
    cluster.add_node(ALL_ROLES);
    cluster.add_node(ALL_ROLES);
    cluster.wait_until_balanced();
    wait_for_three_voters(&cluster);
    write(&cluster, 1, ROWS / 2..ROWS);
    cut_power(&mut cluster);
    cluster[0].restore_volume(&snapshot).unwrap();

    // Node 1 has no leader, so it asks node 0 for the voters while node 0 asks node 1.
    cluster.restart(1);
    cluster.restart(0);
    wait_for("node 0 to notice its older volume", || {
        assert_eq!(count_present(&cluster, 0).unwrap_or(0), 0);
        cluster[0].read_log().contains("when it was the only voter").then_some(())
    });
    cluster.restart(2);
    wait_for_all_rows(&cluster);
    cluster.wait_until_fully_replicated();
    wait_for_three_voters(&cluster);
    wait_for_all_rows(&cluster);
}

#[test]
fn first_node_without_its_raft_logs_does_not_found_the_region_again() {
    let mut cluster = start_with_three_voters();
    write(&cluster, 0, 0..ROWS);
    cut_power(&mut cluster);
    fs::remove_dir_all(cluster[0].data_dir.join("raft")).unwrap();

    SingleRegionCluster::nodes().for_each(|node| cluster.restart(node));
    wait_for_all_rows(&cluster);
    wait_for_three_voters(&cluster);
    cluster.wait_until_fully_replicated();
}

#[test]
fn only_voter_with_an_older_volume_takes_the_metadata_of_the_other_node() {
    let mut cluster = SingleRegionCluster::start_two_nodes();
    write(&cluster, 0, 0..ROWS / 2);
    let snapshot = cluster[0].snapshot_volume().unwrap();
    cluster.restart(1);
    cluster.wait_until_fully_replicated();
    cluster.apply(LATER_PROJECT);
    let look_up_later = |cluster: &SingleRegionCluster, node| {
        let body = json!({ "project": "later", "features": ["v:a"], "rows": { "id": [1] } });
        let response = cluster.try_post(node, "/v1/lookup", &body);
        response.filter(|(status, _)| *status == 200)
    };
    wait_for("the project to reach node 1", || look_up_later(&cluster, 1));
    write(&cluster, 1, ROWS / 2..ROWS);
    cluster[0].kill();
    cluster[0].restore_volume(&snapshot).unwrap();

    cluster.restart(0);
    cluster.wait_until_fully_replicated();
    // The newer metadata is durable.
    cluster[1].kill();
    cluster.restart(0);
    cluster.restart(1);
    for node in [0, 1] {
        wait_for("the project", || look_up_later(&cluster, node));
        wait_for("all rows", || count_present(&cluster, node).filter(|count| *count == ROWS));
    }
}

#[test]
fn volume_from_before_the_second_node_joined_costs_no_row_even_if_both_restart() {
    for restarts_both in [false, true] {
        let mut cluster = SingleRegionCluster::start_one_node();
        write(&cluster, 0, 0..ROWS / 2);
        let snapshot = cluster[0].snapshot_volume().unwrap();
        cluster.add_node(ALL_ROLES);
        cluster.wait_until_fully_replicated();
        write(&cluster, 1, ROWS / 2..ROWS);
        if !restarts_both {
            // A secondary that keeps running may answer from the last commit point that it has heard of.
            // The next write tells it that these rows are committed.
            write(&cluster, 1, ROWS / 2..ROWS);
        }
        cluster[0].kill();
        cluster[0].restore_volume(&snapshot).unwrap();

        if restarts_both {
            cluster.restart(1);
        }
        cluster.restart(0);
        for node in [0, 1] {
            wait_for("all rows", || count_present(&cluster, node).filter(|count| *count == ROWS));
        }
        cluster.wait_until_fully_replicated();
    }
}

#[test]
fn gateway_remembers_the_voters_that_an_older_volume_does_not_name() {
    let mut cluster = SingleRegionCluster::start_one_node();
    write(&cluster, 0, 0..ROWS / 2);
    let snapshot = cluster[0].snapshot_volume().unwrap();
    cluster.add_node(ALL_ROLES);
    cluster.add_node(ALL_ROLES);
    cluster.wait_until_balanced();
    wait_for_three_voters(&cluster);
    let gateway = cluster.add_node(&["gateway"]);
    cluster.wait_until_fully_replicated();
    write(&cluster, gateway, ROWS / 2..ROWS);
    cut_power(&mut cluster);
    cluster[0].restore_volume(&snapshot).unwrap();

    cluster.restart(gateway);
    cluster.restart(0);
    wait_for("node 0 to wait beyond its timeout in both groups", || {
        assert_eq!(count_present(&cluster, 0).unwrap_or(0), 0);
        (cluster[0].read_log().matches("this node waits for them").count() == 2).then_some(())
    });
    cluster.restart(1);
    cluster.restart(2);
    wait_for_all_rows(&cluster);
    cluster.wait_until_fully_replicated();
}

#[test]
fn deleted_newest_segment_is_noticed_and_costs_no_row() {
    let mut cluster = start_with_three_voters();
    write(&cluster, 0, 0..ROWS / 2);
    // Each start begins a segment.
    cluster.restart(1);
    cluster.wait_until_fully_replicated();
    cluster.wait_until_balanced();
    write(&cluster, 0, ROWS / 2..ROWS);
    cut_power(&mut cluster);
    let files = fs::read_dir(cluster[1].data_dir.join("store")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let newest = files.filter(|path| path.extension().is_some_and(|kind| kind == "log"));
    fs::remove_file(newest.max().unwrap()).unwrap();

    SingleRegionCluster::nodes().for_each(|node| cluster.restart(node));
    wait_for_all_rows(&cluster);
    assert!(cluster[1].read_log().contains("segment files of the store are missing"));
    cluster.wait_until_fully_replicated();
    wait_for_all_rows(&cluster);
}

#[test]
fn second_process_on_a_copy_stops_and_the_first_one_continues() {
    let cluster = start_with_three_voters();
    let mut copy = cluster[1].snapshot_volume().unwrap();
    cluster.wait_until_balanced();
    copy.start().unwrap();
    let token = write(&cluster, 1, 0..ROWS);
    let status = copy.wait_for_exit(DEADLINE).unwrap();
    let log = copy.read_log();
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("a copy of the other's data directory"), "{log}");
    assert!(!log.contains("this node is registered"), "{log}");
    let ids: Vec<i64> = (0..ROWS).collect();
    assert_eq!(cluster.lookup(1, &ids, &token)["features"][0]["values"], json!(ids));
}

/// Runs a command at node 2. Returns the exit status and the output.
fn run_at_survivor(cluster: &SingleRegionCluster, arguments: &[&str]) -> (Option<i32>, Json) {
    let output = cluster[2].atoll(&[&["--output", "json"], arguments].concat());
    (output.status, serde_json::from_str(&output.stdout).unwrap_or_else(|_| output.stderr.into()))
}

#[test]
fn restarted_survivor_rebuilds_both_groups_and_keeps_its_rows() {
    let mut cluster = start_with_three_voters();
    assert_eq!(
        run_at_survivor(&cluster, &["recover", "--group", "eu"]),
        (Some(0), json!({ "group": null }))
    );
    write(&cluster, 0, 0..ROWS);
    cut_power(&mut cluster);
    cluster.restart(2);
    let (status, plan) = wait_for("the survivor to answer", || {
        let (status, plan) = run_at_survivor(&cluster, &["recover", "--group", "eu"]);
        plan.is_object().then_some((status, plan))
    });
    assert_eq!(count_present(&cluster, 2).unwrap_or(0), 0);
    assert_eq!(status, Some(1), "{plan}");
    let dry_run = run_at_survivor(&cluster, &["recover", "--group", "eu", "--dry-run"]);
    assert_eq!(dry_run, (Some(0), plan.clone()));
    assert_eq!(plan["group"]["survivor"], "eu-2", "{plan}");
    assert_eq!(plan["group"]["lost_nodes"], json!(["eu-0", "eu-1"]));
    let accept = |what, name| {
        let (status, output) = run_at_survivor(
            &cluster,
            &["recover", what, name, "--accept-loss", "--cluster", "lab"],
        );
        assert_eq!(status, Some(0), "{output}");
    };
    accept("--group", "eu");
    let kept = wait_for("the survivor's rows", || {
        count_present(&cluster, 2).filter(|count| *count > ROWS / 2)
    });
    assert!(kept < ROWS, "the other shards are unavailable until their loss is accepted too");
    accept("--region", "eu");
    accept("--group", "global");

    // Former voters that return stop, and must not become voters before that.
    cluster.restart(0);
    cluster.restart(1);
    for node in [0, 1] {
        wait_for("the former voter to stop", || cluster[node].exit_status());
    }
    write(&cluster, 2, 0..ROWS);
    assert_eq!(count_present(&cluster, 2), Some(ROWS));
    let definitions = cluster[2].data_dir.with_file_name("later.yaml");
    fs::write(&definitions, LATER_PROJECT).unwrap();
    for arguments in
        [&["apply", definitions.to_str().unwrap(), "--yes"], &["node", "remove", "eu-0"]]
    {
        // A node counts as running for some seconds after it has stopped.
        let (status, output) = wait_for("the former voter to count as stopped", || {
            let (status, output) = run_at_survivor(&cluster, arguments);
            (!output.to_string().contains("eu-0 is running")).then_some((status, output))
        });
        assert_eq!(status, Some(0), "{output}");
    }
}
