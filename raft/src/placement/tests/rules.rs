//! Tests of the single rules for changes of the placement.

use super::{apply_successfully, policy, region, registered_node, replica};
use crate::placement::{
    Placement, PlacementCommand, PlacementOutcome, ShardChange, ShardUpdate,
    command::PlacementError, state::OPERATOR_CHANGES,
};
use proto::{
    format::ClusterFormat,
    id::{Epoch, Incarnation, NodeId, ProcessRunId, ReplicaId, ShardId, StoreId},
    request::RequestId,
    state_machine::{IdempotencyKey, StateMachine, VersionedCommand},
};

const SHARD: ShardId = ShardId(0);

fn change(expected: Option<(u32, u32)>, change: ShardChange) -> PlacementCommand {
    let expected = expected.map(|(incarnation, epoch)| (Incarnation(incarnation), Epoch(epoch)));
    PlacementCommand::Change { shard: SHARD, expected, change }
}

/// Three nodes. Shard 0 is on nodes 1 and 2, with its primary on node 1, at incarnation 1 and epoch
/// 1.
fn placement_with_shard(copies: u8, min_in_sync: u8) -> Placement {
    let mut placement = region(3, policy(4, copies, min_in_sync));
    let members = [replica(1, 101), replica(2, 102)].into();
    let shard_change =
        ShardChange::Create { primary: replica(1, 101), process_run: ProcessRunId(201), members };
    apply_successfully(&mut placement, change(None, shard_change));
    placement
}

fn check_refused(placement: &Placement, command: PlacementCommand, refusal: PlacementError) {
    let mut after = placement.clone();
    match after.apply(command) {
        PlacementOutcome::Refused { refusal: actual, .. } => assert_eq!(actual, refusal),
        PlacementOutcome::Done { .. } => {
            panic!("the command succeeded, but {refusal:?} was expected")
        }
    }
    assert_eq!(after, *placement);
}

fn promote(node: u64, process_run: u64, removed: &[ReplicaId]) -> ShardChange {
    ShardChange::Promote {
        new_primary: replica(node, 100 + node),
        process_run: ProcessRunId(process_run),
        removed: removed.iter().copied().collect(),
    }
}

#[test]
fn refused_change_does_not_prevent_the_others_of_a_command() {
    let mut placement = region(3, policy(4, 2, 1));
    let create = |shard| ShardUpdate {
        committed: proto::id::Position(0),
        shard: ShardId(shard),
        expected: None,
        change: ShardChange::Create {
            primary: replica(1, 101),
            process_run: ProcessRunId(201),
            members: [replica(1, 101), replica(2, 102)].into(),
        },
    };
    let changes = [0, 0, 9, 1].map(create).into();
    let revision = placement.revision;
    apply_successfully(&mut placement, PlacementCommand::ChangeMany { changes });
    let shards: Vec<ShardId> = placement.shards.keys().copied().collect();
    assert_eq!(shards, [ShardId(0), ShardId(1)]);
    assert_eq!(placement.revision.0, revision.0 + 1);
}

#[test]
fn change_for_another_configuration_is_refused() {
    let placement = placement_with_shard(2, 1);
    let shrink = ShardChange::Shrink { leaver: replica(2, 102) };
    for expected in [None, Some((1, 2)), Some((2, 1)), Some((1, 0))] {
        check_refused(
            &placement,
            change(expected, shrink.clone()),
            PlacementError::ConfigurationChanged,
        );
    }
    let mut after = placement.clone();
    apply_successfully(&mut after, change(Some((1, 1)), shrink.clone()));
    check_refused(&after, change(Some((1, 1)), shrink), PlacementError::ConfigurationChanged);
}

