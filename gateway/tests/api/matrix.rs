//! Lookups whose response is a matrix, over gRPC and as binary formats over HTTP.

use crate::support::{
    self, GatewayHarness,
    catalog::{catalog, entity, feature, view},
    clients::{check_refused, ints, lookup, statuses, texts},
    rows::encoded_token_of_shards,
};
use arrow_array::{Array, RecordBatch, cast::AsArray, types::*};
use arrow_ipc::reader::StreamReader;
use axum::{body::Body, http::Request};
use datapath::{
    admission::{LookupMemory, PendingResponses},
    deadline::Deadline,
    lookup::{LookupExecutor, fetch::ReplicaReader},
};
use http_body_util::BodyExt as _;
use proto::{environment::Clock, limits::ROWS_PER_LOOKUP, reason::ErrorReason};
use serde_json::{Value, json};
use std::sync::Arc;
use tonic::Code;
use tower::ServiceExt as _;
use wire::{packed, v1};

const PRESENT: u8 = 1;
const NULL_VALUE: u8 = 2;
const NOT_FOUND: u8 = 3;
const DEFAULTED: u8 = 16;

/// Features of a customer and of items, of all numeric types.
const FEATURES: &[&str] = &[
    "activity:orders",
    "popularity:views",
    "activity:embedding",
    "activity:active",
    "popularity:price",
    "affinity:bought",
    "activity:spend",
    "activity:small",
];

/// The matrix of these features for customer 1 and the items a and b. `None` is NaN.
const EXPECTED: &[&[Option<f64>]] = &[
    &[
        Some(7.0),
        Some(16_777_217.0),
        Some(0.5),
        Some(-1.0),
        Some(1.0),
        Some(1.5),
        Some(3.0),
        None,
        Some(-9.0),
    ],
    &[Some(7.0), None, Some(0.5), Some(-1.0), Some(1.0), None, None, None, Some(-9.0)],
];

/// A shop with customer 1, who has no value for `orders`, and item a. There is no item b.
async fn shop_with_rows() -> GatewayHarness {
    let harness = GatewayHarness::new();
    let customer = json!({ "customer_id": 1, "spend": null, "small": -9, "active": true, "embedding": [0.5, -1],
        "segment": "päivää", "recent": ["x", "y"] });
    let item = json!({ "item": "a", "views": 16_777_217, "price": 1.5, "code": "AQI=", "seen": "2026-11-20T10:00:00Z" });
    let pair = json!({ "customer_id": 1, "item": "a", "bought": 3 });
    let writes = json!([
        { "view": "activity", "rows": [customer] },
        { "view": "popularity", "rows": [item] },
        { "view": "affinity", "rows": [pair] },
    ]);
    let body = json!({ "project": "shop", "writes": writes }).to_string();
    let (status, response) = harness.post("/v1/write", &body).await;
    assert_eq!((status, &response["accepted"]), (200, &json!(3)), "{response}");
    harness
}

/// Decodes the numbers of a matrix. NaN becomes `None`, so that rows can be compared.
fn decode(matrix: &[u8], number_type: v1::MatrixType, row_length: usize) -> Vec<Vec<Option<f64>>> {
    let numbers: Vec<f64> = match number_type {
        v1::MatrixType::Float32 => {
            matrix.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes).into()).collect()
        }
        v1::MatrixType::Float64 | v1::MatrixType::NoMatrix => {
            matrix.as_chunks().0.iter().map(|bytes| f64::from_le_bytes(*bytes)).collect()
        }
    };
    let present = |number: &f64| Some(*number).filter(|number| !number.is_nan());
    let rows = numbers.chunks(row_length);
    rows.map(|row| row.iter().map(present).collect()).collect()
}

fn with_matrix(request: v1::LookupRequest, number_type: v1::MatrixType) -> v1::LookupRequest {
    v1::LookupRequest { matrix: number_type.into(), ..request }
}

fn lookup_items(features: &[&str]) -> v1::LookupRequest {
    lookup(features, vec![ints("customer_id", &[1])], vec![texts("item", &["a", "b"])])
}

#[tokio::test]
async fn matrix_has_all_numbers_row_by_row() {
    let harness = shop_with_rows().await;
    let mut client = harness.client().await;
    let request = with_matrix(lookup_items(FEATURES), v1::MatrixType::Float64);
    let response = client.lookup(request).await.unwrap().into_inner();
    assert_eq!(decode(&response.matrix, v1::MatrixType::Float64, 9), EXPECTED);

    let names = response.columns.iter().map(|column| &*column.feature);
    assert_eq!(names.collect::<Vec<_>>(), FEATURES);
    let embedding = &response.columns[2];
    assert_eq!((embedding.dimension, embedding.f32.len()), (2, 0));
    assert_eq!(statuses(&response, 0), [NOT_FOUND + DEFAULTED]);
    assert_eq!(statuses(&response, 1), [PRESENT, NOT_FOUND]);
    assert_eq!(statuses(&response, 6), [NULL_VALUE]);

    let request = with_matrix(lookup_items(FEATURES), v1::MatrixType::Float32);
    let response = client.lookup(request).await.unwrap().into_inner();
    let matrix = decode(&response.matrix, v1::MatrixType::Float32, 9);
    assert_eq!(matrix[0][1], Some(16_777_216.0), "rounded to a float32");
    assert_eq!(matrix[1], EXPECTED[1]);
}

