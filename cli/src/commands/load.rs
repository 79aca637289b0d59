//! `atoll load`: loads a file of rows into a view, or a file of events into a stream or a view.

mod backfill;
mod stream;
mod summary;

use super::{
    arguments::{AccessArguments, OnRejected},
    context::CommandContext,
    exit_status::UsageError,
};
use crate::output::print_warning;
use anstream::eprintln;
use anyhow::{Context as _, bail};
use clap::Args;
use client::{
    calls::COMMAND_DEADLINE,
    definition::{self, ClientFeature},
    duration,
    load::{
        column_binding::{ColumnBinding, ColumnMapping, PartitionColumn},
        csv::decimal_mark::DecimalMark,
        event_time::EventTimeColumn,
        input_files::{self, InputFile, LocalInputFile},
        load_run::{LoadFailure, LoadOptions, LoadSummary, load as run_load},
        send::{BYTES_PER_REQUEST, RetryLimits},
        source_row::BatchLimits,
        state::{self, LoadIdentity},
    },
    replacement::Replacement,
};
use proto::{
    limits::{FEATURES_PER_VIEW, ROWS_PER_WRITE},
    name::KNOWN_TIME,
    plural::counted,
    schema::Combine,
    types::{FeatureType, ScalarType},
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use summary::print_summary;
use wire::{
    packed::Backfill,
    v1::{GetClusterRequest, ListRegionsRequest},
};

const DEFAULT_WAIT: Duration = Duration::from_hours(1);

/// The arguments of `atoll load`.
#[derive(Debug, Clone, Args)]
pub struct LoadArguments {
    /// Project that contains the view or the stream
    #[arg(long)]
    pub project: String,

    /// Name of the view. Use VIEW@VERSION to choose a version
    #[arg(long, required_unless_present = "stream")]
    pub view: Option<String>,

    /// Name of a stream. The events in the file replace all of the stream's events in their period.
    /// If the load fails, the stream is unchanged
    #[arg(long, conflicts_with_all = ["view", "rejects", "state"])]
    pub stream: Option<String>,

    /// Period whose events to replace, such as 2026-11-01/2026-12-01, which includes FROM but not
    /// TO. Defaults to the time from the file's first event through its last one, or up to the
    /// view's events.since. The load may then replace only an earlier load of the same period
    #[arg(long, value_name = "FROM/TO")]
    pub period: Option<String>,

    /// Return as soon as the events are stored, without waiting until lookups include them
    #[arg(long)]
    pub no_wait: bool,

    /// File or folder to load, in the format .parquet, .csv or .tsv (with a header), or .jsonl.
    /// Give a local path, or an s3://, az://, gs:// or file:// URL. Credentials come
    /// from the environment
    #[arg(long, value_name = "FILE")]
    pub file: PathBuf,

    /// Load a column into a feature or join key with a different name. Use COLUMN=- to skip a
    /// column
    #[arg(long, value_name = "COLUMN=FEATURE", value_delimiter = ',')]
    pub map: Vec<ColumnMapping>,

    /// Column that contains the event time. For a numeric column, add the unit (s, ms, us or ns),
    /// as in seen_at:ms. Defaults to the column event_time or event_timestamp, or to the start of
    /// the load if neither exists.
    #[arg(long, value_name = "COLUMN[:UNIT]")]
    pub event_time: Option<EventTimeColumn>,

    /// Whether numbers in a CSV file have a decimal point or a decimal comma. The load asks for
    /// this option if the numbers could be read both ways
    #[arg(long, value_name = "point|comma")]
    pub decimal_mark: Option<DecimalMark>,

    /// What to do if rows are rejected. --replace and --stream never skip a row: they fail, and
    /// change nothing
    #[arg(long, value_enum, default_value_t = OnRejected::Fail)]
    pub on_rejected: OnRejected,

    /// Atomically replace all of the view's rows with the rows in the file. If the load fails, the
    /// view is unchanged
    #[arg(long, conflicts_with = "backfill")]
    pub replace: bool,

    /// Let --replace or a load of events accept a file that is empty, or that contains fewer than
    /// half as many rows as it replaces, in all or for one view of a stream
    #[arg(long)]
    pub allow_smaller: bool,

    /// How long --replace and a load of events wait for all regions to receive the new rows
    /// [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub wait: Option<Duration>,

    /// The replacement or the load that gets the rows instead of the view or the stream.
    #[arg(skip)]
    pub target: Option<String>,

    /// The id of the backfill that the rows belong to, and the number of its next request
    #[arg(skip)]
    pub backfill_place: Option<(u64, u64)>,

    /// Add the rows only to the history, as past values for training sets. Lookups never return
    /// these rows. All of them are added, or none. Requires --known-time or --known-after
    #[arg(long, requires = "known")]
    pub backfill: bool,

    /// Column that says when each row would first have been available to lookups. Training sets
    /// use this time to stay point-in-time correct. Applies to --backfill and to events
    #[arg(long, value_name = "COLUMN", group = "known", conflicts_with = "replace")]
    pub known_time: Option<String>,

    /// Typical delay between an event and its availability to lookups, such as 5s for a stream or
    /// 26h for a nightly job. Applies to --stream, to --backfill, and to the past events of an
    /// aggregate view. Events whose times are all dates or at midnight require it
    #[arg(long, value_name = "DURATION", group = "known", conflicts_with = "replace", value_parser = duration::parse)]
    pub known_after: Option<Duration>,

    /// Maximum number of rows to load per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub rows_per_second: Option<u32>,

    /// File to write rejected rows to, each with its reason [default: FILE.rejects.jsonl]
    #[arg(long, value_name = "FILE")]
    pub rejects: Option<PathBuf>,

    /// File that records the progress, so that the load can be resumed [default: FILE.atoll-load]
    #[arg(long, value_name = "FILE")]
    pub state: Option<PathBuf>,

    /// Start from the beginning, and ignore the progress of earlier runs
    #[arg(long)]
    pub restart: bool,

    /// Number of rows to send in each request
    #[arg(long, value_name = "N", default_value_t = 4_096, value_parser = parse_batch_rows)]
    pub batch_rows: usize,

    /// Number of concurrent requests
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = parse_in_flight)]
    pub in_flight: usize,

    #[command(flatten)]
    pub access: AccessArguments,
}

