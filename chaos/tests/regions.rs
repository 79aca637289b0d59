//! Three regions of real processes write the same rows while single nodes, a region, the network
//! between regions and the clocks fail: the short form of `chaos regions` and `chaos soak`. The
//! isolation of a region needs root to create network namespaces. Without root, set
//! [`WITHOUT_NAMESPACES`] to kill a primary instead.
//!
//! This file has only one test, because the test restarts its process in a namespace.

use crate::settings::WITHOUT_NAMESPACES;
use chaos::{
    availability_checker::MAX_WRITE_GAP,
    regions::{self, ConflictWorkloadConfig, RegionFault, RegionsOptions, TransportArgument},
    virtual_network,
};
use std::time::Duration;

#[test]
fn regions_converge_after_node_network_and_clock_faults() {
    let mut faults = vec![
        RegionFault::CrashPrimary,
        RegionFault::CrashGlobalLeader,
        RegionFault::SetClocks,
        RegionFault::PowerLoss,
        RegionFault::RestartPrimary,
    ];
    if std::env::var_os(WITHOUT_NAMESPACES).is_none() {
        // This fault kills a primary too.
        faults[0] = RegionFault::IsolateRegion;
        if let Err(error) = virtual_network::enter_network_namespaces() {
            panic!("{error:#}; set {WITHOUT_NAMESPACES}=1 to skip this fault");
        }
    }
    let report = regions::run(&RegionsOptions {
        transport: TransportArgument::Direct,
        shard_count: 8,
        load: ConflictWorkloadConfig {
            seed: 1,
            row_count: 2_000,
            writers_per_region: 1,
            rows_per_second: 1_000,
            rows_per_request: 200,
            probes_per_region_pair: 1,
            pause: Duration::from_millis(40),
        },
        faults,
        fault_duration: Duration::from_secs(6),
        time_between_faults: Duration::from_secs(2),
        fault_interval: Duration::ZERO,
        max_write_gap: MAX_WRITE_GAP,
        min_rows: 20_000,
        recovery_timeout: Duration::from_secs(300),
        output_dir: None,
    });
    let report = report.unwrap();
    println!("{report}");
    assert!(report.is_clean(), "{report}");
}
