//! Measures how much a bulk load, such as that of `atoll load`, increases the replication lag of a
//! steady stream of rows.

use super::{
    BulkLoadOptions,
    lag::measure_steady_lag,
    lag_probe::LagProbe,
    linked_regions::LinkedRegions,
    rows::{self, SHARED_VIEW},
    write_load::{WriteLoad, WriteRate},
};
use crate::results::{ResultRow, ratio};
use client::gateway_client::GatewayClient;
use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{task::JoinSet, time::sleep_until};

/// Rows per second of the steady stream.
const ROWS_PER_SECOND: u64 = 5_000;
/// The first key of the bulk load. The stream uses smaller keys.
const FIRST_KEY: i64 = 1_000_000;
const BATCH_ROWS: i64 = 1_000;
const WRITERS: usize = 4;

/// Measures the stream alone for `window`, and then during the bulk load.
pub async fn measure(
    name: &str,
    regions: &LinkedRegions,
    probe: &mut LagProbe,
    bulk_load: BulkLoadOptions,
    window: Duration,
) -> anyhow::Result<Vec<ResultRow>> {
    let gateway = &regions.gateways[0];
    let stream = WriteLoad::start(gateway, SHARED_VIEW, WriteRate::Steady(ROWS_PER_SECOND));
    let (lag_alone, rows_per_second) =
        measure_steady_lag(&stream, probe, Duration::ZERO, window).await?;

    let (started, before) = (Instant::now(), stream.row_count());
    let bulk_task = tokio::spawn(write_rows(Arc::new(gateway.with_bulk_priority()), bulk_load));
    let lag_during_load = probe.observe_while(|| !bulk_task.is_finished()).await?;
    let elapsed = started.elapsed().as_secs_f64();
    bulk_task.await??;
    let streamed_rows = stream.stop().await? - before;

    let rows = bulk_load.rows;
    let title = format!("{name}, a stream of {ROWS_PER_SECOND} rows/s");
    let p99 = ratio(lag_during_load.lags.quantile(0.99), lag_alone.lags.quantile(0.99));
    Ok(vec![
        lag_alone.lag_row(format!("{title}: lag")).rate(rows_per_second, "rows/s"),
        lag_during_load
            .lag_row(format!("{title} during a bulk load of {rows} rows: lag"))
            .rate(streamed_rows as f64 / elapsed, "rows/s")
            .compared_with("p99 of the stream alone", p99),
        lag_during_load.staleness_row("staleness reported by responses"),
        ResultRow::new("  rows of the bulk load").rate(rows as f64 / elapsed, "rows/s"),
    ])
}

/// Writes each key of the bulk load once.
async fn write_rows(gateway: Arc<GatewayClient>, bulk_load: BulkLoadOptions) -> anyhow::Result<()> {
    let (rows, started) = (bulk_load.rows.cast_signed(), tokio::time::Instant::now());
    let next_key = Arc::new(AtomicI64::new(FIRST_KEY));
    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        let (gateway, next) = (Arc::clone(&gateway), Arc::clone(&next_key));
        writers.spawn(async move {
            loop {
                let first = next.fetch_add(BATCH_ROWS, Ordering::Relaxed);
                let end = (FIRST_KEY + rows).min(first + BATCH_ROWS);
                if first >= end {
                    return anyhow::Ok(());
                }
                if let Some(per_second) = bulk_load.rows_per_second {
                    let due_seconds = (first - FIRST_KEY) as f64 / per_second as f64;
                    sleep_until(started + Duration::from_secs_f64(due_seconds)).await;
                }
                rows::write_rows(&gateway, SHARED_VIEW, first..end, first).await?;
            }
        });
    }
    while let Some(result) = writers.join_next().await {
        result??;
    }
    Ok(())
}
