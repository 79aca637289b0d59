//! The Parquet files of the tables: their names, their statistics and tags, and how they are written and read.

use crate::{
    delta::{AddFile, json_arrow},
    table::{
        ARCHIVED_BY, ERASED, IS_COPY, KAFKA_OFFSET, LOAD, LOOKUP_TIME, OFFSET, ORIGIN,
        SCHEMA_VERSION, TableDefinition, WRITE_TIME,
    },
};
use anyhow::{Context as _, bail};
use arrow_array::{
    ArrayRef, RecordBatch,
    cast::AsArray as _,
    new_null_array,
    types::{Float32Type, Float64Type, Int32Type, Int64Type, TimestampMicrosecondType},
};
use arrow_schema::{DataType, Field, SchemaRef};
use bytes::Bytes;
use parquet::{
    arrow::{
        ArrowWriter, ProjectionMask, arrow_reader::ParquetRecordBatchReaderBuilder,
        arrow_writer::ArrowWriterOptions,
    },
    basic::{Compression, Encoding},
    file::properties::{EnabledStatistics, WriterProperties},
    schema::types::ColumnPath,
};
use proto::{
    id::RegionId,
    name::{EVENT_TIME, KNOWN_TIME},
    value::widen_float_bits,
};
use serde_json::{Value, json};
use std::{borrow::Cow, collections::BTreeMap, fmt, sync::Arc};
use xxhash_rust::xxh3::xxh3_64;

/// Each group repeats the dictionaries of its columns.
const ROWS_PER_GROUP: usize = 512 << 10;
/// A file does not say how large the values of a dictionary are once each row has its own copy. So
/// few rows also stay in the processor's cache while a build reads them.
const MAX_ROWS_PER_READ: usize = 8 << 10;
/// The approximate size of the rows that are in Arrow's form at once. Each chunk loads the dictionaries of all
/// columns into the processor's cache again.
pub const CHUNK_BYTES: usize = 8 << 20;
/// Keys and features have no statistics in the log, because an erasure does not rewrite it.
const COLUMNS_WITH_STATISTICS: [&str; 3] = [EVENT_TIME, KNOWN_TIME, LOOKUP_TIME];

/// The name of a data file or a manifest, without its ending. Only the region that wrote a file replaces or
/// deletes it, until that region is removed. So regions can share a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileName {
    pub region: RegionId,
    /// When the work began that wrote it. A file that nothing lists is deleted when that is long ago.
    pub began_at_millis: u64,
    pub random: u64,
}

impl FileName {
    pub fn parse(name: &str) -> Option<Self> {
        let mut parts = name.split_once('.')?.0.strip_prefix("part-")?.split('-');
        Some(Self {
            region: RegionId(parts.next()?.parse().ok()?),
            began_at_millis: parts.next()?.parse().ok()?,
            random: u64::from_str_radix(parts.next()?, 16).ok()?,
        })
    }

    /// Returns this name, and becomes the name of the next file.
    pub fn take(&mut self) -> Self {
        let name = *self;
        self.random = self.random.wrapping_add(1);
        name
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "part-{}-{}-{:016x}", self.region, self.began_at_millis, self.random)
    }
}

/// A number that the log has for a file.
#[derive(Debug, Clone, Copy)]
pub enum FileTag {
    /// When its newest rows were archived. Retention counts from there, also for the old rows of a backfill.
    ArchivedAt,
    /// The known time of its first erasure, if it has any. Other files may still have that key.
    ErasedAt,
    /// Present if its rows were folded.
    Folded,
    /// The generation of all its rows, unless that is the first one of the view.
    Generation,
    /// The known time of the last event that a region has added by a version of the view's schema.
    LastEventAt {
        origin: i32,
        schema: i32,
    },
    SchemaVersion,
    Rows,
    /// In the table of a stream: the region that accepted its events. Files of notices lack it.
    EventOrigin,
    /// The region that archived its events, if they are copies.
    CopyBy,
    /// The load to which its events belong, unless they are live events.
    Load,
    /// Present if its events were imported from the old table of a converted view.
    Imported,
    /// How many entries the region had archived in the stream's erasure lists when those were last
    /// applied to its events. It is missing if the lists could not be read.
    AppliedEntries,
}

