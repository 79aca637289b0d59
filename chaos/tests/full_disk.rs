//! The disk of one node fills up under load: the short form of `chaos full-disk`. It needs root to
//! mount file systems in its own namespace. Without root, set [`WITHOUT_NAMESPACES`] to skip it.
//!
//! This file has only one test, because the test restarts its process in a namespace.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use chaos::{
    cluster::ClusterShape,
    degraded_node::{DegradedNodeOptions, FaultTarget},
    full_disk,
    load::LoadConfig,
};
use std::time::Duration;

/// If this environment variable is set, the test is skipped, because it needs a namespace.
const WITHOUT_NAMESPACES: &str = "ATOLL_TESTS_WITHOUT_NAMESPACES";

#[test]
fn node_with_full_disk_leaves_the_in_sync_sets_and_rejoins() {
    if std::env::var_os(WITHOUT_NAMESPACES).is_some() {
        eprintln!("skipped: {WITHOUT_NAMESPACES} is set");
        return;
    }
    if let Err(error) = full_disk::enter_mount_namespace() {
        panic!("{error:#}; set {WITHOUT_NAMESPACES}=1 to skip this test");
    }
    let report = full_disk::run(&DegradedNodeOptions {
        shape: ClusterShape {
            node_count: 3,
            replicas_per_shard: 2,
            shard_count: 16,
        },
        load: LoadConfig {
            seed: 1,
            mixed_clients_per_gateway: 1,
            persistent_writers_per_gateway: 1,
            key_count: 100,
            max_pause: Duration::from_millis(60),
            bulk_row_count: 1_000,
            bulk_readers_per_gateway: 1,
        },
        targets: vec![FaultTarget::Leader],
        baseline_duration: Duration::from_secs(2),
        fault_duration: Duration::from_secs(12),
        recovery_timeout: Duration::from_secs(120),
        output_dir: None,
    });
    let report = report.unwrap();
    assert!(report.is_clean(), "{report}");
}
