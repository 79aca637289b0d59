//! Begins and completes the loads of streams. The events of a load are sent as writes, and count
//! only after this file has found exactly those events in the history.

use crate::{admin::lag::LagHandler, endpoints::catalog_feed::CatalogFeed, node::Node};
use datapath::error::ApiError;
use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use gateway::{
    access::Permission,
    admin::{AdminCallHandler, AdminContext},
};
use history::{EventCounts, PartSummary, PeriodCounts, StreamReader, ViewCounter};
use parking_lot::Mutex;
use proto::{
    conversion::value_text::format_micros,
    event_stream::{LoadId, LoadPart},
    name::Name,
    plural::counted,
    reason::ErrorReason,
    time::EventTime,
};
use registry::{
    Catalog, RegistryRequest,
    aggregation::EventsStart,
    catalog::CatalogView,
    state::View,
    stream::{
        Stream, StreamChange,
        load::{BEFORE_SINCE, Hole, INHERITED_LOAD, Load, LoadRequest, Period, SyncedLoad},
    },
};
use shards::backup::restore::RestoreWriter;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, timeout};
use wire::v1;

/// How long one call waits for the check of a load. Callers repeat it.
const CHECK_WAIT: Duration = Duration::from_secs(5);
/// Each check has one file of the history in memory.
const MAX_CHECKS: usize = 4;
/// A check that no call has asked for during this time makes room for others.
const CHECK_LEASE: Duration = Duration::from_mins(1);
/// The registry stores them with the load.
const MAX_ABANDONED_PARTS: usize = 10_000;
const MAX_HOLES: usize = 10_000;

/// A load that may be recorded in the registry.
#[derive(Clone)]
struct CheckedLoad {
    load: LoadRequest,
    /// `None` if their files cannot be read.
    hidden_events: Option<u64>,
    lost_arrival_times: u64,
}

type SharedCheck = Shared<BoxFuture<'static, Result<CheckedLoad, ApiError>>>;

/// The checks that have begun on this node. A check advances while a call waits for it, so a
/// repeated call continues where the last one has stopped.
#[derive(Default)]
pub struct LoadChecks(Mutex<Vec<UnfinishedCheck>>);

struct UnfinishedCheck {
    request: v1::CompleteLoadRequest,
    check: SharedCheck,
    asked_at: Instant,
}

impl LoadChecks {
    fn find(&self, request: &v1::CompleteLoadRequest) -> Option<SharedCheck> {
        let mut checks = self.0.lock();
        checks.retain(|unfinished| unfinished.asked_at.elapsed() < CHECK_LEASE);
        let unfinished = checks.iter_mut().find(|unfinished| unfinished.request == *request)?;
        unfinished.asked_at = Instant::now();
        Some(unfinished.check.clone())
    }

    fn add(&self, check: LoadCheck) -> Result<SharedCheck, ApiError> {
        let mut checks = self.0.lock();
        if checks.len() >= MAX_CHECKS {
            let message = "the load is waiting for the checks of other loads";
            return Err(ApiError::new(ErrorReason::Deadline, message));
        }
        let request = check.request.clone();
        let check = check.run().boxed().shared();
        checks.push(UnfinishedCheck { request, check: check.clone(), asked_at: Instant::now() });
        Ok(check)
    }

    fn remove(&self, request: &v1::CompleteLoadRequest) {
        self.0.lock().retain(|unfinished| unfinished.request != *request);
    }
}

/// Begins and completes loads.
pub struct LoadHandler {
    pub node: Arc<Node>,
    pub catalog_feed: Arc<CatalogFeed>,
    pub lag: Arc<LagHandler>,
    pub restore_writer: RestoreWriter,
    pub load_checks: LoadChecks,
}

impl AdminCallHandler<v1::BeginLoadRequest> for LoadHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::BeginLoadRequest,
    ) -> Result<v1::BeginLoadResponse, ApiError> {
        self.begin_load(context, &request)
    }
}

impl AdminCallHandler<v1::CompleteLoadRequest> for LoadHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::CompleteLoadRequest,
    ) -> Result<v1::CompleteLoadResponse, ApiError> {
        self.complete_load(context, &request).await
    }
}

