//! Decides whether a [`Limit`] explains a wrong result.

use crate::{
    cluster::Cluster,
    events::{Event, EventCopy, RegionId, Revision},
    ledger::{Exemption, Limit, Record},
    rules::Design,
};
use std::collections::BTreeMap;

impl Cluster {
    pub fn exempt(&mut self, id: usize, limit: Limit, last_generation: Revision) {
        self.ledger.exemptions.push(Exemption { id, limit, last_generation });
    }

    /// Exempts the id of a copy that cannot meet its rivals in the id's row.
    pub fn note_limits_of_arrival(&mut self, region: RegionId, copy: &EventCopy) {
        let event = copy.event;
        let dropped_before = self.regions[region].cutoff.previous;
        let others = self.ledger.list_copies(event.id).filter(|other| other.copy.id != copy.id);
        let others: Vec<_> = others.map(|other| other.copy.event).collect();
        let mut rivals = others.iter().filter(|other| other.is_rival_of(&event));
        let has_distant_copies = others.len() > 1
            && others
                .iter()
                .any(|one| others.iter().chain([&event]).any(|two| !one.is_rival_of(two)));
        let limit = if rivals.any(|rival| rival.time < event.time.min(dropped_before)) {
            Limit::ExpiredRival
        } else if has_distant_copies {
            Limit::DistantCopy
        } else {
            return;
        };
        self.exempt(event.id, limit, self.generations.len() - 1);
    }

    /// Notes which of the copies that a region should have will never be in its table.
    pub fn note_gaps_in_table(&mut self, region: RegionId, is_due: impl Fn(&Record) -> bool) {
        let stored = [&self.regions[region].table, &self.regions[region].unarchived];
        for record in self.ledger.records.iter_mut().filter(|record| is_due(record)) {
            record.is_in_gap[region] =
                !stored.iter().any(|rows| rows.contains_key(&record.copy.id));
        }
    }

    /// The ids that may count wrongly in a generation.
    fn list_exempt_ids(&self, generation: Revision) -> BTreeMap<usize, Limit> {
        let mut ids = BTreeMap::new();
        for exemption in &self.ledger.exemptions {
            if generation <= exemption.last_generation {
                let limit = ids.entry(exemption.id).or_insert(exemption.limit);
                if exemption.limit.can_hide_event() {
                    *limit = exemption.limit;
                }
            }
        }
        let load = &self.generations[generation].load;
        for record in self.ledger.records.iter().filter(|record| !record.is_destroyed) {
            let event = record.copy.event;
            // In design A, a copy follows the cut in each region that it reaches late.
            let may_follow_cut =
                record.copy.revision >= generation || self.design == Design::CountEverywhere;
            let live = self.ledger.list_copies(event.id).map(|other| &other.copy);
            let mut events = live.chain(&load.copies).map(|other| other.event);
            if may_follow_cut
                && !load.period.contains(&event.time)
                && events
                    .any(|other| other.is_rival_of(&event) && load.period.contains(&other.time))
            {
                ids.insert(event.id, Limit::CopiesAcrossLoadBoundary);
            }
        }
        ids
    }

    /// Replaces the expected events of each exempt id with those that the region counts.
    pub fn apply_limits(
        &mut self,
        region: RegionId,
        generation: Revision,
        mut events: Vec<Event>,
    ) -> Vec<Event> {
        for (id, limit) in self.list_exempt_ids(generation) {
            let counted = self.list_counted_events(region, generation);
            let counted: Vec<_> = counted.filter(|event| event.id == id).collect();
            if counted.is_empty() && !limit.can_hide_event() {
                continue;
            }
            if events.extract_if(.., |event| event.id == id).count() != counted.len() {
                self.ledger.limits.insert(limit);
            }
            events.extend(counted);
        }
        events
    }

    pub fn explain_wrong_max_or_list(&self, generation: Revision) -> Option<Limit> {
        if generation < self.first_unmarked {
            return Some(Limit::MaxOrListAwaitsBuild);
        }
        if self.design == Design::CountEverywhere {
            return None;
        }
        let exempt = self.list_exempt_ids(generation);
        let live = self.ledger.records.iter().filter(|record| record.copy.revision >= generation);
        live.filter(|record| !record.is_destroyed).find_map(|record| {
            self.ledger.list_better_rivals(record).find_map(|Record { copy: rival, .. }| {
                if !self.can_contain(generation, rival) {
                    Some(Limit::WinnerWithoutStore)
                } else if record.has_lost_to_equal_copy && rival.event != record.copy.event {
                    Some(Limit::IndirectLoser)
                } else {
                    exempt.get(&rival.event.id).copied().filter(|limit| limit.can_hide_event())
                }
            })
        })
    }

    /// Says why a lookup that has reached a token may lack the token's event.
    pub fn explain_missing_event(&self, region: RegionId, id: usize) -> Option<Limit> {
        let foreign = self.ledger.list_copies(id).filter(|record| record.copy.log.origin != region);
        if self.design == Design::Retract && foreign.count() > 1 {
            return Some(Limit::RetractionOvertakesWinner);
        }
        self.list_exempt_ids(0).get(&id).copied().filter(|limit| limit.can_hide_event())
    }
}

impl Limit {
    /// The other limits can only make an event count too often.
    fn can_hide_event(self) -> bool {
        self == Self::CopiesAcrossLoadBoundary
    }
}
