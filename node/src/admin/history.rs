//! Reports and flushes the history of all regions, and adds backfills to it.

mod flush_limit;
pub mod maintenance;
pub mod object_store;
mod shardings;
pub mod sharing;

use super::{lag::LagHandler, members::nodes_with_store, training_plan::list_archiving_regions};
use crate::{
    membership::gossip::{liveness::Liveness, usage::check_storage_quotas},
    node::Node,
};
use anyhow::{Context as _, anyhow};
use async_trait::async_trait;
use datapath::{
    error::ApiError,
    write::{backfill::BackfillBatch, rows::RoutedRow},
};
use flush_limit::FlushLimit;
use futures::future::{join_all, try_join_all};
use gateway::{
    access::{Caller, Permission},
    admin::{AdminCallHandler, AdminContext},
};
use history::{
    BackfillError, History, RegionRecord, WORKER_PREFIX,
    table::{list_paths_to_read, project_of_path, view_path},
};
use net::object_location::ObjectLocation;
use peer::{Call, Handler, PeerCallError, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    duration::format_in_words,
    id::{Incarnation, NodeId, RegionId, RowSetId, ShardId},
    reason::ErrorReason,
    request::RowSummary,
    time::EventTime,
};
use raft::placement::{RegisteredNode, archive::CopyState};
use registry::{Catalog, catalog::CatalogView, earlier_history::HistoryFolder, region::Region};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};
use wire::v1;

/// How long one call waits for a flush. Callers repeat it, and can show why it takes long.
const FLUSH_WAIT: Duration = Duration::from_secs(5);
/// How long a flush waits for the gateways' logged lookups before that.
const LOOKUPS_WAIT: Duration = Duration::from_millis(1_500);
/// How much longer another region may take. It asks its own nodes for their errors.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// An older error of a worker does not explain why the archive is behind now. An object store's client
/// retries for three minutes.
const ERROR_AGE_SECONDS: f64 = 300.0;
/// How long a restore waits for the history.
const COMPLETE_WAIT: Duration = Duration::from_mins(1);
/// How long an evacuation waits for the history. It must not depend on an object store that may be
/// failing along with the region.
const LAST_WRITES_WAIT: Duration = Duration::from_secs(30);
const FLUSH_PAUSE: Duration = Duration::from_millis(200);
const BACKFILL_TIMEOUT: Duration = Duration::from_secs(15);
pub(super) const NO_OBJECT_STORE: &str =
    "the region has no object store; give it one with `atoll region set-object-store`";

/// Asks for the state of some tables in the callee's region, after a flush through this time if there is one.
#[derive(Serialize, Deserialize)]
pub struct ReportArchive {
    flush_through_millis: Option<u64>,
    /// Their paths. None stand for all tables.
    tables: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct ArchiveReport {
    url: String,
    complete_through_millis: u64,
    problem: Problem,
    is_copying: bool,
    /// Whether no shard has ever continued after a data loss. Only nodes of release 0.3.0 read it.
    has_kept_all_writes: bool,
}

/// Why a region's tables are not complete. The text is empty if no reason is known.
#[derive(Default, Serialize, Deserialize)]
struct Problem {
    text: String,
    audience: Audience,
}

/// Who may read the text of a problem. It can name the views of a project.
#[derive(Default, Serialize, Deserialize)]
enum Audience {
    #[default]
    Everybody,
    Project(String),
    WholeCluster,
}

impl Problem {
    fn public(text: impl Into<String>) -> Self {
        Self { text: text.into(), audience: Audience::Everybody }
    }

    const fn of_any_project(text: String) -> Self {
        Self { text, audience: Audience::WholeCluster }
    }

    fn of_table(path: &str, text: String) -> Self {
        let audience = project_of_path(path)
            .map_or(Audience::WholeCluster, |project| Audience::Project(project.into()));
        Self { text, audience }
    }

