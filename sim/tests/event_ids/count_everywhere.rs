//! What only design A does: a region counts the events of all regions.
//!
//! This is the design's smallest form, in which only a build replaces a copy that differs from its
//! winner. To correct counts without a build, it would need the retractions of design B too.

use crate::{
    cluster::Cluster,
    events::{Event, EventCopy, RegionId, Revision},
    rules::Rule,
};

impl Cluster {
    /// Merges the claim of another region, and counts its event unless the region has it already.
    pub fn admit(&mut self, region: RegionId, copy: EventCopy) {
        let mut counted = self.list_winners_of_id(region, &copy);
        self.merge_claim(region, copy);
        let winners = self.list_winners_of_id(region, &copy);
        if winners == counted {
            return;
        }
        counted.push(copy.event);
        counted.sort();
        if winners != counted {
            self.log_marker(region);
        } else if self.follows(Rule::AdmitForeignEvents) {
            self.append(region, copy);
        }
    }

    fn list_winners_of_id(&self, region: RegionId, copy: &EventCopy) -> Vec<Event> {
        let partition = &self.regions[region].partitions[copy.log.partition];
        let mut winners: Vec<_> = partition
            .claims
            .iter()
            .filter(|claim| claim.event.id == copy.event.id)
            .filter(|claim| !partition.losers.contains_key(&claim.id))
            .map(|claim| claim.event)
            .collect();
        winners.sort();
        winners
    }

    /// Whether a region's follower has passed the point at which a copy arrived.
    pub fn has_followed_past(&self, region: RegionId, copy: &EventCopy) -> bool {
        let partition = &self.regions[region].partitions[copy.log.partition];
        let is_unresolved = copy.log.origin != region && !self.follows(Rule::TokenNamesLog);
        let arrival = partition.received.get(&copy.id);
        arrival.is_some_and(|log_length| is_unresolved || *log_length <= partition.followed)
    }

    /// The events of all regions that had arrived and had not lost before the cut.
    pub fn select_whole_past(&self, region: RegionId, cut: Revision) -> Vec<Event> {
        let table = &self.regions[region].table;
        let has_lost = |copy: &EventCopy| {
            let lost_at = table.losers.get(&copy.id);
            lost_at.is_some_and(|lost_at| {
                *lost_at < cut || !self.follows(Rule::LoserRowsHaveRevisions)
            })
        };
        let past =
            table.copies.values().filter(|(copy, arrival)| *arrival < cut && !has_lost(copy));
        past.map(|(copy, _)| copy.event).collect()
    }

    /// Replaces a region's state with that of a donor. Totals fit only the donor's logs and ids, so
    /// a real region must keep those logs from being cleaned up while it copies every key.
    pub fn take_state_of(&mut self, donor: RegionId, region: RegionId) {
        self.copy_shards(donor, region);
        self.regions[region].table = self.regions[donor].table.clone();
        self.regions[region].unarchived = self.regions[donor].unarchived.clone();
        for generation in &mut self.generations {
            generation.built.remove(&region);
            if let Some(built) = generation.built.get(&donor) {
                generation.built.insert(region, built.clone());
            }
        }
        if !self.follows(Rule::TransferTotals) {
            self.regions[region].keys = Default::default();
            self.start_build(self.newest_generation().load.clone());
            if self.scenario.can_rebuild() {
                self.first_undamaged = self.generations.len() - 1;
            }
        }
    }
}
