//! Reads Parquet files in bounded batches of rows.

use super::{
    arrow_value,
    column_binding::{ColumnBinding, ColumnTarget},
    parquet_columns,
    parquet_footer::{leaf_types, read_metadata},
    source_row::{
        BatchLimits, FormatError, MAX_SENT_ROW_BYTES, OriginalRow, RowBuilder, RowError, SourceRow,
    },
};
use crate::{InvalidValueError, export::columns::EXPORT_MARK, rows::TypedRow};
use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray, cast::AsArray};
use arrow_schema::{DataType, Field, Schema};
use parquet::{
    arrow::arrow_reader::{ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder},
    basic::LogicalType,
    errors::ParquetError,
    file::{metadata::ParquetMetaData, statistics::Statistics},
    schema::types::SchemaDescriptor,
};
use prost::Message as _;
use proto::types::{FeatureType, ScalarType};
use serde_json::Value as Json;
use std::{fs::File, sync::Arc};
use uuid::Uuid;
use wire::packed;

/// The maximum number of rows that are decoded at once. Wide rows need much memory.
const MAX_ROWS_DECODED: usize = 4_096;

#[derive(Debug)]
pub struct ParquetSource {
    binding: ColumnBinding,
    targets: Vec<ColumnTarget>,
    /// The columns of UUIDs that are read as texts, by their index.
    uuid_texts: Vec<usize>,
    range_index: Option<RangeIndex>,
    batches: ParquetRecordBatchReader,
    batch: Option<Arc<RecordBatch>>,
    /// The index of the next row in the batch.
    next: usize,
    /// The index of the next row in the file.
    row: u64,
    rows: u64,
}

impl ParquetSource {
    /// Opens the file, checks the types of all its columns, and skips the rows that are already
    /// loaded.
    pub fn open(
        file: File,
        mut binding: ColumnBinding,
        loaded_rows: u64,
        batch_rows: usize,
    ) -> Result<Self, FormatError> {
        let metadata = read_metadata(&file).map_err(|error| {
            damaged(format!(
                "its footer is missing or invalid ({error}); copy or write the file again"
            ))
        })?;
        let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(file, metadata);
        let fields = builder.schema().fields().clone();
        let mut columns: Vec<String> = fields.iter().map(|field| field.name().clone()).collect();
        let mut types: Vec<DataType> =
            fields.iter().map(|field| field.data_type().clone()).collect();
        let range_index = RangeIndex::read(builder.metadata());
        let range_index = range_index.filter(|index| index.is_needed(&binding, &columns));
        let rows = u64::try_from(builder.metadata().file_metadata().num_rows()).unwrap_or_default();
        if let Some(index) = &range_index {
            index.check_length(rows)?;
            columns.push(index.name.clone());
            types.push(DataType::Int64);
        }
        let is_time = |index: usize| arrow_value::is_time(&types[index]);
        let targets = if is_export(builder.metadata(), &columns) {
            binding.bind_exported_columns(&columns, is_time)?
        } else {
            binding.bind_columns(&columns, is_time)?
        };
        let is_text = |target: &ColumnTarget| {
            target.value.map(|field| binding.type_of(field))
                == Some(FeatureType::Scalar(ScalarType::String))
        };
        let mut uuid_texts = uuid_columns(builder.parquet_schema());
        uuid_texts.retain(|index| is_text(&targets[*index]));
        for index in &uuid_texts {
            types[*index] = DataType::Utf8;
        }
        for index in columns_without_values(builder.metadata()) {
            types[index] = DataType::Null;
        }
        check_types(&binding, &columns, &types, &targets)?;
        let skipped = usize::try_from(loaded_rows).unwrap_or(usize::MAX);
        let batches = builder
            .with_batch_size(batch_rows.min(MAX_ROWS_DECODED))
            .with_offset(skipped)
            .build()
            .map_err(damaged)?;
        Ok(Self {
            binding,
            targets,
            uuid_texts,
            range_index,
            batches,
            batch: None,
            next: 0,
            row: loaded_rows,
            rows,
        })
    }

    pub fn binding(&self) -> &ColumnBinding {
        &self.binding
    }