    fn describe_to(&self, caller: &Caller) -> &str {
        let may_read = match &self.audience {
            Audience::Everybody => true,
            Audience::Project(project) => caller.can_see(project),
            Audience::WholeCluster => caller.require_in_cluster(Permission::See).is_ok(),
        };
        if may_read || self.text.is_empty() {
            &self.text
        } else {
            "a part of the history has a problem; an administrator of the cluster can see the \
             details with `atoll history status`"
        }
    }
}

impl Call for ReportArchive {
    const NUMBER: u8 = 68;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = ArchiveReport;
    type Encoding = Postcard;
}

/// Asks a gateway to archive the lookups that it has logged so far.
#[derive(Serialize, Deserialize)]
pub struct ArchiveLookups;

impl Call for ArchiveLookups {
    const NUMBER: u8 = 79;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = ();
    type Encoding = Postcard;
}

/// Asks a primary up to which event time each of some keys is erased, in microseconds since 1970.
/// For a blocked key, that is [`EventTime::MAX`].
#[derive(Serialize, Deserialize)]
pub struct FindErasures {
    pub(super) view: RowSetId,
    /// The keys in their canonical form.
    pub(super) keys: Vec<(ShardId, Vec<u8>)>,
}

impl Call for FindErasures {
    const NUMBER: u8 = 52;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = Vec<Option<u64>>;
    type Encoding = Postcard;
}

/// The node owns its handlers, so they must not own it.
pub struct ArchiveReporter(pub Weak<Node>);

pub struct ErasureFinder(pub Weak<Node>);

#[async_trait]
impl Handler<FindErasures> for ErasureFinder {
    async fn call(
        &self,
        _: NodeId,
        request: FindErasures,
    ) -> Result<Vec<Option<u64>>, PeerHandlerError> {
        let node = self.0.upgrade().ok_or_else(|| PeerHandlerError("it is stopping".into()))?;
        node.find_local_erasures(request)
            .await
            .map_err(|error| PeerHandlerError(format!("{error:#}")))
    }
}

#[async_trait]
impl Handler<ReportArchive> for ArchiveReporter {
    async fn call(
        &self,
        _: NodeId,
        request: ReportArchive,
    ) -> Result<ArchiveReport, PeerHandlerError> {
        Ok(match self.0.upgrade() {
            Some(node) => node.report_archive(&request).await,
            None => ArchiveReport::with_problem("the node that was asked is stopping"),
        })
    }
}

#[async_trait]
impl Handler<ArchiveLookups> for ArchiveReporter {
    async fn call(&self, _: NodeId, _: ArchiveLookups) -> Result<(), PeerHandlerError> {
        let node = self.0.upgrade().ok_or_else(|| PeerHandlerError("it is stopping".into()))?;
        let archived = node.history.archive_lookups(LOOKUPS_WAIT).await;
        archived.map_err(|error| PeerHandlerError(format!("{error:#}")))
    }
}

impl ArchiveReport {
    fn with_problem(problem: &str) -> Self {
        Self { problem: Problem::public(problem), ..Self::default() }
    }
}

impl Node {
    async fn find_local_erasures(&self, request: FindErasures) -> anyhow::Result<Vec<Option<u64>>> {
        let reader = self.reader.clone();
        let find = move || {
            let find_one = |(shard, key): &(ShardId, Vec<u8>)| {
                let erasure = reader.find_erasure(*shard, request.view, key)?;
                Ok(erasure.map(|erasure| erasure.refused_through().micros()))
            };
            request.keys.iter().map(find_one).collect()
        };
        self.components.blocking.run(find).await
    }

    pub(super) async fn fetch_erasures(
        &self,
        primary: NodeId,
        request: FindErasures,
        timeout: Duration,
    ) -> anyhow::Result<Vec<Option<u64>>> {
        if primary == self.region.node_id() {
            return self.find_local_erasures(request).await;
        }
        Ok(self.mesh.call(primary, &request, timeout).await?)
    }

    /// The event time up to which the key of a row is erased. It is also `None` if the primary does not answer.
    pub(super) async fn find_erased_through(
        &self,
        routed: &RoutedRow,
        timeout: Duration,
    ) -> Option<u64> {
        let primary = self.regional.latest().shards.get(&routed.shard)?.primary.node;
        let keys = vec![(routed.shard, routed.row.key.as_bytes().to_vec())];
        self.fetch_erasures(primary, FindErasures { view: routed.row.row_set, keys }, timeout)
            .await
            .ok()?
            .pop()?
    }

