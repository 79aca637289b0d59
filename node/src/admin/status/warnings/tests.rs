//! Tests of the warnings of `atoll status`.

use super::*;
use crate::admin::test_fixtures::{region, replica};
use proto::id::ProcessRunId;
use std::sync::Arc;

/// A region with two shards; `shards` lists the nodes of each, the primary first. The nodes in
/// `joining` join every shard.
fn placement(members: u64, shards: &[&[u64]], joining: &[u64]) -> Placement {
    let mut placement = region(members, shards);
    for config in placement.shards.values_mut() {
        Arc::make_mut(config).joining = joining.iter().map(|node| replica(*node)).collect();
    }
    placement.policy.as_mut().unwrap().shards = 2;
    placement
}

/// A node whose disk is nearly full.
const FULL_NODE: u64 = 4;

fn group(voters: &[u64], has_leader: bool) -> Vec<GroupHealth> {
    let voters = voters.iter().copied().map(NodeId).collect();
    vec![GroupHealth {
        name: "region eu".into(),
        has_leader,
        voters,
        impact: "no primary is replaced",
    }]
}

fn inputs<'a>(
    placement: &'a Placement,
    groups: Vec<GroupHealth>,
    alive: &[u64],
) -> WarningInputs<'a> {
    WarningInputs {
        region: "eu",
        placement,
        is_single_server: false,
        groups,
        global_voters_by_region: BTreeMap::new(),
        alive: alive.iter().copied().map(NodeId).collect(),
        nearly_full: placement.nodes.keys().copied().filter(|node| node.0 == FULL_NODE).collect(),
        usages: alive.iter().map(|node| (NodeId(*node), NodeUsage::default())).collect(),
        storage_quotas: StorageQuotaCheck::default(),
        unvalidated: BTreeSet::new(),
        region_notes: Vec::new(),
        blocked_streams: Vec::new(),
        remote_nodes: BTreeMap::from([(NodeId(70), "us/us-1".into())]),
        wrong_clocks: BTreeSet::new(),
        unreadable_shards: 0,
        corrupt_rows: 0,
    }
}

#[track_caller]
fn check(placement: &Placement, groups: Vec<GroupHealth>, alive: &[u64], expected: &[&str]) {
    assert_eq!(warnings(&inputs(placement, groups, alive)), expected);
}

#[test]
fn zone_with_a_whole_copy_on_fewer_nodes_is_named() {
    let check_zones = |zones: &str| {
        let mut placement = placement(zones.len() as u64, &[&[1, 2], &[2, 1]], &[]);
        for (member, zone) in placement.nodes.values_mut().zip(zones.chars()) {
            Arc::make_mut(member).zone = zone.into();
        }
        inputs(&placement, Vec::new(), &[]).check_zones()
    };
    assert!(check_zones("aba").unwrap().starts_with("zone b stores all shards"));
    assert_eq!(["abab", "aaa", "abca"].map(check_zones), [None, None, None]);
}

#[test]
fn running_nodes_that_cannot_reach_each_other_are_named_once() {
    let placement = placement(3, &[&[1, 2], &[2, 1]], &[]);
    let mut inputs = inputs(&placement, Vec::new(), &[1, 2]);
    for (node, unreachable) in [(1, [2, 3]), (2, [1, 3])] {
        let usage = inputs.usages.get_mut(&NodeId(node)).unwrap();
        usage.unreachable_nodes = unreachable.map(NodeId).into();
    }
    assert_eq!(
        warnings(&inputs),
        [
            "eu-3 is not reachable",
            "eu-1 and eu-2 cannot reach each other, although both run: writes through one to shards of the other fail; check the network and the firewalls between their peer addresses",
        ]
    );
}

#[test]
fn restarted_replica_names_the_member_that_it_waits_for() {
    let placement = placement(3, &[&[1, 2], &[1, 3]], &[]);
    let mut inputs = inputs(&placement, Vec::new(), &[1, 3]);
    inputs.unvalidated = [(ShardId(0), NodeId(1)), (ShardId(1), NodeId(1))].into();
    assert_eq!(
        warnings(&inputs),
        [
            "1 shard is unavailable until a restarted replica is known to have all acknowledged writes: start eu-2; if that is impossible, `atoll recover --region eu` shows what may be lost",
            "eu-2 is not reachable",
        ]
    );
}

#[test]
fn fully_replicated_region_has_no_warnings() {
    let fully_replicated = placement(3, &[&[1, 2], &[3, 1]], &[]);
    check(&fully_replicated, group(&[1, 2, 3], true), &[1, 2, 3], &[]);
}

#[test]
fn region_whose_loss_would_cost_the_global_majority_is_named() {
    let placement = placement(3, &[&[1, 2], &[3, 1]], &[]);
    let warn = |voters: &[usize]| {
        let mut inputs = inputs(&placement, Vec::new(), &[1, 2, 3]);
        let names = ["eu", "us", "ap"].map(String::from).into_iter();
        inputs.global_voters_by_region = names.zip(voters.iter().copied()).collect();
        warnings(&inputs)
    };
    assert_eq!(
        warn(&[2, 1]),
        [
            "global: region eu has 2 of 3 voters; without it, definitions, tokens and regions cannot be changed. With two regions this cannot be avoided: add a third region with a node with role voter. If the region is lost for good, run `atoll recover --group global --accept-loss` in another one"
        ]
    );
    assert!(warn(&[1, 2, 0])[0].contains("region us has 2 of 3 voters"));
    assert!(warn(&[3, 1, 1])[0].contains("Start a node with role voter in each region"));
    assert_eq!(warn(&[2, 2]).len(), 2);
    for safe in [&[3][..], &[1, 1, 1], &[2, 2, 1], &[0, 0]] {
        assert_eq!(warn(safe), [""; 0], "{safe:?}");
    }
}

