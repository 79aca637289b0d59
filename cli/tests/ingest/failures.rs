//! Three nodes read a topic while they are killed and frozen, and while the broker restarts.
//!
//! With `ATOLL_TEST_RECORDS=5000000` the topic has at least this number of records. That needs
//! `cargo test --release`.

use rustix::process::Signal;
use serde_json::{Value as Json, json};
use std::{
    collections::BTreeSet,
    env,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};
use test_harness::{
    broker::KafkaBroker, process::wait_for, single_region::SingleRegionCluster, topic::UserTopic,
};

const PARTITIONS: i32 = 12;
/// As many as one lookup can read.
const KEYS: i64 = 9_996;
const FAULTS: usize = 9;
/// Every hundredth record has no join key.
const REFUSED_EVERY: i64 = 100;
/// The key of the last record of each partition, which has the wrong type.
const LAST: &str = "last";
/// Longer than the region needs to replace a frozen primary.
const FREEZE: Duration = Duration::from_secs(8);
/// The records are sent in this number of batches, which last about as long as the faults.
const BATCHES: i64 = 1_500;

const DEFINITIONS: &str = "
project: lab
sources:
  - { name: counts, topic: counts, brokers: lab }
views:
  - name: counts
    entity: thing
    from: { source: counts, event_time: { field: at, unit: s }, features: { last: n, total: n } }
    features: [{ name: last, type: int64 }, { name: total, type: int64, combine: sum }]
  - name: log
    entity: thing
    order_by: write_time
    from: { source: counts, features: { last: n } }
    features: [{ name: last, type: int64 }]
";

fn is_refused(number: i64) -> bool {
    number % REFUSED_EVERY == 7
}

fn record(number: i64) -> (i32, Json) {
    let id = number % KEYS;
    let mut record = json!({ "id": id, "at": 1_795_000_000, "n": number });
    if is_refused(number) {
        record["id"] = Json::Null;
    }
    ((id % i64::from(PARTITIONS)) as i32, record)
}

/// Sends records until the faults are over, and returns their number.
fn send_records(topic: &UserTopic, are_faults_over: &AtomicBool) -> i64 {
    let min_count = env::var("ATOLL_TEST_RECORDS").map_or(4 * KEYS, |text| text.parse().unwrap());
    let mut count = 0;
    let batch = min_count / BATCHES + 1;
    while !are_faults_over.load(Ordering::Relaxed) || count < min_count {
        topic.send((count..count + batch).map(record));
        count += batch;
        thread::sleep(Duration::from_millis(50));
    }
    count
}

fn cause_faults(cluster: &mut SingleRegionCluster, broker: &KafkaBroker) {
    for fault in 0..FAULTS {
        let node = fault % 3;
        if fault % 2 == 0 {
            cluster[node].signal(Signal::STOP);
            thread::sleep(FREEZE);
            cluster[node].signal(Signal::CONT);
        } else {
            cluster.restart(node);
        }
        if fault == FAULTS / 2 {
            broker.kill().unwrap();
            broker.restart().unwrap();
        }
        cluster.wait_until_fully_replicated();
    }
}

/// The last record of each key that can be used.
fn last_records(count: i64) -> Vec<i64> {
    let last = |id| {
        let mut numbers = (0..=(count - 1 - id) / KEYS).rev().map(|round| round * KEYS + id);
        numbers.find(|number| !is_refused(*number))
    };
    (0..KEYS).map(|id| last(id).unwrap()).collect()
}

#[test]
fn last_record_wins_while_nodes_are_killed_and_frozen() {
    let Some(broker) = KafkaBroker::start("failures") else {
        return;
    };
    let settings = format!("[kafka.lab]\nbrokers = [\"{}\"]\n", broker.address());
    let mut cluster = SingleRegionCluster::start_with(|node| node.configure(&settings));
    let topic = UserTopic::create(&broker, "counts", PARTITIONS);
    cluster.apply(DEFINITIONS);
    let are_faults_over = AtomicBool::new(false);
    let count = thread::scope(|scope| {
        let sender = scope.spawn(|| send_records(&topic, &are_faults_over));
        cause_faults(&mut cluster, &broker);
        are_faults_over.store(true, Ordering::Relaxed);
        sender.join().unwrap()
    });

    let expected = last_records(count);
    let ids: Vec<i64> = (0..KEYS).collect();
    let features = ["counts:last", "counts:total", "log:last"];
    let body = json!({ "project": "lab", "features": features, "rows": { "id": ids } });
    for node in SingleRegionCluster::nodes() {
        wait_for("the values of the last records", || {
            let (_, response) = cluster.try_post(node, "/v1/lookup", &body)?;
            let columns = response["features"].as_array()?;
            let is_right = |column: &Json| column["values"] == json!(expected);
            columns.iter().all(is_right).then_some(())
        });
    }
    // Each partition ends with a record that cannot be used. Its letter follows all others of the
    // partition.
    topic.send((0..PARTITIONS).map(|partition| (partition, json!({ "id": LAST }))));
    let mut missing: BTreeSet<String> = (0..count)
        .filter(|number| is_refused(*number))
        .map(|number| record(number).1.to_string())
        .collect();
    eprintln!("{count} records, {} of them refused", missing.len());
    let mut open_partitions = PARTITIONS;
    let mut dead_letters = topic.read_dead_letters("counts");
    while open_partitions > 0 {
        let value = dead_letters.next().unwrap().value;
        if value.contains(LAST) {
            open_partitions -= 1;
        } else {
            assert!(missing.remove(&value), "{value} is valid, or was sent twice");
        }
    }
    assert_eq!(missing, BTreeSet::new());
}
