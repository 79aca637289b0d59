//! `atoll status`: shows nodes, Raft groups, replicas and warnings.

use super::{arguments::AccessArguments, context::CommandContext, view::builds};
use crate::output::format_table;
use byte_unit::{Byte, UnitType};
use clap::Args;
use client::{calls::COMMAND_DEADLINE, duration};
use gateway::cluster::json;
use proto::plural::counted;
use std::time::Duration;
use wire::v1::{
    GroupStatus, ListBuildsRequest, ListWorkersRequest, ListWorkersResponse, NodeStatus,
    ReplicaMove, StatusRequest, StatusResponse, ViewFreshness, WorkerStatus,
};

/// The arguments of `atoll status`.
#[derive(Debug, Args)]
pub struct StatusArguments {
    /// List each node's background workers and their last errors, instead of the cluster's health
    #[arg(long)]
    pub workers: bool,

    #[command(flatten)]
    pub access: AccessArguments,
}

pub async fn run(context: &CommandContext, arguments: &StatusArguments) -> anyhow::Result<()> {
    if arguments.workers {
        let response =
            context.gateways.list_workers(ListWorkersRequest {}, COMMAND_DEADLINE).await?;
        return Ok(context.output.print_response(&response, format_workers)?);
    }
    let status = context.gateways.status(StatusRequest {}, COMMAND_DEADLINE).await?;
    let running_builds = if context.output.is_json() {
        None
    } else {
        builds::describe_running(context, ListBuildsRequest::default()).await
    };
    context.output.print_result(
        || format_status(&status, running_builds),
        || json::ClusterStatusJson::from_response(&status),
    )?;
    Ok(())
}

fn format_workers(response: &ListWorkersResponse) -> String {
    let row = |worker: &WorkerStatus| {
        let last_error = worker
            .last_error_age_seconds
            .map(|age| format!("{age:.0} s ago: {}", worker.last_error));
        [
            worker.node.clone(),
            worker.name.clone(),
            worker.state.clone(),
            worker.restarts.to_string(),
            worker.errors.to_string(),
            last_error.unwrap_or_default(),
        ]
    };
    let table = format_table(
        ["node", "worker", "state", "restarts", "errors", "last error"],
        response.workers.iter().map(row),
    );
    let warnings =
        response.unreachable_nodes.iter().map(|node| format!("! node {node} does not answer"));
    std::iter::once(table).chain(warnings).collect::<Vec<_>>().join("\n")
}

fn format_status(status: &StatusResponse, running_builds: Option<String>) -> String {
    let mut parts = vec![
        format!(
            "cluster {} ({}), region {}, revisions {} global, {} regional",
            status.cluster_name,
            status.cluster_id,
            status.region,
            status.global_revision,
            status.regional_revision
        ),
        format!(
            "{}: {} without a primary, {} under-replicated",
            counted(status.shards, "shard"),
            status.shards_without_primary,
            status.shards_under_replicated
        ),
        status.safety.clone(),
        status.history.clone(),
        format_table(
            [
                "node",
                "zone",
                "roles",
                "state",
                "primaries",
                "secondaries",
                "store",
                "index",
                "staleness",
                "version",
                "grpc",
            ],
            status.nodes.iter().map(node_row),
        ),
        format_table(
            ["group", "leader", "voters", "term", "committed"],
            status.groups.iter().map(group_row),
        ),
    ];
    if !status.freshness.is_empty() {
        parts.push(format_table(
            ["view or stream", "state", "newest event", "freshness"],
            status.freshness.iter().map(freshness_row),
        ));
    }
    parts.extend(running_builds);
    if !status.moves.is_empty() {
        parts.push(format_moves(&status.moves));
    }
    if !status.warnings.is_empty() {
        let warnings = status.warnings.iter().map(|warning| format!("! {warning}"));
        parts.push(warnings.collect::<Vec<_>>().join("\n"));
    }
    parts.join("\n\n")
}

fn freshness_row(view: &ViewFreshness) -> [String; 4] {
    let format_seconds = |seconds: f64| match seconds {
        ..120.0 => format!("{seconds:.0} s"),
        _ => duration::format(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)),
    };
    let age = view
        .age_seconds
        .map_or_else(|| "-".into(), |seconds| format!("{} ago", format_seconds(seconds)));
    [
        format!("{}/{}", view.project, view.view),
        view.state.clone(),
        age,
        format_seconds(view.freshness_seconds),
    ]
}

