//! Reports the state of the region: its nodes, its shards, and what a failure would cost.

mod failure_impact;
mod failure_tolerance;
mod nodes;
mod replica_moves;
pub mod replica_positions;
pub mod shard_counts;
mod shard_status;
mod warnings;

use super::{
    access::authority::describe_open_rotation,
    history::{describe_history, describe_late_history},
    lag::LagHandler,
    members::{Members, members_with_replicas, nodes_with_store},
    monitoring::freshness::FreshnessChecker,
    regions::RegionHandler,
    streams::builds::BuildHandler,
    upgrade::UpgradeHandler,
};
use crate::{
    endpoints::readiness::count_unreadable_shards,
    membership::gossip::{liveness::Liveness, usage::check_storage_quotas},
    node::Node,
};
use datapath::error::ApiError;
use failure_impact::ImpactInputs;
use gateway::admin::{AdminCallHandler, AdminContext};
use proto::{
    id::{NodeId, ShardId},
    reason::ErrorReason,
};
use raft::{
    group::RaftGroupStatus,
    placement::{Placement, ShardConfig, source::SourcePause},
};
use replica_positions::{LogValidity, PositionCollector};
use shard_counts::ShardCounts;
use std::{collections::BTreeSet, sync::Arc};
use warnings::{GroupHealth, WarningInputs};
use wire::v1;

/// Describes the region, with the warnings that other subjects contribute.
pub struct StatusHandler {
    pub node: Arc<Node>,
    pub members: Members,
    pub liveness: Liveness,
    pub position_collector: PositionCollector,
    pub lag: Arc<LagHandler>,
    pub freshness: Arc<FreshnessChecker>,
    pub regions: Arc<RegionHandler>,
    pub builds: Arc<BuildHandler>,
    pub upgrade: Arc<UpgradeHandler>,
}

impl AdminCallHandler<v1::StatusRequest> for StatusHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::StatusRequest,
    ) -> Result<v1::StatusResponse, ApiError> {
        self.report_status().await
    }
}

impl AdminCallHandler<v1::ShardsRequest> for StatusHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        request: v1::ShardsRequest,
    ) -> Result<v1::ShardsResponse, ApiError> {
        Ok(self.report_shards(request).await)
    }
}

impl AdminCallHandler<v1::FailureImpactRequest> for StatusHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::FailureImpactRequest,
    ) -> Result<v1::FailureImpactResponse, ApiError> {
        let catalog = self.node.global.catalog();
        let placement = self.node.region.placement();
        let global_voters = self.node.global.group().voters().into_iter();
        let inputs = ImpactInputs {
            registry: catalog.registry(),
            placement: &placement,
            alive: &self.members.present_members(&placement),
            regional_voters: &self.node.regional.voters().into_keys().collect(),
            global_voters: &global_voters.map(|(node, address)| (node, address.location)).collect(),
        };
        Ok(v1::FailureImpactResponse { impacts: inputs.describe_all() })
    }
}

impl StatusHandler {
    pub(super) fn identity(&self) -> Result<v1::ClusterIdentity, ApiError> {
        let catalog = self.node.global.catalog();
        let cluster = catalog.cluster_settings().ok_or_else(|| {
            ApiError::new(
                ErrorReason::NotReady,
                "there is no cluster yet; create it with atoll init",
            )
        })?;
        let placement = self.node.region.placement();
        let member = placement.nodes.get(&self.node.region.node_id());
        let addresses = member.map_or_default(|member| member.addresses.clone());
        Ok(v1::ClusterIdentity {
            name: cluster.name.clone(),
            id: cluster.id.to_string(),
            region: self.node.region.name(),
            grpc_address: addresses.grpc,
            http_address: addresses.http,
        })
    }

    pub(super) async fn report_status(&self) -> Result<v1::StatusResponse, ApiError> {
        let catalog = self.node.global.catalog();
        let placement = self.node.region.placement();
        let identity = self.identity()?;
        let alive = self.members.present_members(&placement);
        let (freshness, unvalidated, blocked_streams, moves, failed_workers, region_waits) = tokio::join!(
            self.freshness.check_freshness(),
            self.find_unvalidated_replicas(&placement, &alive),
            self.lag.describe_blocked_streams(&placement, &alive),
            self.replica_moves(&placement),
            self.node.describe_failed_workers(&alive),
            self.lag.describe_region_waits()
        );
        let counts = ShardCounts::without_replicas(&placement, &alive, &unvalidated);
        Ok(v1::StatusResponse {
            safety: failure_tolerance::describe_failure_tolerance(&placement, &alive),
            moves,
            cluster_name: identity.name,
            cluster_id: identity.id,
            region: identity.region,
            global_revision: catalog.revision().0,
            regional_revision: placement.revision.0,
            nodes: self.members.nodes(&placement),
            groups: self
                .node
                .groups()
                .into_iter()
                .map(|(name, status)| self.regions.group_status(name, &status, &placement))
                .collect(),
            warnings: [
                self.warnings(&placement, unvalidated, blocked_streams),
                failed_workers,
                self.describe_stopped_sources(&placement),
                region_waits,
                describe_late_history(&self.node),
                self.describe_incomplete_data(),
                self.upgrade.describe_open_upgrade(),
                describe_open_rotation(&self.node.global.catalog()),
            ]
            .concat(),
            history: describe_history(&self.node),
            freshness,
            shards: counts.shards,
            shards_without_primary: counts.without_primary,
            shards_under_replicated: counts.under_replicated,
        })
    }

