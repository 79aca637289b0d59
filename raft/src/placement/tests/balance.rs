//! Tests that balancing ends, whatever the initial placement is, and that it does nothing during a
//! fault.

use super::{apply_successfully, controller::ControllerHarness, policy, registered_node, replica};
use crate::placement::{PlacementCommand, ShardChange, controller::DiskSpace};
use proptest::prelude::*;
use proto::id::{NodeId, ProcessRunId, ShardId};
use std::collections::BTreeSet;

const SHARDS: u16 = 12;
/// Longer than balancing takes in these tests.
const MAX_BALANCING_SECONDS: u64 = 60;

/// Places every shard on two of the nodes.
fn create_shards(harness: &mut ControllerHarness, members: &[(u64, u64)]) {
    for (shard, (primary, secondary)) in (0..SHARDS).map(ShardId).zip(members) {
        let replica_on = |node: u64| replica(node, 100 + node);
        let change = ShardChange::Create {
            primary: replica_on(*primary),
            process_run: ProcessRunId(200 + primary),
            members: BTreeSet::from([replica_on(*primary), replica_on(*secondary)]),
        };
        apply_successfully(
            &mut harness.placement,
            PlacementCommand::Change { shard, expected: None, change },
        );
    }
}

/// Adds the joiners to the in-sync sets, as their primaries propose it.
fn complete_joins(harness: &mut ControllerHarness) {
    let joining: Vec<_> = harness
        .placement
        .shards
        .iter()
        .filter_map(|(shard, config)| {
            let joiner = *config.joining.first()?;
            Some((*shard, (config.incarnation, config.epoch), joiner))
        })
        .collect();
    for (shard, expected, joiner) in joining {
        let change = ShardChange::Grow { joiner };
        apply_successfully(
            &mut harness.placement,
            PlacementCommand::Change { shard, expected: Some(expected), change },
        );
    }
}

/// Runs the controller for a long time, and returns its proposals of the last ten seconds.
fn run_until_balanced(harness: &mut ControllerHarness, nodes: &[u64]) -> Vec<ShardChange> {
    let mut last = Vec::new();
    for tick in 0..MAX_BALANCING_SECONDS * 10 {
        let changes = harness.run(100, nodes);
        complete_joins(harness);
        if tick >= (MAX_BALANCING_SECONDS - 10) * 10 {
            last.extend(changes);
        }
    }
    last
}

/// The number of copies and primaries on each node.
fn count_replicas(harness: &ControllerHarness, nodes: &[u64]) -> (Vec<usize>, Vec<usize>) {
    let shards = || harness.placement.shards.values();
    let copies = |node: &u64| {
        let holds = |member: &proto::id::ReplicaId| member.node == NodeId(*node);
        shards().filter(|config| config.in_sync.iter().any(holds)).count()
    };
    let primaries =
        |node: &u64| shards().filter(|config| config.primary.node == NodeId(*node)).count();
    (nodes.iter().map(copies).collect(), nodes.iter().map(primaries).collect())
}

#[test]
fn new_node_gets_its_share_of_copies_and_primaries() {
    let mut harness = ControllerHarness::new(3, policy(SHARDS, 2, 1));
    create_shards(&mut harness, &[(1, 2); SHARDS as usize]);
    assert!(run_until_balanced(&mut harness, &[1, 2, 3]).is_empty(), "balancing ends");
    assert_eq!(count_replicas(&harness, &[1, 2, 3]), (vec![8, 8, 8], vec![4, 4, 4]));
    let sets = harness.placement.shards.values();
    assert!(sets.map(|config| config.in_sync.len()).all(|members| members == 2));
}

