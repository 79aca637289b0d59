//! Describes in one sentence how many nodes can fail before acknowledged data is lost. Pure.
//!
//! Each in-sync replica of a shard has all acknowledged data, so a shard tolerates the loss of all
//! of them but one. An unreachable node may already be lost, so its replicas do not count.

use crate::shard_list::format_shards;
use proto::id::{NodeId, ShardId};
use raft::placement::{Placement, ShardConfig};
use std::collections::{BTreeMap, BTreeSet};

/// Describes the region's current failure tolerance, given the nodes that are alive.
pub fn describe_failure_tolerance(placement: &Placement, alive: &BTreeSet<NodeId>) -> String {
    let mut by_copies: BTreeMap<usize, Vec<ShardId>> = BTreeMap::new();
    for (shard, config) in &placement.shards {
        let copies = reachable_in_sync_nodes(placement, config, alive).len();
        by_copies.entry(copies).or_default().push(*shard);
    }
    let Some((copies, weakest)) = by_copies.first_key_value() else {
        return "no shard is placed yet".into();
    };
    let weakest_shards = format_shards(weakest);
    match copies {
        0 => format!(
            "no in-sync replica of {weakest_shards} is reachable; no data is lost as long as one of them can return"
        ),
        1 => {
            let replicas = describe_sole_replicas(placement, weakest, alive);
            format!(
                "losing 1 more node may lose acknowledged data of {weakest_shards} ({replicas})"
            )
        }
        2 => format!(
            "losing any 1 node loses no acknowledged data; losing 2 may lose {weakest_shards}"
        ),
        more => format!(
            "losing any {} nodes loses no acknowledged data; losing {more} may lose {weakest_shards}",
            more - 1
        ),
    }
}

/// The reachable nodes with an in-sync replica of a shard. Each has all of its acknowledged data.
pub(super) fn reachable_in_sync_nodes(
    placement: &Placement,
    config: &ShardConfig,
    alive: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    config
        .in_sync
        .iter()
        .filter(|replica| placement.is_current(**replica) && alive.contains(&replica.node))
        .map(|replica| replica.node)
        .collect()
}

/// Names the node with the only reachable in-sync replica of each of these shards.
fn describe_sole_replicas(
    placement: &Placement,
    weakest: &[ShardId],
    alive: &BTreeSet<NodeId>,
) -> String {
    let mut by_node: BTreeMap<String, Vec<ShardId>> = BTreeMap::new();
    for shard in weakest {
        for node in reachable_in_sync_nodes(placement, &placement.shards[shard], alive) {
            let name = crate::admin::node_name(node, placement);
            by_node.entry(name).or_default().push(*shard);
        }
    }
    let descriptions = by_node.iter().map(|(name, shard_ids)| match by_node.len() {
        1 => format!("{name} holds the only replica"),
        _ => format!("{name} holds the only replica of {}", format_shards(shard_ids)),
    });
    descriptions.collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::test_fixtures::region;

    fn check(replicas: &[&[u64]], alive: &[u64], expected: &str) {
        let placement = region(3, replicas);
        let alive = alive.iter().copied().map(NodeId).collect();
        assert_eq!(describe_failure_tolerance(&placement, &alive), expected);
    }

    #[test]
    fn failure_tolerance_names_the_weakest_shards() {
        let fully_replicated: &[&[u64]] = &[&[1, 2], &[2, 3], &[1, 2, 3]];
        check(
            fully_replicated,
            &[1, 2, 3],
            "losing any 1 node loses no acknowledged data; losing 2 may lose shards 0, 1",
        );
        check(
            fully_replicated,
            &[2, 3],
            "losing 1 more node may lose acknowledged data of shard 0 (eu-2 holds the only replica)",
        );
        check(
            &[&[1], &[2], &[1, 2]],
            &[1, 2, 3],
            "losing 1 more node may lose acknowledged data of shards 0, 1 (eu-1 holds the only replica of shard 0; eu-2 holds the only replica of shard 1)",
        );
        check(
            &[&[1, 2, 3]],
            &[1, 2, 3],
            "losing any 2 nodes loses no acknowledged data; losing 3 may lose shard 0",
        );
        check(
            fully_replicated,
            &[3],
            "no in-sync replica of shard 0 is reachable; no data is lost as long as one of them can return",
        );
        check(&[], &[1], "no shard is placed yet");
    }
}
