//! `atoll write`: writes rows of JSON from a file or from standard input.

use super::{
    arguments::{AccessArguments, OnRejected},
    context::CommandContext,
    exit_status::UsageError,
};
use crate::output::{print_warning, write_output::WriteSummary};
use anstream::eprintln;
use anyhow::{Context as _, bail, ensure};
use clap::{ArgGroup, Args, ValueEnum};
use client::{
    calls::COMMAND_DEADLINE,
    definition::{self, ViewSchema},
    gateway_client::ClientError,
    gateway_error::GatewayError,
    load::{
        column_binding::ColumnBinding,
        send::{self, BYTES_PER_REQUEST, RetryLimits},
        source::{ByteSource, RowSource},
        source_row::{RowError, SourceRow},
    },
    request_id,
    rows::{TypedRow, view_rows},
    shell::quote_for_shell,
};
use proto::{plural::counted, request::RequestId};
use std::{
    fs::File,
    io::stdin,
    path::{Path, PathBuf},
    str::FromStr,
};
use wire::{codec, packed, v1};

/// Maximum number of rows in one request.
const ROWS_PER_REQUEST: usize = 1_000;

/// The arguments of `atoll write`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("source").required(true).args(["file", "input"]))]
pub struct WriteArguments {
    /// Project that contains the view or the stream
    #[arg(long)]
    pub project: String,

    /// Name of the view, or of a stream, for which you can also write --stream. Use VIEW@VERSION to
    /// choose a version
    #[arg(long, alias = "stream")]
    pub view: String,

    /// File with one JSON object per line, containing the join keys, features and event_time. Use -
    /// for standard input
    #[arg(long, value_name = "FILE.jsonl")]
    pub file: Option<PathBuf>,

    /// Read rows from standard input
    #[arg(value_name = "-")]
    pub input: Option<String>,

    /// Which regions must store the rows before the write is acknowledged
    #[arg(long, value_enum, default_value_t = AckArgument::Region)]
    pub ack: AckArgument,

    /// What to do if rows are rejected. A row whose outcome is unknown always fails the command
    #[arg(long, value_enum, default_value_t = OnRejected::Fail)]
    pub on_rejected: OnRejected,

    /// Resume an unconfirmed write of events without counting any event twice. Copy the value from
    /// the failed command's error message
    #[arg(long, value_name = "ROW:ID")]
    pub resume: Option<UnconfirmedRequest>,

    #[command(flatten)]
    pub access: AccessArguments,
}

/// The request at which an earlier run has stopped.
#[derive(Debug, Clone, Copy)]
pub struct UnconfirmedRequest {
    first_row: u64,
    id: RequestId,
}

impl FromStr for UnconfirmedRequest {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (row, id) = text
            .split_once(':')
            .context("expected ROW:ID; copy the value from the error message of the earlier run")?;
        Ok(Self { first_row: row.parse()?, id: id.parse()? })
    }
}

/// When a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum AckArgument {
    /// Only the region that accepts the write
    Region,
    /// The accepting region and one other region
    OneOther,
    /// All regions that store the view
    All,
}

impl From<AckArgument> for v1::Ack {
    fn from(ack: AckArgument) -> Self {
        match ack {
            AckArgument::Region => Self::Region,
            AckArgument::OneOther => Self::OneOther,
            AckArgument::All => Self::All,
        }
    }
}

/// Writes all rows and prints the outcome.
pub async fn run(context: &CommandContext, arguments: WriteArguments) -> anyhow::Result<()> {
    let (name, input) = open(&arguments)?;
    let schema =
        definition::load_write_schema(&context.gateways, &arguments.project, &arguments.view)
            .await?;
    let binding =
        ColumnBinding::new(&schema, Vec::new(), None)?.with_time_zone(context.time_zone.clone());
    let mut source = RowSource::from_json_lines(name, input, binding)?;
    let mut writer = BatchWriter {
        value_region: find_value_region(context).await?,
        context,
        view_schema: &schema,
        arguments: &arguments,
        rows: Vec::new(),
        bytes: 0,
        last_answered_row: 0,
        total: WriteSummary::default(),
    };
    let outcome = writer.write_all(&mut source).await;
    let BatchWriter { total, last_answered_row, .. } = writer;
    let row_errors = total.format_row_errors();
    row_errors.iter().for_each(|line| eprintln!("{line}"));
    let uncounted = total.uncounted().to_warning();
    source.warnings().iter().chain(&uncounted).for_each(|warning| print_warning(warning));
    if outcome.is_err() && last_answered_row > 0 {
        return outcome.context(format!(
            "stored {} of the input up to row {last_answered_row}, and then failed",
            counted(total.accepted(), "row")
        ));
    }
    outcome?;
    let expired = definition::describe_expired_rows(
        &context.gateways,
        &arguments.project,
        &arguments.view,
        total.expired(),
    )
    .await;
    let mut text = total.to_text();
    if schema.view.events.is_some() && total.superseded() > 0 {
        text.push_str(
            "\nthe superseded events do not count, because their keys were deleted, or because a \
             load has replaced their period; in that case, load the period again with these events",
        );
    }
    if let Some(expired) = expired {
        text.push('\n');
        text.push_str(&expired);
    }
    context.output.print_result(|| text, || total.to_json())?;
    ensure!(
        total.unfinished() == 0,
        "stored {}, but the cluster did not confirm {}; write those rows again",
        counted(total.accepted(), "row"),
        total.unfinished()
    );
    let example = row_errors.first().map(String::as_str);
    let checked = arguments.on_rejected.check(total.accepted(), total.rejected(), example);
    if schema.view.counts_repeats() && total.accepted() > 0 {
        return checked
            .context("write only the rejected events again, because the others would count twice");
    }
    checked
}