#[test]
fn moves_follow_each_other_without_the_pause_that_precedes_the_first() {
    let mut harness = ControllerHarness::new(3, policy(SHARDS, 2, 1));
    create_shards(&mut harness, &[(1, 2); SHARDS as usize]);
    let mut changed_at_millis = Vec::new();
    for tick in 0..MAX_BALANCING_SECONDS * 10 {
        if !harness.run(100, &[1, 2, 3]).is_empty() {
            changed_at_millis.push(tick * 100);
        }
        complete_joins(&mut harness);
    }
    assert!(changed_at_millis.len() > 8 && changed_at_millis[0] > 4_000, "{changed_at_millis:?}");
    let pauses = changed_at_millis.windows(2).map(|pair| pair[1] - pair[0]);
    assert!(pauses.max() < Some(1_000), "{changed_at_millis:?}");
}

#[test]
fn restarted_node_gets_no_primaries_until_it_has_loaded_its_indexes() {
    let mut harness = ControllerHarness::new(2, policy(SHARDS, 2, 1));
    create_shards(&mut harness, &[(1, 2); SHARDS as usize]);
    harness.loading_nodes.push(2);
    run_until_balanced(&mut harness, &[1, 2]);
    assert_eq!(count_replicas(&harness, &[1, 2]).1, [usize::from(SHARDS), 0]);
    harness.loading_nodes.clear();
    run_until_balanced(&mut harness, &[1, 2]);
    assert_eq!(count_replicas(&harness, &[1, 2]).1, [usize::from(SHARDS) / 2; 2]);
}

#[test]
fn new_node_gets_its_share_of_a_zone_when_each_zone_has_one_copy() {
    for (zone, expected) in [("z1", [6, 12, 6]), ("z2", [12, 6, 6])] {
        let mut harness = ControllerHarness::new(2, policy(SHARDS, 2, 1));
        create_shards(&mut harness, &[(1, 2); SHARDS as usize]);
        let third = PlacementCommand::Register(registered_node(3, 103, 203, zone));
        apply_successfully(&mut harness.placement, third);
        assert!(run_until_balanced(&mut harness, &[1, 2, 3]).is_empty(), "balancing ends");
        assert_eq!(count_replicas(&harness, &[1, 2, 3]).0, expected);
    }
}

#[test]
fn node_with_a_wrong_clock_gets_no_primaries_until_the_clock_is_right() {
    let mut harness = ControllerHarness::new(2, policy(SHARDS, 2, 1));
    create_shards(&mut harness, &[(1, 2); SHARDS as usize]);
    harness.wrong_clocks.insert(1);
    assert_eq!(run_until_balanced(&mut harness, &[1, 2]), []);
    assert_eq!(count_replicas(&harness, &[1, 2]).1, [0, 12]);
    harness.wrong_clocks.clear();
    run_until_balanced(&mut harness, &[1, 2]);
    assert_eq!(count_replicas(&harness, &[1, 2]).1, [6, 6]);
}

#[test]
fn nearly_full_node_gets_no_new_copies() {
    let mut harness = ControllerHarness::new(3, policy(SHARDS, 2, 1));
    harness.forget_logs_of(&[3]);
    harness.full_disks.insert(3, DiskSpace::NearlyFull);
    create_shards(&mut harness, &[(1, 2); SHARDS as usize]);
    assert_eq!(run_until_balanced(&mut harness, &[1, 2, 3]), [], "nothing is balanced");
    let adds_joiner = |change: &ShardChange| matches!(change, ShardChange::AddJoiner { .. });
    let changes = harness.run(20_000, &[1, 3]);
    assert!(!changes.iter().any(adds_joiner), "node 2 is lost: {changes:?}");

    harness.full_disks.clear();
    assert!(harness.run(20_000, &[1, 3]).iter().any(adds_joiner));
}

