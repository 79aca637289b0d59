//! The stream's table, and the builds and loads that use it.

use crate::{
    cluster::{Cluster, Generation},
    events::{CopyId, Event, EventCopy, Load, LogId, MAX_LATE, RegionId, Time},
    ledger::Situation,
    rules::{Design, Rule},
};

/// The ledger's copies have smaller ids.
const FIRST_LOADED_COPY: CopyId = 1 << 20;

impl Cluster {
    pub fn archive(&mut self, id: RegionId) {
        let region = &mut self.regions[id];
        let rows = std::mem::take(&mut region.unarchived);
        if !self.scenario.has_store(id) {
            return;
        }
        for (copy, row) in rows {
            region.table.entry(copy).or_insert(row);
        }
    }

    /// The winners among the selected copies in the tables of some regions, and those of a load.
    pub fn read_tables(
        &self,
        regions: &[RegionId],
        load: &Load,
        is_selected: impl Fn(&EventCopy) -> bool,
    ) -> Vec<EventCopy> {
        let is_hidden = |copy: &EventCopy| {
            copy.id < FIRST_LOADED_COPY && load.period.contains(&copy.event.time)
        };
        let rows = regions.iter().flat_map(|region| self.regions[*region].table.values());
        let live = rows.map(|(copy, _)| copy);
        let mut copies: Vec<_> = live.chain(&load.copies).copied().filter(is_selected).collect();
        if self.follows(Rule::HiddenEventsAreNoRivals) {
            copies.retain(|copy| !is_hidden(copy));
        }
        copies.sort_by_key(|copy| (copy.event.id, copy.rank(), copy.id));
        copies.dedup_by_key(|copy| copy.id);
        let mut previous: Option<Event> = None;
        copies.retain(|copy| {
            let has_lost =
                previous.replace(copy.event).is_some_and(|rival| rival.is_rival_of(&copy.event));
            !(is_hidden(copy) || has_lost && self.follows(Rule::SelectById))
        });
        copies
    }

    /// Asks for a build in which all copies that the region has now are past events.
    pub fn mark_leftovers(&mut self, region: RegionId) {
        self.first_unmarked = self.first_unmarked.max(self.regions[region].revision + 1);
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
        let origin = self.running[0];
        for index in 0..self.ledger.produced.len() {
            let event = self.vary(self.ledger.produced[index]);
            if !load.period.contains(&event.time) || self.random.one_in(4) {
                continue;
            }
            if load.copies.iter().any(|copy| copy.event.id == event.id) {
                self.ledger.note(Situation::LoadHasIdTwice);
            }
            if self.ledger.list_copies(event.id).next().is_some() {
                self.ledger.note(Situation::LoadHasLiveId);
            }
            load.copies.push(EventCopy {
                id: FIRST_LOADED_COPY + index,
                event,
                log: LogId { origin, ..LogId::default() },
                offset: index,
                kafka_offset: None,
                accepted_at: self.clock(origin),
                revision: 0,
            });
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
            || self.regions[region].owes_recovery
        {
            return;
        }
        if self.design == Design::Retract && !self.wait_for_rivals(region) {
            return;
        }
        self.archive(region);
        let past = match self.design {
            Design::CountEverywhere => self.select_whole_past(region, cut),
            Design::Retract => self.select_own_past(region, cut),
        };
        self.generations[cut].built.insert(region, past);
    }

    /// The registry finishes a build when it has the shares of all regions.
    pub fn finish_build(&mut self) {
        let generation = self.generations.last_mut().expect("a view starts with one generation");
        generation.is_finished |=
            self.members.iter().all(|member| generation.built.contains_key(member));
    }
}
