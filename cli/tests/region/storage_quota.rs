//! A quota on stored rows applies to the sum of a region's nodes.

use serde_json::{Value as Json, json};
use test_harness::{process::wait_for, single_region::SingleRegionCluster};

#[test]
fn each_row_counts_once_for_the_quota_whichever_nodes_hold_it() {
    let cluster = SingleRegionCluster::start();
    cluster.wait_until_balanced();
    let rows: Json = (0..300).map(|id| json!({ "id": id, "a": 1 })).collect();
    cluster.write_rows(0, "state", &rows);
    let set_limit = |rows| cluster.run_command(0, &["quota", "set", "lab", "--stored-rows", rows]);
    let is_reached = |node| {
        let warnings = cluster.run_command(node, &["status"])["warnings"].to_string();
        warnings.contains("has reached its quota")
    };
    set_limit("300");
    wait_for("all nodes to see the sum", || {
        SingleRegionCluster::nodes().all(is_reached).then_some(())
    });
    set_limit("301");
    wait_for("no node to count a replica", || {
        (!SingleRegionCluster::nodes().any(is_reached)).then_some(())
    });
}
