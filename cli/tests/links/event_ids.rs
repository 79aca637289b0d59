//! Events with ids that several regions accept.

use super::streams::{IDS, apply_definitions, build_rows, wait_for_values};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value as Json, json};
use std::fs;
use test_harness::{
    broker::KafkaBroker,
    http,
    multi_region::{MultiRegionCluster, REGIONS},
    node::NodeProcess,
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
pub fn start_cluster(broker: &KafkaBroker, region_settings: &str) -> MultiRegionCluster {
    let address = broker.address();
    let kafka = format!(
        "brokers = [\"{address}\"]\npartitions = 4\nreplication = 1\nsecurity = \"plaintext\""
    );
    let regions = REGIONS.map(|name| {
        format!(
            "[[region]]\nname = \"{name}\"\ncopies = 2\n{region_settings}[region.kafka]\n{kafka}\n"
        )
    });
    let cluster = "[cluster]\nname = \"lab\"\nshards = 8\ntransport = \"kafka\"\n";
    let cluster = MultiRegionCluster::start_with_settings(&[cluster, &regions.concat()].concat());
    apply_definitions(&cluster, DEFINITIONS, "paid:count");
    (0..REGIONS.len()).for_each(|region| cluster.wait_until_fully_replicated(region));
    cluster
}

/// One payment for each key.
fn build_payments(name: &str, time: Timestamp, amount: i64, note: Option<&str>) -> Vec<Json> {
    let time = time.to_string();
    build_rows(
        0..IDS,
        |id| json!({ "payment": format!("{name} {id}"), "amount": amount, "note": note, "event_time": time }),
    )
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
    let cluster = start_cluster(&broker, "");
    let now = Timestamp::now();
    let payment = |name: &str, minutes_ago: i64, amount: i64, note: Option<&str>| {
        build_payments(name, now - SignedDuration::from_mins(minutes_ago), amount, note)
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

#[test]
fn restore_counts_the_copies_of_two_regions_once_whether_or_not_the_backup_has_them() {
    let Some(broker) = KafkaBroker::start("event-id-restore") else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let store = format!("object_store.url = \"file://{}\"\n", path("store"));
    let cluster = start_cluster(&broker, &store);
    let write_apart = |events: &[Json]| {
        broker.freeze().unwrap();
        assert_eq!([0, 1].map(|region| write(&cluster, region, events)), [0, 0]);
        broker.thaw().unwrap();
    };
    let before = build_payments("before", Timestamp::now(), 1, None);
    write_apart(&before);
    wait_for_values(&cluster, "paid:total", |_| json!(1));
    cluster.gateway(2).atoll(&["backup", "--to", &path("backup")]).expect_success();
    let after = build_payments("after", Timestamp::now(), 10, None);
    write_apart(&after);
    wait_for_values(&cluster, "paid:total", |_| json!(11));
    for region in 0..REGIONS.len() {
        cluster.gateway(region).atoll(&["history", "flush"]).expect_success();
    }
    drop(cluster);

    let settings =
        "[cluster]\nname = \"again\"\nshards = 5\n[[region]]\nname = \"c\"\ncopies = 1\n";
    fs::write(path("again.toml"), [settings, &store].concat()).unwrap();
    let node = NodeProcess::start_unjoined("c");
    let target = ["--at", &node.peer_address(), "--config", &path("again.toml")];
    node.atoll(&[&["restore", "--from", &path("backup")], &target[..]].concat()).expect_success();
    let post = |path: &str, body: Json| {
        let (status, response) = http::post(node.http_port(), path, &body.to_string())?;
        (status == 200).then_some(response)
    };
    let wait_for_totals = |total: i64| {
        let rows = json!({ "id": Vec::from_iter(0..IDS) });
        let lookup = json!({ "project": "lab", "features": ["paid:total"], "rows": rows });
        wait_for(&format!("totals of {total}"), || {
            let found = post("/v1/lookup", lookup.clone())?;
            (found["features"][0]["values"] == json!(vec![total; IDS as usize])).then_some(())
        });
    };
    wait_for_totals(11);

    let events = [before, after, build_payments("new", Timestamp::now(), 100, None)].concat();
    let write = json!({ "project": "lab", "view": "payments", "rows": events, "deadline": "30s" });
    let response = post("/v1/write", write).unwrap();
    assert_eq!([&response["accepted"], &response["duplicates"]], [3 * IDS, 2 * IDS], "{response}");
    wait_for_totals(111);
}
