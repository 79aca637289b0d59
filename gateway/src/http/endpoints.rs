//! Lists every HTTP endpoint of the gateway. The router, `/openapi.json` and access control are all
//! built from this list, so every endpoint must declare the access that it requires.

use super::{
    alive,
    error::HttpError,
    feast, lookup,
    lookup_format::LookupFormat,
    lookup_response::LookupResponseBody,
    openapi,
    operation::{
        BodyDescription, ErrorFormat, HttpOperation, OperationDescription, get, json_body,
        json_body_with_schema, post, text_body, with_audit_log, with_binary_forms,
    },
    registry, write,
};
use crate::{
    Gateway,
    access::{
        AccessRequirement::{InCluster, InProject, Open},
        Endpoint,
        Permission::{Administer, Define, Read, See, Write},
    },
    cluster::{json, lag_json::LagJson},
    registry::json::{ApplyResultJson, PlanJson, RegistryObjectJson},
};
use axum::{
    Json,
    extract::State,
    http::header,
    response::{IntoResponse as _, Response},
    routing::MethodRouter,
};
use datapath::{
    admission::EndpointLoad,
    api_method::{
        CLUSTER_ERRORS, DEFINITION_CHANGE_ERRORS, DEFINITION_READ_ERRORS, LOOKUP_ERRORS,
        WRITE_ERRORS,
    },
};
use proto::reason::ErrorReason;
use serde_json::{Value, json};
use std::sync::{Arc, OnceLock};
use wire::v1;

type GatewayState = State<Arc<Gateway>>;
type JsonResult<T> = Result<Json<T>, HttpError>;

/// All endpoints, in the order of the OpenAPI document.
pub(super) fn operations() -> Vec<HttpOperation> {
    let mut all = feature_operations();
    all.extend(registry_operations());
    all.extend(cluster_operations());
    all.extend(super::admin::operations());
    all.extend(process_operations());
    all.extend(feast::operations());
    all
}

fn feature_operations() -> Vec<HttpOperation> {
    vec![
        HttpOperation {
            endpoint: post("/v1/lookup", InProject(Read)).with_load(EndpointLoad::Lookup),
            handler: axum::routing::post(super::handle_lookup),
            description: OperationDescription {
                id: "lookup",
                tag: "features",
                summary: "Reads features of one shared entity (the user) and any number of rows (the candidates)",
                request: Some(json_body::<lookup::LookupBody>(LOOKUPS)),
                response: with_binary_forms(
                    json_body::<LookupResponseBody<'static>>(LOOKUP_RESPONSES),
                    LookupFormat::BINARY_FORMS,
                ),
                errors: ErrorFormat::Atoll(LOOKUP_ERRORS),
            },
        },
        HttpOperation {
            endpoint: post("/v1/write", InProject(Write)).with_load(EndpointLoad::Write),
            handler: axum::routing::post(super::handle_write),
            description: OperationDescription {
                id: "write",
                tag: "features",
                summary: "Writes rows of one or several views and answers when they are durable; invalid rows \
                          are rejected one by one, and the status is 400 if all are",
                request: Some(json_body::<write::WriteBody>(WRITES)),
                response: json_body::<write::WriteResponseBody<'static>>(WRITE_RESPONSES),
                errors: ErrorFormat::Write(WRITE_ERRORS),
            },
        },
        HttpOperation {
            endpoint: post("/v1/delete", InProject(Write)).with_load(EndpointLoad::Write),
            handler: axum::routing::post(super::handle_delete),
            description: OperationDescription {
                id: "delete",
                tag: "features",
                summary: "Deletes rows in one view, or in all views of an entity",
                request: Some(json_body::<write::DeleteBody>(DELETES)),
                response: json_body::<write::WriteResponseBody<'static>>(DELETE_RESPONSES),
                errors: ErrorFormat::Write(WRITE_ERRORS),
            },
        },
        HttpOperation {
            endpoint: with_audit_log(post("/v1/erase", InProject(Administer)))
                .with_load(EndpointLoad::Write),
            handler: axum::routing::post(super::handle_erase),
            description: OperationDescription {
                id: "erase",
                tag: "features",
                summary: "Erases keys of an entity for good, in all views and regions, and returns a receipt",
                request: Some(json_body::<write::erase::EraseBody>(ERASURES)),
                response: json_body::<write::erase::ReceiptBody>(RECEIPTS),
                errors: ErrorFormat::Atoll(WRITE_ERRORS),
            },
        },
    ]
}

