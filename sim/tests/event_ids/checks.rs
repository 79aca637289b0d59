//! Compares lookups and training sets with the ledger.

use crate::{
    cluster::{Cluster, JOINER, Writer},
    events::{Event, EventCopy, KEYS, RegionId, Revision, Totals},
    ledger::{Situation, Violation},
    rules::Design,
    scenario::{Fault, Scenario},
};
use std::collections::BTreeSet;

impl Cluster {
    /// Notes under which conditions a copy was accepted although it has rivals.
    pub fn note_conflicts(&mut self, copy: &EventCopy, rivals: &[EventCopy]) {
        for rival in rivals {
            let [one, other] = [copy.log.origin, rival.log.origin];
            let cuts = [self.is_cut[one][other], self.is_cut[other][one]];
            let situations = [
                (Situation::TwoRegionsAccept, rivals.len() == 1),
                (Situation::ThreeRegionsAccept, rivals.len() == 2),
                (Situation::ConflictInPartition, cuts[0] && cuts[1]),
                (Situation::ConflictInOneWayPartition, cuts[0] != cuts[1]),
                (Situation::TimesDiffer, copy.event.time != rival.event.time),
                (Situation::ValuesDiffer, copy.event.value != rival.event.value),
                (Situation::KeysDiffer, copy.event.key != rival.event.key),
                (Situation::ConflictAcrossCut, copy.revision != rival.revision),
                (Situation::ConflictWithoutStore, !self.scenario.has_store(one)),
            ];
            for (situation, _) in situations.into_iter().filter(|(_, occurs)| *occurs) {
                self.ledger.note(situation);
            }
        }
    }

    /// A lookup that has reached the token of a recent write must include the write's event.
    pub fn check_token(&mut self, region: RegionId) -> Result<(), Violation> {
        let has_lost_writes = self.ledger.situations.keys().any(|situation| {
            matches!(situation, Situation::LostRegion | Situation::DataLoss | Situation::Restore)
        });
        if self.ledger.writes.is_empty() || has_lost_writes || self.first_undamaged > 0 {
            return Ok(());
        }
        let write = self.random.pick_recent(&self.ledger.writes, 16);
        let is_reached = write.token.is_none_or(|copy| match self.design {
            Design::CountEverywhere => self.has_followed_past(region, &copy),
            Design::Retract => self.has_totals_with(region, &copy),
        });
        if !is_reached {
            return Ok(());
        }
        self.ledger.note(Situation::TokenChecked);
        let count = self.count_id(region, write.id);
        let copies = self.ledger.records.iter().map(|record| record.copy);
        let copies: Vec<_> = copies.filter(|copy| copy.event.id == write.id).collect();
        if count > 1 && !self.scenario.has_differing_copies {
            self.ledger.note(Situation::CountsTwiceForNow);
        }
        // Design B promises nothing to a region that may get one region's retraction before the
        // totals of another.
        let foreign_count = copies.iter().filter(|copy| copy.log.origin != region).count();
        if count == 0 && (foreign_count < 2 || self.design == Design::CountEverywhere) {
            return Err(Violation::TokenBroken);
        }
        Ok(())
    }

    /// How often a region's first generation includes an id.
    pub fn count_id(&self, region: RegionId, id: usize) -> usize {
        let partials = self.regions[region].keys.iter().flatten();
        let first = partials.filter(|((generation, _), _)| *generation == 0);
        first.flat_map(|(_, partial)| &partial.ids).filter(|counted| **counted == id).count()
    }

    /// A training set for the present must contain the winners among the copies that have arrived.
    pub fn check_training_set(&mut self, region: RegionId) -> Result<(), Violation> {
        let fault = self.scenario.fault;
        let has_gap = region == JOINER || fault == Some(Fault::DataLoss(region));
        if !self.scenario.has_store(region) || (has_gap && self.design == Design::Retract) {
            return Ok(());
        }
        self.archive(region);
        self.ledger.note(Situation::TrainingSetChecked);
        let expected = self.ledger.list_winners(|record| record.has_reached[region]);
        let actual = self.read_table(region);
        if !actual.iter().map(|copy| copy.id).eq(expected.iter().map(|copy| copy.id)) {
            return Err(Violation::WrongTrainingSet);
        }
        Ok(())
    }

