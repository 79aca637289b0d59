//! One node is frozen under load: the short form of `chaos frozen`.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod settings;

use chaos::frozen_replica::{self, FrozenReplicaOptions};
use settings::{LOAD, THREE_NODES};
use std::time::Duration;

#[test]
fn frozen_node_gets_in_sync_again_under_load() {
    let report = frozen_replica::run(&FrozenReplicaOptions {
        shape: THREE_NODES,
        load: LOAD,
        measurement_duration: Duration::from_secs(4),
        recovery_timeout: Duration::from_secs(120),
    });
    let report = report.unwrap();
    assert!(report.is_clean(), "{report}");
}
