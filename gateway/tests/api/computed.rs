//! Lookups of services with computed features, hidden inputs, and vectors in the request.

use crate::support::{
    SECOND, START_MICROS,
    catalog::after_applying,
    clients::{check_refused, ints},
    news::{articles, check_columns, definitions, with_service},
};
use datapath::{admission::PendingResponses, deadline::Deadline, lookup::LookupExecutor};
use prost::Message as _;
use proto::{id::ShardId, reason::ErrorReason};
use serde_json::json;
use tonic::Code;
use wire::{packed, v1};

const RANKER: &str = r#"features: ["content:clicks"], inputs: ["profile:*", "content:*"], computed: [
    { name: score, expression: "dot(profile:embedding, content:embedding)" },
    { name: is_seen, expression: "id in profile:seen" },
    { name: seen_count, expression: "length(profile:seen)" },
    { name: section, expression: "coalesce(content:topic, 'none')", categories: [none, art] }]"#;

const DEFAULTS: &str = r#"inputs: ["content:clicks", "content:weight"], computed: [
    { name: cost, expression: "4 / content:clicks", default: -1.0 },
    { name: doubled, expression: "cost * 2" },
    { name: safe, expression: "coalesce(content:weight, 9.0)" },
    { name: next, expression: "id + 1" }]"#;

const SEARCH: &str = r#"inputs: ["content:embedding", "request:query"],
    request: [{ name: query, type: "vector<float32, 2>" }, { name: boost, type: int64 }],
    computed: [{ name: score, expression: "dot(content:embedding, query) * boost" }]"#;

fn new_request(shared: Vec<v1::KeyColumn>, rows: Vec<v1::KeyColumn>) -> v1::LookupRequest {
    let select = Some(v1::lookup_request::Select::Service("model".into()));
    v1::LookupRequest { project: "shop".into(), select, shared, rows, ..Default::default() }
}

#[tokio::test]
async fn response_has_the_computed_features_last_and_no_hidden_inputs() {
    let harness = with_service(RANKER).await;
    let expected = [
        "content:clicks 8 0 NULL_VALUE NOT_FOUND=1",
        "computed:score 11.0 2.0 NOT_FOUND NOT_FOUND",
        "computed:is_seen false true false true",
        "computed:seen_count 2 2 2 2",
        "computed:section art art none general",
    ];
    check_columns(&harness.look_up_model(articles(&[1, 2, 3, 9])).await, &expected);
}

#[tokio::test]
async fn lookups_without_rows_compute_one_shared_row_or_none() {
    let harness = with_service(RANKER).await;
    let response = harness.look_up_model(json!({ "shared": { "user_id": 1, "id": 1 } })).await;
    let expected = [
        "content:clicks 8",
        "computed:score 11.0",
        "computed:is_seen false",
        "computed:seen_count 2",
        "computed:section art",
    ];
    check_columns(&response, &expected);
    assert_eq!(response["features"][1]["shared"], true);
    let names = expected.map(|column| column.split_once(' ').unwrap().0);
    check_columns(&harness.look_up_model(articles(&[])).await, &names);
}

#[tokio::test]
async fn defaults_apply_to_inputs_and_results_unless_the_caller_declines_them() {
    let harness = with_service(DEFAULTS).await;
    let mut fields = json!({ "rows": { "id": [1, 2, null] } });
    let mut expected = [
        "computed:cost 0.5 NOT_FOUND=-1.0 4.0",
        "computed:doubled 1.0 -2.0 8.0",
        "computed:safe 0.5 9.0 9.0",
        "computed:next 2.0 3.0 NOT_FOUND",
    ];
    check_columns(&harness.look_up_model(fields.clone()).await, &expected);

    fields["defaults"] = false.into();
    expected[0] = "computed:cost 0.5 NOT_FOUND NOT_FOUND";
    expected[1] = "computed:doubled 1.0 NOT_FOUND NOT_FOUND";
    check_columns(&harness.look_up_model(fields).await, &expected);
}

#[tokio::test]
async fn expressions_do_not_see_expired_values() {
    let harness = with_service(DEFAULTS).await;
    harness.clock.set(START_MICROS + 3_601 * SECOND);
    let expected =
        ["computed:cost 4.0", "computed:doubled 8.0", "computed:safe 9.0", "computed:next 2.0"];
    check_columns(&harness.look_up_model(articles(&[1])).await, &expected);
}

