//! Measures what aggregate views write: with overlays, and if each update rewrote the base.
//!
//! Three regions get 100,000 events a second together, and each writes a key at most once a second. Keys are
//! independent, so a sample of them runs one after the other, in simulated time, with the real updates and
//! records. No node runs, and the CPU times cover only updates, merges and encoding.

use crate::{
    machine::thread_cpu,
    results::{ResultRow, average, ratio},
    smoke,
};
use aggregate::{
    Aggregate, AggregateFunction, AggregateQuery, AggregateReader, AggregateSchema, Event,
    EventFilter, KeyRows, Layer, Operand, TopicOffset, UpdateContext, Window, WindowAggregate,
    add_events, limits::SMALL_PARTIAL_BYTES,
};
use anyhow::Result;
use proto::{
    cell_list::{CellList, CellListBuilder},
    hlc::Hlc,
    id::{FeatureId, RegionId, RowSetId, SchemaVersion, SourceId, SourcePartition},
    merge::merge,
    random::split_mix,
    record::{RecordKind, RecordView, encode, pack},
    row::{EventWriter, Row},
    schema::RowSchema,
    time::EventTime,
    types::ScalarType,
    version::CellVersion,
};
use std::{hint::black_box, sync::Arc, time::Duration};

const EVENTS_PER_SECOND: f64 = 100_000.0;
const REGIONS: u16 = 3;
const PARTITIONS: u64 = 64;
const ARTICLES: u32 = 30_000;
const SAMPLED_USERS: u32 = 2_000;
/// The rate of a user during a session.
const USER_EVENTS_PER_SECOND: f64 = 0.2;
const WINDOW_MINUTES: [u64; 5] = [10, 60, 1_440, 7 * 1_440, 30 * 1_440];
/// What an event adds to each total on average: views, clicks, likes, shares and the time spent. They are sums,
/// so that one event can stand for a past hour, and take as many bytes as counts would.
const TOTAL_MEANS: [f64; 5] = [1.0, 0.1, 0.02, 0.005, 3_000.0];
/// The field with the id of a clicked article.
const ITEM: FeatureId = FeatureId(TOTAL_MEANS.len() as u16);
const WARM_UP_SECONDS: u32 = 200;
const SECONDS: u32 = 300;
const FEED_KEYS: usize = 51;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyKind {
    /// Events come by Zipf's law, in all regions and partitions.
    Article,
    /// Events come in sessions, in one region and partition. The view has a list of 50 clicks too.
    User,
}

/// What is written in a second.
#[derive(Debug, Clone, Copy, Default)]
struct Volume {
    /// The rows that one region writes for its own events.
    rows: f64,
    /// The log of one copy in one region, with the rows of the other regions.
    log_bytes: f64,
    /// From one region to one other.
    link_bytes: f64,
    /// Of the regions that accept the events, together.
    cpu_seconds: f64,
}

/// The rows of one key, which all regions have at once.
struct KeySimulation<'a> {
    schema: &'a AggregateSchema,
    row_schema: RowSchema,
    kind: KeyKind,
    small_partial_bytes: usize,
    random: u64,
    rows: [Row; 2],
    cells: CellListBuilder,
}

fn new_schema(kind: KeyKind) -> Result<Arc<AggregateSchema>> {
    let mut schema = AggregateSchema::new(vec![ScalarType::Int64; TOTAL_MEANS.len() + 1]);
    let mut add = |function, field, minutes, n| -> Result<()> {
        let operand = Some(Operand::Field(field));
        let window = Window::new(Duration::from_mins(minutes))?;
        schema.add_feature(&Aggregate::Window(WindowAggregate {
            function,
            operand,
            filter: EventFilter::new(),
            window,
            n,
            p: None,
            half_life: None,
        }))?;
        Ok(())
    };
    for field in (0..ITEM.0).map(FeatureId) {
        WINDOW_MINUTES
            .into_iter()
            .try_for_each(|minutes| add(AggregateFunction::Sum, field, minutes, None))?;
    }
    if kind == KeyKind::User {
        add(AggregateFunction::LastN, ITEM, 30 * 1_440, Some(50))?;
    }
    Ok(Arc::new(schema))
}

