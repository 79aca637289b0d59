//! Converts values of Arrow arrays to typed values. An integer, a time or a text is exact or
//! refused. A number for a float feature is rounded to the feature's width, as in JSON.
//!
//! `docs/reference/export.md` lists the types; a test compares that table with [`accepts_type`].
//!
//! [`accepts_type`] checks a column once before the first row. [`read`] reads one value of such a
//! column.

use super::event_time;
use crate::{InvalidValueError, table_text, value_json, value_text};
use arrow_array::{
    AnyDictionaryArray, Array, ArrayRef,
    cast::AsArray,
    types::{
        Date32Type, Date64Type, Decimal32Type, Decimal64Type, Decimal128Type, Decimal256Type,
        Float16Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
        TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType,
        TimestampSecondType, UInt8Type, UInt16Type, UInt32Type, UInt64Type,
    },
};
use arrow_schema::{DataType, TimeUnit};
use half::f16;
use proto::{
    conversion::source_number::SourceNumber,
    time::TimeUnit as EpochUnit,
    types::{ElementType, FeatureType, ScalarType},
    value::TypedValue,
};

pub(super) const DAY_SECONDS: i64 = 86_400;

/// Whether a column of this Arrow type can be read as `ty`. Single values may still be refused.
pub fn accepts_type(data_type: &DataType, ty: FeatureType) -> bool {
    match (data_type, ty) {
        (DataType::Null, _) => true,
        (DataType::Dictionary(_, values), ty) => accepts_type(values, ty),
        (data_type, FeatureType::Scalar(scalar)) => accepts_scalar(data_type, scalar),
        (
            DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _),
            FeatureType::List(scalar),
        ) => accepts_scalar(item.data_type(), scalar),
        (
            DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _),
            FeatureType::Vector(..),
        ) => accepts_scalar(item.data_type(), ScalarType::Float32),
        // Databases write arrays as JSON if their Parquet writer has no lists.
        (data_type, FeatureType::List(_) | FeatureType::Vector(..)) => is_text(data_type),
    }
}

fn accepts_scalar(data_type: &DataType, scalar: ScalarType) -> bool {
    if *data_type == DataType::Null {
        return true;
    }
    match scalar {
        ScalarType::Bool => *data_type == DataType::Boolean,
        ScalarType::Int32 | ScalarType::Int64 | ScalarType::Float32 | ScalarType::Float64 => {
            data_type.is_numeric()
        }
        ScalarType::String => is_text(data_type) || is_binary(data_type),
        ScalarType::Bytes => {
            is_binary(data_type) || matches!(data_type, DataType::FixedSizeBinary(_))
        }
        ScalarType::Timestamp => is_time(data_type) || is_text(data_type),
    }
}

fn is_binary(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Binary | DataType::LargeBinary | DataType::BinaryView)
}

fn is_text(data_type: &DataType) -> bool {
    match data_type {
        DataType::Dictionary(_, values) => is_text(values),
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => true,
        _ => false,
    }
}

/// Whether a column contains timestamps or dates.
pub fn is_time(data_type: &DataType) -> bool {
    match data_type {
        DataType::Dictionary(_, values) => is_time(values),
        DataType::Timestamp(..) | DataType::Date32 | DataType::Date64 => true,
        _ => false,
    }
}

/// Whether the value is null. Arrays of type null do not say it themselves.
fn is_null(array: &dyn Array, row: usize) -> bool {
    *array.data_type() == DataType::Null || array.is_null(row)
}

/// Reads one value of a column that [`accepts_type`] accepted.
pub fn read(
    array: &dyn Array,
    row: usize,
    ty: FeatureType,
) -> Result<TypedValue, InvalidValueError> {
    if let Some(dictionary) = array.as_any_dictionary_opt() {
        return if dictionary.is_null(row) {
            Ok(TypedValue::Null)
        } else {
            read(dictionary.values(), dictionary_index(dictionary, row), ty)
        };
    }
    if is_null(array, row) {
        return Ok(TypedValue::Null);
    }
    match ty {
        FeatureType::Scalar(scalar) => read_scalar(array, row, scalar),
        FeatureType::List(_) | FeatureType::Vector(..) if is_text(array.data_type()) => {
            text_at(array, row).map_or(Ok(TypedValue::Null), |text| table_text::parse(ty, text))
        }
        FeatureType::List(scalar) => {
            let items = list_items(array, row).ok_or_else(|| type_error(array, ty))?;
            (0..items.len())
                .map(|index| {
                    read_element(&items, index, |index| read_scalar(&items, index, scalar))
                })
                .collect::<Result<_, _>>()
                .map(TypedValue::List)
        }
        FeatureType::Vector(element, dimension) => {
            let items = list_items(array, row).ok_or_else(|| type_error(array, ty))?;
            if items.len() != dimension as usize {
                let found = format!("a list of {} elements", items.len());
                return Err(InvalidValueError(format!("{found} is not a {ty}")));
            }
            read_vector(&items, element)
        }
    }
}

