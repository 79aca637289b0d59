//! Parses JSON values into typed values, as the table in `docs/reference/http.md` says. A value that
//! does not fit its type is rejected. Only floats and the digits of a second are rounded.

use super::text::{decode_bytes, parse_time_micros};
use half::f16;
use proto::{
    types::{ElementType, FeatureType, ScalarType},
    value::TypedValue,
};
use serde_json::Value as Json;

/// Parses the value of a feature of type `ty`. The error describes the problem.
pub fn parse_value(json: &Json, ty: FeatureType) -> Result<TypedValue, String> {
    match ty {
        _ if json.is_null() => Ok(TypedValue::Null),
        FeatureType::Scalar(ty) => parse_scalar(json, ty),
        FeatureType::List(ty) => {
            let items = json
                .as_array()
                .ok_or_else(|| describe_mismatch(json, "an array"))?;
            items
                .iter()
                .map(|item| parse_scalar(item, ty))
                .collect::<Result<_, _>>()
                .map(TypedValue::List)
        }
        FeatureType::Vector(element, dimension) => parse_vector(json, element, dimension),
    }
}

/// Parses a scalar value.
pub fn parse_scalar(json: &Json, ty: ScalarType) -> Result<TypedValue, String> {
    match ty {
        ScalarType::Bool => json
            .as_bool()
            .map(TypedValue::Bool)
            .ok_or_else(|| describe_mismatch(json, "true or false")),
        ScalarType::Int32 => {
            let number = parse_integer(json)?;
            i32::try_from(number)
                .map(TypedValue::Int32)
                .map_err(|_| format!("{number} does not fit an int32"))
        }
        ScalarType::Int64 => parse_integer(json).map(TypedValue::Int64),
        ScalarType::Float32 => parse_float32(json).map(TypedValue::Float32),
        ScalarType::Float64 => parse_float(json).map(TypedValue::Float64),
        ScalarType::String => json
            .as_str()
            .map(|text| TypedValue::String(text.to_owned()))
            .ok_or_else(|| describe_mismatch(json, "a string")),
        ScalarType::Bytes => {
            let text = json
                .as_str()
                .ok_or_else(|| describe_mismatch(json, "a string of base64"))?;
            decode_bytes(text).map(TypedValue::Bytes)
        }
        ScalarType::Timestamp => parse_time_micros(json).map(TypedValue::Timestamp),
    }
}

fn describe_mismatch(json: &Json, form: &str) -> String {
    let given: String = json.to_string().chars().take(60).collect();
    format!("{form} is expected, but {given} is given")
}

/// Also accepts a whole number with a fraction of zeros, such as `5.0`: many tools have only floats,
/// or use them for columns with nulls. From 2^53 on, floats can differ from the number in the text.
fn parse_integer(json: &Json) -> Result<i64, String> {
    const FLOAT_LIMIT: f64 = 9_007_199_254_740_992.0;
    let text = json.as_str().and_then(|text| text.parse().ok());
    let float = json.as_f64().filter(|_| json.is_f64());
    let whole = float.filter(|float| float.fract() == 0.0 && float.abs() < FLOAT_LIMIT);
    json.as_i64()
        .or(text)
        .or(whole.map(|float| float as i64))
        .ok_or_else(|| describe_mismatch(json, "an integer of 64 bits"))
}

fn parse_float(json: &Json) -> Result<f64, String> {
    match json.as_str() {
        Some("NaN") => Ok(f64::NAN),
        Some("Infinity") => Ok(f64::INFINITY),
        Some("-Infinity") => Ok(f64::NEG_INFINITY),
        _ => json.as_f64().ok_or_else(|| {
            describe_mismatch(json, "a number, \"NaN\", \"Infinity\" or \"-Infinity\"")
        }),
    }
}

fn parse_float32(json: &Json) -> Result<f32, String> {
    let wide = parse_float(json)?;
    let narrow = wide as f32;
    if narrow.is_infinite() && wide.is_finite() {
        return Err(format!("{wide} does not fit a float32"));
    }
    Ok(narrow)
}

fn parse_vector(json: &Json, element: ElementType, dimension: u32) -> Result<TypedValue, String> {
    let items = json
        .as_array()
        .ok_or_else(|| describe_mismatch(json, "an array"))?;
    if items.len() != dimension as usize {
        return Err(format!(
            "a vector of {dimension} elements is expected, but {} are given",
            items.len()
        ));
    }
    match element {
        ElementType::Float32 => items
            .iter()
            .map(parse_float32)
            .collect::<Result<_, _>>()
            .map(TypedValue::Float32Vector),
        ElementType::Float16 => items
            .iter()
            .map(parse_float16)
            .collect::<Result<_, _>>()
            .map(TypedValue::Float16Vector),
        ElementType::Int8 => items
            .iter()
            .map(parse_int8)
            .collect::<Result<_, _>>()
            .map(TypedValue::Int8Vector),
    }
}

fn parse_float16(json: &Json) -> Result<f16, String> {
    let wide = parse_float(json)?;
    let narrow = f16::from_f64(wide);
    if narrow.is_infinite() && wide.is_finite() {
        return Err(format!("{wide} does not fit a float16"));
    }
    Ok(narrow)
}