impl LoadHandler {
    pub(super) fn begin_load(
        &self,
        context: &AdminContext,
        request: &v1::BeginLoadRequest,
    ) -> Result<v1::BeginLoadResponse, ApiError> {
        let stream = self.find_stream_to_load(context, &request.project, &request.stream)?;
        self.check_can_load(&stream, request.period.as_ref())?;
        let id = (self.node.components.entropy.bits() as u64) >> 1;
        Ok(v1::BeginLoadResponse { target: format!("{}#{id}", stream.definition.reference()) })
    }

    pub(super) async fn complete_load(
        &self,
        context: &AdminContext,
        request: &v1::CompleteLoadRequest,
    ) -> Result<v1::CompleteLoadResponse, ApiError> {
        let stream = self.find_stream_to_load(context, &request.project, &request.target)?;
        let id = parse_target(&request.target)
            .ok_or_else(|| invalid("target", "give the `target` that BeginLoad returned"))?;
        if let Some(load) = state_of(&stream).loads.iter().find(|load| load.request.id == id) {
            self.load_checks.remove(request);
            if load.undone_at.is_some() {
                return Err(invalid("target", "this load was undone; begin a new one"));
            }
            return Ok(to_response(&load.request, load.completed_at.0, None));
        }
        let check = match self.load_checks.find(request) {
            Some(check) => check,
            None => {
                self.check_can_load(&stream, request.period.as_ref())?;
                let written_before = self.close_load(&stream).await?;
                self.load_checks.add(LoadCheck {
                    node: Arc::clone(&self.node),
                    stream: Arc::clone(&stream),
                    request: request.clone(),
                    id,
                    written_before,
                })?
            }
        };
        let Ok(result) = timeout(CHECK_WAIT, check).await else {
            let message = "the load's events are still being archived and counted";
            return Err(ApiError::new(ErrorReason::Deadline, message));
        };
        self.load_checks.remove(request);
        let CheckedLoad { load, hidden_events, lost_arrival_times } = result?;
        let change = StreamChange::CompleteLoad(load.clone());
        let command = RegistryRequest::ChangeStream { stream: stream.definition.id, change };
        let revision = self.node.global.change(&context.caller.author(), None, command).await?;
        self.catalog_feed.wait_for_revision(revision).await;
        Ok(v1::CompleteLoadResponse {
            lost_arrival_times,
            ..to_response(&load, revision.0, hidden_events)
        })
    }

    /// Chooses [`LoadRequest::written_before`], and waits until all regions have the events that
    /// were written before then. A task that was given up cannot add to those events afterwards.
    async fn close_load(&self, stream: &CatalogView) -> Result<EventTime, ApiError> {
        let node = &self.node;
        let offset_millis = node.global.catalog().max_offset().as_millis() as u64;
        let end_millis = node.clock().now().wall_millis() + offset_millis + 1;
        let lag_millis = if node.is_only_node() { 0 } else { offset_millis };
        node.wait_for_clock(end_millis + lag_millis).await;
        // Each barrier is committed after the writes that were in progress in its shard.
        let incarnations = node.regional.latest().incarnations();
        self.restore_writer.write_barriers(stream, incarnations).await?;
        if stream.regions.len() > 1 {
            self.lag.wait_until_all_regions_are_complete(stream).await?;
        }
        Ok(EventTime::saturating(end_millis * 1_000))
    }

    fn find_stream_to_load(
        &self,
        context: &AdminContext,
        project: &str,
        reference: &str,
    ) -> Result<Arc<CatalogView>, ApiError> {
        context.caller.require_in_project(Permission::Write, project)?;
        let catalog = self.catalog_feed.current();
        let name = reference.split_once('#').map_or(reference, |(name, _)| name);
        let found = catalog.project(project).and_then(|project| project.view_to_load(name));
        let kind = found.as_ref().map_or("view", |stream| stream.definition.kind_name());
        context.note.write(format!("{kind} {project}/{reference}"));
        let stream = found?;
        if !stream.is_stream() {
            let message = format!(
                "view {name} has no events, and thus no periods to load; write or replace its rows \
                 instead"
            );
            return Err(invalid("stream", message));
        }
        Ok(Arc::clone(stream))
    }

