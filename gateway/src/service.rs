//! One gateway: the methods that the gRPC and HTTP handlers call. They check permissions and
//! quotas, measure time and count calls.

use crate::{
    access::{AccessGuard, Caller, Permission},
    admin::AdminCalls,
    cluster::ClusterBackend,
    erasure_receipt,
    registry::RegistryBackend,
    scan::ShardScan,
    traces::{CallOutcome, CallTraces, OpenCall},
};
use datapath::{
    admission::{
        AdmissionController, AdmissionMetrics, CallMemory, LookupMemory, PendingRequest,
        quota::{ProjectQuota, QuotaLimiter, QuotaUnit},
    },
    api_method::ApiMethod,
    call_log::SlowLog,
    deadline::Deadline,
    error::ApiError,
    lookup::event_fields::FieldFiller,
    lookup::{
        CompletedLookup, EncodedResponse, FeatureSelection, LookupCounts, LookupExecutor,
        fetch::ReplicaReader, log::LookupLog, samples::LookupSamples,
        source_watermarks::SourceWatermarks,
    },
    metrics::GatewayMetrics,
    scan::ViewScanner,
    switches::{find_missed_switch, missed_switch_error},
    trace::TraceContext,
    traffic::TrafficLog,
    write::{CompletedWrite, WriteExecutor, checks::ViolationCounts, writer::ShardWriter},
};
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use prost::Message;
use proto::{
    environment::{Clock, Entropy},
    id::Revision,
    reason::ErrorReason,
    request::RowRejection,
    time::EventTime,
};
use registry::Catalog;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;
use wire::packed::{self, lookup_request::Select};

/// The time limit of calls without a deadline, unless it is configured.
pub(crate) const DEFAULT_DEADLINE: Duration = Duration::from_secs(5);

/// Lookups that take this long are logged as slow, unless it is configured.
const SLOW_LOOKUP: Duration = Duration::from_millis(100);
/// Writes that take this long are logged as slow, unless it is configured.
const SLOW_WRITE: Duration = Duration::from_millis(500);

/// Whether the process can accept traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// The process accepts traffic, but its replicas are not in sync, for this reason.
    CatchingUp(String),
    /// The process cannot accept traffic, for this reason.
    NotReady(String),
}

impl Readiness {
    /// Fails unless the process is ready.
    pub fn check(&self) -> Result<(), ApiError> {
        match self {
            Self::Ready | Self::CatchingUp(_) => Ok(()),
            Self::NotReady(_) => self.check_in_sync(),
        }
    }

    /// Fails unless the process is ready, and its replicas are in sync.
    pub fn check_in_sync(&self) -> Result<(), ApiError> {
        match self {
            Self::Ready => Ok(()),
            Self::CatchingUp(reason) | Self::NotReady(reason) => {
                Err(ApiError::new(ErrorReason::NotReady, reason.clone()))
            }
        }
    }
}

/// Whether this process accepts clients' lookups and writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientTraffic {
    Accepted,
    /// The process does not have the role gateway. It still accepts calls about definitions and
    /// administration.
    Refused,
}

impl ClientTraffic {
    /// Fails if this process does not accept lookups and writes.
    pub fn check(self) -> Result<(), ApiError> {
        match self {
            Self::Accepted => Ok(()),
            Self::Refused => Err(ApiError::new(
                ErrorReason::NotAGateway,
                "this process does not have the role gateway (node.roles in its settings); send lookups and writes to a node that has it; `atoll status` lists these nodes",
            )),
        }
    }
}

/// Which behaviour to follow where Feast's specification and its Python server differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FeastCompatibility {
    /// The specification: a stored null is `NULL_VALUE`, types are exact, and errors of the caller
    /// are 4xx.
    #[default]
    Spec,
    /// The Python server: statuses `PRESENT` and `NOT_FOUND`, Python's type conversions and error
    /// statuses.
    Python,
}

/// The settings of the Feast interface.
#[derive(Debug, Clone, Default)]
pub struct FeastConfig {
    /// The project of requests whose path names none. By default, the only project that the caller
    /// can see.
    pub project: Option<String>,
    /// Which behaviour to follow.
    pub compat: FeastCompatibility,
}

