//! `atoll view`: describes the rows of a view, restores them, and undoes or cancels their replacement.

pub(super) mod builds;
mod restore;

use super::{arguments::AccessArguments, context::CommandContext, status::format_bytes};
use crate::output::format_table;
use anyhow::Context as _;
use clap::{Args, Subcommand};
use client::{
    calls::{CHANGE_DEADLINE, COMMAND_DEADLINE},
    definition,
};
use proto::{conversion::value_text::format_micros, plural::counted};
use wire::v1::{
    CancelReplacementRequest, FeatureStats, ListBuildsRequest, PurgeViewRequest,
    UndoReplacementRequest, ViewStatsRequest, ViewStatsResponse,
};

/// The arguments of `atoll view`.
#[derive(Debug, Args)]
pub struct ViewArguments {
    #[command(subcommand)]
    pub command: ViewCommand,
}

/// Operations on the rows of a view.
#[derive(Debug, Subcommand)]
pub enum ViewCommand {
    /// Show a view's row count and freshness, and each feature's nulls and quantiles
    Stats(NamedView),
    /// Show a few rows, each as a line of JSON
    Sample {
        #[command(flatten)]
        named: NamedView,

        /// Number of rows to show, at most 1000
        #[arg(long, default_value_t = 10)]
        rows: u32,
    },
    /// Show which aggregate views are being built, and from when their totals are complete.
    ///
    /// Atoll builds a view from its archived events when you add or change the view, and after
    /// each load. Lookups return the previous totals until the build is done.
    Builds(builds::BuildsArguments),
    /// Undo a view's last replacement, backfill or correction, or a stream's last load.
    ///
    /// `atoll load --replace` and `atoll view restore` replace all of a view's rows. Atoll keeps
    /// the previous rows for one day, so you can undo a replacement only during that day.
    ///
    /// For a view of a stream, the command restores the definitions that the features had before
    /// their last correction. With the name of a stream, it takes back the stream's last load, which
    /// is also possible for one day. For a view with inline events, it takes back the last load or
    /// the last correction, whichever came later.
    Undo {
        #[command(flatten)]
        named: NamedView,

        /// Undo this backfill instead of the last change. `atoll registry show` lists the ids
        #[arg(long, value_name = "ID")]
        backfill: Option<u64>,

        /// Allow undoing the correction of a feature that a service reads
        #[arg(long)]
        break_readers: bool,
    },
    /// Cancel an unfinished replacement of a view's rows, without affecting lookups
    Cancel(NamedView),
    /// Restore a view's rows from a point in time in the history, or from a backup
    Restore(restore::RestoreViewArguments),
    /// Permanently drop a view's replaced rows, or the rows of a removed view.
    ///
    /// Atoll normally keeps these rows for one day, so that you can undo the change. Purging frees
    /// their space sooner, but no undo or rollback can bring the rows back.
    Purge(NamedView),
}

#[derive(Debug, Args)]
pub struct NamedView {
    /// Name of the view. Use VIEW@VERSION to choose a version
    pub view: String,

    /// Project that contains the view
    #[arg(long)]
    pub project: String,

    #[command(flatten)]
    pub access: AccessArguments,
}

impl ViewArguments {
    pub const fn access(&self) -> &AccessArguments {
        match &self.command {
            ViewCommand::Builds(arguments) => &arguments.access,
            ViewCommand::Stats(named)
            | ViewCommand::Sample { named, .. }
            | ViewCommand::Undo { named, .. }
            | ViewCommand::Restore(restore::RestoreViewArguments { named, .. })
            | ViewCommand::Purge(named)
            | ViewCommand::Cancel(named) => &named.access,
        }
    }
}

pub async fn run(context: &CommandContext, arguments: ViewArguments) -> anyhow::Result<()> {
    let (response, text) = match arguments.command {
        ViewCommand::Stats(NamedView { view, project, .. }) => {
            let request = ViewStatsRequest { project, view, ..Default::default() };
            return print_stats(context, request).await;
        }
        ViewCommand::Sample { named: NamedView { view, project, .. }, rows } => {
            let request =
                ViewStatsRequest { project, view, sample_rows: rows, ..Default::default() };
            let lines = context.gateways.view_stats(request, COMMAND_DEADLINE).await?.sample;
            let records: Vec<serde_json::Value> =
                lines.iter().map(|line| serde_json::from_str(line)).collect::<Result<_, _>>()?;
            return Ok(context.output.print_records(|| lines.join("\n"), records)?);
        }
        ViewCommand::Builds(arguments) => return builds::run(context, arguments).await,
        ViewCommand::Undo { named: NamedView { view, project, .. }, backfill, break_readers } => {
            let request = UndoReplacementRequest {
                project,
                view,
                backfill,
                break_readers,
                ..Default::default()
            };
            return undo(context, request).await;
        }
        ViewCommand::Restore(arguments) => return restore::run(context, &arguments).await,
        ViewCommand::Purge(NamedView { view, project, .. }) => {
            let text = format!(
                "the earlier rows of view {view} are dropped permanently: no undo or rollback \
                 can bring them back"
            );
            (
                context
                    .gateways
                    .purge_view(PurgeViewRequest { project, view }, CHANGE_DEADLINE)
                    .await?,
                text,
            )
        }
        ViewCommand::Cancel(NamedView { view, project, .. }) => {
            let text = format!("the replacement of view {view} is cancelled");
            let request = CancelReplacementRequest { project, view };
            (context.gateways.cancel_replacement(request, CHANGE_DEADLINE).await?, text)
        }
    };
    Ok(context.output.print_response(&response, |_| text.clone())?)
}

