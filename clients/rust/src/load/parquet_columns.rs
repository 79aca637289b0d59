//! Converts rows of a Parquet file to columns of a request at once. That takes a fraction of the time
//! of reading value by value, and is possible if all values are valid and have usual types.

use super::{
    arrow_value,
    column_binding::{ColumnBinding, ColumnTarget, RowField},
    event_time,
};
use crate::{
    column::{CellInput, ColumnBuilder},
    definition::{ClientFeature, ClientJoinKey},
    time_zone::DeclaredZone,
    value_text,
};
use arrow_array::{
    Array, RecordBatch,
    cast::AsArray,
    types::{
        Date32Type, Decimal128Type, Float32Type, Float64Type, Int32Type, Int64Type,
        TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType,
        TimestampSecondType,
    },
};
use arrow_schema::{DataType, TimeUnit};
use bytes::Bytes;
use proto::{
    time::TimeUnit as EpochUnit,
    types::{ElementType, FeatureType, ScalarType},
};
use wire::{codec, packed};

/// From here on, neighbouring whole numbers can be the same float64.
const EXACT_FLOAT64: f64 = 9_007_199_254_740_992.0;

/// Converts all rows of `batch`, with `default_event_time` if the file has no event times. Returns
/// `None` if the rows must be read one by one: because one of them may be invalid, or because a
/// column has a type that is rare or needs more care.
pub fn convert(
    batch: &RecordBatch,
    binding: &ColumnBinding,
    targets: &[ColumnTarget],
    default_event_time: i64,
) -> Option<packed::ViewRows> {
    let has_constants = !binding.constants.is_empty() || binding.constant_event_time.is_some();
    if has_constants || targets.iter().any(|target| target.feature_time.is_some()) {
        return None;
    }
    let mut event_times = vec![default_event_time; batch.num_rows()];
    let mut keys = vec![packed::KeyColumn::default(); binding.keys.len()];
    let mut features = vec![packed::Column::default(); binding.features.len()];
    for (target, array) in targets.iter().zip(batch.columns()) {
        if target.event_time {
            event_times = read_event_times(array, binding.event_time.unit, &binding.time_zone)?;
        }
        match target.value {
            Some(RowField::Key(index)) => keys[index] = key_column(&binding.keys[index], array)?,
            Some(RowField::Feature(index)) => {
                features[index] =
                    feature_column(&binding.features[index], array, &binding.time_zone)?;
            }
            None => {}
        }
    }
    Some(packed::ViewRows {
        view: String::new(),
        keys,
        features,
        event_times_us: join_fixed(event_times.iter().map(|time| time.to_le_bytes())),
    })
}

fn read_event_times(
    array: &dyn Array,
    unit: Option<EpochUnit>,
    zone: &DeclaredZone,
) -> Option<Vec<i64>> {
    if array.logical_null_count() > 0 {
        return None;
    }
    match unit {
        Some(unit) => read_integers(array)?
            .into_iter()
            .map(|count| event_time::from_count(unit, count).ok())
            .collect(),
        None => read_times(array, zone),
    }
}

fn key_column(key: &ClientJoinKey, array: &dyn Array) -> Option<packed::KeyColumn> {
    if array.logical_null_count() > 0 {
        return None;
    }
    let mut column = packed::KeyColumn { name: key.name.clone(), ..Default::default() };
    match key.ty {
        ScalarType::Int64 => {
            let numbers = read_integers(array)?.into_iter();
            column.ints = join_fixed(numbers.map(i64::to_le_bytes));
        }
        ScalarType::String => (column.joined, column.ends) = join_texts(array)?,
        ScalarType::Bool
        | ScalarType::Int32
        | ScalarType::Float32
        | ScalarType::Float64
        | ScalarType::Bytes
        | ScalarType::Timestamp => return None,
    }
    Some(column)
}

