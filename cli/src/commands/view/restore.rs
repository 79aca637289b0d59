//! `atoll view restore`: a replacement whose rows come from the history or from a backup.

use super::NamedView;
use crate::{
    backup::{open::Backup, restore::restore_view},
    commands::context::CommandContext,
    output::PartProgress,
};
use anyhow::{Context as _, bail};
use clap::{ArgGroup, Args};
use client::{calls::CHANGE_DEADLINE, duration, replacement::Replacement};
use net::object_location::ObjectLocation;
use proto::plural::counted;
use std::time::Duration;
use wire::v1;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("source").required(true).args(["as_of", "from"]))]
pub struct RestoreViewArguments {
    #[command(flatten)]
    pub named: NamedView,

    /// Restore the rows as they were at this time, such as 2026-12-01T02:00:00Z (RFC 3339)
    #[arg(long, value_name = "TIME")]
    pub as_of: Option<String>,

    /// Restore the rows from the backup in this folder. The backup may come from another cluster
    #[arg(long, value_name = "URL")]
    pub from: Option<String>,

    /// Allow a restore that leaves the view empty, or with fewer than half of its current rows
    #[arg(long)]
    pub allow_smaller: bool,

    /// How long to wait for all regions to receive the restored rows
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration::parse)]
    pub wait: Duration,
}

pub async fn run(context: &CommandContext, arguments: &RestoreViewArguments) -> anyhow::Result<()> {
    let NamedView { view, project, .. } = &arguments.named;
    let as_of = arguments.as_of.as_deref();
    let as_of = as_of.map(|text| context.parse_time("--as-of", text)).transpose()?;
    let backup = match &arguments.from {
        Some(url) => Some(Backup::open(ObjectLocation::parse(url)?).await?),
        None => None,
    };
    let replacement = Replacement::begin(&context.gateways, project, view).await?;
    let job = async {
        if let Some(backup) = &backup {
            let mut progress = PartProgress::new(context.output, "parts");
            let show =
                |done: usize, total: usize, rows| progress.show(done as u64, total as u64, rows);
            let restored =
                restore_view(backup, &context.gateways, project, &replacement.target, show).await;
            progress.end();
            restored?;
        } else {
            let as_of_us = as_of.and_then(|micros| micros.try_into().ok()).unwrap_or(0);
            let request = v1::RestoreViewFromHistoryRequest {
                project: project.clone(),
                target: replacement.target.clone(),
                as_of_us,
            };
            copy_from_history(context, request).await?;
        }
        Ok(replacement.complete(arguments.allow_smaller, arguments.wait).await?)
    };
    let result: anyhow::Result<_> = tokio::select! {
        result = replacement.keep_alive(job) => result,
        Ok(()) = tokio::signal::ctrl_c() => {
            replacement.cancel().await;
            bail!("stopped; `atoll registry history` shows whether the view was restored");
        }
    };
    if result.is_err() {
        replacement.cancel().await;
    }
    let describe = |response: &v1::CompleteReplacementResponse| {
        let [rows, previous] = [response.rows, response.previous_rows]
            .map(|count| count.map_or_else(|| "?".into(), |count| count.to_string()));
        format!(
            "view {view} is restored: it has {}, and had {previous}; `atoll view undo` brings \
             the previous rows back",
            counted(rows, "row")
        )
    };
    Ok(context.output.print_response(&result?, describe)?)
}

async fn copy_from_history(
    context: &CommandContext,
    request: v1::RestoreViewFromHistoryRequest,
) -> anyhow::Result<()> {
    let mut responses =
        context.gateways.restore_view_from_history(request, CHANGE_DEADLINE).await?;
    for seconds in 1_u64.. {
        let progress =
            responses.next(CHANGE_DEADLINE).await?.context("the gateway has stopped; try again")?;
        if progress.is_complete {
            break;
        }
        if seconds.is_multiple_of(10) {
            context
                .output
                .print_note(&format!("copied {} in {seconds} s", counted(progress.rows, "row")));
        }
    }
    Ok(())
}
