//! `node.memory`: the sizes that follow from it, and the memory of a node under load.

use h2::client::ResponseFuture;
use prost::Message as _;
use serde_json::{Value as Json, json};
use std::{fmt::Write as _, net::Ipv4Addr, path::Path, thread};
use test_harness::{
    http,
    node::NodeProcess,
    process::{CommandOutput, wait_for},
    single_node::SingleNode,
};
use tokio::net::TcpStream;
use tonic::{Code, Status, codegen::http::Request};
use wire::v1::{self, lookup_request::Select};

const DEFINITIONS: &str = "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views:
  - { name: pages, entity: thing, features: [{ name: text, type: string }] }
  - { name: copies, entity: thing, features: [{ name: text, type: string }] }
";
const MIB: u64 = 1 << 20;
const ROW_BYTES: usize = 4_000;
/// The rows of a large lookup: 40 MB.
const LOOKUP_ROWS: i64 = 10_000;

fn start_node(memory: &str) -> SingleNode {
    let node = SingleNode::start_with(|mut command| {
        command.env("ATOLL_NODE__MEMORY", memory);
        command
    });
    node.apply(DEFINITIONS);
    node
}

fn read_metric(node: &SingleNode, series: &str) -> u64 {
    let (_, metrics) = http::get(node.http_port(), "/metrics").unwrap();
    let value = metrics.lines().find_map(|line| line.strip_prefix(series));
    value.unwrap().trim().parse().unwrap()
}

/// Sends lookups of these rows at once, and reads only the headers of the responses. Returns the
/// responses that were not refused. They stay in the node until they are dropped.
async fn send_unread_lookups(
    node: &SingleNode,
    ids: Vec<i64>,
    count: usize,
) -> Vec<h2::RecvStream> {
    let connection = TcpStream::connect((Ipv4Addr::LOCALHOST, node.grpc_port())).await;
    let (mut calls, connection) = h2::client::handshake(connection.unwrap()).await.unwrap();
    tokio::spawn(connection);
    let names = vec!["pages:text".to_owned()];
    let lookup = v1::LookupRequest {
        project: "lab".into(),
        select: Some(Select::Features(v1::Features { names })),
        rows: vec![v1::KeyColumn { name: "id".into(), ints: ids, ..Default::default() }],
        ..Default::default()
    };
    let length = u32::try_from(lookup.encoded_len()).unwrap().to_be_bytes();
    let message = [&[0][..], &length, &lookup.encode_to_vec()].concat();
    let mut responses: Vec<(ResponseFuture, bool)> = Vec::new();
    for _ in 0..count {
        let request = Request::post("http://gateway/atoll.v1.FeatureService/Lookup")
            .header("content-type", "application/grpc")
            .header("grpc-timeout", "100S");
        calls = calls.ready().await.unwrap();
        let (response, mut body) = calls.send_request(request.body(()).unwrap(), false).unwrap();
        // The node may have refused the call by its headers already.
        let is_sent = body.send_data(message.clone().into(), true).is_ok();
        responses.push((response, is_sent));
    }
    let mut unread = Vec::new();
    for (response, is_sent) in responses {
        let response = response.await.unwrap();
        match Status::from_header_map(response.headers()) {
            Some(status) => assert_eq!(status.code(), Code::ResourceExhausted, "{status}"),
            None if is_sent => unread.push(response.into_body()),
            None => panic!("a call without its message was not refused: {response:?}"),
        }
    }
    unread
}

#[test]
fn sizes_follow_from_the_memory_and_settings_that_exceed_it_are_refused() {
    let node = NodeProcess::single().unwrap();
    let serve = |row_cache: Option<&str>, arguments: &[&str]| {
        let mut command = node.serve_command();
        command.args(arguments).env("ATOLL_NODE__MEMORY", "1GiB");
        command.envs(row_cache.map(|size| ("ATOLL_STORE__ROW_CACHE", size)));
        CommandOutput::from(command.output().unwrap())
    };
    let settings = serve(None, &["--print-config"]).expect_success();
    assert!(settings.contains("index_memory = \"216MiB\"  # default"), "{settings}");
    let refused = serve(Some("1GiB"), &[]);
    assert_ne!(refused.status, Some(0));
    assert!(refused.stderr.contains("node.memory is 1024 MiB, but with"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn large_lookups_are_refused_before_they_exceed_their_share_and_small_ones_continue() {
    let node = start_node("512MiB");
    node.write("pages", json!([{ "id": 1, "text": "x".repeat(ROW_BYTES) }]));
    // Each takes 80 MB while it is built, and 40 MB afterwards. Large lookups may use 120 MiB.
    let mut unread = Vec::new();
    for _ in 0..3 {
        unread.extend(send_unread_lookups(&node, vec![1; LOOKUP_ROWS as usize], 1).await);
    }
    assert_eq!(unread.len(), 2);
    assert_eq!(read_metric(&node, "atoll_pending_response_bytes") / 1_000_000, 80);
    assert_eq!(node.row("pages", 1)["text"][0], json!("x".repeat(ROW_BYTES)));
    drop(unread);
    wait_for("the memory to be released", || {
        (read_metric(&node, "atoll_pending_response_bytes") == 0).then_some(())
    });
}

fn run_command(node: &SingleNode, command: &str, view: &str, flag: &str, path: &Path) -> Json {
    let path = path.to_str().unwrap();
    let arguments = [command, "--project", "lab", "--view", view, flag, path, "--output", "json"];
    let output = node.atoll(&arguments).expect_success();
    serde_json::from_str(output.lines().last().unwrap()).unwrap()
}

#[test]
fn node_stays_below_its_memory_under_unread_lookups_exports_and_a_load() {
    const ROWS: i64 = 25_000;
    let node = start_node("1GiB");
    let mut csv = "id,text\n".to_owned();
    for id in 0..ROWS {
        writeln!(csv, "{id},{}{id:08}", "x".repeat(ROW_BYTES - 8)).unwrap();
    }
    let file = node.write_file("rows.csv", &csv);
    let load = |view| {
        assert_eq!(run_command(&node, "load", view, "--file", &file)["accepted"], ROWS);
    };
    load("pages");

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut unread = Vec::new();
    let mut sent = 0;
    let mut most_scans = 0;
    thread::scope(|scope| {
        let node = &node;
        let export = |number| {
            scope.spawn(move || {
                let folder = node.file(&format!("export-{number}"));
                assert_eq!(run_command(node, "export", "pages", "--to", &folder)["rows"], ROWS);
            })
        };
        let mut jobs: Vec<_> = (0..50).map(export).collect();
        jobs.push(scope.spawn(|| load("copies")));
        while !jobs.iter().all(thread::ScopedJoinHandle::is_finished) {
            let lookups = send_unread_lookups(node, (0..LOOKUP_ROWS).collect(), 30);
            unread.extend(runtime.block_on(lookups));
            sent += 30;
            let scans = read_metric(node, r#"atoll_admission_running{class="scan"}"#);
            most_scans = most_scans.max(scans);
        }
    });
    let peak = node.peak_memory_bytes() / MIB;
    let answered = unread.len();
    let summary = format!("{peak} MiB, {answered} of {sent} lookups answered, {most_scans} scans");
    println!("{summary}");
    assert!(peak < 1_024, "{summary}");
    assert!((4..sent).contains(&answered) && most_scans == 8, "{summary}");
}