    /// The number of rows in the file.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Implements [`RowSource::next_columns`](super::source::RowSource::next_columns).
    pub fn next_columns(
        &mut self,
        min_rows: usize,
        limits: BatchLimits,
        default_event_time: i64,
    ) -> Result<Option<(packed::ViewRows, RecordBatch)>, FormatError> {
        let Some(batch) = self.current_batch()? else {
            return Ok(None);
        };
        let average_bytes = batch.get_array_memory_size() / batch.num_rows().max(1);
        let fitting_rows = (limits.bytes / average_bytes.max(1)).max(1);
        let available_rows = batch.num_rows() - self.next;
        let rows = available_rows.min(limits.rows).min(fitting_rows);
        if rows < min_rows {
            return Ok(None);
        }
        let originals = batch.slice(self.next, rows);
        let columns =
            parquet_columns::convert(&originals, &self.binding, &self.targets, default_event_time);
        // Some rows can be much larger than the average.
        let is_small = |columns: &packed::ViewRows| {
            columns.encoded_len() <= limits.bytes.saturating_mul(2).min(MAX_SENT_ROW_BYTES)
        };
        let Some(columns) = columns.filter(is_small) else {
            return Ok(None);
        };
        self.next += rows;
        self.row += rows as u64;
        Ok(Some((columns, originals)))
    }

    /// The next row. `None` at the end of the file.
    pub fn next_row(&mut self) -> Result<Option<SourceRow>, FormatError> {
        let Some(batch) = self.current_batch()? else {
            return Ok(None);
        };
        let index = self.next;
        self.next += 1;
        self.row += 1;
        let result = self.read_row(&batch, index);
        let raw = OriginalRow::Arrow(batch, index);
        Ok(Some(SourceRow::new(self.row, raw, result)))
    }

    fn current_batch(&mut self) -> Result<Option<Arc<RecordBatch>>, FormatError> {
        let is_finished = |batch: &Arc<RecordBatch>| self.next >= batch.num_rows();
        if self.batch.as_ref().is_none_or(is_finished) {
            let next = self.batches.next().transpose().map_err(damaged)?;
            let complete = |batch| {
                let batch = format_uuids(batch, &self.uuid_texts)?;
                match &self.range_index {
                    Some(index) => index.append_to(batch, self.row),
                    None => Ok(batch),
                }
            };
            let next = next.map(complete).transpose().map_err(damaged)?;
            self.batch = next.map(Arc::new);
            self.next = 0;
        }
        Ok(self.batch.clone())
    }

    fn read_row(
        &self,
        batch: &RecordBatch,
        index: usize,
    ) -> Result<(TypedRow, Vec<TypedRow>), RowError> {
        let binding = &self.binding;
        let mut row = RowBuilder::new(binding)?;
        for (target, array) in self.targets.iter().zip(batch.columns()) {
            if target.event_time {
                let event_time = arrow_value::read_event_time(
                    array,
                    index,
                    binding.event_time.unit,
                    &binding.time_zone,
                );
                let value_error = |error: InvalidValueError| {
                    RowError::for_value(&binding.event_time.column, &error)
                };
                row.set_event_time(event_time.map_err(value_error)?)?;
            }
            if let Some(feature) = target.feature_time {
                let event_time =
                    arrow_value::read_event_time(array, index, None, &binding.time_zone);
                let value_error = |error: InvalidValueError| {
                    RowError::for_value(&binding.features[feature].name, &error)
                };
                row.set_feature_time(feature, event_time.map_err(value_error)?);
            }
            let Some(field) = target.value else { continue };
            let value = arrow_value::read(array, index, binding.type_of(field), &binding.time_zone)
                .map_err(|error| RowError::for_value(binding.name_of(field), &error))?;
            row.set_field(field, value)?;
        }
        Ok(row.finish())
    }
}

/// The index of a pandas frame with evenly spaced numbers. pandas does not store it as a column, but
/// describes it in the metadata of the file.
#[derive(Debug)]
struct RangeIndex {
    name: String,
    start: i64,
    stop: i64,
    step: i64,
}

impl RangeIndex {
    fn read(metadata: &ParquetMetaData) -> Option<Self> {
        let entries = metadata.file_metadata().key_value_metadata()?;
        let pandas = entries.iter().find(|entry| entry.key == "pandas")?;
        let pandas: Json = serde_json::from_str(pandas.value.as_deref()?).ok()?;
        let index =
            pandas["index_columns"].as_array()?.iter().find(|index| index["kind"] == "range")?;
        Some(Self {
            name: index["name"].as_str()?.to_owned(),
            start: index["start"].as_i64()?,
            stop: index["stop"].as_i64()?,
            step: index["step"].as_i64().filter(|step| *step != 0)?,
        })
    }

    /// Whether the view has a join key or feature of this name, and the file has no such column.
    fn is_needed(&self, binding: &ColumnBinding, columns: &[String]) -> bool {
        let target = binding.target_of(&self.name);
        target.is_some_and(|target| target.value.is_some()) && !columns.contains(&self.name)
    }

    /// Refuses a file with only some rows of the frame, such as a partition. It still describes the
    /// index of the whole frame, so its rows would get the keys of others.
    fn check_length(&self, rows: u64) -> Result<(), FormatError> {
        let span = i128::from(self.stop) - i128::from(self.start);
        let step = i128::from(self.step);
        let length = ((span + step - step.signum()) / step).max(0);
        if length == i128::from(rows) {
            return Ok(());
        }
        Err(FormatError::ColumnTypes(format!(
            "{} is not stored in the file: pandas described it as an index of {length} numbers, and the file has \
             {rows} rows; write the file with to_parquet(..., index=True)",
            self.name
        )))
    }