impl LoadArguments {
    /// The name of the view or the stream.
    fn name(&self) -> &str {
        self.view.as_deref().or(self.stream.as_deref()).expect("the parser requires one of them")
    }

    fn wait_limit(&self) -> Duration {
        self.wait.unwrap_or(DEFAULT_WAIT)
    }
}

fn parse_batch_rows(text: &str) -> anyhow::Result<usize> {
    parse_up_to(text, ROWS_PER_WRITE)
}

fn parse_in_flight(text: &str) -> anyhow::Result<usize> {
    parse_up_to(text, 64)
}

fn parse_up_to(text: &str, limit: usize) -> anyhow::Result<usize> {
    match text.parse() {
        Ok(number) if (1..=limit).contains(&number) => Ok(number),
        _ => bail!("expected a number from 1 to {limit}"),
    }
}

/// Loads the files and prints a summary.
pub async fn run(context: &CommandContext, arguments: LoadArguments) -> anyhow::Result<()> {
    let files = input_files::find(&arguments.file).await?;
    if files.len() != 1 && (arguments.rejects.is_some() || arguments.state.is_some()) {
        let message = "--rejects and --state apply to a single file; leave them out for a folder";
        return Err(UsageError(message.to_owned()).into());
    }
    let schema =
        definition::load_write_schema(&context.gateways, &arguments.project, arguments.name())
            .await?;
    if schema.view.events.is_some() || arguments.stream.is_some() {
        return stream::run(context, arguments, &schema.view, &files).await;
    }
    check_arguments_for_rows(&arguments)?;
    if arguments.replace {
        return replace(context, arguments, &files).await;
    }
    if arguments.backfill {
        return backfill::run(context, arguments, &files).await;
    }
    let on_rejected = arguments.on_rejected;
    let load = load_all(context, arguments, &files).await?;
    print_summary(context, &load, None)?;
    if load.summary.interrupted {
        bail!(
            "stopped after {}; run the same command again to continue from there",
            counted(load.summary.completed_rows, "row")
        );
    }
    load.remove_progress()?;
    load.check_rejected_rows(on_rejected)
}

