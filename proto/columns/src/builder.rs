//! Builds an Arrow array from values in their stored form. For most types that is one copy of their bytes.

use arrow_array::{
    ArrayRef, ArrowPrimitiveType, BinaryArray, BooleanArray, ListArray, PrimitiveArray,
    RecordBatch, StringArray,
    types::{
        Float16Type, Float32Type, Float64Type, Int8Type, Int32Type, Int64Type,
        TimestampMicrosecondType,
    },
};
use arrow_buffer::{
    ArrowNativeType, BooleanBuffer, Buffer, MutableBuffer, NullBuffer, NullBufferBuilder,
    OffsetBuffer,
};
use arrow_schema::{ArrowError, DataType, SchemaRef};
use proto::{
    codec::{DecodeError, array_at},
    id::FeatureId,
    record::RecordCells,
    schema::RowSchema,
    types::{ElementType, FeatureType},
    value::list_items,
};
use std::{mem, sync::Arc};

pub struct ColumnBuilder {
    pub ty: FeatureType,
    /// The size of a scalar or of an element, if it is fixed.
    width: Option<usize>,
    validity: NullBufferBuilder,
    /// The number of elements in each row, for lists and vectors.
    list_lengths: Vec<usize>,
    /// The size of each scalar or element, for strings and bytes.
    value_lengths: Vec<usize>,
    values: MutableBuffer,
}

impl ColumnBuilder {
    pub fn new(ty: FeatureType) -> Self {
        let width = match ty {
            FeatureType::Scalar(scalar) | FeatureType::List(scalar) => scalar.width(),
            FeatureType::Vector(element, _) => Some(element.width()),
        };
        Self {
            ty,
            width,
            validity: NullBufferBuilder::new(0),
            list_lengths: Vec::new(),
            value_lengths: Vec::new(),
            values: MutableBuffer::new(0),
        }
    }

    #[inline]
    pub fn push(&mut self, stored: &[u8]) -> Result<(), DecodeError> {
        // With a constant length, the copy is one instruction instead of a call.
        match (self.ty, self.width, stored.len()) {
            (FeatureType::Scalar(_), Some(_), 8) => self.values.extend_from_slice(&stored[..8]),
            (FeatureType::Scalar(_), Some(_), 4) => self.values.extend_from_slice(&stored[..4]),
            _ => return self.push_of_any_length(stored),
        }
        self.validity.append_non_null();
        Ok(())
    }

    /// Adds the value of a feature in each of the rows. They have `schema`, and a value for each feature.
    pub fn push_all(
        &mut self,
        rows: &[RecordCells<'_>],
        feature: FeatureId,
        schema: &RowSchema,
    ) -> Result<(), DecodeError> {
        let areas = rows.iter().map(RecordCells::fixed_area);
        let offset = schema.offset(feature);
        match (self.ty, self.width) {
            (FeatureType::Scalar(_), Some(8)) => {
                self.values.extend(areas.map(|area| u64::from_ne_bytes(array_at(area, offset))));
            }
            (FeatureType::Scalar(_), Some(4)) => {
                self.values.extend(areas.map(|area| u32::from_ne_bytes(array_at(area, offset))));
            }
            _ => return rows.iter().try_for_each(|row| self.push(row.bytes(feature)?)),
        }
        self.validity.append_n_non_nulls(rows.len());
        Ok(())
    }

    fn push_of_any_length(&mut self, stored: &[u8]) -> Result<(), DecodeError> {
        match (self.ty, self.width) {
            (FeatureType::Scalar(_), Some(_)) => {}
            (FeatureType::Scalar(_), None) => self.value_lengths.push(stored.len()),
            (FeatureType::List(scalar), None) => {
                self.push_items(&list_items(scalar, stored)?);
                return Ok(());
            }
            (_, width) => self.list_lengths.push(stored.len() / width.unwrap_or(1)),
        }
        self.values.extend_from_slice(stored);
        self.validity.append_non_null();
        Ok(())
    }

    pub fn push_optional(&mut self, stored: Option<impl AsRef<[u8]>>) -> Result<(), DecodeError> {
        match stored {
            Some(stored) => self.push(stored.as_ref())?,
            None => self.push_null(),
        }
        Ok(())
    }

    /// Adds a number that has the column's width `count` times.
    pub fn push_repeated<T: ArrowNativeType>(&mut self, value: T, count: usize) {
        debug_assert_eq!(self.width, Some(size_of::<T>()));
        self.values.extend(std::iter::repeat_n(value, count));
        self.validity.append_n_non_nulls(count);
    }

    /// Adds nulls until a column of scalars has so many rows.
    pub fn pad_with_nulls(&mut self, row_count: usize) {
        let count = row_count - self.validity.len();
        if count == 0 {
            return;
        }
        match self.width {
            Some(width) => self.values.extend_zeros(count * width),
            None => self.value_lengths.resize(row_count, 0),
        }
        self.validity.append_n_nulls(count);
    }

    /// Adds a list of strings or of bytes.
    pub fn push_items(&mut self, items: &[&[u8]]) {
        for item in items {
            self.value_lengths.push(item.len());
            self.values.extend_from_slice(item);
        }
        self.list_lengths.push(items.len());
        self.validity.append_non_null();
    }

    #[inline]
    pub fn push_null(&mut self) {
        match (self.ty, self.width) {
            (FeatureType::Scalar(_), Some(width)) => self.values.extend_zeros(width),
            (FeatureType::Scalar(_), None) => self.value_lengths.push(0),
            (FeatureType::List(_) | FeatureType::Vector(..), _) => self.list_lengths.push(0),
        }
        self.validity.append_null();
    }

    /// Returns the rows that were added to the columns of a table since the last call.
    pub fn take_batch<'a>(
        columns: impl Iterator<Item = &'a mut Self>,
        schema: &SchemaRef,
    ) -> Result<RecordBatch, ArrowError> {
        let arrays =
            columns.zip(schema.fields()).map(|(builder, field)| builder.take(field.data_type()));
        RecordBatch::try_new(Arc::clone(schema), arrays.collect::<Result<_, _>>()?)
    }

