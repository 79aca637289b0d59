//! Lookups in the views of a stream while features are built, and while the stream recovers.

use crate::support::{
    GatewayHarness, START_MICROS,
    catalog::{after_applying, to_catalog},
    clients::{accept_unavailable, ints, lookup, statuses},
};
use proto::{
    hlc::Hlc,
    id::{FeatureId, RegionId, Revision},
    key::EntityKey,
    row::{Cell, CellValue, Row},
    time::EventTime,
    version::CellVersion,
};
use registry::{Catalog, stream::Stream};
use serde_json::json;
use std::{sync::Arc, time::Duration};
use wire::v1;

const PRESENT: u8 = 1;
const UNAVAILABLE: u8 = 5;

const FIRST: &str = "
project: shop
entities: [{ name: item, keys: [{ name: id, type: int64 }] }]
streams: [{ name: sales, fields: [{ name: id, type: int64 }, { name: price, type: int64 }] }]
views:
  - name: sold
    entity: item
    stream: sales
    features:
      - { name: all_1d, aggregate: count, window: 1d }";
const ADDED: &str = "
      - { name: top_price, aggregate: max, of: price, window: 7d, default: 1 }
  - name: recent
    entity: item
    stream: sales
    features: [{ name: prices, aggregate: last_n, of: price, n: 2, window: 1d }]";

/// A gateway whose replicas return ten times the id as `all_1d` of the items 1 to 4.
fn with_counts(catalog: &Catalog) -> GatewayHarness {
    let harness = GatewayHarness::with_catalog(catalog.clone());
    let view = catalog.project("shop").unwrap().view("sold").unwrap();
    let event_time = EventTime::saturating(START_MICROS);
    let version = CellVersion { event_time, write_time: Hlc(1), origin: RegionId(1) };
    for id in 1..=4_i64 {
        let mut key = EntityKey::new();
        key.push_number(id).unwrap();
        let mut row = Row::default();
        let content = CellValue::Value((10 * id).to_le_bytes().to_vec().into());
        row.set(FeatureId(0), Cell::Latest { version, content });
        let sharding = catalog.sharding().unwrap();
        let shard = sharding.shard_of(view.definition.project, &key, view.entity.distribution);
        harness.rows.put(view.row_set, &key, shard, view.definition.schema, row);
    }
    harness
}

#[tokio::test]
async fn unbuilt_features_are_unavailable_while_the_built_ones_are_served() {
    let harness = with_counts(&after_applying(&[FIRST.to_owned(), format!("{FIRST}{ADDED}")]));
    let mut client = harness.client().await;
    let features = ["recent:prices", "sold:top_price", "sold:all_1d"];
    let request = lookup(&features, vec![], vec![ints("id", &[1, 2, 3, 4])]);
    let refusal = client.lookup(request.clone()).await.unwrap_err();
    assert!(refusal.message().contains("view recent@1 is being built"), "{refusal}");
    let response = client.lookup(accept_unavailable(request)).await.unwrap().into_inner();
    let found = [0, 1, 2].map(|column| statuses(&response, column));
    assert_eq!(found, [[UNAVAILABLE; 4], [UNAVAILABLE; 4], [PRESENT; 4]]);
    assert_eq!(response.columns[2].i64, [10, 20, 30, 40]);

    let mut request = accept_unavailable(lookup(&features, vec![], vec![ints("id", &[3])]));
    request.matrix = v1::MatrixType::Float64.into();
    let response = client.lookup(request).await.unwrap().into_inner();
    let expected = [f64::NAN, f64::NAN, f64::NAN, 30.0].map(f64::to_le_bytes).concat();
    assert_eq!(response.matrix.to_vec(), expected);

    // Neither a null key nor a missing row gets the default, whether or not the view is read.
    for features in [json!(["sold:top_price"]), json!(["sold:top_price", "sold:all_1d"])] {
        let body = json!({ "project": "shop", "features": features, "rows": { "id": [null, 9] }, "on_unavailable": "serve" });
        let (_, response) = harness.post("/v1/lookup", &body.to_string()).await;
        assert_eq!(response["features"][0]["statuses"], json!(["UNAVAILABLE", "UNAVAILABLE"]));
        assert_eq!(response["features"][0]["values"], json!([null, null]));
    }

    let body = json!({ "features": ["sold:top_price"], "entities": { "id": [1] } });
    let (status, response) = harness.post("/get-online-features", &body.to_string()).await;
    assert_eq!(status, 503);
    assert!(response.to_string().contains("view sold@1 is being built"), "{response}");
    for (view, words) in [("sold", "is being built"), ("sales", "is a stream")] {
        let scan =
            v1::ScanRequest { project: "shop".into(), view: view.into(), ..Default::default() };
        let refusal = client.scan(scan).await.unwrap_err();
        assert!(refusal.message().contains(words), "{refusal}");
    }
}

#[tokio::test]
async fn staleness_is_unknown_until_the_stream_has_recovered_and_the_view_is_built_again() {
    let is_known_after = async |change: fn(&mut Stream)| {
        let mut registry = after_applying(&[FIRST]).registry().clone();
        let views = registry.views.values_mut();
        views.filter_map(|view| Arc::make_mut(view).stream.as_mut()).for_each(change);
        for region in registry.regions.values_mut() {
            Arc::make_mut(region).state = registry::region::RegionState::Active;
        }
        let harness = with_counts(&to_catalog(&registry));
        harness.rows.set_staleness(&[("eu", Some(Duration::ZERO))], false);
        let request = lookup(&["sold:all_1d"], vec![], vec![ints("id", &[1])]);
        let response = harness.client().await.lookup(request).await.unwrap().into_inner();
        assert_eq!(response.columns[0].i64, [10]);
        response.staleness[0].micros.is_some()
    };
    assert!(is_known_after(|_| {}).await);
    assert!(!is_known_after(|stream| stream.disrupted_at = Revision(9)).await);
    assert!(!is_known_after(|stream| stream.damaged_at = Revision(9)).await);
}

#[tokio::test]
async fn write_fails_while_a_lookup_field_is_unavailable() {
    let with_lookup = FIRST.replace(
        "type: int64 }] }]\nviews",
        "type: int64 }, { name: top, lookup: 'sold:top_price' }] }]\nviews",
    );
    let harness =
        with_counts(&after_applying(&[FIRST.to_owned(), format!("{with_lookup}{ADDED}")]));
    let event = json!({ "id": 1, "price": 5, "event_time": "2026-11-20T12:00:00Z" });
    let write = json!({ "project": "shop", "view": "sales", "rows": [event] });
    let (status, response) = harness.post("/v1/write", &write.to_string()).await;
    assert_eq!(
        (status, &response["error"]["reason"]),
        (503, &json!("VALUE_UNAVAILABLE")),
        "{response}"
    );
    let message = response["error"]["message"].as_str().unwrap();
    assert!(message.contains("cannot look up its fields in view sold@1"), "{message}");
}