fn feature_column(
    feature: &ClientFeature,
    array: &dyn Array,
    zone: &DeclaredZone,
) -> Option<packed::Column> {
    let mut builder = ColumnBuilder::new(&feature.name, feature.ty);
    if array.logical_null_count() == array.len() {
        (0..array.len()).try_for_each(|_| builder.push(&CellInput::Null).ok())?;
        return Some(codec::pack(&builder.finish()));
    }
    let mut column: packed::Column = codec::pack(&builder.finish());
    match feature.ty {
        FeatureType::Scalar(ScalarType::Bool) => {
            let flags = array.as_boolean_opt()?.iter();
            column.bools = join_fixed(flags.map(|flag| [u8::from(flag.unwrap_or_default())]));
        }
        FeatureType::Scalar(ScalarType::Int32) => {
            let numbers: Vec<i32> = read_integers(array)?
                .into_iter()
                .map(i32::try_from)
                .collect::<Result<_, _>>()
                .ok()?;
            column.i32 = join_fixed(numbers.into_iter().map(i32::to_le_bytes));
        }
        FeatureType::Scalar(ScalarType::Int64) => {
            let numbers = read_integers(array)?.into_iter();
            column.i64 = join_fixed(numbers.map(i64::to_le_bytes));
        }
        FeatureType::Scalar(ScalarType::Float32) => {
            let numbers = read_float32s(array)?.into_iter();
            column.f32 = join_fixed(numbers.map(f32::to_le_bytes));
        }
        FeatureType::Scalar(ScalarType::Float64) => {
            let numbers = array.as_primitive_opt::<Float64Type>()?.iter();
            column.f64 = join_fixed(numbers.map(|number| number.unwrap_or_default().to_le_bytes()));
        }
        FeatureType::Scalar(ScalarType::String) => {
            let (joined, ends) = join_texts(array)?;
            let ranges = std::iter::once(0)
                .chain(ends.iter().copied())
                .zip(&ends)
                .map(|(start, end)| start as usize..*end as usize);
            column.strings = ranges.map(|range| joined.slice(range)).collect();
        }
        FeatureType::Scalar(ScalarType::Timestamp) => {
            let times = read_times(array, zone)?.into_iter();
            column.i64 = join_fixed(times.map(i64::to_le_bytes));
        }
        FeatureType::Vector(ElementType::Float32, dimension) => {
            let numbers = read_vectors(array, dimension as usize)?.into_iter();
            column.f32 = join_fixed(numbers.map(f32::to_le_bytes));
        }
        FeatureType::Scalar(ScalarType::Bytes)
        | FeatureType::List(_)
        | FeatureType::Vector(ElementType::Float16 | ElementType::Int8, _) => return None,
    }
    if let Some(nulls) = array.logical_nulls().filter(|nulls| nulls.null_count() > 0) {
        // As in the protobuf message: 1 is a value, 2 is null.
        let states: Vec<u8> = nulls.iter().map(|valid| if valid { 1 } else { 2 }).collect();
        column.cells = states.into();
    }
    Some(column)
}

/// Reads whole numbers. A null is zero, here and below.
fn read_integers(array: &dyn Array) -> Option<Vec<i64>> {
    match array.data_type() {
        DataType::Int64 => {
            let numbers = array.as_primitive::<Int64Type>().iter();
            Some(numbers.map(Option::unwrap_or_default).collect())
        }
        DataType::Int32 => {
            let numbers = array.as_primitive::<Int32Type>().iter();
            let number = |number: Option<i32>| i64::from(number.unwrap_or_default());
            Some(numbers.map(number).collect())
        }
        // pandas uses it for integers with nulls.
        DataType::Float64 => {
            let numbers = array.as_primitive::<Float64Type>().iter();
            let number = |number: Option<f64>| {
                let number = number.unwrap_or_default();
                (number.fract() == 0.0 && number.abs() < EXACT_FLOAT64).then_some(number as i64)
            };
            numbers.map(number).collect()
        }
        // Databases without other integers use it for all of them.
        DataType::Decimal128(_, 0) => {
            let numbers = array.as_primitive::<Decimal128Type>().iter();
            let number = |number: Option<i128>| i64::try_from(number.unwrap_or_default()).ok();
            numbers.map(number).collect()
        }
        _ => None,
    }
}

