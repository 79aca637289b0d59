//! Clients write while the process is killed or stopped. No acknowledged write is lost.

use super::reflection::ReflectionClient;
use serde_json::{Value as Json, json};
use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
};
use test_harness::{http, node::NodeProcess, process::wait_for, single_node::SingleNode};
use uuid::Uuid;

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
      - { name: b, type: string }
";
const WRITERS: u64 = 3;
const KEYS_PER_WRITER: u64 = 50;
const ROWS_PER_REQUEST: u64 = 5;
/// 2024-03-01T00:00:00Z in microseconds.
const FIRST_EVENT_MICROS: u64 = 1_709_251_200_000_000;

/// Clients that write to separate keys and retry each request until it is acknowledged.
struct WriteLoad {
    port: Arc<AtomicU16>,
    acknowledged_requests: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    writers: Vec<JoinHandle<WrittenKeys>>,
}

/// The keys and values that one client wrote.
#[derive(Default)]
struct WrittenKeys {
    /// The newest acknowledged value of each key.
    acknowledged: BTreeMap<u64, u64>,
    /// The values of the request that had no response when the clients stopped. They may have been
    /// written.
    unconfirmed: BTreeMap<u64, u64>,
}

impl WriteLoad {
    fn start(node: &SingleNode) -> Self {
        let port = Arc::new(AtomicU16::new(node.http_port()));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let stop = Arc::new(AtomicBool::new(false));
        let writers = (0..WRITERS).map(|writer| {
            let port = Arc::clone(&port);
            let acknowledged = Arc::clone(&acknowledged);
            let stop = Arc::clone(&stop);
            thread::spawn(move || run_writer(writer, &port, &acknowledged, &stop))
        });
        let writers = writers.collect();
        Self { port, acknowledged_requests: acknowledged, stop, writers }
    }

    /// Waits until `requests` more requests are acknowledged.
    fn wait_for_acknowledged(&self, requests: u64) {
        let target = self.acknowledged_requests.load(Ordering::Relaxed) + requests;
        wait_for("acknowledged writes", || {
            (self.acknowledged_requests.load(Ordering::Relaxed) >= target).then_some(())
        });
    }

    fn set_port(&self, node: &SingleNode) {
        self.port.store(node.http_port(), Ordering::Relaxed);
    }

    fn stop(self) -> WrittenKeys {
        self.stop.store(true, Ordering::Relaxed);
        let mut merged = WrittenKeys::default();
        for writer in self.writers {
            let keys = writer.join().unwrap();
            merged.acknowledged.extend(keys.acknowledged);
            merged.unconfirmed.extend(keys.unconfirmed);
        }
        merged
    }
}

fn run_writer(
    writer: u64,
    port: &AtomicU16,
    acknowledged: &AtomicU64,
    stop: &AtomicBool,
) -> WrittenKeys {
    let mut keys = WrittenKeys::default();
    for request in 0.. {
        let ids = (0..ROWS_PER_REQUEST).map(|row| {
            (request * ROWS_PER_REQUEST + row) % KEYS_PER_WRITER + writer * KEYS_PER_WRITER
        });
        let rows: BTreeMap<u64, u64> = ids.map(|id| (id, request)).collect();
        let body = json!({
            "project": "lab", "view": "state", "request_id": Uuid::now_v7().to_string(),
            "rows": rows.iter().map(|(id, value)| create_row(*id, *value)).collect::<Vec<_>>(),
        });
        let body = body.to_string();
        loop {
            if stop.load(Ordering::Relaxed) {
                keys.unconfirmed = rows;
                return keys;
            }
            let Some((status, response)) =
                http::post(port.load(Ordering::Relaxed), "/v1/write", &body)
            else {
                thread::yield_now();
                continue;
            };
            if status == 200
                && response["unknown"] == json!([])
                && response["accepted"] == ROWS_PER_REQUEST
            {
                break;
            }
            // A node that stops or starts may refuse the request or its rows, but only with a
            // transient reason.
            let is_transient_rejection = response["rejected"]
                .as_array()
                .is_some_and(|rows| rows.iter().all(|row| is_transient(&row["reason"])));
            assert!(
                is_transient_rejection || is_transient(&response["error"]["reason"]),
                "{status} {response}"
            );
        }
        keys.acknowledged.extend(rows);
        acknowledged.fetch_add(1, Ordering::Relaxed);
    }
    keys
}

fn is_transient(reason: &Json) -> bool {
    ["NO_PRIMARY", "NOT_READY", "OVERLOADED", "DEADLINE"]
        .iter()
        .any(|transient| reason == transient)
}

fn create_row(id: u64, value: u64) -> Json {
    let micros = i64::try_from(FIRST_EVENT_MICROS + value).unwrap();
    let event_time = jiff::Timestamp::from_microsecond(micros).unwrap();
    json!({ "id": id, "event_time": event_time.to_string(), "a": value, "b": format!("value {value}") })
}

