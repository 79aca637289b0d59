//! Converts values of any type from and to the fields of tables, in CSV files and on a terminal.
//! Scalars are plain text, and lists and vectors are JSON arrays or arrays of PostgreSQL.

use super::{
    ConversionError, InvalidValueError,
    input::{Input, InputSource, Rules, convert},
    postgres_array::{ArrayPart, PostgresArray},
    value_json::{self, JsonText},
    value_text::{encode_bytes, format_micros},
};
use crate::{types::FeatureType, value::TypedValue};
use serde_json::Value as Json;

/// Parses a field of a file, or an argument of a command, as a value of type `ty`.
pub fn parse(
    ty: FeatureType,
    text: &str,
    rules: &Rules<'_>,
) -> Result<TypedValue, InvalidValueError> {
    if matches!(ty, FeatureType::Scalar(_)) {
        return convert(text, ty, rules);
    }
    if let Some(array) = PostgresArray::parse(text.trim()) {
        return convert(ArrayPart::Whole(&array), ty, rules);
    }
    match convert(JsonText(text.trim()), ty, rules)? {
        TypedValue::Null => Err(InvalidValueError::new(text, ConversionError::NotList(ty))),
        value => Ok(value),
    }
}

impl InputSource for &str {
    fn to_input(&self) -> Input<'_> {
        Input::Untyped(self)
    }

    fn items(self) -> Option<impl ExactSizeIterator<Item = Self>> {
        None::<std::iter::Empty<Self>>
    }

    fn advise(self, error: &ConversionError) -> Option<String> {
        if !matches!(error, ConversionError::NotFloat(_) | ConversionError::NotInteger { .. }) {
            return None;
        }
        let is_separator = |letter: char| letter == ',' || letter.is_whitespace();
        let advice = if self.contains(is_separator) {
            "write only the number, with a decimal point and without thousands separators"
        } else if !self.contains(|letter: char| letter.is_ascii_digit()) {
            "write the digits 0 to 9, or leave the field empty if the value is missing"
        } else {
            return None;
        };
        Some(advice.to_owned())
    }
}

/// Formats a value for a table.
pub fn format(value: &TypedValue) -> String {
    match value {
        TypedValue::Null => "null".to_owned(),
        TypedValue::String(text) => text.clone(),
        TypedValue::Timestamp(micros) => format_micros(*micros),
        TypedValue::Bytes(bytes) => encode_bytes(bytes),
        value => value_json::render(value).to_string(),
    }
}

/// Formats a value for a terminal. Of a long list or vector, only the first values and the length are
/// shown.
pub fn format_short(value: &TypedValue) -> String {
    const MAX_VALUES: usize = 4;
    match value_json::render(value) {
        Json::Array(values) if values.len() > MAX_VALUES => {
            format!("[{}, {}, … {}]", values[0], values[1], values.len())
        }
        _ => format(value),
    }
}
