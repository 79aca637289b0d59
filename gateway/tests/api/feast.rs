//! Compares Atoll's Feast API with Feast's own feature server. The requests were sent to Feast and
//! its responses recorded; here Atoll must give the same responses. `deploy/dev/feast/record.sh`
//! records them again.

use crate::{
    admission::late_body,
    support::{
        GatewayHarness, START_MICROS,
        catalog::{after_applying, catalog, entity, feature, view},
    },
};
use datapath::{admission::RequestClass, deadline::Deadline};
use gateway::{FeastCompatibility, FeastConfig};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const RECORDED: &str = include_str!("feast/answers.jsonl");

/// Requests whose responses have the same status and form as Feast's, but a text of their own.
/// There, Feast shows internal details of Python (an attribute, a position, the order of a set), or
/// the path does not belong to Feast.
const DIFFERENT_TEXT: &[&str] = &[
    "no key",
    "another key",
    "no rows",
    "a null key",
    "a null key among others",
    "a list for a key",
    "an object for a key",
    "a null event time",
    "a null key, written",
    "a body that is not JSON",
    "a body that ends in a comma",
    "a write that is not JSON",
    "a push that is not JSON",
    "lookups are posted",
    "health is not posted",
    "an unknown path",
    "nothing to get",
    "writes are posted",
    "pushes are posted",
];

/// Feast's Python server ignores the ttl (feast-dev/feast#6821). Atoll never serves expired values.
const EXPIRED: &[&str] = &["an expired row", "an expired row among others"];

/// Creates a gateway with the views of `deploy/dev/feast/repo/features.py`.
fn feast_harness(compat: FeastCompatibility) -> GatewayHarness {
    let customer = entity("customer", &[("customer_id", "int64")]);
    let item = entity("item", &[("stock_code", "string")]);
    let keys = [("customer_id", "int64"), ("stock_code", "string")];
    let pair = entity("customer_item", &keys);
    let mut activity = view(
        "customer_activity",
        &customer,
        vec![
            feature("orders_30d", "int64"),
            feature("spend_30d", "float64"),
            feature("segment", "string"),
        ],
    );
    activity["ttl"] = "30d".into();
    let mut popularity = view(
        "item_popularity",
        &item,
        vec![
            feature("views_10m", "int64"),
            feature("price", "float32"),
            feature("segment", "string"),
        ],
    );
    popularity["ttl"] = "1h".into();
    let affinity = vec![feature("bought", "int64"), feature("score", "float64")];
    let affinity = view("customer_item_affinity", &pair, affinity);
    let types = [
        ("flag", "bool"),
        ("small", "int32"),
        ("big", "int64"),
        ("single", "float32"),
        ("double", "float64"),
        ("text", "string"),
        ("raw", "bytes"),
        ("seen", "timestamp"),
        ("flags", "list<bool>"),
        ("smalls", "list<int32>"),
        ("bigs", "list<int64>"),
        ("singles", "list<float32>"),
        ("doubles", "list<float64>"),
        ("texts", "list<string>"),
    ];
    let types = types.map(|(name, ty)| feature(name, ty)).to_vec();
    let types = view("every_type", &customer, types);
    let services: &[(&str, &[&str])] = &[
        ("recommendations_v1", &["customer_activity:*", "item_popularity:views_10m"]),
        ("affinities_v1", &["customer_item_affinity:*", "customer_activity:orders_30d"]),
        ("types_v1", &["every_type:*"]),
    ];
    let catalog =
        catalog(&[customer, item, pair], &[activity, popularity, affinity, types], services);
    let project = Some("shop".to_owned());
    GatewayHarness::with_feast(catalog, FeastConfig { project, compat })
}

/// Replaces placeholders such as `{T-60}` with the time that many seconds before the start of the
/// test.
fn fill_times(text: &str) -> String {
    let mut output = String::new();
    let mut rest = text;
    while let Some((prefix, suffix)) = rest.split_once("{T-") {
        let (placeholder, suffix) = suffix.split_once('}').unwrap();
        let (seconds, format) = placeholder.split_once('|').unwrap_or((placeholder, ""));
        let micros = (seconds.parse::<f64>().unwrap() * 1e6) as u64;
        let hours = if format == "offset" { 2 } else { 0 };
        let shifted_micros = START_MICROS - micros + hours * 3_600_000_000;
        let time = jiff::Timestamp::from_microsecond(shifted_micros.try_into().unwrap()).unwrap();
        let time = time.to_string();
        let without_zone = time.trim_end_matches('Z');
        output.push_str(prefix);
        output.push_str(&match format {
            "" => time.clone(),
            "naive" => without_zone.to_owned(),
            "space" => without_zone.replace('T', " "),
            "offset" => format!("{without_zone}+02:00"),
            other => panic!("no form {other}"),
        });
        rest = suffix;
    }
    output + rest
}

