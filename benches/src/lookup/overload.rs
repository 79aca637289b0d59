//! Measures how a node behaves when it gets more lookups than it can answer. The peak rate is
//! measured with clients that wait for each response. Then a multiple of that rate is sent,
//! regardless of the responses.
//!
//! The node and the client run on one core each. If they shared a core, the client would measure
//! its own queue instead of the node's.

use super::{
    client::{LoadClient, RequestRate},
    dataset::{Dataset, RequestForm},
};
use crate::{
    machine::{own_process_cpu, pin_to_core},
    results::{Latencies, ResultRow, average},
    server_process::ServerProcess,
};
use anyhow::ensure;
use std::time::{Duration, Instant};
use tonic::Code;

/// Numbers of candidates in a lookup.
const CANDIDATES: [usize; 2] = [50, 500];
/// The multiples of the peak rate that are sent.
const PEAK_MULTIPLES: [u32; 4] = [1, 2, 3, 5];
/// Above this share of its core, the client measures its own delays instead of the node's.
const MAX_CLIENT_CPU_SHARE: f64 = 0.97;
/// A later response counts as late.
const MAX_LATENCY: Duration = Duration::from_millis(100);
const WARM_UP: Duration = Duration::from_millis(500);

/// The numbers and latencies of responses, by result.
#[derive(Default)]
struct OverloadCounts {
    in_time: Latencies,
    late_count: u64,
    rejected: Latencies,
    failed_count: u64,
}

/// Starts a node and measures it.
pub fn measure(window: Duration) -> anyhow::Result<Vec<ResultRow>> {
    // The node inherits the core of this thread.
    pin_to_core(0)?;
    let node = ServerProcess::node()?;
    pin_to_core(1)?;
    // With several threads on one core, the client would wait longer for its own threads than for a
    // rejection.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let data = runtime.block_on(Dataset::load(node.address()))?;
    let mut result_rows = Vec::new();
    for candidates in CANDIDATES {
        let requests = data.build_requests_with_candidates(RequestForm::Sdk, candidates);
        let client = runtime.block_on(LoadClient::new(node.address(), requests))?;
        runtime.block_on(client.run(RequestRate::Saturating, WARM_UP))?;
        for multiple in PEAK_MULTIPLES {
            // The peak is measured again before each overload, because the speed of shared machines
            // changes from minute to minute.
            let before = node.read_cpu()?;
            let load = runtime.block_on(client.run(RequestRate::Saturating, window))?;
            let cpu = node.read_cpu()?.saturating_sub(before);
            let peak_rate = load.latencies.count() as f64 / load.duration.as_secs_f64();
            ensure!(peak_rate >= 1.0, "no lookup of {candidates} candidates succeeded");
            result_rows.push(
                ResultRow::new(format!("{candidates} candidates, peak"))
                    .rate(peak_rate, "responses/s")
                    .latency(&load.latencies)
                    .cpu(average(cpu, load.latencies.count())),
            );
            let offered_rate = (peak_rate * f64::from(multiple)) as u32;
            let before = node.read_cpu()?;
            let client_cpu_before = own_process_cpu();
            let started = Instant::now();
            let responses = runtime.block_on(client.call_at_rate(offered_rate, window))?;
            let cpu = node.read_cpu()?.saturating_sub(before);
            let client_cpu = own_process_cpu().saturating_sub(client_cpu_before);
            let client_cpu_share = client_cpu.as_secs_f64() / started.elapsed().as_secs_f64();
            let mut errors = responses.iter().filter_map(|(response, _)| response.as_ref().err());
            if let Some(error) = errors.find(|error| error.code() != Code::ResourceExhausted) {
                println!("the first failure at {offered_rate} calls/s: {}", error.message());
            }
            let mut counts = OverloadCounts::default();
            for (response, elapsed) in responses {
                counts.record(response.err().map(|status| status.code()), elapsed);
            }
            let name = format!(
                "{candidates} candidates, {multiple} x the peak (client CPU {:.0} %)",
                client_cpu_share * 100.0
            );
            if client_cpu_share > MAX_CLIENT_CPU_SHARE {
                result_rows.push(ResultRow::new(format!("{name}: too fast for the client")));
                continue;
            }
            result_rows.extend(counts.result_rows(&name, window, cpu, peak_rate));
        }
    }
    Ok(result_rows)
}

impl OverloadCounts {
    fn record(&mut self, error_code: Option<Code>, elapsed: Duration) {
        match error_code {
            None if elapsed <= MAX_LATENCY => self.in_time.record(elapsed),
            None => self.late_count += 1,
            Some(Code::ResourceExhausted) => self.rejected.record(elapsed),
            Some(_) => self.failed_count += 1,
        }
    }

    fn result_rows(
        &self,
        name: &str,
        window: Duration,
        cpu: Duration,
        peak: f64,
    ) -> Vec<ResultRow> {
        let per_second = |count: u64| count as f64 / window.as_secs_f64();
        let in_time = per_second(self.in_time.count());
        let mut lines = vec![
            ResultRow::new(format!("{name}, answered in time"))
                .rate(in_time, "responses/s")
                .latency(&self.in_time)
                .cpu(average(cpu, self.in_time.count()))
                .compared_with("the peak", in_time / peak),
        ];
        if self.rejected.count() > 0 {
            let rejected = per_second(self.rejected.count());
            lines.push(
                ResultRow::new(format!("{name}, rejected"))
                    .rate(rejected, "rejections/s")
                    .latency(&self.rejected),
            );
        }
        for (count, kind) in [(self.late_count, "answered late"), (self.failed_count, "failed")] {
            if count > 0 {
                let rate = per_second(count);
                lines.push(ResultRow::new(format!("{name}, {kind}")).rate(rate, "calls/s"));
            }
        }
        lines
    }
}