/// Refuses the options that would have no effect on a view that stores rows.
fn check_arguments_for_rows(arguments: &LoadArguments) -> Result<(), UsageError> {
    let problem = if arguments.known_after.is_some() && !arguments.backfill {
        "--known-after needs --backfill; leave it out to load current rows"
    } else if arguments.known_time.is_some() && !arguments.backfill {
        "--known-time needs --backfill; leave it out to load current rows"
    } else if arguments.period.is_some() || arguments.no_wait {
        "leave out --period and --no-wait, which apply only to events"
    } else if (arguments.allow_smaller || arguments.wait.is_some()) && !arguments.replace {
        "--allow-smaller and --wait need --replace"
    } else {
        return Ok(());
    };
    Err(UsageError(format!("view {} stores rows, so {problem}", arguments.name())))
}

/// Makes the files the whole view, or changes nothing.
async fn replace(
    context: &CommandContext,
    arguments: LoadArguments,
    files: &[InputFile],
) -> anyhow::Result<()> {
    let replacement =
        Replacement::begin(&context.gateways, &arguments.project, arguments.name()).await?;
    let job = async {
        let target = Some(replacement.target.clone());
        let load =
            load_all(context, LoadArguments { target, restart: true, ..arguments.clone() }, files)
                .await
                .with_context(|| format!("view {} was not replaced", arguments.name()))?;
        load.remove_progress()?;
        let LoadSummary { interrupted, counts, absent_features, unseen_features, .. } =
            &load.summary;
        let unseen: Vec<_> = unseen_features.iter().flatten().cloned().collect();
        let problem = match absent_features.join(", ") {
            _ if *interrupted => "the load was stopped".to_owned(),
            _ if counts.rejected > 0 => {
                format!("the load rejected {}", counted(counts.rejected, "row"))
            }
            _ if counts.expired > 0 && counts.expired == counts.accepted => {
                "all new rows have expired".to_owned()
            }
            names if !names.is_empty() => format!(
                "there is no column for {names}; add one, name it with --map, or deprecate the feature"
            ),
            _ if !unseen.is_empty() => format!(
                "no line has {}; add it to at least one line, as null if it has no values, or \
                 deprecate the feature",
                unseen.join(", ")
            ),
            _ => tokio::select! {
                replaced = replacement.complete(arguments.allow_smaller, arguments.wait_limit()) => {
                    return print_summary(context, &load, Some(&replaced?));
                }
                Ok(()) = tokio::signal::ctrl_c() => {
                    bail!("stopped while waiting for the view to switch to the new rows; `atoll \
                         registry history` shows whether the view was replaced")
                }
            },
        };
        print_summary(context, &load, None)?;
        bail!("view {} was not replaced: {problem}", arguments.name())
    };
    let result = replacement.keep_alive(job).await;
    if result.is_err() {
        replacement.cancel().await;
    }
    result
}

/// What happened to all files.
#[derive(Default)]
struct Load {
    summary: LoadSummary,
    /// The files with rejected rows.
    rejects: Vec<String>,
    state_paths: Vec<PathBuf>,
    /// Says why rows have expired.
    expired: Option<String>,
}

impl Load {
    /// Says in the error of a file what the load had written when it failed.
    fn add_stored_rows_to(&self, error: anyhow::Error) -> anyhow::Error {
        let failed_file = error.downcast_ref::<LoadFailure>().map(|failure| failure.counts);
        let counts = self.summary.counts + failed_file.unwrap_or_default();
        if counts.accepted + counts.rejected == 0 {
            return error;
        }
        let stored = counted(counts.accepted, "row");
        error.context(format!("stored {stored} and rejected {}, and then failed", counts.rejected))
    }

