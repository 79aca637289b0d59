//! The sending end of replication streams: close rounds (which determine closed timestamps),
//! heartbeats, transport sessions, and records that reach a topic.

use super::{
    rows::{RESIDENCY, Rows, SHARD, contains, encode_for_link, stream_position},
    simulation::{
        LinkSimulation, LinkSimulationAction, LinkSimulationBug, ModelCloseRound, PrimaryAction,
    },
};
use bytes::Bytes;
use proto::{entry::EntryKind, id::RegionId, token::StreamPosition};
use replication::{
    LogEntry,
    link::{
        IncarnationRecoveryEffect, IncarnationRecoveryEvent, OutboxEffect, OutboxEvent,
        OutgoingClosedTimestamp,
    },
};

impl LinkSimulation {
    /// Starts a close round. A primary reads the time, the HLC timestamp and the end of the log in
    /// one step.
    pub fn start_round(&mut self, region: usize, process_run: u64) {
        let now = self.now;
        let own_region = &mut self.regions[region];
        let epoch = own_region.epoch;
        let Some(primary) = own_region
            .primary
            .as_ref()
            .filter(|primary| primary.process_run.0 == process_run && primary.epoch == epoch)
        else {
            return;
        };
        let sent_at = primary.monotonic(now);
        let hlc = own_region.next_timestamp(now);
        let position = own_region.appended.last_position();
        let length = own_region.log.len();
        let round = ModelCloseRound { position, hlc, sent_at, length };
        let delay = self.rng.between(500, 8_000);
        self.schedule(
            delay,
            LinkSimulationAction::CompleteRound { region, process_run, epoch, round },
        );
        self.schedule_primary(250_000, region, process_run, PrimaryAction::StartRound);
    }

    /// Completes the round once the replicas have promised to assign only later timestamps, and the
    /// log is committed through the end that the round names.
    pub fn complete_round(
        &mut self,
        region: usize,
        process_run: u64,
        epoch: u32,
        round: ModelCloseRound,
    ) {
        if self.regions[region].epoch != epoch {
            return;
        }
        if self.regions[region].committed < round.length {
            self.schedule(
                20_000,
                LinkSimulationAction::CompleteRound { region, process_run, epoch, round },
            );
        } else {
            self.schedule_primary(
                200,
                region,
                process_run,
                PrimaryAction::CloseTimestamp { round },
            );
        }
    }

    pub fn close_timestamp(
        &mut self,
        region: usize,
        process_run: u64,
        round: ModelCloseRound,
    ) -> Result<(), String> {
        let can_close_timestamps = self.regions[region]
            .find_primary(process_run)
            .is_some_and(|primary| primary.incarnation_recovery.can_close_timestamps());
        if !can_close_timestamps {
            return Ok(());
        }
        let ModelCloseRound { position, hlc, sent_at, .. } = round;
        self.step_outbox(region, process_run, OutboxEvent::Closed { position, hlc, sent_at })
    }

    pub fn send_heartbeat(&mut self, region: usize, process_run: u64) -> Result<(), String> {
        let now = self.now;
        let bug = self.bug;
        let Some(primary) = self.regions[region].find_primary(process_run) else {
            return Ok(());
        };
        let monotonic_now = primary.monotonic(now);
        let (position, hlc, sent_at) = primary.outbox.newest_closed_timestamp();
        let timestamps = [OutgoingClosedTimestamp {
            shard: SHARD,
            residency: RESIDENCY,
            position,
            hlc,
            sent_at,
        }];
        let mut reports = primary.reports();
        if bug == LinkSimulationBug::ReportedBeforeDurable {
            let appended = &self.regions[region].appended.watermarks;
            for report in &mut reports {
                report.position = appended
                    .get(&report.stream.origin)
                    .copied()
                    .unwrap_or_default()
                    .stream_position;
            }
        }
        self.check_reported_positions(region, &reports)?;
        let Some(primary) = self.regions[region].find_primary(process_run) else {
            return Ok(());
        };
        let session = primary.session;
        let bytes = primary.heartbeats.next_heartbeat(monotonic_now, timestamps, reports).encode();
        if session > 0 {
            self.send_record(region, process_run, session, bytes, None);
        }
        self.check_staleness(region)?;
        self.schedule_primary(250_000, region, process_run, PrimaryAction::SendHeartbeat);
        Ok(())
    }

    /// A region must only report positions that survive any crash there.
    fn check_reported_positions(
        &self,
        region: usize,
        reports: &[proto::link::DurabilityReport],
    ) -> Result<(), String> {
        let own_region = &self.regions[region];
        for report in reports {
            let watermark = own_region
                .visible
                .watermarks
                .get(&report.stream.origin)
                .copied()
                .unwrap_or_default();
            // A replaced primary may still report positions from before a loss.
            if report.position > watermark.stream_position && own_region.replaced.is_none() {
                return Err(format!(
                    "region {} reports {:?} and has {:?}",
                    own_region.id, report.position, watermark.stream_position
                ));
            }
        }
        Ok(())
    }

