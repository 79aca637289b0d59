//! All nodes of a region change their addresses at once, as after a move to another subnet.

use super::reads::parse_seconds;
use serde_json::{Value as Json, json};
use test_harness::{node::NodeProcess, process::wait_for, single_region::SingleRegionCluster};

#[test]
fn region_recovers_by_itself_after_all_nodes_changed_their_addresses() {
    let mut cluster = SingleRegionCluster::start();
    let ids: Vec<i64> = (0..40).collect();
    let rows =
        |sign: i64| -> Json { ids.iter().map(|id| json!({ "id": id, "a": sign * id })).collect() };
    cluster.write_rows(0, "state", &rows(1));
    // Each node gets the ports of the next one, and the last one gets new ports.
    cluster.iter_mut().for_each(NodeProcess::kill);
    (cluster[0].port, cluster[1].port) = (cluster[1].port, cluster[2].port);
    cluster[2].change_ports().unwrap();
    cluster.use_all_nodes_as_seeds();
    // A single node finds no majority, so it must not receive traffic.
    cluster.restart(0);
    cluster[0].wait_for_not_ready_reason("may have no leader");
    cluster.restart(1);
    cluster.restart(2);
    cluster.wait_until_fully_replicated();
    let lookup = |node: usize, token: &Json| {
        cluster.lookup(node, &ids, token)["features"][0]["values"].clone()
    };
    for node in SingleRegionCluster::nodes() {
        // Without a token, a lookup may miss rows until its staleness is known.
        wait_for("a known staleness", || {
            let response = cluster.lookup(node, &ids, &Json::Null);
            parse_seconds(&response["staleness"]["worst"])
        });
        assert_eq!(lookup(node, &Json::Null), json!(ids), "node {node}");
    }
    let token = cluster.write_rows(1, "state", &rows(-1));
    let negated: Vec<i64> = ids.iter().map(|id| -id).collect();
    for node in SingleRegionCluster::nodes() {
        assert_eq!(lookup(node, &token), json!(negated), "node {node}");
    }
}