#[test]
fn node_whose_disk_other_files_fill_leaves_and_rejoins_when_it_has_space() {
    let mut harness = ControllerHarness::new(2, policy(SHARDS, 2, 1));
    let mut members = [(1, 2); SHARDS as usize];
    members[..6].fill((2, 1));
    create_shards(&mut harness, &members);
    harness.full_disks.insert(1, DiskSpace::FilledByOtherFiles);
    harness.run(100, &[1, 2]);
    let on_second_node = (vec![0, 12], vec![0, 12]);
    assert_eq!(count_replicas(&harness, &[1, 2]), on_second_node);
    assert_eq!(harness.run(20_000, &[1, 2]), [], "it does not rejoin");

    harness.full_disks.clear();
    run_until_balanced(&mut harness, &[1, 2]);
    assert_eq!(count_replicas(&harness, &[1, 2]).0, [12, 12]);
}

#[test]
fn spare_node_replaces_a_full_one_that_writes_need() {
    let mut harness = ControllerHarness::new(3, policy(SHARDS, 2, 2));
    harness.forget_logs_of(&[3]);
    create_shards(&mut harness, &[(1, 2); SHARDS as usize]);
    harness.full_disks.insert(1, DiskSpace::FilledByOtherFiles);
    run_until_balanced(&mut harness, &[1, 2, 3]);
    assert_eq!(count_replicas(&harness, &[1, 2, 3]).0, [0, 12, 12]);
}

#[test]
fn full_node_keeps_its_replicas_if_rows_filled_it_or_writes_need_it() {
    use DiskSpace::{Enough, FilledByOtherFiles, NearlyFull};
    for (min_in_sync, first, second) in [
        (1, NearlyFull, Enough),
        (1, FilledByOtherFiles, NearlyFull),
        (1, FilledByOtherFiles, FilledByOtherFiles),
        (2, FilledByOtherFiles, Enough),
    ] {
        let mut harness = ControllerHarness::new(2, policy(SHARDS, 2, min_in_sync));
        let mut members = [(1, 2); SHARDS as usize];
        members[..6].fill((2, 1));
        create_shards(&mut harness, &members);
        harness.full_disks = [(1, first), (2, second)].into();
        let changes = harness.run(20_000, &[1, 2]);
        assert_eq!(changes, [], "{min_in_sync}, {first:?}, {second:?}");
    }
}

#[test]
fn first_copies_avoid_nearly_full_nodes() {
    let mut harness = ControllerHarness::new(3, policy(SHARDS, 2, 1));
    harness.full_disks.insert(1, DiskSpace::NearlyFull);
    harness.run(2_300, &[1, 2, 3]);
    assert_eq!(count_replicas(&harness, &[1, 2, 3]).0, [0, 12, 12]);
}

#[test]
fn nothing_moves_while_a_member_is_silent() {
    let mut harness = ControllerHarness::new(3, policy(SHARDS, 2, 2));
    let mut members = [(1, 2); SHARDS as usize];
    members[0] = (1, 3);
    create_shards(&mut harness, &members);
    let is_move = |change: &ShardChange| !matches!(change, ShardChange::AddJoiner { .. });
    let changes = harness.run(20_000, &[1, 2]);
    assert!(!changes.iter().any(is_move), "{changes:?}");
    assert!(changes.len() <= 1, "only the silent copy is replaced: {changes:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn balancing_settles_from_any_placement(
        primaries_and_steps in prop::collection::vec((1_u64..5, 1_u64..4), usize::from(SHARDS)),
    ) {
        let nodes = [1, 2, 3, 4];
        let mut harness = ControllerHarness::new(4, policy(SHARDS, 2, 1));
        // The secondary is on another node than the primary.
        let members: Vec<_> = primaries_and_steps
            .into_iter()
            .map(|(primary, step)| (primary, (primary - 1 + step) % 4 + 1))
            .collect();
        create_shards(&mut harness, &members);
        prop_assert!(run_until_balanced(&mut harness, &nodes).is_empty());
        let (copies, primaries) = count_replicas(&harness, &nodes);
        let spread = |counts: &[usize]| counts.iter().max().unwrap() - counts.iter().min().unwrap();
        prop_assert!(spread(&copies) < 2, "copies {copies:?}");
        prop_assert!(spread(&primaries) <= 2, "primaries {primaries:?}");
    }
}
