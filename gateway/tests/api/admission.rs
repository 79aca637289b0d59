//! Admission control under overload: which calls run, wait or are rejected, and with which errors.

use crate::support::{
    self, GatewayHarness,
    clients::{Client, check_refused, int64s, ints, lookup, write},
};
use axum::{body::Body, http};
use datapath::{admission::RequestClass, deadline::Deadline};
use futures::{future::join_all, stream};
use gateway::{
    GatewayConfig, Observers,
    traces::{CallOutcome, CallTraces},
};
use prost::Message as _;
use proto::reason::ErrorReason;
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};
use tonic::{Code, Request, Response, Status};
use tonic_types::StatusExt as _;
use tower::ServiceExt as _;
use wire::v1;

/// The initial limit for running lookups.
const INITIAL_LIMIT: usize = 512;

type LookupResult = Result<Response<v1::LookupResponse>, Status>;

fn lookup_request() -> v1::LookupRequest {
    lookup(&["activity:orders"], vec![ints("customer_id", &[1])], vec![])
}

fn write_request() -> v1::WriteRequest {
    write(
        "activity",
        vec![ints("customer_id", &[1])],
        vec![int64s("orders", &[4])],
        &[support::START_MICROS],
    )
}

fn spawn_lookup(client: &Client) -> JoinHandle<LookupResult> {
    let mut client = client.clone();
    tokio::spawn(async move { client.lookup(lookup_request()).await })
}

async fn wait_until(condition: &str, is_met: impl Fn() -> bool) {
    let condition_met = async {
        while !is_met() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(30), condition_met).await.expect(condition);
}

/// Creates a gateway whose replicas do not respond, with as many running lookups as the limit
/// allows.
async fn saturated_gateway() -> (GatewayHarness, Client, Vec<JoinHandle<LookupResult>>) {
    let harness = GatewayHarness::new();
    let mut client = harness.client().await;
    client.write(write_request()).await.unwrap();
    harness.rows.block_reads();
    let running = (0..INITIAL_LIMIT).map(|_| spawn_lookup(&client)).collect();
    let admission = Arc::clone(harness.gateway.admission());
    wait_until("the lookup limit should be reached", || {
        admission.concurrency_status(RequestClass::Lookup).running_calls == INITIAL_LIMIT
    })
    .await;
    (harness, client, running)
}

#[tokio::test]
async fn lookup_that_its_caller_abandons_is_traced() {
    let traces = Arc::new(CallTraces::new("100%".parse().unwrap()));
    let observers = Observers { traces: Some(Arc::clone(&traces)), ..Default::default() };
    let catalog = support::catalog::shop();
    let harness = GatewayHarness::with_observers(catalog, GatewayConfig::default(), observers);
    harness.rows.block_reads();
    let lookup = spawn_lookup(&harness.client().await);
    let admission = harness.gateway.admission();
    let count_running = || admission.concurrency_status(RequestClass::Lookup).running_calls;
    wait_until("the lookup should run", || count_running() == 1).await;
    lookup.abort();
    wait_until("the abandoned lookup should be traced", || {
        traces.take().iter().any(|call| matches!(call.outcome, CallOutcome::Abandoned))
    })
    .await;
}

#[tokio::test]
async fn excess_lookups_get_a_retry_hint_and_running_ones_complete() {
    let (harness, client, running) = saturated_gateway().await;
    for rejected in join_all((0..20).map(|_| spawn_lookup(&client))).await {
        let status = rejected.unwrap().unwrap_err();
        check_refused(
            Err::<(), _>(status.clone()),
            Code::ResourceExhausted,
            ErrorReason::Overloaded,
            "try again later",
        );
        let retry_delay =
            status.get_error_details().retry_info().cloned().unwrap().retry_delay.unwrap();
        assert!(retry_delay >= Duration::from_millis(25), "{retry_delay:?}");
        assert!(retry_delay <= Duration::from_secs(2), "{retry_delay:?}");
    }
    let (_, metrics) = harness.get("/metrics").await;
    for line in [
        "atoll_requests_total{method=\"lookup\",code=\"OVERLOADED\"} 20",
        "atoll_admission_running{class=\"lookup\"} 512",
        "atoll_admission_limit{class=\"lookup\"} 512",
        "atoll_admission_queued{class=\"lookup\"} 0",
    ] {
        assert!(metrics.contains(line), "{line} in\n{metrics}");
    }
    harness.rows.resume_reads();
    for result in join_all(running).await {
        let response = result.unwrap().unwrap().into_inner();
        assert_eq!(response.columns[0].i64, [4]);
    }
    assert_eq!(
        harness.gateway.admission().concurrency_status(RequestClass::Lookup).running_calls,
        0
    );
    let mut client = client;
    client.lookup(lookup_request()).await.unwrap();
}

