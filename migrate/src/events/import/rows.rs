//! Turns the rows of a view's old table into rows of its stream's table. It has no IO.

use arrow_array::{
    Array as _, ArrayRef, BooleanArray, Int32Array, Int64Array, RecordBatch, cast::AsArray as _,
    new_null_array, types::Int32Type,
};
use arrow_select::filter::filter_record_batch;
use bytes::Bytes;
use history::{
    data_file::{DataFile, DataFileWriter, FileName, FileTag, read_batches, read_column, times},
    delta::AddFile,
    maintenance::{files::archived_at, rows::Erasures},
    stream_erasure::StreamErasures,
    stream_reader::numbers,
    table::{
        ARCHIVED_BY, BACKFILL, ERASED, IS_COPY, KAFKA_OFFSET, KAFKA_PARTITION, LOAD, LOAD_PART,
        LOG, LOST_TIME, OFFSET, ORIGIN, PARTITION, REVISION, SOURCE, TOPIC, TableDefinition,
    },
};
use proto::{
    event_stream::{KafkaOffset, KafkaOffsets, LoadId},
    id::{RegionId, SourceId, SourcePartition},
    name::KNOWN_TIME,
};
use registry::stream::load::INHERITED_LOAD;
use std::{collections::BTreeMap, sync::Arc};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const WORDS_PER_PAGE: usize = 64;
pub(super) const OFFSETS_PER_PAGE: u64 = 64 * WORDS_PER_PAGE as u64;
/// The checkpoints of a conversion are at most this much older than its cutover.
const CHECKPOINT_AGE_MICROS: i64 = 10 * 60_000_000;

/// A record of a Kafka topic, or a row of the old load, which has no source.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Record {
    source: Option<SourceId>,
    topic: u32,
    partition: SourcePartition,
    offset: u64,
}

/// Says which Kafka records the stream reads again, so that they must not be imported.
pub(super) struct KafkaCut {
    /// The last records to import, for the sources that continue at a known offset.
    pub last_offsets: BTreeMap<SourceId, KafkaOffsets>,
    pub cutover_micros: i64,
}

