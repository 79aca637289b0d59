//! Checks that a retried request gets the first response again.

use super::{
    calls::{CallIndex, RequestAttempts},
    report::{CheckerReport, Invariant},
};
use crate::history::{RejectedRow, WriteAcknowledgement, WriteCallOutcome};
use proto::request::RequestId;

pub fn check(calls: &CallIndex<'_>, report: &mut CheckerReport) {
    report.counts.requests = calls.requests.len();
    report.counts.acknowledged_rows =
        calls.writes.iter().filter(|write| write.acknowledged_at_micros.is_some()).count();
    report.counts.unknown_rows = calls.writes.len() - report.counts.acknowledged_rows;
    for (id, request) in &calls.requests {
        check_request(*id, request, report);
    }
}

fn check_request(id: RequestId, request: &RequestAttempts<'_>, report: &mut CheckerReport) {
    let mut responses: Vec<_> = request
        .attempts
        .iter()
        .filter_map(|attempt| match attempt.response {
            Some((at, WriteCallOutcome::Acknowledged(acknowledgement))) => {
                Some((at, attempt.call, acknowledgement))
            }
            _ => None,
        })
        .collect();
    responses.sort_by_key(|(at, ..)| *at);
    let Some(((_, _, first), later)) = responses.split_first() else {
        return;
    };
    for (at, call, acknowledgement) in later {
        if let Some(difference) = describe_difference(first, acknowledgement) {
            let message = format!("request {id} got a different response before: {difference}");
            report.add(&[Invariant::RetriesGetSameResponse], *at, Some(*call), message);
        }
    }
}

/// Describes how two responses to one request differ. A row whose outcome is open in one response
/// may have any outcome in the other. The numbers of superseded rows are compared only if neither
/// response has such a row.
fn describe_difference(
    first: &WriteAcknowledgement,
    later: &WriteAcknowledgement,
) -> Option<String> {
    let is_outcome_open_in = |acknowledgement: &WriteAcknowledgement, row: &u32| {
        let is_not_written = acknowledgement
            .rejected
            .iter()
            .any(|rejection| rejection.row == *row && !rejection.is_permanent());
        is_not_written || acknowledgement.unknown.contains(row)
    };
    let is_outcome_open =
        |row: &u32| is_outcome_open_in(first, row) || is_outcome_open_in(later, row);
    let permanent_rejections = |acknowledgement: &WriteAcknowledgement| {
        let mut rows: Vec<RejectedRow> = acknowledgement
            .rejected
            .iter()
            .filter(|rejected| !is_outcome_open(&rejected.row))
            .copied()
            .collect();
        rows.sort();
        rows
    };
    let before = permanent_rejections(first);
    let after = permanent_rejections(later);
    if before != after {
        return Some(format!("it rejected {before:?}, and now {after:?}"));
    }
    let has_final_outcome = |acknowledgement: &WriteAcknowledgement| {
        acknowledgement.unknown.is_empty()
            && acknowledgement.rejected.iter().all(RejectedRow::is_permanent)
    };
    let have_final_outcomes = has_final_outcome(first) && has_final_outcome(later);
    if have_final_outcomes && first.superseded != later.superseded {
        return Some(format!(
            "{} rows were superseded, and now {}",
            first.superseded, later.superseded
        ));
    }
    None
}