    fn check_rejected_rows(&self, on_rejected: OnRejected) -> anyhow::Result<()> {
        let LoadSummary { counts, reject_counts, .. } = &self.summary;
        let example = reject_counts.sorted().first().map(|count| count.describe_first_row());
        on_rejected.check(counts.accepted, counts.rejected, example.as_deref())
    }

    fn remove_progress(&self) -> anyhow::Result<()> {
        Ok(self.state_paths.iter().try_for_each(|path| state::remove(path))?)
    }
}

/// The last row of a key wins, also over several files. Rows without event times get the time at
/// which their file began, so the files must begin in their order. Therefore the progress of
/// complete files is kept until all are complete, and if a file starts from the beginning, all
/// later ones do too.
async fn load_all(
    context: &CommandContext,
    mut arguments: LoadArguments,
    files: &[InputFile],
) -> anyhow::Result<Load> {
    let mut load = Load::default();
    for file in files {
        let loaded = match load_one(context, arguments.clone(), file, files.len() > 1).await {
            Ok(loaded) => loaded,
            // The rows of a replacement or a backfill, and the events of a load, count only when it is complete.
            Err(error) if arguments.target.is_some() || arguments.backfill => return Err(error),
            Err(error) => return Err(load.add_stored_rows_to(error)),
        };
        for warning in &loaded.summary.warnings {
            print_warning(&format!("{}: {warning}", file.display_name()));
        }
        if loaded.summary.counts.rejected > 0 {
            load.rejects.push(loaded.rejects_path.display().to_string());
        }
        load.state_paths.push(loaded.state_path);
        if let Some((_, sequence)) = &mut arguments.backfill_place {
            *sequence += loaded.summary.request_count;
        }
        arguments.restart |= !loaded.summary.is_resumed;
        load.summary = load.summary.combine(&loaded.summary);
        if load.summary.interrupted {
            break;
        }
    }
    let project = &arguments.project;
    let view = arguments.name();
    let count = load.summary.counts.expired;
    load.expired = definition::describe_expired_rows(&context.gateways, project, view, count).await;
    Ok(load)
}

/// A file that was loaded.
struct LoadedFile {
    summary: LoadSummary,
    /// The file with rejected rows.
    rejects_path: PathBuf,
    state_path: PathBuf,
}

async fn load_one(
    context: &CommandContext,
    mut arguments: LoadArguments,
    file: &InputFile,
    keep_state: bool,
) -> anyhow::Result<LoadedFile> {
    // For a remote file this is a local copy, which is deleted when the value is dropped.
    let local_file = file.fetch().await?;
    arguments.file.clone_from(&local_file.path);
    let load_options = LoadOptions {
        keep_state,
        ..build_load_options(context, arguments, &local_file, file.partition.clone()).await?
    };
    let rejects_path = load_options.rejects_path.clone();
    let state_path = load_options.state_path.clone();
    let quiet = load_options.quiet;
    let interrupted = async {
        // If the handler cannot be installed, the load runs to its end.
        if tokio::signal::ctrl_c().await.is_err() {
            std::future::pending::<()>().await;
        }
        if !quiet {
            eprintln!("stopping: waiting for the requests in flight");
        }
    };
    let loaded =
        run_load(load_options, Arc::new(context.gateways.with_bulk_priority()), interrupted).await;
    Ok(LoadedFile {
        summary: loaded.with_context(|| format!("load {}", file.display_name()))?,
        rejects_path,
        state_path,
    })
}

