//! Backfills, which add past rows to the history of a view.
//!
//! Like a [load](crate::stream::load), a backfill gets an id, counts only once it is completed, and can
//! be undone. A view may get one every hour for years, so the registry records only the exceptions for
//! good: the backfills that do not count, and those that hide others.

use crate::{
    state::{Registry, View},
    stream::load::{LoadTimeline, Period},
};
use proto::{
    backfill::{BackfillRules, ReplacedPeriod},
    event_stream::LoadId,
    id::{RegionId, Revision, ViewId},
    reason::{ErrorReason, RequestError},
    time::EventTime,
    version::OrderBy,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

/// So many of the last backfills can be undone.
const MAX_RECENT: usize = 1_000;
/// Every node keeps the records in memory, and each training set gets them.
const MAX_RECORDS: usize = 100_000;

/// Which rows of earlier backfills a backfill hides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum BackfillScope {
    /// None of them.
    Adds,
    /// Those with the key and the event time of one of its own rows.
    ReplacesRows,
    /// All rows of a period of the view's [batch source](crate::batch).
    Period(Period),
}

/// A backfill that has begun, and may have failed since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OpenBackfill {
    pub scope: BackfillScope,
    /// Whether it is meant to count even if another sync has finished its period.
    pub is_repeat: bool,
    pub began_in: Revision,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backfill {
    pub id: LoadId,
    pub scope: BackfillScope,
    pub completed_in: Revision,
}

/// The backfills of one view.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backfills {
    last_id: u64,
    pub open: BTreeMap<LoadId, OpenBackfill>,
    /// Those that were undone, or that another sync has preceded.
    pub void: BTreeSet<LoadId>,
    /// The last completed ones, including those that were undone. The oldest is first.
    pub recent: VecDeque<Backfill>,
    /// What the earlier ones still hide. Consecutive periods are merged.
    earlier: Vec<Backfill>,
    /// After a restore: the last id that the backup knew. Nothing says whether later ones were completed.
    pub restored_through: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum BackfillChange {
    Begin {
        scope: BackfillScope,
        is_repeat: bool,
    },
    /// The region's history has all rows of the backfill.
    Complete {
        id: LoadId,
        region: RegionId,
    },
    /// Without an id, this concerns the last completed backfill.
    Undo {
        id: Option<LoadId>,
    },
}

impl Backfills {
    pub fn is_empty(&self) -> bool {
        self.last_id == 0
    }

    fn list_counted(&self) -> impl Iterator<Item = &Backfill> {
        self.earlier.iter().chain(&self.recent).filter(|backfill| !self.void.contains(&backfill.id))
    }

    /// Says which backfill supplies each period. It considers only the ids up to `through`.
    fn timeline(&self, through: LoadId) -> LoadTimeline {
        let mut counted: Vec<_> = self.list_counted().filter(|one| one.id <= through).collect();
        counted.sort_unstable_by_key(|backfill| backfill.id);
        let mut timeline = LoadTimeline::default();
        for backfill in counted {
            if let BackfillScope::Period(period) = backfill.scope {
                timeline.cover(period, backfill.id);
            }
        }
        timeline
    }

    pub fn rules(&self) -> BackfillRules {
        self.rules_through(LoadId(self.last_id))
    }

    /// Like [`Self::rules`], but the periods of later backfills than `through` hide nothing.
    pub fn rules_through(&self, through: LoadId) -> BackfillRules {
        let replacing = self.list_counted().filter(|one| one.scope == BackfillScope::ReplacesRows);
        let to_period = |(period, id): (Period, LoadId)| ReplacedPeriod {
            start: period.start.micros().cast_signed(),
            end: period.end.micros().cast_signed(),
            id: id.0.cast_signed(),
        };
        BackfillRules {
            last_id: self.last_id.cast_signed(),
            void: self.open.keys().chain(&self.void).map(|id| id.0.cast_signed()).collect(),
            replacing: replacing.map(|backfill| backfill.id.0.cast_signed()).collect(),
            periods: self.timeline(through).periods().map(to_period).collect(),
        }
    }

