//! `atoll load --stream`: replaces a period of a stream with the events of some files.

use super::{LoadArguments, check_events, load_all};
use crate::commands::{context::CommandContext, exit_status::UsageError, view::builds};
use anyhow::{Context as _, bail, ensure};
use client::{
    calls::{CHANGE_DEADLINE, retry_for},
    definition::ClientView,
    load::input_files::InputFile,
    value_text::{format_micros, parse_time},
};
use proto::plural::counted;
use serde::Serialize;
use std::{sync::Arc, time::Duration};
use tokio::signal::ctrl_c;
use wire::v1::{
    BeginLoadRequest, CompleteLoadRequest, CompleteLoadResponse, EventPeriod, ListBuildsRequest,
    LoadedPart,
};

/// To complete a load, the gateway flushes the history and counts the events of the period.
const COMPLETE_DEADLINE: Duration = Duration::from_mins(10);

/// The result as `--output json` prints it.
#[derive(Serialize)]
struct StreamLoadJson {
    accepted: u64,
    hidden_events: Option<u64>,
    period_start: String,
    period_end: String,
    revision: u64,
}

pub(super) fn parse_period(text: &str) -> anyhow::Result<EventPeriod> {
    let (start, end) =
        text.split_once('/').context("expected FROM/TO, such as 2026-11-01/2026-12-01")?;
    let period = EventPeriod { start_us: parse_time(start)?, end_us: parse_time(end)? };
    ensure!(
        period.start_us < period.end_us,
        "the period is empty; it includes FROM but not TO, so one day ends at the next midnight"
    );
    Ok(period)
}

pub(super) async fn run(
    context: &CommandContext,
    arguments: LoadArguments,
    stream: &ClientView,
    files: &[InputFile],
) -> anyhow::Result<()> {
    check_arguments(&arguments, stream)?;
    let events = check_events(context, &arguments, stream, files).await?;
    let request = BeginLoadRequest {
        project: arguments.project.clone(),
        stream: stream.name.clone(),
        period: Some(choose_period(arguments.period, events.period)?),
    };
    let target = context.gateways.begin_load(request, CHANGE_DEADLINE).await?.target;
    // Another region does not know the request ids, and would store a repeated batch again.
    let one_gateway = CommandContext {
        gateways: Arc::new(context.gateways.without_failover()),
        token: context.token.clone(),
        output: context.output,
    };
    let completed = send_and_complete(&one_gateway, &arguments, target, files).await?;
    print_result(context, &stream.name, &completed)?;
    wait_for_lookups(context, &arguments, completed.revision).await
}

fn check_arguments(arguments: &LoadArguments, stream: &ClientView) -> Result<(), UsageError> {
    let name = arguments.name();
    let message = if !stream.is_stream {
        format!("{name} is a view and not a stream; load it with --view {name}")
    } else if arguments.replace {
        format!(
            "a load of stream {name} always replaces a period; leave out --replace, and choose the \
             period with --period"
        )
    } else if arguments.backfill {
        format!(
            "the events of stream {name} count both in lookups and in training sets; load them \
             without --backfill and --known-time"
        )
    } else if arguments.stream.is_none() {
        format!("{name} is a stream and not a view; load it with --stream {name}")
    } else {
        return Ok(());
    };
    Err(UsageError(message))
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
                "an event at {} is outside the period, which includes FROM but not TO. Nothing was \
                 loaded, so correct --period or leave out such events",
                format_micros(time)
            );
        }
    }
    given.or(of_events).context(
        "the files contain no events; to remove all events of a period, add --period and \
         --allow-smaller",
    )
}

async fn send_and_complete(
    context: &CommandContext,
    arguments: &LoadArguments,
    target: String,
    files: &[InputFile],
) -> anyhow::Result<CompleteLoadResponse> {
    let name = arguments.name();
    let with_target = LoadArguments { target: Some(target.clone()), ..arguments.clone() };
    let load = load_all(context, with_target, files).await;
    let summary = load.with_context(|| format!("stream {name} is unchanged"))?.summary;
    ensure!(!summary.interrupted, "stream {name} is unchanged, because the load was stopped");

    let request = CompleteLoadRequest {
        project: arguments.project.clone(),
        target,
        period: arguments.period,
        known_after_us: arguments.known_after.unwrap_or_default().as_micros() as u64,
        allow_smaller: arguments.allow_smaller,
        parts: vec![LoadedPart { part: 0, events: summary.counts.accepted }],
    };
    let complete = || context.gateways.complete_load(request.clone(), COMPLETE_DEADLINE);
    let problem = tokio::select! {
        outcome = retry_for(arguments.wait, complete) => match outcome {
            Err(error) if error.is_retryable() => error.to_string(),
            outcome => return Ok(outcome?),
        },
        Ok(()) = ctrl_c() => "the command was stopped".to_owned(),
    };
    bail!(
        "the load may or may not have been completed ({problem}); `atoll registry show {name}` \
         lists the completed loads, and it is safe to run the same command again"
    )
}

fn print_result(
    context: &CommandContext,
    stream: &str,
    completed: &CompleteLoadResponse,
) -> anyhow::Result<()> {
    let period = completed.period.unwrap_or_default();
    let result = StreamLoadJson {
        accepted: completed.events,
        hidden_events: completed.hidden_events,
        period_start: format_micros(period.start_us),
        period_end: format_micros(period.end_us),
        revision: completed.revision,
    };
    let mut text = format!(
        "loaded {} into stream {stream}, for the period from {} to {}",
        counted(result.accepted, "event"),
        result.period_start,
        result.period_end
    );
    if let Some(hidden @ 1..) = result.hidden_events {
        text.push_str(&format!(
            "\nthe load replaces {}; you can revert this for one day with `atoll view undo {stream}`",
            counted(hidden, "earlier event")
        ));
    }
    Ok(context.output.print_result(|| text, || result)?)
}

async fn wait_for_lookups(
    context: &CommandContext,
    arguments: &LoadArguments,
    min_revision: u64,
) -> anyhow::Result<()> {
    let project = arguments.project.clone();
    let name = arguments.name().to_owned();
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
