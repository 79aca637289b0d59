//! Describes the request, response and errors of an endpoint for the OpenAPI document.

use crate::access::{AccessRequirement, AuditLogging, Endpoint};
use axum::routing::MethodRouter;
use datapath::admission::EndpointLoad;
use proto::reason::ErrorReason;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Value, json};
use std::sync::Arc;

/// One endpoint: its access control, handler and description.
pub(super) struct HttpOperation {
    /// The method, the path with parameters in braces, and the access that it requires.
    pub endpoint: Endpoint,
    pub handler: MethodRouter<Arc<crate::Gateway>>,
    pub description: OperationDescription,
}

/// The description of one endpoint.
pub(super) struct OperationDescription {
    pub id: &'static str,
    pub tag: &'static str,
    pub summary: &'static str,
    pub request: Option<BodyDescription>,
    pub response: BodyDescription,
    /// The errors, in addition to those of the
    /// [`AccessRequirement`](crate::access::AccessRequirement).
    pub errors: ErrorFormat,
}

/// An endpoint with the method `GET`.
pub(super) const fn get(path: &'static str, requirement: AccessRequirement) -> Endpoint {
    Endpoint {
        method: "GET",
        path,
        requirement,
        audit_logging: AuditLogging::Skip,
        load: EndpointLoad::Unrestricted,
    }
}

/// An endpoint with the method `POST`.
pub(super) const fn post(path: &'static str, requirement: AccessRequirement) -> Endpoint {
    Endpoint { method: "POST", ..get(path, requirement) }
}

/// Records the endpoint's calls in the audit log.
pub(super) const fn with_audit_log(endpoint: Endpoint) -> Endpoint {
    Endpoint { audit_logging: AuditLogging::Record, ..endpoint }
}

/// The description of a request or response body.
pub(super) struct BodyDescription {
    pub media: &'static str,
    pub schema: BodySchema,
    /// Examples in JSON; empty for other media types.
    pub examples: &'static [&'static str],
    /// Binary forms of the same body that the header `Accept` can select: the media type of each, and
    /// its description.
    pub binary_forms: &'static [(&'static str, &'static str)],
}

/// The source of a body's schema.
pub(super) enum BodySchema {
    /// Generated from the type that is parsed or serialized.
    Type(fn(&mut SchemaGenerator) -> Schema),
    /// Written by hand for bodies without a type. Tests compare it with real responses.
    Handwritten(Value),
}

/// The error responses of an endpoint.
pub(super) enum ErrorFormat {
    /// Atoll's error body; each reason has its status.
    Atoll(&'static [ErrorReason]),
    /// The same, but if no row of a write was accepted, the body is that of a successful response.
    Write(&'static [ErrorReason]),
    /// The errors of Feast's feature server.
    Feast,
    /// The endpoint never fails.
    NoErrors,
}

const JSON: &str = "application/json";

/// A JSON body with the schema of the type `T`.
pub(super) fn json_body<T: JsonSchema>(examples: &'static [&'static str]) -> BodyDescription {
    BodyDescription {
        media: JSON,
        schema: BodySchema::Type(SchemaGenerator::subschema_for::<T>),
        examples,
        binary_forms: &[],
    }
}

/// A JSON body with a schema that is written by hand.
pub(super) fn json_body_with_schema(
    schema: Value,
    examples: &'static [&'static str],
) -> BodyDescription {
    BodyDescription {
        media: JSON,
        schema: BodySchema::Handwritten(schema),
        examples,
        binary_forms: &[],
    }
}

/// A text body.
pub(super) fn text_body(media: &'static str) -> BodyDescription {
    BodyDescription {
        media,
        schema: BodySchema::Handwritten(json!({ "type": "string" })),
        examples: &[],
        binary_forms: &[],
    }
}

/// Adds binary forms to the description of a response.
pub(super) fn with_binary_forms(
    body: BodyDescription,
    binary_forms: &'static [(&'static str, &'static str)],
) -> BodyDescription {
    BodyDescription { binary_forms, ..body }
}

/// The schema of an object with these properties, all of them required.
pub(super) fn object(properties: &[(&str, Value)]) -> Value {
    let required: Vec<&str> = properties.iter().map(|(name, _)| *name).collect();
    let properties: serde_json::Map<String, Value> =
        properties.iter().map(|(name, schema)| ((*name).to_owned(), schema.clone())).collect();
    json!({ "type": "object", "properties": properties, "required": required })
}
