//! `atoll inspect`: shows the contents of stored files without a node or a cluster.

use super::exit_status::{PartialFailureError, UsageError};
use crate::{
    inspect::{
        InspectedItem, InspectionCounts, InspectionReport, ItemFilter, LogEnds,
        backup::{self, ManifestObjects},
        raft, segment, topic,
    },
    output::Output,
};
use anyhow::Context as _;
use clap::{Args, Subcommand};
use kafka::{BrokerConfig, BrokerSecurity};
use serde_json::Value as Json;
use shards::region_log::LogPartition;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The arguments of `atoll inspect`.
#[derive(Debug, Args)]
pub struct InspectArguments {
    #[command(subcommand)]
    pub command: InspectCommand,
}

/// The file formats that can be read.
#[derive(Debug, Subcommand)]
pub enum InspectCommand {
    /// Files in `store/` of a node's data directory: segments and their hint files
    Segment(FilesArguments),
    /// Files in `raft/` of a node's data directory: logs with votes, and snapshots
    Raft(FilesArguments),
    /// Files of a backup: manifest, definitions and rows
    Snapshot(FilesArguments),
    /// Records of replication streams, from a Kafka topic or from files
    Topic(TopicArguments),
}

/// Files to read, and the filter of their contents.
#[derive(Debug, Args)]
pub struct FilesArguments {
    /// Files of a stopped node, or copies of them; give all files of a log, as each records where
    /// the previous one ends
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,

    #[command(flatten)]
    pub shown: FilterArguments,
}

/// Filter of the contents that are shown.
#[derive(Debug, Clone, Copy, Args)]
pub struct FilterArguments {
    /// Also show rows with their keys and versions; for Raft files, the contents of commands and
    /// snapshots
    #[arg(long)]
    pub rows: bool,

    /// Maximum number of lines to show; the rest is still read and counted
    #[arg(long, value_name = "N")]
    pub limit: Option<u64>,

    /// Show only this shard
    #[arg(long, value_name = "N")]
    pub shard: Option<u16>,
}

/// A partition of a topic, or files with its records.
#[derive(Debug, Args)]
pub struct TopicArguments {
    /// Files with the values of records one after the other, as a consumer of the topic saved them
    #[arg(value_name = "FILE", required_unless_present = "brokers", conflicts_with = "brokers")]
    pub files: Vec<PathBuf>,

    /// Kafka brokers that accept plaintext connections; for other brokers, save the records to a
    /// file with a consumer
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        requires = "topic",
        requires = "partition"
    )]
    pub brokers: Vec<String>,

    /// Name of the topic: atoll.CLUSTER.REGION
    #[arg(long, value_name = "NAME", requires = "brokers")]
    pub topic: Option<String>,

    /// Number of the partition: the shard modulo the number of partitions
    #[arg(long, value_name = "N", requires = "brokers")]
    pub partition: Option<u16>,

    #[command(flatten)]
    pub shown: FilterArguments,
}

/// Shows the contents. Fails if something is damaged.
pub fn run(output: Output, arguments: InspectArguments) -> anyhow::Result<()> {
    let damaged_items = match arguments.command {
        InspectCommand::Segment(FilesArguments { files, shown }) => {
            let log_ends = LogEnds::read(&files);
            read_files(output, &files, shown, |path, report| {
                segment::read(path, &log_ends, report)
            })?
        }
        InspectCommand::Raft(FilesArguments { files, shown }) => {
            let log_ends = LogEnds::read(&files);
            read_files(output, &files, shown, |path, report| raft::read(path, &log_ends, report))?
        }
        InspectCommand::Snapshot(FilesArguments { files, shown }) => {
            let objects = ManifestObjects::from_manifests(&files);
            read_files(output, &files, shown, |path, report| backup::read(path, &objects, report))?
        }
        InspectCommand::Topic(arguments) => read_topic(output, arguments)?,
    };
    match damaged_items {
        0 => Ok(()),
        _ => Err(PartialFailureError.into()),
    }
}

/// Reads one file after the other, and returns how many items of all files are damaged.
fn read_files(
    output: Output,
    files: &[PathBuf],
    arguments: FilterArguments,
    read: impl Fn(&Path, &mut InspectionReport<'_>) -> io::Result<()>,
) -> anyhow::Result<u64> {
    for path in files {
        let cannot_read = || format!("cannot read {}", path.display());
        if !fs::metadata(path).with_context(cannot_read)?.is_file() {
            let reason = format!("{} is not a file; name the files in it", path.display());
            return Err(UsageError(reason).into());
        }
    }
    let mut damaged_items = 0;
    for path in files {
        let name = path.display().to_string();
        damaged_items += print_items(output, &name, arguments, |report| {
            // A failing disk may return only a part of this file. The other files are still read.
            if let Err(error) = read(path, report) {
                let item = InspectedItem::new("file", 0, 0).without_checksum();
                report.add(item.unreadable(format!("the file cannot be read completely: {error}")));
            }
            Ok(())
        })?;
    }
    Ok(damaged_items)
}

fn read_topic(output: Output, arguments: TopicArguments) -> anyhow::Result<u64> {
    let filter_arguments = arguments.shown;
    let (Some(topic), Some(partition)) = (arguments.topic, arguments.partition) else {
        return read_files(output, &arguments.files, filter_arguments, topic::read_file);
    };
    let brokers =
        BrokerConfig { addresses: arguments.brokers, security: BrokerSecurity::Plaintext };
    let name = format!("{topic}/{partition}");
    print_items(output, &name, filter_arguments, |report| {
        topic::read_partition(&brokers, &topic, LogPartition(partition), report)
    })
}

/// Shows the items that `read` finds in one file or partition. Returns how many are damaged.
fn print_items(
    output: Output,
    name: &str,
    arguments: FilterArguments,
    read: impl FnOnce(&mut InspectionReport<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    let filter =
        ItemFilter { rows: arguments.rows, shard: arguments.shard, limit: arguments.limit };
    if !output.is_json() {
        output.print_result(|| format!("{name}:"), || Json::Null)?;
    }
    let mut print = |item: &InspectedItem| output.print_result(|| item.text(), || item.json(name));
    let mut report = InspectionReport::new(filter, &mut print);
    let outcome = read(&mut report);
    let InspectionCounts { records, rows, damaged } = report.end()?;
    outcome?;
    output
        .print_note(&format!("{name}: {records} records, {rows} rows in them, {damaged} damaged"));
    Ok(damaged)
}
