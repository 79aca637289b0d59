//! HTTP error responses: `{"error": {"code", "reason", "message", "fields"}}`.

use crate::{access::AuditOutcome, grpc::to_status};
use axum::{
    Json,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use datapath::error::ApiError;
use proto::reason::{ErrorReason, GrpcCode, RequestError};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;
use std::time::Duration;

/// When clients should call a process again that cannot answer now.
const NOT_READY_RETRY: Duration = Duration::from_secs(1);

/// The response body of a call that failed.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Error")]
pub struct ErrorBody {
    error: ErrorDetails,
}

/// Why a call was rejected.
#[derive(Debug, Serialize, JsonSchema)]
struct ErrorDetails {
    /// The gRPC code.
    code: String,
    /// The stable name of the error, for programs.
    #[schemars(schema_with = "reasons")]
    reason: String,
    /// What is wrong and what to change, for people.
    message: String,
    /// The fields at fault; empty if no single field is.
    fields: Vec<FieldError>,
}

/// One field at fault.
#[derive(Debug, Serialize, JsonSchema)]
struct FieldError {
    /// The path of the field, for example `rows.customer_id[1]`.
    field: String,
    #[schemars(schema_with = "reasons")]
    reason: String,
    message: String,
}

/// The names of all error reasons.
fn reasons(_: &mut SchemaGenerator) -> Schema {
    let names = ErrorReason::ALL.iter().map(|reason| reason.as_str());
    json_schema!({ "type": "string", "enum": names.collect::<Vec<_>>() })
}

/// An error that is converted into an HTTP response.
#[derive(Debug)]
pub struct HttpError(ApiError);

impl From<ApiError> for HttpError {
    fn from(failure: ApiError) -> Self {
        Self(failure)
    }
}

impl From<RequestError> for HttpError {
    fn from(error: RequestError) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        // For the audit log, which cannot read the response body.
        let outcome = AuditOutcome::from(&self.0);
        let ApiError { reason, message, fields, retry_after } = self.0;
        let status =
            StatusCode::from_u16(reason.http_status()).expect("reasons have valid statuses");
        let mut response =
            error_response(status, code_name(reason.code()), reason.as_str(), &message, &fields);
        response.extensions_mut().insert(outcome);
        response.extensions_mut().insert(reason);
        let wait_until_ready = (reason == ErrorReason::NotReady).then_some(NOT_READY_RETRY);
        if let Some(wait) = retry_after.or(wait_until_ready) {
            // Rounded up to seconds, so that the client does not retry too early.
            let seconds = wait.as_micros().div_ceil(1_000_000).to_string();
            if let Ok(seconds) = HeaderValue::from_str(&seconds) {
                response.headers_mut().insert(header::RETRY_AFTER, seconds);
            }
        }
        response
    }
}

fn error_response(
    status: StatusCode,
    code: &str,
    reason: &str,
    message: &str,
    fields: &[RequestError],
) -> Response {
    let new_field_error = |field: &RequestError| FieldError {
        field: field.field.clone(),
        reason: field.reason.to_string(),
        message: field.message.clone(),
    };
    let error = ErrorDetails {
        code: code.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        fields: fields.iter().map(new_field_error).collect(),
    };
    (status, Json(ErrorBody { error })).into_response()
}

const fn code_name(code: GrpcCode) -> &'static str {
    match code {
        GrpcCode::InvalidArgument => "INVALID_ARGUMENT",
        GrpcCode::DeadlineExceeded => "DEADLINE_EXCEEDED",
        GrpcCode::NotFound => "NOT_FOUND",
        GrpcCode::PermissionDenied => "PERMISSION_DENIED",
        GrpcCode::ResourceExhausted => "RESOURCE_EXHAUSTED",
        GrpcCode::FailedPrecondition => "FAILED_PRECONDITION",
        GrpcCode::Aborted => "ABORTED",
        GrpcCode::Internal => "INTERNAL",
        GrpcCode::Unavailable => "UNAVAILABLE",
        GrpcCode::Unauthenticated => "UNAUTHENTICATED",
    }
}

/// The response for an unknown path. Clients of gRPC that were given the HTTP port get theirs in the
/// form of gRPC.
pub async fn path_not_found(uri: axum::http::Uri, headers: HeaderMap) -> Response {
    let content_type = headers.get(header::CONTENT_TYPE);
    if content_type.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
        let grpc_port = match uri.port_u16() {
            Some(port) => format!("port {}", port.saturating_sub(1)),
            None => "the port before it".to_owned(),
        };
        let message = format!("this port speaks HTTP; gRPC is usually on {grpc_port}");
        let failure = ApiError::new(ErrorReason::InvalidRequest, message);
        return to_status(failure).into_http();
    }
    let message =
        format!("there is no endpoint at {}; /openapi.json lists all endpoints", uri.path());
    error_response(
        StatusCode::NOT_FOUND,
        "NOT_FOUND",
        ErrorReason::InvalidRequest.as_str(),
        &message,
        &[],
    )
}

/// The response for a path that does not support the method.
pub async fn method_not_allowed(method: axum::http::Method, uri: axum::http::Uri) -> Response {
    let message = format!("{} does not support the method {method}", uri.path());
    error_response(
        StatusCode::METHOD_NOT_ALLOWED,
        "INVALID_ARGUMENT",
        ErrorReason::InvalidRequest.as_str(),
        &message,
        &[],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_has_every_reason_with_its_status_and_code() {
        let page = include_str!("../../../docs/reference/http.md");
        for reason in ErrorReason::ALL {
            let name = format!("`{reason}`");
            let numbers = format!("| {} | `{}` |", reason.http_status(), code_name(reason.code()));
            let is_listed = page.lines().any(|row| row.contains(&name) && row.contains(&numbers));
            assert!(is_listed, "docs/reference/http.md has no row with {name} and {numbers}");
        }
    }
}
