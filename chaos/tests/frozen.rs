//! One node is frozen under load: the short form of `chaos frozen`.

use crate::settings::{LOAD, THREE_NODES};
use chaos::frozen_replica::{self, FrozenReplicaOptions};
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
