//! Simulates all regions and the streams between them.

use super::{
    consistency_check::{RowRepair, compare},
    region::{CopyInProgress, DeletionModelRegion, KEYS},
};
use crate::rng::Rng;
use proto::{
    hlc::Hlc,
    id::{FeatureId, RegionId},
    injected_bug::{BugInjection, InjectedBug},
    row::{Cell, CellValue, RegionalValue, Row},
    time::EventTime,
    version::CellVersion,
};
use replication::{
    MonotonicMicros,
    link::{
        CompletionStep, InvalidCopyError, LatenessBounds, RegionCopy, TombstoneCollector,
        TombstoneCollectorInput,
    },
};
use smallvec::SmallVec;
use std::{collections::BTreeMap, time::Duration};

pub const MAX_LATENESS: Duration = Duration::from_secs(40);
const MAX_AHEAD: Duration = Duration::from_secs(10);
/// The region that joins during a run.
const JOINING_REGION: RegionId = RegionId(4);

#[derive(Debug, Clone, Copy)]
pub enum DeleteSimulationBug {
    Nothing,
    /// Regions sometimes lose rows that nobody deleted.
    LostRows,
    /// Primaries change during copies, and may lose the last entries that complete a copy.
    Failovers,
    /// The same, and those entries are logged in the reverse order.
    FailoversWithReversedCompletion,
    Rule(InjectedBug),
}

/// Counts events of a run.
#[derive(Debug, Clone, Default)]
pub struct EventCounts {
    pub collected_tombstones: u64,
    pub copies: u64,
    pub sweeping_copies: u64,
    pub swept_rows: u64,
    pub refused_copies: u64,
    pub fallbacks: u64,
    pub lost_rows: u64,
    pub repaired_rows: u64,
}

impl EventCounts {
    pub fn add(&mut self, other: &Self) {
        self.collected_tombstones += other.collected_tombstones;
        self.copies += other.copies;
        self.sweeping_copies += other.sweeping_copies;
        self.swept_rows += other.swept_rows;
        self.refused_copies += other.refused_copies;
        self.fallbacks += other.fallbacks;
        self.lost_rows += other.lost_rows;
        self.repaired_rows += other.repaired_rows;
    }
}

/// The replication stream of one region.
#[derive(Default)]
struct Stream {
    entries: Vec<(u8, Row)>,
    /// The first entry that the log still retains.
    first: usize,
    /// Closed timestamps, each with the length of the stream that it covers.
    closed_timestamps: Vec<(usize, Hlc)>,
}

pub struct DeleteSimulation {
    rng: Rng,
    bug: DeleteSimulationBug,
    millis: u64,
    /// Whether this run has more failures. Then few tombstones are collected.
    has_more_failures: bool,
    streams: BTreeMap<RegionId, Stream>,
    regions: BTreeMap<RegionId, DeletionModelRegion>,
    pending_repairs: Vec<RowRepair>,
    pub counts: EventCounts,
}

impl DeleteSimulation {
    pub fn new(seed: u64, bug: DeleteSimulationBug) -> Self {
        let mut simulation = Self {
            rng: Rng::new(seed),
            bug,
            millis: 1_000_000,
            has_more_failures: seed % 2 == 1,
            streams: BTreeMap::new(),
            regions: BTreeMap::new(),
            pending_repairs: Vec::new(),
            counts: EventCounts::default(),
        };
        for region in 1..=3 {
            simulation.add_region(RegionId(region), (1..=3).map(RegionId).collect());
        }
        simulation
    }

    fn add_region(&mut self, id: RegionId, known_region_ids: Vec<RegionId>) {
        let region = DeletionModelRegion {
            known_region_ids,
            tombstone_collector: self.new_tombstone_collector(),
            ..DeletionModelRegion::default()
        };
        self.regions.insert(id, region);
        self.streams.insert(id, Stream::default());
    }

