//! JSON as real tools write it: Python's `NaN` and `Infinity`, and the comments that Avro's own parser
//! accepts in schemas. Both are rewritten to standard JSON.

use crate::record::field_value::FieldValue;
use std::borrow::Cow;

/// The numbers that JSON lacks, as Python's `json.dumps` writes them.
const NON_FINITE: [(&str, f64); 3] =
    [("NaN", f64::NAN), ("Infinity", f64::INFINITY), ("-Infinity", f64::NEG_INFINITY)];
/// Such a number is rewritten to an object with this one field.
const NUMBER_FIELD: &str = "$non-finite number";

/// Replaces what stands outside of strings. `replace` receives the rest of the text, and returns the
/// length of what it replaces there, and the replacement.
fn rewrite(mut rest: &str, replace: impl Fn(&str) -> Option<(usize, String)>) -> String {
    let mut out = String::with_capacity(rest.len());
    let mut is_in_string = false;
    let mut is_escaped = false;
    while let Some(character) = rest.chars().next() {
        if !is_in_string && let Some((length, replacement)) = replace(rest) {
            out.push_str(&replacement);
            rest = &rest[length..];
            continue;
        }
        is_in_string ^= character == '"' && !is_escaped;
        is_escaped = is_in_string && character == '\\' && !is_escaped;
        out.push(character);
        rest = &rest[character.len_utf8()..];
    }
    out
}

/// Removes `// …` and `/* … */`.
pub fn remove_comments(text: &str) -> String {
    rewrite(text, |rest| {
        let length = match rest.strip_prefix("/*") {
            Some(comment) => comment.find("*/").map_or(rest.len(), |end| end + "/**/".len()),
            None if rest.starts_with("//") => rest.find('\n').unwrap_or(rest.len()),
            None => return None,
        };
        Some((length, " ".to_owned()))
    })
}

/// Parses JSON that has `NaN` or `Infinity` without quotes.
pub fn parse_with_non_finite(bytes: &[u8]) -> Option<FieldValue<'static>> {
    let text = rewrite(std::str::from_utf8(bytes).ok()?, |rest| {
        let (word, _) = NON_FINITE.iter().find(|(word, _)| rest.starts_with(word))?;
        Some((word.len(), format!("{{\"{NUMBER_FIELD}\": \"{word}\"}}")))
    });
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
        let schema = "/* \" */{\"doc\": \"a//b\"} // end";
        assert_eq!(remove_comments(schema).trim(), "{\"doc\": \"a//b\"}");
    }
}
