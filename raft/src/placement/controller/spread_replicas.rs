//! Selects nodes for replicas: spread over zones first, then by load.

use super::PlacementController;
use crate::placement::state::{Placement, ShardConfig};
use proto::id::{NodeId, ReplicaId, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// The number of replicas and primaries on each node, including those that were just proposed.
#[derive(Debug, Default)]
pub(super) struct ReplicaCounts {
    copies: BTreeMap<NodeId, usize>,
    primaries: BTreeMap<NodeId, usize>,
}

impl ReplicaCounts {
    pub(super) fn from_placement(placement: &Placement) -> Self {
        let mut counts = Self::default();
        for config in placement.shards.values() {
            counts.add_primary(config.primary.node);
            config
                .in_sync
                .iter()
                .chain(&config.joining)
                .for_each(|replica| counts.add_copy(replica.node));
        }
        counts
    }

    pub(super) fn add_copy(&mut self, node: NodeId) {
        *self.copies.entry(node).or_default() += 1;
    }

    pub(super) fn add_primary(&mut self, node: NodeId) {
        *self.primaries.entry(node).or_default() += 1;
    }

    pub(super) fn move_copy(&mut self, from: NodeId, to: NodeId) {
        self.add_copy(to);
        if let Some(copies) = self.copies.get_mut(&from) {
            *copies -= 1;
        }
    }

    pub(super) fn replica_count(&self, node: NodeId) -> usize {
        self.copies.get(&node).copied().unwrap_or(0)
    }

    pub(super) fn primary_count(&self, node: NodeId) -> usize {
        self.primaries.get(&node).copied().unwrap_or(0)
    }
}

impl PlacementController {
    /// The replicas on healthy nodes with a store, without draining nodes.
    pub(super) fn available_replicas(&self, now_millis: u64) -> Vec<ReplicaId> {
        self.placement
            .nodes
            .values()
            .filter(|member| !member.draining && self.is_healthy(now_millis, member.node))
            .filter_map(|member| self.placement.replica_of(member.node))
            .filter(|replica| self.placement.is_current(*replica))
            .collect()
    }

    /// Selects the next node for a shard among those that do not have it. It prefers a node in
    /// another zone, then one that still has some of the shard's data, then the least loaded. A
    /// node whose disk is nearly full gets no new shard.
    pub(super) fn select_joiner(
        &self,
        shard: ShardId,
        config: &ShardConfig,
        replica_ids: &[ReplicaId],
        available: &[ReplicaId],
        replica_counts: &ReplicaCounts,
    ) -> Option<ReplicaId> {
        let zones: BTreeSet<_> =
            replica_ids.iter().map(|replica| self.zone(replica.node)).collect();
        let is_replica = |replica: &ReplicaId| {
            config.joining.iter().any(|joiner| joiner.node == replica.node)
                || config.in_sync.contains(replica)
        };
        let has_data =
            |replica: &ReplicaId| self.log_end(*replica, shard).incarnation == config.incarnation;
        available
            .iter()
            .filter(|replica| !is_replica(replica))
            .filter(|replica| self.has_disk_space(replica.node) || has_data(replica))
            .min_by_key(|replica| {
                (
                    zones.contains(self.zone(replica.node)),
                    !has_data(replica),
                    replica_counts.replica_count(replica.node),
                    replica.node,
                )
            })
            .copied()
    }

    /// Selects the first members of a shard, beginning with its primary.
    pub(super) fn select_initial_members(
        &self,
        copies: usize,
        available: &[ReplicaId],
        replica_counts: &ReplicaCounts,
    ) -> Vec<ReplicaId> {
        let by_load = |replica: &&ReplicaId| {
            (
                !self.has_disk_space(replica.node),
                replica_counts.primary_count(replica.node),
                replica_counts.replica_count(replica.node),
                replica.node,
            )
        };
        let mut chosen: Vec<ReplicaId> =
            available.iter().min_by_key(by_load).copied().into_iter().collect();
        while chosen.len() < copies {
            let zones: BTreeSet<_> = chosen.iter().map(|replica| self.zone(replica.node)).collect();
            let next = available.iter().filter(|replica| !chosen.contains(replica)).min_by_key(
                |replica| {
                    (
                        !self.has_disk_space(replica.node),
                        zones.contains(self.zone(replica.node)),
                        replica_counts.replica_count(replica.node),
                        replica.node,
                    )
                },
            );
            match next {
                Some(next) => chosen.push(*next),
                None => break,
            }
        }
        chosen
    }

    pub(super) fn zone(&self, node: NodeId) -> &str {
        self.placement.nodes.get(&node).map_or("", |member| member.zone.as_str())
    }
}
