//! Measures the usage that this node publishes by gossip, and tells its shards which other nodes are
//! nearly full and which projects have reached a quota on stored data.

use super::{liveness::Liveness, node_info::NodeUsage};
use crate::membership::clock_offsets::ClockOffsets;
use datapath::{
    admission::{AdmissionController, quota::QuotaLimiter},
    routing::region_view::RegionView,
};
use proto::{
    environment::Clock as _,
    id::{NodeId, Revision, ShardId},
};
use raft::placement::Placement;
use registry::Catalog;
use shards::shard::{
    LogThreadEvent, ShardStatusTable,
    storage_quota::{ProjectUsageMap, StorageQuotaCheck, measure_projects, sum_projects},
};
use std::{
    cmp::Reverse,
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use store::Store;
use tokio::sync::{mpsc, watch};

/// The limit on unreachable nodes that a node publishes. A value of gossip must fit a datagram.
const MAX_UNREACHABLE_NODES: usize = 256;
/// The limit on projects whose usage a node publishes, for the same reason.
const MAX_PROJECTS: usize = 1_024;

/// Measures this node's usage.
pub struct UsageMeter {
    pub quotas: Arc<QuotaLimiter>,
    pub store: Arc<Store>,
    pub table: ShardStatusTable,
    pub region: RegionView,
    pub catalogs: watch::Receiver<Arc<Catalog>>,
    /// The node's clock, and which other nodes it reaches.
    pub clocks: ClockOffsets,
}

impl UsageMeter {
    /// Returns a function that measures the usage, and logs when the disk fills up.
    pub fn into_function(self) -> Box<dyn Fn() -> NodeUsage + Send + Sync> {
        let was_nearly_full = AtomicBool::new(false);
        let had_other_files = AtomicBool::new(false);
        Box::new(move || {
            let usage = self.measure();
            let was_nearly_full = was_nearly_full.swap(usage.is_nearly_full, Ordering::Relaxed);
            log_disk_space(was_nearly_full, usage.is_nearly_full);
            let has_other_files = self.store.is_disk_filled_by_other_files();
            if !had_other_files.swap(has_other_files, Ordering::Relaxed) && has_other_files {
                tracing::warn!(
                    "other files have filled the disk: this node leaves the shards that can accept writes without it; delete those files or enlarge the disk"
                );
            }
            usage
        })
    }

    fn measure(&self) -> NodeUsage {
        let now_micros = self.clocks.clock().now().monotonic_micros();
        let statuses = self.table.read();
        let placement = self.region.placement();
        // A replica that has moved away, or is still joining, answers no lookups.
        let complete_through = placement
            .shards
            .iter()
            .filter(|(_, config)| {
                config.in_sync.iter().any(|member| member.node == self.region.node_id())
            })
            .map(|(shard, _)| statuses.get(*shard)?.complete_as_of);
        // If the staleness of one shard is unknown, the maximum is unknown too.
        let staleness_base = complete_through.min().flatten();
        let unreachable = self.clocks.reachability().unreachable_nodes(&placement);
        let last_switch = self.catalogs.borrow().last_switch();
        let (store_bytes, live_bytes) = self.store.used_and_live_bytes();
        let (free_bytes, total_bytes) = self.store.free_and_total_bytes();
        let room_bytes = (free_bytes + store_bytes)
            .saturating_sub(live_bytes + self.store.reserve_bytes(total_bytes));
        let counted_shards = self.list_counted_shards(&placement);
        NodeUsage {
            store_bytes,
            live_bytes,
            room_bytes: Some(room_bytes),
            index_bytes: self.store.index_bytes(),
            index_space: self.store.index_space(),
            staleness: staleness_base
                .map(|micros| Duration::from_micros(now_micros.saturating_sub(micros.0))),
            is_nearly_full: self.store.check_disk().is_err(),
            load_pause_percent: (100.0 * (self.table.background_pace().slowdown() - 1.0)) as u64,
            last_switch,
            projects: self.measure_limited_projects(&placement, &counted_shards),
            counted_at: if counted_shards.is_empty() { Revision(0) } else { placement.revision },
            counted_shards,
            rates: self.quotas.measure_usage(now_micros).into_iter().take(MAX_PROJECTS).collect(),
            unreachable_nodes: unreachable.into_iter().take(MAX_UNREACHABLE_NODES).collect(),
        }
    }

    /// The shards whose primary this node is, if any project has a quota on stored data.
    fn list_counted_shards(&self, placement: &Placement) -> BTreeSet<ShardId> {
        if !self.catalogs.borrow().registry().quotas.values().any(|quota| quota.limits_storage()) {
            return BTreeSet::new();
        }
        let shards = placement.shards.iter();
        let led = shards.filter(|(_, config)| config.primary.node == self.region.node_id());
        led.map(|(shard, _)| *shard).collect()
    }

    /// What `shards` store for the projects that have a quota on stored data.
    fn measure_limited_projects(
        &self,
        placement: &Placement,
        shards: &BTreeSet<ShardId>,
    ) -> ProjectUsageMap {
        if shards.is_empty() {
            return ProjectUsageMap::new();
        }
        let catalog = Arc::clone(&self.catalogs.borrow());
        let registry = catalog.registry();
        let mut usages = measure_projects(&self.store, &catalog, shards.iter().copied());
        // The usages of all nodes are added up, so only one of them reports the history.
        if placement
            .shards
            .values()
            .next()
            .is_some_and(|first| first.primary.node == self.region.node_id())
        {
            for (view, bytes) in &placement.archive.table_bytes {
                if let Some(view) = catalog.current_view(*view)
                    && registry.quota(view.definition.project).counts_history
                {
                    usages.entry(view.definition.project).or_default().bytes += bytes;
                }
            }
        }
        usages
            .into_iter()
            .filter(|(project, _)| registry.quota(*project).limits_storage())
            .take(MAX_PROJECTS)
            .collect()
    }
}

/// What the region stores for the projects that have a quota on it.
pub fn sum_stored_data(liveness: &Liveness) -> ProjectUsageMap {
    sum_current_reports(liveness.usages().into_values().collect())
}

/// Leaves out each report that counts a shard which a newer report counts too. A node that has died
/// looks alive for some seconds after others have taken over its shards.
fn sum_current_reports(mut reports: Vec<NodeUsage>) -> ProjectUsageMap {
    reports.sort_by_key(|report| Reverse(report.counted_at));
    let mut counted = BTreeSet::new();
    reports.retain(|report| {
        let is_current = report.counted_shards.is_disjoint(&counted);
        counted.extend(report.counted_shards.iter().copied());
        is_current
    });
    sum_projects(reports.iter().map(|report| &report.projects))
}

/// Compares the quotas on stored data with what the region's nodes report.
pub fn check_storage_quotas(liveness: &Liveness, catalog: &Catalog) -> StorageQuotaCheck {
    StorageQuotaCheck::new(catalog, std::iter::once(&sum_stored_data(liveness)))
}

/// Reports the projects that have reached a quota on stored data to the shards, each time that
/// changes.
pub async fn report_storage_quotas(
    mut liveness: Liveness,
    catalogs: watch::Receiver<Arc<Catalog>>,
    shard_events: mpsc::Sender<LogThreadEvent>,
) {
    let mut reported = StorageQuotaCheck::default();
    while liveness.wait_for_change().await {
        let catalog = Arc::clone(&catalogs.borrow());
        let check = check_storage_quotas(&liveness, &catalog);
        if check == reported {
            continue;
        }
        reported.clone_from(&check);
        let event = LogThreadEvent::StorageQuotas(check);
        if shard_events.send(event).await.is_err() {
            return;
        }
    }
}

/// Tells this node's gateway how much of the rate quotas the other gateways use.
pub async fn share_rate_quotas(
    (mut liveness, own_node, quotas): (Liveness, NodeId, Arc<QuotaLimiter>),
) {
    while liveness.wait_for_change().await {
        let mut others = liveness.usages();
        others.remove(&own_node);
        quotas.share_with(&others.into_values().map(|usage| usage.rates).collect::<Vec<_>>());
    }
}

/// Lets this node's gateway pause bulk loads for as long as the most disturbed node asks. A load
/// writes to all shards, so it cannot spare only that node.
pub async fn pace_loads((mut liveness, admission): (Liveness, Arc<AdmissionController>)) {
    while liveness.wait_for_change().await {
        admission.set_load_pause_percent(liveness.longest_load_pause_percent());
    }
}

/// Tells lookups of the last switch that any node knows. A node whose registry lags behind then
/// reports the old rows as stale, even if it answers from its own replicas.
pub async fn report_switches(
    (mut liveness, own_node, catalogs, table): (
        Liveness,
        NodeId,
        watch::Receiver<Arc<Catalog>>,
        ShardStatusTable,
    ),
) {
    while liveness.wait_for_change().await {
        table.report_switch(liveness.last_switch(), catalogs.borrow().revision());
        if liveness.has_heard_of_stores(own_node) {
            table.record_gossip_contact();
        }
    }
}

/// Reports the other nodes that are nearly out of disk space to the shards, each time that changes.
pub async fn report_nearly_full_nodes(
    mut liveness: Liveness,
    shard_events: mpsc::Sender<LogThreadEvent>,
) {
    let mut reported: BTreeSet<NodeId> = BTreeSet::new();
    while liveness.wait_for_change().await {
        let nearly_full = liveness.nearly_full_nodes();
        if nearly_full == reported {
            continue;
        }
        reported.clone_from(&nearly_full);
        if shard_events.send(LogThreadEvent::NearlyFull(nearly_full)).await.is_err() {
            return;
        }
    }
}

/// Logs when the node begins and ends to refuse writes.
fn log_disk_space(was_nearly_full: bool, is_nearly_full: bool) {
    match (was_nearly_full, is_nearly_full) {
        (false, true) => tracing::warn!(
            "the disk is nearly full: writes to shards of this node are refused, and lookups continue; free disk space or add nodes"
        ),
        (true, false) => tracing::info!("the disk has space again: writes are accepted"),
        (false, false) | (true, true) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::id::ProjectId;
    use store::StorageUsage;

    /// The rows in all reports, if each shard has 100. A report is its revision and its shards.
    fn count_rows(reports: &[(u64, &[u16])]) -> u64 {
        let report = |(revision, shards): &(u64, &[u16])| NodeUsage {
            projects: [(ProjectId(1), StorageUsage { rows: 100 * shards.len() as u64, bytes: 0 })]
                .into(),
            counted_shards: shards.iter().copied().map(ShardId).collect(),
            counted_at: Revision(*revision),
            ..NodeUsage::default()
        };
        sum_current_reports(reports.iter().map(report).collect())[&ProjectId(1)].rows
    }

    #[test]
    fn last_report_of_a_dead_node_is_not_added_to_those_of_the_new_primaries() {
        assert_eq!(count_rows(&[(5, &[0, 1]), (6, &[2, 3]), (7, &[4, 5])]), 600);
        // The first node has died. One of its successors reports before the other.
        assert_eq!(count_rows(&[(5, &[0, 1]), (9, &[0, 2, 3]), (7, &[4, 5])]), 500);
        assert_eq!(count_rows(&[(5, &[0, 1]), (9, &[0, 2, 3]), (9, &[1, 4, 5])]), 600);
    }
}
