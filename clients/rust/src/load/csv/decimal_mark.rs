//! Finds out whether the numbers of a CSV file have decimal points or decimal commas.
//!
//! Spreadsheets separate fields with semicolons in the countries that write `1,5` for one and a
//! half, and there `1.500` can mean fifteen hundred. Other tools write semicolons or tabs, and
//! decimal points.

use crate::{InvalidValueError, load::source_row::FormatError};
use std::{borrow::Cow, str::FromStr};

/// The character between a number's whole part and its fraction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecimalMark {
    Point,
    Comma,
}

impl DecimalMark {
    /// Returns the number with a decimal point.
    pub(super) fn normalize(self, number: &str) -> Result<Cow<'_, str>, InvalidValueError> {
        match self {
            Self::Point => Ok(number.into()),
            Self::Comma if number.contains('.') => Err(InvalidValueError::new(
                number,
                "has a point, but the file has decimal commas; save numbers without thousands separators",
            )),
            Self::Comma => Ok(number.replace(',', ".").into()),
        }
    }
}

impl FromStr for DecimalMark {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "point" => Ok(Self::Point),
            "comma" => Ok(Self::Comma),
            _ => Err("write point or comma"),
        }
    }
}

/// What the numbers of a file say about its decimal mark.
#[derive(Debug, Default)]
pub(super) struct MarkSurvey {
    point: Option<MarkUse>,
    comma: Option<MarkUse>,
}

#[derive(Debug)]
struct MarkUse {
    /// The first number with the mark, and its line.
    example: String,
    /// Whether the mark can separate thousands in all numbers.
    is_ambiguous: bool,
}

impl MarkSurvey {
    pub(super) fn add(&mut self, line: u64, number: &[u8]) {
        const MAX_SHOWN_BYTES: usize = 40;
        if !number.iter().all(|byte| byte.is_ascii_digit() || b"+-.,eE".contains(byte)) {
            return;
        }
        for (mark, seen) in [(b'.', &mut self.point), (b',', &mut self.comma)] {
            if !number.contains(&mark) {
                continue;
            }
            let seen = seen.get_or_insert_with(|| {
                let shown = String::from_utf8_lossy(&number[..number.len().min(MAX_SHOWN_BYTES)]);
                MarkUse { example: format!("{shown} in line {line}"), is_ambiguous: true }
            });
            seen.is_ambiguous = seen.is_ambiguous && may_separate_thousands(number, mark);
        }
    }

    /// Fails unless the numbers can be read in only one way.
    pub(super) fn decide(self) -> Result<DecimalMark, FormatError> {
        let problem = match (self.point, self.comma) {
            (Some(point), Some(comma)) => format!(
                "its numbers have both points and commas, as {} and {}",
                point.example, comma.example
            ),
            (Some(point), None) if point.is_ambiguous => {
                format!("the point of {} may separate decimals or thousands", point.example)
            }
            (None, Some(comma)) if comma.is_ambiguous => {
                format!("the comma of {} may separate decimals or thousands", comma.example)
            }
            (None, Some(_)) => return Ok(DecimalMark::Comma),
            (_, None) => return Ok(DecimalMark::Point),
        };
        Err(FormatError::Damaged(format!(
            "{problem}; save numbers without thousands separators, and if the file has none, load \
             it with --decimal-mark point or --decimal-mark comma"
        )))
    }
}

/// False only if `mark` can be nothing but a decimal mark, as in `1,5`, `0,125` and `1234,567`.
fn may_separate_thousands(number: &[u8], mark: u8) -> bool {
    let digits = number.strip_prefix(b"-").or(number.strip_prefix(b"+")).unwrap_or(number);
    let mut groups = digits.split(|byte| *byte == mark);
    match (groups.next(), groups.next(), groups.next()) {
        (Some(first), Some(second), None) => {
            matches!(first, [b'1'..=b'9', rest @ ..] if rest.len() <= 2) && second.len() == 3
        }
        _ => true,
    }
}
