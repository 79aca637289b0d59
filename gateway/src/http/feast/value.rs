//! Converts Feast's JSON values to the values of Atoll's own requests. In Python mode, it converts
//! what Feast's Python server converts, and fails where that server fails.

use super::time;
use crate::FeastCompatibility;
use proto::{
    time::TimeUnit,
    types::{FeatureType, ScalarType},
};
use serde_json::{Number, Value, json};

const MICROS_PER_SECOND: i64 = 1_000_000;

/// Why a value cannot be converted to the type of its feature.
#[derive(Debug, thiserror::Error)]
pub enum ConversionError {
    #[error("Type `<class 'str'>` not in {{<class 'bytes'>}}")]
    TextAsBytes,
    #[error("{seconds} is out of range as seconds since 1970, the unit of Feast; it looks like {}", unit.as_str())]
    NotSeconds { seconds: i64, unit: TimeUnit },
    #[error("Value out of range: {number}")]
    OutOfRange { number: Number },
    #[error("invalid literal for int() with base 10: '{text}'")]
    InvalidInteger { text: String },
    #[error("int() argument must be a string or a real number, not {value}")]
    NotNumber { value: Value },
}

/// Converts the value of a feature.
pub fn convert_feature(
    value: &Value,
    ty: FeatureType,
    compat: FeastCompatibility,
) -> Result<Value, ConversionError> {
    match (value, ty) {
        (Value::Null, _) => Ok(Value::Null),
        (value, FeatureType::Scalar(ty)) => convert_scalar(value, ty, compat),
        (Value::Array(items), FeatureType::List(ty)) => items
            .iter()
            .map(|item| convert_scalar(item, ty, compat))
            .collect::<Result<_, _>>()
            .map(Value::Array),
        (value, FeatureType::List(_) | FeatureType::Vector(..)) => Ok(value.clone()),
    }
}

/// Converts a scalar value.
pub fn convert_scalar(
    value: &Value,
    ty: ScalarType,
    compat: FeastCompatibility,
) -> Result<Value, ConversionError> {
    match (ty, compat) {
        (ScalarType::Timestamp, FeastCompatibility::Spec) => {
            value.as_i64().map_or_else(|| Ok(value.clone()), convert_seconds)
        }
        (ScalarType::Timestamp, FeastCompatibility::Python) => {
            let seconds = to_integer(value)?;
            convert_seconds(seconds.as_i64().unwrap_or(i64::MAX))
        }
        (ScalarType::Int32 | ScalarType::Int64, FeastCompatibility::Python) => to_integer(value),
        (ScalarType::String, FeastCompatibility::Python) => Ok(match value {
            Value::Number(number) => number.to_string().into(),
            Value::Bool(true) => "True".into(),
            Value::Bool(false) => "False".into(),
            other => other.clone(),
        }),
        (ScalarType::Bytes, FeastCompatibility::Python) if value.is_string() => {
            Err(ConversionError::TextAsBytes)
        }
        _ => Ok(value.clone()),
    }
}

/// Converts a timestamp of Feast, which is in seconds.
fn convert_seconds(seconds: i64) -> Result<Value, ConversionError> {
    match (
        time::to_request_value(seconds.saturating_mul(MICROS_PER_SECOND)),
        TimeUnit::guess(seconds),
    ) {
        (Value::Number(_), Some((unit, _))) => Err(ConversionError::NotSeconds { seconds, unit }),
        (time, _) => Ok(time),
    }
}

/// Converts a value as Python's `int()` does.
fn to_integer(value: &Value) -> Result<Value, ConversionError> {
    match value {
        Value::Bool(flag) => Ok(i64::from(*flag).into()),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(_), _) => Ok(value.clone()),
            (None, Some(float)) if float.abs() < 9.2e18 => Ok((float.trunc() as i64).into()),
            _ => Err(ConversionError::OutOfRange { number: number.clone() }),
        },
        Value::String(text) => text
            .trim()
            .parse::<i64>()
            .map(|number| json!(number))
            .map_err(|_| ConversionError::InvalidInteger { text: text.clone() }),
        Value::Null | Value::Array(_) | Value::Object(_) => {
            Err(ConversionError::NotNumber { value: value.clone() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::conversion::value_json;

    fn check(ty: &str, value: Value, spec: Option<Value>, python: Option<Value>) {
        let ty: FeatureType = ty.parse().unwrap();
        assert_eq!(
            convert_feature(&value, ty, FeastCompatibility::Spec).ok(),
            spec,
            "{value} as {ty}"
        );
        assert_eq!(
            convert_feature(&value, ty, FeastCompatibility::Python).ok(),
            python,
            "{value} as {ty}"
        );
    }

    #[test]
    fn documented_examples_are_accepted_or_refused_as_the_table_says() {
        let page = include_str!("../../../../docs/how-to/from-feast.md");
        let mut row_count = 0;
        for row in page.lines() {
            let cells: Vec<&str> = row.split(" | ").collect();
            let &[_, ty, exact, rounded, refused] = cells.as_slice() else {
                continue;
            };
            let Ok(ty) = ty.trim_matches('`').parse::<FeatureType>() else {
                continue;
            };
            row_count += 1;
            for (cell, is_accepted) in [(exact, true), (rounded, true), (refused, false)] {
                for example in cell.split('`').skip(1).step_by(2) {
                    let value = serde_json::from_str(example).unwrap();
                    let result = convert_feature(&value, ty, FeastCompatibility::Spec)
                        .map_err(|error| error.to_string())
                        .and_then(|converted| {
                            value_json::convert(ty, &converted).map_err(|error| error.0)
                        });
                    assert_eq!(result.is_ok(), is_accepted, "{example} as {ty}: {result:?}");
                }
            }
        }
        assert_eq!(row_count, 11);
    }

    #[test]
    fn python_mode_converts_values_and_spec_mode_does_not() {
        check("int64", json!(1.5), Some(json!(1.5)), Some(json!(1)));
        check("int64", json!("x"), Some(json!("x")), None);
        check("string", json!(5), Some(json!(5)), Some(json!("5")));
        let second = json!("1970-01-01T00:00:01Z");
        let text = json!("2023-11-14T22:13:20Z");
        check("timestamp", json!(1), Some(second.clone()), Some(second));
        check("timestamp", text.clone(), Some(text), None);
        check("bytes", json!("aGk="), Some(json!("aGk=")), None);
        check("list<int64>", json!([true]), Some(json!([true])), Some(json!([1])));
    }
}