    fn check_can_load(
        &self,
        stream: &CatalogView,
        period: Option<&v1::EventPeriod>,
    ) -> Result<(), ApiError> {
        let catalog = self.node.global.catalog();
        let registry = catalog.registry();
        let object = stream.definition.object_name();
        let own = self.node.region.id();
        if !stream.regions.contains(&own) {
            let message = format!("this region does not hold {object}; call one that does");
            return Err(ApiError::new(ErrorReason::NotHeldHere, message));
        }
        if let Some(progress) = &registry.restore_progress {
            return Err(ApiError::new(ErrorReason::NotReady, progress.describe()));
        }
        let state = registry.regions[&own].state;
        if !state.accepts_writes() {
            let message =
                format!("this region is {}, and takes no writes; call another one", state.name());
            return Err(ApiError::new(ErrorReason::NotReady, message));
        }
        let has_default_store = self.node.components.history_store.is_some();
        let mut regions = stream.regions.iter().map(|id| &registry.regions[id].settings);
        if !has_default_store && let Some(region) = regions.find(|region| region.objects.is_none())
        {
            let message = format!(
                "{object} cannot be loaded, because region {} has no object store to keep its \
                 events in; give it one with `atoll region set-object-store`, or send recent \
                 events with `atoll write`",
                region.name
            );
            return Err(invalid(stream.definition.kind_name(), message));
        }
        if state_of(stream).is_importing() {
            let message = format!(
                "{object} cannot be loaded while its earlier history is being \
                 imported; try again when `atoll upgrade status` no longer lists the view"
            );
            return Err(ApiError::new(ErrorReason::NotReady, message));
        }
        let now_millis = self.node.clock().now().wall_millis();
        if let Some(period) = period {
            stream.definition.check_load_period(to_period(period), now_millis)?;
        } else if let Some(since) = state_of(stream).events.since
            && since.event_time().micros() / 1_000 > now_millis
        {
            let message = format!(
                "{object} needs all events before {}; wait until you have them, or name an earlier \
                 period",
                String::from(since)
            );
            return Err(invalid("period", message));
        }
        Ok(())
    }
}

/// Compares a load with the history.
struct LoadCheck {
    node: Arc<Node>,
    stream: Arc<CatalogView>,
    request: v1::CompleteLoadRequest,
    id: LoadId,
    written_before: EventTime,
}

impl LoadCheck {
    async fn run(self) -> Result<CheckedLoad, ApiError> {
        let Self { node, stream, request, id, written_before } = self;
        let catalog = node.global.catalog();
        let stream = catalog.view(stream.row_set).unwrap_or(&stream);
        let history = node.history.current();
        let history =
            history.ok_or_else(|| invalid("stream", crate::admin::history::NO_OBJECT_STORE))?;
        history
            .flush_stream(stream, &catalog)
            .await
            .map_err(|error| ApiError::new(ErrorReason::Deadline, format!("{error:#}")))?;
        let reader = StreamReader::open(&history, stream, &catalog).await.map_err(unreadable)?;
        let parts = reader.summarize_load(id, written_before).await.map_err(unreadable)?;
        let LoadContents { period: span, event_count, abandoned_parts } =
            check_parts(&request, parts)?;
        let state = state_of(stream);
        let since = state.events.since.filter(|_| request.period.is_none());
        let period = since.map_or(Ok(span), |since| extend_to_since(span, since))?;
        stream.definition.check_load_period(period, node.clock().now().wall_millis())?;
        let mut load = LoadRequest {
            id,
            period,
            known_after_micros: request.known_after_us,
            has_known_times: request.has_known_times,
            first_pass: find_first_pass(&request, period, state)?,
            holes: parse_holes(&request.holes)?,
            synced: None,
            event_count,
            region: node.region.id(),
            written_before,
            abandoned_parts,
        };
        if request.is_synced {
            date_synced_load(
                &mut load,
                &stream.definition,
                &reader,
                node.clock().now().wall_millis(),
            )
            .await?;
        }
        let counter = Arc::new(if request.allow_smaller {
            ViewCounter::default()
        } else {
            ViewCounter::new(&history, stream, &catalog).await.map_err(unreadable)?
        });
        let hidden = match reader.count_period(state, catalog.revision(), period, &counter).await {
            Ok(hidden) => hidden,
            // A load must be able to repair a period whose files are damaged.
            Err(_)
                if request.allow_smaller
                    && request.period.is_some()
                    && request.copied_events.is_none() =>
            {
                return Ok(CheckedLoad { load, hidden_events: None, lost_arrival_times: 0 });
            }
            Err(error) => {
                let message = format!(
                    "the events that the load would hide cannot be counted: {error:#}; to replace \
                     them anyway, name the period and add --allow-smaller (allow_smaller)"
                );
                return Err(invalid("allow_smaller", message));
            }
        };
        if request.period.is_none() {
            check_hides_only_its_predecessor(period, span, &hidden.by_load, &state.loads)?;
        }
        let hidden_events = hidden.by_load.values().sum();
        check_has_copied_all(request.copied_events, hidden_events)?;
        if !request.allow_smaller {
            check_size(&load, hidden_events)?;
        }
        if hidden.by_view.values().any(|count| *count > 0) || hidden.ids.estimate() > 0 {
            let loaded = reader.count_load(&load, &counter).await.map_err(unreadable)?;
            check_ids_differ(&load, &hidden, &loaded)?;
            check_views_keep_events(&load, &hidden, &loaded, &catalog)?;
        }
        let lost_arrival_times = count_lost_arrival_times(&load, &hidden.by_load, &state.loads);
        Ok(CheckedLoad { load, hidden_events: Some(hidden_events), lost_arrival_times })
    }
}

