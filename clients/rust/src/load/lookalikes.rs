//! Recognizes texts that are valid for their type, but that the file's writer meant differently.

use super::{
    column_binding::{ColumnBinding, RowField},
    rejects_file::row_to_json,
    source::{RowSource, SourceError},
};
use crate::{column::CellInput, rows::TypedRow};
use proto::{
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const IN_QUOTES: &str = "is in quotes or has a stray quote; remove the quotes";

/// Whether a text is a number such as `1001.0`, which pandas writes in a column with missing ids,
/// or `1.23457E+15`, which Excel writes for long ids.
pub fn is_id_saved_as_float(text: &str) -> bool {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if let Some((mantissa, exponent)) = text.split_once("E+").or_else(|| text.split_once("e+")) {
        return mantissa.splitn(2, ['.', ',']).all(is_digits) && is_digits(exponent);
    }
    text.split_once(['.', ',']).is_some_and(|(whole, fraction)| is_digits(whole) && fraction == "0")
}

/// Says why a text that somebody has typed or saved is probably not the key that was meant.
pub fn find_slip_in_key(key: &str) -> Option<&'static str> {
    if key.trim() != key {
        Some("begins or ends with a space; remove it")
    } else if key.contains(is_invisible) {
        Some("has an invisible character; type the key again, and save the file as UTF-8")
    } else if key.starts_with(['\'', '‘', '“', '„', '`']) || key.contains(['"', '”']) {
        Some(IN_QUOTES)
    } else if key.contains(is_combining_accent) {
        Some("has an accent as a separate character, unlike most text; normalize the file to NFC")
    } else if is_id_saved_as_float(key) {
        Some("looks like an id that was saved as a float; save the ids as text")
    } else {
        None
    }
}

fn is_invisible(character: char) -> bool {
    let is_format_mark = matches!(
        character,
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}'
    );
    is_format_mark || (character.is_control() && character != '\t')
}

const fn is_combining_accent(letter: char) -> bool {
    matches!(letter, '\u{300}'..='\u{36f}')
}

/// The string fields that identify something: join keys, and fields of events that are named like ids.
pub fn select_id_fields(binding: &ColumnBinding) -> Vec<RowField> {
    let is_id = |index: &usize| {
        let name = &binding.features[*index].name;
        binding.has_events && (name == "id" || name.ends_with("_id"))
    };
    let keys = (0..binding.keys.len()).map(RowField::Key);
    let fields = (0..binding.features.len()).filter(is_id).map(RowField::Feature);
    let is_string =
        |field: &RowField| binding.type_of(*field) == FeatureType::Scalar(ScalarType::String);
    keys.chain(fields).filter(is_string).collect()
}

/// Says what is suspicious about an id, and what to do if it is wrong.
pub fn describe_suspicious_id(row: &TypedRow, field: RowField) -> Option<String> {
    let value = match field {
        RowField::Key(index) => &row.keys[index],
        RowField::Feature(index) => match &row.cells[index] {
            CellInput::Value(value) => value,
            CellInput::Null | CellInput::Unchanged => return None,
        },
    };
    match value {
        TypedValue::String(text) if is_id_saved_as_float(text) => Some(format!(
            "{text:?}, which looks like an id that was saved as a float; it is stored as this exact \
             text, so save the ids as text if that is wrong"
        )),
        TypedValue::String(text) if text.is_empty() => Some(
            "\"\", which is an id like any other; if the id is missing, write null, or in CSV an \
             empty field without quotes"
                .to_owned(),
        ),
        _ => None,
    }
}

/// The number of fields of the type `bytes`.
pub fn count_bytes_fields(binding: &ColumnBinding) -> usize {
    let keys = binding.keys.iter().map(|key| FeatureType::Scalar(key.ty));
    let types = keys.chain(binding.features.iter().map(|feature| feature.ty));
    types.filter(|ty| *ty == FeatureType::Scalar(ScalarType::Bytes)).count()
}

/// Refuses a column of bytes that contains only hexadecimal digits, which are also valid base64.
/// Reads until every such column has shown another value, which the first row usually does.
pub fn check_bytes_are_not_hex(mut source: RowSource) -> Result<(), SourceError> {
    let field_count = count_bytes_fields(source.binding());
    let mut first_hex_rows = BTreeMap::new();
    let mut base64_columns = BTreeSet::new();
    while base64_columns.len() < field_count
        && let Some(row) = source.next_row()?
    {
        let binding = source.binding();
        let values = row_to_json(&row.raw);
        for (column, value) in values.as_object().into_iter().flatten() {
            let field = binding.target_of(column).and_then(|target| target.value);
            let ty = field.map(|field| binding.type_of(field));
            let text = value.as_str().unwrap_or_default().trim();
            if ty != Some(FeatureType::Scalar(ScalarType::Bytes)) || matches!(text, "" | r"\N") {
                continue;
            }
            if !is_hex(text) {
                base64_columns.insert(column.clone());
            // Base64 writes leading zeros as AA, so such a value is no sign of either form.
            } else if !text.starts_with("AA") {
                first_hex_rows.entry(column.clone()).or_insert(row.number);
            }
        }
    }
    match first_hex_rows.into_iter().find(|(column, _)| !base64_columns.contains(column)) {
        Some((column, row)) => Err(SourceError::ColumnTypes(format!(
            "column {column} seems to be hexadecimal, as in row {row}, but bytes are read as base64; \
             write base64, or begin each hexadecimal value with \\x instead of 0x or no prefix"
        ))),
        None => Ok(()),
    }
}

fn is_hex(text: &str) -> bool {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    digits.len().is_multiple_of(2) && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}
