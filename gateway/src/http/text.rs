//! Parses the durations, tokens and time zones in optional fields of requests.

use jiff::tz::TimeZone;
use proto::{
    conversion::{
        input::{LocalTimes, Rules},
        value_text::{decode_bytes, parse_zone},
    },
    reason::{ErrorReason, RequestError},
};
use std::time::Duration;

/// Decodes the base64 text of an optional field.
pub fn parse_optional_bytes(field: &str, text: Option<&str>) -> Result<Vec<u8>, RequestError> {
    let decoded = text.map(decode_bytes).transpose();
    decoded
        .map(Option::unwrap_or_default)
        .map_err(|error| RequestError::for_field(ErrorReason::InvalidRequest, field, error.0))
}

/// The zone that a request declares for its times without one.
pub struct RequestZone(Option<TimeZone>);

impl RequestZone {
    /// Parses the optional field `time_zone`.
    pub fn parse(name: Option<&str>) -> Result<Self, RequestError> {
        let zone = name.map(parse_zone).transpose().map_err(|error| {
            RequestError::for_field(ErrorReason::InvalidRequest, "time_zone", error.0)
        })?;
        Ok(Self(zone))
    }

    /// The rules for converting the request's values.
    pub fn rules(&self) -> Rules<'_> {
        let local_times = LocalTimes::new(self.0.as_ref(), "the request's field time_zone");
        Rules { local_times, ..Rules::REQUEST }
    }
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

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(parse_duration(text), expected.map(Duration::from_micros), "{text:?}");
        }
    }
}
