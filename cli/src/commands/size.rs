//! `atoll size`: estimates cores, memory, disk and nodes for a given load.

use super::{exit_status::UsageError, status::format_bytes};
use crate::{
    output::{Output, format_table},
    sizing::{
        Amount, LookupKind, MachineSpec, ResourceRequirement, SizingInput, estimate_requirements,
    },
};
use clap::{Args, value_parser};
use client::duration;
use node::config::{ByteSize, ItemCount, RegionSection};
use proto::{
    event_stream::EVENT_BYTES,
    limits::{KEY_BYTES, REGIONS, ROW_BYTES},
};
use serde::Serialize;
use serde_json::{Value as Json, json};
use std::time::Duration;

const MAX_CHART_COPIES: u8 = 5;

/// The arguments of `atoll size`.
#[derive(Debug, Args)]
pub struct SizeArguments {
    /// Total number of rows in all views, such as 500M. `atoll verify` counts the rows of a running
    /// cluster
    #[arg(long, value_name = "N")]
    pub rows: ItemCount,

    /// Number of rows of entities with `copies: every_node`, such as a ranker's items. Do not
    /// include these rows in --rows
    #[arg(long, value_name = "N", default_value = "0")]
    pub item_rows: ItemCount,

    /// Size of one row's values. Count 8 bytes for an int64 or float64, and 4 bytes plus the length
    /// for a string
    #[arg(long, value_name = "SIZE")]
    pub row_bytes: ByteSize,

    /// Size of one row's key. Count 9 bytes for a number, and 3 bytes plus the length for a string
    #[arg(long, value_name = "SIZE", default_value = "16")]
    pub key_bytes: ByteSize,

    /// Number of replicas of each row in a region
    #[arg(long, value_name = "N", default_value_t = RegionSection::default_copies(), value_parser = value_parser!(u8).range(1..=9))]
    pub copies: u8,

    /// Number of regions. The estimate assumes that every region stores all rows
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u8).range(1..=REGIONS as i64))]
    pub regions: u8,
    /// Number of zones in each region. Use 1 if you do not assign zones, or if every node is in its
    /// own zone
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u8).range(1..))]
    pub zones: u8,

    /// Rows written per second, in all regions together
    #[arg(long, value_name = "N", default_value = "0")]
    pub writes_per_second: ItemCount,

    /// Number of keys with events in a window, summed over all aggregate views. Do not include
    /// these keys in --rows
    #[arg(long, value_name = "N", default_value = "0")]
    pub event_keys: ItemCount,

    /// Bytes stored for each key of an aggregate view. For example, five totals over five windows
    /// take 1200 bytes for a user, and 2100 bytes in each region for a popular item
    #[arg(long, value_name = "SIZE", default_value = "1200")]
    pub event_key_bytes: ByteSize,

    /// Events written to streams per second, in all regions together
    #[arg(long, value_name = "N", default_value = "0")]
    pub events_per_second: ItemCount,

    /// Size of one event's fields, including its join keys. Count them as for --row-bytes
    #[arg(long, value_name = "SIZE", default_value = "100")]
    pub event_bytes: ByteSize,

    /// Number of aggregate views that each event feeds
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub views_per_event: u16,

    /// How long the ids of events are kept, such as 24h. Leave it out if no stream has an `event_id`
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, requires = "events_per_second")]
    pub max_late: Option<Duration>,

    /// Lookups per second in each region
    #[arg(long, value_name = "N", default_value = "0")]
    pub lookups_per_second: ItemCount,

    /// Rows per lookup, not counting the shared entity
    #[arg(long, value_name = "N", default_value = "200")]
    pub rows_per_lookup: ItemCount,

    /// What a lookup reads for each row
    #[arg(long, value_name = "KIND", default_value = "ranker")]
    pub lookup: LookupKind,

    /// Percentage of rows that are read often and should fit in memory
    #[arg(long, value_name = "PERCENT", default_value_t = 20, value_parser = value_parser!(u8).range(0..=100))]
    pub hot: u8,

    /// Target CPU utilization in percent. The rest is headroom for peaks
    #[arg(long, value_name = "PERCENT", default_value_t = 50, value_parser = value_parser!(u8).range(1..=100))]
    pub busy: u8,

    /// Memory of one node, to calculate the number of nodes
    #[arg(long, value_name = "SIZE")]
    pub node_memory: Option<ByteSize>,

    /// Disk of one node, to calculate the number of nodes
    #[arg(long, value_name = "SIZE")]
    pub node_disk: Option<ByteSize>,

    /// Cores of one node, to calculate the number of nodes
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
    pub node_cores: Option<u16>,
    /// Print the estimate as values for the Helm chart
    #[arg(long, requires_all = ["copies", "node_memory", "node_disk", "node_cores"])]
    pub helm_values: bool,
}

