//! The live screen of the demo on a terminal. It fits 80 columns and 24 lines.

use super::{
    definitions::{ITEM_SERVICE, PROJECT},
    display::{self, RegionSecond},
    embedded_cluster::{RegionClient, STATUS_DEADLINE},
};
use crate::output::{format_table, lookup_output};
use client::{duration, key_column::KeyColumnBuilder, table_text};
use proto::{types::ScalarType, value::TypedValue};
use std::time::Duration;
use tokio::time::Instant;
use wire::v1::{self, lookup_request::Select};

const COLUMNS: usize = 80;
/// The features of the lookup that the screen shows.
const FEATURES: [&str; 5] = [
    "customer_activity:orders_24h",
    "customer_activity:spend_30d",
    "customer_profile:country",
    "item_sales:units_24h",
    "item_catalog:unit_price",
];
/// What the screen says while there is no outage.
pub const NORMAL_ACTIVITY: &str =
    "a stream writes a shop's purchases; a model server looks up features";

/// The keys and the command that the screen shows.
#[derive(Debug, Clone)]
pub struct ScreenExample {
    /// The start of a command that calls the first region.
    pub program: String,
    pub console_url: String,
    pub customer: i64,
    pub item: String,
}

/// The state of the demo in one second.
pub struct ScreenFrame<'a> {
    pub elapsed: Duration,
    /// What happens now, in words.
    pub activity: &'a str,
    pub regions: &'a [RegionSecond],
    /// The result of [`ScreenExample::look_up`].
    pub lookup: &'a str,
    /// The number of processes that want to run on each core.
    pub load_per_core: Option<f64>,
}

impl ScreenExample {
    /// Makes the lookup that the screen shows, and formats its values and statuses.
    pub async fn look_up(&self, region_client: &RegionClient) -> String {
        let key_column = |name, ty, value| {
            let mut column = KeyColumnBuilder::new(name, ty);
            column.push(&value).expect("the value has the key's type");
            vec![column.finish()]
        };
        let shared = key_column("customer_id", ScalarType::Int64, TypedValue::Int64(self.customer));
        let item = TypedValue::String(self.item.clone());
        let rows = key_column("stock_code", ScalarType::String, item);
        let request = v1::LookupRequest {
            project: PROJECT.to_owned(),
            select: Some(Select::Features(v1::Features {
                names: FEATURES.map(str::to_owned).to_vec(),
            })),
            shared: shared.clone(),
            rows: rows.clone(),
            ..Default::default()
        };
        let (region, started) = (region_client.region, Instant::now());
        match region_client.gateways.lookup(request, STATUS_DEADLINE).await {
            Ok(response) => format!(
                "One lookup in {region}, just now, in {}:\n{}",
                duration::format(started.elapsed()),
                lookup_output::format_values(
                    &response,
                    &shared,
                    &rows,
                    false,
                    table_text::format_short
                )
            ),
            Err(error) => format!("One lookup in {region}, just now, failed:\n {error}"),
        }
    }

    /// Formats the screen.
    pub fn render(&self, frame: &ScreenFrame<'_>) -> String {
        let title = format!("Atoll demo, {} s", frame.elapsed.as_secs());
        let busy_note = format_busy_note(frame.load_per_core).unwrap_or_default();
        let header =
            ["region", "nodes", "rows/s", "lookups/s", "p50 ms", "p99 ms", "failed", "behind by"];
        let regions = format_table(header, frame.regions.iter().map(format_region));
        let status = [
            format!("{title:<65}Ctrl-C stops it"),
            format!("Now: {}", frame.activity),
            busy_note,
            regions,
            String::new(),
            frame.lookup.to_owned(),
        ];
        let status = status.join("\n");
        let status = status
            .lines()
            .map(|line| line.chars().take(COLUMNS).collect())
            .collect::<Vec<String>>()
            .join("\n");
        // Commands are not cut, so that they can be copied.
        format!("{status}\n\n{}", self.format_commands())
    }