fn registry_operations() -> Vec<HttpOperation> {
    let new_change_operation =
        |endpoint, handler, id, summary, request: BodyDescription, response: BodyDescription| {
            HttpOperation {
                endpoint,
                handler,
                description: OperationDescription {
                    id,
                    tag: "registry",
                    summary,
                    request: Some(request),
                    response,
                    errors: ErrorFormat::Atoll(DEFINITION_CHANGE_ERRORS),
                },
            }
        };
    vec![
        new_change_operation(
            post("/v1/registry/plan", InProject(See)),
            axum::routing::post(registry::plan),
            "plan",
            "Shows the difference between definition files and the registry, and changes nothing",
            json_body::<registry::DefinitionsBody>(PLANS),
            json_body::<PlanJson>(PLAN_RESPONSES),
        ),
        new_change_operation(
            with_audit_log(post("/v1/registry/apply", InProject(Define))),
            axum::routing::post(registry::apply),
            "apply",
            "Applies the difference between definition files and the registry: all of it in one revision, or nothing",
            json_body::<registry::DefinitionsBody>(PLANS),
            json_body::<ApplyResultJson>(APPLY_RESPONSES),
        ),
        read_operation(
            get("/v1/registry/history", InCluster(See)),
            axum::routing::get(registry::history),
            "history",
            "registry",
            "The changes of the registry, newest first",
            json_body::<registry::RegistryHistoryJson>(HISTORIES),
            DEFINITION_READ_ERRORS,
        ),
        read_operation(
            // The response contains only the projects that the caller may see.
            get("/v1/registry/projects", InProject(See)),
            axum::routing::get(registry::projects),
            "listProjects",
            "registry",
            "The projects",
            json_body::<registry::RegistryListJson>(&[]),
            DEFINITION_READ_ERRORS,
        ),
        read_operation(
            get("/v1/registry/projects/{project}", InProject(See)),
            axum::routing::get(registry::objects),
            "listObjects",
            "registry",
            "The entities, views and services of a project",
            json_body::<registry::RegistryListJson>(&[]),
            DEFINITION_READ_ERRORS,
        ),
        read_operation(
            get("/v1/registry/projects/{project}/{name}", InProject(See)),
            axum::routing::get(registry::object),
            "getObject",
            "registry",
            "An entity, view or service; a view may be named with its version",
            json_body::<RegistryObjectJson>(&[]),
            DEFINITION_READ_ERRORS,
        ),
    ]
}

/// Describes an endpoint without a request body.
fn read_operation(
    endpoint: Endpoint,
    handler: MethodRouter<Arc<Gateway>>,
    id: &'static str,
    tag: &'static str,
    summary: &'static str,
    response: BodyDescription,
    reasons: &'static [ErrorReason],
) -> HttpOperation {
    HttpOperation {
        endpoint,
        handler,
        description: OperationDescription {
            id,
            tag,
            summary,
            request: None,
            response,
            errors: ErrorFormat::Atoll(reasons),
        },
    }
}

fn cluster_operations() -> Vec<HttpOperation> {
    vec![
        read_operation(
            get("/v1/status", InCluster(See)),
            axum::routing::get(serve_status),
            "status",
            "cluster",
            "Nodes, Raft groups, and which data could still be lost",
            json_body::<json::ClusterStatusJson>(&[]),
            CLUSTER_ERRORS,
        ),
        read_operation(
            get("/v1/shards", InCluster(See)),
            axum::routing::get(serve_shards),
            "shards",
            "cluster",
            "The shard map of the region",
            json_body::<json::ShardMapJson>(&[]),
            CLUSTER_ERRORS,
        ),
        read_operation(
            get("/v1/topology", InCluster(See)),
            axum::routing::get(serve_topology),
            "topology",
            "cluster",
            "Regions with their states, and gateways",
            json_body::<json::TopologyJson>(&[]),
            CLUSTER_ERRORS,
        ),
        read_operation(
            get("/v1/lag", InCluster(See)),
            axum::routing::get(serve_lag),
            "lag",
            "cluster",
            "How stale reads can be, by region, and the state of the replication streams between regions",
            json_body::<LagJson>(LAGS),
            CLUSTER_ERRORS,
        ),
    ]
}

async fn serve_status(State(gateway): GatewayState) -> JsonResult<json::ClusterStatusJson> {
    let status = gateway.cluster().status(v1::StatusRequest {}).await?;
    Ok(Json(json::ClusterStatusJson::from_response(&status)))
}

