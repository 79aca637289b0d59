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
