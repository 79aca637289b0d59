//! The disk of one node becomes slow under load: the short form of `chaos slow-disk`.

use crate::settings::degraded_leader;
use chaos::{degraded_node::DegradedNodeOptions, faults::FaultTarget, slow_disk};
use std::time::Duration;

#[test]
fn node_with_a_slow_disk_leaves_the_in_sync_sets_and_rejoins() {
    let report = slow_disk::run(&DegradedNodeOptions {
        targets: vec![FaultTarget::Follower, FaultTarget::Leader],
        // On an idle machine, a leader of the region's Raft group leaves the in-sync sets after 9
        // s.
        fault_duration: Duration::from_secs(16),
        ..degraded_leader()
    });
    let report = report.unwrap();
    assert!(report.is_clean(), "{report}");
}
