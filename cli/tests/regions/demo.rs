//! Runs `atoll demo` with less load. `--cut` selects three regions.

use std::{
    net::{Ipv4Addr, TcpListener},
    process, thread,
};
use test_harness::process::{CommandOutput, atoll, wait_for};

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

/// Whether the demo's topic has fed rows to its view, and none of its records was refused.
fn has_written_purchases(port: u16) -> bool {
    let output = atoll()
        .args(["ingest", "status", "purchases", "--output", "json"])
        .args(["--gateway", &format!("127.0.0.1:{port}")])
        .output();
    let sources = CommandOutput::from(output.unwrap()).parse_json_lines();
    sources.is_ok_and(|sources| sources[0]["written"] != 0 && sources[0]["refused"] == 0)
}

#[test]
fn demo_recovers_from_outages_and_ends_with_equal_replicas() {
    let port = find_free_ports();
    let mut demo = atoll();
    demo.args(["demo", "--port", &port.to_string()])
        .args(["--events-per-second", "300", "--lookups-per-second", "30"])
        .args(["--duration", "1s", "--kill", "eu/1:3s", "--cut", "us:8s"]);
    let output = thread::scope(|scope| {
        let demo = scope.spawn(|| demo.output());
        let has_rows = wait_for("rows from the demo's topic", || {
            let has_rows = has_written_purchases(port);
            (has_rows || demo.is_finished()).then_some(has_rows)
        });
        let output = demo.join().unwrap();
        assert!(has_rows, "the topic fed no rows: {output:?}");
        output
    });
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