impl FileTag {
    fn name(self) -> Cow<'static, str> {
        Cow::Borrowed(match self {
            Self::LastEventAt { origin, schema } => {
                return format!("atoll.lastEventAt.{origin}.{schema}").into();
            }
            Self::ArchivedAt => "atoll.archivedAt",
            Self::ErasedAt => "atoll.erasedAt",
            Self::Folded => "atoll.folded",
            Self::Generation => "atoll.generation",
            Self::SchemaVersion => "atoll.schemaVersion",
            Self::Rows => "atoll.rows",
            Self::EventOrigin => "atoll.eventOrigin",
            Self::CopyBy => "atoll.copyBy",
            Self::Load => "atoll.load",
            Self::Imported => "atoll.imported",
            Self::AppliedEntries => "atoll.appliedEntries",
        })
    }

    pub fn get(self, file: &AddFile) -> Option<u64> {
        file.tags.get(&*self.name())?.parse().ok()
    }

    pub fn set(self, file: &mut AddFile, value: u64) {
        file.tags.insert(self.name().into(), value.to_string());
    }
}

/// Whether a file in the table of an aggregate view has any [`FileTag::LastEventAt`] of a region.
pub fn has_events_of(file: &AddFile, origin: RegionId) -> bool {
    let prefix = format!("atoll.lastEventAt.{}.", origin.0);
    file.tags.keys().any(|name| name.starts_with(&prefix))
}

/// A file that is not uploaded yet.
pub struct DataFile {
    pub add: AddFile,
    pub bytes: Bytes,
}

/// Writes one file into memory.
pub struct DataFileWriter {
    /// It is created with the first rows, which decide about its encodings.
    writer: Option<ArrowWriter<Vec<u8>>>,
    schema: SchemaRef,
    sample_size: u64,
    schema_version: u16,
    rows: u64,
    /// The smallest and the largest value of each column with statistics.
    ranges: BTreeMap<&'static str, (i64, i64)>,
    /// Without these, a reader may assume that a column with a range has no nulls.
    null_counts: BTreeMap<&'static str, usize>,
    first_erasure_micros: Option<i64>,
    /// By origin and schema version.
    last_event_micros: BTreeMap<(i32, i32), i64>,
    event_class: Option<EventClass>,
}

/// What all events in one file of a stream's table have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
struct EventClass {
    origin: i32,
    archived_by: i32,
    is_copy: bool,
    load: Option<i64>,
}

impl EventClass {
    /// Returns `None` for notices, and for the rows of other tables.
    fn of_first_row(batch: &RecordBatch) -> Option<Self> {
        let is_copy = batch.column_by_name(IS_COPY)?.as_boolean().iter().next()??;
        let region = |column: &str| batch[column].as_primitive::<Int32Type>().value(0);
        (!batch[ERASED].as_boolean().value(0)).then(|| Self {
            origin: region(ORIGIN),
            archived_by: region(ARCHIVED_BY),
            is_copy,
            load: batch[LOAD].as_primitive::<Int64Type>().iter().next().flatten(),
        })
    }

    fn add_statistics(self, values: &mut Value) {
        values[ORIGIN] = self.origin.into();
        values[ARCHIVED_BY] = self.archived_by.into();
        values[IS_COPY] = self.is_copy.into();
        if let Some(load) = self.load {
            values[LOAD] = load.into();
        }
    }

    fn add_tags(self, file: &mut AddFile) {
        FileTag::EventOrigin.set(file, self.origin.cast_unsigned().into());
        if self.is_copy {
            FileTag::CopyBy.set(file, self.archived_by.cast_unsigned().into());
        }
        if let Some(load) = self.load {
            FileTag::Load.set(file, load.cast_unsigned());
        }
    }
}

/// Whether a column of numbers has too many different values for a dictionary, as ratios and the keys of a load have.
/// Parquet's writer would fill one to its limit in each row group, which takes most of its time and saves no space.
fn has_unique_values(column: &ArrayRef, sample_rows: &[usize]) -> bool {
    let Some(width) = column.data_type().primitive_width() else {
        return false;
    };
    let data = column.to_data();
    let value_of = |row: &usize| {
        let bytes = &data.buffers()[0][(data.offset() + row) * width..][..width];
        bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    };
    let mut sample: Vec<_> = sample_rows.iter().map(value_of).collect();
    sample.sort_unstable();
    let count = |times| sample.chunk_by(u64::eq).filter(|equal| equal.len() == times).count();
    // The number of values that the sample lacks (Chao, "Nonparametric estimation of the number of classes in a
    // population", 1984).
    count(1).pow(2) / (2 * count(2) + 2) > ROWS_PER_GROUP
}

