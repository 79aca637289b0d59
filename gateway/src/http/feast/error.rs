//! Errors in the form of Feast's server: a JSON string that contains an exception, or the
//! validation details of a body.

use crate::FeastCompatibility;
use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use datapath::error::ApiError;
use proto::reason::RequestError;
use serde_json::{Value, json};

/// Why a request was rejected.
#[derive(Debug)]
pub enum FeastError {
    /// The body is invalid. Contains the validation details.
    Body(Vec<Value>),
    /// An exception class of Feast, which its client raises again.
    Feast { status: StatusCode, class: &'static str, message: String },
    /// Any other exception. `status` is the one of the specification; the Python server returns
    /// 500.
    Other { status: StatusCode, message: String },
    /// An error with the same status in both modes.
    Internal { status: StatusCode, message: String },
}

impl FeastError {
    /// An error without an exception class of Feast, with the same status in both modes.
    pub fn text(status: StatusCode, message: impl Into<String>) -> Self {
        let message = message.into();
        Self::Internal { status, message }
    }

    /// An error of the caller for which the Python server raises an internal exception.
    pub fn caller(message: impl ToString) -> Self {
        Self::Other { status: StatusCode::BAD_REQUEST, message: message.to_string() }
    }

    /// An exception class of Feast.
    pub fn feast(status: StatusCode, class: &'static str, message: impl Into<String>) -> Self {
        Self::Feast { status, class, message: message.into() }
    }

    pub fn into_response(self, compat: FeastCompatibility) -> Response {
        match self {
            Self::Body(details) => {
                let body = json!({ "detail": details });
                (StatusCode::UNPROCESSABLE_ENTITY, Json(body)).into_response()
            }
            Self::Feast { status, class, message } => {
                // Formatted as in Python, including spaces and order; the client parses it as JSON.
                let exception = format!(
                    "{{\"module\": \"feast.errors\", \"class\": \"{class}\", \"message\": {}}}",
                    Value::String(message)
                );
                (status, Json(exception)).into_response()
            }
            Self::Other { status, message } => {
                let status = match compat {
                    FeastCompatibility::Spec => status,
                    FeastCompatibility::Python => StatusCode::INTERNAL_SERVER_ERROR,
                };
                (status, Json(message)).into_response()
            }
            Self::Internal { status, message } => (status, Json(message)).into_response(),
        }
    }
}

/// Converts an error of the gateway. Errors of the caller become exceptions; all others keep their
/// status.
impl From<RequestError> for FeastError {
    fn from(error: RequestError) -> Self {
        ApiError::from(error).into()
    }
}

impl From<ApiError> for FeastError {
    fn from(failure: ApiError) -> Self {
        let status = StatusCode::from_u16(failure.reason.http_status())
            .expect("reasons have valid statuses");
        let message = format!("{} [{}]", failure.message, failure.reason);
        if status == StatusCode::BAD_REQUEST {
            Self::Other { status, message }
        } else {
            Self::Internal { status, message }
        }
    }
}
