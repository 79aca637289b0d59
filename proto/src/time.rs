//! Points in time as they are stored: microseconds since 1970 UTC.
//!
//! Pure arithmetic. Only drivers read a clock; here `now` is always an argument.

use jiff::civil::DateTime;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// When a fact was true, as its writer says. It ranges from 1970 to 2255, because the index stores
/// 53 bits.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct EventTime(u64);

impl EventTime {
    /// The last point that can be stored.
    pub const MAX: Self = Self((1 << 53) - 1);

    /// The start of 1971. Writes with an earlier event time are refused, because it almost always
    /// comes from a number in the wrong unit: today's seconds or milliseconds, taken for
    /// microseconds, are times in January 1970.
    pub const FIRST_ACCEPTED: Self = Self(31_536_000_000_000);

    /// The point `micros` after 1970, if it can be stored.
    pub const fn from_micros(micros: i64) -> Option<Self> {
        if micros < 0 || micros as u64 > Self::MAX.0 { None } else { Some(Self(micros as u64)) }
    }

    /// The point `micros` after 1970, no later than [`Self::MAX`].
    pub const fn saturating(micros: u64) -> Self {
        if micros > Self::MAX.0 { Self::MAX } else { Self(micros) }
    }

    /// Microseconds since 1970.
    pub const fn micros(self) -> u64 {
        self.0
    }

    /// The point `span` later, no later than [`Self::MAX`].
    #[must_use]
    pub fn plus(self, span: Duration) -> Self {
        let micros = u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
        Self::saturating(self.0.saturating_add(micros))
    }

    /// The point `span` earlier, no earlier than 1970.
    #[must_use]
    pub fn minus(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(span.as_micros()).unwrap_or(u64::MAX)))
    }
}

/// Stands for a row without an event time in the columns of a write. It is not the smallest
/// integer, because NumPy uses that for a missing time: such a row is refused, as in files.
pub const NO_EVENT_TIME: i64 = i64::MIN + 1;

/// The unit of a number that is meant as a time since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeUnit {
    #[serde(rename = "s")]
    Seconds,
    #[serde(rename = "ms")]
    Milliseconds,
    #[serde(rename = "us")]
    Microseconds,
    #[serde(rename = "ns")]
    Nanoseconds,
}

impl TimeUnit {
    /// All units, from the longest to the shortest.
    pub const ALL: [Self; 4] =
        [Self::Seconds, Self::Milliseconds, Self::Microseconds, Self::Nanoseconds];

    /// The name in messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Seconds => "seconds",
            Self::Milliseconds => "milliseconds",
            Self::Microseconds => "microseconds",
            Self::Nanoseconds => "nanoseconds",
        }
    }

    /// The name in definition files and in options of commands.
    pub const fn symbol(self) -> &'static str {
        match self {
            Self::Seconds => "s",
            Self::Milliseconds => "ms",
            Self::Microseconds => "us",
            Self::Nanoseconds => "ns",
        }
    }

    /// Converts a time in this unit to microseconds since 1970, rounded down. `None` if it is out of
    /// range.
    pub const fn to_micros(self, number: i64) -> Option<i64> {
        match self {
            Self::Seconds => number.checked_mul(1_000_000),
            Self::Milliseconds => number.checked_mul(1_000),
            Self::Microseconds => Some(number),
            Self::Nanoseconds => Some(number.div_euclid(1_000)),
        }
    }

    /// Converts `number` to microseconds, if the result can be an event time.
    fn to_event_time(self, number: i64) -> Option<EventTime> {
        EventTime::from_micros(self.to_micros(number)?)
            .filter(|time| *time >= EventTime::FIRST_ACCEPTED)
    }

    /// Guesses the unit of a time, and returns the time. The accepted event times span a factor of
    /// less than 1,000, so at most one unit gives such a time.
    pub fn guess(number: i64) -> Option<(Self, EventTime)> {
        Self::ALL.into_iter().find_map(|unit| Some((unit, unit.to_event_time(number)?)))
    }
}

/// The start of 1970 as a date and time in UTC.
pub const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_of_a_time_is_guessed_from_its_size() {
        let micros = 1_795_168_800_000_000;
        let time = EventTime::from_micros(micros).unwrap();
        for (number, unit) in [
            (micros / 1_000_000, TimeUnit::Seconds),
            (micros / 1_000, TimeUnit::Milliseconds),
            (micros, TimeUnit::Microseconds),
            (micros * 1_000, TimeUnit::Nanoseconds),
        ] {
            assert_eq!(TimeUnit::guess(number), Some((unit, time)));
            let matches =
                TimeUnit::ALL.into_iter().filter(|unit| unit.to_event_time(number).is_some());
            assert_eq!(matches.count(), 1);
        }
        for number in [i64::MIN, -1, 0, 20_000] {
            assert_eq!(TimeUnit::guess(number), None);
        }
    }

    #[test]
    fn units_are_converted_to_microseconds_rounded_down() {
        assert_eq!(TimeUnit::Seconds.to_micros(-2), Some(-2_000_000));
        assert_eq!(TimeUnit::Nanoseconds.to_micros(-1), Some(-1));
        assert_eq!(TimeUnit::Nanoseconds.to_micros(1_999), Some(1));
        assert_eq!(TimeUnit::Seconds.to_micros(i64::MAX), None);
    }

    #[test]
    fn times_out_of_range_are_refused_or_clamped() {
        assert_eq!(EventTime::from_micros(-1), None);
        assert_eq!(EventTime::from_micros(1 << 53), None);
        assert_eq!(EventTime::from_micros((1 << 53) - 1), Some(EventTime::MAX));
        assert_eq!(EventTime::from_micros(0).unwrap().minus(Duration::from_secs(1)).micros(), 0);
        assert_eq!(EventTime::MAX.plus(Duration::MAX), EventTime::MAX);
    }
}
