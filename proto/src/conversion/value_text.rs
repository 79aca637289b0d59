//! The forms of booleans, bytes and times in text.

use super::{
    ConversionError, InvalidValueError,
    input::{LocalTimes, Rules, TimeTexts},
};
use crate::time::EPOCH;
use base64::{
    Engine as _,
    alphabet::STANDARD,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use data_encoding::HEXLOWER_PERMISSIVE;
use jiff::{
    SignedDuration,
    civil::DateTime,
    tz::{AmbiguousOffset, TimeZone},
};

const DATE_BYTES: usize = "2026-11-20".len();

/// Encodes with padding, and decodes with or without it.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

pub(super) fn to_bool(text: &str) -> Result<bool, ConversionError> {
    match text {
        "true" | "True" | "TRUE" | "t" | "1" => Ok(true),
        "false" | "False" | "FALSE" | "f" | "0" => Ok(false),
        _ => Err(ConversionError::NotBool),
    }
}

/// Decodes base64, or hexadecimal digits after `\x`, as PostgreSQL writes them.
pub(super) fn to_bytes(text: &str) -> Result<Vec<u8>, ConversionError> {
    let bytes = match text.strip_prefix(r"\x") {
        Some(digits) => HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok(),
        None => BASE64.decode(text).ok(),
    };
    bytes.ok_or(ConversionError::NotBase64)
}

/// Decodes base64, with or without padding.
pub fn decode_bytes(text: &str) -> Result<Vec<u8>, InvalidValueError> {
    to_bytes(text).map_err(|error| InvalidValueError::new(text, error))
}

/// Encodes bytes as base64 with padding.
pub fn encode_bytes(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

/// Parses RFC 3339 as microseconds since 1970. Smaller fractions are rounded down.
pub fn parse_micros(text: &str) -> Result<i64, InvalidValueError> {
    to_micros(text, &Rules::REQUEST).map_err(|error| InvalidValueError::new(text, error))
}

/// Whether a text of a file is a date or a time, with or without a zone.
pub fn is_time(text: &str) -> bool {
    parse_local_time(text).is_some() || parse_exported_time(text).is_some()
}

/// Finds the zone that a user has declared.
pub fn parse_zone(name: &str) -> Result<TimeZone, InvalidValueError> {
    let zone = TimeZone::get(name).ok().filter(|zone| !zone.is_unknown());
    zone.ok_or_else(|| {
        InvalidValueError::new(
            name,
            "is not a time zone; write a name such as America/New_York or UTC",
        )
    })
}

pub(super) fn to_micros(text: &str, rules: &Rules<'_>) -> Result<i64, ConversionError> {
    if let Some(micros) = parse_local_time(text) {
        return to_utc(micros, rules.local_times);
    }
    let micros = match rules.time_texts {
        TimeTexts::Rfc3339 => parse_rfc_3339(text),
        TimeTexts::Exported => parse_exported_time(text),
    };
    micros.ok_or(ConversionError::NotTime)
}

fn parse_rfc_3339(text: &str) -> Option<i64> {
    i64::try_from(parse_nanoseconds(text)?.div_euclid(1_000)).ok()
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

/// Parses a date with a time of day and without a zone, as if it were in UTC. `None` for other texts.
pub fn parse_local_time(text: &str) -> Option<i64> {
    let time_of_day = text.get(DATE_BYTES + 1..)?;
    let is_local = |byte: u8| byte.is_ascii_digit() || b":.,".contains(&byte);
    let text = time_of_day.bytes().all(is_local).then_some(text)?;
    parse_rfc_3339(&format!("{text}Z"))
}

fn parse_exported_time(text: &str) -> Option<i64> {
    parse_rfc_3339(text).or_else(|| {
        let complete = match text.rsplit_once(' ') {
            _ if text.len() == DATE_BYTES => format!("{text}T00:00:00Z"),
            // Snowflake and BigQuery write a blank before the zone.
            Some((time, "UTC" | "Z")) => format!("{time}Z"),
            Some((time, zone)) if zone.starts_with(['+', '-']) => format!("{time}{zone}"),
            _ => return None,
        };
        parse_rfc_3339(&complete)
    })
}

/// Converts what the clocks of a zone show, in microseconds since 1970, to the time in UTC. Refuses a
/// time that they skip or repeat.
pub fn to_utc(micros: i64, local_times: LocalTimes<'_>) -> Result<i64, ConversionError> {
    let zone = match local_times {
        LocalTimes::Refused(setting) => return Err(ConversionError::MissingZone(setting)),
        LocalTimes::Zone(zone) => zone,
    };
    if *zone == TimeZone::UTC {
        return Ok(micros);
    }
    let problem = match to_date_time(micros).map(|time| zone.to_ambiguous_timestamp(time).offset())
    {
        None => return Ok(micros),
        Some(AmbiguousOffset::Unambiguous { offset }) => {
            return Ok(micros - i64::from(offset.seconds()) * 1_000_000);
        }
        Some(AmbiguousOffset::Gap { .. }) => "does not exist",
        Some(AmbiguousOffset::Fold { .. }) => "occurs twice",
    };
    Err(ConversionError::AmbiguousTime {
        problem,
        zone: zone.iana_name().unwrap_or_default().into(),
    })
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
