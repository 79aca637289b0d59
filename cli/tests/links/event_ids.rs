//! Events with ids that several regions accept.

use super::streams::{IDS, apply_definitions, build_rows, wait_for_values};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value as Json, json};
use test_harness::{
    broker::KafkaBroker,
    multi_region::{MultiRegionCluster, REGIONS},
    process::wait_for,
};

const DEFINITIONS: &str = "
project: lab
entities:
  - { name: thing, keys: [{ name: id, type: int64 }] }
streams:
  - name: payments
    event_id: payment
    fields: [{ name: payment, type: string }, { name: id, type: int64 }, { name: amount, type: int64 }, { name: note, type: string }]
views:
  - name: paid
    entity: thing
    stream: payments
    features:
      - { name: recent, aggregate: last_n, of: note, n: 3, window: 1d }
      - { name: total, aggregate: sum, of: amount, window: 1d }
      - { name: count, aggregate: count, window: 1d }
";

/// All regions replicate through one broker, so freezing it cuts all their links.
fn start_cluster(broker: &KafkaBroker) -> MultiRegionCluster {
    let address = broker.address();
    let kafka = format!(
        "brokers = [\"{address}\"]\npartitions = 4\nreplication = 1\nsecurity = \"plaintext\""
    );
    let regions = REGIONS.map(|name| {
        format!("[[region]]\nname = \"{name}\"\ncopies = 2\n[region.kafka]\n{kafka}\n")
    });
    let cluster = "[cluster]\nname = \"lab\"\nshards = 8\ntransport = \"kafka\"\n";
    MultiRegionCluster::start_with_settings(&[cluster, &regions.concat()].concat())
}

/// Returns the number of duplicates.
fn write(cluster: &MultiRegionCluster, region: usize, events: &[Json]) -> u64 {
    let body = json!({ "project": "lab", "view": "payments", "rows": events, "deadline": "30s" });
    let (_, response) = cluster.post(region, "/v1/write", &body);
    assert_eq!(response["accepted"], events.len(), "{response}");
    assert_eq!(response["region"], REGIONS[region], "{response}");
    response["duplicates"].as_u64().unwrap()
}

#[test]
fn regions_that_accept_the_same_events_apart_end_with_the_same_copies() {
    let Some(broker) = KafkaBroker::start("event-id-rivals") else {
        return;
    };
    let cluster = start_cluster(&broker);
    apply_definitions(&cluster, DEFINITIONS, "paid:count");
    (0..REGIONS.len()).for_each(|region| cluster.wait_until_fully_replicated(region));
    let now = Timestamp::now();
    let payment = |name: &str, minutes_ago: i64, amount: i64, note: Option<&str>| {
        let time = (now - SignedDuration::from_mins(minutes_ago)).to_string();
        build_rows(
            0..IDS,
            |id| json!({ "payment": format!("{name} {id}"), "amount": amount, "note": note, "event_time": time }),
        )
    };
    let equal = payment("equal", 1, 1, Some("equal"));

    broker.freeze().unwrap();
    let first =
        [equal.clone(), payment("early here", 9, 10, None), payment("early there", 5, 500, None)];
    assert_eq!(write(&cluster, 0, &first.concat()), 0);
    let second = [
        equal.clone(),
        payment("early here", 5, 50, None),
        payment("early there", 9, 100, None),
        payment("single", 2, 1_000, Some("single")),
    ];
    assert_eq!(write(&cluster, 1, &second.concat()), 0);
    broker.thaw().unwrap();

    wait_for_values(&cluster, "paid:total", |_| json!(1_111));
    wait_for_values(&cluster, "paid:count", |_| json!(4));
    wait_for_values(&cluster, "paid:recent", |_| json!(["equal", "single"]));
    for region in 0..REGIONS.len() {
        assert_eq!(write(&cluster, region, &equal), IDS as u64);
    }
    wait_for("all regions to be equal", || cluster.verify(0).0.then_some(()));
    wait_for_values(&cluster, "paid:count", |_| json!(4));
}
