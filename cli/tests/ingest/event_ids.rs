//! One node reads a topic into a stream with an `event_id`. Each id counts once, and the cutoff waits
//! for the source.

use jiff::Timestamp;
use serde_json::{Value as Json, json};
use std::{ops::Range, time::Instant};
use test_harness::{
    broker::KafkaBroker, node::NodeProcess, process::wait_for, single_node::SingleNode,
    topic::UserTopic,
};

const PARTITIONS: i32 = 3;
const WITHOUT_ID: &str = "
project: lab
entities: [{ name: user, keys: [{ name: id, type: int64 }] }]
sources: [{ name: feed, topic: taps, brokers: lab }]
streams:
  - name: taps
    sources: [feed]
    # settings
    fields: [{ name: tap_id, type: int64 }, { name: id, type: int64 }]
views:
  - { name: tapped, entity: user, stream: taps, features: [{ name: all, aggregate: count, window: 1d }] }
";

fn with_id(max_late: &str) -> String {
    WITHOUT_ID.replace("# settings", &format!("event_id: tap_id\n    max_late: {max_late}"))
}

fn start(broker: &KafkaBroker, definitions: &str) -> SingleNode {
    let mut process = NodeProcess::single().unwrap();
    let brokers = json!([broker.address()]).to_string();
    process.environment.insert("ATOLL_KAFKA__LAB__BROKERS".into(), brokers);
    let node = SingleNode::start_from(process);
    node.apply(definitions);
    node
}

/// Records of one user. With another `shift`, each id goes to another partition.
fn taps(ids: Range<i32>, shift: i32) -> impl Iterator<Item = (i32, Json)> {
    ids.map(move |id| ((id + shift) % PARTITIONS, json!({ "tap_id": id, "id": 1 })))
}

/// Checks the first lookup that claims to include all records that were sent before this call.
#[track_caller]
fn check_count(node: &SingleNode, expected: u32) {
    let sent_at = Instant::now();
    let values = wait_for("a fresh lookup", || {
        let lookup = json!({
            "project": "lab", "features": ["tapped:all"], "rows": { "id": [1] },
            "max_staleness": format!("{}ms", sent_at.elapsed().as_millis().max(1)),
            "on_stale": "fail",
        });
        let (status, response) = node.post("/v1/lookup", &lookup);
        (status == 200).then(|| response["features"][0]["values"].clone())
    });
    assert_eq!(values, json!([expected]));
}

#[track_caller]
fn wait_until_committed(topic: &UserTopic, records: i64) {
    let offsets = vec![Some(records / i64::from(PARTITIONS)); PARTITIONS as usize];
    wait_for("the committed offsets", || {
        (topic.committed_offsets("feed", PARTITIONS) == offsets).then_some(())
    });
}

fn read_status(node: &SingleNode) -> Json {
    node.run_json(&["ingest", "status"]).unwrap().remove(0)
}

#[test]
fn copies_in_other_partitions_in_writes_and_in_a_recreated_topic_count_once() {
    let Some(broker) = KafkaBroker::start("event-ids") else {
        return;
    };
    let topic = UserTopic::create(&broker, "taps", PARTITIONS);
    let mut node = start(&broker, &with_id("24h"));
    topic.send(taps(0..300, 0).chain(taps(0..90, 1)));
    check_count(&node, 300);
    let duplicates = "atoll_ingest_unserved_rows_total{source=\"feed\",reason=\"duplicate\"}";
    wait_for("the reported duplicates", || {
        let reported = read_status(&node)["duplicates"].as_u64()?;
        (reported >= 90 && node.fetch_metric::<u64>(duplicates)? >= 90).then_some(())
    });
    let tap = json!([{ "tap_id": 7, "id": 1, "event_time": Timestamp::now().to_string() }]);
    assert_eq!(node.write("taps", tap)["duplicates"], 1);

    // The new topic is longer than the old one, and has its new events at offsets that were read.
    wait_until_committed(&topic, 390);
    topic.delete();
    let topic = UserTopic::create(&broker, "taps", PARTITIONS);
    topic.send(taps(300..600, 0).chain(taps(0..300, 2)));
    wait_until_committed(&topic, 600);
    check_count(&node, 600);

    topic.send(taps(590..610, 1).chain([(0, json!({ "id": 1 }))]));
    let letter = &topic.dead_letters("feed", 1)[0];
    assert!(letter.headers["atoll-message"].contains("has no tap_id"), "{letter:?}");
    node.kill_and_restart();
    check_count(&node, 610);
}

