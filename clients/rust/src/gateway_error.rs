//! The errors of a client: it cannot be created, or a gateway refused a call. A refusal is read
//! from the gRPC status and its details.

use crate::gateway_address::GatewayAddress;
use net::tls::CredentialsError;
use proto::reason::{CallerAction, ErrorReason};
use std::time::Duration;
use tonic::{Code, Status};
use tonic_types::StatusExt;

/// A gateway refused a call. The text is one line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_line())]
pub struct GatewayError {
    pub code: Code,
    /// The machine-readable reason. `None` if the answer did not come from an Atoll gateway.
    pub reason: Option<String>,
    /// For people: what is wrong and what to change.
    pub message: String,
    /// The invalid fields.
    pub fields: Vec<FieldError>,
    /// When to retry, if the gateway advises it.
    pub retry_after: Option<Duration>,
}

/// One invalid field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldError {
    /// The field's path.
    pub field: String,
    /// What is wrong with it.
    pub message: String,
}

impl GatewayError {
    /// Reads a status with its details.
    pub fn from_status(status: &Status) -> Self {
        let details = status.get_error_details();
        let fields = details.bad_request().map_or_else(Vec::new, |bad| {
            bad.field_violations
                .iter()
                .map(|violation| FieldError {
                    field: violation.field.clone(),
                    message: violation.description.clone(),
                })
                .collect()
        });
        Self {
            code: status.code(),
            reason: details.error_info().map(|info| info.reason.clone()),
            message: status.message().to_owned(),
            fields,
            retry_after: details.retry_info().and_then(|retry| retry.retry_delay),
        }
    }

    /// Returns the reason if this version knows it.
    pub fn known_reason(&self) -> Option<ErrorReason> {
        ErrorReason::from_name(self.reason.as_deref()?)
    }

    /// Returns what the caller should do. Without a known reason, the status code decides.
    pub fn action(&self) -> CallerAction {
        match (self.known_reason(), self.code) {
            (Some(reason), _) => reason.action(),
            (None, Code::Unavailable | Code::Cancelled) => CallerAction::FailOver,
            (None, Code::DeadlineExceeded | Code::ResourceExhausted | Code::Aborted) => {
                CallerAction::Retry
            }
            (None, Code::InvalidArgument | Code::NotFound | Code::FailedPrecondition) => {
                CallerAction::Correct
            }
            (None, _) => CallerAction::Stop,
        }
    }

    fn to_line(&self) -> String {
        let mut line = one_line(&self.message);
        if line.is_empty() {
            line = format!("the gateway answered {:?} without a message", self.code);
        }
        for field in &self.fields {
            let message = one_line(&field.message);
            // The message often repeats the error of the only invalid field.
            if message.is_empty() || line.contains(&message) {
                if !field.field.is_empty() && !line.contains(&field.field) {
                    line.push_str(&format!(" (field {})", field.field));
                }
            } else {
                line.push_str(&format!("; {}: {message}", field.field));
            }
        }
        if let Some(reason) = &self.reason {
            line.push_str(&format!(" [{reason}]"));
        }
        if let Some(delay) = self.retry_after {
            line.push_str(&format!("; try again in {:.1} s", delay.as_secs_f64()));
        }
        line
    }
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The client cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum ClientSetupError {
    /// The access token does not fit into a header.
    #[error(
        "the access token has characters that a header cannot contain; copy it again from `atoll token create`"
    )]
    Token,
    /// The token would cross the network without TLS.
    #[error(
        "gateway {0} would get the access token without TLS; write https://{0}, or http://{0} if you trust the network"
    )]
    TokenWithoutTls(GatewayAddress),
    /// The transport does not accept the address.
    #[error("the address of gateway {address} is invalid: {cause}")]
    Address {
        address: GatewayAddress,
        /// The error of the transport.
        cause: String,
    },
    /// The gateway uses TLS, but no CA certificate is given.
    #[error(
        "gateway {0} uses TLS; give the CA certificate that verifies it with --ca-file FILE or ATOLL_CA_FILE"
    )]
    NoAuthorities(GatewayAddress),
    /// The certificate files cannot be used.
    #[error(
        "cannot use the files of --ca-file, --client-certificate-file and --client-key-file: {0}"
    )]
    Credentials(#[from] CredentialsError),
    /// No gateway address is given.
    #[error("no gateway is given; give one with --gateway HOST:PORT")]
    NoGateway,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashMap;
    use tonic_types::ErrorDetails;

    fn check(details: ErrorDetails, code: Code, message: &str, line: &str) -> GatewayError {
        let error = GatewayError::from_status(&Status::with_error_details(code, message, details));
        assert_eq!(error.to_string(), line);
        error
    }

    #[test]
    fn error_is_one_line_with_its_reason() {
        let mut details = ErrorDetails::new();
        details.set_error_info("UNKNOWN_VIEW", "atoll", HashMap::new());
        let error = check(
            details,
            Code::NotFound,
            "project shop has no view custmer_activity;\n did you mean customer_activity",
            "project shop has no view custmer_activity; did you mean customer_activity [UNKNOWN_VIEW]",
        );
        assert_eq!(error.known_reason(), Some(ErrorReason::UnknownView));
        assert_eq!(error.action(), CallerAction::Correct);
    }

    #[test]
    fn invalid_fields_are_named_once() {
        let mut details = ErrorDetails::new();
        details
            .add_bad_request_violation("writes[0].features[2]", "it is float64, the feature int64");
        details.add_bad_request_violation("writes[0].keys", "key customer_id is not given");
        details.set_error_info("WRONG_TYPE", "atoll", HashMap::new());
        check(
            details,
            Code::InvalidArgument,
            "it is float64, the feature int64",
            "it is float64, the feature int64 (field writes[0].features[2]); \
             writes[0].keys: key customer_id is not given [WRONG_TYPE]",
        );
    }

    #[test]
    fn overload_error_says_when_to_retry() {
        let mut details = ErrorDetails::new();
        details.set_error_info("OVERLOADED", "atoll", HashMap::new());
        details.set_retry_info(Some(Duration::from_millis(1_500)));
        let error = check(
            details,
            Code::ResourceExhausted,
            "too many calls wait",
            "too many calls wait [OVERLOADED]; try again in 1.5 s",
        );
        assert_eq!(error.action(), CallerAction::Retry);
        assert_eq!(error.retry_after, Some(Duration::from_millis(1_500)));
    }

    #[test]
    fn status_without_details_is_classified_by_its_code() {
        let error = GatewayError::from_status(&Status::unavailable("no leader"));
        assert_eq!(
            (error.action(), error.to_string().as_str()),
            (CallerAction::FailOver, "no leader")
        );
        let error = GatewayError::from_status(&Status::internal(""));
        assert_eq!(error.action(), CallerAction::Stop);
        assert_eq!(error.to_string(), "the gateway answered Internal without a message");
    }
}