fn read_float32s(array: &dyn Array) -> Option<Vec<f32>> {
    match array.data_type() {
        DataType::Float32 => {
            let numbers = array.as_primitive::<Float32Type>().iter();
            Some(numbers.map(Option::unwrap_or_default).collect())
        }
        DataType::Float64 => {
            let numbers = array.as_primitive::<Float64Type>().iter();
            let number = |number: Option<f64>| {
                let wide = number.unwrap_or_default();
                let narrow = wide as f32;
                (narrow.is_finite() || !wide.is_finite()).then_some(narrow)
            };
            numbers.map(number).collect()
        }
        _ => None,
    }
}

/// Reads the elements of all vectors.
fn read_vectors(array: &dyn Array, dimension: usize) -> Option<Vec<f32>> {
    let mut elements = Vec::with_capacity(array.len() * dimension);
    for row in 0..array.len() {
        if array.is_null(row) {
            elements.resize(elements.len() + dimension, 0.0);
            continue;
        }
        let (items, rows) = arrow_value::list_items(array, row)?;
        let items = items.slice(rows.start, rows.len());
        if items.len() != dimension || items.logical_null_count() > 0 {
            return None;
        }
        elements.extend(read_float32s(&items)?);
    }
    Some(elements)
}

/// Reads times in microseconds since 1970 UTC.
fn read_times(array: &dyn Array, zone: &DeclaredZone) -> Option<Vec<i64>> {
    let mut times = read_clock_times(array)?;
    if matches!(array.data_type(), DataType::Timestamp(_, None)) {
        let local_times = zone.file_rules().local_times;
        for (row, time) in times.iter_mut().enumerate() {
            if array.is_valid(row) {
                *time = value_text::to_utc(*time, local_times).ok()?;
            }
        }
    }
    Some(times)
}

/// Reads times in microseconds, without regard to their zone.
fn read_clock_times(array: &dyn Array) -> Option<Vec<i64>> {
    match array.data_type() {
        DataType::Timestamp(TimeUnit::Second, _) => {
            to_micros(array.as_primitive::<TimestampSecondType>().iter(), EpochUnit::Seconds)
        }
        DataType::Timestamp(TimeUnit::Millisecond, _) => to_micros(
            array.as_primitive::<TimestampMillisecondType>().iter(),
            EpochUnit::Milliseconds,
        ),
        DataType::Timestamp(TimeUnit::Microsecond, _) => to_micros(
            array.as_primitive::<TimestampMicrosecondType>().iter(),
            EpochUnit::Microseconds,
        ),
        DataType::Timestamp(TimeUnit::Nanosecond, _) => to_micros(
            array.as_primitive::<TimestampNanosecondType>().iter(),
            EpochUnit::Nanoseconds,
        ),
        DataType::Date32 => {
            let days = array.as_primitive::<Date32Type>().iter();
            let second = |day: i32| i64::from(day) * arrow_value::DAY_SECONDS;
            to_micros(days.map(|day| day.map(second)), EpochUnit::Seconds)
        }
        _ => None,
    }
}

fn to_micros(counts: impl Iterator<Item = Option<i64>>, unit: EpochUnit) -> Option<Vec<i64>> {
    counts.map(|count| unit.to_micros(count.unwrap_or_default())).collect()
}

/// Concatenates texts, and returns the end of each. A null is empty.
fn join_texts(array: &dyn Array) -> Option<(Bytes, Vec<u32>)> {
    let mut joined = Vec::new();
    let mut ends = Vec::with_capacity(array.len());
    let mut push = |text: Option<&str>| {
        joined.extend_from_slice(text.unwrap_or_default().as_bytes());
        ends.push(u32::try_from(joined.len()).ok()?);
        Some(())
    };
    match array.data_type() {
        DataType::Utf8 => array.as_string::<i32>().iter().try_for_each(&mut push)?,
        DataType::LargeUtf8 => array.as_string::<i64>().iter().try_for_each(&mut push)?,
        DataType::Utf8View => array.as_string_view().iter().try_for_each(&mut push)?,
        _ => return None,
    }
    Some((joined.into(), ends))
}

