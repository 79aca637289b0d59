//! Tests of nodes that an operator drains or removes, and of nodes that are about to stop.

use super::{apply_successfully, controller::ControllerHarness, policy, replica};
use crate::placement::{
    ControllerEffect, ControllerEvent, PlacementCommand, PlacementOutcome, ShardChange,
    archive::ArchivePosition,
    command::PlacementError,
    dry_run::{DryRunReport, DryRunStep, dry_run},
};
use proto::id::{NodeId, Position, ProcessRunId, ShardId};
use std::{collections::BTreeSet, sync::Arc};

const SHARDS_CREATED_MILLIS: u64 = 2_300;

fn drain(node: u64, fewer_copies: bool) -> PlacementCommand {
    PlacementCommand::Drain { node: NodeId(node), draining: true, fewer_copies }
}

fn complete_joins(harness: &mut ControllerHarness) {
    for (shard, config) in harness.placement.shards.clone() {
        for joiner in &config.joining {
            let change = ShardChange::Grow { joiner: *joiner };
            let expected = Some((config.incarnation, config.epoch));
            apply_successfully(
                &mut harness.placement,
                PlacementCommand::Change { shard, expected, change },
            );
        }
    }
}

fn count_joiners(harness: &ControllerHarness) -> usize {
    harness.placement.shards.values().map(|config| config.joining.len()).sum()
}

#[test]
fn drain_starts_at_once_and_moves_a_few_copies_at_a_time() {
    let mut harness = ControllerHarness::new(3, policy(24, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2, 3]);
    apply_successfully(&mut harness.placement, drain(1, false));
    let first = harness.run(100, &[1, 2, 3]);
    let handovers = first.iter().filter(|change| matches!(change, ShardChange::Promote { .. }));
    assert_eq!(handovers.count(), 4, "{first:?}");
    harness.run(2_000, &[1, 2, 3]);
    assert_eq!(count_joiners(&harness), 4);
    for _ in 0..40 {
        complete_joins(&mut harness);
        harness.run(100, &[1, 2, 3]);
        assert!(count_joiners(&harness) <= 4);
    }
    assert!(harness.placement.is_drained(NodeId(1)));
    let sets = harness.placement.shards.values();
    assert!(sets.map(|config| config.in_sync.len()).all(|count| count == 2));
}

/// Moves the archive position of each shard beyond the snapshots of its present members.
fn archive_all(harness: &mut ControllerHarness) {
    for (shard, config) in harness.placement.shards.clone() {
        let position = ArchivePosition {
            incarnation: config.incarnation,
            epoch: config.epoch,
            position: Position(1),
            complete_through_millis: 1,
            skipped_views: BTreeSet::new(),
            nodes: config.in_sync.iter().map(|member| member.node).collect(),
            removed_regions: BTreeSet::new(),
            paused_views: BTreeSet::new(),
            baseline_micros: None,
            recovering_views: [].into(),
        };
        Arc::make_mut(&mut harness.placement.archive).positions.insert(shard, position);
    }
}

#[test]
fn new_replica_takes_over_once_the_archive_has_passed_it_or_after_ten_minutes() {
    for is_store_away in [false, true] {
        let mut harness = ControllerHarness::new(2, policy(1, 1, 1));
        harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
        archive_all(&mut harness);
        apply_successfully(&mut harness.placement, drain(1, false));
        harness.run(100, &[1, 2]);
        assert_eq!(count_joiners(&harness), 1);
        complete_joins(&mut harness);
        assert_eq!(harness.run(599_000, &[1, 2]), []);
        if !is_store_away {
            archive_all(&mut harness);
        }
        harness.run(if is_store_away { 2_000 } else { 300 }, &[1, 2]);
        assert!(harness.placement.is_drained(NodeId(1)));
    }
}

#[test]
fn balancing_moves_no_primary_to_a_replica_that_the_archive_has_not_passed() {
    let mut harness = ControllerHarness::new(2, policy(2, 1, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1]);
    archive_all(&mut harness);
    harness.run(6_000, &[1, 2]);
    assert_eq!(count_joiners(&harness), 1);
    complete_joins(&mut harness);
    assert_eq!(harness.run(60_000, &[1, 2]), []);
    archive_all(&mut harness);
    harness.run(1_000, &[1, 2]);
    assert_eq!([1, 2].map(|node| harness.placement.shards_of(NodeId(node)).count()), [1, 1]);
}

#[test]
fn copy_without_a_target_node_leaves_only_if_the_operator_allows_it() {
    for (fewer_copies, remaining) in [(false, 2), (true, 1)] {
        let mut harness = ControllerHarness::new(2, policy(4, 2, 1));
        harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
        apply_successfully(&mut harness.placement, drain(1, fewer_copies));
        harness.run(20_000, &[1, 2]);
        let sets = harness.placement.shards.values();
        assert!(sets.map(|config| config.in_sync.len()).all(|count| count == remaining));
    }
}

