//! What orchestrators do: stop a node while another is down, stop all at once, replace gateways, and
//! start a node with an empty volume.

use rustix::process::Signal;
use serde_json::{Value as Json, json};
use test_harness::{
    cluster::ALL_ROLES,
    http,
    ports::free_ports,
    process::{DEADLINE, wait_for},
    single_region::SingleRegionCluster,
};

fn write_to_all_shards(cluster: &SingleRegionCluster, node: usize) {
    let rows: Vec<_> = (0..100).map(|id| json!({ "id": id, "a": 1, "b": "x" })).collect();
    cluster.write_rows(node, "state", &json!(rows));
}

fn wait_for_log(cluster: &SingleRegionCluster, node: usize, text: &str) {
    wait_for(text, || cluster[node].read_log().contains(text).then_some(()));
}

fn list_nodes(cluster: &SingleRegionCluster) -> Vec<Json> {
    cluster.run_command(0, &["status"])["nodes"].as_array().cloned().unwrap_or_default()
}

#[test]
fn stopping_node_serves_until_the_region_can_do_without_it() {
    let mut cluster =
        SingleRegionCluster::start_with(|node| node.configure("node.stop_within = '10m'"));
    cluster[2].kill();
    cluster[1].signal(Signal::TERM);
    wait_for_log(&cluster, 1, "keeps serving before it stops");
    write_to_all_shards(&cluster, 1);
    cluster[1].get("/readyz").unwrap();
    cluster.restart(2);
    assert!(cluster[1].wait_for_exit(DEADLINE).unwrap().success());
    write_to_all_shards(&cluster, 0);
    cluster.restart(1);
    cluster.wait_until_balanced();

    // Of three nodes that get the signal at once, each one goes when the previous one is back.
    let mut waiting = vec![0, 1, 2];
    waiting.iter().for_each(|node| cluster[*node].signal(Signal::TERM));
    while !waiting.is_empty() {
        let gone = wait_for("a node to stop", || {
            waiting.iter().copied().find(|node| cluster[*node].exit_status().is_some())
        });
        waiting.retain(|node| *node != gone);
        for other in SingleRegionCluster::nodes().filter(|node| *node != gone) {
            write_to_all_shards(&cluster, other);
        }
        cluster.restart(gone);
        wait_for("the node to be in sync", || cluster[gone].get("/syncz").ok());
    }
}

#[test]
fn limit_or_second_signal_stops_a_node_that_is_still_needed() {
    let mut cluster = SingleRegionCluster::start_with(|node| {
        let limit = if node.name() == "eu-1" { "1s" } else { "10m" };
        node.configure(&format!("node.stop_within = '{limit}'"));
    });
    cluster[2].kill();
    assert!(cluster[1].stop(DEADLINE).unwrap().success());
    assert!(cluster[1].read_log().contains("after node.stop_within; it stops anyway"));
    cluster[0].signal(Signal::TERM);
    wait_for_log(&cluster, 0, "keeps serving before it stops");
    assert!(cluster[0].stop(DEADLINE).unwrap().success());
}

#[test]
fn gateway_leaves_when_it_stops_and_returns_when_it_starts() {
    let mut cluster = SingleRegionCluster::start_one_node();
    let gateway = cluster.add_node(&["gateway"]);
    for _ in 0..2 {
        wait_for("the gateway to be ready", || cluster[gateway].get("/syncz").ok());
        assert_eq!(list_nodes(&cluster).len(), 2);
        assert!(cluster[gateway].stop(DEADLINE).unwrap().success());
        assert_eq!(list_nodes(&cluster).len(), 1, "{}", cluster[gateway].read_log());
        cluster.restart(gateway);
    }
}

#[test]
fn node_with_an_empty_volume_retires_its_predecessor() {
    let mut cluster = SingleRegionCluster::start();
    write_to_all_shards(&cluster, 0);
    let predecessor = list_nodes(&cluster)[2]["id"].clone();
    cluster[2].kill();
    cluster[2].delete_data().unwrap();
    cluster.restart(2);
    wait_for("three voters without the predecessor", || {
        let nodes = list_nodes(&cluster);
        let is_new_voter = |node: &Json| node["id"] != predecessor && node["is_voter"] == true;
        (nodes.len() == 3 && nodes.iter().all(is_new_voter)).then_some(())
    });
    wait_for("the successor to be in sync", || cluster[2].get("/syncz").ok());
    assert_eq!(cluster.lookup(2, &[0, 99], &Json::Null)["features"][0]["values"], json!([1, 1]));
}

#[test]
fn probes_have_a_port_of_their_own_that_says_what_the_node_waits_for() {
    let mut cluster = SingleRegionCluster::start_one_node();
    let port = free_ports();
    cluster[0].kill();
    let node = cluster.add_node(ALL_ROLES);
    cluster[node].configure(&format!("listen.probes = '127.0.0.1:{port}'"));
    cluster.restart(node);
    wait_for("the reason", || {
        http::get(port, "/syncz")
            .filter(|(status, text)| *status == 503 && text.contains("no seed"))
    });
    assert_eq!(http::get(port, "/healthz").unwrap().0, 200);
    cluster.restart(0);
    wait_for("the node to be in sync", || {
        http::get(port, "/syncz").filter(|(status, _)| *status == 200)
    });
    assert_ne!(http::get(port, "/metrics").map(|(status, _)| status), Some(200));
}
