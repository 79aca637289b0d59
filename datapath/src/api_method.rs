//! The methods of the API, and the errors that their calls can return. The metrics and the OpenAPI
//! document list them.

use proto::reason::ErrorReason;

/// The method of a call, as a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiMethod {
    /// `Lookup`
    Lookup,
    /// `Write`, and each batch of `WriteStream`.
    Write,
    /// `Delete`
    Delete,
    /// Any other method. Only calls that access control or admission control refuses are counted.
    Other,
}

impl ApiMethod {
    pub const ALL: [Self; 4] = [Self::Lookup, Self::Write, Self::Delete, Self::Other];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Lookup => "lookup",
            Self::Write => "write",
            Self::Delete => "delete",
            Self::Other => "other",
        }
    }

    /// The reasons for which calls usually fail, apart from those of access control.
    pub const fn usual_errors(self) -> &'static [ErrorReason] {
        match self {
            Self::Lookup => LOOKUP_ERRORS,
            Self::Write | Self::Delete => WRITE_ERRORS,
            Self::Other => &[ErrorReason::Overloaded],
        }
    }
}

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
    TokenUnknown NotHeldHere NotAGateway NoPrimary Damaged NotAcceptable ValueUnavailable
);
pub const WRITE_ERRORS: &[ErrorReason] = body_reasons!(
    UnknownProject UnknownView UnknownFeature UnknownEntity WrongType MissingKey UnequalLengths TooManyRows
    EventTimeInFuture EventTimeTooOld Stale TokenUnknown NotHeldHere NotAGateway RequestIdExpired RequestIdReused
    BeingReplaced NearlyFull NoPrimary CheckFailed
    UnderReplicated Damaged
);
pub const DEFINITION_CHANGE_ERRORS: &[ErrorReason] = body_reasons!(
    UnknownProject UnknownView UnknownFeature UnknownService UnknownEntity InvalidDefinition RevisionChanged
    IncompatibleChange NoGlobalQuorum RequestIdReused
);
pub const DEFINITION_READ_ERRORS: &[ErrorReason] =
    reasons!(UnknownProject UnknownView UnknownService UnknownEntity);
pub const CLUSTER_ERRORS: &[ErrorReason] = reasons!(Deadline);
/// What any administrative call may return.
pub const ADMIN_ERRORS: &[ErrorReason] = body_reasons!(
    UnknownProject UnknownView UnknownFeature UnknownService UnknownEntity UnknownNode UnknownProposal WrongType MissingKey InvalidDefinition RevisionChanged
    IncompatibleChange NotHeldHere StillNeeded CannotRecover BeingReplaced ManagedByFiles NoPrimary NoGlobalQuorum RequestIdReused HistoryUnavailable
    UnknownModel CheckFailed
);