    /// Removes the rows that an erasure hides, and counts them, as a write would.
    async fn remove_erased_rows(&self, batch: &mut BackfillBatch) -> anyhow::Result<RowSummary> {
        let placement = self.regional.latest();
        let mut dropped = RowSummary::default();
        let mut rows_by_node = BTreeMap::<NodeId, Vec<_>>::new();
        for row in batch.rows.drain(..) {
            let config = placement.shards.get(&row.0.shard).context("a shard has no primary")?;
            rows_by_node.entry(config.primary.node).or_default().push(row);
        }
        for (node, rows) in rows_by_node {
            let keys =
                rows.iter().map(|(routed, _)| (routed.shard, routed.row.key.as_bytes().to_vec()));
            let request = FindErasures { view: rows[0].0.row.row_set, keys: keys.collect() };
            let erasures = self.fetch_erasures(node, request, RESPONSE_TIMEOUT).await?;
            for (row, erased_through) in rows.into_iter().zip(erasures) {
                if erased_through == Some(EventTime::MAX.micros()) {
                    dropped.erased += 1;
                } else if row.0.row.event_time.map(EventTime::micros) > erased_through {
                    batch.rows.push(row);
                } else {
                    dropped.superseded += 1;
                }
            }
        }
        Ok(dropped)
    }

    async fn report_archive(&self, request: &ReportArchive) -> ArchiveReport {
        let Some(history) = &self.history.current() else {
            return ArchiveReport::with_problem(NO_OBJECT_STORE);
        };
        let url = match &history.root {
            Ok(root) => root.url().to_owned(),
            Err(problem) => return ArchiveReport::with_problem(problem),
        };
        let mut problem = None;
        // Logged lookups can be missing although all writes of their time are archived.
        let mut may_lack_lookups = false;
        if let Some(millis) = request.flush_through_millis {
            let needs_lookups = request.tables.iter().any(|path| path.starts_with("lookups/"));
            let flushed = if needs_lookups {
                self.flush_with_lookups(history, &request.tables).await
            } else {
                history.flush(millis, &request.tables, FLUSH_WAIT).await
            };
            may_lack_lookups = needs_lookups && !matches!(flushed, Ok(true));
            problem = flushed.err().map(|error| Problem::public(format!("{error:#}")));
        }
        let unerased_table = history.find_table_with_erased_parts(&request.tables).await;
        let archive = &self.regional.latest().archive;
        // The archive may describe a later store than `url` by now.
        let is_closed = archive.first_open_store_epoch > history.store_epoch;
        let complete_through_millis = if is_closed || may_lack_lookups || unerased_table.is_some() {
            0
        } else {
            archive.complete_through_millis(&request.tables)
        };
        let store_move = history.describe_move();
        problem = problem.or_else(|| {
            let (path, table) = archive.list_stuck(&request.tables).next()?;
            Some(Problem::of_table(path, table.reason.clone()))
        });
        let is_late = complete_through_millis
            < request.flush_through_millis.unwrap_or_else(|| archive.flush_through_millis.max(1));
        if problem.is_none() && (is_late || history.is_behind() || store_move.is_some()) {
            problem = self.find_history_error().await.map(Problem::of_any_project);
        }
        let problem = problem
            .or_else(|| {
                let path = unerased_table?;
                let text = format!(
                    "the table {path} is losing the rows of erased owners, because its entity has \
                     got `part_of`"
                );
                Some(Problem::of_table(&path, text))
            })
            .or_else(|| describe_missing_changes(history))
            .or_else(|| store_move.map(Problem::public))
            .unwrap_or_default();
        let is_copying = history.lacks_earlier_history() && archive.copy.is_none();
        let has_kept_all_writes =
            self.regional.latest().shards.values().all(|shard| shard.incarnation <= Incarnation(1));
        ArchiveReport { url, complete_through_millis, problem, is_copying, has_kept_all_writes }
    }

