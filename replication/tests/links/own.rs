//! A region's own log: writes, commits, and the events that a commit causes.

use super::{
    region::{RegionLogEntry, is_write},
    rows::{WrittenRow, own_entry, stream_position, version},
    simulation::{LinkSimulation, LinkSimulationAction, LinkSimulationBug, RunFocus},
};
use proto::{
    entry::EntryKind,
    hlc::Hlc,
    id::{RegionId, Sequence},
    token::StreamPosition,
};
use replication::link::{LinkEvent, OutboxEvent};

impl LinkSimulation {
    pub fn write(&mut self, region: usize) {
        let interval = self.fault_rates.write_interval;
        if self.faults_ended {
            return;
        }
        if self.has_active_primary(region) {
            let keys = if self.focus == RunFocus::LossBeforeRegionCopy { 30 } else { 4 };
            let key = self.rng.index(keys) as u8;
            let event_time = self.now / 1_000_000 + self.rng.between(0, 2);
            self.append_own_entry(region, EntryKind::Rows, Some((key, event_time, None)));
        }
        let delay = self.rng.between(interval / 4, interval * 2);
        self.schedule(delay, LinkSimulationAction::Write(region));
    }

    /// Appends the next entry of the region's own stream, after a *start* entry if the incarnation
    /// has none yet.
    pub fn append_own_entry(
        &mut self,
        region: usize,
        kind: EntryKind,
        row: Option<(u8, u64, Option<Hlc>)>,
    ) {
        let now = self.now;
        let own_region = &mut self.regions[region];
        let id = own_region.id;
        let incarnation = own_region.incarnation;
        if own_region.appended.last_position().incarnation != incarnation {
            let ended_incarnations = own_region.ended_incarnations();
            let first = StreamPosition { incarnation, sequence: Sequence(1) };
            let hlc = own_region.next_timestamp(now);
            let entry = own_entry(id, EntryKind::Start, first, hlc, &ended_incarnations, None);
            let parent = ended_incarnations.last().map_or_else(
                StreamPosition::default,
                |ended_incarnation| StreamPosition {
                    incarnation: ended_incarnation.incarnation,
                    sequence: ended_incarnation.last_sequence,
                },
            );
            self.oracle.record_incarnation(id, incarnation, parent);
            own_region.push(RegionLogEntry::Own { entry, row: None });
        }
        let next = StreamPosition {
            incarnation,
            sequence: own_region.appended.last_position().sequence.next(),
        };
        let hlc = own_region.next_timestamp(now);
        let written: WrittenRow = row.map(|(key, event_time, write_time)| {
            (key, version(event_time, write_time.unwrap_or(hlc), id))
        });
        let entry = own_entry(id, kind, next, hlc, &[], written);
        if self.rng.chance_per_mille(self.fault_rates.unknown) {
            let until = self.now + self.rng.between(100_000, 4_000_000);
            self.schema_unknown_until.insert((id, next), until);
        }
        let shipped_early =
            (self.bug == LinkSimulationBug::ShippedBeforeCommit).then(|| entry.clone());
        self.regions[region].push(RegionLogEntry::Own { entry, row: written });
        self.schedule_commit(region);
        if let (Some(entry), Some(process_run)) = (shipped_early, self.current_process_run(region))
        {
            self.send_entry(region, process_run, 1, &entry);
        }
    }

    pub fn schedule_commit(&mut self, region: usize) {
        let epoch = self.regions[region].epoch;
        let length = self.regions[region].log.len();
        let is_slow = self.rng.chance_per_mille(self.fault_rates.slow_commit);
        let delay =
            if is_slow { self.rng.between(20_000, 900_000) } else { self.rng.between(300, 6_000) };
        self.schedule(delay, LinkSimulationAction::Commit { region, epoch, length });
    }

    /// Commits the entries that all in-sync replicas of the newest epoch have. Their writes are
    /// acknowledged.
    pub fn commit(&mut self, region: usize, epoch: u32, length: usize) -> Result<(), String> {
        if self.regions[region].epoch != epoch {
            return Ok(());
        }
        let now = self.now;
        while self.regions[region].committed < length.min(self.regions[region].log.len()) {
            let own_region = &mut self.regions[region];
            let region_log_entry = own_region.log[own_region.committed].clone();
            own_region.visible.apply(&region_log_entry);
            own_region.committed += 1;
            let id = own_region.id;
            match region_log_entry {
                RegionLogEntry::Own { entry, row } => {
                    self.oracle.record_commit(
                        now,
                        id,
                        stream_position(&entry),
                        row,
                        is_write(&entry),
                    );
                    self.ship_committed(region, entry)?;
                }
                RegionLogEntry::Remote { origin, watermark, .. } => {
                    self.record_remote_commit(region, origin, watermark.stream_position)?;
                }
                RegionLogEntry::Merged { watermarks, .. } => {
                    self.record_state("region copy merged");
                    for (origin, watermark) in watermarks {
                        self.check_watermark(region, origin)?;
                        self.notify_link(region, origin, LinkEvent::RegionCopyMerged(watermark))?;
                    }
                }
                RegionLogEntry::Position { .. } => {}
            }
        }
        Ok(())
    }

    fn ship_committed(
        &mut self,
        region: usize,
        entry: replication::LogEntry,
    ) -> Result<(), String> {
        let Some(process_run) = self
            .current_process_run(region)
            .filter(|_| self.bug != LinkSimulationBug::ShippedBeforeCommit)
        else {
            return Ok(());
        };
        self.step_outbox(region, process_run, OutboxEvent::Ready(entry))
    }

    fn record_remote_commit(
        &mut self,
        region: usize,
        origin: RegionId,
        position: StreamPosition,
    ) -> Result<(), String> {
        self.check_watermark(region, origin)?;
        self.notify_link(region, origin, LinkEvent::Committed(position))
    }

    fn check_watermark(&mut self, region: usize, origin: RegionId) -> Result<(), String> {
        let region = &self.regions[region];
        let watermark = region.visible.watermarks.get(&origin).copied().unwrap_or_default();
        self.oracle.check_watermark(
            region.id,
            origin,
            watermark.stream_position,
            &region.visible.rows,
        )
    }

    fn notify_link(
        &mut self,
        region: usize,
        origin: RegionId,
        event: LinkEvent,
    ) -> Result<(), String> {
        match self.current_process_run(region) {
            Some(process_run) => self.step_link(region, process_run, origin, event),
            None => Ok(()),
        }
    }
}
