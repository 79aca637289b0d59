//! Replaces a period of a stream with the events of some files.

use super::{LoadArguments, build_load_options, load_all, print_summary};
use crate::commands::{context::CommandContext, exit_status::UsageError, view::builds};
use anyhow::{Context as _, anyhow, bail, ensure};
use client::{
    calls::{CHANGE_DEADLINE, retry_for},
    definition::{ClientFeature, ClientView, fetch_object},
    load::{event_check, input_files::InputFile, load_run::LoadError},
    time_zone::DeclaredZone,
    value_text::format_micros,
};
use proto::{conversion::input, plural::counted};
use serde::Serialize;
use std::{sync::Arc, time::Duration};
use tokio::signal::ctrl_c;
use wire::v1::{
    BeginLoadRequest, CompleteLoadRequest, CompleteLoadResponse, EventPeriod, ListBuildsRequest,
    LoadedPart,
};

/// To complete a load, the gateway flushes the history and counts the events of the period.
const COMPLETE_DEADLINE: Duration = Duration::from_mins(10);

const DATES_ADVICE: &str = "A training example from the morning would then see the whole day's events (label leakage). \
     Run the load with --known-after, such as --known-after 1d, to say when each day's events \
     became available. A plain date means midnight UTC, so if your day ends later than that of UTC, \
     add the difference";

/// The result as `--output json` prints it.
#[derive(Serialize)]
struct StreamLoadJson {
    accepted: u64,
    hidden_events: Option<u64>,
    period_start: String,
    period_end: String,
    revision: u64,
}

fn parse_period(text: &str, zone: &DeclaredZone) -> anyhow::Result<EventPeriod> {
    let parse_time = |text: &str| input::convert_time(text, &zone.file_rules());
    let (start, end) =
        text.split_once('/').context("expected FROM/TO, such as 2026-11-01/2026-12-01")?;
    let period = EventPeriod { start_us: parse_time(start)?, end_us: parse_time(end)? };
    ensure!(period.start_us <= period.end_us, "the period ends before it starts; swap FROM and TO");
    ensure!(
        period.start_us < period.end_us,
        "the period is empty; it includes FROM but not TO, so one day ends at the next midnight"
    );
    Ok(period)
}

pub(super) async fn run(
    context: &CommandContext,
    mut arguments: LoadArguments,
    definition: &ClientView,
    files: &[InputFile],
) -> anyhow::Result<()> {
    let kind = if definition.is_stream { "stream" } else { "view" };
    let object = format!("{kind} {}", arguments.name());
    check_arguments(&arguments, definition, &object)?;
    let given_period =
        arguments.period.as_deref().map(|text| parse_period(text, &context.time_zone));
    let given_period =
        given_period.transpose().map_err(|error| UsageError(format!("--period: {error}")))?;
    let of_events = check_events(context, &arguments, definition, files).await;
    let of_events = of_events.map_err(|error| explain_missing_lookup(error, definition))?;
    let since = definition.events.as_ref().and_then(|events| events.since.as_deref());
    let period = if let Some(since) = since.filter(|_| arguments.period.is_none()) {
        end_at_since(context, &mut arguments, since, of_events).await?;
        None
    } else {
        Some(choose_period(given_period, of_events)?)
    };
    let project = arguments.project.clone();
    let request = BeginLoadRequest { project, stream: arguments.name().to_owned(), period };
    let target = context.gateways.begin_load(request, CHANGE_DEADLINE).await?.target;
    // Another region does not know the request ids, and would store a repeated batch again.
    let one_gateway = CommandContext {
        gateways: Arc::new(context.gateways.without_failover()),
        token: context.token.clone(),
        output: context.output,
        time_zone: context.time_zone.clone(),
    };
    let with_target = LoadArguments { target: Some(target.clone()), ..arguments.clone() };
    let sent = load_all(&one_gateway, with_target, files).await;
    let load = sent.with_context(|| format!("{object} is unchanged"))?;
    if !definition.is_stream {
        print_summary(context, &load, None)?;
    }
    ensure!(!load.summary.interrupted, "{object} is unchanged, because the load was stopped");

    let accepted = load.summary.counts.accepted;
    let completed = complete_load(&one_gateway, &arguments, target, given_period, accepted).await?;
    if completed.lost_arrival_times > 0 {
        context.output.print_note(&format!(
            "warning: the load has discarded the arrival times of {}, so training sets may \
             now see late events too early; repeat it with --known-time",
            counted(completed.lost_arrival_times, "event")
        ));
    }
    let (text, result) = describe_result(&object, &arguments, &completed);
    let name = if definition.is_stream {
        context.output.print_result(|| text, || result)?;
        definition.name.clone()
    } else {
        context.output.print_note(&text);
        format!("{}@{}", definition.name, definition.version)
    };
    wait_for_lookups(context, &arguments, name, completed.revision).await
}

