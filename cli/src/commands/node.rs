//! `atoll node`: lists, drains and removes the nodes of a region.

use super::{
    arguments::SubcommandAccessArguments,
    context::CommandContext,
    exit_status::UsageError,
    status::{format_bytes, format_moves},
};
use crate::output::format_table;
use clap::{Args, Subcommand};
use client::calls::{CHANGE_DEADLINE, COMMAND_DEADLINE};
use proto::{duration::format_in_words, plural::counted};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wire::admin::to_json;
use wire::v1::{
    DrainNodeRequest, NodeOperation, NodeStatus, RemoveNodeRequest, StatusRequest, StatusResponse,
};

/// How often `--wait` polls the state of the node.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often `--wait` prints the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The arguments of `atoll node`.
#[derive(Debug, Args)]
pub struct NodeArguments {
    #[command(subcommand)]
    pub command: NodeCommand,

    #[command(flatten)]
    pub access: SubcommandAccessArguments,
}

/// Operations on nodes.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List all nodes of the region with their states and shards
    List,
    /// Move all shards off a node, so that you can remove it safely.
    ///
    /// The node keeps serving while its shards move. It remains a member of the cluster until you
    /// run `atoll node remove`.
    Drain {
        /// The node's ID, or its name if the name is unique
        #[arg(value_name = "ID")]
        node: String,
        /// Stop draining the node
        #[arg(long, conflicts_with_all = ["fewer_copies", "wait"])]
        cancel: bool,
        /// Drain the node even if the other nodes cannot hold the configured number of replicas
        #[arg(long)]
        fewer_copies: bool,
        /// Only show the steps, without carrying them out
        #[arg(long)]
        dry_run: bool,
        /// Wait for the drain to finish, for up to this long (1h if you give no duration)
        #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "1h")]
        wait: Option<String>,
    },
    /// Permanently remove a drained or lost node from the cluster
    Remove {
        /// The node's ID, or its name if the name is unique. A gateway that has left needs its ID
        #[arg(value_name = "ID")]
        node: String,
        /// Only show the steps, without carrying them out
        #[arg(long)]
        dry_run: bool,
    },
}

/// Runs the sub-command.
pub async fn run(context: &CommandContext, arguments: NodeArguments) -> anyhow::Result<()> {
    match arguments.command {
        NodeCommand::List => list(context).await,
        NodeCommand::Drain { node, cancel, fewer_copies, dry_run, wait } => {
            let wait = wait.as_deref().map(parse_wait).transpose()?;
            let request =
                DrainNodeRequest { node, cancel, fewer_copies, dry_run, ..Default::default() };
            let response = context.gateways.drain_node(request, CHANGE_DEADLINE);
            let operation = response.await?;
            print_operation(context, &operation)?;
            match wait.filter(|_| !dry_run) {
                Some(wait) => wait_until_drained(context, &operation, wait).await,
                None => Ok(()),
            }
        }
        NodeCommand::Remove { node, dry_run } => {
            let request = RemoveNodeRequest { node, dry_run, ..Default::default() };
            let response = context.gateways.remove_node(request, CHANGE_DEADLINE);
            print_operation(context, &response.await?)
        }
    }
}

fn parse_wait(text: &str) -> Result<Duration, UsageError> {
    client::duration::parse(text).map_err(|error| UsageError(format!("--wait {text}: {error}")))
}

async fn load_status(context: &CommandContext) -> anyhow::Result<StatusResponse> {
    let status = context.gateways.status(StatusRequest {}, COMMAND_DEADLINE);
    Ok(status.await?)
}

async fn list(context: &CommandContext) -> anyhow::Result<()> {
    let status = load_status(context).await?;
    let header = [
        "id",
        "name",
        "zone",
        "roles",
        "state",
        "voter",
        "primaries",
        "secondaries",
        "joining",
        "store",
        "last contact",
    ];
    context.output.print_records(
        || format_table(header, status.nodes.iter().map(format_row)),
        status.nodes.iter().map(to_json),
    )?;
    Ok(())
}

