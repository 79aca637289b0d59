//! Converts values from and to JSON, as the table in `docs/reference/http.md` says.
//!
//! NaN and the infinities are strings, bytes are base64, timestamps are RFC 3339, lists and vectors
//! are arrays. An integer may also be a string.

use super::{
    ConversionError, InvalidValueError,
    input::{self, Input, InputSource, Rules},
    source_number::SourceNumber,
    value_text,
};
use crate::{time::TimeUnit, types::FeatureType, value::TypedValue};
use serde_json::{Number, Value as Json, value::RawValue};
use std::fmt;

/// Parses the JSON text of a file as a value of type `ty` or as null. Numbers and times are read as in
/// CSV.
pub fn parse(
    ty: FeatureType,
    json: &str,
    rules: &Rules<'_>,
) -> Result<TypedValue, InvalidValueError> {
    input::convert(JsonText(json.trim()), ty, rules)
}

/// Converts the JSON of a request to a value of type `ty` or to null.
pub fn convert(ty: FeatureType, json: &Json) -> Result<TypedValue, InvalidValueError> {
    input::convert(json, ty, &Rules::REQUEST)
}

/// Converts a string in RFC 3339 to microseconds since 1970. Numbers are refused, because their unit
/// is not known.
pub fn convert_time(json: &Json) -> Result<i64, InvalidValueError> {
    input::convert_time(json, &Rules::REQUEST)
}

impl InputSource for &Json {
    #[inline]
    fn to_input(&self) -> Input<'_> {
        match self {
            Json::Null => Input::Null,
            Json::Bool(value) => Input::Bool(*value),
            Json::Number(number) => Input::Number(match number.as_i128() {
                Some(integer) => SourceNumber::Integer(integer),
                None => SourceNumber::Float64(number.as_f64().expect("other numbers are floats")),
            }),
            Json::String(text) => Input::Text(text.into()),
            Json::Array(_) | Json::Object(_) => Input::Other,
        }
    }

    fn items(self) -> Option<impl ExactSizeIterator<Item = Self>> {
        self.as_array().map(|items| items.iter())
    }

    fn advise(self, error: &ConversionError) -> Option<String> {
        advise(error)
    }
}

/// One JSON value that is not parsed yet.
#[derive(Clone, Copy)]
pub(super) struct JsonText<'a>(pub(super) &'a str);

impl InputSource for JsonText<'_> {
    fn to_input(&self) -> Input<'_> {
        match (self.0, self.0.as_bytes().first()) {
            (text, Some(b'-' | b'0'..=b'9')) => Input::Number(SourceNumber::Unparsed(text.into())),
            (text, Some(b'"')) => serde_json::from_str(text).map_or(Input::Other, Input::Text),
            ("null", _) => Input::Null,
            ("true", _) => Input::Bool(true),
            ("false", _) => Input::Bool(false),
            _ => Input::Other,
        }
    }

    fn items(self) -> Option<impl ExactSizeIterator<Item = Self>> {
        let items: Vec<&RawValue> = serde_json::from_str(self.0).ok()?;
        Some(items.into_iter().map(|item| Self(item.get())))
    }

    fn advise(self, error: &ConversionError) -> Option<String> {
        let mut advice = advise(error)?;
        if matches!(error, ConversionError::MissingUnit(_)) {
            advice += r#"; pandas writes that with date_format="iso""#;
        }
        Some(advice)
    }
}

impl fmt::Display for JsonText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.replace(char::is_control, " "))
    }
}

/// Says how JSON writes a type, and which time a number probably means.
fn advise(error: &ConversionError) -> Option<String> {
    if let ConversionError::MissingUnit(count) = error
        && let Some((unit, time)) = TimeUnit::guess(*count)
    {
        let time = value_text::format_micros(time.micros().cast_signed());
        let unit = unit.as_str();
        return Some(format!(
            "write the timestamp in RFC 3339, which is {time:?} if the number means {unit}"
        ));
    }
    let form = match error {
        ConversionError::WrongType("bool") => "true or false",
        ConversionError::WrongType("int8" | "int32" | "int64") => "a whole number",
        ConversionError::WrongType("float16" | "float32" | "float64") => {
            r#"a number, "NaN", "Infinity" or "-Infinity""#
        }
        ConversionError::WrongType("string") => "a string",
        ConversionError::WrongType("bytes") => "a string of base64",
        ConversionError::WrongType("timestamp") | ConversionError::MissingUnit(_) => {
            r#"RFC 3339, as "2026-11-20T10:00:00Z""#
        }
        ConversionError::NotList(_) => "a JSON array such as [1, 2]",
        _ => return None,
    };
    Some(format!("write {form}"))
}

/// Converts a value to JSON.
pub fn render(value: &TypedValue) -> Json {
    match value {
        TypedValue::Null => Json::Null,
        TypedValue::Bool(value) => Json::from(*value),
        TypedValue::Int32(value) => Json::from(*value),
        TypedValue::Int64(value) => Json::from(*value),
        TypedValue::Float32(value) => render_f32(*value),
        TypedValue::Float64(value) => render_f64(*value),
        TypedValue::String(text) => Json::from(text.as_str()),
        TypedValue::Bytes(bytes) => Json::from(value_text::encode_bytes(bytes)),
        TypedValue::Timestamp(micros) => Json::from(value_text::format_micros(*micros)),
        TypedValue::List(items) => items.iter().map(render).collect(),
        TypedValue::Float32Vector(items) => items.iter().map(|item| render_f32(*item)).collect(),
        TypedValue::Float16Vector(items) => {
            items.iter().map(|item| render_f32(item.to_f32())).collect()
        }
        TypedValue::Int8Vector(items) => items.iter().map(|item| Json::from(*item)).collect(),
    }
}

/// Uses the fewest digits that are read back as the same float32. The float64 of equal value has
/// more digits.
fn render_f32(value: f32) -> Json {
    let shortest = if value.is_finite() {
        value.to_string().parse().unwrap_or_else(|_| f64::from(value))
    } else {
        f64::from(value)
    };
    render_f64(shortest)
}

fn render_f64(value: f64) -> Json {
    Number::from_f64(value).map_or_else(|| Json::from(non_finite_name(value)), Json::Number)
}

/// The string for NaN or an infinity, for which JSON has no number.
pub fn non_finite_name(value: f64) -> &'static str {
    if value.is_nan() {
        "NaN"
    } else if value > 0.0 {
        "Infinity"
    } else {
        "-Infinity"
    }
}
