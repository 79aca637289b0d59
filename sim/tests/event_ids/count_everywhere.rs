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
    /// Counts the event of another region, whose id has met no rival.
    pub fn admit(&mut self, region: RegionId, copy: EventCopy) {
        if self.follows(Rule::AdmitForeignEvents) {
            self.append(region, copy);
        }
    }

    /// The region has counted the loser, which can stand for an equal winner.
    pub fn replace_copy(&mut self, region: RegionId, loser: EventCopy, winner: EventCopy) {
        if loser.event != winner.event && self.follows(Rule::BuildIfCopiesDiffer) {
            self.mark_leftovers(region);
        }
    }

    /// Whether a region's follower has passed the point at which a copy arrived.
    pub fn has_followed_past(&self, region: RegionId, copy: &EventCopy) -> bool {
        let partition = &self.regions[region].partitions[copy.log.partition];
        let is_unresolved = copy.log.origin != region && !self.follows(Rule::TokenNamesLog);
        let arrival = partition.received.get(&copy.id);
        arrival.is_some_and(|log_length| is_unresolved || *log_length <= partition.followed)
    }

    /// The winners among the events of all regions that had arrived before the cut.
    pub fn select_whole_past(&self, region: RegionId, cut: Revision) -> Vec<Event> {
        let table = &self.regions[region].table;
        let is_past = |copy: &EventCopy| table.get(&copy.id).is_none_or(|(_, at)| *at < cut);
        let is_rival = |copy: &EventCopy| is_past(copy) || !self.follows(Rule::RivalsEndAtCut);
        let winners = self.read_tables(&[region], &self.generations[cut].load, is_rival);
        winners.into_iter().filter(is_past).map(|copy| copy.event).collect()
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
