//! A backup of a secure cluster is restored into a new secure cluster with the documented commands.

use super::secured_test_nodes::{SecuredNodeOptions, SecuredTestNodes, get_over_tls};
use serde_json::Value as Json;
use std::{fs, path::Path, process::Command};
use test_harness::process::{CommandOutput, atoll, wait_for};

const DEFINITIONS: &str = "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views: [{ name: state, entity: thing, features: [{ name: a, type: int64 }] }]
";

/// Starts a node that has no cluster.
fn add_empty_node(nodes: &mut SecuredTestNodes, name: &str) -> usize {
    let options = SecuredNodeOptions { is_voter: true, ..SecuredNodeOptions::default() };
    let node = nodes.add_node(name, &options);
    nodes[node].wait_for_not_ready_reason("no cluster yet");
    node
}

/// Runs `atoll restore --at` for an empty node, without any credentials.
fn restore_at(
    nodes: &SecuredTestNodes,
    node: usize,
    backup: &str,
    options: &[&str],
) -> CommandOutput {
    let peer_address = nodes[node].peer_address();
    let mut command = atoll();
    command.args(["restore", "--from", backup, "--at", &peer_address, "--config"]);
    command.arg(nodes[0].write_file("cluster.toml", &nodes.config));
    command.args(options).output().unwrap().into()
}

fn read_readiness(nodes: &SecuredTestNodes, node: usize) -> Option<(u16, String)> {
    let authority = nodes.read_secret(node, "authority.pem");
    get_over_tls(nodes[node].http_port(), "/readyz", &authority)
}

/// Checks that a node is ready and returns the backed-up row to the new cluster's administrator.
fn check_restored(nodes: &SecuredTestNodes, node: usize) {
    wait_for("the restored cluster to be ready", || {
        read_readiness(nodes, node).filter(|(status, _)| *status == 200)
    });
    let token = nodes.read_secret(node, "first-admin-token");
    let lookup = ["get", "--project", "lab", "--features", "state:a"];
    let lookup = [&lookup[..], &["--shared", "id=7", "--output", "json"]].concat();
    let response = nodes.atoll(node, node, token.trim(), &lookup);
    let response: Json = serde_json::from_str(&response.expect_success()).unwrap();
    assert_eq!(response["features"][0]["values"][0], 70, "{response}");
}

#[test]
fn secure_cluster_is_restored_in_one_step_or_with_the_command_that_the_error_names() {
    let mut nodes = SecuredTestNodes::new();
    let source = add_empty_node(&mut nodes, "source");
    let token = nodes.init_cluster(source);
    wait_for("the cluster to be ready", || {
        read_readiness(&nodes, source).filter(|(status, _)| *status == 200)
    });
    let definitions = nodes[0].write_file("definitions.yaml", DEFINITIONS);
    let rows = nodes[0].write_file("rows.jsonl", "{\"id\": 7, \"a\": 70}\n");
    let write = ["write", "--project", "lab", "--view", "state", "--file"];
    let write = [&write[..], &[rows.to_str().unwrap()]].concat();
    let backup = definitions.with_file_name("backup").display().to_string();
    for arguments in [
        &["apply", "--yes", definitions.to_str().unwrap()][..],
        &write,
        &["backup", "--to", &backup],
    ] {
        nodes.atoll(source, source, &token, arguments).expect_success();
    }
    nodes[source].kill();

    let node = add_empty_node(&mut nodes, "one-step");
    let output = restore_at(&nodes, node, &backup, &[]).expect_success();
    assert!(output.contains("the first admin token is in"), "{output}");
    check_restored(&nodes, node);

    // Without the definitions, the restore stops before it creates a cluster.
    let mut files = fs::read_dir(&backup).unwrap().map(|file| file.unwrap().path());
    let is_registry = |file: &Path| file.to_str().unwrap().contains("/registry-");
    let registry = files.find(|file| is_registry(file)).unwrap();
    let moved = registry.with_file_name("moved");
    fs::rename(&registry, &moved).unwrap();
    let node = add_empty_node(&mut nodes, "interrupted");
    restore_at(&nodes, node, &backup, &[]).expect_failure(1, &["is missing"]);
    fs::rename(&moved, &registry).unwrap();

    // The restore needs the rows only after it has created the cluster.
    let rows = registry.with_file_name("rows");
    fs::rename(&rows, &moved).unwrap();
    let skip = ["--skip-old-history"];
    let interrupted = restore_at(&nodes, node, &backup, &skip);
    interrupted.expect_failure(1, &["is missing", "continue on the new cluster's first node"]);
    wait_for("the incomplete cluster to refuse traffic", || {
        let (status, reason) = read_readiness(&nodes, node)?;
        assert_eq!(status, 503, "{reason}");
        reason.contains("is being restored").then_some(())
    });
    restore_at(&nodes, node, &backup, &skip)
        .expect_failure(1, &["continue on that node with: atoll"]);
    fs::rename(&moved, &rows).unwrap();
    let (_, command) = interrupted.stderr.trim().split_once("node with: ").unwrap();
    let atoll = Path::new(env!("CARGO_BIN_EXE_atoll")).parent().unwrap();
    let path = format!("{}:{}", atoll.display(), std::env::var("PATH").unwrap());
    let output = Command::new("sh").args(["-c", command]).env("PATH", path).output();
    CommandOutput::from(output.unwrap()).expect_success();
    check_restored(&nodes, node);
}
