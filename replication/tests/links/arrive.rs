//! The receiving end of replication streams: reads topics, runs the links, and checks staleness.

use super::{
    region::{RegionLogEntry, Watermarks},
    rows::{Rows, row_of},
    simulation::{LinkSimulation, LinkSimulationBug, PrimaryAction},
};
use bytes::Bytes;
use proto::{
    entry::EntryKind,
    id::RegionId,
    link::{LinkRecord, LinkRecordError},
};
use replication::link::{
    AppliedWatermark, BlockReason, LinkEffect, LinkEvent, LinkState, ReadStart,
};

/// The maximum number of records of one read.
const READ_RECORDS: u64 = 40;

impl LinkSimulation {
    pub fn read_topic(
        &mut self,
        region: usize,
        process_run: u64,
        origin: usize,
    ) -> Result<(), String> {
        if self.regions[region].find_primary(process_run).is_none() {
            return Ok(());
        }
        self.schedule_primary(20_000, region, process_run, PrimaryAction::ReadTopic { origin });
        let is_partitioned =
            self.partitioned_until.get(&(region, origin)).is_some_and(|until| *until > self.now);
        if is_partitioned {
            return Ok(());
        }
        self.detect_new_topic(region, process_run, origin)?;
        let origin_id = self.regions[origin].id;
        let topic = &self.regions[origin].topic;
        let start = topic.start;
        let end = topic.end();
        let generation = topic.generation;
        let Some(primary) = self.regions[region].find_primary(process_run) else {
            return Ok(());
        };
        let reader =
            primary.readers.get_mut(&origin_id).expect("a primary reads all other regions");
        if reader.is_paused {
            return Ok(());
        }
        // The cursor is outside the topic: retention deleted its position, or the topic was
        // recreated after it was logged.
        let is_invalid = reader.cursor < start || reader.cursor > end;
        if is_invalid && reader.generation == generation {
            reader.cursor = start;
            self.record_state("position unavailable");
            return self.step_link(region, process_run, origin_id, LinkEvent::PositionUnavailable);
        }
        let first = reader.cursor;
        reader.cursor = reader.cursor.max(end.min(first + READ_RECORDS));
        let through = reader.cursor;
        let mut delay = 500;
        for position in first..through {
            let Some(record) = self.regions[origin].topic.read(position) else {
                continue;
            };
            let bytes = record.bytes.clone();
            delay += self.rng.between(10, 400);
            self.deliver_record(region, process_run, origin, position + 1, bytes, delay);
        }
        Ok(())
    }

    /// The topic id is compared at random times, and whenever a read is past the end of the topic.
    fn detect_new_topic(
        &mut self,
        region: usize,
        process_run: u64,
        origin: usize,
    ) -> Result<(), String> {
        let origin_id = self.regions[origin].id;
        let generation = self.regions[origin].topic.generation;
        let end = self.regions[origin].topic.end();
        let checks_now = self.rng.chance_per_mille(10);
        let Some(primary) = self.regions[region].find_primary(process_run) else {
            return Ok(());
        };
        let reader =
            primary.readers.get_mut(&origin_id).expect("a primary reads all other regions");
        if reader.generation != generation && (checks_now || reader.cursor > end) {
            reader.generation = generation;
            return self.step_link(region, process_run, origin_id, LinkEvent::TransportRenewed);
        }
        Ok(())
    }

    fn deliver_record(
        &mut self,
        region: usize,
        process_run: u64,
        origin: usize,
        position: u64,
        bytes: Bytes,
        delay: u64,
    ) {
        if self.rng.chance_per_mille(self.fault_rates.loss) {
            return;
        }
        let copies = 1 + u64::from(self.rng.chance_per_mille(self.fault_rates.repeat));
        for _ in 0..copies {
            let is_late = self.rng.chance_per_mille(self.fault_rates.delay);
            let delay = if is_late { self.rng.between(10_000, 6_000_000) } else { delay };
            let mut bytes = bytes.clone();
            if self.rng.chance_per_mille(self.fault_rates.damage) {
                let mut damaged = bytes.to_vec();
                let index = self.rng.index(damaged.len());
                damaged[index] ^= 4;
                bytes = damaged.into();
            }
            self.schedule_primary(
                delay,
                region,
                process_run,
                PrimaryAction::ReceiveRecord { origin, position, bytes },
            );
        }
    }

