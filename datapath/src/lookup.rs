//! A lookup: admit → plan → fetch → assemble → respond. Only the fetch step waits.
//!
//! This file runs the steps, and has the last one.

pub mod assemble;
pub mod fetch;
pub mod log;
pub mod plan;
pub mod replicas;
mod select;
pub mod source_watermarks;
pub mod staging;
mod staleness;

use crate::{
    admission::{LookupMemory, PendingResponses},
    deadline::Deadline,
    error::{ApiError, guard},
    trace::TraceContext,
};
use assemble::{EncodedColumns, LookupOptions, ValueCounts};
use bytes::Bytes;
use fetch::{FetchAttemptProfile, FetchRequest, FetchResponse, ReplicaReader};
use log::{LoggedKeys, LoggedLookup, LookupLog};
use plan::{LookupPlan, MatrixLayout, response_too_large_error};
use prost::Message as _;
use proto::{environment::Clock, id::Revision, limits::MESSAGE_BYTES, time::EventTime};
use registry::Catalog;
pub use select::{
    EntityGroup, FeatureSelection, LookupCounts, SelectedColumn, SelectedView, SelectionCache,
    ServedValues, check_feature_count, type_number,
};
use source_watermarks::SourceWatermarks;
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use wire::packed::{self, lookup_request::Select};

/// The result of a lookup.
pub struct CompletedLookup {
    pub response: EncodedResponse,
    /// The number of values in the response, by status.
    pub value_counts: ValueCounts,
    /// The features that were selected.
    pub selection: Arc<FeatureSelection>,
    /// How long each step took, and on how many rows.
    pub profile: LookupProfile,
    /// In sampled lookups, the age of one served row of each view, with the index of the view in
    /// the selection.
    pub ages: Vec<(usize, Duration)>,
}

/// The durations and sizes of one lookup.
#[derive(Debug, Clone, Default)]
pub struct LookupProfile {
    /// Rows of the response.
    pub row_count: usize,
    /// Keys that were read, summed over all entities.
    pub key_count: usize,
    /// Views that were read, summed over all entities.
    pub view_count: usize,
    /// Shards that were read.
    pub shard_count: usize,
    /// The duration of the plan step, in microseconds.
    pub plan_micros: u64,
    /// The duration of the fetch step, in microseconds.
    pub fetch_micros: u64,
    /// The duration of the assemble step, in microseconds.
    pub assemble_micros: u64,
    /// The requests to nodes. Empty if this process had all rows in memory.
    pub attempts: Vec<FetchAttemptProfile>,
}

/// Executes lookups.
pub struct LookupExecutor {
    replicas: Arc<dyn ReplicaReader>,
    clock: Arc<dyn Clock>,
    selections: SelectionCache,
    region: String,
    pending_responses: Arc<PendingResponses>,
    lookup_count: AtomicUsize,
    log: Option<Arc<LookupLog>>,
    source_watermarks: Arc<SourceWatermarks>,
}

/// One in this many lookups records the age of its rows.
const VALUE_AGE_SAMPLE_INTERVAL: usize = 8;

impl LookupExecutor {
    /// Creates an executor in `region` that reads from `replicas`. The memory of its lookups counts
    /// towards `pending_responses`.
    pub fn new(
        replicas: Arc<dyn ReplicaReader>,
        clock: Arc<dyn Clock>,
        region: String,
        pending_responses: Arc<PendingResponses>,
    ) -> Self {
        Self {
            replicas,
            clock,
            selections: SelectionCache::default(),
            region,
            pending_responses,
            lookup_count: AtomicUsize::new(0),
            log: None,
            source_watermarks: Arc::default(),
        }
    }

    /// Takes the lag of the sources of aggregate views from there.
    pub fn with_source_watermarks(self, source_watermarks: Arc<SourceWatermarks>) -> Self {
        Self { source_watermarks, ..self }
    }

    /// Lets services with `log` add their lookups to this log.
    pub fn with_log(self, log: Option<Arc<LookupLog>>) -> Self {
        Self { log, ..self }
    }

    /// Counts the lookups of each view there.
    pub fn with_counts(mut self, counts: Arc<LookupCounts>) -> Self {
        self.selections.lookup_counts = counts;
        self
    }

    /// Returns the features that a request selects by a feature service or by their names.
    pub fn select(
        &self,
        catalog: &Catalog,
        project: &str,
        select: Option<&Select>,
    ) -> Result<Arc<FeatureSelection>, ApiError> {
        self.selections.select(catalog, project, select)
    }

