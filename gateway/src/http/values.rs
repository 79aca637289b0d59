//! Serializes a column of a response as JSON: one value per row, or null if there is none.

use bytes::Bytes;
use datapath::lookup::assemble::has_value;
use half::f16;
use proto::conversion::{
    value_json::non_finite_name,
    value_text::{encode_bytes, format_timestamp},
};
use serde::{Serialize, Serializer, ser::SerializeSeq};
use wire::{codec::concat_pieces, packed};

/// How values are formatted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum JsonStyle {
    /// Integers as exact numbers.
    #[default]
    Numbers,
    /// int64 as strings, for clients whose numbers are floats.
    Int64AsText,
    /// As Feast's server does: timestamps in seconds, float32 with the digits of the equal float64.
    Feast,
}

/// The values of a column.
pub struct ColumnValues<'a> {
    column: &'a packed::Column,
    /// Values of fixed width, concatenated.
    fixed_bytes: Bytes,
    row_count: usize,
    statuses: Option<&'a [u8]>,
    style: JsonStyle,
}

/// Returns the concatenated values of a column of fixed width; empty for other columns.
pub fn concat_fixed_bytes(column: &packed::Column) -> Bytes {
    match column.r#type() {
        packed::Type::Bool => concat_pieces(&column.bools),
        packed::Type::Int32 => concat_pieces(&column.i32),
        packed::Type::Int64 | packed::Type::Timestamp => concat_pieces(&column.i64),
        packed::Type::Float32 => concat_pieces(&column.f32),
        packed::Type::Float64 => concat_pieces(&column.f64),
        packed::Type::Float16 | packed::Type::Int8 => column.raw.clone(),
        packed::Type::String | packed::Type::Bytes | packed::Type::Unspecified => Bytes::new(),
    }
}

impl<'a> ColumnValues<'a> {
    pub fn new(
        column: &'a packed::Column,
        row_count: usize,
        statuses: Option<&'a [u8]>,
        style: JsonStyle,
    ) -> Self {
        Self { column, fixed_bytes: concat_fixed_bytes(column), row_count, statuses, style }
    }

    fn has_value(&self, row: usize) -> bool {
        self.statuses.is_none_or(|statuses| has_value(statuses[row]))
    }

    fn scalar(&self, index: usize) -> JsonScalar<'_> {
        match self.column.r#type() {
            packed::Type::Bool => JsonScalar::Bool(self.fixed_bytes[index] != 0),
            packed::Type::Int32 => {
                JsonScalar::Int(i64::from(i32::from_le_bytes(self.value_bytes(index))))
            }
            packed::Type::Int64 if self.style == JsonStyle::Int64AsText => {
                JsonScalar::IntText(i64::from_le_bytes(self.value_bytes(index)))
            }
            packed::Type::Int64 => JsonScalar::Int(i64::from_le_bytes(self.value_bytes(index))),
            packed::Type::Timestamp if self.style == JsonStyle::Feast => {
                JsonScalar::Int(i64::from_le_bytes(self.value_bytes(index)).div_euclid(1_000_000))
            }
            packed::Type::Timestamp => {
                JsonScalar::Time(i64::from_le_bytes(self.value_bytes(index)))
            }
            packed::Type::Float32 if self.style == JsonStyle::Feast => {
                JsonScalar::Float64(f32::from_le_bytes(self.value_bytes(index)).into())
            }
            packed::Type::Float32 => {
                JsonScalar::Float32(f32::from_le_bytes(self.value_bytes(index)))
            }
            packed::Type::Float64 => {
                JsonScalar::Float64(f64::from_le_bytes(self.value_bytes(index)))
            }
            packed::Type::Float16 => {
                JsonScalar::Float32(f16::from_le_bytes(self.value_bytes(index)).to_f32())
            }
            packed::Type::Int8 => JsonScalar::Int(i64::from(self.fixed_bytes[index].cast_signed())),
            packed::Type::String => JsonScalar::Text(&self.column.strings[index]),
            packed::Type::Bytes | packed::Type::Unspecified => {
                JsonScalar::Blob(&self.column.blobs[index])
            }
        }
    }

    fn value_bytes<const WIDTH: usize>(&self, index: usize) -> [u8; WIDTH] {
        *self.fixed_bytes[index * WIDTH..].first_chunk().expect("a column has a value for each row")
    }
}

