//! Decides whether a stream's table contains all events that a build needs. Pure.

use super::{EventFile, VisibleEvents, intersect, list_live_periods, summaries::EventCounts};
use crate::gap::Gap;
use aggregate::WindowBuild;
use proto::{
    id::{RegionId, SchemaVersion},
    time::EventTime,
};
use registry::{
    aggregation::Computation,
    catalog::{CatalogView, StreamFeed},
    state::View,
    stream::{
        inherited::Inheritance,
        load::{BEFORE_SINCE, INHERITED_LOAD, LoadTimeline, Period},
    },
};
use std::{collections::BTreeMap, time::Duration};

/// A build cannot go on until somebody acts. The text says what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BuildBlockedError(pub String);

/// A period whose events the table may lack.
struct MissingPeriod {
    period: Period,
    reason: String,
    stops_build: bool,
}

/// Collects what the table lacks for one generation of a view.
pub(crate) struct Completeness<'a> {
    view: &'a View,
    feed: &'a StreamFeed,
    loads: &'a LoadTimeline,
    /// Whether lookups would lose complete totals if the build went on without some events.
    replaces_features: bool,
    now: EventTime,
    missing: Vec<MissingPeriod>,
}

impl<'a> Completeness<'a> {
    pub fn new(view: &'a CatalogView, loads: &'a LoadTimeline, now: EventTime) -> Self {
        let served = view.generations.as_ref().and_then(|generations| generations.served_build());
        Self {
            view: &view.definition,
            feed: view.feed().expect("only views of streams are built"),
            loads,
            replaces_features: served.is_some_and(|build| !build.computations.is_empty()),
            now,
            missing: Vec::new(),
        }
    }

    pub fn add_gap(&mut self, gap: &Gap) {
        let start = EventTime::saturating(gap.start_millis.unwrap_or(0) * 1_000);
        let end = EventTime::saturating(gap.end_millis * 1_000);
        let mut stops_build = self.replaces_features && !gap.is_accepted_loss();
        let mut periods = list_live_periods(self.loads, Period { start, end });
        if let Some((inherited, closed_at)) = self.find_inheritance()
            && end <= closed_at
        {
            // Before the conversion, a longer window could begin without the events of such a gap.
            stops_build &= self.find_window_start(&inherited.computations, self.now) < end;
            periods = self.list_inherited_periods(Period { start, end });
        }
        for period in periods {
            let reason = gap.reason.to_string();
            self.missing.push(MissingPeriod { period, reason, stops_build });
        }
    }

    /// The old table of a converted view had only the events that its features selected. Such an
    /// event can be dated `lead` after its write.
    pub fn add_unselected_events(&mut self, lead: Duration) {
        let Some((inherited, closed_at)) = self.find_inheritance() else { return };
        let mut affected = self.feed.build.computations.clone();
        affected.retain(|computation| match computation {
            Computation::Window(window) => inherited.lacks_events_of(self.view, window),
            Computation::Ratio(_) => false,
        });
        if affected.is_empty() {
            return;
        }
        let began_at = EventTime::saturating(self.feed.build.began_at_millis * 1_000);
        let start = self.find_window_start(&affected, began_at);
        let needed_from = self.find_window_start(&affected, self.now);
        for period in self.list_inherited_periods(Period { start, end: closed_at.plus(lead) }) {
            if period.end > needed_from {
                let reason = "before its upgrade, the view kept only the events that matched the \
                              `where` of an existing feature";
                self.missing.push(MissingPeriod {
                    period,
                    reason: reason.into(),
                    stops_build: true,
                });
            }
        }
    }

    /// For a converted view, also returns when its old table got its last event.
    fn find_inheritance(&self) -> Option<(&'a Inheritance, EventTime)> {
        let inherited = self.feed.stream.stream.as_ref()?.inherited.as_ref()?;
        Some((inherited, EventTime::saturating(self.view.imported_through_millis()? * 1_000)))
    }

