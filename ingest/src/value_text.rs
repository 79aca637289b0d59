//! Converts values from and to text: keys on the command line, fields of CSV files and cells of
//! tables.
//!
//! Numbers are parsed directly as their declared type, and never as a wider type first.

use crate::{invalid_value::InvalidValueError, value_json};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::SignedDuration;
use proto::{
    time::{EPOCH, parse_nanoseconds},
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use serde_json::Value as Json;

/// Parses `text` as a value of type `ty`. Lists and vectors are JSON arrays.
pub fn parse(ty: FeatureType, text: &str) -> Result<TypedValue, InvalidValueError> {
    match ty {
        FeatureType::Scalar(scalar) => parse_scalar(scalar, text),
        FeatureType::List(_) | FeatureType::Vector(..) => match value_json::parse(ty, text)? {
            TypedValue::Null => Err(InvalidValueError::new(
                text,
                format_args!("is not a value of type {ty}"),
            )),
            value => Ok(value),
        },
    }
}

/// Parses `text` as one scalar.
pub fn parse_scalar(scalar: ScalarType, text: &str) -> Result<TypedValue, InvalidValueError> {
    match scalar {
        ScalarType::Bool => match text {
            "true" | "True" | "TRUE" | "1" => Ok(TypedValue::Bool(true)),
            "false" | "False" | "FALSE" | "0" => Ok(TypedValue::Bool(false)),
            _ => Err(InvalidValueError::new(
                text,
                "is not a bool; write true or false",
            )),
        },
        ScalarType::Int32 => strip_zero_fraction(text)
            .parse()
            .map(TypedValue::Int32)
            .map_err(|_| integer_error(scalar, text)),
        ScalarType::Int64 => match strip_zero_fraction(text).parse::<i64>() {
            Ok(number) if text.ends_with(".0") && number.unsigned_abs() >= 1 << 53 => {
                let problem = "may have lost digits, because a float is exact only below 2^53; write the column as integers";
                Err(InvalidValueError::new(text, problem))
            }
            Ok(number) => Ok(TypedValue::Int64(number)),
            Err(_) => Err(integer_error(scalar, text)),
        },
        ScalarType::Float32 => {
            let value: f32 = text.parse().map_err(|_| float_error(scalar, text))?;
            is_within_range(value.is_infinite(), text)
                .then_some(TypedValue::Float32(value))
                .ok_or_else(|| float_error(scalar, text))
        }
        ScalarType::Float64 => {
            let value: f64 = text.parse().map_err(|_| float_error(scalar, text))?;
            is_within_range(value.is_infinite(), text)
                .then_some(TypedValue::Float64(value))
                .ok_or_else(|| float_error(scalar, text))
        }
        ScalarType::String => Ok(TypedValue::String(text.to_owned())),
        ScalarType::Bytes => STANDARD
            .decode(text)
            .map(TypedValue::Bytes)
            .map_err(|_| InvalidValueError::new(text, "is not base64, the format of bytes")),
        ScalarType::Timestamp => parse_micros(text).map(TypedValue::Timestamp),
    }
}

/// Returns `34` for `34.0`. Tools write whole numbers like this if their column contains floats or
/// decimals.
#[must_use]
pub fn strip_zero_fraction(text: &str) -> &str {
    match text.split_once('.') {
        Some((whole, fraction)) if fraction.bytes().all(|digit| digit == b'0') => whole,
        _ => text,
    }
}

/// Parses RFC 3339 as microseconds since 1970. Smaller fractions are rounded down.
pub fn parse_micros(text: &str) -> Result<i64, InvalidValueError> {
    let nanos = parse_nanoseconds(text).ok_or_else(|| {
        InvalidValueError::new(
            text,
            "is not a time with its zone; write it as RFC 3339, for example 2026-11-20T10:00:00Z",
        )
    })?;
    i64::try_from(nanos.div_euclid(1_000))
        .map_err(|_| InvalidValueError::new(text, "is a time out of range"))
}

/// Parses a time of a file or record as microseconds since 1970. As in Parquet, a time without a zone
/// is in UTC, and a date is its first moment.
pub fn parse_time(text: &str) -> Result<i64, InvalidValueError> {
    parse_micros(text).or_else(|error| {
        let complete = match text.rsplit_once(' ') {
            _ if text.len() == "2026-11-20".len() => format!("{text}T00:00:00Z"),
            // Snowflake and BigQuery write a blank before the zone.
            Some((time, "UTC" | "Z")) => format!("{time}Z"),
            Some((time, zone)) if zone.starts_with(['+', '-']) => format!("{time}{zone}"),
            _ => format!("{text}Z"),
        };
        parse_micros(&complete).map_err(|_| error)
    })
}

/// Formats a time as RFC 3339 in UTC, with as many digits as it needs.
#[must_use]
pub fn format_micros(micros: i64) -> String {
    EPOCH
        .checked_add(SignedDuration::from_micros(micros))
        .map_or_else(
            |_| format!("{micros} microseconds after 1970"),
            |time| format!("{time}Z"),
        )
}

/// Formats a value for a table.
#[must_use]
pub fn format(value: &TypedValue) -> String {
    match value {
        TypedValue::Null => "null".to_owned(),
        TypedValue::String(text) => text.clone(),
        TypedValue::Timestamp(micros) => format_micros(*micros),
        TypedValue::Bytes(bytes) => STANDARD.encode(bytes),
        value => value_json::render(value).to_string(),
    }
}

/// Formats a value for a terminal. Of a long list or vector, only the first values and the length are
/// shown.
#[must_use]
pub fn format_short(value: &TypedValue) -> String {
    const MAX_VALUES: usize = 4;
    match value_json::render(value) {
        Json::Array(values) if values.len() > MAX_VALUES => {
            format!("[{}, {}, … {}]", values[0], values[1], values.len())
        }
        _ => format(value),
    }
}

/// Whether the value is finite, or the text itself names an infinity. A number that is too large is
/// also parsed as infinite.
fn is_within_range(infinite: bool, text: &str) -> bool {
    !infinite
        || text
            .bytes()
            .any(|byte| byte.is_ascii_alphabetic() && !matches!(byte, b'e' | b'E'))
}

fn integer_error(scalar: ScalarType, text: &str) -> InvalidValueError {
    let range = match scalar {
        ScalarType::Int32 => "from -2147483648 to 2147483647",
        _ => "from -9223372036854775808 to 9223372036854775807",
    };
    InvalidValueError::new(
        text,
        format_args!("is not {}, a whole number {range}", scalar.as_str()),
    )
}

fn float_error(scalar: ScalarType, text: &str) -> InvalidValueError {
    InvalidValueError::new(
        text,
        format_args!(
            "is not a {} within its range; NaN, Infinity and -Infinity are allowed",
            scalar.as_str()
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(ty: &str, text: &str, expected: TypedValue) {
        assert_eq!(parse(ty.parse().unwrap(), text), Ok(expected), "{text}");
    }

    fn check_refused(ty: &str, text: &str, part: &str) {
        let message = parse(ty.parse().unwrap(), text).unwrap_err().to_string();
        assert!(message.contains(part), "{message}");
    }

    #[test]
    fn long_vector_is_shortened_for_a_terminal() {
        let vector = TypedValue::Float32Vector(vec![0.83, -0.28, 0.5, 1.0, 2.0]);
        assert_eq!(format_short(&vector), "[0.83, -0.28, … 5]");
        assert_eq!(format_short(&TypedValue::Int64(7)), "7");
    }

    #[test]
    fn integers_are_parsed_exactly() {
        check("int64", "9223372036854775807", TypedValue::Int64(i64::MAX));
        check(
            "int64",
            "9007199254740993",
            TypedValue::Int64((1 << 53) + 1),
        );
        check_refused("int64", "9223372036854775808", "is not int64");
        check("int64", "-34.00", TypedValue::Int64(-34));
        check_refused("int64", "1.01", "is not int64, a whole number");
        check_refused("int64", ".0", "is not int64");
        check_refused("int64", "1e3", "is not int64");
        check_refused("int32", "2147483648", "from -2147483648 to 2147483647");
    }

    #[test]
    fn floats_are_parsed_in_their_own_width() {
        check("float32", "0.1", TypedValue::Float32(0.1));
        // Just above the middle between two float32: reading it as float64 first would round down.
        check(
            "float32",
            "1.000000059604644775390626",
            TypedValue::Float32(1.000_000_1),
        );
        check("float64", "NaN", TypedValue::Float64(f64::NAN));
        check(
            "float64",
            "-Infinity",
            TypedValue::Float64(f64::NEG_INFINITY),
        );
        check_refused("float32", "1e39", "within its range");
        check_refused("float64", "12,5", "is not a float64");
    }

    #[test]
    fn times_need_a_zone_and_have_microsecond_precision() {
        check(
            "timestamp",
            "1970-01-01T00:00:01.5Z",
            TypedValue::Timestamp(1_500_000),
        );
        check(
            "timestamp",
            "1970-01-01T02:00:00+02:00",
            TypedValue::Timestamp(0),
        );
        check(
            "timestamp",
            "1969-12-31T23:59:59.9999999Z",
            TypedValue::Timestamp(-1),
        );
        check_refused("timestamp", "2026-11-20T10:00:00", "with its zone");
        assert_eq!(
            format_micros(1_763_632_800_000_001),
            "2025-11-20T10:00:00.000001Z"
        );
        assert_eq!(format_micros(0), "1970-01-01T00:00:00Z");
        let last = "9999-12-31T23:59:59.999999Z";
        check(
            "timestamp",
            last,
            TypedValue::Timestamp(253_402_300_799_999_999),
        );
        assert_eq!(format_micros(253_402_300_799_999_999), last);
        check(
            "timestamp",
            "9999-12-31 00:00:00+00:00",
            TypedValue::Timestamp(253_402_214_400_000_000),
        );
        check_refused("timestamp", "9999-12-31Z", "with its zone");
    }

    #[test]
    fn times_without_a_zone_are_in_utc() {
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
            let message = parse_time(text).unwrap_err().to_string();
            assert!(message.contains("is not a time"), "{message}");
        }
    }

    #[test]
    fn lists_and_vectors_are_json_arrays() {
        let items = vec![
            TypedValue::String("a".into()),
            TypedValue::String("b".into()),
        ];
        check("list<string>", r#"["a", "b"]"#, TypedValue::List(items));
        check(
            "vector<float32, 2>",
            "[1, 2.5]",
            TypedValue::Float32Vector(vec![1.0, 2.5]),
        );
        check_refused("vector<float32, 2>", "[1]", "vector<float32, 2>");
        check_refused("list<int64>", "1 2", "list<int64>");
    }

    #[test]
    fn bytes_are_base64_and_bools_are_case_tolerant() {
        check("bytes", "AP8=", TypedValue::Bytes(vec![0, 255]));
        check("bool", "True", TypedValue::Bool(true));
        check_refused("bytes", "%%", "base64");
        check_refused("bool", "yes", "true or false");
    }
}
