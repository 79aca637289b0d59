//! `atoll init` and `atoll serve` refuse invalid configurations. Their errors say what to do, and
//! they change nothing.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod settings;

use chaos::{
    atoll_binary::{AtollBinary, COMMAND_TIMEOUT},
    clock::RunClock,
    cluster::{Cluster, NodeHost, NodeProcess, build_cluster_config, build_node_config},
};
use settings::SINGLE_NODE;
use std::{
    fs,
    net::TcpListener,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};
use test_harness::process::{CommandOutput, wait_for};

const TIMEOUT: Duration = Duration::from_secs(30);
const DEFINITIONS: &str = "
project: lab
entities:
  - name: thing
    keys: [{ name: id, type: int64 }]
";

fn atoll() -> AtollBinary {
    AtollBinary::find().unwrap()
}

fn single_node_cluster() -> Cluster {
    Cluster::create(atoll(), SINGLE_NODE, RunClock::start()).unwrap()
}

/// Runs `atoll init` with this cluster configuration against the node at `address`.
fn init(folder: &Path, config: &str, address: &str) -> CommandOutput {
    let file = folder.join("founding.toml");
    fs::write(&file, config).unwrap();
    let file = file.display().to_string();
    let arguments = ["init", "--config", &file, "--at", address];
    atoll().run(arguments, COMMAND_TIMEOUT).unwrap()
}

#[track_caller]
fn check_refusal(output: &CommandOutput, expected_words: &[&str]) {
    assert_eq!(output.status, Some(1), "{output:?}");
    let has_all = |line: &str| expected_words.iter().all(|word| line.contains(word));
    assert!(output.stderr.lines().any(has_all), "not all of {expected_words:?} in {output:?}");
}

/// Starts a node with this configuration, and waits until its process ends by itself.
fn start_refused_node(folder: &Path, config: &str) -> CommandOutput {
    let file = folder.join("refused.toml");
    fs::write(&file, config).unwrap();
    let mut command: Command = atoll().command();
    command.args(["serve", "--config"]).arg(&file);
    let log = folder.join("refused.log");
    let _ = fs::remove_file(&log);
    let mut process =
        test_harness::process::ChildProcess::spawn_with_log(&mut command, &log).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    let status = loop {
        if let Some(status) = process.exit_status() {
            break status.code();
        }
        assert!(Instant::now() < deadline, "the node did not refuse to start");
        thread::sleep(Duration::from_millis(10));
    };
    CommandOutput { status, stdout: String::new(), stderr: fs::read_to_string(&log).unwrap() }
}

#[test]
fn second_init_changes_nothing_and_is_refused_with_other_settings() {
    let cluster = single_node_cluster();
    let folder = tempfile::tempdir().unwrap();
    let address = cluster.nodes()[0].peer_address();
    let cluster_id = cluster.fetch_state().unwrap().cluster_id;
    let config = build_cluster_config(&SINGLE_NODE);
    let repeated = init(folder.path(), &config, &address).into_stdout().unwrap();
    assert!(repeated.contains(&format!("({cluster_id}) exists already")), "{repeated}");
    for (from, to, difference) in [
        ("\"chaos\"", "\"other\"", "is named \"chaos\""),
        ("shards = 4", "shards = 8", "has 4 shards"),
        ("[cluster]", "[cluster]\nsecure = true", "secure = false"),
        ("copies = 1", "copies = 2", "no region eu with copies = 2"),
    ] {
        check_refusal(
            &init(folder.path(), &config.replace(from, to), &address),
            &[&cluster_id, difference, "initialized only once"],
        );
    }
    assert_eq!(cluster.fetch_state().unwrap().cluster_id, cluster_id);
    cluster.apply_definitions(0, DEFINITIONS).unwrap();
}

#[test]
fn init_is_refused_if_a_seed_belongs_to_a_cluster_that_the_node_cannot_join() {
    let cluster = single_node_cluster();
    let seed = cluster.nodes()[0].peer_address();
    let folder = tempfile::tempdir().unwrap();
    let mut node = NodeProcess::new(1, NodeHost::loopback(), folder.path()).unwrap();
    let rename = |config: String| config.replace("\"chaos\"", "\"other\"");
    let config = rename(build_node_config(&node, std::slice::from_ref(&seed)));
    node.spawn(&atoll(), &config).unwrap();
    wait_for("the seed to refuse the node", || {
        let reason = node.not_ready_reason().unwrap()?;
        reason.contains("the cluster is named").then_some(())
    });
    let config = rename(build_cluster_config(&SINGLE_NODE));
    let cluster_id = cluster.fetch_state().unwrap().cluster_id;
    check_refusal(
        &init(folder.path(), &config, &node.peer_address()),
        &[&seed, "belongs to cluster", &cluster_id],
    );
}