    /// Passes an event to an outbox and carries out its effects.
    pub fn step_outbox(
        &mut self,
        region: usize,
        process_run: u64,
        event: OutboxEvent,
    ) -> Result<(), String> {
        let mut effects = Vec::new();
        let Some(primary) = self.regions[region].find_primary(process_run) else {
            return Ok(());
        };
        primary.outbox.step(event, &mut effects);
        let mut is_full = false;
        for effect in effects {
            match effect {
                OutboxEffect::Send { session, entry } => {
                    // After a refusal the transport accepts nothing until the outbox knows about
                    // it.
                    let is_refused = is_full || self.rng.chance_per_mille(self.fault_rates.full);
                    if is_refused && !is_full {
                        is_full = true;
                        self.record_state("transport full");
                        let position = stream_position(&entry);
                        self.step_outbox(
                            region,
                            process_run,
                            OutboxEvent::Full { session, position },
                        )?;
                        let delay = self.rng.between(1_000, 300_000);
                        self.schedule_primary(
                            delay,
                            region,
                            process_run,
                            PrimaryAction::ReportCapacity,
                        );
                    }
                    if !is_refused {
                        self.send_entry(region, process_run, session, &entry);
                    }
                }
                OutboxEffect::RestartSession => {
                    self.schedule_primary(50_000, region, process_run, PrimaryAction::OpenSession);
                }
                OutboxEffect::ReadLog { after, .. } => {
                    self.record_state("read from the log");
                    let delay = self.rng.between(500, 20_000);
                    self.schedule_primary(
                        delay,
                        region,
                        process_run,
                        PrimaryAction::ReadLog { after },
                    );
                }
                OutboxEffect::ShareDeliveredPosition(position) => {
                    self.share_delivered_position(region, process_run, position)?;
                }
                OutboxEffect::AppendSkipEntry => {
                    if self.is_newest(region, process_run) {
                        self.record_state("skip");
                        self.append_own_entry(region, EntryKind::Skip, None);
                    }
                }
                OutboxEffect::ReportCompacted { .. } => {
                    return Err("the outbox reported compacted entries to a single receiver, but all regions read this transport: it must append a skip entry".to_owned());
                }
            }
        }
        Ok(())
    }

    pub fn is_newest(&self, region: usize, process_run: u64) -> bool {
        let own_region = &self.regions[region];
        let newest = own_region.primary.as_ref();
        newest.is_some_and(|primary| {
            primary.process_run.0 == process_run && primary.epoch == own_region.epoch
        })
    }

    fn share_delivered_position(
        &mut self,
        region: usize,
        process_run: u64,
        position: StreamPosition,
    ) -> Result<(), String> {
        let own_region = &mut self.regions[region];
        self.oracle.check_delivered(own_region.id, position)?;
        // Sometimes the secondaries do not receive the position. The next primary then sends some
        // entries again.
        if own_region.primary.as_ref().is_some_and(|primary| primary.process_run.0 == process_run)
            && self.rng.chance_per_mille(700)
        {
            own_region.shared_position = own_region.shared_position.max(position);
        }
        Ok(())
    }

    pub fn send_entry(&mut self, region: usize, process_run: u64, session: u64, entry: &LogEntry) {
        self.send_record(
            region,
            process_run,
            session,
            encode_for_link(entry),
            Some(stream_position(entry)),
        );
    }

    /// Sends a record to the topic. Records of one session stay in order, but sessions can overtake
    /// each other.
    fn send_record(
        &mut self,
        region: usize,
        process_run: u64,
        session: u64,
        bytes: Bytes,
        stream_position: Option<StreamPosition>,
    ) {
        let now = self.now;
        let delay = self.rng.between(500, 20_000);
        let topic_down_until = self.regions[region].topic_down_until;
        let Some(primary) = self.regions[region].find_primary(process_run) else {
            return;
        };
        primary.next_delivery_at =
            (now + delay).max(primary.next_delivery_at + 1).max(topic_down_until + 1);
        let delay = primary.next_delivery_at - now;
        self.schedule(
            delay,
            LinkSimulationAction::DeliverToTopic {
                region,
                process_run,
                session,
                bytes,
                stream_position,
            },
        );
    }

