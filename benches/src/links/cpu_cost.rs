//! Measures the CPU time that the replication of a row costs. Rows are written as fast as the first
//! region accepts them. When the other region has received all rows, the CPU time of each process
//! is divided by the number of rows. For comparison, the same rows are written to a view that only
//! the first region stores.

use super::{
    linked_regions::LinkedRegions,
    rows::{self, LOCAL_VIEW, SHARED_VIEW},
    write_load::{WriteLoad, WriteRate},
};
use crate::results::{ResultRow, average, ratio};
use anyhow::ensure;
use client::gateway_client::GatewayClient;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Number of keys that are written last. Every shard has at least one of them.
const LAST_KEY_COUNT: i64 = 1_000;
/// The value of the last rows, which no other row has.
const LAST_VALUE: i64 = i64::MAX;
const READ_INTERVAL: Duration = Duration::from_millis(5);
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(600);
const DEADLINE: Duration = Duration::from_secs(5);

/// The result of one run.
struct RunCost {
    rows: u64,
    /// The time until the last row was durable in the first region.
    write_duration: Duration,
    /// The time until the region that is read had received all rows.
    replication_duration: Duration,
    cpu: Vec<(String, Duration)>,
}

/// Measures a view that only the first region stores, and a view that both regions store.
pub async fn measure(
    transport_name: &str,
    regions: &LinkedRegions,
    window: Duration,
) -> anyhow::Result<Vec<ResultRow>> {
    let local = run(regions, LOCAL_VIEW, 0, window).await?;
    let shared = run(regions, SHARED_VIEW, 1, window).await?;
    let local_cpu = average(local.cpu[0].1, local.rows);
    let mut result_rows = vec![
        ResultRow::new(format!("{transport_name}: rows of region a only"))
            .rate(local.rate(local.write_duration), "rows/s")
            .cpu(local_cpu),
        ResultRow::new(format!("{transport_name}: rows of both regions, written in a"))
            .rate(shared.rate(shared.write_duration), "rows/s"),
        ResultRow::new(format!("{transport_name}: the same rows, replicated to b"))
            .rate(shared.rate(shared.replication_duration), "rows/s")
            .compared_with(
                "rows written",
                ratio(shared.write_duration, shared.replication_duration),
            ),
    ];
    for (process, cpu) in &shared.cpu {
        let cpu = average(*cpu, shared.rows);
        let line = ResultRow::new(format!("  CPU of {process}")).cpu(cpu);
        result_rows.push(line.compared_with("rows of region a only", ratio(cpu, local_cpu)));
    }
    Ok(result_rows)
}

/// Writes to `view` for `window`, then waits until the region `reader` has received all rows.
async fn run(
    regions: &LinkedRegions,
    view: &'static str,
    reader: usize,
    window: Duration,
) -> anyhow::Result<RunCost> {
    let (before, started) = (regions.read_cpu_times()?, Instant::now());
    let writer = &regions.gateways[0];
    let load = WriteLoad::start(writer, view, WriteRate::Saturating);
    sleep(window).await;
    let rows = load.stop().await?;
    let written = started.elapsed();
    // Replication keeps the order of writes within a shard. So when these rows have arrived, all
    // earlier rows have arrived too.
    rows::write_rows(writer, view, 0..LAST_KEY_COUNT, LAST_VALUE).await?;
    wait_for_last_rows(&regions.gateways[reader], view).await?;
    let replicated = started.elapsed();
    let cpu_times = regions.read_cpu_times()?.into_iter().zip(before);
    Ok(RunCost {
        rows,
        write_duration: written,
        replication_duration: replicated,
        cpu: cpu_times
            .map(|((process, after), (_, before))| (process, after.saturating_sub(before)))
            .collect(),
    })
}

async fn wait_for_last_rows(reader: &GatewayClient, view: &str) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        let response = reader.lookup(rows::build_lookup(view, 0..LAST_KEY_COUNT), DEADLINE);
        if let Ok(response) = response.await
            && let Some(numbers) = rows::parse_numbers(&response)
            && numbers.iter().all(|number| *number == LAST_VALUE)
        {
            return Ok(());
        }
        ensure!(
            started.elapsed() < REPLICATION_TIMEOUT,
            "not all rows of view {view} were replicated within {REPLICATION_TIMEOUT:?}"
        );
        sleep(READ_INTERVAL).await;
    }
}

impl RunCost {
    fn rate(&self, elapsed: Duration) -> f64 {
        self.rows as f64 / elapsed.as_secs_f64()
    }
}
