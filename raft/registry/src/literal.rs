//! Values in a definition file, before a type determines their meaning.
//!
//! The registry stores them in this form, which JSON, YAML and text have in common. Numbers that
//! JSON cannot express are the texts `NaN`, `Infinity` and `-Infinity`, as everywhere in Atoll.

use proto::{
    conversion::value_json,
    types::{ElementType, FeatureType, ScalarType},
    value::TypedValue,
};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};
use std::fmt;

/// A value in a definition file, such as a default.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Literal {
    /// `null`: no default.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A whole number.
    Integer(i64),
    /// A finite number with a fraction or exponent.
    Float(f64),
    /// A text.
    Text(String),
    /// A list.
    List(Vec<Literal>),
}

/// A literal does not fit the type of its feature.
#[derive(Debug, thiserror::Error)]
#[error("{literal} is not a value of type {ty}")]
pub struct LiteralTypeError {
    literal: Literal,
    ty: FeatureType,
}

impl Literal {
    fn float(number: f64) -> Self {
        if number.is_finite() {
            Self::Float(number)
        } else {
            Self::Text(value_json::non_finite_name(number).into())
        }
    }

    /// Converts the literal to a value of a type.
    pub fn value(&self, ty: FeatureType) -> Result<TypedValue, LiteralTypeError> {
        self.convert(ty).ok_or_else(|| LiteralTypeError { literal: self.clone(), ty })
    }

    /// Follows the rules for JSON, but is stricter about numbers, and takes an integer for a time as
    /// microseconds since 1970.
    fn convert(&self, ty: FeatureType) -> Option<TypedValue> {
        const TIME: FeatureType = FeatureType::Scalar(ScalarType::Timestamp);
        match (ty, self) {
            (TIME, Self::Integer(micros)) => Some(TypedValue::Timestamp(*micros)),
            (FeatureType::List(ScalarType::Timestamp), Self::List(items))
                if !items.contains(&Self::Null) =>
            {
                items
                    .iter()
                    .map(|item| item.convert(TIME))
                    .collect::<Option<_>>()
                    .map(TypedValue::List)
            }
            _ if self.has_wrong_number(ty) => None,
            _ => value_json::convert(ty, &serde_json::to_value(self).ok()?).ok(),
        }
    }

    /// Whether it has a float for an integer type, or for a float type an integer above 2^53, whose
    /// nearest float64 may be another number.
    fn has_wrong_number(&self, ty: FeatureType) -> bool {
        let is_integer_type = matches!(
            ty,
            FeatureType::Scalar(ScalarType::Int32 | ScalarType::Int64)
                | FeatureType::List(ScalarType::Int32 | ScalarType::Int64)
                | FeatureType::Vector(ElementType::Int8, _)
        );
        match self {
            Self::Float(_) => is_integer_type,
            Self::Integer(number) => !is_integer_type && number.unsigned_abs() > 1 << 53,
            Self::List(items) => items.iter().any(|item| item.has_wrong_number(ty)),
            Self::Null | Self::Bool(_) | Self::Text(_) => false,
        }
    }
}

impl fmt::Display for Literal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_CHARS: usize = 60;
        let text = serde_json::to_string(self).map_err(|_| fmt::Error)?;
        match text.char_indices().nth(SHOWN_CHARS) {
            Some((end, _)) => write!(f, "{}…", &text[..end]),
            None => f.write_str(&text),
        }
    }
}

impl<'de> Deserialize<'de> for Literal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(LiteralVisitor)
    }
}

struct LiteralVisitor;

impl<'de> de::Visitor<'de> for LiteralVisitor {
    type Value = Literal;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("null, a boolean, a number, a text or a list of these")
    }

    fn visit_unit<E>(self) -> Result<Literal, E> {
        Ok(Literal::Null)
    }

    fn visit_none<E>(self) -> Result<Literal, E> {
        Ok(Literal::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Literal, D::Error> {
        Literal::deserialize(deserializer)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Literal, E> {
        Ok(Literal::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Literal, E> {
        Ok(Literal::Integer(value))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Literal, E> {
        let integer = i64::try_from(value)
            .map_err(|_| E::custom(format!("{value} is larger than any int64")))?;
        Ok(Literal::Integer(integer))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Literal, E> {
        Ok(Literal::float(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Literal, E> {
        Ok(Literal::Text(value.to_owned()))
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<Literal, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Literal::List(list))
    }
}

impl JsonSchema for Literal {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Literal".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({ "type": ["null", "boolean", "number", "string", "array"] })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use half::f16;

    fn check(json: &str, ty: &str, expected: Option<TypedValue>) {
        let literal: Literal = serde_json::from_str(json).unwrap();
        assert_eq!(literal.value(ty.parse().unwrap()).ok(), expected, "{json} as {ty}");
        let again: Literal =
            serde_json::from_str(&serde_json::to_string(&literal).unwrap()).unwrap();
        assert_eq!(again, literal);
    }

    #[test]
    fn literals_convert_to_typed_values() {
        check("0", "int64", Some(TypedValue::Int64(0)));
        check("0", "float32", Some(TypedValue::Float32(0.0)));
        check("\"9223372036854775807\"", "int64", Some(TypedValue::Int64(i64::MAX)));
        check("\"NaN\"", "float64", Some(TypedValue::Float64(f64::NAN)));
        check("\"AP8=\"", "bytes", Some(TypedValue::Bytes(vec![0, 255])));
        check("\"1970-01-01T00:00:01.5Z\"", "timestamp", Some(TypedValue::Timestamp(1_500_000)));
        check("[1, 2]", "vector<int8, 2>", Some(TypedValue::Int8Vector(vec![1, 2])));
        check(
            "[0.5]",
            "vector<float16, 1>",
            Some(TypedValue::Float16Vector(vec![f16::from_f32(0.5)])),
        );
        check(
            "[\"a\"]",
            "list<string>",
            Some(TypedValue::List(vec![TypedValue::String("a".into())])),
        );
        check("5", "timestamp", Some(TypedValue::Timestamp(5)));
        let times = TypedValue::List(vec![TypedValue::Timestamp(5)]);
        check("[5]", "list<timestamp>", Some(times));
        check("null", "int64", Some(TypedValue::Null));
    }

    #[test]
    fn literals_that_do_not_fit_their_type_are_refused() {
        for (json, ty) in [
            ("1.0", "int64"),
            ("2147483648", "int32"),
            ("1e300", "float32"),
            ("70000", "vector<float16, 1>"),
            ("9007199254740993", "float64"),
            ("1", "bool"),
            ("1", "string"),
            ("[1]", "vector<int8, 2>"),
            ("[null]", "list<int64>"),
            ("[null]", "list<timestamp>"),
            ("[1.0]", "vector<int8, 1>"),
            ("\"not base64!\"", "bytes"),
        ] {
            check(json, ty, None);
        }
    }
}