impl KafkaCut {
    fn is_read_again(&self, record: Record, known_micros: i64) -> bool {
        let Record { source, topic, partition, offset } = record;
        let Some(offsets) = source.and_then(|source| self.last_offsets.get(&source)) else {
            return false;
        };
        // If the topic was created again, only the time tells which topic a record is from.
        if offsets.0.is_empty() {
            known_micros >= self.cutover_micros - CHECKPOINT_AGE_MICROS
        } else if offsets.0.values().any(|last| last.topic == topic) {
            !offsets.covers(partition, KafkaOffset { topic, offset })
        } else {
            known_micros >= self.cutover_micros
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the old table has too many Kafka records; define the next version of the view")]
pub(super) struct TooManyRecordsError;

/// Recognizes the records that were archived twice, after a data loss or a repeated load. A view
/// archived only some records of a topic, so this keeps a bit for each offset instead of ranges.
pub(super) struct SeenRecords {
    /// Each pass takes a share of the pages. The first one also takes the events without offsets.
    pass: u64,
    pass_count: u64,
    max_pages: usize,
    /// By the first record of each page.
    pages: BTreeMap<Record, Box<[u64; WORDS_PER_PAGE]>>,
}

impl SeenRecords {
    pub const fn new(pass: u64, pass_count: u64, max_pages: usize) -> Self {
        Self { pass, pass_count, max_pages, pages: BTreeMap::new() }
    }

    /// Returns whether the record belongs to this pass, and is new.
    fn insert(&mut self, record: Record) -> Result<bool, TooManyRecordsError> {
        if record.offset / OFFSETS_PER_PAGE % self.pass_count != self.pass {
            return Ok(false);
        }
        let index = record.offset % OFFSETS_PER_PAGE;
        let first = Record { offset: record.offset - index, ..record };
        let page = self.pages.entry(first).or_insert_with(|| Box::new([0; WORDS_PER_PAGE]));
        let word = &mut page[index as usize / 64];
        let bit = 1_u64 << (index % 64);
        let is_new = *word & bit == 0;
        *word |= bit;
        if self.pages.len() > self.max_pages { Err(TooManyRecordsError) } else { Ok(is_new) }
    }
}

/// Converts the events of one origin.
pub(super) struct Converter {
    pub old_table: TableDefinition,
    pub new_table: TableDefinition,
    pub origin: RegionId,
    /// The removed regions whose sources or load the origin may have taken over. If both have
    /// archived a record, it counts for the predecessor.
    pub predecessors: Vec<RegionId>,
    /// Whether another table has some of the events too, so that readers must look for repeats.
    pub writes_copies: bool,
    pub cut: KafkaCut,
    /// The deletions and erasures in the old table itself.
    pub deletions: Erasures,
    pub erasures: StreamErasures,
}

/// What one old file has become.
pub(super) struct ConvertedFile {
    pub files: Vec<DataFile>,
    pub has_uncounted_events: bool,
}

/// A new file, which has either live events or those of the load.
struct Output {
    load: Option<LoadId>,
    name: FileName,
    log: i64,
    next_offset: i64,
    writer: DataFileWriter,
}

impl Converter {
    /// Remembers the records that some regions have in a file, without converting them.
    pub fn mark_records(
        &self,
        bytes: Bytes,
        origins: &[RegionId],
        seen: &mut SeenRecords,
    ) -> anyhow::Result<()> {
        for batch in read_batches(bytes, &self.old_table.schema)? {
            self.select_events(&batch?, origins, seen)?;
        }
        Ok(())
    }

    /// The new files count as being as old as `old`, for the retention.
    pub fn convert(
        &self,
        bytes: Bytes,
        old: &AddFile,
        mut name: FileName,
        seen: &mut SeenRecords,
    ) -> anyhow::Result<ConvertedFile> {
        let mut outputs = [None, Some(INHERITED_LOAD)].map(|load| {
            let seed =
                (seen.pass << 17) | (u64::from(self.origin.0) << 1) | u64::from(load.is_some());
            Output {
                load,
                name: name.take(),
                log: (xxh3_64_with_seed(old.path.as_bytes(), seed) >> 1).cast_signed(),
                next_offset: 0,
                writer: DataFileWriter::new(&self.new_table),
            }
        });
        let mut has_uncounted_events = false;
        for batch in read_batches(bytes, &self.old_table.schema)? {
            let batch = batch?;
            let selected = self.select_events(&batch, &[self.origin], seen)?;
            let is_loaded = batch[BACKFILL].as_boolean().values();
            let masks = [selected.values() & &!is_loaded, selected.values() & is_loaded];
            for (output, mask) in outputs.iter_mut().zip(masks) {
                let events = filter_record_batch(&batch, &mask.into())?;
                has_uncounted_events |= events[LOST_TIME].null_count() < events.num_rows();
                self.write(&events, output)?;
            }
        }
        let mut files = Vec::new();
        for output in outputs {
            if let Some(mut file) = output.writer.finish(output.name)? {
                FileTag::ArchivedAt.set(&mut file.add, archived_at(old));
                FileTag::AppliedEntries.set(&mut file.add, self.erasures.entry_count);
                FileTag::Imported.set(&mut file.add, 1);
                files.push(file);
            }
        }
        Ok(ConvertedFile { files, has_uncounted_events })
    }

    /// Finds the events of some regions that this pass imports.
    fn select_events(
        &self,
        batch: &RecordBatch,
        regions: &[RegionId],
        seen: &mut SeenRecords,
    ) -> Result<BooleanArray, TooManyRecordsError> {
        let remaining = self.deletions.find_remaining(batch);
        let is_deletion = batch[ERASED].as_boolean();
        let is_loaded = batch[BACKFILL].as_boolean();
        let known_times = times(batch, KNOWN_TIME).expect("a table of events has it");
        let [origins, partitions] =
            [ORIGIN, PARTITION].map(|name| batch[name].as_primitive::<Int32Type>());
        let [sources, topics, offsets] = [SOURCE, TOPIC, OFFSET].map(|name| numbers(batch, name));
        let is_selected = |row: usize| -> Result<bool, TooManyRecordsError> {
            let origin = RegionId(origins.value(row) as u16);
            if is_deletion.value(row) || !remaining.value(row) || !regions.contains(&origin) {
                return Ok(false);
            }
            if partitions.is_null(row) {
                return Ok(seen.pass == 0);
            }
            let record = Record {
                source: (!is_loaded.value(row)).then(|| SourceId(sources[row] as u32)),
                topic: topics[row] as u32,
                partition: SourcePartition(partitions.value(row).cast_unsigned()),
                offset: offsets[row].cast_unsigned(),
            };
            Ok(!self.cut.is_read_again(record, known_times[row]) && seen.insert(record)?)
        };
        let selected: Vec<bool> =
            (0..batch.num_rows()).map(is_selected).collect::<Result<_, _>>()?;
        Ok(selected.into())
    }

    fn write(&self, events: &RecordBatch, output: &mut Output) -> anyhow::Result<()> {
        let count = events.num_rows();
        if count == 0 {
            return Ok(());
        }
        let offsets = output.next_offset..output.next_offset + i64::try_from(count)?;
        output.next_offset = offsets.end;
        let repeat = |number: i64| -> ArrayRef { Arc::new(Int64Array::from_value(number, count)) };
        let mut columns = Vec::new();
        for field in self.new_table.schema.fields() {
            let column: ArrayRef = match (field.name().as_str(), output.load) {
                (ARCHIVED_BY, _) => {
                    Arc::new(Int32Array::from_value(output.name.region.0.into(), count))
                }
                (IS_COPY, _) => Arc::new(BooleanArray::from(vec![self.writes_copies; count])),
                (LOG, _) => repeat(output.log),
                (OFFSET, _) => Arc::new(Int64Array::from_iter_values(offsets.clone())),
                (REVISION, _) | (LOAD_PART, Some(_)) => repeat(0),
                (LOAD, Some(load)) => repeat(load.0.cast_signed()),
                (TOPIC, Some(_)) => new_null_array(field.data_type(), count),
                (KAFKA_PARTITION, None) => Arc::clone(&events[PARTITION]),
                (KAFKA_OFFSET, None) => Arc::clone(&events[OFFSET]),
                _ => read_column(events, field)?,
            };
            columns.push(column);
        }
        let batch = RecordBatch::try_new(Arc::clone(&self.new_table.schema), columns)?;
        output.writer.write(&self.erasures.blank(batch)?)
    }
}
