//! Responses of a node that is not a member of a cluster yet, and of a node without the role
//! `gateway`.

use super::reflection::ReflectionClient;
use serde_json::json;
use std::net::TcpListener;
use test_harness::{
    cluster::{ClusterBuilder, VOTING_NODE},
    http,
    process::{DEADLINE, atoll},
};

const HEALTH_SERVICE: &str = "grpc.health.v1.Health";

fn check_health(port: u16, service: &str) -> String {
    let client = ReflectionClient::connect_to_service(port, HEALTH_SERVICE);
    let response = client.call_json("Check", &json!({ "service": service }));
    response["status"].as_str().unwrap().to_owned()
}

#[test]
fn unjoined_node_binds_its_ports_and_reports_what_it_waits_for() {
    let builder =
        ClusterBuilder { nodes: &[VOTING_NODE], shards: 4, copies: 1, ..Default::default() };
    let mut cluster = builder.build().unwrap();
    let config = cluster.config.clone();
    let node = &mut cluster[0];
    node.set_seeds(&[]);
    let port = node.grpc_port();
    let listener = TcpListener::bind(node.grpc_address()).unwrap();
    node.start_refused().expect_failure(1, &["listen.grpc"]);

    drop(listener);
    node.start().unwrap();
    let reason = node.wait_for_not_ready_reason("no cluster yet");
    assert!(reason.contains("atoll init"), "{reason}");
    assert_eq!(check_health(port, ""), "NOT_SERVING");

    node.init(&config).unwrap().expect_success();
    node.wait_until_ready(DEADLINE).unwrap();
    check_refuses_client_requests(port);
    for path in ["/metrics", "/console/"] {
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: page.test\r\nconnection: close\r\n\r\n");
        let (status, body) = http::send_request(node.http_port(), &request).unwrap();
        assert!(status == 403 && body.contains("advertise.http"), "{status}: {body}");
    }
    assert_eq!(node.read_log().contains("This is a quick build"), cfg!(debug_assertions));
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