impl Serialize for ColumnValues<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Most columns have one finite number in each row. Their type is examined once.
        if self.statuses.is_none() && !self.column.list && self.column.dimension == 0 {
            let words = self.fixed_bytes.as_chunks::<8>().0.iter().copied();
            let floats = words.clone().map(f64::from_le_bytes);
            match self.column.r#type() {
                packed::Type::Float64 if floats.clone().all(f64::is_finite) => {
                    return serializer.collect_seq(floats);
                }
                packed::Type::Int64 if self.style != JsonStyle::Int64AsText => {
                    return serializer.collect_seq(words.map(i64::from_le_bytes));
                }
                _ => {}
            }
        }
        let mut values = serializer.serialize_seq(Some(self.row_count))?;
        for row in 0..self.row_count {
            if !self.has_value(row) {
                values.serialize_element(&())?;
            } else if self.column.list {
                let start = if row == 0 { 0 } else { self.column.ends[row - 1] as usize };
                values.serialize_element(&ListElements {
                    column_values: self,
                    indexes: start..self.column.ends[row] as usize,
                })?;
            } else if self.column.dimension > 0 {
                let dimension = self.column.dimension as usize;
                values.serialize_element(&ListElements {
                    column_values: self,
                    indexes: row * dimension..(row + 1) * dimension,
                })?;
            } else {
                values.serialize_element(&self.scalar(row))?;
            }
        }
        values.end()
    }
}

/// The elements of one list or vector.
struct ListElements<'a> {
    column_values: &'a ColumnValues<'a>,
    indexes: std::ops::Range<usize>,
}

impl Serialize for ListElements<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.indexes.clone().map(|index| self.column_values.scalar(index)))
    }
}

