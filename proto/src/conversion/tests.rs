//! Tests of the conversion, with each set of rules and each format of this crate.

use super::{
    InvalidValueError,
    input::{LocalTimes, NumbersInText, Rules, convert},
    table_text::{self, format_short},
    value_json,
    value_text::{format_micros, format_timestamp, is_time},
};
use crate::{
    time::TimeUnit,
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use jiff::tz::{Offset, TimeZone};
use proptest::prelude::*;
use serde_json::{Value as Json, json};

/// Each line has formats, a type, an input, and the value as JSON or `!` and a part of the error.
///
/// The formats are `h` for HTTP, `l` for JSON lines, `c` for CSV, and `a` for arguments of commands.
/// Three more read JSON: `d` with strict numbers and microseconds, as definitions do, `r` with decimals
/// in text, as records do, and `z` as `r` with seconds and the zone +01:00.
const CASES: &str = r#"
hldr   | string  | null | null
hldr   | vector<int8, 3> | null | null
c      | list<int64> | null | ! is not a list<int64>
hldrca | bool    | true | true
ca     | bool    | True | true
ca     | bool    | t | true
ca     | bool    | f | false
ca     | bool    | yes | ! true or false
hldr   | bool    | 1 | ! 1 is not bool
hl     | bool    | "true" | ! true or false
hldrca | int32   | -1 | -1
hldrca | int64   | 9223372036854775807 | 9223372036854775807
hldrca | int64   | -9223372036854775808 | -9223372036854775808
hldr   | int64   | "9007199254740993" | 9007199254740993
hlrca  | int64   | -34.00 | -34
d      | int64   | 1.0 | ! 1.0 is a float
hldr   | int64   | "-5.0" | -5
hlrca  | int64   | 1.01 | ! is not int64, a whole number
hlrca  | int64   | 9007199254740993.0 | ! may have lost digits
hld    | int64   | "9007199254740993.0" | ! may have lost digits
r      | int64   | "9007199254740993.0" | 9007199254740993
hlrca  | int64   | 9223372036854775808 | ! int64
hdr    | int32   | 2147483648 | ! 2147483648 does not fit int32
lca    | int32   | 2147483648 | ! from -2147483648 to 2147483647
hr     | int64   | 1e3 | 1000
lca    | int64   | 1e3 | ! is not int64
hldr   | int64   | "1e3" | ! is not int64
ca     | int64   | .0 | ! is not int64
hldr   | int64   | true | ! is not int64
hldrca | float32 | 0.1 | 0.1
hldrca | float64 | -0.0 | -0.0
hlrca  | float64 | 9007199254740993 | 9007199254740992.0
d      | float64 | 9007199254740993 | ! above 2^53
hldr   | float32 | "NaN" | "NaN"
hldr   | float64 | "-Infinity" | "-Infinity"
ca     | float32 | Infinity | "Infinity"
hd     | float64 | "1.5" | ! is not float64
l      | float64 | "1.5" | 1.5
c      | float64 | 1,234.5 | ! without thousands separators
r      | float64 | "1.5e1" | 15.0
hldrca | float32 | 1e39 | ! range
lca    | float64 | 1e309 | ! within its range
ca     | float64 | 12,5 | ! is not a float64
# Just above the middle between two float32: reading them as float64 first would round down.
lca    | float32 | 1.000000059604644775390626 | 1.0000001
hlrca  | float32 | 1152921573326323713 | 1.1529216e18
hldr   | string  | "a\u00e4" | "aä"
hldr   | string  | 1 | ! 1 is not string
ca     | string  | 1 | "1"
hldr   | bytes   | "AP8=" | "AP8="
c      | bytes   | \x00fF | "AP8="
c      | bytes   | \x0 | ! is not base64
ca     | bytes   | AQ | "AQ=="
hldr   | bytes   | "%%" | ! is not base64
hldrz  | timestamp | "1970-01-01T02:00:01.5+02:00" | "1970-01-01T00:00:01.5Z"
ca     | timestamp | 1969-12-31T23:59:59.999999999Z | "1969-12-31T23:59:59.999999Z"
hldr   | timestamp | "9999-12-31 00:00:00+00:00" | "9999-12-31T00:00:00Z"
hd     | timestamp | "9999-12-31Z" | ! with its zone
hdlr   | timestamp | "2026-11-20T10:00:00" | ! without a zone
ac     | timestamp | 2026-11-20T10:00:00 | ! without a zone
c      | timestamp | 2026-11-20 10:00 | ! without a zone
z      | timestamp | "2026-11-20T10:00:00" | "2026-11-20T09:00:00Z"
hldrca | timestamp | "yesterday" | ! is not a time
hl     | timestamp | 1795168800 | ! "2026-11-20T10:00:00Z" if the number means seconds
hl     | timestamp | 1795168800000000000 | ! "2026-11-20T10:00:00Z" if the number means nanoseconds
hl     | timestamp | 5 | ! write RFC 3339
hl     | timestamp | 1.5 | ! write RFC 3339
d      | timestamp | 5 | "1970-01-01T00:00:00.000005Z"
z      | timestamp | 1795168800.123 | "2026-11-20T10:00:00.123Z"
z      | timestamp | "1795168800" | "2026-11-20T10:00:00Z"
hldr   | timestamp | "1795168800" | ! is not a time
z      | timestamp | 9223372036854775807 | ! s after 1970 is out of range
hldrc  | list<string> | ["a", ""] | ["a", ""]
hldrc  | list<int64> | [1, null] | ! null as element 1, and a list<int64>
hl     | list<string> | {} | ! write a JSON array
c      | list<string> | {} | []
c      | list<int64> | {1,2} | [1, 2]
c      | vector<float32, 2> | {0.5,NaN} | [0.5, "NaN"]
c      | list<string> | {a,"b, \"c\"","NULL",""} | ["a", "b, \"c\"", "NULL", ""]
c      | list<string> | {a,NULL} | ! null as element 1
c      | list<string> | {"a":1} | ! write a JSON array
c      | list<string> | {'a'} | ! write a JSON array
c      | list<int64> | {{1},{2}} | ! write a JSON array
c      | list<int64> | {1,} | ! write a JSON array
c      | list<int64> | 1 2 | ! list<int64>
lrc    | list<timestamp> | ["2026-11-20"] | ["2026-11-20T00:00:00Z"]
hd     | list<timestamp> | ["2026-11-20"] | ! with its zone
lc     | list<timestamp> | ["2026-11-20 10:00:00"] | ! without a zone
hldrc  | vector<int8, 3> | [-128, 127, "5"] | [-128, 127, 5]
hldrc  | vector<int8, 2> | [1, 128] | ! int8
hldrc  | vector<float32, 2> | [1, 2, 3] | ! has length 3, but the type is vector<float32, 2>
hldc   | vector<float32, 2> | [1, "NaN"] | [1.0, "NaN"]
r      | vector<float32, 2> | [1, "2.5"] | [1.0, 2.5]
r      | vector<float32, 1> | ["NaN"] | ! is not float32
# These are so close to the middle between two float16 that their float32 is the middle.
hldrc  | vector<float16, 2> | [1.00048828126, -1.00146484374] | [1.0009766, -1.0009766]
hldrc  | vector<float16, 2> | [65519.9999, 1e-300] | [65504.0, 0.0]
hldrc  | vector<float16, 1> | [65520] | ! range of float16
hldrc  | vector<float16, 1> | [-1e300] | ! range of float16
"#;

fn read(format: char, ty: FeatureType, text: &str) -> Result<TypedValue, InvalidValueError> {
    let json = || serde_json::from_str::<Json>(text).unwrap();
    let record = Rules { numbers_in_text: NumbersInText::Decimals, ..Rules::FILE };
    let zone = TimeZone::fixed(Offset::constant(1));
    let rules = match (format, ty) {
        ('h', _) => return value_json::convert(ty, &json()),
        ('l', _) => return value_json::parse(ty, text, &Rules::FILE),
        ('c', _) => return table_text::parse(ty, text, &Rules::FILE),
        ('a', _) => return table_text::parse(ty, text, &Rules::REQUEST),
        ('d', _) => {
            Rules { has_strict_numbers: true, unit: Some(TimeUnit::Microseconds), ..Rules::REQUEST }
        }
        ('r', _) => record,
        ('z', _) => {
            Rules { unit: Some(TimeUnit::Seconds), local_times: LocalTimes::Zone(&zone), ..record }
        }
        _ => panic!("{format} is no format for {ty}"),
    };
    convert(&json(), ty, &rules)
}

#[test]
fn inputs_are_converted_or_refused_as_the_table_says() {
    for case in CASES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let cells: Vec<&str> = case.split('|').map(str::trim).collect();
        let [formats, ty, text, expected] = cells.try_into().unwrap();
        let ty = ty.parse().unwrap();
        for format in formats.chars() {
            match (read(format, ty, text), expected.strip_prefix("! ")) {
                (Ok(value), None) => {
                    let expected: Json = serde_json::from_str(expected).unwrap();
                    let json = value_json::render(&value);
                    assert_eq!(json.to_string(), expected.to_string(), "{format}: {case}");
                    assert_eq!(value_json::convert(ty, &json), Ok(value), "{format}: {case}");
                }
                (Err(error), Some(part)) if error.0.contains(part) => {}
                (result, _) => panic!("{format}: {case} gave {result:?}"),
            }
        }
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
        assert_eq!(value_json::convert_time(&json!(text)), Ok(micros));
    }
    for micros in [-last, last + 1, i64::MAX] {
        assert_eq!(format_timestamp(micros), None);
    }
}

#[test]
fn times_of_files_have_a_zone_or_are_dates() {
    let parse_time = |text: &str| super::input::convert_time(text, &Rules::FILE);
    for text in [
        "2026-11-20T00:00:00Z",
        "2026-11-20 01:00:00+01:00",
        "2026-11-20 00:00:00 UTC",
        "2026-11-20T00:00:00.000000999Z",
        "2026-11-20",
    ] {
        assert_eq!(parse_time(text), Ok(1_795_132_800_000_000), "{text}");
        assert!(is_time(text));
    }
    for text in ["", "1795132800", "2026-11-31", "20 Nov 2026"] {
        let message = parse_time(text).unwrap_err().0;
        assert!(message.contains("is not a time"), "{message}");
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