    /// Executes one lookup with the definitions of `catalog`.
    pub async fn lookup(
        &self,
        catalog: &Catalog,
        request: &packed::LookupRequest,
        deadline: Deadline,
        trace: Option<TraceContext>,
    ) -> Result<CompletedLookup, ApiError> {
        let before_plan = self.clock.now();
        let started = before_plan.monotonic_micros();
        let age_of =
            |millis| Duration::from_millis(before_plan.wall_millis().saturating_sub(millis));
        let keys = guard(|| plan::admit(request))?;
        let selection = self.select(catalog, &request.project, request.select.as_ref())?;
        let mut plan = guard(|| plan::plan(&selection, request, &keys, catalog.sharding()?))?;
        let fetch_request = Arc::new(FetchRequest {
            project: selection.project,
            revision: selection.revision,
            shards: std::mem::take(&mut plan.shards),
            groups: std::mem::take(&mut plan.groups),
            time: EventTime::saturating(before_plan.wall_micros),
            token: request.token.clone(),
            max_staleness: request.max_staleness_us.map(Duration::from_micros),
            replacement_ages: selection
                .complete_at_millis
                .iter()
                .map(|(view, millis)| (*view, age_of(*millis)))
                .collect(),
            deadline,
            trace,
            memory: LookupMemory::new(&self.pending_responses),
        });
        let planned_bytes =
            fetch_request.planned_bytes() + count_added_bytes(request, &selection, &plan);
        fetch_request.memory.add(planned_bytes)?;
        let mut profile = LookupProfile::default();
        let plan_ended = self.clock.now().monotonic_micros();
        let fetch_response = self.replicas.request(Arc::clone(&fetch_request)).await;
        fetch_request.memory.check()?;
        let mut fetch_response = fetch_response?;
        staleness::add_lag_of_sources(&self.source_watermarks, &selection, &mut fetch_response);
        let after_fetch = self.clock.now();
        let fetch_ended = after_fetch.monotonic_micros();
        profile.attempts = std::mem::take(&mut fetch_response.attempts);
        for (shard, error) in &fetch_response.failed_shards {
            tracing::debug!(%shard, reason = %error.reason, "the rows of a shard could not be read: {error}");
        }
        let mut rows =
            fetch::validate_rows(std::mem::take(&mut fetch_response.node_rows), &fetch_request);
        plan.complete_rows(&selection, &mut rows);
        let now = EventTime::saturating(after_fetch.wall_micros);
        selection.lookup_counts.iter().for_each(|count| count.add(1, after_fetch.wall_millis()));
        let options = LookupOptions {
            include_defaults: !request.no_defaults,
            include_event_times: request.event_times,
            include_names: !request.omit_names,
        };
        let lookup_number = self.lookup_count.fetch_add(1, Ordering::Relaxed);
        let ages = match lookup_number % VALUE_AGE_SAMPLE_INTERVAL {
            0 => assemble::sample_value_ages(
                catalog,
                &selection,
                &rows,
                now,
                lookup_number / VALUE_AGE_SAMPLE_INTERVAL,
            ),
            _ => Vec::new(),
        };
        let mut columns = assemble::assemble(catalog, &selection, &plan, &mut rows, now, options)?;
        let value_counts = std::mem::take(&mut columns.value_counts);
        selection.count_served_values(&value_counts, after_fetch.wall_millis());
        // Read this last: a replica or gateway whose process was suspended cannot detect it.
        let assemble_ended = self.clock.now().monotonic_micros();
        let context = ResponseContext {
            region: &self.region,
            revision: selection.revision,
            row_count: plan.row_count,
            max_staleness: fetch_request.max_staleness,
            has_event_sources: !selection.event_sources.is_empty(),
            awaits_recovery: staleness::awaits_recovery(&self.source_watermarks, &selection),
            now_micros: assemble_ended,
        };
        let response = respond(request.on_stale(), columns, fetch_response, context)?;
        if selection.log.includes(lookup_number as u64)
            && let (Some(log), Some(Select::Service(service))) = (&self.log, &request.select)
            && log.is_enabled()
        {
            log.push(LoggedLookup {
                service: service.clone(),
                time: now,
                selection: Arc::clone(&selection),
                keys: list_logged_keys(&fetch_request, &plan),
                is_shared: plan.is_shared.clone(),
                node_rows: rows.node_rows,
                response: response.clone(),
            });
        }
        profile.row_count = plan.row_count;
        profile.shard_count = fetch_request.shards.len();
        profile.key_count = fetch_request.groups.iter().map(|group| group.keys.len()).sum();
        profile.view_count = fetch_request.groups.iter().map(|group| group.views.len()).sum();
        profile.plan_micros = plan_ended.saturating_sub(started);
        profile.fetch_micros = fetch_ended.saturating_sub(plan_ended);
        profile.assemble_micros = assemble_ended.saturating_sub(fetch_ended);
        Ok(CompletedLookup { response, value_counts, selection, profile, ages })
    }
}

