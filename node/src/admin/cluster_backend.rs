//! Answers the gateway's queries about the cluster, which it serves over gRPC and HTTP.

use super::{
    AdminHandler, members_with_replicas, nodes_with_store,
    status::{
        failure_tolerance, replica_positions::LogValidity, shard_counts::ShardCounts, shard_status,
    },
};
use datapath::{
    deadline::Deadline,
    error::ApiError,
    lookup::replicas::RemoteRowCache,
    write::{backfill::BackfillBatch, erase::ListEntries},
};
use gateway::cluster::{ClusterBackend, ErasureRetention, SettledErasure};
use proto::{
    id::{NodeId, RegionId, ResidencyId, ShardId},
    reason::ErrorReason,
};
use raft::placement::{Placement, ShardConfig};
use registry::{definition::RemoteReads, region::Region, state::ALL_REGIONS};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use wire::v1;

impl AdminHandler {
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
}

#[tonic::async_trait]
impl ClusterBackend for AdminHandler {
    fn identity(&self) -> Result<v1::ClusterIdentity, ApiError> {
        let catalog = self.node.global.catalog();
        let cluster = catalog.cluster_settings().ok_or_else(|| {
            ApiError::new(
                ErrorReason::NotReady,
                "there is no cluster yet; create it with atoll init",
            )
        })?;
        let placement = self.node.region.placement();
        let member = placement.nodes.get(&self.node.region.node_id());
        let addresses = member.map(|member| member.addresses.clone()).unwrap_or_default();
        Ok(v1::ClusterIdentity {
            name: cluster.name.clone(),
            id: cluster.id.to_string(),
            region: self.node.region.name(),
            grpc_address: addresses.grpc,
            http_address: addresses.http,
        })
    }

    async fn status(&self, _: v1::StatusRequest) -> Result<v1::StatusResponse, ApiError> {
        let catalog = self.node.global.catalog();
        let placement = self.node.region.placement();
        let identity = self.identity()?;
        let alive = self.present_members(&placement);
        let (freshness, unvalidated, blocked_streams, moves, failed_workers) = tokio::join!(
            self.check_freshness(),
            self.find_unvalidated_replicas(&placement, &alive),
            self.describe_blocked_streams(&placement, &alive),
            self.replica_moves(&placement),
            self.node.describe_failed_workers(&alive)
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
            nodes: self.nodes(&placement),
            groups: self
                .groups()
                .into_iter()
                .map(|(name, status)| self.group_status(name, &status, &placement))
                .collect(),
            warnings: [
                self.warnings(&placement, unvalidated, blocked_streams),
                failed_workers,
                self.describe_late_history(),
                self.describe_incomplete_data(),
                self.describe_open_upgrade(),
                self.describe_open_rotation(),
            ]
            .concat(),
            history: self.describe_history(),
            freshness,
            shards: counts.shards,
            shards_without_primary: counts.without_primary,
            shards_under_replicated: counts.under_replicated,
        })
    }

    async fn shards(&self, request: v1::ShardsRequest) -> Result<v1::ShardsResponse, ApiError> {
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
        Ok(v1::ShardsResponse {
            revision: placement.revision.0,
            shards: selected.map(status).collect(),
            copies: placement.policy.map_or(0, |policy| policy.copies.into()),
        })
    }

    async fn lag(&self, _: v1::LagRequest) -> Result<v1::LagResponse, ApiError> {
        let placement = self.node.region.placement();
        let nodes = members_with_replicas(&placement).map(|member| member.node).collect();
        Ok(self.collect_lag(nodes, &placement).await)
    }

    fn regions(&self) -> Result<v1::ListRegionsResponse, ApiError> {
        Ok(self.all_regions())
    }

    async fn backfill(&self, batch: BackfillBatch) -> Result<u64, ApiError> {
        self.add_to_history(batch).await
    }

    async fn settle_erasure(
        &self,
        entries: ListEntries,
        regions: &[String],
        deadline: Deadline,
    ) -> SettledErasure {
        self.wait_for_erasure(entries, regions, deadline).await
    }

    fn erasure_retention(&self, residencies: &BTreeSet<ResidencyId>) -> Vec<ErasureRetention> {
        let catalog = self.node.global.catalog();
        let registry = catalog.registry();
        let resident_regions: BTreeSet<RegionId> = residencies
            .iter()
            .flat_map(|residency| registry.residency_regions(*residency))
            .collect();
        let is_cacheable = catalog.views().any(|view| {
            residencies.contains(&view.definition.residency)
                && view.definition.settings.remote_reads == RemoteReads::Cache
        });
        let caching_regions = registry
            .residency_regions(ALL_REGIONS)
            .into_iter()
            .filter(|region| is_cacheable && !resident_regions.contains(region));
        let resident = resident_regions.iter().map(|region| (*region, None));
        let caching = caching_regions.map(|region| (region, Some(RemoteRowCache::MAX_STALENESS)));
        let retention = |(region, cached): (RegionId, Option<Duration>)| {
            let region: &Arc<Region> = registry.regions.get(&region)?;
            let kafka = region.settings.kafka.as_ref();
            let topics = kafka.map(|kafka| Duration::from_millis(kafka.retention_millis));
            let erase_within = self.node.store.settings().erase_within;
            let has_history =
                region.settings.objects.is_some() || self.node.components.history_store.is_some();
            Some(ErasureRetention {
                region: region.settings.name.to_string(),
                disk_retention: erase_within,
                history_retention: (has_history && cached.is_none()).then_some(erase_within),
                topic_retention: topics.filter(|_| cached.is_none()),
                cache_retention: cached,
            })
        };
        resident.chain(caching).filter_map(retention).collect()
    }
}
