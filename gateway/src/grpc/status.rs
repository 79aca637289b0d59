//! Converts between gRPC's headers and the gateway's types: errors become statuses with
//! machine-readable details, and timeout headers become durations.

use axum::http::HeaderMap;
use datapath::error::ApiError;
use proto::reason::GrpcCode;
use std::{collections::HashMap, time::Duration};
use tonic::Status;
use tonic_types::{ErrorDetails, StatusExt};

/// The domain in [`tonic_types::ErrorInfo`].
const DOMAIN: &str = "atoll";
/// A status travels in headers, and contains its message twice. Most gRPC libraries accept only 8 KB
/// of headers, and some fail all calls of a connection that exceeds them.
const MAX_MESSAGE_BYTES: usize = 2_000;
const MAX_FIELD_BYTES: usize = 400;

/// Builds the status of an error: its code, `ErrorInfo` with the reason, `BadRequest` with the
/// fields at fault, and `RetryInfo`.
pub fn to_status(failure: ApiError) -> Status {
    let mut details =
        ErrorDetails::with_error_info(failure.reason.as_str(), DOMAIN, HashMap::new());
    for field in &failure.fields {
        details.add_bad_request_violation(
            shorten(&field.field, MAX_FIELD_BYTES),
            shorten(&field.message, MAX_FIELD_BYTES),
        );
    }
    if let Some(wait) = failure.retry_after {
        details.set_retry_info(Some(wait));
    }
    let message = shorten(&failure.message, MAX_MESSAGE_BYTES);
    Status::with_error_details(to_grpc_code(failure.reason.code()), message, details)
}

/// Leaves out the middle of a long text, since a message ends with its advice.
fn shorten(text: &str, max_bytes: usize) -> String {
    // A header needs three bytes for each byte that is not ASCII.
    let max_bytes = if text.is_ascii() { max_bytes } else { max_bytes * 2 / 3 };
    if text.len() <= max_bytes {
        return text.to_owned();
    }
    let head = &text[..text.floor_char_boundary(max_bytes / 2)];
    let tail = &text[text.ceil_char_boundary(text.len() - max_bytes / 2)..];
    format!("{head} ... {tail}")
}

/// Converts a code to tonic's type.
pub fn to_grpc_code(code: GrpcCode) -> tonic::Code {
    match code {
        GrpcCode::InvalidArgument => tonic::Code::InvalidArgument,
        GrpcCode::DeadlineExceeded => tonic::Code::DeadlineExceeded,
        GrpcCode::NotFound => tonic::Code::NotFound,
        GrpcCode::PermissionDenied => tonic::Code::PermissionDenied,
        GrpcCode::ResourceExhausted => tonic::Code::ResourceExhausted,
        GrpcCode::FailedPrecondition => tonic::Code::FailedPrecondition,
        GrpcCode::Aborted => tonic::Code::Aborted,
        GrpcCode::Internal => tonic::Code::Internal,
        GrpcCode::Unavailable => tonic::Code::Unavailable,
        GrpcCode::Unauthenticated => tonic::Code::Unauthenticated,
    }
}

/// Parses the timeout in the call's `grpc-timeout` header. Returns `None` if it is missing or
/// invalid.
pub(super) fn parse_timeout(headers: &HeaderMap) -> Option<Duration> {
    parse_duration(headers.get("grpc-timeout")?.to_str().ok()?)
}

/// Parses the timeout for each request of a stream. It has the format of `grpc-timeout`, which limits
/// the whole stream.
pub(super) fn parse_request_timeout(headers: &HeaderMap) -> Option<Duration> {
    parse_duration(headers.get("atoll-request-timeout")?.to_str().ok()?)
}

fn parse_duration(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    // The gRPC protocol allows at most 8 digits.
    let amount: u64 = digits.parse().ok().filter(|_| digits.len() <= 8)?;
    Some(match unit {
        "H" => Duration::from_secs(amount * 3_600),
        "M" => Duration::from_secs(amount * 60),
        "S" => Duration::from_secs(amount),
        "m" => Duration::from_millis(amount),
        "u" => Duration::from_micros(amount),
        "n" => Duration::from_nanos(amount),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;
    use proto::reason::{ErrorReason, RequestError};
    use std::time::Duration;

    #[test]
    fn status_that_repeats_a_long_name_fits_into_the_headers_of_any_client() {
        for name in ["x".repeat(10_000), "ü".repeat(10_000), "view:feature, ".repeat(1_000)] {
            let message = format!("there is no service {name}; check its name");
            let status = to_status(ApiError::for_field(ErrorReason::UnknownService, name, message));
            assert!(status.message().ends_with("; check its name"));
            let mut headers = HeaderMap::new();
            status.add_header(&mut headers).unwrap();
            assert!(headers.values().map(HeaderValue::len).sum::<usize>() < 7_900);
        }
    }

    #[test]
    fn status_has_reason_fields_and_retry_delay() {
        let error =
            RequestError::for_field(ErrorReason::NearlyFull, "writes", "the store is nearly full");
        let status = to_status(ApiError::from(error).retry_after(Duration::from_secs(2)));
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        let details = status.get_error_details();
        let info = details.error_info().unwrap();
        assert_eq!((info.reason.as_str(), info.domain.as_str()), ("NEARLY_FULL", "atoll"));
        assert_eq!(details.bad_request().unwrap().field_violations[0].field, "writes");
        assert_eq!(details.retry_info().unwrap().retry_delay, Some(Duration::from_secs(2)));
    }
}
