//! Follows the page about Kafka topics, so that it stays right.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value as Json, json};
use std::{fs, path::Path, process::Command};
use test_harness::{
    broker::KafkaBroker, process::wait_for, single_node::SingleNode, topic::UserTopic,
};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/how-to/read-kafka-topics.md");

/// The blocks of a page in one language, in their order.
pub fn blocks(page: &str, language: &str) -> Vec<String> {
    let page = fs::read_to_string(page).unwrap();
    let begin = format!("```{language}\n");
    page.split(&begin).skip(1).map(|block| block.split("```").next().unwrap().to_owned()).collect()
}

/// Runs a block as a person does who has the `atoll` command in the `PATH`.
fn run(node: &SingleNode, commands: &str) -> String {
    let binary = Path::new(env!("CARGO_BIN_EXE_atoll")).parent().unwrap();
    let path = std::env::var("PATH").unwrap();
    let output = Command::new("bash")
        .args(["-e", "-c", commands])
        .current_dir(node.file("activity.yaml").parent().unwrap())
        .env("PATH", format!("{}:{path}", binary.display()))
        .env("ATOLL_GATEWAY", format!("127.0.0.1:{}", node.grpc_port()))
        .env_remove("ATOLL_TOKEN")
        .output()
        .unwrap();
    test_harness::process::CommandOutput::from(output).expect_success()
}

#[test]
fn page_about_kafka_topics_is_right() {
    let Some(broker) = KafkaBroker::start("how-to") else {
        return;
    };
    let topic = UserTopic::create(&broker, "shop.activity", 2);
    let node = SingleNode::start_with(|mut command| {
        let brokers = format!("[\"{}\"]", broker.address());
        command.env("ATOLL_KAFKA__SHOP__BROKERS", brokers);
        command
    });
    node.write_file("activity.yaml", &blocks(PAGE, "yaml")[0]);
    let record: Json = serde_json::from_str(&blocks(PAGE, "json")[0]).unwrap();
    let commands = blocks(PAGE, "sh");
    let [apply, check, resume, operate] = commands.as_slice() else {
        panic!("the page has other blocks: {commands:?}");
    };

    let applied = run(&node, apply);
    assert!(applied.starts_with("applied 4 changes"), "{applied}");
    topic.send([(1, record.clone())]);
    let output = wait_for("the record and its row", || {
        let output = run(&node, check);
        (output.contains(" 5") && output.contains("partition 1, offset 0")).then_some(output)
    });
    assert!(output.contains("shop.activity"), "{output}");

    let [key, value, trace] = ["17850", "{\"ts\":1}", "7f"].map(|text| STANDARD.encode(text));
    topic.send_recorded(&json!({ "key": key, "value": value, "headers": { "trace": trace } }));
    let dead_letters = &topic.dead_letters("activity", 1)[0];
    assert_eq!(dead_letters.key, "17850");
    assert_eq!(dead_letters.value, "{\"ts\":1}");
    let message = "the record has no customer_id, which is join key customer_id";
    let expected = [
        ("trace", "7f"),
        ("atoll-reason", "MISSING_KEY"),
        ("atoll-field", "customer_id"),
        ("atoll-message", message),
        ("atoll-offset", "0"),
        ("atoll-partition", "0"),
    ];
    for (name, value) in expected {
        assert_eq!(dead_letters.headers[name], value, "{dead_letters:?}");
    }
    assert_eq!(dead_letters.headers["atoll-view"], "shop/customer_activity@1");
    let status = wait_for("the refusal in the status", || {
        let status = run(&node, "atoll ingest status");
        let line = "last refused record of activity, partition 0, offset 0 on ";
        status.contains(line).then_some(status)
    });
    assert!(status.contains(message), "{status}");
    let status = run(&node, "atoll ingest status --output json");
    let refusal = &serde_json::from_str::<Json>(&status).unwrap()["last_refusal"];
    let fields = json!([refusal["partition"], refusal["offset"], refusal["message"]]);
    assert_eq!(fields, json!([0, 0, message]));

    topic.send((0..100).map(|_| (0, json!({ "ts": 1 }))));
    wait_for("the source to stop", || {
        let status = run(&node, "atoll ingest status --output json");
        status.contains("\"state\":\"stopped\"").then_some(())
    });
    let status = run(&node, "atoll status");
    assert!(status.contains("! source shop/activity has stopped"), "{status}");
    let resumed = run(&node, &resume.replace("activity", "activity --skip-invalid"));
    let status = run(&node, "atoll status");
    assert!(!status.contains("has stopped"), "{status}");
    assert!(resumed.contains("activity"), "{resumed}");
    assert_eq!(topic.dead_letters("activity", 101).len(), 101);
    let operated = run(&node, operate);
    assert!(operated.contains("paused"), "{operated}");
}