    fn add(&mut self, backfill: Backfill) {
        self.recent.push_back(backfill);
        if self.recent.len() <= MAX_RECENT {
            return;
        }
        let oldest = self.recent.pop_front().expect("the list is full");
        if oldest.scope == BackfillScope::Adds || self.void.contains(&oldest.id) {
            return;
        }
        if let BackfillScope::Period(next) = oldest.scope
            && let Some(Backfill { id, scope: BackfillScope::Period(last), .. }) =
                self.earlier.last_mut()
            && last.end == next.start
            && *id < oldest.id
        {
            last.end = next.end;
        } else {
            self.earlier.push(oldest);
        }
    }

    pub(crate) const fn adopt_after_restore(&mut self) {
        self.restored_through = self.last_id;
    }
}

fn refuse(field: &str, message: String) -> RequestError {
    RequestError::for_field(ErrorReason::InvalidRequest, field, message)
}

impl View {
    /// Retention may soon merge the rows of an earlier backfill with others, so it can no longer change.
    pub fn oldest_changeable_backfill(&self, now_millis: u64) -> LoadId {
        let age = self.history().unwrap_or_default() / 10 * 9;
        LoadId(EventTime::saturating(now_millis * 1_000).minus(age).micros())
    }

    fn check_can_backfill(&self, scope: BackfillScope) -> Result<(), RequestError> {
        let label = self.label();
        let records = &self.backfills;
        let problem = if self.events().is_some() {
            format!(
                "{} has events, and no rows to backfill; load its past events with `atoll load` \
                 without --backfill, or with `client.load`",
                self.object_name()
            )
        } else if self.history().is_none() {
            format!("view {label} has `history: none`; set `history` to a retention period first")
        } else if scope == BackfillScope::ReplacesRows && self.order_by == OrderBy::WriteTime {
            format!(
                "view {label} has `order_by: write_time` and keeps no event times, so a backfill \
                 cannot tell which rows to replace; undo the earlier backfill instead"
            )
        } else if records.open.len() + records.void.len() + records.earlier.len() >= MAX_RECORDS {
            format!(
                "view {label} has had {MAX_RECORDS} backfills that failed or replaced others, \
                 which is the limit; define its next version"
            )
        } else {
            return Ok(());
        };
        Err(refuse("view", problem))
    }

    fn begin_backfill(&mut self, open: OpenBackfill, now_millis: u64) -> Result<(), RequestError> {
        self.check_can_backfill(open.scope)?;
        if let BackfillScope::Period(period) = open.scope {
            self.check_is_due(period, now_millis)?;
            if self.has_unchangeable_period(period, now_millis) {
                let message = format!(
                    "the period {period} was synced almost as long ago as the `history` of view {} \
                     reaches, so it can no longer be corrected; choose a later period",
                    self.label()
                );
                return Err(refuse("period", message));
            }
        }
        let backfills = &mut self.backfills;
        backfills.last_id = (backfills.last_id + 1).max(now_millis * 1_000);
        backfills.open.insert(LoadId(backfills.last_id), open);
        Ok(())
    }

    fn has_unchangeable_period(&self, period: Period, now_millis: u64) -> bool {
        let oldest = self.oldest_changeable_backfill(now_millis);
        // Merged periods have the id of the first one, but no period is synced before its end.
        period.end.micros() < oldest.0
            && self.backfills.timeline(oldest).periods().any(|(other, _)| other.overlaps(period))
    }

