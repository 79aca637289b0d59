//! The `slow-clients` scenario: clients request large responses over gRPC and HTTP and read them
//! slowly or not at all, while the usual load runs. The gateway must buffer the unread responses.
//!
//! No lookup of other clients may fail, the memory of the gateway must stay within a limit, and the
//! gateway must finally close the connections of all slow clients.

mod callers;
pub mod http2_frames;
mod large_rows;

use crate::{
    availability_checker::{LookupRecord, LookupResult},
    clock::RunClock,
    cluster::Cluster,
    degraded_node::{self, DegradedNodeOptions, DegradedNodeRun, WriteLatencies},
    report::RunReport,
};
use anyhow::Result;
use callers::SlowClients;
use sim::history::HistoryTime;
use std::{
    thread,
    time::{Duration, Instant},
};

/// The node whose gateway the slow clients call.
const GATEWAY_NODE: usize = 0;
/// The time between the starts of two slow clients. If all started at once, admission control would
/// reject them.
const CLIENT_START_INTERVAL: Duration = Duration::from_millis(200);
/// How long the gateway may take to close all connections. It closes silent HTTP/2 connections
/// after 40 s, and those of clients that read nothing after 30 s.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum size of all encoded responses that the gateway buffers for clients.
const MAX_PENDING_RESPONSE_BYTES: u64 = 512 << 20;
/// Memory per byte of a pending response. The buffers of strings grow by doubling, so up to half of
/// their memory is unused.
const MEMORY_PER_PENDING_BYTE: u64 = 2;
/// Additional memory for connections, responses in progress and the allocator.
const OTHER_BYTES: u64 = 256 << 20;
const PENDING_METRIC: &str = "atoll_pending_response_bytes";

/// Runs the scenario with this number of slow clients, and checks it. An error means that the run
/// could not be checked.
pub fn run(options: &DegradedNodeOptions, client_count: usize) -> Result<RunReport> {
    let clock = RunClock::start();
    let cluster = Cluster::create(options.shape, clock)?;
    degraded_node::run(options, cluster, clock, |run| {
        large_rows::write_rows(run.cluster())?;
        let baseline_start = run.clock().now();
        thread::sleep(options.baseline_duration);
        let slow_clients_start = run.clock().now();
        let observations = observe_gateway(run, client_count)?;
        let slow_clients_end = run.clock().now();
        thread::sleep(options.baseline_duration / 2);
        let resident_bytes_after = run.cluster()[GATEWAY_NODE].process()?.resident_bytes()?;
        for (phase, from, to) in [
            ("before", baseline_start, slow_clients_start),
            ("during", slow_clients_start, slow_clients_end),
        ] {
            let figures =
                WriteLatencies::new("lookups", lookup_latencies(&run.load().lookups(), from, to));
            let line =
                format!("          {phase:6}: {figures}, through the gateway of the slow clients");
            run.report_mut().print(line);
        }
        observations.check(client_count, resident_bytes_after, run.report_mut());
        Ok(())
    })
}

/// The memory and the connections of the gateway during the scenario.
#[derive(Debug, Default)]
struct GatewayObservations {
    requested_bytes: usize,
    read_bytes: u64,
    resident_bytes_before: u64,
    max_resident_bytes: u64,
    max_pending_bytes: f64,
    /// Number of connections that the gateway had not closed at the last check.
    open_connections: usize,
    wait_duration: Duration,
}

/// Starts all slow clients, and observes the gateway until it has closed all their connections.
fn observe_gateway(run: &DegradedNodeRun, client_count: usize) -> Result<GatewayObservations> {
    let node = &run.cluster()[GATEWAY_NODE];
    let mut clients = SlowClients::new(node.grpc_port(), node.http_address())?;
    let before_bytes = node.process()?.resident_bytes()?;
    let mut observations = GatewayObservations {
        resident_bytes_before: before_bytes,
        ..GatewayObservations::default()
    };
    for _ in 0..client_count {
        clients.start_client()?;
        thread::sleep(CLIENT_START_INTERVAL);
        observations.sample(run)?;
    }
    let wait_start = Instant::now();
    loop {
        observations.sample(run)?;
        observations.open_connections = clients.count_open_connections()?;
        observations.wait_duration = wait_start.elapsed();
        if observations.open_connections == 0 || observations.wait_duration > CLOSE_TIMEOUT {
            break;
        }
        thread::sleep(CLIENT_START_INTERVAL);
    }
    observations.requested_bytes = clients.requested_bytes();
    observations.read_bytes = clients.read_bytes();
    Ok(observations)
}

impl GatewayObservations {
    fn sample(&mut self, run: &DegradedNodeRun) -> Result<()> {
        let node = &run.cluster()[GATEWAY_NODE];
        self.max_resident_bytes = self.max_resident_bytes.max(node.process()?.resident_bytes()?);
        if let Some(pending) = node.fetch_metric(PENDING_METRIC) {
            self.max_pending_bytes = self.max_pending_bytes.max(pending);
        }
        Ok(())
    }

    /// The maximum memory that the gateway may use.
    fn max_allowed_bytes(&self) -> u64 {
        let pending = MAX_PENDING_RESPONSE_BYTES.min(self.requested_bytes as u64);
        self.resident_bytes_before + pending * MEMORY_PER_PENDING_BYTE + OTHER_BYTES
    }

    fn check(&self, client_count: usize, resident_bytes_after: u64, report: &mut RunReport) {
        let mib = |bytes: u64| bytes >> 20;
        let requested = mib(self.requested_bytes as u64);
        let read = self.read_bytes >> 10;
        report.print(format!(
            "          {client_count} slow clients requested {requested} MiB and read {read} KiB"
        ));
        let before = mib(self.resident_bytes_before);
        let maximum = mib(self.max_resident_bytes);
        let after = mib(resident_bytes_after);
        let limit = mib(self.max_allowed_bytes());
        let pending = mib(self.max_pending_bytes as u64);
        report.print(format!(
            "          memory: {before} MiB before, {maximum} MiB at most, {after} MiB after, limit {limit} MiB; \
             at most {pending} MiB of responses were pending"
        ));
        let waited = self.wait_duration.as_secs_f64();
        report.print(format!(
            "          {} connections were still open {waited:.1} s after the last one was opened",
            self.open_connections
        ));
        if self.max_resident_bytes > self.max_allowed_bytes() {
            report.add_violation(format!(
                "the gateway used {maximum} MiB of memory, over the limit of {limit} MiB"
            ));
        }
        if self.open_connections > 0 {
            let open = self.open_connections;
            report.add_violation(format!(
                "the gateway did not close {open} connections within {waited:.0} s"
            ));
        }
        if self.max_pending_bytes <= 0.0 {
            report.add_violation(
                "the gateway never had a pending response, so the scenario tested nothing",
            );
        }
    }
}

/// The latencies of complete lookups through this gateway in a time range.
fn lookup_latencies(records: &[LookupRecord], from: HistoryTime, to: HistoryTime) -> Vec<Duration> {
    let matching = records.iter().filter(|record| {
        let is_answered = matches!(record.result, LookupResult::Complete);
        record.gateway == GATEWAY_NODE
            && is_answered
            && record.sent_at >= from
            && record.sent_at < to
    });
    matching
        .map(|record| Duration::from_micros(record.answered_at.0.saturating_sub(record.sent_at.0)))
        .collect()
}
