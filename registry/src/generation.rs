//! Replaces all rows of a view at one moment, and undoes that.
//!
//! A *generation* is one set of a view's rows. It has a [`RowSetId`] of its own, so stores, links and backups need to
//! know nothing about replacements. A replacement writes a new generation, and one change of
//! the registry *switches* to it. `docs/internals/history.md` has the whole protocol.

use super::{
    state::{Registry, View},
    stream::build::{Build, overlay_of},
};
use aggregate::Precision;
use proto::{
    id::{RegionId, Revision, RowSetId, ViewId},
    reason::{ErrorReason, RequestError},
    schema::Combine,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// How long a replacement, or the removal of a view, can be undone.
pub(super) const UNDO_MILLIS: u64 = 86_400_000;
/// How long other generations stay after they were served, for gateways that learn of a switch late.
const GRACE_MILLIS: u64 = 600_000;
/// More than five years of nightly replacements. Each takes about 100 bytes.
const MAX_SWITCHES: usize = 2_000;
/// A generation can have as many rows as its view, so there may be only a few.
const MAX_RETIRED: usize = 16;
pub const MAX_LEASE_MILLIS: u64 = 86_400_000;

/// The generations of a view that was replaced, or is being replaced. Times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Generations {
    /// The switch to the generation that lookups read.
    pub current: Switch,
    /// The earlier switches in their order, as far back as the view has a history.
    pub earlier: Vec<Switch>,
    /// The generations that were served, and whose rows are still stored.
    pub retired: Vec<RetiredGeneration>,
    pub replacement: Option<Replacement>,
    /// For a view of a stream: what each stored generation contains.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub builds: BTreeMap<RowSetId, Build>,
    /// For a view of a stream: the running [patch](crate::stream::patch) of the served generation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub patch: Option<Build>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Switch {
    pub generation: RowSetId,
    /// Zero for the generation with which the view began, or a cluster that was restored without its history.
    pub at_millis: u64,
    pub revision: Revision,
    /// A replica that has everything from before this time has all rows of the replacement.
    pub complete_at_millis: Option<u64>,
    /// For a generation from before a restore: the id that it had when it was served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<RowSetId>,
    /// For a view of a stream: [`Build::revision`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub built_from: Option<Revision>,
    /// For a view of a stream: the cut of the last patch. This or else `built_from` says which loads counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub patch: Option<Revision>,
    /// For a view of a stream: [`Build::precision`].
    #[serde(default, skip_serializing_if = "Precision::is_rounded")]
    pub precision: Precision,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetiredGeneration {
    /// The last switch to it.
    pub switch: Switch,
    pub drop_at_millis: u64,
    /// Whether an undo returns to it.
    pub is_previous: bool,
}

/// A generation that a job is writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replacement {
    pub generation: RowSetId,
    /// The revision that began it.
    pub revision: Revision,
    /// It is abandoned if its job does not renew it for this long.
    pub lease_millis: u64,
    pub expires_at_millis: u64,
    /// An erasure after this time also covers the job's rows that have no event time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub began_at_millis: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum GenerationChange {
    Begin {
        lease_millis: u64,
    },
    Renew {
        generation: RowSetId,
    },
    /// Switches to the replacement. The proposer has checked that all regions have its rows.
    Complete {
        generation: RowSetId,
        complete_at_millis: u64,
    },
    /// Drops the replacement, if it is still in progress.
    Cancel {
        generation: RowSetId,
    },
    Undo,
    /// Drops what has expired.
    Expire,
    /// Drops the retired generations, or a removed view. Since version 9.
    Purge,
}

impl Switch {
    pub const fn initial(generation: RowSetId) -> Self {
        Self {
            generation,
            at_millis: 0,
            revision: Revision(0),
            complete_at_millis: None,
            copy_of: None,
            built_from: None,
            patch: None,
            precision: Precision::Rounded,
        }
    }

    pub fn original_generation(&self) -> RowSetId {
        self.copy_of.unwrap_or(self.generation)
    }
}

impl Generations {
    pub(super) const fn new(generation: RowSetId) -> Self {
        let current = Switch::initial(generation);
        Self {
            current,
            earlier: Vec::new(),
            retired: Vec::new(),
            replacement: None,
            builds: BTreeMap::new(),
            patch: None,
        }
    }

