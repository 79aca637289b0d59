//! The descriptions of Feast's endpoints for the OpenAPI document. Each endpoint exists under the
//! root and under each project.

use super::{get_online_features, health, materialize, push, write_to_online_store};
use crate::{
    Gateway,
    access::{
        AccessRequirement::{InProject, Open},
        Endpoint,
        Permission::{Read, Write},
    },
    http::operation::{
        BodyDescription, ErrorFormat, HttpOperation, OperationDescription, get,
        json_body_with_schema, object, post, text_body,
    },
};
use axum::routing::MethodRouter;
use datapath::admission::EndpointLoad;
use serde_json::{Map, Value, json};
use std::sync::Arc;

const READ_BODY: &str = r#"{ "entities": { "customer_id": [17850, 1], "stock_code": ["85123A", "71053"] },
    "features": ["customer_activity:orders_30d", "item_popularity:views_10m"], "full_feature_names": false }"#;
const READ_RESPONSE: &str = r#"{ "metadata": { "feature_names": ["customer_id", "orders_30d"] }, "results": [
    { "values": [17850, 1], "statuses": ["PRESENT", "PRESENT"],
      "event_timestamps": ["1970-01-01T00:00:00Z", "1970-01-01T00:00:00Z"] },
    { "values": [5, null], "statuses": ["PRESENT", "NOT_FOUND"],
      "event_timestamps": ["2026-11-20T10:00:00Z", "1970-01-01T00:00:00Z"] }] }"#;
const PUSH_BODY: &str = r#"{ "push_source_name": "customer_activity", "to": "online", "df": {
    "customer_id": [17850], "orders_30d": [5], "event_timestamp": ["2026-11-20T10:00:00Z"] } }"#;
const WRITE_BODY: &str = r#"{ "feature_view_name": "customer_activity", "df": {
    "customer_id": [17850], "orders_30d": [5], "event_timestamp": ["2026-11-20T10:00:00Z"] } }"#;

/// All Feast endpoints.
pub fn operations() -> Vec<HttpOperation> {
    let mut all: Vec<HttpOperation> =
        MATERIALIZE_OPERATIONS.map(|(path, id)| materialize_operation(path, id)).into();
    all.extend(endpoints_at(
        ["/get-online-features", "/push", "/write-to-online-store", "/health"],
        ["feastRead", "feastPush", "feastWrite", "feastHealth"],
    ));
    all.extend(endpoints_at(
        [
            "/feast/{project}/get-online-features",
            "/feast/{project}/push",
            "/feast/{project}/write-to-online-store",
            "/feast/{project}/health",
        ],
        ["feastProjectRead", "feastProjectPush", "feastProjectWrite", "feastProjectHealth"],
    ));
    all
}

/// The paths that `feast materialize` and `feast materialize-incremental` call, and their operation
/// ids.
const MATERIALIZE_OPERATIONS: [(&str, &str); 4] = [
    ("/materialize", "feastMaterialize"),
    ("/materialize-incremental", "feastMaterializeIncremental"),
    ("/feast/{project}/materialize", "feastProjectMaterialize"),
    ("/feast/{project}/materialize-incremental", "feastProjectMaterializeIncremental"),
];

fn materialize_operation(path: &'static str, id: &'static str) -> HttpOperation {
    HttpOperation {
        endpoint: post(path, Open),
        handler: axum::routing::post(materialize),
        description: OperationDescription {
            id,
            tag: "feast",
            summary: "Feast: not supported; the response says how to load rows instead",
            request: None,
            response: text_body("text/plain"),
            errors: ErrorFormat::Feast,
        },
    }
}

