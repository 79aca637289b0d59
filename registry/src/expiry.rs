//! When the expired rows of a view are purged, and what a change of its TTL does to that.
//!
//! A TTL only hides values. They are purged `purge_after` later, when the *expiry watermark* passes them.
//!
//! - After a TTL is shortened, the old TTL still decides about purging for `purge_after`. So there is that
//!   much time to undo a mistake.
//! - A longer TTL cannot lower the watermark of stored generations, because replicas drop rows at different
//!   times. But later generations begin with a lower one, so a restore or a replacement brings rows back.

use crate::{
    DefinitionFile,
    duration::{DurationLimit, HumanDuration},
    literal::Literal,
    state::{Registry, View, feature_id},
};
use proto::{
    id::{FeatureId, RowSetId, ViewId},
    time::EventTime,
};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

/// An expiry watermark is raised only when it is behind by this fraction (1/16) of the retention
/// time, since each change of the registry costs work on every node.
const STEPS_PER_RETENTION: u32 = 16;
/// The smallest step by which a watermark rises.
const MIN_STEP: Duration = Duration::from_secs(1);
/// A watermark rises at once by at most this fraction (1/8) of the retention time. If a majority of
/// clocks is wrong for a moment, most rows remain.
const MAX_STEPS_PER_RETENTION: u32 = 8;
/// The largest step is at least this long. The leader raises watermarks every 10 s, so those of
/// views with a short retention time would otherwise fall behind.
const MIN_LARGEST_STEP: Duration = Duration::from_secs(60);
/// Beyond this number of changes, a view forgets the oldest of its earlier settings that keep no rows.
const MAX_EARLIER_SETTINGS: usize = 32;
/// The default of `purge_after`.
const KEPT_TTL_WARNING_MILLIS: u64 = 7 * 86_400_000;

/// The TTL and the defaults that lookups used during a period. Times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EarlierSettings {
    pub since_millis: u64,
    pub until_millis: u64,
    pub ttl: DurationLimit,
    /// Only the defaults that changed at the end of the period.
    pub defaults: Vec<(FeatureId, FeatureDefault)>,
}

/// What lookups return in place of a missing value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FeatureDefault {
    pub value: Option<Literal>,
    pub is_for_null: bool,
}

/// Rows that had been purged already when a view began to keep its rows for longer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Purge {
    /// When the view changed, in milliseconds since 1970.
    pub at_millis: u64,
    pub watermark: EventTime,
    /// This generation and later ones did not exist yet, so they can store older rows.
    pub next_generation: RowSetId,
}

impl View {
    /// The event time below which the data of one generation no longer exists. It only rises.
    pub fn watermark_of(&self, generation: RowSetId) -> EventTime {
        self.expiry_watermark.max(self.purged_before(generation, u64::MAX))
    }

    /// The event time below which a generation lacked rows at a time, because of a shorter TTL before that.
    pub fn purged_before(&self, generation: RowSetId, at_millis: u64) -> EventTime {
        self.purges
            .iter()
            .filter(|purge| generation < purge.next_generation && purge.at_millis <= at_millis)
            .map(|purge| purge.watermark)
            .max()
            .unwrap_or_default()
    }

    /// The TTL that lookups used at a time, as far as the view remembers.
    pub fn ttl_at(&self, millis: u64) -> DurationLimit {
        self.settings_from(millis).next().map_or(self.settings.ttl, |earlier| earlier.ttl)
    }

    /// Whether lookups at a time returned another default for a feature than they do today.
    pub fn had_other_default_at(&self, feature: FeatureId, millis: u64) -> bool {
        self.settings_from(millis)
            .flat_map(|earlier| &earlier.defaults)
            .find(|(changed, _)| *changed == feature)
            .is_some_and(|(_, default)| *default != self.default_of(feature))
    }

    fn settings_from(&self, millis: u64) -> impl Iterator<Item = &EarlierSettings> {
        self.earlier_settings.iter().filter(move |earlier| earlier.until_millis > millis)
    }

    fn default_of(&self, feature: FeatureId) -> FeatureDefault {
        let feature = &self.features[usize::from(feature.0)];
        FeatureDefault { value: feature.default.clone(), is_for_null: feature.default_for_null }
    }

    /// How long the view keeps rows after their event time: its TTL plus `purge_after`. `None` if it
    /// keeps them for ever.
    pub fn retention(&self) -> Option<Duration> {
        self.retention_at(EventTime::MAX)
    }

    /// Like [`Self::retention`], with the longest TTL that the view had within `purge_after` before `now`.
    pub(super) fn retention_at(&self, now: EventTime) -> Option<Duration> {
        if let Some(aggregation) = &self.aggregation {
            return Some(aggregation.retention);
        }
        let purge_after = self.settings.purge_after.duration();
        let recent = self.settings_from(now.minus(purge_after).micros() / 1_000);
        let ttl = recent.map(|earlier| earlier.ttl).fold(self.settings.ttl, Ord::max);
        Some(ttl.span().map(HumanDuration::duration)?.saturating_add(purge_after))
    }