async fn serve_shards(State(gateway): GatewayState) -> JsonResult<json::ShardMapJson> {
    let all_shards = v1::ShardsRequest { shards: Vec::new() };
    let shards = gateway.cluster().shards(all_shards).await?;
    Ok(Json(json::ShardMapJson::from_response(&shards)))
}

async fn serve_topology(State(gateway): GatewayState) -> JsonResult<json::TopologyJson> {
    let regions = gateway.cluster().regions()?;
    Ok(Json(json::TopologyJson::from_response(&regions)))
}

async fn serve_lag(State(gateway): GatewayState) -> JsonResult<LagJson> {
    let lag = gateway.cluster().lag(v1::LagRequest {}).await?;
    Ok(Json(LagJson::from_response(&lag)))
}

fn process_operations() -> Vec<HttpOperation> {
    let new_process_operation =
        |endpoint, handler, id, summary, response: BodyDescription, errors| HttpOperation {
            endpoint,
            handler,
            description: OperationDescription {
                id,
                tag: "process",
                summary,
                request: None,
                response,
                errors,
            },
        };
    const METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    const TEXT: &str = "text/plain; charset=utf-8";
    vec![
        new_process_operation(
            get("/healthz", Open),
            axum::routing::get(alive),
            "alive",
            "Whether the process is alive",
            text_body(TEXT),
            ErrorFormat::NoErrors,
        ),
        new_process_operation(
            get("/readyz", Open),
            axum::routing::get(super::ready),
            "ready",
            "Whether the process can accept traffic and, if not, why",
            text_body(TEXT),
            ErrorFormat::Atoll(&[ErrorReason::NotReady]),
        ),
        new_process_operation(
            get("/syncz", Open),
            axum::routing::get(super::in_sync),
            "in_sync",
            "Whether the process is ready and its replicas are in sync and, if not, why",
            text_body(TEXT),
            ErrorFormat::Atoll(&[ErrorReason::NotReady]),
        ),
        new_process_operation(
            // Metrics contain the names of projects and services, so they are not public.
            get("/metrics", InCluster(See)),
            axum::routing::get(super::metrics),
            "metrics",
            "Metrics as Prometheus reads them",
            text_body(METRICS),
            ErrorFormat::Atoll(&[ErrorReason::NotReady, ErrorReason::Internal]),
        ),
        new_process_operation(
            get("/openapi.json", Open),
            axum::routing::get(serve_document),
            "openapi",
            "This document",
            json_body_with_schema(json!({ "type": "object", "additionalProperties": true }), &[]),
            ErrorFormat::NoErrors,
        ),
    ]
}

pub const LOOKUPS: &[&str] = &[
    r#"{ "project": "shop", "service": "recommendations_v1", "shared": { "customer_id": 17850 },
        "rows": { "stock_code": ["85123A", "71053", "84406B"] }, "max_staleness": "5s", "deadline": "20ms" }"#,
    r#"{ "project": "shop", "features": ["customer_activity:orders_30d", "customer_activity:spend_30d"],
        "rows": { "customer_id": [17850, 1] }, "event_times": true, "defaults": false }"#,
];
pub const LOOKUP_RESPONSES: &[&str] = &[r#"{
    "rows": 3,
    "features": [
        { "name": "customer_activity:orders_30d", "type": "int64", "shared": true, "values": [4],
          "statuses": ["PRESENT"] },
        { "name": "item_popularity:views_10m", "type": "int64", "values": [120, null, 0],
          "statuses": ["PRESENT", "UNAVAILABLE", "NOT_FOUND"], "defaulted": [2] }
    ],
    "region": "eu", "fetched_from": [], "revision": 42, "stale": false,
    "staleness": { "worst": null, "origins": { "eu": "0.008s", "us": "0.412s", "ap": null } },
    "excluded_regions": [], "token": "AQ==" }"#];

pub const WRITES: &[&str] = &[
    r#"{ "project": "shop", "view": "customer_activity", "ack": "region", "deadline": "200ms",
        "rows": [{ "customer_id": 17850, "event_time": "2026-11-20T10:00:00Z", "orders_30d": 5, "spend_30d": null }] }"#,
    r#"{ "project": "shop", "request_id": "01936f2e-6f00-7000-8000-000000000000", "writes": [
        { "view": "customer_activity", "rows": [{ "customer_id": 17850, "orders_30d": 6 }] },
        { "view": "item_popularity@2", "rows": [{ "stock_code": "85123A", "views_10m": 3 }] }] }"#,
];
pub const WRITE_RESPONSES: &[&str] = &[r#"{
    "request_id": "01936f2e-6f00-7000-8000-000000000000",
    "accepted": 3, "superseded": 1, "superseded_by": "2026-11-20T10:00:00Z", "expired": 1,
    "erased": 0, "duplicates": 0, "uncounted": 0, "first_uncounted": null,
    "rejected": [{ "row": 7, "reason": "EVENT_TIME_IN_FUTURE", "field": "event_time",
        "message": "the event time is more than 5m in the future" }],
    "unknown": [9],
    "region": "eu", "forwarded_to": [], "copies": 2,
    "confirmed": ["eu"], "token": "AQ==" }"#];