/// The four endpoints at these paths, with these operation ids.
fn endpoints_at(
    [read_path, push_path, write_path, health_path]: [&'static str; 4],
    ids: [&'static str; 4],
) -> Vec<HttpOperation> {
    vec![
        post_operation(
            post(read_path, InProject(Read)).with_load(EndpointLoad::Lookup),
            axum::routing::post(get_online_features),
            ids[0],
            "Feast: reads features of entities, column by column",
            json_body_with_schema(read_schema(), &[READ_BODY]),
            json_body_with_schema(read_response_schema(), &[READ_RESPONSE]),
        ),
        post_operation(
            post(push_path, InProject(Write)).with_load(EndpointLoad::Write),
            axum::routing::post(push),
            ids[1],
            "Feast: writes rows to a push source, which has the name of its view",
            json_body_with_schema(write_schema("push_source_name"), &[PUSH_BODY]),
            text_body("text/plain"),
        ),
        post_operation(
            post(write_path, InProject(Write)).with_load(EndpointLoad::Write),
            axum::routing::post(write_to_online_store),
            ids[2],
            "Feast: writes rows to a feature view",
            json_body_with_schema(write_schema("feature_view_name"), &[WRITE_BODY]),
            json_body_with_schema(json!({ "type": "null" }), &[]),
        ),
        HttpOperation {
            endpoint: get(health_path, Open),
            handler: axum::routing::get(health),
            description: OperationDescription {
                id: ids[3],
                tag: "feast",
                summary: "Feast: whether the process can accept traffic",
                request: None,
                response: text_body("text/plain"),
                errors: ErrorFormat::Feast,
            },
        },
    ]
}

fn post_operation(
    endpoint: Endpoint,
    handler: MethodRouter<Arc<Gateway>>,
    id: &'static str,
    summary: &'static str,
    request: BodyDescription,
    response: BodyDescription,
) -> HttpOperation {
    HttpOperation {
        endpoint,
        handler,
        description: OperationDescription {
            id,
            tag: "feast",
            summary,
            request: Some(request),
            response,
            errors: ErrorFormat::Feast,
        },
    }
}

fn read_schema() -> Value {
    json!({
        "type": "object",
        "required": ["entities"],
        "properties": {
            "entities": { "type": "object", "additionalProperties": { "type": "array" },
                "description": "A list for each join key, of equal lengths" },
            "feature_service": { "type": ["string", "null"] },
            "features": { "type": "array", "items": { "type": "string" },
                "description": "\"view:feature\" or \"view@v2:feature\"" },
            "full_feature_names": { "type": ["boolean", "string", "integer"], "default": false },
            "include_feature_view_version_metadata": { "type": "boolean", "default": false },
        },
        "additionalProperties": true,
    })
}

fn read_response_schema() -> Value {
    let texts = || json!({ "type": "array", "items": { "type": "string" } });
    let status = json!({ "enum": ["PRESENT", "NULL_VALUE", "NOT_FOUND", "OUTSIDE_MAX_AGE"] });
    let column = object(&[
        ("values", json!({ "type": "array" })),
        ("statuses", json!({ "type": "array", "items": status })),
        ("event_timestamps", texts()),
    ]);
    object(&[
        ("metadata", object(&[("feature_names", texts())])),
        ("results", json!({ "type": "array", "items": column })),
    ])
}

fn write_schema(name: &str) -> Value {
    json!({
        "type": "object",
        "required": [name, "df"],
        "properties": {
            name: { "type": "string" },
            "df": { "type": "object", "additionalProperties": { "type": "array" },
                "description": "Columns of one length: join keys, features, event_timestamp" },
            "to": { "type": "string", "default": "online" },
            "allow_registry_cache": { "type": "boolean", "default": true },
            "transform_on_write": { "type": "boolean", "default": true },
        },
        "additionalProperties": true,
    })
}

/// Returns the error responses of Feast's endpoints after access control. `error` is the schema of
/// Atoll's own error body, which a gateway returns while it has not loaded the tokens yet.
pub fn error_responses(error: &Value) -> Map<String, Value> {
    let exception = json!({ "type": "string",
        "description": "A message, or a Feast exception as JSON: module, class, message" });
    let mut detail = object(&[
        ("type", json!({ "type": "string" })),
        ("loc", json!({ "type": "array" })),
        ("msg", json!({ "type": "string" })),
        ("input", json!(true)),
    ]);
    detail["properties"]["ctx"] = json!({ "type": "object", "additionalProperties": true });
    let body = object(&[("detail", json!({ "type": "array", "items": detail }))]);
    let statuses = [
        (400, "The request is invalid (500 if feast.compat is python)"),
        (404, "A project, view, feature or service does not exist"),
        (408, "The request body arrived too slowly"),
        (409, "The definitions have changed meanwhile"),
        (412, "This region does not hold the view, or the process is not a gateway"),
        (422, "The body is invalid"),
        (429, "Too many requests; try again"),
        (500, "Feature names collide, or, if feast.compat is python, the request is invalid"),
        (501, "Atoll does not materialize features"),
        (503, "Rows cannot be read or written now; try again"),
        (504, "The deadline was exceeded"),
    ];
    let response = |(status, description): (u16, &str)| {
        let schema = match status {
            503 => json!({ "oneOf": [exception, body, error] }),
            _ => json!({ "oneOf": [exception, body] }),
        };
        let content = json!({ "application/json": { "schema": schema } });
        (status.to_string(), json!({ "description": description, "content": content }))
    };
    statuses.into_iter().map(response).collect()
}
