//! Parses `--event-time COLUMN[:s|ms|us|ns]`: the column of the event time, and the unit if it
//! contains integers.

use crate::InvalidValueError;
use proto::{
    conversion::{
        ConversionError,
        input::{self, Rules},
    },
    time::TimeUnit,
};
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
    pub fn parse_text(&self, text: &str, rules: &Rules<'_>) -> Result<i64, InvalidValueError> {
        match self.unit {
            Some(unit) => parse_count(unit, text),
            None => input::convert_time(text, rules).map_err(|error| advise_unit(error, text)),
        }
    }
}

/// If `text` is no time but a number, adds the option that reads it.
pub(super) fn advise_unit(mut error: InvalidValueError, text: &str) -> InvalidValueError {
    if let Some((unit, _)) = text.parse().ok().and_then(TimeUnit::guess) {
        let name = unit.as_str();
        let symbol = unit.symbol();
        error.0 += &format!(
            "; it looks like {name}, which atoll load reads with --event-time COLUMN:{symbol}"
        );
    }
    error
}

/// Parses a number of `unit` since 1970 as an event time. Clocks of scripting languages return
/// seconds with a fraction, which is rounded down to microseconds.
pub fn parse_count(unit: TimeUnit, text: &str) -> Result<i64, InvalidValueError> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let count = whole
        .parse()
        .ok()
        .filter(|_| fraction.bytes().all(|digit| digit.is_ascii_digit()))
        .ok_or_else(|| {
            InvalidValueError::new(text, format_args!("is not a number of {}", unit.as_str()))
        })?;
    let mut micros = from_count(unit, count)?;
    let mut place = unit.to_micros(1).unwrap_or_default();
    for digit in fraction.bytes() {
        place /= 10;
        micros = micros.saturating_add(i64::from(digit - b'0') * place);
    }
    Ok(micros)
}

/// Converts a number of `unit` since 1970 to an event time. Refuses one that is plausible only in
/// another unit.
pub fn from_count(unit: TimeUnit, count: i64) -> Result<i64, InvalidValueError> {
    match TimeUnit::guess(count).filter(|(guess, _)| *guess != unit) {
        None => unit.to_micros(count).ok_or_else(|| {
            InvalidValueError::new(&count.to_string(), ConversionError::TimeOutOfRange(unit))
        }),
        Some((guess, _)) => Err(InvalidValueError(format!(
            "{count} is not a plausible time in {}; it looks like {}, so use --event-time \
             COLUMN:{}",
            unit.as_str(),
            guess.as_str(),
            guess.symbol()
        ))),
    }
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
        Ok(Self { column: column.to_owned(), unit })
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
    fn fraction_is_rounded_down_and_another_unit_is_named() {
        let micros = 1_795_168_800_123_456;
        assert_eq!(parse_count(TimeUnit::Seconds, "1795168800.1234569"), Ok(micros));
        assert_eq!(parse_count(TimeUnit::Milliseconds, "1795168800123.456"), Ok(micros));
        let message = parse_count(TimeUnit::Milliseconds, "1795168800").unwrap_err().to_string();
        assert!(message.ends_with("looks like seconds, so use --event-time COLUMN:s"), "{message}");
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