#[tokio::test]
async fn shared_entity_without_rows_is_one_row() {
    let harness = shop_with_rows().await;
    let mut client = harness.client().await;
    let mut rows_of = async |features: &[&str], rows| {
        let request = lookup(features, vec![ints("customer_id", &[1])], rows);
        let request = with_matrix(request, v1::MatrixType::Float32);
        let response = client.lookup(request).await.unwrap().into_inner();
        decode(&response.matrix, v1::MatrixType::Float32, features.len()).len()
    };
    assert_eq!(rows_of(&["activity:small"], vec![]).await, 1);
    let features = ["activity:small", "popularity:price"];
    assert_eq!(rows_of(&features, vec![texts("item", &[])]).await, 0);
    assert_eq!(rows_of(&features, vec![texts("item", &["a"; 20])]).await, 20);
}

#[tokio::test]
async fn matrix_with_other_types_is_refused_with_their_names() {
    let harness = GatewayHarness::new();
    let mut client = harness.client().await;
    let features = ["activity:orders", "activity:segment", "popularity:seen"];
    let request = with_matrix(lookup_items(&features), v1::MatrixType::Float32);
    check_refused(
        client.lookup(request).await,
        Code::InvalidArgument,
        ErrorReason::WrongType,
        "numeric: activity:segment (string); leave them out",
    );
    let request = v1::LookupRequest { matrix: 3, ..lookup_items(&features) };
    check_refused(
        client.lookup(request).await,
        Code::InvalidArgument,
        ErrorReason::InvalidRequest,
        "FLOAT32 or FLOAT64",
    );
}

#[tokio::test]
async fn matrix_has_a_maximum_size() {
    let customer = entity("customer", &[("customer_id", "int64")]);
    let tastes = view("taste", &customer, vec![feature("vector", "vector<float32, 16384>")]);
    let item = entity("item", &[("item", "string")]);
    let prices = view("price", &item, vec![feature("net", "float32")]);
    let harness = GatewayHarness::with_catalog(catalog(&[customer, item], &[tastes, prices], &[]));
    let mut client = harness.client().await;
    let request = |items| {
        let shared = vec![ints("customer_id", &[1])];
        let request = lookup(&["taste:vector", "price:net"], shared, vec![texts("item", items)]);
        with_matrix(request, v1::MatrixType::Float32)
    };
    let response = client.lookup(request(&["a"; 244])).await.unwrap();
    assert_eq!(response.into_inner().matrix.len(), 244 * 16_385 * 4);
    check_refused(
        client.lookup(request(&["a"; 245])).await,
        Code::InvalidArgument,
        ErrorReason::TooManyRows,
        "245 rows × 16385 numbers",
    );
}

#[tokio::test]
async fn large_matrix_is_refused_while_other_lookups_fill_the_memory() {
    let harness = GatewayHarness::new();
    let responses = PendingResponses::new(16 << 20, Arc::clone(&harness.clock) as Arc<dyn Clock>);
    let lookups = LookupExecutor::new(
        Arc::clone(&harness.rows) as Arc<dyn ReplicaReader>,
        Arc::clone(&harness.clock) as Arc<dyn Clock>,
        "eu".into(),
        Arc::clone(&responses),
    );
    let catalog = harness.gateway.catalog().unwrap();
    let ids: Vec<u8> = (0..ROWS_PER_LOOKUP as i64).flat_map(i64::to_le_bytes).collect();
    let names = vec!["activity:orders".into(), "activity:small".into()];
    let request = packed::LookupRequest {
        project: "shop".into(),
        select: Some(packed::lookup_request::Select::Features(packed::Features { names })),
        rows: vec![packed::KeyColumn {
            name: "customer_id".into(),
            ints: vec![ids.into()],
            ..Default::default()
        }],
        matrix: packed::MatrixType::Float64.into(),
        ..Default::default()
    };
    let others = LookupMemory::new(&responses);
    others.add(15 << 20).unwrap();
    let lookup = || lookups.lookup(&catalog, &request, Deadline(u64::MAX), None);
    let refused = lookup().await.err().unwrap();
    assert_eq!(refused.reason, ErrorReason::Overloaded);
    drop(others);
    let matrix = lookup().await.ok().unwrap().response.unwrap().decode().matrix;
    assert_eq!(matrix.len(), ROWS_PER_LOOKUP * 2 * 8);
    assert_eq!(responses.bytes(), 0);
}

/// Posts a lookup with a header `Accept`. Returns the status, the headers and the body.
async fn post(
    harness: &GatewayHarness,
    accept: &str,
    body: &Value,
) -> (u16, axum::http::HeaderMap, Vec<u8>) {
    let request =
        Request::post("/v1/lookup").header("accept", accept).body(Body::from(body.to_string()));
    let router = gateway::http::router(&harness.gateway);
    let response = router.oneshot(request.unwrap()).await.unwrap();
    let (head, body) = response.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (head.status.as_u16(), head.headers, body.to_vec())
}

