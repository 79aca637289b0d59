//! Parses `--event-time COLUMN[:s|ms|us|ns]`: the column of the event time, and the unit if it
//! contains integers.

use crate::{cell_input::InvalidValueError, value_text};
use proto::time::TimeUnit;
use std::str::FromStr;

/// The value of `--event-time`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventTimeColumn {
    /// The column of the file, or the field of a JSON row.
    pub column: String,
    /// The unit. Required if the column contains integers.
    pub unit: Option<TimeUnit>,
}

impl EventTimeColumn {
    /// Reads an event time that is given as text, in microseconds since 1970.
    pub fn parse_text(&self, text: &str) -> Result<i64, InvalidValueError> {
        let Some(unit) = self.unit else {
            return value_text::parse_time(text);
        };
        let count = value_text::strip_zero_fraction(text).parse();
        let count = count.map_err(|_| {
            let unit = unit.symbol();
            InvalidValueError::new(text, format_args!("is not a whole number in {unit}"))
        })?;
        to_micros(unit, count)
    }
}

/// Converts a time in `unit` to microseconds since 1970.
pub fn to_micros(unit: TimeUnit, count: i64) -> Result<i64, InvalidValueError> {
    unit.to_micros(count).ok_or_else(|| {
        let problem = format!("{} after 1970 is out of range", unit.symbol());
        InvalidValueError::new(&count.to_string(), problem)
    })
}

/// The value does not name a column.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} does not name a column; write COLUMN, or COLUMN:s, :ms, :us or :ns if the column contains integers"
)]
pub struct InvalidEventTimeError(String);

impl FromStr for EventTimeColumn {
    type Err = InvalidEventTimeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let with_unit = TimeUnit::ALL.into_iter().find_map(|unit| {
            let column = text.strip_suffix(unit.symbol())?.strip_suffix(':')?;
            Some((column, unit))
        });
        let (column, unit) = match with_unit {
            Some((column, unit)) => (column, Some(unit)),
            None => (text, None),
        };
        if column.is_empty() {
            return Err(InvalidEventTimeError(text.to_owned()));
        }
        Ok(Self {
            column: column.to_owned(),
            unit,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_parsed(text: &str, column: &str, unit: Option<TimeUnit>) {
        let parsed: EventTimeColumn = text.parse().unwrap();
        assert_eq!((parsed.column.as_str(), parsed.unit), (column, unit));
    }

    #[test]
    fn text_after_the_last_colon_is_the_unit_if_it_is_valid() {
        assert_parsed("at", "at", None);
        assert_parsed("at:s", "at", Some(TimeUnit::Seconds));
        assert_parsed("at:ms", "at", Some(TimeUnit::Milliseconds));
        assert_parsed("a:b:ns", "a:b", Some(TimeUnit::Nanoseconds));
        assert_parsed("meta:time", "meta:time", None);
        assert!(":us".parse::<EventTimeColumn>().is_err());
    }
}
