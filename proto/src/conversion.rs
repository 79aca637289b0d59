//! Converts values from and to text and JSON. HTTP bodies, files, Kafka records and the command
//! line all use these rules. Defaults in definition files are a little stricter. The crates `ingest`
//! and `client` convert values that already have a type, such as those of Avro and Arrow.
//!
//! An integer is exact or refused. A float is rounded to the nearest value of its type, and refused
//! if that would make it infinite. A time is rounded down to microseconds.

pub mod source_number;
pub mod table_text;
pub mod value_json;
pub mod value_text;

#[cfg(test)]
mod tests;

/// A value is invalid. The text says why, and what to change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidValueError(pub String);

impl InvalidValueError {
    /// Creates the error from a value and its problem. Shortens the value to keep the message on
    /// one line.
    pub fn new(value: &str, problem: impl std::fmt::Display) -> Self {
        const MAX_SHOWN_BYTES: usize = 60;
        let end = value.floor_char_boundary(MAX_SHOWN_BYTES);
        let ellipsis = if end < value.len() { "…" } else { "" };
        Self(format!("{:?}{ellipsis} {problem}", &value[..end]))
    }
}