    /// Adds the index as the last column. `first_row` is the position of the batch in the file.
    fn append_to(&self, batch: RecordBatch, first_row: u64) -> Result<RecordBatch, ParquetError> {
        let (schema, mut arrays, rows) = batch.into_parts();
        let first = self.start + self.step * first_row.cast_signed();
        let values = (0..rows).map(|row| first + self.step * row as i64);
        arrays.push(Arc::new(Int64Array::from_iter_values(values)));
        let mut fields = schema.fields().to_vec();
        fields.push(Arc::new(Field::new(&self.name, DataType::Int64, false)));
        Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays)?)
    }
}

/// The columns that contain only nulls and empty lists, by their index. Tools give them some type,
/// which says nothing about the feature.
fn columns_without_values(metadata: &ParquetMetaData) -> Vec<usize> {
    let schema = metadata.file_metadata().schema_descr();
    let is_empty = |leaf: &usize| {
        metadata.row_groups().iter().all(|group| {
            let statistics = group.column(*leaf).statistics();
            let nulls = statistics.and_then(Statistics::null_count_opt);
            nulls.is_some_and(|nulls| i64::try_from(nulls) == Ok(group.column(*leaf).num_values()))
        })
    };
    let is_only_leaf =
        |leaf: &usize| leaf_types(schema, schema.get_column_root_idx(*leaf)).count() == 1;
    let leaves = (0..schema.num_columns()).filter(is_empty).filter(is_only_leaf);
    leaves.map(|leaf| schema.get_column_root_idx(leaf)).collect()
}

fn uuid_columns(schema: &SchemaDescriptor) -> Vec<usize> {
    schema
        .root_schema()
        .get_fields()
        .iter()
        .enumerate()
        .filter(|(_, field)| {
            field.is_primitive()
                && field.get_basic_info().logical_type_ref() == Some(&LogicalType::Uuid)
        })
        .map(|(index, _)| index)
        .collect()
}

/// Replaces columns of UUIDs by their usual text.
fn format_uuids(batch: RecordBatch, columns: &[usize]) -> Result<RecordBatch, ParquetError> {
    if columns.is_empty() {
        return Ok(batch);
    }
    let (schema, mut arrays, _) = batch.into_parts();
    let mut fields: Vec<Field> =
        schema.fields().iter().map(|field| field.as_ref().clone()).collect();
    for index in columns {
        let uuids = arrays[*index].as_fixed_size_binary();
        let text = |bytes: &[u8]| Uuid::from_slice(bytes).map(|uuid| uuid.to_string()).ok();
        let texts: StringArray = uuids.iter().map(|bytes| bytes.and_then(text)).collect();
        arrays[*index] = Arc::new(texts) as ArrayRef;
        fields[*index].set_data_type(DataType::Utf8);
    }
    Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays)?)
}

fn damaged(error: impl std::fmt::Display) -> FormatError {
    FormatError::Damaged(error.to_string())
}

/// Checks that the columns can be read as the types of the view. The error lists all columns that
/// cannot.
fn check_types(
    binding: &ColumnBinding,
    columns: &[String],
    types: &[DataType],
    targets: &[ColumnTarget],
) -> Result<(), FormatError> {
    let mut messages = Vec::new();
    for ((column, data_type), target) in columns.iter().zip(types).zip(targets) {
        if target.event_time
            && let Err(reason) =
                arrow_value::check_event_time_type(data_type, binding.event_time.unit)
        {
            messages.push(format!("column {column} ({data_type}) {reason}"));
        }
        if let Some(field) = target.value
            && !arrow_value::accepts_type(data_type, binding.type_of(field))
        {
            let name = binding.name_of(field);
            let ty = binding.type_of(field);
            messages.push(format!("column {column} is {data_type}, and {name} is {ty}"));
        }
    }
    if messages.is_empty() {
        return Ok(());
    }
    let advice = if binding.is_for_keys() {
        "cast the columns in the source"
    } else {
        "cast the columns in the source, or leave out a feature with --map COLUMN=-"
    };
    messages.push(advice.to_owned());
    Err(FormatError::ColumnTypes(messages.join("; ")))
}

/// An export without the mark usually has a column with the event times of each feature.
fn is_export(metadata: &ParquetMetaData, columns: &[String]) -> bool {
    let mut entries = metadata.file_metadata().key_value_metadata().into_iter().flatten();
    entries.any(|entry| entry.key == EXPORT_MARK)
        || columns.iter().any(|name| name.starts_with("event_time:"))
}