/// The settings of a gateway.
#[derive(Debug, Clone)]
pub struct GatewayConfig {
    /// Whether clients' lookups and writes are accepted.
    pub client_traffic: ClientTraffic,
    /// The time limit of calls without a deadline.
    pub default_deadline: Duration,
    /// How requests of Feast clients are answered.
    pub feast: FeastConfig,
    /// Lookups that take this long or longer are logged as slow; `None` logs none.
    pub slow_lookup: Option<Duration>,
    /// Writes and deletions that take this long or longer are logged as slow; `None` logs none.
    pub slow_write: Option<Duration>,
}

impl Default for GatewayConfig {
    fn default() -> Self {
        Self {
            client_traffic: ClientTraffic::Accepted,
            default_deadline: DEFAULT_DEADLINE,
            feast: FeastConfig::default(),
            slow_lookup: Some(SLOW_LOOKUP),
            slow_write: Some(SLOW_WRITE),
        }
    }
}

/// Where a gateway leaves what the node's background workers report on.
#[derive(Debug, Clone, Default)]
pub struct Observers {
    /// Takes samples of what services serve. `None` if statistics are turned off.
    pub samples: Option<Arc<LookupSamples>>,
    /// Counts the written values that fail their checks.
    pub violations: Arc<ViolationCounts>,
    /// Takes the timings of sampled calls. `None` if the node exports no spans.
    pub traces: Option<Arc<CallTraces>>,
}

/// The components that a gateway uses.
pub struct GatewayDependencies {
    pub observers: Observers,
    /// Takes the lookups of services with `log`. `None` if the region has no history.
    pub lookup_log: Option<Arc<LookupLog>>,
    /// Takes the number of lookups of each view.
    pub lookup_counts: Arc<LookupCounts>,
    /// Says as of when the sources of aggregate views are written.
    pub source_watermarks: Arc<SourceWatermarks>,
    /// Takes the rates and latencies of all lookups and writes.
    pub traffic: Arc<TrafficLog>,
    /// The name of the gateway's region.
    pub region: String,
    /// The newest committed definitions that this process knows.
    pub catalogs: watch::Receiver<Arc<Catalog>>,
    /// Reads rows for lookups.
    pub replicas: Arc<dyn ReplicaReader>,
    /// Writes rows.
    pub writer: Arc<dyn ShardWriter>,
    /// Scans all rows of a view.
    pub scanner: Arc<dyn ViewScanner>,
    /// Answers calls about definitions.
    pub registry: Arc<dyn RegistryBackend>,
    /// Answers calls about the cluster.
    pub cluster: Arc<dyn ClusterBackend>,
    pub admin: AdminCalls,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    /// The memory for requests and responses.
    pub memory: CallMemory,
    /// The rate quotas, which the node divides with the region's other gateways.
    pub quotas: Arc<QuotaLimiter>,
    /// Authenticates callers.
    pub guard: AccessGuard,
    /// Whether the process can accept traffic.
    pub readiness: watch::Receiver<Readiness>,
    /// The metrics of the process, to which the gateway adds its own.
    pub metrics: prometheus_client::registry::Registry,
    pub settings: GatewayConfig,
}

/// One gateway.
pub struct Gateway {
    catalogs: watch::Receiver<Arc<Catalog>>,
    lookups: Arc<LookupExecutor>,
    writes: WriteExecutor,
    scanner: Arc<dyn ViewScanner>,
    registry: Arc<dyn RegistryBackend>,
    cluster: Arc<dyn ClusterBackend>,
    admin: AdminCalls,
    clock: Arc<dyn Clock>,
    guard: AccessGuard,
    admission: Arc<AdmissionController>,
    quotas: Arc<QuotaLimiter>,
    slow_lookups: SlowLog,
    slow_writes: SlowLog,
    readiness: watch::Receiver<Readiness>,
    metrics: GatewayMetrics,
    traffic: Arc<TrafficLog>,
    traces: Option<Arc<CallTraces>>,
    all_metrics: prometheus_client::registry::Registry,
    settings: GatewayConfig,
}

