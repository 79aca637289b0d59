//! Converts values from and to JSON, as in files and HTTP bodies.
//!
//! Numbers are parsed from their digits, according to their type. NaN and the infinities are
//! strings, bytes are base64, timestamps are RFC 3339, lists and vectors are arrays. An integer may
//! also be a string.

use crate::{invalid_value::InvalidValueError, value_text};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use half::f16;
use proto::{
    types::{ElementType, FeatureType, ScalarType},
    value::TypedValue,
};
use serde_json::{Value as Json, value::RawValue};

/// Parses one JSON value as a value of type `ty` or as null.
pub fn parse(ty: FeatureType, json: &str) -> Result<TypedValue, InvalidValueError> {
    let json = json.trim();
    if json == "null" {
        return Ok(TypedValue::Null);
    }
    match ty {
        FeatureType::Scalar(scalar) => parse_scalar(scalar, json),
        FeatureType::List(scalar) => parse_array(ty, json)?
            .into_iter()
            .map(|item| parse_scalar(scalar, item.get()))
            .collect::<Result<_, _>>()
            .map(TypedValue::List),
        FeatureType::Vector(element, dimension) => {
            let items = parse_array(ty, json)?;
            if items.len() != dimension as usize {
                let problem = format!("has {} elements, and the type is {ty}", items.len());
                return Err(InvalidValueError::new(json, problem));
            }
            parse_vector(element, &items)
        }
    }
}

fn parse_array(ty: FeatureType, json: &str) -> Result<Vec<&RawValue>, InvalidValueError> {
    serde_json::from_str(json).map_err(|_| {
        let problem = format!("is not a JSON array such as [1, 2], and the type is {ty}");
        InvalidValueError::new(json, problem)
    })
}

fn parse_scalar(scalar: ScalarType, json: &str) -> Result<TypedValue, InvalidValueError> {
    let text: Option<String> = if json.starts_with('"') {
        serde_json::from_str(json).ok()
    } else {
        None
    };
    let type_error = || {
        InvalidValueError::new(
            json,
            format_args!("is not a value of type {}", scalar.as_str()),
        )
    };
    match (scalar, text) {
        (ScalarType::Bool, None) => match json {
            "true" => Ok(TypedValue::Bool(true)),
            "false" => Ok(TypedValue::Bool(false)),
            _ => Err(type_error()),
        },
        (ScalarType::Int32 | ScalarType::Int64, Some(text)) => {
            value_text::parse_scalar(scalar, &text)
        }
        (ScalarType::Int32 | ScalarType::Int64, None) => value_text::parse_scalar(scalar, json),
        (ScalarType::Float32 | ScalarType::Float64, None) if is_number(json) => {
            value_text::parse_scalar(scalar, json)
        }
        (ScalarType::Float32 | ScalarType::Float64, Some(text))
            if matches!(text.as_str(), "NaN" | "Infinity" | "-Infinity") =>
        {
            value_text::parse_scalar(scalar, &text)
        }
        (ScalarType::String | ScalarType::Bytes | ScalarType::Timestamp, Some(text)) => {
            value_text::parse_scalar(scalar, &text)
        }
        _ => Err(type_error()),
    }
}

fn is_number(json: &str) -> bool {
    json.starts_with(|first: char| first == '-' || first.is_ascii_digit())
}

fn parse_vector(
    element: ElementType,
    items: &[&RawValue],
) -> Result<TypedValue, InvalidValueError> {
    match element {
        ElementType::Float32 => parse_floats(items)
            .collect::<Result<_, _>>()
            .map(TypedValue::Float32Vector),
        ElementType::Float16 => parse_floats(items)
            .map(|item| {
                let wide = item?;
                let value = f16::from_f32(wide);
                if value.is_infinite() && wide.is_finite() {
                    let text = wide.to_string();
                    return Err(InvalidValueError::new(
                        &text,
                        "is outside the range of float16",
                    ));
                }
                Ok(value)
            })
            .collect::<Result<_, _>>()
            .map(TypedValue::Float16Vector),
        ElementType::Int8 => items
            .iter()
            .map(|item| {
                let range_error = |_| {
                    InvalidValueError::new(item.get(), "is not a whole number from -128 to 127")
                };
                value_text::strip_zero_fraction(item.get())
                    .parse()
                    .map_err(range_error)
            })
            .collect::<Result<_, _>>()
            .map(TypedValue::Int8Vector),
    }
}

