//! Measures the replication of rows between two regions, over QUIC and over Kafka: the CPU time per
//! row on each side, the lag of the other region, and its recovery after an outage.
//!
//! Regions are `atoll` processes on this machine. Proxies in this program simulate the network
//! delay between them ([`network_delay`]). The CPU time per row is measured without proxies.

mod bulk_load;
mod cpu_cost;
mod lag;
mod lag_probe;
mod linked_regions;
mod network_delay;
mod outage;
mod rows;
mod write_load;

use crate::{results::ResultRow, server_process::build_atoll};
use anyhow::Context as _;
use clap::ValueEnum as _;
use lag_probe::LagProbe;
use linked_regions::LinkedRegions;
use network_delay::SimulatedNetwork;
use std::{path::Path, time::Duration};
use test_harness::broker::TransportArgument;

/// The durations of the measurements.
#[derive(Debug, Clone, Copy)]
pub struct MeasurementTimes {
    /// Duration of each measurement.
    pub measurement_duration: Duration,
    /// How long the regions are disconnected.
    pub outage_duration: Duration,
    /// The rows to load while a steady stream is measured. If this is set, nothing else is
    /// measured.
    pub bulk_load: Option<BulkLoadOptions>,
}

/// The size and the speed of a bulk load.
#[derive(Debug, Clone, Copy)]
pub struct BulkLoadOptions {
    /// Number of rows.
    pub rows: u64,
    /// Maximum number of rows per second. Without it, rows are written as fast as they are
    /// accepted.
    pub rows_per_second: Option<u64>,
}

/// Measures one transport, or both.
pub fn measure(
    transport_filter: Option<TransportArgument>,
    options: MeasurementTimes,
) -> anyhow::Result<Vec<ResultRow>> {
    let atoll = build_atoll()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let mut result_rows = Vec::new();
    for transport in TransportArgument::value_variants() {
        if transport_filter.is_some_and(|selected| selected != *transport) {
            continue;
        }
        if *transport == TransportArgument::Kafka && !test_harness::broker::is_kafka_installed()? {
            eprintln!("skipped Kafka: it is not installed; run deploy/dev/kafka.sh install");
            continue;
        }
        let result = runtime.block_on(measure_transport(*transport, &atoll, options));
        result_rows.extend(result.with_context(|| format!("measure over {}", transport.name()))?);
    }
    Ok(result_rows)
}

async fn measure_transport(
    transport: TransportArgument,
    atoll: &Path,
    times: MeasurementTimes,
) -> anyhow::Result<Vec<ResultRow>> {
    let name = transport.name();
    if let Some(bulk_load) = times.bulk_load {
        eprintln!("{name}: a steady stream during a bulk load of {} rows", bulk_load.rows);
        let regions = LinkedRegions::start(transport, atoll, None).await?;
        let mut probe = LagProbe::start(&regions.gateways);
        return bulk_load::measure(
            name,
            &regions,
            &mut probe,
            bulk_load,
            times.measurement_duration,
        )
        .await;
    }
    eprintln!("{name}: CPU time per row");
    let regions_without_delay = LinkedRegions::start(transport, atoll, None).await?;
    let mut result_rows =
        cpu_cost::measure(name, &regions_without_delay, times.measurement_duration).await?;
    drop(regions_without_delay);

    eprintln!("{name}: lag with several network delays");
    let delay = SimulatedNetwork::new();
    let delayed_regions = LinkedRegions::start(transport, atoll, Some(&delay)).await?;
    let mut probe = LagProbe::start(&delayed_regions.gateways);
    result_rows.extend(
        lag::measure(name, &delayed_regions, &delay, &mut probe, times.measurement_duration)
            .await?,
    );
    eprintln!("{name}: recovery after an outage");
    result_rows.extend(outage::measure(name, &delayed_regions, &delay, &mut probe, times).await?);
    Ok(result_rows)
}