    fn new_tombstone_collector(&self) -> TombstoneCollector {
        let mut collector = TombstoneCollector::default();
        if let DeleteSimulationBug::Rule(bug) = self.bug {
            collector.inject_bug(bug);
        }
        collector
    }

    fn random_region(&mut self) -> RegionId {
        let regions: Vec<RegionId> = self.regions.keys().copied().collect();
        *self.rng.pick(&regions).expect("there are regions")
    }

    fn region(&mut self, id: RegionId) -> &mut DeletionModelRegion {
        self.regions.get_mut(&id).expect("regions are never removed")
    }

    pub fn step(&mut self) -> Result<(), String> {
        self.millis += self.rng.between(0, 1_500);
        let region = self.random_region();
        let other = self.random_region();
        match self.rng.between(0, 999) {
            0..200 => self.write(region),
            200..450 => self.deliver(region, other),
            450..550 => self.close(region),
            550..650 => self.receive_closed_timestamp(region, other),
            650..750 => self.update_watermarks(region),
            750..830 => self.report_watermark(region, other),
            830..900 => self.collect_tombstones(region),
            900..960 => self.continue_copy(region),
            960..970 => self.truncate_stream(region),
            970..980 => self.save_disk(region),
            980..985 => self.restore_saved_disk(region),
            985..990 => self.add_joining_region(),
            _ => self.learn_joining_region(region),
        }
        if self.has_more_failures && self.rng.chance_per_mille(50) {
            match self.rng.index(3) {
                0 => self.truncate_stream(region),
                1 => self.save_disk(region),
                _ => self.restore_saved_disk(region),
            }
        }
        self.check_consistency([region, other])?;
        let region = &self.regions[&region];
        match (region.sweeping_copy_from, self.bug) {
            // A copy from a region that lost rows removes them in other regions too.
            (Some(_), _) | (_, DeleteSimulationBug::LostRows) => Ok(()),
            (None, _) => region.check(),
        }
    }

    /// Compares two regions. Unless rows are lost, there must be no difference, whatever is in
    /// transit.
    fn check_consistency(&mut self, [first, second]: [RegionId; 2]) -> Result<(), String> {
        if matches!(self.bug, DeleteSimulationBug::LostRows) {
            if self.rng.chance_per_mille(10) {
                self.lose_row(first);
            }
            if self.rng.chance_per_mille(300) {
                self.apply_repair();
            }
        }
        let injected = match self.bug {
            DeleteSimulationBug::Rule(bug) => BugInjection::with(bug),
            DeleteSimulationBug::Nothing | DeleteSimulationBug::LostRows => BugInjection::NONE,
            DeleteSimulationBug::Failovers
            | DeleteSimulationBug::FailoversWithReversedCompletion => return Ok(()),
        };
        let compared = [first, second].map(|id| (id, &self.regions[&id]));
        let repairs = compare(compared, injected);
        if matches!(self.bug, DeleteSimulationBug::LostRows) {
            self.pending_repairs.extend(repairs);
        } else if !repairs.is_empty() {
            return Err(format!("regions {first} and {second} are reported to differ"));
        }
        Ok(())
    }

    fn lose_row(&mut self, id: RegionId) {
        let key = self.rng.between(0, u64::from(KEYS) - 1) as u8;
        let disk = &mut self.region(id).disk;
        let existed = disk.rows.remove(&key).is_some();
        disk.uncollected.remove(&key);
        self.counts.lost_rows += u64::from(existed);
    }

    /// Applies a random pending repair.
    fn apply_repair(&mut self) {
        if self.pending_repairs.is_empty() {
            return;
        }
        let index = self.rng.index(self.pending_repairs.len());
        let repair = self.pending_repairs.swap_remove(index);
        let region = self.regions.get_mut(&repair.to).expect("regions are never removed");
        self.counts.repaired_rows += u64::from(repair.merge(region));
    }