impl SizeArguments {
    fn sizing_input(&self) -> Result<SizingInput, UsageError> {
        let check_limit = |flag: &str, ByteSize(given): ByteSize, limit: usize| {
            let given = usize::try_from(given).ok().filter(|given| *given <= limit);
            let too_large = || {
                UsageError(format!("{flag} must be at most {limit}; see docs/reference/limits.md"))
            };
            given.ok_or_else(too_large)
        };
        Ok(SizingInput {
            rows: self.rows.0 as f64,
            item_rows: self.item_rows.0 as f64,
            row_bytes: check_limit("--row-bytes", self.row_bytes, ROW_BYTES)?,
            key_bytes: check_limit("--key-bytes", self.key_bytes, KEY_BYTES)?,
            hot_fraction: f64::from(self.hot) / 100.0,
            copies: self.copies.into(),
            regions: self.regions.into(),
            zones: self.zones.into(),
            writes_per_second: self.writes_per_second.0 as f64,
            lookups_per_second: self.lookups_per_second.0 as f64,
            rows_per_lookup: self.rows_per_lookup.0 as f64,
            lookup_kind: self.lookup,
            event_keys: self.event_keys.0 as f64,
            event_key_bytes: check_limit("--event-key-bytes", self.event_key_bytes, ROW_BYTES)?,
            events_per_second: self.events_per_second.0 as f64,
            event_bytes: check_limit("--event-bytes", self.event_bytes, EVENT_BYTES)?,
            views_per_event: self.views_per_event.into(),
            max_late: self.max_late,
            cpu_utilization: f64::from(self.busy) / 100.0,
        })
    }

    fn machine_spec(&self) -> MachineSpec {
        MachineSpec {
            memory_bytes: self.node_memory.map(|size| size.0 as f64),
            disk_bytes: self.node_disk.map(|size| size.0 as f64),
            cores: self.node_cores.map(f64::from),
        }
    }
}

/// Prints each requirement with the source of its number.
pub fn run(output: Output, arguments: &SizeArguments) -> anyhow::Result<()> {
    let requirements = estimate_requirements(&arguments.sizing_input()?, &arguments.machine_spec());
    let needs = requirements.map_err(|error| UsageError(error.to_string()))?;
    if arguments.helm_values {
        let values = to_helm_values(arguments, &needs)?;
        let yaml = serde_saphyr::to_string(&values)?;
        let note = "# The nodes are sized to answer clients themselves, so there are no gateways.";
        return Ok(output.print_result(|| format!("{note}\n{}", yaml.trim_end()), || values)?);
    }
    let record = |need: &ResourceRequirement| RequirementJson {
        need: need.name,
        amount: round_amount(need.amount),
        unit: need.amount.unit(),
        source: need.source.clone(),
    };
    output.print_records(|| format_requirements(&needs), needs.iter().map(record))?;
    Ok(())
}

/// A requirement as `--output json` prints it.
#[derive(Serialize)]
struct RequirementJson {
    need: &'static str,
    amount: Json,
    unit: &'static str,
    source: String,
}