#[test]
fn only_a_member_with_its_present_store_and_run_is_promoted() {
    let mut placement = placement_with_shard(2, 1);
    let outsider = promote(3, 203, &[]);
    check_refused(
        &placement,
        change(Some((1, 1)), outsider),
        PlacementError::NotInSync(replica(3, 103)),
    );
    let old_run = promote(2, 999, &[]);
    check_refused(
        &placement,
        change(Some((1, 1)), old_run),
        PlacementError::NotCurrent(replica(2, 102)),
    );
    apply_successfully(
        &mut placement,
        PlacementCommand::Register(registered_node(2, 502, 302, "z2")),
    );
    let retired_store = promote(2, 302, &[]);
    check_refused(
        &placement,
        change(Some((1, 1)), retired_store),
        PlacementError::StoreRetired(StoreId(102)),
    );
    let new_disk = ShardChange::Promote {
        new_primary: replica(2, 502),
        process_run: ProcessRunId(302),
        removed: [].into(),
    };
    check_refused(
        &placement,
        change(Some((1, 1)), new_disk),
        PlacementError::NotInSync(replica(2, 502)),
    );
}

#[test]
fn restarted_primary_gets_a_new_epoch_once() {
    let mut placement = placement_with_shard(2, 1);
    let restart = |process_run| ShardChange::Restart { process_run: ProcessRunId(process_run) };
    check_refused(&placement, change(Some((1, 1)), restart(201)), PlacementError::SameProcessRun);
    apply_successfully(
        &mut placement,
        PlacementCommand::Register(registered_node(1, 101, 301, "z1")),
    );
    apply_successfully(&mut placement, change(Some((1, 1)), restart(301)));
    let config = &placement.shards[&SHARD];
    assert_eq!(
        (config.epoch, config.process_run, config.primary),
        (Epoch(2), ProcessRunId(301), replica(1, 101))
    );
    check_refused(
        &placement,
        change(Some((1, 2)), restart(201)),
        PlacementError::NotCurrent(replica(1, 101)),
    );
}

#[test]
fn in_sync_set_keeps_its_minimum_and_its_primary() {
    let placement = placement_with_shard(3, 2);
    let too_few = PlacementError::TooFewInSync { remaining: 1, min_in_sync: 2 };
    check_refused(
        &placement,
        change(Some((1, 1)), ShardChange::Shrink { leaver: replica(2, 102) }),
        too_few.clone(),
    );
    check_refused(&placement, change(Some((1, 1)), promote(2, 202, &[replica(1, 101)])), too_few);
    let primary = ShardChange::Shrink { leaver: replica(1, 101) };
    check_refused(&placement, change(Some((1, 1)), primary), PlacementError::IsPrimary);
}

#[test]
fn joiner_becomes_a_member_only_if_added_before_and_not_wiped() {
    let mut placement = placement_with_shard(3, 1);
    let joiner = replica(3, 103);
    let grow = ShardChange::Grow { joiner };
    check_refused(
        &placement,
        change(Some((1, 1)), grow.clone()),
        PlacementError::NotJoining(joiner),
    );
    apply_successfully(&mut placement, change(Some((1, 1)), ShardChange::AddJoiner { joiner }));
    assert_eq!(placement.shards[&SHARD].epoch, Epoch(1), "a new joiner changes no epoch");
    let mut wiped = placement.clone();
    apply_successfully(&mut wiped, PlacementCommand::Register(registered_node(3, 503, 303, "z3")));
    check_refused(
        &wiped,
        change(Some((1, 1)), grow.clone()),
        PlacementError::StoreRetired(StoreId(103)),
    );
    apply_successfully(&mut placement, change(Some((1, 1)), grow));
    let config = &placement.shards[&SHARD];
    assert_eq!((config.epoch, config.in_sync.len(), config.joining.len()), (Epoch(2), 3, 0));
}

#[test]
fn retired_store_cannot_register_again() {
    let mut placement = placement_with_shard(2, 1);
    apply_successfully(
        &mut placement,
        PlacementCommand::Register(registered_node(2, 502, 302, "z2")),
    );
    let registration = PlacementCommand::Register(registered_node(2, 102, 303, "z2"));
    check_refused(&placement, registration, PlacementError::StoreRetired(StoreId(102)));
}

