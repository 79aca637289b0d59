//! Batch sources: the queries whose results fill a view or a stream, and the periods that they have filled.
//!
//! The server never runs a query. A client asks which periods are due, and sends each one as a
//! [backfill](crate::backfill) or a [load](crate::stream::load).

use crate::{
    backfill::BackfillScope,
    duration::HumanDuration,
    schema,
    state::{Registry, View},
    stream::load::Period,
};
use jiff::{Timestamp, civil::Date, tz::Offset};
use proto::{
    event_stream::LoadId,
    id::{RegionId, Revision, ViewId},
    name::Name,
    reason::{ErrorReason, RequestError},
    time::EventTime,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

/// A sync that is killed cannot ask for its periods to be served, so they are served after this long.
const SERVE_AFTER_MILLIS: u64 = 30_000;
/// A period is overdue once it has been due for a quarter of its length, and at least for this long.
const MIN_GRACE: Duration = Duration::from_mins(15);

/// A query in a warehouse or a database, which `client.sync` runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BatchDefinition {
    /// The name under which `sync` is given the connection. Atoll stores no credentials.
    #[schemars(schema_with = "schema::name")]
    pub connection: Name,
    /// The SQL, or the path of a .sql file. With `every`, it must select the rows from `$start` up to but not including `$end`.
    pub query: String,
    /// The column with the event time. For a number, append its unit, as in `ts:ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_time: Option<String>,
    /// The start of the first period: a time with a time zone, or a date, which means midnight UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub start: Option<BatchStart>,
    /// The length of a period, such as `1d`. Without it, each sync replaces all rows of the view.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<HumanDuration>,
    /// How long after its end a period is complete in the warehouse, and counts as known; `0s` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_after: Option<HumanDuration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BatchStart(Timestamp);

impl BatchStart {
    pub fn event_time(self) -> EventTime {
        EventTime::saturating(self.0.as_microsecond().max(0).cast_unsigned())
    }
}

impl TryFrom<String> for BatchStart {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        // The parser of dates would also take a time without a zone, and ignore that time.
        let date = text.parse::<Date>().ok().filter(|_| !text.contains(':'));
        let midnight = date.and_then(|date| Offset::UTC.to_timestamp(date.into()).ok());
        text.parse().ok().or(midnight).map(Self).ok_or_else(|| {
            format!(
                "start must be a date, or a time with a time zone, such as 2026-01-01T00:00:00Z, not {text:?}"
            )
        })
    }
}

impl From<BatchStart> for String {
    fn from(start: BatchStart) -> Self {
        start.0.to_string()
    }
}

impl BatchDefinition {
    /// Whether `query` still names a file, whose text must take its place.
    pub fn has_query_file(&self) -> bool {
        is_query_file(&self.query) && !self.query.contains('\n')
    }

    /// `None` if the query reads a whole table.
    pub fn schedule(&self) -> Option<Schedule> {
        Some(Schedule {
            start: self.start?.event_time(),
            every: self.every?.duration(),
            ready_after: self.ready_after.map_or_default(HumanDuration::duration),
        })
    }
}

pub fn is_query_file(name: &str) -> bool {
    name.ends_with(".sql")
}

/// Describes the source in a plan, without its query.
impl fmt::Display for BatchDefinition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "connection {}", self.connection)?;
        if let Some(column) = &self.event_time {
            write!(f, ", event_time {column}")?;
        }
        let Some((start, every)) = self.start.zip(self.every) else {
            return f.write_str(", whole table");
        };
        let ready_after = self.ready_after.unwrap_or_else(|| HumanDuration::from_millis(0));
        write!(f, ", every {every} from {}, ready_after {ready_after}", start.0)
    }
}

/// Divides time into periods of equal length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Schedule {
    pub start: EventTime,
    pub every: Duration,
    pub ready_after: Duration,
}

impl Schedule {
    /// When a period is due, and from when on training sets see its rows.
    pub fn ready_at(self, period: Period) -> EventTime {
        period.end.plus(self.ready_after)
    }

    pub fn overdue_at(self, period: Period) -> EventTime {
        self.ready_at(period).plus(MIN_GRACE.max(self.every / 4))
    }

