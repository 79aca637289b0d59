//! Injects faults: failovers, pauses, partitions, clock jumps, transport outages and data loss.

use super::{
    region::AppliedPrefix,
    rows::stream_position,
    simulation::{LinkSimulation, LinkSimulationAction, LinkSimulationBug, RunFocus},
};
use proto::{id::Incarnation, token::StreamPosition};

impl LinkSimulation {
    pub fn inject_fault(&mut self) {
        if self.faults_ended {
            return;
        }
        if self.focus == RunFocus::LossBeforeRegionCopy {
            return self.inject_loss_before_region_copy();
        }
        let region = self.rng.index(self.regions.len());
        let kind = match self.focus {
            RunFocus::DataLoss if self.rng.chance_per_mille(600) => [3, 7, 9][self.rng.index(3)],
            RunFocus::DataLoss | RunFocus::AllFaults | RunFocus::LossBeforeRegionCopy => {
                self.rng.between(0, 9)
            }
        };
        match kind {
            0 | 1 => self.replace_primary(region),
            2 => self.pause_primary(region),
            3 | 4 => self.partition(region),
            5 => self.jump_clock(region),
            6 => self.stop_topic(region),
            7 => self.delete_old_records(region),
            8 => self.recreate_topic(region),
            _ => self.lose_log_tail(region),
        }
        let interval = self.fault_rates.fault_interval;
        let delay = self.rng.between(interval / 4, interval * 2);
        self.schedule(delay, LinkSimulationAction::InjectFault);
    }

    /// Injects a fixed sequence of faults. Messages are still lost, repeated and delayed at random.
    fn inject_loss_before_region_copy(&mut self) {
        if !self.partitioned_until.contains_key(&(2, 0)) {
            self.partitioned_until.insert((2, 0), self.now + 40_000_000);
            return self.schedule(3_000_000, LinkSimulationAction::InjectFault);
        }
        self.partitioned_until.insert((1, 0), self.now + 8_000_000);
        self.lose_log_tail(0);
        // No further writes, so that later writes cannot hide the loss.
        self.fault_rates.write_interval = 100_000_000;
        for region in &mut self.regions {
            let end = region.topic.end();
            region.topic.drop_before(end);
        }
    }

    /// Replaces the primary. The old one has stopped, is paused, or continues without knowing.
    fn replace_primary(&mut self, region: usize) {
        let now = self.now;
        let old_primary = self.rng.between(0, 2);
        let pause = self.rng.between(100_000, 8_000_000);
        let own_region = &mut self.regions[region];
        let Some(mut primary) = own_region.primary.take() else {
            return;
        };
        own_region.epoch += 1;
        own_region.replaced = match old_primary {
            0 => None,
            1 => Some(primary),
            _ => {
                primary.paused_until = now + pause;
                Some(primary)
            }
        };
        self.truncate_uncommitted(region);
        let delay = self.rng.between(20_000, 2_000_000);
        self.schedule(delay, LinkSimulationAction::Promote(region));
    }

    /// Truncates a random part of the uncommitted entries, which the new primary may lack.
    fn truncate_uncommitted(&mut self, region: usize) {
        let committed = self.regions[region].committed;
        let length = self.regions[region].log.len();
        let retained = self.rng.between(committed as u64, length as u64) as usize;
        if retained == length {
            return;
        }
        self.record_state("log tail truncated");
        let watermarks = self.regions[region].appended.watermarks.clone();
        self.regions[region].truncate(retained);
        self.reset_oracle(region);
        if self.bug == LinkSimulationBug::WatermarkLoggedSeparately {
            self.regions[region].appended.watermarks = watermarks;
        }
    }

    fn reset_oracle(&mut self, region: usize) {
        let own_region = &self.regions[region];
        let id = own_region.id;
        let log = &own_region.log;
        self.oracle.record_truncation(id, |origin, position| {
            log.iter().any(|entry| {
                matches!(entry, super::region::RegionLogEntry::Remote { origin: entry_origin, watermark, .. }
                    if *entry_origin == origin && watermark.stream_position == position)
            })
        });
    }

    /// Simulates that no in-sync replica remains and an operator accepts the loss of acknowledged
    /// entries.
    fn lose_log_tail(&mut self, region: usize) {
        if !self.fault_rates.loses_log_entries {
            return;
        }
        self.replace_primary(region);
        // Now and then no replica has any of the log.
        let lost = match self.rng.between(1, 12) {
            12 => usize::MAX,
            count => count as usize,
        };
        let own_region = &mut self.regions[region];
        if own_region.primary.is_some() {
            return;
        }
        let retained = own_region.log.len().min(own_region.committed).saturating_sub(lost);
        own_region.truncate(retained);
        own_region.visible = AppliedPrefix::from_log(&own_region.log[..own_region.committed]);
        if self.bug != LinkSimulationBug::SequenceReused {
            own_region.incarnation = Incarnation(own_region.incarnation.0 + 1);
            own_region.needs_recovery = true;
        }
        // The lost entries may have been shipped, but they will never be shipped again.
        let head = own_region.appended.last_position();
        if own_region.shared_position > head
            && own_region.shared_position.incarnation == head.incarnation
        {
            own_region.shared_position = head;
        } else if own_region.shared_position > head {
            own_region.shared_position = last_own_position(own_region, head);
        }
        self.record_state("log lost");
        self.reset_oracle(region);
    }

    fn pause_primary(&mut self, region: usize) {
        let span = self.rng.between(100_000, 5_000_000);
        let now = self.now;
        if let Some(primary) = self.regions[region].primary.as_mut() {
            primary.paused_until = now + span;
        }
    }

    fn partition(&mut self, region: usize) {
        let span = self.rng.between(200_000, 15_000_000);
        let until = self.now + span;
        for other in 0..self.regions.len() {
            if self.rng.chance_per_mille(600) {
                self.partitioned_until.insert((region, other), until);
            }
            if self.rng.chance_per_mille(300) {
                self.partitioned_until.insert((other, region), until);
            }
        }
    }

    fn jump_clock(&mut self, region: usize) {
        let offset = self.rng.between(0, 20_000) as i64 - 10_000;
        self.regions[region].wall_offset_millis = offset;
        self.record_state("clock jumped");
    }

    fn stop_topic(&mut self, region: usize) {
        let span = self.rng.between(500_000, 8_000_000);
        self.regions[region].topic_down_until = self.now + span;
    }

    fn delete_old_records(&mut self, region: usize) {
        let topic = &mut self.regions[region].topic;
        let position = self.rng.between(topic.start, topic.end());
        topic.drop_before(position);
    }

    fn recreate_topic(&mut self, region: usize) {
        if self.rng.chance_per_mille(500) {
            self.regions[region].topic.recreate();
            self.record_state("topic recreated");
        }
    }
}

/// The position of the last own entry in the log.
fn last_own_position(
    own_region: &super::region::LinkModelRegion,
    head: StreamPosition,
) -> StreamPosition {
    let entries =
        own_region.log.iter().rev().filter_map(|region_log_entry| match region_log_entry {
            super::region::RegionLogEntry::Own { entry, .. } => Some(stream_position(entry)),
            _ => None,
        });
    entries.into_iter().next().unwrap_or(head)
}
