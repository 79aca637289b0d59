//! Patches, which bring the served generation of a view in line with its stream's loads. Unlike other
//! [builds](super::build), a patch writes only the keys whose events have changed.
//!
//! The crate `aggregate` explains how a key stores the totals before and after a patch.

use super::{Stream, build::Build};
use crate::{
    generation::{Generations, Switch},
    state::{Registry, View},
};
use proto::{id::Revision, limits::ROW_BYTES};
use serde::{Deserialize, Serialize};

/// The registry stores the cut of each patch, so a whole build follows after this many.
const MAX_PATCHES: usize = 1_000;
/// For this long after a switch, keys keep their earlier totals for gateways that learn of it late.
const SETTLE_AFTER_MILLIS: u64 = 60_000;

/// The patches of one generation.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Patches {
    /// The revision in which each patch began, in order.
    cuts: Vec<Revision>,
    /// The cut of the patch that lookups read, or revision 0.
    pub served: Revision,
    served_at_millis: u64,
    /// Set if the stream has forgotten loads that the generation may contain.
    pub(super) are_impossible: bool,
}

impl Patches {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The cut of the last patch that began at or before a revision, or revision 0.
    pub fn era_of(&self, revision: Revision) -> Revision {
        self.cuts.iter().rfind(|cut| **cut <= revision).copied().unwrap_or_default()
    }

    /// The cut of a patch that is running or was given up. Followers obey its loads in either case, so
    /// a generation with a patch that was given up is never up to date again.
    pub fn unserved(&self) -> Option<Revision> {
        self.cuts.last().copied().filter(|cut| *cut > self.served)
    }

    /// See [`aggregate::UpdateContext::settled`].
    pub fn settled_at(&self, now_millis: u64) -> Revision {
        if now_millis >= self.served_at_millis + SETTLE_AFTER_MILLIS {
            return self.served;
        }
        self.cuts.iter().rfind(|cut| **cut < self.served).copied().unwrap_or_default()
    }
}

impl Build {
    /// The revision whose loads the lookups of this generation count.
    pub fn loads_revision(&self) -> Revision {
        self.revision.max(self.patches.served)
    }
}

impl Generations {
    /// Lets lookups read the running patch.
    pub(super) fn switch_to_patch(&mut self, next: Switch) {
        let (Some(patch), Some(served)) =
            (self.patch.take(), self.builds.get_mut(&self.current.generation))
        else {
            return;
        };
        served.patches.served = patch.revision;
        served.patches.served_at_millis = next.at_millis;
        served.lists_with_long_texts.extend(patch.lists_with_long_texts);
        let Switch { at_millis, revision, complete_at_millis, .. } = next;
        let patch = Some(patch.revision);
        self.record_switch(Switch {
            at_millis,
            revision,
            complete_at_millis,
            patch,
            ..self.current
        });
    }
}

impl Registry {
    /// Whether a generation equals the history except for some loads, and can take another patch.
    pub(super) fn can_patch(
        &self,
        view: &View,
        served: &Build,
        stream: &Stream,
        now_millis: u64,
    ) -> bool {
        let patches = &served.patches;
        let is_complete = !served.computations.is_empty()
            && served.revision >= stream.disrupted_at
            && served.lacks_before_millis <= view.earliest_stored_time(now_millis).micros() / 1_000
            && !served.takes_replays
            && !served.has_old_layout;
        self.has_safe_defaults()
            && is_complete
            && view.is_up_to_date_but_for_loads(served, stream)
            && !view.has_rounded_statistics(served)
            && patches.cuts.len() < MAX_PATCHES
            && !patches.are_impossible
            && self.has_own_builders(view)
            && self.has_room_for_patches(view, served, stream)
    }

    /// A patch rewrites the live totals of a region, which only that region may do.
    pub(super) fn has_own_builders(&self, view: &View) -> bool {
        let holders = self.residency_regions(view.residency);
        holders.iter().all(|region| !self.regions[region].state.has_handed_over())
    }

    /// A patch can double the partial aggregates of a key, and a log entry has those of one region again.
    fn has_room_for_patches(&self, view: &View, served: &Build, stream: &Stream) -> bool {
        let regions = self.residency_regions(view.residency).len();
        let partial_count = 4 * (regions + stream.sources.len() + 1);
        view.stored_schema(served).is_ok_and(|schema| {
            partial_count * schema.max_partial_bytes(self.max_future()) <= ROW_BYTES
        })
    }

    pub(super) fn begin_patch(&self, view: &View, generations: &mut Generations, now_millis: u64) {
        let served = generations.builds.get_mut(&generations.current.generation);
        let served = served.expect("each generation has a build");
        let patch = self.new_unfinished_build(view, now_millis);
        served.patches.cuts.push(patch.revision);
        generations.patch = Some(patch);
    }
}
