//! A value as a record contains it, whatever the record's format. Text and bytes are borrowed from
//! the record where its format allows it.

use proto::conversion::value_text;
use serde::{
    Deserialize, Deserializer,
    de::{Error, MapAccess, SeqAccess, Visitor},
};
use serde_json::Value as Json;
use std::{borrow::Cow, fmt};
use uuid::Uuid;

/// The number of fields for which a JSON object reserves space.
const USUAL_FIELDS: usize = 8;

/// A value of a record.
#[derive(Debug, Clone, PartialEq)]
pub enum FieldValue<'a> {
    Null,
    Bool(bool),
    Integer(i64),
    /// An integer that does not fit 64 bits with a sign.
    Unsigned(u64),
    Float32(f32),
    Float64(f64),
    /// The digits of a decimal number.
    Decimal(String),
    /// Microseconds since 1970.
    Timestamp(i64),
    /// A date and time without a zone, in microseconds since 1970 on the same clocks.
    LocalTime(i64),
    /// The number of an enum value that the schema does not name.
    UnknownEnum(i32),
    /// A UUID that the record has as 16 bytes. Only a feature of bytes takes it as such.
    Uuid(Uuid),
    Text(Cow<'a, str>),
    Bytes(Cow<'a, [u8]>),
    List(Vec<FieldValue<'a>>),
    /// The fields of a record or the entries of a map.
    Record(Vec<(Cow<'a, str>, FieldValue<'a>)>),
}

impl<'a> FieldValue<'a> {
    /// The field `name`, if this is a record that has it. Of several, the last one counts, as in
    /// most readers of JSON.
    pub fn field(&self, name: &str) -> Option<&Self> {
        let Self::Record(fields) = self else {
            return None;
        };
        let found = fields.iter().rev().find(|(field, _)| field == name);
        found.map(|(_, value)| value)
    }

    /// Takes the field `name` out of a record.
    pub fn take_field(&mut self, name: &str) -> Option<Self> {
        let Self::Record(fields) = self else {
            return None;
        };
        let index = fields.iter().rposition(|(field, _)| field == name)?;
        Some(fields.swap_remove(index).1)
    }

    /// The text, if it is one.
    pub fn as_text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Converts the value to JSON, for people.
    pub fn to_json(&self) -> Json {
        match self {
            Self::Null => Json::Null,
            Self::Bool(value) => Json::from(*value),
            Self::Integer(value) => Json::from(*value),
            Self::Unsigned(value) => Json::from(*value),
            Self::Float32(value) => value.to_string().parse::<f64>().map_or(Json::Null, Json::from),
            Self::Float64(value) => Json::from(*value),
            Self::Decimal(digits) => Json::from(digits.as_str()),
            Self::Timestamp(micros) => Json::from(value_text::format_micros(*micros)),
            Self::LocalTime(micros) => {
                Json::from(value_text::format_micros(*micros).trim_end_matches('Z'))
            }
            Self::UnknownEnum(number) => Json::from(*number),
            Self::Uuid(uuid) => Json::from(uuid.to_string()),
            Self::Text(text) => Json::from(text.as_ref()),
            Self::Bytes(bytes) => Json::from(value_text::encode_bytes(bytes)),
            Self::List(items) => items.iter().map(Self::to_json).collect(),
            Self::Record(fields) => {
                fields.iter().map(|(name, value)| (name.to_string(), value.to_json())).collect()
            }
        }
    }
}

/// The value for messages: its JSON, shortened to one line.
impl fmt::Display for FieldValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MAX_SHOWN_BYTES: usize = 60;
        let json = self.to_json().to_string();
        let end = json.floor_char_boundary(MAX_SHOWN_BYTES);
        let ellipsis = if end < json.len() { "…" } else { "" };
        write!(f, "{}{ellipsis}", &json[..end])
    }
}

/// Reads JSON.
impl<'de: 'a, 'a> Deserialize<'de> for FieldValue<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(FieldValueVisitor)
    }
}

struct FieldValueVisitor;