enum JsonScalar<'a> {
    Bool(bool),
    Int(i64),
    IntText(i64),
    Float32(f32),
    Float64(f64),
    Text(&'a [u8]),
    Blob(&'a [u8]),
    Time(i64),
}

impl Serialize for JsonScalar<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Bool(flag) => serializer.serialize_bool(*flag),
            Self::Int(number) => serializer.serialize_i64(*number),
            Self::IntText(number) => serializer.collect_str(number),
            Self::Float32(float) if float.is_finite() => serializer.serialize_f32(*float),
            Self::Float32(float) => serializer.serialize_str(non_finite_name(f64::from(*float))),
            Self::Float64(float) if float.is_finite() => serializer.serialize_f64(*float),
            Self::Float64(float) => serializer.serialize_str(non_finite_name(*float)),
            // Strings were validated when they were written.
            Self::Text(text) => serializer.serialize_str(&String::from_utf8_lossy(text)),
            Self::Blob(bytes) => serializer.serialize_str(&encode_bytes(bytes)),
            Self::Time(micros) => match format_timestamp(*micros) {
                Some(text) => serializer.serialize_str(&text),
                None => serializer.serialize_i64(*micros),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::write::column_buffer::ColumnBuffer;
    use proptest::{collection::vec, prelude::*};
    use proto::{
        conversion::value_json::convert,
        types::{FeatureType, ScalarType},
        value::TypedValue,
    };
    use serde_json::Value as Json;

    fn to_column(ty: FeatureType, value: &TypedValue) -> packed::Column {
        let mut buffer = ColumnBuffer::new(ty, 1);
        let bytes = value.encode(ty).unwrap();
        buffer.set(0, ty.width().unwrap_or_default(), &bytes);
        buffer.into_column(ty).unwrap()
    }

    /// Returns the value as lookups return it.
    fn to_json(ty: FeatureType, value: &TypedValue) -> Json {
        let column = to_column(ty, value);
        let values = ColumnValues::new(&column, 1, None, JsonStyle::Numbers);
        let text = serde_json::to_string(&values).unwrap();
        serde_json::from_str::<Vec<Json>>(&text).unwrap().remove(0)
    }

    /// The protobuf field that contains the values of a column.
    fn value_field(column: &packed::Column) -> &'static str {
        let fields = [
            ("bools", column.bools.len()),
            ("i32", column.i32.len()),
            ("i64", column.i64.len()),
            ("f32", column.f32.len()),
            ("f64", column.f64.len()),
            ("raw", column.raw.len()),
            ("strings", column.strings.len()),
            ("blobs", column.blobs.len()),
        ];
        fields.into_iter().find(|(_, length)| *length > 0).unwrap().0
    }

    /// Each row of the table has a type, its protobuf field, and examples of JSON that is exact, that
    /// is rounded, and that is refused.
    #[test]
    fn documented_examples_are_converted_as_the_table_says() {
        let page = include_str!("../../../docs/reference/http.md");
        let rows = page.lines().filter_map(|line| {
            let cells: Vec<&str> = line.strip_prefix("| `")?.split(" | ").collect();
            let ty = cells[0].trim_end_matches('`').parse::<FeatureType>().ok()?;
            Some((ty, cells))
        });
        let examples = |cell: &str| -> Vec<Json> {
            let codes = cell.split('`').skip(1).step_by(2);
            codes.map(|code| serde_json::from_str(code).unwrap()).collect()
        };
        let mut types = Vec::new();
        for (ty, cells) in rows {
            types.push(ty.to_string());
            for (is_exact, cell) in [(true, cells[2]), (false, cells[3])] {
                for json in examples(cell) {
                    let value = convert(ty, &json).unwrap();
                    assert_eq!(value_field(&to_column(ty, &value)), cells[1].trim_matches('`'));
                    let is_unchanged = to_json(ty, &value) == json;
                    assert!(is_exact || !is_unchanged, "{ty} does not round {json}");
                }
            }
            assert!(!examples(cells[4]).is_empty(), "{ty}");
            for json in examples(cells[4]) {
                assert!(convert(ty, &json).is_err(), "{ty} accepts {json}");
            }
        }
        let all = ScalarType::ALL.map(ScalarType::as_str);
        assert_eq!(types[..all.len()], all);
        assert_eq!(types.len(), all.len() + 4, "a list, and vectors of three types");
    }

    fn any_value() -> impl Strategy<Value = (FeatureType, TypedValue)> {
        const YEARS_1_TO_9999: std::ops::Range<i64> =
            -62_135_596_800_000_000..253_402_300_800_000_000;
        let typed = |ty: &str, value| (ty.parse::<FeatureType>().unwrap(), value);
        let float32 = any::<u32>().prop_map(f32::from_bits);
        let float64 = any::<u64>().prop_map(f64::from_bits);
        let float16 = any::<u16>().prop_map(f16::from_bits);
        prop_oneof![
            any::<bool>().prop_map(move |value| typed("bool", TypedValue::Bool(value))),
            any::<i32>().prop_map(move |value| typed("int32", TypedValue::Int32(value))),
            any::<i64>().prop_map(move |value| typed("int64", TypedValue::Int64(value))),
            float32.clone().prop_map(move |value| typed("float32", TypedValue::Float32(value))),
            float64.prop_map(move |value| typed("float64", TypedValue::Float64(value))),
            any::<String>().prop_map(move |value| typed("string", TypedValue::String(value))),
            any::<Vec<u8>>().prop_map(move |value| typed("bytes", TypedValue::Bytes(value))),
            YEARS_1_TO_9999.prop_map(move |value| typed("timestamp", TypedValue::Timestamp(value))),
            vec(any::<i64>().prop_map(TypedValue::Int64), 0..4)
                .prop_map(move |value| typed("list<int64>", TypedValue::List(value))),
            vec(float32, 2).prop_map(move |value| typed(
                "vector<float32, 2>",
                TypedValue::Float32Vector(value)
            )),
            vec(float16, 2).prop_map(move |value| typed(
                "vector<float16, 2>",
                TypedValue::Float16Vector(value)
            )),
            vec(any::<i8>(), 2)
                .prop_map(move |value| typed("vector<int8, 2>", TypedValue::Int8Vector(value))),
        ]
    }

    proptest! {
        #[test]
        fn every_returned_value_can_be_written_again_unchanged((ty, value) in any_value()) {
            let json = to_json(ty, &value);
            let parsed = convert(ty, &json).unwrap();
            prop_assert_eq!(to_json(ty, &parsed), json.clone());
            // The payload of a NaN is lost.
            if !json.to_string().contains("NaN") {
                prop_assert_eq!(parsed.encode(ty).unwrap(), value.encode(ty).unwrap());
            }
        }
    }
}