    /// All switches in their order.
    pub fn switches(&self) -> impl DoubleEndedIterator<Item = &Switch> {
        self.earlier.iter().chain([&self.current])
    }

    /// The generations whose rows are stored, beginning with the current one.
    pub fn stored(&self) -> impl Iterator<Item = RowSetId> {
        let retired = self.retired.iter().map(|retired| retired.switch.generation);
        let replacement = self.replacement.map(|replacement| replacement.generation);
        [self.current.generation].into_iter().chain(replacement).chain(retired)
    }

    /// The revision of the last switch, or of the beginning of a replacement.
    pub fn revision(&self) -> Revision {
        self.replacement.map_or(self.current.revision, |replacement| {
            replacement.revision.max(self.current.revision)
        })
    }

    /// The generation that was served at a time. For a time before the first known switch, it is that of this switch.
    pub fn served_at(&self, millis: u64) -> RowSetId {
        self.switch_before(millis).generation
    }

    /// The switch that leads to [`Self::served_at`].
    pub fn switch_before(&self, millis: u64) -> &Switch {
        let first = self.earlier.first().unwrap_or(&self.current);
        self.switches().rfind(|switch| switch.at_millis <= millis).unwrap_or(first)
    }

    pub(super) fn switch_to(&mut self, next: Switch, can_undo: bool) {
        let at_millis = next.at_millis.max(self.current.at_millis + 1);
        self.retired.retain(|retired| retired.switch.generation != next.generation);
        for retired in self.retired.iter_mut().filter(|retired| retired.is_previous) {
            retired.is_previous = false;
            retired.drop_at_millis = retired.drop_at_millis.min(at_millis + GRACE_MILLIS);
        }
        let drop_at_millis = at_millis + if can_undo { UNDO_MILLIS } else { GRACE_MILLIS };
        self.retired.push(RetiredGeneration {
            switch: self.current,
            drop_at_millis,
            is_previous: can_undo,
        });
        self.retired.drain(..self.retired.len().saturating_sub(MAX_RETIRED));
        self.record_switch(next);
    }

    pub(super) fn record_switch(&mut self, next: Switch) {
        let at_millis = next.at_millis.max(self.current.at_millis + 1);
        self.earlier.push(self.current);
        self.earlier.drain(..self.earlier.len().saturating_sub(MAX_SWITCHES));
        self.current = Switch { at_millis, ..next };
    }

    fn expire(&mut self, view: &View, now_millis: u64) {
        self.replacement.take_if(|replacement| replacement.expires_at_millis <= now_millis);
        self.retired.retain(|retired| retired.drop_at_millis > now_millis);
        let kept_millis =
            view.history().map_or(0, |history| history.as_millis() as u64).max(UNDO_MILLIS);
        let successors = self.switches().skip(1);
        let ended =
            successors.take_while(|switch| switch.at_millis + kept_millis <= now_millis).count();
        self.earlier.drain(..ended);
    }
}

impl Registry {
    /// The generation of a view that lookups read.
    pub fn current_generation(&self, view: ViewId) -> RowSetId {
        self.generations
            .get(&view)
            .map_or(view.first_generation(), |generations| generations.current.generation)
    }

    /// All row sets that are stored for a view: its generations, beginning with the current one, and
    /// the overlays of an aggregate view.
    pub fn row_sets(&self, view: &View) -> Vec<RowSetId> {
        let mut row_sets = match self.generations.get(&view.id) {
            Some(generations) => generations.stored().collect(),
            None => vec![view.id.first_generation()],
        };
        if view.stream_id().is_some() {
            row_sets.extend(row_sets.clone().into_iter().map(overlay_of));
        } else {
            row_sets.extend(view.aggregation.as_ref().map(|aggregation| aggregation.overlay));
        }
        row_sets
    }

    /// The views that need [`GenerationChange::Expire`].
    pub fn views_with_expired_generations(&self, now_millis: u64) -> Vec<ViewId> {
        let expired = self.generations.iter().filter(|(view, generations)| {
            let mut remaining = Generations::clone(generations);
            self.views.get(view).inspect(|view| remaining.expire(view, now_millis));
            remaining != ***generations
        });
        let removed = self.removed_views.iter().filter(|(_, removed)| {
            removed.drop_at_millis <= now_millis && removed.view.owner_id().is_none()
        });
        expired.map(|(view, _)| *view).chain(removed.map(|(view, _)| *view)).collect()
    }

