//! Drains that also move the votes of a node.

use serde_json::{Value as Json, json};
use test_harness::{process::wait_for, single_region::SingleRegionCluster};

#[test]
fn only_voter_hands_over_its_votes_before_it_counts_as_drained() {
    let mut cluster = SingleRegionCluster::start_two_nodes();
    let token = cluster.write_rows(0, "state", &json!([{ "id": 1, "a": 7 }]));
    // A node that has just started refuses this until it has heard that the other one is alive.
    wait_for("the drain to begin", || {
        let result = cluster[1].run_json(&["node", "drain", "eu-0", "--fewer-copies"]);
        result.inspect_err(|refusal| eprintln!("{refusal:?}")).ok()
    });
    wait_for("the node to be drained", || {
        let status = cluster.run_command(0, &["status"]);
        (status["nodes"][0]["state"] == "drained").then_some(())
    });
    cluster[0].kill();

    wait_for("the other node to lead both groups", || {
        let status = cluster.run_command(1, &["status"]);
        let leads = |group: &Json| group["leader"] == "eu-1" && group["voters"] == json!(["eu-1"]);
        let groups = status["groups"].as_array()?;
        groups.iter().all(leads).then_some(())
    });
    cluster.run_command(1, &["node", "remove", "eu-0"]);
    let rows = cluster.lookup(1, &[1], &token);
    assert_eq!(rows["features"][0]["values"], json!([7]));
    cluster.write_rows(1, "state", &json!([{ "id": 2, "a": 8 }]));
}

#[test]
fn staleness_is_known_and_no_error_is_logged_after_replicas_have_moved() {
    let cluster = SingleRegionCluster::start();
    cluster.run_command(0, &["node", "drain", "eu-2", "--wait", "2m"]);
    cluster.run_command(0, &["node", "drain", "eu-2", "--cancel"]);
    cluster.wait_until_balanced();
    wait_for("the staleness of every node", || {
        let status = cluster.run_command(0, &["status"]);
        let is_known = |node: &Json| node["staleness_seconds"].is_number();
        status["nodes"].as_array()?.iter().all(is_known).then_some(())
    });
    for node in SingleRegionCluster::nodes() {
        let log = cluster[node].read_log();
        assert!(!log.contains(" ERROR "), "{log}");
    }
}
