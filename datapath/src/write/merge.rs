//! Step 5 of a write: acknowledges it. Combines the outcomes of the parts into one response.

use super::writer::{WriteBatchOutcome, WritePart};
use crate::error::ApiError;
use proto::request::{RequestId, RowRejection, RowSummary};
use replication::{
    deduplication::WriteReceipt,
    write::{Copies, WriteOutcome},
};
use wire::packed;

/// The request, as far as its response depends on it.
#[derive(Debug)]
pub struct SentRequest<'a> {
    pub id: RequestId,
    /// The parts that were sent to the shards.
    pub parts: &'a [WritePart],
    /// The number of rows of each write in the request. The response numbers rows without an
    /// outcome across all writes.
    pub row_counts: &'a [usize],
    /// Rows that the gateway rejected.
    pub rejected: Vec<RowRejection>,
    /// The region of this gateway.
    pub region: &'a str,
}

/// Builds the response, or returns an error if every part was refused.
pub fn build_response(
    request: SentRequest<'_>,
    write_batch_outcome: WriteBatchOutcome,
) -> Result<packed::WriteResponse, ApiError> {
    if let Some(failure) = find_error_of_all_parts(&request, &write_batch_outcome) {
        return Err(failure);
    }
    let region = write_batch_outcome.regions.first().map_or(request.region, String::as_str);
    let mut response = packed::WriteResponse {
        request_id: bytes::Bytes::copy_from_slice(request.id.as_bytes()),
        region: region.to_owned(),
        forwarded_to: write_batch_outcome
            .regions
            .iter()
            .filter(|region| *region != request.region)
            .cloned()
            .collect(),
        confirmed: write_batch_outcome.confirmed,
        token: write_batch_outcome.token,
        ..Default::default()
    };
    let mut total = RowSummary { rejected: request.rejected, ..RowSummary::default() };
    let mut copies: Option<u32> = None;
    let mut outcomes = write_batch_outcome.parts.into_iter();
    for part in request.parts {
        // A missing outcome is an unknown outcome.
        match outcomes.next().unwrap_or(WriteOutcome::Unknown) {
            WriteOutcome::Written {
                receipt: WriteReceipt { outcome, .. },
                copies: Copies { replicas: part_copies, .. },
            } => {
                total.add(outcome);
                copies = Some(copies.map_or(part_copies, |fewest| fewest.min(part_copies)));
            }
            WriteOutcome::Refused { error, .. } => {
                let new_rejection = |row: &super::writer::WriteRow| RowRejection {
                    write: row.write,
                    row: row.row,
                    error: error.clone(),
                };
                total.rejected.extend(part.rows.iter().map(new_rejection));
            }
            WriteOutcome::Unknown => {
                response
                    .unknown
                    .extend(part.rows.iter().map(|row| row_number(row, request.row_counts)));
            }
        }
    }
    response.unknown.sort_unstable();
    response.accepted = total.accepted.into();
    response.superseded = total.superseded.into();
    response.superseded_values = total.superseded_values.into();
    response.expired = total.expired.into();
    response.erased = total.erased.into();
    response.duplicates = total.duplicates.into();
    response.superseded_by_us =
        total.superseded_by.and_then(|time| i64::try_from(time.micros()).ok());
    total.sort_rejected();
    response.rejected = total.rejected.into_iter().map(encode_rejection).collect();
    response.copies = copies.unwrap_or(0);
    Ok(response)
}

/// Returns an error if every part was refused: the first error of a part, with the longest retry
/// delay of all parts. Rows that the gateway rejected are reported only if a part was accepted.
fn find_error_of_all_parts(
    request: &SentRequest<'_>,
    write_batch_outcome: &WriteBatchOutcome,
) -> Option<ApiError> {
    if request.parts.is_empty() || write_batch_outcome.parts.len() < request.parts.len() {
        return None;
    }
    let mut first_error = None;
    let mut longest_delay = None;
    for outcome in &write_batch_outcome.parts {
        let WriteOutcome::Refused { error, retry_after } = outcome else {
            return None;
        };
        first_error.get_or_insert_with(|| error.clone());
        longest_delay = longest_delay.max(*retry_after);
    }
    let mut failure = ApiError::from(first_error?);
    failure.retry_after = longest_delay;
    Some(failure)
}

pub(super) fn row_number(row: &super::writer::WriteRow, row_counts: &[usize]) -> u32 {
    let earlier_rows: usize = row_counts[..row.write as usize].iter().sum();
    u32::try_from(earlier_rows).expect("rows of a write are limited") + row.row
}

pub(super) fn encode_rejection(rejection: RowRejection) -> packed::RejectedRow {
    packed::RejectedRow {
        write: rejection.write,
        row: rejection.row,
        reason: rejection.error.reason.as_str().to_owned(),
        field: rejection.error.field,
        message: rejection.error.message,
    }
}