    /// The registry for a backup whose rows were read since this time. Each view has only the generation of that
    /// time, because later ones may have been read in part.
    pub fn with_generations_at(&self, millis: u64) -> Result<Self, RequestError> {
        let mut registry = Self { removed_views: BTreeMap::new(), ..self.clone() };
        registry.generations.retain(|view, _| self.views.contains_key(view));
        for (view, generations) in &mut registry.generations {
            // No backup begins before the end of a restore, whatever the clocks say.
            let restored_at =
                self.earlier_history.as_ref().and_then(|earlier| earlier.restored_at_millis);
            let millis = millis.max(restored_at.unwrap_or(0));
            let served = generations.served_at(millis);
            let is_known = generations.switches().any(|switch| switch.at_millis <= millis);
            if !is_known || generations.stored().all(|stored| stored != served) {
                // The restored cluster builds this view again anyway, so the backup can do without its rows.
                if let Some(build) = generations.served_build() {
                    let unbuilt = Build { computations: Vec::new(), ..build.clone() };
                    *generations = Arc::new(Generations::with_build(
                        registry.next_ids.take_generation(),
                        unbuilt,
                    ));
                    continue;
                }
                let message = format!(
                    "view {} was replaced since this backup began, and its earlier rows are gone; \
                     begin a backup in a new folder",
                    self.views[view].label()
                );
                return Err(RequestError::new(ErrorReason::IncompatibleChange, message));
            }
            *generations = Arc::new(match generations.builds.get(&served) {
                Some(build) => {
                    let mut build = build.clone();
                    build.patches.served =
                        generations.switch_before(millis).patch.unwrap_or_default();
                    Generations::with_build(served, build)
                }
                None => Generations::new(served),
            });
        }
        Ok(registry)
    }

    pub(super) fn change_generation(
        &mut self,
        id: ViewId,
        change: GenerationChange,
        now_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        self.check_not_restoring()?;
        if let Some(removed) = self.removed_views.get(&id)
            && (change == GenerationChange::Purge
                || change == GenerationChange::Expire && removed.drop_at_millis <= now_millis)
        {
            return Ok(self.drop_removed_view(id).into_iter().collect::<Vec<_>>());
        }
        let removed = || RequestError::new(ErrorReason::UnknownView, "the view was removed");
        let view = Arc::clone(self.views.get(&id).ok_or_else(removed)?);
        if view.stream.is_some() || view.stream_id().is_some() {
            match change {
                GenerationChange::Undo => return self.undo_last_change(&view, now_millis),
                GenerationChange::Expire | GenerationChange::Purge => {}
                GenerationChange::Begin { .. }
                | GenerationChange::Renew { .. }
                | GenerationChange::Complete { .. }
                | GenerationChange::Cancel { .. } => {
                    let message = format!(
                        "{} is made of events, so it has no replacement to begin or cancel; load a \
                         period again, or take a change back with `atoll view undo`",
                        view.object_name()
                    );
                    return Err(RequestError::for_field(
                        ErrorReason::IncompatibleChange,
                        "view",
                        message,
                    ));
                }
            }
        }
        let before = self
            .generations
            .get(&id)
            .map_or(Generations::new(id.first_generation()), |generations| {
                Generations::clone(generations)
            });
        let mut generations = before.clone();
        let revision = Revision(self.revision.0 + 1);
        let label = view.label();
        let action = match change {
            GenerationChange::Begin { lease_millis } => {
                self.check_can_replace(&view)?;
                if generations
                    .replacement
                    .is_some_and(|replacement| replacement.expires_at_millis > now_millis)
                {
                    return Err(being_replaced_error(&label, "a second replacement has to wait"));
                }
                let generation = self.next_ids.take_row_set();
                let lease_millis = lease_millis.min(MAX_LEASE_MILLIS);
                let expires_at_millis = now_millis + lease_millis;
                generations.replacement = Some(Replacement {
                    generation,
                    revision,
                    lease_millis,
                    expires_at_millis,
                    began_at_millis: Some(now_millis),
                });
                "begin to replace"
            }
            GenerationChange::Renew { generation } => {
                let replacement = generations
                    .replacement
                    .as_mut()
                    .filter(|replacement| replacement.generation == generation);
                let replacement = replacement.ok_or_else(|| ended_replacement_error(&label))?;
                replacement.expires_at_millis = now_millis + replacement.lease_millis;
                "continue to replace"
            }
            GenerationChange::Complete { generation, .. }
                if generation == before.current.generation =>
            {
                ""
            }
            GenerationChange::Complete { generation, complete_at_millis } => {
                self.check_can_replace(&view)?;
                let replacement = generations
                    .replacement
                    .take_if(|replacement| replacement.generation == generation);
                replacement.ok_or_else(|| ended_replacement_error(&label))?;
                let complete_at_millis = Some(complete_at_millis);
                generations.switch_to(
                    Switch {
                        at_millis: now_millis,
                        revision,
                        complete_at_millis,
                        ..Switch::initial(generation)
                    },
                    true,
                );
                "replace"
            }
            GenerationChange::Cancel { generation } => {
                generations.replacement.take_if(|replacement| replacement.generation == generation);
                "stop replacing"
            }
            GenerationChange::Undo => {
                self.check_can_replace(&view)?;
                let Some(previous) = generations.retired.iter().find(|retired| retired.is_previous)
                else {
                    let message = format!(
                        "view {label} has nothing to undo: only the last replacement can be \
                         undone, only once, and within a day"
                    );
                    return Err(RequestError::for_field(
                        ErrorReason::InvalidRequest,
                        "view",
                        message,
                    ));
                };
                generations.switch_to(
                    Switch { at_millis: now_millis, revision, ..previous.switch },
                    false,
                );
                "undo the replacement of"
            }
            GenerationChange::Expire => {
                generations.expire(&view, now_millis);
                "drop earlier or abandoned generations of"
            }
            GenerationChange::Purge => {
                generations.retired.clear();
                "drop earlier generations of"
            }
        };
        if generations == before {
            return Ok(Vec::new());
        }
        if generations == Generations::new(id.first_generation()) {
            self.generations.remove(&id);
        } else {
            self.generations.insert(id, Arc::new(generations));
        }
        Ok(vec![format!("{action} the rows of view {}/{label}", self.projects[&view.project])])
    }

