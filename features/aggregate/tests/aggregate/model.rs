//! Three regions read a topic each, and add its events to three keys. Each key is a shard.
//!
//! Messages of readers are lost, repeated and reordered. Readers are replaced and go on. Shards fail over,
//! lose data, are copied and expire. Sources move, keys are deleted, and the cluster is restored. Readers and
//! shards are modeled; updates, merges and lookups are the real ones. A list with the ids of all events shows
//! which of them count, and how often. Each [`Bug`] breaks one rule, and must be detected.

use crate::support::{TestEvent, TestKey, TestView, aggregate, at, last_n, version};
use aggregate::{
    Aggregate,
    AggregateFunction::{Count, Sum},
    Layer, TopicOffset, UpdateContext, Window,
    limits::CLOCK_MARGIN,
};
use proto::{
    id::{RegionId, SourceId, SourcePartition},
    random::split_mix,
    row::{EventWriter, Row},
    time::EventTime,
    types::ScalarType,
    value::TypedValue::{Int64, List},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

const REGIONS: usize = 3;
const KEYS: usize = 3;
/// Source *s* has the partitions 2 *s* and 2 *s* + 1.
const PARTITIONS: usize = 2 * REGIONS;
const WINDOW_MINUTES: [u64; 2] = [2, 10];
const MAX_FUTURE: Duration = Duration::from_secs(20);
const STEP: Duration = Duration::from_millis(700);
const SEEDS: u64 = 300;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// Rows have no offsets.
    NoOffsets,
    /// A reader sends a batch before the previous one is acknowledged.
    TwoBatchesInFlight,
    /// Skipped events are acknowledged before the row that has them is committed.
    EarlyAcknowledgement,
    /// All regions update one partial aggregate.
    SharedPartial,
    /// A partial aggregate belongs to a region, not to a source.
    PartialOfRegion,
    /// A source moves while its old region still reads.
    LiveMove,
    /// After a data loss, events are accepted before the rows of other regions are merged.
    NoRecovery,
    /// After a data loss, readers continue at their checkpoints.
    NoReplay,
    /// After a data loss, readers replay, but earlier readers are not refused.
    OldReadersAccepted,
    /// The clock of a lookup is further behind than the margin.
    ClockBeyondMargin,
    /// An update does not read the overlay.
    OverlayNotRead,
    /// A link applies the writes of a key in any order.
    UnorderedLink,
    /// A copy reads the overlay later than the base.
    CopyOfTwoMoments,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Violation {
    Twice,
    Undeleted,
    WrongValue,
    Unavailable,
    Lost,
    Diverged,
}

struct ModelEvent {
    key: usize,
    produced: EventTime,
    /// Its only field is its index in [`Model::events`].
    event: TestEvent,
}

/// The events of one key in one batch, by the end of the batch and the key.
type Batches = BTreeMap<(usize, usize), Vec<usize>>;

struct Reader {
    partition: usize,
    region: usize,
    replay: u32,
    next: usize,
    /// All records before this offset are acknowledged.
    done: usize,
    pending: Batches,
}

#[derive(Clone)]
struct Part {
    reader: usize,
    name: (usize, usize),
    events: Vec<usize>,
}

#[derive(Default)]
struct Shard {
    rows: TestKey,
    /// Entries that are appended and not committed.
    tail: VecDeque<(Option<(Layer, Row)>, Part)>,
    /// Earlier states, to which a data loss returns.
    past: Vec<TestKey>,
}

/// A row on its way to the shard of another region.
struct Shipment {
    origin: usize,
    target: usize,
    layer: Layer,
    row: Row,
    time: EventTime,
}

/// The index of the shard with this key in this region.
const fn shard_of(region: usize, key: usize) -> usize {
    region * KEYS + key
}

struct Model<'a> {
    view: &'a TestView,
    bug: Option<Bug>,
    random: u64,
    now: EventTime,
    has_faults: bool,
    events: Vec<ModelEvent>,
    topics: [Vec<usize>; PARTITIONS],
    /// The checkpoints of each partition, with their times.
    checkpoints: [Vec<(EventTime, usize)>; PARTITIONS],
    /// All readers that there ever were, and the present one of each partition.
    readers: Vec<Reader>,
    present_readers: [usize; PARTITIONS],
    /// The region that reads each source, and the number of its replay.
    homes: [usize; REGIONS],
    replays: [u32; REGIONS],
    parts: Vec<Part>,
    shards: Vec<Shard>,
    links: Vec<Shipment>,
    /// The source, the target and the overlay of a copy whose base has arrived.
    copy: Option<(usize, usize, Row)>,
    recovering: Option<usize>,
    backup: [TestKey; KEYS],
    /// The last deletion of each key, and since when all regions have it.
    deletions: [Option<(Row, Option<EventTime>)>; KEYS],
    overlay_count: usize,
}

