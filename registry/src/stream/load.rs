//! Loads, which replace a period of a stream.
//!
//! For each event time, the newest load that covers it supplies all events. Live events count only
//! where no load does, even if they arrive after the load. So a load can be repeated, extended or
//! corrected, and nothing counts twice.

use super::Stream;
use crate::{
    generation::UNDO_MILLIS,
    state::{Registry, View},
};
use proto::{
    conversion::value_text::format_micros,
    event_stream::LoadId,
    id::{RegionId, Revision, ViewId},
    name::Name,
    reason::{ErrorReason, RequestError},
    time::EventTime,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

/// Enough for a year of hourly loads. Every node keeps the list in memory.
const MAX_LOADS: usize = 10_000;
/// Lets a stream with a history of one year load the last year from midnight, also in a leap year.
const HISTORY_MARGIN: Duration = Duration::from_hours(48);

/// Stands for the time before a view's `since`, which is like a load without events. It is only in
/// timelines, and never in [`Stream::loads`].
pub const BEFORE_SINCE: LoadId = LoadId(1);
/// The one load that a converted view could have before it got its stream.
pub const INHERITED_LOAD: LoadId = LoadId(2);

/// The event times from `start` up to, but not including, `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Period {
    pub start: EventTime,
    pub end: EventTime,
}

impl Period {
    pub fn contains(self, time: EventTime) -> bool {
        self.start <= time && time < self.end
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.start < other.end && other.start < self.end
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let format = |time: EventTime| format_micros(time.micros().cast_signed());
        write!(f, "from {} to {}", format(self.start), format(self.end))
    }
}

/// A load whose events are all in the history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadRequest {
    pub id: LoadId,
    pub period: Period,
    /// How long after its own time each event counts in training sets.
    pub known_after_micros: u64,
    /// Whether each event says itself when it became known, in place of that delay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_known_times: bool,
    /// The first pass of this load, which ceases to count, so that one undo takes both back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_pass: Option<LoadId>,
    /// What the events that a refill has copied were already lacking.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holes: Vec<Hole>,
    /// Set if the load is a period of the stream's [batch source](crate::batch).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub synced: Option<SyncedLoad>,
    pub event_count: u64,
    /// The region that completed the load.
    pub region: RegionId,
    /// Events with this load's id count only if their known time is before this time. A task that
    /// was given up may keep writing.
    pub written_before: EventTime,
    /// The parts that were written before that time, but that do not belong to the load.
    pub abandoned_parts: BTreeSet<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SyncedLoad {
    /// When all its events became known. `None` if a live source delivers them, after the load's delay.
    pub known_at: Option<EventTime>,
}

/// A part of a load's period that may lack events, or only the values of one field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hole {
    pub period: Period,
    pub field: Option<Name>,
}

impl LoadRequest {
    /// Whether nodes of the previous release could not read it.
    pub(crate) const fn needs_safe_defaults(&self) -> bool {
        self.has_known_times
            || self.synced.is_some()
            || self.first_pass.is_some()
            || !self.holes.is_empty()
    }

    /// The time before which no event of the load counts in training sets, if there is one.
    pub fn known_at(&self) -> Option<EventTime> {
        self.synced?.known_at
    }

    /// Whether an event that was written with this load's id belongs to the load.
    pub fn includes(&self, part: u64, known_time: EventTime) -> bool {
        known_time < self.written_before && !self.abandoned_parts.contains(&part)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Load {
    pub request: LoadRequest,
    pub completed_at: Revision,
    pub undone_at: Option<Revision>,
}

impl Load {
    pub fn counts_at(&self, revision: Revision) -> bool {
        self.completed_at <= revision && self.undone_at.is_none_or(|undone| undone > revision)
    }
}

/// Says which load supplies the events of each time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LoadTimeline {
    /// Each entry lasts until the next one. `None` stands for the live events.
    changes: BTreeMap<EventTime, Option<LoadId>>,
}

impl LoadTimeline {
    /// Returns `None` if the live events count at this event time.
    pub fn load_at(&self, time: EventTime) -> Option<LoadId> {
        *self.changes.range(..=time).next_back()?.1
    }

    /// The periods that loads supply, in order and without overlaps.
    pub fn periods(&self) -> impl Iterator<Item = (Period, LoadId)> {
        let pairs = self.changes.iter().zip(self.changes.keys().skip(1));
        pairs.filter_map(|((start, load), end)| {
            Some((Period { start: *start, end: *end }, (*load)?))
        })
    }

    /// The periods in which another timeline has other events, in order.
    pub fn list_differences(&self, other: &Self) -> Vec<Period> {
        let times: BTreeSet<_> = self.changes.keys().chain(other.changes.keys()).collect();
        let periods = times.iter().zip(times.iter().skip(1));
        periods
            .map(|(start, end)| Period { start: **start, end: **end })
            .filter(|period| self.load_at(period.start) != other.load_at(period.start))
            .collect()
    }

    pub(crate) fn cover(&mut self, period: Period, load: LoadId) {
        let afterwards = self.load_at(period.end);
        self.changes.extract_if(period.start..period.end, |_, _| true).for_each(drop);
        self.changes.insert(period.start, Some(load));
        self.changes.insert(period.end, afterwards);
    }
}

impl Stream {
    /// The loads as they were at a revision of the registry.
    pub fn timeline_at(&self, revision: Revision) -> LoadTimeline {
        let mut timeline = LoadTimeline::default();
        if let Some(since) = self.events.since {
            let period = Period { start: EventTime::default(), end: since.event_time() };
            timeline.cover(period, BEFORE_SINCE);
        }
        for load in self.loads.iter().filter(|load| load.counts_at(revision)) {
            timeline.cover(load.request.period, load.request.id);
        }
        timeline
    }

