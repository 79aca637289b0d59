//! One of three regions reads a topic. It is lost, and another one takes over.

use serde_json::{Value as Json, json};
use std::ops::Range;
use test_harness::{
    broker::KafkaBroker,
    multi_region::{CLUSTER, MultiRegionCluster, REGIONS},
    process::wait_for,
    topic::UserTopic,
};

const PARTITIONS: i32 = 3;
const KEYS: i64 = 30;

/// The features `last` and `total` have the same value, unless the values of two regions are added.
fn definitions(reading_region: &str) -> String {
    format!(
        "
project: lab
entities:
  - {{ name: thing, keys: [{{ name: id, type: int64 }}] }}
sources:
  - {{ name: counts, topic: counts, brokers: lab, region: {reading_region} }}
views:
  - name: counts
    entity: thing
    from: {{ source: counts, event_time: {{ field: at, unit: s }}, features: {{ last: n, total: n }} }}
    features: [{{ name: last, type: int64 }}, {{ name: total, type: int64, combine: sum }}]
"
    )
}

/// Sends one record for each key in each round. Later rounds have later event times.
fn send(topic: &UserTopic, rounds: Range<i64>) {
    topic.send((rounds.start * KEYS..rounds.end * KEYS).map(|number| {
        let id = number % KEYS;
        let record = json!({ "id": id, "at": 1_795_000_000 + number / KEYS, "n": number });
        ((id % i64::from(PARTITIONS)) as i32, record)
    }));
}

fn wait_for_round(cluster: &MultiRegionCluster, region: usize, round: i64) {
    let ids: Vec<i64> = (0..KEYS).collect();
    let expected: Json = ids.iter().map(|id| round * KEYS + id).collect();
    let body = json!({ "project": "lab", "features": ["counts:*"], "rows": { "id": ids } });
    wait_for(&format!("round {round} in region {}", REGIONS[region]), || {
        let (_, response) = cluster.try_post(region, "/v1/lookup", &body)?;
        let [last, total] = response["features"].as_array()?.as_slice() else {
            panic!("{response}");
        };
        (last["values"] == expected && total["values"] == expected).then_some(())
    });
}

fn read_in(cluster: &MultiRegionCluster, region: usize) {
    wait_for("the definitions to be applied", || {
        let (status, _) = cluster.try_apply(region, &definitions(REGIONS[region]))?;
        (status == 200).then_some(())
    });
}

fn wait_until_remote(cluster: &MultiRegionCluster, region: usize) {
    wait_for("the source to be read by another region", || {
        let sources = cluster.run_json(region, &["ingest", "status"]);
        (sources.first()?["state"] == "remote").then_some(())
    });
}

#[test]
fn source_moves_to_another_region_and_nothing_is_counted_twice() {
    let Some(broker) = KafkaBroker::start("regions") else {
        return;
    };
    let settings = format!("kafka.lab.brokers = [{:?}]", broker.address());
    let mut cluster = MultiRegionCluster::start_with(CLUSTER, |node| node.configure(&settings));
    let topic = UserTopic::create(&broker, "counts", PARTITIONS);
    read_in(&cluster, 0);
    send(&topic, 0..10);
    (0..REGIONS.len()).for_each(|region| wait_for_round(&cluster, region, 9));
    wait_until_remote(&cluster, 1);

    cluster.kill_region(0);
    send(&topic, 10..20);
    read_in(&cluster, 1);
    (1..REGIONS.len()).for_each(|region| wait_for_round(&cluster, region, 19));

    cluster.restart_region(0);
    wait_until_remote(&cluster, 0);
    send(&topic, 20..30);
    (0..REGIONS.len()).for_each(|region| wait_for_round(&cluster, region, 29));
}