impl<'a> Model<'a> {
    fn new(view: &'a TestView, seed: u64, bug: Option<Bug>) -> Self {
        let mut model = Self {
            view,
            bug,
            random: seed,
            now: at(0),
            has_faults: true,
            events: Vec::new(),
            topics: Default::default(),
            checkpoints: std::array::from_fn(|_| vec![(at(0), 0)]),
            readers: Vec::new(),
            present_readers: [0; PARTITIONS],
            homes: [0, 1, 2],
            replays: [0; REGIONS],
            parts: Vec::new(),
            shards: (0..REGIONS * KEYS).map(|_| Shard::default()).collect(),
            links: Vec::new(),
            copy: None,
            recovering: None,
            backup: Default::default(),
            deletions: Default::default(),
            overlay_count: 0,
        };
        (0..REGIONS).for_each(|source| model.restart(source, None));
        model
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn below(&mut self, count: usize) -> usize {
        (split_mix(&mut self.random) % count as u64) as usize
    }

    /// Whether a fault happens that does so in this many of 10,000 steps.
    fn happens(&mut self, chance: usize) -> bool {
        self.has_faults && self.below(10_000) < chance
    }

    /// Each region has its own expiry watermark.
    fn watermark(&self, region: usize) -> EventTime {
        self.now
            .minus(self.view.schema.retention(MAX_FUTURE) + Duration::from_secs(20) * region as u32)
    }

    fn produce(&mut self) {
        let key = self.below(KEYS);
        let partition = self.below(PARTITIONS);
        let age = [0, 0, 0, 0, 20, 25, 60, 200, 700][self.below(9)];
        let time = if self.happens(1_000) {
            self.now.plus(MAX_FUTURE)
        } else {
            self.now.minus(Duration::from_secs(age))
        };
        let offset = TopicOffset {
            topic: 1,
            partition: SourcePartition(partition as u32),
            offset: self.topics[partition].len() as u64,
        };
        let event = TestEvent {
            time,
            fields: vec![Int64(self.events.len() as i64)],
            offset: (!self.has(Bug::NoOffsets)).then_some(offset),
        };
        self.topics[partition].push(self.events.len());
        self.events.push(ModelEvent { key, produced: self.now, event });
    }

    /// Replaces the readers of a source. They start at their checkpoints, or at those of an earlier time.
    fn restart(&mut self, source: usize, since: Option<EventTime>) {
        for partition in [2 * source, 2 * source + 1] {
            let saved = &mut self.checkpoints[partition];
            if let Some(since) = since {
                let first = saved.iter().rposition(|(time, _)| *time < since).unwrap_or(0);
                saved.push((
                    self.now,
                    saved[first..].iter().map(|(_, offset)| *offset).min().unwrap(),
                ));
            }
            let next = saved.last().unwrap().1;
            let region = self.homes[source];
            let replay = self.replays[source];
            self.present_readers[partition] = self.readers.len();
            self.readers.push(Reader {
                partition,
                region,
                replay,
                next,
                done: next,
                pending: Batches::new(),
            });
        }
    }

    fn replay(&mut self, source: usize, since: EventTime) {
        self.replays[source] += 1;
        self.restart(source, Some(since));
    }

    fn read(&mut self, index: usize) {
        let count = 1 + self.below(12);
        let may_overlap = self.has(Bug::TwoBatchesInFlight);
        let reader = &mut self.readers[index];
        if reader.pending.is_empty() || may_overlap {
            let batch: Vec<_> =
                self.topics[reader.partition][reader.next..].iter().take(count).copied().collect();
            reader.next += batch.len();
            for event in batch {
                reader
                    .pending
                    .entry((reader.next, self.events[event].key))
                    .or_default()
                    .push(event);
            }
        }
        let parts = reader.pending.iter().map(|(name, events)| Part {
            reader: index,
            name: *name,
            events: events.clone(),
        });
        self.parts.extend(parts);
    }

    fn acknowledge(&mut self, part: &Part) {
        let reader = &mut self.readers[part.reader];
        reader.pending.remove(&part.name);
        if reader.pending.is_empty() {
            reader.done = reader.next;
        }
    }

    fn write(&mut self, part: &Part) {
        let Reader { partition, region, replay, .. } = self.readers[part.reader];
        let source = partition / 2;
        let shard = shard_of(region, part.name.1);
        if region != self.homes[source] && !self.has(Bug::LiveMove)
            || self.recovering == Some(shard) && !self.has(Bug::NoRecovery)
            || replay < self.replays[source] && !self.has(Bug::OldReadersAccepted)
        {
            return;
        }
        let mut rows = self.shards[shard].rows.clone();
        let uncommitted = self.shards[shard].tail.iter().filter_map(|(change, _)| change.as_ref());
        uncommitted.for_each(|(layer, row)| rows.apply(*layer, row));
        rows.0.iter_mut().for_each(|row| row.drop_expired(self.watermark(region)));
        if self.has(Bug::OverlayNotRead) {
            rows.0[1] = Row::default();
        }
        let writer = match self.bug {
            Some(Bug::SharedPartial) => EventWriter::Source(SourceId(0)),
            Some(Bug::PartialOfRegion) => EventWriter::Region(RegionId(region as u16)),
            _ => EventWriter::Source(SourceId(source as u32)),
        };
        self.now = self.now.plus(Duration::from_millis(1));
        let context = UpdateContext {
            version: version(self.now, region),
            expiry_watermark: self.watermark(region),
            ..self.view.context(writer, self.now)
        };
        let events: Vec<_> =
            part.events.iter().map(|event| self.events[*event].event.clone()).collect();
        let accepted_at = |index: usize| self.events[part.events[index]].produced;
        let change = self.view.update_accepted_at(&rows, &events, accepted_at, &context).change;
        self.overlay_count += usize::from(matches!(change, Some((Layer::Overlay, _))));
        if change.is_none() && self.has(Bug::EarlyAcknowledgement) {
            return self.acknowledge(part);
        }
        self.shards[shard].tail.push_back((change, part.clone()));
    }

    fn commit(&mut self, shard: usize) {
        while !self.happens(3_000)
            && let Some((change, part)) = self.shards[shard].tail.pop_front()
        {
            if let Some((layer, row)) = change {
                self.apply(shard, layer, &row);
                self.ship(shard, layer, &row);
            }
            if !self.happens(1_000) {
                self.acknowledge(&part);
            }
        }
    }

    fn ship(&mut self, origin: usize, layer: Layer, row: &Row) {
        let targets = (0..REGIONS)
            .map(|region| shard_of(region, origin % KEYS))
            .filter(|target| *target != origin);
        let time = self.now;
        self.links.extend(targets.map(|target| Shipment {
            origin,
            target,
            layer,
            row: row.clone(),
            time,
        }));
    }

    fn apply(&mut self, shard: usize, layer: Layer, row: &Row) {
        let watermark = self.watermark(shard / KEYS);
        let Shard { rows, past, .. } = &mut self.shards[shard];
        past.push(rows.clone());
        rows.apply(layer, row);
        rows.0.iter_mut().for_each(|row| row.drop_expired(watermark));
        if let Some((deletion, since @ None)) = &mut self.deletions[shard % KEYS] {
            let mut shards =
                (0..REGIONS).map(|region| &self.shards[shard_of(region, shard % KEYS)]);
            *since = shards
                .all(|shard| shard.rows.0[0].deletion == deletion.deletion)
                .then_some(self.now);
        }
    }

    /// Applies the oldest row of some stream.
    fn deliver(&mut self) {
        let mut index = self.below(self.links.len());
        if !self.has(Bug::UnorderedLink) {
            let stream = (self.links[index].origin, self.links[index].target);
            index = self
                .links
                .iter()
                .position(|message| (message.origin, message.target) == stream)
                .unwrap();
        }
        // A shard that has lost data has a gap in its streams, until it has copied the rows.
        if self.recovering == Some(self.links[index].target) {
            return;
        }
        let shipment = self.links.remove(index);
        self.apply(shipment.target, shipment.layer, &shipment.row);
        if self.happens(2_000) {
            self.links.insert(index, shipment);
        }
    }

    fn deliver_all(&mut self) {
        while !self.links.is_empty() {
            self.deliver();
        }
    }

    /// Takes the next step of a copy, which may never take its last one.
    fn continue_copy(&mut self, target: usize) {
        match self.copy.take().filter(|_| !self.happens(2_000)) {
            Some((source, target, overlay)) => {
                let is_late = self.has(Bug::CopyOfTwoMoments);
                self.apply(
                    target,
                    Layer::Overlay,
                    &if is_late { self.shards[source].rows.0[1].clone() } else { overlay },
                );
            }
            None => {
                let source = shard_of(self.below(REGIONS), target % KEYS);
                let [base, overlay] = self.shards[source].rows.0.clone();
                self.apply(target, Layer::Base, &base);
                self.copy = Some((source, target, overlay));
            }
        }
    }

    fn send_deletion(&mut self, shard: usize) {
        if let Some((deletion, _)) = self.deletions[shard % KEYS].clone() {
            for layer in [Layer::Base, Layer::Overlay] {
                self.apply(shard, layer, &deletion);
                self.ship(shard, layer, &deletion);
            }
        }
    }

    /// The shard returns to an earlier state, and loses what it has not shipped. The operator repeats a deletion.
    fn lose_data(&mut self, shard: usize) {
        let since = self
            .links
            .iter()
            .filter(|message| message.origin == shard)
            .map(|message| message.time)
            .min();
        self.links.retain(|message| message.origin != shard);
        self.copy = None;
        let index = self.below(self.shards[shard].past.len() + 1);
        let rows = self.shards[shard].past.get(index).cloned().unwrap_or_default();
        self.shards[shard] = Shard { rows, ..Shard::default() };
        self.recovering = Some(shard);
        self.send_deletion(shard);
        for source in 0..REGIONS {
            if self.homes[source] == shard / KEYS && !self.has(Bug::NoReplay) {
                self.replay(source, since.unwrap_or(self.now));
            }
        }
    }

    /// The shard merges the rows of all regions, and ships them again.
    fn recover(&mut self) {
        let Some(shard) = self.recovering.take() else { return };
        let mut rows = TestKey::default();
        (0..REGIONS)
            .for_each(|region| rows.apply_all(&self.shards[shard_of(region, shard % KEYS)].rows));
        for (layer, row) in [Layer::Base, Layer::Overlay].into_iter().zip(&rows.0) {
            self.apply(shard, layer, row);
            self.ship(shard, layer, row);
        }
    }

    fn move_source(&mut self, source: usize) {
        if !self.has(Bug::LiveMove) {
            // Its region is evacuated first.
            (0..KEYS).for_each(|key| self.shards[shard_of(self.homes[source], key)].tail.clear());
            self.deliver_all();
        }
        self.homes[source] = self.below(REGIONS);
        self.restart(source, Some(at(0)));
    }

    fn restore(&mut self) {
        self.links = Vec::new();
        self.copy = None;
        self.recovering = None;
        for shard in 0..REGIONS * KEYS {
            self.shards[shard] =
                Shard { rows: self.backup[shard % KEYS].clone(), ..Shard::default() };
        }
        (0..REGIONS * KEYS).for_each(|shard| self.send_deletion(shard));
        (0..REGIONS).for_each(|source| self.replay(source, at(0)));
    }

    fn step(&mut self) {
        self.now = self.now.plus(if self.has_faults { STEP } else { STEP / 100 });
        let shard = self.below(REGIONS * KEYS);
        let partition = self.below(PARTITIONS);
        let recent_reader =
            self.readers.len() - 1 - self.below(self.readers.len().min(3 * PARTITIONS));
        let reader =
            if self.happens(3_000) { recent_reader } else { self.present_readers[partition] };
        self.read(reader);
        while self.parts.len() > if self.has_faults { 8 } else { 0 } {
            let index = self.below(self.parts.len());
            let part = self.parts.swap_remove(index);
            let deliveries =
                if self.happens(1_000) { 0 } else { 1 + usize::from(self.happens(1_000)) };
            (0..deliveries).for_each(|_| self.write(&part));
        }
        self.commit(shard);
        if !self.links.is_empty() && !self.happens(3_000) {
            self.deliver();
        }
        self.inject_faults(shard, partition);
    }

    fn inject_faults(&mut self, shard: usize, partition: usize) {
        let is_recovered = self.recovering.is_none();
        if self.happens(3_000) {
            self.produce();
        }
        if self.happens(2_000) {
            self.checkpoints[partition]
                .push((self.now, self.readers[self.present_readers[partition]].done));
        }
        if self.happens(200) {
            self.restart(partition / 2, None);
        }
        if self.happens(500) {
            // A failover.
            self.shards[shard].tail.clear();
        }
        if self.happens(500) {
            self.continue_copy(shard);
        }
        if self.happens(100) {
            self.backup[shard % KEYS] = self.shards[shard].rows.clone();
        }
        if self.happens(300) {
            self.recover();
        }
        if self.happens(10) {
            self.deletions[shard % KEYS] =
                Some((Row::deleted(version(self.now, shard / KEYS)), None));
            self.shards[shard].tail.clear();
            self.send_deletion(shard);
        }
        if self.happens(25) && is_recovered {
            self.lose_data(shard);
        } else if self.happens(10) && is_recovered {
            self.move_source(partition / 2);
        } else if self.happens(3) {
            self.restore();
        }
    }

    /// Checks a lookup, and returns the events that it counts.
    fn check_lookup(&self, shard: usize, time: EventTime) -> Result<BTreeSet<usize>, Violation> {
        let rows = &self.shards[shard].rows;
        let values = self.view.read(rows, time).map_err(|_| Violation::Unavailable)?;
        let List(ids) = &values[0] else { unreachable!("the first feature is a list") };
        let counted: BTreeSet<_> = ids
            .iter()
            .map(|id| if let Int64(id) = id { *id as usize } else { usize::MAX })
            .collect();
        if counted.len() < ids.len() {
            return Err(Violation::Twice);
        }
        let time_of = |id: &usize| self.events[*id].event.time;
        if counted.iter().any(|id| {
            Some(time_of(id).min(self.events[*id].produced))
                <= rows.0[0].deletion.map(|deletion| deletion.event_time)
        }) {
            return Err(Violation::Undeleted);
        }
        let expected = WINDOW_MINUTES.map(|minutes| {
            let ids: Vec<_> =
                counted.iter().filter(|id| time_of(id) >= window(minutes).start(time)).collect();
            [ids.len(), ids.into_iter().sum()].map(|number| Int64(number as i64))
        });
        if values[1..] == *expected.as_flattened() {
            Ok(counted)
        } else {
            Err(Violation::WrongValue)
        }
    }

    /// Stops the faults, waits until all records are written everywhere, and checks that no event is missing.
    fn check_at_rest(&mut self) -> Result<(), Violation> {
        self.has_faults = false;
        self.recover();
        let is_behind = |model: &Self| {
            model
                .present_readers
                .iter()
                .zip(&model.topics)
                .any(|(reader, topic)| model.readers[*reader].done < topic.len())
        };
        while is_behind(self) {
            self.step();
        }
        self.deliver_all();
        self.has_faults = true;
        for key in 0..KEYS {
            let [counted, others @ ..] =
                [0, 1, 2].map(|region| self.check_lookup(shard_of(region, key), self.now));
            let counted = counted?;
            // A region that lacks a deletion adds events to totals that the deletion will hide.
            let dropped_until = self.deletions[key]
                .as_ref()
                .map(|(row, since)| row.deletion.unwrap().event_time.max(since.unwrap()));
            let is_due = |candidate: &ModelEvent| {
                candidate.key == key
                    && candidate.event.time >= window(10).start(self.now)
                    && Some(candidate.event.time.min(candidate.produced)) > dropped_until
            };
            if self
                .events
                .iter()
                .enumerate()
                .any(|(id, event)| is_due(event) && !counted.contains(&id))
            {
                return Err(Violation::Lost);
            }
            if others.iter().any(|other| other.as_ref() != Ok(&counted)) {
                return Err(Violation::Diverged);
            }
        }
        Ok(())
    }

    /// Runs for about half an hour, which is twice as long as rows are kept.
    fn run(&mut self) -> Result<(), Violation> {
        let margin = CLOCK_MARGIN * if self.has(Bug::ClockBeyondMargin) { 2 } else { 1 };
        for _ in 0..4 {
            for _ in 0..650 {
                self.step();
                let shard = self.below(REGIONS * KEYS);
                let delay = self.below(3) as u32;
                self.check_lookup(shard, self.now.minus(margin).plus(CLOCK_MARGIN * delay))?;
            }
            self.check_at_rest()?;
        }
        Ok(())
    }
}

fn window(minutes: u64) -> Window {
    Window::new(Duration::from_mins(minutes)).unwrap()
}

fn view() -> TestView {
    let totals = WINDOW_MINUTES
        .map(|minutes| [aggregate(Count, None, minutes), aggregate(Sum, Some(0), minutes)]);
    let features = [last_n(0, 256, 10)].into_iter().chain(totals.into_iter().flatten());
    TestView::new(&[ScalarType::Int64], features.map(Aggregate::Window))
}

#[test]
fn each_event_counts_once_under_all_faults() {
    let view = view();
    for seed in 0..SEEDS {
        let mut model = Model::new(&view, seed, None);
        assert_eq!(model.run(), Ok(()), "seed {seed}");
        assert!(model.overlay_count > 50, "seed {seed} wrote {} overlays", model.overlay_count);
    }
}

#[test]
fn every_bug_is_detected() {
    let view = view();
    for (bug, expected) in [
        (Bug::NoOffsets, Violation::Twice),
        (Bug::TwoBatchesInFlight, Violation::Lost),
        (Bug::EarlyAcknowledgement, Violation::Lost),
        (Bug::SharedPartial, Violation::Lost),
        (Bug::PartialOfRegion, Violation::Twice),
        (Bug::LiveMove, Violation::Lost),
        (Bug::NoRecovery, Violation::Lost),
        (Bug::NoReplay, Violation::Lost),
        (Bug::OldReadersAccepted, Violation::Lost),
        (Bug::ClockBeyondMargin, Violation::WrongValue),
        (Bug::OverlayNotRead, Violation::Lost),
        (Bug::UnorderedLink, Violation::Unavailable),
        (Bug::CopyOfTwoMoments, Violation::Unavailable),
    ] {
        let is_detected =
            (0..SEEDS).any(|seed| Model::new(&view, seed, Some(bug)).run() == Err(expected));
        assert!(is_detected, "no seed shows {expected:?} for {bug:?}");
    }
}