/// About `sample_size` rows of the first batch decide which columns get a dictionary. With none, all do.
fn create_writer(
    schema: &SchemaRef,
    first: &RecordBatch,
    sample_size: u64,
) -> anyhow::Result<ArrowWriter<Vec<u8>>> {
    let is_sampled =
        |row: &usize| xxh3_64(&row.to_le_bytes()) % (first.num_rows() as u64) < sample_size;
    let sample_rows: Vec<_> = (0..first.num_rows()).filter(is_sampled).collect();
    // Unlike zstd, Snappy needs little memory for each of a view's up to 2,048 columns.
    let mut properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_statistics_enabled(EnabledStatistics::None)
        .set_max_row_group_row_count(Some(ROWS_PER_GROUP));
    for (field, values) in schema.fields().iter().zip(first.columns()) {
        let column = || ColumnPath::from(field.name().as_str());
        if [EVENT_TIME, KNOWN_TIME, LOOKUP_TIME, WRITE_TIME, OFFSET, KAFKA_OFFSET]
            .contains(&field.name().as_str())
        {
            properties = properties
                .set_column_dictionary_enabled(column(), false)
                .set_column_encoding(column(), Encoding::DELTA_BINARY_PACKED)
                .set_column_statistics_enabled(column(), EnabledStatistics::Chunk);
        } else if has_unique_values(values, &sample_rows) {
            properties = properties.set_column_dictionary_enabled(column(), false);
        }
    }
    let options = ArrowWriterOptions::new()
        .with_properties(properties.build())
        .with_skip_arrow_metadata(true);
    Ok(ArrowWriter::try_new_with_options(Vec::new(), Arc::clone(schema), options)?)
}

impl DataFileWriter {
    pub fn new(table: &TableDefinition) -> Self {
        Self {
            writer: None,
            sample_size: 0,
            schema: Arc::clone(&table.schema),
            schema_version: table.schema_version,
            rows: 0,
            ranges: BTreeMap::new(),
            null_counts: BTreeMap::new(),
            first_erasure_micros: None,
            last_event_micros: BTreeMap::new(),
            event_class: None,
        }
    }

    /// A faster writer, which leaves out the dictionaries of columns whose first values are all different. Compaction does
    /// not use it, because values may repeat from file to file.
    pub fn for_new_changes(table: &TableDefinition) -> Self {
        Self { sample_size: 4_096, ..Self::new(table) }
    }

