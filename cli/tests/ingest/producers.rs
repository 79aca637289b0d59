//! What Confluent's serializers, Debezium and Hopsworks' client wrote, from a real broker to a lookup.
//! `node/ingest/tests/records/record.sh` runs these producers.
//!
//! The Apicurio schema registry cannot resolve the GUIDs of schemas or use their recorded ids, so a
//! mock server serves the recorded schemas.

use super::formats::{
    CLICK_FEATURES, ENTITY, FORMATS, RECORDING, click_values, start_node, wait_for_values,
};
use serde_json::{Value as Json, json};
use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    thread,
};
use test_harness::{
    broker::KafkaBroker, process::wait_for, single_node::SingleNode, topic::UserTopic,
};

const DEBEZIUM: &str = include_str!("../../../node/ingest/tests/records/debezium.jsonl");
const HOPSWORKS: &str = include_str!("../../../node/ingest/tests/records/hopsworks.jsonl");
const ITEM_FEATURES: &str = r#"[
    { name: name, type: string }, { name: ratio, type: float64 }, { name: single, type: float32 },
    { name: active, type: bool }, { name: small, type: int32 }, { name: seen_at, type: timestamp },
    { name: tags, type: list<string> }, { name: counts, type: list<int64> },
    { name: embedding, type: list<float64> }, { name: weights, type: "vector<float32, 30>" },
    { name: picture, type: bytes }, { name: note, type: string }]"#;
const CUSTOMER_FEATURES: &str = r#"[
    { name: orders, type: int32 }, { name: spend, type: float64 }, { name: name, type: string },
    { name: picture, type: bytes }, { name: tags, type: list<string> },
    { name: embedding, type: "vector<float32, 2>" }]"#;

/// The records of a file, and a node whose schema registry has the schemas of that file.
struct Replay<'a> {
    broker: &'a KafkaBroker,
    node: SingleNode,
    records: Vec<Json>,
}

impl<'a> Replay<'a> {
    fn start(broker: &'a KafkaBroker, recording: &str) -> Self {
        let lines = recording.lines().map(|line| serde_json::from_str(line).unwrap());
        let (schemas, records) = lines.partition(|line: &Json| line["schema"].is_object());
        Self { broker, node: start_node(broker, serve_schemas(schemas)), records }
    }

    /// Creates a topic, and a view with the same name that it feeds.
    fn define(&self, name: &str, features: &str, mapping: &str) -> UserTopic {
        let topic = UserTopic::create(self.broker, name, 1);
        self.node.apply(&format!(
            "{ENTITY}sources: [{{ name: {name}, topic: {name}, brokers: lab, registry: lab }}]\n\
             views: [{{ name: {name}, entity: thing, features: {features},\n    \
             from: {{ source: {name}, {mapping} }} }}]"
        ));
        topic
    }

    fn find(&self, name: &str) -> &Json {
        self.records.iter().find(|record| record["name"] == name).unwrap()
    }

    fn wait_until_deleted(&self, view: &str, id: u64) {
        wait_for("a row to be deleted", || {
            (self.node.row(view, id)["name"][1] == "NOT_FOUND").then_some(())
        });
    }
}

/// Serves schemas by id and by GUID until the test process ends, and returns the port.
fn serve_schemas(lines: Vec<Json>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let head = BufReader::new(&stream).lines().map_while(Result::ok);
            let request: String = head.take_while(|line| !line.is_empty()).collect();
            let found = lines.iter().map(|line| &line["schema"]).find(|schema| {
                let guid = schema["guid"].as_str().unwrap_or("none");
                request.contains(&format!("/schemas/ids/{} ", schema["id"]))
                    || request.contains(&format!("/schemas/guids/{guid} "))
            });
            let (status, body) = match found {
                Some(schema) => (200, schema.to_string()),
                None => (404, json!({ "error_code": 40_401 }).to_string()),
            };
            let length = body.len();
            // The node may have been killed.
            let _ = write!(
                stream,
                "HTTP/1.1 {status} \r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
            );
        }
    });
    port
}

fn check_schemas_in_headers(broker: &KafkaBroker) {
    let replay = Replay::start(broker, RECORDING);
    for format in FORMATS {
        let mapping = "keys: { id: user.id }, event_time: { field: at }";
        let topic = replay.define(format, CLICK_FEATURES, mapping);
        topic.send_recorded(replay.find(&format!("{format} by header")));
        wait_for_values(&replay.node, format, 17_850, &click_values());
    }
}

fn check_debezium(broker: &KafkaBroker) {
    let replay = Replay::start(broker, DEBEZIUM);
    let inserted = json!({
        "name": "blue mug", "ratio": 0.25, "single": 0.1, "active": true, "small": -3,
        "seen_at": "2026-11-20T10:00:00.123456Z", "tags": vec!["red"; 30],
        "counts": vec![9_007_199_254_740_993_i64; 30], "embedding": vec![0.5; 30],
        "weights": vec![0.5; 30], "picture": "AP8A/wD/".repeat(33) + "AP8=", "note": "n".repeat(2_100),
    });
    for format in ["json", "avro"] {
        let view = format!("items_{format}");
        let topic = replay.define(&view, ITEM_FEATURES, "keys: { id: id }");
        let mut records = replay.records.iter().filter(|record| record["format"] == format);
        let mut send_through = |name: &str| {
            for record in records.by_ref() {
                topic.send_recorded(record);
                if record["name"] == name {
                    break;
                }
            }
        };
        send_through("insert");
        wait_for_values(&replay.node, &view, 2, &inserted);
        // The updates leave out the long columns that they do not change.
        send_through("update to null");
        let mut updated = inserted.clone();
        updated["note"] = Json::Null;
        wait_for_values(&replay.node, &view, 1, &updated);
        send_through("insert by key change");
        wait_for_values(&replay.node, &view, 4, &json!({ "name": "nulls", "ratio": null }));
        send_through("tombstone with full identity");
        for id in [1, 3, 4] {
            replay.wait_until_deleted(&view, id);
        }
        wait_for_values(&replay.node, &view, 2, &inserted);
    }
}

fn check_hopsworks(broker: &KafkaBroker) {
    let replay = Replay::start(broker, HOPSWORKS);
    let mapping = "keys: { id: customer_id }, event_time: { field: at }";
    let topic = replay.define("customers", CUSTOMER_FEATURES, mapping);
    topic.send_recorded(replay.find("write"));
    let written = json!({
        "orders": 4, "spend": 12.5, "name": "Ada", "picture": "AP8=", "tags": ["red", ""],
        "embedding": [0.5, -1.0],
    });
    wait_for_values(&replay.node, "customers", 17_850, &written);
    topic.send_recorded(replay.find("delete"));
    replay.wait_until_deleted("customers", 17_850);
}

#[test]
fn lookups_return_what_real_producers_sent() {
    let Some(broker) = KafkaBroker::start("producers") else {
        return;
    };
    check_schemas_in_headers(&broker);
    check_debezium(&broker);
    check_hopsworks(&broker);
}