/// A time this many seconds after the simulation starts, in whole milliseconds.
fn at(seconds: f64) -> EventTime {
    EventTime::saturating(((1_796_040_000.0 + seconds) * 1e3) as u64 * 1_000)
}

impl KeySimulation<'_> {
    fn uniform(&mut self) -> f64 {
        (split_mix(&mut self.random) >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// The seconds until the next event.
    fn pause(&mut self, rate: f64) -> f64 {
        -(1.0 - self.uniform()).ln() / rate
    }

    /// An event that stands for `count` of them.
    fn new_event(&mut self, seconds: f64, count: f64) -> (EventTime, CellList, TopicOffset) {
        let totals =
            TOTAL_MEANS.map(|mean| (mean * count * (0.5 + self.uniform()) + self.uniform()) as i64);
        for (field, total) in (0..).map(FeatureId).zip(totals) {
            self.cells.push_number(field, total.to_le_bytes());
        }
        if totals[1] > 0 {
            let item = 5_000_000 + (self.uniform() * 1e6) as i64;
            self.cells.push_number(ITEM, item.to_le_bytes());
        }
        let partition =
            if self.kind == KeyKind::User { 0 } else { split_mix(&mut self.random) % PARTITIONS };
        // Partitions are some millions of records apart, and offsets grow with the time.
        let offset = 3_000_000_000
            + split_mix(&mut { partition }) % 5_000_000
            + (seconds.max(0.0) * 1e4) as u64;
        let offset = TopicOffset {
            topic: 0x5eed_7091,
            partition: SourcePartition(partition as u32),
            offset,
        };
        (at(seconds), self.cells.finish_row(), offset)
    }

    /// The events of the last 30 days, oldest first.
    fn past_events(&mut self, rate: f64) -> Vec<(EventTime, CellList, TopicOffset)> {
        let spans: Vec<(f64, f64)> = match self.kind {
            // Minutes for the last two hours, and hours before that.
            KeyKind::Article => {
                let hours = (2..720).map(|hour| (f64::from(hour) * 3_600.0, rate * 3_600.0));
                (1..120)
                    .map(|minute| (f64::from(minute) * 60.0, rate * 60.0))
                    .chain(hours)
                    .collect()
            }
            // Two sessions of 60 events each day.
            KeyKind::User => (1..60)
                .map(|session| (f64::from(session) * 43_200.0 + self.uniform() * 9e3, 60.0))
                .collect(),
        };
        let mut events: Vec<_> =
            spans.into_iter().rev().map(|(age, count)| self.new_event(-age, count)).collect();
        events
            .iter_mut()
            .zip((1..1_000).rev())
            .for_each(|(event, earlier)| event.2.offset -= earlier);
        events
    }

    /// Adds the events of one region, and returns the volume of that one update.
    fn add(
        &mut self,
        region: u16,
        second: u32,
        events: &[(EventTime, CellList, TopicOffset)],
    ) -> Result<Volume> {
        let now = at(second.into());
        let started = thread_cpu();
        let context = UpdateContext {
            schema: self.schema,
            writer: EventWriter::Source(SourceId(region.into())),
            version: CellVersion {
                event_time: now,
                write_time: Hlc::from_millis(now.micros() / 1_000),
                origin: RegionId(region),
            },
            now,
            expiry_watermark: at(-3e6),
            era: Default::default(),
            settled: Default::default(),
            small_partial_bytes: self.small_partial_bytes,
        };
        let events = events.iter().map(|(time, cells, offset)| {
            Event::from_stream(self.schema, *time, cells, Some(*offset))
        });
        let rows = KeyRows { base: &self.rows[0], overlay: &self.rows[1] };
        let Some((layer, sent)) = add_events(&events.collect::<Vec<_>>(), rows, &context)?.change
        else {
            return Ok(Volume::default());
        };
        let row = &mut self.rows[layer as usize];
        *row = merge(std::mem::take(row), sent.clone(), &self.row_schema);
        let delta = to_record(&sent, &self.row_schema)?;
        let image = to_record(row, &self.row_schema)?;
        let stored_delta = if *row == sent { 0.0 } else { packed_bytes(&delta)? };
        let stored_image = packed_bytes(&image)?;
        let regions = f64::from(REGIONS);
        Ok(Volume {
            rows: 1.0 / regions,
            log_bytes: stored_image + stored_delta / regions,
            link_bytes: delta.len() as f64 / regions,
            cpu_seconds: (thread_cpu() - started).as_secs_f64(),
        })
    }

    /// Runs a key with this rate in each of its regions, and adds its volume `weight` times to `total`.
    fn run(&mut self, rate: f64, weight: f64, total: &mut Volume) -> Result<()> {
        let regions = if self.kind == KeyKind::User { 1 } else { REGIONS };
        for region in 1..=regions {
            let events = self.past_events(rate);
            self.add(region, 0, &events)?;
        }
        // A session of a user begins with an old base, so all of it is measured.
        let (first, warm_up) =
            if self.kind == KeyKind::User { (86_400, 0) } else { (0, WARM_UP_SECONDS) };
        for second in first..first + warm_up + SECONDS {
            for region in 1..=regions {
                let mut events = Vec::new();
                let mut time = self.pause(rate);
                while time < 1.0 {
                    events.push(self.new_event(f64::from(second) + time, 1.0));
                    time += self.pause(rate);
                }
                let volume = if events.is_empty() {
                    Volume::default()
                } else {
                    self.add(region, second + 1, &events)?
                };
                let weight =
                    if second < first + warm_up { 0.0 } else { weight / f64::from(SECONDS) };
                total.rows += weight * volume.rows;
                total.log_bytes += weight * volume.log_bytes;
                total.link_bytes += weight * volume.link_bytes;
                total.cpu_seconds += weight * volume.cpu_seconds;
            }
        }
        Ok(())
    }
}

fn to_record(row: &Row, schema: &RowSchema) -> Result<Vec<u8>> {
    Ok(encode(row, RecordKind::Image, &1_234_567_u64.to_be_bytes(), schema)?.bytes)
}

fn packed_bytes(record: &[u8]) -> Result<f64> {
    let mut packed = Vec::with_capacity(record.len());
    pack(&RecordView::parse(record)?, &mut packed);
    Ok(packed.len() as f64)
}

/// The sampled keys, each with its rate in one region, and the number of keys that it stands for.
fn sample_keys(kind: KeyKind) -> Vec<(f64, f64)> {
    if kind == KeyKind::User {
        let weight = EVENTS_PER_SECOND / USER_EVENTS_PER_SECOND / f64::from(SAMPLED_USERS);
        return vec![(USER_EVENTS_PER_SECOND, weight); SAMPLED_USERS as usize];
    }
    let first_rate = EVENTS_PER_SECOND
        / f64::from(REGIONS)
        / (1..=ARTICLES).map(|rank| 1.0 / f64::from(rank)).sum::<f64>();
    let step = |rank: u32| (rank / 50).max(1);
    let ranks = std::iter::successors(Some(1), |rank| {
        Some(rank + step(*rank)).filter(|next| *next <= ARTICLES)
    });
    ranks.map(|rank| (first_rate / f64::from(rank), f64::from(step(rank)))).collect()
}

/// The CPU time to compute 20 features of the keys of a feed, from records in memory.
fn measure_lookup(
    schema: &Arc<AggregateSchema>,
    keys: &[[Option<Vec<u8>>; 2]],
    now: EventTime,
) -> Result<Duration> {
    const LOOKUPS: usize = 2_000;
    let query = AggregateQuery::new(Arc::clone(schema), (0..20).map(FeatureId));
    let mut keys = keys.iter().cycle();
    let started = thread_cpu();
    for _ in 0..smoke::shorten(LOOKUPS, 1) {
        let mut reader = AggregateReader::new(&query, FEED_KEYS, now);
        for (key, records) in keys.by_ref().take(FEED_KEYS).enumerate() {
            for (layer, record) in [Layer::Base, Layer::Overlay].into_iter().zip(records) {
                record.iter().try_for_each(|record| {
                    reader.add_record(key, layer, &RecordView::parse(record)?)
                })?;
            }
            reader.finish_key(key, |_, value| _ = black_box(value))?;
        }
    }
    Ok(average(thread_cpu() - started, LOOKUPS as u64))
}

struct FormCosts {
    volume: Volume,
    /// Of both records of a sampled key, in memory.
    key_bytes: f64,
    lookup: Duration,
}

fn measure_form(kind: KeyKind, small_partial_bytes: usize) -> Result<FormCosts> {
    let schema = new_schema(kind)?;
    let row_schema = RowSchema::for_aggregates(RowSetId(1), SchemaVersion(1));
    let mut volume = Volume::default();
    let mut keys = Vec::new();
    let mut key_bytes = 0.0;
    let mut weights = 0.0;
    for (random, (rate, weight)) in
        (0..).zip(sample_keys(kind)).take(smoke::shorten(usize::MAX, FEED_KEYS))
    {
        let rows = Default::default();
        let cells = CellListBuilder::new(1_000, 6);
        let mut key = KeySimulation {
            schema: &schema,
            row_schema: row_schema.clone(),
            kind,
            small_partial_bytes,
            random,
            rows,
            cells,
        };
        key.run(smoke::shorten(rate, USER_EVENTS_PER_SECOND), weight, &mut volume)?;
        let records = key.rows.each_ref().map(|row| to_record(row, &row_schema).ok());
        key_bytes += weight * records.iter().flatten().map(Vec::len).sum::<usize>() as f64;
        weights += weight;
        keys.push(records);
    }
    let end = if kind == KeyKind::User { 86_400 + SECONDS } else { WARM_UP_SECONDS + SECONDS };
    Ok(FormCosts {
        volume,
        key_bytes: key_bytes / weights,
        lookup: measure_lookup(&schema, &keys, at(end.into()))?,
    })
}

pub fn measure() -> Result<Vec<ResultRow>> {
    let mut results = Vec::new();
    for (name, kind) in [("articles", KeyKind::Article), ("users", KeyKind::User)] {
        let new = measure_form(kind, SMALL_PARTIAL_BYTES)?;
        let old = measure_form(kind, usize::MAX)?;
        results.push(
            ResultRow::new(format!("{name}: own writes of a region"))
                .rate(new.volume.rows, "rows/s"),
        );
        for (what, unit, [new, old]) in [
            ("log of one copy", "MB/s", [&new, &old].map(|costs| costs.volume.log_bytes / 1e6)),
            (
                "to each other region",
                "MB/s",
                [&new, &old].map(|costs| costs.volume.link_bytes / 1e6),
            ),
            ("rows of a key", "B", [&new, &old].map(|costs| costs.key_bytes)),
        ] {
            let row = ResultRow::new(format!("{name}: {what}")).rate(new, unit);
            results.push(row.compared_with(format!("without overlays: {old:.1}"), new / old));
        }
        let per_event = |costs: &FormCosts| {
            Duration::from_secs_f64(costs.volume.cpu_seconds / EVENTS_PER_SECOND)
        };
        for (what, [new, old]) in [
            ("an event", [&new, &old].map(per_event)),
            ("20 features of 51 keys", [new.lookup, old.lookup]),
        ] {
            let reference = format!("without overlays: {:.1}", old.as_secs_f64() * 1e6);
            results.push(
                ResultRow::new(format!("{name}: {what}"))
                    .cpu(new)
                    .compared_with(reference, ratio(new, old)),
            );
        }
    }
    Ok(results)
}
