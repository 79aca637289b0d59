//! Responses of a node that is not a member of a cluster yet, and of a node without the role
//! `gateway`.

use super::reflection::ReflectionClient;
use serde_json::json;
use std::{
    fs::{self, File},
    net::{Ipv4Addr, TcpListener},
    path::Path,
    process::{Command, Stdio},
};
use test_harness::{
    http,
    ports::free_ports,
    process::{ChildProcess, atoll, wait_for},
};

const CLUSTER: &str = "
[cluster]
name = \"lab\"
shards = 4
[[region]]
name = \"eu\"
copies = 1
min_in_sync = 1
";
const HEALTH_SERVICE: &str = "grpc.health.v1.Health";

/// Returns a command that runs a node without a cluster.
fn serve_command(dir: &Path, port: u16, roles: &str) -> Command {
    let listen = ["grpc", "http", "peer", "link", "gossip"];
    let listen: Vec<String> = listen
        .iter()
        .zip(port..)
        .map(|(key, port)| format!("{key} = \"127.0.0.1:{port}\"\n"))
        .collect();
    let settings = format!(
        "[node]\nname = \"eu-1\"\nregion = \"eu\"\nroles = [{roles}]\ndata_dir = {:?}\n\
         [store]\nsegment_bytes = \"8MiB\"\n[listen]\n{}",
        dir.join("data"),
        listen.concat(),
    );
    let file = dir.join("node.toml");
    fs::write(&file, settings).unwrap();
    let mut command = atoll();
    let log = File::create(dir.join("serve.log")).unwrap();
    command.args(["serve", "--config"]).arg(file);
    command.stdout(Stdio::null()).stderr(log);
    command
}

fn check_health(port: u16, service: &str) -> String {
    let client = ReflectionClient::connect_to_service(port, HEALTH_SERVICE);
    let response = client.call_json("Check", &json!({ "service": service }));
    response["status"].as_str().unwrap().to_owned()
}

fn read_not_ready_reason(port: u16) -> Option<String> {
    let (status, response) = http::get(port + 1, "/readyz")?;
    (status == 503).then_some(response)
}

#[test]
fn unjoined_node_binds_its_ports_and_reports_what_it_waits_for() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_ports();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
    let mut process =
        ChildProcess::spawn(&mut serve_command(dir.path(), port, "\"node\", \"voter\""));
    wait_for("the refused start to end", || process.exit_status());
    let output = fs::read_to_string(dir.path().join("serve.log")).unwrap();
    assert!(output.contains("listen.grpc"), "{output}");

    drop(listener);
    let _node = ChildProcess::spawn(&mut serve_command(dir.path(), port, "\"node\", \"voter\""));
    let reason = wait_for("the node to report that it has no cluster", || {
        read_not_ready_reason(port).filter(|reason| reason.contains("no cluster yet"))
    });
    assert!(reason.contains("atoll init"), "{reason}");
    assert_eq!(check_health(port, ""), "NOT_SERVING");

    let cluster = dir.path().join("cluster.toml");
    fs::write(&cluster, CLUSTER).unwrap();
    let peer_address = format!("127.0.0.1:{}", port + 2);
    let init_output =
        atoll().args(["init", "--at", &peer_address, "--config"]).arg(&cluster).output();
    assert!(init_output.unwrap().status.success());
    wait_for("the node to be ready", || {
        let response = http::get(port + 1, "/readyz")?;
        (response.0 == 200).then_some(())
    });
    check_refuses_client_requests(port);
}

/// Checks that the node is ready but refuses client requests. Gateways on other nodes serve them.
fn check_refuses_client_requests(port: u16) {
    assert_eq!(check_health(port, ""), "SERVING");
    assert_eq!(check_health(port, "atoll.v1.FeatureService"), "NOT_SERVING");
    let lookup = json!({ "project": "lab", "features": ["state:a"], "rows": { "id": [1] } });
    let write = json!({ "project": "lab", "view": "state", "rows": [{ "id": 1, "a": 1 }] });
    for (path, body) in [("/v1/lookup", lookup), ("/v1/write", write)] {
        let (status, response) = http::post(port + 1, path, &body.to_string()).unwrap();
        assert_eq!(status, 412, "{response}");
        assert_eq!(response["error"]["reason"], "NOT_A_GATEWAY");
    }
    let gateway = format!("127.0.0.1:{port}");
    let output = atoll().args(["status", "--gateway", &gateway]).output().unwrap();
    assert!(
        output.status.success(),
        "a node without the role `gateway` must answer administrative requests"
    );
}
