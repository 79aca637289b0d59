//! `atoll ingest`: shows the Kafka topics that feed views, and operates them.

use super::{arguments::SubcommandAccessArguments, context::CommandContext};
use crate::output::format_table;
use clap::{Args, Subcommand};
use client::{
    calls::{CHANGE_DEADLINE, COMMAND_DEADLINE},
    duration,
};
use serde_json::Value as Json;
use std::time::Duration;
use wire::v1::{
    ListSourcesRequest, OperateSourceRequest, PeekSourceRequest, PeekedRecord, SourceProblem,
    SourceStatus,
};

/// The arguments of `atoll ingest`.
#[derive(Debug, Args)]
pub struct IngestArguments {
    #[command(subcommand)]
    pub command: IngestCommand,

    /// Project that contains the source. Required if several projects define a source with the same
    /// name
    #[arg(long, global = true)]
    pub project: Option<String>,

    #[command(flatten)]
    pub access: SubcommandAccessArguments,
}

/// Operations on sources.
#[derive(Debug, Subcommand)]
pub enum IngestCommand {
    /// Show each source's consumer lag and errors
    Status {
        /// Name of the source to show. Defaults to all sources
        source: Option<String>,
    },
    /// Stop reading a source until it is resumed
    Pause {
        /// Name of the source
        source: String,
    },
    /// Continue reading a paused or stopped source where it left off. If the source stopped because
    /// Kafka lost records, this records a gap in the history
    Resume {
        /// Name of the source
        source: String,
        /// Keep going past the invalid records that are in the topic now, however many there are.
        /// These records go to the source's dead-letter topic
        #[arg(long)]
        skip_invalid: bool,
    },
    /// Read a source's records again, starting at a given time
    Replay {
        /// Name of the source
        source: String,
        /// Timestamp of the first record to replay, such as 2026-11-20T10:00:00Z (RFC 3339)
        #[arg(long, value_name = "TIME")]
        from: String,
        /// Allow a replay into views that are ordered by write time. Such views return old values
        /// until the replay is complete
        #[arg(long)]
        accept_old_values: bool,
    },
    /// Preview how the next records are decoded and mapped to views, without writing them
    Peek {
        /// Name of the source
        source: String,
        /// Maximum number of records to show
        #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100))]
        limit: u32,
    },
}

/// Runs the sub-command.
pub async fn run(context: &CommandContext, arguments: IngestArguments) -> anyhow::Result<()> {
    let project = arguments.project.unwrap_or_default();
    let operate = |source: String, operation: &str| OperateSourceRequest {
        project: project.clone(),
        source,
        operation: operation.to_owned(),
        ..Default::default()
    };
    let request = match arguments.command {
        IngestCommand::Status { source } => return show_status(context, project, source).await,
        IngestCommand::Peek { source, limit } => {
            let request = PeekSourceRequest { project, source, limit };
            return peek(context, request).await;
        }
        IngestCommand::Pause { source } => operate(source, "pause"),
        IngestCommand::Resume { source, skip_invalid } => {
            OperateSourceRequest { skip_invalid, ..operate(source, "resume") }
        }
        IngestCommand::Replay { source, from, accept_old_values } => OperateSourceRequest {
            from_us: context.parse_time("--from", &from)?,
            accept_old_values,
            ..operate(source, "replay")
        },
    };
    let operation = request.operation.clone();
    let call = context.gateways.operate_source(request, CHANGE_DEADLINE);
    let status = call.await?;
    let text = || match operation.as_str() {
        "replay" => format!("replaying source {} from the given time", status.name),
        _ => format!("source {}: {}", status.name, status.state),
    };
    Ok(context.output.print_result(text, || to_json(&status))?)
}

async fn show_status(
    context: &CommandContext,
    project: String,
    source: Option<String>,
) -> anyhow::Result<()> {
    let request = ListSourcesRequest { project };
    let listed = context.gateways.list_sources(request, COMMAND_DEADLINE);
    let mut sources = listed.await?.sources;
    if let Some(name) = source {
        sources.retain(|source| source.name == name);
        anyhow::ensure!(
            !sources.is_empty(),
            "there is no source {name:?}; `atoll ingest status` lists the sources"
        );
    }
    let table = || format_sources(&sources);
    Ok(context.output.print_records(table, sources.iter().map(to_json))?)
}

