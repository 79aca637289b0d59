//! A region of three real processes loses nodes under load: the short form of `chaos region`, with
//! every kind of fault. `docs/internals/testing.md` describes the long form.

use crate::settings::{LOAD, THREE_NODES};
use chaos::{load::LoadConfig, rounds};
use std::time::Duration;

#[test]
fn region_that_loses_nodes_loses_no_data() {
    let report = rounds::run(&rounds::RoundsOptions {
        shape: THREE_NODES,
        load: LoadConfig { bulk_row_count: 5_000, ..LOAD },
        round_count: 2,
        pause_duration: Duration::from_secs(6),
        downtime: Duration::from_secs(3),
        time_between_faults: Duration::from_secs(2),
        // A voter that lost its disk is replaced after a minute. The region is fully replicated
        // only after that.
        recovery_timeout: Duration::from_secs(300),
        output_dir: None,
    });
    let report = report.unwrap();
    assert!(report.is_clean(), "{report}");
}
