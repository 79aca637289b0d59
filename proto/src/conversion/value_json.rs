//! Converts values from and to JSON, as the table in `docs/reference/http.md` says.
//!
//! NaN and the infinities are strings, bytes are base64, timestamps are RFC 3339, lists and vectors
//! are arrays. An integer may also be a string.

use super::{InvalidValueError, source_number::SourceNumber, value_text};
use crate::{
    time::TimeUnit,
    types::{ElementType, FeatureType, ScalarType},
    value::TypedValue,
};
use serde_json::{Number, Value as Json, value::RawValue};
use std::{borrow::Cow, fmt};

/// Parses JSON text as a value of type `ty` or as null. Numbers are parsed from their digits, like
/// those in other text.
pub fn parse(ty: FeatureType, json: &str) -> Result<TypedValue, InvalidValueError> {
    read(ty, json.trim())
}

/// Converts JSON that is already parsed to a value of type `ty` or to null.
pub fn convert(ty: FeatureType, json: &Json) -> Result<TypedValue, InvalidValueError> {
    read(ty, json)
}

/// Converts a string in RFC 3339 to microseconds since 1970. Numbers are refused, because their unit
/// is not known.
pub fn convert_time(json: &Json) -> Result<i64, InvalidValueError> {
    match json.as_str() {
        Some(text) => value_text::parse_micros(text),
        None => Err(new_time_error(json, json.kind())),
    }
}

/// One JSON value, as text or parsed.
trait JsonInput {
    fn kind(&self) -> JsonKind<'_>;

    /// The elements, if it is an array.
    fn items(&self) -> Option<impl ExactSizeIterator<Item = &Self>>;

    /// Creates an error that shows the value and its problem.
    fn new_error(&self, problem: impl fmt::Display) -> InvalidValueError;
}

enum JsonKind<'a> {
    Null,
    Bool(bool),
    Number(&'a Number),
    /// A number that is not parsed yet.
    Digits(&'a str),
    String(Cow<'a, str>),
    /// An array, an object, or text that is not JSON.
    Other,
}

impl JsonInput for str {
    fn kind(&self) -> JsonKind<'_> {
        match (self, self.as_bytes().first()) {
            (_, Some(b'-' | b'0'..=b'9')) => JsonKind::Digits(self),
            (_, Some(b'"')) => serde_json::from_str(self).map_or(JsonKind::Other, JsonKind::String),
            ("null", _) => JsonKind::Null,
            ("true", _) => JsonKind::Bool(true),
            ("false", _) => JsonKind::Bool(false),
            _ => JsonKind::Other,
        }
    }

    fn items(&self) -> Option<impl ExactSizeIterator<Item = &Self>> {
        let items: Vec<&RawValue> = serde_json::from_str(self).ok()?;
        Some(items.into_iter().map(RawValue::get))
    }

    fn new_error(&self, problem: impl fmt::Display) -> InvalidValueError {
        InvalidValueError::new(self, problem)
    }
}

impl JsonInput for Json {
    fn kind(&self) -> JsonKind<'_> {
        match self {
            Self::Null => JsonKind::Null,
            Self::Bool(value) => JsonKind::Bool(*value),
            Self::Number(number) => JsonKind::Number(number),
            Self::String(text) => JsonKind::String(Cow::Borrowed(text)),
            Self::Array(_) | Self::Object(_) => JsonKind::Other,
        }
    }

    fn items(&self) -> Option<impl ExactSizeIterator<Item = &Self>> {
        self.as_array().map(|items| items.iter())
    }

    fn new_error(&self, problem: impl fmt::Display) -> InvalidValueError {
        InvalidValueError(format!("{:.60} {problem}", self.to_string()))
    }
}

fn read<J: JsonInput + ?Sized>(ty: FeatureType, json: &J) -> Result<TypedValue, InvalidValueError> {
    let items = || {
        json.items().ok_or_else(|| {
            json.new_error(format_args!("is not a JSON array such as [1, 2], and the type is {ty}"))
        })
    };
    match (ty, json.kind()) {
        (_, JsonKind::Null) => Ok(TypedValue::Null),
        (FeatureType::Scalar(scalar), kind) => read_scalar(scalar, json, kind),
        (FeatureType::List(scalar), _) => items()?
            .map(|item| read_scalar(scalar, item, item.kind()))
            .collect::<Result<_, _>>()
            .map(TypedValue::List),
        (FeatureType::Vector(element, dimension), _) => {
            let items = items()?;
            if items.len() != dimension as usize {
                let problem = format!("has {} elements, and the type is {ty}", items.len());
                return Err(json.new_error(problem));
            }
            read_vector(element, items)
        }
    }
}

