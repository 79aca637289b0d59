//! A write: admit → parse → group → replicate → acknowledge. Only the replicate step waits.
//!
//! The admit step is in this file. It checks that the request is well formed and within the limits.

pub mod backfill;
pub mod checks;
mod column;
mod delete;
pub mod erase;
pub mod event_ids;
pub mod event_time_limits;
pub mod group;
pub mod known_time;
pub mod merge;
pub mod primaries;
pub mod rows;
pub mod stream;
mod uncounted;
pub mod writer;

use crate::{
    deadline::{Deadline, MonotonicInstant},
    error::ApiError,
    lookup::event_fields::{FieldFiller, UnfilledEvents},
    switches,
    trace::TraceContext,
};
use bytes::Bytes;
use checks::ViolationCounts;
use proto::{
    environment::{Clock, Entropy},
    id::RegionId,
    limits::{ROWS_PER_WRITE, TOKEN_BYTES},
    panic_guard::catch_async_decoder_panic,
    reason::ErrorReason,
    request::{RequestId, RowRejection},
    time::EventTime,
};
use registry::{
    Catalog,
    catalog::{CatalogProject, CatalogView},
};
use rows::{ParsedRows, RoutedRow, RowParser, count_deleted_rows, count_written_rows};
use std::{sync::Arc, time::Duration};
use uncounted::UncountedEvents;
use wire::packed::{self, delete_request::What as DeleteTarget};
use writer::{AckLevel, BatchKind, ShardWriter, SlowestShard, WriteBatch, WriteBatchOutcome};

/// Executes writes.
pub struct WriteExecutor {
    writer: Arc<dyn ShardWriter>,
    filler: Arc<dyn FieldFiller>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    region: String,
    violations: Arc<ViolationCounts>,
}

/// The settings of a request that apply to all its rows, and the number of its rows.
#[derive(Clone)]
struct WriteContext {
    id: RequestId,
    ack: AckLevel,
    token: Bytes,
    /// The region whose regional value is written, in features with `combine`.
    value_region: RegionId,
    deadline: Deadline,
    trace: Option<TraceContext>,
    row_counts: Vec<usize>,
}

/// The result of a write.
pub struct CompletedWrite {
    pub response: packed::WriteResponse,
    /// The shard that took longest.
    pub slowest: Option<SlowestShard>,
    /// How long the rows were on their way to the replicas. The time before that was spent parsing them.
    pub replication_time: Duration,
    /// How long a finished deletion waited for the clocks to pass its date. That does not make it slow.
    pub clock_wait: Duration,
}

impl WriteExecutor {
    /// Creates an executor in `region` that writes through `writer`.
    pub fn new(
        writer: Arc<dyn ShardWriter>,
        filler: Arc<dyn FieldFiller>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        region: String,
    ) -> Self {
        Self { writer, filler, clock, entropy, region, violations: Arc::default() }
    }

    /// Counts the values that fail their checks there.
    pub fn with_violation_counts(self, violations: Arc<ViolationCounts>) -> Self {
        Self { violations, ..self }
    }

    /// Executes one write with the definitions of `catalog`. The protocol handler has already
    /// rejected the rows `already_rejected`.
    pub async fn write(
        &self,
        catalog: &Catalog,
        request: &packed::WriteRequest,
        already_rejected: Vec<RowRejection>,
        deadline: Deadline,
        trace: Option<TraceContext>,
    ) -> Result<CompletedWrite, ApiError> {
        check_token(&request.token)?;
        let project = catalog.project(&request.project)?;
        let context = WriteContext {
            id: parse_request_id(&request.request_id, &*self.clock, &*self.entropy)?,
            ack: parse_ack(request.ack)?,
            token: request.token.clone(),
            value_region: self.value_region(catalog, &request.value_region)?,
            deadline,
            trace,
            row_counts: count_rows_of_writes(
                request.writes.iter().map(|rows| count_written_rows(project, rows)),
            )?,
        };
        let parser = RowParser { catalog, project };
        let mut rows = ParsedRows::with_rejected(already_rejected);
        let now = EventTime::saturating(self.clock.now().wall_micros);
        let mut uncounted = UncountedEvents::default();
        for (write_index, view_rows) in (0..).zip(&request.writes) {
            let first = rows.rows.len();
            let parse = parser.parse_writes(Some(context.id), write_index, view_rows, &mut rows);
            catch_async_decoder_panic(parse).await??;
            let parsed = &mut rows.rows[first..];
            if let Some(stream) = find_stream_to_fill(catalog, &view_rows.view, parsed) {
                let (rows, token) = (parsed.iter_mut().collect(), context.token.clone());
                self.filler.fill(UnfilledEvents { catalog, stream, rows, token, deadline }).await?;
            }
            uncounted.add_write(catalog, &view_rows.view, parsed, &context.row_counts, now);
        }
        self.violations.add(&rows.violations);
        let mut completed = self.execute(catalog, project, rows, context).await?;
        uncounted.report(&mut completed.response);
        Ok(completed)
    }

