//! Runs `atoll demo` with less load. `--cut` selects three regions.

use std::{
    net::{Ipv4Addr, TcpListener},
    process,
};
use test_harness::process::{CommandOutput, atoll};

/// The blocks of ports end where those of [`test_harness::ports`] begin.
const PORTS_BEGIN: u16 = 10_000;
/// The number of ports that a demo uses.
const PORTS_PER_DEMO: u16 = 400;
const PORT_BLOCKS: u32 = 5;

/// Returns the first port of a block in which all ports are free.
fn find_free_ports() -> u16 {
    let blocks = (0..PORT_BLOCKS).map(|offset| (process::id() + offset) % PORT_BLOCKS);
    let mut ports =
        blocks.map(|block| PORTS_BEGIN + u16::try_from(block).unwrap() * PORTS_PER_DEMO);
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let port = ports.find(|first| (*first..first + PORTS_PER_DEMO).all(is_free));
    port.expect("ports for a demo")
}

/// Returns the number before `text` in a line.
fn parse_number_before(line: &str, text: &str) -> u64 {
    let before = line.split(text).next().unwrap();
    before.rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn demo_recovers_from_outages_and_ends_with_equal_replicas() {
    let output = atoll()
        .args(["demo", "--port", &find_free_ports().to_string()])
        .args(["--events-per-second", "300", "--lookups-per-second", "30"])
        .args(["--duration", "1s", "--kill", "eu/1:3s", "--cut", "us:8s"])
        .output();
    let text = CommandOutput::from(output.unwrap()).expect_success();
    let line = |prefix: &str| {
        let line = text.lines().find(|line| line.starts_with(prefix));
        line.unwrap_or_else(|| panic!("no line begins with {prefix:?}:\n{text}"))
    };
    let outage = line("--- while eu/1 was stopped and rejoined: ");
    assert!(
        outage.contains("; all shards were fully replicated again "),
        "{outage}"
    );
    for region in ["eu", "us", "ap"] {
        let during_partition = line(&format!("  {region}: "));
        assert!(
            parse_number_before(during_partition, " lookups answered") > 0,
            "{text}"
        );
        assert!(
            parse_number_before(during_partition, " rows written") > 0,
            "{text}"
        );
    }
    let verification = line("Consistency check: ");
    // Customers without recent purchases have expired. All articles remain.
    assert!(
        parse_number_before(verification, " rows: ") > 9_874,
        "{text}"
    );
    assert!(
        verification.ends_with(" 0 different, 0 not compared."),
        "{text}"
    );
}

#[test]
fn partition_of_a_single_region_is_refused_at_the_start() {
    let mut demo = atoll();
    let output = demo
        .args(["demo", "--regions", "1", "--cut", "eu:1s"])
        .output();
    CommandOutput::from(output.unwrap()).expect_failure(2, &["--regions 1"]);
}
