//! The readiness of a node that reaches no other node of its region.

use rustix::process::Signal;
use test_harness::{http, process::wait_for, single_region::SingleRegionCluster};

fn wait_for_readiness(cluster: &SingleRegionCluster, expected_status: u16, words: &str) {
    wait_for(&format!("/readyz to return {expected_status}"), || {
        let (status, reason) = http::get(cluster[0].http_port(), "/readyz")?;
        (status == expected_status && reason.contains(words)).then_some(())
    });
}

#[test]
fn node_is_not_ready_while_its_peers_are_silent_and_ready_as_the_last_survivor() {
    let cluster = SingleRegionCluster::start();
    wait_for("three voters", || {
        let status = cluster.run_command(0, &["status"]);
        (status["groups"][1]["voters"].as_array()?.len() == 3).then_some(())
    });
    // To the first node, a frozen process looks like one behind a broken network.
    let signal_peers = |signal| [1, 2].map(|node| cluster[node].signal(signal));
    signal_peers(Signal::STOP);
    wait_for_readiness(&cluster, 503, "reaches no other node of its region");
    signal_peers(Signal::KILL);
    wait_for_readiness(&cluster, 200, "");
}
