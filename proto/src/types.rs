//! The types of features and join keys, as definition files write them.

use crate::{limits::VECTOR_DIMENSION, suggestion};
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// The type of one value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum ScalarType {
    /// One byte, 0 or 1.
    Bool = 1,
    /// 32-bit signed integer.
    Int32 = 2,
    /// 64-bit signed integer.
    Int64 = 3,
    /// IEEE 754 single precision. NaN and infinities are preserved exactly.
    Float32 = 4,
    /// IEEE 754 double precision. NaN and infinities are preserved exactly.
    Float64 = 5,
    /// UTF-8.
    String = 6,
    /// Arbitrary bytes.
    Bytes = 7,
    /// Microseconds since 1970 UTC.
    Timestamp = 8,
}

/// The element type of a vector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum ElementType {
    /// IEEE 754 single precision.
    Float32 = 4,
    /// IEEE 754 half precision.
    Float16 = 9,
    /// 8-bit signed integer.
    Int8 = 10,
}

/// The type of a feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum FeatureType {
    /// One value.
    Scalar(ScalarType),
    /// Any number of values.
    List(ScalarType),
    /// A fixed number of elements.
    Vector(ElementType, u32),
}

impl ScalarType {
    /// All scalar types, in the order of their numbers.
    pub const ALL: [Self; 8] = [
        Self::Bool,
        Self::Int32,
        Self::Int64,
        Self::Float32,
        Self::Float64,
        Self::String,
        Self::Bytes,
        Self::Timestamp,
    ];

    /// The size of a value in bytes, if it is fixed.
    #[inline]
    pub const fn width(self) -> Option<usize> {
        match self {
            Self::Bool => Some(1),
            Self::Int32 | Self::Float32 => Some(4),
            Self::Int64 | Self::Float64 | Self::Timestamp => Some(8),
            Self::String | Self::Bytes => None,
        }
    }

    /// The name in definition files.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::Int32 => "int32",
            Self::Int64 => "int64",
            Self::Float32 => "float32",
            Self::Float64 => "float64",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Timestamp => "timestamp",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|scalar| scalar.as_str() == text)
    }
}

impl ElementType {
    /// The size of one element in bytes.
    #[inline]
    pub const fn width(self) -> usize {
        match self {
            Self::Float32 => 4,
            Self::Float16 => 2,
            Self::Int8 => 1,
        }
    }

    /// The name in definition files.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Float32 => "float32",
            Self::Float16 => "float16",
            Self::Int8 => "int8",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        [Self::Float32, Self::Float16, Self::Int8]
            .into_iter()
            .find(|element| element.as_str() == text)
    }
}

impl FeatureType {
    /// The size of a value in bytes, if it is fixed: for vectors, and for all scalars except
    /// strings and bytes.
    #[inline]
    pub const fn width(self) -> Option<usize> {
        match self {
            Self::Scalar(scalar) => scalar.width(),
            Self::List(_) => None,
            Self::Vector(element, dimension) => Some(element.width() * dimension as usize),
        }
    }

    /// Whether a stored value of `self` can be read as `wider` without loss.
    pub const fn widens_to(self, wider: Self) -> bool {
        matches!(
            (self, wider),
            (Self::Scalar(ScalarType::Int32), Self::Scalar(ScalarType::Int64))
                | (Self::Scalar(ScalarType::Float32), Self::Scalar(ScalarType::Float64))
        )
    }
}

/// A text does not name a type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "type {given:?} does not exist; {hint}types are bool, int32, int64, float32, float64, string, bytes, \
     timestamp, list<T> of these, and vector<float32|float16|int8, N> with N from 1 to {VECTOR_DIMENSION}"
)]
pub struct InvalidTypeError {
    given: String,
    hint: String,
}

impl FromStr for FeatureType {
    type Err = InvalidTypeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse(text).ok_or_else(|| InvalidTypeError {
            given: text.chars().take(80).collect(),
            hint: create_hint(text.trim()),
        })
    }
}

