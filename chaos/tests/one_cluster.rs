//! Two scenarios on one cluster of three real processes: a write request is repeated after a
//! failover, and definitions change while a node is frozen.

use crate::settings::THREE_NODES;
use chaos::{clock::RunClock, cluster::Cluster, requests, schema_change};
use std::time::Duration;

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn repeated_requests_get_the_first_response_and_old_rows_survive_a_schema_change() {
    let mut cluster = Cluster::create(THREE_NODES, RunClock::start()).unwrap();
    let deduplication_report = requests::run(&mut cluster, 1, RECOVERY_TIMEOUT).unwrap();
    assert!(deduplication_report.is_clean(), "{deduplication_report}");
    let schema_report = schema_change::run(&mut cluster, RECOVERY_TIMEOUT).unwrap();
    assert!(schema_report.is_clean(), "{schema_report}");
}