fn read_element<T>(
    items: &dyn Array,
    index: usize,
    read: impl FnOnce(usize) -> Result<T, InvalidValueError>,
) -> Result<T, InvalidValueError> {
    if is_null(items, index) {
        return Err(InvalidValueError(format!(
            "element {index} of the list is null; lists and vectors cannot contain nulls"
        )));
    }
    read(index)
}

/// The elements of a list.
pub(super) fn list_items(array: &dyn Array, row: usize) -> Option<ArrayRef> {
    match array.data_type() {
        DataType::List(_) => Some(array.as_list::<i32>().value(row)),
        DataType::LargeList(_) => Some(array.as_list::<i64>().value(row)),
        DataType::FixedSizeList(..) => Some(array.as_fixed_size_list().value(row)),
        _ => None,
    }
}

fn read_vector(
    items: &dyn Array,
    element_type: ElementType,
) -> Result<TypedValue, InvalidValueError> {
    let range = 0..items.len();
    match element_type {
        ElementType::Float32 => range
            .map(|index| read_element(items, index, |index| read_float32(items, index)))
            .collect::<Result<_, _>>()
            .map(TypedValue::Float32Vector),
        ElementType::Float16 => range
            .map(|index| read_element(items, index, |index| read_float16(items, index)))
            .collect::<Result<_, _>>()
            .map(TypedValue::Float16Vector),
        ElementType::Int8 => range
            .map(|index| read_element(items, index, |index| read_integer(items, index, "int8")))
            .collect::<Result<_, _>>()
            .map(TypedValue::Int8Vector),
    }
}

fn read_scalar(
    array: &dyn Array,
    row: usize,
    scalar: ScalarType,
) -> Result<TypedValue, InvalidValueError> {
    match scalar {
        ScalarType::Bool => {
            array.as_boolean_opt().map(|values| TypedValue::Bool(values.value(row)))
        }
        ScalarType::Int32 => return read_integer(array, row, "int32").map(TypedValue::Int32),
        ScalarType::Int64 => return read_integer(array, row, "int64").map(TypedValue::Int64),
        ScalarType::Float32 => return read_float32(array, row).map(TypedValue::Float32),
        ScalarType::Float64 => {
            return read_number(array, row).map(|number| TypedValue::Float64(number.to_float64()));
        }
        ScalarType::String => match text_at(array, row) {
            Some(text) => Some(TypedValue::String(text.to_owned())),
            None => bytes_at(array, row)
                .map(|bytes| std::str::from_utf8(bytes).map(str::to_owned))
                .transpose()
                .map_err(|_| InvalidValueError("the bytes are not a text in UTF-8".to_owned()))?
                .map(TypedValue::String),
        },
        ScalarType::Bytes => bytes_at(array, row).map(|bytes| TypedValue::Bytes(bytes.to_vec())),
        ScalarType::Timestamp => text_at(array, row)
            .map(value_text::parse_time)
            .or_else(|| micros_at(array, row))
            .transpose()?
            .map(TypedValue::Timestamp),
    }
    .ok_or_else(|| type_error(array, FeatureType::Scalar(scalar)))
}

/// Reads a row's event time in microseconds, from a timestamp, a number in `unit`, or a text.
/// `None` if it is null.
pub fn read_event_time(
    array: &dyn Array,
    row: usize,
    unit: Option<EpochUnit>,
) -> Result<Option<i64>, InvalidValueError> {
    if is_null(array, row) {
        return Ok(None);
    }
    if let Some(dictionary) = array.as_any_dictionary_opt() {
        return read_event_time(dictionary.values(), dictionary_index(dictionary, row), unit);
    }
    let event_time = match unit {
        Some(unit) => match number_at(array, row) {
            Some(SourceNumber::Float { value, mantissa_bits: 53 }) if value.fract() != 0.0 => {
                event_time::parse_count(unit, &value.to_string())
            }
            Some(SourceNumber::Decimal(text)) => event_time::parse_count(unit, &text),
            _ => read_integer(array, row, "int64")
                .and_then(|count| event_time::from_count(unit, count)),
        },
        None => match text_at(array, row) {
            Some(text) => value_text::parse_time(text),
            None => micros_at(array, row).unwrap_or_else(|| {
                Err(type_error(array, FeatureType::Scalar(ScalarType::Timestamp)))
            }),
        },
    };
    event_time.map(Some)
}

