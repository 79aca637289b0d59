//! Tests the conversions between placements and replica sets.

use super::*;
use proto::id::{Epoch, Incarnation, StoreId};
use replication::{FencingToken, PrimaryId};

fn replica(node: u64) -> ReplicaId {
    ReplicaId { node: NodeId(node), store: StoreId(node), process_run: None }
}

fn check(process_run: u64, in_sync: &[u64], expected: &ShardChange) {
    let config = ShardConfig {
        committed: proto::id::Position(0),
        incarnation: Incarnation(1),
        epoch: Epoch(4),
        primary: replica(1),
        process_run: ProcessRunId(7),
        in_sync: [1, 2, 3].map(replica).into(),
        joining: BTreeSet::new(),
    };
    let member = |node: &u64| replica(*node);
    let proposal = ConfigProposal {
        expected: FencingToken { incarnation: Incarnation(1), epoch: Epoch(4) },
        primary: PrimaryId { node: NodeId(1), process_run: ProcessRunId(process_run) },
        in_sync: in_sync.iter().map(member).collect(),
    };
    assert_eq!(to_shard_change(&config, &proposal), *expected);
}

#[test]
fn proposal_of_primary_becomes_one_shard_change() {
    check(8, &[1, 2, 3], &ShardChange::Restart { process_run: ProcessRunId(8) });
    check(7, &[1, 2, 3, 4], &ShardChange::Grow { joiner: replica(4) });
    check(7, &[1, 3], &ShardChange::Shrink { leaver: replica(2) });
    let leavers = [2, 3].map(replica).into();
    check(7, &[1], &ShardChange::Leave { leavers });
    check(7, &[1, 2, 3], &ShardChange::Renew { process_run: ProcessRunId(7) });
}

#[test]
fn shard_is_new_only_for_a_process_that_had_registered_before_it_existed() {
    use crate::admin::test_fixtures::region;
    let before = region(3, &[&[1, 2]]);
    let after = region(3, &[&[1, 2], &[1, 2], &[1, 3]]);
    let find = |previous: &Placement, process_run| {
        find_created_shards(previous, &after, NodeId(2), ProcessRunId(process_run))
    };
    assert_eq!(find(&before, 2), [ShardId(1)]);
    assert_eq!(find(&before, 9), [], "an earlier process may have acknowledged entries");
    assert_eq!(find(&Placement::default(), 2), []);
}
