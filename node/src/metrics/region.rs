//! Metrics of the region, as this node sees it: metadata groups, clock offsets, other regions, shard
//! roles, and what projects store.

use crate::{admin::members::Members, node::Node};
use datapath::routing::other_regions::CrossRegionCallKind;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use replication::{ReplicaRole, clock_monitor::ClockState};
use shards::shard::storage_quota::measure_projects;
use std::{fmt, sync::Arc};
use store::StorageUsage;

/// All roles, so that a role without replicas has the value 0.
const ROLES: [(ReplicaRole, &str); 6] = [
    (ReplicaRole::Primary, "primary"),
    (ReplicaRole::Secondary, "secondary"),
    (ReplicaRole::Joining, "joining"),
    (ReplicaRole::ReadReplica, "read_replica"),
    (ReplicaRole::Idle, "idle"),
    (ReplicaRole::Stopped, "stopped"),
];

pub struct RegionMetrics {
    pub node: Arc<Node>,
    pub members: Members,
}

impl fmt::Debug for RegionMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RegionMetrics")
    }
}

impl Collector for RegionMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.encode_groups(&mut encoder)?;
        self.encode_clocks(&mut encoder)?;
        self.encode_other_regions(&mut encoder)?;
        self.encode_projects(&mut encoder)?;
        let help = "Shard replicas on this node, by role";
        let mut family =
            encoder.encode_descriptor("atoll_shard_role", help, None, MetricType::Gauge)?;
        let statuses = self.node.shard_status_table.read();
        for (role, name) in ROLES {
            let count = statuses.values().filter(|status| status.role == role).count();
            let count = ConstGauge::new(i64::try_from(count).unwrap_or(i64::MAX));
            count.encode(family.encode_family(&[("role", name)])?)?;
        }
        let help = "Messages between the replicas of a shard that a replica on this node ignored, by reason";
        let name = "atoll_shard_messages_ignored";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (reason, messages) in self.node.shard_status_table.ignored_messages() {
            let count = ConstCounter::new(messages);
            count.encode(family.encode_family(&[("reason", reason.label())])?)?;
        }
        let counts = self.members.shard_counts();
        for (name, help, count) in [
            (
                "atoll_in_sync_replicas",
                "The lowest number of reachable in-sync replicas of any shard in the region",
                counts.fewest_in_sync,
            ),
            (
                "atoll_shards_under_replicated",
                "Shards of the region with fewer reachable in-sync replicas than configured copies",
                counts.under_replicated,
            ),
            (
                "atoll_shards_without_primary",
                "Shards of the region without a reachable primary",
                counts.without_primary,
            ),
        ] {
            let family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(i64::from(count)).encode(family)?;
        }
        Ok(())
    }
}

impl RegionMetrics {
    fn encode_projects(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let catalog = self.node.global.catalog();
        let placement = self.node.region.placement();
        let me = self.node.region.node_id();
        let by_replica = [("primary", true), ("other", false)].map(|(replica, is_primary)| {
            let shards = placement
                .shards
                .iter()
                .filter(|(_, config)| (config.primary.node == me) == is_primary)
                .map(|(shard, _)| *shard);
            (replica, measure_projects(&self.node.store, &catalog, shards))
        });
        let mut encode = |name, help, amount: fn(StorageUsage) -> u64| {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for project in catalog.projects() {
                for (replica, usages) in &by_replica {
                    let amount = amount(usages.get(&project.id).copied().unwrap_or_default());
                    let labels = [("project", project.name.as_str()), ("replica", replica)];
                    let gauge = ConstGauge::new(i64::try_from(amount).unwrap_or(i64::MAX));
                    gauge.encode(family.encode_family(&labels)?)?;
                }
            }
            Ok(())
        };
        encode(
            "atoll_store_project_rows",
            "Rows and tombstones of a project on this node, in primaries and in other replicas. Quotas limit the sum of a region's primaries",
            |usage| usage.rows,
        )?;
        encode(
            "atoll_store_project_bytes",
            "Stored size in bytes of a project's rows and tombstones on this node",
            |usage| usage.bytes,
        )
    }

