//! `atoll upgrade`: shows the progress of a rolling upgrade, and makes it final.

use super::{arguments::SubcommandAccessArguments, context::CommandContext};
use clap::{Args, Subcommand};
use client::calls::{CHANGE_DEADLINE, COMMAND_DEADLINE};
use wire::v1::{DescribeUpgradeRequest, FinalizeUpgradeRequest, UpgradeStatus};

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
    /// After this step, you can no longer roll a node back to the previous release.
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
            gateways.finalize_upgrade(FinalizeUpgradeRequest::default(), CHANGE_DEADLINE).await?
        }
    };
    Ok(context.output.print_response(&status, describe)?)
}

fn describe(UpgradeStatus { format, newest_format, waiting_for }: &UpgradeStatus) -> String {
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
