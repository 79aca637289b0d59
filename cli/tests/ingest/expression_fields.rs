//! Expression fields with events from Kafka, from HTTP and from `atoll load`.

use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use std::fs;
use test_harness::{
    broker::KafkaBroker, node::NodeProcess, process::wait_for, single_node::SingleNode,
    topic::UserTopic,
};

const DEFINITIONS: &str = "
project: lab
entities: [{ name: user, keys: [{ name: id, type: int64 }] }]
sources: [{ name: feed, topic: orders, brokers: lab }]
streams:
  - name: orders
    sources: [feed]
    event_id: order
    fields:
      - { name: value, expression: quantity * price }
      - { name: order, type: int64 }
      - { name: buyer, type: int64 }
      - { name: quantity, type: int64 }
      - { name: price, type: float64 }
views:
  - name: spending
    entity: user
    stream: orders
    keys: { id: buyer }
    features: [{ name: total, aggregate: sum, of: value, window: 1d }]
";

#[test]
fn each_route_leaves_the_field_to_its_expression() {
    let Some(broker) = KafkaBroker::start("expression-fields") else {
        return;
    };
    let topic = UserTopic::create(&broker, "orders", 1);
    let mut process = NodeProcess::single().unwrap();
    let brokers = json!([broker.address()]).to_string();
    process.environment.insert("ATOLL_KAFKA__LAB__BROKERS".into(), brokers);
    let node = SingleNode::start_from(process);
    node.apply(DEFINITIONS);
    let wait_for_total = |total: f64| {
        let lookup =
            json!({ "project": "lab", "features": ["spending:total"], "rows": { "id": [1] } });
        wait_for(&format!("a total of {total}"), || {
            let (_, response) = node.post("/v1/lookup", &lookup);
            (response["features"][0]["values"] == json!([total])).then_some(())
        });
    };

    // A record may have a field of the same name, and may be repeated.
    let record = json!({ "order": 1, "buyer": 1, "quantity": 2, "price": 1.5, "value": "unused" });
    topic.send([(0, record.clone()), (0, record)]);
    wait_for_total(3.0);

    let now = Timestamp::now();
    let mut event = json!({ "order": 2, "buyer": 1, "quantity": 4, "price": 10, "event_time": now.to_string() });
    node.write("orders", json!([event]));
    wait_for_total(43.0);
    event["value"] = json!(1);
    let (_, response) =
        node.post("/v1/write", &json!({ "project": "lab", "view": "orders", "rows": [event] }));
    assert!(response.to_string().contains("computes the field value"), "{response}");

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("orders.csv");
    let earlier = now - SignedDuration::from_hours(2);
    fs::write(&file, format!("order,buyer,quantity,price,event_time\n3,1,5,100,{earlier}\n"))
        .unwrap();
    let load = ["load", "--project", "lab", "--stream", "orders", "--file", file.to_str().unwrap()];
    node.atoll(&load).expect_success();
    wait_for_total(543.0);
}

#[test]
fn restored_cluster_computes_the_field_from_the_old_history() {
    let definitions = DEFINITIONS
        .replace("sources: [{ name: feed, topic: orders, brokers: lab }]\n", "")
        .replace("    sources: [feed]\n", "");
    let node = SingleNode::start();
    node.apply(&definitions);
    let now = Timestamp::now().to_string();
    let event = json!({ "order": 1, "buyer": 1, "quantity": 4, "price": 10, "event_time": now });
    node.write("orders", json!([event]));
    node.atoll(&["history", "flush"]).expect_success();
    let backup = node.file("backup");
    node.atoll(&["backup", "--to", backup.to_str().unwrap()]).expect_success();

    let restored = SingleNode::start();
    restored.atoll(&["restore", "--from", backup.to_str().unwrap()]).expect_success();
    restored.apply(&definitions.replace("name: spending", "name: rebuilt"));
    let lookup = json!({ "project": "lab", "features": ["rebuilt:total"], "rows": { "id": [1] } });
    wait_for("the total of the old event", || {
        let (_, response) = restored.post("/v1/lookup", &lookup);
        (response["features"][0]["values"] == json!([40.0])).then_some(())
    });
}
