//! The error that rejects an entire call: a reason, a message, the fields at fault, and when to
//! retry.

use proto::{
    panic_guard::{DecoderPanicError, catch_decoder_panic},
    reason::{ErrorReason, RequestError},
};
use std::time::Duration;

/// Why a call was rejected. The servers turn it into a gRPC status or an HTTP error body.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The machine-readable reason.
    pub reason: ErrorReason,
    /// Tells a person what is wrong and what to change.
    pub message: String,
    /// The fields at fault; empty if no single field is.
    pub fields: Vec<RequestError>,
    /// How long to wait before a retry, if a retry can succeed.
    pub retry_after: Option<Duration>,
}

impl ApiError {
    /// Rejects the entire call.
    pub fn new(reason: ErrorReason, message: impl Into<String>) -> Self {
        RequestError::new(reason, message).into()
    }

    /// Rejects the call because of one field.
    pub fn for_field(
        reason: ErrorReason,
        field: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        RequestError::for_field(reason, field, message).into()
    }

    /// Reports a bug in Atoll: an invariant between two components is broken.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorReason::Internal, message)
    }

    /// Tells the caller to retry after `wait`.
    #[must_use]
    pub fn retry_after(mut self, wait: Duration) -> Self {
        self.retry_after = Some(wait);
        self
    }
}

/// Runs a decoder of a request, and refuses the request if the decoder panics.
pub fn guard<T, E: From<ApiError>>(decode: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    catch_decoder_panic(decode).map_err(ApiError::from)?
}

impl From<DecoderPanicError> for ApiError {
    fn from(panic: DecoderPanicError) -> Self {
        Self::new(ErrorReason::InvalidRequest, panic.to_string())
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        let RequestError { reason, ref message, ref field } = error;
        let message = message.clone();
        let at_field = !field.is_empty();
        let fields = if at_field { vec![error] } else { Vec::new() };
        Self { reason, message, fields, retry_after: None }
    }
}
