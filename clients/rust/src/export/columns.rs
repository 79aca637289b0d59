//! Converts the pages of a scan to Arrow arrays: first the join keys, then `event_time`, then the
//! features.
//!
//! A value that a lookup would not return is null: a null that was written, a feature that was
//! never written, or a value beyond the view's ttl. Of these, only the first has an event time, so
//! that a load can tell them apart: it must not replace an expired value by null.

use super::array_builder::{ColumnArrayBuilder, timestamp_type};
use crate::{column::value_at, definition::ViewSchema};
use arrow_array::{ArrayRef, RecordBatch, builder::TimestampMicrosecondBuilder};
use arrow_schema::{ArrowError, DataType, Field, Schema, SchemaRef};
use proto::{
    types::{ElementType, FeatureType, ScalarType},
    value::TypedValue,
};
use std::sync::Arc;
use wire::v1;

/// The name of the column with the row's event time.
pub const EVENT_TIME: &str = "event_time";
/// The key in the metadata of a file by which a load recognizes an export.
pub const EXPORT_MARK: &str = "atoll.export";
const PRESENT: i32 = v1::ValueStatus::Present as i32;
const NULL_VALUE: i32 = v1::ValueStatus::NullValue as i32;

/// The type of the elements of float16 vectors in the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Float16Format {
    Float16,
    /// For tools that cannot read float16, such as Spark. The values are the same.
    Float32,
}

/// Whether the files have an event time for each feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeatureTimes {
    /// Only the event time of the row.
    Omit,
    /// Also a column `event_time:FEATURE` for each feature.
    Include,
}

/// The columns of an export's files.
#[derive(Debug, Clone)]
pub struct ExportColumns {
    schema: SchemaRef,
    keys: Vec<ScalarType>,
    features: Vec<FeatureType>,
    float16: Float16Format,
    times: FeatureTimes,
}

/// A page of the scan cannot be converted.
#[derive(Debug, thiserror::Error)]
pub enum ScanPageError {
    /// A column has too few values.
    #[error(
        "a page of the scan has too few values of {0}; install the atoll version that the cluster runs"
    )]
    MissingValues(String),
    /// The features of the page differ from those at the start of the export.
    #[error("the view changed during the export ({0}); remove the folder and export again")]
    ViewChanged(String),
    #[error(transparent)]
    Arrow(#[from] ArrowError),
}

fn data_type(ty: FeatureType) -> DataType {
    let scalar = |scalar| match scalar {
        ScalarType::Bool => DataType::Boolean,
        ScalarType::Int32 => DataType::Int32,
        ScalarType::Int64 => DataType::Int64,
        ScalarType::Float32 => DataType::Float32,
        ScalarType::Float64 => DataType::Float64,
        ScalarType::String => DataType::Utf8,
        ScalarType::Bytes => DataType::Binary,
        ScalarType::Timestamp => timestamp_type(),
    };
    let item = |data_type| Arc::new(Field::new("item", data_type, true));
    match ty {
        FeatureType::Scalar(scalar_type) => scalar(scalar_type),
        FeatureType::List(scalar_type) => DataType::List(item(scalar(scalar_type))),
        FeatureType::Vector(element_type, dimension) => {
            let element = match element_type {
                ElementType::Float32 => DataType::Float32,
                ElementType::Float16 => DataType::Float16,
                ElementType::Int8 => DataType::Int8,
            };
            let dimension = i32::try_from(dimension).expect("vectors have at most 16,384 elements");
            DataType::FixedSizeList(item(element), dimension)
        }
    }
}

impl Float16Format {
    /// The type in which a feature is written.
    fn written_type(self, ty: FeatureType) -> FeatureType {
        match (self, ty) {
            (Self::Float32, FeatureType::Vector(ElementType::Float16, dimension)) => {
                FeatureType::Vector(ElementType::Float32, dimension)
            }
            (Self::Float16 | Self::Float32, ty) => ty,
        }
    }
}

impl ExportColumns {
    /// Derives the columns from a view's schema.
    pub fn new(view_schema: &ViewSchema, times: FeatureTimes, float16: Float16Format) -> Self {
        let keys = view_schema.keys.iter().map(|key| {
            let ty = data_type(FeatureType::Scalar(key.ty));
            Field::new(&key.name, ty, false)
        });
        let event_time = Field::new(EVENT_TIME, timestamp_type(), false);
        let features = view_schema.view.features.iter().map(|feature| {
            let ty = data_type(float16.written_type(feature.ty));
            Field::new(&feature.name, ty, true)
        });
        let mut fields: Vec<Field> = keys.chain([event_time]).chain(features).collect();
        if times == FeatureTimes::Include {
            fields.extend(view_schema.view.features.iter().map(|feature| {
                Field::new(format!("{EVENT_TIME}:{}", feature.name), timestamp_type(), true)
            }));
        }
        Self {
            schema: Arc::new(Schema::new(fields)),
            keys: view_schema.keys.iter().map(|key| key.ty).collect(),
            features: view_schema.view.features.iter().map(|feature| feature.ty).collect(),
            float16,
            times,
        }
    }