fn create_hint(text: &str) -> String {
    if text.starts_with("vector<") && !text.ends_with('>') {
        // In `{ type: vector<float32, 8> }`, YAML ends the type at the comma.
        return "write a type with a comma in quotes, as in \"vector<float32, 8>\"; ".to_owned();
    }
    let element = text.strip_prefix("list<").and_then(|rest| rest.strip_suffix('>'));
    let suggestion = match element {
        Some(element) => find_similar_type(element.trim()).map(|ty| format!("list<{ty}>")),
        None => find_similar_type(text).map(str::to_owned),
    };
    suggestion.map_or_else(String::new, |ty| format!("did you mean {ty}? "))
}

/// The type that a user probably meant: the text is a type name of another system, or has a typo.
fn find_similar_type(text: &str) -> Option<&'static str> {
    let lower = text.to_lowercase();
    let known = match lower.as_str() {
        "int" | "integer" | "long" | "bigint" | "int16" | "uint32" => "int64",
        "double" | "float" | "decimal" | "number" => "float64",
        "text" | "str" | "varchar" => "string",
        "boolean" => "bool",
        "binary" | "blob" => "bytes",
        "datetime" | "date" | "time" | "unix_timestamp" => "timestamp",
        _ => {
            let names = ScalarType::ALL.into_iter().map(ScalarType::as_str);
            return suggestion::find_similar_name(&lower, names);
        }
    };
    Some(known)
}

fn parse(text: &str) -> Option<FeatureType> {
    let inner = |prefix: &str| text.strip_prefix(prefix)?.strip_suffix('>').map(str::trim);
    if let Some(scalar) = inner("list<") {
        return ScalarType::parse(scalar).map(FeatureType::List);
    }
    if let Some(parameters) = inner("vector<") {
        let (element, dimension) = parameters.split_once(',')?;
        let dimension: u32 = dimension.trim().parse().ok()?;
        let allowed = (1..=VECTOR_DIMENSION).contains(&(dimension as usize));
        return allowed
            .then_some(FeatureType::Vector(ElementType::parse(element.trim())?, dimension));
    }
    ScalarType::parse(text).map(FeatureType::Scalar)
}

impl TryFrom<String> for FeatureType {
    type Error = InvalidTypeError;
    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<FeatureType> for String {
    fn from(value: FeatureType) -> Self {
        value.to_string()
    }
}

impl fmt::Display for FeatureType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scalar(scalar) => f.write_str(scalar.as_str()),
            Self::List(scalar) => write!(f, "list<{}>", scalar.as_str()),
            Self::Vector(element, dimension) => {
                write!(f, "vector<{}, {dimension}>", element.as_str())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_round_trip_as_text() {
        for text in [
            "bool",
            "int32",
            "list<string>",
            "list<timestamp>",
            "vector<float16, 8>",
            "vector<int8, 1>",
        ] {
            assert_eq!(text.parse::<FeatureType>().unwrap().to_string(), text);
        }
        assert_eq!("vector<float32,64>".parse(), Ok(FeatureType::Vector(ElementType::Float32, 64)));
    }

    #[test]
    fn invalid_types_are_refused() {
        for text in [
            "",
            "int",
            "Int64",
            "list<list<int64>>",
            "vector<float64, 3>",
            "vector<int8, 0>",
            "vector<int8>",
        ] {
            assert!(text.parse::<FeatureType>().is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn unknown_type_is_answered_with_a_suggestion() {
        for (text, meant) in [
            ("int", "int64"),
            ("Int64", "int64"),
            ("floatt32", "float32"),
            ("list<float>", "list<float64>"),
        ] {
            let message = text.parse::<FeatureType>().unwrap_err().to_string();
            assert!(message.contains(&format!("did you mean {meant}?")), "{message}");
        }
        let message = "vector<float32".parse::<FeatureType>().unwrap_err();
        assert!(message.to_string().contains("in quotes"), "{message}");
        let message = "geometry".parse::<FeatureType>().unwrap_err().to_string();
        assert!(message.contains("does not exist; types are bool"), "{message}");
    }
}