#[test]
fn accepted_loss_starts_an_incarnation_and_retires_the_lost_stores() {
    let mut placement = placement_with_shard(2, 1);
    let accept = ShardChange::AcceptLoss {
        kept_stores: [].into(),
        survivor: replica(3, 103),
        process_run: ProcessRunId(203),
    };
    apply_successfully(&mut placement, change(Some((1, 1)), accept));
    let config = &placement.shards[&SHARD];
    assert_eq!(
        (config.incarnation, config.epoch, config.primary),
        (Incarnation(2), Epoch(2), replica(3, 103))
    );
    assert_eq!(config.in_sync.len(), 1);
    assert_eq!(placement.retired_stores, [StoreId(101), StoreId(102)].into());
}

#[test]
fn node_is_removed_only_if_no_shard_needs_it() {
    let mut placement = placement_with_shard(2, 1);
    let needed = PlacementError::StillNeeded { node: NodeId(2), shard: SHARD };
    check_refused(&placement, PlacementCommand::Remove { node: NodeId(2) }, needed);
    apply_successfully(&mut placement, PlacementCommand::Remove { node: NodeId(3) });
    assert!(placement.retired_stores.contains(&StoreId(103)));
}

#[test]
fn removed_node_cannot_register_again_with_another_store_or_none() {
    use proto::state_machine::StateMachine as _;
    let mut placement = placement_with_shard(2, 1);
    apply_successfully(&mut placement, PlacementCommand::Remove { node: NodeId(3) });
    let entries = Placement::default()
        .changes_to(&placement)
        .into_iter()
        .map(|(key, value)| (key, value.unwrap()))
        .collect();
    let reloaded = Placement::from_entries(&entries).unwrap();
    for store in [Some(StoreId(503)), None] {
        let mut node = registered_node(3, 503, 303, "z3");
        node.store = store;
        check_refused(
            &reloaded,
            PlacementCommand::Register(node),
            PlacementError::NodeRemoved(NodeId(3)),
        );
    }
}

#[test]
fn repeated_request_of_an_operator_is_carried_out_once() {
    let mut placement = placement_with_shard(2, 1);
    let key = IdempotencyKey { request_id: RequestId::from_parts(1_700_000_000_000, 1), digest: 7 };
    let drain =
        |draining| PlacementCommand::Drain { node: NodeId(3), draining, fewer_copies: false };
    let request = drain(true).with_key(Some(key));
    let first = placement.apply(PlacementCommand::decode(&request.encode()).unwrap());
    apply_successfully(&mut placement, drain(false));
    let before = placement.clone();
    let mut replica = Placement::from_entries(&placement.entries()).unwrap();
    assert_eq!(replica.apply(request), first);
    assert_eq!(replica, before, "the drain stays cancelled");
    let other_request = IdempotencyKey { digest: 8, ..key };
    let outcome = replica.apply(drain(true).with_key(Some(other_request)));
    assert!(
        matches!(
            outcome,
            PlacementOutcome::Refused { refusal: PlacementError::RequestIdReused(_), .. }
        ),
        "{outcome:?}"
    );
}

#[test]
fn operators_changes_are_recognized_up_to_a_limit() {
    let mut placement = placement_with_shard(2, 1);
    for number in 0..=OPERATOR_CHANGES {
        let key = IdempotencyKey {
            request_id: RequestId::from_parts(1_700_000_000_000, number as u128),
            digest: 7,
        };
        let drain = PlacementCommand::Drain {
            node: NodeId(3),
            draining: number % 2 == 0,
            fewer_copies: false,
        };
        apply_successfully(&mut placement, drain.with_key(Some(key)));
    }
    assert_eq!(placement.operator_changes.len(), OPERATOR_CHANGES);
    assert_eq!(Placement::from_entries(&placement.entries()).unwrap(), placement);
}