#[test]
fn old_topic_and_paused_source_lose_no_event_to_the_cutoff() {
    let Some(broker) = KafkaBroker::start("event-id-cutoff") else {
        return;
    };
    let topic = UserTopic::create(&broker, "taps", PARTITIONS);
    let now = || Timestamp::now().as_millisecond();
    for (hours_ago, ids) in [(5, 0..3_000), (3, 3_000..6_000)] {
        topic.send_at(now() - hours_ago * 3_600_000, taps(ids.clone(), 0).chain(taps(ids, 1)));
    }
    let node = start(&broker, &with_id("2s"));
    check_count(&node, 6_000);

    let read_cutoff_millis = || {
        let series = "atoll_stream_cutoff_timestamp_seconds{project=\"lab\",stream=\"taps\"}";
        (node.fetch_metric::<f64>(series).unwrap() * 1e3) as i64
    };
    node.atoll(&["ingest", "pause", "feed"]).expect_success();
    // Dated ahead, so that a slow producer does not make the events late.
    let event_millis = now() + 3_000;
    topic.send_at(event_millis, taps(6_000..6_030, 0).chain(taps(6_000..6_030, 1)));
    wait_for("a lag of more than max_late", || {
        let lag: f64 = node.fetch_metric("atoll_ingest_lag_seconds{source=\"feed\"}")?;
        (lag > 4.0).then_some(())
    });
    assert!(read_cutoff_millis() <= event_millis);
    node.atoll(&["ingest", "resume", "feed"]).expect_success();
    check_count(&node, 6_030);

    // A replay meets ids that are forgotten.
    wait_for("the cutoff to follow", || {
        (read_cutoff_millis() > event_millis + 2_000).then_some(())
    });
    replay(&node, 12_060);
    check_count(&node, 6_030);

    topic.send_at(event_millis - 60_000, taps(7_000..7_001, 0));
    let letter = &topic.dead_letters("feed", 1)[0];
    assert!(letter.headers["atoll-message"].contains("load the event's period"), "{letter:?}");
}

/// Reads the whole topic again, which has this many records.
fn replay(node: &SingleNode, records: u64) {
    let count_records = || {
        let status = read_status(node);
        status["written"].as_u64().unwrap() + status["skipped"].as_u64().unwrap()
    };
    let before = count_records();
    node.atoll(&["ingest", "replay", "feed", "--from", "2020-01-01T00:00:00Z"]).expect_success();
    wait_for("the end of the replay", || (count_records() >= before + records).then_some(()));
    assert_eq!(read_status(node)["refused"], 0);
}

#[test]
fn replay_skips_the_records_from_before_the_stream_got_its_id() {
    let Some(broker) = KafkaBroker::start("event-id-added") else {
        return;
    };
    let topic = UserTopic::create(&broker, "taps", PARTITIONS);
    let node = start(&broker, WITHOUT_ID);
    topic.send(taps(0..300, 0).chain(taps(0..30, 1)));
    check_count(&node, 330);

    node.apply(&with_id("24h"));
    // The duplicates come later, because the reader may not know of the id yet.
    topic.send(taps(300..390, 0));
    check_count(&node, 420);
    topic.send(taps(390..420, 0).chain(taps(390..420, 1)));
    check_count(&node, 450);
    replay(&node, 480);
    check_count(&node, 450);
}
