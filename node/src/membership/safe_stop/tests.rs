use super::*;
use crate::admin::test_fixtures::region;

const STAYING: Intention = Intention { is_leaving: false, has_leader: [true; 2] };

/// Three copies of which two must be in sync.
fn three_copies(members: u64, shards: &[&[u64]]) -> Placement {
    let mut placement = region(members, shards);
    let policy = placement.policy.as_mut().unwrap();
    policy.copies = 3;
    policy.min_in_sync = 2;
    placement
}

/// Node 1 wants to stop. Nodes 1 to 3 vote, and all others answer.
fn healthy(placement: &Placement) -> Situation<'_> {
    let others = || placement.nodes.keys().copied().filter(|node| *node != NodeId(1));
    let voters: BTreeSet<_> = placement.nodes.keys().copied().take(3).collect();
    Situation {
        me: NodeId(1),
        waited: Duration::ZERO,
        placement,
        voters: [voters.clone(), voters],
        intentions: others().map(|node| (node, STAYING)).collect(),
        validated: others().map(|node| (node, placement.shards_of(node).collect())).collect(),
    }
}

#[test]
fn node_of_a_healthy_region_may_stop() {
    for placement in [three_copies(3, &[&[1, 2, 3]]), region(2, &[&[1, 2]]), region(1, &[&[1]])] {
        assert_eq!(healthy(&placement).find_obstacle(), None);
    }
}

#[test]
fn replica_that_is_down_leaving_unchecked_or_out_of_sync_does_not_count() {
    let placement = three_copies(5, &[&[1, 4, 5]]);
    let faults: [fn(&mut Situation<'_>); 3] = [
        |state| state.intentions.retain(|node, _| *node != NodeId(4)),
        |state| state.intentions.get_mut(&NodeId(4)).unwrap().is_leaving = true,
        |state| state.validated.get_mut(&NodeId(4)).unwrap().clear(),
    ];
    for fault in faults {
        let mut situation = healthy(&placement);
        fault(&mut situation);
        assert!(situation.find_obstacle().unwrap().contains("too few other replicas"));
    }
    assert!(healthy(&three_copies(5, &[&[1, 4]])).has_needed_replica());
    assert!(!healthy(&three_copies(5, &[&[4, 5]])).has_needed_replica());
}

#[test]
fn voter_waits_only_while_it_makes_the_majority() {
    let placement = three_copies(3, &[]);
    let mut situation = healthy(&placement);
    situation.intentions.get_mut(&NodeId(2)).unwrap().has_leader[1] = false;
    assert!(situation.find_obstacle().unwrap().contains("global Raft group"));
    situation.intentions.remove(&NodeId(2));
    assert!(situation.find_obstacle().unwrap().contains("region's Raft group"));
    situation.intentions.remove(&NodeId(3));
    assert_eq!(situation.find_obstacle(), None);
}

#[test]
fn voters_that_all_want_to_stop_hold_each_other() {
    let placement = three_copies(3, &[]);
    let mut situation = healthy(&placement);
    situation.intentions.values_mut().for_each(|intention| intention.is_leaving = true);
    assert!(situation.has_needed_vote(0));
}

#[test]
fn only_voter_waits_for_a_group_that_can_grow() {
    for (members, waits) in [(2, false), (3, true)] {
        let placement = region(members, &[]);
        let mut situation = healthy(&placement);
        situation.voters[0] = BTreeSet::from([NodeId(1)]);
        assert_eq!(situation.has_needed_vote(0), waits);
    }
}

#[test]
fn voter_waits_only_briefly_for_another_region_but_always_for_its_own() {
    let placement = three_copies(3, &[]);
    let mut situation = healthy(&placement);
    let of_other_region = NodeId(9);
    situation.voters[1] = [NodeId(1), NodeId(2), of_other_region].into();
    assert!(situation.has_needed_vote(1));
    situation.waited = OTHER_REGION_PATIENCE;
    assert!(!situation.has_needed_vote(1));

    situation.intentions.insert(of_other_region, STAYING);
    situation.intentions.remove(&NodeId(2));
    assert!(situation.has_needed_vote(1));
}