    /// The parts of a period whose events come from the old table, because no new load covers them.
    fn list_inherited_periods(&self, within: Period) -> Vec<Period> {
        let had_load = self.view.aggregation.as_ref().is_some_and(|view| view.load.is_some());
        let mut loads = self.feed.stream.stream.iter().flat_map(|stream| &stream.loads);
        let has_lost_load = had_load && loads.all(|load| load.request.id != INHERITED_LOAD);
        let mut periods = list_live_periods(self.loads, within);
        for (period, load) in self.loads.periods() {
            if load == INHERITED_LOAD || load == BEFORE_SINCE && has_lost_load {
                periods.extend(intersect(period, within));
            }
        }
        periods
    }

    fn find_window_start(&self, computations: &[Computation], time: EventTime) -> EventTime {
        let schema = self.view.schema_of(computations).expect("the planner has checked them");
        WindowBuild::new(&schema, SchemaVersion(1), time).earliest_event_time()
    }

    /// The store may come back, so even a view's first build waits for it.
    pub fn add_unreadable_store(&mut self, region: &str, removed_at: EventTime) {
        let lifetime = Period { start: EventTime::default(), end: removed_at };
        for period in list_live_periods(self.loads, lifetime) {
            let reason = format!("the object store of region {region} cannot be read");
            self.missing.push(MissingPeriod { period, reason, stops_build: true });
        }
    }

    /// Checks the loads that `origin` has completed. Its table contained all their events then.
    pub fn add_lost_loads(
        &mut self,
        origin: RegionId,
        visible: &VisibleEvents,
        files: &[EventFile],
        surplus: &EventCounts,
    ) {
        let mut stored_counts = BTreeMap::<_, u64>::new();
        for file in files {
            *stored_counts.entry(file.load).or_default() += file.event_count;
        }
        let expired_before = self.now.minus(self.feed.stream.history().unwrap_or_default());
        for request in visible.requests.values().filter(|request| request.region == origin) {
            let load = Some(request.id);
            // Maintenance drops the files that have outlived the stream's history.
            let required = if request.period.start < expired_before {
                request.event_count.min(1)
            } else {
                request.event_count
            };
            let surplus_rows = surplus.get(&load).copied().unwrap_or(0);
            if stored_counts.get(&load).copied().unwrap_or(0) >= required + surplus_rows {
                continue;
            }
            let supplied = self.loads.periods().filter(|(_, id)| *id == request.id);
            for (period, _) in supplied {
                let reason = "the files of a load are missing".to_owned();
                let stops_build = self.replaces_features;
                self.missing.push(MissingPeriod { period, reason, stops_build });
            }
        }
    }

    /// Whether the table may lack events of a period, whatever the cause.
    pub fn lacks_events_in(&self, period: Period) -> bool {
        self.missing.iter().any(|missing| intersect(missing.period, period).is_some())
    }

    /// Returns the time before which the totals may lack events, in milliseconds since 1970.
    /// `window_start` says where the view's longest window begins at a given time.
    pub fn check(
        &self,
        window_start: impl Fn(EventTime) -> EventTime,
    ) -> Result<u64, BuildBlockedError> {
        // Nobody could load the very beginning of the history, because it moves on during the load.
        let loadable = self.feed.stream.history().unwrap_or_default() / 100 * 99;
        let reach_at = |time: EventTime| Period {
            start: window_start(time).max(time.minus(loadable)),
            end: EventTime::MAX,
        };
        let reach = reach_at(self.now);
        let obstacles = self
            .missing
            .iter()
            .filter(|missing| missing.stops_build && intersect(missing.period, reach).is_some());
        let Some(last) = obstacles.clone().max_by_key(|missing| missing.period.end) else {
            let ends = self.missing.iter().map(|missing| missing.period.end.micros());
            return Ok(ends.max().unwrap_or(0).div_ceil(1_000));
        };
        // The text must not change from one attempt to the next.
        let began_at = EventTime::saturating(self.feed.build.began_at_millis * 1_000);
        let start = obstacles.map(|missing| missing.period.start).min().unwrap_or_default();
        let period = Period { start: start.max(reach_at(began_at).start), end: last.period.end };
        let object = self.feed.stream.object_name();
        Err(BuildBlockedError(format!(
            "the history of {object} may lack events {period}, because {}; load that period with \
             `atoll load --{object} --period` once it has ended, or wait until the view's windows \
             have passed it",
            last.reason
        )))
    }
}