    /// Returns whether anything has changed.
    fn complete_backfill(
        &mut self,
        id: LoadId,
        region: RegionId,
        revision: Revision,
        now_millis: u64,
    ) -> Result<bool, RequestError> {
        if self.backfills.recent.iter().any(|backfill| backfill.id == id) {
            return Ok(false);
        }
        let open = self.backfills.open.remove(&id);
        let Some(open) = open.filter(|_| id >= self.oldest_changeable_backfill(now_millis)) else {
            if self.backfills.void.contains(&id) {
                return Ok(false);
            }
            let message =
                format!("view {} has no running backfill {}; begin a new one", self.label(), id.0);
            return Err(refuse("backfill", message));
        };
        if let BackfillScope::Period(period) = open.scope {
            if !open.is_repeat && self.batch_progress.has_finished(period) {
                self.backfills.void.insert(id);
                return Ok(true);
            }
            let timeline = self.backfills.timeline(LoadId(u64::MAX));
            let is_correction = timeline.periods().any(|(other, _)| other.overlaps(period));
            self.batch_progress.finish(period);
            let unserved = self.batch_progress.await_serving(revision, now_millis);
            unserved.backfills.insert(id, region);
            if is_correction {
                unserved.corrected.push(period);
            }
        }
        self.backfills.add(Backfill { id, scope: open.scope, completed_in: revision });
        Ok(true)
    }

    fn undo_backfill(
        &mut self,
        id: Option<LoadId>,
        revision: Revision,
        now_millis: u64,
    ) -> Result<LoadId, RequestError> {
        let oldest = self.oldest_changeable_backfill(now_millis);
        let Backfills { recent, void, .. } = &self.backfills;
        let found = recent.iter().rfind(|backfill| id.is_none_or(|id| backfill.id == id));
        let found = found.filter(|backfill| backfill.id >= oldest && !void.contains(&backfill.id));
        let Some(&Backfill { id, scope, .. }) = found else {
            let which =
                id.map_or_else(|| "its last backfill".into(), |id| format!("backfill {}", id.0));
            let message = format!(
                "view {} cannot undo {which}, because that is unknown, undone already, or almost as \
                 old as the view's `history`; `atoll registry show` lists the ids of the last ones",
                self.label()
            );
            return Err(refuse("backfill", message));
        };
        self.backfills.void.insert(id);
        if let BackfillScope::Period(period) = scope {
            self.batch_progress.reopen(period);
            let unserved = self.batch_progress.await_serving(revision, now_millis);
            unserved.corrected.push(period);
            unserved.due_at_millis = now_millis;
        }
        Ok(id)
    }
}

impl Registry {
    /// Whether an undo of a view takes back a backfill, and not a replacement.
    pub fn undoes_backfill(&self, view: &View) -> bool {
        let last_switch = self.generations.get(&view.id).map(|all| all.current.revision);
        let last = view.backfills.recent.back().map(|backfill| backfill.completed_in);
        // The replacements of a view with periods follow from its backfills.
        last > last_switch || last.is_some() && view.batch_schedule().is_some()
    }

    pub(crate) fn change_backfills(
        &mut self,
        view: ViewId,
        change: BackfillChange,
        now_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        self.check_not_restoring()?;
        let revision = self.next_revision();
        let removed = || RequestError::new(ErrorReason::UnknownView, "the view was removed");
        let name = self.qualified_name(self.views.get(&view).ok_or_else(removed)?);
        let view = Arc::make_mut(self.views.get_mut(&view).ok_or_else(removed)?);
        let description = match change {
            BackfillChange::Begin { scope, is_repeat } => {
                view.begin_backfill(
                    OpenBackfill { scope, is_repeat, began_in: revision },
                    now_millis,
                )?;
                format!("begin a backfill of {name}")
            }
            BackfillChange::Complete { id, region } => {
                if !view.complete_backfill(id, region, revision, now_millis)? {
                    return Ok(Vec::new());
                }
                format!("complete backfill {} of {name}", id.0)
            }
            BackfillChange::Undo { id } => {
                let id = view.undo_backfill(id, revision, now_millis)?;
                format!("undo backfill {} of {name}", id.0)
            }
        };
        Ok(vec![description])
    }
}
