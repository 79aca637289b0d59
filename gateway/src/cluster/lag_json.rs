//! The JSON document about the staleness of reads, and sentences about streams that make no progress.
//! HTTP responses and the command line use the same ones.

use crate::message_json::MessageJson;
use proto::{duration::format_seconds, plural::counted};
use schemars::JsonSchema;
use serde::Serialize;
use std::{collections::BTreeMap, time::Duration};
use wire::v1;

/// How many shards a sentence about blocked streams names.
const MAX_NAMED_SHARDS: usize = 8;

/// How stale reads can be.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LagJson {
    /// The region of the node that answers.
    region: String,
    /// For each region that accepts writes, an upper bound on the staleness of reads: every write
    /// that was acknowledged there longer ago is readable on every reachable node here. Null if it
    /// is unknown.
    origins: BTreeMap<String, Option<String>>,
    /// For each other region, the state of its replication streams into this region.
    links: BTreeMap<String, LinkStatusJson>,
    /// The entries that this region has not sent yet, by the regions that hold them.
    outboxes: Vec<MessageJson<v1::OutboxLag>>,
    /// Regions that send no more writes, because they are evacuated, lost or decommissioned.
    excluded_regions: Vec<String>,
    /// How stale reads from each node can be.
    nodes: Vec<NodeLagJson>,
}

/// The state of the replication streams from one region.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LinkStatusJson {
    /// The number of shards in each state: "live", "replay" (the stream catches up), "gap" (entries
    /// are missing), "disconnected" (nothing arrives), "blocked" (the next entry cannot be applied
    /// yet), "snapshot" (missing rows must be copied), "unknown" (the primary of the shard does not
    /// report the state). States without shards are omitted.
    shards: BTreeMap<String, u32>,
    /// Why shards are in the states "disconnected" and "blocked".
    blocked: Vec<MessageJson<v1::BlockedLinks>>,
}

/// How stale reads from one node can be.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeLagJson {
    node: String,
    /// Whether the node answered.
    reachable: bool,
    /// The number of shards from which the node can answer lookups; null if it is unknown.
    readable_shards: Option<u32>,
    /// The staleness relative to this region's own writes; null if it is unknown or the node has no
    /// shards.
    staleness: Option<String>,
    /// The staleness relative to each region's writes; empty if the node has no shards.
    origins: BTreeMap<String, Option<String>>,
}

impl LagJson {
    /// Converts a response of the gRPC API.
    pub fn from_response(lag: &v1::LagResponse) -> Self {
        let staleness = |origin: &v1::OriginLag| {
            (origin.origin.clone(), origin.staleness_us.map(format_micros))
        };
        let links = lag
            .origins
            .iter()
            .filter(|origin| origin.origin != lag.region)
            .map(|origin| (origin.origin.clone(), LinkStatusJson::from_lag(origin)));
        let node = |node: &v1::NodeLag| NodeLagJson::from_lag(node, &lag.region);
        Self {
            region: lag.region.clone(),
            origins: lag.origins.iter().map(staleness).collect(),
            links: links.collect(),
            outboxes: MessageJson::list(&lag.outboxes),
            excluded_regions: lag.excluded_regions.clone(),
            nodes: lag.nodes.iter().map(node).collect(),
        }
    }
}

impl LinkStatusJson {
    fn from_lag(origin: &v1::OriginLag) -> Self {
        let counts = origin.links.iter().filter(|count| count.shards > 0);
        Self {
            shards: counts.map(|count| (count.state.clone(), count.shards)).collect(),
            blocked: MessageJson::list(&origin.blocked),
        }
    }
}

impl NodeLagJson {
    fn from_lag(node: &v1::NodeLag, region: &str) -> Self {
        let staleness =
            |age: &v1::NodeStaleness| (age.origin.clone(), age.staleness_us.map(format_micros));
        let origins: BTreeMap<String, Option<String>> =
            node.staleness.iter().map(staleness).collect();
        Self {
            node: node.node.clone(),
            reachable: node.reachable,
            readable_shards: node.readable_shards,
            staleness: origins.get(region).cloned().flatten(),
            origins,
        }
    }
}

