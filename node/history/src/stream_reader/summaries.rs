//! Counts the events that a load contains, and finds the last archived Kafka records.

use super::{EventFile, StreamReader, VisibleEvents, micros, numbers, to_time};
use crate::{
    data_file::FileTag,
    stream_erasure::DELETED_MICROS,
    table::{KAFKA_OFFSET, KAFKA_PARTITION, LOAD_PART, LOG, SOURCE, TOPIC},
};
use anyhow::ensure;
use arrow_array::{Array as _, RecordBatch, cast::AsArray as _, types::Int32Type};
use proto::{
    event_stream::{KafkaOffset, KafkaOffsets, LoadId, StreamPartition},
    id::{RegionId, SourceId, SourcePartition},
    name::{EVENT_TIME, KNOWN_TIME},
    time::EventTime,
};
use registry::stream::load::Period;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The sample from which the delay of live events is measured.
const FILES_FOR_DELAY: usize = 3;
const DELAYS_PER_BATCH: usize = 100;
/// Far more than the tasks of a Spark job. The summaries of all parts are in memory.
const MAX_PARTS: usize = 200_000;

/// What the history contains of one part of a load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartSummary {
    pub event_count: u64,
    pub first: EventTime,
    pub last: EventTime,
}

/// A number of events for each load. `None` stands for the live events.
pub type EventCounts = BTreeMap<Option<LoadId>, u64>;

/// For each sequence, the last known time and the last offset.
type LastRecords = BTreeMap<RecordSequence, (i64, u64)>;

/// Kafka records that the history gets in the order of their offsets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RecordSequence {
    source: SourceId,
    partition: SourcePartition,
    topic: u32,
    /// Set if ids spread the records over the partitions of the stream.
    target: Option<StreamPartition>,
}

impl StreamReader {
    /// Summarizes the events that were written for a load before a time, by their parts.
    pub async fn summarize_load(
        &self,
        load: LoadId,
        written_before: EventTime,
    ) -> anyhow::Result<BTreeMap<u64, PartSummary>> {
        let mut files = self.list_files().await?;
        files.retain(|file| file.load == Some(load));
        let columns = [EVENT_TIME, KNOWN_TIME, LOAD_PART].map(str::to_owned);
        self.scan(files, &columns, BTreeMap::new(), move |parts, batch, _| {
            add_to_parts(parts, &batch, written_before)
        })
        .await
    }

    /// For the loads that `origin` has completed, counts the rows in `files` that add no event:
    /// repeats, abandoned parts and late writes. Such rows must not make up for lost ones.
    pub(crate) async fn count_surplus_rows(
        &self,
        origin: RegionId,
        visible: &VisibleEvents,
        files: &[EventFile],
    ) -> anyhow::Result<EventCounts> {
        let mut surplus = EventCounts::new();
        for request in visible.requests.values() {
            let load = Some(request.id);
            let mut row_count = 0;
            let mut may_have_surplus = self.roots.len() > 1 || !request.abandoned_parts.is_empty();
            for file in files.iter().filter(|file| file.load == load) {
                row_count += FileTag::Rows.get(&file.stored.1).unwrap_or(0);
                may_have_surplus |= file.copied_by.is_some();
            }
            if request.region == origin && (may_have_surplus || row_count > request.event_count) {
                let mut parts = self.summarize_load(request.id, request.written_before).await?;
                parts.retain(|part, _| !request.abandoned_parts.contains(part));
                let event_count: u64 = parts.values().map(|part| part.event_count).sum();
                surplus.insert(load, u64::saturating_sub(row_count, event_count));
            }
        }
        Ok(surplus)
    }

