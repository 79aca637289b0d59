//! `atoll view builds`: shows how far aggregate views are built, and waits for their builds.

use crate::{
    commands::{arguments::AccessArguments, context::CommandContext},
    output::format_table,
};
use anyhow::bail;
use clap::Args;
use client::{
    calls::{COMMAND_DEADLINE, retry_for},
    value_text::format_micros,
};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wire::v1::{ListBuildsRequest, ListBuildsResponse, ViewBuildStatus};

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A build also reports a problem while a shard fails over, which must not end the wait.
const PROBLEM_PATIENCE: Duration = Duration::from_secs(30);
/// How long no gateway may answer during a wait.
const OUTAGE_PATIENCE: Duration = Duration::from_mins(2);

/// The arguments of `atoll view builds`.
#[derive(Debug, Args)]
pub struct BuildsArguments {
    /// Name of a stream, or of an aggregate view. Defaults to all aggregate views
    pub name: Option<String>,

    /// Project that contains the views. Defaults to all projects
    #[arg(long)]
    pub project: Option<String>,

    /// Wait until all builds are done. Fails if a build reports a problem for 30 seconds
    #[arg(long)]
    pub wait: bool,

    #[command(flatten)]
    pub access: AccessArguments,
}

pub async fn run(context: &CommandContext, arguments: BuildsArguments) -> anyhow::Result<()> {
    let request = ListBuildsRequest {
        project: arguments.project.unwrap_or_default(),
        name: arguments.name.unwrap_or_default(),
        min_revision: 0,
        confirm_completion: arguments.wait,
    };
    let mut response = context.gateways.list_builds(request.clone(), COMMAND_DEADLINE).await?;
    if arguments.wait {
        response = show_progress(context, &request).await?;
    }
    Ok(context.output.print_response(&response, |response| format_builds(&response.views))?)
}

/// Waits for the builds that another command has caused, and shows what they have left out.
pub async fn wait(context: &CommandContext, request: &ListBuildsRequest) -> anyhow::Result<()> {
    let response = show_progress(context, request).await?;
    for warning in format_warnings(&response.views) {
        context.output.print_note(&warning);
    }
    Ok(())
}

/// Shows the progress until none of the views is being built.
async fn show_progress(
    context: &CommandContext,
    request: &ListBuildsRequest,
) -> anyhow::Result<ListBuildsResponse> {
    let started = Instant::now();
    let mut last_without_problem = started;
    let mut last_note = String::new();
    loop {
        let list = || context.gateways.list_builds(request.clone(), COMMAND_DEADLINE);
        let response = retry_for(OUTAGE_PATIENCE, list).await?;
        if !response.views.iter().any(|view| view.is_building) {
            return Ok(response);
        }
        let building = response.views.iter().filter(|view| view.is_building);
        let states: Vec<_> =
            building.map(|view| format!("{} ({})", view.view, format_progress(view))).collect();
        let mut note = format!("building {}", states.join(", "));
        match response.views.iter().find_map(describe_problem) {
            None => last_without_problem = Instant::now(),
            Some(problem) if last_without_problem.elapsed() > PROBLEM_PATIENCE => bail!(problem),
            Some(problem) => note.push_str(&format!("\n! {problem}")),
        }
        if note != last_note {
            context.output.print_note(&note);
            last_note = note;
        }
        sleep((started.elapsed() / 20).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
    }
}

/// Formats the views that are being built, as an addition to the output of another command. Returns
/// `None` if there are none, or if the gateway does not answer.
pub async fn describe_running(
    context: &CommandContext,
    request: ListBuildsRequest,
) -> Option<String> {
    let mut views = context.gateways.list_builds(request, COMMAND_DEADLINE).await.ok()?.views;
    views.retain(|view| view.is_building);
    (!views.is_empty()).then(|| format_builds(&views))
}

fn format_builds(views: &[ViewBuildStatus]) -> String {
    if views.is_empty() {
        return "found no view that is built from events".to_owned();
    }
    let to_row = |view: &ViewBuildStatus| {
        let state = if view.is_building {
            format!("building, {}", format_progress(view))
        } else {
            "ready".to_owned()
        };
        [
            format!("{}/{}", view.project, view.view),
            if view.stream.is_empty() { "-".to_owned() } else { view.stream.clone() },
            state,
            view.complete_from_us.map_or_else(|| "-".to_owned(), format_micros),
            view.waiting_for.join(","),
            view.unavailable_features.join(","),
        ]
    };
    let header =
        ["view", "stream", "state", "complete from", "waiting for", "unavailable features"];
    let mut lines = vec![format_table(header, views.iter().map(to_row))];
    lines.extend(views.iter().filter_map(describe_problem).map(|problem| format!("! {problem}")));
    lines.extend(format_warnings(views));
    for view in views.iter().filter(|view| !view.withheld_features.is_empty()) {
        lines.push(format!(
            "! view {} withholds {}, because an erasure has reached its deadline. The erased \
             values stay on the disks until the build is done, or until you remove and purge the view",
            view.view,
            view.withheld_features.join(", ")
        ));
    }
    lines.join("\n")
}

fn format_warnings(views: &[ViewBuildStatus]) -> impl Iterator<Item = String> {
    views.iter().flat_map(|view| &view.warnings).map(|warning| format!("! {warning}"))
}

fn format_progress(view: &ViewBuildStatus) -> String {
    format!("{:.0} %", (100.0 * view.progress).floor())
}

fn describe_problem(status: &ViewBuildStatus) -> Option<String> {
    let ViewBuildStatus { view, problem, is_building, .. } = status;
    (*is_building && !problem.is_empty())
        .then(|| format!("the build of view {view} is stuck, but Atoll keeps trying: {problem}"))
}