    /// After everything has arrived, compares all regions and repairs them. Then all must return
    /// the same rows.
    fn repair_all(&mut self) -> Result<(), String> {
        self.pending_repairs.clear();
        let ids: Vec<RegionId> = self.regions.keys().copied().collect();
        for _ in 0..ids.len() {
            for pair in ids.windows(2) {
                self.compare_and_repair([pair[0], pair[1]]);
            }
        }
        let visible_cells = |region: &DeletionModelRegion| -> BTreeMap<u8, _> {
            region
                .disk
                .rows
                .iter()
                .filter(|(_, row)| row.has_cells())
                .map(|(key, row)| (*key, row.cells.clone()))
                .collect()
        };
        let cells_by_region: Vec<_> = self.regions.values().map(visible_cells).collect();
        if cells_by_region.windows(2).all(|two| two[0] == two[1]) {
            Ok(())
        } else {
            Err(format!("the regions return different rows: {cells_by_region:?}"))
        }
    }

    fn compare_and_repair(&mut self, ids: [RegionId; 2]) {
        let compared = ids.map(|id| (id, &self.regions[&id]));
        for repair in compare(compared, BugInjection::NONE) {
            let region = self.regions.get_mut(&repair.to).expect("regions are never removed");
            self.counts.repaired_rows += u64::from(repair.merge(region));
        }
    }

    fn next_timestamp(&mut self, id: RegionId) -> Hlc {
        // The clocks of the regions differ.
        let wall = self.millis + u64::from(id.0) * 150;
        let region = self.region(id);
        region.clock = Hlc::from_millis(wall).max(Hlc(region.clock.0 + 1));
        region.clock
    }

    fn write(&mut self, id: RegionId) {
        if self.regions.values().any(|region| !region.known_region_ids.contains(&id)) {
            // A joining region accepts no writes until all regions know it.
            return;
        }
        let write_time = self.next_timestamp(id);
        let lateness = self.rng.between(0, MAX_LATENESS.as_micros() as u64);
        let event_time = if self.rng.chance_per_mille(200) {
            let ahead = self.rng.between(0, MAX_AHEAD.as_micros() as u64);
            write_time.event_time().plus(Duration::from_micros(ahead))
        } else {
            write_time.event_time().minus(Duration::from_micros(lateness))
        };
        let row = self.random_row(CellVersion {
            event_time: EventTime::saturating(event_time.micros()),
            write_time,
            origin: id,
        });
        let key = self.rng.between(0, u64::from(KEYS) - 1) as u8;
        self.append(id, key, row);
    }

    fn append(&mut self, id: RegionId, key: u8, row: Row) {
        self.region(id).apply(key, &row);
        let stream = self.streams.get_mut(&id).expect("every region has a stream");
        stream.entries.push((key, row));
        let length = stream.entries.len();
        self.region(id).disk.applied.insert(id, length);
    }

    fn random_row(&mut self, version: CellVersion) -> Row {
        if self.rng.chance_per_mille(350) {
            return Row::deleted(version);
        }
        let content = CellValue::Value(version.write_time.0.to_le_bytes().to_vec().into());
        let mut row = Row::default();
        match self.rng.index(3) {
            2 => {
                let region = RegionId(self.rng.between(1, 2) as u16);
                let regional_value = RegionalValue { region, version, content };
                row.set(FeatureId(2), Cell::Regional(SmallVec::from([regional_value])));
            }
            feature => row.set(FeatureId(feature as u16), Cell::Latest { version, content }),
        }
        row
    }

    fn deliver(&mut self, id: RegionId, origin: RegionId) {
        let count = self.rng.between(1, 6) as usize;
        let stream = &self.streams[&origin];
        let region = self.regions.get_mut(&id).expect("regions are never removed");
        if id == origin || !region.known_region_ids.contains(&origin) {
            return;
        }
        let applied = region.applied_count(origin);
        let missing_from = (applied < stream.first).then_some(origin);
        if let Some(source) = region.known_sweep_source().or(missing_from) {
            self.begin_copy(id, source);
            return;
        }
        for (key, row) in stream.entries.iter().skip(applied).take(count) {
            region.apply(*key, row);
            region.clock = region
                .clock
                .max(row.version().expect("every written row has a version").write_time);
            *region.disk.applied.entry(origin).or_default() += 1;
        }
    }

