//! A lookup: admit → plan → fetch → assemble → respond. Only the fetch step waits.
//!
//! This file runs the steps, and has the last one. If keys come from features, `rounds` repeats the
//! steps plan and fetch.

pub mod assemble;
pub mod cache_counts;
pub mod event_fields;
pub mod fetch;
pub mod log;
pub mod plan;
pub mod replicas;
mod rounds;
pub mod samples;
mod select;
pub mod source_watermarks;
pub mod staging;
mod staleness;
mod unavailable;

use crate::{
    admission::{LookupMemory, PendingResponses},
    deadline::Deadline,
    error::{ApiError, guard},
    switches,
    trace::TraceContext,
};
use assemble::{EncodedColumns, ValueCounts};
use bytes::Bytes;
use fetch::{FetchAttemptProfile, FetchResponse, ReplicaReader};
use log::{LoggedLookup, LookupLog};
use plan::response_too_large_error;
use prost::Message as _;
use proto::{
    environment::Clock,
    id::{ClusterId, Revision},
    limits::MESSAGE_BYTES,
    time::EventTime,
};
use registry::Catalog;
use rounds::RoundReader;
use samples::{LookupSamples, SampledRow};
pub use select::{
    EntityGroup, FeatureSelection, LookupCounts, SelectedColumn, SelectedView, SelectionCache,
    ServedValues, check_feature_count, type_number,
};
use source_watermarks::SourceWatermarks;
use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use wire::packed::{self, lookup_request::Select};

/// The result of a lookup.
pub struct CompletedLookup {
    /// An error if a value is unavailable and the caller does not accept that. The values are
    /// counted all the same, so that an outage shows in the metrics whatever callers ask for.
    pub response: Result<EncodedResponse, ApiError>,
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
    /// The size of the stored values that the service reads but does not return.
    pub input_bytes: usize,
    /// Rounds of reads. There are several if keys come from features.
    pub round_count: usize,
    /// Shards that were read, summed over all rounds.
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
    samples: Option<Arc<LookupSamples>>,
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
            samples: None,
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

