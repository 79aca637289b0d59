//! All nodes of a region lose power at once. The region has `durability = "replicated"`, so it
//! acknowledged writes that were only in memory.

use super::streams::{
    IDS, build_rows, define_common_views, direct_settings, wait_for_values, write_rows,
};
use serde_json::json;
use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
};
use test_harness::{multi_region::MultiRegionCluster, process::wait_for};

const REGION_B: usize = 1;
/// The number of nodes in a region that store rows.
pub const DATA_NODES: usize = 2;
/// The number of bytes at the end of each log that are overwritten with zeros.
const UNSYNCED_BYTES: usize = 24 << 10;

/// Overwrites the end of a stopped node's log with zeros, as if these bytes had never reached the
/// disk. Returns the number of overwritten bytes.
pub fn zero_log_end(cluster: &MultiRegionCluster, node: usize) -> usize {
    let mut logs = cluster.store_files(REGION_B, node, "log");
    logs.sort();
    let newest = logs.pop().expect("a store has a log");
    let bytes = fs::read(&newest).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last_index| last_index + 1);
    let start = end.saturating_sub(UNSYNCED_BYTES);
    let file = File::options().write(true).open(&newest).unwrap();
    file.write_all_at(&vec![0; end - start], start as u64).unwrap();
    end - start
}

/// The region restores the lost rows from other regions. Its sequences then start at one again, but
/// the other regions still accept its new entries.
#[test]
fn region_restores_unsynced_rows_from_other_regions_after_power_loss() {
    let mut cluster = MultiRegionCluster::start_with(&direct_settings(), |node| {
        node.configure("store.durability = 'replicated'");
    });
    define_common_views(&cluster);
    let row = |round: i64| move |id: i64| json!({ "a": round * 1_000 + id, "b": format!("{round}/{id:0200}") });
    for round in 0..4 {
        write_rows(&cluster, REGION_B, "state", build_rows(0..IDS, row(round)));
    }
    wait_for_values(&cluster, "state:a", |id| json!(3_000 + id));

    cluster.kill_region(REGION_B);
    for node in 0..DATA_NODES {
        assert!(zero_log_end(&cluster, node) > 0);
    }
    cluster.restart_region(REGION_B);
    cluster.accept_loss(REGION_B);
    cluster.wait_until_fully_replicated(REGION_B);
    wait_for_values(&cluster, "state:a", |id| json!(3_000 + id));

    write_rows(&cluster, REGION_B, "state", build_rows(0..IDS / 2, row(4)));
    let expected = |id: i64| if id < IDS / 2 { 4_000 + id } else { 3_000 + id };
    wait_for_values(&cluster, "state:a", |id| json!(expected(id)));
    let output = wait_for("all regions to be equal", || {
        let (is_equal, output) = cluster.verify(0);
        is_equal.then_some(output)
    });
    println!("{output}");
}