    pub fn write(&mut self, batch: &RecordBatch) -> anyhow::Result<()> {
        for name in COLUMNS_WITH_STATISTICS {
            let values = times(batch, name).unwrap_or_default();
            for time in values.iter().min().into_iter().chain(values.iter().max()) {
                let (min, max) = self.ranges.entry(name).or_insert((*time, *time));
                *min = *time.min(min);
                *max = *time.max(max);
            }
        }
        for name in COLUMNS_WITH_STATISTICS.into_iter().chain([ORIGIN, ARCHIVED_BY, IS_COPY, LOAD])
        {
            if let Some(column) = batch.column_by_name(name) {
                *self.null_counts.entry(name).or_default() += column.null_count();
            }
        }
        if let Some((erased, known)) = batch.column_by_name(ERASED).zip(times(batch, KNOWN_TIME)) {
            let erasures = erased.as_boolean().values().set_indices().map(|row| known[row]);
            self.first_erasure_micros = erasures.chain(self.first_erasure_micros).min();
        }
        if let Some((schemas, known)) =
            batch.column_by_name(SCHEMA_VERSION).zip(times(batch, KNOWN_TIME))
        {
            let origins = batch[ORIGIN].as_primitive::<Int32Type>().values();
            for ((schema, origin), known) in
                schemas.as_primitive::<Int32Type>().iter().zip(origins).zip(known)
            {
                let Some(schema) = schema else { continue };
                let last = self.last_event_micros.entry((*origin, schema)).or_default();
                *last = *known.max(last);
            }
        }
        if let Some(class) = EventClass::of_first_row(batch)
            && *self.event_class.get_or_insert(class) != class
        {
            bail!("a file of a stream would mix events of different origins, copies or loads");
        }
        self.rows += batch.num_rows() as u64;
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(create_writer(&self.schema, batch, self.sample_size)?),
        };
        Ok(writer.write(batch)?)
    }

    pub fn size_bytes(&self) -> usize {
        self.writer.as_ref().map_or(0, |writer| writer.bytes_written() + writer.in_progress_size())
    }

    /// Returns `None` if the file has no rows.
    pub fn finish(self, name: FileName) -> anyhow::Result<Option<DataFile>> {
        let Some(writer) = self.writer.filter(|_| self.rows > 0) else {
            return Ok(None);
        };
        let mut minima = json!({});
        let mut maxima = json!({});
        for (column, (min, max)) in self.ranges {
            // Statistics have milliseconds. Not all readers allow for a maximum that was cut.
            minima[column] = format_millis(min.div_euclid(1_000))?;
            maxima[column] = format_millis((max + 999).div_euclid(1_000))?;
        }
        if let Some(class) = self.event_class {
            class.add_statistics(&mut minima);
            class.add_statistics(&mut maxima);
        }
        let mut null_counts = self.null_counts;
        null_counts.retain(|column, _| minima.get(*column).is_some());
        let bytes = Bytes::from(writer.into_inner()?);
        let mut add = AddFile {
            path: format!("{name}.parquet"),
            size: bytes.len() as u64,
            modification_time: name.began_at_millis,
            data_change: true,
            stats: json!({ "numRecords": self.rows, "minValues": minima, "maxValues": maxima, "nullCount": null_counts })
                .to_string(),
            ..AddFile::default()
        };
        FileTag::ArchivedAt.set(&mut add, name.began_at_millis);
        FileTag::SchemaVersion.set(&mut add, self.schema_version.into());
        FileTag::Rows.set(&mut add, self.rows);
        if let Some(class) = self.event_class {
            class.add_tags(&mut add);
        }
        if let Some(micros) = self.first_erasure_micros {
            FileTag::ErasedAt.set(&mut add, micros.cast_unsigned() / 1_000);
        }
        for ((origin, schema), micros) in self.last_event_micros {
            FileTag::LastEventAt { origin, schema }.set(&mut add, micros.cast_unsigned() / 1_000);
        }
        Ok(Some(DataFile { add, bytes }))
    }
}

fn format_millis(millis: i64) -> anyhow::Result<Value> {
    Ok(format!("{:.3}", jiff::Timestamp::from_millisecond(millis)?).into())
}

/// The values of a column of times that has no nulls.
pub fn times<'a>(batch: &'a RecordBatch, column: &str) -> Option<&'a [i64]> {
    Some(batch.column_by_name(column)?.as_primitive::<TimestampMicrosecondType>().values())
}

/// Encodes the rows of the table of gaps or of delays.
pub fn encode_rows(
    table: &TableDefinition,
    rows: &[Value],
    name: FileName,
) -> anyhow::Result<Option<DataFile>> {
    let mut writer = DataFileWriter::new(table);
    writer.write(&json_arrow::to_batch(&table.schema, rows)?)?;
    writer.finish(name)
}

/// Reads a file with the table's present columns, which may be more and wider than the file's.
pub fn read_batches(
    bytes: Bytes,
    schema: &SchemaRef,
) -> anyhow::Result<impl Iterator<Item = anyhow::Result<RecordBatch>> + use<>> {
    read_selected_columns(bytes, schema, None)
}

/// Like [`read_batches`]. If there is a selection, all other columns are null instead of decoded.
pub(crate) fn read_selected_columns(
    bytes: Bytes,
    schema: &SchemaRef,
    selection: Option<&[String]>,
) -> anyhow::Result<impl Iterator<Item = anyhow::Result<RecordBatch>> + use<>> {
    let mut builder = ParquetRecordBatchReaderBuilder::try_new(bytes)?;
    if let Some(names) = selection {
        let indexes = names.iter().filter_map(|name| builder.schema().index_of(name).ok());
        let mask = ProjectionMask::roots(builder.parquet_schema(), indexes);
        builder = builder.with_projection(mask);
    }
    let groups = builder.metadata().row_groups().iter();
    let row_bytes = groups.map(|group| group.total_byte_size() / group.num_rows().max(1)).max();
    // A null takes no space in the file, but it does in memory.
    let row_bytes = usize::try_from(row_bytes.unwrap_or(0))?.max(8 * schema.fields().len());
    let file_rows = usize::try_from(builder.metadata().file_metadata().num_rows())?;
    let batch_rows = (CHUNK_BYTES / row_bytes).min(file_rows).clamp(1, MAX_ROWS_PER_READ);
    let batches = builder.with_batch_size(batch_rows).build()?;
    // All batches share the nulls of the columns that are not read.
    let mut null_columns: Vec<Option<ArrayRef>> = vec![None; schema.fields().len()];
    let schema = Arc::clone(schema);
    Ok(batches.map(move |batch| {
        let batch = batch?;
        let columns = schema.fields().iter().zip(&mut null_columns).map(|(field, nulls)| {
            let Some(column) = batch.column_by_name(field.name()) else {
                let nulls =
                    nulls.get_or_insert_with(|| new_null_array(field.data_type(), batch_rows));
                return Ok(nulls.slice(0, batch.num_rows()));
            };
            widen_column(column, field)
        });
        Ok(RecordBatch::try_new(Arc::clone(&schema), columns.collect::<anyhow::Result<_>>()?)?)
    }))
}