fn parse_int8(json: &Json) -> Result<i8, String> {
    let number = parse_integer(json)?;
    i8::try_from(number).map_err(|_| format!("{number} does not fit an int8"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::{
        values::{ColumnValues, JsonStyle},
        write::column_buffer::ColumnBuffer,
    };
    use proptest::{collection::vec, prelude::*};
    use serde_json::json;
    use wire::packed;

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
        fields
            .into_iter()
            .find(|(_, length)| *length > 0)
            .unwrap()
            .0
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
            codes
                .map(|code| serde_json::from_str(code).unwrap())
                .collect()
        };
        let mut types = Vec::new();
        for (ty, cells) in rows {
            types.push(ty.to_string());
            for (is_exact, cell) in [(true, cells[2]), (false, cells[3])] {
                for json in examples(cell) {
                    let value = parse_value(&json, ty).unwrap();
                    assert_eq!(
                        value_field(&to_column(ty, &value)),
                        cells[1].trim_matches('`')
                    );
                    let is_unchanged = to_json(ty, &value) == json;
                    assert!(is_exact || !is_unchanged, "{ty} does not round {json}");
                }
            }
            assert!(!examples(cells[4]).is_empty(), "{ty}");
            for json in examples(cells[4]) {
                assert!(parse_value(&json, ty).is_err(), "{ty} accepts {json}");
            }
        }
        let all = ScalarType::ALL.map(ScalarType::as_str);
        assert_eq!(types[..all.len()], all);
        assert_eq!(
            types.len(),
            all.len() + 4,
            "a list, and vectors of three types"
        );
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
            float32
                .clone()
                .prop_map(move |value| typed("float32", TypedValue::Float32(value))),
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
            let parsed = parse_value(&json, ty).unwrap();
            prop_assert_eq!(to_json(ty, &parsed), json.clone());
            // The payload of a NaN is lost.
            if !json.to_string().contains("NaN") {
                prop_assert_eq!(parsed.encode(ty).unwrap(), value.encode(ty).unwrap());
            }
        }

        #[test]
        fn numbers_are_exact_rounded_or_refused(
            integer: i64, float in any::<f64>(), whole in -(1_i64 << 54)..1 << 54,
        ) {
            let parse = |json: Json, ty: ScalarType| parse_scalar(&json, ty).ok();
            let int32 = i32::try_from(integer).ok().map(TypedValue::Int32);
            prop_assert_eq!(parse(json!(integer), ScalarType::Int32), int32);
            prop_assert_eq!(parse(json!(integer), ScalarType::Int64), Some(TypedValue::Int64(integer)));
            let rounded = TypedValue::Float64(integer as f64);
            prop_assert_eq!(parse(json!(integer), ScalarType::Float64), Some(rounded));
            prop_assert_eq!(parse(json!(integer), ScalarType::Timestamp), None);
            prop_assert_eq!(parse(json!(float), ScalarType::Float64), Some(TypedValue::Float64(float)));
            let float32 = (float.abs() < 3.4e38).then_some(TypedValue::Float32(float as f32));
            if float32.is_some() || float.abs() > 3.5e38 {
                prop_assert_eq!(parse(json!(float), ScalarType::Float32), float32);
            }
            let is_exact = whole.abs() < 1 << 53;
            let expected = is_exact.then_some(TypedValue::Int64(whole));
            prop_assert_eq!(parse(json!(whole as f64), ScalarType::Int64), expected);
        }
    }

    fn check(ty: &str, json: &str, expected: Option<TypedValue>) {
        let json: Json = serde_json::from_str(json).unwrap();
        assert_eq!(
            parse_value(&json, ty.parse().unwrap()).ok(),
            expected,
            "{ty} of {json}"
        );
    }

    #[test]
    fn integers_are_exact_or_rejected() {
        check(
            "int64",
            "9223372036854775807",
            Some(TypedValue::Int64(i64::MAX)),
        );
        check(
            "int64",
            "\"9223372036854775807\"",
            Some(TypedValue::Int64(i64::MAX)),
        );
        check(
            "int64",
            "-9223372036854775808",
            Some(TypedValue::Int64(i64::MIN)),
        );
        check("int64", "9223372036854775808", None);
        check("int64", "-5.0", Some(TypedValue::Int64(-5)));
        check("int64", "1.5", None);
        check("int64", "9007199254740993.0", None);
        check("int64", "true", None);
        check("int32", "2147483648", None);
        check("vector<int8, 2>", "[1, 128]", None);
    }

    #[test]
    fn non_finite_floats_are_strings() {
        check(
            "float64",
            "\"-Infinity\"",
            Some(TypedValue::Float64(f64::NEG_INFINITY)),
        );
        check("float32", "\"NaN\"", Some(TypedValue::Float32(f32::NAN)));
        check("float64", "-0.0", Some(TypedValue::Float64(-0.0)));
        check("float64", "0.1", Some(TypedValue::Float64(0.1)));
        check("float32", "1e39", None);
        check("float64", "\"1\"", None);
    }

    #[test]
    fn lists_and_vectors_are_arrays() {
        check(
            "list<string>",
            "[\"a\", \"\"]",
            Some(TypedValue::List(vec![
                TypedValue::String("a".into()),
                TypedValue::String(String::new()),
            ])),
        );
        check("list<int64>", "[1, null]", None);
        check("vector<float32, 2>", "[1, 2, 3]", None);
        assert_eq!(
            parse_value(&json!(null), "vector<int8, 3>".parse().unwrap()),
            Ok(TypedValue::Null)
        );
    }
}
