//! Parses and formats times in Feast's formats.

use crate::FeastCompatibility;
use jiff::{SignedDuration, civil::DateTime, tz::Offset};
use proto::{
    conversion::value_text::format_timestamp,
    time::{EPOCH, TimeUnit},
};
use serde_json::Value;

/// Why a value is not an `event_timestamp`.
#[derive(Debug, thiserror::Error)]
pub enum EventTimeError {
    #[error("an event_timestamp is null")]
    Null,
    #[error("{value} is not an event_timestamp; it looks like {} since 1970, so write it as text in ISO 8601", unit.as_str())]
    Number { value: Value, unit: TimeUnit },
    #[error("{value} is not an event_timestamp")]
    NotText { value: Value },
    #[error("Unknown datetime string format, unable to parse: {text}, at position 0")]
    UnknownFormat { text: String },
}

/// Parses an event time into microseconds: ISO 8601 with a time zone, or without one in UTC.
pub fn parse_event_time(value: &Value) -> Result<i64, EventTimeError> {
    let text = match value {
        Value::String(text) => text.trim(),
        Value::Null => return Err(EventTimeError::Null),
        other => {
            let value = other.clone();
            return Err(match other.as_i64().and_then(TimeUnit::guess) {
                Some((unit, _)) => EventTimeError::Number { value, unit },
                None => EventTimeError::NotText { value },
            });
        }
    };
    let instant = text.parse::<jiff::Timestamp>().ok();
    let civil =
        || text.parse::<DateTime>().ok()?.to_zoned_datetime(Offset::UTC.to_time_zone()).ok();
    let instant = instant.or_else(|| civil().map(|zoned| zoned.timestamp()));
    instant
        .map(jiff::Timestamp::as_microsecond)
        .ok_or_else(|| EventTimeError::UnknownFormat { text: text.to_owned() })
}

/// Formats a time as Atoll's own requests contain it. If RFC 3339 cannot represent the time, the
/// result is a number, which is refused.
pub fn to_request_value(micros: i64) -> Value {
    format_timestamp(micros).map_or_else(|| micros.into(), Value::from)
}

/// Formats a time in a response as protobuf's JSON does. The Python server truncates to seconds.
pub fn format_time(micros: i64, compat: FeastCompatibility) -> String {
    let micros = match compat {
        FeastCompatibility::Spec => micros,
        FeastCompatibility::Python => micros - micros.rem_euclid(1_000_000),
    };
    let Ok(time) = EPOCH.checked_add(SignedDuration::from_micros(micros)) else {
        return "9999-12-31T23:59:59Z".to_owned();
    };
    let fraction = micros.rem_euclid(1_000_000);
    let seconds = time.strftime("%Y-%m-%dT%H:%M:%S");
    match (fraction, fraction % 1_000) {
        (0, _) => format!("{seconds}Z"),
        (_, 0) => format!("{seconds}.{:03}Z", fraction / 1_000),
        _ => format!("{seconds}.{fraction:06}Z"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn event_times_are_parsed_in_every_feast_format() {
        for text in [
            "2026-11-20T10:00:00Z",
            "2026-11-20T10:00:00",
            "2026-11-20 10:00:00",
            "2026-11-20T12:00:00+02:00",
            "2026-11-20T10:00:00.000000+00:00",
        ] {
            assert_eq!(parse_event_time(&json!(text)).ok(), Some(1_795_168_800_000_000), "{text}");
        }
        assert!(parse_event_time(&json!("soon")).is_err());
        assert!(parse_event_time(&Value::Null).is_err());
    }

    #[test]
    fn times_are_formatted_with_as_many_digits_as_in_protobuf() {
        let formatted =
            |micros: i64| format_time(1_795_168_800_000_000 + micros, FeastCompatibility::Spec);
        assert_eq!(formatted(0), "2026-11-20T10:00:00Z");
        assert_eq!(formatted(250_000), "2026-11-20T10:00:00.250Z");
        assert_eq!(formatted(1), "2026-11-20T10:00:00.000001Z");
        assert_eq!(format_time(1_999_999, FeastCompatibility::Python), "1970-01-01T00:00:01Z");
    }
}