    fn close(&mut self, id: RegionId) {
        let hlc = self.next_timestamp(id);
        let stream = self.streams.get_mut(&id).expect("every region has a stream");
        stream.closed_timestamps.push((stream.entries.len(), hlc));
        self.region(id).closed.insert(id, hlc);
    }

    /// A closed timestamp counts once the entries that it covers are applied.
    fn receive_closed_timestamp(&mut self, id: RegionId, origin: RegionId) {
        let applied = self.regions[&id].applied_count(origin);
        let closes = self.streams[&origin].closed_timestamps.iter().rev();
        let skipped = self.rng.index(3);
        let covered = closes.skip(skipped).find(|(length, _)| *length <= applied);
        if let Some((_, hlc)) = covered.copied() {
            let closed = self.region(id).closed.entry(origin).or_default();
            *closed = (*closed).max(hlc);
        }
    }

    fn update_watermarks(&mut self, id: RegionId) {
        let micros = MonotonicMicros(self.millis * 1_000);
        let source = self.regions[&id].sweeping_copy_from.map(|source| &self.regions[&source]);
        let collected_at_source = source.map(|source| source.disk.watermarks.collected);
        let region = self.region(id);
        let closed = |origin: &RegionId| region.closed.get(origin).copied().unwrap_or_default();
        let other_regions =
            region.known_region_ids.iter().copied().filter(|other| *other != id).collect();
        let own_hlc = closed(&id);
        let input = TombstoneCollectorInput {
            watermarks: region.disk.watermarks,
            last_write_time: region.clock,
            own_closed: own_hlc,
            others_closed: region.known_region_ids.iter().map(closed).min().unwrap_or(own_hlc),
            regions: &other_regions,
        };
        let lateness =
            LatenessBounds { shortest: MAX_LATENESS / 8, longest: MAX_LATENESS + MAX_AHEAD };
        if let Some(watermarks) =
            region.tombstone_collector.next_watermarks(micros, &input, lateness)
        {
            region.disk.watermarks = watermarks;
            if !region.is_sweep_forgotten || Some(watermarks.complete) >= collected_at_source {
                region.sweeping_copy_from = None;
                region.is_sweep_forgotten = false;
            }
        }
    }

    fn report_watermark(&mut self, id: RegionId, other: RegionId) {
        let complete = self.regions[&other].disk.watermarks.complete;
        self.region(id).tombstone_collector.update_region(other, complete);
    }

    fn collect_tombstones(&mut self, id: RegionId) {
        let region = self.regions.get_mut(&id).expect("regions are never removed");
        self.counts.collected_tombstones += region.collect_tombstones(&mut self.rng);
    }

    fn truncate_stream(&mut self, id: RegionId) {
        let stream = self.streams.get_mut(&id).expect("every region has a stream");
        stream.first = stream.entries.len().saturating_sub(self.rng.index(6));
    }

    fn save_disk(&mut self, id: RegionId) {
        let length = self.streams[&id].entries.len();
        let region = self.region(id);
        if region.sweeping_copy_from.is_none() {
            region.saved = Some((region.disk.clone(), length));
        }
    }

    /// Restores the saved disk, unless the region has written since. So it loses rows of other
    /// regions, but none of its own.
    fn restore_saved_disk(&mut self, id: RegionId) {
        let length = self.streams[&id].entries.len();
        let tombstone_collector = self.new_tombstone_collector();
        let region = self.region(id);
        let Some((disk, _)) = region.saved.take_if(|(_, saved_length)| *saved_length == length)
        else {
            return;
        };
        region.disk = disk;
        region.copy = None;
        region.sweeping_copy_from = None;
        region.is_sweep_forgotten = false;
        region.closed.clear();
        region.tombstone_collector = tombstone_collector;
        self.counts.fallbacks += 1;
        // Regions that were copying its rows must start again.
        for other in self.regions.values_mut() {
            other.copy = other.copy.take().filter(|copy| copy.region_id != id);
        }
    }