/// Returns the columns of a response by name. Within a view, their order is that of a Python set,
/// which differs in each process.
fn columns_by_name(response: &Value) -> BTreeMap<String, Value> {
    let names = response["metadata"]["feature_names"].as_array().unwrap();
    let columns = response["results"].as_array().unwrap();
    assert_eq!(names.len(), columns.len());
    names
        .iter()
        .zip(columns)
        .map(|(name, column)| (name.as_str().unwrap().to_owned(), column.clone()))
        .collect()
}

/// Replaces the event times of a response with placeholders relative to the start of the test, as
/// in the recording.
fn with_relative_times(mut response: Value) -> Value {
    let results = response.get_mut("results").and_then(Value::as_array_mut);
    let Some(results) = results else {
        return response;
    };
    for result in results {
        for time in result["event_timestamps"].as_array_mut().unwrap() {
            let parsed: jiff::Timestamp = time.as_str().unwrap().parse().unwrap();
            let micros = parsed.as_microsecond();
            if micros != 0 {
                let micros_ago = i64::try_from(START_MICROS).unwrap() - micros;
                *time = json!(format!("{{T-{}}}", micros_ago as f64 / 1e6));
            }
        }
    }
    response
}

fn are_equal(actual: &Value, recorded: &Value) -> bool {
    match (actual.as_object(), recorded.as_object()) {
        (Some(own), Some(other))
            if own.contains_key("results") && other.contains_key("results") =>
        {
            own.len() == other.len() && columns_by_name(actual) == columns_by_name(recorded)
        }
        _ => actual == recorded,
    }
}

async fn send(harness: &GatewayHarness, request: &Value) -> (u16, Value) {
    let path = request["path"].as_str().unwrap();
    let text = match &request["body"] {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        body => body.to_string(),
    };
    let (status, text) =
        harness.exchange(request["method"].as_str().unwrap(), path, &fill_times(&text)).await;
    let response = serde_json::from_str(&text).unwrap_or_else(|_| json!({ "text": text }));
    (status, with_relative_times(response))
}