/// The values of a packed field, which are normally in one piece.
fn join_fixed<const WIDTH: usize>(values: impl Iterator<Item = [u8; WIDTH]>) -> Vec<Bytes> {
    let bytes: Vec<[u8; WIDTH]> = values.collect();
    vec![bytes.into_flattened().into()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::column::value_at;
    use arrow_array::{
        ArrayRef, BooleanArray, Decimal128Array, FixedSizeListArray, Float32Array, Float64Array,
        Int32Array, Int64Array, StringArray, TimestampNanosecondArray,
    };
    use proptest::{collection::vec, option, prelude::*};
    use proto::value::TypedValue;
    use std::sync::Arc;

    const TYPES: [&str; 8] = [
        "bool",
        "int32",
        "int64",
        "float32",
        "float64",
        "string",
        "timestamp",
        "vector<float32, 2>",
    ];

    /// Converts the column as each type that can be converted at once, and compares the result with
    /// values that are read one by one. Returns these types.
    fn check_column(array: &dyn Array) -> Vec<&'static str> {
        let zone: DeclaredZone = "Etc/GMT-2".parse().unwrap();
        let is_converted = |name: &&str| {
            let ty = name.parse().unwrap();
            let feature = ClientFeature {
                combine: Default::default(),
                renamed_from: Vec::new(),
                name: "f".to_owned(),
                ty,
                deprecated: false,
            };
            if !arrow_value::accepts_type(array.data_type(), ty) {
                return false;
            }
            let Some(column) = feature_column(&feature, array, &zone) else {
                return false;
            };
            let column = codec::unpack(&column);
            for row in 0..array.len() {
                let state = column.cells.get(row).copied().unwrap_or(1);
                match arrow_value::read(array, row, ty, &zone).unwrap() {
                    TypedValue::Null => assert_eq!(state, 2, "{array:?} as {ty}"),
                    value => {
                        assert_eq!(state, 1, "{array:?} as {ty}");
                        assert_eq!(value_at(&column, row), Some(value), "{array:?} as {ty}");
                    }
                }
            }
            true
        };
        TYPES.into_iter().filter(is_converted).collect()
    }

    #[test]
    fn usual_columns_are_converted_at_once() {
        let vectors = FixedSizeListArray::from_iter_primitive::<Float64Type, _, _>(
            [Some([Some(0.1), Some(2.0)]), None],
            2,
        );
        let decimals = Decimal128Array::from(vec![Some(5), None]);
        let columns: [(ArrayRef, &[&str]); 7] = [
            (Arc::new(Int64Array::from(vec![Some(-7), None])), &["int32", "int64"]),
            (
                Arc::new(Float64Array::from(vec![Some(5.0), None])),
                &["int32", "int64", "float32", "float64"],
            ),
            (Arc::new(decimals.with_precision_and_scale(38, 0).unwrap()), &["int32", "int64"]),
            (Arc::new(StringArray::from(vec![Some("ä"), None])), &["string"]),
            (Arc::new(BooleanArray::from(vec![Some(true), None])), &["bool"]),
            (Arc::new(TimestampNanosecondArray::from(vec![Some(-1), None])), &["timestamp"]),
            (Arc::new(vectors), &["vector<float32, 2>"]),
        ];
        for (column, types) in columns {
            assert_eq!(check_column(&column), types, "{column:?}");
        }
    }

    proptest! {
        #[test]
        fn columns_have_the_values_that_are_read_one_by_one(
            integers in vec(option::of(any::<i64>()), 1..9),
            small in vec(option::of(any::<i32>()), 1..9),
            bits in vec(option::of(any::<u64>()), 1..9),
            texts in vec(option::of(any::<String>()), 1..9),
        ) {
            let whole = small.iter().map(|number| number.map(f64::from));
            let wide = bits.iter().map(|bits| bits.map(f64::from_bits));
            let narrow = bits.iter().map(|bits| bits.map(|bits| f32::from_bits(bits as u32)));
            let columns: [ArrayRef; 7] = [
                Arc::new(TimestampNanosecondArray::from(integers.clone())),
                Arc::new(Int64Array::from(integers)),
                Arc::new(whole.into_iter().collect::<Float64Array>()),
                Arc::new(Int32Array::from(small)),
                Arc::new(wide.into_iter().collect::<Float64Array>()),
                Arc::new(narrow.into_iter().collect::<Float32Array>()),
                Arc::new(StringArray::from(texts)),
            ];
            for column in columns {
                check_column(&column);
            }
        }
    }
}