/// The values of `deploy/helm/atoll` for one region. The estimate has no separate gateways, so it lets the
/// nodes answer clients.
fn to_helm_values(
    arguments: &SizeArguments,
    needs: &[ResourceRequirement],
) -> Result<Json, UsageError> {
    if arguments.copies > MAX_CHART_COPIES {
        return Err(UsageError(format!("a region has at most {MAX_CHART_COPIES} copies")));
    }
    let nodes =
        needs.iter().find(|need| need.name == "nodes").map_or(0.0, |need| need.amount.number());
    let to_quantity = |size: Option<ByteSize>| {
        let mebibytes = size.map_or(0, |size| size.0.div_ceil(1 << 20));
        if mebibytes.is_multiple_of(1_024) {
            format!("{}Gi", mebibytes / 1_024)
        } else {
            format!("{mebibytes}Mi")
        }
    };
    let memory = to_quantity(arguments.node_memory);
    Ok(json!({
        "region": { "copies": arguments.copies, "minInSync": RegionSection::default_min_in_sync(arguments.copies) },
        "nodes": {
            // Raft needs three voters to survive the loss of one.
            "replicas": (nodes as u64).max(3),
            "resources": {
                "requests": { "cpu": arguments.node_cores, "memory": memory },
                "limits": { "memory": memory },
            },
            "storage": { "size": to_quantity(arguments.node_disk) },
        },
        "gateways": { "enabled": false },
    }))
}

fn format_requirements(needs: &[ResourceRequirement]) -> String {
    let row = |need: &ResourceRequirement| {
        [need.label.to_owned(), format_amount(need.amount), need.source.clone()]
    };
    format_table(["in each region", "needed", "components and source"], needs.iter().map(row))
}

/// Rounds cores up to a tenth, and everything else up to a whole number.
fn round_amount(amount: Amount) -> Json {
    match amount {
        Amount::Cores(count) => ((count * 10.0).ceil() / 10.0).into(),
        Amount::Bytes(count) | Amount::BytesPerSecond(count) | Amount::Nodes(count) => {
            (count.ceil() as u64).into()
        }
    }
}

fn format_amount(amount: Amount) -> String {
    match amount {
        Amount::Bytes(count) => format_bytes(count.ceil() as u64),
        Amount::BytesPerSecond(count) => format!("{}/s", format_bytes(count.ceil() as u64)),
        Amount::Cores(count) => format!("{count:.1}"),
        Amount::Nodes(count) => format!("{count:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::FromArgMatches as _;

    fn parse(line: &str) -> Result<SizeArguments, clap::Error> {
        let command = SizeArguments::augment_args(clap::Command::new("size"));
        let matches = command.try_get_matches_from(line.split_whitespace())?;
        SizeArguments::from_arg_matches(&matches)
    }

    #[test]
    fn requirements_are_printed_with_their_sources() {
        let line = "size --rows 500M --row-bytes 200 --regions 3 --writes-per-second 50k --node-memory 64GiB";
        let arguments = parse(line).unwrap();
        let needs =
            estimate_requirements(&arguments.sizing_input().unwrap(), &arguments.machine_spec())
                .unwrap();
        let text = format_requirements(&needs);
        let index = text.lines().find(|line| line.contains("memory for the index"));
        assert!(index.unwrap().contains("35.9 GiB"), "{text}");
        assert!(needs.iter().all(|need| !need.source.is_empty()));
        assert_eq!(round_amount(Amount::Cores(0.901)), 1.0);
    }

    #[test]
    fn row_size_above_the_limit_is_refused() {
        let arguments = parse("size --rows 1 --row-bytes 1MiB").unwrap();
        let reason = arguments.sizing_input().unwrap_err().to_string();
        assert!(reason.contains("--row-bytes"), "{reason}");
        assert!(parse("size --rows many --row-bytes 1").is_err());
        assert!(parse("size --rows 1 --row-bytes 1 --busy 0").is_err());
    }
}
