//! Tests of the controller's decisions.

use super::{apply_successfully, policy, region, replica};
use crate::placement::{
    ControllerEffect, ControllerEvent, Placement, PlacementCommand, PlacementController,
    ShardChange,
    controller::{
        ControllerConfig, DiskSpace, Leadership, NodeHealth, NodeStatusReport, ReplicaLogEnd,
    },
    state::PlacementPolicy,
};
use proto::id::{Epoch, Incarnation, NodeId, Position, ProcessRunId, ShardId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// After this time the controller has created all shards. Before that, it waits for more nodes.
const SHARDS_CREATED_MILLIS: u64 = 2_300;
/// A node that is silent for this long counts as lost one tick later.
const ALMOST_LOST_MILLIS: u64 = 1_200;

/// A region with a controller. The test sets the clock and the reports of the nodes.
pub(super) struct ControllerHarness {
    pub(super) placement: Placement,
    pub(super) controller: PlacementController,
    now_millis: u64,
    nodes_without_logs: Vec<u64>,
    stopping: BTreeSet<u64>,
    /// Nodes whose disks have lost data of the first shard.
    damaged: BTreeSet<u64>,
    /// The nodes that have restarted and not validated their logs.
    unvalidated: BTreeSet<u64>,
    /// The nodes that lack disk space.
    pub(super) full_disks: BTreeMap<u64, DiskSpace>,
    pub(super) loading_nodes: Vec<u64>,
    pub(super) wrong_clocks: BTreeSet<u64>,
}

impl ControllerHarness {
    pub(super) fn new(nodes: u64, policy: PlacementPolicy) -> Self {
        let placement = region(nodes, policy);
        let mut harness = Self {
            placement,
            controller: PlacementController::new(ControllerConfig::default()),
            now_millis: 50_000,
            nodes_without_logs: Vec::new(),
            stopping: BTreeSet::new(),
            damaged: BTreeSet::new(),
            unvalidated: BTreeSet::new(),
            full_disks: BTreeMap::new(),
            loading_nodes: Vec::new(),
            wrong_clocks: BTreeSet::new(),
        };
        harness.step(ControllerEvent::LeadershipChanged(Leadership::Leader));
        harness
    }

    pub(super) fn forget_logs_of(&mut self, nodes: &[u64]) {
        self.nodes_without_logs = nodes.to_vec();
    }

    pub(super) fn announce_stop(&mut self, node: u64) {
        self.stopping.insert(node);
    }

    pub(super) fn step(&mut self, event: ControllerEvent) -> Vec<ControllerEffect> {
        let mut effects = Vec::new();
        self.controller.step(self.now_millis, event, &mut effects);
        effects
    }

    fn report(&mut self, node: u64, process_run: u64, health: NodeHealth, position: u64) {
        let end = ReplicaLogEnd {
            incarnation: Incarnation(1),
            epoch: Epoch(1),
            position: Position(position),
            validated_commit: (!self.unvalidated.contains(&node)).then_some(Position(position)),
        };
        let mut logs = if self.nodes_without_logs.contains(&node) {
            BTreeMap::new()
        } else {
            [(ShardId(0), end)].into()
        };
        for (shard, config) in &self.placement.shards {
            if config.in_sync.iter().any(|replica| replica.node == NodeId(node)) {
                logs.insert(*shard, end);
            }
        }
        let is_damaged = self.damaged.contains(&node);
        self.step(ControllerEvent::Report(NodeStatusReport {
            node: NodeId(node),
            process_run: ProcessRunId(process_run),
            health,
            logs,
            damaged: is_damaged.then_some(ShardId(0)).into_iter().collect(),
            disk_space: self.full_disks.get(&node).copied().unwrap_or_default(),
            is_loading: self.loading_nodes.contains(&node),
        }));
    }

    /// Advances the clock in ticks while `nodes` report, applies all proposals and returns them.
    pub(super) fn run(&mut self, millis: u64, nodes: &[u64]) -> Vec<ShardChange> {
        let mut changes = Vec::new();
        for _ in 0..millis / 100 {
            self.now_millis += 100;
            for node in nodes {
                let health = match self.stopping.contains(node) {
                    true => NodeHealth::Stopping,
                    false if self.wrong_clocks.contains(node) => NodeHealth::WrongClock,
                    false => NodeHealth::Writable,
                };
                self.report(*node, 200 + node, health, *node);
            }
            self.step(ControllerEvent::Committed(Arc::new(self.placement.clone())));
            for effect in self.step(ControllerEvent::Tick) {
                let ControllerEffect::ChangeShard(update) = effect else {
                    continue;
                };
                changes.push(update.change.clone());
                let shard = update.shard;
                // The driver sends this command, which ignores a refused change.
                apply_successfully(&mut self.placement.clone(), update.clone().into());
                let command = PlacementCommand::ChangeMany { changes: vec![update] };
                apply_successfully(&mut self.placement, command);
                self.step(ControllerEvent::ProposalCompleted(shard));
            }
        }
        changes
    }
}

#[test]
fn shards_are_placed_evenly_over_zones() {
    let mut harness = ControllerHarness::new(3, policy(12, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2, 3]);
    let count = |primary_only: bool| {
        [1, 2, 3].map(|node| {
            let of_node = harness.placement.shards.values().filter(|config| {
                config.primary.node == NodeId(node)
                    || !primary_only
                        && config.in_sync.iter().any(|member| member.node == NodeId(node))
            });
            of_node.count()
        })
    };
    assert_eq!(count(true), [4, 4, 4]);
    assert_eq!(count(false), [8, 8, 8]);
}

#[test]
fn first_placement_waits_for_copies_and_then_uses_the_available_nodes() {
    let mut harness = ControllerHarness::new(2, policy(1, 2, 1));
    assert!(harness.run(1_900, &[1]).is_empty());
    assert_eq!(harness.run(200, &[1]).len(), 1);
    let mut single = ControllerHarness::new(1, policy(1, 1, 1));
    assert_eq!(single.run(100, &[1]).len(), 1, "one copy needs no second node");
}

#[test]
fn first_placement_waits_for_all_nodes_and_spreads_over_them() {
    let mut harness = ControllerHarness::new(3, policy(12, 2, 1));
    assert!(harness.run(1_000, &[1, 2]).is_empty());
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2, 3]);
    let on_three = |config: &Arc<crate::placement::ShardConfig>| {
        config.in_sync.iter().any(|member| member.node == NodeId(3))
    };
    let shards = harness.placement.shards.values();
    assert_eq!(shards.filter(|config| on_three(config)).count(), 8);
}