#[tokio::test]
async fn responses_match_the_recorded_ones_of_feasts_python_server() {
    let harness = feast_harness(FeastCompatibility::Python);
    let mut equal_count = 0;
    let mut different_count = 0;
    let mut differences = Vec::new();
    for line in RECORDED.lines() {
        let recorded: Value = serde_json::from_str(line).unwrap();
        let name = recorded["name"].as_str().unwrap();
        let (status, response) = send(&harness, &recorded).await;
        if u64::from(status) != recorded["status"].as_u64().unwrap() {
            differences
                .push(format!("{name}: {status} and not {}: {response}", recorded["status"]));
        } else if DIFFERENT_TEXT.contains(&name) {
            different_count += 1;
            assert!(!response.is_null(), "{name}");
        } else if EXPIRED.contains(&name) {
            different_count += 1;
            let text = response.to_string();
            assert!(text.contains("OUTSIDE_MAX_AGE") && !text.contains("regular"), "{text}");
        } else if are_equal(&response, &recorded["answer"]) {
            equal_count += 1;
        } else {
            differences.push(format!("{name}: {response} and not {}", recorded["answer"]));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert_eq!(different_count, DIFFERENT_TEXT.len() + EXPIRED.len());
    assert!(equal_count >= 200, "{equal_count}");
}

#[tokio::test]
async fn spec_mode_distinguishes_nulls_expired_values_and_errors() {
    let harness = feast_harness(FeastCompatibility::Spec);
    let frame = json!({
        "customer_id": [1, 2], "orders_30d": [1, null], "spend_30d": [0.5, 1.5],
        "event_timestamp": [fill_times("{T-10.25}"), fill_times("{T-3456000}")],
    });
    let body = json!({ "feature_view_name": "customer_activity", "df": frame });
    let (status, text) =
        harness.exchange("POST", "/write-to-online-store", &body.to_string()).await;
    assert_eq!((status, text.as_str()), (200, "null"));
    let newer = json!({ "customer_id": [2], "orders_30d": [null], "event_timestamp": [fill_times("{T-5}")] });
    let body = json!({ "push_source_name": "customer_activity", "df": newer });
    assert_eq!(harness.exchange("POST", "/feast/shop/push", &body.to_string()).await.0, 200);

    let features = [
        "customer_activity:orders_30d",
        "customer_activity:spend_30d",
        "customer_activity:segment",
    ];
    let body = json!({ "entities": { "customer_id": [1, 2] }, "features": features });
    let (status, text) = harness.exchange("POST", "/get-online-features", &body.to_string()).await;
    assert_eq!(status, 200, "{text}");
    let columns = columns_by_name(&serde_json::from_str(&text).unwrap());
    assert_eq!(columns["orders_30d"]["statuses"], json!(["PRESENT", "NULL_VALUE"]));
    assert_eq!(columns["spend_30d"]["statuses"], json!(["PRESENT", "OUTSIDE_MAX_AGE"]));
    assert_eq!(columns["segment"]["statuses"], json!(["NOT_FOUND", "NOT_FOUND"]));
    assert_eq!(columns["orders_30d"]["event_timestamps"][0], "2026-11-20T09:59:49.750Z");
    check_spec_errors(&harness, &features).await;
}

async fn check_spec_errors(harness: &GatewayHarness, features: &[&str]) {
    for (body, words) in [
        (json!({ "entities": { "customer_id": ["x"] }, "features": features }), "customer_id"),
        (json!({ "entities": { "customer_id": [1] }, "features": [] }), "No features"),
        (json!({ "entities": { "stock_code": ["a"] }, "features": features }), "Missing join key"),
    ] {
        let (status, text) =
            harness.exchange("POST", "/get-online-features", &body.to_string()).await;
        assert!(status == 400 && text.contains(words), "{status} {text}");
    }
    let (status, text) =
        harness.exchange("POST", "/feast/none/get-online-features", "{\"entities\": {}}").await;
    assert!(status == 404 && text.contains("UNKNOWN_PROJECT"), "{status} {text}");
}

#[tokio::test]
async fn failed_writes_and_reads_are_errors_and_never_not_found() {
    let harness = feast_harness(FeastCompatibility::Spec);
    let frame =
        json!({ "customer_id": [1], "orders_30d": [1], "event_timestamp": [fill_times("{T-1}")] });
    for to in ["offline", "online_and_offline"] {
        let body = json!({ "push_source_name": "customer_activity", "df": frame, "to": to });
        let (status, text) = harness.exchange("POST", "/push", &body.to_string()).await;
        assert!(status == 400 && text.contains("no offline store"), "{status} {text}");
    }
    let future_event = json!({ "customer_id": [1], "orders_30d": [1], "event_timestamp": ["2027-11-20T10:00:00Z"] });
    let body = json!({ "push_source_name": "customer_activity", "df": future_event });
    let (status, text) = harness.exchange("POST", "/push", &body.to_string()).await;
    assert!(status == 400 && text.contains("EVENT_TIME_IN_FUTURE"), "{status} {text}");
    harness.rows.fail((0..8).map(proto::id::ShardId));
    let body =
        json!({ "entities": { "customer_id": [1] }, "features": ["customer_activity:orders_30d"] });
    let (status, text) = harness.exchange("POST", "/get-online-features", &body.to_string()).await;
    assert!(status == 503 && text.contains("[VALUE_UNAVAILABLE]"), "{status} {text}");
}

/// Sends a body to a Feast endpoint of Atoll, and returns the status and the text of the response.
async fn post(harness: &GatewayHarness, path: &str, body: &Value) -> (u16, String) {
    harness.exchange("POST", path, &body.to_string()).await
}

#[tokio::test]
async fn names_match_without_regard_to_case_and_unknown_columns_are_refused() {
    let harness = feast_harness(FeastCompatibility::Spec);
    let write = async |columns: Value| {
        let mut frame = json!({ "Customer-Id": [1], "created": [null], "event_timestamp": [fill_times("{T-5}")] });
        let columns = columns.as_object().unwrap().clone();
        frame.as_object_mut().unwrap().extend(columns);
        let body = json!({ "push_source_name": "Customer_Activity", "df": frame });
        post(&harness, "/push", &body).await
    };
    assert_eq!(write(json!({ "ORDERS_30D": [4] })).await.0, 200);
    for (columns, words) in [
        (json!({ "order_30d": [5] }), "did you mean orders_30d?"),
        (json!({ "orders_30d": [5], "Orders_30d": [6] }), "several columns for orders_30d"),
    ] {
        let (status, text) = write(columns).await;
        assert!(status == 400 && text.contains(words), "{status} {text}");
    }
    let body =
        json!({ "entities": { "Customer_ID": [1] }, "features": ["Customer_Activity:Orders_30d"] });
    let (status, text) = post(&harness, "/feast/Shop/get-online-features", &body).await;
    assert_eq!(status, 200, "{text}");
    let columns = columns_by_name(&serde_json::from_str(&text).unwrap());
    assert_eq!(columns["Orders_30d"]["values"], json!([4]));
    assert_eq!(columns["Customer_ID"]["values"], json!([1]));
}

#[tokio::test]
async fn large_data_frame_is_written_completely() {
    let harness = feast_harness(FeastCompatibility::Spec);
    let rows = 20_001;
    let mut frame = json!({
        "customer_id": (0..rows).collect::<Vec<i64>>(), "orders_30d": (0..rows).collect::<Vec<i64>>(),
        "event_timestamp": vec![fill_times("{T-5}"); 20_001],
    });
    let write = async |frame: &Value| {
        let body = json!({ "feature_view_name": "customer_activity", "df": frame });
        post(&harness, "/write-to-online-store", &body).await
    };
    assert_eq!(write(&frame).await, (200, "null".to_owned()));
    let body = json!({ "entities": { "customer_id": [0, 10_000, 20_000] }, "features": ["customer_activity:orders_30d"] });
    let (_, text) = post(&harness, "/get-online-features", &body).await;
    let columns = columns_by_name(&serde_json::from_str(&text).unwrap());
    assert_eq!(columns["orders_30d"]["values"], json!([0, 10_000, 20_000]));

    frame["event_timestamp"][15_000] = json!("2027-11-20T10:00:00Z");
    let (status, text) = write(&frame).await;
    let expected = "1 of 20001 rows were rejected and the others written; row 15000: ";
    assert!(status == 400 && text.contains(expected), "{status} {text}");
}

#[tokio::test]
async fn keys_with_one_name_and_two_types_belong_to_their_views() {
    let user = entity("user", &[("id", "int64")]);
    let user_2 = entity("user_2", &[("id", "string")]);
    let clicks = view("clicks", &user, vec![feature("count", "int64")]);
    let visits = view("visits", &user_2, vec![feature("count", "int64")]);
    let catalog = catalog(&[user, user_2], &[clicks, visits], &[]);
    // Neither the path nor the settings name the project, because it is the only one.
    let harness = GatewayHarness::with_feast(catalog, FeastConfig::default());
    for (view, id) in [("clicks", json!(7)), ("visits", json!("a7"))] {
        let frame = json!({ "id": [id], "count": [3], "event_timestamp": [fill_times("{T-5}")] });
        let body = json!({ "feature_view_name": view, "df": frame });
        assert_eq!(post(&harness, "/write-to-online-store", &body).await.0, 200);
        let body = json!({ "entities": { "id": [id] }, "features": [format!("{view}:count")] });
        let (status, text) = post(&harness, "/get-online-features", &body).await;
        assert_eq!(status, 200, "{text}");
        let columns = columns_by_name(&serde_json::from_str(&text).unwrap());
        assert_eq!(columns["count"]["values"], json!([3]), "{view}");
    }
}

#[tokio::test]
async fn view_that_records_its_name_in_feast_refuses_similar_names() {
    for tag in ["feast:view=Click-Stats", "feast:name=Click-Stats"] {
        let user = entity("user", &[("id", "int64")]);
        let mut clicks = view("click_stats", &user, vec![feature("count", "int64")]);
        clicks["tags"] = json!([tag]);
        let catalog = catalog(&[user], &[clicks], &[]);
        let harness = GatewayHarness::with_feast(catalog, FeastConfig::default());
        for (name, expected) in [("Click-Stats", 200), ("click-stats", 400), ("click_stats", 400)] {
            let frame =
                json!({ "id": [1], "count": [3], "event_timestamp": [fill_times("{T-5}")] });
            let write = json!({ "feature_view_name": name, "df": frame });
            let read = json!({ "entities": { "id": [1] }, "features": [format!("{name}:count")] });
            for (path, body) in [("/write-to-online-store", write), ("/get-online-features", read)]
            {
                let (status, text) = post(&harness, path, &body).await;
                assert_eq!(status, expected, "{name}: {text}");
                assert_eq!(text.contains("Click-Stats"), expected == 400, "{text}");
            }
        }
    }
}

#[tokio::test]
async fn features_and_services_that_record_their_names_in_feast_refuse_similar_names() {
    for tag in ["feast:view=clicks", "feast:name=clicks"] {
        let user = entity("user", &[("id", "int64")]);
        let mut count = feature("count", "int64");
        count["description"] = "all of them (in Feast: Count)".into();
        let mut clicks = view("clicks", &user, vec![count, feature("total", "int64")]);
        clicks["tags"] = json!([tag]);
        let model =
            json!({ "name": "model", "features": ["clicks:count"], "tags": ["feast:name=Model"] });
        let file = json!({ "project": "shop", "entities": [user], "views": [clicks], "services": [model] });
        let catalog = after_applying(&[file.to_string()]);
        let harness = GatewayHarness::with_feast(catalog, FeastConfig::default());
        let check = async |path: &str, body: Value, name: &str, recorded: &str| {
            let (status, text) = post(&harness, path, &body).await;
            if name == recorded {
                assert_eq!(status, 200, "{name}: {text}");
            } else {
                assert!(status == 400 && text.contains("use that name"), "{name}: {status} {text}");
            }
        };
        for (name, recorded) in
            [("Count", "Count"), ("count", "Count"), ("total", "total"), ("Total", "total")]
        {
            let frame = json!({ "id": [1], name: [3], "event_timestamp": [fill_times("{T-5}")] });
            let write = json!({ "feature_view_name": "clicks", "df": frame });
            check("/write-to-online-store", write, name, recorded).await;
            let read = json!({ "entities": { "id": [1] }, "features": [format!("clicks:{name}")] });
            check("/get-online-features", read, name, recorded).await;
        }
        for name in ["Model", "model"] {
            let read = json!({ "entities": { "id": [1] }, "feature_service": name });
            check("/get-online-features", read, name, "Model").await;
        }
    }
}

#[tokio::test]
async fn request_with_two_names_for_one_object_is_refused() {
    let harness = feast_harness(FeastCompatibility::Spec);
    let key = json!({ "customer_id": [1] });
    let keys = json!({ "customer_id": [1], "Customer_ID": [2] });
    for (entities, other, name) in [
        (&key, "Customer_Activity:segment", "customer_activity"),
        (&key, "customer_activity:Orders_30d", "orders_30d"),
        (&keys, "customer_activity:segment", "customer_id"),
    ] {
        let body =
            json!({ "entities": entities, "features": ["customer_activity:orders_30d", other] });
        let (status, text) = post(&harness, "/get-online-features", &body).await;
        let expected = format!("both have the name {name} in Atoll");
        assert!(status == 400 && text.contains(&expected), "{status} {text}");
    }
}

#[tokio::test]
async fn materialize_says_how_to_load_rows_instead() {
    let harness = feast_harness(FeastCompatibility::Spec);
    for path in ["/materialize", "/feast/shop/materialize-incremental"] {
        let (status, text) =
            post(&harness, path, &json!({ "end_ts": "2026-11-20T10:00:00" })).await;
        assert!(status == 501 && text.contains("atoll load"), "{text}");
    }
}

/// A large frame may take minutes to arrive, and its parts may wait for a quota.
#[tokio::test]
async fn timeout_of_a_part_counts_from_its_start() {
    let harness = feast_harness(FeastCompatibility::Spec);
    let frame =
        json!({ "customer_id": [1], "orders_30d": [1], "event_timestamp": [fill_times("{T-1}")] });
    let body = json!({ "push_source_name": "customer_activity", "df": frame });
    let body = late_body(&harness, RequestClass::Write, body.to_string().into());
    let request = axum::http::Request::post("/push").body(body);
    let (status, text) = harness.send(request.unwrap()).await;
    assert_eq!(status, 200, "{text}");
    let expected = Deadline(START_MICROS + 20_000_000 + 30_000_000 - 100_000);
    assert_eq!(harness.rows.last_deadline(), Some(expected));
}
