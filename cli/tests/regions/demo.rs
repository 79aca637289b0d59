//! Runs `atoll demo`. All members share one process and are not optimized, so nine of them keep two
//! cores busy. The other tests use three.

use std::{
    net::{Ipv4Addr, TcpListener},
    process,
    sync::{Mutex, PoisonError},
    thread,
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

/// Whether Atoll counts the orders of a customer who has ordered 5 times in the last 30 days of the history, and not
/// at the start of the stream.
fn has_counted_orders(port: u16) -> bool {
    let output = atoll()
        .args([
            "get",
            "--project=shop",
            "--features=customer_activity:orders_30d",
            "--rows=customer_id=15615",
        ])
        .args(["--gateway", &format!("127.0.0.1:{port}")])
        .output();
    String::from_utf8_lossy(&output.unwrap().stdout).split_whitespace().any(|word| word == "5")
}

/// Runs the demo until it ends. Checks that its topic fed a view, that its windows count, and that all
/// replicas are equal at the end, and returns its output.
fn run_demo(arguments: &[&str]) -> String {
    // A demo binds its ports only later, so another one could choose the same.
    static RUNNING: Mutex<()> = Mutex::new(());
    let _running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    let port = find_free_ports();
    let mut demo = atoll();
    demo.args(["demo", "--port", &port.to_string()]).args(arguments);
    let output = thread::scope(|scope| {
        let demo = scope.spawn(|| demo.output());
        let has_rows = wait_for("rows from the demo's topic", || {
            let has_rows = has_written_purchases(port) && has_counted_orders(port);
            (has_rows || demo.is_finished()).then_some(has_rows)
        });
        let output = demo.join().unwrap();
        assert!(has_rows, "the topic fed no rows, or the orders were not counted: {output:?}");
        output
    });
    let text = CommandOutput::from(output.unwrap()).expect_success();
    let verification = find_line(&text, "Consistency check: ");
    // Customers without recent purchases have expired. All articles remain.
    assert!(parse_number_before(verification, " rows: ") > 9_874, "{text}");
    assert!(verification.ends_with(" 0 different, 0 not compared."), "{text}");
    text
}

/// Runs the demo with little load, and only until these outages are over.
fn run_outages(arguments: &[&str]) -> String {
    let load = ["--duration=1s", "--events-per-second=100", "--lookups-per-second=20"];
    run_demo(&[&load, arguments].concat())
}

fn find_line<'a>(text: &'a str, prefix: &str) -> &'a str {
    let line = text.lines().find(|line| line.starts_with(prefix));
    line.unwrap_or_else(|| panic!("no line begins with {prefix:?}:\n{text}"))
}

fn assert_node_rejoined(text: &str) {
    let outage = find_line(text, "--- while eu/1 was stopped and rejoined: ");
    assert!(outage.contains("; all shards were fully replicated again "), "{text}");
}

fn assert_all_regions_served_during_partition(text: &str) {
    for region in ["eu", "us", "ap"] {
        let line = find_line(text, &format!("  {region}: "));
        assert!(parse_number_before(line, " lookups answered") > 0, "{text}");
        assert!(parse_number_before(line, " rows written") > 0, "{text}");
    }
}

#[test]
fn demo_without_a_terminal_ends_by_itself_and_fails_no_lookup() {
    let text = run_demo(&[]);
    assert!(find_line(&text, "Watch it in the console: ").ends_with("/console/"), "{text}");
    find_line(&text, "Commands to try in another terminal");
    let summary = text.lines().find(|line| line.contains(" lookups (")).unwrap();
    assert!(parse_number_before(summary, " lookups (") > 0, "{text}");
    assert_eq!(parse_number_before(summary, " failed"), 0, "{text}");
    assert_eq!(text.contains("This is a quick build"), cfg!(debug_assertions), "{text}");
}

#[test]
fn stopped_node_rejoins_under_load() {
    assert_node_rejoined(&run_outages(&["--kill", "eu/1:3s"]));
}

#[test]
fn regions_serve_while_one_is_isolated() {
    let text = run_outages(&["--nodes", "1", "--cut", "us:8s"]);
    assert_all_regions_served_during_partition(&text);
}

#[test]
fn nine_members_recover_from_both_outages() {
    let text = run_outages(&["--kill", "eu/1:3s", "--cut", "us:8s"]);
    assert_node_rejoined(&text);
    assert_all_regions_served_during_partition(&text);
}

#[test]
fn partition_of_a_single_region_is_refused_at_the_start() {
    let mut demo = atoll();
    let output = demo.args(["demo", "--regions", "1", "--cut", "eu:1s"]).output();
    CommandOutput::from(output.unwrap()).expect_failure(2, &["--regions 1"]);
}