impl Gateway {
    /// Creates a gateway and registers its metrics.
    pub fn new(dependencies: GatewayDependencies) -> Self {
        let GatewayDependencies {
            quotas,
            region,
            catalogs,
            replicas,
            writer,
            scanner,
            registry,
            cluster,
            admin,
            clock,
            entropy,
            memory,
            guard,
            readiness,
            settings,
            ..
        } = dependencies;
        let mut all_metrics = dependencies.metrics;
        let calls = guard.calls().counts();
        let metrics = GatewayMetrics::register(&mut all_metrics, calls);
        let admission = AdmissionController::with_memory(memory, Arc::clone(&clock), calls.clone());
        all_metrics.register_collector(Box::new(AdmissionMetrics(Arc::clone(&admission))));
        let slow_lookups = SlowLog::new(settings.slow_lookup, Arc::clone(&clock));
        let slow_writes = SlowLog::new(settings.slow_write, Arc::clone(&clock));
        let lookups = LookupExecutor::new(
            replicas,
            Arc::clone(&clock),
            region.clone(),
            Arc::clone(admission.pending_responses()),
        )
        .with_log(dependencies.lookup_log)
        .with_samples(dependencies.observers.samples)
        .with_counts(dependencies.lookup_counts)
        .with_source_watermarks(dependencies.source_watermarks);
        let lookups = Arc::new(lookups);
        let writes = WriteExecutor::new(
            writer,
            Arc::clone(&lookups) as _,
            Arc::clone(&clock),
            entropy,
            region,
        )
        .with_violation_counts(dependencies.observers.violations);
        Self {
            catalogs,
            lookups,
            writes,
            scanner,
            registry,
            cluster,
            admin,
            clock,
            guard,
            admission,
            quotas,
            slow_lookups,
            slow_writes,
            readiness,
            metrics,
            traffic: dependencies.traffic,
            traces: dependencies.observers.traces,
            all_metrics,
            settings,
        }
    }

    /// Fills lookup fields as this gateway's writes do, for the readers of Kafka.
    pub fn field_filler(&self) -> Arc<dyn FieldFiller> {
        Arc::clone(&self.lookups) as _
    }

    /// The newest definitions, for clients' lookups and writes. Fails if this process does not
    /// accept them, and while the cluster is being restored from a backup.
    pub fn catalog(&self) -> Result<Arc<Catalog>, ApiError> {
        self.settings.client_traffic.check()?;
        let catalog = Arc::clone(&self.catalogs.borrow());
        match &catalog.registry().restore_progress {
            Some(restore) => Err(ApiError::new(ErrorReason::NotReady, restore.describe())),
            None => Ok(catalog),
        }
    }

    pub(crate) fn settings(&self) -> &GatewayConfig {
        &self.settings
    }

    /// Returns the features that a lookup would read.
    pub(crate) fn select(
        &self,
        project: &str,
        select: Option<&Select>,
    ) -> Result<Arc<FeatureSelection>, ApiError> {
        self.lookups.select(&*self.catalog()?, project, select)
    }

    /// Like [`Self::select`], for a lookup with a consistency token. If the token names a switch that
    /// this gateway has missed, that switch may have created what is unknown here, so the error is `STALE`.
    pub(crate) fn select_with_token(
        &self,
        project: &str,
        select: &Select,
        token: &[u8],
    ) -> Result<Arc<FeatureSelection>, ApiError> {
        let catalog = self.catalog()?;
        self.lookups.select(&catalog, project, Some(select)).map_err(|error| {
            let missed_switch = find_missed_switch(token, &catalog);
            missed_switch.map_or(error, |switch| missed_switch_error(switch, &catalog))
        })
    }

    #[must_use]
    pub fn guard(&self) -> &AccessGuard {
        &self.guard
    }

    pub fn admission(&self) -> &Arc<AdmissionController> {
        &self.admission
    }

    /// Answers calls about definitions.
    pub fn registry(&self) -> &dyn RegistryBackend {
        &*self.registry
    }