    /// The largest watermark to which the present one may rise now.
    pub(super) fn largest_next_watermark(&self, retention: Duration, now: EventTime) -> EventTime {
        let expired = now.minus(retention);
        if self.expiry_watermark == EventTime::default() {
            // The first watermark has nothing to rise from.
            return expired;
        }
        let step = (retention / MAX_STEPS_PER_RETENTION).max(MIN_LARGEST_STEP);
        expired.min(self.expiry_watermark.plus(step).plus(self.retention_cut))
    }

    /// Remembers the TTL and the defaults of `before`, if they differ.
    fn remember_settings(&mut self, before: &Self, created_at_millis: u64, now_millis: u64) {
        let defaults: Vec<_> = (0..before.features.len())
            .map(|index| (feature_id(index), before.default_of(feature_id(index))))
            .filter(|(feature, default)| *default != self.default_of(*feature))
            .collect();
        if defaults.is_empty() && self.settings.ttl == before.settings.ttl {
            return;
        }
        let periods = &mut self.earlier_settings;
        periods.push(EarlierSettings {
            since_millis: periods.last().map_or(created_at_millis, |last| last.until_millis),
            until_millis: now_millis,
            ttl: before.settings.ttl,
            defaults,
        });
        if periods.len() > MAX_EARLIER_SETTINGS {
            let purge_after_millis = self.settings.purge_after.duration().as_millis() as u64;
            let keeps_no_rows = |pair: &[EarlierSettings]| {
                pair[0].ttl <= pair[1].ttl
                    || pair[0].until_millis + purge_after_millis <= now_millis
            };
            let index = periods.windows(2).position(keeps_no_rows);
            periods.remove(index.unwrap_or(MAX_EARLIER_SETTINGS / 2));
        }
    }

    /// If the watermark has passed rows that the view would now keep, only the stored generations keep it.
    fn lower_watermark(&mut self, next_generation: RowSetId, at_millis: u64) {
        let now = EventTime::saturating(at_millis.saturating_mul(1_000));
        let wanted = self.retention_at(now).map_or_default(|span| now.minus(span));
        if self.aggregation.is_some() || self.expiry_watermark <= wanted {
            return;
        }
        let watermark = std::mem::replace(&mut self.expiry_watermark, wanted);
        let history_millis = self.history().map_or(0, |history| history.as_millis() as u64);
        self.purges.retain(|purge| {
            purge.watermark > watermark || purge.at_millis + history_millis > at_millis
        });
        self.purges.push(Purge { at_millis, watermark, next_generation });
    }
}

impl Registry {
    /// A view keeps a setting that a file leaves out. So reverting the commit that added a wrong TTL changes nothing, and
    /// its author must hear of that while the rows can still come back.
    pub fn warn_of_kept_ttls(&self, file: &DefinitionFile, now_millis: u64) -> Vec<String> {
        let project = self.project(file.project.as_str());
        let is_left_out = |view: &View| {
            file.views.iter().any(|listed| {
                listed.name == view.name && listed.version == view.version && listed.ttl.is_none()
            })
        };
        let was_just_shortened = |view: &View| {
            view.ttl_at(now_millis.saturating_sub(KEPT_TTL_WARNING_MILLIS)) > view.settings.ttl
        };
        self.views.values().filter(|view| Some(view.project) == project && was_just_shortened(view) && is_left_out(view))
.map(|view| format!("view {} keeps its new ttl of {}, because the file leaves `ttl` out; to remove it, write `ttl: none`", view.label(), view.settings.ttl)).collect()
    }

    /// Records in each view what a change of definitions has done to its TTL and its defaults.
    pub(super) fn record_changed_settings(&mut self, previous: &Self, now_millis: u64) {
        for (id, view) in &mut self.views {
            let removed = previous.removed_views.get(id).map(|removed| &removed.view);
            let before = previous.views.get(id).or(removed);
            let Some(before) = before.filter(|before| !Arc::ptr_eq(before, view)) else {
                continue;
            };
            let created = before.revisions.created;
            let creation = previous.history.iter().find(|entry| entry.revision == created);
            let view = Arc::make_mut(view);
            view.remember_settings(before, creation.map_or(0, |entry| entry.at_millis), now_millis);
            view.lower_watermark(self.next_ids.row_set(), now_millis);
        }
    }

    /// The views whose expiry watermarks must be raised, with the new watermarks.
    pub fn due_expiry_watermarks(&self, at_millis: u64) -> Vec<(ViewId, EventTime)> {
        let now = EventTime::saturating(at_millis.saturating_mul(1_000));
        self.views.values().filter_map(|view| Some((view.id, due_watermark(view, now)?))).collect()
    }
}

fn due_watermark(view: &View, now: EventTime) -> Option<EventTime> {
    let retention = view.retention_at(now)?;
    let step = (retention / STEPS_PER_RETENTION).max(MIN_STEP);
    let is_due = now.minus(retention) >= view.expiry_watermark.plus(step);
    is_due.then(|| view.largest_next_watermark(retention, now))
}