    pub(super) async fn report_shards(&self, request: v1::ShardsRequest) -> v1::ShardsResponse {
        let shard_numbers = request.shards;
        let placement = self.node.region.placement();
        let nodes = members_with_replicas(&placement).map(|member| member.node).collect();
        let positions = self.position_collector.collect(nodes).await;
        let selected = placement.shards.iter().filter(|(shard, _)| {
            shard_numbers.is_empty() || shard_numbers.contains(&u32::from(shard.0))
        });
        let status = |(shard, config): (&ShardId, &Arc<ShardConfig>)| {
            shard_status::status(*shard, config, &placement, &positions)
        };
        v1::ShardsResponse {
            revision: placement.revision.0,
            shards: selected.map(status).collect(),
            copies: placement.policy.map_or(0, |policy| policy.copies.into()),
        }
    }

    /// Asks the nodes that are alive which of their replicas may lack acknowledged writes.
    async fn find_unvalidated_replicas(
        &self,
        placement: &Placement,
        alive: &BTreeSet<NodeId>,
    ) -> BTreeSet<(ShardId, NodeId)> {
        let mut nodes = nodes_with_store(placement);
        nodes.retain(|node| alive.contains(node));
        let reports = self.position_collector.collect(nodes).await.into_iter();
        reports
            .flat_map(|(node, report)| {
                report
                    .replicas
                    .into_iter()
                    .filter(|(_, position)| position.validity != LogValidity::Validated)
                    .map(move |(shard, _)| (shard, node))
            })
            .collect()
    }

    /// Describes the replicas that are being created. If there are some, this asks all nodes that
    /// store rows for their progress.
    async fn replica_moves(&self, placement: &Placement) -> Vec<v1::ReplicaMove> {
        let mut shards = placement.shards.values();
        if shards.all(|config| config.joining.is_empty()) {
            return Vec::new();
        }
        let positions = self.position_collector.collect(nodes_with_store(placement)).await;
        replica_moves::list_replica_moves(placement, &positions)
    }

    /// Names the sources of this region that have stopped. Their reasons can quote records, so they are left out.
    fn describe_stopped_sources(&self, placement: &Placement) -> Vec<String> {
        let catalog = self.node.global.catalog();
        let registry = catalog.registry();
        let stopped = registry.sources.values().filter(|source| {
            let pause = placement.sources.get(&source.id).and_then(|state| state.pause.as_ref());
            source.region == self.node.region.id()
                && matches!(pause, Some(SourcePause::Refused { .. }))
        });
        let warnings = stopped.map(|source| {
            let project = &registry.projects[&source.project];
            format!(
                "source {project}/{} has stopped, so its views get no new records; `atoll ingest \
                 status --project {project}` says why, and how to resume it",
                source.name
            )
        });
        warnings.collect()
    }

    /// Names a restore that has not finished, and the views whose new windows are not filled yet.
    fn describe_incomplete_data(&self) -> Vec<String> {
        let catalog = self.node.global.catalog();
        let registry = catalog.registry();
        let mut warnings = Vec::new();
        if let Some(progress) = &registry.restore_progress {
            warnings.push(progress.describe());
        }
        warnings.extend(self.builds.warn_of_streams(&catalog));
        let now_millis = self.node.clock().now().wall_millis();
        warnings.extend(super::backfills::warn_of_batch_sources(registry, now_millis));
        warnings.extend(
            catalog
                .current_views()
                .flat_map(|view| registry.warn_of_running_builds(&view.definition)),
        );
        warnings
    }

    fn warnings(
        &self,
        placement: &Placement,
        unvalidated: BTreeSet<(ShardId, NodeId)>,
        blocked_streams: Vec<String>,
    ) -> Vec<String> {
        let [global, regional] = self.node.groups();
        let group_health = |(name, status): (String, RaftGroupStatus), impact| GroupHealth {
            name,
            has_leader: status.leader.is_some() && status.has_quorum,
            voters: status.voters.into_iter().collect(),
            impact,
        };
        let own_node = self.node.region.node_id();
        let statuses = self.node.shard_status_table.read();
        warnings::warnings(&WarningInputs {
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
            global_voters_by_region: self.regions.global_voters_by_region(),
            alive: self.members.present_members(placement),
            nearly_full: self.members.nearly_full_members(),
            usages: self.liveness.usages(),
            storage_quotas: check_storage_quotas(&self.liveness, &self.node.global.catalog()),
            region_notes: self.regions.region_operation_notes(),
            blocked_streams,
            unvalidated,
            remote_nodes: self.regions.remote_node_names(),
            wrong_clocks: self.members.nodes_with_wrong_clocks(),
            unreadable_shards: count_unreadable_shards(placement, own_node, &statuses),
            corrupt_rows: self.node.store.corrupt_rows().len(),
        })
    }
}
