//! Times without a zone in the bodies of HTTP requests.

use crate::support::{GatewayHarness, catalog};
use serde_json::{Value, json};

const NEW_YORK: &str = "America/New_York";

fn with_hourly_view() -> GatewayHarness {
    let entity = json!({ "name": "hour", "keys": [{ "name": "hour", "type": "timestamp" }] });
    let features = json!([{ "name": "seen", "type": "timestamp" }, { "name": "all", "type": "list<timestamp>" }]);
    let view = json!({ "name": "hourly", "entity": "hour", "features": features });
    GatewayHarness::with_catalog(catalog::catalog(&[entity], &[view], &[]))
}

async fn post(harness: &GatewayHarness, path: &str, mut body: Value) -> Value {
    body["project"] = "shop".into();
    harness.post(path, &body.to_string()).await.1
}

#[tokio::test]
async fn declared_zone_applies_to_keys_event_times_and_values() {
    let harness = with_hourly_view();
    let row = json!({
        "hour": "2020-01-01 09:00:00", "event_time": "2020-07-01T09:00:00",
        "seen": "2020-01-01T09:00:00+01:00", "all": ["2020-01-01T09:00:00"],
    });
    let write = json!({ "view": "hourly", "rows": [row], "time_zone": NEW_YORK });
    assert_eq!(post(&harness, "/v1/write", write).await["accepted"], 1);

    let lookup = json!({
        "features": ["hourly:*"], "rows": { "hour": ["2020-01-01T14:00:00Z", "2020-01-01T23:00:00"] },
        "event_times": true, "time_zone": "Asia/Tokyo",
    });
    let response = post(&harness, "/v1/lookup", lookup).await;
    let [seen, all] = [0, 1].map(|column| &response["features"][column]);
    assert_eq!(seen["values"], json!(vec!["2020-01-01T08:00:00Z"; 2]), "{response}");
    assert_eq!(seen["event_times"][0], "2020-07-01T13:00:00Z");
    assert_eq!(all["values"][0], json!(["2020-01-01T14:00:00Z"]));
}

#[tokio::test]
async fn time_without_a_zone_is_refused_in_every_request_with_the_remedy() {
    let harness = with_hourly_view();
    let local = "2020-01-01T09:00:00";
    let key = json!({ "hour": "2020-01-01T09:00:00Z" });
    let write = |name: &str, value: Value| {
        let mut row = json!({ "hour": key["hour"], "seen": null });
        row[name] = value;
        ("/v1/write", json!({ "view": "hourly", "rows": [row] }))
    };
    for (path, mut body) in [
        write("hour", local.into()),
        write("event_time", local.into()),
        write("seen", local.into()),
        write("all", json!([local])),
        ("/v1/lookup", json!({ "features": ["hourly:seen"], "shared": { "hour": local } })),
        ("/v1/delete", json!({ "view": "hourly", "keys": [{ "hour": local }] })),
        ("/v1/delete", json!({ "view": "hourly", "keys": [key], "event_time": local })),
        ("/v1/erase", json!({ "entity": "hour", "keys": [{ "hour": local }] })),
    ] {
        let refusal = post(&harness, path, body.clone()).await.to_string();
        assert!(refusal.contains("with the request's field time_zone"), "{body}: {refusal}");
        body["time_zone"] = NEW_YORK.into();
        let response = post(&harness, path, body.clone()).await.to_string();
        assert!(
            !response.contains("WRONG_TYPE") && !response.contains("zone"),
            "{body}: {response}"
        );
    }
}

#[tokio::test]
async fn unknown_zone_and_hours_that_the_clocks_skip_or_repeat_are_refused() {
    let harness = with_hourly_view();
    for (zone, time, words) in [
        (NEW_YORK, "2020-03-08T02:30:00", "does not exist in America/New_York"),
        (NEW_YORK, "2020-11-01T01:30:00", "occurs twice in America/New_York"),
        ("New York", "2020-01-01T09:00:00Z", "is not a time zone"),
    ] {
        let body = json!({ "view": "hourly", "rows": [{ "hour": time, "seen": time }], "time_zone": zone });
        let response = post(&harness, "/v1/write", body).await.to_string();
        assert!(response.contains(words), "{response}");
    }
}
