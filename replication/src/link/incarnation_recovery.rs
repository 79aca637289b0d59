//! Recovery of a lost incarnation, which must finish before the new incarnation closes its streams'
//! timestamps.
//!
//! The origin region lost acknowledged entries that other regions may have. It merges the rows of
//! each region that has applied the new *start* entry, because from then on that region applies no
//! more entries of the ended incarnation. It then ships again the rows that it lacked. Until this
//! is done for every region, a closed timestamp would wrongly claim that everything acknowledged
//! long ago is everywhere, and tombstones would be collected that must still hide cells in transit.

use proto::{
    id::{Incarnation, RegionId},
    injected_bug::{BugInjection, InjectedBug},
    token::StreamPosition,
};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RegionMergeState {
    /// The region may still apply entries of the ended incarnation.
    Before,
    /// The origin is merging the region's rows.
    Merging,
    Merged,
}

/// Something that happened, and that the recovery may react to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncarnationRecoveryEvent {
    /// A region reports how far the stream is durable there.
    Reported(RegionId, StreamPosition),
    /// The region's rows are merged, and the missing ones are shipped again and durable.
    Merged(RegionId),
    /// The merge ended before it was complete.
    Failed(RegionId),
    /// The region was decommissioned.
    Removed(RegionId),
}

/// An action that the driver carries out for the recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncarnationRecoveryEffect {
    /// Fetch the region's rows, and ship again, with their original versions, all cells and
    /// deletions of this region that are missing here.
    MergeFrom(RegionId),
}

/// The recovery of one stream after a new incarnation started.
#[derive(Debug)]
pub struct IncarnationRecovery {
    incarnation: Incarnation,
    regions: BTreeMap<RegionId, RegionMergeState>,
    injected_bug: BugInjection,
}

impl IncarnationRecovery {
    /// Starts the recovery from these other regions. The list is empty if nothing was lost.
    pub fn new(incarnation: Incarnation, regions: impl IntoIterator<Item = RegionId>) -> Self {
        let before = |region| (region, RegionMergeState::Before);
        Self {
            incarnation,
            regions: regions.into_iter().map(before).collect(),
            injected_bug: BugInjection::NONE,
        }
    }

    /// Disables a rule, for a test.
    pub const fn inject_bug(&mut self, bug: InjectedBug) {
        self.injected_bug = BugInjection::with(bug);
    }

    /// Handles an event.
    pub fn step(
        &mut self,
        event: IncarnationRecoveryEvent,
        effects: &mut Vec<IncarnationRecoveryEffect>,
    ) {
        match event {
            IncarnationRecoveryEvent::Reported(region, position) => {
                let has_applied_start = position.incarnation >= self.incarnation;
                if has_applied_start && self.regions.get(&region) == Some(&RegionMergeState::Before)
                {
                    self.regions.insert(region, RegionMergeState::Merging);
                    effects.push(IncarnationRecoveryEffect::MergeFrom(region));
                }
            }
            IncarnationRecoveryEvent::Merged(region) => {
                self.end_merge(region, RegionMergeState::Merged);
            }
            IncarnationRecoveryEvent::Failed(region) => {
                self.end_merge(region, RegionMergeState::Before);
            }
            IncarnationRecoveryEvent::Removed(region) => {
                self.regions.remove(&region);
            }
        }
    }

    fn end_merge(&mut self, region: RegionId, outcome: RegionMergeState) {
        // A result without a running merge does not count, because the region may have applied more
        // entries since.
        if let Some(state) = self.regions.get_mut(&region)
            && *state == RegionMergeState::Merging
        {
            *state = outcome;
        }
    }

    /// Whether the stream's timestamps may be closed.
    pub fn can_close_timestamps(&self) -> bool {
        self.injected_bug.has(InjectedBug::ClosedBeforeRecovery)
            || self.regions.values().all(|state| *state == RegionMergeState::Merged)
    }

    /// The regions that still have to be merged.
    pub fn unmerged_regions(&self) -> impl Iterator<Item = RegionId> + '_ {
        self.regions
            .iter()
            .filter(|(_, state)| **state != RegionMergeState::Merged)
            .map(|(region, _)| *region)
    }
}