fn check_arguments(
    arguments: &LoadArguments,
    definition: &ClientView,
    object: &str,
) -> Result<(), UsageError> {
    let name = arguments.name();
    let message = if !definition.is_stream && arguments.stream.is_some() {
        format!("{name} is a view and not a stream; load it with --view {name}")
    } else if arguments.replace {
        format!(
            "a load of {object} always replaces a period; leave out --replace, and choose the \
             period with --period"
        )
    } else if arguments.backfill {
        format!(
            "the events of {object} count both in lookups and in training sets; load them without \
             --backfill"
        )
    } else if definition.is_stream && arguments.stream.is_none() {
        format!("{name} is a stream and not a view; load it with --stream {name}")
    } else {
        return Ok(());
    };
    Err(UsageError(message))
}

/// Reads all files without sending anything, and fails unless they contain complete events. Returns
/// the period from the first event through the last one, or `None` if there are no events.
async fn check_events(
    context: &CommandContext,
    arguments: &LoadArguments,
    definition: &ClientView,
    files: &[InputFile],
) -> anyhow::Result<Option<EventPeriod>> {
    let mut oldest = i64::MAX;
    let mut newest: Option<i64> = None;
    // Spark leaves nulls out of JSON lines, so a field may be missing in some files.
    let fields = definition.written_columns().iter().chain(list_lookup_fields(definition));
    let mut unseen_fields: Vec<_> = fields.map(|field| field.name.clone()).collect();
    let says_when_known = arguments.known_after.is_some() || arguments.known_time.is_some();
    let mut is_all_at_midnight = true;
    let mut has_one_time_of_day = true;
    for file in files {
        let local_file = file.fetch().await?;
        let options = build_load_options(
            context,
            LoadArguments { file: local_file.path.clone(), ..arguments.clone() },
            &local_file,
            file.partition.clone(),
        )
        .await?;
        let summary = event_check::check_events(&options)
            .with_context(|| format!("load {}", file.display_name()))?;
        if summary.has_only_dates && !says_when_known {
            let message =
                format!("the events in {} have only dates. {DATES_ADVICE}", file.display_name());
            return Err(UsageError(message).into());
        }
        is_all_at_midnight &= summary.is_all_at_midnight;
        has_one_time_of_day &= summary.has_one_time_of_day;
        oldest = oldest.min(summary.oldest_micros.unwrap_or(oldest));
        newest = newest.max(summary.newest_micros);
        unseen_fields.retain(|field| summary.unseen_fields.contains(field));
    }
    let Some(newest) = newest else {
        return Ok(None);
    };
    if !unseen_fields.is_empty() {
        return Err(LoadError::MissingEventFields { fields: unseen_fields }.into());
    }
    if is_all_at_midnight && !says_when_known {
        let message = format!(
            "all events are at midnight, so their times seem to be only dates. {DATES_ADVICE}"
        );
        return Err(UsageError(message).into());
    }
    if has_one_time_of_day && !says_when_known {
        let note = format!(
            "all events have the same time of day, so their times may be only dates. {DATES_ADVICE}"
        );
        context.output.print_note(&note);
    }
    Ok(Some(EventPeriod { start_us: oldest, end_us: newest.saturating_add(1) }))
}

fn list_lookup_fields(definition: &ClientView) -> impl Iterator<Item = &ClientFeature> {
    definition.events.iter().flat_map(|events| &events.lookup_fields)
}

/// Past values come from a training set, which only the Python client can compute.
fn explain_missing_lookup(error: anyhow::Error, definition: &ClientView) -> anyhow::Error {
    let Some(LoadError::MissingEventFields { fields }) = error.downcast_ref() else { return error };
    let Some(field) = list_lookup_fields(definition).find(|field| fields.contains(&field.name))
    else {
        return error;
    };
    anyhow!(
        "there is no column for the lookup field {}, and `atoll load` cannot look up past values. \
         Nothing was loaded, so use `client.load` in Python, which fills the field, or add the column",
        field.name
    )
}

