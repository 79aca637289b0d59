//! What only design B does: a region takes its own losers back.

use crate::{
    cluster::{Cluster, LogEntry, PARTITIONS, Writer},
    events::{Event, EventCopy, RegionId, Revision, Time},
    ledger::Situation,
    rules::{Design, Rule},
};

impl Cluster {
    /// The losers of an earlier log need no retraction, because a build follows its data loss.
    pub fn retract_losers(&mut self, region: RegionId, number: usize) {
        if self.design != Design::Retract {
            return;
        }
        let partition = &self.regions[region].partitions[number];
        let pending: Vec<_> = partition
            .losers
            .iter()
            .filter(|(_, row)| !row.is_done)
            .filter_map(|(loser, row)| Some((*partition.chunks.get(loser)?, row.winner)))
            .filter(|(loser, _)| loser.log == partition.log_id)
            .collect();
        for (loser, winner) in pending {
            if self.follows(Rule::RetractAfterWinnerCounts)
                && !self.has_totals_with(region, &winner)
            {
                self.ledger.note(Situation::ClaimOvertakesTotals);
                // If the winner's totals are lost, the loser counts in its place until the build.
                let is_done = self.has_log_ended(&winner);
                let losers = &mut self.regions[region].partitions[number].losers;
                losers.entry(loser.id).and_modify(|row| row.is_done = is_done);
                continue;
            }
            let current = self.regions[region].revision;
            self.ledger.note(Situation::Retraction);
            if loser.revision < current {
                self.ledger.note(Situation::RetractionAfterCut);
            }
            let revision =
                if self.follows(Rule::RetractionKeepsRevision) { loser.revision } else { current };
            let is_done = self.follows(Rule::RetractOnce) || !self.random.one_in(4);
            let partition = &mut self.regions[region].partitions[number];
            partition.log.push(LogEntry { copy: loser, revision, is_retraction: true });
            partition.losers.entry(loser.id).and_modify(|row| row.is_done = is_done);
        }
    }

    /// Whether a region's replica of the totals includes a copy. A real region would learn this
    /// from the origin's follower checkpoint and its token.
    pub fn has_totals_with(&self, region: RegionId, copy: &EventCopy) -> bool {
        let partials = &self.regions[region].keys[copy.event.key];
        let partial = partials.get(&(0, Writer::Region(copy.log.origin)));
        let next_offset = partial.and_then(|partial| partial.next_offsets.get(&copy.log));
        next_offset.is_some_and(|next_offset| copy.offset < *next_offset)
    }

    fn has_log_ended(&self, copy: &EventCopy) -> bool {
        !self.members.contains(&copy.log.origin)
            || self.regions[copy.log.origin].partitions[copy.log.partition].log_id != copy.log
    }

    /// Whether no copy that was accepted before a time can arrive any more.
    fn is_settled(&self, region: RegionId, number: usize, time: Time) -> bool {
        let links = &self.regions[region].partitions[number].links;
        self.members.iter().all(|&member| member == region || links[member].closed >= time)
    }

    /// Whether the region's own chunk may yet lose, or its loser row is not retracted and archived.
    pub fn may_need_retraction(&self, region: RegionId, copy: &EventCopy) -> bool {
        let number = copy.log.partition;
        let row = self.regions[region].partitions[number].losers.get(&copy.id);
        row.is_some_and(|row| !row.is_done)
            || (self.follows(Rule::KeepChunkUntilLoserArchived)
                && self.regions[region].unarchived.losers.contains_key(&copy.id))
            || (self.follows(Rule::KeepChunkUntilSettled)
                && !self.is_settled(region, number, copy.accepted_at))
    }

    pub fn is_past_settled(&self, region: RegionId) -> bool {
        let barrier = self.regions[region].barrier;
        (0..PARTITIONS).all(|number| self.is_settled(region, number, barrier))
    }

    /// The past events of the region itself, and of a removed region whose heir it is.
    pub fn select_own_past(&self, region: RegionId, cut: Revision) -> Vec<Event> {
        let heir = self.generations[cut].heir;
        let is_own = |origin| origin == region || heir == Some((origin, region));
        let winners = self.read_table(region).into_iter();
        let past = winners.filter(|copy| is_own(copy.log.origin) && copy.revision < cut);
        past.map(|copy| copy.event).collect()
    }
}
