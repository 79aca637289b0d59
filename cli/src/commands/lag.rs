//! `atoll lag`: shows how stale reads in this region can be with respect to each region, and the
//! state of the replication streams between them.

use super::{arguments::AccessArguments, context::CommandContext, status::format_bytes};
use crate::output::{format_staleness, format_staleness_by_origin, format_table};
use clap::Args;
use client::calls::COMMAND_DEADLINE;
use gateway::cluster::lag_json::{LagJson, describe_blocked_streams};
use wire::v1::{LagRequest, LagResponse, NodeLag, OriginLag, OutboxLag};

/// The arguments of `atoll lag`.
#[derive(Debug, Args)]
pub struct LagArguments {
    #[command(flatten)]
    pub access: AccessArguments,
}

pub async fn run(context: &CommandContext) -> anyhow::Result<()> {
    let lag = context.gateways.lag(LagRequest {}, COMMAND_DEADLINE).await?;
    context.output.print_result(|| format_lag(&lag), || LagJson::from_response(&lag))?;
    Ok(())
}

fn format_lag(lag: &LagResponse) -> String {
    let origins = lag.origins.iter();
    let mut parts = vec![
        format!("region {}", lag.region),
        format_table(
            ["region", "staleness, at most", "shards by link state"],
            origins.map(|origin| origin_row(origin, &lag.region)),
        ),
    ];
    let problems = describe_blocked_streams(lag);
    if !problems.is_empty() {
        let lines = problems.iter().map(|problem| format!("! {problem}"));
        parts.push(lines.collect::<Vec<_>>().join("\n"));
    }
    if !lag.outboxes.is_empty() {
        let header = ["outbox to", "streams", "entries", "bytes"];
        let rows = lag.outboxes.iter().map(|outbox| outbox_row(outbox, &lag.region));
        parts.push(format_table(header, rows));
    }
    let nodes = lag.nodes.iter().map(node_row);
    parts.push(format_table(["node", "staleness, at most", "readable shards"], nodes));
    if !lag.excluded_regions.is_empty() {
        parts.push(format!(
            "not shown, because they send no more writes: {}",
            lag.excluded_regions.join(", ")
        ));
    }
    parts.join("\n\n")
}

fn format_seconds(micros: u64) -> String {
    format!("{:.3}s", micros as f64 / 1e6)
}

fn origin_row(origin: &OriginLag, region: &str) -> [String; 3] {
    let links: Vec<String> = origin
        .links
        .iter()
        .filter(|count| count.shards > 0)
        .map(|count| format!("{} {}", count.shards, count.state))
        .collect();
    let links = if origin.origin == region { "this region".to_owned() } else { links.join(", ") };
    [origin.origin.clone(), format_staleness(origin.staleness_us, format_seconds), links]
}

fn outbox_row(outbox: &OutboxLag, region: &str) -> [String; 4] {
    let others: Vec<&str> =
        outbox.regions.iter().filter(|other| *other != region).map(String::as_str).collect();
    let format_count = |count: Option<u64>, show: fn(u64) -> String| {
        count.map_or_else(|| "unknown".to_owned(), show)
    };
    [
        others.join(", "),
        outbox.shards.to_string(),
        format_count(outbox.entries, |entries| entries.to_string()),
        format_count(outbox.bytes, format_bytes),
    ]
}

fn node_row(node: &NodeLag) -> [String; 3] {
    let origins =
        node.staleness.iter().map(|staleness| (staleness.origin.as_str(), staleness.staleness_us));
    let staleness = match (node.reachable, node.staleness.is_empty()) {
        (false, _) => "does not answer".to_owned(),
        (true, true) => "has no readable shard".to_owned(),
        (true, false) => format_staleness_by_origin(origins, format_seconds),
    };
    let shards = node.readable_shards.map_or_else(String::new, |shards| shards.to_string());
    [node.node.clone(), staleness, shards]
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::v1::{BlockedLinks, LinkCount, NodeStaleness};

    fn lag() -> LagResponse {
        let count = |state: &str, shards| LinkCount { state: state.to_owned(), shards };
        let eu_lag = OriginLag {
            origin: "eu".to_owned(),
            staleness_us: Some(104_200),
            ..Default::default()
        };
        let us_lag = OriginLag {
            origin: "us".to_owned(),
            staleness_us: None,
            links: vec![count("blocked", 2), count("live", 62)],
            blocked: vec![BlockedLinks {
                reason: "set the clocks of the two regions".to_owned(),
                shards: 2,
                shard_ids: vec![0, 4],
            }],
        };
        let node_staleness = |origin: &str, micros| NodeStaleness {
            origin: origin.to_owned(),
            staleness_us: micros,
        };
        LagResponse {
            region: "eu".to_owned(),
            origins: vec![eu_lag, us_lag],
            nodes: vec![
                NodeLag {
                    node: "eu-1".to_owned(),
                    reachable: true,
                    staleness: vec![
                        node_staleness("eu", Some(104_200)),
                        node_staleness("us", None),
                    ],
                    readable_shards: Some(64),
                },
                NodeLag { node: "eu-2".to_owned(), ..Default::default() },
            ],
            outboxes: vec![OutboxLag {
                regions: vec!["eu".to_owned(), "us".to_owned()],
                shards: 64,
                entries: Some(12),
                bytes: None,
                blocked: vec![BlockedLinks {
                    reason: "start the brokers".to_owned(),
                    shards: 1,
                    shard_ids: vec![7],
                }],
            }],
            excluded_regions: vec!["ap".to_owned()],
        }
    }

    #[test]
    fn unknown_staleness_and_blocked_links_are_shown() {
        let text = format_lag(&lag());
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let lines: Vec<String> = text.lines().map(words).collect();
        for expected in [
            "region eu",
            "eu 0.104s this region",
            "us unknown 2 blocked, 62 live",
            "! replication from us is blocked for 2 shards (0, 4): set the clocks of the two regions",
            "! replication to us is blocked for 1 shard (7): start the brokers",
            "us 64 12 unknown",
            "eu-1 eu 0.104s, us unknown 64",
            "eu-2 does not answer",
            "not shown, because they send no more writes: ap",
        ] {
            assert!(lines.iter().any(|line| line == expected), "{expected}\n{text}");
        }
        let json = serde_json::json!(LagJson::from_response(&lag()));
        assert_eq!(json["origins"]["us"], serde_json::Value::Null);
        assert_eq!(json["links"]["us"]["shards"]["blocked"], 2);
    }

    #[test]
    fn single_region_has_no_links_and_no_outbox() {
        let mut single_region = lag();
        single_region.origins.truncate(1);
        single_region.outboxes.clear();
        single_region.excluded_regions.clear();
        let text = format_lag(&single_region);
        assert!(!text.contains("outbox to") && !text.contains('!'), "{text}");
    }
}
