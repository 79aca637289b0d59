//! Topics that Flink, Spark, Kafka Streams and Quix wrote, from a real broker to a lookup.

use super::{
    formats::{ENTITY, start_node, wait_for_values, with_brokers},
    how_to::blocks,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Map, Value as Json, json};
use std::{
    fs,
    path::{Path, PathBuf},
};
use test_harness::{
    broker::KafkaBroker, process::wait_for, single_node::SingleNode, topic::UserTopic,
};

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ingest/recorded");
const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/how-to/read-kafka-topics.md");

/// The topics that need nothing but their records.
const PLAIN_TOPICS: [&str; 13] = [
    "flink-avro-integer-key",
    "flink-busy-key",
    "flink-debezium-json",
    "flink-hop-window",
    "flink-left-join",
    "flink-types-avro",
    "flink-types-json",
    "flink-window-in-new-york",
    "kafka-streams-count",
    "quix-sliding-window",
    "spark-avro-nulls",
    "spark-json-omits-nulls",
    "spark-windows-in-any-order",
];

/// A recorded topic in a broker.
pub struct ProcessorTopic {
    topic: UserTopic,
    /// The name of its project and of its source.
    name: String,
    folder: PathBuf,
    pub records: Vec<Json>,
}

impl ProcessorTopic {
    /// Creates the topic without its records.
    pub fn create(broker: &KafkaBroker, name: &str) -> Self {
        let folder = Path::new(RECORDED).join(name);
        let records = fs::read_to_string(folder.join("records.jsonl")).unwrap();
        Self {
            topic: UserTopic::create(broker, name, 1),
            name: name.replace('-', "_"),
            records: records.lines().map(|line| serde_json::from_str(line).unwrap()).collect(),
            folder,
        }
    }

    pub fn read_file(&self, name: &str) -> String {
        fs::read_to_string(self.folder.join(name)).unwrap()
    }

    pub fn send(&self) {
        self.records.iter().for_each(|record| self.topic.send_recorded(record));
    }

    /// Applies its definitions, and returns the output.
    pub fn apply(&self, node: &SingleNode) -> String {
        let mut definitions = self.folder.join("definitions.yaml");
        if !definitions.exists() {
            let block = blocks(PAGE, "yaml")
                .into_iter()
                .find(|block| block.contains(&format!("project: {}\n", self.name)));
            definitions = node.write_file("page.yaml", &block.unwrap());
        }
        let output = node.atoll(&["apply", "--yes", definitions.to_str().unwrap()]);
        output.stderr.clone() + &output.expect_success()
    }

    /// Waits until the source has written all records, and checks the values and statuses.
    pub fn check(&self, node: &SingleNode) {
        self.check_at(node, self.records.len() as i64);
    }

    fn check_at(&self, node: &SingleNode, end_offset: i64) {
        wait_for(&format!("the last offset of {}", self.name), || {
            (self.topic.committed_offsets(&self.name, 1) == [Some(end_offset)]).then_some(())
        });
        let expected: Json = serde_json::from_str(&self.read_file("expected.json")).unwrap();
        let body = json!({
            "project": self.name, "features": ["features:*"], "rows": expected["rows"],
        });
        let response = node.post_ok("/v1/lookup", &body);
        let columns = response["features"].as_array().unwrap().iter().map(|column| {
            let (_, name) = column["name"].as_str().unwrap().split_once(':').unwrap();
            let [values, statuses] =
                ["values", "statuses"].map(|field| column[field].as_array().unwrap());
            let cells = values
                .iter()
                .zip(statuses)
                .map(|(value, status)| if status == "PRESENT" { value } else { status });
            (name.to_owned(), cells.cloned().collect())
        });
        let columns = Json::Object(columns.collect::<Map<_, _>>());
        assert_eq!(columns, expected["features"], "{}", self.name);
    }
}

fn read_status(node: &SingleNode, source: &str) -> Json {
    let status = node.atoll(&["ingest", "status", source, "--output", "json"]);
    serde_json::from_str(&status.expect_success()).unwrap()
}

