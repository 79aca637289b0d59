//! Finds out how far each region has got with the erasure of some keys, for receipts and for `atoll erase --status`.
//!
//! One node of each region collects that: the primaries know whether the rows are removed, each node knows its own
//! files, and the leader knows the maintenance of the history.

pub mod erased_events;
mod files;
pub mod key_filter;
pub mod lift;
pub mod parts;
pub mod replicas;
mod retention;

use super::status::replica_positions::PositionCollector;
use crate::node::Node;
use anyhow::Context;
use async_trait::async_trait;
use datapath::{
    deadline::Deadline,
    error::ApiError,
    write::erase::{ErasedKeys, ListEntries},
};
use futures::future::{join_all, try_join_all};
use gateway::{
    access::Permission,
    admin::{AdminCallHandler, AdminContext},
    cluster::SettledErasure,
};
use history::table::view_path;
use ingest::SourceOperator;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use prost::Message as _;
use proto::{
    backoff::Backoff,
    erasure::KeyDigest,
    id::{NodeId, RegionId, RowSetId, ShardId},
    reason::ErrorReason,
    time::EventTime,
};
use registry::{Catalog, catalog::CatalogView, region::Region};
use serde::{Deserialize, Serialize};
use shards::erasure::{Eraser, ListedErasure};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use wire::v1;

const NODE_TIMEOUT: Duration = Duration::from_secs(10);
const REGION_TIMEOUT: Duration = Duration::from_secs(25);
const FIRST_POLL_PAUSE: Duration = Duration::from_millis(20);
const MAX_POLL_PAUSE: Duration = Duration::from_millis(500);
/// An erasure holds without its archived copy, so its receipt waits no longer for a broken object store.
const ARCHIVE_WAIT: Duration = Duration::from_secs(10);
/// How long one report waits for the replicas that are behind their primaries.
const REPLICA_WAIT: Duration = Duration::from_secs(5);

/// Asks for the progress of the callee's region.
#[derive(Serialize, Deserialize)]
pub struct ReportErasures {
    entries: ListEntries,
    /// Whether the disks and the history are checked too, which reads files.
    checks_files: bool,
}

/// The numbers of keys that have reached each step in a region.
#[derive(Default, Serialize, Deserialize)]
pub struct ErasureReport {
    listed: u64,
    unreadable: u64,
    removed_from_disks: u64,
    /// `None` if the region has no history.
    removed_from_history: Option<u64>,
    /// When the last key was erased, in microseconds since 1970.
    last_erased_at: Option<u64>,
    /// The earliest promised date for something that is left, minus `store.erase_within`.
    first_incomplete_at: Option<u64>,
    /// The views of streams that may still store values of the keys.
    views_awaiting_build: BTreeSet<String>,
    /// Why the numbers may be too low.
    problem: String,
}

/// Asks a primary for its entries of these keys.
#[derive(Serialize, Deserialize)]
pub struct FindListEntries {
    list: RowSetId,
    keys: Vec<(ShardId, KeyDigest)>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct ListedKey {
    shard: ShardId,
    digest: KeyDigest,
    entry: ListedErasure,
    is_unreadable: bool,
}

/// Asks a node which of these keys its files may still contain.
#[derive(Clone, Serialize, Deserialize)]
pub struct CheckErasedFiles {
    list: RowSetId,
    keys: Vec<ListedKey>,
}

/// What one node knows about one key.
#[derive(Serialize, Deserialize)]
pub struct FileCheck {
    is_off_disk: bool,
    /// Only a node that has maintained the history can know this.
    is_out_of_history: bool,
}

impl Call for ReportErasures {
    const NUMBER: u8 = 64;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = ErasureReport;
    type Encoding = Postcard;
}

impl Call for FindListEntries {
    const NUMBER: u8 = 65;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = Vec<ListedKey>;
    type Encoding = Postcard;
}

impl Call for CheckErasedFiles {
    const NUMBER: u8 = 66;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = Vec<FileCheck>;
    type Encoding = Postcard;
}

/// Reports the progress of erasures, to clients and to other nodes.
pub struct ErasureHandler {
    pub node: Arc<Node>,
    pub eraser: Arc<Eraser>,
    pub source_operator: Arc<SourceOperator>,
    pub parts: parts::PartProgress,
    pub writer: shards::backup::restore::RestoreWriter,
    pub position_collector: PositionCollector,
}

#[async_trait]
impl Handler<ReportErasures> for ErasureHandler {
    async fn call(
        &self,
        _: NodeId,
        request: ReportErasures,
    ) -> Result<ErasureReport, PeerHandlerError> {
        Ok(self.report_own_erasures(&request).await)
    }
}

#[async_trait]
impl Handler<FindListEntries> for ErasureHandler {
    async fn call(
        &self,
        _: NodeId,
        request: FindListEntries,
    ) -> Result<Vec<ListedKey>, PeerHandlerError> {
        let found = self.find_local_entries(request).await;
        found.map_err(|error| PeerHandlerError(format!("{error:#}")))
    }
}

#[async_trait]
impl Handler<CheckErasedFiles> for ErasureHandler {
    async fn call(
        &self,
        _: NodeId,
        request: CheckErasedFiles,
    ) -> Result<Vec<FileCheck>, PeerHandlerError> {
        let checks = self.check_local_files(request).await;
        checks.map_err(|error| PeerHandlerError(format!("{error:#}")))
    }
}

impl ListedKey {
    /// Whether the key's own rows are removed, and the builds from this time on knew its erasure.
    fn is_gone_from_builds(&self, since_millis: u64) -> bool {
        self.is_unreadable && self.entry.written_at.millis() < since_millis
    }