    /// Lets all gateways archive their logged lookups, and then flushes the history through now.
    async fn flush_with_lookups(
        &self,
        history: &History,
        tables: &[String],
    ) -> anyhow::Result<bool> {
        let placement = self.regional.latest();
        let me = self.region.node_id();
        let others = placement.nodes.values().filter(|member| member.node != me);
        let ask = async |member: &Arc<RegisteredNode>| {
            // A gateway that does not answer must not hold up every reader. The lookups in its
            // memory get a gap.
            match self
                .mesh
                .call(member.node, &ArchiveLookups, LOOKUPS_WAIT + LOOKUPS_WAIT / 2)
                .await
            {
                Err(PeerCallError::Failed(error)) => Err(anyhow!("node {}: {error}", member.name)),
                Err(_) => Ok(Some(member.node)),
                Ok(()) => Ok(None),
            }
        };
        let ((), silent) = tokio::try_join!(
            self.history.archive_lookups(LOOKUPS_WAIT),
            try_join_all(others.map(ask))
        )?;
        let silent = silent.into_iter().flatten().collect();
        self.history.record_lost_lookups(silent, LOOKUPS_WAIT).await?;
        history.flush(self.clock().now().wall_millis() + 1, tables, FLUSH_WAIT).await
    }

    /// The newest error of a worker of the history, on any node of the region.
    async fn find_history_error(&self) -> Option<String> {
        let workers = self.list_workers().await.workers.into_iter();
        workers
            .filter(|worker| worker.name.starts_with(WORKER_PREFIX))
            .filter_map(|worker| Some((worker.last_error_age_seconds?, worker)))
            .filter(|(age, _)| *age < ERROR_AGE_SECONDS)
            .min_by(|one, other| one.0.total_cmp(&other.0))
            .map(|(_, worker)| format!("node {}: {}", worker.node, worker.last_error))
    }

    /// Waits until the regions of a view have archived all writes so far. Returns the folders that have their tables.
    pub(crate) async fn complete_history_of(
        &self,
        view: &CatalogView,
        own: &ObjectLocation,
        caller: Option<&Caller>,
    ) -> Result<Vec<ObjectLocation>, ApiError> {
        let catalog = self.global.catalog();
        let deadline = Instant::now() + COMPLETE_WAIT;
        let mut roots = vec![own.clone()];
        let lead =
            if self.is_only_node() { Duration::from_millis(1) } else { catalog.max_offset() };
        let through_millis = self.clock().now().wall_millis() + lead.as_millis() as u64;
        sleep(lead).await;
        let request = ReportArchive {
            flush_through_millis: Some(through_millis),
            tables: list_paths_to_read(view, &catalog),
        };
        for region in list_archiving_regions(view, &catalog) {
            let unusable = |problem: &str| {
                let message = format!(
                    "the history of region {} is not complete: {problem}",
                    region.settings.name
                );
                ApiError::new(ErrorReason::NotReady, message)
            };
            let report = if region.state.is_required_for_operations() {
                let report = self.flush_region(region, &request, deadline).await;
                if report.complete_through_millis < through_millis && !report.url.is_empty() {
                    return Err(unusable(if report.problem.text.is_empty() {
                        "it is still being written; try again"
                    } else {
                        let advice = "see `atoll history status`";
                        caller.map_or(advice, |caller| report.problem.describe_to(caller))
                    }));
                }
                report
            } else {
                self.fetch_archive_report(region, &request, RESPONSE_TIMEOUT).await
            };
            let folder = HistoryFolder::of_region(region, self.cluster);
            let Some(root) = folder.and_then(|folder| history::open_folder(&folder).ok()) else {
                if region.state.holds_data() && roots.iter().all(|root| root.url() != report.url) {
                    return Err(unusable("it has no object store that this region can read"));
                }
                continue;
            };
            let added = add_folder_of(region, root, &mut roots).await;
            added.map_err(|error| unusable(&format!("{error:#}")))?;
        }
        Ok(roots)
    }

    /// Flushes a region whose writes have ended. Returns whether its history contains all of them.
    pub(crate) async fn archive_last_writes(&self, region: &Region) -> bool {
        if region.settings.objects.is_none() {
            return false;
        }
        // The clocks of this node and of the archivers may each be off.
        let lead = 2 * self.global.catalog().max_offset();
        let through_millis = self.clock().now().wall_millis() + lead.as_millis() as u64;
        sleep(lead).await;
        let request =
            ReportArchive { flush_through_millis: Some(through_millis), tables: Vec::new() };
        let report = self.flush_region(region, &request, Instant::now() + LAST_WRITES_WAIT).await;
        report.complete_through_millis >= through_millis
    }