    /// Adds samples of what services serve to this queue.
    pub fn with_samples(self, samples: Option<Arc<LookupSamples>>) -> Self {
        Self { samples, ..self }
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
        let start = self.clock.now();
        let keys = guard(|| plan::admit(request))?;
        // This comes first, because the switch may have created the view that is selected.
        let missed_switch = switches::find_missed_switch(&request.token, catalog);
        if let Some(switch) = missed_switch.filter(|_| request.on_stale() == packed::OnStale::Fail)
        {
            return Err(switches::missed_switch_error(switch, catalog));
        }
        let selection = self.select(catalog, &request.project, request.select.as_ref())?;
        let mut plan = guard(|| plan::plan(&selection, request, &keys))?;
        let request_rows = mem::take(&mut plan.request_rows);
        let memory = LookupMemory::new(&self.pending_responses);
        memory.add(plan.count_added_bytes(request, &selection))?;
        let lookup_number = self.lookup_count.fetch_add(1, Ordering::Relaxed);
        let is_sampled = selection.log.includes(lookup_number as u64);
        // A lookup with an empty list of candidates feeds no model.
        let has_result = request.rows.is_empty() || plan.row_count > 0;
        let log = self.log.as_ref().filter(|log| is_sampled && has_result && log.is_enabled());
        let age_sample = lookup_number
            .is_multiple_of(VALUE_AGE_SAMPLE_INTERVAL)
            .then_some(lookup_number / VALUE_AGE_SAMPLE_INTERVAL);

        let mut reader = RoundReader {
            replicas: &*self.replicas,
            clock: &*self.clock,
            catalog,
            selection: &selection,
            request,
            plan: &plan,
            memory: &memory,
            time: EventTime::saturating(start.wall_micros),
            deadline,
            trace,
            logged_keys: log.map(|_| Vec::new()),
            profile: LookupProfile { row_count: plan.row_count, ..LookupProfile::default() },
        };
        let (mut assembler, mut fetch_response) =
            reader.read_all(start.monotonic_micros(), age_sample, request_rows).await?;
        let RoundReader { mut profile, logged_keys, .. } = reader;
        staleness::add_lag_of_sources(
            &self.source_watermarks,
            &selection.kafka_sources,
            catalog.registry(),
            &mut fetch_response.complete_as_of,
        );
        fetch_response.is_stale |= missed_switch.is_some();
        if let Some(switch) = catalog.last_switch_in(selection.project) {
            fetch_response.token.record_switch(switch.revision);
        }

        let logged_group_count = assembler.groups.len();
        if let Some(program) = &selection.program {
            guard(|| assembler.add_computed_features(program, &memory))?;
        }
        profile.input_bytes = assembler.count_input_bytes();
        let input_statuses = assembler.input_statuses();
        let sampler = selection.sampler.as_ref().filter(|_| has_result && self.samples.is_some());
        let sample = sampler
            .and_then(|sampler| sampler.choose(start.wall_micros))
            .map(|choice| SampledRow::new(&assembler, &selection, choice, plan.row_count));
        let mut columns = assembler.encode(&input_statuses)?;
        let value_counts = mem::take(&mut columns.value_counts);
        selection.count_lookup(&value_counts, start.wall_millis());

        // Read this last: a replica or gateway whose process was suspended cannot detect it.
        let end_micros = self.clock.now().monotonic_micros();
        let duration_micros = end_micros.saturating_sub(start.monotonic_micros());
        let context = ResponseContext {
            cluster: catalog.cluster_settings().expect("the first round found its shards").id,
            region: &self.region,
            revision: selection.revision,
            row_count: plan.row_count,
            max_staleness: request.max_staleness_us.map(Duration::from_micros),
            has_kafka_sources: !selection.kafka_sources.is_empty(),
            awaits_recovery: staleness::awaits_recovery(&self.source_watermarks, &selection),
            now_micros: end_micros,
        };
        profile.assemble_micros =
            duration_micros.saturating_sub(profile.plan_micros + profile.fetch_micros);
        let ages = mem::take(&mut assembler.ages);
        staleness::apply_limit(request.on_stale(), &mut fetch_response, &context)?;
        if let Some(first) = columns.first_unavailable
            && request.on_unavailable() == packed::OnUnavailable::Fail
        {
            let error =
                unavailable::unavailable_error(first, &selection, &assembler, &fetch_response);
            return Ok(CompletedLookup {
                response: Err(error),
                value_counts,
                selection,
                profile,
                ages,
            });
        }
        let response = respond(columns, fetch_response, context)?;
        if let Some((samples, sample)) = self.samples.as_ref().zip(sample) {
            samples.push(sample);
        }
        if let Some((log, keys)) = log.zip(logged_keys)
            && let Some(Select::Service(service)) = &request.select
        {
            assembler.groups.truncate(logged_group_count);
            log.push(LoggedLookup {
                service: service.clone(),
                request_id: request.request_id.clone(),
                time: assembler.now,
                end_time: EventTime::saturating(self.clock.now().wall_micros),
                selection: Arc::clone(&selection),
                keys,
                is_shared: plan.is_shared.clone(),
                groups: assembler.groups,
                input_statuses,
                includes_defaults: !request.no_defaults,
                response: response.clone(),
            });
        }
        Ok(CompletedLookup { response: Ok(response), value_counts, selection, profile, ages })
    }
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
    cluster: ClusterId,
    /// The region of this gateway.
    region: &'a str,
    /// The revision of the plan.
    revision: Revision,
    row_count: usize,
    /// The staleness limit of the request.
    max_staleness: Option<Duration>,
    /// Whether the staleness includes the lag of sources.
    has_kafka_sources: bool,
    /// See [`staleness::awaits_recovery`].
    awaits_recovery: bool,
    /// The current time of the monotonic clock, to which the instants in [`FetchResponse`] refer.
    now_micros: u64,
}

/// Step 5: creates the response.
fn respond(
    columns: EncodedColumns,
    fetch_response: FetchResponse,
    context: ResponseContext<'_>,
) -> Result<EncodedResponse, ApiError> {
    let own_region = fetch_response.regions.iter().find(|region| *region == context.region);
    let region = own_region.or_else(|| fetch_response.regions.first());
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
        stale: fetch_response.is_stale,
        staleness: staleness::by_origin(fetch_response.complete_as_of, context.now_micros),
        token: fetch_response.token.encode(context.cluster).into(),
        fetched_from,
        excluded_regions: fetch_response.excluded_regions,
    };
    EncodedResponse::new(columns.bytes, &rest)
}
