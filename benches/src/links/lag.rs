//! Measures the replication lag while rows are written at a steady rate, for several rates and
//! network delays.

use super::{
    lag_probe::{LagProbe, LagReport},
    linked_regions::LinkedRegions,
    network_delay::SimulatedNetwork,
    rows::SHARED_VIEW,
    write_load::{WriteLoad, WriteRate},
};
use crate::results::ResultRow;
use std::time::{Duration, Instant};

/// The numbers of rows that are written per second.
const RATES: [u64; 2] = [5_000, 50_000];
/// One-way network delays.
const DELAYS: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(40), Duration::from_millis(120)];
/// The minimum time before a measurement. In this time connections are opened and caches are
/// filled.
const WARM_UP_DURATION: Duration = Duration::from_secs(1);
const WARM_UP_ROUND_TRIPS: u32 = 10;
/// When the lag is below this time plus some round trips, it no longer depends on the previous
/// load.
const RECOVERED_LAG: Duration = Duration::from_millis(500);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Measures the lag for each rate and each delay.
pub async fn measure(
    name: &str,
    regions: &LinkedRegions,
    delay: &SimulatedNetwork,
    probe: &mut LagProbe,
    window: Duration,
) -> anyhow::Result<Vec<ResultRow>> {
    let mut result_rows = Vec::new();
    for one_way_delay in DELAYS {
        for rate in RATES {
            delay.set_delay(one_way_delay);
            let load = WriteLoad::start(&regions.gateways[0], SHARED_VIEW, WriteRate::Steady(rate));
            let (lag_report, rows_per_second) =
                measure_steady_lag(&load, probe, one_way_delay, window).await?;
            load.stop().await?;
            let title =
                format!("{name}, {rate} rows/s, {} ms delay: lag", one_way_delay.as_millis());
            let lag = lag_report.lag_row(title).rate(rows_per_second, "rows/s");
            result_rows.extend([lag, lag_report.staleness_row("staleness reported by responses")]);
            let (elapsed, _) =
                probe.wait_for_lag(one_way_delay * 4 + RECOVERED_LAG, RECOVERY_TIMEOUT).await?;
            result_rows.extend(slow_replication_row(elapsed));
        }
    }
    Ok(result_rows)
}

/// Waits until the lag is steady. Then measures the lag and the number of rows written per second.
pub async fn measure_steady_lag(
    load: &WriteLoad,
    probe: &mut LagProbe,
    one_way_delay: Duration,
    window: Duration,
) -> anyhow::Result<(LagReport, f64)> {
    probe.observe(WARM_UP_DURATION + one_way_delay * 2 * WARM_UP_ROUND_TRIPS).await?;
    let (started, before) = (Instant::now(), load.row_count());
    let lag_report = probe.observe(window).await?;
    let written_rows = (load.row_count() - before) as f64;
    Ok((lag_report, written_rows / started.elapsed().as_secs_f64()))
}

/// Returns a row for the results table if replication was slower than the writes. In this case the
/// measured lag only depends on the duration of the measurement.
fn slow_replication_row(elapsed: Option<Duration>) -> Option<ResultRow> {
    let (title, elapsed) = match elapsed {
        Some(elapsed) if elapsed <= RECOVERED_LAG => return None,
        Some(elapsed) => ("  replication was slower than the writes: caught up after", elapsed),
        None => {
            ("  replication was slower than the writes: not caught up within", RECOVERY_TIMEOUT)
        }
    };
    Some(ResultRow::new(title).rate(elapsed.as_secs_f64(), "s"))
}