/// Checks that a column can be the event time. The error says what to do.
pub fn check_event_time_type(
    data_type: &DataType,
    unit: Option<EpochUnit>,
) -> Result<(), &'static str> {
    let is_usable = is_time(data_type) || is_text(data_type);
    match (data_type.is_numeric(), unit) {
        // There are no rows, or each of them is rejected.
        _ if *data_type == DataType::Null => Ok(()),
        (true, Some(_)) => Ok(()),
        (true, None) => {
            Err("contains numbers; give their unit with --event-time COLUMN:s, :ms, :us or :ns")
        }
        (false, Some(_)) if is_usable => Err(
            "contains timestamps, which have their own unit; write --event-time COLUMN without a unit",
        ),
        (false, None) if is_usable => Ok(()),
        (false, _) => Err(
            "contains no times; an event time is a timestamp, a date, a text in RFC 3339, or a number with a unit",
        ),
    }
}

/// The dictionary index of row `row`, which must not be null.
fn dictionary_index(dictionary: &dyn AnyDictionaryArray, row: usize) -> usize {
    integer_at(dictionary.keys(), row)
        .and_then(|key| usize::try_from(key).ok())
        .expect("dictionary keys are integers from 0")
}

fn integer_at(array: &dyn Array, row: usize) -> Option<i128> {
    Some(match array.data_type() {
        DataType::Int8 => array.as_primitive::<Int8Type>().value(row).into(),
        DataType::Int16 => array.as_primitive::<Int16Type>().value(row).into(),
        DataType::Int32 => array.as_primitive::<Int32Type>().value(row).into(),
        DataType::Int64 => array.as_primitive::<Int64Type>().value(row).into(),
        DataType::UInt8 => array.as_primitive::<UInt8Type>().value(row).into(),
        DataType::UInt16 => array.as_primitive::<UInt16Type>().value(row).into(),
        DataType::UInt32 => array.as_primitive::<UInt32Type>().value(row).into(),
        DataType::UInt64 => array.as_primitive::<UInt64Type>().value(row).into(),
        _ => return None,
    })
}

fn number_at(array: &dyn Array, row: usize) -> Option<SourceNumber> {
    if let Some(value) = integer_at(array, row) {
        return Some(SourceNumber::Integer(value));
    }
    Some(match array.data_type() {
        DataType::Float16 => {
            SourceNumber::from_float16(array.as_primitive::<Float16Type>().value(row))
        }
        DataType::Float32 => {
            SourceNumber::from_float32(array.as_primitive::<Float32Type>().value(row))
        }
        DataType::Float64 => {
            SourceNumber::from_float64(array.as_primitive::<Float64Type>().value(row))
        }
        // Databases without other integers use this type for all of them.
        DataType::Decimal128(_, 0) => {
            SourceNumber::Integer(array.as_primitive::<Decimal128Type>().value(row))
        }
        _ => SourceNumber::Decimal(decimal_at(array, row)?),
    })
}

fn decimal_at(array: &dyn Array, row: usize) -> Option<String> {
    Some(match array.data_type() {
        DataType::Decimal32(..) => array.as_primitive::<Decimal32Type>().value_as_string(row),
        DataType::Decimal64(..) => array.as_primitive::<Decimal64Type>().value_as_string(row),
        DataType::Decimal128(..) => array.as_primitive::<Decimal128Type>().value_as_string(row),
        DataType::Decimal256(..) => array.as_primitive::<Decimal256Type>().value_as_string(row),
        _ => return None,
    })
}

fn read_integer<T: TryFrom<i128>>(
    array: &dyn Array,
    row: usize,
    name: &str,
) -> Result<T, InvalidValueError> {
    number_at(array, row)
        .ok_or_else(|| InvalidValueError(format!("a {} is not {name}", array.data_type())))?
        .to_integer(name)
}

fn read_float32(array: &dyn Array, row: usize) -> Result<f32, InvalidValueError> {
    if let Some(values) = array.as_primitive_opt::<Float32Type>() {
        return Ok(values.value(row));
    }
    read_number(array, row)?.to_float32()
}

fn read_float16(array: &dyn Array, row: usize) -> Result<f16, InvalidValueError> {
    if let Some(values) = array.as_primitive_opt::<Float16Type>() {
        return Ok(values.value(row));
    }
    read_number(array, row)?.to_float16()
}

