//! One row of the loaded file: its number, its values, and its original text for the rejects file.
//! Also what the readers of all formats share: their error, and the limits of a batch.

use super::{
    column_binding::{ColumnBinding, ColumnBindingError, RowField},
    csv::records::CsvRecord,
};
use crate::{InvalidValueError, column::CellInput, rows::TypedRow};
use arrow_array::RecordBatch;
use proto::{
    limits::{MESSAGE_BYTES, ROW_BYTES},
    reason::ErrorReason,
    value::TypedValue,
};
use std::{fmt, io, sync::Arc};

/// The maximum length of a JSON line or a CSV record, which bounds the memory for reading it.
pub(super) const MAX_RECORD_BYTES: usize = MESSAGE_BYTES;
/// A row whose estimated size is larger cannot be stored, and could make its request too large for
/// the other rows. The cluster decides about smaller rows, because the estimate can be too high.
pub(super) const MAX_SENT_ROW_BYTES: usize = MESSAGE_BYTES / 4;

#[derive(Debug)]
pub struct SourceRow {
    /// The row's number in the file, from 1. A header is not counted.
    pub number: u64,
    /// The original row.
    pub raw: OriginalRow,
    /// The typed values, or the reason why the row is invalid.
    pub result: Result<TypedRow, RowError>,
    /// The values with earlier event times, if the file has an event time for each feature.
    pub older: Vec<TypedRow>,
    /// The approximate size of the values in a request.
    pub bytes: usize,
}

impl SourceRow {
    /// Creates a row from what [`RowBuilder::finish`] returned.
    pub fn new(
        number: u64,
        raw: OriginalRow,
        result: Result<(TypedRow, Vec<TypedRow>), RowError>,
    ) -> Self {
        let rejected =
            |raw, error| Self { number, raw, result: Err(error), older: Vec::new(), bytes: 0 };
        let (row, older) = match result {
            Ok(rows) => rows,
            Err(error) => return rejected(raw, error),
        };
        let bytes = size_bytes(&row) + older.iter().map(size_bytes).sum::<usize>();
        if bytes > MAX_SENT_ROW_BYTES {
            let message = format!(
                "the row has about {bytes} bytes, and the limit is {} KiB; shorten its values",
                ROW_BYTES >> 10
            );
            return rejected(raw, RowError::new(ErrorReason::TooLarge, "", message));
        }
        Self { number, raw, result: Ok(row), older, bytes }
    }
}

/// The original row, in a form that is cheap to keep until the row has an answer.
#[derive(Debug, Clone)]
pub enum OriginalRow {
    /// A row of a Parquet file.
    Arrow(Arc<RecordBatch>, usize),
    /// A line of a CSV file, with the names of its columns.
    Csv(Arc<[String]>, CsvRecord),
    /// A line of JSON.
    Json(String),
}

/// The reason why a row was rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowError {
    /// The machine-readable reason. A text, because a newer cluster can return reasons that this
    /// version does not know.
    pub reason: String,
    /// The column, feature or key with the error. Empty if it concerns the whole row.
    pub field: String,
    /// The explanation for people: what is wrong and what to change.
    pub message: String,
}

impl fmt::Display for RowError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.field.as_str() {
            "" => f.write_str(&self.message),
            field => write!(f, "{field}: {}", self.message),
        }
    }
}

impl RowError {
    pub(super) fn not_utf8() -> Self {
        Self::new(ErrorReason::WrongType, "", "the line is not UTF-8; save the file as UTF-8")
    }

    /// A value has the wrong type.
    pub fn for_value(field: &str, error: &InvalidValueError) -> Self {
        Self::new(ErrorReason::WrongType, field, error.to_string())
    }

    /// An error that was found before the row was sent.
    pub fn new(reason: ErrorReason, field: &str, message: impl Into<String>) -> Self {
        Self {
            reason: reason.as_str().to_owned(),
            field: field.to_owned(),
            message: message.into(),
        }
    }
}

/// Builds a row from the columns of a file.
#[derive(Debug)]
pub struct RowBuilder<'a> {
    binding: &'a ColumnBinding,
    row: TypedRow,
    /// The event times of single features, if the file has them. `None`: the feature was never set.
    feature_times: Vec<(usize, Option<i64>)>,
}

impl<'a> RowBuilder<'a> {
    /// Begins a row with the fields that are part of the file's path.
    pub fn new(binding: &'a ColumnBinding) -> Result<Self, RowError> {
        let mut builder = Self {
            binding,
            row: TypedRow {
                keys: vec![TypedValue::Null; binding.keys.len()],
                cells: vec![CellInput::Unchanged; binding.features.len()],
                event_time: binding.constant_event_time,
            },
            feature_times: Vec::new(),
        };
        for (field, value) in &binding.constants {
            builder.set_field(*field, value.clone())?;
        }
        Ok(builder)
    }