fn parse_floats<'a>(
    items: &'a [&RawValue],
) -> impl Iterator<Item = Result<f32, InvalidValueError>> + 'a {
    items.iter().map(
        |item| match parse_scalar(ScalarType::Float32, item.get())? {
            TypedValue::Float32(value) => Ok(value),
            other => Err(InvalidValueError::new(
                item.get(),
                format_args!("is {}", other.kind()),
            )),
        },
    )
}

/// Converts a value to JSON.
#[must_use]
pub fn render(value: &TypedValue) -> Json {
    match value {
        TypedValue::Null => Json::Null,
        TypedValue::Bool(value) => Json::from(*value),
        TypedValue::Int32(value) => Json::from(*value),
        TypedValue::Int64(value) => Json::from(*value),
        TypedValue::Float32(value) => render_f32(*value),
        TypedValue::Float64(value) => render_f64(*value),
        TypedValue::String(text) => Json::from(text.as_str()),
        TypedValue::Bytes(bytes) => Json::from(STANDARD.encode(bytes)),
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
        value
            .to_string()
            .parse()
            .unwrap_or_else(|_| f64::from(value))
    } else {
        f64::from(value)
    };
    render_f64(shortest)
}

fn render_f64(value: f64) -> Json {
    serde_json::Number::from_f64(value).map_or_else(
        || {
            Json::from(match value {
                value if value.is_nan() => "NaN",
                value if value > 0.0 => "Infinity",
                _ => "-Infinity",
            })
        },
        Json::Number,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(ty: &str, json: &str, expected: TypedValue) {
        let ty = ty.parse().unwrap();
        assert_eq!(parse(ty, json), Ok(expected.clone()), "{json}");
        let rendered = render(&expected).to_string();
        assert_eq!(parse(ty, &rendered), Ok(expected), "{rendered}");
    }

    fn check_refused(ty: &str, json: &str, part: &str) {
        let message = parse(ty.parse().unwrap(), json).unwrap_err().to_string();
        assert!(message.contains(part), "{message}");
    }

    #[test]
    fn every_type_is_read_and_rendered_back() {
        check("bool", "true", TypedValue::Bool(true));
        check("int32", "-1", TypedValue::Int32(-1));
        check(
            "int64",
            "9007199254740993",
            TypedValue::Int64((1 << 53) + 1),
        );
        check(
            "int64",
            "\"9223372036854775807\"",
            TypedValue::Int64(i64::MAX),
        );
        check("float32", "0.1", TypedValue::Float32(0.1));
        check("float64", "\"NaN\"", TypedValue::Float64(f64::NAN));
        check("float64", "-0.0", TypedValue::Float64(-0.0));
        check("string", "\"a\\u00e4\"", TypedValue::String("aä".into()));
        check("bytes", "\"AP8=\"", TypedValue::Bytes(vec![0, 255]));
        check(
            "timestamp",
            "\"2026-11-20T10:00:00Z\"",
            TypedValue::Timestamp(1_795_168_800_000_000),
        );
        check(
            "list<int64>",
            "[1, 2]",
            TypedValue::List(vec![TypedValue::Int64(1), TypedValue::Int64(2)]),
        );
        check(
            "vector<int8, 2>",
            "[-128, 127]",
            TypedValue::Int8Vector(vec![-128, 127]),
        );
        let halves = vec![f16::from_f32(0.5)];
        check(
            "vector<float16, 1>",
            "[0.5]",
            TypedValue::Float16Vector(halves),
        );
        check("string", "null", TypedValue::Null);
    }

    #[test]
    fn float32_is_rendered_with_its_own_digits() {
        assert_eq!(render(&TypedValue::Float32(0.1)).to_string(), "0.1");
    }

    #[test]
    fn values_of_other_types_are_refused() {
        check_refused("int64", "1.5", "is not int64");
        check_refused("int64", "1e3", "is not int64");
        check_refused("bool", "1", "bool");
        check_refused("string", "1", "string");
        check_refused("float64", "\"1.5\"", "float64");
        check_refused("timestamp", "1795168800", "timestamp");
        check_refused("list<int64>", "[null]", "int64");
        check_refused("vector<int8, 1>", "[128]", "from -128 to 127");
        check_refused("vector<float16, 1>", "[65520]", "range of float16");
        check_refused("vector<int8, 2>", "[1]", "has 1 elements");
        check_refused("list<string>", "{}", "is not a JSON array");
    }
}
