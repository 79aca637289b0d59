//! How the entries of a log become totals, and how totals reach other regions.

use crate::{
    cluster::{Cluster, LogEntry, Writer},
    events::{KEYS, LogId, RegionId, Revision},
    ledger::Situation,
    rules::{Design, Rule},
};

impl Cluster {
    pub fn follow(&mut self, region: RegionId, number: usize) {
        if self.design == Design::Retract && self.evacuated == Some(region) {
            return;
        }
        let partition = &mut self.regions[region].partitions[number];
        let log = partition.log_id;
        let offsets = partition.followed..partition.log.len();
        partition.followed = offsets.end;
        for offset in offsets {
            let entry = self.regions[region].partitions[number].log[offset];
            for generation in 0..=entry.revision {
                if !self.generations[generation].load.period.contains(&entry.copy.event.time) {
                    self.count(region, generation, (log, offset), entry);
                }
            }
        }
    }

    /// A new follower starts at an earlier checkpoint.
    pub fn fail_over(&mut self, region: RegionId, number: usize) {
        let partition = &mut self.regions[region].partitions[number];
        partition.followed = partition.followed.saturating_sub(self.random.below(5));
    }

    fn count(
        &mut self,
        region: RegionId,
        generation: Revision,
        (log, offset): (LogId, usize),
        entry: LogEntry,
    ) {
        let event = entry.copy.event;
        let writer = match self.design {
            Design::CountEverywhere => Writer::Local,
            Design::Retract => Writer::Region(region),
        };
        let uses_kafka_offsets = !self.follows(Rule::LogOffsetsInKeys);
        let retracts_from_lists = self.follows(Rule::RetractFromLists);
        let partial = self.regions[region].keys[event.key].entry((generation, writer)).or_default();
        let next_offset = partial.next_offsets.entry(log).or_default();
        if offset < *next_offset {
            return self.ledger.note(Situation::FollowerRepeats);
        }
        *next_offset = offset + 1;
        if entry.is_retraction {
            partial.totals.subtract(event);
            if retracts_from_lists {
                partial.totals.remove_from_list(event);
            }
            if let Some(index) = partial.events.iter().position(|counted| *counted == event) {
                partial.events.swap_remove(index);
            }
            return;
        }
        if uses_kafka_offsets && entry.copy.log == log && entry.copy.kafka_offset.is_some() {
            if entry.copy.kafka_offset <= partial.last_kafka_offset {
                return;
            }
            partial.last_kafka_offset = entry.copy.kafka_offset;
        }
        partial.totals.add(event);
        partial.events.push(event);
    }

    /// Each key has its own link, so totals can be ahead of their chunks or behind them.
    pub fn replicate_totals(&mut self, from: RegionId, to: RegionId, key: usize) {
        let has_old_totals = self.follows(Rule::ReplicateOldTotals);
        let [sender, receiver] =
            self.regions.get_disjoint_mut([from, to]).expect("a link joins two regions");
        for (&(generation, writer), partial) in &sender.keys[key] {
            let is_sent = match writer {
                Writer::BeforeUpgrade(_) => has_old_totals,
                Writer::Region(origin) => origin == from,
                Writer::Local => false,
            };
            if is_sent {
                receiver.keys[key].insert((generation, writer), partial.clone());
            }
        }
    }

    pub fn replicate_all_totals(&mut self) {
        for (from, to) in self.running_pairs() {
            (0..KEYS).for_each(|key| self.replicate_totals(from, to, key));
        }
    }
}