    /// Repeats a flush until it is complete, the region turns out to have no history, or `deadline` passes.
    async fn flush_region(
        &self,
        region: &Region,
        request: &ReportArchive,
        deadline: Instant,
    ) -> ArchiveReport {
        loop {
            let report = self.fetch_archive_report(region, request, RESPONSE_TIMEOUT).await;
            let is_complete = Some(report.complete_through_millis) >= request.flush_through_millis;
            if is_complete || report.url.is_empty() || Instant::now() > deadline {
                return report;
            }
            sleep(FLUSH_PAUSE).await;
        }
    }

    async fn fetch_archive_report(
        &self,
        region: &Region,
        request: &ReportArchive,
        max_wait: Duration,
    ) -> ArchiveReport {
        if region.id == self.region.id() {
            return self.report_archive(request).await;
        }
        let problem = if region.state.is_lost_or_removed() {
            "the region is lost or decommissioned, so its last writes may not be archived"
        } else {
            let flush_wait = request.flush_through_millis.map_or(Duration::ZERO, |_| FLUSH_WAIT);
            if let Some(report) = self.call_region(region.id, request, max_wait + flush_wait).await
            {
                return report;
            }
            "no node of the region answers; see `atoll region list`"
        };
        // The tables of a region that has stopped are still part of the history.
        let mut report = ArchiveReport::with_problem(problem);
        if let Some(folder) = HistoryFolder::of_region(region, self.cluster) {
            if region.state.holds_data() {
                let read = RegionRecord::read_complete_through(&folder, &request.tables);
                // If the store cannot be read from here, the time stays unknown.
                if let Ok(Ok(millis)) = timeout(max_wait, read).await {
                    report.complete_through_millis = millis;
                }
            }
            report.url = folder.url;
        }
        report
    }
}

/// Reports and flushes the history, and adds backfills to it.
pub struct HistoryHandler {
    pub node: Arc<Node>,
    pub liveness: Liveness,
    pub lag: Arc<LagHandler>,
    pub flush_limit: FlushLimit,
}

impl AdminCallHandler<v1::HistoryStatusRequest> for HistoryHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::HistoryStatusRequest,
    ) -> Result<v1::HistoryStatusResponse, ApiError> {
        let (status, mut problems) = tokio::join!(
            self.report_history(context, &request.project, None, Vec::new()),
            self.node.list_maintenance_problems(&context.caller)
        );
        let mut status = status?;
        for region in &mut status.regions {
            region.maintenance_problem = problems.remove(&region.name).unwrap_or_default();
        }
        Ok(status)
    }
}

impl AdminCallHandler<v1::FlushHistoryRequest> for HistoryHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::FlushHistoryRequest,
    ) -> Result<v1::HistoryStatusResponse, ApiError> {
        if !request.project.is_empty() {
            context.caller.require_in_project(Permission::Read, &request.project)?;
        }
        let through_micros =
            request.through_us.map_or(u64::MAX, |micros| micros.try_into().unwrap_or(0));
        self.report_history(context, &request.project, Some(through_micros), request.tables).await
    }
}