fn read_scalar<J: JsonInput + ?Sized>(
    scalar: ScalarType,
    json: &J,
    kind: JsonKind<'_>,
) -> Result<TypedValue, InvalidValueError> {
    let name = scalar.as_str();
    match (scalar, kind) {
        (ScalarType::Bool, JsonKind::Bool(value)) => Ok(TypedValue::Bool(value)),
        (ScalarType::Bool, _) => Err(new_type_error(json, name, "true or false")),
        (ScalarType::Int32, kind) => read_integer(json, kind, name).map(TypedValue::Int32),
        (ScalarType::Int64, kind) => read_integer(json, kind, name).map(TypedValue::Int64),
        (ScalarType::Float32, kind) => read_float32(json, kind).map(TypedValue::Float32),
        (ScalarType::Float64, kind) => read_float64(json, kind, name).map(TypedValue::Float64),
        (ScalarType::String, JsonKind::String(text)) => Ok(TypedValue::String(text.into_owned())),
        (ScalarType::String, _) => Err(new_type_error(json, name, "a string")),
        (ScalarType::Bytes | ScalarType::Timestamp, JsonKind::String(text)) => {
            value_text::parse_scalar(scalar, &text)
        }
        (ScalarType::Bytes, _) => Err(new_type_error(json, name, "a string of base64")),
        (ScalarType::Timestamp, kind) => Err(new_time_error(json, kind)),
    }
}

fn read_vector<'a, J: JsonInput + ?Sized + 'a>(
    element: ElementType,
    items: impl Iterator<Item = &'a J>,
) -> Result<TypedValue, InvalidValueError> {
    let name = element.as_str();
    match element {
        ElementType::Float32 => items
            .map(|item| read_float32(item, item.kind()))
            .collect::<Result<_, _>>()
            .map(TypedValue::Float32Vector),
        ElementType::Float16 => items
            .map(|item| {
                SourceNumber::from_float64(read_float64(item, item.kind(), name)?).to_float16()
            })
            .collect::<Result<_, _>>()
            .map(TypedValue::Float16Vector),
        ElementType::Int8 => items
            .map(|item| read_integer(item, item.kind(), name))
            .collect::<Result<_, _>>()
            .map(TypedValue::Int8Vector),
    }
}

/// Also accepts a whole number such as `5.0`: many tools have only floats, or use them for columns
/// with nulls.
fn read_integer<T: TryFrom<i64> + TryFrom<i128>>(
    json: &(impl JsonInput + ?Sized),
    kind: JsonKind<'_>,
    name: &str,
) -> Result<T, InvalidValueError> {
    match kind {
        JsonKind::Number(number) => match number.as_i128() {
            Some(integer) => SourceNumber::Integer(integer).to_integer(name),
            None => SourceNumber::from_float64(to_float64(number)).to_integer(name),
        },
        JsonKind::Digits(digits) => value_text::parse_integer(digits, name),
        JsonKind::String(text) => value_text::parse_integer(&text, name),
        JsonKind::Null | JsonKind::Bool(_) | JsonKind::Other => {
            Err(new_type_error(json, name, "a whole number"))
        }
    }
}

fn read_float32(
    json: &(impl JsonInput + ?Sized),
    kind: JsonKind<'_>,
) -> Result<f32, InvalidValueError> {
    if let JsonKind::Digits(digits) = kind {
        return value_text::parse_float(digits, "float32");
    }
    SourceNumber::from_float64(read_float64(json, kind, "float32")?).to_float32()
}

fn read_float64(
    json: &(impl JsonInput + ?Sized),
    kind: JsonKind<'_>,
    name: &str,
) -> Result<f64, InvalidValueError> {
    const FORMS: &str = r#"a number, "NaN", "Infinity" or "-Infinity""#;
    match kind {
        JsonKind::Number(number) => Ok(to_float64(number)),
        JsonKind::Digits(digits) => value_text::parse_float(digits, name),
        JsonKind::String(text) if text == "NaN" => Ok(f64::NAN),
        JsonKind::String(text) if text == "Infinity" => Ok(f64::INFINITY),
        JsonKind::String(text) if text == "-Infinity" => Ok(f64::NEG_INFINITY),
        JsonKind::String(_) | JsonKind::Null | JsonKind::Bool(_) | JsonKind::Other => {
            Err(new_type_error(json, name, FORMS))
        }
    }
}

fn to_float64(number: &Number) -> f64 {
    number.as_f64().expect("a parsed number is an integer or a float64")
}

fn new_type_error(json: &(impl JsonInput + ?Sized), name: &str, form: &str) -> InvalidValueError {
    json.new_error(format_args!("is not a value of type {name}; write {form}"))
}

/// Creates the error for a time that is not a string, with the time that a number probably means.
fn new_time_error(json: &(impl JsonInput + ?Sized), kind: JsonKind<'_>) -> InvalidValueError {
    let number = match kind {
        JsonKind::Number(number) => number.as_i64(),
        JsonKind::Digits(digits) => digits.parse().ok(),
        JsonKind::Null | JsonKind::Bool(_) | JsonKind::String(_) | JsonKind::Other => None,
    };
    let Some((unit, time)) = number.and_then(TimeUnit::guess) else {
        return new_type_error(json, "timestamp", r#"RFC 3339, as "2026-11-20T10:00:00Z""#);
    };
    let time = value_text::format_micros(time.micros().cast_signed());
    json.new_error(format_args!(
        "is a number without a unit; write the timestamp in RFC 3339, which is {time:?} if the number means {}",
        unit.as_str()
    ))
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
