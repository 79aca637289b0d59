//! Drains a node and crashes one participant at each step: the node itself, the primary that takes
//! over, the joiner, or the leader of the group. The drain must still complete, because each step
//! follows from the recorded configuration.

use super::model::RegionModel;
use crate::placement::PlacementCommand;
use proto::id::{NodeId, ShardId};
use std::collections::BTreeSet;

/// Enough ticks to create every shard, and to complete every move.
const ENOUGH_TICKS: usize = 600;
/// How long a crashed node is down: more than a second, so that it counts as silent.
const DOWN_TICKS: usize = 15;

/// The participant that crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Participant {
    Leader,
    Draining,
    Primary,
    Joiner,
}

/// A region without faults in which every shard has its copies.
fn region_with_shards() -> RegionModel {
    let mut model = RegionModel::new(2);
    (0..ENOUGH_TICKS).for_each(|_| model.tick(false));
    model
}

fn index_of(model: &RegionModel, node: NodeId) -> usize {
    model.nodes.iter().position(|other| other.id == node.0).unwrap()
}

/// The node to drain: one that has a primary.
fn node_to_drain(model: &RegionModel) -> NodeId {
    model.committed.shards[&ShardId(0)].primary.node
}

fn drain(model: &mut RegionModel, node: NodeId) {
    model.execute(PlacementCommand::Drain { node, draining: true, fewer_copies: false });
}

/// The present node of a participant in the first shard; `None` if there is no such participant.
fn node_of(model: &RegionModel, participant: Participant, draining: NodeId) -> Option<NodeId> {
    let config = &model.committed.shards[&ShardId(0)];
    match participant {
        Participant::Leader => None,
        Participant::Draining => Some(draining),
        Participant::Primary => Some(config.primary.node),
        Participant::Joiner => config.joining.first().map(|joiner| joiner.node),
    }
}

/// The number of revisions that the drain of a node creates.
fn count_drain_revisions() -> u64 {
    let mut model = region_with_shards();
    let node = node_to_drain(&model);
    drain(&mut model, node);
    let initial_revision = model.committed.revision;
    (0..ENOUGH_TICKS).for_each(|_| model.tick(false));
    assert!(model.committed.is_drained(node));
    model.committed.revision.0 - initial_revision.0
}

fn check_crash(participant: Participant, revisions_before_crash: u64) -> bool {
    let mut model = region_with_shards();
    let node = node_to_drain(&model);
    drain(&mut model, node);
    let crash_revision = model.committed.revision.0 + revisions_before_crash;
    while model.committed.revision.0 < crash_revision {
        model.tick(false);
    }
    let crashed = node_of(&model, participant, node);
    match (participant, crashed) {
        (Participant::Leader, _) => model.change_leader(),
        (_, None) => return false,
        (_, Some(crashed)) => {
            let index = index_of(&model, crashed);
            model.nodes[index].is_running = false;
            (0..DOWN_TICKS).for_each(|_| model.tick(false));
            model.start(index);
        }
    }
    (0..ENOUGH_TICKS).for_each(|_| model.tick(false));
    let before = model.acknowledged.iter().map(|(shard, writes)| (*shard, writes.len())).collect();
    (0..10).for_each(|_| model.tick(false));
    model.check_recovered(&before);
    assert!(model.committed.is_drained(node), "{participant:?} after {revisions_before_crash}");
    let sizes: BTreeSet<usize> =
        model.committed.shards.values().map(|config| config.in_sync.len()).collect();
    assert_eq!(sizes, BTreeSet::from([2]), "no surplus copy remains");
    true
}

#[test]
fn drain_survives_a_crash_of_any_participant_at_any_step() {
    let steps = count_drain_revisions();
    assert!(steps >= 4, "hand over, add joiner, grow, shrink: {steps}");
    for party in
        [Participant::Leader, Participant::Draining, Participant::Primary, Participant::Joiner]
    {
        let crashes = (0..=steps).filter(|after| check_crash(party, *after)).count();
        assert!(crashes > 0, "{party:?} never crashed");
    }
}

#[test]
fn cancelled_drain_leaves_the_node_in_use() {
    let mut model = region_with_shards();
    let node = node_to_drain(&model);
    drain(&mut model, node);
    model.tick(false);
    model.execute(PlacementCommand::Drain { node, draining: false, fewer_copies: false });
    (0..ENOUGH_TICKS).for_each(|_| model.tick(false));
    let shards = model.committed.shards_of(node).count();
    assert!(shards > 0);
    assert!(!model.committed.nodes[&node].draining);
}
