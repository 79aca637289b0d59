//! Values in a definition file, before a type determines their meaning.
//!
//! The registry stores them in this form, which JSON, YAML and text have in common. Numbers that
//! JSON cannot express are the texts `NaN`, `Infinity` and `-Infinity`, as everywhere in Atoll.

use proto::{
    conversion::{
        InvalidValueError,
        input::{Input, InputSource, Rules, convert},
        source_number::SourceNumber,
        value_json,
    },
    time::TimeUnit,
    types::{FeatureType, ScalarType},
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

impl Literal {
    fn float(number: f64) -> Self {
        if number.is_finite() {
            Self::Float(number)
        } else {
            Self::Text(value_json::non_finite_name(number).into())
        }
    }

    /// Converts the literal to a value of a type. Follows the rules for JSON, but is stricter about
    /// numbers, and takes an integer for a time as microseconds since 1970.
    pub fn value(&self, ty: FeatureType) -> Result<TypedValue, InvalidValueError> {
        let unit = Some(TimeUnit::Microseconds);
        convert(self, ty, &Rules { has_strict_numbers: true, unit, ..Rules::REQUEST })
    }

    /// Says why [`Self::value`] has failed. YAML reads an unquoted `01234` as a number.
    pub(super) fn explain_error(&self, ty: FeatureType, error: &InvalidValueError) -> String {
        let is_unquoted =
            |literal: &Self| matches!(literal, Self::Bool(_) | Self::Integer(_) | Self::Float(_));
        let lacks_quotes = match (self, ty) {
            (Self::List(items), FeatureType::List(ScalarType::String)) => {
                items.iter().any(is_unquoted)
            }
            (_, FeatureType::Scalar(ScalarType::String)) => is_unquoted(self),
            _ => false,
        };
        if !lacks_quotes {
            return error.to_string();
        }
        format!("{error}; put the text in quotes, or YAML reads it as a number or a boolean")
    }
}

impl InputSource for &Literal {
    fn to_input(&self) -> Input<'_> {
        match self {
            Literal::Null => Input::Null,
            Literal::Bool(value) => Input::Bool(*value),
            Literal::Integer(number) => Input::Number(SourceNumber::Integer((*number).into())),
            Literal::Float(number) => Input::Number(SourceNumber::Float64(*number)),
            Literal::Text(text) => Input::Text(text.into()),
            Literal::List(_) => Input::Other,
        }
    }

    fn items(self) -> Option<impl ExactSizeIterator<Item = Self>> {
        match self {
            Literal::List(items) => Some(items.iter()),
            _ => None,
        }
    }
}

impl Literal {
    /// The complete value. `Display` shows only its beginning.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a literal is plain data")
    }
}

impl fmt::Display for Literal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_CHARS: usize = 60;
        let text = self.to_json();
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
        f.write_str("null, a boolean, a number, a string or a list of these")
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

    fn check(json: &str, ty: &str, expected: Option<TypedValue>) {
        let literal: Literal = serde_json::from_str(json).unwrap();
        assert_eq!(literal.value(ty.parse().unwrap()).ok(), expected, "{json} as {ty}");
        let again: Literal =
            serde_json::from_str(&serde_json::to_string(&literal).unwrap()).unwrap();
        assert_eq!(again, literal);
    }

    #[test]
    fn literals_convert_to_typed_values() {
        check("\"9223372036854775807\"", "int64", Some(TypedValue::Int64(i64::MAX)));
        check("\"NaN\"", "float64", Some(TypedValue::Float64(f64::NAN)));
        check("\"1970-01-01T00:00:01.5Z\"", "timestamp", Some(TypedValue::Timestamp(1_500_000)));
        check("[1, 0.5]", "vector<float32, 2>", Some(TypedValue::Float32Vector(vec![1.0, 0.5])));
        check("5", "timestamp", Some(TypedValue::Timestamp(5)));
        let times = TypedValue::List(vec![TypedValue::Timestamp(5)]);
        check("[5]", "list<timestamp>", Some(times));
        check("null", "int64", Some(TypedValue::Null));
    }

    #[test]
    fn literals_that_do_not_fit_their_type_are_refused() {
        for (json, ty) in [
            ("1.0", "int64"),
            ("9007199254740993", "float64"),
            ("1.5", "timestamp"),
            ("\"5\"", "timestamp"),
            ("[null]", "list<timestamp>"),
            ("[1.0]", "vector<int8, 1>"),
        ] {
            check(json, ty, None);
        }
    }
}
