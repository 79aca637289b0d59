//! Plans node commands on small regions and checks the steps and errors that the operator reads.

use super::*;
use crate::admin::test_fixtures::{region as placement, replica};
use proto::id::StoreId;
use std::sync::Arc;

fn plan(
    placement: &Placement,
    alive: &[u64],
    node: u64,
    action: NodeAction,
) -> Result<NodeActionPlan, RequestError> {
    let voters: BTreeSet<NodeId> = [1, 2, 3].map(NodeId).into();
    let region = RegionSnapshot {
        usages: BTreeMap::new(),
        placement,
        voters: voters.clone(),
        global_voters: voters,
        alive: alive.iter().copied().map(NodeId).collect(),
    };
    region.plan(NodeId(node), action)
}

#[track_caller]
fn check_refused(result: Result<NodeActionPlan, RequestError>, expected: &str) {
    let error = result.expect_err("the command is refused");
    assert_eq!(error.reason, ErrorReason::StillNeeded);
    assert!(error.message.contains(expected), "{}", error.message);
}

#[test]
fn drain_lists_the_steps_of_every_shard_and_voter() {
    let region = placement(4, &[&[1, 2], &[3, 1], &[2, 3]]);
    let planned = plan(&region, &[1, 2, 3, 4], 1, NodeAction::Drain).unwrap();
    assert_eq!(
        planned.steps,
        [
            "shard 0: eu-2 becomes primary; a replica is created on eu-4; eu-4 is in sync; the replica on eu-1 is removed",
            "shard 1: a replica is created on eu-4; eu-4 is in sync; the replica on eu-1 is removed",
            "the region's voters are eu-2, eu-3, eu-4",
            "eu-1 is drained: you can stop its process",
        ]
    );
    assert!(planned.notes.is_empty(), "{:?}", planned.notes);
}

#[test]
fn drain_without_capacity_is_refused_unless_fewer_copies_are_accepted() {
    let region = placement(2, &[&[1, 2], &[2, 1]]);
    let node_action_plan = plan(&region, &[1, 2], 1, NodeAction::Drain);
    check_refused(
        node_action_plan,
        "shards 0, 1 would remain on it, because each shard needs 2 copies and only 1 other node can",
    );
    let planned = plan(&region, &[1, 2], 1, NodeAction::DrainToFewerCopies).unwrap();
    assert_eq!(planned.steps[1], "shard 1: the replica on eu-1 is removed");
    assert!(planned.notes[0].contains("1 node would remain"), "{:?}", planned.notes);
    let single_node = placement(1, &[&[1]]);
    let node_action_plan = plan(&single_node, &[1], 1, NodeAction::DrainToFewerCopies);
    check_refused(node_action_plan, "0 other nodes can hold copies");
    let unreachable = plan(&region, &[2], 1, NodeAction::Drain);
    check_refused(unreachable, "not reachable");
}

#[test]
fn removal_is_refused_while_shards_need_the_node() {
    let region = placement(3, &[&[3], &[1, 2], &[3]]);
    check_refused(
        plan(&region, &[1, 2], 3, NodeAction::Remove),
        "eu-3 holds the only in-sync replica of shards 0, 2: acknowledged writes would be lost",
    );
    let still_in_sync = placement(3, &[&[1, 3], &[1, 2]]);
    check_refused(
        plan(&still_in_sync, &[1, 2], 3, NodeAction::Remove),
        "eu-3 still counts as a replica of shard 0",
    );
    check_refused(
        plan(&still_in_sync, &[1, 2, 3], 3, NodeAction::Remove),
        "eu-3 is running and holds 1 shard; drain it first",
    );
}

#[test]
fn removing_a_lost_node_removes_its_vote_and_retires_its_store() {
    let region = placement(3, &[&[1, 2], &[2, 1]]);
    let planned = plan(&region, &[1, 2], 3, NodeAction::Remove).unwrap();
    assert_eq!(planned.command, PlacementCommand::Remove { node: NodeId(3) });
    let store = StoreId(3);
    assert_eq!(
        planned.steps,
        [
            "the region's voters are eu-1, eu-2".to_owned(),
            "eu-3 is no longer a voter of the global group".to_owned(),
            format!("store {store} is retired: its data never counts as a replica again"),
            "eu-3 is no longer a member of the region".to_owned(),
        ]
    );
}

