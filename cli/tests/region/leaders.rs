//! The leader of the region's Raft group stops while clients write. Followers that stop and return
//! do not make the group elect another leader.

use rustix::process::Signal;
use serde_json::{Value as Json, json};
use test_harness::{process::wait_for, single_region::SingleRegionCluster};

const ATTEMPTS: usize = 4;

/// The leader of the region's Raft group, and its term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Leadership {
    leader: usize,
    term: u64,
}

/// Returns the leadership as a node reports it, once the group has all voters and a leader.
fn read_leadership(cluster: &SingleRegionCluster, node: usize) -> Option<Leadership> {
    let status = cluster.run_command(node, &["status"]);
    let groups = status["groups"].as_array()?;
    let group = groups.iter().find(|group| group["group"] != "global")?;
    let leader = group["leader"].as_str()?.strip_prefix("eu-")?;
    let has_all_voters = group["voters"].as_array()?.len() == SingleRegionCluster::nodes().count();
    has_all_voters
        .then_some(Leadership { leader: leader.parse().ok()?, term: group["term"].as_u64()? })
}

/// Waits until all of these nodes report the same leadership, and it satisfies a condition.
fn wait_for_leadership(
    cluster: &SingleRegionCluster,
    nodes: &[usize],
    is_expected: impl Fn(Leadership) -> bool,
) -> Leadership {
    wait_for("the nodes to agree on the expected leader", || {
        let mut reported = nodes.iter().map(|node| read_leadership(cluster, *node));
        let first = reported.next().flatten()?;
        (is_expected(first) && reported.all(|other| other == Some(first))).then_some(first)
    })
}

fn write_through_all(cluster: &SingleRegionCluster, nodes: &[usize], round: i64) {
    for node in nodes {
        let rows: Vec<Json> = (0..32).map(|id| json!({ "id": id, "a": round, "b": "x" })).collect();
        cluster.write_rows(*node, "state", &json!(rows));
    }
}

/// Suspends a follower for so long that it misses its leader, and restarts it. Returns whether the
/// group then has the same leader as before, in the same term.
fn is_leadership_unaffected_by_a_follower(
    cluster: &mut SingleRegionCluster,
    all: &[usize],
) -> bool {
    let initial = wait_for_leadership(cluster, all, |_| true);
    let follower = (initial.leader + 1) % all.len();
    cluster[follower].signal(Signal::STOP);
    wait_for("the suspended node to be reported as unreachable", || {
        let status = cluster.run_command(initial.leader, &["status"]);
        (status["nodes"][follower]["reachable"] == false).then_some(())
    });
    cluster[follower].signal(Signal::CONT);
    cluster.wait_until_fully_replicated();
    write_through_all(cluster, all, 1);
    cluster.restart(follower);
    cluster.wait_until_fully_replicated();
    wait_for_leadership(cluster, all, |_| true) == initial
}

/// `chaos/tests/region.rs` kills leaders.
#[test]
fn group_changes_its_leader_only_when_the_leader_stops() {
    let mut cluster = SingleRegionCluster::start();
    let all: Vec<usize> = SingleRegionCluster::nodes().collect();
    // On a busy machine, the leader may be silent for too long and be replaced for that reason.
    let is_unaffected =
        (0..ATTEMPTS).any(|_| is_leadership_unaffected_by_a_follower(&mut cluster, &all));
    assert!(is_unaffected, "a follower always causes an election");

    // A leader that stops in order hands over first, so the others need not notice its silence.
    let initial = wait_for_leadership(&cluster, &all, |_| true);
    let mut remaining = all;
    remaining.retain(|node| *node != initial.leader);
    cluster[initial.leader].signal(Signal::TERM);
    write_through_all(&cluster, &remaining, 2);
    let next = wait_for_leadership(&cluster, &remaining, |now| now.leader != initial.leader);
    assert!(next.term > initial.term);
    wait_for("the node to hand over its leadership", || {
        let log = cluster[initial.leader].read_log();
        log.contains("another node leads the metadata group now").then_some(())
    });
}
