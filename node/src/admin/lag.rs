//! Computes the region's `LagResponse` from the reports of its nodes: how stale reads can be
//! relative to each region, and the state of the replication streams between regions.
//! [`LagHandler`] collects the reports, and [`LagInputs`] turns them into the response.
//!
//! A staleness is unknown if a shard is not readable on any node, or if a live node that holds
//! shards did not report. The state of a shard's streams comes from the report of its primary.

pub mod collector;
mod node_report;
pub mod staleness;

pub(crate) use node_report::{NodeLagReport, OutboxBacklog, ReportedLinkState};

use super::{
    REPORT_TIMEOUT,
    members::{Members, members_with_replicas, nodes_with_store},
};
use crate::node::Node;
use collector::LagCollector;
use datapath::error::ApiError;
use gateway::{
    admin::{AdminCallHandler, AdminContext},
    cluster::lag_json,
};
use proto::id::{NodeId, RegionId, ResidencyId, ShardId};
use raft::placement::{Placement, RegisteredNode};
use registry::Registry;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use wire::v1;

/// The maximum number of block reasons listed for one origin.
const MAX_BLOCK_REASONS: usize = 16;

/// Measures the replication lag of the region, and waits until all regions have caught up.
pub struct LagHandler {
    pub node: Arc<Node>,
    pub members: Members,
    pub lag_collector: LagCollector,
    pub region_waits: staleness::RegionWaits,
}

impl AdminCallHandler<v1::LagRequest> for LagHandler {
    async fn handle(
        &self,
        _: &AdminContext,
        _: v1::LagRequest,
    ) -> Result<v1::LagResponse, ApiError> {
        Ok(self.report_lag().await)
    }
}

impl LagHandler {
    pub(super) async fn report_lag(&self) -> v1::LagResponse {
        let placement = self.node.region.placement();
        let nodes = members_with_replicas(&placement).map(|member| member.node).collect();
        self.collect_lag(nodes, &placement).await
    }

    /// Asks nodes for the lag of their shards.
    pub(super) async fn collect_lag(
        &self,
        nodes: Vec<NodeId>,
        placement: &Placement,
    ) -> v1::LagResponse {
        self.collect_lag_within(nodes, placement, REPORT_TIMEOUT).await
    }

    pub(super) async fn collect_lag_within(
        &self,
        nodes: Vec<NodeId>,
        placement: &Placement,
        timeout: Duration,
    ) -> v1::LagResponse {
        let (reports, collection_time) = self.lag_collector.collect(nodes, timeout).await;
        let catalog = self.node.global.catalog();
        let inputs = LagInputs {
            registry: catalog.registry(),
            own_region_id: self.node.region.id(),
            placement,
            alive: &self.members.alive_members(placement),
            reports: &reports,
            collection_time,
        };
        inputs.response()
    }

    /// Describes why replication streams between regions make no progress. If there are other
    /// regions, this asks all live nodes that store rows.
    pub(super) async fn describe_blocked_streams(
        &self,
        placement: &Placement,
        alive: &BTreeSet<NodeId>,
    ) -> Vec<String> {
        let catalog = self.node.global.catalog();
        if writing_regions(catalog.registry(), self.node.region.id()).next().is_none() {
            return Vec::new();
        }
        let mut nodes = nodes_with_store(placement);
        nodes.retain(|node| alive.contains(node));
        lag_json::describe_blocked_streams(&self.collect_lag(nodes, placement).await)
    }
}

/// The inputs of the response.
pub(super) struct LagInputs<'a> {
    /// The registry, with the regions and their states.
    pub(super) registry: &'a Registry,
    pub(super) own_region_id: RegionId,
    /// The region's nodes and shard map.
    pub(super) placement: &'a Placement,
    /// The nodes that are alive.
    pub(super) alive: &'a BTreeSet<NodeId>,
    /// The reports of the nodes that answered.
    pub(super) reports: &'a BTreeMap<NodeId, NodeLagReport>,
    /// How long it took to collect the reports. This is an upper bound on their age.
    pub(super) collection_time: Duration,
}