fn format_row(node: &NodeStatus) -> [String; 11] {
    [
        node.id.clone(),
        node.name.clone(),
        node.zone.clone(),
        node.roles.join(","),
        node.state.clone(),
        if node.is_voter { "yes" } else { "no" }.to_owned(),
        node.primaries.to_string(),
        node.secondaries.to_string(),
        node.joining_replicas.to_string(),
        format_bytes(node.store_bytes),
        format_last_contact(node.last_seen_seconds),
    ]
}

fn format_last_contact(seconds: Option<f64>) -> String {
    seconds.map_or_else(
        || "never".to_owned(),
        |seconds| if seconds < 1.0 { "now".to_owned() } else { format!("{seconds:.0} s ago") },
    )
}

fn print_operation(context: &CommandContext, operation: &NodeOperation) -> anyhow::Result<()> {
    let text = || {
        let lines = operation.steps.iter().map(|step| format!("- {step}"));
        let notes = operation.notes.iter().map(|note| format!("! {note}"));
        let head = if operation.dry_run {
            format!(
                "dry run for {} ({}); the cluster would take these steps:",
                operation.name, operation.id
            )
        } else {
            format!("the cluster now takes these steps for {} ({}):", operation.name, operation.id)
        };
        let all = [head].into_iter().chain(lines).chain(notes);
        all.collect::<Vec<_>>().join("\n")
    };
    Ok(context.output.print_result(text, || to_json(operation))?)
}

/// Polls until the node is drained. The operation continues even if this command ends.
async fn wait_until_drained(
    context: &CommandContext,
    operation: &NodeOperation,
    timeout: Duration,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + timeout;
    let mut next_progress = Instant::now();
    loop {
        // If no gateway answers, the next round tries again, as it does if the answer is older than
        // the operation: another gateway may not know of it yet.
        let is_current =
            |status: &StatusResponse| status.regional_revision >= operation.regional_revision;
        let latest_status = load_status(context).await.ok().filter(is_current);
        let node = latest_status.iter().flat_map(|status| &status.nodes);
        let node = node.into_iter().find(|node| node.id == operation.id);
        match node.map(|node| node.state.as_str()) {
            Some("drained") => {
                context.output.print_note(&format!("{} is drained", operation.name));
                return Ok(());
            }
            Some("serving") => anyhow::bail!("the drain of {} was cancelled", operation.name),
            _ => {}
        }
        if Instant::now() >= deadline {
            anyhow::bail!(
                "{} is not drained after {}; the operation continues, follow it with `atoll node \
                 list`",
                operation.name,
                format_in_words(timeout)
            );
        }
        if let (Some(current_status), Some(node)) = (&latest_status, node)
            && Instant::now() >= next_progress
        {
            next_progress += PROGRESS_INTERVAL;
            let shards_left = node.primaries + node.secondaries + node.joining_replicas;
            let moves = format_moves(&current_status.moves);
            context.output.print_note(&format!(
                "{}: {} left\n{moves}",
                operation.name,
                counted(shards_left, "shard")
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_row_shows_state_and_last_contact() {
        let node = NodeStatus {
            id: "2a".into(),
            name: "eu-1".into(),
            state: "draining".into(),
            is_voter: true,
            joining_replicas: 2,
            last_seen_seconds: Some(12.4),
            ..NodeStatus::default()
        };
        let row = format_row(&node);
        assert_eq!(row[4..6], ["draining", "yes"]);
        assert_eq!(row[10], "12 s ago");
        assert_eq!(format_last_contact(None), "never");
        assert_eq!(format_last_contact(Some(0.2)), "now");
        assert_eq!(to_json(&node)["last_seen_seconds"], 12.4);
    }

    #[test]
    fn wait_needs_a_valid_duration() {
        assert_eq!(parse_wait("90s").unwrap(), Duration::from_secs(90));
        assert!(parse_wait("soon").is_err());
    }
}
