//! Passes the values of Arrow arrays to the shared conversion.
//!
//! `docs/reference/data-formats.md` lists the types; a test compares that table with [`accepts_type`].
//!
//! [`accepts_type`] checks a column once before the first row. [`read`] reads one value of such a
//! column.

use super::event_time;
use crate::{InvalidValueError, table_text, time_zone::DeclaredZone, value_json, value_text};
use arrow_array::{
    AnyDictionaryArray, Array, ArrayRef, ArrowPrimitiveType, OffsetSizeTrait,
    cast::AsArray,
    types::{
        Date32Type, Date64Type, Decimal32Type, Decimal64Type, Decimal128Type, Decimal256Type,
        DecimalType, Float16Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type,
        Int64Type, TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType,
        TimestampSecondType, UInt8Type, UInt16Type, UInt32Type, UInt64Type,
    },
};
use arrow_schema::{DataType, TimeUnit};
use proto::{
    conversion::{
        input::{self, Input, InputSource, NumbersInText, Rules},
        source_number::SourceNumber,
    },
    time::TimeUnit as EpochUnit,
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use std::{fmt, ops::Range};

pub(super) const DAY_SECONDS: i64 = 86_400;

/// Parquet has types for numbers, so a text is none.
fn to_rules(zone: &DeclaredZone) -> Rules<'_> {
    Rules { numbers_in_text: NumbersInText::Refused, ..zone.file_rules() }
}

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

/// One value of an array.
#[derive(Clone, Copy)]
struct ArrowValue<'a> {
    array: &'a dyn Array,
    row: usize,
}

impl<'a> ArrowValue<'a> {
    /// The value of a row. That of a dictionary is the value that its key refers to.
    fn new(array: &'a dyn Array, row: usize) -> Self {
        match array.as_any_dictionary_opt() {
            Some(dictionary) if !array.is_null(row) => {
                Self::new(dictionary.values(), dictionary_index(dictionary, row))
            }
            _ => Self { array, row },
        }
    }

    #[inline]
    fn read(self) -> Input<'a> {
        let Self { array, row } = self;
        let integer = |value| Input::Number(SourceNumber::Integer(value));
        let decimal = |digits: String| Input::Number(SourceNumber::Decimal(digits.into()));
        match array.data_type() {
            // Arrays of type null do not say it themselves.
            DataType::Null => Input::Null,
            _ if array.is_null(row) => Input::Null,
            DataType::Boolean => Input::Bool(array.as_boolean().value(row)),
            DataType::Int8 => integer(self.get::<Int8Type>().into()),
            DataType::Int16 => integer(self.get::<Int16Type>().into()),
            DataType::Int32 => integer(self.get::<Int32Type>().into()),
            DataType::Int64 => integer(self.get::<Int64Type>().into()),
            DataType::UInt8 => integer(self.get::<UInt8Type>().into()),
            DataType::UInt16 => integer(self.get::<UInt16Type>().into()),
            DataType::UInt32 => integer(self.get::<UInt32Type>().into()),
            DataType::UInt64 => integer(self.get::<UInt64Type>().into()),
            DataType::Float16 => Input::Number(SourceNumber::Float16(self.get::<Float16Type>())),
            DataType::Float32 => Input::Number(SourceNumber::Float32(self.get::<Float32Type>())),
            DataType::Float64 => Input::Number(SourceNumber::Float64(self.get::<Float64Type>())),
            // Databases without other integers use this type for all of them.
            DataType::Decimal128(_, 0) => integer(self.get::<Decimal128Type>()),
            DataType::Decimal32(..) => decimal(self.digits::<Decimal32Type>()),
            DataType::Decimal64(..) => decimal(self.digits::<Decimal64Type>()),
            DataType::Decimal128(..) => decimal(self.digits::<Decimal128Type>()),
            DataType::Decimal256(..) => decimal(self.digits::<Decimal256Type>()),
            DataType::Utf8 => Input::Text(array.as_string::<i32>().value(row).into()),
            DataType::LargeUtf8 => Input::Text(array.as_string::<i64>().value(row).into()),
            DataType::Utf8View => Input::Text(array.as_string_view().value(row).into()),
            DataType::Dictionary(_, values) if is_text(values) => Self::new(array, row).read(),
            DataType::Binary => Input::Bytes(array.as_binary::<i32>().value(row)),
            DataType::LargeBinary => Input::Bytes(array.as_binary::<i64>().value(row)),
            DataType::BinaryView => Input::Bytes(array.as_binary_view().value(row)),
            DataType::FixedSizeBinary(_) => Input::Bytes(array.as_fixed_size_binary().value(row)),
            DataType::Timestamp(unit, zone) => {
                let (count, unit) = self.count_time(*unit);
                match unit.to_micros(count) {
                    Some(micros) if zone.is_none() => Input::LocalTime(micros),
                    _ => Input::Time(count, unit),
                }
            }
            DataType::Date32 => {
                Input::Time(i64::from(self.get::<Date32Type>()) * DAY_SECONDS, EpochUnit::Seconds)
            }
            DataType::Date64 => Input::Time(self.get::<Date64Type>(), EpochUnit::Milliseconds),
            _ => Input::Other,
        }
    }

    fn count_time(self, unit: TimeUnit) -> (i64, EpochUnit) {
        match unit {
            TimeUnit::Second => (self.get::<TimestampSecondType>(), EpochUnit::Seconds),
            TimeUnit::Millisecond => {
                (self.get::<TimestampMillisecondType>(), EpochUnit::Milliseconds)
            }
            TimeUnit::Microsecond => {
                (self.get::<TimestampMicrosecondType>(), EpochUnit::Microseconds)
            }
            TimeUnit::Nanosecond => (self.get::<TimestampNanosecondType>(), EpochUnit::Nanoseconds),
        }
    }

    fn get<T: ArrowPrimitiveType>(self) -> T::Native {
        self.array.as_primitive::<T>().value(self.row)
    }

    fn digits<T: DecimalType>(self) -> String {
        self.array.as_primitive::<T>().value_as_string(self.row)
    }
}