fn read_number(array: &dyn Array, row: usize) -> Result<SourceNumber, InvalidValueError> {
    number_at(array, row)
        .ok_or_else(|| InvalidValueError(format!("a {} is not a number", array.data_type())))
}

fn text_at(array: &dyn Array, row: usize) -> Option<&str> {
    Some(match array.data_type() {
        DataType::Utf8 => array.as_string::<i32>().value(row),
        DataType::LargeUtf8 => array.as_string::<i64>().value(row),
        DataType::Utf8View => array.as_string_view().value(row),
        DataType::Dictionary(..) => {
            let dictionary = array.as_any_dictionary();
            let key = dictionary_index(dictionary, row);
            return text_at(dictionary.values(), key);
        }
        _ => return None,
    })
}

fn bytes_at(array: &dyn Array, row: usize) -> Option<&[u8]> {
    Some(match array.data_type() {
        DataType::Binary => array.as_binary::<i32>().value(row),
        DataType::LargeBinary => array.as_binary::<i64>().value(row),
        DataType::BinaryView => array.as_binary_view().value(row),
        DataType::FixedSizeBinary(_) => array.as_fixed_size_binary().value(row),
        _ => return None,
    })
}

fn micros_at(array: &dyn Array, row: usize) -> Option<Result<i64, InvalidValueError>> {
    let (unit, count) = match array.data_type() {
        DataType::Timestamp(TimeUnit::Second, _) => {
            (EpochUnit::Seconds, array.as_primitive::<TimestampSecondType>().value(row))
        }
        DataType::Timestamp(TimeUnit::Millisecond, _) => {
            (EpochUnit::Milliseconds, array.as_primitive::<TimestampMillisecondType>().value(row))
        }
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            (EpochUnit::Microseconds, array.as_primitive::<TimestampMicrosecondType>().value(row))
        }
        DataType::Timestamp(TimeUnit::Nanosecond, _) => {
            (EpochUnit::Nanoseconds, array.as_primitive::<TimestampNanosecondType>().value(row))
        }
        DataType::Date64 => {
            (EpochUnit::Milliseconds, array.as_primitive::<Date64Type>().value(row))
        }
        DataType::Date32 => {
            let days = array.as_primitive::<Date32Type>().value(row);
            (EpochUnit::Seconds, i64::from(days) * DAY_SECONDS)
        }
        _ => return None,
    };
    Some(event_time::to_micros(unit, count))
}

fn type_error(array: &dyn Array, ty: FeatureType) -> InvalidValueError {
    InvalidValueError(format!("a {} is not a {ty}", array.data_type()))
}

/// A value as JSON, with its type in the file. Used for the rejects file.
pub fn to_json(array: &dyn Array, row: usize) -> serde_json::Value {
    if let Some(number) = integer_at(array, row).filter(|_| !array.is_null(row)) {
        return match (i64::try_from(number), u64::try_from(number)) {
            (Ok(number), _) => number.into(),
            (_, Ok(number)) => number.into(),
            _ => number.to_string().into(),
        };
    }
    if let Some(decimal) = decimal_at(array, row).filter(|_| !array.is_null(row)) {
        return decimal.into();
    }
    type_in_json(array.data_type()).and_then(|ty| read(array, row, ty).ok()).map_or_else(
        || format!("a {}", array.data_type()).into(),
        |value| value_json::render(&value),
    )
}

fn type_in_json(data_type: &DataType) -> Option<FeatureType> {
    match data_type {
        DataType::Dictionary(_, values) => type_in_json(values),
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            scalar_in_json(item.data_type()).map(FeatureType::List)
        }
        data_type => scalar_in_json(data_type).map(FeatureType::Scalar),
    }
}