/// Says when the events of a period of a batch source became known. If a live source delivers them, a
/// model server sees them after that source's delay, and otherwise when the period is due.
async fn date_synced_load(
    load: &mut LoadRequest,
    stream: &View,
    reader: &StreamReader,
    now_millis: u64,
) -> Result<(), ApiError> {
    stream.check_is_due(load.period, now_millis)?;
    let schedule = stream.batch_schedule().expect("a period is due");
    let is_live = stream.sources().next().is_some()
        || reader.has_live_events(load.period).await.map_err(unreadable)?;
    let mut known_at = Some(schedule.ready_at(load.period));
    if is_live {
        // A source that is reading a backlog is slower than it will ever be again.
        let longest = schedule.every + schedule.ready_after;
        let delay = reader.measure_live_delay().await.map_err(unreadable)?.min(longest);
        load.known_after_micros = load.known_after_micros.max(delay.as_micros() as u64);
        known_at = None;
    }
    load.synced = Some(SyncedLoad { known_at });
    Ok(())
}

fn check_has_copied_all(copied_events: Option<u64>, hidden_events: u64) -> Result<(), ApiError> {
    let Some(late @ 1..) = copied_events.map(|copied| hidden_events.saturating_sub(copied)) else {
        return Ok(());
    };
    let message = format!(
        "the period has got {} since it was read, which the load would hide; nothing has changed, so \
         try again, or let the period end earlier",
        counted(late, "more event")
    );
    Err(invalid("period", message))
}

fn parse_holes(holes: &[v1::LoadHole]) -> Result<Vec<Hole>, ApiError> {
    if holes.len() > MAX_HOLES {
        let message = format!("a load can have at most {MAX_HOLES} holes; choose a shorter period");
        return Err(invalid("period", message));
    }
    let parse = |hole: &v1::LoadHole| {
        let field = if hole.field.is_empty() { None } else { Some(Name::new(&hole.field)) };
        let field = field.transpose().map_err(|error| invalid("holes", error.to_string()))?;
        Ok(Hole { period: to_period(&hole.period.unwrap_or_default()), field })
    };
    holes.iter().map(parse).collect()
}

fn find_first_pass(
    request: &v1::CompleteLoadRequest,
    period: Period,
    stream: &Stream,
) -> Result<Option<LoadId>, ApiError> {
    if request.first_pass.is_empty() {
        return Ok(None);
    }
    let id = parse_target(&request.first_pass);
    let mut loads = stream.loads.iter().map(|load| &load.request);
    if loads.any(|load| Some(load.id) == id && load.period == period) {
        return Ok(id);
    }
    Err(invalid("first_pass", "give the `target` of a completed load with the same period"))
}

fn parse_target(target: &str) -> Option<LoadId> {
    let id = LoadPart::parse(target.split_once('#')?.1)?.load;
    if [BEFORE_SINCE, INHERITED_LOAD].contains(&id) { None } else { Some(id) }
}

/// Counts the hidden events that were live, or whose load had known times.
fn count_lost_arrival_times(load: &LoadRequest, hidden: &EventCounts, loads: &[Load]) -> u64 {
    if load.has_known_times || load.synced.is_some() || load.event_count == 0 {
        return 0;
    }
    let requests = loads.iter().map(|earlier| &earlier.request);
    let suppliers = requests
        .filter(|earlier| earlier.has_known_times || earlier.known_at().is_some())
        .map(|earlier| Some(earlier.id));
    suppliers.chain([None]).filter_map(|supplier| hidden.get(&supplier)).sum()
}

