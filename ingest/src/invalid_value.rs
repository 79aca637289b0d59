//! The error of all conversions to typed values.

/// A value is invalid. The text says why, and what to change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidValueError(pub String);

impl InvalidValueError {
    /// Creates the error from a value and its problem. Shortens the value to keep the message on
    /// one line.
    #[must_use]
    pub fn new(value: &str, problem: impl std::fmt::Display) -> Self {
        const MAX_SHOWN_BYTES: usize = 60;
        let end = value.floor_char_boundary(MAX_SHOWN_BYTES);
        let ellipsis = if end < value.len() { "…" } else { "" };
        Self(format!("{:?}{ellipsis} {problem}", &value[..end]))
    }
}