    fn add_joining_region(&mut self) {
        if !self.regions.contains_key(&JOINING_REGION) {
            self.add_region(JOINING_REGION, (1..=4).map(RegionId).collect());
        }
    }

    fn learn_joining_region(&mut self, id: RegionId) {
        let has_joined = self.regions.contains_key(&JOINING_REGION);
        let region = self.region(id);
        if has_joined && !region.known_region_ids.contains(&JOINING_REGION) {
            region.known_region_ids.push(JOINING_REGION);
        }
    }

    fn begin_copy(&mut self, id: RegionId, preferred_source: RegionId) {
        // A region that is removing rows itself cannot be a source, so another region is used.
        let is_valid_source =
            |other: &RegionId| *other != id && self.regions[other].sweeping_copy_from.is_none();
        let known = self.regions[&id].known_region_ids.iter().copied();
        let mut sources = std::iter::once(preferred_source).chain(known).filter(is_valid_source);
        let Some(source_id) = sources.next().filter(|_| self.regions[&id].copy.is_none()) else {
            return;
        };
        let source = &self.regions[&source_id];
        let own_watermarks = self.regions[&id].disk.watermarks;
        let source_watermarks = source.disk.watermarks;
        let origins = source.known_region_ids.iter().copied().collect();
        let source_positions = source.disk.applied.clone();
        match RegionCopy::begin(own_watermarks, source_watermarks, origins) {
            Ok(copy) => {
                self.counts.copies += 1;
                self.counts.sweeping_copies += u64::from(copy.removes_missing_rows());
                if copy.removes_missing_rows() {
                    self.region(id).sweeping_copy_from = Some(source_id);
                    self.region(id).is_sweep_forgotten = false;
                }
                self.region(id).copy = Some(CopyInProgress {
                    region_id: source_id,
                    origin: preferred_source,
                    copy,
                    source_positions,
                    next_key: 0,
                });
            }
            Err(_) => self.counts.refused_copies += 1,
        }
    }

    /// Copies one more row, or completes the copy.
    fn continue_copy(&mut self, id: RegionId) {
        let Some(mut copy) = self.region(id).copy.take() else {
            return;
        };
        if self.may_fail_over(id, &copy) && self.rng.chance_per_mille(50) {
            self.region(id).is_sweep_forgotten = true;
            return;
        }
        let source = &self.regions[&copy.region_id].disk;
        if copy.next_key == KEYS {
            self.end_copy(id, &copy);
            return;
        }
        let key = copy.next_key;
        let row_or_default = |rows: &BTreeMap<u8, Row>| rows.get(&key).cloned().unwrap_or_default();
        let row = row_or_default(&source.rows);
        let uncollected = row_or_default(&source.uncollected);
        let region = self.region(id);
        if copy.copy.removes_missing_rows() {
            let own_row = region.disk.rows.get(&key).cloned().unwrap_or_default();
            if let Some(version) = own_row.infer_deletion(&row, |version| copy.copy.covers(version))
            {
                region.merge(key, Row::deleted(version), Row::default());
                self.counts.swept_rows += 1;
            }
        }
        let region = self.region(id);
        region.merge(key, row, uncollected);
        copy.next_key += 1;
        region.copy = Some(copy);
    }