fn json_lookup(features: &[&str]) -> Value {
    json!({ "project": "shop", "features": features, "shared": { "customer_id": 1 }, "rows": { "item": ["a", "b"] } })
}

#[tokio::test]
async fn http_returns_the_matrix_as_a_file_of_numpy() {
    let harness = shop_with_rows().await;
    let mut request = json_lookup(FEATURES);
    let (status, headers, file) = post(&harness, "application/x-npy", &request).await;
    assert_eq!(status, 200);
    assert_eq!(headers["content-type"], "application/x-npy");
    assert_eq!(headers["atoll-region"], "eu");
    assert_eq!(headers["atoll-stale"], "false");
    let token = proto::conversion::value_text::encode_bytes(&encoded_token_of_shards(&[0]));
    assert_eq!(headers["atoll-token"], token);
    request["matrix"] = json!("float32");
    let (_, _, short) = post(&harness, "application/x-npy", &request).await;
    assert_eq!(short.len(), 128 + 2 * 9 * 4);
    let (header, matrix) = file.split_at(128);
    let expected =
        b"\x93NUMPY\x01\x00\x76\x00{'descr': '<f8', 'fortran_order': False, 'shape': (2, 9), }  ";
    assert!(header.starts_with(expected) && header.ends_with(b" \n"));
    assert_eq!(decode(matrix, v1::MatrixType::Float64, 9), EXPECTED);
}

#[tokio::test]
async fn http_returns_all_types_as_an_arrow_stream() {
    let harness = shop_with_rows().await;
    let features =
        [FEATURES, &["activity:segment", "activity:recent", "popularity:code", "popularity:seen"]]
            .concat();
    let accept = "application/vnd.apache.arrow.stream";
    let (status, headers, body) = post(&harness, accept, &json_lookup(&features)).await;
    assert_eq!(status, 200);
    assert_eq!(headers["content-type"], accept);
    let batches: Vec<RecordBatch> =
        StreamReader::try_new(&*body, None).unwrap().map(Result::unwrap).collect();
    let [batch] = &batches[..] else { panic!("there is one batch") };
    let schema = batch.schema();
    let names = schema.fields().iter().map(|field| &**field.name());
    assert_eq!(names.collect::<Vec<_>>(), features);
    let column = |name: &str| batch.column_by_name(name).unwrap();
    let orders = column("activity:orders").as_primitive::<Int64Type>();
    assert_eq!(orders.iter().collect::<Vec<_>>(), [Some(7), Some(7)]);
    let views = column("popularity:views").as_primitive::<Int64Type>();
    assert_eq!(views.iter().collect::<Vec<_>>(), [Some(16_777_217), None]);
    let embedding = column("activity:embedding").as_fixed_size_list().value(1);
    let embedding = embedding.as_primitive::<Float32Type>().values().to_vec();
    assert_eq!(embedding, [0.5, -1.0]);
    let recent = column("activity:recent").as_list::<i32>().value(1);
    assert_eq!(recent.as_string::<i32>().value(1), "y");
    let segment = column("activity:segment").as_string::<i32>();
    assert_eq!(segment.value(1), "päivää");
    let code = column("popularity:code").as_binary::<i32>();
    assert_eq!((code.value(0), code.is_null(1)), (&[1, 2][..], true));
    let seen = column("popularity:seen").as_primitive::<TimestampMicrosecondType>();
    assert_eq!(seen.value(0), support::START_MICROS as i64);
    assert!(column("activity:active").as_boolean().value(1));
    assert_eq!(column("activity:spend").null_count(), 2);
}

#[tokio::test]
async fn format_that_a_lookup_does_not_have_is_refused() {
    let harness = shop_with_rows().await;
    let with_times = json!({ "project": "shop", "features": ["activity:orders"], "shared": { "customer_id": 1 },
        "event_times": true });
    let cases = [
        (
            "text/csv",
            json_lookup(FEATURES),
            ErrorReason::NotAcceptable,
            "cannot be answered as text/csv; accept application/json, application/x-npy",
        ),
        (
            "application/x-npy",
            json_lookup(&["activity:segment"]),
            ErrorReason::WrongType,
            "activity:segment (string)",
        ),
        (
            "application/x-npy",
            with_times,
            ErrorReason::InvalidRequest,
            "only JSON responses have event times",
        ),
    ];
    for (accept, body, reason, words) in cases {
        let (status, _, response) = post(&harness, accept, &body).await;
        let response: Value = serde_json::from_slice(&response).unwrap();
        let error = &response["error"];
        assert_eq!(
            (status, error["reason"].as_str()),
            (reason.http_status(), Some(reason.as_str())),
            "{response}"
        );
        let message = error["message"].as_str().unwrap();
        assert!(message.contains(words), "{message:?} lacks {words:?}");
    }
}