    /// Executes one deletion with the definitions of `catalog`. The protocol handler has already
    /// rejected the rows `already_rejected`.
    pub async fn delete(
        &self,
        catalog: &Catalog,
        request: &packed::DeleteRequest,
        already_rejected: Vec<RowRejection>,
        deadline: Deadline,
        trace: Option<TraceContext>,
    ) -> Result<CompletedWrite, ApiError> {
        let project = catalog.project(&request.project)?;
        let views = find_views_to_delete(project, request.what.as_ref())?;
        views.iter().try_for_each(|view| catalog.check_can_delete(view))?;
        // An aggregate view rejects a deletion that has an event time.
        let deletes_events = request.event_time_us.is_none()
            && views.iter().any(|view| !view.deletion_lists.is_empty());
        let context = WriteContext {
            id: parse_request_id(&request.request_id, &*self.clock, &*self.entropy)?,
            ack: parse_ack(request.ack)?,
            token: Bytes::new(),
            value_region: self.value_region(catalog, "")?,
            deadline,
            trace,
            row_counts: count_rows_of_writes(
                views.iter().map(|view| count_deleted_rows(view, &request.keys)),
            )?,
        };
        let parser = RowParser { catalog, project };
        let mut rows = ParsedRows::with_rejected(already_rejected);
        for (write_index, view) in (0..).zip(views) {
            let keys = &request.keys;
            let event_time = request.event_time_us;
            let parse = parser.parse_deletions(write_index, view, keys, event_time, &mut rows);
            catch_async_decoder_panic(parse).await??;
        }
        if deletes_events {
            return Box::pin(self.delete_events(catalog, project, rows, context)).await;
        }
        self.execute(catalog, project, rows, context).await
    }

    fn value_region(
        &self,
        catalog: &Catalog,
        requested_region: &str,
    ) -> Result<RegionId, ApiError> {
        let name = if requested_region.is_empty() { &self.region } else { requested_region };
        Ok(catalog.region(name, "value_region")?)
    }

    async fn execute(
        &self,
        catalog: &Catalog,
        project: &CatalogProject,
        rows: ParsedRows,
        context: WriteContext,
    ) -> Result<CompletedWrite, ApiError> {
        let ParsedRows { rows: routed_rows, rejected, .. } = rows;
        let WriteContext { id, ack, token, value_region, deadline, trace, row_counts } = context;
        let parts = group::group(routed_rows);
        let batch = Arc::new(WriteBatch {
            project: project.id,
            revision: catalog.definitions_revision(),
            id,
            ack,
            token,
            value_region,
            deadline,
            trace,
            kind: BatchKind::Request,
            parts,
        });
        let sent_at = MonotonicInstant(self.clock.now().monotonic_micros());
        let mut outcome = if batch.parts.is_empty() {
            empty_outcome()
        } else {
            self.writer.write(Arc::clone(&batch)).await
        };
        let replication_time = sent_at.age(self.clock.now().monotonic_micros());
        switches::record_last_switch(&mut outcome.token, catalog, project.id);
        let request = merge::SentRequest {
            id,
            parts: &batch.parts,
            row_counts: &row_counts,
            rejected,
            region: &self.region,
        };
        let slowest = outcome.slowest;
        let response = merge::build_response(request, outcome)?;
        Ok(CompletedWrite { response, slowest, replication_time, clock_wait: Duration::ZERO })
    }
}

