//! Numbers, sizes and durations as people write them: `500M`, `800GiB`, `500ms`.

use byte_unit::Byte;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{Error, Visitor},
};
use std::{fmt, str::FromStr, time::Duration};

/// A number of bytes: `4096`, `64MiB`, `1.5GiB`, `2GB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "RawText", into = "String")]
pub struct ByteSize(pub u64);

/// A duration: `500ms`, `5s`, `10m`, `2h`, `7d`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "RawText", into = "String")]
pub struct ConfigDuration(pub Duration);

/// A count: `20000`, `50k`, `500M`, `2G`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ItemCount(pub u64);

const COUNT_UNITS: [(&str, u64); 4] =
    [("G", 1_000_000_000), ("M", 1_000_000), ("k", 1_000), ("", 1)];

const SIZE_UNITS: [(&str, u64); 9] = [
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("TB", 1_000_000_000_000),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("KB", 1_000),
    ("", 1),
];

const DURATION_UNITS: [(&str, u64); 6] = [
    ("d", 86_400_000_000),
    ("h", 3_600_000_000),
    ("m", 60_000_000),
    ("s", 1_000_000),
    ("ms", 1_000),
    ("us", 1),
];

/// The text has no number or no known unit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{given:?} is not {expected}")]
pub struct ParseUnitError {
    given: String,
    expected: &'static str,
}

fn parse_count(text: &str) -> Option<u64> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let factor = COUNT_UNITS.iter().find(|(name, _)| *name == unit.trim())?.1;
    number.parse::<u64>().ok()?.checked_mul(factor)
}

/// Prints the number with the largest unit that divides it, so that it parses back to the same
/// value.
fn format_with_unit(number: u64, units: &[(&str, u64)], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let divides = |factor: u64| number >= factor && number.is_multiple_of(factor);
    let largest =
        units.iter().filter(|(_, factor)| divides(*factor)).max_by_key(|(_, factor)| *factor);
    let (name, factor) = largest.unwrap_or(&units[units.len() - 1]);
    write!(f, "{}{name}", number / factor)
}

impl FromStr for ByteSize {
    type Err = ParseUnitError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let expected = "a size such as 4096, 64MiB, 800GiB or 2TB";
        // Otherwise `64mb` would be a number of bits.
        let ignores_case = true;
        let size = Byte::parse_str(text, ignores_case)
            .map_err(|_| ParseUnitError { given: text.into(), expected })?;
        // `1.1GiB` may be rounded to a byte, but `0.1B` or `1.5` has most likely lost its unit.
        let number = text.trim().trim_end_matches(['B', 'b']).trim_end();
        if number.parse::<f64>().is_ok_and(|bytes| bytes.fract() > 0.0) {
            let expected = "a whole number of bytes; add a unit, as in 1.5GiB";
            return Err(ParseUnitError { given: text.into(), expected });
        }
        Ok(Self(size.as_u64()))
    }
}

impl FromStr for ItemCount {
    type Err = ParseUnitError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let expected = "a whole number such as 200, 50k, 500M or 2G";
        parse_count(text.trim())
            .map(Self)
            .ok_or_else(|| ParseUnitError { given: text.into(), expected })
    }
}

impl FromStr for ConfigDuration {
    type Err = ParseUnitError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let expected = "a duration such as 500ms, 5s, 10m, 2h or 7d";
        // Only whole microseconds that fit 64 bits can be printed again.
        let is_printable = |span: &Duration| {
            span.subsec_nanos().is_multiple_of(1_000) && u64::try_from(span.as_micros()).is_ok()
        };
        proto::duration::parse(text)
            .filter(is_printable)
            .map(Self)
            .ok_or_else(|| ParseUnitError { given: text.into(), expected })
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        format_with_unit(self.0, &SIZE_UNITS, f)
    }
}

impl fmt::Display for ConfigDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        format_with_unit(u64::try_from(self.0.as_micros()).unwrap_or(u64::MAX), &DURATION_UNITS, f)
    }
}

/// A value from a file or the environment. A number without a unit may be written without quotes.
struct RawText(String);

impl<'de> Deserialize<'de> for RawText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NumberOrTextVisitor;
        impl Visitor<'_> for NumberOrTextVisitor {
            type Value = RawText;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number with its unit, in quotes")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<RawText, E> {
                Ok(RawText(text.to_owned()))
            }

            fn visit_i64<E: Error>(self, number: i64) -> Result<RawText, E> {
                Ok(RawText(number.to_string()))
            }

            fn visit_u64<E: Error>(self, number: u64) -> Result<RawText, E> {
                Ok(RawText(number.to_string()))
            }
        }
        deserializer.deserialize_any(NumberOrTextVisitor)
    }
}

macro_rules! as_text {
    ($($name:ident)*) => {$(
        impl TryFrom<RawText> for $name {
            type Error = ParseUnitError;
            fn try_from(raw: RawText) -> Result<Self, Self::Error> {
                raw.0.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }
    )*};
}

as_text!(ByteSize ConfigDuration);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_parse_back_from_their_printed_form() {
        for text in ["800GiB", "64MiB", "2GB", "4097", "0"] {
            assert_eq!(text.parse::<ByteSize>().unwrap().to_string(), text);
        }
        for text in ["500ms", "5s", "90s", "7d", "0us", "36h"] {
            assert_eq!(text.parse::<ConfigDuration>().unwrap().to_string(), text);
        }
        assert_eq!("1GiB".parse::<ByteSize>().unwrap().0, 1 << 30);
        assert_eq!("500M".parse::<ItemCount>().unwrap().0, 500_000_000);
    }

    #[test]
    fn size_may_have_a_fraction_and_a_unit_in_any_case() {
        let sizes = [("1.5GiB", "1536MiB"), ("0.5 TB", "500GB"), ("64mb", "64MB"), ("2Gi", "2GiB")];
        for (text, printed) in sizes {
            assert_eq!(text.parse::<ByteSize>().unwrap().to_string(), printed);
        }
    }

    #[test]
    fn fraction_of_a_byte_is_refused() {
        for text in ["0.1B", "1.5", "1.5 b"] {
            let message = text.parse::<ByteSize>().unwrap_err().to_string();
            assert!(message.contains("whole number of bytes"), "{message}");
        }
        assert_eq!("2.0B".parse(), Ok(ByteSize(2)));
        assert!("1.1GiB".parse::<ByteSize>().is_ok());
    }

    #[test]
    fn size_may_be_a_plain_number() {
        for (text, bytes) in [("0", 0), ("4096", 4_096), ("\"4096\"", 4_096)] {
            assert_eq!(serde_json::from_str::<ByteSize>(text).unwrap(), ByteSize(bytes));
        }
        let message = serde_json::from_str::<ConfigDuration>("5").unwrap_err().to_string();
        assert!(message.contains("500ms"), "{message}");
        let message = serde_json::from_str::<ByteSize>("1.5").unwrap_err();
        assert!(message.to_string().contains("in quotes"), "{message}");
    }

    #[test]
    fn text_without_number_or_known_unit_is_refused_with_examples() {
        for text in ["", "GiB", "5 parsecs", "-1s", "0.5us", "1,5GiB", "20000000TiB"] {
            assert!(text.parse::<ByteSize>().is_err(), "{text:?} was accepted");
            assert!(text.parse::<ConfigDuration>().is_err(), "{text:?} was accepted");
            assert!(text.parse::<ItemCount>().is_err(), "{text:?} was accepted");
        }
        let message = "5".parse::<ConfigDuration>().unwrap_err().to_string();
        assert!(message.contains("500ms"), "{message}");
    }
}
