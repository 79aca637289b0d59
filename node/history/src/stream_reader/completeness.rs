//! Decides whether a stream's table contains all events that a build needs. Pure.

use super::{EventFile, VisibleEvents, intersect, list_live_periods};
use crate::gap::Gap;
use proto::{id::RegionId, time::EventTime};
use registry::{
    catalog::{CatalogView, StreamFeed},
    stream::load::Period,
};
use std::collections::BTreeMap;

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
    feed: &'a StreamFeed,
    /// Whether lookups would lose complete totals if the build went on without some events.
    replaces_features: bool,
    now: EventTime,
    missing: Vec<MissingPeriod>,
}

impl<'a> Completeness<'a> {
    pub fn new(view: &'a CatalogView, now: EventTime) -> Self {
        let served = view.generations.as_ref().and_then(|generations| generations.served_build());
        Self {
            feed: view.feed().expect("only views of streams are built"),
            replaces_features: served.is_some_and(|build| !build.computations.is_empty()),
            now,
            missing: Vec::new(),
        }
    }

    pub fn add_gap(&mut self, gap: &Gap) {
        let start = EventTime::saturating(gap.start_millis.unwrap_or(0) * 1_000);
        let end = EventTime::saturating(gap.end_millis * 1_000);
        let stops_build = self.replaces_features && !gap.is_accepted_loss();
        for period in list_live_periods(&self.feed.loads, Period { start, end }) {
            let reason = gap.reason.to_string();
            self.missing.push(MissingPeriod { period, reason, stops_build });
        }
    }

    /// The store may come back, so even a view's first build waits for it.
    pub fn add_unreadable_store(&mut self, region: &str, removed_at: EventTime) {
        let lifetime = Period { start: EventTime::default(), end: removed_at };
        for period in list_live_periods(&self.feed.loads, lifetime) {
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
            if stored_counts.get(&load).copied().unwrap_or(0) >= required {
                continue;
            }
            let supplied = self.feed.loads.periods().filter(|(_, id)| *id == request.id);
            for (period, _) in supplied {
                let reason = "the files of a load are missing".to_owned();
                let stops_build = self.replaces_features;
                self.missing.push(MissingPeriod { period, reason, stops_build });
            }
        }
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
        let stream = &self.feed.stream.name;
        Err(BuildBlockedError(format!(
            "the history of stream {stream} may lack events {period}, because {}; load that period \
             with `atoll load --stream {stream} --period`, or wait until the view's windows have \
             passed it",
            last.reason
        )))
    }
}