fn check_values(node: &SingleNode, keys: &WrittenKeys) {
    let ids: Vec<u64> = keys.acknowledged.keys().copied().collect();
    for (id, row) in ids.iter().zip(node.rows("state", &ids)) {
        let value = row["a"][0].as_u64().unwrap_or_else(|| panic!("row {id} is lost: {row}"));
        let possible_values = [Some(&keys.acknowledged[id]), keys.unconfirmed.get(id)];
        assert!(
            possible_values.contains(&Some(&value)),
            "row {id} has {value} of {possible_values:?}"
        );
        assert_eq!(
            (&row["a"][1], &row["b"][0]),
            (&json!("PRESENT"), &json!(format!("value {value}"))),
            "row {id}"
        );
    }
}

#[test]
fn every_acknowledged_write_survives_kills_under_load() {
    let mut node = SingleNode::start();
    node.apply(DEFINITIONS);
    let load = WriteLoad::start(&node);
    for _ in 0..3 {
        load.wait_for_acknowledged(60);
        node.kill();
        node.restart();
        load.set_port(&node);
    }
    load.wait_for_acknowledged(20);
    // The node is killed while the clients write, so the last acknowledgements are tested too.
    node.kill();
    let keys = load.stop();
    node.restart();
    assert_eq!(keys.acknowledged.len() as u64, WRITERS * KEYS_PER_WRITER);
    check_values(&node, &keys);
}

#[test]
fn terminated_node_stops_cleanly_and_keeps_acknowledged_writes() {
    let mut node = SingleNode::start();
    node.apply(DEFINITIONS);
    let load = WriteLoad::start(&node);
    load.wait_for_acknowledged(60);
    // Idle client connections must not delay the stop.
    let _idle_grpc = ReflectionClient::connect(&node);
    let _idle_http = TcpStream::connect((Ipv4Addr::LOCALHOST, node.http_port())).unwrap();
    let status = node.terminate();
    assert_eq!(status.code(), Some(0), "{status}");
    let keys = load.stop();
    node.restart();
    check_values(&node, &keys);
    // An idle node also stops and releases its data directory at once.
    let status = node.terminate();
    assert_eq!(status.code(), Some(0), "{status}");
    let log = node.read_log();
    assert!(!log.contains("ERROR"), "{log}");
    node.restart();
    check_values(&node, &keys);
}

#[test]
fn restarted_node_serves_loaded_shards_and_reports_the_others_as_unavailable() {
    let mut node = SingleNode::start();
    node.apply(DEFINITIONS);
    let ids: Vec<_> = (0..1_000).collect();
    node.write("state", ids.iter().map(|id| json!({ "id": id, "a": id })).collect());
    node.kill();
    node.environment.insert("ATOLL_FAILPOINT".into(), "stop-loading:33".into());
    NodeProcess::start(&mut node).unwrap();
    node.wait_for_not_ready_reason("the indexes of 32 of 68 shards are loaded");

    let request = json!({ "project": "lab", "features": ["state:a"], "rows": { "id": ids }, "on_unavailable": "serve" });
    wait_for("the rows of the loaded shards", || {
        let (status, response) = node.post("/v1/lookup", &request);
        let column = &response["features"][0];
        let mut present = 0;
        for id in (0..ids.len()).filter(|_| status == 200) {
            if column["statuses"][id] != "UNAVAILABLE" {
                assert_eq!(column["values"][id], id, "{}", column["statuses"][id]);
                present += 1;
            }
        }
        assert!(present < 700, "half of the shards are not loaded");
        (present > 300).then_some(())
    });
}

#[test]
fn node_that_is_ready_serves_its_replaced_view() {
    let mut node = SingleNode::start();
    node.apply(DEFINITIONS);
    let ids: Vec<_> = (0..200).collect();
    let lines: String = ids.iter().map(|id| format!("{id},{id},x\n")).collect();
    let file = node.write_file("night.csv", &format!("id,a,b\n{lines}"));
    let file = file.to_str().unwrap();
    node.atoll(&["load", "--project=lab", "--view=state", "--replace", "--file", file])
        .expect_success();
    let look_up = |node: &SingleNode, feature| {
        let request = json!({ "project": "lab", "features": [feature], "rows": { "id": ids } });
        node.post_ok("/v1/lookup", &request)
    };
    for _ in 0..3 {
        node.kill_and_restart();
        assert_eq!(look_up(&node, "state:a")["features"][0]["values"], json!(ids));
    }
}

#[test]
fn write_after_a_quick_restart_is_not_dated_in_the_future() {
    let mut node = SingleNode::start();
    node.apply(DEFINITIONS);
    node.write("state", json!([{ "id": 1, "a": 1 }]));
    for value in 2..=3 {
        node.kill_and_restart();
        node.write("state", json!([{ "id": 1, "a": value }]));
        let acknowledged_at = jiff::Timestamp::now();
        let lookup = json!({ "project": "lab", "features": ["state:a"], "rows": { "id": [1] },
            "event_times": true });
        let response = node.post_ok("/v1/lookup", &lookup);
        let dated = response["features"][0]["event_times"][0].as_str().unwrap();
        assert!(dated.parse::<jiff::Timestamp>().unwrap() <= acknowledged_at, "{dated}");
    }
}