    fn erased_at(&self, catalog: &Catalog) -> EventTime {
        self.entry.erasure.through.minus(catalog.erasure_lead())
    }
}

impl AdminCallHandler<v1::ErasureStatusRequest> for ErasureHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ErasureStatusRequest,
    ) -> Result<v1::ErasureStatusResponse, ApiError> {
        context.caller.require_in_project(Permission::Administer, &request.project)?;
        self.report_erasures(request).await
    }
}

impl ErasureHandler {
    /// Waits until the regions that have these entries have removed their rows, and until this region has archived them.
    pub(super) async fn wait_for_erasure(
        &self,
        entries: ListEntries,
        regions: &[String],
        deadline: Deadline,
    ) -> SettledErasure {
        let remaining = deadline.0.saturating_sub(self.node.clock().now().monotonic_micros());
        // The receipt has to reach the caller before the deadline.
        let end = Instant::now() + Duration::from_micros(remaining / 10 * 9);
        // A node that is down must not use up the time for the archive.
        let regions_end = end - ARCHIVE_WAIT.min(Duration::from_micros(remaining / 8));
        let catalog = &self.node.global.catalog();
        let request = &ReportErasures { entries, checks_files: false };
        let waits = regions.iter().map(|name| async move {
            let region = catalog.registry().region(name)?.id;
            timeout_at(regions_end, self.wait_until_unreadable(region, request)).await.ok()?;
            Some(name.clone())
        });
        let confirmed = join_all(waits).await.into_iter().flatten().collect();
        let mut is_archived = false;
        if let Some(history) = self.node.history.current()
            && regions.contains(&self.node.region.name())
            && let Some(list) = catalog.view(request.entries.list)
        {
            let through = self.node.clock().now().wall_millis() + 1;
            let wait = end.saturating_duration_since(Instant::now()).min(ARCHIVE_WAIT);
            is_archived =
                history.flush(through, &[view_path(list, catalog)], wait).await.unwrap_or(false);
        }
        SettledErasure { confirmed, is_archived }
    }

    async fn wait_until_unreadable(&self, region: RegionId, request: &ReportErasures) {
        let key_count = request.entries.digests.len() as u64;
        let mut backoff = Backoff::new(FIRST_POLL_PAUSE, MAX_POLL_PAUSE);
        while self.fetch_erasure_report(region, request).await.unreadable < key_count {
            sleep(backoff.next_pause()).await;
        }
    }

    pub(super) async fn report_erasures(
        &self,
        request: v1::ErasureStatusRequest,
    ) -> Result<v1::ErasureStatusResponse, ApiError> {
        let catalog = self.node.global.catalog();
        // The request has the fields of an erasure, whose keys the data path reads in their packed form.
        let erasure = wire::codec::decode(request.encode_to_vec().into())
            .map_err(|error| ApiError::new(ErrorReason::InvalidRequest, error.to_string()))?;
        let parsed = ErasedKeys::parse(&catalog, &erasure).await?;
        let entries = parsed.to_entries().await?;
        let request = ReportErasures { entries, checks_files: true };
        let mut reports = Vec::new();
        for region in catalog.registry().regions.values() {
            if region.state.holds_data() {
                reports.push(self.describe_erasures_in(region, &request));
            }
        }
        let keys = request.entries.digests.len() as u64;
        Ok(v1::ErasureStatusResponse {
            keys,
            regions: join_all(reports).await,
            entities_not_erased: parsed.find_entities_not_erased(),
        })
    }

