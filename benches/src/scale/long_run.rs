//! Loads many rows, overwrites them twice under lookups, kills and restarts the node, and verifies it. Plots memory,
//! disk space and latency over time.

use super::{
    node::LargeNode,
    rows::{self, RowShape},
};
use crate::{
    lookup::client::LoadClient,
    machine::read_process_memory,
    results::{Latencies, ResultRow},
    server_process::build_atoll,
    smoke,
};
use anyhow::{Result, ensure};
use std::{
    fmt::Write as _,
    path::Path,
    thread,
    time::{Duration, Instant},
};
use tokio::runtime::Runtime;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Lookups come for this part of each interval. A load yields to them, and would otherwise take five times as long.
const LOOKUP_TIME: Duration = Duration::from_secs(2);
const LOOKUPS_PER_SECOND: u32 = 250;
const ROWS_PER_LOOKUP: usize = 51;
const CHECKED_LOOKUPS: usize = 200;

/// The state of the node at one moment.
#[derive(Debug)]
struct Sample {
    seconds: f64,
    memory_gb: f64,
    disk_gb: f64,
    /// `None` during the first load.
    p99_millis: Option<f64>,
}

/// Returns the results, and the plot as SVG.
pub fn measure(shape: RowShape, row_count: u64) -> Result<(Vec<ResultRow>, String)> {
    let runtime = Runtime::new()?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("rows.parquet");
    shape.write_file(&file, row_count)?;
    let mut node = LargeNode::start(&build_atoll()?, "none")?;
    let mut run =
        LongRun { runtime, shape, row_count, started: Instant::now(), samples: Vec::new() };
    let mut results = vec![run.load(&node, &file, "load", None)?];
    for name in ["first overwrite", "second overwrite"] {
        results.push(run.load(&node, &file, name, Some(Latencies::default()))?);
    }
    let restart = node.restart()?;
    results.push(ResultRow::new("restart until ready").rate(restart.wall.as_secs_f64(), "s"));
    results.push(
        ResultRow::new("index for a row").rate(node.index_bytes()? as f64 / row_count as f64, "B"),
    );
    results.push(ResultRow::new("verify").rate(node.verify()?.wall.as_secs_f64(), "s"));
    let calls = rows::choose_rows(u64::MAX, row_count, ROWS_PER_LOOKUP, CHECKED_LOOKUPS);
    let client = run.connect(&node, &calls)?;
    for rows in &calls {
        shape.check_response(&run.runtime.block_on(client.call_once())?, rows)?;
    }
    Ok((results, plot(&run.samples)))
}

struct LongRun {
    runtime: Runtime,
    shape: RowShape,
    row_count: u64,
    started: Instant,
    samples: Vec<Sample>,
}

impl LongRun {
    fn connect(&self, node: &LargeNode, calls: &[Vec<u64>]) -> Result<LoadClient> {
        let requests = calls.iter().map(|rows| self.shape.build_lookup(rows)).collect();
        self.runtime.block_on(LoadClient::new(node.0.grpc_address(), requests))
    }

    /// Loads the file and takes samples meanwhile. With `latencies`, it sends lookups of random rows too.
    fn load(
        &mut self,
        node: &LargeNode,
        file: &Path,
        name: &str,
        mut latencies: Option<Latencies>,
    ) -> Result<ResultRow> {
        let shape = self.shape;
        let interval = smoke::shorten(SAMPLE_INTERVAL, LOOKUP_TIME);
        let cost = thread::scope(|scope| {
            let load = scope.spawn(|| node.load(shape, file));
            while !load.is_finished() {
                let p99 = if let Some(latencies) = &mut latencies {
                    let recent = self.look_up(node)?;
                    latencies.add(&recent);
                    thread::sleep(interval.saturating_sub(LOOKUP_TIME));
                    Some(recent.quantile(0.99))
                } else {
                    thread::sleep(interval);
                    None
                };
                let sample = Sample {
                    seconds: self.started.elapsed().as_secs_f64(),
                    memory_gb: read_process_memory(node.id())? as f64 / 1e9,
                    disk_gb: node.store_bytes() as f64 / 1e9,
                    p99_millis: p99.map(|p99| p99.as_secs_f64() * 1e3),
                };
                println!("{name}: {sample:.1?}");
                self.samples.push(sample);
            }
            load.join().expect("the load does not panic")
        })?;
        let row =
            ResultRow::new(name).rate(self.row_count as f64 / cost.wall.as_secs_f64(), "rows/s");
        Ok(latencies.iter().fold(row, ResultRow::latency))
    }

    fn look_up(&self, node: &LargeNode) -> Result<Latencies> {
        let count = LOOKUPS_PER_SECOND as usize * LOOKUP_TIME.as_secs() as usize;
        let calls =
            rows::choose_rows(self.samples.len() as u64, self.row_count, ROWS_PER_LOOKUP, count);
        let client = self.connect(node, &calls)?;
        let mut latencies = Latencies::default();
        for (response, latency) in self
            .runtime
            .block_on(client.call_at_rate(smoke::shorten(LOOKUPS_PER_SECOND, 10), LOOKUP_TIME))?
        {
            // A refusal counts as slower than any answer.
            let is_refused = response
                .as_ref()
                .is_err_and(|status| status.code() == tonic::Code::ResourceExhausted);
            ensure!(response.is_ok() || is_refused, "a lookup failed: {response:?}");
            latencies.record(if is_refused {
                latency.max(Duration::from_secs(1))
            } else {
                latency
            });
        }
        Ok(latencies)
    }
}

/// Draws one panel for each quantity.
fn plot(samples: &[Sample]) -> String {
    type Quantity = fn(&Sample) -> Option<f64>;
    let panels: [(&str, Quantity); 3] = [
        ("memory of the process, GB", |sample| Some(sample.memory_gb)),
        ("segments and hint files, GB", |sample| Some(sample.disk_gb)),
        ("p99 of lookups, ms", |sample| sample.p99_millis),
    ];
    let seconds = samples.last().map_or(1.0, |last| last.seconds);
    let mut svg = "<svg xmlns='http://www.w3.org/2000/svg' width='760' height='500' font-family='sans-serif' \
                   font-size='13'>\n<rect width='100%' height='100%' fill='white'/>\n"
        .to_owned();
    for ((title, quantity), top) in panels.into_iter().zip([30.0, 185.0, 340.0]) {
        let largest = samples.iter().filter_map(quantity).fold(f64::MIN_POSITIVE, f64::max);
        let to_point = |sample: &Sample| {
            let y = top + 120.0 * (1.0 - quantity(sample)? / largest);
            Some(format!("{:.0},{y:.0} ", 60.0 + 680.0 * sample.seconds / seconds))
        };
        let points: String = samples.iter().filter_map(to_point).collect();
        let bottom = top + 120.0;
        let _ = writeln!(
            svg,
            "<text x='60' y='{}'>{title}</text>\n<path d='M60 {top}V{bottom}H740' fill='none' stroke='gray'/>\n\
             <text x='54' y='{}' text-anchor='end'>{largest:.1}</text>\n\
             <text x='54' y='{bottom}' text-anchor='end'>0</text>\n\
             <polyline points='{points}' fill='none' stroke='teal' stroke-width='2'/>",
            top - 8.0,
            top + 10.0
        );
    }
    svg + &format!(
        "<text x='740' y='480' text-anchor='end'>{:.0} minutes</text>\n</svg>\n",
        seconds / 60.0
    )
}