    fn encode_clocks(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help =
            "Seconds by which the clock of another node of the region is ahead of this node's";
        let name = "atoll_clock_offset_seconds";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        let placement = self.node.region.placement();
        for (node, ahead) in self.node.clock_offsets.offsets_seconds() {
            if let Some(member) = placement.nodes.get(&node) {
                let ahead = ConstGauge::new(ahead);
                ahead.encode(family.encode_family(&[("peer", member.name.as_str())])?)?;
            }
        }
        let clock = self.node.clock_offsets.clock();
        let help = "1 while this node's clock is wrong, otherwise 0. A node with a wrong clock does not \
             timestamp writes";
        let is_wrong = matches!(clock.state(), ClockState::Wrong { .. });
        ConstGauge::new(i64::from(is_wrong)).encode(encoder.encode_descriptor(
            "atoll_clock_wrong",
            help,
            None,
            MetricType::Gauge,
        )?)?;
        let help = "How often this node's clock became wrong";
        let fault_count = ConstCounter::new(clock.fault_count());
        let kind = fault_count.metric_type();
        fault_count.encode(encoder.encode_descriptor("atoll_clock_faults", help, None, kind)?)
    }

    fn encode_other_regions(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Round trip time from this node to another region, while that region answers";
        let name = "atoll_region_round_trip_seconds";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        let catalog = self.node.global.catalog();
        let others = &self.node.other_regions;
        let regions = || catalog.registry().regions.values();
        for region in regions() {
            if let Some(round_trip) = others.round_trip(region.id) {
                let labels = [("region", region.settings.name.as_str())];
                ConstGauge::new(round_trip.as_secs_f64()).encode(family.encode_family(&labels)?)?;
            }
        }
        let help = "Calls that failed over to another region because this region could not answer them, by kind";
        let kind = ConstCounter::new(0_u64).metric_type();
        let mut family = encoder.encode_descriptor("atoll_region_calls", help, None, kind)?;
        for region in regions().filter(|region| region.id != self.node.region.id()) {
            for (call_kind, label) in
                [(CrossRegionCallKind::Lookup, "lookup"), (CrossRegionCallKind::Write, "write")]
            {
                let labels = [("region", region.settings.name.as_str()), ("kind", label)];
                let count = ConstCounter::new(others.success_count(region.id, call_kind));
                count.encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }

    fn encode_groups(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let groups = self.node.groups();
        let help = "1 if this node leads the Raft group and can reach a majority of its voters, otherwise 0";
        let mut family =
            encoder.encode_descriptor("atoll_raft_is_leader", help, None, MetricType::Gauge)?;
        for (name, status) in &groups {
            let is_leader = ConstGauge::new(i64::from(status.is_leader && status.has_quorum));
            is_leader.encode(family.encode_family(&[("group", name.as_str())])?)?;
        }
        let help =
            "1 if this node leads the Raft group or is in contact with its leader, otherwise 0";
        let mut family =
            encoder.encode_descriptor("atoll_raft_has_leader", help, None, MetricType::Gauge)?;
        for (name, status) in &groups {
            let has_leader = ConstGauge::new(i64::from(status.has_quorum));
            has_leader.encode(family.encode_family(&[("group", name.as_str())])?)?;
        }
        let help = "The newest metadata revision on this node: the registry's revision for the global \
             group, and the shard placement's revision for the regional group";
        let mut family =
            encoder.encode_descriptor("atoll_raft_revision", help, None, MetricType::Gauge)?;
        for ((name, _), revision) in groups.iter().zip(self.node.revisions()) {
            let revision = ConstGauge::new(i64::try_from(revision).unwrap_or(i64::MAX));
            revision.encode(family.encode_family(&[("group", name.as_str())])?)?;
        }
        Ok(())
    }
}
