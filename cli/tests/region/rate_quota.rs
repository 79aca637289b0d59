//! A rate quota applies to the sum of a region's gateways.

use serde_json::json;
use std::time::{Duration, Instant};
use test_harness::{process::wait_for, single_region::SingleRegionCluster};

const LOOKUPS_PER_SECOND: f64 = 10.0;
const PERIOD: Duration = Duration::from_secs(2);

/// Without gossip, each gateway would admit the whole quota. With fixed shares, each would admit a third.
#[test]
fn two_busy_gateways_of_three_each_get_half_of_the_quota() {
    let cluster = SingleRegionCluster::start();
    cluster.run_command(
        0,
        &["quota", "set", "lab", "--lookups-per-second", &LOOKUPS_PER_SECOND.to_string()],
    );
    let lookup = json!({ "project": "lab", "features": ["state:a"], "rows": { "id": [1] } });
    wait_for("a period with equal shares", || {
        let started = Instant::now();
        let mut admitted = [0_u32; 2];
        let mut rounds = 0;
        while started.elapsed() < PERIOD {
            rounds += 1;
            for (gateway, count) in admitted.iter_mut().enumerate() {
                *count += u32::from(cluster.try_post(gateway, "/v1/lookup", &lookup)?.0 == 200);
            }
        }
        let quota = LOOKUPS_PER_SECOND * started.elapsed().as_secs_f64();
        let got_half =
            |count: &u32| *count < rounds && (0.42..0.6).contains(&(f64::from(*count) / quota));
        admitted.iter().all(got_half).then_some(())
    });
}
