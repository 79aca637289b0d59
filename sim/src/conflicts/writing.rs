//! A client that writes rows which all regions write. It sets one feature or both, with event times
//! that are newer or older than those of other writers, and it deletes rows.

use super::{
    ConflictWorkload, REGIONS,
    calls::{self, RegionGateways, is_invalid_request},
    expected_state::{Acknowledgement, FEATURES, FeatureEvent, WriterEventTimes},
};
use crate::random::Random;
use anyhow::{Result, bail};
use proto::reason::ErrorReason;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;
use tonic::Status;
use wire::v1::{self, delete_request::What as DeleteTarget};

/// A deletion request has one row for this many rows of a write request.
const WRITTEN_ROWS_PER_DELETED_ROW: usize = 10;
const DELETION_PERCENT: u64 = 10;
/// The maximum number of attempts for a request.
const MAX_ATTEMPTS: usize = 4;
const RETRY_PAUSE: Duration = Duration::from_millis(250);

enum ConflictMessage {
    Write(v1::WriteRequest),
    Delete(v1::DeleteRequest),
}

/// A request with the events that it adds to the expected state.
struct ConflictWrite {
    message: ConflictMessage,
    features: Vec<usize>,
    events: Vec<(usize, FeatureEvent)>,
}

/// Runs until the load ends.
pub async fn run(
    workload: Arc<ConflictWorkload>,
    region: usize,
    writer_in_region: usize,
) -> Result<()> {
    let writer = region * workload.config.writers_per_region + writer_in_region;
    let mut random = workload.random_for(&format!("writer {writer}"));
    let mut gateways = RegionGateways::connect(&workload)?;
    let writer_count = (workload.config.writers_per_region * REGIONS.len()) as u64;
    let time_for_rows = |rows: usize| {
        let nanos = rows as u64 * writer_count * 1_000_000_000 / workload.config.rows_per_second;
        Duration::from_nanos(nanos)
    };
    let mut next_request_at = Instant::now();
    while !workload.is_load_over() {
        let write = build_random_write(&workload, writer, &mut random);
        let rows = write.events.len();
        send(&workload, &mut gateways, region, write).await?;
        // After a fault, the client does not catch up on the requests that it missed, except for
        // one.
        next_request_at = (next_request_at + time_for_rows(rows))
            .max(Instant::now() - time_for_rows(workload.config.rows_per_request));
        let remaining = next_request_at.saturating_duration_since(Instant::now());
        if !remaining.is_zero() {
            workload.pause(remaining).await;
        }
    }
    Ok(())
}

fn build_random_write(
    workload: &ConflictWorkload,
    writer: usize,
    random: &mut Random,
) -> ConflictWrite {
    let is_deletion = random.next_chance(DELETION_PERCENT);
    let wall_micros = workload.wall_micros();
    let times = WriterEventTimes::for_writer(writer);
    let rows = workload.config.rows_per_request;
    let random_row =
        |random: &mut Random| random.next_below(workload.config.row_count as u64) as usize;
    let request_id = workload.next_request_id(random);
    if is_deletion {
        // All rows of a deletion have the same event.
        let event = times.next_event(wall_micros, random, false);
        let events: Vec<(usize, FeatureEvent)> =
            (0..rows / WRITTEN_ROWS_PER_DELETED_ROW).map(|_| (random_row(random), event)).collect();
        let keys = events.iter().map(|(row, _)| *row as i64).collect();
        let message = v1::DeleteRequest {
            project: super::PROJECT.into(),
            what: Some(DeleteTarget::View("state".into())),
            keys: vec![calls::build_key_column(keys)],
            event_time_us: Some(event.event_time_us),
            request_id: request_id.into(),
            ..v1::DeleteRequest::default()
        };
        return ConflictWrite {
            message: ConflictMessage::Delete(message),
            features: vec![0, 1],
            events,
        };
    }
    let features = random.pick(&[vec![0], vec![1], vec![0, 1]]).clone();
    let events: Vec<(usize, FeatureEvent)> = (0..rows)
        .map(|_| (random_row(random), times.next_event(wall_micros, random, true)))
        .collect();
    let names: Vec<&str> = features.iter().map(|feature| FEATURES[*feature]).collect();
    let rows_to_write: Vec<(i64, i64, i64)> = events
        .iter()
        .map(|(row, event)| (*row as i64, event.event_time_us, event.event_time_us))
        .collect();
    let message = v1::WriteRequest {
        project: super::PROJECT.into(),
        writes: vec![calls::build_view_rows("state", &names, &rows_to_write)],
        request_id: request_id.into(),
        ..v1::WriteRequest::default()
    };
    ConflictWrite { message: ConflictMessage::Write(message), features, events }
}

/// Sends a request until all its rows have an outcome or the attempts are used up, and records the
/// result in the expected state.
async fn send(
    workload: &ConflictWorkload,
    gateways: &mut RegionGateways,
    region: usize,
    write: ConflictWrite,
) -> Result<()> {
    let mut unresolved_rows: Vec<usize> = (0..write.events.len()).collect();
    for attempt in 0..MAX_ATTEMPTS {
        if attempt > 0 {
            workload.pause(RETRY_PAUSE).await;
        }
        let sent_at = workload.now();
        let response = match &write.message {
            ConflictMessage::Write(message) => gateways.write(region, message).await,
            ConflictMessage::Delete(message) => gateways.delete(region, message).await,
        };
        let Some(response) = check_request_valid(response)? else {
            continue;
        };
        let (retryable, invalid): (Vec<_>, Vec<_>) =
            response.rejected.iter().partition(|row| is_retryable(row));
        if let Some(row) = invalid.first() {
            workload.report_violation(format!("the gateway rejected valid rows: {row:?}"));
        }
        let rejected = retryable.iter().map(|rejected| rejected.row);
        unresolved_rows =
            response.unknown.iter().copied().chain(rejected).map(|row| row as usize).collect();
        if unresolved_rows.is_empty() {
            // A write has rows in almost every shard, so a write gap of one shard is one of its region.
            // A deletion has too few rows for that.
            if matches!(write.message, ConflictMessage::Write(_)) {
                workload.record_acknowledgement(region, sent_at);
            }
            break;
        }
    }
    workload.count_acknowledged_rows(write.events.len() - unresolved_rows.len());
    for (index, (row, event)) in write.events.iter().enumerate() {
        let acknowledgement = if unresolved_rows.contains(&index) {
            Acknowledgement::Unknown
        } else {
            Acknowledgement::Received
        };
        workload.expected_state.record_event(*row, &write.features, *event, acknowledgement);
    }
    Ok(())
}

/// Whether a fault of the cluster can cause this rejection, so that a retry can succeed.
fn is_retryable(rejected: &v1::RejectedRow) -> bool {
    ErrorReason::from_name(&rejected.reason).is_some_and(ErrorReason::is_temporary)
}

/// Returns the response, or `None` after an error that a fault can cause. An invalid request is a
/// bug in this program.
fn check_request_valid(
    response: Result<v1::WriteResponse, Status>,
) -> Result<Option<v1::WriteResponse>> {
    match response {
        Ok(response) => Ok(Some(response)),
        Err(status) if is_invalid_request(&status) => {
            bail!("the gateway rejected a write as invalid: {status}")
        }
        Err(_) => Ok(None),
    }
}