#[test]
fn node_without_disk_space_is_named() {
    check(
        &placement(FULL_NODE, &[&[1, 2], &[3, 4]], &[]),
        group(&[1, 2, 3], true),
        &[1, 2, 3, 4],
        &[
            "eu-4 is nearly full: writes to shards with an in-sync replica there are refused with NEARLY_FULL; delete other files on the disk, add nodes or disk space, or raise store.max_bytes",
        ],
    );
}

#[test]
fn shards_whose_in_sync_nodes_all_restarted_are_reported() {
    let mut placement = placement(2, &[&[1, 2], &[2, 1]], &[]);
    if let Some(policy) = &mut placement.policy {
        policy.identified_by_process_run = true;
    }
    for (shard, process_runs) in [(0, [1, 77]), (1, [77, 78])] {
        let config = placement.shards.get_mut(&ShardId(shard)).unwrap();
        let replica_of_run = |node: u64| ReplicaId {
            process_run: Some(ProcessRunId(process_runs[usize::from(node == 2)])),
            ..replica(node)
        };
        let config = Arc::make_mut(config);
        config.in_sync = [replica_of_run(1), replica_of_run(2)].into();
        config.primary = replica_of_run(1);
    }
    check(
        &placement,
        group(&[1, 2, 3], true),
        &[1, 2],
        &[
            "1 shard is without a valid in-sync replica: durability is \"replicated\", and every node that held one has restarted. Writes and lookups of these shards are refused, and writes acknowledged less than store.sync_within before the restart may be lost. `atoll recover --region eu --accept-loss` continues with the longest remaining log",
        ],
    );
}

#[test]
fn single_node_region_gets_the_advice_to_add_nodes() {
    let single_node = placement(1, &[&[1], &[1]], &[]);
    check(
        &single_node,
        group(&[1], true),
        &[1],
        &[
            "region eu: only one voter; while it is unreachable, no primary is replaced. Three voters tolerate the loss of one: add two nodes with role voter",
            "2 shards are in sync only on eu-1: if its disk fails, acknowledged data is lost",
            "2 copies of each shard are configured, but only 1 node holds rows: start more nodes with role node",
        ],
    );
}

#[test]
fn single_server_gets_no_advice_to_add_nodes_until_another_node_joins() {
    let warnings_with = |nodes: &[u64]| {
        let placement = placement(nodes.len() as u64, &[&[1], &[1]], &[]);
        let inputs = inputs(&placement, group(&[1], true), nodes);
        warnings(&WarningInputs { is_single_server: true, ..inputs })
    };
    assert_eq!(warnings_with(&[1]), Vec::<String>::new());
    assert_eq!(warnings_with(&[1, 2]).len(), 2);
}

#[test]
fn warnings_name_what_lost_nodes_affect() {
    let two_nodes_lost = placement(3, &[&[2, 1], &[3]], &[1]);
    check(
        &two_nodes_lost,
        group(&[1, 2, 3], true),
        &[1],
        &[
            "1 shard is without a reachable in-sync replica: start eu-3, whose disks have the acknowledged data. Only if those are lost for good, run `atoll recover --region eu`",
            "1 shard is without a reachable primary: eu-2 does not answer, and writes are delayed until another replica is promoted",
            "region eu: eu-2, eu-3 of its 3 voters cannot be reached; if one more fails, no primary is replaced",
            "eu-2, eu-3 are not reachable",
            "1 shard is in sync only on eu-3 (another replica of 1 is being created): if its disk fails, acknowledged data is lost",
        ],
    );
    let leaderless = placement(2, &[&[1, 2]], &[]);
    check(
        &leaderless,
        group(&[1, 2], false),
        &[1, 2],
        &[
            "1 shard is not placed yet: writes to them are delayed",
            "region eu: no leader is known; until a majority of eu-1, eu-2 answers, no primary is replaced. Only if they are lost for good, run `atoll recover --group` before any other recovery",
        ],
    );
    let fully_replicated = placement(2, &[&[1, 2], &[2, 1]], &[]);
    check(
        &fully_replicated,
        group(&[], false),
        &[1, 2],
        &[
            "region eu: no leader is known; until a majority of its voters answers, no primary is replaced. Only if they are lost for good, run `atoll recover --group` before any other recovery",
        ],
    );
}

#[test]
fn nobody_is_told_to_start_a_node_whose_store_is_retired() {
    let mut placement = placement(3, &[&[2, 3], &[1, 2]], &[]);
    placement.retired_stores.extend([2, 3].map(|node| replica(node).store));
    check(
        &placement,
        Vec::new(),
        &[1],
        &[
            "1 shard is in sync only on retired stores, which can never return: run `atoll recover --region eu`",
            "eu-2, eu-3 are not reachable",
        ],
    );
}
