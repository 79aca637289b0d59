//! `atoll export`: exports the rows of a view as Parquet files with event times.

use super::{arguments::AccessArguments, context::CommandContext, exit_status::UsageError};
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
    value_text,
};
use net::object_location::ObjectLocation;
use proto::types::{ElementType, FeatureType};
use serde::Serialize;
use wire::v1::GetClusterRequest;

/// The arguments of `atoll export`.
#[derive(Debug, Args)]
pub struct ExportArguments {
    /// Project
    #[arg(long)]
    pub project: String,

    /// View, or VIEW@VERSION
    #[arg(long)]
    pub view: String,

    /// Folder for the files: s3://, az://, gs:// (untested), file:// or a local path; credentials
    /// come from the environment
    #[arg(long, value_name = "URL")]
    pub to: String,

    /// Export only rows with this event time or a later one, in RFC 3339
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,

    /// Write no column event_time:FEATURE for each feature; loading the files then gives all
    /// features of a row the same event time, and writes null where a feature was never set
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
    let since_us = match &arguments.since {
        None => None,
        Some(text) => Some(
            value_text::parse_micros(text)
                .map_err(|error| UsageError(format!("--since: {error}; write RFC 3339")))?,
        ),
    };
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
            "exported {} rows of {} in {} files, {:.1} MiB in {seconds:.1} s: {}",
            summary.rows,
            summary.view,
            summary.files.len(),
            summary.bytes as f64 / f64::from(1 << 20),
            arguments.to,
        );
        if summary.resumed_shards > 0 {
            text.push_str(&format!(
                "\n{} shards were exported by an earlier run",
                summary.resumed_shards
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
