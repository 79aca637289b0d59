//! A lookup: admit → plan → fetch → assemble → respond. Only the fetch step waits.

pub mod admit;
pub mod profile;
mod select;

pub mod layout;
pub mod staging;

pub mod plan;

pub mod fetch;

pub mod assemble;
mod combine;
pub mod respond;

pub(crate) use select::check_feature_count;
pub use select::{EntityGroup, FeatureSelection, SelectedColumn, SelectedView, SelectionCache};

use crate::{
    admission::PendingRequests,
    catalog::GatewayCatalog,
    environment::{Deadline, GatewayClock},
    error::ApiError,
    trace::TraceContext,
};
use assemble::{LookupOptions, MatrixLayout, ValueCounts};
use fetch::{FetchRequest, ReplicaReader};
use profile::LookupProfile;
use proto::time::EventTime;
use respond::EncodedResponse;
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

/// Executes lookups.
pub struct LookupExecutor {
    replicas: Arc<dyn ReplicaReader>,
    clock: Arc<dyn GatewayClock>,
    selections: SelectionCache,
    region: String,
    pending_requests: PendingRequests,
    lookup_count: AtomicUsize,
}

/// One in this many lookups records the age of its rows.
const VALUE_AGE_SAMPLE_INTERVAL: usize = 8;

impl LookupExecutor {
    /// Creates an executor in `region` that reads from `replicas`. The memory of its matrices counts
    /// towards `pending_requests`.
    #[must_use]
    pub fn new(
        replicas: Arc<dyn ReplicaReader>,
        clock: Arc<dyn GatewayClock>,
        region: String,
        pending_requests: PendingRequests,
    ) -> Self {
        Self {
            replicas,
            clock,
            selections: SelectionCache::default(),
            region,
            pending_requests,
            lookup_count: AtomicUsize::new(0),
        }
    }

    /// Returns the features that a request selects by a feature service or by their names.
    pub(crate) fn select(
        &self,
        catalog: &GatewayCatalog,
        project: &str,
        select: Option<&Select>,
    ) -> Result<Arc<FeatureSelection>, ApiError> {
        self.selections.select(catalog, project, select)
    }

    /// Executes one lookup with the definitions of `catalog`.
    pub async fn lookup(
        &self,
        catalog: &GatewayCatalog,
        request: &packed::LookupRequest,
        deadline: Deadline,
        trace: Option<TraceContext>,
    ) -> Result<CompletedLookup, ApiError> {
        let started = self.clock.monotonic_micros();
        let keys = admit::admit(request)?;
        let selection = self.select(catalog, &request.project, request.select.as_ref())?;
        let mut plan = plan::plan(&selection, request, &keys, &catalog.sharding)?;
        let mut matrix_memory = self.pending_requests.start();
        matrix_memory.add_bytes(plan.matrix.as_ref().map_or(0, MatrixLayout::byte_count))?;
        let fetch_request = Arc::new(FetchRequest {
            project: selection.project,
            revision: selection.revision,
            shards: std::mem::take(&mut plan.shards),
            groups: std::mem::take(&mut plan.groups),
            token: request.token.clone(),
            max_staleness: request.max_staleness_us.map(Duration::from_micros),
            deadline,
            trace,
        });
        let mut profile = LookupProfile::default();
        let plan_ended = self.clock.monotonic_micros();
        let mut fetch_response = self.replicas.request(Arc::clone(&fetch_request)).await?;
        let fetch_ended = self.clock.monotonic_micros();
        profile.attempts = std::mem::take(&mut fetch_response.attempts);
        for (shard, error) in &fetch_response.failed_shards {
            tracing::debug!(%shard, reason = %error.reason, "the rows of a shard could not be read: {error}");
        }
        let mut rows = fetch::validate_rows(
            std::mem::take(&mut fetch_response.node_rows),
            &fetch_request,
        );
        let now = EventTime::saturating(self.clock.wall_micros());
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
        let context = respond::ResponseContext {
            region: &self.region,
            revision: selection.revision,
            row_count: plan.row_count,
            max_staleness: fetch_request.max_staleness,
            // Read this last: a replica or gateway whose process was suspended cannot detect it.
            now_micros: self.clock.monotonic_micros(),
        };
        let response = respond::respond(request.on_stale(), columns, fetch_response, context)?;
        profile.row_count = plan.row_count;
        profile.shard_count = fetch_request.shards.len();
        profile.key_count = fetch_request
            .groups
            .iter()
            .map(|group| group.keys.len())
            .sum();
        profile.view_count = fetch_request
            .groups
            .iter()
            .map(|group| group.views.len())
            .sum();
        profile.plan_micros = plan_ended.saturating_sub(started);
        profile.fetch_micros = fetch_ended.saturating_sub(plan_ended);
        profile.assemble_micros = self.clock.monotonic_micros().saturating_sub(fetch_ended);
        Ok(CompletedLookup {
            response,
            value_counts,
            selection,
            profile,
            ages,
        })
    }
}
