//! End-to-end tests of the HTTP API, with JSON as users write it.

use crate::support::{GatewayHarness, SECOND, START_MICROS, rows::WriteBehavior};
use axum::{body::Body, http::Request};
use proto::{id::ShardId, reason::ErrorReason};
use serde_json::{Value, json};
use tower::ServiceExt as _;

async fn post_ok(harness: &GatewayHarness, path: &str, body: Value) -> Value {
    let (status, response) = harness.post(path, &body.to_string()).await;
    assert_eq!(status, 200, "{response}");
    response
}

async fn check_refused(
    harness: &GatewayHarness,
    path: &str,
    body: &str,
    status: u16,
    reason: ErrorReason,
    words: &str,
) -> Value {
    let (actual_status, response) = harness.post(path, body).await;
    let error = &response["error"];
    assert_eq!(
        (actual_status, error["reason"].as_str()),
        (status, Some(reason.as_str())),
        "{response}"
    );
    let message = error["message"].as_str().unwrap();
    assert!(message.contains(words), "{message:?} lacks {words:?}");
    response
}

fn lookup_body(features: &[&str], customers: &[i64]) -> Value {
    json!({ "project": "shop", "features": features, "rows": { "customer_id": customers } })
}

#[tokio::test]
async fn write_with_more_views_than_rows_is_refused() {
    let writes = vec![r#"{"view": "activity", "rows": []}"#; 10_001].join(",");
    check_refused(
        &GatewayHarness::new(),
        "/v1/write",
        &format!(r#"{{"project": "shop", "writes": [{writes}]}}"#),
        400,
        ErrorReason::TooManyRows,
        "10001 are given",
    )
    .await;
}

#[tokio::test]
async fn values_of_every_type_are_returned_exactly() {
    let harness = GatewayHarness::new();
    let row = r#"{"customer_id": 17850, "event_time": "2026-11-20T09:59:59.123456Z", "orders": 9223372036854775807,
        "spend": 0.1, "segment": "päivää", "small": -2147483648, "active": true, "recent": ["a", ""],
        "embedding": ["NaN", 0.1]}"#;
    let body = format!(r#"{{"project": "shop", "view": "activity", "rows": [{row}]}}"#);
    let (status, response) = harness.post("/v1/write", &body).await;
    assert_eq!(
        (status, &response["accepted"], &response["rejected"]),
        (200, &json!(1), &json!([])),
        "{response}"
    );
    assert_eq!((&response["copies"], &response["confirmed"]), (&json!(2), &json!(["eu"])));
    let features = ["orders", "spend", "segment", "small", "active", "recent", "embedding"];
    let features = features.map(|feature| format!("activity:{feature}"));
    let mut request = json!({ "project": "shop", "features": features, "shared": { "customer_id": "17850" }, "event_times": true });
    let response = post_ok(&harness, "/v1/lookup", request.clone()).await;
    let values: Vec<&Value> = response["features"]
        .as_array()
        .unwrap()
        .iter()
        .map(|feature| &feature["values"][0])
        .collect();
    let expected = json!([i64::MAX, 0.1, "päivää", i32::MIN, true, ["a", ""], ["NaN", 0.1]]);
    assert_eq!(json!(values), expected);
    let first = &response["features"][0];
    assert_eq!(
        (&first["shared"], &first["type"], &first["statuses"]),
        (&json!(true), &json!("int64"), &json!(["PRESENT"]))
    );
    assert_eq!(first["event_times"], json!(["2026-11-20T09:59:59.123456Z"]));
    assert_eq!(
        (&response["rows"], &response["region"], &response["revision"]),
        (&json!(0), &json!("eu"), &json!(2))
    );
    assert_eq!(response["features"][6]["type"], "vector<float32, 2>");
    request["int64_as"] = json!("string");
    let response = post_ok(&harness, "/v1/lookup", request).await;
    assert_eq!(response["features"][0]["values"], json!(["9223372036854775807"]));
}

#[tokio::test]
async fn response_reports_statuses_defaults_and_staleness() {
    let harness = GatewayHarness::new();
    let rows = json!([{ "customer_id": 1, "orders": 4, "spend": null }, { "customer_id": 2, "spend": "Infinity" }]);
    post_ok(&harness, "/v1/write", json!({ "project": "shop", "view": "activity", "rows": rows }))
        .await;
    harness
        .rows
        .set_staleness(&[("eu", Some(std::time::Duration::from_millis(8))), ("ap", None)], false);
    let response = post_ok(
        &harness,
        "/v1/lookup",
        lookup_body(&["activity:orders", "activity:spend"], &[1, 2, 3]),
    )
    .await;
    let orders = &response["features"][0];
    let spend = &response["features"][1];
    assert_eq!(orders["values"], json!([4, 7, 7]));
    assert_eq!(orders["statuses"], json!(["PRESENT", "NOT_FOUND", "NOT_FOUND"]));
    assert_eq!(orders["defaulted"], json!([1, 2]));
    assert_eq!(spend["values"], json!([null, "Infinity", null]));
    assert_eq!(spend["statuses"], json!(["NULL_VALUE", "PRESENT", "NOT_FOUND"]));
    assert_eq!(spend.get("defaulted"), None);
    assert_eq!(
        response["staleness"],
        json!({ "worst": null, "origins": { "eu": "0.008s", "ap": null } })
    );

    harness.clock.set(START_MICROS + 3_601 * SECOND);
    harness.rows.fail([]);
    let response = post_ok(&harness, "/v1/lookup", lookup_body(&["activity:orders"], &[1])).await;
    assert_eq!(response["features"][0]["statuses"], json!(["OUTSIDE_MAX_AGE"]));
    harness.rows.fail((0..8).map(ShardId));
    let mut body = lookup_body(&["activity:orders"], &[1]);
    let reason = ErrorReason::ValueUnavailable;
    check_refused(&harness, "/v1/lookup", &body.to_string(), 503, reason, "on_unavailable: serve")
        .await;
    body["on_unavailable"] = "serve".into();
    let response = post_ok(&harness, "/v1/lookup", body).await;
    assert_eq!(
        (&response["features"][0]["statuses"], &response["features"][0]["values"]),
        (&json!(["UNAVAILABLE"]), &json!([null]))
    );
}

#[tokio::test]
async fn invalid_rows_are_rejected_and_the_others_written() {
    let harness = GatewayHarness::new();
    let rows = json!([
        { "customer_id": 1, "orders": 1 },
        { "customer_id": "x", "orders": 1 },
        { "orders": 1 },
        { "customer_id": 4, "orders": 1.5 },
        { "customer_id": 5, "order": 1 },
        { "customer_id": 6, "orders": 1, "event_time": "soon" },
        { "customer_id": 7, "orders": 1, "event_time": "1969-12-31T23:59:59Z" },
        { "customer_id": 8, "orders": 1, "event_time": "2026-11-21T10:00:00Z" },
        { "customer_id": 9, "orders": 9 },
    ]);
    let response = post_ok(
        &harness,
        "/v1/write",
        json!({ "project": "shop", "view": "activity", "rows": rows }),
    )
    .await;
    assert_eq!(response["accepted"], 2);
    let rejected: Vec<Value> = response["rejected"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| json!([row["row"], row["reason"], row["field"]]))
        .collect();
    let expected = json!([
        [1, "WRONG_TYPE", "customer_id"],
        [2, "MISSING_KEY", "customer_id"],
        [3, "WRONG_TYPE", "orders"],
        [4, "UNKNOWN_FEATURE", "order"],
        [5, "WRONG_TYPE", "event_time"],
        [6, "EVENT_TIME_TOO_OLD", "event_time"],
        [7, "EVENT_TIME_IN_FUTURE", "event_time"],
    ]);
    assert_eq!(json!(rejected), expected);
    assert!(response["rejected"][3]["message"].as_str().unwrap().contains("did you mean orders?"));
    assert_eq!(harness.rows.row_count(), 2);
}

#[tokio::test]
async fn one_request_writes_several_views_and_numbers_unknown_rows_across_them() {
    let harness = GatewayHarness::new();
    let body = json!({ "project": "shop", "request_id": "01a1ee32-337b-7fff-bfff-ffffffffffff", "ack": "one_other", "writes": [
        { "view": "activity", "rows": [{ "customer_id": 1, "orders": 1 }, { "customer_id": 2, "orders": false }] },
        { "view": "popularity@1", "rows": [{ "item": "a", "code": "AQI=", "seen": "2026-11-20T10:00:00+01:00" }] },
    ] });
    let response = post_ok(&harness, "/v1/write", body.clone()).await;
    assert_eq!((&response["accepted"], &response["request_id"]), (&json!(2), &body["request_id"]));
    assert_eq!(
        (&response["rejected"][0]["write"], &response["rejected"][0]["row"]),
        (&json!(0), &json!(1))
    );
    let request = json!({ "project": "shop", "features": ["popularity:code", "popularity:seen"], "rows": { "item": ["a"] } });
    let response = post_ok(&harness, "/v1/lookup", request).await;
    assert_eq!(response["features"][0]["values"], json!(["AQI="]));
    assert_eq!(response["features"][1]["values"], json!(["2026-11-20T09:00:00Z"]));
    harness.rows.set_write_behavior(WriteBehavior::NoResponse);
    let (status, response) = harness.post("/v1/write", &body.to_string()).await;
    assert_eq!((status, &response["unknown"]), (400, &json!([0, 2])));
}

#[tokio::test]
async fn write_without_an_accepted_row_fails_with_the_usual_body() {
    let harness = GatewayHarness::new();
    let naive_time =
        json!({ "customer_id": 1, "orders": 1, "event_time": "2026-11-20T10:00:00.5" });
    let seconds = json!({ "customer_id": 2, "orders": 1, "event_time": 1_795_168_800 });
    let body = |rows: Value| json!({ "project": "shop", "view": "activity", "rows": rows });
    let rows = body(json!([naive_time, seconds]));
    let (status, response) = harness.post("/v1/write", &rows.to_string()).await;
    assert_eq!((status, &response["accepted"]), (400, &json!(0)));
    for (row, hint) in [(0, "field time_zone"), (1, "means seconds")] {
        let message = response["rejected"][row]["message"].as_str().unwrap();
        assert!(message.contains(hint), "{message}");
    }
    let valid = json!({ "customer_id": 3, "orders": 1 });
    let response = post_ok(&harness, "/v1/write", body(json!([naive_time, valid]))).await;
    assert_eq!(response["accepted"], 1);
    let deletion =
        json!({ "project": "shop", "view": "activity", "keys": [{ "customer_id": "x" }] });
    let (status, response) = harness.post("/v1/delete", &deletion.to_string()).await;
    assert_eq!((status, &response["rejected"][0]["row"]), (400, &json!(0)));
}

#[tokio::test]
async fn deleted_row_is_not_found() {
    let harness = GatewayHarness::new();
    post_ok(&harness, "/v1/write", json!({ "project": "shop", "view": "activity", "rows": [{ "customer_id": 1, "orders": 4 }] })).await;
    harness.clock.set(START_MICROS + 1);
    let keys = json!([{ "customer_id": 1 }, { "customer_id": 2, "orders": 1 }]);
    let response = post_ok(
        &harness,
        "/v1/delete",
        json!({ "project": "shop", "view": "activity", "keys": keys, "event_time": null }),
    )
    .await;
    assert_eq!((&response["accepted"], &response["rejected"][0]["row"]), (&json!(1), &json!(1)));
    let mut request = lookup_body(&["activity:orders"], &[1]);
    request["defaults"] = json!(false);
    let response = post_ok(&harness, "/v1/lookup", request).await;
    assert_eq!(response["features"][0]["statuses"], json!(["NOT_FOUND"]));
}

#[tokio::test]
async fn errors_for_invalid_bodies_say_what_to_change() {
    let harness = GatewayHarness::new();
    let invalid_deadline = r#"{"project": "shop", "service": "feed", "deadline": "soon", "shared": {"customer_id": 1}}"#;
    let cases = [
        (
            "/v1/lookup",
            "{\n \"project\": shop }",
            ErrorReason::InvalidRequest,
            "at line 2 column 13",
        ),
        ("/v1/lookup", "{}", ErrorReason::InvalidRequest, "missing field `project`"),
        (
            "/v1/lookup",
            r#"{"project": "shop", "servce": "feed"}"#,
            ErrorReason::InvalidRequest,
            "unknown field `servce`",
        ),
        (
            "/v1/lookup",
            r#"{"project": "shop", "service": "feed", "rows": [{"customer_id": 1}]}"#,
            ErrorReason::InvalidRequest,
            "rows: invalid type: sequence, expected an object",
        ),
        (
            "/v1/lookup",
            r#"{"project": "shop"}"#,
            ErrorReason::InvalidRequest,
            "either a service or features",
        ),
        (
            "/v1/lookup",
            r#"{"project": "shop", "service": "fed"}"#,
            ErrorReason::UnknownService,
            "did you mean feed?",
        ),
        ("/v1/lookup", invalid_deadline, ErrorReason::InvalidRequest, "not a duration"),
        (
            "/v1/write",
            r#"{"project": "shop", "view": "activity"}"#,
            ErrorReason::InvalidRequest,
            "a view with its rows",
        ),
        (
            "/v1/write",
            r#"{"project": "shop", "view": "activity", "rows": []}"#,
            ErrorReason::InvalidRequest,
            "no rows",
        ),
        (
            "/v1/delete",
            r#"{"project": "shop", "keys": []}"#,
            ErrorReason::InvalidRequest,
            "either a view or an entity",
        ),
    ];
    for (path, body, reason, words) in cases {
        check_refused(&harness, path, body, reason.http_status(), reason, words).await;
    }
}

#[tokio::test]
async fn unknown_paths_and_too_large_bodies_are_rejected() {
    let harness = GatewayHarness::new();
    check_refused(
        &harness,
        "/v1/nothing",
        "{}",
        404,
        ErrorReason::InvalidRequest,
        "there is no endpoint at /v1/nothing",
    )
    .await;
    let long_body = format!(r#"{{"project": "{}"}}"#, "x".repeat(64 << 20));
    check_refused(
        &harness,
        "/v1/write",
        &long_body,
        400,
        ErrorReason::TooLarge,
        "more than 67108864 bytes",
    )
    .await;
}

#[tokio::test]
async fn grpc_call_to_the_http_port_is_answered_with_the_grpc_port() {
    let harness = GatewayHarness::new();
    let request = Request::post("http://127.0.0.1:6571/atoll.v1.FeatureService/Lookup")
        .header("content-type", "application/grpc")
        .body(Body::empty());
    let router = gateway::http::router(&harness.gateway);
    let response = router.oneshot(request.unwrap()).await.unwrap();
    let status = tonic::Status::from_header_map(response.headers()).unwrap();
    assert_eq!(status.message(), "this port speaks HTTP; gRPC is usually on port 6570");
}

#[tokio::test]
async fn errors_for_invalid_keys_name_the_field() {
    let harness = GatewayHarness::new();
    let cases = [
        (
            r#"{"customer_id": [1, 2], "item": ["a"]}"#,
            ErrorReason::UnequalLengths,
            "item has 1 value and",
        ),
        (r#"{"customer_id": [1]}"#, ErrorReason::MissingKey, "needs the join key item"),
        (
            r#"{"customer_id": 1, "item": ["a"]}"#,
            ErrorReason::InvalidRequest,
            "rows.customer_id must be a list",
        ),
        (r#"{"item": ["a"], "item": ["b"]}"#, ErrorReason::InvalidRequest, "occurs twice"),
        (
            r#"{"customer_id": [1, "x"], "item": ["a", "b"]}"#,
            ErrorReason::WrongType,
            "customer_id is int64",
        ),
    ];
    let mut field = Value::Null;
    for (rows, reason, words) in cases {
        let body =
            format!(r#"{{"project": "shop", "features": ["affinity:bought"], "rows": {rows}}}"#);
        let response = check_refused(&harness, "/v1/lookup", &body, 400, reason, words).await;
        field = response["error"]["fields"][0]["field"].clone();
    }
    assert_eq!(field, "rows.customer_id[1]");
}

#[tokio::test]
async fn overload_error_has_the_right_code() {
    let harness = GatewayHarness::new();
    harness.rows.set_write_behavior(WriteBehavior::Reject(ErrorReason::Overloaded));
    let body = json!({ "project": "shop", "view": "activity", "rows": [{ "customer_id": 1, "orders": 1 }] });
    let response = check_refused(
        &harness,
        "/v1/write",
        &body.to_string(),
        429,
        ErrorReason::Overloaded,
        "nearly full",
    )
    .await;
    assert_eq!(response["error"]["code"], "RESOURCE_EXHAUSTED");
}

#[tokio::test]
async fn readiness_and_metrics_are_served() {
    let harness = GatewayHarness::new();
    assert_eq!(harness.get("/healthz").await.0, 200);
    assert_eq!(harness.get("/readyz").await.0, 200);
    harness
        .readiness
        .send(gateway::Readiness::NotReady("no cluster yet: atoll init …".into()))
        .unwrap();
    let (status, text) = harness.get("/readyz").await;
    assert_eq!(status, 503);
    assert!(text.contains("no cluster yet") && text.contains("NOT_READY"), "{text}");

    post_ok(&harness, "/v1/write", json!({ "project": "shop", "view": "activity", "rows": [{ "customer_id": 1, "spend": 1 }] })).await;
    post_ok(&harness, "/v1/lookup", lookup_body(&["activity:orders", "activity:spend"], &[1, 2]))
        .await;
    let (status, text) = harness.get("/metrics").await;
    assert_eq!(status, 200);
    for line in [
        "atoll_requests_total{method=\"lookup\",code=\"OK\"} 1",
        "atoll_lookup_values_total{status=\"PRESENT\"} 1",
        "atoll_lookup_values_total{status=\"NOT_FOUND\"} 3",
        "atoll_lookup_defaults_total{project=\"shop\",view=\"activity\"} 2",
        "atoll_write_rows_total{result=\"accepted\"} 1",
        "atoll_lookup_duration_seconds_count{project=\"shop\",service=\"\"} 1",
    ] {
        assert!(text.contains(line), "{line:?} is not in\n{text}");
    }
    assert!(text.contains("atoll_build_info{version="), "{text}");
}

#[tokio::test]
async fn starting_process_answers_every_path_with_not_ready() {
    let reason = gateway::Readiness::NotReady("the node is starting".into());
    let (_sender, readiness) = tokio::sync::watch::channel(reason);
    let router = gateway::http::not_ready_router(readiness);
    for path in ["/readyz", "/v1/lookup", "/v1/write", "/feast/shop/push"] {
        let request = Request::post(path).body(Body::empty());
        let response = router.clone().oneshot(request.unwrap()).await.unwrap();
        assert_eq!(response.status(), 503, "{path}");
        assert_eq!(response.headers()["retry-after"], "1", "{path}");
        let reason = response.extensions().get::<ErrorReason>();
        assert_eq!(reason, Some(&ErrorReason::NotReady), "{path}");
    }
}

#[tokio::test]
async fn refused_calls_are_counted_once_from_zero() {
    let harness = GatewayHarness::new();
    let read_count = async |method: &str, code: &str| {
        let (_, text) = harness.get("/metrics").await;
        let series = format!("atoll_requests_total{{method=\"{method}\",code=\"{code}\"}} ");
        let count = text.lines().find_map(|line| line.strip_prefix(&*series));
        let count = count.unwrap_or_else(|| panic!("no {series}\n{text}"));
        count.parse::<u32>().unwrap()
    };
    let lookup = |feature: &str| lookup_body(&[feature], &[1]).to_string();
    let unknown_view = json!({ "project": "shop", "view": "nothing", "rows": [] }).to_string();
    let unknown_keys = json!({ "project": "shop", "view": "nothing", "keys": [] }).to_string();
    for (path, body, method, reason) in [
        ("/v1/lookup", lookup("nothing:x"), "lookup", ErrorReason::UnknownView),
        ("/v1/lookup", "{".into(), "lookup", ErrorReason::InvalidRequest),
        ("/v1/write", unknown_view, "write", ErrorReason::UnknownView),
        ("/v1/delete", unknown_keys, "delete", ErrorReason::UnknownView),
    ] {
        assert_eq!(read_count(method, reason.as_str()).await, 0, "{path}");
        let status = reason.http_status();
        check_refused(&harness, path, &body, status, reason, "").await;
        assert_eq!(read_count(method, reason.as_str()).await, 1, "{path}");
    }
    post_ok(&harness, "/v1/lookup", lookup_body(&["activity:orders"], &[1])).await;
    assert_eq!(read_count("lookup", "OK").await, 1);
    // A Feast client receives errors in another format.
    let body = json!({ "entities": { "customer_id": [1] }, "features": ["nothing:x"] });
    let (status, _) =
        harness.exchange("POST", "/feast/shop/get-online-features", &body.to_string()).await;
    assert!((400..500).contains(&status), "{status}");
    assert_eq!(read_count("lookup", "INVALID_REQUEST").await, 2);
}

#[tokio::test]
async fn registry_endpoints_forward_definitions() {
    let harness = GatewayHarness::new();
    let files = json!({ "files": [{ "name": "shop.yaml", "text": "project: shop" }] });
    let plan = post_ok(&harness, "/v1/registry/plan", files.clone()).await;
    assert_eq!(
        (&plan["changes"][0]["action"], &plan["changes"][0]["object"]),
        (&json!("create"), &json!("shop.yaml"))
    );
    assert_eq!(post_ok(&harness, "/v1/registry/apply", files).await["revision"], 2);
    assert_eq!(harness.get("/v1/registry/projects/shop/none").await.0, 404);
}

#[tokio::test]
async fn server_listens_on_the_given_socket_until_it_is_stopped() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let harness = GatewayHarness::new();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let router = gateway::http::router(&harness.gateway);
    let (stop_sender, stop_receiver) = tokio::sync::oneshot::channel::<()>();
    let idle_timeout = gateway::http::DEFAULT_IDLE_TIMEOUT;
    let server = tokio::spawn(gateway::http::serve(router, listener, 1, idle_timeout, async {
        stop_receiver.await.unwrap_or(());
    }));
    let mut connection = tokio::net::TcpStream::connect(address).await.unwrap();
    connection
        .write_all(b"GET /healthz HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200 OK") && response.ends_with("alive\n"), "{response}");
    stop_sender.send(()).unwrap();
    server.await.unwrap().unwrap();
}

#[tokio::test]
async fn erasure_that_is_refused_or_unanswered_confirms_nothing() {
    let harness = GatewayHarness::new();
    let body = json!({ "project": "shop", "entity": "customer", "keys": [{ "customer_id": 1 }] });
    let receipt = post_ok(&harness, "/v1/erase", body.clone()).await;
    assert!(receipt["regions"][0]["unreadable_since"].is_string(), "{receipt}");
    harness.rows.set_write_behavior(WriteBehavior::NoResponse);
    let receipt = post_ok(&harness, "/v1/erase", body.clone()).await;
    assert!(receipt["regions"][0]["unreadable_since"].is_null(), "{receipt}");
    harness.rows.set_write_behavior(WriteBehavior::Reject(ErrorReason::Damaged));
    let (status, response) = harness.post("/v1/erase", &body.to_string()).await;
    assert!(status != 200 && response.to_string().contains("DAMAGED"), "{response}");
}
