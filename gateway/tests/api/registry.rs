//! Serves definitions from YAML files, from the registry through to lookups.

use crate::support::{
    GatewayHarness, START_MICROS,
    catalog::{apply, apply_yaml, new_registry, to_catalog},
};
use datapath::lookup::SelectionCache;
use proto::{
    id::{Revision, ViewId},
    time::EventTime,
};
use registry::{Registry, RegistryRequest};
use serde_json::{Value, json};
use std::sync::Arc;
use wire::packed::lookup_request::Select;

const SHOP: &str = r#"
project: shop
entities:
  - { name: customer, keys: [{ name: customer_id, type: int64 }] }
  - name: customer_item
    keys: [{ name: customer_id, type: int64 }, { name: item, type: string }]
    shard_by: [customer_id]
views:
  - name: activity
    entity: customer
    ttl: 30d
    features:
      - { name: orders, type: int32, default: 7 }
      - { name: spend, type: float64 }
  - name: affinity
    entity: customer_item
    features:
      - { name: bought, type: int64, combine: sum }
services:
  - { name: feed, features: ["activity:*", "affinity:bought"] }
"#;

async fn look_up(harness: &GatewayHarness) -> Value {
    let body = json!({ "project": "shop", "service": "feed", "shared": { "customer_id": 1 }, "rows": { "item": ["a", "b"] } });
    let (status, response) = harness.post("/v1/lookup", &body.to_string()).await;
    assert_eq!(status, 200, "{response}");
    response
}

#[test]
fn registry_without_a_cluster_cannot_route_keys() {
    let error = to_catalog(&Registry::default()).sharding().unwrap_err();
    assert!(error.message.contains("no cluster yet"));
}

#[tokio::test]
async fn lookups_follow_applied_and_changed_definitions() {
    let mut registry = new_registry();
    apply_yaml(&mut registry, SHOP);
    let harness = GatewayHarness::with_catalog(to_catalog(&registry));
    let writes = json!({ "project": "shop", "writes": [
        { "view": "activity@1", "rows": [{ "customer_id": 1, "spend": 2.5 }] },
        { "view": "affinity", "rows": [{ "customer_id": 1, "item": "b", "bought": 3 }] },
    ] });
    assert_eq!(harness.post("/v1/write", &writes.to_string()).await.1["accepted"], 2);
    let response = look_up(&harness).await;
    let names: Vec<&Value> =
        response["features"].as_array().unwrap().iter().map(|feature| &feature["name"]).collect();
    assert_eq!(json!(names), json!(["activity:orders", "activity:spend", "affinity:bought"]));
    assert_eq!(response["revision"], registry.revision.0);
    assert_eq!(
        (&response["features"][0]["values"], &response["features"][0]["type"]),
        (&json!([7]), &json!("int32"))
    );
    assert_eq!(response["features"][2]["statuses"], json!(["NOT_FOUND", "PRESENT"]));

    let widened = SHOP.replace("type: int32, default: 7", "type: int64, default: 8");
    apply_yaml(&mut registry, &widened);
    harness.set_catalog(to_catalog(&registry));
    harness.rows.add_catalog_schemas();
    let response = look_up(&harness).await;
    assert_eq!(
        (&response["features"][0]["values"], &response["features"][0]["type"]),
        (&json!([8]), &json!("int32")),
        "the service has the new default and its old type"
    );
    assert_eq!(response["features"][1]["values"], json!([2.5]));
    assert!(registry.revision > Revision(1));
}

#[tokio::test]
async fn selection_stays_cached_until_definitions_change() {
    let mut registry = new_registry();
    apply_yaml(&mut registry, SHOP);
    let cache = SelectionCache::default();
    let service = Select::Service("feed".into());
    let select = |registry: &Registry| {
        let catalog = to_catalog(registry);
        cache.select(&catalog, "shop", Some(&service)).unwrap()
    };
    let first = select(&registry);
    let harness = GatewayHarness::with_catalog(to_catalog(&registry));
    // 40 days before the test's present time.
    let rows = json!([{ "customer_id": 1, "event_time": "2026-10-11T10:00:00Z", "spend": 2.5 }]);
    let write = json!({ "project": "shop", "view": "activity", "rows": rows });
    harness.post("/v1/write", &write.to_string()).await;
    let spend_status = async || look_up(&harness).await["features"][1]["statuses"][0].clone();
    assert_eq!(spend_status().await, "OUTSIDE_MAX_AGE");

    let watermark = EventTime::saturating(START_MICROS - 38 * 86_400_000_000);
    let watermarks = vec![(ViewId(1), watermark)];
    apply(&mut registry, RegistryRequest::RaiseExpiryWatermarks { watermarks });
    assert!(Arc::ptr_eq(&first, &select(&registry)));
    harness.set_catalog(to_catalog(&registry));
    assert_eq!(spend_status().await, "NOT_FOUND", "the watermark applies");

    apply_yaml(&mut registry, &SHOP.replace("ttl: 30d", "ttl: 60d"));
    assert!(!Arc::ptr_eq(&first, &select(&registry)));
}