fn scalar_in_json(data_type: &DataType) -> Option<ScalarType> {
    // Narrower types come first, so that a float32 is printed with its own digits.
    let candidates = [
        (ScalarType::Bool, accepts_scalar(data_type, ScalarType::Bool)),
        (ScalarType::Int64, data_type.is_integer()),
        (ScalarType::Float32, *data_type == DataType::Float32),
        (ScalarType::Float64, accepts_scalar(data_type, ScalarType::Float64)),
        (ScalarType::String, is_text(data_type)),
        (ScalarType::Bytes, accepts_scalar(data_type, ScalarType::Bytes)),
        (ScalarType::Timestamp, is_time(data_type)),
    ];
    candidates.into_iter().find_map(|(scalar, matches)| matches.then_some(scalar))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{Decimal128Array, Float32Array, Float64Array, Int64Array, UInt64Array};
    use proptest::prelude::*;
    use std::sync::Arc;

    const DOCS: &str = include_str!("../../../../docs/reference/export.md");

    fn types_in_row(label: &str) -> Vec<DataType> {
        match label {
            "BOOLEAN" => vec![DataType::Boolean],
            "INT8 to INT64, UINT8 to UINT64" => {
                vec![DataType::Int8, DataType::Int64, DataType::UInt64]
            }
            "FLOAT16, FLOAT, DOUBLE" => {
                vec![DataType::Float16, DataType::Float32, DataType::Float64]
            }
            "DECIMAL" => vec![DataType::Decimal128(38, 0), DataType::Decimal256(60, 2)],
            "STRING, JSON" => vec![DataType::Utf8, DataType::LargeUtf8, DataType::Utf8View],
            "BYTE_ARRAY, ENUM, BSON" => vec![DataType::Binary, DataType::LargeBinary],
            "FIXED_LEN_BYTE_ARRAY" => vec![DataType::FixedSizeBinary(8)],
            "TIMESTAMP, INT96, DATE" => vec![
                DataType::Timestamp(TimeUnit::Nanosecond, None),
                DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
                DataType::Date32,
            ],
            "TIME, INTERVAL, MAP, groups" => vec![
                DataType::Time64(TimeUnit::Microsecond),
                DataType::Struct(Vec::<arrow_schema::Field>::new().into()),
            ],
            "no value in any row" => vec![DataType::Null],
            other => panic!("the table has a row {other:?} that this test does not know"),
        }
    }

    #[test]
    fn table_of_types_in_the_docs_is_right() {
        let (_, table) = DOCS.split_once("| Parquet column |").unwrap();
        let mut rows = table.lines();
        let header: Vec<&str> = rows.next().unwrap().split('|').map(str::trim).collect();
        let rows = rows.skip(1).take_while(|line| line.starts_with('|'));
        let mut checked = 0;
        for row in rows {
            let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
            for data_type in types_in_row(cells[0]) {
                for (types, cell) in header.iter().zip(&cells[1..]) {
                    for ty in types.split(',') {
                        let ty: FeatureType = ty.trim().trim_matches('`').parse().unwrap();
                        let is_accepted = accepts_type(&data_type, ty);
                        assert_eq!(is_accepted, *cell != "refused", "{data_type} as {ty}");
                        checked += 1;
                    }
                }
            }
        }
        assert!(checked > 100, "{checked}");
    }

    /// Checks that a number becomes what its digits become in CSV and JSON, or is refused.
    fn check_number(array: ArrayRef, digits: &str) {
        for ty in ["int32", "int64", "float32", "float64"] {
            let ty = ty.parse().unwrap();
            let from_digits = table_text::parse(ty, digits);
            match read(&array, 0, ty) {
                Ok(value) => assert_eq!(Ok(value), from_digits, "{array:?}"),
                Err(InvalidValueError(message)) => assert!(
                    from_digits.is_err() || message.contains("may have lost digits"),
                    "{array:?} as {ty}: {message}"
                ),
            }
        }
    }

    proptest! {
        #[test]
        fn number_becomes_the_same_whichever_type_carries_it(
            integer: i64, unsigned: u64, small: i32, scale in 0_u32..6, bits: u64,
        ) {
            check_number(Arc::new(Int64Array::from(vec![integer])), &integer.to_string());
            check_number(Arc::new(UInt64Array::from(vec![unsigned])), &unsigned.to_string());
            let wide = f64::from_bits(bits);
            let single = f32::from_bits(bits as u32);
            let quarter = f64::from(small) / 4.0;
            // With this precision, all digits of a float64 are printed.
            for float in [wide, quarter].into_iter().filter(|float| float.is_finite()) {
                check_number(Arc::new(Float64Array::from(vec![float])), &format!("{float:.1074}"));
            }
            if single.is_finite() {
                check_number(Arc::new(Float32Array::from(vec![single])), &format!("{single:.149}"));
            }
            let decimal = Decimal128Array::from(vec![i128::from(small)]);
            let decimal = decimal.with_precision_and_scale(38, scale as i8).unwrap();
            let (size, divisor) = (small.unsigned_abs(), 10_u32.pow(scale));
            let sign = if small < 0 { "-" } else { "" };
            let (whole, rest) = (size / divisor, size % divisor);
            let digits = format!("{sign}{whole}.{rest:0width$}", width = scale as usize);
            let digits = if scale == 0 { small.to_string() } else { digits };
            check_number(Arc::new(decimal), &digits);
        }
    }
}
