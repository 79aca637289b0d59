//! One replica loses rows and does not notice it. The consistency check finds and restores them.

use super::streams::{build_rows, direct_settings, start_cluster, write_rows};
use serde_json::json;
use std::{fs, path::PathBuf};
use test_harness::{
    multi_region::{MultiRegionCluster, REGIONS},
    process::wait_for,
};

/// The length of each text value. A few thousand rows of this size fill several segments of a
/// store.
const TEXT_BYTES: usize = 4_000;
const ROWS: i64 = 5_000;
const ROWS_PER_WRITE: i64 = 200;
const REGION_B: usize = 1;

/// Waits until a node has a complete segment, and returns its oldest hint file. The node uses this
/// file to find the rows of a segment at its start.
fn oldest_hint_file(cluster: &MultiRegionCluster) -> PathBuf {
    wait_for("a hint file of a complete segment", || {
        let mut hint_files = cluster.store_files(REGION_B, 0, "hint");
        hint_files.sort();
        hint_files.into_iter().next()
    })
}

/// A segment of a stopped node's store is deleted together with its hint file and the whole
/// manifest. Nothing on that disk shows that rows are missing.
#[test]
fn rows_missing_on_one_disk_are_found_and_restored() {
    let mut cluster = start_cluster(&direct_settings());
    for first_id in (0..ROWS).step_by(ROWS_PER_WRITE as usize) {
        let row = |id: i64| json!({ "a": id, "b": format!("{id:0TEXT_BYTES$}") });
        let batch = build_rows(first_id..first_id + ROWS_PER_WRITE, row);
        write_rows(&cluster, (first_id / ROWS_PER_WRITE) as usize % REGIONS.len(), "state", batch);
    }
    wait_for("all regions to be equal", || cluster.verify(0).0.then_some(()));
    let hint_file = oldest_hint_file(&cluster);
    cluster.kill(REGION_B, 0);
    fs::remove_file(hint_file.with_extension("log")).unwrap();
    for file in fs::read_dir(hint_file.parent().unwrap()).unwrap() {
        let file = file.unwrap();
        if file.file_name().to_string_lossy().starts_with("manifest-") {
            fs::remove_file(file.path()).unwrap();
        }
    }
    fs::remove_file(&hint_file).unwrap();
    cluster.restart(REGION_B, 0);
    cluster.wait_until_fully_replicated(REGION_B);

    let output = wait_for("a consistency check of all replicas", || {
        // The restarted node is compared only when it is in sync again.
        let (_, output) = cluster.verify(0);
        output.contains("of state@1 differed between replicas").then_some(output)
    });
    println!("{output}");
    wait_for("all missing rows to be restored", || cluster.verify(0).0.then_some(()));
    let (is_equal, output) = cluster.run(REGION_B, &["verify", "--full"]);
    assert!(is_equal, "{output}");
}