    pub fn receive_record(
        &mut self,
        region: usize,
        process_run: u64,
        origin: usize,
        position: u64,
        bytes: Bytes,
    ) -> Result<(), String> {
        let origin_id = self.regions[origin].id;
        match proto::link::decode(&bytes) {
            Ok(LinkRecord::Entry(entry)) => {
                let until = self.schema_unknown_until.get(&(origin_id, entry.stream_position()));
                let is_unknown = until.is_some_and(|until| *until > self.now);
                let view = proto::id::RowSetId(1);
                let block_reason = is_unknown.then_some(BlockReason::UnknownView(view));
                let committed = self.regions[region].visible.watermarks.get(&origin_id);
                let ended_here = committed.map_or_else(Vec::new, |watermark| {
                    self.oracle.ended_before(origin_id, watermark.stream_position.incarnation)
                });
                let event = LinkEvent::Entry { entry, position, block_reason, ended_here };
                self.step_link(region, process_run, origin_id, event)
            }
            Ok(LinkRecord::Heartbeat(heartbeat)) => {
                let now = self.now;
                let own_region_id = self.regions[region].id;
                let newest = self.current_process_run(origin).unwrap_or_default();
                let Some(primary) = self.regions[region].find_primary(process_run) else {
                    return Ok(());
                };
                let monotonic_now = primary.monotonic(now);
                primary.heartbeats.receive_heartbeat(&heartbeat, monotonic_now);
                let closed_timestamps: Vec<_> =
                    primary.heartbeats.closed_timestamps(&heartbeat).collect();
                if heartbeat.process_run.0 < newest
                    && closed_timestamps.iter().any(|(_, timestamp)| timestamp.instant.is_some())
                {
                    self.record_state("closed timestamp of a replaced primary counted");
                }
                for (_, closed_timestamp) in closed_timestamps {
                    self.step_link(
                        region,
                        process_run,
                        origin_id,
                        LinkEvent::ClosedTimestamp { timestamp: closed_timestamp, position },
                    )?;
                }
                for report in heartbeat.reports {
                    if report.stream.origin == own_region_id {
                        self.receive_report(region, process_run, origin_id, report.position);
                    }
                }
                self.check_staleness(region)
            }
            Err(LinkRecordError::Malformed(_)) => {
                self.record_state("damaged record");
                self.step_link(region, process_run, origin_id, LinkEvent::Unreadable(position))
            }
            Err(error @ LinkRecordError::Unsupported { .. }) => Err(error.to_string()),
        }
    }

    /// Passes an event to a link and carries out its effects.
    pub fn step_link(
        &mut self,
        region: usize,
        process_run: u64,
        origin: RegionId,
        event: LinkEvent,
    ) -> Result<(), String> {
        let now = self.now;
        let wall = self.regions[region].wall_millis(self.now);
        let Some(primary) = self.regions[region].find_primary(process_run) else {
            return Ok(());
        };
        let time = primary.step_time(now, wall);
        let link =
            primary.links.get_mut(&origin).expect("a primary has links to all other regions");
        let before = link.state();
        let mut effects = Vec::new();
        link.step(time, event, &mut effects);
        let after = link.state();
        if before != after {
            self.count_transition(before, after);
        }
        self.execute_effects(region, process_run, origin, effects)
    }

    fn count_transition(&mut self, before: LinkState, after: LinkState) {
        match (before, after) {
            (_, LinkState::Gap) => self.record_state("gap"),
            (_, LinkState::Blocked(_)) => self.record_state("blocked"),
            (LinkState::Gap, LinkState::Replay) => self.record_state("replay after a gap"),
            (LinkState::Blocked(_), LinkState::Replay) => {
                self.record_state("replay after being blocked");
            }
            _ => {}
        }
    }