#[test]
fn stopping_node_hands_over_at_once_and_leaves_the_in_sync_sets() {
    let mut harness = ControllerHarness::new(2, policy(2, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
    harness.announce_stop(1);
    let changes = harness.run(200, &[1, 2]);
    let change = ShardChange::Promote {
        new_primary: replica(2, 102),
        process_run: ProcessRunId(202),
        removed: [replica(1, 101)].into(),
    };
    let shrink = ShardChange::Shrink { leaver: replica(1, 101) };
    assert_eq!(changes, [change, shrink]);
    assert_eq!(harness.placement.shards_to_hand_over(NodeId(1)).count(), 0);
    assert!(
        harness.run(1_000, &[1, 2]).is_empty(),
        "the node is not added again before it has stopped"
    );
}

#[test]
fn stopping_node_stays_if_no_other_member_is_healthy() {
    let mut harness = ControllerHarness::new(2, policy(2, 2, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2]);
    harness.announce_stop(1);
    harness.announce_stop(2);
    assert!(harness.run(800, &[1, 2]).is_empty());
    assert_eq!(harness.placement.shards_to_hand_over(NodeId(1)).count(), 2);
    let mut strict = ControllerHarness::new(2, policy(2, 2, 2));
    strict.run(SHARDS_CREATED_MILLIS, &[1, 2]);
    strict.announce_stop(1);
    let changes = strict.run(800, &[1, 2]);
    let change = ShardChange::Promote {
        new_primary: replica(2, 102),
        process_run: ProcessRunId(202),
        removed: BTreeSet::new(),
    };
    assert_eq!(changes, [change], "the minimum keeps it in both sets");
    assert_eq!(strict.placement.shards_to_hand_over(NodeId(1)).count(), 0);
}

#[test]
fn removed_voter_leaves_the_group_even_without_a_replacement() {
    let mut harness = ControllerHarness::new(3, policy(1, 1, 1));
    harness.run(SHARDS_CREATED_MILLIS, &[1, 2, 3]);
    let all: BTreeSet<NodeId> = [1, 2, 3].map(NodeId).into();
    harness.step(ControllerEvent::Voters(all.clone()));
    let node_id = NodeId(3);
    apply_successfully(&mut harness.placement, PlacementCommand::Remove { node: node_id });
    harness.step(ControllerEvent::Committed(Arc::new(harness.placement.clone())));
    let effects = harness.step(ControllerEvent::Tick);
    let remaining = [1, 2].map(NodeId).into();
    assert!(effects.contains(&ControllerEffect::SetVoters(remaining)), "{effects:?}");
}

fn simulate(nodes: u64, command: PlacementCommand) -> Result<DryRunReport, PlacementError> {
    let mut harness = ControllerHarness::new(nodes, policy(2, 2, 1));
    let all: Vec<u64> = (1..=nodes).collect();
    harness.run(SHARDS_CREATED_MILLIS, &all);
    let alive = all.iter().copied().map(NodeId).collect();
    let voters = [1, 2, 3].map(NodeId).into();
    dry_run(&harness.placement, &voters, &alive, command)
}

#[test]
fn dry_run_lists_every_step_of_a_drain() {
    let report = simulate(4, drain(1, false)).unwrap();
    assert!(report.final_placement.is_drained(NodeId(1)));
    assert_eq!(report.voters, [2, 3, 4].map(NodeId).into());
    let voters = DryRunStep::Voters([2, 3, 4].map(NodeId).into());
    assert!(report.steps.contains(&voters), "{:?}", report.steps);
    let first_shard_changes: Vec<&ShardChange> = report
        .steps
        .iter()
        .filter_map(|step| match step {
            DryRunStep::Shard(ShardId(0), change) => Some(change),
            DryRunStep::Shard(..) | DryRunStep::Voters(_) => None,
        })
        .collect();
    let is_complete = matches!(
        first_shard_changes.as_slice(),
        [
            ShardChange::Promote { .. },
            ShardChange::AddJoiner { .. },
            ShardChange::Grow { .. },
            ShardChange::Shrink { .. }
        ]
    );
    assert!(is_complete, "{first_shard_changes:?}");
}

#[test]
fn dry_run_shows_the_copies_that_stay() {
    let with_all_copies = simulate(2, drain(1, false)).unwrap();
    assert_eq!(with_all_copies.final_placement.shards_of(NodeId(1)).count(), 2);
    let with_fewer_copies = simulate(2, drain(1, true)).unwrap();
    assert_eq!(with_fewer_copies.final_placement.shards_of(NodeId(1)).count(), 0);
    let refused = simulate(2, PlacementCommand::Remove { node: NodeId(1) });
    assert!(matches!(refused, Err(PlacementError::StillNeeded { .. })));
}

#[test]
fn node_that_registers_again_is_still_draining() {
    let mut harness = ControllerHarness::new(2, policy(1, 1, 1));
    apply_successfully(&mut harness.placement, drain(1, true));
    let registration = super::registered_node(1, 101, 999, "z1");
    let outcome = harness.placement.apply(PlacementCommand::Register(registration));
    assert!(matches!(outcome, PlacementOutcome::Done { .. }));
    let member = &harness.placement.nodes[&NodeId(1)];
    assert!(member.draining && member.fewer_copies);
}
