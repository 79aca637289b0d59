//! Converts what users write to values of a declared type, and values to text and JSON.
//!
//! HTTP bodies, files, Kafka records, definitions and the command line share one conversion,
//! [`input::convert`]. Each format says only how it becomes an [`input::Input`], and which
//! [`input::Rules`] it has.
//!
//! An integer is exact or refused. A float is rounded to the nearest value of its type, and refused
//! if that would make it infinite. A time is rounded down to microseconds.

pub mod input;
mod postgres_array;
pub mod source_number;
pub mod table_text;
pub mod value_json;
pub mod value_text;

#[cfg(test)]
mod tests;

use crate::{time::TimeUnit, types::FeatureType};
use std::fmt::Display;

/// Why an input is not a value of a type. Its text follows the input in a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConversionError {
    #[error("is not {0}")]
    WrongType(&'static str),
    #[error("is not a bool; write true or false")]
    NotBool,
    #[error("is not {0}, a whole number")]
    NotWhole(&'static str),
    #[error("is not {name}, a whole number from {} to {max}", -max - 1)]
    NotInteger { name: &'static str, max: i64 },
    #[error("does not fit {0}")]
    IntegerOutOfRange(&'static str),
    #[error(
        "may have lost digits, because its type of float is exact only below 2^{0}; write it as an integer"
    )]
    LostDigits(u32),
    #[error("is a float, and the type is {0}; write it as an integer")]
    FloatAsInteger(&'static str),
    #[error("is above 2^53, so it may change as {0}; write it as a float")]
    IntegerAsFloat(&'static str),
    #[error("is not a {0}, or not within its range")]
    NotFloat(&'static str),
    #[error("is outside the range of {0}")]
    FloatOutOfRange(&'static str),
    #[error("is a text, which is not read as a number here")]
    TextAsNumber,
    #[error("is not a text in UTF-8")]
    NotUtf8,
    #[error("is not base64, the format of bytes")]
    NotBase64,
    #[error(
        "is not a time with its zone; write it as RFC 3339, for example 2026-11-20T10:00:00Z in the time zone UTC"
    )]
    NotTime,
    /// Contains the setting that declares a zone for this input, if there is one.
    #[error(
        "is a time without a zone; add its offset, as in 2026-11-20T10:00:00Z for UTC{}",
        .0.map_or_default(|setting| format!(", or declare the zone with {setting}"))
    )]
    MissingZone(Option<&'static str>),
    #[error("is a time without a unit")]
    MissingUnit(i64),
    #[error("{} after 1970 is out of range", .0.symbol())]
    TimeOutOfRange(TimeUnit),
    #[error(
        "{problem} in {zone}, because its clocks change; write the time in UTC or with its offset"
    )]
    AmbiguousTime { problem: &'static str, zone: Box<str> },
    #[error("is not a {0}")]
    NotList(FeatureType),
    #[error("has length {length}, but the type is {ty}")]
    WrongLength { length: usize, ty: FeatureType },
    #[error("has null as element {index}, and a {ty} cannot contain nulls")]
    NullElement { index: usize, ty: FeatureType },
}

/// The message about an invalid value. It shows the value, and says why and what to change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidValueError(pub String);

impl InvalidValueError {
    /// Creates the error from a text and its problem.
    pub fn new(text: &str, problem: impl Display) -> Self {
        let (text, ellipsis) = shorten(text);
        Self(format!("{text:?}{ellipsis} {problem}"))
    }
}

/// Returns the start of a value that keeps a message on one line, and an ellipsis if there is more.
fn shorten(text: &str) -> (&str, &'static str) {
    const MAX_SHOWN_BYTES: usize = 60;
    let end = text.floor_char_boundary(MAX_SHOWN_BYTES);
    (&text[..end], if end < text.len() { "…" } else { "" })
}
