//! One node reads a topic into a stream. Each event counts once, also in a view that is added later.

use jiff::Timestamp;
use serde_json::json;
use std::{ops::Range, time::Instant};
use test_harness::{
    broker::KafkaBroker, http, node::NodeProcess, process::wait_for, single_node::SingleNode,
    topic::UserTopic,
};

const DEFINITIONS: &str = "
project: lab
entities:
  - { name: user, keys: [{ name: user_id, type: int64 }] }
  - { name: item, keys: [{ name: item_id, type: int64 }] }
sources: [{ name: feed, topic: taps, brokers: lab }]
streams:
  - name: taps
    sources: [feed]
    event_time: { field: ts, unit: ms }
    fields:
      - { name: user_id, type: int64 }
      - { name: item_id, type: int64, field: item.id }
      - { name: score, type: float64 }
      # later field
views:
  - { name: by_user, entity: user, stream: taps, features: [{ name: all_1d, aggregate: count, window: 1d }] }
";
const LATER_VIEW: &str = "
  - name: by_item
    entity: item
    stream: taps
    features:
      - { name: all_1d, aggregate: count, window: 1d }
      - { name: weight_1d, aggregate: sum, of: weight, window: 1d }
";

/// The first response that has the feature, and claims to be as fresh as this call, must have all events.
fn check(node: &NodeProcess, feature: &str, key: &str, total_of_each_key: u32) {
    let sent_at = Instant::now();
    let values = wait_for(&format!("a fresh response with {feature}"), || {
        let body = json!({
            "project": "lab", "features": [feature], "rows": { key: [0, 1] },
            "max_staleness": format!("{}ms", sent_at.elapsed().as_millis().max(1)),
            "on_stale": "fail",
        });
        let (status, response) = http::post(node.http_port(), "/v1/lookup", &body.to_string())?;
        (status == 200).then(|| response["features"][0]["values"].clone())
    });
    assert_eq!(values, json!([total_of_each_key, total_of_each_key]), "{feature}");
}

#[test]
fn stream_counts_each_record_once_across_a_kill_and_in_a_later_view() {
    let Some(broker) = KafkaBroker::start("event-stream") else {
        return;
    };
    let topic = UserTopic::create(&broker, "taps", 4);
    let now = Timestamp::now().as_millisecond();
    // A third of the events have no user. A score of NaN must not cost the counts an event.
    let send = |numbers: Range<i32>| {
        topic.send(numbers.map(|number| {
            let user = Some(number % 3).filter(|user| *user < 2);
            let item = json!({ "id": number % 2 });
            let event =
                json!({ "user_id": user, "item": item, "score": "NaN", "weight": 2, "ts": now });
            (number / 7 % 4, event)
        }));
    };
    let mut process = NodeProcess::single().unwrap();
    let brokers = json!([broker.address()]).to_string();
    process.environment.insert("ATOLL_KAFKA__LAB__BROKERS".into(), brokers);
    let mut node = SingleNode::start_from(process);
    send(0..6_000);
    node.apply(DEFINITIONS);
    check(&node, "by_user:all_1d", "user_id", 2_000);

    // The checkpoints are behind, so the next readers repeat records.
    send(6_000..6_600);
    node.kill_and_restart();
    let not_a_number = json!({ "user_id": 0, "score": "high", "ts": now });
    topic.send([(0, not_a_number), (0, json!({ "other": 1 }))]);
    let letters = topic.dead_letters("feed", 2);
    for (letter, words) in letters.iter().zip(["score", "none of the stream's fields"]) {
        assert!(letter.headers["atoll-message"].contains(words), "{letter:?}");
    }
    check(&node, "by_user:all_1d", "user_id", 2_200);

    let with_weight = DEFINITIONS.replace("# later field", "- { name: weight, type: int64 }");
    node.apply(&format!("{with_weight}{LATER_VIEW}"));
    send(6_600..7_200);
    check(&node, "by_user:all_1d", "user_id", 2_400);
    check(&node, "by_item:all_1d", "item_id", 3_600);
    // The earlier records are not read again, so their weight is null.
    check(&node, "by_item:weight_1d", "item_id", 600);
}
