//! Lists every HTTP endpoint of the gateway. The router, `/openapi.json` and access control are all
//! built from this list, so every endpoint must declare the access that it requires.

use super::{
    cluster, examples, feast, lookup,
    lookup_format::LookupFormat,
    lookup_response::LookupResponseBody,
    openapi,
    operation::{
        BodyDescription, ErrorFormat, HttpOperation, OperationDescription, get, json_body,
        json_body_with_schema, post, text_body, with_audit_log, with_binary_forms,
    },
    registry, static_responses, write,
};
use crate::{
    Gateway,
    access::{
        AccessRequirement::{InCluster, InProject, Open},
        Endpoint,
        Permission::{Define, Read, See, Write},
    },
    admission::EndpointLoad,
    cluster::{json, lag_json::LagJson},
};
use axum::routing::MethodRouter;
use proto::reason::ErrorReason;
use serde_json::json;
use std::sync::Arc;

/// Errors that any call can return, for example when the gateway is overloaded or not ready.
macro_rules! reasons {
    ($($reason:ident)*) => {
        &[
            ErrorReason::Overloaded, ErrorReason::NotReady, ErrorReason::Internal,
            $(ErrorReason::$reason),*
        ]
    };
}

/// Additional errors that any call with a body can return.
macro_rules! body_reasons {
    ($($reason:ident)*) => { reasons!(InvalidRequest TooLarge TooSlow Quota Deadline $($reason)*) };
}

pub const LOOKUP_ERRORS: &[ErrorReason] = body_reasons!(
    UnknownProject UnknownView UnknownFeature UnknownService WrongType MissingKey UnequalLengths TooManyRows Stale
    TokenUnknown NotHeldHere NotAGateway NoPrimary Damaged NotAcceptable
);
pub const WRITE_ERRORS: &[ErrorReason] = body_reasons!(
    UnknownProject UnknownView UnknownFeature UnknownEntity WrongType MissingKey UnequalLengths TooManyRows
    EventTimeInFuture EventTimeTooOld Stale TokenUnknown NotHeldHere NotAGateway RequestIdExpired RequestIdReused
    NearlyFull NoPrimary
    UnderReplicated Damaged
);
const DEFINITION_CHANGE_ERRORS: &[ErrorReason] = body_reasons!(
    UnknownProject UnknownView UnknownFeature UnknownService UnknownEntity InvalidDefinition RevisionChanged
    IncompatibleChange NoGlobalQuorum RequestIdReused
);
const DEFINITION_READ_ERRORS: &[ErrorReason] =
    reasons!(UnknownProject UnknownView UnknownService UnknownEntity);
const CLUSTER_ERRORS: &[ErrorReason] = reasons!(Deadline);

/// All endpoints, in the order of the OpenAPI document.
#[must_use]
pub(super) fn operations() -> Vec<HttpOperation> {
    let mut all = feature_operations();
    all.extend(registry_operations());
    all.extend(cluster_operations());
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
                request: Some(json_body::<lookup::LookupBody>(examples::LOOKUPS)),
                response: with_binary_forms(
                    json_body::<LookupResponseBody<'static>>(examples::LOOKUP_RESPONSES),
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
                request: Some(json_body::<write::WriteBody>(examples::WRITES)),
                response: json_body::<write::WriteResponseBody<'static>>(examples::WRITE_RESPONSES),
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
                request: Some(json_body::<write::DeleteBody>(examples::DELETES)),
                response: json_body::<write::WriteResponseBody<'static>>(
                    examples::DELETE_RESPONSES,
                ),
                errors: ErrorFormat::Write(WRITE_ERRORS),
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
            json_body::<registry::DefinitionsBody>(examples::PLANS),
            json_body_with_schema(registry::schema::plan_schema(), examples::PLAN_RESPONSES),
        ),
        new_change_operation(
            with_audit_log(post("/v1/registry/apply", InProject(Define))),
            axum::routing::post(registry::apply),
            "apply",
            "Applies the difference between definition files and the registry: all of it in one revision, or nothing",
            json_body::<registry::DefinitionsBody>(examples::PLANS),
            json_body_with_schema(registry::schema::apply_schema(), examples::APPLY_RESPONSES),
        ),
        read_operation(
            get("/v1/registry/history", InCluster(See)),
            axum::routing::get(registry::history),
            "history",
            "registry",
            "The changes of the registry, newest first",
            json_body_with_schema(registry::schema::history_schema(), examples::HISTORIES),
            DEFINITION_READ_ERRORS,
        ),
        read_operation(
            // The response contains only the projects that the caller may see.
            get("/v1/registry/projects", InProject(See)),
            axum::routing::get(registry::projects),
            "listProjects",
            "registry",
            "The projects",
            json_body_with_schema(registry::schema::list_schema(), &[]),
            DEFINITION_READ_ERRORS,
        ),
        read_operation(
            get("/v1/registry/projects/{project}", InProject(See)),
            axum::routing::get(registry::objects),
            "listObjects",
            "registry",
            "The entities, views and services of a project",
            json_body_with_schema(registry::schema::list_schema(), &[]),
            DEFINITION_READ_ERRORS,
        ),
        read_operation(
            get("/v1/registry/projects/{project}/{name}", InProject(See)),
            axum::routing::get(registry::object),
            "getObject",
            "registry",
            "An entity, view or service; a view may be named with its version",
            json_body_with_schema(registry::schema::object_schema(), &[]),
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
            axum::routing::get(cluster::status),
            "status",
            "cluster",
            "Nodes, Raft groups, and which data could still be lost",
            json_body::<json::ClusterStatusJson>(&[]),
            CLUSTER_ERRORS,
        ),
        read_operation(
            get("/v1/shards", InCluster(See)),
            axum::routing::get(cluster::shards),
            "shards",
            "cluster",
            "The shard map of the region",
            json_body::<json::ShardMapJson>(&[]),
            CLUSTER_ERRORS,
        ),
        read_operation(
            get("/v1/topology", InCluster(See)),
            axum::routing::get(cluster::topology),
            "topology",
            "cluster",
            "Regions with their states, and gateways",
            json_body::<json::TopologyJson>(&[]),
            CLUSTER_ERRORS,
        ),
        read_operation(
            get("/v1/lag", InCluster(See)),
            axum::routing::get(cluster::lag),
            "lag",
            "cluster",
            "How stale reads can be, by region, and the state of the replication streams between regions",
            json_body::<LagJson>(examples::LAGS),
            CLUSTER_ERRORS,
        ),
    ]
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
            axum::routing::get(static_responses::alive),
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
            axum::routing::get(openapi::serve),
            "openapi",
            "This document",
            json_body_with_schema(
                json!({ "type": "object", "additionalProperties": true }),
                &[],
            ),
            ErrorFormat::NoErrors,
        ),
    ]
}