#[test]
fn lost_or_drained_node_is_removed_although_a_replica_was_being_copied_to_it() {
    let mut region = placement(3, &[&[1, 2], &[2, 1]]);
    let config = Arc::make_mut(region.shards.get_mut(&ShardId(1)).unwrap());
    config.joining.insert(replica(3));
    check_refused(plan(&region, &[1, 2, 3], 3, NodeAction::Remove), "drain it first");
    let planned = plan(&region, &[1, 2], 3, NodeAction::Remove).unwrap();
    Arc::make_mut(region.nodes.get_mut(&NodeId(3)).unwrap()).draining = true;
    let drained = plan(&region, &[1, 2, 3], 3, NodeAction::Remove).unwrap();
    assert_eq!(drained.preparation, planned.preparation);
    region.apply(planned.preparation.unwrap());
    region.apply(planned.command);
    assert!(!region.nodes.contains_key(&NodeId(3)));
    assert_eq!(region.shards[&ShardId(1)].in_sync.len(), 2);
}

#[test]
fn node_is_found_by_id_or_unique_name() {
    let mut placement = placement(3, &[&[1, 2]]);
    let mut same_name = RegisteredNode::clone(&placement.nodes[&NodeId(3)]);
    same_name.name = "eu-2".into();
    placement.nodes.insert(NodeId(3), Arc::new(same_name));
    let region = RegionSnapshot {
        usages: BTreeMap::new(),
        placement: &placement,
        voters: BTreeSet::new(),
        global_voters: BTreeSet::new(),
        alive: BTreeSet::new(),
    };
    assert_eq!(region.find_node("eu-1"), Ok(NodeId(1)));
    assert_eq!(region.find_node(&NodeId(3).to_string()), Ok(NodeId(3)));
    let several = region.find_node("eu-2").unwrap_err();
    assert!(several.message.contains("several nodes are named"), "{several}");
    assert_eq!(region.find_node("us-1").unwrap_err().reason, ErrorReason::UnknownNode);
}

#[test]
fn long_shard_lists_are_abbreviated() {
    let all: Vec<ShardId> = (0..20).map(ShardId).collect();
    assert_eq!(format_shards(&all[..1]), "shard 0");
    assert!(format_shards(&all).ends_with("10, 11 and 8 more"), "{}", format_shards(&all));
}

#[test]
fn only_voter_is_not_removed_nor_drained_without_a_successor() {
    let mut placement = placement(3, &[&[2, 3]]);
    for (node, member) in &mut placement.nodes {
        let member = Arc::make_mut(member);
        member.can_vote = *node == NodeId(1);
        member.draining = *node == NodeId(1);
    }
    let region = |voters: &[u64], global_voters: &[u64]| RegionSnapshot {
        usages: BTreeMap::new(),
        placement: &placement,
        voters: voters.iter().copied().map(NodeId).collect(),
        global_voters: global_voters.iter().copied().map(NodeId).collect(),
        alive: [1, 2, 3].map(NodeId).into(),
    };
    for region in [region(&[1], &[2]), region(&[2], &[1])] {
        let removal = region.plan(NodeId(1), NodeAction::Remove);
        check_refused(removal, "eu-1 is the only voter of a Raft group");
    }
    let drain = region(&[1], &[1]).plan(NodeId(1), NodeAction::Drain);
    check_refused(drain, "first start another node with the role `voter`");
}

#[test]
fn drain_is_refused_if_its_shards_do_not_fit_on_the_node_that_gets_them() {
    let placement = placement(3, &[&[1, 2], &[1, 2], &[1, 3]]);
    let drain = |room_mebibytes: u64| {
        let usage = |room: u64| NodeUsage {
            live_bytes: 300 << 20,
            room_bytes: Some(room << 20),
            ..NodeUsage::default()
        };
        let nodes: BTreeSet<NodeId> = [1, 2, 3].map(NodeId).into();
        let region = RegionSnapshot {
            placement: &placement,
            usages: nodes.iter().copied().zip([0, 100, room_mebibytes].map(usage)).collect(),
            voters: nodes.clone(),
            global_voters: nodes.clone(),
            alive: nodes,
        };
        region.plan(NodeId(1), NodeAction::Drain)
    };
    check_refused(drain(199), "200 MiB of its rows would move to eu-3, which has room for 199 MiB");
    drain(200).unwrap();
}
