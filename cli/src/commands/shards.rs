//! `atoll shards`: prints the shard map, one line for each shard.

use super::{arguments::AccessArguments, context::CommandContext};
use crate::output::format_table;
use clap::Args;
use client::calls::COMMAND_DEADLINE;
use gateway::cluster::json;
use wire::v1::{ReplicaStatus, ShardStatus, ShardsRequest};

/// The arguments of `atoll shards`.
#[derive(Debug, Args)]
pub struct ShardsArguments {
    /// Show only these shards
    #[arg(value_name = "SHARD")]
    pub shards: Vec<u32>,

    #[command(flatten)]
    pub access: AccessArguments,
}

pub async fn run(context: &CommandContext, arguments: ShardsArguments) -> anyhow::Result<()> {
    let request = ShardsRequest { shards: arguments.shards };
    let response = context.gateways.shards(request, COMMAND_DEADLINE).await?;
    context.output.print_records(
        || {
            let header = ["shard", "primary", "epoch", "incarnation", "committed", "replicas"];
            let map = format_table(header, response.shards.iter().map(format_row));
            format!("{map}\n\nrevision {}", response.revision)
        },
        response.shards.iter().map(json::ShardStatusJson::from_status),
    )?;
    Ok(())
}

fn format_row(shard: &ShardStatus) -> [String; 6] {
    let primary = if shard.primary.is_empty() { "none" } else { &shard.primary };
    [
        shard.shard.to_string(),
        primary.to_owned(),
        shard.epoch.to_string(),
        shard.incarnation.to_string(),
        format_position(shard.committed),
        shard.replicas.iter().map(format_replica).collect::<Vec<_>>().join(", "),
    ]
}

fn format_replica(replica: &ReplicaStatus) -> String {
    let state = if replica.in_sync { "in sync" } else { "not in sync" };
    format!("{} {} at {} ({state})", replica.node, replica.role, format_position(replica.position))
}

fn format_position(known: Option<u64>) -> String {
    known.map_or_else(|| "?".to_owned(), |position| position.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_without_a_primary_shows_none() {
        let behind = ReplicaStatus {
            node: "eu-2".to_owned(),
            role: "joining".to_owned(),
            in_sync: false,
            position: Some(7),
        };
        let shard = ShardStatus { shard: 3, replicas: vec![behind], ..Default::default() };
        assert_eq!(format_row(&shard)[1], "none");
        assert_eq!(format_row(&shard)[5], "eu-2 joining at 7 (not in sync)");
        assert_eq!(format_row(&shard)[4], "?");
        assert_eq!(
            serde_json::json!(json::ShardStatusJson::from_status(&shard))["primary"],
            serde_json::Value::Null
        );
    }
}