    /// Answers calls about the cluster.
    pub fn cluster(&self) -> &dyn ClusterBackend {
        &*self.cluster
    }

    pub(crate) fn admin(&self) -> &AdminCalls {
        &self.admin
    }

    /// Whether the process can accept traffic.
    pub fn readiness(&self) -> &watch::Receiver<Readiness> {
        &self.readiness
    }

    /// All metrics of the process as Prometheus text.
    pub fn metrics_text(&self) -> Result<String, std::fmt::Error> {
        datapath::metrics::format_metrics(&self.all_metrics)
    }

    /// Whether clients' lookups and writes are accepted.
    pub fn client_traffic(&self) -> ClientTraffic {
        self.settings.client_traffic
    }

    /// Counts a request as pending until the returned value is dropped.
    pub(crate) fn count_request(
        &self,
        method: ApiMethod,
        request: &impl Message,
    ) -> Result<PendingRequest, ApiError> {
        let mut pending = self.admission.pending_requests().start();
        let counted = pending.add_bytes(request.encoded_len());
        counted.inspect_err(|failure| {
            let calls = self.guard.calls().counts();
            calls.record_rejection(method, failure.reason);
        })?;
        Ok(pending)
    }

    /// Counts the memory in which a response is converted to another format, until the returned
    /// value is dropped.
    pub(crate) fn count_conversion(&self, bytes: usize) -> Result<LookupMemory, ApiError> {
        let memory = LookupMemory::new(self.admission.pending_responses());
        memory.add(bytes).map_err(ApiError::from).inspect_err(|failure| {
            let calls = self.guard.calls().counts();
            calls.record_rejection(ApiMethod::Lookup, failure.reason);
        })?;
        Ok(memory)
    }

    /// Answers a lookup.
    pub async fn lookup(
        &self,
        caller: &Caller,
        request: &packed::LookupRequest,
        timeout: Option<Duration>,
    ) -> Result<EncodedResponse, ApiError> {
        let started_micros = self.clock.now().monotonic_micros();
        let mut traced = self.trace(ApiMethod::Lookup, caller);
        let permission = caller.require_in_project(Permission::Read, &request.project);
        let completed_lookup = match permission.and_then(|()| self.catalog()) {
            Ok(catalog) => {
                let deadline = self.deadline(caller, timeout);
                let trace = caller.trace();
                let catalog = match find_missed_switch(&request.token, &catalog) {
                    Some(switch) => Box::pin(self.wait_for_revision(switch, deadline)).await,
                    None => catalog,
                };
                self.lookup_within_quota(&catalog, request, deadline, trace).await
            }
            Err(failure) => Err(failure),
        };
        let measured = completed_lookup.and_then(|completed| {
            let CompletedLookup { response, value_counts, selection, profile, ages } = completed;
            let project = &request.project;
            let totals =
                self.metrics.record_values(project, &selection, profile.row_count, &value_counts);
            self.metrics.record_value_ages(project, &selection, &ages);
            Ok((response?, profile, totals))
        });
        self.guard.calls().record_call(ApiMethod::Lookup, caller, &measured);
        let (elapsed, now_millis) = self.elapsed_since(started_micros);
        let (response, profile, totals) = measured.inspect_err(|failure| {
            self.slow_lookups.record_lookup(request, caller.trace(), elapsed, Err(failure));
            if let Some(traced) = &mut traced {
                traced.fail(failure.reason);
            }
        })?;
        // Only service names of the registry become metric labels: callers could invent any number
        // of other names.
        let service = match &request.select {
            Some(Select::Service(name)) => name,
            Some(Select::Features(_)) | None => "",
        };
        self.metrics.record_lookup(&request.project, service, elapsed);
        self.traffic.record_lookup(now_millis, elapsed);
        let outcome = Ok((&profile, totals));
        self.slow_lookups.record_lookup(request, caller.trace(), elapsed, outcome);
        if let Some(traced) = &mut traced {
            let outcome = CallOutcome::Lookup { service: service.to_owned(), profile };
            traced.succeed(&request.project, outcome);
        }
        Ok(response)
    }