pub const DELETES: &[&str] = &[
    r#"{ "project": "shop", "view": "customer_activity", "keys": [{ "customer_id": 17850 }], "event_time": null }"#,
    r#"{ "project": "shop", "entity": "customer", "keys": [{ "customer_id": 17850 }] }"#,
];
pub const DELETE_RESPONSES: &[&str] = &[r#"{
    "request_id": "01936f2e-6f00-7000-8000-000000000000", "accepted": 1, "superseded": 0,
    "superseded_by": null, "expired": 0, "erased": 0, "duplicates": 0, "uncounted": 0, "first_uncounted": null,
    "rejected": [], "unknown": [], "region": "eu", "forwarded_to": [], "copies": 2,
    "confirmed": ["eu"], "token": "AQ==" }"#];

pub const ERASURES: &[&str] =
    &[r#"{ "project": "shop", "entity": "customer", "keys": [{ "customer_id": 12583 }] }"#];
pub const RECEIPTS: &[&str] = &[r#"{
    "request_id": "01936f2e-6f00-7000-8000-000000000000", "revision": 7, "keys": 1, "views": 2,
    "complete": true, "archived": true, "entities_not_erased": [], "views_awaiting_build": [], "regions": [{
        "region": "eu", "unreadable_since": "2026-11-02T10:00:00Z", "erased_from_disks_by": "2026-11-09T10:00:00Z",
        "erased_from_topics_by": null, "erased_from_history_by": "2026-11-09T10:00:00Z" }] }"#];

pub const PLANS: &[&str] =
    &[r#"{ "files": [{ "name": "shop.yaml", "text": "project: shop\n" }], "prune": false }"#];
pub const PLAN_RESPONSES: &[&str] = &[r#"{
    "base_revision": 41, "breaks_readers": false,
    "changes": [{ "action": "create", "project": "shop", "object": "entity customer", "field": "",
        "from": null, "to": null, "breaks_readers": false, "read_by": [], "summary": "create entity customer" }],
    "unlisted": [], "errors": [], "mappings": [], "warnings": [] }"#];
pub const APPLY_RESPONSES: &[&str] = &[r#"{ "revision": 42, "changes": [] }"#];
pub const HISTORIES: &[&str] =
    &[r#"{ "entries": [{ "revision": 42, "applied_at": "2026-11-20T10:00:00Z",
    "author": "anonymous", "changes": ["create entity customer"] }] }"#];
pub const LAGS: &[&str] = &[r#"{
    "region": "eu",
    "origins": { "eu": "0.104s", "us": "0.412s", "ap": null },
    "links": {
        "us": { "shards": { "live": 64 }, "blocked": [] },
        "ap": { "shards": { "live": 61, "blocked": 2, "unknown": 1 },
            "blocked": [{ "reason": "view 7 is not known here yet; the entry is applied once the registry update arrives",
                "shards": 2 }] }
    },
    "outboxes": [{ "regions": ["eu", "us", "ap"], "shards": 64, "entries": 12, "bytes": 3480, "blocked": [] }],
    "excluded_regions": [],
    "nodes": [
        { "node": "eu-1", "reachable": true, "readable_shards": 64, "staleness": "0.104s",
            "origins": { "eu": "0.104s", "us": "0.412s", "ap": null } },
        { "node": "eu-2", "reachable": false, "readable_shards": null, "staleness": null, "origins": {} }
    ] }"#];

/// Generates the OpenAPI document.
pub fn document() -> Value {
    openapi::describe(operations())
}

/// Returns the OpenAPI document, which is generated once.
async fn serve_document(State(_): GatewayState) -> Response {
    static TEXT: OnceLock<String> = OnceLock::new();
    let text = TEXT.get_or_init(|| document().to_string());
    ([(header::CONTENT_TYPE, "application/json")], text.as_str()).into_response()
}
