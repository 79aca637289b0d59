//! What only design B does: a region takes its own losers back.

use crate::{
    cluster::{Cluster, IdRow, LogEntry, Retraction, Writer},
    events::{Event, EventCopy, RegionId, Revision},
    ledger::{Limit, Situation},
    rules::Rule,
};

impl Cluster {
    /// Retracts a copy whose id has lost its row, if the copy is the region's own.
    pub fn handle_lost_copy(&mut self, region: RegionId, mut lost: IdRow, winner: EventCopy) {
        let loser = lost.copy;
        if loser.log.origin != region || winner.log.origin == region {
            return;
        }
        let partition = &mut self.regions[region].partitions[loser.log.partition];
        let has_chunk = loser.log == partition.log_id && partition.chunks.contains_key(&loser.id);
        let is_evacuated = self.evacuated == Some(region);
        if !lost.has_place || !has_chunk || is_evacuated {
            if self.follows(Rule::BuildIfNotRetracted) {
                self.mark_leftovers(region);
                if !lost.has_place {
                    let last_generation = self.regions[region].revision.max(winner.revision);
                    self.exempt(loser.event.id, Limit::RecoveredIdAwaitsBuild, last_generation);
                }
            }
            return;
        }
        partition.retractions.push_back(Retraction { loser, winner });
        // The marker and the winner's id are in the next entry. If a failover loses it, the winner
        // arrives again.
        if self.random.one_in(50) {
            self.ledger.note(Situation::FailoverDuringRetraction);
            lost.has_place = !self.follows(Rule::RetractOnce);
            return self.handle_lost_copy(region, lost, winner);
        }
        if loser.event == winner.event {
            self.ledger.records[loser.id].has_lost_to_equal_copy = true;
        } else if self.follows(Rule::BuildIfCopiesDiffer) {
            self.mark_leftovers(region);
        }
    }

    /// Hands the due retractions to the follower. They enter its log here, so they follow their
    /// copies, for which a real follower waits.
    pub fn subtract_losers(&mut self, region: RegionId, number: usize) {
        while self.evacuated != Some(region)
            && let Some(&Retraction { loser, winner }) =
                self.regions[region].partitions[number].retractions.front()
        {
            if self.follows(Rule::RetractAfterWinnerCounts) && self.awaits_totals(region, &winner) {
                return self.ledger.note(Situation::IdOvertakesTotals);
            }
            let current = self.regions[region].revision;
            self.ledger.note(Situation::Retraction);
            if loser.revision < current {
                self.ledger.note(Situation::RetractionAfterCut);
            }
            let revision =
                if self.follows(Rule::RetractionKeepsRevision) { loser.revision } else { current };
            let partition = &mut self.regions[region].partitions[number];
            partition.retractions.pop_front();
            partition.log.push(LogEntry { copy: loser, revision, is_retraction: true });
        }
    }

    /// A real region gives up on a checkpoint after a minute. The model gives up only if the
    /// winner will never be counted.
    fn awaits_totals(&self, region: RegionId, winner: &EventCopy) -> bool {
        let origin = winner.log.origin;
        self.members.contains(&origin)
            && self.regions[origin].partitions[winner.log.partition].log_id == winner.log
            && (self.evacuated != Some(origin) || self.has_totals_with(origin, winner))
            && !self.has_totals_with(region, winner)
    }

    /// Whether a region's replica of the totals includes a copy. A real region learns this from the
    /// origin's checkpoint and from its own staleness.
    pub fn has_totals_with(&self, region: RegionId, copy: &EventCopy) -> bool {
        let partials = &self.regions[region].keys[copy.event.key];
        let partial = partials.get(&(0, Writer::Region(copy.log.origin)));
        let next_offset = partial.and_then(|partial| partial.next_offsets.get(&copy.log));
        next_offset.is_some_and(|next_offset| copy.offset < *next_offset)
    }

    /// Returns whether the region has every copy that can beat one of its past events.
    pub fn wait_for_rivals(&mut self, region: RegionId) -> bool {
        let complete_before = self.complete_everywhere_before();
        let waits_for_past = self.follows(Rule::BuildWaitsForPast);
        let waits_for_rivals = self.follows(Rule::BuildWaitsForRivals);
        let region = &mut self.regions[region];
        if waits_for_past && complete_before <= region.barrier {
            return false;
        }
        let confirmed_at = *region.past_confirmed_at.get_or_insert(self.now);
        !waits_for_rivals || confirmed_at < complete_before
    }

    /// The copy's origin, or the heir of a removed region.
    pub fn find_builder(&self, generation: Revision, copy: &EventCopy) -> RegionId {
        match self.generations[generation].heir {
            Some((removed, heir)) if removed == copy.log.origin => heir,
            _ => copy.log.origin,
        }
    }

    /// The past events that a region builds, unless they lose to any event that it can read.
    pub fn select_own_past(&self, region: RegionId, cut: Revision) -> Vec<Event> {
        let is_own = |copy: &EventCopy| self.find_builder(cut, copy) == region;
        let is_rival = |copy: &EventCopy| {
            (is_own(copy) || self.follows(Rule::RivalsOfAllOrigins))
                && (copy.revision < cut || self.follows(Rule::RivalsAfterCut))
        };
        let reads_all = self.first_undamaged > 0
            && self.scenario.has_store(region)
            && self.follows(Rule::ReadAllTablesAfterDamage);
        let tables = if reads_all { &self.members[..] } else { &[region] };
        let winners = self.read_tables(tables, &self.generations[cut].load, is_rival).into_iter();
        winners.filter(|copy| is_own(copy) && copy.revision < cut).map(|copy| copy.event).collect()
    }
}
