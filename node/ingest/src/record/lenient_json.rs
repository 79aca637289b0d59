//! Parses JSON records that have Python's `NaN` and `Infinity`.

use crate::record::field_value::FieldValue;
use proto::lenient_json::{NON_FINITE, replace_non_finite};
use std::borrow::Cow;

/// A number that JSON lacks is rewritten to an object with this one field.
const NUMBER_FIELD: &str = "$non-finite number";

/// Parses JSON that has `NaN` or `Infinity` without quotes.
pub fn parse_with_non_finite(bytes: &[u8]) -> Option<FieldValue<'static>> {
    let to_object = |word: &str| format!("{{\"{NUMBER_FIELD}\": \"{word}\"}}");
    let text = replace_non_finite(std::str::from_utf8(bytes).ok()?, to_object);
    serde_json::from_str(&text).ok().map(restore_numbers)
}

/// Copies a value out of the rewritten text, with the numbers in place of their objects.
fn restore_numbers(value: FieldValue<'_>) -> FieldValue<'static> {
    let word = value.field(NUMBER_FIELD).and_then(FieldValue::as_text);
    if let Some((_, number)) = NON_FINITE.iter().find(|(known, _)| Some(*known) == word) {
        return FieldValue::Float64(*number);
    }
    match value {
        FieldValue::Null => FieldValue::Null,
        FieldValue::Bool(value) => FieldValue::Bool(value),
        FieldValue::Integer(value) => FieldValue::Integer(value),
        FieldValue::Unsigned(value) => FieldValue::Unsigned(value),
        FieldValue::Float32(value) => FieldValue::Float32(value),
        FieldValue::Float64(value) => FieldValue::Float64(value),
        FieldValue::Decimal(digits) => FieldValue::Decimal(digits),
        FieldValue::Timestamp(micros) => FieldValue::Timestamp(micros),
        FieldValue::LocalTime(micros) => FieldValue::LocalTime(micros),
        FieldValue::UnknownEnum(number) => FieldValue::UnknownEnum(number),
        FieldValue::Uuid(uuid) => FieldValue::Uuid(uuid),
        FieldValue::Text(text) => FieldValue::Text(Cow::Owned(text.into_owned())),
        FieldValue::Bytes(bytes) => FieldValue::Bytes(Cow::Owned(bytes.into_owned())),
        FieldValue::List(items) => {
            FieldValue::List(items.into_iter().map(restore_numbers).collect())
        }
        FieldValue::Record(fields) => {
            let fields = fields
                .into_iter()
                .map(|(name, value)| (Cow::Owned(name.into_owned()), restore_numbers(value)));
            FieldValue::Record(fields.collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_not_rewritten() {
        let text = br#"{"a": "\" NaN \\", "b": [-Infinity, 1]}"#;
        let value = parse_with_non_finite(text).unwrap();
        assert_eq!(value.field("a").unwrap().as_text(), Some("\" NaN \\"));
        let numbers = vec![FieldValue::Float64(f64::NEG_INFINITY), FieldValue::Integer(1)];
        assert_eq!(value.field("b"), Some(&FieldValue::List(numbers)));
    }
}
