//! `GET /openapi.json`: the OpenAPI 3.1 document, generated from the list of endpoints.

use super::{
    error::ErrorBody,
    operation::{BodyDescription, BodySchema, ErrorFormat, HttpOperation},
    write::WriteJsonResponse,
};
use crate::access::AccessRequirement;
use proto::reason::ErrorReason;
use schemars::{SchemaGenerator, generate::SchemaSettings};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// Generates the OpenAPI document of these endpoints.
pub(super) fn describe(operations: Vec<HttpOperation>) -> Value {
    let mut schemas = SchemaGenerators::new();
    let error = schemas.responses.subschema_for::<ErrorBody>().to_value();
    let mut paths = Map::new();
    for operation in operations {
        let endpoint = operation.endpoint;
        let path_item = paths.entry(endpoint.path).or_insert_with(|| json!({}));
        path_item[endpoint.method.to_lowercase()] =
            describe_operation(&operation, &error, &mut schemas);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Atoll",
            "version": env!("CARGO_PKG_VERSION"),
            "summary": "A feature database for personalisation",
            "description": ABOUT,
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "servers": [{ "url": "/", "description": "The gateway that serves this document" }],
        "tags": TAGS.iter().map(|(name, about)| json!({ "name": name, "description": about })).collect::<Vec<_>>(),
        "paths": paths,
        "components": {
            "schemas": schemas.finish(),
            "securitySchemes": { BEARER: { "type": "http", "scheme": "bearer", "description": TOKENS } },
        },
    })
}

const ABOUT: &str = "Values in JSON: integers are exact numbers (strings are accepted), NaN, Infinity and -Infinity \
    are strings, bytes are base64, timestamps are RFC 3339 and never numbers, lists and \
    vectors are arrays, durations are a number and us, ms, s, m, h or d. Bodies are read as JSON whatever their \
    Content-Type says. An unknown path returns 404 and a wrong method 405, both with the error body.";

/// The name of the security scheme.
const BEARER: &str = "token";
const TOKENS: &str = "A token of the cluster, as `atoll token create` prints it. A cluster without access control \
    needs none.";

const TAGS: &[(&str, &str)] = &[
    ("features", "Lookups, writes and deletions of features"),
    ("registry", "Definitions of projects, entities, views and services"),
    ("cluster", "Nodes, shards and the staleness of reads"),
    ("admin", "The administrative calls of `proto/atoll/v1/admin.proto`"),
    ("process", "Health, metrics and this document"),
    ("feast", "The API of Feast's feature server, for Feast clients"),
];

/// Requests and responses need different schemas: a field that a request may omit is always present
/// in a response.
struct SchemaGenerators {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl SchemaGenerators {
    fn new() -> Self {
        let settings = || {
            SchemaSettings::draft2020_12().with(|settings| {
                settings.definitions_path = "/components/schemas".into();
                settings.meta_schema = None;
            })
        };
        Self {
            requests: settings().for_deserialize().into_generator(),
            responses: settings().for_serialize().into_generator(),
        }
    }

