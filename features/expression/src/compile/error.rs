//! Errors that point at a place in an expression.

use std::fmt;

/// An error shows at most this many characters before and after the start of the place.
const CONTEXT_CHARACTERS: usize = 60;

/// A range of bytes in the text of an expression.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Span {
    pub start: usize,
    pub end: usize,
}

impl Span {
    /// The smallest span that contains both.
    pub fn join(self, other: Self) -> Self {
        Self { start: self.start.min(other.start), end: self.end.max(other.end) }
    }

    pub fn refuse<T>(self, message: impl Into<String>) -> Result<T, Problem> {
        Err(Problem { span: self, message: message.into() })
    }
}

/// What is wrong at a place, and what to change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    span: Span,
    pub(super) message: String,
}

/// Why an expression is refused. It is displayed in three lines: the message with the position,
/// the text, and carets under the place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompileError {
    pub(super) problem: Problem,
    pub(super) text: String,
}

impl fmt::Display for CompileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Problem { span, message } = &self.problem;
        let position = self.text[..span.start].chars().count();
        let skipped = position.saturating_sub(CONTEXT_CHARACTERS);
        let mut characters = self.text.chars().skip(skipped);
        // Line breaks and tabs would move the text away from the carets.
        let excerpt: String = characters
            .by_ref()
            .take(position - skipped + CONTEXT_CHARACTERS)
            .map(|character| if character.is_control() { ' ' } else { character })
            .collect();
        let before = if skipped > 0 { "..." } else { "" };
        let after = if characters.next().is_some() { "..." } else { "" };
        let indent = " ".repeat(before.len() + position - skipped);
        let width = self.text[span.start..span.end].chars().count().clamp(1, CONTEXT_CHARACTERS);
        writeln!(f, "at character {}: {message}", position + 1)?;
        writeln!(f, "    {before}{}{after}", excerpt.trim_end())?;
        write!(f, "    {indent}{}", "^".repeat(width))
    }
}

impl std::error::Error for CompileError {}
