//! Lengths of time as definition files write them: `30d`, `1h30m`, `500ms`, `none`.
//!
//! The grammar is that of [`proto::duration`]. Commands and the stored state have one whole number
//! and one unit, such as `90m`, which every release reads.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr, time::Duration};

const UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
/// One hundred years: longer ago than any event time, and far from overflow.
const LONGEST_MILLIS: u64 = 36_500 * 86_400_000;

/// A length of time in whole milliseconds, at most a hundred years.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HumanDuration(u64);

/// A length of time, or `none`: the type of `ttl`, `max_late` and `freshness`. `Unlimited` is the
/// longest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum DurationLimit {
    /// At most this length.
    Within(HumanDuration),
    /// No limit, written `none`.
    Unlimited,
}

/// The error for a text that is not a length of time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a length of time; write numbers with units (ms, s, m, h, d, y) that add up to whole milliseconds and at most 100 years, such as 30d or 1h30m{or_none}"
)]
pub struct InvalidDurationError {
    text: String,
    or_none: &'static str,
}

impl HumanDuration {
    /// Creates a duration from a number of days.
    pub const fn days(days: u64) -> Self {
        Self(days * UNITS[0].1)
    }

    /// Creates a duration from a number of milliseconds, and cuts it to the longest one.
    pub fn from_millis(millis: u64) -> Self {
        Self(millis.min(LONGEST_MILLIS))
    }

    /// The duration in milliseconds.
    pub const fn millis(self) -> u64 {
        self.0
    }

    /// The duration as a [`Duration`].
    pub const fn duration(self) -> Duration {
        Duration::from_millis(self.0)
    }

    fn parse(text: &str) -> Option<Self> {
        let duration = proto::duration::parse(text)?;
        let span = Self(u64::try_from(duration.as_millis()).ok()?);
        (span.duration() == duration && span.0 <= LONGEST_MILLIS).then_some(span)
    }
}

impl DurationLimit {
    /// The length, or `None` if there is no limit.
    pub const fn span(self) -> Option<HumanDuration> {
        match self {
            Self::Within(span) => Some(span),
            Self::Unlimited => None,
        }
    }
}

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fits = |(_, millis): &(&str, u64)| self.0.is_multiple_of(*millis) && self.0 > 0;
        let (unit, millis) = UNITS.into_iter().find(fits).unwrap_or(("s", 1_000));
        write!(f, "{}{unit}", self.0 / millis)
    }
}

impl fmt::Display for DurationLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Within(span) => span.fmt(f),
            Self::Unlimited => f.write_str("none"),
        }
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(80).collect()
}

impl FromStr for HumanDuration {
    type Err = InvalidDurationError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text).ok_or_else(|| InvalidDurationError { text: shortened(text), or_none: "" })
    }
}

impl FromStr for DurationLimit {
    type Err = InvalidDurationError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.trim() == "none" {
            return Ok(Self::Unlimited);
        }
        let invalid = || InvalidDurationError { text: shortened(text), or_none: ", or none" };
        HumanDuration::parse(text).map(Self::Within).ok_or_else(invalid)
    }
}

macro_rules! as_text {
    ($name:ident, $pattern:literal) => {
        impl TryFrom<String> for $name {
            type Error = InvalidDurationError;
            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }

        impl JsonSchema for $name {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::json_schema!({ "type": "string", "pattern": $pattern })
            }
        }
    };
}

as_text!(HumanDuration, "^([0-9]+(\\.[0-9]+)? ?(ms|s|m|h|d|y) ?)+$");
as_text!(DurationLimit, "^(none|([0-9]+(\\.[0-9]+)? ?(ms|s|m|h|d|y) ?)+)$");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_round_trip_in_their_largest_unit() {
        for (text, printed) in [
            ("30d", "30d"),
            ("24h", "1d"),
            ("90m", "90m"),
            ("1500ms", "1500ms"),
            ("0s", "0s"),
            (" 007 d ", "7d"),
            ("36500d", "36500d"),
        ] {
            let span: HumanDuration = text.parse().unwrap();
            assert_eq!(span.to_string(), printed);
            assert_eq!(printed.parse(), Ok(span));
        }
        assert_eq!("none".parse(), Ok(DurationLimit::Unlimited));
        assert!(DurationLimit::Unlimited > DurationLimit::Within(HumanDuration(LONGEST_MILLIS)));
    }

    #[test]
    fn sums_and_fractions_are_stored_with_one_unit() {
        for (text, stored) in [("1h30m", "90m"), ("1d 12h", "36h"), ("1.5h", "90m")] {
            let limit: DurationLimit = text.parse().unwrap();
            assert_eq!(serde_json::to_value(limit).unwrap(), stored);
        }
    }

    #[test]
    fn invalid_durations_are_refused() {
        for text in [
            "",
            "30",
            "d",
            "-1d",
            "1h30",
            "1.5ms",
            "1us",
            "30 days",
            "99999999999999999999s",
            "40000d",
        ] {
            assert!(text.parse::<HumanDuration>().is_err(), "{text:?} was accepted");
        }
        assert!("none".parse::<HumanDuration>().is_err(), "only a DurationLimit can be none");
    }
}