    pub fn execute_effects(
        &mut self,
        region: usize,
        process_run: u64,
        origin: RegionId,
        effects: Vec<LinkEffect>,
    ) -> Result<(), String> {
        let origin_index = self.index_of(origin);
        for effect in effects {
            match effect {
                LinkEffect::Apply { entry, position } => {
                    self.apply(region, process_run, &entry, position)?;
                }
                LinkEffect::SaveTransportPosition(position) => {
                    if self.is_newest(region, process_run) {
                        self.regions[region].push(RegionLogEntry::Position { origin, position });
                        self.schedule_commit(region);
                    }
                }
                LinkEffect::Read(from) => {
                    let topic = &self.regions[origin_index].topic;
                    let cursor = match from {
                        ReadStart::Position(position) => position,
                        ReadStart::Time(millis) => topic.at_millis(millis),
                        ReadStart::Beginning => topic.start,
                    };
                    self.update_reader(region, process_run, origin, |reader| {
                        reader.cursor = cursor;
                    });
                }
                LinkEffect::Pause => {
                    self.update_reader(region, process_run, origin, |reader| {
                        reader.is_paused = true;
                    });
                }
                LinkEffect::Resume => {
                    self.update_reader(region, process_run, origin, |reader| {
                        reader.is_paused = false;
                    });
                }
                LinkEffect::RequestRegionCopy => {
                    self.record_state("requested a region copy");
                    let delay = self.rng.between(50_000, 3_000_000);
                    self.schedule_primary(
                        delay,
                        region,
                        process_run,
                        PrimaryAction::StartRegionCopy { origin: origin_index },
                    );
                }
            }
        }
        Ok(())
    }

    fn update_reader(
        &mut self,
        region: usize,
        process_run: u64,
        origin: RegionId,
        change: impl FnOnce(&mut super::primary::Reader),
    ) {
        let primary = self.regions[region].find_primary(process_run);
        if let Some(reader) = primary.and_then(|primary| primary.readers.get_mut(&origin)) {
            change(reader);
        }
    }

    /// Appends the row, the watermark and the position as one entry of the region's log.
    fn apply(
        &mut self,
        region: usize,
        process_run: u64,
        entry: &proto::link::LinkEntry,
        position: u64,
    ) -> Result<(), String> {
        let origin = entry.stream().origin;
        if !self.is_newest(region, process_run) {
            return Ok(());
        }
        let logged_position = self.watermark_of(region, origin).stream_position;
        if self.rng.chance_per_mille(self.fault_rates.refused) {
            self.record_state("refused by the log");
            return self.step_link(
                region,
                process_run,
                origin,
                LinkEvent::Refused(logged_position),
            );
        }
        let ends_incarnation = logged_position.incarnation < entry.stream_position().incarnation
            && entry.kind() == EntryKind::Start;
        let ended_incarnations =
            replication::streams::decode_incarnations(entry.ended_incarnations())
                .unwrap_or_default();
        if ends_incarnation
            && ended_incarnations
                .last()
                .is_some_and(|incarnation| incarnation.last_sequence < logged_position.sequence)
        {
            self.record_state("start applied after more entries than the origin retained");
        }
        if ends_incarnation && ended_incarnations.is_empty() && logged_position.incarnation.0 > 0 {
            self.record_state("start applied after the origin lost its whole log");
        }
        if ends_incarnation
            && ended_incarnations
                .last()
                .is_some_and(|ended| ended.incarnation < logged_position.incarnation)
        {
            self.record_state("start applied after the origin lost a whole incarnation");
        }
        self.oracle.record_append(self.regions[region].id, origin, entry.stream_position())?;
        let stream_position = entry.stream_position();
        let hlc = entry.hlc();
        let watermark = AppliedWatermark { stream_position, hlc, transport_position: position };
        let row = row_of(entry);
        self.regions[region].push(RegionLogEntry::Remote { origin, watermark, row });
        self.schedule_commit(region);
        Ok(())
    }

    pub fn tick(&mut self, region: usize, process_run: u64) -> Result<(), String> {
        let Some(primary) = self.regions[region].find_primary(process_run) else {
            return Ok(());
        };
        let origins: Vec<_> = primary.links.keys().copied().collect();
        let catalog_changed = self.rng.chance_per_mille(100);
        for origin in origins {
            self.step_link(region, process_run, origin, LinkEvent::Tick)?;
            if catalog_changed {
                self.step_link(region, process_run, origin, LinkEvent::CatalogChanged)?;
            }
        }
        self.schedule_primary(100_000, region, process_run, PrimaryAction::Tick);
        Ok(())
    }

