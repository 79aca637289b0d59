//! Counts the region's shards that lack a primary or replicas. Pure.

use proto::id::{NodeId, ReplicaId, ShardId};
use raft::placement::Placement;
use std::collections::BTreeSet;

#[derive(Debug, PartialEq, Eq)]
pub struct ShardCounts {
    /// All shards, placed or not.
    pub shards: u32,
    /// Shards whose writes no reachable primary accepts.
    pub without_primary: u32,
    /// Shards with fewer reachable in-sync replicas than configured copies.
    pub under_replicated: u32,
    /// The smallest number of reachable in-sync replicas that any shard has.
    pub fewest_in_sync: u32,
}

impl ShardCounts {
    /// Counts the replicas that are valid and on nodes that are alive. A replica whose process run
    /// ended, whose disk was wiped or whose node was lost stays in the placement until it is
    /// replaced, but it does not count.
    pub fn from_placement(placement: &Placement, alive: &BTreeSet<NodeId>) -> Self {
        Self::without_replicas(placement, alive, &BTreeSet::new())
    }

    /// Like [`Self::from_placement`], but the replicas in `unusable` do not count either.
    pub fn without_replicas(
        placement: &Placement,
        alive: &BTreeSet<NodeId>,
        unusable: &BTreeSet<(ShardId, NodeId)>,
    ) -> Self {
        let (copies, shards) = placement
            .policy
            .map_or((1, 0), |policy| (usize::from(policy.copies), u32::from(policy.shards)));
        let unplaced = shards.saturating_sub(placement.shards.len() as u32);
        let mut counts = Self {
            shards,
            without_primary: unplaced,
            under_replicated: unplaced,
            fewest_in_sync: 0,
        };
        let mut fewest = (unplaced > 0 || shards == 0).then_some(0);
        for (shard, config) in &placement.shards {
            let is_available = |replica: &ReplicaId| {
                placement.is_current(*replica)
                    && alive.contains(&replica.node)
                    && !unusable.contains(&(*shard, replica.node))
            };
            let available = config.in_sync.iter().filter(|replica| is_available(replica)).count();
            counts.under_replicated += u32::from(available < copies);
            counts.without_primary += u32::from(!is_available(&config.primary));
            fewest = Some(fewest.map_or(available, |fewest: usize| fewest.min(available)));
        }
        counts.fewest_in_sync = fewest.unwrap_or(0) as u32;
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::test_fixtures::region;

    #[track_caller]
    fn check(
        placement: &Placement,
        alive: &[u64],
        [without_primary, under_replicated, fewest_in_sync]: [u32; 3],
    ) {
        let alive = alive.iter().copied().map(NodeId).collect();
        let expected = ShardCounts {
            shards: placement.policy.map_or(0, |policy| policy.shards.into()),
            without_primary,
            under_replicated,
            fewest_in_sync,
        };
        assert_eq!(ShardCounts::from_placement(placement, &alive), expected);
    }

    #[test]
    fn unreachable_node_counts_as_neither_replica_nor_primary() {
        let placement = region(3, &[&[1, 2], &[2, 3], &[3, 1]]);
        check(&placement, &[1, 2, 3], [0, 0, 2]);
        check(&placement, &[1, 2], [1, 2, 1]);
        check(&placement, &[], [3, 3, 0]);
    }

    #[test]
    fn unplaced_shard_has_neither_primary_nor_replicas() {
        let mut placement = region(2, &[&[1, 2]]);
        placement.policy.as_mut().unwrap().shards = 4;
        check(&placement, &[1, 2], [3, 3, 0]);
    }
}
