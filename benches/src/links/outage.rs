//! Measures the recovery after an outage. Rows are written while the network between the regions is
//! disconnected for some time.

use super::{
    MeasurementTimes,
    lag::measure_steady_lag,
    lag_probe::LagProbe,
    linked_regions::LinkedRegions,
    network_delay::SimulatedNetwork,
    rows::SHARED_VIEW,
    write_load::{WriteLoad, WriteRate},
};
use crate::results::ResultRow;
use anyhow::ensure;
use std::time::Duration;

const ROWS_PER_SECOND: u64 = 5_000;
/// The one-way network delay.
const ONE_WAY_DELAY: Duration = Duration::from_millis(40);
/// The region has recovered when its lag is at most this multiple of the median lag before the
/// outage.
const RECOVERED_LAG_FACTOR: u32 = 2;
/// How long the recovery may take.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);

/// Disconnects the regions for some time, and measures until the lag has recovered.
pub async fn measure(
    name: &str,
    regions: &LinkedRegions,
    delay: &SimulatedNetwork,
    probe: &mut LagProbe,
    times: MeasurementTimes,
) -> anyhow::Result<Vec<ResultRow>> {
    delay.set_delay(ONE_WAY_DELAY);
    let load =
        WriteLoad::start(&regions.gateways[0], SHARED_VIEW, WriteRate::Steady(ROWS_PER_SECOND));
    let (before, _) =
        measure_steady_lag(&load, probe, ONE_WAY_DELAY, times.measurement_duration).await?;
    ensure!(before.lags.count() > 0, "no row was replicated before the outage");
    let limit = before.lags.quantile(0.5) * RECOVERED_LAG_FACTOR;
    let rows_before = load.row_count();
    delay.disconnect();
    let during_outage = probe.observe(times.outage_duration).await?;
    delay.connect();
    let (elapsed, after_outage) = probe.wait_for_lag(limit, RECOVERY_TIMEOUT).await?;
    let rows = load.row_count() - rows_before;
    load.stop().await?;

    let title = format!(
        "{name}, {ROWS_PER_SECOND} rows/s, {} ms delay, disconnected for {} s",
        ONE_WAY_DELAY.as_millis(),
        times.outage_duration.as_secs()
    );
    let mut result_rows = vec![
        before.lag_row(format!("{title}: lag before")),
        during_outage.staleness_row("staleness reported during the outage"),
    ];
    let Some(elapsed) = elapsed else {
        let line = ResultRow::new("  lag not below twice that value within");
        result_rows.push(line.rate(RECOVERY_TIMEOUT.as_secs_f64(), "s"));
        return Ok(result_rows);
    };
    let rate = rows as f64 / elapsed.as_secs_f64();
    result_rows.extend([
        ResultRow::new("  lag below twice that value after").rate(elapsed.as_secs_f64(), "s"),
        ResultRow::new("  rows replicated until then")
            .rate(rate, "rows/s")
            .compared_with("rows written", rate / ROWS_PER_SECOND as f64),
        after_outage.staleness_row("staleness reported until then"),
    ]);
    Ok(result_rows)
}