    /// Waits for a revision of the registry, and returns the newest catalog even if it is older. Half of
    /// the time until the deadline remains for a lookup that accepts stale rows.
    async fn wait_for_revision(&self, revision: Revision, deadline: Deadline) -> Arc<Catalog> {
        let mut catalogs = self.catalogs.clone();
        let arrival = async { drop(catalogs.wait_for(|known| known.revision() >= revision).await) };
        let patience = deadline.remaining(&*self.clock) / 2;
        let _ = tokio::time::timeout(patience, arrival).await;
        Arc::clone(&self.catalogs.borrow())
    }

    /// Executes a write. The protocol handler has already rejected the rows `already_rejected`.
    pub async fn write(
        &self,
        caller: &Caller,
        request: &packed::WriteRequest,
        already_rejected: Vec<RowRejection>,
        timeout: Option<Duration>,
    ) -> Result<packed::WriteResponse, ApiError> {
        let started_micros = self.clock.now().monotonic_micros();
        let traced = self.trace(ApiMethod::Write, caller);
        let permission = caller.require_in_project(Permission::Write, &request.project);
        let completed_write = match permission.and_then(|()| self.catalog()) {
            Ok(catalog) if request.backfill.is_some() => {
                let write = Box::pin(
                    self.writes.backfill(&catalog, request, |batch| self.cluster.backfill(batch)),
                );
                self.write_within_quota(&catalog, &request.project, request, write).await
            }
            Ok(catalog) => {
                let deadline = self.deadline(caller, timeout);
                let trace = caller.trace();
                let write = self.writes.write(&catalog, request, already_rejected, deadline, trace);
                self.write_within_quota(&catalog, &request.project, request, write).await
            }
            Err(failure) => Err(failure),
        };
        self.record_write(
            ApiMethod::Write,
            caller,
            &request.project,
            started_micros,
            traced,
            completed_write,
        )
    }

    /// Executes a deletion. The protocol handler has already rejected the rows `already_rejected`.
    pub async fn delete(
        &self,
        caller: &Caller,
        request: &packed::DeleteRequest,
        already_rejected: Vec<RowRejection>,
        timeout: Option<Duration>,
    ) -> Result<packed::WriteResponse, ApiError> {
        let started_micros = self.clock.now().monotonic_micros();
        let traced = self.trace(ApiMethod::Delete, caller);
        let permission = caller.require_in_project(Permission::Write, &request.project);
        let write = match permission.and_then(|()| self.catalog()) {
            Ok(catalog) => {
                let deadline = self.deadline(caller, timeout);
                let trace = caller.trace();
                let delete =
                    self.writes.delete(&catalog, request, already_rejected, deadline, trace);
                self.write_within_quota(&catalog, &request.project, request, delete).await
            }
            Err(failure) => Err(failure),
        };
        self.record_write(
            ApiMethod::Delete,
            caller,
            &request.project,
            started_micros,
            traced,
            write,
        )
    }

    /// Erases keys of an entity in all views. The response says for each region when the data is
    /// removed.
    pub async fn erase(
        &self,
        caller: &Caller,
        request: &packed::EraseRequest,
        timeout: Option<Duration>,
    ) -> Result<packed::EraseResponse, ApiError> {
        caller.require_in_project(Permission::Administer, &request.project)?;
        let deadline = self.deadline(caller, timeout);
        // There may be rows of a view that this gateway does not know yet.
        let newest = self.registry.newest().await?;
        let catalog = self.catalog()?;
        if catalog.revision() < newest {
            let message =
                "this gateway has not received the newest definitions yet; repeat the request";
            return Err(ApiError::new(ErrorReason::NotReady, message));
        }
        let erased = self.writes.erase(&catalog, request, deadline).await?;
        let entries = erased.entries.clone();
        let settled = self.cluster.settle_erasure(entries, &erased.confirmed, deadline).await;
        let retentions = self.cluster.erasure_retention(&erased.residencies);
        Ok(erasure_receipt::build_receipt(
            &erased,
            &settled,
            &retentions,
            self.clock.now().wall_micros,
        ))
    }