    /// Whether this is one of the periods, or a part of one.
    fn has(self, Period { start, end }: Period) -> bool {
        self.start <= start && start < end && end <= self.period_at(start).end
    }

    /// The period that contains a time, or else the first one.
    fn period_at(self, time: EventTime) -> Period {
        let elapsed = time.micros().saturating_sub(self.start.micros());
        let length = self.every.as_micros() as u64;
        let start = self.start.plus(Duration::from_micros(elapsed / length * length));
        Period { start, end: start.plus(self.every) }
    }
}

/// What the syncs of a view or a stream have done.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BatchProgress {
    /// In order. Adjacent periods are merged.
    finished: Vec<Period>,
    /// The newest period for which the query has returned no rows.
    pub last_empty: Option<Period>,
    pub unserved: Option<Unserved>,
}

/// The changes of a view's periods that training sets see, but lookups do not yet.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Unserved {
    /// The new backfills, each with the region that has archived it.
    pub backfills: BTreeMap<LoadId, RegionId>,
    /// The periods whose served rows may be wrong. No write can take a row back, so they need a replacement.
    pub corrected: Vec<Period>,
    /// The revision of the last of these changes.
    pub changed_in: Revision,
    /// Until then, further periods may follow, whose rows would overwrite most of these.
    pub due_at_millis: u64,
    /// Why the last attempt to serve the rows has failed.
    pub problem: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum BatchChange {
    FinishEmptyPeriod(Period),
    /// Says that no further period will follow soon.
    ServeNow,
    /// Says that lookups have the changes up to this revision.
    RecordServed(Revision),
    ReportProblem(String),
}

impl BatchProgress {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub fn finished_through(&self) -> Option<EventTime> {
        self.finished.last().map(|period| period.end)
    }

    pub(crate) fn has_finished(&self, period: Period) -> bool {
        self.find_finished(period.start).is_some_and(|finished| period.end <= finished.end)
    }

    fn find_finished(&self, time: EventTime) -> Option<Period> {
        let next = self.finished.partition_point(|finished| finished.end <= time);
        self.finished.get(next).copied().filter(|finished| finished.contains(time))
    }

    /// Ends a period before the next finished time, which an earlier schedule may have left within it.
    fn find_unfinished(&self, Period { start, end }: Period) -> Period {
        let next =
            self.finished.get(self.finished.partition_point(|finished| finished.start <= start));
        Period { start, end: next.map_or(end, |finished| finished.start.min(end)) }
    }

    pub(crate) fn finish(&mut self, mut period: Period) {
        self.last_empty.take_if(|empty| empty.overlaps(period));
        let Period { start, end } = period;
        for other in self.finished.extract_if(.., |other| other.start <= end && start <= other.end)
        {
            period =
                Period { start: period.start.min(other.start), end: period.end.max(other.end) };
        }
        let index = self.finished.partition_point(|other| other.start < period.start);
        self.finished.insert(index, period);
    }

    /// Makes a period due again.
    pub(crate) fn reopen(&mut self, period: Period) {
        let rests = self.finished.iter().flat_map(|&Period { start, end }| {
            [
                Period { start, end: end.min(period.start) },
                Period { start: start.max(period.end), end },
            ]
        });
        self.finished = rests.filter(|rest| rest.start < rest.end).collect();
    }

    pub(crate) fn await_serving(&mut self, revision: Revision, now_millis: u64) -> &mut Unserved {
        let unserved = self.unserved.get_or_insert_default();
        unserved.changed_in = revision;
        unserved.due_at_millis = now_millis + SERVE_AFTER_MILLIS;
        unserved.problem = None;
        unserved
    }
}

impl View {
    pub fn batch_schedule(&self) -> Option<Schedule> {
        self.settings.batch.as_ref()?.schedule()
    }

