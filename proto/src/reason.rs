//! Error reasons: the stable, machine-readable part of every error that a caller sees.
//!
//! The reason tells a program what to do, the message tells a person. Only the gateway translates a
//! reason into a gRPC code and an HTTP status.

use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $text:literal, $code:ident, $http:literal, $action:ident;)*) => {
        /// Why a call, or one row of it, failed. Numbers are stored and never reused.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[repr(u16)]
        pub enum ErrorReason { $($(#[$doc])* #[serde(rename = $text)] $name = $number,)* }

        impl ErrorReason {
            /// All reasons.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// The name in responses.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// The gRPC status code.
            pub const fn code(self) -> GrpcCode {
                match self { $(Self::$name => GrpcCode::$code,)* }
            }

            /// The HTTP status.
            pub const fn http_status(self) -> u16 {
                match self { $(Self::$name => $http,)* }
            }

            /// What the caller should do.
            pub const fn action(self) -> CallerAction {
                match self { $(Self::$name => CallerAction::$action,)* }
            }

            /// Whether the same request may succeed later.
            pub const fn is_temporary(self) -> bool {
                matches!(self.action(), CallerAction::Retry | CallerAction::FailOver)
            }

            /// The reason with this name.
            pub fn from_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|reason| reason.as_str() == name)
            }

            /// The reason with a stored number.
            pub const fn from_number(number: u16) -> Option<Self> {
                match number { $($number => Some(Self::$name),)* _ => None }
            }
        }
    };
}

/// What a caller should do about an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CallerAction {
    /// Change the request.
    Correct,
    /// Send it again, after the suggested delay if there is one.
    Retry,
    /// Send it to another gateway or region.
    FailOver,
    /// Read the registry again, then decide.
    Refresh,
    /// Ask a person.
    Stop,
}

/// The gRPC status codes that Atoll uses, each with its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum GrpcCode {
    /// 3
    InvalidArgument,
    /// 4
    DeadlineExceeded,
    /// 5
    NotFound,
    /// 7
    PermissionDenied,
    /// 8
    ResourceExhausted,
    /// 9
    FailedPrecondition,
    /// 10
    Aborted,
    /// 13
    Internal,
    /// 14
    Unavailable,
    /// 16
    Unauthenticated,
}

