//! Each record that cannot be used becomes one dead letter.

use super::formats::ENTITY;
use serde_json::json;
use std::{iter, process::Command};
use test_harness::{
    broker::KafkaBroker, process::wait_for, single_node::SingleNode, topic::UserTopic,
};

const DEFINITIONS: &str = "
sources: [{ name: counts, topic: counts, brokers: lab }]
views: [{ name: counts, entity: thing, from: { source: counts }, features: [{ name: n, type: int64 }] }]
";

/// Digits that zstd compresses to less than the default limit of a topic, and lz4 does not.
fn random_digits() -> String {
    let numbers = iter::successors(Some(1_u64), |number| {
        Some(number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1))
    });
    numbers.map(|number| char::from(b'0' + ((number >> 33) % 10) as u8)).take(1_900_000).collect()
}

#[test]
fn letter_is_sent_once_across_kills_and_again_for_a_replay_or_a_new_topic() {
    let Some(broker) = KafkaBroker::start("dead-letters") else {
        return;
    };
    let with_brokers = |mut command: Command| {
        let brokers = json!([broker.address()]).to_string();
        command.env("ATOLL_KAFKA__LAB__BROKERS", brokers);
        command
    };
    let dead_topic = UserTopic::create(&broker, "atoll.dead.counts", 1);
    let mut letters = dead_topic.read_dead_letters("counts");
    let mut expect_letter = |offset: u64, is_truncated: bool| {
        let headers = letters.next().unwrap().headers;
        assert_eq!(headers["atoll-offset"], offset.to_string());
        assert_eq!(headers.contains_key("atoll-truncated"), is_truncated);
    };
    let invalid = || [(0, json!({ "id": "text" }))];
    let topic = UserTopic::create(&broker, "counts", 1);
    let mut node = SingleNode::start_with(with_brokers);
    node.apply(&format!("{ENTITY}{DEFINITIONS}"));

    // Checkpoints are seconds apart, so after most kills the node reads the record again.
    for offset in 0..3 {
        topic.send(invalid());
        expect_letter(offset, false);
        node.kill();
        node.restart_with(with_brokers);
    }
    let large = json!({ "id": random_digits() }).to_string();
    topic.send_bytes("zstd", large.as_bytes());
    topic.send(invalid());
    expect_letter(3, true);
    expect_letter(4, false);

    let replay = ["ingest", "replay", "counts", "--from", "2020-01-01T00:00:00Z"];
    node.atoll(&replay).expect_success();
    (0..5).for_each(|offset| expect_letter(offset, offset == 3));

    topic.delete();
    UserTopic::create(&broker, "counts", 1).send(invalid());
    expect_letter(0, false);
}

#[test]
fn named_topic_gets_letters_only_if_they_expire_in_time_and_is_never_changed() {
    let Some(broker) = KafkaBroker::start("named-letters") else {
        return;
    };
    let node = SingleNode::start_with(|mut command: Command| {
        command.env("ATOLL_KAFKA__LAB__BROKERS", json!([broker.address()]).to_string());
        command
    });
    let name_topic = |name: &str| {
        let settings = format!("brokers: lab, dead_letter_topic: {name}");
        node.apply(&format!("{ENTITY}{}", DEFINITIONS.replace("brokers: lab", &settings)));
    };
    let status = || node.atoll(&["ingest", "status", "counts"]).expect_success();
    let orders = UserTopic::create(&broker, "orders", 1);
    let topic = UserTopic::create(&broker, "counts", 1);
    name_topic("orders");
    topic.send([(0, json!({ "id": "text" }))]);
    wait_for("the refusal of the topic", || {
        status().contains("--entity-name orders").then_some(())
    });

    name_topic("invalid");
    topic.send([(0, json!({ "id": 1, "n": 7 }))]);
    wait_for("the checkpoint after the letter", || {
        (topic.committed_offsets("counts", 1) == [Some(2)]).then_some(())
    });
    assert_eq!(orders.setting("retention.ms"), "-1");

    // A source that has moved its dead letters may have left some in its default topic.
    let default_topic = UserTopic::create(&broker, "atoll.dead.counts", 1);
    let erase = ["erase", "--project", "lab", "--entity", "thing", "id=1"];
    node.atoll(&erase).expect_success();
    wait_for("a limit for the default topic", || {
        node.atoll(&[&erase[..], &["--status"]].concat());
        (default_topic.setting("retention.ms") == "453600000").then_some(())
    });
}