    /// A job may have written rows that only a lost region had, so no replacement there can be known to be complete.
    pub(super) fn cancel_replacements_in(&mut self, region: RegionId) {
        for (id, view) in &self.views {
            if self.residency_regions(view.residency).contains(&region)
                && let Some(generations) = self.generations.get_mut(id)
                && generations.replacement.is_some()
            {
                Arc::make_mut(generations).replacement = None;
                self.definitions_revision = Revision(self.revision.0 + 1);
            }
        }
    }

    /// Refuses the views in which a switch would drop values that no job can bring.
    fn check_can_replace(&self, view: &View) -> Result<(), RequestError> {
        let is_combined = view.features.iter().any(|feature| feature.combine != Combine::Latest);
        let reason = if view.settings.source.is_some() {
            "a source writes to it, and the records that the source has already read would be \
             lost; remove its `from` first, or write to another view"
        } else if view.aggregation.is_some() {
            "its features are computed from events; define its next version, and load the correct \
             events into the new version"
        } else if is_combined && self.residency_regions(view.residency).len() > 1 {
            "it has features with `combine`, and would lose the values of the other regions; write the values of each region instead"
        } else {
            return Ok(());
        };
        let message = format!("the rows of view {} cannot be replaced: {reason}", view.label());
        Err(RequestError::for_field(ErrorReason::IncompatibleChange, "view", message))
    }
}

/// The error for what a replacement in progress prevents.
pub fn being_replaced_error(view: &str, effect: &str) -> RequestError {
    let message = format!(
        "view {view} is being replaced, so {effect}; try again when the replacement has finished, \
         or cancel it with `atoll view cancel`"
    );
    RequestError::for_field(ErrorReason::BeingReplaced, "view", message)
}

pub fn ended_replacement_error(view: &str) -> RequestError {
    let message = format!(
        "this replacement of view {view} has ended, was cancelled, or has expired; begin a new one"
    );
    RequestError::for_field(ErrorReason::InvalidRequest, "view", message)
}