    /// The Arrow schema of the files.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Converts the rows of a page.
    pub fn batch(&self, page: &v1::ScanPage) -> Result<RecordBatch, ScanPageError> {
        let rows = page.row_count as usize;
        let mut arrays = Vec::with_capacity(self.schema.fields().len());
        for (column, scalar) in page.keys.iter().zip(&self.keys) {
            let mut builder = ColumnArrayBuilder::new(FeatureType::Scalar(*scalar));
            for row in 0..rows {
                let value = key_at(column, *scalar, row);
                let value =
                    value.ok_or_else(|| ScanPageError::MissingValues(column.name.clone()))?;
                builder.push(Some(&value));
            }
            arrays.push(builder.finish());
        }
        arrays.push(times_array(page.event_times_us.iter().map(|micros| Some(*micros))));
        self.check_features(page)?;
        for (column, ty) in page.columns.iter().zip(&self.features) {
            let mut builder = ColumnArrayBuilder::new(self.float16.written_type(*ty));
            for row in 0..rows {
                if value_status(page, column, row) != Some(PRESENT) {
                    builder.push(None);
                    continue;
                }
                let value = value_at(column, row);
                let value =
                    value.ok_or_else(|| ScanPageError::MissingValues(column.feature.clone()))?;
                builder.push(Some(&value));
            }
            arrays.push(builder.finish());
        }
        if self.times == FeatureTimes::Include {
            let column_times = |column: &v1::Column| {
                let times = page.times.get((column.times as usize).checked_sub(1)?)?;
                let times = times.micros.iter().enumerate();
                Some(times_array(times.map(|(row, micros)| {
                    let status = value_status(page, column, row);
                    matches!(status, Some(PRESENT | NULL_VALUE)).then_some(*micros)
                })))
            };
            for column in &page.columns {
                let times = column_times(column);
                arrays.push(
                    times.ok_or_else(|| ScanPageError::MissingValues(column.feature.clone()))?,
                );
            }
        }
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), arrays)?)
    }

    /// Checks that the features still have the same names and types. A file cannot have two
    /// schemas.
    fn check_features(&self, page: &v1::ScanPage) -> Result<(), ScanPageError> {
        let index = self.keys.len() + 1;
        if page.columns.len() < self.features.len() {
            return Err(ScanPageError::MissingValues("some features".into()));
        }
        for (feature_index, (column, ty)) in page.columns.iter().zip(&self.features).enumerate() {
            let is_same = crate::column::type_of(column) == Some(*ty)
                && column.feature == *self.schema.field(index + feature_index).name();
            if !is_same {
                return Err(ScanPageError::ViewChanged(column.feature.clone()));
            }
        }
        Ok(())
    }
}

fn times_array(times: impl Iterator<Item = Option<i64>>) -> ArrayRef {
    let mut builder = TimestampMicrosecondBuilder::new().with_data_type(timestamp_type());
    times.for_each(|time| builder.append_option(time));
    Arc::new(builder.finish())
}

fn value_status(page: &v1::ScanPage, column: &v1::Column, row: usize) -> Option<i32> {
    match (column.statuses as usize).checked_sub(1) {
        None => Some(PRESENT),
        // The request did not ask for defaults, so a status is a single byte.
        Some(index) => page.statuses.get(index)?.get(row).map(|byte| i32::from(*byte)),
    }
}

fn key_at(column: &v1::KeyColumn, scalar: ScalarType, row: usize) -> Option<TypedValue> {
    let joined = || {
        let end = *column.ends.get(row)? as usize;
        let start = row
            .checked_sub(1)
            .map_or(Some(0), |previous_row| column.ends.get(previous_row).copied())?;
        column.joined.get(start as usize..end)
    };
    Some(match scalar {
        ScalarType::Bool => TypedValue::Bool(*column.ints.get(row)? != 0),
        ScalarType::Int32 => TypedValue::Int32(i32::try_from(*column.ints.get(row)?).ok()?),
        ScalarType::Int64 => TypedValue::Int64(*column.ints.get(row)?),
        ScalarType::Timestamp => TypedValue::Timestamp(*column.ints.get(row)?),
        ScalarType::String => TypedValue::String(std::str::from_utf8(joined()?).ok()?.to_owned()),
        ScalarType::Bytes => TypedValue::Bytes(joined()?.to_vec()),
        ScalarType::Float32 | ScalarType::Float64 => return None,
    })
}