impl LagInputs<'_> {
    /// Builds the response.
    pub(super) fn response(&self) -> v1::LagResponse {
        let excluded_regions = self.registry.regions.values().filter(|region| {
            region.id != self.own_region_id && !region.state.can_have_unreplicated_writes()
        });
        let mut nodes: Vec<v1::NodeLag> =
            members_with_replicas(self.placement).map(|member| self.node_lag(member)).collect();
        nodes.sort_by(|one, other| one.node.cmp(&other.node));
        v1::LagResponse {
            region: self.region_name(self.own_region_id),
            origins: self.origins().map(|origin| self.origin_lag(origin)).collect(),
            nodes,
            outboxes: self.outboxes(),
            excluded_regions: excluded_regions
                .map(|region| region.settings.name.to_string())
                .collect(),
        }
    }

    /// This region, and each other region that may still have unreplicated writes.
    fn origins(&self) -> impl Iterator<Item = RegionId> + '_ {
        std::iter::once(self.own_region_id)
            .chain(writing_regions(self.registry, self.own_region_id))
    }

    fn region_name(&self, region: RegionId) -> String {
        let known_region = self.registry.regions.get(&region);
        known_region.map_or_else(
            || region.to_string(),
            |known_region| known_region.settings.name.to_string(),
        )
    }

    fn origin_lag(&self, origin: RegionId) -> v1::OriginLag {
        let mut lag = v1::OriginLag {
            origin: self.region_name(origin),
            staleness_us: self.max_staleness(origin).map(micros),
            ..Default::default()
        };
        if origin != self.own_region_id {
            (lag.links, lag.blocked) = self.links(origin);
        }
        lag
    }

    /// The largest staleness of any node relative to an origin region; `None` if it is unknown.
    fn max_staleness(&self, origin: RegionId) -> Option<Duration> {
        let readable: BTreeSet<ShardId> =
            self.storage_reports().flat_map(|report| &report.readable).copied().collect();
        let shards = self.placement.policy.map_or(0, |policy| policy.shards);
        let is_every_shard_readable =
            shards > 0 && (0..shards).all(|shard| readable.contains(&ShardId(shard)));
        let has_not_reported =
            |node: &NodeId| self.alive.contains(node) && !self.reports.contains_key(node);
        if !is_every_shard_readable || self.nodes_with_shards().any(|node| has_not_reported(&node))
        {
            return None;
        }
        let stalenesses: Option<Vec<Duration>> = self
            .storage_reports()
            .filter(|report| !report.readable.is_empty())
            .map(|report| report.staleness_relative_to(origin))
            .collect();
        stalenesses?.into_iter().max().map(|staleness| staleness + self.collection_time)
    }

    /// The reports without those of gateways. A gateway's copy can be discarded at any time, so it
    /// says nothing about which writes the region has.
    fn storage_reports(&self) -> impl Iterator<Item = &NodeLagReport> {
        let is_gateway_copy =
            |node| self.placement.nodes.get(node).is_some_and(|member| member.store.is_none());
        self.reports
            .iter()
            .filter(move |(node, _)| !is_gateway_copy(*node))
            .map(|(_, report)| report)
    }

    /// The nodes with a replica of any shard, by the shard map.
    fn nodes_with_shards(&self) -> impl Iterator<Item = NodeId> + '_ {
        let nodes: BTreeSet<NodeId> = self
            .placement
            .shards
            .values()
            .flat_map(|config| config.in_sync.iter().chain(&config.joining))
            .map(|replica| replica.node)
            .collect();
        nodes.into_iter()
    }

    /// The report of the node with a shard's primary. `None` if it did not report, or reported
    /// without the shard's streams.
    fn primary_report(&self, shard: ShardId) -> Option<&NodeLagReport> {
        let config = self.placement.shards.get(&shard)?;
        let report = self.reports.get(&config.primary.node)?;
        report.primaries.contains(&shard).then_some(report)
    }

    fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        let shards = self.placement.policy.map_or(0, |policy| policy.shards);
        (0..shards).map(ShardId)
    }

    fn links(&self, origin: RegionId) -> (Vec<v1::LinkCount>, Vec<v1::BlockedLinks>) {
        let mut states: BTreeMap<&'static str, u32> = BTreeMap::new();
        let mut block_reasons: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
        for shard in self.shards() {
            let report = self.primary_report(shard);
            let link = report.and_then(|report| report.links.get(&(shard, origin)));
            *states.entry(ReportedLinkState::state_name(link)).or_default() += 1;
            if let Some(reason) = link.and_then(ReportedLinkState::problem) {
                block_reasons.entry(reason).or_default().push(shard.0.into());
            }
        }
        let count =
            |(state, shards): (&str, u32)| v1::LinkCount { state: state.to_owned(), shards };
        (states.into_iter().map(count).collect(), blocked_links(block_reasons))
    }

    /// Returns why shards cannot send the streams of a residency.
    fn blocked_outboxes(&self, residency: ResidencyId) -> Vec<v1::BlockedLinks> {
        let mut block_reasons: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
        for shard in self.shards() {
            let report = self.primary_report(shard);
            if let Some(reason) = report.and_then(|report| report.outbox_problems.get(&residency)) {
                block_reasons.entry(reason).or_default().push(shard.0.into());
            }
        }
        blocked_links(block_reasons)
    }

    fn outboxes(&self) -> Vec<v1::OutboxLag> {
        let is_complete = self.shards().all(|shard| self.primary_report(shard).is_some());
        let mut sums: BTreeMap<ResidencyId, (u32, OutboxBacklog)> = BTreeMap::new();
        for shard in self.shards() {
            let report = self.primary_report(shard).into_iter();
            let outboxes = report.flat_map(|report| &report.outboxes);
            for ((_, residency), backlog) in
                outboxes.filter(|((outbox_shard, _), _)| *outbox_shard == shard)
            {
                let (shards, sum) = sums.entry(*residency).or_default();
                *shards += 1;
                sum.entries =
                    sum.entries.zip(backlog.entries).map(|(total, entries)| total + entries);
                sum.bytes += backlog.bytes;
            }
        }
        let outbox_lag =
            |(residency, (shards, sum)): (ResidencyId, (u32, OutboxBacklog))| v1::OutboxLag {
                regions: self.residency_region_names(residency),
                shards,
                entries: sum.entries.filter(|_| is_complete),
                bytes: is_complete.then_some(sum.bytes),
                blocked: self.blocked_outboxes(residency),
            };
        sums.into_iter().map(outbox_lag).collect()
    }

    fn residency_region_names(&self, residency: ResidencyId) -> Vec<String> {
        self.registry
            .residency_regions(residency)
            .into_iter()
            .map(|region| self.region_name(region))
            .collect()
    }

    fn node_lag(&self, member: &Arc<RegisteredNode>) -> v1::NodeLag {
        let report = self.reports.get(&member.node);
        let report_with_shards = report.filter(|report| !report.readable.is_empty());
        let node_staleness = |report: &NodeLagReport, origin| v1::NodeStaleness {
            origin: self.region_name(origin),
            staleness_us: report
                .staleness_relative_to(origin)
                .map(|staleness| micros(staleness + self.collection_time)),
        };
        let stalenesses = report_with_shards
            .map(|report| self.origins().map(|origin| node_staleness(report, origin)).collect());
        v1::NodeLag {
            node: member.name.clone(),
            reachable: report.is_some(),
            staleness: stalenesses.unwrap_or_default(),
            readable_shards: report.map(|report| report.readable.len() as u32),
        }
    }
}

/// Lists reasons with the shards to which each applies.
fn blocked_links(block_reasons: BTreeMap<&str, Vec<u32>>) -> Vec<v1::BlockedLinks> {
    let to_message = |(reason, shard_ids): (&str, Vec<u32>)| v1::BlockedLinks {
        reason: reason.to_owned(),
        shards: shard_ids.len() as u32,
        shard_ids,
    };
    block_reasons.into_iter().take(MAX_BLOCK_REASONS).map(to_message).collect()
}

/// The other regions that may still have writes to replicate to `own_region_id`.
pub(crate) fn writing_regions(
    registry: &Registry,
    own_region_id: RegionId,
) -> impl Iterator<Item = RegionId> + '_ {
    registry
        .regions
        .values()
        .filter(move |region| {
            region.id != own_region_id && region.state.can_have_unreplicated_writes()
        })
        .map(|region| region.id)
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
