//! A node whose clock is wrong is no primary and changes nothing. It returns by itself.

use serde_json::{Value as Json, json};
use test_harness::{process::wait_for, single_region::SingleRegionCluster};

const HOUR: i64 = 3_600;

fn count_primaries(cluster: &SingleRegionCluster, gateway: usize, node: usize) -> usize {
    let name = format!("eu-{node}");
    let shards = cluster.shards(gateway);
    assert!(!shards.is_empty());
    shards.iter().filter(|shard| shard["primary"] == *name).count()
}

/// Writes the same rows through each gateway, and checks that the last write wins everywhere.
fn write_and_read_back(cluster: &SingleRegionCluster, round: i64) {
    let ids: Vec<i64> = (0..24).collect();
    for gateway in SingleRegionCluster::nodes() {
        let value = 10 * round + i64::try_from(gateway).unwrap();
        let rows: Json = ids.iter().map(|id| json!({ "id": id, "a": value })).collect();
        let token = cluster.write_rows(gateway, "state", &rows);
        for reader in SingleRegionCluster::nodes() {
            let response = cluster.lookup(reader, &ids, &token);
            let expected = json!(vec![value; ids.len()]);
            assert_eq!(
                response["features"][0]["values"], expected,
                "written through {gateway}, read at {reader}"
            );
        }
    }
}

#[test]
fn node_with_a_wrong_clock_is_no_primary_and_returns_when_the_clock_is_right() {
    let cluster = SingleRegionCluster::start_with(|node| node.make_clock_changeable().unwrap());
    write_and_read_back(&cluster, 1);
    for (round, ahead_seconds) in [(2, 2 * HOUR), (3, -HOUR)] {
        cluster[1].set_clock(ahead_seconds).unwrap();
        let reason = cluster[1].wait_for_not_ready_reason("the clock of this node");
        assert!(reason.contains("s ahead of") || reason.contains("s behind"), "{reason}");
        wait_for("the metric of the alert `AtollClockWrong`", || {
            cluster[1].fetch_metric("atoll_clock_wrong").filter(|value: &u8| *value == 1)
        });
        wait_for("other primaries", || (count_primaries(&cluster, 0, 1) == 0).then_some(()));
        write_and_read_back(&cluster, round);
        wait_for("the warning of another node", || {
            let status = cluster.run_command(0, &["status"]);
            status["warnings"].to_string().contains("the clock of eu-1").then_some(())
        });
        cluster[1].set_clock(0).unwrap();
        cluster.wait_until_fully_replicated();
        write_and_read_back(&cluster, round + 10);
    }
}