#[test]
fn recorded_topics_give_the_results_of_their_jobs_also_after_a_replay() {
    let Some(broker) = KafkaBroker::start("processors") else {
        return;
    };
    let node = start_node(&broker, 1);
    let topics = PLAIN_TOPICS.map(|name| ProcessorTopic::create(&broker, name));
    for topic in &topics {
        topic.send();
        let output = topic.apply(&node);
        assert!(
            !output.contains("windows for one key") && !output.contains("older event time"),
            "{output}"
        );
    }
    for topic in &topics {
        topic.check(&node);
    }

    let join = topics.iter().find(|topic| topic.name == "flink_left_join").unwrap();
    let count_records = || {
        let status = read_status(&node, &join.name);
        assert_eq!(status["refused"], 0, "{status}");
        status["written"].as_i64().unwrap() + status["deleted"].as_i64().unwrap()
    };
    node.atoll(&["ingest", "replay", &join.name, "--from", "2026-01-01T00:00:00Z"])
        .expect_success();
    wait_for("the replay", || (count_records() == 2 * join.records.len() as i64).then_some(()));
    join.check(&node);
}

#[test]
fn open_transaction_is_lag_and_one_that_has_ended_is_none() {
    let Some(broker) = KafkaBroker::start("transactions") else {
        return;
    };
    let node = start_node(&broker, 1);
    let flink = ProcessorTopic::create(&broker, "flink-exactly-once");
    flink.apply(&node);
    let records_of =
        |end: &'static str| flink.records.iter().filter(move |record| record["transaction"] == end);
    flink.topic.begin_transaction(records_of("commit")).commit();
    let open = flink.topic.begin_transaction(records_of("abort"));
    let wait_for_lag = |records: u64| {
        wait_for(&format!("a lag of {records}"), || {
            let status = read_status(&node, &flink.name);
            let has_age = status["lag_seconds"].as_f64().unwrap() > 0.0;
            (status["written"] == 3 && status["lag_records"] == records && has_age == (records > 0))
                .then_some(())
        });
    };
    wait_for_lag(2);
    open.abort();
    wait_for_lag(0);
    // Each transaction ends with a marker.
    flink.check_at(&node, 7);
    // Until the checkpoint is saved, `peek` shows the records that follow the previous one.
    wait_for("the newest records", || {
        let output = node.atoll(&["ingest", "peek", &flink.name, "--limit", "2"]).expect_success();
        output.contains("u2").then_some(())
    });
}

#[test]
fn plan_warns_of_records_whose_order_the_view_would_get_wrong() {
    let Some(broker) = KafkaBroker::start("order") else {
        return;
    };
    let node = start_node(&broker, 1);
    let hopping = ProcessorTopic::create(&broker, "kafka-streams-hopping");
    hopping.send();
    let output = hopping.apply(&node);
    assert!(output.contains("several windows for one key"), "{output}");

    // An older order takes the first place.
    let best = [("2026-11-20T10:00:00Z", 5), ("2026-11-20T09:00:00Z", 8)];
    UserTopic::create(&broker, "best", 1)
        .send(best.map(|(at, cents)| (0, json!({ "id": 1, "at": at, "cents": cents }))));
    for (event_time, has_warning) in [(", event_time: { field: at }", true), ("", false)] {
        let file = node.write_file("best.yaml", &format!(
            "{ENTITY}sources: [{{ name: best, topic: best, brokers: lab }}]\n\
             views: [{{ name: best, entity: thing, from: {{ source: best{event_time} }}, features: [{{ name: cents, type: int64 }}] }}]"
        ));
        let output = node.atoll(&["plan", file.to_str().unwrap()]).expect_success();
        assert_eq!(output.contains("older event time"), has_warning, "{output}");
    }
}

#[test]
fn kafka_key_that_was_not_the_join_key_is_still_known_after_restarts() {
    let Some(broker) = KafkaBroker::start("keys") else {
        return;
    };
    let mut node = start_node(&broker, 1);
    let topic = UserTopic::create(&broker, "orders", 1);
    let send = |order: &str, value: Option<Json>| {
        let value = value.map(|value| STANDARD.encode(value.to_string()));
        topic.send_recorded(
            &json!({ "key": STANDARD.encode(order), "value": value, "headers": {} }),
        );
    };
    node.apply(&format!(
        "{ENTITY}sources: [{{ name: orders, topic: orders, brokers: lab }}]\n\
         views: [{{ name: orders, entity: thing, from: {{ source: orders }}, features: [{{ name: cents, type: int64 }}] }}]"
    ));
    send("1", Some(json!({ "id": 2, "cents": 5 })));
    wait_for_values(&node, "orders", 2, &json!({ "cents": 5 }));
    for _ in 0..2 {
        wait_for("the reader", || (read_status(&node, "orders")["lag_records"] == 0).then_some(()));
        node.terminate();
        node.restart_with(|command| with_brokers(command, &broker, 1));
    }
    send("2", Some(json!({ "id": 2, "cents": 6 })));
    send("2", None);
    wait_for("the tombstone to be refused", || {
        (read_status(&node, "orders")["refused"] == 1).then_some(())
    });
    assert_eq!(node.row("orders", 2)["cents"][0], 6);
}

