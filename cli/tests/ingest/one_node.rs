//! One node reads a topic while it is killed, and while the topic changes.

use serde_json::{Value as Json, json};
use std::{process::Command, time::Instant};
use test_harness::{
    broker::KafkaBroker,
    http,
    process::wait_for,
    prometheus::{Scrape, Situation, firing_alerts, has_promtool},
    single_node::SingleNode,
    topic::UserTopic,
};

const PARTITIONS: i32 = 3;
const KEYS: i64 = 9;
const RECORDS: i64 = 3_000;
const LAG: &str = "atoll_ingest_lag_seconds{source=\"counts\"}";

/// All records have one event time. The features `last` and `total` have the same value, unless a
/// record is added twice.
const DEFINITIONS: &str = "
project: lab
entities:
  - { name: thing, keys: [{ name: id, type: int64 }] }
sources:
  - { name: counts, topic: counts, brokers: lab }
views:
  - name: counts
    entity: thing
    from: { source: counts, event_time: { field: at, unit: s }, features: { last: n, total: n } }
    features: [{ name: last, type: int64 }, { name: total, type: int64, combine: sum }]
";

/// Record `number` of a topic. Its key is in one partition.
fn record(number: i64) -> (i32, Json) {
    let id = number % KEYS;
    let record = json!({ "id": id, "at": 1_795_000_000, "n": number });
    ((id % i64::from(PARTITIONS)) as i32, record)
}

/// Waits until each key has the value of its last record before `end`.
fn wait_for_last_records(node: &SingleNode, end: i64) {
    let ids: Vec<u64> = (0..KEYS as u64).collect();
    let expected: Vec<i64> =
        (0..KEYS).map(|id| end - 1 - (end - 1 - id).rem_euclid(KEYS)).collect();
    wait_for("the values of the last records", || {
        let rows = node.rows("counts", &ids);
        let column = |feature: &str| -> Vec<i64> {
            rows.iter().map(|row| row[feature][0].as_i64()).map(Option::unwrap_or_default).collect()
        };
        (column("last") == expected && column("total") == expected).then_some(())
    });
}

fn status(node: &SingleNode) -> Json {
    let output = node.atoll(&["ingest", "status", "--output", "json"]);
    serde_json::from_str(&output.expect_success()).unwrap()
}

fn scrape(node: &SingleNode) -> Scrape {
    let page = http::get(node.http_port(), "/metrics");
    Scrape::new([page.map(|(_, text)| text)])
}

/// Whether a lookup claims to have all records that were in the topic at this time.
fn is_as_fresh_as(node: &SingleNode, time: Instant) -> bool {
    let lookup = json!({
        "project": "lab", "features": ["counts:last"], "rows": { "id": [0] },
        "max_staleness": format!("{}ms", time.elapsed().as_millis().max(1)), "on_stale": "fail",
    });
    let (status, response) = node.post("/v1/lookup", &lookup);
    assert!(status == 200 || response.to_string().contains("STALE"), "{response}");
    status == 200
}

/// Checks that a record that arrives during a pause counts as lag and as staleness, and is written
/// after the pause. `end` is the number of that record.
fn check_lag_of_a_pause(node: &SingleNode, topic: &UserTopic, end: i64) {
    node.atoll(&["ingest", "pause", "counts"]).expect_success();
    assert_eq!(status(node)["state"], "paused");
    topic.send([record(end)]);
    let sent_at = Instant::now();
    wait_for("the lag of the paused source", || (scrape(node).value(0, LAG) > 2.0).then_some(()));
    assert!(!is_as_fresh_as(node, sent_at));
    assert_eq!(status(node)["lag_records"], 1);
    wait_for_last_records(node, end);
    node.atoll(&["ingest", "resume", "counts"]).expect_success();
    wait_for_last_records(node, end + 1);
    wait_for("a fresh lookup", || is_as_fresh_as(node, sent_at).then_some(()));
}

/// Checks the alerts of a source that lags and has a record that cannot be used.
fn check_alerts(node: &SingleNode, topic: &UserTopic) {
    let before = scrape(node).with(LAG, 400.0);
    topic.send([(0, json!({ "id": "text" }))]);
    let dead_letters = &topic.dead_letters("counts", 1)[0];
    assert_eq!(dead_letters.headers["atoll-view"], "lab/counts@1");
    let after = wait_for("the metric of refused records", || {
        let after = scrape(node).with(LAG, 400.0);
        let refused = "atoll_ingest_records_total{source=\"counts\",result=\"refused\"}";
        (after.value(0, refused) > 0.0).then_some(after)
    });
    let firing = firing_alerts(&[Situation { before: &before, after: &after, minutes: 20 }]);
    for alert in ["AtollIngestLag", "AtollIngestRefused"] {
        assert!(firing.contains(alert), "{alert} does not fire: {firing:?}");
    }
}

/// The topic was created to keep its records for ever.
fn check_erasure_waits_for(dead_letters: &UserTopic, node: &SingleNode) {
    wait_for("a limit for dead letters", || {
        (dead_letters.setting("retention.ms") == "453600000").then_some(())
    });
    assert_eq!(dead_letters.setting("segment.ms"), "56700000");
    let erase = ["erase", "--project", "lab", "--entity", "thing", "id=1", "--output", "json"];
    for arguments in [erase.to_vec(), [&erase[..], &["--status"]].concat()] {
        let output: Json = serde_json::from_str(&node.atoll(&arguments).expect_success()).unwrap();
        assert!(output["regions"][0]["erased_from_topics_by"].is_string(), "{output}");
    }
}

#[test]
fn last_record_wins_across_kills_and_a_topic_that_is_created_again() {
    let Some(broker) = KafkaBroker::start("one-node") else {
        return;
    };
    let with_brokers = |mut command: Command| {
        command.env("ATOLL_KAFKA__LAB__BROKERS", format!("[\"{}\"]", broker.address()));
        command
    };
    let topic = UserTopic::create(&broker, "counts", PARTITIONS);
    let dead_letters = UserTopic::create(&broker, "atoll.dead.counts", 1);
    let mut node = SingleNode::start_with(with_brokers);
    node.apply(DEFINITIONS);
    for part in 0..3 {
        topic.send((part * RECORDS / 3..(part + 1) * RECORDS / 3).map(record));
        node.kill();
        node.restart_with(with_brokers);
    }
    wait_for_last_records(&node, RECORDS);
    let offsets = vec![Some(RECORDS / i64::from(PARTITIONS)); PARTITIONS as usize];
    wait_for("the committed offsets", || {
        (topic.committed_offsets("counts", PARTITIONS) == offsets).then_some(())
    });

    // The new topic has more records than the checkpoint of the old one.
    topic.delete();
    let topic = UserTopic::create(&broker, "counts", PARTITIONS);
    topic.send((RECORDS..2 * RECORDS + KEYS).map(record));
    wait_for_last_records(&node, 2 * RECORDS + KEYS);
    // The readers of the old topic may have written these records before they were replaced.
    let offsets = vec![Some((RECORDS + KEYS) / i64::from(PARTITIONS)); PARTITIONS as usize];
    wait_for("the committed offsets of the new topic", || {
        (topic.committed_offsets("counts", PARTITIONS) == offsets).then_some(())
    });
    let status = wait_for("a source without lag", || {
        let status = status(&node);
        (status["lag_records"] == 0).then_some(status)
    });
    assert_eq!(status["problems"], json!([]), "{status}");
    check_lag_of_a_pause(&node, &topic, 2 * RECORDS + KEYS);
    if has_promtool() {
        check_alerts(&node, &topic);
    }
    check_erasure_waits_for(&dead_letters, &node);
}