#[test]
fn restarted_member_is_another_replica_if_memory_counts_as_durable() {
    let mut by_process_run = policy(4, 2, 1);
    by_process_run.identified_by_process_run = true;
    let mut placement = region(2, by_process_run);
    let [first, second] = [1, 2].map(|node| placement.replica_of(NodeId(node)).unwrap());
    let shard_change = ShardChange::Create {
        primary: first,
        process_run: ProcessRunId(201),
        members: [first, second].into(),
    };
    apply_successfully(&mut placement, change(None, shard_change));
    apply_successfully(
        &mut placement,
        PlacementCommand::Register(registered_node(2, 102, 302, "z2")),
    );
    let promotion = ShardChange::Promote {
        new_primary: second,
        process_run: ProcessRunId(302),
        removed: [].into(),
    };
    check_refused(&placement, change(Some((1, 1)), promotion), PlacementError::NotCurrent(second));
}

#[test]
fn accepted_loss_retires_no_store_if_memory_counts_as_durable() {
    let mut by_process_run = policy(4, 2, 1);
    by_process_run.identified_by_process_run = true;
    let mut placement = region(2, by_process_run);
    let [first, second] = [1, 2].map(|node| placement.replica_of(NodeId(node)).unwrap());
    let shard_change = ShardChange::Create {
        primary: first,
        process_run: ProcessRunId(201),
        members: [first, second].into(),
    };
    apply_successfully(&mut placement, change(None, shard_change));
    for node in 1..=2 {
        let restarted = registered_node(node, 100 + node, 300 + node, &format!("z{node}"));
        apply_successfully(&mut placement, PlacementCommand::Register(restarted));
    }
    let survivor = placement.replica_of(NodeId(2)).unwrap();
    let process_run = ProcessRunId(302);
    apply_successfully(
        &mut placement,
        change(
            Some((1, 1)),
            ShardChange::AcceptLoss { kept_stores: [].into(), survivor, process_run },
        ),
    );
    let config = &placement.shards[&SHARD];
    assert_eq!(config.in_sync, [survivor].into());
    assert!(placement.retired_stores.is_empty());
    assert!(placement.is_current(placement.replica_of(NodeId(1)).unwrap()));
}

#[test]
fn several_members_leave_together_or_not_at_all() {
    let three = |min_in_sync| {
        let mut placement = region(3, policy(4, 3, min_in_sync));
        let shard_change = ShardChange::Create {
            primary: replica(1, 101),
            process_run: ProcessRunId(201),
            members: (1..=3).map(|node| replica(node, 100 + node)).collect(),
        };
        apply_successfully(&mut placement, change(None, shard_change));
        placement
    };
    let mut placement = three(1);
    let leave = |leavers: &[u64]| ShardChange::Leave {
        leavers: leavers.iter().map(|node| replica(*node, 100 + node)).collect(),
    };
    let primary = PlacementError::IsPrimary;
    check_refused(&placement, change(Some((1, 1)), leave(&[1, 2])), primary);
    let error = PlacementError::NotInSync(replica(4, 104));
    check_refused(&placement, change(Some((1, 1)), leave(&[2, 4])), error);
    apply_successfully(&mut placement, change(Some((1, 1)), leave(&[2, 3])));
    let config = &placement.shards[&SHARD];
    assert_eq!(config.in_sync, [replica(1, 101)].into());
    assert_eq!(config.epoch, Epoch(2));
    let few = PlacementError::TooFewInSync { remaining: 1, min_in_sync: 2 };
    check_refused(&three(2), change(Some((1, 1)), leave(&[2, 3])), few);
}

#[test]
fn rebuilt_group_places_shards_in_higher_incarnations() {
    let mut rebuilt = policy(4, 2, 1);
    rebuilt.group_number = 2;
    let mut placement = region(1, rebuilt);
    let shard_change = ShardChange::Create {
        primary: replica(1, 101),
        process_run: ProcessRunId(201),
        members: [replica(1, 101)].into(),
    };
    apply_successfully(&mut placement, change(None, shard_change));
    assert!(placement.shards[&SHARD].incarnation > Incarnation(1 << 15));
}

