//! A backfill: rows are parsed like those of a write, get the time at which they became known, and go to
//! the history instead of their shards.

use super::{
    CompletedWrite, WriteExecutor, count_rows_of_writes,
    known_time::{check_known_time, read_known_times},
    merge::encode_rejection,
    rows::{ParsedRows, RoutedRow, RowParser, count_written_rows},
};
use crate::{deadline::MonotonicInstant, error::ApiError};
use proto::{
    id::RegionId,
    limits::MAX_FUTURE,
    name::KNOWN_TIME,
    panic_guard::catch_async_decoder_panic,
    reason::{ErrorReason, RequestError},
    request::{RowRejection, RowSummary},
    time::EventTime,
};
use registry::Catalog;
use std::time::Duration;
use wire::packed;

/// The valid rows of one request, in their order.
#[derive(Debug)]
pub struct BackfillBatch {
    /// Each row has an event time, and comes with the time at which it became known.
    pub rows: Vec<(RoutedRow, EventTime)>,
    /// The region whose regional value is written, in features with `combine`.
    pub value_region: RegionId,
    /// The number of the request in its backfill.
    pub sequence: u64,
    pub run: BackfillRun,
}

/// What all requests of one backfill have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackfillRun {
    /// When the backfill began. Of two rows with equal key and times, that of the later backfill wins.
    pub began_at: EventTime,
    /// Whether each row takes back the rows that earlier backfills have for its key and event time.
    pub replaces: bool,
}

enum KnownTimes {
    AfterEvent(Duration),
    /// Microseconds since 1970 for each row that has them.
    Each(Vec<Option<i64>>),
}

impl WriteExecutor {
    /// Executes a write request that has [`packed::WriteRequest::backfill`]. `store` adds the rows to
    /// the history, and returns how many of them were superseded or erased.
    pub async fn backfill<Stored: Future<Output = Result<RowSummary, ApiError>>>(
        &self,
        catalog: &Catalog,
        request: &packed::WriteRequest,
        store: impl FnOnce(BackfillBatch) -> Stored,
    ) -> Result<CompletedWrite, ApiError> {
        let ([view_rows], Some(backfill)) = (&request.writes[..], &request.backfill) else {
            let message = "a backfill request can contain the rows of only one view; send a request for each view";
            return Err(ApiError::for_field(ErrorReason::InvalidRequest, "writes", message));
        };
        let project = catalog.project(&request.project)?;
        let row_count =
            count_rows_of_writes(std::iter::once(count_written_rows(project, view_rows)))?[0];
        let mut view_rows = view_rows.clone();
        let known_times = take_known_times(&mut view_rows, backfill, row_count)?;
        let parser = RowParser { catalog, project };
        if backfill.deleted_rows.iter().any(|row| *row as usize >= row_count) {
            let message =
                format!("deleted_rows has an index beyond the {row_count} rows of the request");
            return Err(ApiError::for_field(ErrorReason::InvalidRequest, "deleted_rows", message));
        }
        let mut parsed = ParsedRows::with_deletions(&backfill.deleted_rows);
        catch_async_decoder_panic(parser.parse_writes(None, 0, &view_rows, &mut parsed)).await??;
        self.violations.add(&parsed.violations);

        let now = EventTime::saturating(self.clock.now().wall_micros);
        let began_at = backfill.backfill_time_us.map_or(now, EventTime::saturating);
        if began_at > now.plus(MAX_FUTURE) {
            let message =
                "backfill_time_us is in the future; use the value from the first response";
            return Err(ApiError::for_field(
                ErrorReason::InvalidRequest,
                "backfill_time_us",
                message,
            ));
        }
        let mut rows = Vec::new();
        let mut rejected = parsed.rejected;
        for routed in parsed.rows {
            match known_times.for_row(&routed, now) {
                Ok(known_time) => rows.push((routed, known_time)),
                Err(error) => rejected.push(RowRejection { write: 0, row: routed.row.row, error }),
            }
        }
        rejected.sort_by_key(|rejection| rejection.row);
        let mut response = packed::WriteResponse {
            request_id: request.request_id.clone(),
            accepted: rows.len() as u64,
            rejected: rejected.into_iter().map(encode_rejection).collect(),
            region: self.region.clone(),
            backfill_time_us: Some(began_at.micros()),
            ..Default::default()
        };
        let value_region = self.value_region(catalog, &request.value_region)?;
        let run = BackfillRun { began_at, replaces: backfill.replace };
        let batch = BackfillBatch { rows, value_region, sequence: backfill.sequence, run };
        let sent_at = MonotonicInstant(self.clock.now().monotonic_micros());
        let dropped = store(batch).await?;
        response.superseded = dropped.superseded.into();
        response.erased = dropped.erased.into();
        let replication_time = sent_at.age(self.clock.now().monotonic_micros());
        Ok(CompletedWrite { response, slowest: None, replication_time, clock_wait: Duration::ZERO })
    }
}

/// Returns the known times, and removes their column from the features.
fn take_known_times(
    rows: &mut packed::ViewRows,
    backfill: &packed::Backfill,
    row_count: usize,
) -> Result<KnownTimes, ApiError> {
    let refuse = |message| ApiError::for_field(ErrorReason::InvalidRequest, KNOWN_TIME, message);
    let index = rows.features.iter().position(|column| column.feature == KNOWN_TIME);
    let column = match (index, backfill.known_after_us) {
        (None, Some(micros)) => return Ok(KnownTimes::AfterEvent(Duration::from_micros(micros))),
        (Some(index), None) => rows.features.remove(index),
        (None, None) | (Some(_), Some(_)) => {
            return Err(refuse("a backfill needs either known_after_us or the column _known_time"));
        }
    };
    Ok(KnownTimes::Each(read_known_times(&column, row_count)?))
}

impl KnownTimes {
    fn for_row(&self, routed: &RoutedRow, now: EventTime) -> Result<EventTime, RequestError> {
        let refuse = |field, message: &str| {
            RequestError::for_field(ErrorReason::InvalidRequest, field, message)
        };
        let event_time = routed.row.event_time;
        let event_time = event_time
            .ok_or_else(|| refuse("event_time", "each row of a backfill needs an event time"))?;
        let known_time = match self {
            Self::AfterEvent(delay) => Some(event_time.plus(*delay)),
            Self::Each(times) => times[routed.row.row as usize].and_then(EventTime::from_micros),
        };
        check_known_time(known_time, event_time, now)
    }
}
