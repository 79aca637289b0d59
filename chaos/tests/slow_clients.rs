//! Clients that do not read their responses, under load: the short form of `chaos slow-clients`.

use crate::settings::{LOAD, degraded_leader};
use chaos::{degraded_node::DegradedNodeOptions, load::LoadConfig, slow_clients};
use std::time::Duration;

/// Six clients of each kind. Their unread responses stay below the gateway's limit.
const CLIENT_COUNT: usize = 24;

#[test]
fn clients_that_do_not_read_cost_limited_memory_and_no_lookup() {
    let options = DegradedNodeOptions {
        load: LoadConfig { persistent_writers_per_gateway: 0, ..LOAD },
        targets: Vec::new(),
        fault_duration: Duration::ZERO,
        ..degraded_leader()
    };
    let report = slow_clients::run(&options, CLIENT_COUNT).unwrap();
    assert!(report.is_clean(), "{report}");
}
