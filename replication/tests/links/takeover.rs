//! Starts a new primary with the state that the region's log contains.

use super::{
    primary::{Primary, PrimaryStart, Reader},
    simulation::{LinkSimulation, PrimaryAction},
};
use proto::{
    entry::EntryKind,
    id::{Incarnation, RegionId},
    injected_bug::BugInjection,
};
use replication::link::{Audience, IncarnationRecovery, LinkEffect, Outbox, RegionLink};

type LinkEffects = Vec<(RegionId, Vec<LinkEffect>)>;

impl LinkSimulation {
    /// Starts a primary of the region's newest epoch, if it has none.
    pub fn promote(&mut self, region: usize) -> Result<(), String> {
        if self.regions[region].primary.is_some() {
            return Ok(());
        }
        self.regions[region].last_process_run += 1;
        let process_run = self.regions[region].last_process_run;
        let id = self.regions[region].id;
        let others: Vec<_> =
            self.regions.iter().map(|other| other.id).filter(|other| *other != id).collect();
        let mut primary = self.create_primary(region, &others);
        let reads = self.open_links(region, &mut primary, &others);
        self.regions[region].primary = Some(primary);
        for (origin, effects) in reads {
            self.execute_effects(region, process_run, origin, effects)?;
            let origin = self.index_of(origin);
            self.schedule_primary(20_000, region, process_run, PrimaryAction::ReadTopic { origin });
        }
        self.start_epoch(region);
        self.schedule_primary(10_000, region, process_run, PrimaryAction::OpenSession);
        self.schedule_primary(1_000, region, process_run, PrimaryAction::StartRound);
        self.schedule_primary(2_000, region, process_run, PrimaryAction::SendHeartbeat);
        self.schedule_primary(3_000, region, process_run, PrimaryAction::Tick);
        Ok(())
    }

    fn create_primary(&mut self, region: usize, others: &[RegionId]) -> Primary {
        let bug = self.core_bug();
        let clock_start = self.rng.between(0, 40_000_000);
        let clock_ppm = self.rng.between(0, 300);
        let own_region = &self.regions[region];
        let recovery_sources = if own_region.needs_recovery { others } else { &[] };
        let mut primary = Primary::new(PrimaryStart {
            region: own_region.id,
            process_run: own_region.last_process_run,
            epoch: own_region.epoch,
            incarnation: own_region.incarnation,
            // The outbox receives later commits as events. It reads earlier entries from the log.
            outbox: Outbox::new(
                Audience::AllRegions,
                own_region.shared_position,
                own_region.visible.last_position(),
            ),
            incarnation_recovery: IncarnationRecovery::new(
                own_region.incarnation,
                recovery_sources.iter().copied(),
            ),
            clock_start,
            clock_ppm,
        });
        if let Some(bug) = bug {
            primary.outbox.inject_bug(bug);
            primary.heartbeats.inject_bug(BugInjection::with(bug));
            primary.incarnation_recovery.inject_bug(bug);
        }
        primary
    }

    fn open_links(&self, region: usize, primary: &mut Primary, others: &[RegionId]) -> LinkEffects {
        let own_region = &self.regions[region];
        let time = primary.step_time(self.now, own_region.wall_millis(self.now));
        let mut reads = Vec::new();
        for origin in others {
            let watermark = self.watermark_of(region, *origin);
            let committed = own_region.visible.watermarks.get(origin).copied().unwrap_or_default();
            let mut effects = Vec::new();
            let mut link =
                RegionLink::open(watermark, committed.stream_position, time, &mut effects);
            if let Some(bug) = self.core_bug() {
                link.inject_bug(BugInjection::with(bug));
            }
            primary.links.insert(*origin, link);
            let reader = Reader {
                cursor: 0,
                generation: self.regions[self.index_of(*origin)].topic.generation,
                is_paused: false,
            };
            primary.readers.insert(*origin, reader);
            reads.push((*origin, effects));
        }
        reads
    }

    /// Appends the first entry of the epoch. A new incarnation starts at once, even if no entry of
    /// the stream is left: other regions may have some, and must learn that the old incarnation
    /// ended.
    fn start_epoch(&mut self, region: usize) {
        let incarnation = self.regions[region].incarnation;
        let is_new = self.regions[region].appended.last_position().incarnation < incarnation;
        if is_new && incarnation > Incarnation(1) {
            self.append_own_entry(region, EntryKind::Resume, None);
        } else {
            self.schedule_commit(region);
        }
    }
}