async fn print_stats(context: &CommandContext, request: ViewStatsRequest) -> anyhow::Result<()> {
    let ViewStatsRequest { view: name, project, .. } = request.clone();
    let stats = context.gateways.view_stats(request, COMMAND_DEADLINE).await?;
    let view = definition::load_view_or_stream(&context.gateways, &project, &name).await?.view;
    Ok(context.output.print_response(&stats, |stats| format_stats(stats, view.has_totals()))?)
}

async fn undo(context: &CommandContext, request: UndoReplacementRequest) -> anyhow::Result<()> {
    let UndoReplacementRequest { view: name, project, .. } = request.clone();
    let view = definition::load_view_or_stream(&context.gateways, &project, &name).await?.view;
    let response = context.gateways.undo_replacement(request, CHANGE_DEADLINE).await?;
    let is_load = if view.events.is_some() && !view.is_stream {
        // Undoing a correction changes the view's definition, and undoing a load does not.
        let object = definition::fetch_object(&context.gateways, &project, "view", &name).await;
        let object = object.context("the undo is done; `atoll registry history` describes it")?;
        object.changed_revision != response.revision
    } else {
        view.is_stream
    };
    let has_builds = view.is_stream || view.has_totals();
    let text = if let Some(id) = response.undone_backfill {
        format!(
            "backfill {id} of view {name} is undone, so the rows that it replaced count again; \
             if it was a synced period, the next sync reads that period again"
        )
    } else if is_load {
        let kind = if view.is_stream { "stream" } else { "view" };
        format!(
            "the last load of {kind} {name} is undone, so the events that it replaced count again"
        )
    } else if has_builds {
        format!(
            "the last correction of view {name} is undone; change your definition files too, or the \
             next `atoll apply` repeats the correction"
        )
    } else {
        format!("view {name} is back to the rows from before its last replacement")
    };
    context.output.print_response(&response, |_| text)?;
    if has_builds {
        let request = ListBuildsRequest {
            project,
            name,
            min_revision: response.revision,
            ..Default::default()
        };
        if let Some(table) = builds::describe_running(context, request).await {
            context.output.print_note(&format!(
                "lookups change when these builds are done, which `atoll view builds --wait` waits \
                 for:\n{table}"
            ));
        }
    }
    Ok(())
}

fn format_stats(stats: &ViewStatsResponse, has_totals: bool) -> String {
    let label = if has_totals { "last update of the totals" } else { "newest event time" };
    let newest = stats.newest_event_time_us.map_or_else(|| "none".into(), format_micros);
    let freshness = match stats.is_fresh {
        Some(true) => ", within its freshness",
        Some(false) => ", NOT within its freshness",
        None => "",
    };
    let to_line = |feature: &FeatureStats| {
        let nulls = feature
            .null_share
            .map_or_else(|| "-".into(), |share| format!("{:.1} %", 100.0 * share));
        let quantile =
            |index: usize| feature.quantiles.get(index).map_or_else(|| "-".into(), f64::to_string);
        let [min, q25, median, q75, max] = std::array::from_fn(quantile);
        [feature.name.clone(), feature.r#type.clone(), nulls, min, q25, median, q75, max]
    };
    let header = ["feature", "type", "nulls", "min", "25 %", "median", "75 %", "max"];
    let mut text = format!(
        "view {}: {}, {}\n{label}: {newest}{freshness}\nlast write: {}\nlast hour: {} \
         written, {}\n\nfrom a sample of {}:\n{}",
        stats.view,
        counted(stats.rows, "row"),
        format_bytes(stats.bytes),
        stats.last_write_us.map_or_else(|| "none".into(), format_micros),
        counted(stats.writes_last_hour, "row"),
        counted(stats.lookups_last_hour, "lookup"),
        counted(stats.sampled_rows, "row"),
        format_table(header, stats.features.iter().map(to_line))
    );
    text.extend(stats.warnings.iter().map(|warning| format!("\n! {warning}")));
    text
}