    fn end_copy(&mut self, id: RegionId, copy: &CopyInProgress) {
        let source_watermarks = self.regions[&copy.region_id].disk.watermarks;
        let watermarks = match copy.copy.finish(source_watermarks) {
            Ok(watermarks) => watermarks,
            Err(InvalidCopyError::SourceBehind | InvalidCopyError::TombstonesCollected) => return,
        };
        let mut streams: Vec<_> = copy.source_positions.iter().collect();
        streams.retain(|(origin, _)| {
            **origin != id && (**origin == copy.region_id || copy.copy.removes_missing_rows())
        });
        let mut steps = CompletionStep::list(streams, |(origin, _)| **origin == copy.origin);
        if matches!(self.bug, DeleteSimulationBug::FailoversWithReversedCompletion) {
            steps.reverse();
        }
        if self.may_fail_over(id, copy) && self.rng.chance_per_mille(500) {
            steps.truncate(self.rng.index(steps.len()));
            self.region(id).is_sweep_forgotten = true;
        }
        let disk = &mut self.region(id).disk;
        for step in steps {
            match step {
                CompletionStep::Resume((origin, applied_by_source)) => {
                    let applied = disk.applied.entry(*origin).or_default();
                    *applied = (*applied).max(*applied_by_source);
                }
                CompletionStep::AdoptWatermarks => disk.watermarks = watermarks,
            }
        }
    }

    /// Failovers interrupt the copies that remove rows, and that a stream needs because of a gap.
    fn may_fail_over(&self, id: RegionId, copy: &CopyInProgress) -> bool {
        matches!(
            self.bug,
            DeleteSimulationBug::Failovers | DeleteSimulationBug::FailoversWithReversedCompletion
        ) && copy.copy.removes_missing_rows()
            && self.regions[&id].applied_count(copy.origin) < self.streams[&copy.origin].first
    }

    /// Makes region 3 need a copy from region 1, which has deleted a row of region 2 and collected the
    /// tombstone. The stream of region 2 still has that row. Random steps reach this state too rarely.
    pub fn miss_a_deletion(&mut self) -> Result<(), String> {
        let [deleter, writer, receiver] = [1, 2, 3].map(RegionId);
        self.save_disk(receiver);
        for origin in [writer, deleter] {
            self.millis += 1_000;
            let write_time = self.next_timestamp(origin);
            let version = CellVersion { event_time: write_time.event_time(), write_time, origin };
            let mut row = Row::deleted(version);
            if origin == writer {
                row = Row::default();
                row.set(FeatureId(0), Cell::Latest { version, content: CellValue::Null });
            }
            self.append(origin, 0, row);
        }
        self.millis += 2 * MAX_LATENESS.as_millis() as u64;
        self.deliver_all()?;
        self.collect_tombstones(deleter);
        self.restore_saved_disk(receiver);
        self.streams.get_mut(&deleter).expect("every region has a stream").first = 1;
        Ok(())
    }

    /// Delivers everything to every region. Then all regions must return the same rows.
    pub fn heal(&mut self) -> Result<(), String> {
        self.deliver_all()?;
        if matches!(self.bug, DeleteSimulationBug::LostRows) {
            return self.repair_all();
        }
        self.regions.values().try_for_each(DeletionModelRegion::check)
    }

    fn deliver_all(&mut self) -> Result<(), String> {
        let ids: Vec<RegionId> = self.regions.keys().copied().collect();
        for round in 0..400 {
            if round % 20 == 19 && self.find_missing_stream().is_none() {
                break;
            }
            self.millis += 1_000;
            for id in &ids {
                self.learn_joining_region(*id);
                self.close(*id);
                self.update_watermarks(*id);
                self.continue_copy(*id);
                for other in &ids {
                    self.deliver(*id, *other);
                    self.receive_closed_timestamp(*id, *other);
                    self.report_watermark(*id, *other);
                }
            }
        }
        if let Some((id, other)) = self.find_missing_stream() {
            return Err(format!(
                "region {id} never receives the complete stream of region {other}"
            ));
        }
        Ok(())
    }

    /// Finds a region that has not applied the complete stream of another region, and that other
    /// region.
    fn find_missing_stream(&self) -> Option<(RegionId, RegionId)> {
        self.regions.iter().find_map(|(id, region)| {
            let is_missing = |(other, stream): &(&RegionId, &Stream)| {
                region.known_sweep_source().is_some()
                    || region.applied_count(**other) < stream.entries.len()
            };
            let missing = self.streams.iter().find(is_missing);
            missing.map(|(other, _)| (*id, *other))
        })
    }
}
