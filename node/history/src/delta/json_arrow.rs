//! Converts between JSON objects and Arrow rows, for checkpoints and other small tables. Times are
//! microseconds since 1970.
//!
//! The crate `arrow-json` refuses the tables' time zone `UTC` unless Arrow is built with a second
//! database of time zones, and it writes NaN as null.

use arrow_array::{
    Array, ArrayRef, BooleanArray, Int32Array, Int64Array, ListArray, MapArray, RecordBatch,
    StringArray, StructArray, TimestampMicrosecondArray,
    cast::AsArray as _,
    types::{Float64Type, Int8Type, Int32Type, Int64Type, TimestampMicrosecondType},
};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_schema::{ArrowError, DataType, Fields, SchemaRef};
use serde_json::{Value, json};
use std::sync::Arc;

/// A field that an object lacks is null.
pub(crate) fn to_batch(schema: &SchemaRef, rows: &[Value]) -> Result<RecordBatch, ArrowError> {
    RecordBatch::try_new(
        Arc::clone(schema),
        to_columns(schema.fields(), &rows.iter().collect::<Vec<_>>())?,
    )
}

fn to_columns(fields: &Fields, objects: &[&Value]) -> Result<Vec<ArrayRef>, ArrowError> {
    let values = |name: &str| objects.iter().map(|object| &object[name]).collect::<Vec<_>>();
    fields.iter().map(|field| to_array(field.data_type(), &values(field.name()))).collect()
}

fn to_array(ty: &DataType, values: &[&Value]) -> Result<ArrayRef, ArrowError> {
    let each = || values.iter();
    let nulls = Some(each().map(|value| !value.is_null()).collect::<NullBuffer>());
    let integers = || each().map(|value| value.as_i64());
    Ok(match ty {
        DataType::Boolean => {
            Arc::new(each().map(|value| value.as_bool()).collect::<BooleanArray>())
        }
        DataType::Int32 => {
            Arc::new(integers().map(|integer| integer?.try_into().ok()).collect::<Int32Array>())
        }
        DataType::Int64 => Arc::new(integers().collect::<Int64Array>()),
        DataType::Timestamp(..) => {
            Arc::new(integers().collect::<TimestampMicrosecondArray>().with_data_type(ty.clone()))
        }
        DataType::Utf8 => Arc::new(each().map(|value| value.as_str()).collect::<StringArray>()),
        DataType::Struct(fields) => {
            Arc::new(StructArray::try_new(fields.clone(), to_columns(fields, values)?, nulls)?)
        }
        DataType::List(element) => {
            let offsets = OffsetBuffer::from_lengths(
                each().map(|value| value.as_array().map_or(0, Vec::len)),
            );
            let items: Vec<_> = each().filter_map(|value| value.as_array()).flatten().collect();
            let items = to_array(element.data_type(), &items)?;
            Arc::new(ListArray::try_new(Arc::clone(element), offsets, items, nulls)?)
        }
        DataType::Map(entry, _) => {
            let lengths = each().map(|value| value.as_object().map_or(0, serde_json::Map::len));
            let entries = each().filter_map(|value| value.as_object()).flatten();
            let entries: Vec<_> =
                entries.map(|(key, value)| json!({ "key": key, "value": value })).collect();
            let entries = to_array(entry.data_type(), &entries.iter().collect::<Vec<_>>())?
                .as_struct()
                .clone();
            let offsets = OffsetBuffer::from_lengths(lengths);
            Arc::new(MapArray::try_new(Arc::clone(entry), offsets, entries, nulls, false)?)
        }
        other => return Err(ArrowError::NotYetImplemented(format!("JSON for {other}"))),
    })
}

/// Null fields are left out, and so are those of types that JSON cannot express.
pub(crate) fn to_rows(batch: &RecordBatch) -> Vec<Value> {
    let rows = StructArray::from(batch.clone());
    (0..rows.len()).map(|row| to_json(&rows, row)).collect()
}

fn to_json(array: &dyn Array, row: usize) -> Value {
    let items =
        |items: &dyn Array| (0..items.len()).map(|index| to_json(items, index)).collect::<Vec<_>>();
    match array.data_type() {
        _ if array.is_null(row) => Value::Null,
        DataType::Boolean => array.as_boolean().value(row).into(),
        DataType::Int8 => array.as_primitive::<Int8Type>().value(row).into(),
        DataType::Int32 => array.as_primitive::<Int32Type>().value(row).into(),
        DataType::Int64 => array.as_primitive::<Int64Type>().value(row).into(),
        // JSON has no NaN.
        DataType::Float64 => array.as_primitive::<Float64Type>().value(row).to_bits().into(),
        DataType::Timestamp(arrow_schema::TimeUnit::Microsecond, _) => {
            array.as_primitive::<TimestampMicrosecondType>().value(row).into()
        }
        DataType::Utf8 => array.as_string::<i32>().value(row).into(),
        DataType::List(_) => items(&array.as_list::<i32>().value(row)).into(),
        DataType::Struct(fields) => {
            let columns = fields.iter().zip(array.as_struct().columns());
            let values = columns.map(|(field, column)| (field.name(), to_json(column, row)));
            values.filter(|(_, value)| !value.is_null()).collect()
        }
        DataType::Map(..) => {
            let entries = array.as_map().value(row);
            let keys = items(entries.column(0)).into_iter();
            keys.map(|key| key.as_str().unwrap_or_default().to_owned())
                .zip(items(entries.column(1)))
                .collect()
        }
        _ => Value::Null,
    }
}
