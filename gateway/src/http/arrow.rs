//! Encodes a lookup response as an Arrow IPC stream with one record batch.

use super::values::concat_fixed_bytes;
use arrow_array::{
    Array as _, ArrayRef, ArrowPrimitiveType, BinaryArray, BooleanArray, DictionaryArray,
    FixedSizeListArray, ListArray, PrimitiveArray, RecordBatch, StringArray, make_array,
    types::{
        Float16Type, Float32Type, Float64Type, Int8Type, Int32Type, Int64Type,
        TimestampMicrosecondType,
    },
};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{ArrowError, Field, Schema};
use datapath::{
    error::ApiError,
    lookup::{assemble::has_value, plan::response_too_large_error},
};
use half::f16;
use prost::Message as _;
use proto::limits::MESSAGE_BYTES;
use std::{collections::BTreeMap, sync::Arc};
use wire::packed;

/// Encodes the columns of a response. Shared features are repeated for each of the `row_count` rows,
/// and missing values are null.
pub fn encode_stream(
    response: &packed::LookupResponse,
    row_count: usize,
) -> Result<Vec<u8>, ApiError> {
    let sizes = response.columns.iter().map(|column| {
        let copies = if column.shared { row_count } else { 1 };
        column.encoded_len() * copies
    });
    if sizes.sum::<usize>() > MESSAGE_BYTES {
        return Err(response_too_large_error());
    }
    encode_columns(response, row_count).map_err(|error| {
        ApiError::internal(format!("the response cannot be encoded for Arrow: {error}"))
    })
}

fn encode_columns(
    response: &packed::LookupResponse,
    row_count: usize,
) -> Result<Vec<u8>, ArrowError> {
    let mut fields = Vec::new();
    let mut arrays = Vec::new();
    for column in &response.columns {
        let statuses = (column.statuses as usize).checked_sub(1);
        let statuses = statuses.map(|index| &*response.statuses[index]);
        let copies = if column.shared { row_count } else { 1 };
        let mut array = new_array(column, copies)?;
        if let Some(statuses) = statuses {
            let is_valid = statuses.repeat(copies).into_iter().map(has_value).collect();
            let nulls = NullBuffer::union(Some(&is_valid), array.nulls());
            let with_nulls = array.into_data().into_builder().nulls(nulls);
            array = make_array(with_nulls.build()?);
        }
        fields.push(Field::new(&column.feature, array.data_type().clone(), true));
        arrays.push(array);
    }
    let schema = Arc::new(Schema::new(fields));
    let mut writer = StreamWriter::try_new(Vec::new(), &schema)?;
    writer.write(&RecordBatch::try_new(schema, arrays)?)?;
    writer.into_inner()
}

/// Creates the array of a column in which no value is missing, with `copies` copies of its rows.
fn new_array(column: &packed::Column, copies: usize) -> Result<ArrayRef, ArrowError> {
    if !column.categories.is_empty() {
        return new_category_array(column, copies);
    }
    let elements = new_element_array(column, copies);
    let field = || Arc::new(Field::new_list_field(elements.data_type().clone(), true));
    if column.list {
        let starts = std::iter::once(0).chain(column.ends.iter().copied());
        let lengths: Vec<usize> =
            column.ends.iter().zip(starts).map(|(end, start)| (end - start) as usize).collect();
        let offsets = OffsetBuffer::from_lengths(lengths.repeat(copies));
        let lists = ListArray::try_new(field(), offsets, elements, None)?;
        return Ok(Arc::new(lists));
    }
    if column.dimension > 0 {
        let dimension = column.dimension.cast_signed();
        let vectors = FixedSizeListArray::try_new(field(), dimension, elements, None)?;
        return Ok(Arc::new(vectors));
    }
    Ok(elements)
}

/// Creates a dictionary of the declared categories. As in a matrix, any other string is missing.
fn new_category_array(column: &packed::Column, copies: usize) -> Result<ArrayRef, ArrowError> {
    let codes_by_name: BTreeMap<_, i32> = column.categories.iter().zip(0..).collect();
    let texts = (0..copies).flat_map(|_| &column.strings);
    let codes = texts.map(|text| codes_by_name.get(text).copied()).collect();
    let names = column.categories.iter().map(|name| String::from_utf8_lossy(name));
    let names = Arc::new(StringArray::from_iter_values(names));
    Ok(Arc::new(DictionaryArray::<Int32Type>::try_new(codes, names)?))
}

/// Creates the array of a column's values, or of the elements of its lists and vectors.
fn new_element_array(column: &packed::Column, copies: usize) -> ArrayRef {
    let bytes = concat_fixed_bytes(column).repeat(copies);
    match column.r#type() {
        packed::Type::Bool => {
            let flags: Vec<bool> = bytes.iter().map(|byte| *byte != 0).collect();
            Arc::new(BooleanArray::from(flags))
        }
        packed::Type::Int8 => Arc::new(new_numbers::<Int8Type, 1>(&bytes, i8::from_le_bytes)),
        packed::Type::Int32 => Arc::new(new_numbers::<Int32Type, 4>(&bytes, i32::from_le_bytes)),
        packed::Type::Int64 => Arc::new(new_numbers::<Int64Type, 8>(&bytes, i64::from_le_bytes)),
        packed::Type::Float16 => {
            Arc::new(new_numbers::<Float16Type, 2>(&bytes, f16::from_le_bytes))
        }
        packed::Type::Float32 => {
            Arc::new(new_numbers::<Float32Type, 4>(&bytes, f32::from_le_bytes))
        }
        packed::Type::Float64 => {
            Arc::new(new_numbers::<Float64Type, 8>(&bytes, f64::from_le_bytes))
        }
        packed::Type::Timestamp => {
            let times = new_numbers::<TimestampMicrosecondType, 8>(&bytes, i64::from_le_bytes);
            Arc::new(times.with_timezone("UTC"))
        }
        packed::Type::String => {
            // Strings were validated when they were written.
            let texts = (0..copies).flat_map(|_| &column.strings);
            let texts: Vec<_> = texts.map(|text| String::from_utf8_lossy(text)).collect();
            Arc::new(StringArray::from_iter_values(texts))
        }
        packed::Type::Bytes | packed::Type::Unspecified => {
            let blobs: Vec<_> = (0..copies).flat_map(|_| &column.blobs).collect();
            Arc::new(BinaryArray::from_iter_values(blobs))
        }
    }
}

fn new_numbers<T: ArrowPrimitiveType, const WIDTH: usize>(
    bytes: &[u8],
    parse: impl Fn([u8; WIDTH]) -> T::Native,
) -> PrimitiveArray<T> {
    let (values, _) = bytes.as_chunks::<WIDTH>();
    PrimitiveArray::from_iter_values(values.iter().map(|value| parse(*value)))
}
