//! Records what really happened in a run, so that the checks do not depend on the cluster's state.

use crate::{
    cluster::REGIONS,
    events::{CopyId, Event, EventCopy, RegionId, Revision},
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Violation {
    WrongCountOrSum,
    WrongMaxOrList,
    WrongTrainingSet,
    OldTotalsLost,
    /// A lookup has reached the token of a write, but includes no copy of its event.
    TokenBroken,
    /// A record was too old only because its source was slow.
    PunctualRecordRejected,
    BuildNeverEnds,
}

/// What the runs must contain, so that their success means something.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Situation {
    LocalRepeat,
    ForeignRepeat,
    TwoRegionsAccept,
    ThreeRegionsAccept,
    ConflictInPartition,
    ConflictInOneWayPartition,
    TimesDiffer,
    ValuesDiffer,
    KeysDiffer,
    ConflictAcrossCut,
    ConflictWithoutStore,
    FollowerRepeats,
    RejectedAsLate,
    SourceLagsBeyondMaxLate,
    IdDropped,
    LoadHasIdTwice,
    LoadHasLiveId,
    OldTotals,
    Join,
    LostRegion,
    LoserLostBeforeRetracting,
    DataLoss,
    Restore,
    Evacuation,
    OnlyTableHasCopy,
    TotalsChecked,
    TrainingSetChecked,
    TokenChecked,

    Retraction,
    RetractionAfterCut,
    IdOvertakesTotals,
    FailoverDuringRetraction,
    IdRecovered,
}

/// The known ways in which a design is not exact. The checks tolerate nothing else.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// A copy counts beside a rival with an earlier event time, whose id has already expired. The
    /// next build removes it, but nothing starts that build.
    ExpiredRival,
    /// Of three or more copies, two are more than `max_late` apart. The later one takes the id's
    /// row, so the earlier ones miss each other, and count until a build.
    DistantCopy,
    /// An event has a copy in a load's period, and one outside it that follows the build's cut. The
    /// event can count twice or not at all until the next build.
    CopiesAcrossLoadBoundary,
    /// Copies differ, and the maximum or the list waits for the build that a marker has asked for.
    MaxOrListAwaitsBuild,

    /// Design B: a copy has lost to an equal one, which has lost to a different one. If the second
    /// loser has not heard of the newest build, the first one stays in that build's maximum or
    /// list.
    IndirectLoser,
    /// Design B: a new copy meets an id that a recovery has taken from the table. Both count until
    /// the marker's build, which does not start if the marking region lacks the newest revision.
    RecoveredIdAwaitsBuild,
    /// Design B: the winner precedes the cut in a region without an object store, so the generation
    /// lacks it. The loser stays in the maximum and shortens the list.
    WinnerWithoutStore,
    /// Design B: a lookup includes two copies of an event, because the retraction has not arrived.
    CountsTwiceForNow,
    /// Design B: a lookup lacks the original of a duplicate, because the totals of the original's
    /// region have not arrived. Only the staleness says so, and not the duplicate's token.
    DuplicateAwaitsTotals,
    /// Design B: a third region has one region's retraction, but not yet the totals of the winner.
    RetractionOvertakesWinner,

    /// Design A: copies differ, and even the count or the sum waits for a build.
    CountOrSumAwaitsBuild,
}

/// An acknowledged write.
#[derive(Clone, Copy)]
pub struct Write {
    pub id: usize,
    pub region: RegionId,
    /// The write's own copy, or the one that has made it a duplicate.
    pub original: EventCopy,
}

pub struct Record {
    pub copy: EventCopy,
    /// The rivals with a smaller rank.
    pub beaten_by: Vec<CopyId>,
    pub has_reached: [bool; REGIONS],
    /// Whether a fault or a join has kept the copy out of a region's table.
    pub is_in_gap: [bool; REGIONS],
    /// Whether a fault has destroyed the copy in all places.
    pub is_destroyed: bool,
    pub has_lost_to_equal_copy: bool,
}

