//! Clients that would use up the node's file descriptors or its memory.

use node::components::raise_open_file_limit;
use serde_json::json;
use std::net::{Ipv4Addr, TcpStream};
use test_harness::{http, node::NodeProcess, single_node::SingleNode};

const DEFINITIONS: &str = "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views:
  - name: state
    entity: thing
    features: [{ name: a, type: int64 }, { name: numbers, type: list<int64> }]
";
const MIB: u64 = 1 << 20;

#[test]
fn idle_connections_neither_end_the_node_nor_keep_others_out() {
    // The test opens more connections than shells allow by default.
    let limit = raise_open_file_limit();
    assert!(limit >= 4_096, "raise the hard limit on open files: {limit}");
    let mut process = NodeProcess::single().unwrap();
    process.limit_open_files(1_024);
    let node = SingleNode::start_from(process);
    node.apply(DEFINITIONS);
    let connect = |port| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
    let [grpc, http, peer] = [0, 1, 2].map(|offset| node.grpc_port() + offset);
    let idle = [http, grpc, peer].map(|port| (0..1_100).map(|_| connect(port)).collect::<Vec<_>>());
    node.write("state", json!([{ "id": 1, "a": 5 }]));
    assert_eq!(node.row("state", 1)["a"][0], json!(5));
    node.atoll(&["status"]).expect_success();
    drop(idle);
}

/// A body of 30 MiB is refused because of its content. Its parsed values would take 750 MiB.
#[test]
fn large_json_bodies_need_little_more_memory_than_their_size() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    node.write("state", json!([{ "id": 1, "a": 5 }]));
    let numbers = vec!["0"; 15 << 20].join(",");
    let before = node.peak_memory_bytes();
    let write =
        format!(r#"{{"project":"lab","view":"state","rows":[{{"id":1,"numbers":[{numbers}]}}]}}"#);
    let (status, response) = http::post(node.http_port(), "/v1/write", &write).unwrap();
    assert_eq!(
        (status, &response["rejected"][0]["reason"]),
        (400, &json!("TOO_LARGE")),
        "{response}"
    );
    drop(write);
    let lookup =
        format!(r#"{{"project":"lab","features":["state:a"],"rows":{{"id":[{numbers}]}}}}"#);
    let (status, response) = http::post(node.http_port(), "/v1/lookup", &lookup).unwrap();
    test_harness::single_node::check_refusal(status, &response, 400, "TOO_MANY_ROWS", &["10000"]);
    let added = node.peak_memory_bytes() - before;
    assert!(added < 90 * MIB, "{} MiB", added / MIB);
}