    /// The periods that a sync has to run, oldest first. A stream keeps no events from before its
    /// `history`, so it leaves those periods out.
    pub fn list_due_periods(&self, now_millis: u64) -> impl Iterator<Item = Period> {
        let now = EventTime::saturating(now_millis * 1_000);
        let schedule = self.batch_schedule();
        let mut next = schedule.map_or_default(|schedule| schedule.start);
        if let Some(schedule) = schedule
            && let Some(oldest) = self.oldest_loadable_time(now_millis)
            && oldest > next
        {
            next = schedule.period_at(oldest).end;
        }
        std::iter::from_fn(move || {
            let schedule = schedule?;
            let progress = &self.batch_progress;
            let start = progress.find_finished(next).map_or(next, |finished| finished.end);
            let period =
                progress.find_unfinished(Period { start, end: schedule.period_at(start).end });
            next = period.end;
            (schedule.ready_at(period) <= now).then_some(period)
        })
    }

    /// For how long the oldest due period has been overdue, if it is.
    pub fn find_overdue_period(&self, now_millis: u64) -> Option<(Period, Duration)> {
        let period = self.list_due_periods(now_millis).next()?;
        let overdue_at = self.batch_schedule()?.overdue_at(period);
        Some((
            period,
            Duration::from_micros((now_millis * 1_000).checked_sub(overdue_at.micros())?),
        ))
    }

    /// Refuses a period that the schedule does not have, or that is not ready yet.
    pub fn check_is_due(&self, period: Period, now_millis: u64) -> Result<(), RequestError> {
        let object = self.object_name();
        let message = match self.batch_schedule() {
            None => format!("{object} has no `batch` with periods; check its definition"),
            Some(schedule) if !schedule.has(period) => {
                format!("{object} has no period {period}; its schedule has changed, so sync again")
            }
            Some(schedule) if schedule.ready_at(period).micros() > (now_millis + 1) * 1_000 => {
                format!(
                    "the period {period} of {object} is not due yet; sync it after its `ready_after`"
                )
            }
            Some(_) => return Ok(()),
        };
        Err(RequestError::for_field(ErrorReason::InvalidRequest, "period", message))
    }
}

impl Registry {
    /// The views and streams with a `batch`. The stream of a view with inline `events` stands for that view.
    pub fn list_batch_sources(&self) -> impl Iterator<Item = &Arc<View>> {
        let views = self.views.values();
        views.filter(|view| view.settings.batch.is_some() && view.write_target() == view.id)
    }

    pub(crate) fn change_batch(
        &mut self,
        id: ViewId,
        change: BatchChange,
        now_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        self.check_not_restoring()?;
        let removed = || RequestError::new(ErrorReason::UnknownView, "the view was removed");
        let view = self.views.get(&id).ok_or_else(removed)?;
        let name = self.qualified_name(view);
        let mut progress = view.batch_progress.clone();
        match (change, &mut progress.unserved) {
            (BatchChange::FinishEmptyPeriod(period), _) => {
                view.check_is_due(period, now_millis)?;
                if !progress.has_finished(period) {
                    progress.finish(period);
                    progress.last_empty = progress.last_empty.max(Some(period));
                }
            }
            (BatchChange::ServeNow, Some(unserved)) => {
                unserved.due_at_millis = unserved.due_at_millis.min(now_millis);
            }
            (BatchChange::ReportProblem(problem), Some(unserved)) => {
                unserved.problem = Some(problem);
            }
            (BatchChange::RecordServed(revision), unserved) => {
                unserved.take_if(|unserved| unserved.changed_in == revision);
            }
            (BatchChange::ServeNow | BatchChange::ReportProblem(_), None) => {}
        }
        if progress == view.batch_progress {
            return Ok(Vec::new());
        }
        Arc::make_mut(self.views.get_mut(&id).ok_or_else(removed)?).batch_progress = progress;
        Ok(vec![format!("continue the sync of {name}")])
    }

    /// The backup may lack the rows of the periods that were not served yet, so those are due again.
    pub(crate) fn adopt_restored_backfills(&mut self) {
        for view in self.views.values_mut().filter(|view| !view.backfills.is_empty()) {
            let View { backfills, batch_progress, .. } = Arc::make_mut(view);
            backfills.adopt_after_restore();
            let unserved =
                batch_progress.unserved.as_ref().map_or_default(|one| one.backfills.clone());
            for backfill in backfills.recent.iter().filter(|one| unserved.contains_key(&one.id)) {
                if let BackfillScope::Period(period) = backfill.scope {
                    batch_progress.reopen(period);
                }
            }
        }
    }
}