/// Allows an id to count wrongly in the generations up to one.
pub struct Exemption {
    pub id: usize,
    pub limit: Limit,
    pub last_generation: Revision,
}

#[derive(Default)]
pub struct Ledger {
    pub produced: Vec<Event>,
    pub old_events: Vec<Event>,
    pub writes: Vec<Write>,
    pub records: Vec<Record>,
    pub exemptions: Vec<Exemption>,
    pub situations: BTreeMap<Situation, usize>,
    /// The limits that have changed a result.
    pub limits: BTreeSet<Limit>,
}

impl Ledger {
    pub fn note(&mut self, situation: Situation) {
        *self.situations.entry(situation).or_default() += 1;
    }

    pub fn next_copy_id(&self) -> CopyId {
        self.records.len()
    }

    /// The copies with an id that still exist.
    pub fn list_copies(&self, id: usize) -> impl Iterator<Item = &Record> {
        self.records.iter().filter(move |record| record.copy.event.id == id && !record.is_destroyed)
    }

    /// Records an accepted copy, and returns its rivals.
    pub fn record(&mut self, copy: EventCopy) -> Vec<EventCopy> {
        let mut rivals = Vec::new();
        let mut beaten_by = Vec::new();
        for other in &mut self.records {
            if !other.copy.event.is_rival_of(&copy.event) || other.is_destroyed {
                continue;
            }
            rivals.push(other.copy);
            if other.copy.rank() < copy.rank() {
                beaten_by.push(other.copy.id);
            } else {
                other.beaten_by.push(copy.id);
            }
        }
        self.records.push(Record {
            copy,
            beaten_by,
            has_reached: [false; REGIONS],
            is_in_gap: [false; REGIONS],
            is_destroyed: false,
            has_lost_to_equal_copy: false,
        });
        rivals
    }

    pub fn record_arrival(&mut self, copy: CopyId, region: RegionId) {
        self.records[copy].has_reached[region] = true;
        self.records[copy].is_in_gap[region] = false;
    }

    pub fn copy_arrivals(&mut self, donor: RegionId, region: RegionId) {
        for record in &mut self.records {
            record.has_reached[region] = record.has_reached[donor];
        }
    }

    /// Gives up the copies that have neither reached an intact region nor been archived.
    pub fn forget_copies_unknown_to(&mut self, intact: &[RegionId], archived: &[EventCopy]) {
        let archived: BTreeSet<_> = archived.iter().map(|copy| copy.id).collect();
        for id in 0..self.records.len() {
            if intact.iter().any(|region| self.records[id].has_reached[*region]) {
                continue;
            }
            if archived.contains(&id) {
                self.note(Situation::OnlyTableHasCopy);
            } else {
                self.records[id].is_destroyed = true;
            }
        }
    }

    /// Whether a surviving copy of a region has lost to one that this region never received.
    pub fn has_undecided_loser_of(&self, origin: RegionId) -> bool {
        let is_unknown = |winner: &CopyId| !self.records[*winner].has_reached[origin];
        self.records.iter().any(|record| {
            record.copy.log.origin == origin
                && !record.is_destroyed
                && record.beaten_by.iter().any(is_unknown)
        })
    }

    pub fn list_better_rivals(&self, record: &Record) -> impl Iterator<Item = &Record> {
        record.beaten_by.iter().map(|id| &self.records[*id]).filter(|rival| !rival.is_destroyed)
    }

    /// The copies that count, if only those that `is_known` selects exist.
    pub fn list_winners(&self, is_known: impl Fn(&Record) -> bool) -> Vec<EventCopy> {
        let exists = |record: &Record| !record.is_destroyed && is_known(record);
        let is_beaten =
            |record: &Record| record.beaten_by.iter().any(|id| exists(&self.records[*id]));
        let winners = self.records.iter().filter(|record| exists(record) && !is_beaten(record));
        winners.map(|record| record.copy).collect()
    }
}