#[test]
fn state_entries_and_commands_round_trip() {
    let placement = placement_with_shard(3, 1);
    assert_eq!(Placement::from_entries(&placement.entries()).unwrap(), placement);
    let mut after = placement.clone();
    apply_successfully(
        &mut after,
        change(Some((1, 1)), ShardChange::AddJoiner { joiner: replica(3, 103) }),
    );
    let changes = placement.changes_to(&after);
    let keys: Vec<_> = changes.iter().map(|(key, _)| key.as_str()).collect();
    assert_eq!(keys, ["head", "shard/00000000000000000000"], "a small change writes few entries");
    let command = change(Some((1, 1)), promote(2, 202, &[replica(1, 101)]));
    assert_eq!(PlacementCommand::decode(&command.encode()).unwrap(), command);
}

#[test]
fn primary_invalidates_its_earlier_proposals_with_a_new_epoch() {
    let mut placement = placement_with_shard(2, 1);
    let renew = |process_run| ShardChange::Renew { process_run: ProcessRunId(process_run) };
    apply_successfully(&mut placement, change(Some((1, 1)), renew(201)));
    assert_eq!(placement.shards[&SHARD].epoch, Epoch(2));
    assert_eq!(placement.shards[&SHARD].in_sync.len(), 2);
    let shrink = ShardChange::Shrink { leaver: replica(2, 102) };
    check_refused(&placement, change(Some((1, 1)), shrink), PlacementError::ConfigurationChanged);
    let primary = replica(1, 101);
    check_refused(
        &placement,
        change(Some((1, 2)), renew(999)),
        PlacementError::NotCurrent(primary),
    );
}

#[test]
fn registration_from_an_outdated_state_is_refused() {
    let mut placement = placement_with_shard(2, 1);
    let register = |previous, process_run| PlacementCommand::RegisterAfter {
        previous: Some(ProcessRunId(previous)),
        node: crate::placement::RegisteredNode {
            process_run: ProcessRunId(process_run),
            ..(*placement_with_shard(2, 1).nodes[&NodeId(1)]).clone()
        },
    };
    apply_successfully(&mut placement, register(201, 301));
    let refusal = PlacementError::RegistrationChanged(NodeId(1));
    check_refused(&placement, register(201, 401), refusal);
}

#[test]
fn shard_of_an_abandoned_primary_continues_in_a_new_incarnation() {
    let mut placement = placement_with_shard(2, 1);
    let nodes = [NodeId(1)].into();
    apply_successfully(&mut placement, PlacementCommand::AbandonNodes { nodes });
    let config = &placement.shards[&SHARD];
    assert_eq!(config.incarnation, Incarnation(2));
    assert_eq!(config.in_sync, [replica(2, 102)].into());
    assert_eq!(config.primary, replica(2, 102));
    assert!(!placement.is_current(replica(1, 101)));
}

#[test]
fn departed_gateway_is_listed_until_it_returns_or_is_forgotten() {
    let mut placement = placement_with_shard(2, 1);
    let node = NodeId(9);
    let mut gateway = registered_node(9, 0, 209, "z1");
    (gateway.store, gateway.can_vote) = (None, false);
    let departure = PlacementCommand::Depart { node, process_run: gateway.process_run };
    assert_eq!(departure.required_format(), ClusterFormat::SAFE_DEFAULTS);
    let mut revisions = Vec::new();
    for _ in 0..2 {
        apply_successfully(&mut placement, PlacementCommand::Register(gateway.clone()));
        assert!(placement.departed_gateways.is_empty());
        apply_successfully(&mut placement, departure.clone());
        assert!(!placement.nodes.contains_key(&node));
        revisions.push(placement.departed_gateways[&node]);
    }
    assert_ne!(revisions[0], revisions[1], "the second absence is counted anew");
    assert_eq!(Placement::from_entries(&placement.entries()).unwrap(), placement);
    apply_successfully(&mut placement, PlacementCommand::ForgetDeparture { node });
    assert!(placement.departed_gateways.is_empty());
}
