//! `atoll upgrade`: shows the progress of a rolling upgrade, and makes it final.

use super::{arguments::SubcommandAccessArguments, context::CommandContext};
use clap::{Args, Subcommand};
use client::calls::{CHANGE_DEADLINE, COMMAND_DEADLINE};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wire::v1::{DescribeUpgradeRequest, FinalizeUpgradeRequest, UpgradeStatus, ViewConversion};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Copying a long history can take hours. The conversions continue without this command.
const MAX_WAIT: Duration = Duration::from_mins(15);

/// The arguments of `atoll upgrade`.
#[derive(Debug, Args)]
pub struct UpgradeArguments {
    #[command(subcommand)]
    command: UpgradeCommand,
    #[command(flatten)]
    pub access: SubcommandAccessArguments,
}

#[derive(Debug, Subcommand)]
enum UpgradeCommand {
    /// Show which data format the cluster uses, and which nodes in any region still run an earlier
    /// release
    Status,
    /// Finish an upgrade by switching the cluster to the newest data format.
    ///
    /// After this step, you can no longer roll a node back to the previous release. The command
    /// waits up to 15 minutes until all aggregate views have imported their earlier events.
    Finalize,
}

/// Runs the sub-command.
pub async fn run(context: &CommandContext, arguments: UpgradeArguments) -> anyhow::Result<()> {
    let gateways = &context.gateways;
    let status = match arguments.command {
        UpgradeCommand::Status => {
            gateways.describe_upgrade(DescribeUpgradeRequest {}, COMMAND_DEADLINE).await?
        }
        UpgradeCommand::Finalize => {
            let request = FinalizeUpgradeRequest::default();
            let status = gateways.finalize_upgrade(request, CHANGE_DEADLINE).await?;
            wait_for_conversions(context, status).await?
        }
    };
    Ok(context.output.print_response(&status, describe)?)
}

/// Waits until each conversion has ended or reports a problem.
async fn wait_for_conversions(
    context: &CommandContext,
    mut status: UpgradeStatus,
) -> anyhow::Result<UpgradeStatus> {
    if !status.conversions.is_empty() {
        context.output.print_note(
            "the upgrade is final; waiting until the aggregate views are converted, which \
             continues if you interrupt this command",
        );
    }
    let started = Instant::now();
    while started.elapsed() < MAX_WAIT
        && status.conversions.iter().any(|conversion| conversion.problem.is_empty())
    {
        sleep(POLL_INTERVAL).await;
        status =
            context.gateways.describe_upgrade(DescribeUpgradeRequest {}, COMMAND_DEADLINE).await?;
    }
    Ok(status)
}

fn describe(status: &UpgradeStatus) -> String {
    let mut lines = vec![describe_format(status)];
    if !status.conversions.is_empty() {
        lines.push("these views are still being converted:".to_owned());
        lines.extend(status.conversions.iter().map(describe_conversion));
    }
    lines.join("\n")
}

fn describe_conversion(conversion: &ViewConversion) -> String {
    let ViewConversion { project, view, state, problem, begins_to_keep_events } = conversion;
    let mut details = vec![state.as_str()];
    if !problem.is_empty() {
        details.push(problem);
    }
    if *begins_to_keep_events {
        details.push("despite `history: none`, it will keep the events of its longest window");
    }
    format!("  {project}/{view}: {}", details.join("; "))
}

fn describe_format(status: &UpgradeStatus) -> String {
    let UpgradeStatus { format, newest_format, waiting_for, .. } = status;
    if format >= newest_format {
        return format!(
            "the cluster uses format {format}, the newest format that the answering node supports"
        );
    }
    let next = if waiting_for.is_empty() {
        format!("all nodes read format {newest_format}; `atoll upgrade finalize` switches to it")
    } else {
        format!("format {newest_format} waits for:\n  {}", waiting_for.join("\n  "))
    };
    format!("the cluster uses format {format}, so nodes can return to the previous release\n{next}")
}
