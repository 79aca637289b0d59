//! `atoll region set-object-store`: gives a region an object store, or moves its history to another one.

use super::{context::CommandContext, exit_status::UsageError};
use anyhow::{bail, ensure};
use clap::Args;
use client::calls::COMMAND_DEADLINE;
use proto::duration::format_in_words;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wire::v1;

/// The nodes try both stores before they answer.
const CHECK_DEADLINE: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The arguments of `atoll region set-object-store`.
#[derive(Debug, Args)]
pub struct SetObjectStoreArguments {
    /// Name of the region. The gateway in --gateway must belong to this region
    pub region: String,
    /// URL of the object store: s3://, az://, gs:// or file://. The nodes read the
    /// credentials from their own environment
    pub url: String,
    /// Custom endpoint URL, for example for a self-hosted S3-compatible server
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// Abandon the files in the old object store. Use this option only if that store is permanently
    /// lost
    #[arg(long)]
    pub accept_loss: bool,
    /// Test the new object store and show what would happen, without switching to it
    #[arg(long)]
    pub dry_run: bool,
    /// How long to wait for the history to be copied. After the timeout, copying continues in the
    /// background
    #[arg(long, value_name = "DURATION", default_value = "10m")]
    pub timeout: String,
}

pub async fn run(
    context: &CommandContext,
    arguments: SetObjectStoreArguments,
) -> anyhow::Result<()> {
    let SetObjectStoreArguments { region, url, endpoint, accept_loss, dry_run, timeout } =
        arguments;
    let timeout = client::duration::parse(&timeout)
        .map_err(|error| UsageError(format!("--timeout {timeout}: {error}")))?;
    let request = v1::SetObjectStoreRequest { region, url, endpoint, accept_loss, dry_run };
    let response = context.gateways.set_object_store(request.clone(), CHECK_DEADLINE).await?;
    let prefix = if dry_run { "dry run: " } else { "" };
    context.output.print_response(&response, |response| format!("{prefix}{}", response.summary))?;
    if response.is_copying && !dry_run {
        wait_for_switch(context, &request, response.store_epoch, timeout).await?;
        context.output.print_note(
            "the history has moved; make a new backup before you delete the old bucket",
        );
    }
    Ok(())
}

async fn wait_for_switch(
    context: &CommandContext,
    request: &v1::SetObjectStoreRequest,
    old_epoch: u32,
    timeout: Duration,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + timeout;
    let (url, scope) = net::object_location::split_scope(&request.url);
    let new_folder = format!("{}/history/", url.trim_end_matches('/'));
    loop {
        let problem = match context
            .gateways
            .history_status(v1::HistoryStatusRequest::default(), COMMAND_DEADLINE)
            .await
        {
            Ok(status) => {
                let region = status
                    .regions
                    .into_iter()
                    .find(|region| region.name == request.region)
                    .unwrap_or_default();
                if region.store_epoch > old_epoch && !region.url.is_empty() {
                    ensure!(
                        region.url.starts_with(&new_folder)
                            && region.endpoint == request.endpoint()
                            && scope.is_none_or(|scope| scope == region.scope),
                        "the move was cancelled, and the history is in {}; with the Helm chart, change region.objectStore instead",
                        region.url
                    );
                    return Ok(());
                }
                region.problem
            }
            Err(error) => error.to_string(),
        };
        if Instant::now() >= deadline {
            bail!(
                "the history has not moved after {}: {problem}. The move continues; follow it \
                 with `atoll history status`",
                format_in_words(timeout)
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}