    async fn describe_erasures_in(
        &self,
        region: &Region,
        request: &ReportErasures,
    ) -> v1::RegionErasureStatus {
        let report = self.fetch_erasure_report(region.id, request).await;
        let within_micros = self.node.store.settings().erase_within.as_micros() as u64;
        let due_at = report.first_incomplete_at.map(|erased_at| erased_at + within_micros);
        let topics = report.last_erased_at.zip(self.find_topic_life(region));
        v1::RegionErasureStatus {
            region: region.settings.name.to_string(),
            listed: report.listed,
            unreadable: report.unreadable,
            removed_from_disks: report.removed_from_disks,
            removed_from_history: report.removed_from_history,
            erased_at_us: report.last_erased_at.map(u64::cast_signed),
            due_at_us: due_at.map(u64::cast_signed),
            is_overdue: due_at.is_some_and(|due_at| due_at < self.node.clock().now().wall_micros),
            erased_from_topics_at_us: topics
                .map(|(erased_at, life)| (erased_at + life.as_micros() as u64).cast_signed()),
            problem: report.problem,
            views_awaiting_build: report.views_awaiting_build.into_iter().collect(),
        }
    }

    async fn fetch_erasure_report(
        &self,
        region: RegionId,
        request: &ReportErasures,
    ) -> ErasureReport {
        if region == self.node.region.id() {
            return self.report_own_erasures(request).await;
        }
        self.node.call_region(region, request, REGION_TIMEOUT).await.unwrap_or_else(|| {
            let problem = "no node of the region answers; see `atoll region list`".into();
            ErasureReport { problem, ..ErasureReport::default() }
        })
    }

    async fn report_own_erasures(&self, request: &ReportErasures) -> ErasureReport {
        let mut report = ErasureReport::default();
        if let Err(error) = self.fill_erasure_report(request, &mut report).await {
            report.problem = format!("{error:#}");
        }
        report
    }

    async fn fill_erasure_report(
        &self,
        request: &ReportErasures,
        report: &mut ErasureReport,
    ) -> anyhow::Result<()> {
        let catalog = self.node.global.catalog();
        report.removed_from_history = self.node.history.current().map(|_| 0);
        let keys = self.find_entries(&request.entries, &catalog).await?;
        let erased_at = |key: &ListedKey| key.erased_at(&catalog).micros();
        report.listed = keys.len() as u64;
        report.unreadable = keys.iter().filter(|key| key.is_unreadable).count() as u64;
        report.last_erased_at = keys.iter().map(erased_at).max();
        report.first_incomplete_at = keys.iter().map(|key| key.entry.written_at.micros()).min();
        let list = request.entries.list;
        if !request.checks_files {
            if report.unreadable < request.entries.digests.len() as u64 {
                return Ok(());
            }
            if self.have_replicas_erased(list, &keys).await {
                key_filter::announce(&self.node).await;
            } else {
                report.unreadable = 0;
            }
            return Ok(());
        }
        // A receipt does not wait for builds, but names their views instead.
        let last_written_at = keys.iter().map(|key| key.entry.written_at.millis()).max();
        let mut served_since = u64::MAX;
        let mut stored_since = u64::MAX;
        for view in catalog.views().filter(|view| view.regions.contains(&self.node.region.id())) {
            let Some((began_at_millis, is_served)) = find_affected_build(view, list, &catalog)
            else {
                continue;
            };
            stored_since = stored_since.min(began_at_millis);
            if is_served {
                served_since = served_since.min(began_at_millis);
            }
            if Some(began_at_millis) <= last_written_at {
                report.views_awaiting_build.insert(view.definition.label());
            }
        }
        let are_replicas_erased = self.have_replicas_erased(list, &keys).await;
        let now_micros = self.node.clock().now().wall_micros;
        let has_expired = |key: &ListedKey, life: Duration| {
            key.entry.written_at.micros() + life.as_micros() as u64 <= now_micros
        };
        let cache_life = self.find_cache_life(list, &catalog);
        let is_unreadable = |key: &&ListedKey| {
            are_replicas_erased
                && key.is_gone_from_builds(served_since)
                && cache_life.is_none_or(|life| has_expired(key, life))
        };
        report.unreadable = keys.iter().filter(is_unreadable).count() as u64;
        let request = CheckErasedFiles { list, keys };
        let nodes: Vec<_> = self.node.region.placement().nodes.keys().copied().collect();
        let checks =
            try_join_all(nodes.into_iter().map(|node| self.check_files(node, &request))).await?;
        let oldest_snapshot = self.find_oldest_snapshot(&catalog).await?;
        let topic_life = self.check_topics(list, &catalog).await?;
        let soft_delete = self.node.history.current().map(|history| history.soft_delete());
        let erase_within = self.node.store.settings().erase_within;
        let mut incomplete = Vec::new();
        for (index, key) in request.keys.iter().enumerate() {
            let written_at = key.entry.written_at.micros();
            // Each part that is left, with the time that it may take beyond `store.erase_within`.
            let mut add_incomplete =
                |extra: Duration| incomplete.push(written_at + extra.as_micros() as u64);
            let of_nodes = || checks.iter().filter_map(|checks| checks.get(index));
            if key.is_gone_from_builds(stored_since)
                && cache_life.is_none_or(|life| has_expired(key, life))
                && of_nodes().all(|check| check.is_off_disk)
            {
                report.removed_from_disks += 1;
            } else {
                add_incomplete(cache_life.unwrap_or_default());
            }
            if let Some(count) = &mut report.removed_from_history {
                if of_nodes().any(|check| check.is_out_of_history)
                    && oldest_snapshot.is_none_or(|began_at| began_at > written_at)
                {
                    *count += 1;
                } else {
                    add_incomplete(soft_delete.unwrap_or_default());
                }
            }
            if let Some(life) = topic_life.filter(|life| !has_expired(key, *life)) {
                add_incomplete(life.saturating_sub(erase_within));
            }
        }
        report.first_incomplete_at = incomplete.into_iter().min();
        Ok(())
    }

