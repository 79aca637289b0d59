//! Starts that must be refused with a clear message. The data must not change.

use serde_json::json;
use std::{
    fs,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    path::Path,
};
use test_harness::{
    node::NodeProcess,
    ports::free_ports,
    process::{CommandOutput, atoll},
    single_node::SingleNode,
};

const DEFINITIONS: &str = "
project: lab
entities:
  - name: thing
    keys: [{ name: id, type: int64 }]
views:
  - name: state
    version: 1
    entity: thing
    features:
      - { name: a, type: int64 }
";

fn start_node_with_row() -> SingleNode {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    node.write("state", json!([{ "id": 1, "event_time": "2024-03-01T10:00:00Z", "a": 1 }]));
    node
}

fn check_row_is_unchanged(node: &SingleNode) {
    assert_eq!(node.row("state", 1)["a"][0], 1);
}

/// Runs a start that must fail, and returns its output.
fn run_refused_start(data_dir: &Path, port: u16) -> CommandOutput {
    let mut node = NodeProcess::single().unwrap();
    node.data_dir = data_dir.to_owned();
    node.port = port;
    node.start_refused()
}

#[test]
fn commands_without_arguments_say_what_to_add_and_empty_variables_count_as_unset() {
    let run = |arguments: &[&str]| {
        let mut command = atoll();
        let variables = [("ATOLL_GATEWAY", ""), ("ATOLL_CA_FILE", "")];
        CommandOutput::from(command.args(arguments).envs(variables).output().unwrap())
    };
    let help = run(&[]).expect_success();
    assert!(help.contains("\nUse:\n") && help.contains("\nConnection:\n"));
    run(&["serve"]).expect_failure(2, &["--single", "--config FILE"]);
    // This command needs no gateway, but it reads the options for one.
    run(&["size", "--rows=1M", "--row-bytes=8"]).expect_success();
}

#[test]
fn port_in_use_is_named_and_data_is_unchanged() {
    let mut node = start_node_with_row();
    node.terminate();
    for (index, key) in (0..).zip(["listen.grpc", "listen.http", "listen.peer"]) {
        let port = free_ports();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port + index)).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        run_refused_start(&node.data_dir, port).expect_failure(1, &[key, &address, "--port"]);
    }
    let port = free_ports();
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, port + 4)).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    run_refused_start(&node.data_dir, port)
        .expect_failure(1, &["listen.gossip", &address, "--port"]);
    node.restart();
    check_row_is_unchanged(&node);
}

#[test]
fn data_directory_in_use_is_refused_and_its_node_keeps_running() {
    let node = start_node_with_row();
    run_refused_start(&node.data_dir, free_ports()).expect_failure(
        1,
        &["in use by another process", node.data_dir.to_str().unwrap(), "--data-dir"],
    );
    check_row_is_unchanged(&node);
    node.write("state", json!([{ "id": 2, "a": 2 }]));
}

#[test]
fn data_directory_of_a_newer_version_is_refused_and_unchanged() {
    let mut node = start_node_with_row();
    node.terminate();
    let format_file = node.data_dir.join("format");
    let original = fs::read_to_string(&format_file).unwrap();
    let newer_version = original.trim().parse::<u32>().unwrap() + 1;
    fs::write(&format_file, newer_version.to_string()).unwrap();
    run_refused_start(&node.data_dir, free_ports())
        .expect_failure(1, &["is too old", &format!("uses format {newer_version}")]);
    assert_eq!(fs::read_to_string(&format_file).unwrap(), newer_version.to_string());
    fs::write(&format_file, original).unwrap();
    node.restart();
    check_row_is_unchanged(&node);
}

#[test]
fn sizes_of_the_store_that_are_too_small_are_refused() {
    for (key, smallest) in [("segment_bytes", "2MiB"), ("move_bytes_per_second", "1MiB")] {
        let mut node = NodeProcess::single().unwrap();
        node.environment.insert(format!("ATOLL_STORE__{}", key.to_uppercase()), "512KiB".into());
        node.start_refused().expect_failure(1, &[key, smallest]);
    }
}

#[test]
fn invalid_node_id_is_refused_with_its_file() {
    let mut node = start_node_with_row();
    node.terminate();
    let file = node.data_dir.join("node-id");
    let original = fs::read_to_string(&file).unwrap();
    fs::write(&file, "nonsense").unwrap();
    run_refused_start(&node.data_dir, free_ports()).expect_failure(1, &["node-id", "nonsense"]);
    fs::write(&file, original).unwrap();
    node.restart();
    check_row_is_unchanged(&node);
}

#[test]
fn invalid_arguments_exit_with_2_and_failed_commands_with_1() {
    let run_command =
        |line: &str| -> CommandOutput { atoll().args(line.split(' ')).output().unwrap().into() };
    run_command("get --project lab").expect_failure(2, &["--service"]);
    run_command("fetch").expect_failure(2, &["fetch"]);
    run_command("serve --single --port 70000").expect_failure(2, &["70000"]);
    run_command("write --project lab --view state").expect_failure(2, &["--file"]);
    // No process listens on this port.
    let gateway = format!("127.0.0.1:{}", free_ports());
    let output: CommandOutput =
        atoll().args(["registry", "list", "--gateway", &gateway]).output().unwrap().into();
    output.expect_failure(1, &[&gateway]);
    run_command("--version").expect_success();
}
