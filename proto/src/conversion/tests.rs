//! Tests of the conversions. Each JSON example is read both as text and after it is parsed.

use super::{
    InvalidValueError,
    table_text::{self, format_short},
    value_json,
    value_text::{self, format_micros, format_timestamp, parse_time},
};
use crate::{
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use half::f16;
use proptest::prelude::*;
use serde_json::{Value as Json, json};

fn check_text(ty: &str, text: &str, expected: TypedValue) {
    assert_eq!(table_text::parse(ty.parse().unwrap(), text), Ok(expected), "{text}");
}

fn check_text_refused(ty: &str, text: &str, part: &str) {
    let message = table_text::parse(ty.parse().unwrap(), text).unwrap_err().0;
    assert!(message.contains(part), "{message}");
}

fn read_json(ty: &str, json: &str) -> [Result<TypedValue, InvalidValueError>; 2] {
    let ty = ty.parse().unwrap();
    let parsed: Json = serde_json::from_str(json).unwrap();
    [value_json::parse(ty, json), value_json::convert(ty, &parsed)]
}

/// Also checks that the value is rendered as JSON that gives it again.
fn check_json(ty: &str, json: &str, expected: TypedValue) {
    for json in [json, &value_json::render(&expected).to_string()] {
        for result in read_json(ty, json) {
            assert_eq!(result.as_ref(), Ok(&expected), "{json} as {ty}");
        }
    }
}

fn check_json_refused(ty: &str, json: &str, part: &str) {
    for result in read_json(ty, json) {
        let message = result.unwrap_err().0;
        assert!(message.contains(part), "{message}");
    }
}

/// Checks `text` as it is, and as a JSON string.
fn check_string(ty: &str, text: &str, expected: TypedValue) {
    check_text(ty, text, expected.clone());
    check_json(ty, &json!(text).to_string(), expected);
}

fn check_string_refused(ty: &str, text: &str, part: &str) {
    check_text_refused(ty, text, part);
    check_json_refused(ty, &json!(text).to_string(), part);
}

#[test]
fn integers_are_exact_or_refused() {
    for (ty, digits, expected) in [
        ("int32", "-1", TypedValue::Int32(-1)),
        ("int64", "9223372036854775807", TypedValue::Int64(i64::MAX)),
        ("int64", "-9223372036854775808", TypedValue::Int64(i64::MIN)),
        ("int64", "9007199254740993", TypedValue::Int64((1 << 53) + 1)),
        ("int64", "-5.0", TypedValue::Int64(-5)),
        ("int64", "-34.00", TypedValue::Int64(-34)),
    ] {
        check_json(ty, digits, expected.clone());
        check_string(ty, digits, expected);
    }
    for (ty, digits, part) in [
        ("int64", "1.01", "is not int64, a whole number"),
        ("int64", "9223372036854775808", "int64"),
        ("int64", "9007199254740993.0", "may have lost digits"),
        ("int32", "2147483648", "int32"),
    ] {
        check_json_refused(ty, digits, part);
        check_string_refused(ty, digits, part);
    }
    for text in ["9223372036854775808", ".0", "1e3"] {
        check_string_refused("int64", text, "is not int64");
    }
    check_string_refused("int32", "2147483648", "from -2147483648 to 2147483647");
}

#[test]
fn integer_with_an_exponent_is_accepted_only_in_parsed_json() {
    let [from_text, from_parsed] = read_json("int64", "1e3");
    assert!(from_text.unwrap_err().0.contains("is not int64"));
    assert_eq!(from_parsed, Ok(TypedValue::Int64(1_000)));
}

#[test]
fn floats_are_rounded_to_their_own_width_or_refused() {
    check_text("float32", "0.1", TypedValue::Float32(0.1));
    check_json("float32", "0.1", TypedValue::Float32(0.1));
    check_json("float64", "0.1", TypedValue::Float64(0.1));
    check_json("float64", "-0.0", TypedValue::Float64(-0.0));
    assert_eq!(value_json::render(&TypedValue::Float32(0.1)).to_string(), "0.1");
    // Just above the middle between two float32: reading it as float64 first would round down.
    let above_middle = "1.000000059604644775390626";
    check_text("float32", above_middle, TypedValue::Float32(1.000_000_1));
    check_text_refused("float32", "1e39", "within its range");
    check_text_refused("float64", "12,5", "is not a float64");
    check_json_refused("float32", "1e39", "range");
}

#[test]
fn float16_is_the_nearest_one() {
    // The first two are so close to the middle between two float16 that their float32 is the middle.
    let json = "[1.00048828126, -1.00146484374, 65519.9999, 1e-300, 0.5]";
    let bits = [0x3c01, 0xbc01, 0x7bff, 0, 0x3800];
    let expected = TypedValue::Float16Vector(bits.map(f16::from_bits).to_vec());
    check_json("vector<float16, 5>", json, expected);
    for json in ["[65520]", "[-1e300]"] {
        check_json_refused("vector<float16, 1>", json, "range of float16");
    }
}

#[test]
fn non_finite_floats_are_strings() {
    check_string("float32", "NaN", TypedValue::Float32(f32::NAN));
    check_string("float64", "NaN", TypedValue::Float64(f64::NAN));
    check_string("float32", "Infinity", TypedValue::Float32(f32::INFINITY));
    check_string("float64", "-Infinity", TypedValue::Float64(f64::NEG_INFINITY));
}

#[test]
fn bools_in_text_have_several_spellings() {
    check_json("bool", "true", TypedValue::Bool(true));
    check_text("bool", "True", TypedValue::Bool(true));
    check_string_refused("bool", "yes", "true or false");
}

#[test]
fn escapes_in_json_strings_are_decoded() {
    check_json("string", r#""a\u00e4""#, TypedValue::String("aä".into()));
}

#[test]
fn bytes_are_base64_with_or_without_padding() {
    assert_eq!(value_text::encode_bytes(&[1]), "AQ==");
    check_string("bytes", "AP8=", TypedValue::Bytes(vec![0, 255]));
    check_string("bytes", "AQ==", TypedValue::Bytes(vec![1]));
    check_string("bytes", "AQ", TypedValue::Bytes(vec![1]));
    check_string_refused("bytes", "%%", "base64");
}

#[test]
fn times_need_a_zone_and_have_microsecond_precision() {
    for (text, micros) in [
        ("1970-01-01T00:00:01.5Z", 1_500_000),
        ("1970-01-01T02:00:00+02:00", 0),
        ("1969-12-31T23:59:59.999999999Z", -1),
        ("2026-11-20T10:00:00.123456789Z", 1_795_168_800_123_456),
        ("9999-12-31T00:00:00+00:00", 253_402_214_400_000_000),
        ("9999-12-31 00:00:00+00:00", 253_402_214_400_000_000),
    ] {
        check_string("timestamp", text, TypedValue::Timestamp(micros));
        assert_eq!(value_json::convert_time(&json!(text)), Ok(micros));
    }
    for text in ["2026-11-20T10:00:00", "9999-12-31Z", "yesterday"] {
        check_string_refused("timestamp", text, "with its zone");
    }
}

#[test]
fn times_are_formatted_with_the_digits_that_they_need() {
    let last = 253_402_300_799_999_999;
    for (micros, text) in [
        (0, "1970-01-01T00:00:00Z"),
        (-5, "1969-12-31T23:59:59.999995Z"),
        (1_763_632_800_000_001, "2025-11-20T10:00:00.000001Z"),
        (last, "9999-12-31T23:59:59.999999Z"),
    ] {
        assert_eq!(format_micros(micros), text);
        assert_eq!(format_timestamp(micros).unwrap(), text);
        check_string("timestamp", text, TypedValue::Timestamp(micros));
    }
    for micros in [-last, last + 1, i64::MAX] {
        assert_eq!(format_timestamp(micros), None);
    }
}

#[test]
fn times_of_files_without_a_zone_are_in_utc() {
    for text in [
        "2026-11-20T00:00:00Z",
        "2026-11-20 01:00:00+01:00",
        "2026-11-20 00:00:00",
        "2026-11-20T00:00:00.000000999",
        "2026-11-20",
    ] {
        assert_eq!(parse_time(text), Ok(1_795_132_800_000_000), "{text}");
    }
    for text in ["", "1795132800", "2026-11-31", "20 Nov 2026"] {
        let message = parse_time(text).unwrap_err().0;
        assert!(message.contains("is not a time"), "{message}");
    }
}

#[test]
fn numbers_are_refused_with_the_time_that_they_probably_mean() {
    for (number, unit) in [
        ("1795168800", "seconds"),
        ("1795168800000", "milliseconds"),
        ("1795168800000000", "microseconds"),
        ("1795168800000000000", "nanoseconds"),
    ] {
        let hint = format!("\"2026-11-20T10:00:00Z\" if the number means {unit}");
        check_json_refused("timestamp", number, &hint);
    }
    for other in ["5", "1.5", "true"] {
        check_json_refused("timestamp", other, "write RFC 3339");
    }
}

#[test]
fn lists_and_vectors_are_json_arrays() {
    let texts = ["a", ""].map(|text| TypedValue::String(text.into()));
    let integers = [1, 2].map(TypedValue::Int64);
    for (ty, json, expected) in [
        ("list<string>", r#"["a", ""]"#, TypedValue::List(texts.into())),
        ("list<int64>", "[1, 2]", TypedValue::List(integers.into())),
        ("vector<float32, 2>", "[1, 2.5]", TypedValue::Float32Vector(vec![1.0, 2.5])),
        ("vector<int8, 3>", r#"[-128, 127, "5"]"#, TypedValue::Int8Vector(vec![-128, 127, 5])),
    ] {
        check_text(ty, json, expected.clone());
        check_json(ty, json, expected);
    }
    check_text_refused("vector<float32, 2>", "[1]", "vector<float32, 2>");
    check_text_refused("vector<int8, 1>", "[128]", "from -128 to 127");
    check_text_refused("list<int64>", "1 2", "list<int64>");
}

#[test]
fn json_null_is_a_value_of_every_type() {
    check_json("string", "null", TypedValue::Null);
    check_json("vector<int8, 3>", "null", TypedValue::Null);
}

#[test]
fn json_of_other_types_is_refused() {
    for (ty, json, part) in [
        ("int64", "true", "int64"),
        ("bool", "1", "bool"),
        ("string", "1", "string"),
        ("float64", "\"1.5\"", "float64"),
        ("timestamp", "1795168800", "timestamp"),
        ("list<int64>", "[1, null]", "int64"),
        ("list<string>", "{}", "is not a JSON array"),
        ("vector<int8, 2>", "[1, 128]", "int8"),
        ("vector<int8, 2>", "[1]", "has 1 elements"),
        ("vector<float32, 2>", "[1, 2, 3]", "has 3 elements"),
    ] {
        check_json_refused(ty, json, part);
    }
}

#[test]
fn long_vector_is_shortened_for_a_terminal() {
    let vector = TypedValue::Float32Vector(vec![0.83, -0.28, 0.5, 1.0, 2.0]);
    assert_eq!(format_short(&vector), "[0.83, -0.28, … 5]");
    assert_eq!(format_short(&TypedValue::Int64(7)), "7");
}

proptest! {
    #[test]
    fn numbers_are_exact_rounded_or_refused(
        integer: i64, float in any::<f64>(), whole in -(1_i64 << 54)..1 << 54,
    ) {
        let parse = |json: Json, ty: ScalarType| value_json::convert(FeatureType::Scalar(ty), &json).ok();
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