pub fn read_column(batch: &RecordBatch, field: &Field) -> anyhow::Result<ArrayRef> {
    let Some(column) = batch.column_by_name(field.name()) else {
        return Ok(new_null_array(field.data_type(), batch.num_rows()));
    };
    widen_column(column, field)
}

fn widen_column(column: &ArrayRef, field: &Field) -> anyhow::Result<ArrayRef> {
    Ok(match (column.data_type(), field.data_type()) {
        (stored, wanted) if stored == wanted => Arc::clone(column),
        (DataType::Int32, DataType::Int64) => {
            Arc::new(column.as_primitive::<Int32Type>().unary::<_, Int64Type>(i64::from))
        }
        (DataType::Float32, DataType::Float64) => {
            let widen = |value: f32| f64::from_bits(widen_float_bits(value.to_bits()));
            Arc::new(column.as_primitive::<Float32Type>().unary::<_, Float64Type>(widen))
        }
        (stored, wanted) => bail!("column {} is {stored}, and not {wanted}", field.name()),
    })
}

/// Reads a file as JSON objects without their null fields, for the checks of simulations. Times are
/// microseconds since 1970, and a float64 is its bits. Besides these, only booleans, integers, strings
/// and lists are read.
pub fn read_rows(bytes: Bytes) -> anyhow::Result<Vec<Value>> {
    let mut rows = Vec::new();
    for batch in ParquetRecordBatchReaderBuilder::try_new(bytes)?.build()? {
        rows.extend(json_arrow::to_rows(&batch.context("read a data file")?));
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::Int64Array;

    #[test]
    fn file_is_read_in_limited_batches_whose_unselected_columns_are_null() {
        let column: ArrayRef = Arc::new(Int64Array::from_value(7, MAX_ROWS_PER_READ + 3));
        let columns = ["selected", "other"].map(|name| (name, Arc::clone(&column), true));
        let written = RecordBatch::try_from_iter_with_nullable(columns).unwrap();
        let schema = written.schema();
        let mut writer = create_writer(&schema, &written, 0).unwrap();
        writer.write(&written).unwrap();
        let bytes = Bytes::from(writer.into_inner().unwrap());
        let selection = ["selected".to_owned()];
        let null_counts: Vec<_> = read_selected_columns(bytes, &schema, Some(&selection))
            .unwrap()
            .map(Result::unwrap)
            .map(|batch| [batch["selected"].null_count(), batch["other"].null_count()])
            .collect();
        assert_eq!(null_counts, [[0, MAX_ROWS_PER_READ], [0, 3]]);
    }

    #[test]
    fn only_columns_of_unique_values_get_no_dictionary() {
        let column = |value: fn(i64) -> i64| -> ArrayRef {
            Arc::new(Int64Array::from_iter_values((0..20_000).map(value)))
        };
        let batch = RecordBatch::try_from_iter([
            ("unique", column(|row| row)),
            ("unique_or_zero", column(|row| row * (row % 3).min(1))),
            ("runs", column(|row| row / 20)),
            ("cycle", column(|row| row % 10_000)),
        ])
        .unwrap();
        for (sample_size, expected) in [(4_096, [false, false, true, true]), (0, [true; 4])] {
            let mut writer = create_writer(&batch.schema(), &batch, sample_size).unwrap();
            writer.write(&batch).unwrap();
            let metadata = writer.close().unwrap();
            let columns = metadata.row_group(0).columns().iter();
            assert_eq!(
                columns.map(|column| column.dictionary_page_offset().is_some()).collect::<Vec<_>>(),
                expected
            );
        }
    }
}
