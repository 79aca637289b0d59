//! Converts values of any type from and to the fields of tables, in CSV files and on a terminal.
//! Scalars are plain text, and lists and vectors are JSON arrays.

use super::{
    ConversionError, InvalidValueError,
    input::{Input, InputSource, Rules, convert},
    value_json::{self, JsonText},
    value_text::{encode_bytes, format_micros},
};
use crate::{
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use serde_json::Value as Json;

/// Parses a field of a file as a value of type `ty`.
pub fn parse(ty: FeatureType, text: &str) -> Result<TypedValue, InvalidValueError> {
    if matches!(ty, FeatureType::Scalar(_)) {
        return convert(text, ty, &Rules::FILE);
    }
    match convert(JsonText(text.trim()), ty, &Rules::REQUEST)? {
        TypedValue::Null => Err(InvalidValueError::new(text, ConversionError::NotList(ty))),
        value => Ok(value),
    }
}

/// Parses an argument of a command. Unlike in a file, a time needs its zone.
pub fn parse_argument(scalar: ScalarType, text: &str) -> Result<TypedValue, InvalidValueError> {
    convert(text, FeatureType::Scalar(scalar), &Rules::REQUEST)
}

impl InputSource for &str {
    fn to_input(&self) -> Input<'_> {
        Input::Untyped(self)
    }

    fn items(self) -> Option<impl ExactSizeIterator<Item = Self>> {
        None::<std::iter::Empty<Self>>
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
