//! Parses durations and timestamps in JSON, and encodes and decodes bytes.

use crate::time_format::format_timestamp;
use base64::{
    Engine,
    alphabet::STANDARD,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use proto::{
    reason::{ErrorReason, RequestError},
    time::{TimeUnit, parse_nanoseconds},
};
use serde_json::Value;
use std::time::Duration;

/// Encodes with padding, and decodes with or without it.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Encodes bytes as base64.
pub fn encode_bytes(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

/// Decodes base64.
pub fn decode_bytes(text: &str) -> Result<Vec<u8>, String> {
    BASE64
        .decode(text)
        .map_err(|error| format!("{text:?} is not base64: {error}"))
}

/// Decodes the base64 text of an optional field.
pub fn parse_optional_bytes(field: &str, text: Option<&str>) -> Result<Vec<u8>, RequestError> {
    let decoded = text.map(decode_bytes).transpose();
    decoded
        .map(Option::unwrap_or_default)
        .map_err(|error| RequestError::for_field(ErrorReason::InvalidRequest, field, error))
}

/// Parses the duration in an optional field.
pub fn parse_optional_duration(
    field: &str,
    text: Option<&str>,
) -> Result<Option<Duration>, RequestError> {
    let parsed = text.map(|text| {
        parse_duration(text).ok_or_else(|| {
            let error = format!(
                "{text:?} is not a duration; write a number and us, ms, s, m, h or d, as \"1.5s\""
            );
            RequestError::for_field(ErrorReason::InvalidRequest, field, error)
        })
    });
    parsed.transpose()
}

/// Cuts off what is below a microsecond.
fn parse_duration(text: &str) -> Option<Duration> {
    let micros = proto::duration::parse(text)?.as_micros();
    u64::try_from(micros).ok().map(Duration::from_micros)
}

/// Parses an RFC 3339 string into microseconds since 1970. More digits are cut off. Numbers are
/// refused, because their unit is not known.
pub fn parse_time_micros(value: &Value) -> Result<i64, String> {
    let Some(text) = value.as_str() else {
        let guess = value.as_i64().and_then(TimeUnit::guess);
        let guess = guess.and_then(|(unit, time)| {
            let time = format_timestamp(i64::try_from(time.micros()).ok()?)?;
            Some((unit.as_str(), time))
        });
        return Err(match guess {
            Some((unit, time)) => format!(
                "{value} is a number without a unit; write RFC 3339, which is {time:?} if the number means {unit}"
            ),
            None => format!("{value} is not a time; write RFC 3339, as \"2026-11-20T10:00:00Z\""),
        });
    };
    let nanos = parse_nanoseconds(text).ok_or_else(|| {
        format!("{text:?} is not RFC 3339 with a time zone, as \"2026-11-20T10:00:00Z\"")
    })?;
    i64::try_from(nanos.div_euclid(1_000)).map_err(|_| format!("{text:?} is a time out of range"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn durations_are_parsed_in_every_unit() {
        let cases = [
            ("1.5s", Some(1_500_000)),
            ("20ms", Some(20_000)),
            ("7us", Some(7)),
            ("2m", Some(120_000_000)),
            ("1h", Some(3_600_000_000)),
            ("5", None),
            ("s", None),
            ("-1s", None),
            ("1.s", Some(1_000_000)),
            ("1e3s", None),
            ("1m30s", Some(90_000_000)),
            ("7d", Some(604_800_000_000)),
            ("1.9us", Some(1)),
        ];
        for (text, expected) in cases {
            assert_eq!(
                parse_duration(text),
                expected.map(Duration::from_micros),
                "{text:?}"
            );
        }
    }

    #[test]
    fn times_have_microsecond_precision() {
        let last = 253_402_300_799_999_999;
        assert_eq!(
            format_timestamp(last).unwrap(),
            "9999-12-31T23:59:59.999999Z"
        );
        assert_eq!(format_timestamp(last + 1), None);
        for micros_since_1970 in [0, 1, 1_795_000_000_123_456, -5, last] {
            let text = format_timestamp(micros_since_1970).unwrap();
            assert!(text.ends_with('Z'));
            assert_eq!(parse_time_micros(&json!(text)), Ok(micros_since_1970));
        }
        assert_eq!(format_timestamp(i64::MAX), None);
        for (text, micros) in [
            ("2026-11-20T10:00:00.123456789Z", 1_795_168_800_123_456),
            ("1969-12-31T23:59:59.999999999Z", -1),
            ("9999-12-31T00:00:00+00:00", 253_402_214_400_000_000),
        ] {
            assert_eq!(parse_time_micros(&json!(text)), Ok(micros));
        }
        assert!(parse_time_micros(&json!("yesterday")).is_err());
        assert!(parse_time_micros(&json!("9999-12-31Z")).is_err());
    }

    #[test]
    fn numbers_are_refused_with_the_time_that_they_probably_mean() {
        for (number, unit) in [
            (1_795_168_800_i64, "seconds"),
            (1_795_168_800_000, "milliseconds"),
            (1_795_168_800_000_000, "microseconds"),
            (1_795_168_800_000_000_000, "nanoseconds"),
        ] {
            let error = parse_time_micros(&json!(number)).unwrap_err();
            let hint = format!("\"2026-11-20T10:00:00Z\" if the number means {unit}");
            assert!(error.contains(&hint), "{error}");
        }
        for other in [json!(5), json!(1.5), json!(true)] {
            let error = parse_time_micros(&other).unwrap_err();
            assert!(error.contains("write RFC 3339"), "{error}");
        }
    }

    #[test]
    fn base64_is_decoded_with_and_without_padding() {
        assert_eq!(encode_bytes(&[1]), "AQ==");
        assert_eq!(
            (decode_bytes("AQ"), decode_bytes("AQ==")),
            (Ok(vec![1]), Ok(vec![1]))
        );
        assert!(decode_bytes("%").is_err());
    }
}