    /// Whether the stream has accepted live events of a period, even if a load hides them.
    pub async fn has_live_events(&self, period: Period) -> anyhow::Result<bool> {
        let mut files = self.list_files().await?;
        files.retain(|file| file.load.is_none() && file.period.overlaps(period));
        // Such a file nearly always has events of the period, so the first one answers.
        for file in files {
            let columns = [EVENT_TIME.to_owned()];
            let find = move |is_found: &mut bool, batch: RecordBatch, _| {
                let mut times = micros(&batch, EVENT_TIME).iter();
                *is_found |= times.any(|time| period.contains(to_time(*time)));
                Ok(())
            };
            if self.scan_with_repeats(vec![file], &columns, false, find).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The median time from an event until the stream accepted it, among the newest live events.
    pub async fn measure_live_delay(&self) -> anyhow::Result<Duration> {
        let mut files = self.list_files().await?;
        files.retain(|file| file.load.is_none());
        files.truncate(FILES_FOR_DELAY);
        let columns = [EVENT_TIME, KNOWN_TIME].map(str::to_owned);
        let scan = self.scan_with_repeats(files, &columns, Vec::new(), |delays, batch, _| {
            let times = micros(&batch, KNOWN_TIME).iter().zip(micros(&batch, EVENT_TIME));
            let step = batch.num_rows().div_ceil(DELAYS_PER_BATCH).max(1);
            delays.extend(times.step_by(step).map(|(known, event)| (known - event).max(0)));
            Ok(())
        });
        let mut delays: Vec<i64> = scan.await?;
        delays.sort_unstable();
        Ok(Duration::from_micros(
            delays.get(delays.len() / 2).map_or(0, |delay| delay.cast_unsigned()),
        ))
    }

    /// Finds the last record of each Kafka partition. If a topic was created again, only the
    /// records of the newest one count.
    ///
    /// For a stream with ids, the result has the last record of each
    /// [share](KafkaOffsets::share_of). The Kafka partition itself gets an entry only if all of its
    /// shares have one.
    pub async fn find_last_offsets(&self) -> anyhow::Result<BTreeMap<SourceId, KafkaOffsets>> {
        let mut files = self.list_files().await?;
        files.retain(|file| file.load.is_none());
        let mut columns =
            [KNOWN_TIME, SOURCE, TOPIC, KAFKA_PARTITION, KAFKA_OFFSET].map(str::to_owned).to_vec();
        let has_ids = self.ids.is_some();
        if has_ids {
            columns.push(LOG.to_owned());
        }
        // Copies change no maximum.
        let scan = self.scan_with_repeats(
            files,
            &columns,
            LastRecords::new(),
            move |records, batch, _| {
                let logs = if has_ids { Some(numbers(&batch, LOG)) } else { None };
                add_to_last_records(records, &batch, logs);
                Ok(())
            },
        );
        Ok(to_offsets(scan.await?))
    }
}

fn to_offsets(records: LastRecords) -> BTreeMap<SourceId, KafkaOffsets> {
    let mut records: Vec<_> = records.into_iter().collect();
    records.sort_by_key(|(_, (known_micros, _))| *known_micros);
    let mut offsets = BTreeMap::<SourceId, KafkaOffsets>::new();
    let mut spread_partitions = BTreeSet::new();
    for (RecordSequence { source, mut partition, topic, target }, (_, offset)) in records {
        if let Some(target) = target {
            spread_partitions.insert((source, partition));
            partition = KafkaOffsets::share_of(partition, target);
        }
        offsets.entry(source).or_default().0.insert(partition, KafkaOffset { topic, offset });
    }
    for (source, partition) in spread_partitions {
        let offsets = offsets.entry(source).or_default();
        if let Some(last) = find_end_of_all_shares(offsets, partition) {
            offsets.0.insert(partition, last);
        }
    }
    offsets
}

/// The record up to which every partition of the stream has archived its share of a Kafka
/// partition.
fn find_end_of_all_shares(
    offsets: &KafkaOffsets,
    partition: SourcePartition,
) -> Option<KafkaOffset> {
    let shares: Vec<KafkaOffset> = StreamPartition::all()
        .map(|target| offsets.0.get(&KafkaOffsets::share_of(partition, target)).copied())
        .collect::<Option<_>>()?;
    if shares.iter().any(|share| share.topic != shares[0].topic) {
        return None;
    }
    shares.into_iter().min_by_key(|share| share.offset)
}

fn add_to_parts(
    summaries: &mut BTreeMap<u64, PartSummary>,
    batch: &RecordBatch,
    written_before: EventTime,
) -> anyhow::Result<()> {
    let event_times = micros(batch, EVENT_TIME);
    let known_times = micros(batch, KNOWN_TIME);
    for (row, part) in numbers(batch, LOAD_PART).iter().enumerate() {
        if to_time(known_times[row]) >= written_before {
            continue;
        }
        let time = to_time(event_times[row]);
        let empty = PartSummary { event_count: 0, first: EventTime::MAX, last: time };
        let summary = summaries.entry(part.cast_unsigned()).or_insert(empty);
        summary.event_count += 1;
        if event_times[row] != DELETED_MICROS {
            summary.first = summary.first.min(time);
        }
        summary.last = summary.last.max(time);
    }
    ensure!(
        summaries.len() <= MAX_PARTS,
        "the load has more than {MAX_PARTS} parts; send it again with fewer tasks"
    );
    Ok(())
}

/// With the `logs` of the rows, the records of each partition of the stream are kept apart.
fn add_to_last_records(records: &mut LastRecords, batch: &RecordBatch, logs: Option<&[i64]>) {
    let known_times = micros(batch, KNOWN_TIME);
    let [sources, topics, offsets] = [SOURCE, TOPIC, KAFKA_OFFSET].map(|name| numbers(batch, name));
    let partitions = batch[KAFKA_PARTITION].as_primitive::<Int32Type>();
    for row in (0..batch.num_rows()).filter(|row| partitions.is_valid(*row)) {
        let sequence = RecordSequence {
            source: SourceId(sources[row] as u32),
            partition: SourcePartition(partitions.value(row).cast_unsigned()),
            topic: topics[row] as u32,
            // The lowest byte of a log's id is its partition.
            target: logs.map(|logs| StreamPartition(logs[row] as u8)),
        };
        let (known_micros, offset) = records.entry(sequence).or_default();
        *known_micros = known_times[row].max(*known_micros);
        *offset = offsets[row].cast_unsigned().max(*offset);
    }
}
