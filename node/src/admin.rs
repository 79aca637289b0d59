//! Implements `AdminService`: reports the state of the cluster and carries out operators' commands.

mod backups;
mod cluster_backend;
pub mod debug_bundle;
mod failure_tolerance;
mod lag;
pub mod lag_collector;
mod node_actions;
mod node_operations;
mod nodes;
mod recover;
mod recover_group;
mod region_operations;
mod regions;
pub mod registry_handler;
mod replica_moves;
pub mod replica_positions;
pub mod row_explainer;
mod shard_counts;
mod shard_status;
#[cfg(test)]
pub(crate) mod test_fixtures;
pub mod tokens;
mod warnings;

use crate::{
    admin::{debug_bundle::DebugBundle, row_explainer::RowExplainer},
    controllers::region_operations::RegionOperationDriver,
    endpoints::{audit_log, catalog_feed::CatalogFeed, readiness::count_unreadable_shards},
    membership::{
        clock_offsets::ClockOffsets,
        gossip::{liveness::Liveness, usage::check_storage_quotas},
    },
};
use gateway::{
    access::{AuditLog, AuditNote, Caller},
    cluster::{ClusterBackend, lag_json},
    grpc::to_status,
    routing::{other_regions::OtherRegions, region_view::RegionView},
};
use ingest::SourceOperator;
#[cfg(test)]
pub(crate) use lag::OutboxBacklog;
pub(crate) use lag::{NodeLagReport, ReportedLinkState};
use lag_collector::LagCollector;
use metadata::{
    group::MetadataGroup, region_directory::RegionDirectory, registry_client::RegistryClient,
};
use proto::{
    environment::Clock,
    id::{NodeId, Revision, ShardId},
};
use raft::{group::RaftGroupStatus, placement::Placement};
use replica_positions::{PositionCollector, PositionReport};
use shard_counts::ShardCounts;
use shards::{
    backup::restore::RestoreWriter,
    maintenance::consistency_check::ConsistencyChecker,
    scans::BackupReader,
    shard::{ShardStatusTable, storage_quota::sum_projects},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use store::Store;
use tokens::TokenHandler;
use tonic::{Request, Response, Status};
use warnings::{GroupHealth, WarningInputs};
use wire::v1::{self, admin_service_server::AdminService};

/// Handles `AdminService` and the gateway's cluster queries.
pub struct AdminHandler {
    /// Reads and changes the registry, which the global Raft group agrees on.
    pub global: Arc<RegistryClient>,
    /// The region's Raft group, which agrees on placement.
    pub regional: MetadataGroup<Placement>,
    pub region: RegionView,
    /// The status of the shards on this node.
    pub shard_status_table: ShardStatusTable,
    pub store: Arc<Store>,
    /// Which nodes are alive, by gossip.
    pub liveness: Liveness,
    /// The members of all regions.
    pub region_directory: RegionDirectory,
    /// Round-trip times to the other regions.
    pub other_regions: OtherRegions,
    /// Measured clock offsets to other nodes.
    pub clock_offsets: ClockOffsets,
    /// The connections to the other nodes.
    pub mesh: Arc<peer::Mesh>,
    /// Collects log positions of replicas.
    pub position_collector: PositionCollector,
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
    /// Records administrators' calls to this node.
    pub audit_log: Arc<AuditLog>,
    /// Shows and operates the sources of the region.
    pub source_operator: Arc<SourceOperator>,
    /// Collects the files of `atoll debug` for this process.
    pub debug_bundle: DebugBundle,
    pub clock: Arc<dyn Clock>,
}

#[tonic::async_trait]
impl AdminService for AdminHandler {
    async fn status(
        &self,
        request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusResponse>, Status> {
        let response = ClusterBackend::status(self, request.into_inner()).await;
        response.map(Response::new).map_err(to_status)
    }

    async fn recover(
        &self,
        request: Request<v1::RecoverRequest>,
    ) -> Result<Response<v1::RecoverResponse>, Status> {
        let recover_request = request.get_ref();
        let mode = match recover_request.accept_loss_of.as_str() {
            "" => "dry run",
            _ => "accepting data loss",
        };
        let note = AuditNote::from_request(&request);
        let v1::RecoverRequest { region, shards, group, .. } = recover_request;
        let response = if group.is_empty() {
            note.write(format!("region {region}, shards {shards:?}, {mode}"));
            self.recover_shards(recover_request).await?
        } else {
            note.write(format!("group {group}, {mode}"));
            self.recover_group(recover_request).await?
        };
        Ok(Response::new(response))
    }

    async fn debug_bundle(
        &self,
        _: Request<v1::DebugBundleRequest>,
    ) -> Result<Response<v1::DebugBundleResponse>, Status> {
        let node = node_name(self.region.node_id(), &self.region.placement());
        let files = self.debug_bundle.to_files(&node);
        Ok(Response::new(v1::DebugBundleResponse { node, files }))
    }

    async fn drain_node(
        &self,
        request: Request<v1::DrainNodeRequest>,
    ) -> Result<Response<v1::NodeOperation>, Status> {
        let drain_node_request = request.get_ref();
        let action = match drain_node_request.cancel {
            true => "cancel drain",
            false => "drain",
        };
        AuditNote::from_request(&request).write(format!(
            "node {}: {action}{}",
            drain_node_request.node,
            dry_run_suffix(drain_node_request.dry_run)
        ));
        Ok(Response::new(self.drain_node(request.into_inner()).await?))
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::NodeOperation>, Status> {
        let remove_node_request = request.get_ref();
        AuditNote::from_request(&request).write(format!(
            "node {}{}",
            remove_node_request.node,
            dry_run_suffix(remove_node_request.dry_run)
        ));
        Ok(Response::new(self.remove_node(request.into_inner()).await?))
    }

    async fn shards(
        &self,
        request: Request<v1::ShardsRequest>,
    ) -> Result<Response<v1::ShardsResponse>, Status> {
        let response = ClusterBackend::shards(self, request.into_inner()).await;
        response.map(Response::new).map_err(to_status)
    }

    async fn list_regions(
        &self,
        _: Request<v1::ListRegionsRequest>,
    ) -> Result<Response<v1::ListRegionsResponse>, Status> {
        Ok(Response::new(self.regions_with_progress().await))
    }

    async fn add_region(
        &self,
        request: Request<v1::AddRegionRequest>,
    ) -> Result<Response<v1::RegionOperation>, Status> {
        let (caller, note) = (Caller::from_request(&request), AuditNote::from_request(&request));
        let operation = self.add_region(&caller, &note, request.into_inner()).await;
        operation.map(Response::new).map_err(to_status)
    }

    async fn operate_region(
        &self,
        request: Request<v1::OperateRegionRequest>,
    ) -> Result<Response<v1::RegionOperation>, Status> {
        let (caller, note) = (Caller::from_request(&request), AuditNote::from_request(&request));
        let operation = self.operate_region(&caller, &note, request.into_inner()).await;
        operation.map(Response::new).map_err(to_status)
    }

    async fn explain(
        &self,
        request: Request<v1::ExplainRequest>,
    ) -> Result<Response<v1::ExplainResponse>, Status> {
        let caller = Caller::from_request(&request);
        let response = self.explain_row(&caller, request.into_inner()).await;
        response.map(Response::new).map_err(to_status)
    }

    async fn verify(
        &self,
        request: Request<v1::VerifyRequest>,
    ) -> Result<Response<v1::VerifyResponse>, Status> {
        let is_full = request.get_ref().full;
        let scope = if is_full { "full check" } else { "check" };
        AuditNote::from_request(&request).write(scope.to_owned());
        Ok(Response::new(self.consistency_checker.check_all_shards(is_full).await))
    }

    async fn lag(
        &self,
        request: Request<v1::LagRequest>,
    ) -> Result<Response<v1::LagResponse>, Status> {
        let response = ClusterBackend::lag(self, request.into_inner()).await;
        response.map(Response::new).map_err(to_status)
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenResponse>, Status> {
        let (caller, note) = (Caller::from_request(&request), AuditNote::from_request(&request));
        let response = self.tokens.create(&caller, &note, request.into_inner());
        response.await.map(Response::new).map_err(to_status)
    }

    async fn set_quota(
        &self,
        request: Request<v1::SetQuotaRequest>,
    ) -> Result<Response<v1::SetQuotaResponse>, Status> {
        let (caller, note) = (Caller::from_request(&request), AuditNote::from_request(&request));
        let response =
            registry_handler::set_quota(&self.global, &caller, &note, request.into_inner()).await;
        let response = response.map_err(to_status)?;
        // The caller's next request through this gateway sees the new quota.
        self.catalog_feed.wait_for_revision(Revision(response.revision)).await;
        Ok(Response::new(response))
    }

    async fn list_quotas(
        &self,
        _: Request<v1::ListQuotasRequest>,
    ) -> Result<Response<v1::ListQuotasResponse>, Status> {
        let usages = self.liveness.usages();
        let stored = sum_projects(usages.values().map(|usage| &usage.projects));
        let response = registry_handler::list_quotas(&self.global.catalog(), &stored);
        Ok(Response::new(response))
    }

    async fn back_up_registry(
        &self,
        request: Request<v1::BackUpRegistryRequest>,
    ) -> Result<Response<v1::BackUpRegistryResponse>, Status> {
        AuditNote::from_request(&request).write("back up all definitions");
        let response = self.backup_definitions();
        response.map(Response::new).map_err(to_status)
    }

    type BackUpPartStream = backups::BackupPageStream;

    async fn back_up_part(
        &self,
        request: Request<v1::BackUpPartRequest>,
    ) -> Result<Response<Self::BackUpPartStream>, Status> {
        let v1::BackUpPartRequest { shard, residency } = request.get_ref();
        AuditNote::from_request(&request).write(format!("shard {shard}, residency {residency}"));
        let pages = self.backup_part(request.into_inner()).await;
        pages.map(Response::new).map_err(to_status)
    }

    async fn begin_restore(
        &self,
        request: Request<v1::BeginRestoreRequest>,
    ) -> Result<Response<v1::RestoreState>, Status> {
        let (caller, note) = (Caller::from_request(&request), AuditNote::from_request(&request));
        note.write(format!("restore from backup {}", request.get_ref().backup));
        let state = self.restore(&caller, request.into_inner()).await;
        state.map(Response::new).map_err(to_status)
    }

    async fn restore_rows(
        &self,
        request: Request<v1::RestoreRowsRequest>,
    ) -> Result<Response<v1::RestoreRowsResponse>, Status> {
        let v1::RestoreRowsRequest { backup, records } = request.into_inner();
        let rows = self.restore_writer.write_records(&backup, &records).await;
        let response = rows.map(|rows| v1::RestoreRowsResponse { rows });
        response.map(Response::new).map_err(to_status)
    }

    async fn report_restore_progress(
        &self,
        request: Request<v1::ReportRestoreProgressRequest>,
    ) -> Result<Response<v1::RestoreState>, Status> {
        let caller = Caller::from_request(&request);
        let state = self.record_restored_part(&caller, request.into_inner()).await;
        state.map(Response::new).map_err(to_status)
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> Result<Response<v1::RevokeTokenResponse>, Status> {
        let (caller, note) = (Caller::from_request(&request), AuditNote::from_request(&request));
        let response = self.tokens.revoke(&caller, &note, request.into_inner());
        response.await.map(Response::new).map_err(to_status)
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensResponse>, Status> {
        let tokens = self.tokens.list(&Caller::from_request(&request));
        Ok(Response::new(v1::ListTokensResponse { tokens }))
    }

    async fn list_sources(
        &self,
        request: Request<v1::ListSourcesRequest>,
    ) -> Result<Response<v1::ListSourcesResponse>, Status> {
        let caller = Caller::from_request(&request);
        let response = self.source_operator.list(&caller, request.get_ref()).await;
        response.map(Response::new).map_err(to_status)
    }

    async fn operate_source(
        &self,
        request: Request<v1::OperateSourceRequest>,
    ) -> Result<Response<v1::SourceStatus>, Status> {
        let caller = Caller::from_request(&request);
        let operation = request.get_ref();
        AuditNote::from_request(&request)
            .write(format!("{} source {}", operation.operation, operation.source));
        let response = self.source_operator.operate(&caller, operation).await;
        response.map(Response::new).map_err(to_status)
    }

    async fn peek_source(
        &self,
        request: Request<v1::PeekSourceRequest>,
    ) -> Result<Response<v1::PeekSourceResponse>, Status> {
        let caller = Caller::from_request(&request);
        let response = self.source_operator.peek(&caller, request.get_ref()).await;
        response.map(Response::new).map_err(to_status)
    }

    async fn audit_log(
        &self,
        request: Request<v1::AuditLogRequest>,
    ) -> Result<Response<v1::AuditLogResponse>, Status> {
        let limit = request.into_inner().limit;
        let placement = self.region.placement();
        Ok(Response::new(v1::AuditLogResponse {
            node: node_name(self.region.node_id(), &placement),
            entries: audit_log::list_newest(&self.audit_log, limit),
        }))
    }
}

/// The nodes that store rows.
fn nodes_with_store(placement: &Placement) -> Vec<NodeId> {
    let members = placement.nodes.values();
    let with_store = members.filter(|member| member.store.is_some());
    with_store.map(|member| member.node).collect()
}

/// Marks a dry run in the audit log.
const fn dry_run_suffix(dry_run: bool) -> &'static str {
    match dry_run {
        true => " (dry run)",
        false => "",
    }
}

impl AdminHandler {
    /// Asks every node that stores rows for the positions of its replicas.
    async fn collect_positions(&self, placement: &Placement) -> BTreeMap<NodeId, PositionReport> {
        self.position_collector.collect(nodes_with_store(placement)).await
    }

    /// Asks nodes for the lag of their shards.
    async fn collect_lag(&self, nodes: Vec<NodeId>, placement: &Placement) -> v1::LagResponse {
        let (reports, collection_time) = self.lag_collector.collect(nodes).await;
        let catalog = self.global.catalog();
        let inputs = lag::LagInputs {
            registry: catalog.registry(),
            own_region_id: self.region.id(),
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
        let catalog = self.global.catalog();
        if lag::writing_regions(catalog.registry(), self.region.id()).next().is_none() {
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
        replica_moves::list_replica_moves(placement, &self.collect_positions(placement).await)
    }

    /// Counts healthy and under-replicated shards.
    pub(crate) fn shard_counts(&self) -> ShardCounts {
        let placement = self.region.placement();
        ShardCounts::from_placement(&placement, &self.present_members(&placement))
    }

    /// The revisions of the metadata groups, in the order of [`Self::groups`].
    pub(crate) fn revisions(&self) -> [u64; 2] {
        let global = self.global.catalog().revision().0;
        [global, self.region.placement().revision.0]
    }

    /// The metadata groups that this node knows, by name.
    pub(crate) fn groups(&self) -> [(String, RaftGroupStatus); 2] {
        let region = format!("region {}", self.region.name());
        [("global".into(), self.global.group().status()), (region, self.regional.status())]
    }

    /// The members that are alive by gossip, and always this node.
    fn alive_members(&self, placement: &Placement) -> BTreeSet<NodeId> {
        let is_alive =
            |node: &NodeId| *node == self.region.node_id() || self.liveness.is_alive(*node);
        placement.nodes.keys().copied().filter(is_alive).collect()
    }

    fn nodes_with_wrong_clocks(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.clock_offsets.nodes_with_wrong_clocks();
        if self.clock_offsets.clock().fault().is_some() {
            nodes.insert(self.region.node_id());
        }
        nodes
    }

    /// The members that are alive or about to join. A node that has just started has not heard from
    /// any other one yet, and must not report all of them as lost.
    fn present_members(&self, placement: &Placement) -> BTreeSet<NodeId> {
        let mut present = self.alive_members(placement);
        let now_micros = self.clock.now().monotonic_micros();
        let is_joining = |node: &NodeId| self.liveness.is_joining(*node, now_micros);
        present.extend(placement.nodes.keys().copied().filter(is_joining));
        present
    }

    /// The members whose disks have no space for writes.
    fn nearly_full_members(&self) -> BTreeSet<NodeId> {
        let mut nearly_full = self.liveness.nearly_full_nodes();
        if self.store.check_disk().is_err() {
            nearly_full.insert(self.region.node_id());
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
        let own_node = self.region.node_id();
        let statuses = self.shard_status_table.read();
        warnings::warnings(&WarningInputs {
            region: &self.region.name(),
            placement,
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
            storage_quotas: check_storage_quotas(&self.liveness, &self.global.catalog()),
            region_notes: self.region_operation_notes(),
            blocked_streams,
            unvalidated,
            remote_nodes: self.remote_node_names(),
            wrong_clocks: self.nodes_with_wrong_clocks(),
            unreadable_shards: count_unreadable_shards(placement, own_node, &statuses),
            corrupt_rows: self.store.corrupt_rows().len(),
        })
    }
}

/// The node's name; its id if it is not a member of this region.
fn node_name(node: NodeId, placement: &Placement) -> String {
    let member = placement.nodes.get(&node);
    member.map_or_else(|| node.to_string(), |member| member.name.clone())
}