/// Returns the input, and its name for messages.
fn open(arguments: &WriteArguments) -> anyhow::Result<(&Path, Box<dyn ByteSource>)> {
    match (&arguments.file, arguments.input.as_deref()) {
        (Some(path), _) if path != Path::new("-") => {
            let file =
                File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
            Ok((path, Box::new(file)))
        }
        (Some(_), _) | (None, Some("-")) => Ok((Path::new("the input"), Box::new(stdin()))),
        (None, other) => Err(UsageError(format!(
            "{} is not an input; give --file FILE.jsonl, or - for standard input",
            other.unwrap_or("nothing")
        ))
        .into()),
    }
}

/// Returns the region to which the values of features with `combine` belong: the region of the
/// current gateway. If each gateway used its own region, a row that is sent again to a gateway of
/// another region would count twice.
///
/// The name is empty, and the gateway decides, if there is only one.
async fn find_value_region(context: &CommandContext) -> Result<String, ClientError> {
    if !context.gateways.has_several() {
        return Ok(String::new());
    }
    let request = v1::GetClusterRequest {};
    let cluster = context.gateways.get_cluster(request, COMMAND_DEADLINE);
    Ok(cluster.await?.region)
}

struct BatchWriter<'a> {
    value_region: String,
    context: &'a CommandContext,
    view_schema: &'a ViewSchema,
    arguments: &'a WriteArguments,
    rows: Vec<(u64, TypedRow)>,
    /// The approximate size of `rows` in a request.
    bytes: usize,
    /// The number of the last row of the last request that was answered, or 0.
    last_answered_row: u64,
    total: WriteSummary,
}

impl BatchWriter<'_> {
    async fn write_all(&mut self, source: &mut RowSource) -> anyhow::Result<()> {
        while let Some(row) = source.next_row()? {
            if self.arguments.resume.is_none_or(|resume| row.number >= resume.first_row) {
                self.push_row(row).await?;
            }
        }
        self.send().await
    }

    async fn push_row(&mut self, row: SourceRow) -> anyhow::Result<()> {
        let typed = match row.result {
            Ok(typed) => typed,
            Err(RowError { reason, field, message }) => {
                self.total.reject(row.number, &reason, &field, &message);
                return Ok(());
            }
        };
        // Rows with and without an event time are sent separately: in a request without event
        // times, all rows get the current time.
        let has_event_time = |row: &TypedRow| row.event_time.is_some();
        let mixes_event_times = self
            .rows
            .last()
            .is_some_and(|(_, last)| has_event_time(last) != has_event_time(&typed));
        if mixes_event_times
            || self.rows.len() >= ROWS_PER_REQUEST
            || self.bytes >= BYTES_PER_REQUEST
        {
            self.send().await?;
        }
        self.rows.push((row.number, typed));
        self.bytes += row.bytes;
        Ok(())
    }

    async fn send(&mut self) -> anyhow::Result<()> {
        if self.rows.is_empty() {
            return Ok(());
        }
        let (numbers, rows): (Vec<u64>, Vec<TypedRow>) =
            std::mem::take(&mut self.rows).into_iter().unzip();
        self.bytes = 0;
        let rows = view_rows(
            &self.arguments.view,
            &self.view_schema.keys,
            self.view_schema.view.written_columns(),
            &rows,
        )?;
        let rows = codec::pack(&rows);
        let first_row = numbers[0];
        let resumed = self.arguments.resume.filter(|resume| resume.first_row == first_row);
        let id = resumed.map_or_else(request_id::new_request_id, |resume| resume.id);
        let request = packed::WriteRequest {
            ack: v1::Ack::from(self.arguments.ack).into(),
            token: self.total.token().to_vec().into(),
            value_region: self.value_region.clone(),
            ..send::build_request(&self.arguments.project, rows, id)
        };
        // Another region does not know the request id, and would count events without ids again.
        // A resumed request may be older than the stream's `event_id`.
        let needs_same_gateway = self.view_schema.view.counts_repeats() || resumed.is_some();
        let one_gateway = needs_same_gateway.then(|| self.context.gateways.without_failover());
        let gateways = one_gateway.as_ref().unwrap_or(&self.context.gateways);
        let limits = RetryLimits::default();
        let mut last_reason = None;
        let report = |error: &GatewayError| {
            let reason = error.known_reason();
            if last_reason.replace(reason) != Some(reason) {
                let note = format!(
                    "the write was refused; retrying for up to {} s: {error}",
                    limits.total_timeout.as_secs()
                );
                self.context.output.print_note(&note);
            }
        };
        let outcome = send::send_and_report(gateways, request, limits, report).await;
        let problem = match &outcome {
            Ok(response) if !response.unknown.is_empty() => Some("no answer in time".to_owned()),
            // A row that a shard refuses now may have counted in the earlier run.
            Ok(response) if resumed.is_some() => {
                send::find_refusal_of_valid_row(response).map(|refusal| refusal.to_string())
            }
            Ok(_) => None,
            Err(error) => error.is_retryable().then(|| error.to_string()),
        };
        if needs_same_gateway && let Some(problem) = problem {
            bail!(
                "the events from row {first_row} on are not confirmed ({problem}), but some may \
                 already have been counted. To count each event exactly once, write the same \
                 input again within a few minutes with --gateway {} --resume {first_row}:{id}",
                quote_for_shell(&gateways.preferred_address().to_string())
            );
        }
        let response = outcome?;
        self.total.add(response, |row| numbers.get(row as usize).copied().unwrap_or_default());
        self.last_answered_row = numbers[numbers.len() - 1];
        Ok(())
    }
}
