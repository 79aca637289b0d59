//! `atoll backup`: backs up the cluster to a folder or an object store. `atoll backup verify`
//! checks a backup.

use super::{
    arguments::SubcommandAccessArguments, context::CommandContext, exit_status::UsageError,
};
use crate::{
    backup::{
        create::{self, MissingTotals},
        open::Backup,
    },
    output::{Output, PartProgress},
};
use clap::{Args, Subcommand};
use client::{calls::CHANGE_DEADLINE, value_text::format_micros};
use net::object_location::ObjectLocation;
use proto::plural::counted;
use serde::Serialize;
use shards::backup::manifest::BackupManifest;
use std::time::Instant;
use wire::v1::RecordBackupRequest;

/// The arguments of `atoll backup`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BackupArguments {
    /// Empty folder to write the backup to: a local path, or an s3://, az://, gs:// or
    /// file:// URL. Credentials come from the environment
    #[arg(long, value_name = "URL")]
    pub to: Option<String>,

    /// Maximum number of rows to read per second
    #[arg(long, value_name = "N")]
    pub rows_per_second: Option<f64>,

    /// Read the finished backup to check for damage, and record the successful check in the cluster
    #[arg(long)]
    pub verify: bool,

    /// Complete the backup even if a build has replaced an aggregate view's totals meanwhile. A
    /// restore then serves that view only after building it from the history
    #[arg(long)]
    pub allow_missing_totals: bool,

    #[command(subcommand)]
    pub command: Option<BackupCommand>,

    #[command(flatten)]
    pub access: SubcommandAccessArguments,
}

/// Operations on an existing backup.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Check that a backup is complete and undamaged, without connecting to a cluster
    Verify {
        /// Path or URL of the folder that contains the backup
        url: String,
    },
}

/// Creates a backup, or checks one.
pub async fn run(context: &CommandContext, arguments: BackupArguments) -> anyhow::Result<()> {
    let output = context.output;
    if let Some(BackupCommand::Verify { url }) = arguments.command {
        return verify(output, &url).await;
    }
    let Some(to) = arguments.to else {
        let reason = "give an empty folder with `atoll backup --to URL`, or check a backup with `atoll backup verify URL`";
        return Err(UsageError(reason.into()).into());
    };
    if arguments.rows_per_second.is_some_and(|rate| rate <= 0.0) {
        return Err(UsageError("--rows-per-second must be above 0".into()).into());
    }
    let started = Instant::now();
    let mut progress = PartProgress::new(output, "parts");
    let missing_totals =
        if arguments.allow_missing_totals { MissingTotals::Allow } else { MissingTotals::Refuse };
    let summary = create::create(
        ObjectLocation::parse(&to)?,
        &context.gateways,
        arguments.rows_per_second,
        missing_totals,
        |completed, total, rows| progress.show(completed as u64, total as u64, rows),
    )
    .await;
    progress.end();
    let create::BackupSummary { manifest, resumed_parts, views_without_totals } = summary?;
    record_in_cluster(context, &manifest, false).await;
    if arguments.verify {
        open_and_verify(output, &to).await?;
        record_in_cluster(context, &manifest, true).await;
    }
    let seconds = started.elapsed().as_secs_f64();
    let text = || {
        let mut text = format!(
            "backed up {} in {seconds:.1} s: everything acknowledged before {}",
            describe_backup(&manifest),
            format_time(manifest.began_at_us),
        );
        if arguments.verify {
            text.push_str("\nthe backup is complete and undamaged");
        }
        for view in &views_without_totals {
            text.push_str(&format!(
                "\nthe backup lacks the totals of view {view}, which was rebuilt meanwhile"
            ));
        }
        if resumed_parts > 0 {
            text.push_str(&format!(
                "\n{} had been read by an earlier run",
                counted(resumed_parts, "part")
            ));
        }
        text
    };
    output.print_result(text, || CreatedBackupJson {
        backup: to_json(&manifest),
        resumed_parts,
        seconds,
    })?;
    Ok(())
}

/// A backup is good even if this fails.
async fn record_in_cluster(context: &CommandContext, manifest: &BackupManifest, is_verified: bool) {
    let request = RecordBackupRequest {
        cluster_id: manifest.cluster.id.clone(),
        began_at_us: manifest.began_at_us,
        is_verified,
    };
    if let Err(error) = context.gateways.record_backup(request, CHANGE_DEADLINE).await {
        context.output.print_note(&format!(
            "the backup is complete, but it could not be recorded in the cluster's metrics: \
             {error}"
        ));
    }
}

async fn open_and_verify(output: Output, url: &str) -> anyhow::Result<Backup> {
    let backup = Backup::open(ObjectLocation::parse(url)?).await?;
    let mut progress = PartProgress::new(output, "parts");
    let verified = backup
        .verify(|completed, total, rows| progress.show(completed as u64, total as u64, rows))
        .await;
    progress.end();
    verified?;
    Ok(backup)
}

async fn verify(output: Output, url: &str) -> anyhow::Result<()> {
    let backup = open_and_verify(output, url).await?;
    let manifest = &backup.manifest;
    let text = || {
        format!(
            "the backup is complete and undamaged: {}, everything acknowledged before {}",
            describe_backup(manifest),
            format_time(manifest.began_at_us)
        )
    };
    output.print_result(text, || to_json(manifest))?;
    Ok(())
}

fn describe_backup(manifest: &BackupManifest) -> String {
    format!(
        "cluster {} ({}), {} in {}, {}",
        manifest.cluster.name,
        manifest.cluster.id,
        counted(manifest.rows(), "row"),
        counted(manifest.parts.len(), "part"),
        super::status::format_bytes(manifest.bytes())
    )
}

/// A backup as `--output json` prints it.
#[derive(Serialize)]
struct BackupJson<'a> {
    cluster: &'a str,
    cluster_id: &'a str,
    began_at: String,
    ended_at: String,
    revision: u64,
    parts: usize,
    rows: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct CreatedBackupJson<'a> {
    #[serde(flatten)]
    backup: BackupJson<'a>,
    resumed_parts: usize,
    seconds: f64,
}

fn to_json(manifest: &BackupManifest) -> BackupJson<'_> {
    BackupJson {
        cluster: &manifest.cluster.name,
        cluster_id: &manifest.cluster.id,
        began_at: format_time(manifest.began_at_us),
        ended_at: format_time(manifest.ended_at_us),
        revision: manifest.revision,
        parts: manifest.parts.len(),
        rows: manifest.rows(),
        bytes: manifest.bytes(),
    }
}

fn format_time(micros: u64) -> String {
    format_micros(micros.cast_signed())
}