impl HistoryHandler {
    /// Reports on all regions. With a time, they are flushed through it first.
    pub(super) async fn report_history(
        &self,
        context: &AdminContext,
        project: &str,
        flush_through_micros: Option<u64>,
        tables: Vec<String>,
    ) -> Result<v1::HistoryStatusResponse, ApiError> {
        let caller = &context.caller;
        let timeout = context.peer_timeout(RESPONSE_TIMEOUT);
        let catalog = self.node.global.catalog();
        let now = self.node.components.clock.now().wall_micros;
        if !project.is_empty() {
            caller.require_in_project(Permission::See, project)?;
            catalog.project(project)?;
        }
        let flush_through_millis =
            flush_through_micros.map(|micros| micros.min(now).div_ceil(1_000));
        if let Some(millis) = flush_through_millis
            && caller.require_in_cluster(Permission::Administer).is_err()
        {
            sleep(self.flush_limit.reserve_turn(millis, now.div_ceil(1_000))).await;
        }
        let request = ReportArchive { flush_through_millis, tables };
        let regions = &catalog.registry().regions;
        let reports = join_all(
            regions
                .values()
                .map(|region| self.node.fetch_archive_report(region, &request, timeout)),
        );
        let placement = self.node.regional.latest();
        let find_senders = async {
            let mut senders = Vec::new();
            if regions.len() > 1 {
                senders =
                    self.lag.collect_lag(nodes_with_store(&placement), &placement).await.origins;
                senders.retain(|sender| sender.origin != self.node.region.name());
            }
            senders
        };
        // After a flush, more has arrived than before it.
        let (reports, senders) = match flush_through_millis {
            Some(_) => (reports.await, find_senders.await),
            None => tokio::join!(reports, find_senders),
        };
        let mut reports: BTreeMap<RegionId, ArchiveReport> =
            regions.keys().copied().zip(reports).collect();
        // Regions hear of a switch at different moments. With two URLs, a shared table would be read twice.
        for (id, report) in &mut reports {
            if regions[id].store_move.is_some()
                && !report.url.is_empty()
                && let Some(folder) = HistoryFolder::of_region(&regions[id], self.node.cluster)
            {
                report.url = folder.url;
            }
        }
        let arrived_through = |name: &str| {
            let sender = senders.iter().find(|sender| sender.origin == name);
            Some(
                now.saturating_sub(sender.map_or(Some(0), |sender| sender.staleness_us)?)
                    .cast_signed(),
            )
        };

        let mut tables = Vec::new();
        for view in catalog.current_views().filter(|view| view.history().is_some()) {
            let name = catalog.registry().projects[&view.definition.project].as_str();
            if caller.can_see(name) && (project.is_empty() || project == name) {
                tables.extend(list_tables(view, &catalog, &reports));
            }
        }
        let describe = |(id, report): (RegionId, ArchiveReport)| v1::HistoryRegion {
            name: regions[&id].settings.name.to_string(),
            id: id.0.into(),
            is_writing: regions[&id].state.is_required_for_operations(),
            is_removed: !regions[&id].state.holds_data(),
            url: report.url,
            endpoint: regions[&id]
                .settings
                .objects
                .as_ref()
                .and_then(|objects| objects.endpoint.clone())
                .unwrap_or_default(),
            scope: find_scope(&regions[&id]).unwrap_or_default().to_owned(),
            complete_through_us: Some(report.complete_through_millis.cast_signed() * 1_000)
                .filter(|micros| *micros > 0),
            problem: report.problem.describe_to(caller).to_owned(),
            is_copying: report.is_copying,
            maintenance_problem: String::new(),
            // Without a time, its tables may be out of reach, and must not be taken for empty.
            is_fully_archived: regions[&id].fully_archived_at.is_some()
                && report.complete_through_millis > 0,
            store_epoch: regions[&id].store_epoch,
            arrived_through_us: arrived_through(regions[&id].settings.name.as_str()),
        };
        let regions = reports.into_iter().map(describe).collect();
        Ok(v1::HistoryStatusResponse {
            region: self.node.region.name(),
            now_us: now.cast_signed(),
            regions,
            tables,
            cluster_id: self.node.cluster.to_string(),
            has_one_clock: self.node.is_only_node(),
            shardings: shardings::describe_shardings(project, &catalog).collect(),
        })
    }

    /// Returns the number of rows whose keys were erased.
    pub(super) async fn add_to_history(
        &self,
        batch: BackfillBatch,
    ) -> Result<RowSummary, ApiError> {
        let Some(history) = self.node.history.current() else {
            let message = format!("there is no history to add the rows to: {NO_OBJECT_STORE}");
            return Err(ApiError::new(ErrorReason::InvalidRequest, message));
        };
        let catalog = self.node.global.catalog();
        if let Some(view) =
            batch.rows.first().and_then(|(routed, _)| catalog.view(routed.row.row_set))
            && catalog.registry().quota(view.definition.project).counts_history
        {
            check_storage_quotas(&self.liveness, &catalog)
                .check_backfill(view.definition.project)?;
        }
        let backfill = async {
            let mut dropped = RowSummary::default();
            let counter = &mut dropped;
            let remove_erased = |mut batch| async move {
                *counter = self.node.remove_erased_rows(&mut batch).await?;
                Ok(batch)
            };
            history.backfill(batch, remove_erased).await?;
            Ok(dropped)
        };
        let Ok(result) = timeout(BACKFILL_TIMEOUT, backfill).await else {
            let message = "the rows did not reach the history in time; see `atoll history status`, and send them again";
            return Err(ApiError::new(ErrorReason::Deadline, message));
        };
        result.map_err(|error| {
            let reason = match error {
                BackfillError::BeforeHistory(_) => ErrorReason::InvalidRequest,
                BackfillError::NotHeldHere(_) => ErrorReason::NotHeldHere,
                BackfillError::DiskFull(_) | BackfillError::NoSpace(_) => ErrorReason::NearlyFull,
                BackfillError::Failed(_) => ErrorReason::NotReady,
            };
            ApiError::new(reason, error.to_string())
        })
    }
}