#[tokio::test]
async fn unavailable_input_never_becomes_a_default_even_inside_coalesce() {
    let harness = with_service(DEFAULTS).await;
    harness.rows.fail((0..8).map(ShardId));
    let expected = [
        "computed:cost UNAVAILABLE 4.0",
        "computed:doubled UNAVAILABLE 8.0",
        "computed:safe UNAVAILABLE 9.0",
        "computed:next 2.0 NOT_FOUND",
    ];
    let fields = json!({ "rows": { "id": [1, null] } });
    let words = "computed:cost is unavailable in row 0: no replica";
    check_columns(&harness.look_up_incomplete_model(fields, words).await, &expected);
}

#[tokio::test]
async fn unavailable_shared_input_affects_every_row() {
    let harness = with_service(SEARCH).await;
    harness.rows.fail((0..8).map(ShardId));
    let fields = json!({ "shared": { "id": 1, "query": [1, 1] }, "rows": { "boost": [1, null] } });
    let expected = ["request:boost 1 NULL_VALUE", "computed:score UNAVAILABLE UNAVAILABLE"];
    check_columns(&harness.look_up_incomplete_model(fields, "computed:score").await, &expected);
}

#[tokio::test]
async fn widened_inputs_keep_the_types_that_the_service_was_defined_with() {
    let harness = with_service(DEFAULTS).await;
    let first = definitions(DEFAULTS);
    let widened =
        first.replace("type: int32", "type: int64").replace("type: float32", "type: float64");
    harness.set_catalog(after_applying(&[first, widened]));
    harness.rows.add_catalog_schemas();
    let row = json!({ "id": 5, "clicks": 1_i64 << 40, "weight": 16_777_217.0 });
    harness.write_rows("content", json!([row])).await;
    let expected = [
        "computed:cost 0.5 UNAVAILABLE",
        "computed:doubled 1.0 UNAVAILABLE",
        "computed:safe 0.5 16777216.0",
        "computed:next 2.0 6.0",
    ];
    let words = "in row 1: a value of content:clicks does not fit int32";
    check_columns(&harness.look_up_incomplete_model(articles(&[1, 5]), words).await, &expected);
}

#[tokio::test]
async fn event_time_of_a_result_is_the_time_of_the_lookup() {
    let service = r#"features: ["content:clicks"], inputs: ["profile:seen"],
        computed: [{ name: at, expression: "if(content:clicks > 0, now(), null)" }]"#;
    let harness = with_service(service).await;
    harness.clock.set(START_MICROS + 5 * SECOND);
    let mut fields = articles(&[1, 2]);
    fields["event_times"] = true.into();
    let response = harness.look_up_model(fields).await;
    check_columns(&response, &["content:clicks 8 0", "computed:at 2026-11-20T10:00:05Z NOT_FOUND"]);
    assert_eq!(response["features"][0]["event_times"][1], "2026-11-20T10:00:00Z");
    assert_eq!(response["features"][1]["event_times"], response["features"][1]["values"]);
}

#[tokio::test]
async fn matrix_has_computed_numbers_and_categories_although_inputs_are_not_numeric() {
    let harness = with_service(RANKER).await;
    let mut request = new_request(vec![ints("user_id", &[1])], vec![ints("id", &[1, 3, 9])]);
    request.matrix = v1::MatrixType::Float64.into();
    request.exact_values = true;
    let response = harness.client().await.lookup(request).await.unwrap().into_inner();
    let words = response.matrix.as_chunks().0.iter();
    let numbers: Vec<_> = words.map(|bytes| f64::from_le_bytes(*bytes).to_string()).collect();
    let rows: Vec<_> = numbers.chunks(5).map(|row| row.join(" ")).collect();
    assert_eq!(rows, ["8 11 0 2 1", "NaN NaN 0 2 0", "1 NaN 1 2 NaN"]);
    assert_eq!(response.columns[4].strings, ["art", "none", "general"]);
}

#[tokio::test]
async fn hidden_inputs_count_towards_the_quota_but_leave_no_statuses_in_the_response() {
    let service = r#"inputs: ["content:embedding", "content:writer"],
        computed: [{ name: is_new, expression: "content:embedding is null" }]"#;
    let harness = with_service(service).await;
    let memory = PendingResponses::new(16 << 20, harness.clock.clone());
    let executor =
        LookupExecutor::new(harness.rows.clone(), harness.clock.clone(), "eu".into(), memory);
    let request = new_request(vec![], vec![ints("id", &[1, 9])]).encode_to_vec();
    let request = packed::LookupRequest::decode(&*request).unwrap();
    let catalog = after_applying(&[definitions(service)]);
    let lookup = executor.lookup(&catalog, &request, Deadline(u64::MAX), None).await.unwrap();
    assert_eq!(lookup.profile.input_bytes, 2 * 8 + "ann".len());
    assert!(lookup.response.unwrap().decode().statuses.is_empty());
}

