//! Records what really happened in a run, so that the checks do not depend on the cluster's state.

use crate::{
    cluster::REGIONS,
    events::{CopyId, Event, EventCopy, RegionId},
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
    ClaimDropped,
    LoadHasIdTwice,
    LoadHasLiveId,
    OldTotals,
    Join,
    LostRegion,
    LoserLostBeforeRetracting,
    DataLoss,
    Restore,
    OnlyTableHasCopy,
    TotalsChecked,
    TrainingSetChecked,
    TokenChecked,

    Retraction,
    RetractionAfterCut,
    ClaimOvertakesTotals,

    // The remaining situations are the known ways in which a design is not exact.
    /// An id counts again, because it returned with a new event time after it had expired.
    ExpiredIdCountsAgain,
    /// A loaded copy counts beside a live one whose event time is outside the load's period.
    LoadedIdCountsAgain,
    /// A lookup includes two copies of an event, because the retraction has not arrived.
    CountsTwiceForNow,
    /// A fault has prevented a retraction, and no build can replace the served generation before
    /// its window has passed.
    DuplicateOutlivesFault,
    /// Copies differ, and no build can replace the served generation before its window has passed.
    MaxOrListStaysWrong,
    /// The same, for the functions that have an inverse.
    CountOrSumStaysWrong,
}

/// An acknowledged write. Its token names the copy that counts for it.
#[derive(Clone, Copy)]
pub struct Write {
    pub id: usize,
    pub token: Option<EventCopy>,
}

pub struct Record {
    pub copy: EventCopy,
    /// The copies of the same event that were accepted earlier.
    pub beaten_by: Vec<CopyId>,
    pub has_reached: [bool; REGIONS],
    /// Whether a fault has destroyed the copy in all places.
    pub is_destroyed: bool,
}

#[derive(Default)]
pub struct Ledger {
    pub produced: Vec<Event>,
    pub old_events: Vec<Event>,
    pub writes: Vec<Write>,
    pub records: Vec<Record>,
    pub situations: BTreeMap<Situation, usize>,
}

impl Ledger {
    pub fn note(&mut self, situation: Situation) {
        *self.situations.entry(situation).or_default() += 1;
    }

    pub fn next_copy_id(&self) -> CopyId {
        self.records.len()
    }

    /// Records an accepted copy, and returns the other copies of its event. Copies with one id and
    /// one event time are always the same event, whatever the cutoffs were.
    pub fn record(&mut self, copy: EventCopy) -> Vec<EventCopy> {
        let mut rivals = Vec::new();
        let mut beaten_by = Vec::new();
        let mut is_reused = false;
        for other in &mut self.records {
            if other.copy.event.id != copy.event.id || other.is_destroyed {
                continue;
            }
            if other.copy.event.time != copy.event.time && !other.copy.conflicts_with(&copy) {
                is_reused = true;
                continue;
            }
            rivals.push(other.copy);
            if other.copy.accepted_at < copy.accepted_at {
                beaten_by.push(other.copy.id);
            } else {
                other.beaten_by.push(copy.id);
            }
        }
        if is_reused {
            self.note(Situation::ExpiredIdCountsAgain);
        }
        let has_reached = [false; REGIONS];
        self.records.push(Record { copy, beaten_by, has_reached, is_destroyed: false });
        rivals
    }

    pub fn record_arrival(&mut self, copy: CopyId, region: RegionId) {
        self.records[copy].has_reached[region] = true;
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

    /// The copies that count, if only those that `is_known` selects exist.
    pub fn list_winners(&self, is_known: impl Fn(&Record) -> bool) -> Vec<EventCopy> {
        let exists = |record: &Record| !record.is_destroyed && is_known(record);
        let is_beaten =
            |record: &Record| record.beaten_by.iter().any(|id| exists(&self.records[*id]));
        let winners = self.records.iter().filter(|record| exists(record) && !is_beaten(record));
        winners.map(|record| record.copy).collect()
    }
}
