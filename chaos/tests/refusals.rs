//! `atoll init` and `atoll serve` refuse invalid configurations. Their errors say what to do, and
//! they change nothing.

use crate::settings::SINGLE_NODE;
use chaos::{
    clock::RunClock,
    cluster::{Cluster, ClusterShape},
};
use std::{net::TcpListener, thread};
use test_harness::{cluster::TestCluster, node::NodeProcess, process::DEADLINE};

const DEFINITIONS: &str = "
project: lab
entities:
  - name: thing
    keys: [{ name: id, type: int64 }]
";

/// Creates a node without seeds, and returns it with the settings of its cluster.
fn create_node() -> (NodeProcess, String) {
    let cluster = SINGLE_NODE.build().unwrap();
    let config = cluster.config.clone();
    let mut node = cluster.into_nodes().remove(0);
    node.set_seeds(&[]);
    (node, config)
}

fn start_single_node() -> TestCluster {
    let mut cluster = SINGLE_NODE.build().unwrap();
    cluster.start().unwrap();
    cluster[0].wait_until_replicated(1, DEADLINE).unwrap();
    cluster
}

#[test]
fn second_init_changes_nothing_and_is_refused_with_other_settings() {
    let cluster = Cluster::create(SINGLE_NODE, RunClock::start()).unwrap();
    let cluster_id = cluster.fetch_state().unwrap().cluster_id;
    let repeated = cluster[0].init(&cluster.config).unwrap().expect_success();
    assert!(repeated.contains(&format!("({cluster_id}) exists already")), "{repeated}");
    for (from, to, difference) in [
        ("\"lab\"", "\"other\"", "is named \"lab\""),
        ("shards = 4", "shards = 8", "has 4 shards"),
        ("[cluster]", "[cluster]\nsecure = true", "secure = false"),
        ("copies = 1", "copies = 2", "no region eu with copies = 2"),
    ] {
        let output = cluster[0].init(&cluster.config.replace(from, to)).unwrap();
        output.expect_failure(1, &[&cluster_id, difference, "initialized only once"]);
    }
    assert_eq!(cluster.fetch_state().unwrap().cluster_id, cluster_id);
    cluster[0].apply_definitions(DEFINITIONS).unwrap();
}

#[test]
fn init_is_refused_if_a_seed_belongs_to_a_cluster_that_the_node_cannot_join() {
    let cluster = Cluster::create(SINGLE_NODE, RunClock::start()).unwrap();
    let seed = cluster[0].peer_address();
    let (mut node, config) = create_node();
    node.configure(&format!(
        "node.name = 'eu-1'\ncluster = {{ name = 'other', seeds = [{seed:?}] }}"
    ));
    node.start().unwrap();
    node.wait_for_not_ready_reason("the cluster is named");
    let cluster_id = cluster.fetch_state().unwrap().cluster_id;
    let output = node.init(&config.replace("\"lab\"", "\"other\"")).unwrap();
    output.expect_failure(1, &[&seed, "belongs to cluster", &cluster_id]);
}

#[test]
fn init_is_refused_while_a_seed_is_silent_and_a_member_does_not_advise_it() {
    let mut cluster = start_single_node();
    let seed = cluster[0].peer_address();
    let (mut node, config) = create_node();
    node.configure("node = { name = 'eu-1', roles = ['gateway'] }");
    node.set_seeds(std::slice::from_ref(&seed));
    node.start().unwrap();
    node.wait_until_ready(DEADLINE).unwrap();
    cluster[0].kill();
    node.kill();
    node.start().unwrap();
    let reason = node.wait_for_not_ready_reason("waits until one of its seeds answers");
    assert!(!reason.contains("atoll init"), "{reason}");

    let (mut wiped, _) = create_node();
    wiped.set_seeds(std::slice::from_ref(&seed));
    wiped.start().unwrap();
    wiped.wait_for_not_ready_reason("no seed lets this node join yet");
    wiped.init(&config).unwrap().expect_failure(1, &[&seed, "--ignore-silent-seeds"]);
    assert!(!wiped.data_dir.join("cluster-id").exists());
}

#[test]
fn init_at_all_nodes_at_once_creates_one_cluster() {
    let mut cluster = ClusterShape { node_count: 3, ..SINGLE_NODE }.build().unwrap();
    for node in cluster.iter_mut() {
        node.start().unwrap();
        node.wait_for_not_ready_reason("atoll init");
    }
    let init_at = |node: usize| cluster[node].init(&cluster.config).unwrap().stdout;
    let outputs = thread::scope(|scope| {
        [0, 1, 2].map(|node| scope.spawn(move || init_at(node))).map(|call| call.join().unwrap())
    });
    let created = outputs.iter().filter(|output| output.contains("initialized cluster"));
    assert_eq!(created.count(), 1, "{outputs:?}");
    cluster.iter_mut().for_each(|node| node.wait_until_ready(DEADLINE).unwrap());
}

#[test]
fn invalid_cluster_config_initializes_nothing() {
    let (mut node, valid) = create_node();
    node.start().unwrap();
    node.wait_for_not_ready_reason("atoll init");
    let region_twice = format!("{valid}\n[[region]]\nname = \"eu\"\n");
    let invalid_configs: [(String, &[&str]); 7] = [
        (valid.replace("copies = 1", "copies = 0"), &["eu", "copies", "1 to 5"]),
        (valid.replace("copies = 1", "copys = 1"), &["copys"]),
        (valid.replace("shards = 4", "shards = 0"), &["cluster.shards", "choose 1"]),
        (valid.replace("[cluster]", "[cluster"), &["cluster.toml"]),
        (region_twice, &["region eu", "two"]),
        (valid.replace("name = \"eu\"", "name = \"us\""), &["region eu", "[[region]]"]),
        (valid.replace("\"lab\"", "\"other\""), &["cluster.name", "lab", "other"]),
    ];
    for (text, words) in &invalid_configs {
        node.init(text).unwrap().expect_failure(1, words);
    }
    assert!(node.get("/readyz").is_err(), "the cluster must not be initialized");
    node.init(&valid).unwrap().expect_success();
}

#[test]
fn init_error_names_an_address_without_listener() {
    let (node, config) = create_node();
    let output = node.init(&config).unwrap();
    output.expect_failure(1, &[&node.peer_address(), "atoll serve", "listen.peer"]);
}

#[test]
fn data_directory_of_another_cluster_is_refused() {
    let node = &mut start_single_node()[0];
    node.kill();
    node.configure("cluster.name = 'other'");
    node.start_refused().expect_failure(1, &["cluster", "lab", "other"]);
    node.configure("cluster.name = 'lab'");
    node.start().unwrap();
    node.wait_until_replicated(1, DEADLINE).unwrap();
}

#[test]
fn start_error_names_the_port_in_use() {
    let node = &mut start_single_node()[0];
    node.kill();
    for port in node.port..node.port + 3 {
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        node.start_refused().expect_failure(1, &["listen", &address, "setting"]);
    }
    node.start().unwrap();
    node.wait_until_replicated(1, DEADLINE).unwrap();
}