    /// Whether loads or undos after a revision have changed the events from `earliest` on.
    pub(super) fn has_other_loads_than(&self, revision: Revision, earliest: EventTime) -> bool {
        self.loads.iter().any(|load| {
            load.request.period.end > earliest
                && load.counts_at(revision) != load.undone_at.is_none()
        })
    }
}

impl View {
    /// The start of a stream's `history`. `None` for a view, and for a private stream.
    pub(crate) fn oldest_loadable_time(&self, now_millis: u64) -> Option<EventTime> {
        let history = self.history().filter(|_| self.kind_name() == "stream")?;
        // A long sync must still be able to load the first period that it has listed.
        Some(EventTime::saturating(now_millis * 1_000).minus(history + HISTORY_MARGIN * 3 / 4))
    }

    /// Refuses a period that is empty, ends in the future, or begins before this stream's `history`.
    /// A private stream accepts events of any age, because its `history` is not the user's choice.
    pub fn check_load_period(&self, period: Period, now_millis: u64) -> Result<(), RequestError> {
        let now = EventTime::saturating((now_millis + 1) * 1_000);
        let problem = if period.start > period.end {
            "ends before it starts; swap the two times".to_owned()
        } else if period.start == period.end {
            "is empty; it includes its start but not its end, so one day ends at the next midnight"
                .to_owned()
        } else if period.end > now {
            "ends in the future, so it would hide events that have yet to happen; let it end now or earlier"
                .to_owned()
        } else if self.owner_id().is_none()
            && period.start < now.minus(self.history().unwrap_or_default() + HISTORY_MARGIN)
        {
            format!(
                "begins before the history of stream {}, which is {}; set a longer `history` in the \
                 stream's definition, or leave out the older events",
                self.name, self.settings.history
            )
        } else {
            return Ok(());
        };
        let message = format!("the load's period {period} {problem}");
        Err(RequestError::for_field(ErrorReason::InvalidRequest, "period", message))
    }
}

impl Registry {
    pub(super) fn add_load(
        &mut self,
        id: ViewId,
        request: LoadRequest,
        now_millis: u64,
    ) -> Result<(), RequestError> {
        self.views[&id].check_load_period(request.period, now_millis)?;
        let revision = self.next_revision();
        let oldest = self.views[&id].oldest_loadable_time(now_millis).unwrap_or_default();
        if request.synced.is_some()
            && let Some(view) = self.views.get_mut(&id)
        {
            Arc::make_mut(view).batch_progress.finish(request.period);
        }
        let stream = self.stream_mut(id)?;
        for load in
            stream.loads.iter_mut().filter(|load| Some(load.request.id) == request.first_pass)
        {
            load.undone_at.get_or_insert(revision);
        }
        stream.loads.push(Load { request, completed_at: revision, undone_at: None });
        if stream.loads.len() <= MAX_LOADS {
            return Ok(());
        }
        let timeline = stream.timeline_at(revision);
        let visible: BTreeSet<_> = timeline.periods().map(|(_, load)| load).collect();
        // Nobody could merge the periods of a sync, so they make room once they have left the history.
        let is_expired = |load: &LoadRequest| load.synced.is_some() && load.period.end < oldest;
        stream
            .loads
            .retain(|load| visible.contains(&load.request.id) && !is_expired(&load.request));
        if stream.loads.len() > MAX_LOADS {
            let message = format!(
                "a stream can consist of at most {MAX_LOADS} loads; first replace several of them \
                 with one load of a longer period"
            );
            return Err(RequestError::new(ErrorReason::InvalidRequest, message));
        }
        // The loads that an undo would uncover are forgotten now.
        stream.undoable_after = revision;
        if self.has_safe_defaults() {
            self.cancel_builds(id);
            self.builds_of_stream(id).for_each(|build| build.patches.are_impossible = true);
        }
        Ok(())
    }

    /// Takes back the last load of a stream, so that the events which it has hidden count again.
    pub(crate) fn undo_load(
        &mut self,
        id: ViewId,
        now_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        let revision = self.next_revision();
        let name = self.qualified_name(&self.views[&id]);
        let stream = self.stream_mut(id)?;
        let last = stream.loads.last_mut().filter(|load| {
            let is_recent = load.request.written_before.micros() / 1_000 + UNDO_MILLIS > now_millis;
            is_recent && load.completed_at > stream.undoable_after
        });
        let Some(load) = last else {
            let message = format!(
                "{name} has nothing to undo: only the last load can be undone, only once, \
                 and within a day; load the period again instead"
            );
            return Err(RequestError::for_field(ErrorReason::InvalidRequest, "view", message));
        };
        load.undone_at = Some(revision);
        let LoadRequest { period, synced, .. } = load.request;
        stream.undoable_after = revision;
        if synced.is_some()
            && let Some(view) = self.views.get_mut(&id)
        {
            Arc::make_mut(view).batch_progress.reopen(period);
        }
        Ok(vec![format!("undo the load {period} of {name}")])
    }
}
