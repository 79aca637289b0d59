//! Derived fields in several regions, which may read different values for copies of one event.

use super::streams::{IDS, apply_definitions, build_rows, wait_for_values, write_rows};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value as Json, json};
use test_harness::{broker::KafkaBroker, multi_region::MultiRegionCluster};

const DEFINITIONS: &str = "
project: lab
entities:
  - { name: thing, keys: [{ name: id, type: int64 }] }
streams:
  - name: orders
    event_id: order
    fields:
      - { name: order, type: string }
      - { name: id, type: int64 }
      - { name: price, lookup: 'catalog:price' }
      - { name: value, expression: int(2 * price) }
views:
  - { name: catalog, entity: thing, features: [{ name: price, type: int64 }] }
  - { name: only_in_a, entity: thing, regions: [a], features: [{ name: price, type: int64 }] }
  - name: sold
    entity: thing
    stream: orders
    features: [{ name: total, aggregate: sum, of: value, window: 1d }]
";

fn write_orders(
    cluster: &MultiRegionCluster,
    region: usize,
    name: &str,
    time: Timestamp,
    token: &str,
) {
    let time = time.to_string();
    let rows =
        build_rows(0..IDS, |id| json!({ "order": format!("{name} {id}"), "event_time": time }));
    let body = json!({ "project": "lab", "view": "orders", "rows": rows, "token": token, "deadline": "30s" });
    assert_eq!(cluster.post(region, "/v1/write", &body).1["accepted"], IDS);
}

fn build_prices(price: i64) -> Vec<Json> {
    build_rows(0..IDS, |_| json!({ "price": price }))
}

#[test]
fn all_regions_count_the_value_that_the_winning_copy_has_read() {
    let Some(broker) = KafkaBroker::start("derived-fields") else {
        return;
    };
    let cluster = super::event_ids::start_cluster(&broker, "");
    apply_definitions(&cluster, DEFINITIONS, "sold:total");
    let (_, refusal) = cluster.apply(0, &DEFINITIONS.replace("catalog:price", "only_in_a:price"));
    assert!(refusal.to_string().contains("regions that do not hold that view"), "{refusal}");

    // The token makes the other region wait for the prices.
    let now = Timestamp::now();
    let token = write_rows(&cluster, 0, "catalog", build_prices(1));
    write_orders(&cluster, 1, "first", now, &token);
    wait_for_values(&cluster, "sold:total", |_| json!(2));

    broker.freeze().unwrap();
    for (region, price, minutes_ago) in [(0, 10, 1), (1, 100, 2)] {
        let token = write_rows(&cluster, region, "catalog", build_prices(price));
        write_orders(
            &cluster,
            region,
            "twice",
            now - SignedDuration::from_mins(minutes_ago),
            &token,
        );
    }
    broker.thaw().unwrap();
    wait_for_values(&cluster, "sold:total", |_| json!(202));
}
