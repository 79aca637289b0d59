//! Checks a recorded history and reports the guarantees that the system under test violated.
//!
//! The checker runs after the system under test, and knows only the history and the merge rule. It
//! is *sound* under the assumptions below: a correct cluster cannot produce what it reports. It is
//! not complete: the history does not contain write times, so the checker accepts every response
//! that some order of concurrent writes explains.
//!
//! Write times are left out because clients do not see them. A model that ran beside the cluster
//! would be no better, since it would have to accept the cluster's own choices as the truth.
//!
//! # How a read is checked
//!
//! The history does not record write times, but it bounds them. The write time of a write lies
//! between the moment when the request was sent and the moment when it was acknowledged. Without an
//! acknowledgement there is no upper bound. So if two writes of one cell have equal event times,
//! one is *certainly later* only if it was sent after the other was acknowledged.
//!
//! The checker first collects the writes that can *explain* a returned value. Such a write was not
//! refused, was sent before the response arrived, and gave the cell this content (and this event
//! time, if event times were requested). The checker then collects the writes that the read must
//! contain, by the table below, and drops every explanation that one of them certainly supersedes.
//! If no explanation remains, the read violates a guarantee. [`proto::merge`] decides which write
//! supersedes which, with the write times that favour the explanation most.
//!
//! | reason | writes that the read must contain | violated otherwise |
//! |---|---|---|
//! | the lookup has a token, and the response is not marked stale | acknowledged writes that the token covers | `ReadYourWrites` |
//! | the lookup has a token, and the response is not marked stale | writes that earlier reads returned, if the token covers theirs | `MonotonicReads` |
//! | the response claims a staleness for all origins | writes acknowledged longer ago than the claim when the lookup was sent | `StalenessIsUpperBound` |
//! | it is a final read, after all faults are healed | every acknowledged write | `NoLostWrites` |
//! | the read returns a write | the rest of that write's row, because rows are atomic | `NoInventedData` |
//! | the read returns a write, and there is a single region | writes acknowledged before that write was sent | `NoLostWrites` |
//!
//! A lookup without a token and without a claimed staleness may read an arbitrarily stale replica,
//! so only the last two rows apply to it. A read certainly returns a write if nothing else explains
//! one of the values. All views of one entity key in one lookup are one read, because they come
//! from one state of the shard. If the read must contain a write and the status is `NOT_FOUND`,
//! `OneStatusPerValue` is violated too. If the read must contain a deletion that certainly
//! supersedes the returned value, `NoResurrectedData` is violated too.
//!
//! # Assumptions
//!
//! - Real time orders the write times of one row as described above. With one region this needs no
//!   clock. With several regions, `clock_error` of the header must limit the errors of the clocks.
//! - `Refused` is recorded only if nothing was written. If that is uncertain, the attempt is
//!   recorded as unknown.
//! - The token that a write or read returned covers it. Tokens are compared stream by stream.
//! - The TTL is checked with a tolerance of `clock_error` in both directions; within it either
//!   status is accepted.
//! - Final reads start when no write can take effect any more.
//! - A read may miss every write that was acknowledged before
//!   [`HistoryEvent::LossAccepted`](crate::history::HistoryEvent::LossAccepted).
//! - Views do not change within a history, and no feature combines regions.

mod calls;
mod cell;
mod closed_timestamps;
mod fencing;
mod final_reads;
mod reading;
mod reads;
mod report;
mod requests;
mod response_shape;
mod token;
mod write_order;

#[cfg(test)]
mod tests;

pub use report::{CheckedCounts, CheckerReport, Invariant, Violation};

use crate::history::{CallId, History};
use proto::{
    id::{FeatureId, ViewId},
    request::RequestId,
    token::ConsistencyTokenError,
};

/// The history is invalid: a bug in the test harness, not in the system under test.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidHistoryError {
    /// The header does not declare a view.
    #[error("view {0} is not declared in the history's header; list every view with its columns")]
    UnknownView(ViewId),
    /// The header does not declare a feature.
    #[error(
        "feature {1} of view {0} is not declared in the history's header; list every column of the view"
    )]
    UnknownFeature(ViewId, FeatureId),
    /// Two different requests have the same id.
    #[error("request {0} is recorded with different rows; a retry repeats its request exactly")]
    RequestDiffers(RequestId),
    /// A token cannot be decoded for the cluster of the history.
    #[error("the token of call {} cannot be read: {source}", .call.0)]
    Token { call: CallId, source: ConsistencyTokenError },
}

/// Checks a complete history.
pub fn check(history: &History) -> Result<CheckerReport, InvalidHistoryError> {
    let calls = calls::CallIndex::from_history(history)?;
    let mut report = CheckerReport::default();
    requests::check(&calls, &mut report);
    fencing::check(history, &mut report);
    closed_timestamps::check(history, &mut report);
    let responses = response_shape::check(&calls, history.header(), &mut report);
    reads::check(&calls, history.header(), &responses, &mut report);
    final_reads::check(&calls, &mut report);
    Ok(report)
}