fn list_logged_keys(fetch: &FetchRequest, plan: &LookupPlan) -> Vec<LoggedKeys> {
    let logged = fetch.groups.iter().enumerate().map(|(index, group)| {
        let keys = plan.unread_keys.get(&index).unwrap_or(&group.keys);
        let all_rows = || (0..).take(keys.len()).collect();
        let rows = plan.rows_of_keys(index).map_or_else(all_rows, Vec::from);
        LoggedKeys { keys: keys.clone(), rows }
    });
    logged.collect()
}

/// The memory that the assemble step needs besides the values: statuses, event times and the matrix.
fn count_added_bytes(
    request: &packed::LookupRequest,
    selection: &FeatureSelection,
    plan: &LookupPlan,
) -> usize {
    let bytes_per_value = 1 + usize::from(request.event_times) * size_of::<EventTime>();
    let matrix_bytes = plan.matrix.as_ref().map_or(0, MatrixLayout::byte_count);
    // Rows with unbuilt features are copied, and the fetch has not planned those columns.
    let views = selection.views.iter();
    let widened = views.filter(|view| view.built_column_count() < view.layout.columns().len());
    let widened_bytes: usize = widened.map(|view| 2 * view.layout.row_bytes()).sum();
    (selection.columns.len() * bytes_per_value + widened_bytes) * plan.row_count + matrix_bytes
}

/// The size of the flag and the length that precede a message in gRPC.
pub const FRAME_HEADER_BYTES: usize = 5;

/// An encoded response, with the header that precedes a message in gRPC.
#[derive(Debug, Clone)]
pub struct EncodedResponse(Bytes);

impl EncodedResponse {
    /// Completes a message. `bytes` has space for the header, and then the encoded columns. `rest`
    /// has all other fields.
    fn new(mut bytes: Vec<u8>, rest: &packed::LookupResponse) -> Result<Self, ApiError> {
        rest.encode(&mut bytes).expect("a vector has space for any message");
        let length = bytes.len() - FRAME_HEADER_BYTES;
        if length > MESSAGE_BYTES {
            return Err(response_too_large_error());
        }
        let length = u32::try_from(length).expect("the length was checked");
        bytes[1..FRAME_HEADER_BYTES].copy_from_slice(&length.to_be_bytes());
        Ok(Self(bytes.into()))
    }

    /// Returns the message with its header.
    pub fn into_frame(self) -> Bytes {
        self.0
    }

    /// Returns the size of the message.
    pub fn message_bytes(&self) -> usize {
        self.0.len() - FRAME_HEADER_BYTES
    }

    /// Decodes the message. The values are not copied.
    pub fn decode(&self) -> packed::LookupResponse {
        let message = self.0.slice(FRAME_HEADER_BYTES..);
        packed::LookupResponse::decode(message).expect("the gateway encoded the message itself")
    }
}

/// The facts that a response reports in addition to its columns.
#[derive(Debug)]
struct ResponseContext<'a> {
    /// The region of this gateway.
    region: &'a str,
    /// The revision of the plan.
    revision: Revision,
    row_count: usize,
    /// The staleness limit of the request.
    max_staleness: Option<Duration>,
    /// Whether the staleness includes the lag of sources.
    has_event_sources: bool,
    /// See [`staleness::awaits_recovery`].
    awaits_recovery: bool,
    /// The current time of the monotonic clock, to which the instants in [`FetchResponse`] refer.
    now_micros: u64,
}

/// Step 5: creates the response, or the error `STALE` if the caller does not accept stale data.
fn respond(
    on_stale: packed::OnStale,
    columns: EncodedColumns,
    mut fetch_response: FetchResponse,
    context: ResponseContext<'_>,
) -> Result<EncodedResponse, ApiError> {
    if context.awaits_recovery {
        fetch_response.complete_as_of.iter_mut().for_each(|(_, moment)| *moment = None);
    }
    let is_stale = staleness::check_limit(on_stale, &fetch_response, &context)?;
    let region = fetch_response.regions.first();
    let region = region.map_or(context.region, String::as_str).to_owned();
    let mut fetched_from = fetch_response.regions;
    fetched_from.retain(|region| region != context.region);
    let rest = packed::LookupResponse {
        // The columns and the matrix are already encoded.
        columns: Vec::new(),
        matrix: Bytes::new(),
        statuses: columns.arrays.statuses,
        times: columns.arrays.times,
        row_count: u32::try_from(context.row_count).expect("rows of a lookup are limited"),
        region,
        revision: context.revision.0,
        stale: is_stale,
        staleness: staleness::by_origin(fetch_response.complete_as_of, context.now_micros),
        token: fetch_response.token,
        fetched_from,
        excluded_regions: fetch_response.excluded_regions,
    };
    EncodedResponse::new(columns.bytes, &rest)
}