    /// Sets one field. Fails if a join key is null.
    pub fn set_field(&mut self, field: RowField, value: TypedValue) -> Result<(), RowError> {
        match (field, value) {
            (RowField::Key(_), TypedValue::Null) => {
                let name = self.binding.name_of(field);
                let message = "the join key is null; every row needs it";
                return Err(RowError::new(ErrorReason::MissingKey, name, message));
            }
            (RowField::Key(index), value) => self.row.keys[index] = value,
            (RowField::Feature(index), TypedValue::Null) => self.row.cells[index] = CellInput::Null,
            (RowField::Feature(index), value) => self.row.cells[index] = CellInput::Value(value),
        }
        Ok(())
    }

    /// Sets the event time of the row. Fails if it is null.
    pub fn set_event_time(&mut self, event_time: Option<i64>) -> Result<(), RowError> {
        if event_time.is_none() {
            let column = &self.binding.event_time.column;
            return Err(RowError::new(
                ErrorReason::WrongType,
                column,
                "the event time is null; every row of this file needs one",
            ));
        }
        self.row.event_time = event_time;
        Ok(())
    }

    /// Sets the event time of one feature. `None`: the feature was never set.
    pub fn set_feature_time(&mut self, feature: usize, event_time: Option<i64>) {
        self.feature_times.push((feature, event_time));
    }

    /// The row as it is so far.
    pub fn row(&self) -> &TypedRow {
        &self.row
    }

    /// Returns the row, and its values with other event times as rows of their own, because a row
    /// of a request has one event time.
    pub fn finish(self) -> (TypedRow, Vec<TypedRow>) {
        let mut row = self.row;
        let mut others: Vec<TypedRow> = Vec::new();
        for (feature, event_time) in self.feature_times {
            if event_time.is_some() && event_time == row.event_time {
                continue;
            }
            let cell = std::mem::replace(&mut row.cells[feature], CellInput::Unchanged);
            if event_time.is_none() {
                continue;
            }
            let same_time = others.iter().position(|other| other.event_time == event_time);
            let index = same_time.unwrap_or_else(|| {
                others.push(TypedRow {
                    keys: row.keys.clone(),
                    cells: vec![CellInput::Unchanged; row.cells.len()],
                    event_time,
                });
                others.len() - 1
            });
            others[index].cells[feature] = cell;
        }
        let is_empty = row.cells.iter().all(|cell| *cell == CellInput::Unchanged);
        if is_empty && let Some(other) = others.pop() {
            return (other, others);
        }
        (row, others)
    }
}

/// The approximate size of a row in a request.
fn size_bytes(row: &TypedRow) -> usize {
    let keys: usize = row.keys.iter().map(value_bytes).sum();
    let cells = row.cells.iter().map(|cell| match cell {
        CellInput::Unchanged | CellInput::Null => 8,
        CellInput::Value(value) => value_bytes(value),
    });
    keys + cells.sum::<usize>()
}

fn value_bytes(value: &TypedValue) -> usize {
    const LENGTH_PREFIX_BYTES: usize = 4;
    match value {
        TypedValue::String(text) => LENGTH_PREFIX_BYTES + text.len(),
        TypedValue::Bytes(bytes) => LENGTH_PREFIX_BYTES + bytes.len(),
        TypedValue::List(items) => {
            LENGTH_PREFIX_BYTES + items.iter().map(value_bytes).sum::<usize>()
        }
        TypedValue::Float32Vector(items) => 4 * items.len(),
        TypedValue::Float16Vector(items) => 2 * items.len(),
        TypedValue::Int8Vector(items) => items.len(),
        TypedValue::Null
        | TypedValue::Bool(_)
        | TypedValue::Int32(_)
        | TypedValue::Int64(_)
        | TypedValue::Float32(_)
        | TypedValue::Float64(_)
        | TypedValue::Timestamp(_) => 8,
    }
}

/// The error of a format's reader. `RowSource` adds the file's name.
#[derive(Debug)]
pub enum FormatError {
    /// The columns do not match the view.
    Columns(ColumnBindingError),
    /// Columns have types that cannot be converted.
    ColumnTypes(String),
    /// The rest of the file cannot be read.
    Damaged(String),
}

impl From<io::Error> for FormatError {
    fn from(error: io::Error) -> Self {
        Self::Damaged(error.to_string())
    }
}

impl From<ColumnBindingError> for FormatError {
    fn from(error: ColumnBindingError) -> Self {
        Self::Columns(error)
    }
}

/// The size at which a batch ends.
#[derive(Debug, Clone, Copy)]
pub struct BatchLimits {
    pub rows: usize,
    /// The approximate number of bytes. A single larger row is a batch of its own.
    pub bytes: usize,
}
