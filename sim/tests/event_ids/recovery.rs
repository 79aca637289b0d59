//! Joins, evacuations, lost regions, data losses and restores. The regions copy their rows in one
//! step, because other simulations cover how they do that.

use crate::{
    cluster::{Cluster, IdRow, JOINER, Link, Message, PARTITIONS, Partition, Region, Table},
    events::{EventCopy, LogId, RegionId},
    ledger::Situation,
    rules::{Design, Rule},
};

impl Cluster {
    pub fn start_logs(&mut self, origin: RegionId) {
        let incarnation = self.now as usize;
        for (number, partition) in self.regions[origin].partitions.iter_mut().enumerate() {
            partition.log_id = LogId { origin, partition: number, incarnation };
            partition.log.clear();
            partition.followed = 0;
        }
    }

    pub fn join(&mut self) {
        self.ledger.note(Situation::Join);
        let donor = self.running[0];
        self.members.push(JOINER);
        self.running.push(JOINER);
        match self.design {
            Design::CountEverywhere => self.take_state_of(donor, JOINER),
            Design::Retract => {
                self.copy_shards(donor, JOINER);
                self.start_logs(JOINER);
                self.note_gaps_in_table(JOINER, |record| record.has_reached[JOINER]);
            }
        }
        for partition in self.regions.iter_mut().flat_map(|region| &mut region.partitions) {
            partition.links[JOINER].closed = self.now;
        }
        self.read_registry(JOINER);
    }

    /// Gives a region the donor's rows and the positions of its links, but not its table.
    pub fn copy_shards(&mut self, donor: RegionId, region: RegionId) {
        let mut copy = self.regions[donor].clone();
        copy.table = Table::default();
        copy.unarchived = Table::default();
        copy.owes_recovery = false;
        for partition in &mut copy.partitions {
            partition.links[donor] = Link { position: partition.outbox.len(), closed: self.now };
            partition.retractions.clear();
            partition.outbox.clear();
        }
        self.regions[region] = copy;
        self.ledger.copy_arrivals(donor, region);
        if self.design == Design::CountEverywhere {
            // The follower finishes the donor's log before the region starts its own.
            (0..PARTITIONS).for_each(|number| self.follow(region, number));
            self.start_logs(region);
            for partition in &mut self.regions[region].partitions {
                partition.received.values_mut().for_each(|log_length| *log_length = 0);
            }
        }
    }

    pub fn evacuate(&mut self, region: RegionId) {
        self.ledger.note(Situation::Evacuation);
        self.evacuated = Some(region);
        if self.design == Design::Retract && self.follows(Rule::BuildAfterEvacuation) {
            self.replace_damaged_generations();
        }
    }

    /// The survivors exchange the chunks of a lost region. In design B, an heir builds its events.
    pub fn decommission(&mut self, lost: RegionId) {
        self.ledger.note(Situation::LostRegion);
        self.members.retain(|member| *member != lost);
        self.ledger.forget_copies_unknown_to(&self.members, &[]);
        if self.ledger.has_undecided_loser_of(lost) {
            self.ledger.note(Situation::LoserLostBeforeRetracting);
        }
        self.exchange_chunks(&[]);
        if self.design == Design::Retract {
            self.replace_damaged_generations();
            let heir = Some((lost, self.members[0]));
            self.generations.last_mut().expect("a build has started").heir = heir;
        }
    }

    pub fn lose_data(&mut self, region: RegionId) {
        self.ledger.note(Situation::DataLoss);
        let archived = self.wipe_stream(&[region]);
        self.regions[region].keys = Default::default();
        self.running.retain(|running| *running != region);
        self.exchange_chunks(&archived);
        let donors = self.running.clone();
        self.running = self.members.clone();
        match self.design {
            Design::CountEverywhere => self.take_state_of(donors[0], region),
            Design::Retract => {
                donors.iter().for_each(|donor| self.fetch_rows(*donor, region));
                self.owe_recoveries(&[region]);
            }
        }
        self.read_registry(region);
    }

