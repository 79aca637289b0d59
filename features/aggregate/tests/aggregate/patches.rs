//! A model of patches: loads and undos change one key in two regions, while followers lag and repeat
//! themselves, builders write twice, and primaries have old definitions.

use crate::support::{TestEvent, TestKey, TestView, aggregate, at, last_n, version};
use aggregate::{
    Aggregate,
    AggregateFunction::{Count, Max, Sum},
    BuiltKey, Event, KeyRows, Layer, PatchKind, TopicOffset, UpdateContext, WindowBuild,
    apply_patch,
};
use proto::{
    id::{RegionId, Revision, SchemaVersion, SourceId, SourcePartition},
    random::split_mix,
    row::{EventWriter, PartialAggregate},
    time::EventTime,
    types::ScalarType,
    value::TypedValue::{self, Int64},
};
use std::collections::BTreeSet;

/// Loads replace whole periods of this many seconds.
const PERIOD: i64 = 100;
const PERIOD_COUNT: usize = 4;
/// Each region has two writers with two logs each.
const LOG_COUNT: usize = 8;

/// The ways in which a test breaks the protocol.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    EventsWithoutEra,
    SettledBeforeServed,
    AdditionInsteadOfReplacement,
}

#[derive(Clone, PartialEq)]
struct Content {
    seconds: i64,
    value: i64,
    region: usize,
}

impl Content {
    fn period(&self) -> usize {
        (self.seconds / PERIOD) as usize
    }

    fn to_event(&self, offset: Option<TopicOffset>) -> TestEvent {
        TestEvent { time: at(self.seconds), fields: vec![Int64(self.value)], offset }
    }
}

/// The events of the load that covers each period.
type Timeline = [Option<Vec<Content>>; PERIOD_COUNT];

struct LiveEvent {
    content: Content,
    era: usize,
}

struct Model {
    seed: u64,
    fault: Option<Fault>,
    view: TestView,
    key: TestKey,
    seconds: i64,
    /// The index is the cut of the patch.
    timelines: Vec<Timeline>,
    served: usize,
    /// The newest patch that any primary has been told to settle.
    settled: usize,
    logs: [Vec<LiveEvent>; LOG_COUNT],
    delivered: [usize; LOG_COUNT],
    /// The regions that have written the newest patch.
    written: BTreeSet<usize>,
    /// All that builders have sent. A frozen builder can send it again at any time.
    sent: Vec<(usize, PartialAggregate)>,
    next_value: i64,
}

fn new_view() -> TestView {
    let features = [
        aggregate(Count, None, 600),
        aggregate(Sum, Some(0), 600),
        aggregate(Max, Some(0), 600),
        last_n(0, 3, 600),
    ];
    TestView::new(&[ScalarType::Int64], features.map(Aggregate::Window))
}

const fn region_of(log: usize) -> usize {
    1 + log / 4
}

const fn writer_of(log: usize) -> EventWriter {
    let region = region_of(log);
    if log % 4 < 2 {
        EventWriter::Region(RegionId(region as u16))
    } else {
        EventWriter::Source(SourceId(region as u32))
    }
}

impl Model {
    fn new(seed: u64, fault: Option<Fault>) -> Self {
        Self {
            seed,
            fault,
            view: new_view(),
            key: TestKey::default(),
            seconds: 1_000,
            timelines: vec![Timeline::default()],
            served: 0,
            settled: 0,
            logs: Default::default(),
            delivered: [0; LOG_COUNT],
            written: BTreeSet::new(),
            sent: Vec::new(),
            next_value: 0,
        }
    }

    fn below(&mut self, count: usize) -> usize {
        (split_mix(&mut self.seed) % count as u64) as usize
    }

    fn newest(&self) -> usize {
        self.timelines.len() - 1
    }

    fn new_content(&mut self, period: usize, region: usize) -> Content {
        self.next_value += 1;
        let seconds = period as i64 * PERIOD + self.below(PERIOD as usize) as i64;
        Content { seconds, value: self.next_value, region }
    }

    fn accept(&mut self) {
        let log = self.below(LOG_COUNT);
        let period = self.below(PERIOD_COUNT);
        let content = self.new_content(period, region_of(log));
        let era = self.newest();
        self.logs[log].push(LiveEvent { content, era });
    }

    /// A primary may not have heard of the last switches.
    fn choose_settled(&mut self) -> Revision {
        let settled = match self.fault {
            Some(Fault::SettledBeforeServed) => self.newest(),
            _ => self.below(self.served + 1),
        };
        self.settled = self.settled.max(settled.min(self.served));
        Revision(settled as u64)
    }

    /// Delivers the next events of a log, and sometimes earlier ones again.
    fn deliver(&mut self, log: usize, count: usize) {
        let first = self.delivered[log].saturating_sub(self.below(4));
        let end = self.logs[log].len().min(self.delivered[log] + count);
        for offset in first..end {
            let settled = self.choose_settled();
            self.seconds += 1;
            let LiveEvent { content, era } = &self.logs[log][offset];
            if self.timelines[*era][content.period()].is_some() {
                continue;
            }
            let partition = SourcePartition(log as u32);
            let event =
                content.to_event(Some(TopicOffset { topic: 1, partition, offset: offset as u64 }));
            let era = if self.fault == Some(Fault::EventsWithoutEra) { 0 } else { *era };
            let now = at(self.seconds);
            let context = UpdateContext {
                version: version(now, region_of(log)),
                era: Revision(era as u64),
                settled,
                ..self.view.context(writer_of(log), now)
            };
            self.view.add(&mut self.key, &[event], &context);
        }
        self.delivered[log] = end;
    }

