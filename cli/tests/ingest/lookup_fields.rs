//! Lookup fields with events from Kafka, from HTTP and from `atoll load`.

use jiff::{SignedDuration, Timestamp};
use proto::request::RequestId;
use serde_json::{Value as Json, json};
use std::fs;
use test_harness::{
    broker::KafkaBroker, node::NodeProcess, process::wait_for, single_node::SingleNode,
    topic::UserTopic,
};

const DEFINITIONS: &str = "
project: lab
entities:
  - { name: user, keys: [{ name: id, type: int64 }] }
  - { name: article, keys: [{ name: sku, type: string }] }
streams:
  - name: orders
    fields:
      - { name: id, type: int64 }
      - { name: price, lookup: 'catalog:price', keys: { sku: item } }
      - { name: item, type: string }
      - { name: quantity, type: int64 }
      - { name: value, expression: quantity * price }
views:
  - { name: catalog, entity: article, features: [{ name: price, type: float64, default: 0.5 }] }
  - name: spending
    entity: user
    stream: orders
    features: [{ name: total, aggregate: sum, of: value, window: 1d }]
";

fn start(process: NodeProcess, definitions: &str) -> SingleNode {
    let node = SingleNode::start_from(process);
    node.apply(definitions);
    set_price(&node, 10);
    node
}

fn set_price(node: &SingleNode, price: i64) {
    node.write("catalog", json!([{ "sku": "tea", "price": price }]));
}

fn new_order(item: Option<&str>) -> Json {
    json!({ "id": 1, "item": item, "quantity": 2, "event_time": Timestamp::now().to_string() })
}

fn wait_for_value(node: &SingleNode, feature: &str, total: f64) {
    let lookup = json!({ "project": "lab", "features": [feature], "rows": { "id": [1] } });
    wait_for(&format!("a total of {total}"), || {
        let (_, response) = node.post("/v1/lookup", &lookup);
        (response["features"][0]["values"] == json!([total])).then_some(())
    });
}

#[test]
fn value_is_read_once_and_survives_a_retry_a_build_and_a_restore() {
    let node = start(NodeProcess::single().unwrap(), DEFINITIONS);
    let long_key = "x".repeat(2_000);
    let orders = [Some("tea"), Some("unknown"), None, Some(&long_key)].map(new_order);
    let id = RequestId::from_parts(Timestamp::now().as_millisecond().cast_unsigned(), 7);
    let write =
        json!({ "project": "lab", "view": "orders", "rows": orders, "request_id": id.to_string() });
    assert_eq!(node.post_ok("/v1/write", &write)["accepted"], 4);
    set_price(&node, 100);
    assert_eq!(node.post_ok("/v1/write", &write)["accepted"], 4);
    wait_for_value(&node, "spending:total", 23.0);
    node.write("orders", json!([new_order(Some("tea"))]));
    wait_for_value(&node, "spending:total", 223.0);

    let mut order = new_order(Some("tea"));
    order["price"] = json!(1);
    let (_, response) =
        node.post("/v1/write", &json!({ "project": "lab", "view": "orders", "rows": [order] }));
    assert!(response.to_string().contains("looks up the field price itself"), "{response}");

    let explained =
        node.atoll(&["explain", "--project", "lab", "--view", "spending", "id=1"]).stdout;
    assert!(explained.contains("price is catalog@1:price of item"), "{explained}");

    node.atoll(&["history", "flush"]).expect_success();
    let backup = node.file("backup");
    node.atoll(&["backup", "--to", backup.to_str().unwrap()]).expect_success();
    let restored = SingleNode::start();
    restored.atoll(&["restore", "--from", backup.to_str().unwrap()]).expect_success();
    restored.apply(&DEFINITIONS.replace("name: spending", "name: rebuilt"));
    restored.write("orders", json!([new_order(Some("tea"))]));
    wait_for_value(&restored, "rebuilt:total", 423.0);
}

#[test]
fn load_from_the_command_line_needs_the_column_and_takes_known_times() {
    let node = start(NodeProcess::single().unwrap(), DEFINITIONS);
    let file = node.file("orders.csv");
    let load = ["load", "--project", "lab", "--stream", "orders", "--file", file.to_str().unwrap()];
    let [time, known] = [2, 1].map(|hours| Timestamp::now() - SignedDuration::from_hours(hours));
    fs::write(&file, format!("id,item,quantity,event_time\n1,tea,5,{time}\n")).unwrap();
    let refused = node.atoll(&load);
    assert!(refused.stderr.contains("use `client.load` in Python"), "{}", refused.stderr);

    let header = "id,item,quantity,price,event_time,seen";
    let with_known_time = [&load[..], &["--known-time", "seen"]].concat();
    fs::write(&file, format!("{header}\n1,tea,5,3,{time},{known}\n")).unwrap();
    node.atoll(&with_known_time).expect_success();
    wait_for_value(&node, "spending:total", 15.0);
    let repeated = node.atoll(&[&load[..], &["--map", "seen=-"]].concat());
    assert!(repeated.stderr.contains("the arrival times of 1 event"), "{}", repeated.stderr);
}

#[test]
fn reader_waits_for_an_unavailable_value() {
    let Some(broker) = KafkaBroker::start("lookup-fields") else {
        return;
    };
    let topic = UserTopic::create(&broker, "orders", 1);
    let mut process = NodeProcess::single().unwrap();
    let brokers = json!([broker.address()]).to_string();
    process.environment.insert("ATOLL_KAFKA__LAB__BROKERS".into(), brokers);
    let with_source = DEFINITIONS
        .replace("streams:", "sources: [{ name: feed, topic: orders, brokers: lab }]\nstreams:")
        .replace("    fields:", "    sources: [feed]\n    fields:");
    let node = start(process, &with_source);
    // A record may have a field of the same name.
    let record = json!({ "id": 1, "item": "tea", "quantity": 2, "price": "unused" });
    topic.send([(0, record.clone())]);
    wait_for_value(&node, "spending:total", 20.0);

    // The new view is unavailable until its build ends.
    let with_count = with_source
        .replace("views:", "      - { name: earlier, lookup: 'visits:count' }\nviews:")
        + "  - name: visits
    entity: user
    stream: orders
    features:
      - { name: count, aggregate: count, window: 1d }
      - { name: earlier, aggregate: sum, of: earlier, window: 1d }";
    node.apply(&with_count);
    topic.send([(0, record)]);
    wait_for_value(&node, "spending:total", 40.0);
    let lookup = json!({ "project": "lab", "features": ["visits:earlier"], "rows": { "id": [1] } });
    assert_eq!(node.post_ok("/v1/lookup", &lookup)["features"][0]["values"], json!([1]));
}