    pub fn restore(&mut self) {
        self.ledger.note(Situation::Restore);
        let members = self.members.clone();
        let archived = self.wipe_stream(&members);
        self.exchange_chunks(&archived);
        match self.design {
            Design::CountEverywhere => self.replace_damaged_generations(),
            Design::Retract => self.owe_recoveries(&members),
        }
        members.iter().for_each(|region| self.read_registry(*region));
    }

    /// The damaged regions accept events again before they have recovered.
    fn owe_recoveries(&mut self, damaged: &[RegionId]) {
        self.first_undamaged = self.generations.len();
        damaged.iter().for_each(|region| self.regions[*region].owes_recovery = true);
        for region in self.members.clone() {
            self.note_gaps_in_table(region, |_| true);
        }
    }

    /// Writes the table's recent ids back without a place, and then starts a build.
    pub fn recover(&mut self, region: RegionId) {
        if !std::mem::take(&mut self.regions[region].owes_recovery) {
            return;
        }
        self.archive(region);
        let dropped_before = self.dropped_before(region);
        let restores_ids = self.follows(Rule::RecoverIds);
        let Region { table, partitions, .. } = &mut self.regions[region];
        for &(mut copy, _) in table.values().filter(|(copy, _)| copy.event.time >= dropped_before) {
            let partition = &mut partitions[copy.log.partition];
            if restores_ids && !partition.ids.contains_key(&copy.event.id) {
                copy.log.origin = region;
                let row = IdRow { copy, has_place: false };
                partition.ids.insert(copy.event.id, row);
                partition.outbox.push(Message::Id(row));
                self.ledger.note(Situation::IdRecovered);
            }
        }
        self.replace_damaged_generations();
    }

    /// Empties the stream's shards in some regions. Returns the copies in their tables that are
    /// sent again, which only design A does.
    fn wipe_stream(&mut self, damaged: &[RegionId]) -> Vec<EventCopy> {
        let intact: Vec<_> =
            self.members.iter().copied().filter(|member| !damaged.contains(member)).collect();
        let rows = damaged.iter().flat_map(|region| self.regions[*region].table.values());
        let mut archived: Vec<_> = rows.map(|(copy, _)| *copy).collect();
        self.ledger.forget_copies_unknown_to(&intact, &archived);
        if self.design == Design::Retract || !self.follows(Rule::ResendFromTable) {
            archived.clear();
        }
        for &id in damaged {
            let region = &mut self.regions[id];
            region.partitions = Default::default();
            region.unarchived = Table::default();
            self.start_logs(id);
            for partition in self.regions.iter_mut().flat_map(|region| &mut region.partitions) {
                partition.links[id] = Link::default();
            }
        }
        archived
    }

    /// Sends every chunk that a running region has, and the `archived` ones, to all of them.
    fn exchange_chunks(&mut self, archived: &[EventCopy]) {
        self.replicate_all_messages();
        let partitions = self.running.iter().flat_map(|region| &self.regions[*region].partitions);
        let chunks = partitions.flat_map(|partition| partition.chunks.values());
        let copies: Vec<_> = chunks.chain(archived).copied().collect();
        for region in self.running.clone() {
            copies.iter().for_each(|copy| self.receive(region, *copy));
        }
    }

    /// Merges a donor's rows into those of a region that has lost its own.
    fn fetch_rows(&mut self, donor: RegionId, region: RegionId) {
        let Region { partitions, keys, .. } = self.regions[donor].clone();
        for (number, partition) in partitions.into_iter().enumerate() {
            let Partition { chunks, ids, received, outbox, .. } = partition;
            chunks.into_values().for_each(|copy| self.receive(region, copy));
            for row in ids.into_values() {
                self.merge_id(region, row);
            }
            let partition = &mut self.regions[region].partitions[number];
            partition.received.extend(received);
            partition.links[donor].position = outbox.len();
        }
        for (key, partials) in keys.into_iter().enumerate() {
            self.regions[region].keys[key].extend(partials);
        }
    }

    fn replace_damaged_generations(&mut self) {
        self.first_undamaged = self.generations.len();
        self.start_build(self.newest_generation().load.clone());
    }
}
