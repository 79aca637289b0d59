//! A node of three real processes gets an older volume, loses segments and is cloned, under load:
//! the short form of `chaos volumes`.

use crate::settings::{LOAD, THREE_NODES};
use chaos::volumes;
use std::time::Duration;

#[test]
fn older_volume_deleted_segments_and_a_clone_cost_no_acknowledged_write() {
    let report = volumes::run(&volumes::VolumesOptions {
        shape: THREE_NODES,
        load: LOAD,
        round_count: 1,
        pause: Duration::from_secs(2),
        recovery_timeout: Duration::from_secs(120),
        output_dir: None,
    });
    let report = report.unwrap();
    assert!(report.is_clean(), "{report}");
}