    /// Loads a period, repeats its events in a load, or undoes its load.
    fn begin_patch(&mut self) {
        let period = self.below(PERIOD_COUNT);
        let mut timeline = self.timelines[self.served].clone();
        let region = 1 + self.below(2);
        timeline[period] = match self.below(4) {
            0 => None,
            1 => {
                let mut events = self.list_events(self.served, usize::MAX);
                events.retain(|event| event.period() == period);
                Some(events)
            }
            _ => Some((0..self.below(4)).map(|_| self.new_content(period, region)).collect()),
        };
        self.timelines.push(timeline);
        self.written.clear();
    }

    /// The events of a timeline, without the live ones from `cut` on.
    fn list_events(&self, timeline: usize, cut: usize) -> Vec<Content> {
        let timeline = &self.timelines[timeline];
        let live = self.logs.iter().flatten();
        let live =
            live.filter(|event| event.era < cut && timeline[event.content.period()].is_none());
        live.map(|event| &event.content)
            .chain(timeline.iter().flatten().flatten())
            .cloned()
            .collect()
    }

    fn write_patch(&mut self, region: usize) {
        let cut = self.newest();
        let [before, mut after] = [cut - 1, cut].map(|timeline| {
            let mut events = self.list_events(timeline, cut);
            events.retain(|event| event.region == region);
            events
        });
        self.written.insert(region);
        let only_adds = before.iter().all(|event| after.contains(event));
        if only_adds && before.len() == after.len() {
            return;
        }
        let mut kind = PatchKind::Replacement;
        if only_adds && self.below(3) > 0 || self.fault == Some(Fault::AdditionInsteadOfReplacement)
        {
            kind = PatchKind::Addition;
            after.retain(|event| !before.contains(event));
        }
        let build = WindowBuild::new(&self.view.schema, SchemaVersion(1), at(self.seconds));
        let mut totals = BuiltKey::default();
        for event in after.iter().map(|content| content.to_event(None)) {
            let cells = self.view.encode_fields(&event.fields);
            build
                .add(&mut totals, &Event::from_stream(&self.view.schema, event.time, &cells, None));
        }
        let Some(bytes) = build.finish_patch(totals, kind, Revision(cut as u64)) else { return };
        let patch = PartialAggregate {
            writer: EventWriter::Patch(RegionId(region as u16)),
            version: version(at(self.seconds), region),
            deleted_through: EventTime::default(),
            bytes: bytes.into(),
        };
        self.sent.push((region, patch));
        self.send(self.sent.len() - 1, Revision(0));
    }

    fn send(&mut self, index: usize, settled: Revision) {
        self.seconds += 1;
        let (region, patch) = &self.sent[index];
        let now = at(self.seconds);
        let context = UpdateContext {
            version: version(now, *region),
            settled,
            ..self.view.context(patch.writer, now)
        };
        let [base, overlay] = &self.key.0;
        if let Some(change) = apply_patch(patch, KeyRows { base, overlay }, &context).unwrap() {
            self.key.apply(Layer::Base, &change);
        }
    }

    fn step(&mut self) {
        let is_running = self.newest() > self.served;
        match self.below(10) {
            0..3 => self.accept(),
            3..6 => {
                let log = self.below(LOG_COUNT);
                self.deliver(log, 2);
            }
            6 if !self.sent.is_empty() => {
                let index = self.below(self.sent.len());
                let settled = self.choose_settled();
                self.send(index, settled);
            }
            _ if !is_running => self.begin_patch(),
            _ if self.written.len() == 2 => self.served = self.newest(),
            _ => {
                let region = 1 + self.below(2);
                self.write_patch(region);
            }
        }
    }

    fn read(&mut self, patch: usize) -> Vec<TypedValue> {
        self.view.query = self.view.query.clone().after_patch(Revision(patch as u64));
        self.view.read(&self.key, at(self.seconds)).unwrap()
    }

    /// What a lookup of a patch must return. A live event from a later era counts if its own era shows it.
    fn expect(&self, patch: usize) -> Vec<TypedValue> {
        let mut events = self.list_events(patch, patch + 1);
        let later = self.logs.iter().flatten().filter(|event| {
            event.era > patch && self.timelines[event.era][event.content.period()].is_none()
        });
        events.extend(later.map(|event| event.content.clone()));
        let events: Vec<_> = events.iter().map(|content| content.to_event(None)).collect();
        let (view, mut key, now) = (new_view(), TestKey::default(), at(self.seconds));
        view.add(&mut key, &events, &view.context(writer_of(0), now));
        view.read(&key, now).unwrap()
    }

    /// Lets the followers catch up, and compares the served patch. A gateway may still read the one before.
    fn is_right(&mut self) -> bool {
        (0..LOG_COUNT).for_each(|log| self.deliver(log, usize::MAX / 2));
        let is_previous_readable = self.newest() == self.served && self.settled < self.served;
        let oldest = self.served - usize::from(is_previous_readable);
        (oldest..=self.served).all(|patch| self.read(patch) == self.expect(patch))
    }
}

fn run(seed: u64, fault: Option<Fault>) -> bool {
    let mut model = Model::new(seed, fault);
    let interval = 1 + model.below(60);
    (1..=240).all(|step| {
        model.step();
        step % interval != 0 || model.is_right()
    })
}

#[test]
fn lookups_see_exactly_the_events_of_the_patch_that_they_name() {
    for seed in 0..300 {
        assert!(run(seed, None), "seed {seed}");
    }
}

#[test]
fn model_notices_each_broken_rule() {
    let faults =
        [Fault::EventsWithoutEra, Fault::SettledBeforeServed, Fault::AdditionInsteadOfReplacement];
    for fault in faults {
        assert!((0..50).any(|seed| !run(seed, Some(fault))), "{fault:?}");
    }
}
