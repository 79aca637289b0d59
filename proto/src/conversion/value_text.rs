//! Converts scalars from and to text: keys on the command line, fields of tables and strings in
//! JSON.
//!
//! Numbers are parsed directly as their declared type, and never as a wider type first.

use super::InvalidValueError;
use crate::{time::EPOCH, types::ScalarType, value::TypedValue};
use base64::{
    Engine as _,
    alphabet::STANDARD,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use jiff::{
    SignedDuration,
    civil::DateTime,
    tz::{AmbiguousOffset, TimeZone},
};
use std::str::FromStr;

const DATE_BYTES: usize = "2026-11-20".len();

/// Encodes with padding, and decodes with or without it.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Parses `text` as one scalar.
pub fn parse_scalar(scalar: ScalarType, text: &str) -> Result<TypedValue, InvalidValueError> {
    match scalar {
        ScalarType::Bool => match text {
            "true" | "True" | "TRUE" | "1" => Ok(TypedValue::Bool(true)),
            "false" | "False" | "FALSE" | "0" => Ok(TypedValue::Bool(false)),
            _ => Err(InvalidValueError::new(text, "is not a bool; write true or false")),
        },
        ScalarType::Int32 => parse_integer(text, "int32").map(TypedValue::Int32),
        ScalarType::Int64 => parse_integer(text, "int64").map(TypedValue::Int64),
        ScalarType::Float32 => parse_float(text, "float32").map(TypedValue::Float32),
        ScalarType::Float64 => parse_float(text, "float64").map(TypedValue::Float64),
        ScalarType::String => Ok(TypedValue::String(text.to_owned())),
        ScalarType::Bytes => decode_bytes(text).map(TypedValue::Bytes),
        ScalarType::Timestamp => parse_micros(text).map(TypedValue::Timestamp),
    }
}

/// Parses a signed integer of at most 64 bits. `name` is that of its type, for messages.
pub(super) fn parse_integer<T: TryFrom<i64>>(
    text: &str,
    name: &str,
) -> Result<T, InvalidValueError> {
    let range_error = || {
        let max = i64::MAX >> (64 - 8 * size_of::<T>());
        let problem = format!("is not {name}, a whole number from {} to {max}", -max - 1);
        InvalidValueError::new(text, problem)
    };
    let number: i64 = strip_zero_fraction(text).parse().map_err(|_| range_error())?;
    let value = T::try_from(number).map_err(|_| range_error())?;
    if text.ends_with(".0") && number.unsigned_abs() >= 1 << 53 {
        let problem = "may have lost digits, because a float is exact only below 2^53; write the column as integers";
        return Err(InvalidValueError::new(text, problem));
    }
    Ok(value)
}

/// Returns `34` for `34.0`. Tools write whole numbers like this if their column contains floats or
/// decimals.
pub(super) fn strip_zero_fraction(text: &str) -> &str {
    match text.split_once('.') {
        Some((whole, fraction)) if fraction.bytes().all(|digit| digit == b'0') => whole,
        _ => text,
    }
}

/// Parses a float. `name` is that of its type, for messages.
pub(super) fn parse_float<T>(text: &str, name: &str) -> Result<T, InvalidValueError>
where
    T: FromStr + Into<f64> + Copy,
{
    // A number that is too large is also parsed as infinite, but the name of an infinity has no digits.
    let is_too_large = |value: T| value.into().is_infinite() && text.contains(char::is_numeric);
    match text.parse() {
        Ok(value) if !is_too_large(value) => Ok(value),
        _ => Err(InvalidValueError::new(
            text,
            format_args!(
                "is not a {name} within its range; NaN, Infinity and -Infinity are allowed"
            ),
        )),
    }
}

/// Decodes base64, with or without padding.
pub fn decode_bytes(text: &str) -> Result<Vec<u8>, InvalidValueError> {
    BASE64
        .decode(text)
        .map_err(|_| InvalidValueError::new(text, "is not base64, the format of bytes"))
}

/// Encodes bytes as base64 with padding.
pub fn encode_bytes(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

/// Parses RFC 3339 as microseconds since 1970. Smaller fractions are rounded down.
pub fn parse_micros(text: &str) -> Result<i64, InvalidValueError> {
    let nanos = parse_nanoseconds(text).ok_or_else(|| {
        InvalidValueError::new(
            text,
            "is not a time with its zone; write it as RFC 3339, for example 2026-11-20T10:00:00Z in the time zone UTC",
        )
    })?;
    i64::try_from(nanos.div_euclid(1_000))
        .map_err(|_| InvalidValueError::new(text, "is a time out of range"))
}

/// Parses RFC 3339 into nanoseconds since 1970.
///
/// jiff's timestamps end a day before those of RFC 3339, so that they can be represented in every
/// time zone. The last day, which often means "for ever", is therefore parsed as a date and time in
/// UTC.
fn parse_nanoseconds(text: &str) -> Option<i128> {
    if let Ok(time) = text.parse::<jiff::Timestamp>() {
        return Some(time.as_nanosecond());
    }
    let text_in_utc = text.strip_suffix('Z').or(text.strip_suffix("+00:00"))?;
    let is_last_day = text_in_utc.starts_with("9999-12-3") && text_in_utc.contains(':');
    let time: DateTime = text_in_utc.parse().ok().filter(|_| is_last_day)?;
    Some(time.duration_since(EPOCH).as_nanos())
}

/// Parses a time of a file or record as microseconds since 1970. As in Parquet, a time without a zone
/// is in UTC, and a date is its first moment.
pub fn parse_time(text: &str) -> Result<i64, InvalidValueError> {
    parse_local_time(text).map_or_else(|| parse_instant(text), Ok)
}

/// Parses a date with a time of day and without a zone, as if it were in UTC. `None` for other texts.
pub fn parse_local_time(text: &str) -> Option<i64> {
    let time_of_day = text.get(DATE_BYTES + 1..)?;
    let is_local = |byte: u8| byte.is_ascii_digit() || b":.,".contains(&byte);
    let text = time_of_day.bytes().all(is_local).then_some(text)?;
    parse_micros(&format!("{text}Z")).ok()
}

fn parse_instant(text: &str) -> Result<i64, InvalidValueError> {
    parse_micros(text).or_else(|error| {
        let complete = match text.rsplit_once(' ') {
            _ if text.len() == DATE_BYTES => format!("{text}T00:00:00Z"),
            // Snowflake and BigQuery write a blank before the zone.
            Some((time, "UTC" | "Z")) => format!("{time}Z"),
            Some((time, zone)) if zone.starts_with(['+', '-']) => format!("{time}{zone}"),
            _ => format!("{text}Z"),
        };
        parse_micros(&complete).map_err(|_| error)
    })
}

/// Converts what the clocks of a zone show, in microseconds since 1970, to the time in UTC. Refuses a
/// time that they skip or repeat.
pub fn convert_local_time(micros: i64, zone: &TimeZone) -> Result<i64, InvalidValueError> {
    let offset =
        to_date_time(micros).map(|time| (time, zone.to_ambiguous_timestamp(time).offset()));
    let (time, problem) = match offset {
        None => return Ok(micros),
        Some((_, AmbiguousOffset::Unambiguous { offset })) => {
            return Ok(micros - i64::from(offset.seconds()) * 1_000_000);
        }
        Some((time, AmbiguousOffset::Gap { .. })) => (time, "does not exist"),
        Some((time, AmbiguousOffset::Fold { .. })) => (time, "occurs twice"),
    };
    let zone = zone.iana_name().unwrap_or_default();
    Err(InvalidValueError(format!(
        "{time} {problem} in {zone}, because its clocks change; let the producer write UTC or the offset"
    )))
}

/// Formats a time as RFC 3339 in UTC, with as many digits as it needs; `None` outside of the years
/// that RFC 3339 can represent.
pub fn format_timestamp(micros: i64) -> Option<String> {
    let time = to_date_time(micros).filter(|time| time.year() >= 0)?;
    Some(format!("{time}Z"))
}

/// Formats any time for people, as [`format_timestamp`] does where it can.
pub fn format_micros(micros: i64) -> String {
    to_date_time(micros)
        .map_or_else(|| format!("{micros} microseconds after 1970"), |time| format!("{time}Z"))
}

fn to_date_time(micros: i64) -> Option<DateTime> {
    EPOCH.checked_add(SignedDuration::from_micros(micros)).ok()
}
