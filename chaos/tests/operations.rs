//! Nodes of a region join, are drained, removed and restarted under load: the short form of `chaos
//! operations`.

use crate::settings::{LOAD, THREE_NODES};
use chaos::{load::LoadConfig, operations};
use std::time::Duration;

#[test]
fn no_write_is_lost_while_nodes_join_drain_leave_and_restart() {
    let report = operations::run(&operations::OperationsOptions {
        shape: THREE_NODES,
        load: LoadConfig { bulk_row_count: 5_000, ..LOAD },
        time_between_operations: Duration::from_secs(2),
        recovery_timeout: Duration::from_secs(300),
        output_dir: None,
    });
    let report = report.unwrap();
    assert!(report.is_clean(), "{report}");
}
