//! Runs what `deploy/compose.yaml` runs, as plain processes: the nodes with the settings of their
//! services, and the script that creates the cluster.

use serde_json::Value as Json;
use std::{
    fs::{self, File},
    path::Path,
    process::{Command, Stdio},
};
use test_harness::{
    ports::free_ports,
    process::{ChildProcess, CommandOutput, atoll, wait_for},
};

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy");
const NODES: [&str; 3] = ["eu-1", "eu-2", "eu-3"];

/// Replaces the addresses of the containers by free ports on loopback.
fn replace_addresses(text: &str, ports: &[u16]) -> String {
    let mut text = text.to_owned();
    for (host, first_port) in (11..).zip(ports) {
        for offset in 0..5 {
            let address = format!("127.0.0.1:{}", first_port + offset);
            text = text.replace(&format!("172.30.57.{host}:{}", 6570 + offset), &address);
        }
    }
    text
}

/// Replaces the volumes of a service, as `SOURCE:TARGET[:ro]`, by folders.
fn replace_volumes(text: &str, volumes: &Json, dir: &Path) -> String {
    let mut text = text.to_owned();
    for volume in volumes.as_array().unwrap() {
        let mut parts = volume.as_str().unwrap().split(':');
        let source = parts.next().unwrap();
        let target = parts.next().unwrap();
        let folder = dir.join(source.trim_start_matches("./"));
        text = text.replace(target, folder.to_str().unwrap());
    }
    text
}

#[test]
fn compose_file_starts_a_secure_cluster_of_three_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let ports: Vec<u16> = NODES.iter().map(|_| free_ports()).collect();
    let compose = fs::read_to_string(format!("{DEPLOY}/compose.yaml")).unwrap();
    let compose: Json = serde_saphyr::from_str(&replace_addresses(&compose, &ports)).unwrap();
    for folder in ["compose", "eu-1", "eu-2", "eu-3", "join"] {
        fs::create_dir_all(dir.path().join(folder)).unwrap();
    }
    for file in fs::read_dir(format!("{DEPLOY}/compose")).unwrap() {
        let file = file.unwrap();
        let text = fs::read_to_string(file.path()).unwrap();
        let copy = dir.path().join("compose").join(file.file_name());
        fs::write(copy, replace_addresses(&text, &ports)).unwrap();
    }
    let settings = dir.path().join("compose/node.toml");
    let start_node = |name: &&str| {
        let service = &compose["services"][*name];
        let mut command = atoll();
        command
            .arg("serve")
            .arg("--config")
            .arg(&settings)
            .env("ATOLL_NODE__DATA_DIR", dir.path().join(name))
            .env("ATOLL_STORE__SEGMENT_BYTES", "8MiB")
            .stdout(Stdio::null())
            .stderr(File::create(dir.path().join(format!("{name}.log"))).unwrap());
        for (key, value) in service["environment"].as_object().unwrap() {
            let value = value.as_str().unwrap();
            command.env(key, replace_volumes(value, &service["volumes"], dir.path()));
        }
        ChildProcess::spawn(&mut command)
    };
    let _nodes: Vec<ChildProcess> = NODES.iter().map(start_node).collect();

    let setup = &compose["services"]["setup"];
    let arguments: Vec<String> = setup["entrypoint"]
        .as_array()
        .unwrap()
        .iter()
        .map(|argument| replace_volumes(argument.as_str().unwrap(), &setup["volumes"], dir.path()))
        .collect();
    let binaries = Path::new(env!("CARGO_BIN_EXE_atoll")).parent().unwrap();
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap());
    let set_up = || {
        let mut command = Command::new(&arguments[0]);
        let output = command.args(&arguments[1..]).env("PATH", &path).output();
        CommandOutput::from(output.unwrap()).expect_success()
    };
    set_up();
    let token = fs::read_to_string(dir.path().join("eu-1/secrets/first-admin-token")).unwrap();
    wait_for("three nodes and three replicas of each shard", || {
        let output = atoll()
            .args(["--output", "json", "--token", token.trim(), "status"])
            .args(["--gateway", &format!("127.0.0.1:{}", ports[2])])
            .output()
            .unwrap();
        let status: Json = serde_json::from_slice(&output.stdout).ok()?;
        let is_complete = status["nodes"].as_array()?.len() == NODES.len()
            && status["shards_under_replicated"] == 0;
        is_complete.then_some(())
    });
    // The service runs again with each `docker compose up`.
    set_up();
}
