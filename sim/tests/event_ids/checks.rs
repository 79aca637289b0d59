//! Compares lookups and training sets with the ledger.

use crate::{
    cluster::{Cluster, Writer},
    events::{Event, EventCopy, KEYS, Load, RegionId, Revision, Totals},
    ledger::{Limit, Situation, Violation},
    rules::Design,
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

    /// A lookup that has reached the token of a recent write must include the write's event. For a
    /// duplicate in design B, the lookup must have the totals of the original's region instead.
    pub fn check_token(&mut self, region: RegionId) -> Result<(), Violation> {
        let has_lost_writes = self.ledger.situations.keys().any(|situation| {
            matches!(situation, Situation::LostRegion | Situation::DataLoss | Situation::Restore)
        });
        if self.ledger.writes.is_empty() || has_lost_writes || self.first_undamaged > 0 {
            return Ok(());
        }
        let write = self.random.pick_recent(&self.ledger.writes, 16);
        let count = self.count_id(region, 0, write.id);
        let is_reached = match self.design {
            Design::CountEverywhere => self.has_followed_past(region, &write.original),
            Design::Retract => self.has_totals_with(region, &write.original),
        };
        let is_foreign = write.original.log.origin != write.region;
        if !is_reached {
            if self.design == Design::Retract && is_foreign && count == 0 {
                self.ledger.limits.insert(Limit::DuplicateAwaitsTotals);
            }
            return Ok(());
        }
        self.ledger.note(Situation::TokenChecked);
        if self.design == Design::Retract && count > 1 && !self.scenario.has_differing_copies {
            self.ledger.limits.insert(Limit::CountsTwiceForNow);
        }
        if count == 0 {
            let limit = self.explain_missing_event(region, write.id);
            self.ledger.limits.insert(limit.ok_or(Violation::TokenBroken)?);
        }
        Ok(())
    }

    pub fn count_id(&self, region: RegionId, generation: Revision, id: usize) -> usize {
        self.list_counted_events(region, generation).filter(|event| event.id == id).count()
    }

    /// A training set for the present must contain the winners among the copies that have arrived,
    /// except in the gaps of the region's table.
    pub fn check_training_set(&mut self, region: RegionId) -> Result<(), Violation> {
        if !self.scenario.has_store(region) {
            return Ok(());
        }
        self.archive(region);
        self.ledger.note(Situation::TrainingSetChecked);
        let expected = self
            .ledger
            .list_winners(|record| record.has_reached[region] && !record.is_in_gap[region]);
        let mut actual = self.read_tables(&[region], &Load::default(), |_| true);
        actual.sort_by_key(|copy| copy.id);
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
        let winners = self.list_expected_events(generation);
        for region in self.members.clone() {
            let is_local = self.design == Design::CountEverywhere;
            if is_local && generation > 0 && !self.scenario.has_store(region) {
                continue;
            }
            self.ledger.note(Situation::TotalsChecked);
            let expected = Totals::by_key(self.apply_limits(region, generation, winners.clone()));
            for (actual, expected) in self.look_up(region, generation).iter().zip(&expected) {
                if (actual.count, actual.sum) != (expected.count, expected.sum) {
                    if !(is_local && generation < self.first_unmarked) {
                        return Err(Violation::WrongCountOrSum);
                    }
                    self.ledger.limits.insert(Limit::CountOrSumAwaitsBuild);
                } else if actual != expected {
                    let limit = self.explain_wrong_max_or_list(generation);
                    self.ledger.limits.insert(limit.ok_or(Violation::WrongMaxOrList)?);
                }
            }
        }
        Ok(())
    }

    /// The past events that a region's lookups include.
    fn list_built_events(
        &self,
        region: RegionId,
        generation: Revision,
    ) -> impl Iterator<Item = Event> {
        let shares = self.generations[generation].built.iter();
        let served = shares
            .filter(move |(builder, _)| **builder == region || self.design == Design::Retract);
        served.flat_map(|(_, events)| events).copied()
    }

    pub fn list_counted_events(
        &self,
        region: RegionId,
        generation: Revision,
    ) -> impl Iterator<Item = Event> {
        let partials = self.regions[region].keys.iter().flatten();
        let partials = partials.filter(move |((revision, _), _)| *revision == generation);
        let live = partials.flat_map(|(_, partial)| &partial.events).copied();
        live.chain(self.list_built_events(region, generation))
    }

    fn look_up(&self, region: RegionId, generation: Revision) -> [Totals; KEYS] {
        let mut totals = Totals::by_key(self.list_built_events(region, generation));
        for (key, totals) in totals.iter_mut().enumerate() {
            for (&(revision, _), partial) in &self.regions[region].keys[key] {
                if revision == generation {
                    totals.merge(&partial.totals);
                }
            }
        }
        totals
    }

    fn list_expected_events(&self, generation: Revision) -> Vec<Event> {
        let load = &self.generations[generation].load;
        let live = self.ledger.records.iter().filter(|record| {
            !record.is_destroyed && !load.period.contains(&record.copy.event.time)
        });
        let copies: Vec<_> = live.map(|record| &record.copy).chain(&load.copies).collect();
        let beaten: BTreeSet<_> = copies
            .iter()
            .filter(|copy| {
                copies.iter().any(|rival| {
                    rival.event.is_rival_of(&copy.event)
                        && (rival.rank(), rival.id) < (copy.rank(), copy.id)
                })
            })
            .map(|copy| copy.id)
            .collect();
        let winners = copies.into_iter().filter(|copy| !beaten.contains(&copy.id));
        let mut events: Vec<_> = winners
            .filter(|copy| self.can_contain(generation, copy))
            .map(|copy| copy.event)
            .collect();
        if generation == 0 {
            events.extend(&self.ledger.old_events);
        }
        events
    }

    /// In design B, a generation lacks the past events of a region without an object store.
    pub fn can_contain(&self, generation: Revision, copy: &EventCopy) -> bool {
        self.design == Design::CountEverywhere
            || copy.revision >= generation
            || self.scenario.has_store(self.find_builder(generation, copy))
    }
}