    /// Returns the rows that were added since the last call.
    pub fn take(&mut self, ty: &DataType) -> Result<ArrayRef, ArrowError> {
        let nulls = self.validity.finish();
        let DataType::List(element) = ty else {
            return self.take_values(ty, nulls);
        };
        let offsets = OffsetBuffer::from_lengths(self.list_lengths.drain(..));
        let values = self.take_values(element.data_type(), None)?;
        Ok(Arc::new(ListArray::try_new(Arc::clone(element), offsets, values, nulls)?))
    }

    fn take_values(
        &mut self,
        ty: &DataType,
        nulls: Option<NullBuffer>,
    ) -> Result<ArrayRef, ArrowError> {
        fn primitive<T: ArrowPrimitiveType>(
            values: Buffer,
            nulls: Option<NullBuffer>,
        ) -> PrimitiveArray<T> {
            PrimitiveArray::new(values.into(), nulls)
        }
        let next = MutableBuffer::new(self.values.len());
        let values = Buffer::from(mem::replace(&mut self.values, next));
        let offsets = OffsetBuffer::from_lengths(self.value_lengths.drain(..));
        Ok(match ty {
            _ if matches!(self.ty, FeatureType::Vector(ElementType::Float16, _)) => {
                Arc::new(primitive::<Float16Type>(values, nulls).unary::<_, Float32Type>(f32::from))
            }
            DataType::Boolean => Arc::new(BooleanArray::new(
                values.iter().map(|byte| *byte != 0).collect::<BooleanBuffer>(),
                nulls,
            )),
            DataType::Int8 => Arc::new(primitive::<Int8Type>(values, nulls)),
            DataType::Int32 => Arc::new(primitive::<Int32Type>(values, nulls)),
            DataType::Int64 => Arc::new(primitive::<Int64Type>(values, nulls)),
            DataType::Float32 => Arc::new(primitive::<Float32Type>(values, nulls)),
            DataType::Float64 => Arc::new(primitive::<Float64Type>(values, nulls)),
            DataType::Timestamp(..) => Arc::new(
                primitive::<TimestampMicrosecondType>(values, nulls).with_data_type(ty.clone()),
            ),
            DataType::Utf8 => Arc::new(StringArray::try_new(offsets, values, nulls)?),
            DataType::Binary => Arc::new(BinaryArray::try_new(offsets, values, nulls)?),
            other => unreachable!("no table has a column of type {other}"),
        })
    }
}