/// Completes the arguments of a load that ends at the view's `events.since`.
async fn end_at_since(
    context: &CommandContext,
    arguments: &mut LoadArguments,
    since: &str,
    of_events: Option<EventPeriod>,
) -> anyhow::Result<()> {
    let since_micros = since.parse::<jiff::Timestamp>()?.as_microsecond();
    let Some(events) = of_events.filter(|events| events.start_us < since_micros) else {
        bail!(
            "the files have no event before the view's `events.since`, {since}; check them and \
             --event-time, or add --period to replace later events"
        );
    };
    ensure!(
        events.end_us <= since_micros,
        "an event at {} is not before the view's `events.since`, {since}. Nothing was loaded, so \
         leave out such events, or add --period to replace later events too",
        format_micros(events.end_us - 1)
    );
    if arguments.known_after.is_none() && arguments.known_time.is_none() {
        // A repeat keeps the delay, because training would otherwise see the events too early.
        let view =
            fetch_object(&context.gateways, &arguments.project, "view", arguments.name()).await?;
        let earlier =
            view.loads.iter().find(|load| load.end_us == since_micros && load.state != "undone");
        arguments.known_after = earlier.map(|load| Duration::from_micros(load.known_after_us));
    }
    Ok(())
}

/// Events outside the period would never count, so they are refused.
fn choose_period(
    given: Option<EventPeriod>,
    of_events: Option<EventPeriod>,
) -> anyhow::Result<EventPeriod> {
    if let Some((period, events)) = given.zip(of_events) {
        for time in [events.start_us, events.end_us - 1] {
            ensure!(
                (period.start_us..period.end_us).contains(&time),
                "an event at {} is outside the period, which includes FROM but not TO, and in which \
                 a plain date means midnight UTC. Nothing was loaded, so correct --period or leave out such events",
                format_micros(time)
            );
        }
    }
    given.or(of_events).context(
        "the files contain no events; to remove all events of a period, add --period and \
         --allow-smaller",
    )
}

async fn complete_load(
    context: &CommandContext,
    arguments: &LoadArguments,
    target: String,
    period: Option<EventPeriod>,
    events: u64,
) -> anyhow::Result<CompleteLoadResponse> {
    let name = arguments.name();
    let request = CompleteLoadRequest {
        project: arguments.project.clone(),
        target,
        period,
        known_after_us: arguments.known_after.unwrap_or_default().as_micros() as u64,
        has_known_times: arguments.known_time.is_some(),
        allow_smaller: arguments.allow_smaller,
        parts: vec![LoadedPart { part: 0, events }],
        ..Default::default()
    };
    let complete = || context.gateways.complete_load(request.clone(), COMPLETE_DEADLINE);
    let problem = tokio::select! {
        outcome = retry_for(arguments.wait_limit(), complete) => match outcome {
            Err(error) if error.is_retryable() => error.to_string(),
            outcome => return outcome.context("the load was not completed"),
        },
        Ok(()) = ctrl_c() => "the command was stopped".to_owned(),
    };
    bail!(
        "the load may or may not have been completed ({problem}); `atoll registry show {name}` \
         lists the completed loads, and it is safe to run the same command again"
    )
}

fn describe_result(
    object: &str,
    arguments: &LoadArguments,
    completed: &CompleteLoadResponse,
) -> (String, StreamLoadJson) {
    let period = completed.period.unwrap_or_default();
    let result = StreamLoadJson {
        accepted: completed.events,
        hidden_events: completed.hidden_events,
        period_start: format_micros(period.start_us),
        period_end: format_micros(period.end_us),
        revision: completed.revision,
    };
    let mut text = format!(
        "loaded {} into {object}, for the period from {} to {}",
        counted(result.accepted, "event"),
        result.period_start,
        result.period_end
    );
    if let Some(hidden @ 1..) = result.hidden_events {
        text.push_str(&format!(
            "\nthe load replaces {}; you can revert this for one day with \
             `atoll view undo {} --project {}`",
            counted(hidden, "earlier event"),
            arguments.name(),
            arguments.project
        ));
    }
    (text, result)
}

async fn wait_for_lookups(
    context: &CommandContext,
    arguments: &LoadArguments,
    name: String,
    min_revision: u64,
) -> anyhow::Result<()> {
    let project = arguments.project.clone();
    let advice = format!(
        "training sets include the load, and `atoll view builds {name} --project {project}` shows \
         when lookups do"
    );
    if arguments.no_wait {
        context.output.print_note(&advice);
        return Ok(());
    }
    let request = ListBuildsRequest { project, name, min_revision, ..Default::default() };
    tokio::select! {
        built = builds::wait(context, &request) => built.context(advice)?,
        Ok(()) = ctrl_c() => bail!("stopped waiting, but the builds continue; {advice}"),
    };
    context.output.print_note("lookups now include the load");
    Ok(())
}