impl InputSource for ArrowValue<'_> {
    fn to_input(&self) -> Input<'_> {
        self.read()
    }

    fn items(self) -> Option<impl ExactSizeIterator<Item = Self>> {
        let (items, rows) = list_items(self.array, self.row)?;
        Some(rows.map(|row| Self { array: items.as_ref(), row }))
    }
}

impl fmt::Display for ArrowValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.read() {
            Input::Time(count, _) => write!(f, "{count}"),
            Input::LocalTime(micros) => {
                f.write_str(value_text::format_micros(micros).trim_end_matches('Z'))
            }
            _ if self.items().is_some() => f.write_str("the list"),
            _ => write!(f, "a {}", self.array.data_type()),
        }
    }
}

/// The dictionary index of row `row`, which must not be null.
fn dictionary_index(dictionary: &dyn AnyDictionaryArray, row: usize) -> usize {
    let key = ArrowValue { array: dictionary.keys(), row }.read();
    let Input::Number(SourceNumber::Integer(key)) = key else {
        unreachable!("dictionary keys are integers");
    };
    usize::try_from(key).expect("dictionary keys begin at 0")
}

/// The elements of all lists of an array, and the range of those that are in row `row`.
pub(super) fn list_items(array: &dyn Array, row: usize) -> Option<(&ArrayRef, Range<usize>)> {
    fn items<O: OffsetSizeTrait>(array: &dyn Array, row: usize) -> (&ArrayRef, Range<usize>) {
        let lists = array.as_list::<O>();
        let offsets = lists.value_offsets();
        (lists.values(), offsets[row].as_usize()..offsets[row + 1].as_usize())
    }
    match array.data_type() {
        DataType::List(_) => Some(items::<i32>(array, row)),
        DataType::LargeList(_) => Some(items::<i64>(array, row)),
        DataType::FixedSizeList(_, length) => {
            let length = usize::try_from(*length).ok()?;
            Some((array.as_fixed_size_list().values(), row * length..(row + 1) * length))
        }
        _ => None,
    }
}

/// Reads one value of a column that [`accepts_type`] accepted.
pub fn read(
    array: &dyn Array,
    row: usize,
    ty: FeatureType,
    zone: &DeclaredZone,
) -> Result<TypedValue, InvalidValueError> {
    let value = ArrowValue::new(array, row);
    if !matches!(ty, FeatureType::Scalar(_))
        && is_text(array.data_type())
        && let Input::Text(json) = value.read()
    {
        return table_text::parse(ty, &json, &zone.file_rules());
    }
    input::convert(value, ty, &to_rules(zone))
}

/// Reads a row's event time in microseconds, from a timestamp, a number in `unit`, or a text.
/// `None` if it is null.
pub fn read_event_time(
    array: &dyn Array,
    row: usize,
    unit: Option<EpochUnit>,
    zone: &DeclaredZone,
) -> Result<Option<i64>, InvalidValueError> {
    let value = ArrowValue::new(array, row);
    let event_time = match (value.read(), unit) {
        (Input::Null, _) => return Ok(None),
        (_, None) => input::convert_time(value, &to_rules(zone)),
        (Input::Number(SourceNumber::Float64(count)), Some(unit)) if count.fract() != 0.0 => {
            event_time::parse_count(unit, &count.to_string())
        }
        (Input::Number(SourceNumber::Decimal(text)), Some(unit)) => {
            event_time::parse_count(unit, &text)
        }
        (_, Some(unit)) => {
            match input::convert(value, FeatureType::Scalar(ScalarType::Int64), &to_rules(zone))? {
                TypedValue::Int64(count) => event_time::from_count(unit, count),
                _ => unreachable!("a value that is not null has the requested type"),
            }
        }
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

/// A value as JSON, with its type in the file. Used for the rejects file.
pub fn to_json(array: &dyn Array, row: usize) -> serde_json::Value {
    let value = ArrowValue { array, row };
    match value.read() {
        Input::LocalTime(_) => return value.to_string().into(),
        Input::Number(SourceNumber::Integer(number)) if array.data_type().is_integer() => {
            return serde_json::Number::from_i128(number).into();
        }
        Input::Number(number) if !array.data_type().is_floating() => {
            return number.to_string().into();
        }
        _ => {}
    }
    let zone = DeclaredZone::default();
    type_in_json(array.data_type()).and_then(|ty| read(array, row, ty, &zone).ok()).map_or_else(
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

    const DOCS: &str = include_str!("../../../../docs/reference/data-formats.md");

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
            let from_digits = table_text::parse(ty, digits, &Rules::FILE);
            match read(&array, 0, ty, &DeclaredZone::default()) {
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
            let size = small.unsigned_abs();
            let divisor = 10_u32.pow(scale);
            let sign = if small < 0 { "-" } else { "" };
            let whole = size / divisor;
            let rest = size % divisor;
            let digits = format!("{sign}{whole}.{rest:0width$}", width = scale as usize);
            let digits = if scale == 0 { small.to_string() } else { digits };
            check_number(Arc::new(decimal), &digits);
        }
    }
}