#[tokio::test]
async fn vector_can_be_shared_or_differ_between_rows() {
    let harness = with_service(SEARCH).await;
    let fields =
        json!({ "shared": { "query": [1, 0.5] }, "rows": { "id": [1, 2], "boost": [1, 4] } });
    check_columns(
        &harness.look_up_model(fields).await,
        &["request:boost 1 4", "computed:score 5.0 2.0"],
    );

    let queries = json!([null, [1, 0], ["NaN", 1]]);
    let fields = json!({ "shared": { "id": 1, "boost": 2 }, "rows": { "query": queries } });
    let expected = ["request:boost 2", "computed:score NOT_FOUND 6.0 NOT_FOUND"];
    check_columns(&harness.look_up_model(fields).await, &expected);
}

#[tokio::test]
async fn vectors_of_all_element_types_are_returned_by_a_service_without_views() {
    let service = r#"computed: [{ name: product, expression: "dot(a, b)" }], request: [
        { name: a, type: "vector<float16, 2>" }, { name: b, type: "vector<int8, 2>" }]"#;
    let harness = with_service(service).await;
    let fields = json!({ "shared": { "a": [0.5, 2] }, "rows": { "b": [[-128, 3], null] } });
    let expected = [
        "request:a [0.5,2.0]",
        "request:b [-128,3] NULL_VALUE",
        "computed:product -58.0 NOT_FOUND",
    ];
    check_columns(&harness.look_up_model(fields).await, &expected);
}

#[tokio::test]
async fn wrong_vectors_are_refused() {
    let harness = with_service(SEARCH).await;
    for query in [json!(1), json!([1]), json!([1, null]), json!([1, 1e300]), json!(vec![0; 999])] {
        let fields = json!({ "shared": { "id": 1, "boost": 1, "query": query } });
        let response = harness.look_up_model(fields).await;
        let message = response["error"]["message"].as_str().unwrap();
        assert!(message.starts_with("request feature query is vector<float32, 2>"), "{message}");
    }
    let mut client = harness.client().await;
    for (length, dimension, reason, words) in [
        (1, 0, ErrorReason::WrongType, "upgrade"),
        (3, 3, ErrorReason::WrongType, "3 elements"),
        (3, 2, ErrorReason::InvalidRequest, "multiple of its dimension"),
    ] {
        let query = v1::KeyColumn { floats: vec![1.0; length], dimension, ..ints("query", &[]) };
        let request = new_request(vec![ints("id", &[1]), ints("boost", &[1]), query], vec![]);
        check_refused(client.lookup(request).await, Code::InvalidArgument, reason, words);
    }
}

#[tokio::test]
async fn long_vectors_are_accepted_up_to_the_limit_on_values() {
    let service = r#"request: [{ name: a, type: "vector<float32, 4096>" }], inputs: ["request:a"],
        computed: [{ name: norm, expression: "sqrt(dot(a, a))" }]"#;
    let harness = with_service(service).await;
    let fields = json!({ "shared": { "a": vec![1; 4_096] } });
    check_columns(&harness.look_up_model(fields).await, &["computed:norm 64.0"]);
    let response = harness.look_up_model(json!({ "rows": { "a": vec![(); 1_000] } })).await;
    assert_eq!(response["error"]["reason"], "TOO_MANY_ROWS");
}

#[tokio::test]
async fn feast_endpoint_takes_vectors_and_returns_no_hidden_inputs() {
    let harness = with_service(SEARCH).await;
    let entities = json!({ "id": [1, 2], "boost": [2, 2], "query": [[1, 1], null] });
    let body = json!({ "feature_service": "model", "entities": entities });
    let (_, response) = harness.post("/get-online-features", &body.to_string()).await;
    assert_eq!(
        response["metadata"]["feature_names"],
        json!(["id", "boost", "score"]),
        "{response}"
    );
    assert_eq!(response["results"][2]["values"], json!([14.0, null]));
}

#[tokio::test]
async fn role_with_a_computed_key_is_unavailable_where_an_input_of_the_key_is() {
    let service = r#"inputs: ["content:writer"],
        features: [{ features: "fame:fans", as: author, keys: { writer_id: "computed:name" } }],
        computed: [{ name: name, expression: "coalesce(content:writer, 'bo')" }]"#;
    let harness = with_service(service).await;
    let response = harness.look_up_model(articles(&[1, 3])).await;
    assert_eq!(response["features"][0]["values"], json!([50, 7]), "{response}");
    harness.rows.fail((0..8).map(ShardId));
    let response = harness.look_up_incomplete_model(articles(&[1, 3]), "no replica").await;
    let expected = ["author:fans UNAVAILABLE UNAVAILABLE", "computed:name UNAVAILABLE UNAVAILABLE"];
    check_columns(&response, &expected);
}