#[derive(Debug, PartialEq, Eq)]
struct LoadContents {
    period: Period,
    event_count: u64,
    abandoned_parts: BTreeSet<u64>,
}

/// Checks that the history contains exactly the listed events, and that they lie in the period.
fn check_parts(
    request: &v1::CompleteLoadRequest,
    mut archived: BTreeMap<u64, PartSummary>,
) -> Result<LoadContents, ApiError> {
    let mut listed = BTreeSet::new();
    let mut summaries = Vec::new();
    for &v1::LoadedPart { part, events } in &request.parts {
        if !listed.insert(part) {
            return Err(invalid("parts", format!("part {part} is listed twice; list it once")));
        }
        let summary = archived.remove(&part);
        let found = summary.map_or(0, |summary| summary.event_count);
        if found != events {
            let message = format!(
                "part {part} of the load should have {}, but the history contains {found}, so some \
                 were lost or sent twice; nothing has changed, so run the load again",
                counted(events, "event")
            );
            return Err(invalid("parts", message));
        }
        summaries.extend(summary);
    }
    if archived.len() > MAX_ABANDONED_PARTS {
        let message = format!(
            "more than {MAX_ABANDONED_PARTS} parts were written but are not listed; run the load again"
        );
        return Err(invalid("parts", message));
    }
    let first = summaries.iter().map(|summary| summary.first).min();
    let last = summaries.iter().map(|summary| summary.last).max();
    let span = first
        .zip(last)
        // A view without keys keeps no times of its deleted events.
        .filter(|(first, last)| first <= last)
        .map(|(start, last)| Period { start, end: last.plus(Duration::from_micros(1)) });
    let Some(period) = request.period.as_ref().map(to_period).or(span) else {
        let message = "the load has no events; check its input, or name the period to empty";
        return Err(invalid("period", message));
    };
    if let Some(time) = first.into_iter().chain(last).find(|time| !period.contains(*time)) {
        let message = format!(
            "the load has an event at {}, outside its period {period}, which does not include its \
             end; leave such events out, or give a longer period",
            format_micros(time.micros().cast_signed())
        );
        return Err(invalid("period", message));
    }
    let event_count = summaries.iter().map(|summary| summary.event_count).sum();
    Ok(LoadContents { period, event_count, abandoned_parts: archived.into_keys().collect() })
}

/// Turns the span of a load's events into its default period, for a view with `events.since`.
fn extend_to_since(span: Period, since: EventsStart) -> Result<Period, ApiError> {
    if span.end <= since.event_time() {
        return Ok(Period { end: since.event_time(), ..span });
    }
    let message = format!(
        "the load has events that are not older than the view's `events.since`, {}; leave them \
         out, or name a period to replace the later events too",
        String::from(since)
    );
    Err(invalid("period", message))
}

/// Without this check, one stray event time in a file could hide months of other events.
fn check_hides_only_its_predecessor(
    period: Period,
    span: Period,
    hidden: &EventCounts,
    loads: &[Load],
) -> Result<(), ApiError> {
    // An inherited load has only the selected events, so its repeat may begin earlier.
    // The start of that load is known only in milliseconds.
    let span = Period { start: EventTime::saturating(span.start.micros() / 1_000 * 1_000), ..span };

    let is_repeated = |earlier: &LoadRequest| {
        earlier.period == period
            || (earlier.id == INHERITED_LOAD && span.contains(earlier.period.start))
    };
    let predecessor = loads
        .iter()
        .rfind(|load| load.undone_at.is_none() && is_repeated(&load.request))
        .and_then(|load| hidden.get(&Some(load.request.id)));
    let others = hidden.values().sum::<u64>() - predecessor.copied().unwrap_or(0);
    if others == 0 {
        return Ok(());
    }
    let message = format!(
        "the load would hide {} that Atoll already has; if it should replace them, name its \
         period; the shortest period with all its events is \"{}/{}\"",
        counted(others, "event"),
        format_micros(span.start.micros().cast_signed()),
        format_micros(span.end.micros().cast_signed())
    );
    Err(invalid("period", message))
}

/// A job whose input was missing or cut off must not empty a period.
fn check_size(load: &LoadRequest, hidden_events: u64) -> Result<(), ApiError> {
    if load.event_count > 0 && 2 * load.event_count >= hidden_events {
        return Ok(());
    }
    let message = format!(
        "the load has {}, and would hide the {hidden_events} that Atoll has {}; check its \
         input, or accept that with --allow-smaller (allow_smaller)",
        counted(load.event_count, "event"),
        load.period
    );
    Err(invalid("allow_smaller", message))
}

