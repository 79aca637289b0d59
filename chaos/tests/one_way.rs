//! The network of one node works in one direction only, under load: the short form of `chaos
//! one-way`. It needs root to create network namespaces. Without root, set [`WITHOUT_NAMESPACES`]
//! to skip it.
//!
//! This file has only one test, because the test restarts its process in a namespace.

use crate::settings::{WITHOUT_NAMESPACES, degraded_leader};
use chaos::{one_way, virtual_network};

#[test]
fn leader_with_a_one_way_network_leaves_the_in_sync_sets_and_rejoins() {
    if std::env::var_os(WITHOUT_NAMESPACES).is_some() {
        test_harness::skip(&format!("{WITHOUT_NAMESPACES} is set"));
        return;
    }
    if let Err(error) = virtual_network::enter_network_namespaces() {
        panic!("{error:#}; set {WITHOUT_NAMESPACES}=1 to skip this test");
    }
    let report = one_way::run(&degraded_leader());
    let report = report.unwrap();
    assert!(report.is_clean(), "{report}");
}