impl<'de> Visitor<'de> for FieldValueVisitor {
    type Value = FieldValue<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(FieldValue::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Self::Value, E> {
        Ok(FieldValue::Bool(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Self::Value, E> {
        Ok(FieldValue::Integer(value))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Self::Value, E> {
        Ok(integer_from(value))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Self::Value, E> {
        Ok(FieldValue::Float64(value))
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(FieldValue::Text(Cow::Borrowed(text)))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(FieldValue::Text(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = sequence.next_element()? {
            items.push(item);
        }
        Ok(FieldValue::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Vec::new();
        while let Some(FieldName(name)) = map.next_key()? {
            if fields.is_empty() {
                fields.reserve(USUAL_FIELDS);
            }
            fields.push((name, map.next_value()?));
        }
        Ok(FieldValue::Record(fields))
    }
}

/// The name of a field in JSON. serde copies a plain `Cow`.
#[derive(Deserialize)]
struct FieldName<'a>(#[serde(borrow)] Cow<'a, str>);

/// An integer without a sign in its narrowest form.
pub fn integer_from(value: u64) -> FieldValue<'static> {
    i64::try_from(value).map_or(FieldValue::Unsigned(value), FieldValue::Integer)
}

/// The digits of a decimal number: `unscaled`, an integer in big-endian two's complement, divided by
/// 10 to the power of `scale`. `None` if it has more than 38 digits or is malformed.
pub fn decimal_digits(unscaled: &[u8], scale: i64) -> Option<String> {
    const MAX_SCALE: i64 = 1_000;
    if unscaled.is_empty()
        || unscaled.len() > size_of::<i128>()
        || !(-MAX_SCALE..=MAX_SCALE).contains(&scale)
    {
        return None;
    }
    let sign = if unscaled[0] & 0x80 == 0 { 0 } else { 0xff };
    let mut bytes = [sign; size_of::<i128>()];
    bytes[size_of::<i128>() - unscaled.len()..].copy_from_slice(unscaled);
    let number = i128::from_be_bytes(bytes);
    let sign = if number < 0 { "-" } else { "" };
    let digits = number.unsigned_abs().to_string();
    let scale = isize::try_from(scale).ok()?;
    let Some(fraction) = usize::try_from(scale).ok().filter(|digits| *digits > 0) else {
        let zeros = "0".repeat(scale.unsigned_abs());
        return Some(format!("{sign}{digits}{zeros}"));
    };
    let digits = format!("{digits:0>width$}", width = fraction + 1);
    let (whole, rest) = digits.split_at(digits.len() - fraction);
    Some(format!("{sign}{whole}.{rest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimal_with_an_extreme_scale_is_malformed() {
        for scale in [i64::MIN, -1_001, 1_001, i64::MAX] {
            assert_eq!(decimal_digits(&[1], scale), None);
        }
    }

    #[test]
    fn json_is_read_without_copies_and_last_duplicate_counts() {
        let text = r#"{"a": [1, -2.5, "x", "\n", null], "a": true, "b": 18446744073709551615}"#;
        let value: FieldValue<'_> = serde_json::from_str(text).unwrap();
        let FieldValue::Record(fields) = &value else {
            panic!("{value:?}");
        };
        assert!(matches!(fields[0].0, Cow::Borrowed("a")));
        let list = FieldValue::List(vec![
            FieldValue::Integer(1),
            FieldValue::Float64(-2.5),
            FieldValue::Text("x".into()),
            FieldValue::Text("\n".into()),
            FieldValue::Null,
        ]);
        assert_eq!(fields[0].1, list);
        assert_eq!(value.field("a"), Some(&FieldValue::Bool(true)));
        assert_eq!(value.field("b"), Some(&FieldValue::Unsigned(u64::MAX)));
        assert_eq!(value.field("c"), None);
    }

    #[test]
    fn decimals_have_their_scale() {
        for (unscaled, scale, digits) in [
            (&[0x04, 0xce][..], 2, Some("12.30")),
            (&[0xff], 3, Some("-0.001")),
            (&[0x05], 0, Some("5")),
            (&[0x05], -2, Some("500")),
            (&[1; 17], 0, None),
            (&[], 0, None),
        ] {
            assert_eq!(decimal_digits(unscaled, scale).as_deref(), digits);
        }
    }
}