/// A spreadsheet that has rounded long ids turns most events into duplicates.
fn check_ids_differ(
    load: &LoadRequest,
    hidden: &PeriodCounts,
    loaded: &PeriodCounts,
) -> Result<(), ApiError> {
    let (before, after) = (hidden.ids.estimate(), loaded.ids.estimate());
    if 2 * after >= before {
        return Ok(());
    }
    let message = format!(
        "the load has {} with only about {}, and would hide the events with {before} ids that Atoll \
         has {}; check that its ids were not rounded or cut off, or accept that with \
         --allow-smaller (allow_smaller)",
        counted(load.event_count, "event"),
        counted(after, "different id"),
        load.period
    );
    Err(invalid("allow_smaller", message))
}

/// A load of the usual size can still empty a view, for example if a failed join has left its keys null.
fn check_views_keep_events(
    load: &LoadRequest,
    hidden: &PeriodCounts,
    loaded: &PeriodCounts,
    catalog: &Catalog,
) -> Result<(), ApiError> {
    for (id, &before) in &hidden.by_view {
        let after = loaded.by_view.get(id).copied().unwrap_or(0);
        if 2 * after < before {
            let message = format!(
                "view {} would count only {after} of the load's {}, in place of the {before} that \
                 it counts {}; check that the join keys and the aggregated fields are not null, and \
                 that the values match each `where`, or accept that with --allow-smaller \
                 (allow_smaller)",
                catalog.registry().views[id].label(),
                counted(load.event_count, "event"),
                load.period
            );
            return Err(invalid("allow_smaller", message));
        }
    }
    Ok(())
}

fn state_of(stream: &CatalogView) -> &Stream {
    stream.definition.stream.as_ref().expect("only streams are loaded")
}

pub(crate) fn to_period(period: &v1::EventPeriod) -> Period {
    let to_time = |micros: i64| EventTime::saturating(micros.max(0).cast_unsigned());
    Period { start: to_time(period.start_us), end: to_time(period.end_us) }
}

pub(crate) const fn describe_period(period: Period) -> v1::EventPeriod {
    v1::EventPeriod {
        start_us: period.start.micros().cast_signed(),
        end_us: period.end.micros().cast_signed(),
    }
}

fn to_response(
    load: &LoadRequest,
    revision: u64,
    hidden_events: Option<u64>,
) -> v1::CompleteLoadResponse {
    v1::CompleteLoadResponse {
        revision,
        period: Some(describe_period(load.period)),
        events: load.event_count,
        hidden_events,
        lost_arrival_times: 0,
    }
}

fn invalid(field: &str, message: impl Into<String>) -> ApiError {
    ApiError::for_field(ErrorReason::InvalidRequest, field, message)
}

fn unreadable(error: anyhow::Error) -> ApiError {
    ApiError::new(ErrorReason::NotReady, format!("the load could not be checked: {error:#}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The history has three events of part 1 at the times 10 to 19, and one of part 2 at 50.
    fn check(events: u64, end_us: Option<i64>) -> Result<LoadContents, ApiError> {
        let summary = |event_count, first, last| PartSummary {
            event_count,
            first: EventTime::saturating(first),
            last: EventTime::saturating(last),
        };
        let request = v1::CompleteLoadRequest {
            parts: vec![v1::LoadedPart { part: 1, events }],
            period: end_us.map(|end_us| v1::EventPeriod { start_us: 0, end_us }),
            ..Default::default()
        };
        check_parts(&request, [(1, summary(3, 10, 19)), (2, summary(1, 50, 50))].into())
    }

    #[test]
    fn load_consists_of_its_listed_parts() {
        let period = to_period(&v1::EventPeriod { start_us: 10, end_us: 20 });
        let expected = LoadContents { period, event_count: 3, abandoned_parts: [2].into() };
        assert_eq!(check(3, None).unwrap(), expected);
    }

    #[test]
    fn load_with_another_count_or_an_event_outside_its_period_is_refused() {
        assert!(check(2, None).unwrap_err().message.contains("the history contains 3"));
        assert!(check(3, Some(19)).unwrap_err().message.contains("outside its period"));
        check(3, Some(20)).unwrap();
    }
}