reasons! {
    /// No project of that name.
    UnknownProject = 1, "UNKNOWN_PROJECT", NotFound, 404, Correct;
    /// No feature view of that name or version.
    UnknownView = 2, "UNKNOWN_VIEW", NotFound, 404, Correct;
    /// The view has no such feature.
    UnknownFeature = 3, "UNKNOWN_FEATURE", NotFound, 404, Correct;
    /// No feature service of that name.
    UnknownService = 4, "UNKNOWN_SERVICE", NotFound, 404, Correct;
    /// No entity of that name.
    UnknownEntity = 5, "UNKNOWN_ENTITY", NotFound, 404, Correct;
    /// No node of that id or name in the region, or several of that name.
    UnknownNode = 6, "UNKNOWN_NODE", NotFound, 404, Correct;
    /// The service has no registered model with this name and version.
    UnknownModel = 8, "UNKNOWN_MODEL", NotFound, 404, Correct;
    /// No proposal of that number in a project that the caller may see.
    UnknownProposal = 7, "UNKNOWN_PROPOSAL", NotFound, 404, Correct;
    /// A value does not have its feature's or key's type.
    WrongType = 10, "WRONG_TYPE", InvalidArgument, 400, Correct;
    /// A join key is not given.
    MissingKey = 11, "MISSING_KEY", InvalidArgument, 400, Correct;
    /// Columns of one request have different lengths.
    UnequalLengths = 12, "UNEQUAL_LENGTHS", InvalidArgument, 400, Correct;
    /// More rows or values than one request may have.
    TooManyRows = 13, "TOO_MANY_ROWS", InvalidArgument, 400, Correct;
    /// A key, cell, row or message exceeds its size limit, or a lookup has too many features.
    TooLarge = 14, "TOO_LARGE", InvalidArgument, 400, Correct;
    /// The event time is further ahead than `max_future`.
    EventTimeInFuture = 15, "EVENT_TIME_IN_FUTURE", InvalidArgument, 400, Correct;
    /// The event time is before 1970 or further back than the view's `max_late`.
    EventTimeTooOld = 16, "EVENT_TIME_TOO_OLD", InvalidArgument, 400, Correct;
    /// The request is malformed, and no other reason describes how.
    InvalidRequest = 17, "INVALID_REQUEST", InvalidArgument, 400, Correct;
    /// The definition files contradict themselves or the rules of definitions.
    InvalidDefinition = 18, "INVALID_DEFINITION", InvalidArgument, 400, Correct;
    /// The body of the request did not arrive in time.
    TooSlow = 19, "BODY_TIMEOUT", DeadlineExceeded, 408, Retry;
    /// The server has no response in a format that the request accepts.
    NotAcceptable = 25, "NOT_ACCEPTABLE", InvalidArgument, 406, Correct;
    /// A row, or the data of a replacement, fails the `checks` of a feature.
    CheckFailed = 26, "CHECK_FAILED", InvalidArgument, 400, Correct;
    /// The request id was given to other rows before.
    RequestIdReused = 24, "REQUEST_ID_REUSED", InvalidArgument, 400, Correct;
    /// No replica with data as fresh as requested could answer before the deadline.
    Stale = 20, "STALE", Aborted, 409, FailOver;
    /// The registry has changed since the revision that the caller expected.
    RevisionChanged = 21, "REVISION_CHANGED", Aborted, 409, Refresh;
    /// The consistency token is from another cluster or cannot be read.
    TokenUnknown = 30, "TOKEN_UNKNOWN", FailedPrecondition, 412, Correct;
    /// The change would break readers or stored rows.
    IncompatibleChange = 31, "INCOMPATIBLE_CHANGE", FailedPrecondition, 412, Correct;
    /// This region does not hold the view.
    NotHeldHere = 32, "NOT_HELD_HERE", FailedPrecondition, 412, FailOver;
    /// The request id is older than the deduplication window, or from the future.
    RequestIdExpired = 33, "REQUEST_ID_EXPIRED", FailedPrecondition, 412, Correct;
    /// Other objects still depend on the one to remove.
    StillNeeded = 34, "STILL_NEEDED", FailedPrecondition, 412, Correct;
    /// The process does not have the role gateway.
    NotAGateway = 36, "NOT_A_GATEWAY", FailedPrecondition, 412, FailOver;
    /// The region accepts no writes now, because it joins, drains or was removed. The write had no
    /// effect.
    NoWritesHere = 37, "REGION_READ_ONLY", Unavailable, 503, FailOver;
    /// The nodes that answer do not allow the recovery that was requested.
    CannotRecover = 38, "CANNOT_RECOVER", FailedPrecondition, 412, Correct;
    /// A job is replacing all rows of the view.
    BeingReplaced = 39, "BEING_REPLACED", FailedPrecondition, 412, Correct;
    /// The project is changed only by applying its definition files.
    ManagedByFiles = 43, "MANAGED_BY_FILES", FailedPrecondition, 412, Correct;
    /// The store is nearly full. It refuses writes and still answers lookups.
    NearlyFull = 40, "NEARLY_FULL", ResourceExhausted, 429, Retry;
    /// Too much work is queued.
    Overloaded = 41, "OVERLOADED", ResourceExhausted, 429, Retry;
    /// The project's quota is used up.
    Quota = 42, "QUOTA", ResourceExhausted, 429, Retry;
    /// The shard has no primary that can be reached.
    NoPrimary = 50, "NO_PRIMARY", Unavailable, 503, Retry;
    /// The shard has fewer in-sync replicas than `min_in_sync`.
    UnderReplicated = 51, "UNDER_REPLICATED", Unavailable, 503, Retry;
    /// The global group has no quorum: definitions cannot change now.
    NoGlobalQuorum = 52, "NO_GLOBAL_QUORUM", Unavailable, 503, Retry;
    /// The node cannot answer now: starting, stopping, or not part of a cluster yet.
    NotReady = 53, "NOT_READY", Unavailable, 503, FailOver;
    /// The row is corrupt on disk and waits for repair from a replica.
    Damaged = 54, "DAMAGED", Unavailable, 503, Retry;
    /// There was no response before the deadline. A write may have been applied: repeat it with the
    /// same request id.
    Deadline = 60, "DEADLINE", DeadlineExceeded, 504, Retry;
    /// The token is missing or invalid.
    Unauthenticated = 70, "UNAUTHENTICATED", Unauthenticated, 401, Correct;
    /// The token does not grant access to this.
    Forbidden = 71, "FORBIDDEN", PermissionDenied, 403, Correct;
    /// An internal error of Atoll.
    Internal = 80, "INTERNAL", Internal, 500, Stop;
    /// A table of the history cannot be read, because its object store or its region does not answer.
    HistoryUnavailable = 55, "HISTORY_UNAVAILABLE", Unavailable, 503, Retry;
    /// A value of the lookup cannot be read, or its feature is still being built.
    ValueUnavailable = 56, "VALUE_UNAVAILABLE", Unavailable, 503, FailOver;
}

impl fmt::Display for ErrorReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An error in a request: the field at fault, and what to change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct RequestError {
    /// The machine-readable part.
    pub reason: ErrorReason,
    /// The path of the invalid field; empty if the error concerns the complete request.
    pub field: String,
    /// For a person: what is wrong and what to change.
    pub message: String,
}

impl RequestError {
    /// Creates an error that concerns the complete request.
    pub fn new(reason: ErrorReason, message: impl Into<String>) -> Self {
        Self { reason, field: String::new(), message: message.into() }
    }

    /// Creates an error that concerns one field.
    pub fn for_field(
        reason: ErrorReason,
        field: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        Self { reason, field: field.into(), message: message.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_names_convert_back_to_their_reasons() {
        for reason in ErrorReason::ALL {
            assert_eq!(ErrorReason::from_number(*reason as u16), Some(*reason));
            assert_eq!(ErrorReason::from_name(reason.as_str()), Some(*reason));
        }
        assert_eq!(ErrorReason::from_number(9_999), None);
    }
}
