//! A backfill: rows are parsed like those of a write, get the time at which they became known, and go to
//! the history instead of their shards. They count there once the registry has completed the backfill.

use super::{
    CompletedWrite, WriteExecutor, count_rows_of_writes,
    known_time::{check_known_time, read_known_times},
    merge::encode_rejection,
    rows::{ParsedRows, RoutedRow, RowParser, count_written_rows},
};
use crate::{deadline::MonotonicInstant, error::ApiError};
use proto::{
    conversion::value_text::format_micros,
    event_stream::LoadId,
    id::RegionId,
    name::KNOWN_TIME,
    panic_guard::catch_async_decoder_panic,
    reason::{ErrorReason, RequestError},
    request::{RowRejection, RowSummary},
    time::EventTime,
};
use registry::{Catalog, backfill::BackfillScope, state::View, stream::load::Period};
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
    pub id: LoadId,
}

enum KnownTimes {
    AfterEvent(Duration),
    /// Microseconds since 1970 for each row that has them.
    Each(Vec<Option<i64>>),
    /// All rows lie in this period of a batch source, and became known at this time.
    OfPeriod(Period, EventTime),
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
        let view = &project.view_to_write(&view_rows.view)?.definition;
        let (id, scope) = find_backfill(view, backfill)?;
        let known_times = match (scope, view.batch_schedule()) {
            (BackfillScope::Period(period), Some(schedule)) => {
                KnownTimes::OfPeriod(period, schedule.ready_at(period))
            }
            _ => take_known_times(&mut view_rows, backfill, row_count)?,
        };
        let parser = RowParser { catalog, project };
        if backfill.deleted_rows.iter().any(|row| *row as usize >= row_count) {
            let message =
                format!("deleted_rows has an index beyond the {row_count} rows of the request");
            return Err(ApiError::for_field(ErrorReason::InvalidRequest, "deleted_rows", message));
        }
        let mut parsed = ParsedRows::with_deletions(&backfill.deleted_rows);
        parsed.enforces_all_checks = matches!(scope, BackfillScope::Period(_));
        catch_async_decoder_panic(parser.parse_writes(None, 0, &view_rows, &mut parsed)).await??;
        self.violations.add(&parsed.violations);

        let now = EventTime::saturating(self.clock.now().wall_micros);
        let mut rows = Vec::new();
        let mut rejected = parsed.rejected;
        for routed in parsed.rows {
            match known_times.for_row(&routed, view, now) {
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
            ..Default::default()
        };
        let value_region = self.value_region(catalog, &request.value_region)?;
        let batch = BackfillBatch { rows, value_region, sequence: backfill.sequence, id };
        let sent_at = MonotonicInstant(self.clock.now().monotonic_micros());
        let dropped = store(batch).await?;
        response.superseded = dropped.superseded.into();
        response.erased = dropped.erased.into();
        let replication_time = sent_at.age(self.clock.now().monotonic_micros());
        Ok(CompletedWrite { response, slowest: None, replication_time, clock_wait: Duration::ZERO })
    }
}

fn find_backfill(
    view: &View,
    backfill: &packed::Backfill,
) -> Result<(LoadId, BackfillScope), ApiError> {
    let id = backfill.id.map(LoadId);
    let open = id.and_then(|id| Some((id, view.backfills.open.get(&id)?.scope)));
    open.ok_or_else(|| {
        let message = "these rows belong to no running backfill; upgrade the client, or call BeginBackfill \
                       through this gateway, and give its id";
        ApiError::for_field(ErrorReason::InvalidRequest, "backfill", message)
    })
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
    fn for_row(
        &self,
        routed: &RoutedRow,
        view: &View,
        now: EventTime,
    ) -> Result<EventTime, RequestError> {
        let refuse = |field, message: &str| {
            RequestError::for_field(ErrorReason::InvalidRequest, field, message)
        };
        let event_time = routed.row.event_time;
        let event_time = event_time
            .ok_or_else(|| refuse("event_time", "each row of a backfill needs an event time"))?;
        let is_synced = view.batch_schedule().is_some_and(|schedule| event_time >= schedule.start);
        let known_time = match self {
            Self::OfPeriod(period, known_at) if period.contains(event_time) => {
                return Ok(*known_at);
            }
            Self::OfPeriod(period, _) => {
                let message = format!(
                    "the row is at {}, outside its period {period}, which does not include its end; \
                     let the query select the rows from $start up to but not including $end",
                    format_micros(event_time.micros().cast_signed())
                );
                return Err(refuse("event_time", &message));
            }
            _ if is_synced => {
                let message = "the view's batch source supplies the rows of this time; correct them in \
                               the warehouse, and sync their period again";
                return Err(refuse("event_time", message));
            }
            Self::AfterEvent(delay) => Some(event_time.plus(*delay)),
            Self::Each(times) => times[routed.row.row as usize].and_then(EventTime::from_micros),
        };
        check_known_time(known_time, event_time, now)
    }
}
