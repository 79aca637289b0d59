//! The disk of one node fills up under load: the short form of `chaos full-disk`. It needs root to
//! mount file systems in its own namespace. Without root, set [`WITHOUT_NAMESPACES`] to skip it.
//!
//! This file has only one test, because the test restarts its process in a namespace.

use crate::settings::{WITHOUT_NAMESPACES, degraded_leader};
use chaos::full_disk;

#[test]
fn node_with_full_disk_leaves_the_in_sync_sets_and_rejoins() {
    if std::env::var_os(WITHOUT_NAMESPACES).is_some() {
        test_harness::skip(&format!("{WITHOUT_NAMESPACES} is set"));
        return;
    }
    if let Err(error) = full_disk::enter_mount_namespace() {
        panic!("{error:#}; set {WITHOUT_NAMESPACES}=1 to skip this test");
    }
    let report = full_disk::run(&degraded_leader());
    let report = report.unwrap();
    assert!(report.is_clean(), "{report}");
}