/// Returns the stream of some live events if it has lookup fields. A load brings its own values.
fn find_stream_to_fill<'a>(
    catalog: &'a Catalog,
    target: &str,
    rows: &[RoutedRow],
) -> Option<&'a CatalogView> {
    let stream = rows.first()?.row.row_set;
    if catalog.lookups_of_stream(stream).is_empty() || target.contains('#') {
        return None;
    }
    Some(catalog.view(stream)?)
}

fn empty_outcome() -> WriteBatchOutcome {
    WriteBatchOutcome {
        parts: Vec::new(),
        regions: Vec::new(),
        confirmed: Vec::new(),
        token: Bytes::new(),
        slowest: None,
    }
}

/// Returns the views that a deletion concerns: one view, or all versions of all views of an entity.
fn find_views_to_delete<'a>(
    project: &'a CatalogProject,
    target: Option<&DeleteTarget>,
) -> Result<Vec<&'a Arc<CatalogView>>, ApiError> {
    match target {
        None => Err(ApiError::new(
            ErrorReason::InvalidRequest,
            "the request names neither a view nor an entity; name one of them",
        )),
        Some(DeleteTarget::View(reference)) => Ok(vec![project.view_to_change(reference)?]),
        Some(DeleteTarget::Entity(name)) => {
            let entity = project.entity(name)?.id;
            let views = project.views.values().flatten().filter(|view| view.entity.id == entity);
            Ok(views.collect())
        }
    }
}

/// Parses the request's id, or creates one if the caller gave none.
fn parse_request_id(
    given: &[u8],
    clock: &dyn Clock,
    entropy: &dyn Entropy,
) -> Result<RequestId, ApiError> {
    if given.is_empty() {
        return Ok(RequestId::from_parts(clock.now().wall_millis(), entropy.bits()));
    }
    RequestId::from_bytes(given).map_err(|error| {
        ApiError::for_field(ErrorReason::InvalidRequest, "request_id", error.to_string())
    })
}

/// Parses the level of acknowledgement.
fn parse_ack(number: i32) -> Result<AckLevel, ApiError> {
    match packed::Ack::try_from(number) {
        Ok(packed::Ack::Region) => Ok(AckLevel::Region),
        Ok(packed::Ack::OneOther) => Ok(AckLevel::OneOther),
        Ok(packed::Ack::All) => Ok(AckLevel::All),
        Err(_) => Err(ApiError::for_field(
            ErrorReason::InvalidRequest,
            "ack",
            "ack must be region, one_other or all",
        )),
    }
}

/// Checks the size of a consistency token.
fn check_token(token: &[u8]) -> Result<(), ApiError> {
    if token.len() <= TOKEN_BYTES {
        return Ok(());
    }
    let message = format!(
        "the consistency token has more than {TOKEN_BYTES} bytes; send the token of an earlier \
         response unchanged, or none"
    );
    Err(ApiError::for_field(ErrorReason::TooLarge, "token", message))
}

/// Collects the number of rows of each write in the request, and checks the limit for all of them together.
fn count_rows_of_writes(
    counts: impl Iterator<Item = Result<usize, ApiError>>,
) -> Result<Vec<usize>, ApiError> {
    let counts = counts.collect::<Result<Vec<_>, _>>()?;
    let total: usize = counts.iter().sum();
    if total == 0 {
        return Err(ApiError::for_field(
            ErrorReason::InvalidRequest,
            "writes",
            "the request has no rows",
        ));
    }
    check_row_total(total)?;
    Ok(counts)
}

/// Checks the number of rows of all writes in a request.
pub fn check_row_total(total: usize) -> Result<(), ApiError> {
    if total <= ROWS_PER_WRITE {
        return Ok(());
    }
    let message =
        format!("a write can have at most {ROWS_PER_WRITE} rows, but {total} are given; split it");
    Err(ApiError::for_field(ErrorReason::TooManyRows, "writes", message))
}
