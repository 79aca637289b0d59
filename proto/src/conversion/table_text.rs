//! Converts values of any type from and to the fields of tables, in CSV files and on a terminal.
//! Scalars are plain text, and lists and vectors are JSON arrays.

use super::{
    InvalidValueError, value_json,
    value_text::{encode_bytes, format_micros, parse_scalar},
};
use crate::{types::FeatureType, value::TypedValue};
use serde_json::Value as Json;

/// Parses `text` as a value of type `ty`.
pub fn parse(ty: FeatureType, text: &str) -> Result<TypedValue, InvalidValueError> {
    match ty {
        FeatureType::Scalar(scalar) => parse_scalar(scalar, text),
        FeatureType::List(_) | FeatureType::Vector(..) => match value_json::parse(ty, text)? {
            TypedValue::Null => {
                Err(InvalidValueError::new(text, format_args!("is not a value of type {ty}")))
            }
            value => Ok(value),
        },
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