#[test]
fn init_at_all_nodes_at_once_creates_one_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = [0, 1, 2]
        .map(|index| NodeProcess::new(index, NodeHost::loopback(), folder.path()).unwrap());
    let seeds = nodes.each_ref().map(NodeProcess::peer_address);
    for node in &mut nodes {
        node.spawn(&atoll(), &build_node_config(node, &seeds)).unwrap();
        wait_for("the node to wait for a cluster", || {
            node.not_ready_reason().unwrap()?.contains("atoll init").then_some(())
        });
    }
    let init_at = |address: &str| {
        let folder = tempfile::tempdir().unwrap();
        init(folder.path(), &build_cluster_config(&SINGLE_NODE), address).stdout
    };
    let outputs = thread::scope(|scope| {
        seeds.each_ref().map(|seed| scope.spawn(|| init_at(seed))).map(|call| call.join().unwrap())
    });
    let created = outputs.iter().filter(|output| output.contains("initialized cluster"));
    assert_eq!(created.count(), 1, "{outputs:?}");
    for node in &mut nodes {
        wait_for("the node to join", || node.not_ready_reason().unwrap().is_none().then_some(()));
    }
}

#[test]
fn invalid_cluster_config_initializes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = NodeProcess::new(0, NodeHost::loopback(), folder.path()).unwrap();
    node.spawn(&atoll(), &build_node_config(&node, &[])).unwrap();
    let address = node.peer_address();
    let valid = build_cluster_config(&SINGLE_NODE);
    let deadline = Instant::now() + TIMEOUT;
    while !node.not_ready_reason().unwrap().unwrap().contains("atoll init") {
        assert!(Instant::now() < deadline, "{:?}", node.not_ready_reason());
        thread::sleep(Duration::from_millis(10));
    }
    let region_twice = format!("{valid}\n[[region]]\nname = \"eu\"\n");
    let invalid_configs: [(String, &[&str]); 7] = [
        (valid.replace("copies = 1", "copies = 0"), &["eu", "copies", "1 to 5"]),
        (valid.replace("copies = 1", "copys = 1"), &["copys"]),
        (valid.replace("shards = 4", "shards = 0"), &["cluster.shards", "choose 1"]),
        (valid.replace("[cluster]", "[cluster"), &["founding.toml"]),
        (region_twice, &["region eu", "two"]),
        (valid.replace("name = \"eu\"", "name = \"us\""), &["region eu", "[[region]]"]),
        (valid.replace("\"chaos\"", "\"other\""), &["cluster.name", "chaos", "other"]),
    ];
    for (text, words) in &invalid_configs {
        check_refusal(&init(folder.path(), text, &address), words);
    }
    assert!(node.not_ready_reason().unwrap().is_some(), "the cluster must not be initialized");
    init(folder.path(), &valid, &address).into_stdout().unwrap();
}

#[test]
fn init_error_names_an_address_without_listener() {
    let folder = tempfile::tempdir().unwrap();
    let node = NodeProcess::new(0, NodeHost::loopback(), folder.path()).unwrap();
    let address = node.peer_address();
    let output = init(folder.path(), &build_cluster_config(&SINGLE_NODE), &address);
    check_refusal(&output, &[&address, "atoll serve", "listen.peer"]);
}

#[test]
fn data_directory_of_another_cluster_is_refused() {
    let mut cluster = single_node_cluster();
    cluster.kill(0).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let config = build_node_config(&cluster.nodes()[0], &[]);
    let other_cluster_config = config.replace("name = \"chaos\"", "name = \"other\"");
    check_refusal(
        &start_refused_node(folder.path(), &other_cluster_config),
        &["cluster", "chaos", "other"],
    );
    cluster.start_node(0).unwrap();
    cluster.wait_until_fully_replicated(TIMEOUT).unwrap();
}

#[test]
fn data_directory_in_use_by_another_node_is_refused() {
    let cluster = single_node_cluster();
    let folder = tempfile::tempdir().unwrap();
    let other_node = NodeProcess::new(1, NodeHost::loopback(), folder.path()).unwrap();
    let same_data = cluster.nodes()[0].data_dir().display().to_string();
    let own_data = other_node.data_dir().display().to_string();
    let config_with_same_data = build_node_config(&other_node, &[]).replace(&own_data, &same_data);
    let output = start_refused_node(folder.path(), &config_with_same_data);
    check_refusal(&output, &["in use by another process", &same_data]);
    cluster.apply_definitions(0, DEFINITIONS).unwrap();
}

#[test]
fn start_error_names_the_port_in_use() {
    let mut cluster = single_node_cluster();
    cluster.kill(0).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let config = build_node_config(&cluster.nodes()[0], &[]);
    let first_port = cluster.nodes()[0].first_port();
    for port in first_port..first_port + 3 {
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let output = start_refused_node(folder.path(), &config);
        check_refusal(&output, &["listen", &address, "setting"]);
    }
    cluster.start_node(0).unwrap();
    cluster.wait_until_fully_replicated(TIMEOUT).unwrap();
}