    /// Formats commands that work while the demo runs.
    pub fn format_commands(&self) -> String {
        let Self { program, console_url, customer, item } = self;
        format!(
            "Open {console_url}, or try in another terminal:\n  {program} status\n  {program} get --project {PROJECT} \\\n    \
             --service {ITEM_SERVICE} \\\n    --shared customer_id={customer} --rows stock_code={item}"
        )
    }
}

fn format_region(second: &RegionSecond) -> [String; 8] {
    let RegionSecond { region, counts, status } = second;
    let nodes = status.as_ref().map_or_else(
        || "?".to_owned(),
        |status| {
            let reachable = status.nodes.iter().filter(|node| node.reachable).count();
            format!("{reachable}/{}", status.nodes.len())
        },
    );
    let latencies = counts.latencies();
    let percentile = |quantile| {
        if latencies.is_empty() {
            "-".to_owned()
        } else {
            format!("{:.1}", latencies.value_at_quantile(quantile) as f64 / 1_000.0)
        }
    };
    let lags: Vec<_> = display::lags_behind_others(*region, counts).collect();
    let behind = match lags.iter().map(|(_, lag)| lag.longest).max() {
        None => "-".to_owned(),
        Some(_) if lags.iter().any(|(_, lag)| lag.was_unknown) => "unknown".to_owned(),
        Some(longest) => format!("{:.1} s", longest.as_secs_f64()),
    };
    [
        region.to_string(),
        nodes,
        counts.rows.to_string(),
        counts.lookups.to_string(),
        percentile(0.5),
        percentile(0.99),
        display::count_failures(counts).to_string(),
        behind,
    ]
}

/// Says that the machine is busy. `None` if it is not.
pub fn format_busy_note(load_per_core: Option<f64>) -> Option<String> {
    let load = load_per_core.filter(|load| *load >= 2.0)?;
    Some(format!(
        "This machine is busy ({load:.0} processes for each core), so latencies are high."
    ))
}

/// Returns the load average of the last minute, divided by the number of cores. `None` if the
/// system does not report it.
pub fn read_load_per_core() -> Option<f64> {
    let text = std::fs::read_to_string("/proc/loadavg").ok()?;
    let load: f64 = text.split(' ').next()?.parse().ok()?;
    Some(load / std::thread::available_parallelism().ok()?.get() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::{
        load_meter::{LoadCounts, ObservedLag},
        members::DemoRegion,
    };

    fn render(load_per_core: f64) -> String {
        let regions = DemoRegion::ALL.map(|region| {
            let lag = ObservedLag {
                longest: Duration::from_millis(420),
                was_unknown: region == DemoRegion::Ap,
            };
            let mut counts = LoadCounts {
                rows: 1_000_000,
                lookups: 1_000_000,
                lags: [("us".to_owned(), lag)].into(),
                ..LoadCounts::default()
            };
            counts.items.saturating_record(2_000);
            RegionSecond { region, counts, status: None }
        });
        let example = ScreenExample {
            console_url: "http://127.0.0.1:6571/console/".into(),
            program: "target/release/atoll --gateway 127.0.0.1:7000".to_owned(),
            customer: 17_850,
            item: "85123A".to_owned(),
        };
        // A title, a header and one line for each feature.
        let lookup = vec!["x".repeat(200); FEATURES.len() + 2].join("\n");
        example.render(&ScreenFrame {
            elapsed: Duration::from_secs(12),
            activity: NORMAL_ACTIVITY,
            regions: &regions,
            lookup: &lookup,
            load_per_core: Some(load_per_core),
        })
    }

    #[test]
    fn screen_of_three_regions_fits_a_small_terminal() {
        let screen = render(5.0);
        assert!(screen.lines().count() < 24, "{screen}");
        assert!(screen.lines().all(|line| line.chars().count() <= COLUMNS), "{screen}");
        let row = |region| screen.lines().find(|line| line.starts_with(region)).unwrap();
        assert!(row(" eu").ends_with(" 0.4 s"), "{screen}");
        assert!(row(" ap").ends_with(" unknown"), "{screen}");
    }

    #[test]
    fn busy_machine_is_named() {
        assert!(render(5.0).contains("This machine is busy (5 processes"));
        assert!(!render(0.9).contains("busy"));
    }
}
