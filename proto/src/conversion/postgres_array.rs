//! Splits an array as PostgreSQL exports it, such as `{1,2}` or `{plain,"with space",NULL}`.

use super::input::{Input, InputSource};
use std::{borrow::Cow, fmt};

/// An array of one dimension. An element is `None` if it is null.
pub(super) struct PostgresArray<'a> {
    text: &'a str,
    elements: Vec<Option<Cow<'a, str>>>,
}

/// An array, or one of its elements.
#[derive(Clone, Copy)]
pub(super) enum ArrayPart<'a> {
    Whole(&'a PostgresArray<'a>),
    Element(Option<&'a str>),
}

impl<'a> PostgresArray<'a> {
    /// Accepts only what PostgreSQL writes, so that a JSON object or a Python set is not taken for
    /// an array of strings.
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let mut rest = text.strip_prefix('{')?.strip_suffix('}')?;
        let mut elements = Vec::new();
        while !rest.is_empty() {
            if !elements.is_empty() {
                rest = rest.strip_prefix(',')?;
            }
            let (element, after) = match rest.strip_prefix('"') {
                Some(quoted) => split_quoted(quoted)?,
                None => split_plain(rest)?,
            };
            elements.push(element);
            rest = after;
        }
        Some(Self { text, elements })
    }
}

fn split_plain(text: &str) -> Option<(Option<Cow<'_, str>>, &str)> {
    let (element, rest) = text.split_at(text.find(',').unwrap_or(text.len()));
    let needs_quotes = |letter: char| letter.is_ascii_whitespace() || "{}\"\\".contains(letter);
    let is_python_string = element.starts_with('\'') && element.ends_with('\'');
    if element.is_empty() || element.contains(needs_quotes) || is_python_string {
        return None;
    }
    Some(((element != "NULL").then(|| element.into()), rest))
}

/// `text` begins after the opening quote.
fn split_quoted(text: &str) -> Option<(Option<Cow<'_, str>>, &str)> {
    let mut element = String::new();
    let mut letters = text.chars();
    loop {
        match letters.next()? {
            '"' => return Some((Some(element.into()), letters.as_str())),
            '\\' => element.push(letters.next()?),
            letter => element.push(letter),
        }
    }
}

impl InputSource for ArrayPart<'_> {
    fn to_input(&self) -> Input<'_> {
        match self {
            Self::Whole(_) => Input::Other,
            Self::Element(text) => text.map_or(Input::Null, Input::Untyped),
        }
    }

    fn items(self) -> Option<impl ExactSizeIterator<Item = Self>> {
        match self {
            Self::Whole(array) => {
                Some(array.elements.iter().map(|element| Self::Element(element.as_deref())))
            }
            Self::Element(_) => None,
        }
    }
}

impl fmt::Display for ArrayPart<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole(array) => write!(f, "{:?}", array.text),
            Self::Element(text) => write!(f, "{:?}", text.unwrap_or("NULL")),
        }
    }
}
