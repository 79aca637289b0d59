//! Counts the events that a load contains, and finds the last archived Kafka records.

use super::{EventFile, StreamReader, VisibleEvents, micros, numbers, to_time};
use crate::{
    data_file::FileTag,
    stream_erasure::DELETED_MICROS,
    table::{KAFKA_OFFSET, KAFKA_PARTITION, LOAD_PART, SOURCE, TOPIC},
};
use anyhow::ensure;
use arrow_array::{Array as _, RecordBatch, cast::AsArray as _, types::Int32Type};
use proto::{
    event_stream::{KafkaOffset, KafkaOffsets, LoadId},
    id::{RegionId, SourceId, SourcePartition},
    name::{EVENT_TIME, KNOWN_TIME},
    time::EventTime,
};
use std::collections::BTreeMap;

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

/// For a source, a partition and a topic: the last known time and the last offset.
type LastRecords = BTreeMap<(SourceId, SourcePartition, u32), (i64, u64)>;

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

    /// Finds the last record of each Kafka partition. If a topic was created again, only the
    /// records of the newest one count.
    pub async fn find_last_offsets(&self) -> anyhow::Result<BTreeMap<SourceId, KafkaOffsets>> {
        let mut files = self.list_files().await?;
        files.retain(|file| file.load.is_none());
        let columns = [KNOWN_TIME, SOURCE, TOPIC, KAFKA_PARTITION, KAFKA_OFFSET].map(str::to_owned);
        let mut records = LastRecords::new();
        // Copies change no maximum, so a scan of each file need not remember the events of others.
        for file in files {
            let scan = self.scan(vec![file], &columns, records, |records, batch, _| {
                add_to_last_records(records, &batch);
                Ok(())
            });
            records = scan.await?;
        }
        let mut records: Vec<_> = records.into_iter().collect();
        records.sort_by_key(|(_, (known_micros, _))| *known_micros);
        let mut offsets = BTreeMap::<SourceId, KafkaOffsets>::new();
        for ((source, partition, topic), (_, offset)) in records {
            offsets.entry(source).or_default().0.insert(partition, KafkaOffset { topic, offset });
        }
        Ok(offsets)
    }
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

fn add_to_last_records(records: &mut LastRecords, batch: &RecordBatch) {
    let known_times = micros(batch, KNOWN_TIME);
    let [sources, topics, offsets] = [SOURCE, TOPIC, KAFKA_OFFSET].map(|name| numbers(batch, name));
    let partitions = batch[KAFKA_PARTITION].as_primitive::<Int32Type>();
    for row in (0..batch.num_rows()).filter(|row| partitions.is_valid(*row)) {
        let source = SourceId(sources[row] as u32);
        let partition = SourcePartition(partitions.value(row).cast_unsigned());
        let (known_micros, offset) =
            records.entry((source, partition, topics[row] as u32)).or_default();
        *known_micros = known_times[row].max(*known_micros);
        *offset = offsets[row].cast_unsigned().max(*offset);
    }
}
