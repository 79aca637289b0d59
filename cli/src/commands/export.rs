//! `atoll export`: exports the rows of a view as Parquet files with event times.

use super::{arguments::AccessArguments, context::CommandContext};
use crate::output::PartProgress;
use clap::Args;
use client::{
    calls::COMMAND_DEADLINE,
    definition,
    export::{
        columns::{FeatureTimes, Float16Format},
        export_run::{ExportOptions, ExportSummary, export as run_export},
        parquet_files::FILE_BYTES,
    },
};
use net::object_location::ObjectLocation;
use proto::{
    plural::counted,
    types::{ElementType, FeatureType},
};
use serde::Serialize;
use wire::v1::GetClusterRequest;

/// The arguments of `atoll export`.
#[derive(Debug, Args)]
pub struct ExportArguments {
    /// Project that contains the view
    #[arg(long)]
    pub project: String,

    /// Name of the view. Use VIEW@VERSION to choose a version
    #[arg(long)]
    pub view: String,

    /// Folder to write the files to: a local path, or an s3://, az://, gs:// or file://
    /// URL. Credentials come from the environment
    #[arg(long, value_name = "URL")]
    pub to: String,

    /// Export only rows whose event time is at or after this time, such as 2026-11-20T10:00:00Z
    /// (RFC 3339)
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,

    /// Leave out the event_time:FEATURE columns, which hold each feature's own event time. If you
    /// load such an export, all features of a row get the same event time, and features that were
    /// never set become null
    #[arg(long)]
    pub omit_feature_times: bool,

    /// Write float16 vectors as float32, for tools that cannot read float16, such as Spark
    #[arg(long)]
    pub float16_as_float32: bool,

    #[command(flatten)]
    pub access: AccessArguments,
}

/// Exports the rows and prints a summary.
pub async fn run(context: &CommandContext, arguments: ExportArguments) -> anyhow::Result<()> {
    let options = build_options(context, &arguments).await?;
    let has_float16 = options
        .view_schema
        .view
        .features
        .iter()
        .any(|feature| matches!(feature.ty, FeatureType::Vector(ElementType::Float16, _)));
    if has_float16 && !arguments.float16_as_float32 {
        context.output.print_note("Spark cannot read the float16 vectors of this view; --float16-as-float32 writes them as float32");
    }
    let mut part_progress = PartProgress::new(context.output, "shards");
    let progress =
        |completed, total, rows| part_progress.show(u64::from(completed), u64::from(total), rows);
    let summary = run_export(options, &context.gateways, progress).await?;
    part_progress.end();
    print_summary(context, &arguments, &summary)
}

async fn build_options(
    context: &CommandContext,
    arguments: &ExportArguments,
) -> anyhow::Result<ExportOptions> {
    let since = arguments.since.as_deref();
    let since_us = since.map(|text| context.parse_time("--since", text)).transpose()?;
    let schema =
        definition::load_view_schema(&context.gateways, &arguments.project, &arguments.view)
            .await?;
    let cluster = context.gateways.get_cluster(GetClusterRequest {}, COMMAND_DEADLINE);
    Ok(ExportOptions {
        view_schema: schema,
        folder: ObjectLocation::parse(&arguments.to)?,
        cluster: cluster.await?.id,
        since_us,
        times: if arguments.omit_feature_times {
            FeatureTimes::Omit
        } else {
            FeatureTimes::Include
        },
        float16: if arguments.float16_as_float32 {
            Float16Format::Float32
        } else {
            Float16Format::Float16
        },
        file_bytes: FILE_BYTES,
    })
}

fn print_summary(
    context: &CommandContext,
    arguments: &ExportArguments,
    summary: &ExportSummary,
) -> anyhow::Result<()> {
    let seconds = summary.elapsed.as_secs_f64();
    let text = || {
        let mut text = format!(
            "exported {} of {} in {}, {} in {seconds:.1} s: {}",
            counted(summary.rows, "row"),
            summary.view,
            counted(summary.files.len(), "file"),
            super::status::format_bytes(summary.bytes),
            arguments.to
        );
        if summary.resumed_shards > 0 {
            text.push_str(&format!(
                "\n{} had been exported by an earlier run",
                counted(summary.resumed_shards, "shard")
            ));
        }
        text
    };
    context.output.print_result(text, || ExportJson {
        view: &summary.view,
        rows: summary.rows,
        files: &summary.files,
        bytes: summary.bytes,
        shards: summary.shards,
        resumed_shards: summary.resumed_shards,
        seconds,
    })?;
    Ok(())
}

/// The result as `--output json` prints it.
#[derive(Serialize)]
struct ExportJson<'a> {
    view: &'a str,
    rows: u64,
    files: &'a [String],
    bytes: u64,
    shards: usize,
    resumed_shards: usize,
    seconds: f64,
}