    /// Copies all rows of a random region that is ahead of this one, with the watermarks from
    /// before the rows were read.
    pub fn start_region_copy(&mut self, region: usize, process_run: u64, origin: usize) {
        let Some(link) = self.regions[region]
            .primary
            .as_ref()
            .filter(|primary| primary.process_run.0 == process_run)
            .and_then(|primary| primary.links.get(&self.regions[origin].id))
        else {
            return;
        };
        let id = self.regions[origin].id;
        let committed = link.committed();
        let accepts_older = self.bug
            == LinkSimulationBug::Core(proto::injected_bug::InjectedBug::OlderRegionCopyAccepted);
        let sources: Vec<_> = (0..self.regions.len())
            .filter(|source| *source != region)
            .map(|source| (source, self.watermarks_of(source)))
            .filter(|(_, watermarks)| {
                accepts_older
                    || watermarks
                        .get(&id)
                        .is_some_and(|watermark| watermark.stream_position > committed)
            })
            .collect();
        let Some((source, watermarks)) = self.rng.pick(&sources).cloned() else {
            return;
        };
        let own_region_id = self.regions[region].id;
        let watermarks: Watermarks =
            watermarks.into_iter().filter(|(origin, _)| *origin != own_region_id).collect();
        let rows = self.regions[source].visible.rows.clone();
        let delay = self.rng.between(10_000, 2_000_000);
        self.schedule_primary(
            delay,
            region,
            process_run,
            PrimaryAction::MergeRegionCopy { rows, watermarks },
        );
    }

    /// The region's position in every stream, including its own.
    fn watermarks_of(&self, source: usize) -> Watermarks {
        let source_region = &self.regions[source];
        let mut watermarks = source_region.visible.watermarks.clone();
        let head = AppliedWatermark {
            stream_position: source_region.visible.last_position(),
            hlc: source_region.last_timestamp,
            transport_position: source_region.topic.end(),
        };
        watermarks.insert(source_region.id, head);
        watermarks
    }

    pub fn merge_region_copy(
        &mut self,
        region: usize,
        process_run: u64,
        mut rows: Rows,
        watermarks: Watermarks,
    ) {
        if !self.is_newest(region, process_run) {
            return;
        }
        // Own cells that arrive from another region were lost here. If they were merged without
        // being reissued, the recovery of the incarnation would not notice that they are missing,
        // and third regions would never receive them.
        if self.bug != LinkSimulationBug::OwnCellsMergedWithoutReissue {
            self.reissue_missing(region, &rows);
        }
        let own_region_id = self.regions[region].id;
        if self.bug != LinkSimulationBug::OwnCellsMergedWithoutReissue {
            rows.retain(|_, version| version.origin != own_region_id);
        }
        self.regions[region].push(RegionLogEntry::Merged { rows, watermarks });
        self.schedule_commit(region);
    }

    /// Checks the staleness that lookups would report now for every origin against the rows of this
    /// region.
    pub fn check_staleness(&mut self, region: usize) -> Result<(), String> {
        let now = self.now;
        let wall = self.regions[region].wall_millis(self.now);
        let Some(primary) = &self.regions[region].primary else {
            return Ok(());
        };
        let time = primary.step_time(now, wall);
        let claims: Vec<_> = primary
            .links
            .iter()
            .filter_map(|(origin, link)| Some((*origin, link.staleness(time)?)))
            .collect();
        for (origin, staleness) in claims {
            let instant = now.saturating_sub(staleness.0);
            let rows = &self.regions[region].visible.rows;
            let rows_of_all_regions: Vec<_> =
                self.regions.iter().map(|other| &other.visible.rows).collect();
            let reader = self.regions[region].id;
            self.oracle.check_complete(reader, origin, instant, rows, &rows_of_all_regions)?;
        }
        Ok(())
    }
}
