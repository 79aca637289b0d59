//! `atoll history`: shows the tables from which training sets are built, and completes them.

use super::{arguments::SubcommandAccessArguments, context::CommandContext};
use crate::output::format_table;
use anyhow::ensure;
use clap::{Args, Subcommand};
use client::{duration, value_text::format_micros};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wire::v1::{
    FlushHistoryRequest, HistoryRegion, HistoryStatusRequest, HistoryStatusResponse, HistoryTable,
};

/// The gateway may wait for several nodes of a region that does not answer.
const CALL_DEADLINE: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The arguments of `atoll history`.
#[derive(Debug, Args)]
pub struct HistoryArguments {
    #[command(subcommand)]
    pub command: HistoryCommand,

    /// List only the tables of this project
    #[arg(long, global = true)]
    pub project: Option<String>,

    #[command(flatten)]
    pub access: SubcommandAccessArguments,
}

/// Operations on the history.
#[derive(Debug, Subcommand)]
pub enum HistoryCommand {
    /// Show where the Delta tables are stored, and up to what time each region has archived its
    /// writes
    Status,
    /// Archive all acknowledged writes now, and wait until they are in the history
    Flush {
        /// How long to wait for the writes to be archived
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::parse)]
        deadline: Duration,
    },
}

pub async fn run(context: &CommandContext, arguments: HistoryArguments) -> anyhow::Result<()> {
    let project = arguments.project.unwrap_or_default();
    let status = context
        .gateways
        .history_status(HistoryStatusRequest { project: project.clone() }, CALL_DEADLINE)
        .await?;
    let HistoryCommand::Flush { deadline } = arguments.command else {
        return Ok(context.output.print_response(&status, format_status)?);
    };
    let through_us = Some(status.now_us);
    let started = Instant::now();
    let is_late =
        |region: &&HistoryRegion| region.is_writing && region.complete_through_us < through_us;
    let status = loop {
        let request =
            FlushHistoryRequest { project: project.clone(), through_us, tables: Vec::new() };
        let status = context.gateways.flush_history(request, CALL_DEADLINE).await?;
        // Waiting does not help a region without a history.
        if status.regions.iter().filter(is_late).all(|region| region.url.is_empty())
            || started.elapsed() >= deadline
        {
            break status;
        }
        sleep(RETRY_PAUSE).await;
    };
    context.output.print_response(&status, format_status)?;
    let late: Vec<_> =
        status.regions.iter().filter(is_late).map(|region| region.name.as_str()).collect();
    ensure!(
        late.is_empty(),
        "the history of region {} is not complete; the table above shows the cause, if it is \
         known",
        late.join(", ")
    );
    Ok(())
}

fn format_status(status: &HistoryStatusResponse) -> String {
    let region = |region: &HistoryRegion| {
        let complete_through = region.complete_through_us.map_or_else(|| "-".into(), format_micros);
        [region.name.clone(), complete_through, region.problem.clone()]
    };
    let table = |table: &HistoryTable| {
        [
            table.project.clone(),
            format!("{}@{}", table.view, table.version),
            table.regions.join(","),
            table.url.clone(),
        ]
    };
    let mut parts = vec![format_table(
        ["region", "complete through", "problem"],
        status.regions.iter().map(region),
    )];
    for region in status.regions.iter().filter(|region| !region.maintenance_problem.is_empty()) {
        parts.push(format!(
            "the last maintenance in region {} failed: {}",
            region.name, region.maintenance_problem
        ));
    }
    if !status.tables.is_empty() {
        parts.push(format_table(
            ["project", "view", "regions", "Delta table"],
            status.tables.iter().map(table),
        ));
    }
    parts.join("\n\n")
}