/// The line of `atoll status` about the history.
pub(super) fn describe_history(node: &Node) -> String {
    match node.history.current().as_ref().map(|history| &history.root) {
        None => format!("there is no history for training sets: {NO_OBJECT_STORE}"),
        Some(Ok(root)) => format!("the history is in {}", root.url()),
        Some(Err(problem)) => format!("the history cannot be written: {problem}"),
    }
}

pub(super) fn describe_late_history(node: &Node) -> Vec<String> {
    let Some(history) = node.history.current() else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    if history.is_behind() {
        let lag = format_in_words(history.lag());
        warnings.push(format!("the history is {lag} behind; see `atoll history status`"));
    }
    warnings.extend(describe_missing_changes(&history).map(|problem| problem.text));
    warnings.extend(history.describe_move());
    warnings
}

/// Says what the tables lack although they are not behind.
fn describe_missing_changes(history: &History) -> Option<Problem> {
    if let Err(error) = history.check_space(0) {
        return Some(Problem::public(error.to_string()));
    }
    match &history.regional.latest().archive.copy {
        Some(CopyState::Failed(problem)) => Some(Problem::of_any_project(problem.clone())),
        Some(CopyState::Complete) => None,
        None => history
            .lacks_earlier_history()
            .then(|| Problem::public("the history from before the restore is still being copied")),
    }
}

/// Adds the folder with a region's tables to `roots`, unless the region shares one of those.
async fn add_folder_of(
    region: &Region,
    root: ObjectLocation,
    roots: &mut Vec<ObjectLocation>,
) -> anyhow::Result<()> {
    let shared = history::find_shared_folder(roots, &root, region.id).await?;
    // The folder may be another region's. A lost region with its own URL may never have published.
    let must_have_published = region.state.is_required_for_operations()
        || shared.is_none() && roots.iter().any(|known| known.url() == root.url());
    let is_found = async {
        let folder = shared.as_ref().unwrap_or(&root);
        anyhow::Ok(!must_have_published || history::has_published(folder, region.id).await?)
    };
    let is_found = if region.state.holds_data() {
        anyhow::ensure!(is_found.await?, "this region does not find it in {}", root.url());
        true
    } else {
        // Without the tables of a removed region, the others have a gap.
        is_found.await.unwrap_or(false) && root.join("gaps").list().await.is_ok()
    };
    if is_found && shared.is_none() {
        roots.push(root);
    }
    Ok(())
}

fn find_scope(region: &Region) -> Option<&str> {
    region.settings.objects.as_ref()?.scope.as_deref()
}

/// One table for each object store of the view's regions.
fn list_tables(
    view: &CatalogView,
    catalog: &Catalog,
    reports: &BTreeMap<RegionId, ArchiveReport>,
) -> impl Iterator<Item = v1::HistoryTable> {
    let mut regions_by_url = BTreeMap::<String, Vec<String>>::new();
    for (region, report) in reports
        .iter()
        .filter(|(region, report)| view.regions.contains(region) && !report.url.is_empty())
    {
        let region = &catalog.registry().regions[region];
        let scope = find_scope(region).map(str::to_owned);
        let url =
            HistoryFolder { scope, ..HistoryFolder::new(region, report.url.clone()) }.full_url();
        regions_by_url.entry(url).or_default().push(region.settings.name.to_string());
    }
    regions_by_url.into_iter().map(|(url, regions)| v1::HistoryTable {
        project: catalog.registry().projects[&view.definition.project].to_string(),
        view: view.definition.name.to_string(),
        version: view.definition.version.into(),
        url: format!("{url}/{}", view_path(view, catalog)),
        regions,
    })
}