    fn finish(mut self) -> Map<String, Value> {
        let mut all = self.requests.take_definitions(true);
        all.extend(self.responses.take_definitions(true));
        all.extend(super::admin::schemas());
        all
    }
}

fn describe_operation(
    operation: &HttpOperation,
    error: &Value,
    schemas: &mut SchemaGenerators,
) -> Value {
    let HttpOperation { endpoint, description: operation_description, .. } = operation;
    let mut responses = Map::new();
    let body = describe_content(&operation_description.response, &mut schemas.responses);
    responses.insert("200".into(), json!({ "description": "Done", "content": body }));
    let access_errors = access_reasons(endpoint.requirement);
    match operation_description.errors {
        ErrorFormat::Atoll(reasons) => {
            responses.extend(error_responses(&[access_errors, reasons].concat(), error));
        }
        ErrorFormat::Write(reasons) => {
            responses.extend(error_responses(&[access_errors, reasons].concat(), error));
            let written = responses["200"]["content"]["application/json"]["schema"].clone();
            let status = WriteJsonResponse::STATUS_WITHOUT_ACCEPTED_ROWS;
            responses[status.as_str()]["content"]["application/json"]["schema"] =
                json!({ "anyOf": [error, written] });
        }
        ErrorFormat::Feast => {
            responses.extend(super::feast::error_responses(error));
            // Access control comes first and returns Atoll's own error body.
            responses.extend(error_responses(access_errors, error));
        }
        ErrorFormat::NoErrors => {}
    }
    let mut result = json!({
        "operationId": operation_description.id,
        "tags": [operation_description.tag],
        "summary": operation_description.summary,
        "description": endpoint.requirement.to_string(),
        "security": security(endpoint.requirement),
        "responses": responses,
    });
    if let Some(description) = &operation_description.request {
        let body = describe_content(description, &mut schemas.requests);
        result["requestBody"] = json!({ "required": true, "content": body });
    }
    let parameters = parameters(endpoint.path);
    if !parameters.is_empty() {
        result["parameters"] = parameters.into();
    }
    result
}

fn security(requirement: AccessRequirement) -> Value {
    match requirement {
        AccessRequirement::Open => json!([]),
        AccessRequirement::Token
        | AccessRequirement::InProject(_)
        | AccessRequirement::InCluster(_) => {
            json!([{ BEARER: [] }])
        }
    }
}

/// The errors that access control returns for an endpoint.
const fn access_reasons(requirement: AccessRequirement) -> &'static [ErrorReason] {
    match requirement {
        AccessRequirement::Open => &[],
        AccessRequirement::Token => &[ErrorReason::Unauthenticated],
        AccessRequirement::InProject(_) | AccessRequirement::InCluster(_) => {
            &[ErrorReason::Unauthenticated, ErrorReason::Forbidden]
        }
    }
}

fn describe_content(content: &BodyDescription, generator: &mut SchemaGenerator) -> Value {
    let schema = match &content.schema {
        BodySchema::Type(make) => make(generator).to_value(),
        BodySchema::Handwritten(schema) => schema.clone(),
    };
    let mut body = json!({ "schema": schema });
    let numbered_examples = content.examples.iter().enumerate().map(|(index, text)| {
        let value: Value = serde_json::from_str(text).expect("examples are JSON");
        (format!("example{}", index + 1), json!({ "value": value }))
    });
    let examples: Map<String, Value> = numbered_examples.collect();
    if !examples.is_empty() {
        body["examples"] = examples.into();
    }
    let mut by_media = Map::new();
    by_media.insert(content.media.to_owned(), body);
    for (media, description) in content.binary_forms {
        let schema = json!({ "description": description });
        by_media.insert((*media).to_owned(), json!({ "schema": schema }));
    }
    by_media.into()
}

/// Returns one response for each status. Its description lists the reasons with this status.
fn error_responses(reasons: &[ErrorReason], error: &Value) -> Map<String, Value> {
    let mut by_status: BTreeMap<u16, Vec<&str>> = BTreeMap::new();
    for reason in reasons {
        let reasons_of_status = by_status.entry(reason.http_status()).or_default();
        reasons_of_status.push(reason.as_str());
    }
    let new_response = |(status, reasons): (u16, Vec<&str>)| {
        let description = format!("Refused: {}", reasons.join(", "));
        let mut response = json!({
            "description": description,
            "content": { "application/json": { "schema": error } },
        });
        if status == 429 || status == 503 {
            let header = json!({ "description": "Seconds to wait before a retry", "schema": { "type": "integer" } });
            response["headers"] = json!({ "Retry-After": header });
        }
        (status.to_string(), response)
    };
    by_status.into_iter().map(new_response).collect()
}

fn parameters(path: &str) -> Vec<Value> {
    path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
        .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }))
        .collect()
}