    /// Scans one part (shard) of a view's rows.
    pub async fn scan(
        self: &Arc<Self>,
        caller: &Caller,
        request: &packed::ScanRequest,
    ) -> Result<BoxStream<'static, Result<packed::ScanPage, ApiError>>, ApiError> {
        caller.require_in_project(Permission::Read, &request.project)?;
        let now = EventTime::saturating(self.clock.now().wall_micros);
        let catalog = self.catalog()?;
        let scan = ShardScan::begin(&catalog, request, Arc::clone(&self.scanner), now).await?;
        let state = (scan, Arc::clone(self), request.project.clone());
        let pages = stream::try_unfold(state, |(mut scan, gateway, project)| async move {
            let Some(page) = scan.next().await? else {
                return Ok(None);
            };
            gateway.wait_for_quota(&project, &page).await?;
            Ok(Some((page, (scan, gateway, project))))
        });
        Ok(pages.boxed())
    }

    /// Delays a page of a scan until the project's quota allows it.
    async fn wait_for_quota(&self, project: &str, page: &packed::ScanPage) -> Result<(), ApiError> {
        let catalog = self.catalog()?;
        let Some(project) = ProjectQuota::find(&catalog, project) else {
            return Ok(());
        };
        let now = self.clock.now().monotonic_micros();
        let bytes = page.encoded_len() as u64;
        let delay = self.quotas.delay_page(project, bytes, now)?;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        Ok(())
    }

    async fn lookup_within_quota(
        &self,
        catalog: &Catalog,
        request: &packed::LookupRequest,
        deadline: Deadline,
        trace: Option<TraceContext>,
    ) -> Result<CompletedLookup, ApiError> {
        let Some(project) = ProjectQuota::find(catalog, &request.project) else {
            return self.lookup_current_rows(catalog, request, deadline, trace).await;
        };
        let now = self.clock.now().monotonic_micros();
        let units = [QuotaUnit::Lookups, QuotaUnit::Bytes];
        self.quotas.check(project, &units, now)?;
        // A lookup counts even if it fails, because it costs as much.
        self.quotas.consume(project, &[(QuotaUnit::Lookups, 1)]);
        let lookup = self.lookup_current_rows(catalog, request, deadline, trace).await?;
        // Hidden inputs cost the replicas as much as returned features do.
        let response_bytes = lookup.response.as_ref().map_or(0, EncodedResponse::message_bytes);
        let bytes = (response_bytes + lookup.profile.input_bytes) as u64;
        self.quotas.consume(project, &[(QuotaUnit::Bytes, bytes)]);
        Ok(lookup)
    }

    /// Executes a lookup. One that can wait until its deadline starts again if a view switches
    /// meanwhile, since the replaced rows only get staler, or are dropped, while it waits for them.
    async fn lookup_current_rows(
        &self,
        catalog: &Catalog,
        request: &packed::LookupRequest,
        deadline: Deadline,
        trace: Option<TraceContext>,
    ) -> Result<CompletedLookup, ApiError> {
        let can_wait = request.max_staleness_us.is_some()
            || request.on_unavailable() == packed::OnUnavailable::Fail;
        let mut newer_catalog: Option<Arc<Catalog>> = None;
        loop {
            let catalog = newer_catalog.as_deref().unwrap_or(catalog);
            let after_switch = tokio::select! {
                biased;
                result = self.lookups.lookup(catalog, request, deadline, trace) => return result,
                Some(newer) = self.wait_for_switch(catalog), if can_wait => newer,
            };
            newer_catalog = Some(after_switch);
        }
    }

    /// Returns the first catalog with a later switch than `known`, or `None` if the process stops.
    async fn wait_for_switch(&self, known: &Catalog) -> Option<Arc<Catalog>> {
        let mut catalogs = self.catalogs.clone();
        let has_switched = |catalog: &Arc<Catalog>| {
            catalog.last_switch().is_some_and(|switch| switch.revision > known.revision())
        };
        catalogs.wait_for(has_switched).await.ok().map(|catalog| Arc::clone(&catalog))
    }

    /// Executes a write and charges its rows and bytes to the quota of its project.
    async fn write_within_quota(
        &self,
        catalog: &Catalog,
        project: &str,
        request: &impl Message,
        write: impl Future<Output = Result<CompletedWrite, ApiError>>,
    ) -> Result<CompletedWrite, ApiError> {
        let Some(project) = ProjectQuota::find(catalog, project) else {
            return write.await;
        };
        let now = self.clock.now().monotonic_micros();
        let units = [QuotaUnit::Rows, QuotaUnit::Bytes];
        self.quotas.check(project, &units, now)?;
        let bytes = request.encoded_len() as u64;
        self.quotas.consume(project, &[(QuotaUnit::Bytes, bytes)]);
        let completed = write.await?;
        let response = &completed.response;
        let rows = response.accepted + (response.rejected.len() + response.unknown.len()) as u64;
        self.quotas.consume(project, &[(QuotaUnit::Rows, rows)]);
        Ok(completed)
    }

    /// Records the metrics and the trace of a write or a deletion, and logs it if it was slow.
    fn record_write(
        &self,
        method: ApiMethod,
        caller: &Caller,
        project: &str,
        started_micros: u64,
        mut traced: Option<Box<OpenCall<'_>>>,
        result: Result<CompletedWrite, ApiError>,
    ) -> Result<packed::WriteResponse, ApiError> {
        self.guard.calls().record_call(method, caller, &result);
        let (elapsed, now_millis) = self.elapsed_since(started_micros);
        let elapsed =
            elapsed.saturating_sub(result.as_ref().map_or_default(|write| write.clock_wait));
        self.slow_writes.record_write(project, caller.trace(), elapsed, result.as_ref());
        let CompletedWrite { response, slowest, replication_time, .. } =
            result.inspect_err(|failure| {
                if let Some(traced) = &mut traced {
                    traced.fail(failure.reason);
                }
            })?;
        self.metrics.record_write(&response, elapsed);
        self.traffic.record_write(now_millis, elapsed, response.accepted);
        if let Some(traced) = &mut traced {
            let outcome = CallOutcome::Write {
                accepted: response.accepted,
                rejected: response.rejected.len(),
                replication_time,
                slowest,
            };
            traced.succeed(project, outcome);
        }
        Ok(response)
    }

    /// Begins the trace of a call, if it is sampled.
    fn trace(&self, method: ApiMethod, caller: &Caller) -> Option<Box<OpenCall<'_>>> {
        self.traces.as_ref()?.open(&*self.clock, method, caller)
    }

    /// Traces a call that has failed before it could run, because its body is invalid.
    pub(crate) fn trace_refusal(&self, method: ApiMethod, caller: &Caller, failure: &ApiError) {
        if let Some(mut traced) = self.trace(method, caller) {
            traced.fail(failure.reason);
        }
    }

    /// The time since the start of a call, and the present time in milliseconds since 1970.
    fn elapsed_since(&self, started_micros: u64) -> (Duration, u64) {
        let now = self.clock.now();
        (
            Duration::from_micros(now.monotonic_micros().saturating_sub(started_micros)),
            now.wall_millis(),
        )
    }

    /// The caller's deadline, minus a reserve in which the response travels back. A response that
    /// arrived too late would look like a timeout, and hide why the gateway gave up. The caller's own
    /// timeout includes the time that the call has waited in the gateway.
    fn deadline(&self, caller: &Caller, timeout: Option<Duration>) -> Deadline {
        let arrived_at = timeout.and(caller.arrived_at);
        let start = arrived_at.unwrap_or_else(|| self.admission.now());
        let timeout = timeout.unwrap_or(self.settings.default_deadline);
        let reserve = (timeout / 10).min(Duration::from_millis(100));
        start.plus(timeout.saturating_sub(reserve))
    }

    /// Fails unless the process is ready.
    pub fn check_ready(&self) -> Result<(), ApiError> {
        self.readiness.borrow().check()
    }
}