fn format_sources(sources: &[SourceStatus]) -> String {
    if sources.is_empty() {
        return "no Kafka sources feed a view".to_owned();
    }
    let header = [
        "project",
        "source",
        "topic",
        "region",
        "state",
        "lag",
        "records",
        "records/s",
        "newest event",
        "written",
        "deleted",
        "superseded",
        "expired",
        "skipped",
        "refused",
    ];
    let mut text = format_table(header, sources.iter().map(format_row));
    for source in sources {
        if !source.reason.is_empty() {
            text.push_str(&format!("\n! {} is stopped: {}", source.name, source.reason));
        }
        if !source.silent_nodes.is_empty() {
            text.push_str(&format!(
                "\n! the numbers of {} are incomplete, because these nodes did not answer: {}",
                source.name,
                source.silent_nodes.join(", ")
            ));
        }
        for problem in &source.problems {
            text.push_str(&format!("\n! {}", format_problem(source, problem)));
        }
        if source.erased > 0 {
            let note = crate::output::write_output::describe_erased_rows(source.erased);
            text.push_str(&format!("\n{}: {}", source.name, note.trim_start()));
        }
        if source.duplicates > 0 {
            let note = crate::output::write_output::describe_duplicates(source.duplicates);
            text.push_str(&format!("\n{}: {}", source.name, note.trim_start()));
        }
        if source.superseded > 0 {
            text.push_str(&format!(
                "\nThe superseded rows of {} were ignored. An event is superseded if a load covers \
                 its time, or if it is older than events.since. Otherwise \
                 the view already had a newer event or a deletion. If the last record for a key \
                 should always win, as with the output of a Top-N query, remove from.event_time \
                 from the view.",
                source.name
            ));
        }
        if let Some(refusal) = &source.last_refusal {
            let refusal = format_problem(source, refusal);
            text.push_str(&format!("\nlast refused record of {refusal}"));
        }
    }
    text
}

fn format_row(source: &SourceStatus) -> [String; 15] {
    let (lag, records) = match source.state.as_str() {
        "remote" => ("-".to_owned(), "-".to_owned()),
        _ if source.lag_records.is_none() && !source.silent_nodes.is_empty() => {
            ("unknown".to_owned(), "unknown".to_owned())
        }
        _ => (
            duration::format(Duration::from_secs_f64(source.lag_seconds.max(0.0))),
            source.lag_records.map_or_else(|| "unknown".to_owned(), |records| records.to_string()),
        ),
    };
    [
        source.project.clone(),
        source.name.clone(),
        source.topic.clone(),
        source.region.clone(),
        source.state.clone(),
        lag,
        records,
        format!("{:.0}", source.records_per_second),
        source.newest_event_age_seconds.map_or_else(
            || "-".to_owned(),
            |age| duration::format(Duration::from_secs(age as u64)),
        ),
        source.written.to_string(),
        source.deleted.to_string(),
        source.superseded.to_string(),
        source.expired.to_string(),
        source.skipped.to_string(),
        source.refused.to_string(),
    ]
}

fn format_problem(source: &SourceStatus, problem: &SourceProblem) -> String {
    let place = match (problem.partition, problem.offset) {
        (Some(partition), Some(offset)) => format!(", partition {partition}, offset {offset}"),
        (_, _) => String::new(),
    };
    format!("{}{place} on {}: {}", source.name, problem.node, problem.message)
}

fn to_json(source: &SourceStatus) -> Json {
    let mut json = wire::admin::to_json(source);
    json["source"] = source.name.as_str().into();
    json
}

async fn peek(context: &CommandContext, request: PeekSourceRequest) -> anyhow::Result<()> {
    let peeked = context.gateways.peek_source(request, COMMAND_DEADLINE);
    let records = peeked.await?.records;
    let text = || {
        if records.is_empty() {
            "the topic has no records".to_owned()
        } else {
            let lines: Vec<String> = records.iter().map(format_record).collect();
            lines.join("\n")
        }
    };
    Ok(context.output.print_records(text, records.iter().map(record_to_json))?)
}

fn format_record(record: &PeekedRecord) -> String {
    let mut text = format!(
        "partition {}, offset {}: {}\n  {}",
        record.partition, record.offset, record.format, record.value
    );
    for row in &record.rows {
        text.push_str(&format!("\n  {}: {}", row.view, row.result));
    }
    text
}

/// The API's message, with documents in place of the texts that contain JSON.
fn record_to_json(record: &PeekedRecord) -> Json {
    let parse = |text: &str| serde_json::from_str(text).unwrap_or(Json::Null);
    let mut json = wire::admin::to_json(record);
    json["value"] = parse(&record.value);
    for (index, row) in record.rows.iter().enumerate() {
        json["rows"][index]["result"] = parse(&row.result);
    }
    json
}