#[test]
fn older_upsert_and_tombstone_with_a_binary_key_are_refused_with_the_setting_that_helps() {
    let Some(broker) = KafkaBroker::start("ambiguous") else {
        return;
    };
    let node = start_node(&broker, 1);
    let row = |hour: u8, cents: i64| {
        Some(json!({ "id": 1, "at": format!("2026-11-20T{hour}:00:00Z"), "cents": cents }))
    };
    let top_n = vec![row(15, 1), None, row(12, 2), row(11, 3)];
    for (name, key, values, setting) in [
        ("top", &br#"{"id":1}"#[..], top_n, "remove from.event_time"),
        ("java", &1_i64.to_be_bytes(), vec![row(12, 2), None], "key_format: long"),
    ] {
        let topic = UserTopic::create(&broker, name, 1);
        node.apply(&format!(
            "{ENTITY}sources: [{{ name: {name}, topic: {name}, brokers: lab }}]\n\
             views: [{{ name: {name}, entity: thing, from: {{ source: {name}, event_time: {{ field: at }} }}, \
                        features: [{{ name: cents, type: int64 }}] }}]"
        ));
        for value in values {
            let value = value.map(|value| STANDARD.encode(value.to_string()));
            topic.send_recorded(
                &json!({ "key": STANDARD.encode(key), "value": value, "headers": {} }),
            );
        }
        wait_for(&format!("one refusal that names {setting}"), || {
            let status = read_status(&node, name);
            (status["refused"] == 1 && status.to_string().contains(setting)).then_some(())
        });
        wait_for_values(&node, name, 1, &json!({ "cents": 2 }));
    }
}

#[test]
fn latest_includes_a_backdated_record_that_follows_the_apply() {
    let Some(broker) = KafkaBroker::start("latest") else {
        return;
    };
    let node = start_node(&broker, 1);
    let topic = UserTopic::create(&broker, "late", 1);
    let send = |id: i64| {
        let value = STANDARD.encode(json!({ "id": id, "cents": 5 }).to_string());
        let timestamp_ms = 1_700_000_000_000_i64;
        topic
            .send_recorded(&json!({ "value": value, "timestamp_ms": timestamp_ms, "headers": {} }));
    };
    send(1);
    node.apply(&format!(
        "{ENTITY}sources: [{{ name: late, topic: late, brokers: lab, start: latest }}]"
    ));
    send(2);
    node.apply(&format!(
        "{ENTITY}sources: [{{ name: late, topic: late, brokers: lab, start: latest }}]\n\
         views: [{{ name: late, entity: thing, from: {{ source: late }}, features: [{{ name: cents, type: int64 }}] }}]"
    ));
    wait_for_values(&node, "late", 2, &json!({ "cents": 5 }));
    assert_eq!(node.row("late", 1)["cents"][0], Json::Null);
}

/// The reader compares only records with the same features, so the primary must notice this one.
#[test]
fn older_upsert_is_refused_although_the_reader_does_not_know_its_predecessor() {
    let Some(broker) = KafkaBroker::start("forgotten") else {
        return;
    };
    let node = start_node(&broker, 1);
    let topic = UserTopic::create(&broker, "top", 1);
    node.apply(&format!(
        "{ENTITY}sources: [{{ name: top, topic: top, brokers: lab }}]\n\
         views: [{{ name: top, entity: thing, from: {{ source: top, event_time: {{ field: at }} }}, \
                    features: [{{ name: cents, type: int64 }}, {{ name: place, type: int64 }}] }}]"
    ));
    let send = |value: Json| {
        let value = STANDARD.encode(value.to_string());
        topic.send_recorded(&json!({ "key": STANDARD.encode("1"), "value": value, "headers": {} }));
    };
    send(json!({ "id": 1, "at": "2026-11-20T15:00:00Z", "cents": 1, "place": 1 }));
    wait_for_values(&node, "top", 1, &json!({ "cents": 1, "place": 1 }));
    send(json!({ "id": 1, "at": "2026-11-20T12:00:00Z", "cents": 2 }));
    wait_for("a refusal that names the setting", || {
        let status = read_status(&node, "top");
        (status["refused"] == 1 && status.to_string().contains("remove from.event_time"))
            .then_some(())
    });
    wait_for_values(&node, "top", 1, &json!({ "cents": 1, "place": 1 }));
}