fn node_row(node: &NodeStatus) -> [String; 11] {
    [
        node.name.clone(),
        node.zone.clone(),
        node.roles.join(","),
        node.state.clone(),
        node.primaries.to_string(),
        node.secondaries.to_string(),
        format_bytes(node.store_bytes),
        format_bytes(node.index_bytes),
        node.staleness_seconds
            .map_or_else(|| "unknown".to_owned(), |seconds| format!("{:.0} ms", seconds * 1_000.0)),
        node.version.clone(),
        node.grpc_address.clone(),
    ]
}

/// Formats the replicas that are being copied to other nodes.
pub fn format_moves(moves: &[ReplicaMove]) -> String {
    let header = ["shard", "from", "to", "replaces", "progress"];
    format_table(header, moves.iter().map(move_row))
}

fn move_row(replica_move: &ReplicaMove) -> [String; 5] {
    [
        replica_move.shard.to_string(),
        replica_move.source.clone(),
        replica_move.to.clone(),
        replica_move.from_drained_node.clone(),
        format_progress(replica_move),
    ]
}

fn format_progress(replica_move: &ReplicaMove) -> String {
    let format_position =
        |known: Option<u64>| known.map_or_else(|| "?".to_owned(), |at| at.to_string());
    match replica_move.stage.as_str() {
        "rows" => format!(
            "{} of about {}, {}",
            replica_move.rows_sent,
            counted(replica_move.rows, "row"),
            format_bytes(replica_move.bytes_sent)
        ),
        "log" => format!(
            "log at {} of {}",
            format_position(replica_move.position),
            format_position(replica_move.log_end)
        ),
        other => other.to_owned(),
    }
}

fn group_row(group: &GroupStatus) -> [String; 5] {
    let leader = if group.leader.is_empty() { "none" } else { &group.leader };
    [
        group.group.clone(),
        leader.to_owned(),
        group.voters.join(","),
        group.term.to_string(),
        group.committed.to_string(),
    ]
}

/// Formats a number of bytes with a binary unit.
pub fn format_bytes(count: u64) -> String {
    format!("{:.1}", Byte::from_u64(count).get_appropriate_unit(UnitType::Binary))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_one_decimal_unless_they_are_in_bytes() {
        assert_eq!(
            [0, 1_023, 1_024, 1_536, 5 << 30].map(format_bytes),
            ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "5.0 GiB"]
        );
    }

    #[test]
    fn status_shows_under_replicated_shards_and_warnings() {
        let status = StatusResponse {
            cluster_name: "shop-prod".to_owned(),
            shards: 64,
            shards_under_replicated: 3,
            nodes: vec![NodeStatus {
                name: "eu-1".to_owned(),
                store_bytes: 3 << 29,
                ..Default::default()
            }],
            groups: vec![GroupStatus { group: "region eu".to_owned(), ..Default::default() }],
            warnings: vec!["region eu has 2 voters".to_owned()],
            ..Default::default()
        };
        let text = format_status(&status, None);
        assert!(text.contains("64 shards: 0 without a primary, 3 under-replicated"), "{text}");
        assert!(text.contains("1.5 GiB"), "{text}");
        assert!(text.ends_with("! region eu has 2 voters"), "{text}");
        assert_eq!(
            serde_json::json!(json::ClusterStatusJson::from_response(&status))["groups"][0]["leader"],
            serde_json::Value::Null
        );
    }

    #[test]
    fn replica_move_shows_its_progress() {
        let mut replica_move = ReplicaMove {
            shard: 3,
            stage: "rows".to_owned(),
            rows_sent: 40,
            rows: 100,
            bytes_sent: 2_048,
            log_end: Some(9),
            ..Default::default()
        };
        assert_eq!(format_progress(&replica_move), "40 of about 100 rows, 2.0 KiB");
        replica_move.stage = "log".to_owned();
        assert_eq!(format_progress(&replica_move), "log at ? of 9");
        let status = StatusResponse { moves: vec![replica_move], ..Default::default() };
        assert_eq!(
            serde_json::json!(json::ClusterStatusJson::from_response(&status))["moves"][0]["from_drained_node"],
            serde_json::Value::Null
        );
    }
}