#[tokio::test]
async fn writes_and_health_checks_do_not_wait_for_lookups() {
    let (harness, mut client, running) = saturated_gateway().await;
    client.write(write_request()).await.unwrap();
    let mut bulk = Request::new(write_request());
    bulk.metadata_mut().insert("atoll-class", "bulk".parse().unwrap());
    client.write(bulk).await.unwrap();
    assert_eq!(harness.get("/healthz").await.0, 200);
    let lookup_body =
        r#"{ "project": "shop", "features": ["activity:orders"], "shared": { "customer_id": 1 } }"#;
    let (status, response) = harness.post("/v1/lookup", lookup_body).await;
    assert_eq!((status, &response["error"]["reason"]), (429, &"OVERLOADED".into()));
    harness.rows.resume_reads();
    for response in join_all(running).await {
        response.unwrap().unwrap();
    }
    let (status, response) = harness.post("/v1/lookup", lookup_body).await;
    assert_eq!(status, 200, "{response}");
}

#[tokio::test]
async fn cancelled_calls_release_their_permits() {
    let (harness, mut client, running) = saturated_gateway().await;
    for call in &running {
        call.abort();
    }
    let admission = Arc::clone(harness.gateway.admission());
    wait_until("all permits should be released", || {
        admission.concurrency_status(RequestClass::Lookup).running_calls == 0
    })
    .await;
    harness.rows.resume_reads();
    client.lookup(lookup_request()).await.unwrap();
}

/// A body that arrives 20 s after its call was admitted, on the gateway's clock.
pub fn late_body(harness: &GatewayHarness, class: RequestClass, bytes: Vec<u8>) -> Body {
    let gateway = Arc::clone(&harness.gateway);
    let clock = Arc::clone(&harness.clock);
    Body::from_stream(stream::once(async move {
        let status = || gateway.admission().concurrency_status(class);
        wait_until("the call should be admitted", || status().running_calls == 1).await;
        clock.set(support::START_MICROS + 20_000_000);
        Ok::<_, Infallible>(bytes)
    }))
}

/// Otherwise the gateway would wait for a slow replica until the client has given up, and the rows
/// of the other replicas would be lost too.
#[tokio::test]
async fn timeout_counts_from_the_arrival_of_a_call() {
    let expected = Some(Deadline(support::START_MICROS + 60_000_000 - 100_000));

    let harness = GatewayHarness::new();
    let message = lookup_request().encode_to_vec();
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let body = late_body(&harness, RequestClass::Lookup, [&[0][..], &length, &message].concat());
    let request = http::Request::post("/atoll.v1.FeatureService/Lookup")
        .header("content-type", "application/grpc")
        .header("grpc-timeout", "60S")
        .body(tonic::body::Body::new(body));
    let channel = harness.channel().await;
    channel.oneshot(request.unwrap()).await.unwrap();
    assert_eq!(harness.rows.last_deadline(), expected);

    let harness = GatewayHarness::new();
    let json = r#"{"project": "shop", "features": ["activity:orders"], "shared": {"customer_id": 1}, "deadline": "60s"}"#;
    let request = http::Request::post("/v1/lookup").body(late_body(
        &harness,
        RequestClass::Lookup,
        json.into(),
    ));
    assert_eq!(harness.send(request.unwrap()).await.0, 200);
    assert_eq!(harness.rows.last_deadline(), expected);
}