#[test]
fn paused_leader_does_not_count_its_own_pause_as_silence() {
    let mut harness = ControllerHarness::new(2, policy(1, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
    harness.now_millis += 5_000;
    assert!(harness.run(ALMOST_LOST_MILLIS, &[]).is_empty());
    assert_eq!(harness.run(300, &[2]).len(), 1);
}

#[test]
fn member_with_the_longest_log_replaces_a_silent_primary() {
    let mut harness = ControllerHarness::new(3, policy(1, 3, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2, 3]);
    let primary = harness.placement.shards[&ShardId(0)].primary.node;
    assert_eq!(primary, NodeId(1));
    assert!(harness.run(ALMOST_LOST_MILLIS, &[2, 3]).is_empty());
    let expected = ShardChange::Promote {
        new_primary: replica(3, 103),
        process_run: ProcessRunId(203),
        removed: [replica(1, 101)].into(),
    };
    assert_eq!(harness.run(200, &[2, 3]), [expected]);
}

#[test]
fn silent_primary_stays_in_sync_unless_its_successor_has_a_validated_log() {
    for (unvalidated, expected) in [(2, (2, Position(0))), (1, (1, Position(2)))] {
        let mut harness = ControllerHarness::new(2, policy(1, 2, 1));
        harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
        harness.unvalidated.insert(unvalidated);
        harness.run(2 * ALMOST_LOST_MILLIS, &[2]);
        let config = &harness.placement.shards[&ShardId(0)];
        assert_eq!(config.primary.node, NodeId(2));
        assert_eq!((config.in_sync.len(), config.committed), expected);
    }
}

#[test]
fn validated_log_is_promoted_before_a_longer_one() {
    let mut harness = ControllerHarness::new(3, policy(1, 3, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2, 3]);
    harness.unvalidated.insert(3);
    harness.run(2 * ALMOST_LOST_MILLIS, &[2, 3]);
    assert_eq!(harness.placement.shards[&ShardId(0)].primary.node, NodeId(2));
}

#[test]
fn primary_is_replaced_sooner_if_the_connection_to_it_broke() {
    let mut harness = ControllerHarness::new(2, policy(1, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
    harness.step(ControllerEvent::ConnectionLost(NodeId(1)));
    harness.run(100, &[1, 2]);
    assert!(harness.run(600, &[2]).is_empty(), "it reported since");
    harness.run(100, &[1, 2]);
    harness.step(ControllerEvent::ConnectionLost(NodeId(1)));
    assert!(harness.run(400, &[2]).is_empty());
    assert_eq!(harness.run(200, &[2]).len(), 1);
}

#[test]
fn primary_that_cannot_write_is_replaced() {
    let mut harness = ControllerHarness::new(2, policy(1, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
    let mut changes = Vec::new();
    for _ in 0..15 {
        harness.report(1, 201, NodeHealth::NotWritable, 9);
        changes.extend(harness.run(100, &[2]));
    }
    assert_eq!(
        changes,
        [ShardChange::Promote {
            new_primary: replica(2, 102),
            process_run: ProcessRunId(202),
            removed: [replica(1, 101)].into()
        }]
    );
}

#[test]
fn secondary_that_cannot_write_leaves_unless_it_is_needed() {
    for (min_in_sync, leaves) in [(1, true), (2, false)] {
        let mut harness = ControllerHarness::new(2, policy(1, 2, min_in_sync));
        harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
        let mut changes = Vec::new();
        for step in 0..15 {
            assert!(step > 10 || changes.is_empty(), "one slow sync is no failure");
            harness.report(2, 202, NodeHealth::NotWritable, 9);
            changes.extend(harness.run(100, &[1]));
        }
        let shrink = ShardChange::Shrink { leaver: replica(2, 102) };
        assert_eq!(changes, leaves.then_some(shrink).into_iter().collect::<Vec<_>>());
    }
}

#[test]
fn primary_with_a_wrong_clock_is_replaced_at_once_and_stays_in_sync() {
    let mut harness = ControllerHarness::new(2, policy(1, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
    let mut changes = Vec::new();
    for _ in 0..30 {
        harness.report(1, 201, NodeHealth::WrongClock, 9);
        changes.extend(harness.run(100, &[2]));
    }
    let expected = ShardChange::Promote {
        new_primary: replica(2, 102),
        process_run: ProcessRunId(202),
        removed: BTreeSet::new(),
    };
    assert_eq!(changes, [expected]);
}

#[test]
fn damaged_primary_is_replaced_at_once_and_added_as_joiner() {
    let mut harness = ControllerHarness::new(3, policy(1, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
    harness.damaged.insert(1);
    let promoted = ShardChange::Promote {
        new_primary: replica(2, 102),
        process_run: ProcessRunId(202),
        removed: [replica(1, 101)].into(),
    };
    let joiner_added = ShardChange::AddJoiner { joiner: replica(1, 101) };
    assert_eq!(harness.run(300, &[1, 2]), [promoted, joiner_added]);
    assert!(harness.run(1_000, &[1, 2]).is_empty(), "the damaged replica is already joining");
}

#[test]
fn damaged_member_is_never_promoted_and_does_not_count_as_a_copy() {
    let mut harness = ControllerHarness::new(3, policy(1, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
    harness.damaged.insert(2);
    let joiner_added = ShardChange::AddJoiner { joiner: replica(3, 103) };
    assert_eq!(harness.run(300, &[1, 2, 3]), [joiner_added]);
    assert!(harness.run(3_000, &[2, 3]).is_empty(), "no other node has all acknowledged writes");
}

#[test]
fn damaged_member_is_removed_before_a_silent_one() {
    let mut harness = ControllerHarness::new(3, policy(1, 3, 2));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2, 3]);
    harness.run(ALMOST_LOST_MILLIS, &[2, 3]);
    harness.damaged.insert(3);
    let promoted = ShardChange::Promote {
        new_primary: replica(2, 102),
        process_run: ProcessRunId(202),
        removed: [replica(3, 103)].into(),
    };
    assert_eq!(harness.run(200, &[2, 3])[0], promoted);
}

#[test]
fn new_leader_waits_for_reports_before_it_acts() {
    let mut harness = ControllerHarness::new(2, policy(1, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
    harness.controller = PlacementController::new(ControllerConfig::default());
    harness.now_millis += 60_000;
    harness.step(ControllerEvent::LeadershipChanged(Leadership::Leader));
    assert!(harness.run(ALMOST_LOST_MILLIS, &[2]).is_empty());
    assert_eq!(harness.run(200, &[2]).len(), 1);
}

#[test]
fn new_leader_that_followed_before_waits_for_one_more_report() {
    let mut harness = ControllerHarness::new(2, policy(1, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
    harness.step(ControllerEvent::LeadershipChanged(Leadership::Follower));
    assert!(harness.run(1_200, &[2]).is_empty(), "it does not lead");
    harness.step(ControllerEvent::LeadershipChanged(Leadership::Leader));
    assert!(harness.run(300, &[2]).is_empty());
    assert_eq!(harness.run(200, &[2]).len(), 1);
}

#[test]
fn node_that_reports_to_a_new_leader_at_once_is_not_lost() {
    let mut harness = ControllerHarness::new(2, policy(1, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
    harness.step(ControllerEvent::LeadershipChanged(Leadership::Follower));
    // Only its connection to this voter was broken.
    harness.run(5_000, &[2]);
    harness.step(ControllerEvent::LeadershipChanged(Leadership::Leader));
    harness.run(300, &[2]);
    assert!(harness.run(1_500, &[1, 2]).is_empty());
}

#[test]
fn lost_copy_is_replaced_in_a_free_zone_after_a_while() {
    let mut harness = ControllerHarness::new(3, policy(1, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2, 3]);
    assert_eq!(harness.placement.shards[&ShardId(0)].in_sync.len(), 2);
    assert!(harness.run(4_900, &[1, 3]).is_empty());
    assert_eq!(harness.run(200, &[1, 3]), [ShardChange::AddJoiner { joiner: replica(3, 103) }]);
    assert!(harness.run(1_000, &[1, 3]).is_empty(), "one joiner is enough");
}

#[test]
fn removed_member_has_time_to_return_and_is_added_again_at_once() {
    let mut harness = ControllerHarness::new(3, policy(1, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2, 3]);
    let config = harness.placement.shards[&ShardId(0)].clone();
    let expected = Some((config.incarnation, config.epoch));
    let replica_id = config.in_sync.iter().find(|member| **member != config.primary);
    let leaver = *replica_id.unwrap();
    let others: Vec<u64> = (1..=3).filter(|node| NodeId(*node) != leaver.node).collect();
    // The other nodes have no data of the shard.
    harness.forget_logs_of(&others);
    assert!(harness.run(1_200, &others).is_empty());
    let change = ShardChange::Shrink { leaver };
    apply_successfully(
        &mut harness.placement,
        PlacementCommand::Change { shard: ShardId(0), expected, change },
    );
    assert!(harness.run(4_000, &others).is_empty());
    let changes = harness.run(200, &[1, 2, 3]);
    assert_eq!(changes, [ShardChange::AddJoiner { joiner: leaver }]);
}

#[test]
fn lost_primary_stays_a_member_if_the_minimum_requires_it() {
    let mut harness = ControllerHarness::new(2, policy(1, 2, 2));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
    let expected = ShardChange::Promote {
        new_primary: replica(2, 102),
        process_run: ProcessRunId(202),
        removed: BTreeSet::new(),
    };
    assert_eq!(harness.run(1_500, &[2]), [expected]);
}

#[test]
fn draining_node_hands_over_and_leaves_once_others_are_in_sync() {
    let mut harness = ControllerHarness::new(3, policy(1, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2, 3]);
    apply_successfully(
        &mut harness.placement,
        PlacementCommand::Drain { node: NodeId(1), draining: true, fewer_copies: false },
    );
    let changes = harness.run(500, &[1, 2, 3]);
    let hand_over = ShardChange::Promote {
        new_primary: replica(2, 102),
        process_run: ProcessRunId(202),
        removed: BTreeSet::new(),
    };
    assert_eq!(changes, [hand_over, ShardChange::AddJoiner { joiner: replica(3, 103) }]);
    let config = &harness.placement.shards[&ShardId(0)];
    let grow = ShardChange::Grow { joiner: replica(3, 103) };
    let expected = Some((config.incarnation, config.epoch));
    apply_successfully(
        &mut harness.placement,
        PlacementCommand::Change { shard: ShardId(0), expected, change: grow },
    );
    assert_eq!(harness.run(300, &[1, 2, 3]), [ShardChange::Shrink { leaver: replica(1, 101) }]);
}

#[test]
fn group_grows_to_three_voters_when_three_nodes_can_vote() {
    let mut harness = ControllerHarness::new(3, policy(1, 1, 1));
    harness.step(ControllerEvent::Voters([NodeId(1)].into()));
    harness.step(ControllerEvent::Committed(Arc::new(harness.placement.clone())));
    for node in 1..=3 {
        harness.report(node, 200 + node, NodeHealth::Writable, 0);
    }
    let effects = harness.step(ControllerEvent::Tick);
    assert!(
        effects.contains(&ControllerEffect::SetVoters([1, 2, 3].map(NodeId).into())),
        "{effects:?}"
    );
    assert!(
        !harness
            .step(ControllerEvent::Tick)
            .iter()
            .any(|effect| matches!(effect, ControllerEffect::SetVoters(_))),
        "only one change of voters at a time"
    );
}

#[test]
fn silent_voter_is_replaced_at_once_by_a_new_node_with_its_name() {
    let mut harness = ControllerHarness::new(3, policy(1, 1, 1));
    harness.step(ControllerEvent::Voters([1, 2, 3].map(NodeId).into()));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2, 3]);
    let set_voters = |harness: &mut ControllerHarness, nodes: &[u64]| {
        let mut new_voters = None;
        for _ in 0..15 {
            harness.now_millis += 100;
            for node in nodes {
                harness.report(*node, 200 + node, NodeHealth::Writable, *node);
            }
            harness.step(ControllerEvent::Committed(Arc::new(harness.placement.clone())));
            let effects = harness.step(ControllerEvent::Tick);
            new_voters = new_voters.or(effects.into_iter().find_map(|effect| match effect {
                ControllerEffect::SetVoters(voters) => Some(voters),
                ControllerEffect::ChangeShard(_) => None,
            }));
        }
        new_voters
    };
    let mut other = super::registered_node(4, 104, 204, "z4");
    apply_successfully(&mut harness.placement, PlacementCommand::Register(other.clone()));
    assert_eq!(set_voters(&mut harness, &[1, 2, 4]), None, "node 3 may return");
    other.name = "n3".into();
    apply_successfully(&mut harness.placement, PlacementCommand::Register(other));
    assert_eq!(set_voters(&mut harness, &[1, 2, 3, 4]), None, "node 3 reports");
    let replaced = Some([1, 2, 4].map(NodeId).into());
    assert_eq!(set_voters(&mut harness, &[1, 2, 4]), replaced);
}
