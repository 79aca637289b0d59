//! Reports the state of the cluster and carries out operators' commands. `calls` has the handler of each call.

pub mod access;
mod backups;
mod calls;
mod cluster_backend;
pub mod conversions;
pub mod definitions;
pub mod diagnostics;
pub mod erasures;
pub mod history;
pub mod lag;
pub mod monitoring;
mod node_operations;
pub mod recovery;
pub mod regions;
pub mod replacements;
pub mod status;
mod streams;
#[cfg(test)]
pub(crate) mod test_fixtures;
mod training_plan;
mod upgrade;

use crate::{
    admin::diagnostics::{debug_bundle::DebugBundle, row_explainer::RowExplainer},
    controllers::region_operations::RegionOperationDriver,
    endpoints::{catalog_feed::CatalogFeed, readiness::count_unreadable_shards},
    membership::{
        gossip::{liveness::Liveness, usage::check_storage_quotas},
        survey::Survey,
    },
    monitoring::{Monitor, node_load::NodeLoad},
    node::Node,
};
use access::tokens::TokenHandler;
use datapath::{lookup::LookupCounts, traffic::TrafficLog};
use definitions::RegistryHandler;
use gateway::{access::AuditLog, cluster::lag_json};
use ingest::SourceOperator;
#[cfg(test)]
pub(crate) use lag::OutboxBacklog;
use lag::collector::LagCollector;
pub(crate) use lag::{NodeLagReport, ReportedLinkState};
use proto::id::{NodeId, ShardId};
use raft::{
    group::RaftGroupStatus,
    placement::{Placement, RegisteredNode},
};
use shards::{
    backup::restore::RestoreWriter, erasure::Eraser,
    maintenance::consistency_check::ConsistencyChecker, scans::BackupReader,
};
use status::{
    replica_positions::{PositionCollector, PositionReport},
    shard_counts::ShardCounts,
    warnings::{GroupHealth, WarningInputs},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use wire::v1;

/// How long a report waits for a node. A person waits for it, so a node that takes longer is shown as such.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Handles the administrative calls and the gateway's queries about the cluster.
pub struct AdminHandler {
    pub eraser: Arc<Eraser>,
    pub node: Arc<Node>,
    /// Which nodes are alive, by gossip.
    pub liveness: Liveness,
    pub survey: Survey,
    /// Drains, evacuates and removes whole regions.
    pub region_operation_driver: RegionOperationDriver,
    /// Compares the replicas of all regions.
    pub consistency_checker: ConsistencyChecker,
    /// Reports the versions of one row on all replicas.
    pub row_explainer: RowExplainer,
    /// Reads the cluster's rows for a backup.
    pub backup_reader: BackupReader,
    /// Writes the rows of a restored backup.
    pub restore_writer: RestoreWriter,
    /// Collects staleness and replication lag.
    pub lag_collector: LagCollector,
    pub tokens: TokenHandler,
    /// The catalog that this node's gateway serves requests with.
    pub catalog_feed: Arc<CatalogFeed>,
    pub lookup_counts: Arc<LookupCounts>,
    pub traffic: Arc<TrafficLog>,
    /// In milliseconds since 1970.
    pub started_at_millis: u64,
    pub registry: Arc<RegistryHandler>,
    /// Records administrators' calls to this node.
    pub audit_log: Arc<AuditLog>,
    /// Shows and operates the sources of the region.
    pub source_operator: Arc<SourceOperator>,
    /// Collects the files of `atoll debug` for this process.
    pub debug_bundle: DebugBundle,
    pub position_collector: PositionCollector,
    pub sharing_limits: history::sharing::RequestLimits,
    pub flush_limit: history::flush_limit::FlushLimit,
    pub load_checks: streams::loads::LoadChecks,
    pub conversions: conversions::ConversionState,
    pub replacement_checks: replacements::checks::ReplacementChecks,
    /// This node's part of the statistics of features.
    pub monitor: Arc<Monitor>,
    pub load: Arc<NodeLoad>,
}

/// Answers other nodes. The node owns its handlers, so they must not own it.
pub struct AdminPeerHandler(pub std::sync::Weak<AdminHandler>);

impl AdminPeerHandler {
    fn admin(&self) -> Result<Arc<AdminHandler>, peer::PeerHandlerError> {
        self.0.upgrade().ok_or_else(|| peer::PeerHandlerError("it is stopping".into()))
    }
}

impl AdminHandler {
    pub(crate) fn live_nodes_with_store(&self) -> Vec<NodeId> {
        let placement = self.node.regional.latest();
        let alive = self.alive_members(&placement);
        nodes_with_store(&placement).into_iter().filter(|node| alive.contains(node)).collect()
    }
}

/// The nodes that store rows.
fn nodes_with_store(placement: &Placement) -> Vec<NodeId> {
    placement
        .nodes
        .values()
        .filter(|member| member.store.is_some())
        .map(|member| member.node)
        .collect()
}

/// The nodes that store rows, and the gateways that keep a copy of the reference shards.
fn members_with_replicas(placement: &Placement) -> impl Iterator<Item = &Arc<RegisteredNode>> {
    placement.nodes.values().filter(|member| member.store.or(member.reference_store).is_some())
}

impl AdminHandler {
    /// Asks every node that stores rows for the positions of its replicas.
    async fn collect_positions(&self, placement: &Placement) -> BTreeMap<NodeId, PositionReport> {
        self.position_collector.collect(nodes_with_store(placement)).await
    }

    /// Asks nodes for the lag of their shards.
    async fn collect_lag(&self, nodes: Vec<NodeId>, placement: &Placement) -> v1::LagResponse {
        self.collect_lag_within(nodes, placement, REPORT_TIMEOUT).await
    }

    async fn collect_lag_within(
        &self,
        nodes: Vec<NodeId>,
        placement: &Placement,
        timeout: Duration,
    ) -> v1::LagResponse {
        let (reports, collection_time) = self.lag_collector.collect(nodes, timeout).await;
        let catalog = self.node.global.catalog();
        let inputs = lag::LagInputs {
            registry: catalog.registry(),
            own_region_id: self.node.region.id(),
            placement,
            alive: &self.alive_members(placement),
            reports: &reports,
            collection_time,
        };
        inputs.response()
    }

    /// Describes why replication streams between regions make no progress. If there are other
    /// regions, this asks all live nodes that store rows.
    async fn describe_blocked_streams(
        &self,
        placement: &Placement,
        alive: &BTreeSet<NodeId>,
    ) -> Vec<String> {
        let catalog = self.node.global.catalog();
        if lag::writing_regions(catalog.registry(), self.node.region.id()).next().is_none() {
            return Vec::new();
        }
        let mut nodes = nodes_with_store(placement);
        nodes.retain(|node| alive.contains(node));
        lag_json::describe_blocked_streams(&self.collect_lag(nodes, placement).await)
    }

    /// Describes the replicas that are being created. If there are some, this asks all nodes that
    /// store rows for their progress.
    async fn replica_moves(&self, placement: &Placement) -> Vec<v1::ReplicaMove> {
        let mut shards = placement.shards.values();
        if shards.all(|config| config.joining.is_empty()) {
            return Vec::new();
        }
        status::replica_moves::list_replica_moves(
            placement,
            &self.collect_positions(placement).await,
        )
    }

    /// Names a restore that has not finished, and the views whose new windows are not filled yet.
    fn describe_incomplete_data(&self) -> Vec<String> {
        let catalog = self.node.global.catalog();
        let registry = catalog.registry();
        let mut warnings = Vec::new();
        if let Some(progress) = &registry.restore_progress {
            warnings.push(progress.describe());
        }
        warnings.extend(self.warn_of_streams(&catalog));
        warnings.extend(
            catalog
                .current_views()
                .flat_map(|view| registry.warn_of_running_builds(&view.definition)),
        );
        warnings
    }

    /// Counts healthy and under-replicated shards.
    pub(crate) fn shard_counts(&self) -> ShardCounts {
        let placement = self.node.region.placement();
        ShardCounts::from_placement(&placement, &self.present_members(&placement))
    }

    /// The revisions of the metadata groups, in the order of [`Self::groups`].
    pub(crate) fn revisions(&self) -> [u64; 2] {
        let global = self.node.global.catalog().revision().0;
        [global, self.node.region.placement().revision.0]
    }

    /// The metadata groups that this node knows, by name.
    pub(crate) fn groups(&self) -> [(String, RaftGroupStatus); 2] {
        let region = format!("region {}", self.node.region.name());
        [
            ("global".into(), self.node.global.group().status()),
            (region, self.node.regional.status()),
        ]
    }

    /// The members that are alive by gossip, and always this node.
    fn alive_members(&self, placement: &Placement) -> BTreeSet<NodeId> {
        let is_alive =
            |node: &NodeId| *node == self.node.region.node_id() || self.liveness.is_alive(*node);
        placement.nodes.keys().copied().filter(is_alive).collect()
    }

    fn nodes_with_wrong_clocks(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.node.clock_offsets.nodes_with_wrong_clocks();
        if self.node.clock_offsets.clock().fault().is_some() {
            nodes.insert(self.node.region.node_id());
        }
        nodes
    }

    /// The members that are alive or about to join. A node that has just started has not heard from
    /// any other one yet, and must not report all of them as lost.
    fn present_members(&self, placement: &Placement) -> BTreeSet<NodeId> {
        let mut present = self.alive_members(placement);
        let now_micros = self.node.components.clock.now().monotonic_micros();
        let is_joining = |node: &NodeId| self.liveness.is_joining(*node, now_micros);
        present.extend(placement.nodes.keys().copied().filter(is_joining));
        present
    }

    /// The members whose disks have no space for writes.
    fn nearly_full_members(&self) -> BTreeSet<NodeId> {
        let mut nearly_full = self.liveness.nearly_full_nodes();
        if self.node.store.check_disk().is_err() {
            nearly_full.insert(self.node.region.node_id());
        }
        nearly_full
    }

    fn warnings(
        &self,
        placement: &Placement,
        unvalidated: BTreeSet<(ShardId, NodeId)>,
        blocked_streams: Vec<String>,
    ) -> Vec<String> {
        let [global, regional] = self.groups();
        let group_health = |(name, status): (String, RaftGroupStatus), impact| GroupHealth {
            name,
            has_leader: status.leader.is_some() && status.has_quorum,
            voters: status.voters.into_iter().collect(),
            impact,
        };
        let own_node = self.node.region.node_id();
        let statuses = self.node.shard_status_table.read();
        status::warnings::warnings(&WarningInputs {
            region: &self.node.region.name(),
            placement,
            is_single_server: self.node.components.is_single_server,
            groups: vec![
                group_health(
                    global,
                    "definitions and regions cannot be changed; lookups and writes continue",
                ),
                group_health(regional, "no primary is replaced and no replica is added"),
            ],
            global_voters_by_region: self.global_voters_by_region(),
            alive: self.present_members(placement),
            nearly_full: self.nearly_full_members(),
            usages: self.liveness.usages(),
            storage_quotas: check_storage_quotas(&self.liveness, &self.node.global.catalog()),
            region_notes: self.region_operation_notes(),
            blocked_streams,
            unvalidated,
            remote_nodes: self.remote_node_names(),
            wrong_clocks: self.nodes_with_wrong_clocks(),
            unreadable_shards: count_unreadable_shards(placement, own_node, &statuses),
            corrupt_rows: self.node.store.corrupt_rows().len(),
        })
    }
}

/// The node's name; its id if it is not a member of this region.
pub(crate) fn node_name(node: NodeId, placement: &Placement) -> String {
    let member = placement.nodes.get(&node);
    member.map_or_else(|| node.to_string(), |member| member.name.clone())
}

/// Marks a dry run in the audit log.
const fn dry_run_suffix(dry_run: bool) -> &'static str {
    if dry_run { " (dry run)" } else { "" }
}