    /// Appends a record to the topic, or fails its delivery. After a failure the record may still
    /// be in the topic, and so may later ones.
    pub fn deliver_to_topic(
        &mut self,
        region: usize,
        process_run: u64,
        session: u64,
        bytes: Bytes,
        stream_position: Option<StreamPosition>,
    ) -> Result<(), String> {
        let millis = self.regions[region].wall_millis(self.now);
        let fails = stream_position.is_some() && self.rng.chance_per_mille(self.fault_rates.failed);
        let is_appended = !fails || self.rng.chance_per_mille(300);
        if is_appended {
            let id = self.regions[region].id;
            if let Some(position) = stream_position {
                self.oracle.record_shipped(id, position, &bytes)?;
            }
            self.regions[region].topic.append(bytes, millis);
        }
        let Some(primary) = self.regions[region].find_primary(process_run) else {
            return Ok(());
        };
        if primary.session != session || primary.is_broken {
            return Ok(());
        }
        let delay = self.rng.between(200, 10_000);
        if fails {
            if let Some(primary) = self.regions[region].find_primary(process_run) {
                primary.is_broken = true;
            }
            self.record_state("delivery failed");
            self.schedule_primary(
                delay,
                region,
                process_run,
                PrimaryAction::FailDelivery { session },
            );
        } else if let Some(through) = stream_position {
            self.schedule_primary(
                delay,
                region,
                process_run,
                PrimaryAction::ConfirmDelivery { session, through },
            );
        }
        Ok(())
    }

    pub fn open_session(&mut self, region: usize, process_run: u64) -> Result<(), String> {
        let Some(primary) = self.regions[region].find_primary(process_run) else {
            return Ok(());
        };
        primary.session += 1;
        primary.is_broken = false;
        let session = primary.session;
        self.step_outbox(region, process_run, OutboxEvent::Opened { session, from: None })
    }

    pub fn read_log(
        &mut self,
        region: usize,
        process_run: u64,
        after: StreamPosition,
    ) -> Result<(), String> {
        // A replaced primary must not read the log of its successor.
        if !self.is_newest(region, process_run) {
            return Ok(());
        }
        let entries =
            self.regions[region].own_entries_after(after, self.fault_rates.retained_entries);
        self.step_outbox(region, process_run, OutboxEvent::LogRead { after, entries })
    }

    /// Handles another region's report about its position in this region's stream.
    pub fn receive_report(
        &mut self,
        region: usize,
        process_run: u64,
        reporting_region: RegionId,
        position: StreamPosition,
    ) {
        let claims_newest_incarnation = self.bug == LinkSimulationBug::MergedBeforeStartApplied;
        let Some(primary) = self.regions[region].find_primary(process_run) else {
            return;
        };
        let position = if claims_newest_incarnation {
            StreamPosition { incarnation: primary.incarnation, ..position }
        } else {
            position
        };
        let mut effects = Vec::new();
        primary
            .incarnation_recovery
            .step(IncarnationRecoveryEvent::Reported(reporting_region, position), &mut effects);
        for IncarnationRecoveryEffect::MergeFrom(source) in effects {
            let source = self.index_of(source);
            let delay = self.rng.between(20_000, 2_000_000);
            self.schedule_primary(
                delay,
                region,
                process_run,
                PrimaryAction::ReissueFrom { source },
            );
        }
    }

    /// Reissues own cells that the other region has and this region lost, with their original
    /// versions.
    pub fn reissue_from(
        &mut self,
        region: usize,
        process_run: u64,
        source: usize,
    ) -> Result<(), String> {
        if !self.is_newest(region, process_run) {
            return Ok(());
        }
        let id = self.regions[region].id;
        let source_id = self.regions[source].id;
        let mut cells = self.regions[source].visible.rows.clone();
        cells.retain(|_, version| version.origin == id);
        self.reissue_missing(region, &cells);
        let versions = &self.regions[region].visible.rows;
        let is_durable = self.bug == LinkSimulationBug::LostCellsNotReissued
            || cells.iter().all(|(key, version)| contains(versions, *key, *version));
        if !is_durable {
            self.schedule_primary(
                50_000,
                region,
                process_run,
                PrimaryAction::ReissueFrom { source },
            );
            return Ok(());
        }
        let own_region = &mut self.regions[region];
        if let Some(primary) = own_region.primary.as_mut() {
            primary
                .incarnation_recovery
                .step(IncarnationRecoveryEvent::Merged(source_id), &mut Vec::new());
            own_region.needs_recovery &= !primary.incarnation_recovery.can_close_timestamps();
        }
        Ok(())
    }

    /// Appends own cells that are missing here as new entries with their original versions.
    pub fn reissue_missing(&mut self, region: usize, cells: &Rows) {
        let id = self.regions[region].id;
        for (key, version) in cells {
            let is_present = contains(&self.regions[region].appended.rows, *key, *version);
            if version.origin != id
                || is_present
                || self.bug == LinkSimulationBug::LostCellsNotReissued
            {
                continue;
            }
            self.record_state("lost cell reissued");
            let event_time = version.event_time.micros();
            let row = Some((*key, event_time, Some(version.write_time)));
            self.append_own_entry(region, EntryKind::Reissued, row);
        }
    }
}