async fn build_load_options(
    context: &CommandContext,
    mut arguments: LoadArguments,
    local_file: &LocalInputFile,
    partition: Vec<PartitionColumn>,
) -> anyhow::Result<LoadOptions> {
    let options = format_value_options(&arguments, &partition);
    let fingerprint = state::fingerprint(&arguments.file);
    let (file_bytes, fingerprint) =
        fingerprint.with_context(|| format!("cannot read {}", arguments.file.display()))?;
    let name = arguments.name().to_owned();
    let mut schema =
        definition::load_write_schema(&context.gateways, &arguments.project, &name).await?;
    let columns = match &mut schema.view.events {
        Some(events) => {
            events.fields.append(&mut events.lookup_fields);
            &mut events.fields
        }
        None => &mut schema.view.features,
    };
    if let Some(column) = arguments.known_time {
        // It is read and sent like a feature.
        let ty = FeatureType::Scalar(ScalarType::Timestamp);
        columns.push(ClientFeature {
            combine: Default::default(),
            name: KNOWN_TIME.into(),
            renamed_from: Vec::new(),
            deprecated: false,
            ty,
        });
        arguments.map.push(ColumnMapping { column, target: Some(KNOWN_TIME.into()) });
    }
    let known_after_us = arguments.known_after.map(|delay| delay.as_micros() as u64);
    let gateways = &context.gateways;
    let cluster = gateways.get_cluster(GetClusterRequest {}, COMMAND_DEADLINE).await?;
    let mut binding = ColumnBinding::new(&schema, arguments.map, arguments.event_time)?
        .with_partition(partition)
        .with_time_zone(context.time_zone.clone());
    binding.decimal_mark = arguments.decimal_mark;
    if binding.features.iter().any(|feature| feature.combine == Combine::Sum) {
        let listed = gateways.list_regions(ListRegionsRequest::default(), COMMAND_DEADLINE).await?;
        binding.has_other_regions = listed.regions.len() > 1;
    }
    let sidecar = |ending: &str| append_extension(&local_file.sidecar_path, ending);
    let view = arguments.target.unwrap_or(name);
    Ok(LoadOptions {
        binding,
        rejects_path: arguments.rejects.unwrap_or_else(|| sidecar("rejects.jsonl")),
        state_path: arguments.state.unwrap_or_else(|| sidecar("atoll-load")),
        identity: LoadIdentity {
            cluster: cluster.id,
            project: arguments.project,
            view: view.clone(),
            view_revision: schema.created_revision,
            file_bytes,
            fingerprint,
            options,
        },
        view_schema: schema,
        view,
        limits: BatchLimits {
            rows: rows_per_batch(arguments.batch_rows, arguments.rows_per_second),
            bytes: BYTES_PER_REQUEST,
        },
        max_in_flight: arguments.in_flight,
        retry_limits: RetryLimits::default(),
        value_region: cluster.region,
        backfill: arguments.backfill_place.map(|(id, sequence)| Backfill {
            id: Some(id),
            sequence,
            known_after_us,
            ..Backfill::default()
        }),
        rows_per_second: arguments.rows_per_second.map(f64::from),
        restart: arguments.restart,
        keep_state: false,
        quiet: context.output.quiet,
        file: arguments.file,
    })
}

/// Limits the batch so that there are at least four per second. That spreads a low rate evenly.
///
/// The last row of a batch can become several rows of the request, one for each feature with its own
/// event time. They must not exceed the limit of a request.
fn rows_per_batch(rows: usize, per_second: Option<u32>) -> usize {
    let quarter_second = per_second.map_or(usize::MAX, |rate| (rate as usize / 4).max(1));
    rows.min(quarter_second).min(ROWS_PER_WRITE - FEATURES_PER_VIEW)
}

/// Returns the options that decide the values of a row. A load with other options is a different
/// load.
fn format_value_options(arguments: &LoadArguments, partition: &[PartitionColumn]) -> String {
    let LoadArguments { map, event_time, .. } = arguments;
    let mark = arguments.decimal_mark.map_or_default(|mark| format!(" {mark:?}"));
    format!("{map:?} {event_time:?} {partition:?}{mark}")
}

/// Returns the path with a dot and `ending` appended.
fn append_extension(file: &Path, ending: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".");
    name.push(ending);
    name.into()
}