    /// The primaries have removed the rows of these keys, but lookups also read other replicas.
    async fn have_replicas_erased(&self, list: RowSetId, keys: &[ListedKey]) -> bool {
        let placement = self.node.region.placement();
        let catalog = self.node.global.catalog();
        let shards: BTreeSet<_> =
            if catalog.registry().lists_of_distant_parts(list).next().is_some() {
                placement.shards.keys().copied().collect()
            } else {
                keys.iter().map(|key| key.shard).collect()
            };
        timeout(REPLICA_WAIT, self.wait_for_replicas(&shards)).await.is_ok()
    }

    /// Returns those of the keys that this region's list has.
    async fn find_entries(
        &self,
        entries: &ListEntries,
        catalog: &Catalog,
    ) -> anyhow::Result<Vec<ListedKey>> {
        let list = entries.list;
        let entity = &catalog.view(list).context("the entity is not known there yet")?.entity;
        let placement = self.node.region.placement();
        let mut keys_by_node = BTreeMap::<NodeId, Vec<_>>::new();
        for digest in &entries.digests {
            let shard = catalog.sharding()?.shard_of_hash(digest.shard_hash(), entity.distribution);
            let config = placement.shards.get(&shard).context("a shard has no primary")?;
            keys_by_node.entry(config.primary.node).or_default().push((shard, *digest));
        }
        let calls = keys_by_node.into_iter().map(|(node, keys)| async move {
            let request = FindListEntries { list, keys };
            if node == self.node.region.node_id() {
                return self.find_local_entries(request).await;
            }
            Ok(self.node.mesh.call(node, &request, NODE_TIMEOUT).await?)
        });
        Ok(try_join_all(calls).await?.concat())
    }

    async fn find_local_entries(&self, request: FindListEntries) -> anyhow::Result<Vec<ListedKey>> {
        let reader = self.node.reader.clone();
        let eraser = Arc::clone(&self.eraser);
        let list = request.list;
        let find = move || {
            let mut found = Vec::new();
            for (shard, digest) in request.keys {
                if let Some(entry) = reader.read_erasure(shard, request.list, digest)? {
                    let is_unreadable = eraser.has_carried_out(shard, entry.position);
                    found.push(ListedKey { shard, digest, entry, is_unreadable });
                }
            }
            anyhow::Ok(found)
        };
        let mut found = self.node.components.blocking.run(find).await?;
        for key in &mut found {
            key.is_unreadable &= self.has_reached_parts(list, key.shard, key.entry.position);
        }
        Ok(found)
    }

    async fn check_files(
        &self,
        node: NodeId,
        request: &CheckErasedFiles,
    ) -> anyhow::Result<Vec<FileCheck>> {
        if node == self.node.region.node_id() {
            return self.check_local_files(request.clone()).await;
        }
        let checks = self.node.mesh.call(node, request, NODE_TIMEOUT).await;
        checks.with_context(|| {
            let placement = self.node.region.placement();
            let member = placement.nodes.get(&node);
            let name = member.map_or_else(|| node.to_string(), |member| member.name.clone());
            format!("node {name} could not check its disk; see `atoll status`")
        })
    }
}

/// If a generation loses the keys of a list only with a build: when the generation began, and
/// whether lookups return any of the affected features.
fn find_affected_build(
    view: &CatalogView,
    list: RowSetId,
    catalog: &Catalog,
) -> Option<(u64, bool)> {
    let build = &view.feed()?.build;
    let definition = &view.definition;
    let rules = catalog.registry().erasure_rules_needing_build(definition);
    let of_list = rules.into_iter().filter(|rule| rule.list.row_set() == list);
    let fields = of_list.flat_map(|rule| rule.blanked_fields).collect();
    let features = definition.list_features_reading(
        &fields,
        &build.computations,
        &build.expressions,
        &view.entity,
    );
    let is_served = catalog.current_views().any(|current| current.row_set == view.row_set)
        && features.iter().any(|feature| view.is_available(*feature));
    (!features.is_empty()).then_some((build.began_at_millis, is_served))
}
