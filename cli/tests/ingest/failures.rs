//! Three nodes read a topic while they are killed and frozen.

use super::{
    broker::KafkaBroker, cluster::SingleRegionCluster, process::wait_for, topic::UserTopic,
};
use rustix::process::Signal;
use serde_json::{Value as Json, json};
use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

const PARTITIONS: i32 = 6;
const KEYS: i64 = 60;
const FAULTS: usize = 9;
/// Every hundredth record has no join key.
const REFUSED_EVERY: i64 = 100;
/// Longer than the region needs to replace a frozen primary.
const FREEZE: Duration = Duration::from_secs(8);
const BATCH: i64 = 50;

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
    let mut count = 0;
    while !are_faults_over.load(Ordering::Relaxed) {
        topic.send((count..count + BATCH).map(record));
        count += BATCH;
        thread::sleep(Duration::from_millis(50));
    }
    count
}

fn cause_faults(cluster: &mut SingleRegionCluster) {
    for fault in 0..FAULTS {
        let node = fault % 3;
        if fault % 2 == 0 {
            cluster.signal(node, Signal::STOP);
            thread::sleep(FREEZE);
            cluster.signal(node, Signal::CONT);
        } else {
            cluster.restart(node);
        }
        cluster.wait_until_fully_replicated();
    }
}

/// The last record of each key that can be used.
fn last_records(count: i64) -> Vec<i64> {
    let last = |id| {
        let mut numbers = (0..count).rev();
        numbers.find(|number| number % KEYS == id && !is_refused(*number))
    };
    (0..KEYS).map(|id| last(id).unwrap()).collect()
}

#[test]
fn last_record_wins_while_nodes_are_killed_and_frozen() {
    let Some(broker) = KafkaBroker::start("failures") else {
        return;
    };
    let settings = format!("[kafka.lab]\nbrokers = [\"{}\"]\n", broker.address());
    let mut cluster = SingleRegionCluster::start_with_settings(&settings);
    let topic = UserTopic::create(&broker, "counts", PARTITIONS);
    cluster.apply(DEFINITIONS);
    let are_faults_over = AtomicBool::new(false);
    let count = thread::scope(|scope| {
        let sender = scope.spawn(|| send_records(&topic, &are_faults_over));
        cause_faults(&mut cluster);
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
    // A record may become a dead letter again after a change of the reader, but none may be missing.
    let refused: BTreeSet<String> = (0..count)
        .filter(|number| is_refused(*number))
        .map(|number| record(number).1.to_string())
        .collect();
    let mut dead_letters = BTreeSet::new();
    let mut read = refused.len();
    while dead_letters != refused {
        let records = topic.dead_letters("counts", read);
        dead_letters = records.into_iter().map(|record| record.value).collect();
        read += 1;
    }
}