    pub fn check_final_state(&mut self) -> Result<(), Violation> {
        if !self.newest_generation().is_finished || self.generations.len() <= self.first_unmarked {
            return Err(Violation::BuildNeverEnds);
        }
        for generation in self.first_undamaged..self.generations.len() {
            if self.generations[generation].is_finished {
                self.check_generation(generation)?;
            }
        }
        let Scenario { fault, has_differing_copies, .. } = self.scenario;
        if !self.scenario.can_rebuild() && !has_differing_copies && fault != Some(Fault::Restore) {
            let mut events = self.ledger.produced.iter();
            if events.any(|event| self.count_id(self.members[0], event.id) > 1) {
                self.ledger.note(Situation::DuplicateOutlivesFault);
            }
        }
        for region in self.members.clone() {
            let partials = self.regions[region].keys.iter().flatten();
            let old =
                partials.filter(|((_, writer), _)| matches!(writer, Writer::BeforeUpgrade(_)));
            if old.count() != self.ledger.old_events.len() {
                return Err(Violation::OldTotalsLost);
            }
            self.check_training_set(region)?;
        }
        Ok(())
    }

    /// Checks older generations too, because a later build would hide their errors.
    fn check_generation(&mut self, generation: Revision) -> Result<(), Violation> {
        let expected = Totals::by_key(self.list_expected_events(generation));
        let is_marked = generation < self.first_unmarked;
        let stays_served = generation == 0 && !self.scenario.can_rebuild();
        let has_exact_lists = !is_marked && !self.lacks_winner_of_live_loser(generation);
        for region in self.members.clone() {
            let is_local = self.design == Design::CountEverywhere;
            if is_local && generation > 0 && !self.scenario.has_store(region) {
                continue;
            }
            self.ledger.note(Situation::TotalsChecked);
            for (actual, expected) in self.look_up(region, generation).iter().zip(&expected) {
                if (actual.count, actual.sum) != (expected.count, expected.sum) {
                    if !(is_local && is_marked) {
                        return Err(Violation::WrongCountOrSum);
                    }
                    if stays_served {
                        self.ledger.note(Situation::CountOrSumStaysWrong);
                    }
                } else if actual != expected {
                    if has_exact_lists {
                        return Err(Violation::WrongMaxOrList);
                    }
                    if stays_served {
                        self.ledger.note(Situation::MaxOrListStaysWrong);
                    }
                }
            }
        }
        Ok(())
    }

    fn look_up(&self, region: RegionId, generation: Revision) -> [Totals; KEYS] {
        let mut totals = Totals::by_key(self.generations[generation].load.appended.iter().copied());
        for (key, totals) in totals.iter_mut().enumerate() {
            for (&builder, built) in &self.generations[generation].built {
                if builder == region || self.design == Design::Retract {
                    totals.merge(&built[key]);
                }
            }
            for (&(revision, _), partial) in &self.regions[region].keys[key] {
                if revision == generation {
                    totals.merge(&partial.totals);
                }
            }
        }
        totals
    }

    fn list_expected_events(&mut self, generation: Revision) -> Vec<Event> {
        let load = &self.generations[generation].load;
        let mut events: Vec<_> = self
            .ledger
            .list_winners(|_| true)
            .into_iter()
            .filter(|copy| self.can_contain(generation, copy))
            .map(|copy| copy.event)
            .filter(|event| !load.period.contains(&event.time))
            .collect();
        let mut loaded_ids = BTreeSet::new();
        let loaded: Vec<_> = load.sent.iter().filter(|event| loaded_ids.insert(event.id)).collect();
        if events.iter().any(|event| loaded_ids.contains(&event.id)) {
            self.ledger.note(Situation::LoadedIdCountsAgain);
        }
        events.extend(loaded);
        if generation == 0 {
            events.extend(&self.ledger.old_events);
        }
        events
    }

    /// In design B, a generation lacks the past events of a region without an object store.
    fn can_contain(&self, generation: Revision, copy: &EventCopy) -> bool {
        let builder = match self.generations[generation].heir {
            Some((removed, heir)) if removed == copy.log.origin => heir,
            _ => copy.log.origin,
        };
        self.design == Design::CountEverywhere
            || copy.revision >= generation
            || self.scenario.has_store(builder)
    }

    /// If a generation lacks the winner, the loser stays in the maximum and shortens the list.
    fn lacks_winner_of_live_loser(&self, generation: Revision) -> bool {
        let records = &self.ledger.records;
        let live = records.iter().filter(|record| record.copy.revision >= generation);
        let mut winners = live.flat_map(|record| &record.beaten_by);
        winners.any(|winner| !self.can_contain(generation, &records[*winner].copy))
    }
}
