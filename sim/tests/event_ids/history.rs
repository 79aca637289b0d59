//! The stream's table, and the builds and loads that use it.

use crate::{
    cluster::{Cluster, Generation, MAX_LATE},
    events::{Event, EventCopy, Load, RegionId, Time, Totals},
    ledger::Situation,
    rules::{Design, Rule},
};

impl Cluster {
    pub fn archive(&mut self, id: RegionId) {
        let complete_before = self.expired_before(id);
        let region = &mut self.regions[id];
        let rows = std::mem::take(&mut region.unarchived);
        if !self.scenario.has_store(id) {
            return;
        }
        for (copy, row) in rows.copies {
            region.table.copies.entry(copy).or_insert(row);
        }
        for (copy, revision) in rows.losers {
            region.table.losers.entry(copy).or_insert(revision);
        }
        region.table.complete_before = complete_before;
    }

    /// The copies in a region's table that count.
    pub fn read_table(&self, region: RegionId) -> Vec<EventCopy> {
        let table = &self.regions[region].table;
        let copies = || table.copies.values().map(|(copy, _)| copy);
        let has_lost = |copy: &EventCopy| {
            if self.follows(Rule::SelectByLoserRows) {
                return table.losers.contains_key(&copy.id);
            }
            copies().any(|other| other.accepted_at < copy.accepted_at && other.conflicts_with(copy))
        };
        copies().filter(|copy| !has_lost(copy)).copied().collect()
    }

    /// Asks for a build in which all copies that the region has now are past events.
    pub fn log_marker(&mut self, region: RegionId) {
        if self.follows(Rule::BuildIfCopiesDiffer) {
            self.first_unmarked = self.first_unmarked.max(self.regions[region].revision + 1);
        }
    }

    pub fn newest_generation(&self) -> &Generation {
        self.generations.last().expect("a view starts with one generation")
    }

    /// Starts a build for a marker, a changed definition, a load, or the undo of a load.
    pub fn start_next_build(&mut self) {
        self.finish_build();
        if !self.newest_generation().is_finished {
            return;
        }
        let load = match self.random.below(4) {
            0 if self.scenario.can_rebuild() => self.append_load(),
            1 => Load::default(),
            _ => self.newest_generation().load.clone(),
        };
        self.start_build(load);
    }

    pub fn start_build(&mut self, load: Load) {
        let heir = self.newest_generation().heir;
        self.generations.push(Generation { load, heir, ..Generation::default() });
    }

    /// Loads a recent period from a warehouse, which has its own copies of most produced events.
    fn append_load(&mut self) -> Load {
        let end = self.now - self.random.below(MAX_LATE as usize) as Time;
        let mut load = Load { period: end - MAX_LATE..end, ..Load::default() };
        for index in 0..self.ledger.produced.len() {
            let event = self.vary(self.ledger.produced[index]);
            if load.period.contains(&event.time) && !self.random.one_in(4) {
                load.sent.push(event);
            }
        }
        let partitions = &self.regions[self.running[0]].partitions;
        for &event in &load.sent {
            let mut claims = partitions.iter().flat_map(|partition| &partition.claims);
            let is_live = claims.any(|claim| claim.event.id == event.id);
            let is_repeated = load.appended.iter().any(|appended| appended.id == event.id);
            if is_live {
                self.ledger.note(Situation::LoadHasLiveId);
            }
            if is_repeated {
                self.ledger.note(Situation::LoadHasIdTwice);
            }
            let is_skipped = (is_repeated && self.follows(Rule::LoadChecksIds))
                || (is_live && !self.follows(Rule::LoadHasOwnIds));
            if !is_skipped {
                load.appended.push(event);
            }
        }
        load
    }

    /// Computes a region's share of the newest generation. Without an object store, it is empty.
    pub fn build(&mut self, region: RegionId) {
        let cut = self.generations.len() - 1;
        let generation = &self.generations[cut];
        if generation.is_finished
            || generation.built.contains_key(&region)
            || self.regions[region].revision < cut
        {
            return;
        }
        if self.design == Design::Retract
            && self.follows(Rule::BuildWhenSettled)
            && !self.is_past_settled(region)
        {
            return;
        }
        self.archive(region);
        let mut past: Vec<Event> = match self.design {
            Design::CountEverywhere => self.select_whole_past(region, cut),
            Design::Retract => self.select_own_past(region, cut),
        };
        let generation = &mut self.generations[cut];
        past.retain(|event| !generation.load.period.contains(&event.time));
        generation.built.insert(region, Totals::by_key(past));
    }

    /// The registry finishes a build when it has the shares of all regions.
    pub fn finish_build(&mut self) {
        let generation = self.generations.last_mut().expect("a view starts with one generation");
        generation.is_finished |=
            self.members.iter().all(|member| generation.built.contains_key(member));
    }
}