/// Counts the shards and names the first ones. A node of release 0.3.0 sends only their number.
fn describe_shards(links: &v1::BlockedLinks) -> String {
    let count = counted(links.shards, "shard");
    if links.shard_ids.is_empty() {
        return count;
    }
    let ids: Vec<_> = links.shard_ids.iter().take(MAX_NAMED_SHARDS).map(u32::to_string).collect();
    let others = if links.shard_ids.len() > ids.len() { ", …" } else { "" };
    format!("{count} ({}{others})", ids.join(", "))
}

/// Describes for people why replication streams make no progress: one sentence for each reason.
pub fn describe_blocked_streams(lag: &v1::LagResponse) -> Vec<String> {
    let describe = |streams: String, blocked: &[v1::BlockedLinks]| {
        let sentence = |links: &v1::BlockedLinks| {
            format!(
                "replication {streams} is blocked for {}: {}",
                describe_shards(links),
                links.reason
            )
        };
        blocked.iter().map(sentence).collect::<Vec<_>>()
    };
    let incoming = lag
        .origins
        .iter()
        .flat_map(|origin| describe(format!("from {}", origin.origin), &origin.blocked));
    let outgoing = lag.outboxes.iter().flat_map(|outbox| {
        let others: Vec<&str> = outbox
            .regions
            .iter()
            .filter(|region| **region != lag.region)
            .map(String::as_str)
            .collect();
        describe(format!("to {}", others.join(", ")), &outbox.blocked)
    });
    incoming.chain(outgoing).collect()
}

fn format_micros(micros: u64) -> String {
    format_seconds(Duration::from_micros(micros))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn unknown_staleness_is_null_and_own_region_has_no_links() {
        let count = |state: &str, shards| v1::LinkCount { state: state.into(), shards };
        let own_lag = v1::OriginLag {
            origin: "eu".into(),
            staleness_us: Some(104_000),
            ..Default::default()
        };
        let other = v1::OriginLag {
            origin: "us".into(),
            staleness_us: None,
            links: vec![count("live", 3), count("gap", 0), count("blocked", 1)],
            blocked: vec![v1::BlockedLinks {
                reason: "set the clocks".into(),
                shards: 1,
                shard_ids: vec![2],
            }],
        };
        let age = |origin: &str, micros| v1::NodeStaleness {
            origin: origin.into(),
            staleness_us: micros,
        };
        let node = |name: &str, shards, ages| v1::NodeLag {
            node: name.into(),
            reachable: true,
            staleness: ages,
            readable_shards: Some(shards),
        };
        let lag = LagJson::from_response(&v1::LagResponse {
            region: "eu".into(),
            origins: vec![own_lag, other],
            nodes: vec![
                node("eu-1", 4, vec![age("eu", Some(104_000)), age("us", None)]),
                node("eu-2", 0, Vec::new()),
            ],
            outboxes: vec![v1::OutboxLag {
                regions: vec!["eu".into(), "us".into()],
                shards: 4,
                entries: None,
                bytes: Some(7),
                blocked: vec![v1::BlockedLinks {
                    reason: "start the brokers".into(),
                    shards: 4,
                    shard_ids: vec![0, 1, 2, 3],
                }],
            }],
            excluded_regions: vec!["ap".into()],
        });
        let expected = json!({
            "region": "eu",
            "origins": { "eu": "0.104s", "us": null },
            "links": { "us": {
                "shards": { "live": 3, "blocked": 1 },
                "blocked": [{ "reason": "set the clocks", "shards": 1, "shard_ids": [2] }],
            } },
            "outboxes": [{ "regions": ["eu", "us"], "shards": 4, "entries": null, "bytes": 7,
                "blocked": [{ "reason": "start the brokers", "shards": 4, "shard_ids": [0, 1, 2, 3] }] }],
            "excluded_regions": ["ap"],
            "nodes": [
                { "node": "eu-1", "reachable": true, "readable_shards": 4, "staleness": "0.104s",
                    "origins": { "eu": "0.104s", "us": null } },
                { "node": "eu-2", "reachable": true, "readable_shards": 0, "staleness": null,
                    "origins": {} },
            ],
        });
        assert_eq!(serde_json::to_value(lag).unwrap(), expected);
    }
}
