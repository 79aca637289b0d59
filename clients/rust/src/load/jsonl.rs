//! Reads JSON lines: one object per line, with values as in HTTP bodies. An absent field leaves the
//! stored value unchanged; null is written as a value.

use super::{
    column_binding::{ColumnBinding, ColumnTarget, RowField, is_named_like_a_time},
    event_time::advise_unit,
    source_row::{FormatError, MAX_RECORD_BYTES, OriginalRow, RowBuilder, RowError, SourceRow},
};
use crate::{
    InvalidValueError, column::CellInput, rows::TypedRow, shell::quote_for_shell, value_json,
    value_text,
};
use proto::{
    lenient_json::replace_non_finite,
    limits::FEATURES_PER_VIEW,
    reason::ErrorReason,
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;
use std::{
    borrow::Cow,
    collections::HashMap,
    fmt,
    io::{BufRead, Read as _},
};

/// Bounds the memory for the names of fields, of which each line could have new ones.
const MAX_REMEMBERED_NAMES: usize = 4 * FEATURES_PER_VIEW;
const MAX_REMEMBERED_NAME_BYTES: usize = 256;
/// The text `NaN` in a form that no tool writes, so that it differs from a text in the file.
const BARE_NAN: &str = r#""\u004eaN""#;

#[derive(Debug)]
pub struct JsonlSource<R> {
    binding: ColumnBinding,
    reader: R,
    row: u64,
    /// The indexes of the features that no valid line has had so far.
    unseen: Vec<usize>,
    /// What the binding has said about each name, so that a value does not cost a search of all features.
    targets: HashMap<String, Option<ColumnTarget>>,
}

impl<R: BufRead> JsonlSource<R> {
    /// Skips the lines that are already loaded.
    pub fn open(
        reader: R,
        mut binding: ColumnBinding,
        loaded_rows: u64,
    ) -> Result<Self, FormatError> {
        binding.bind_partition()?;
        let unseen = (0..binding.features.len()).collect();
        let mut source = Self { binding, reader, row: 0, unseen, targets: HashMap::new() };
        while source.row < loaded_rows && source.next_line()?.is_some() {}
        Ok(source)
    }

    pub fn binding(&self) -> &ColumnBinding {
        &self.binding
    }

    /// The features that none of the lines read so far has, not even as null.
    pub fn unseen_features(&self) -> Vec<String> {
        self.unseen.iter().map(|index| self.binding.features[*index].name.clone()).collect()
    }

    /// The next row, or `None` at the end of the file. A row's number is its line number. Empty
    /// lines are skipped.
    pub fn next_row(&mut self) -> Result<Option<SourceRow>, FormatError> {
        while let Some(line) = self.next_line()? {
            let text = match String::from_utf8(line) {
                Ok(text) if text.trim().is_empty() => continue,
                Ok(text) => text,
                Err(error) => {
                    let lossy = String::from_utf8_lossy(error.as_bytes()).into_owned();
                    return Ok(Some(self.source_row(lossy, Err(RowError::not_utf8()))));
                }
            };
            // Files that were concatenated can have a byte order mark in the middle.
            let result = self.parse_row(text.trim_start_matches('\u{feff}'));
            if let Ok((row, _)) = &result {
                self.unseen.retain(|index| row.cells[*index] == CellInput::Unchanged);
            }
            return Ok(Some(self.source_row(text, result)));
        }
        Ok(None)
    }

    fn source_row(
        &self,
        text: String,
        result: Result<(TypedRow, Vec<TypedRow>), RowError>,
    ) -> SourceRow {
        SourceRow::new(self.row, OriginalRow::Json(text), result)
    }

    /// The next line without its line break.
    fn next_line(&mut self) -> Result<Option<Vec<u8>>, FormatError> {
        let mut line = Vec::new();
        let mut bounded = (&mut self.reader).take(MAX_RECORD_BYTES as u64);
        let length = bounded.read_until(b'\n', &mut line)?;
        if length == 0 {
            return Ok(None);
        }
        self.row += 1;
        if line.last() == Some(&b'\n') {
            line.pop();
        } else if line.len() == MAX_RECORD_BYTES {
            let message = format!(
                "line {} is longer than {} MiB; check that the file has one JSON object per line",
                self.row,
                MAX_RECORD_BYTES >> 20
            );
            return Err(FormatError::Damaged(message));
        }
        Ok(Some(line))
    }

    fn parse_row(&mut self, text: &str) -> Result<(TypedRow, Vec<TypedRow>), RowError> {
        let quoted;
        let fields: Result<JsonFields<'_>, _> = match serde_json::from_str(text) {
            Err(_) => {
                quoted = quote_non_finite_numbers(text);
                serde_json::from_str(&quoted)
            }
            fields => fields,
        };
        let JsonFields(fields) = fields.map_err(|error| invalid_line_error(text, &error))?;
        let targets: Vec<_> = fields.iter().map(|(name, _)| self.find_target(&name.0)).collect();
        let mut row = RowBuilder::new(&self.binding)?;
        for ((FieldName(name), json), target) in fields.iter().zip(targets) {
            // A line has one event time. Values with other times are in lines of their own.
            let target = target.filter(|target| target.feature_time.is_none());
            let target = target.ok_or_else(|| self.unknown_field_error(name, json.get()))?;
            // pandas has NaN where a text or a whole number is missing.
            let is_missing = json.get() == BARE_NAN && !self.is_float(target);
            self.read_field(&mut row, name, target, if is_missing { "null" } else { json.get() })?;
        }
        let missing = row.row().keys.iter().position(|key| *key == TypedValue::Null);
        if let Some(index) = missing {
            let name = &self.binding.keys[index].name;
            return Err(RowError::new(
                ErrorReason::MissingKey,
                name,
                "the join key is missing; every row needs it",
            ));
        }
        if row.row().event_time.is_none() && self.binding.event_time_required {
            let column = &self.binding.event_time.column;
            return Err(RowError::new(
                ErrorReason::MissingKey,
                column,
                "the row has no event time; every row of this file needs one",
            ));
        }
        Ok(row.finish())
    }

    fn find_target(&mut self, name: &str) -> Option<ColumnTarget> {
        if let Some(target) = self.targets.get(name) {
            return *target;
        }
        let target = self.binding.target_of(name);
        if self.targets.len() < MAX_REMEMBERED_NAMES && name.len() <= MAX_REMEMBERED_NAME_BYTES {
            self.targets.insert(name.to_owned(), target);
        }
        target
    }

    fn is_float(&self, target: ColumnTarget) -> bool {
        let ty = target.value.map(|field| self.binding.type_of(field));
        matches!(ty, Some(FeatureType::Scalar(ScalarType::Float32 | ScalarType::Float64)))
    }

    fn unknown_field_error(&self, name: &str, json: &str) -> RowError {
        if let Err(error) = self.binding.check_is_not_derived(name) {
            return RowError::new(ErrorReason::InvalidRequest, name, error.to_string());
        }
        let has_time = unquote(json).is_some_and(|text| value_text::is_time(&text));
        let is_time = has_time || is_named_like_a_time(name);
        let advice = if is_time && !self.binding.event_time_required {
            format!(
                "if this field is the event time, name it event_time, or use atoll load \
                 --event-time {}; otherwise ",
                quote_for_shell(name)
            )
        } else {
            String::new()
        };
        let message = format!(
            "{} has no join key or {} of this name; {advice}leave it out of the row{}",
            self.binding.view,
            self.binding.column_kind(),
            self.binding.advise_new_column()
        );
        RowError::new(ErrorReason::UnknownFeature, name, message)
    }

    fn read_field(
        &self,
        row: &mut RowBuilder<'_>,
        name: &str,
        target: ColumnTarget,
        json: &str,
    ) -> Result<(), RowError> {
        if target.event_time {
            let micros =
                self.parse_event_time(json).map_err(|error| RowError::for_value(name, &error))?;
            row.set_event_time(Some(micros))?;
        }
        let Some(field) = target.value else {
            return Ok(());
        };
        let (is_set, kind) = match field {
            RowField::Key(index) => (row.row().keys[index] != TypedValue::Null, "join key"),
            RowField::Feature(index) => (row.row().cells[index] != CellInput::Unchanged, "feature"),
        };
        if is_set && self.binding.constants.iter().all(|(constant, _)| *constant != field) {
            let message = format!(
                "the line has two fields for {kind} {}; remove one",
                self.binding.name_of(field)
            );
            return Err(RowError::new(ErrorReason::InvalidRequest, name, message));
        }
        let rules = self.binding.time_zone.file_rules();
        let value = value_json::parse(self.binding.type_of(field), json, &rules)
            .map_err(|error| RowError::for_value(self.binding.name_of(field), &error))?;
        row.set_field(field, value)
    }

    fn parse_event_time(&self, json: &str) -> Result<i64, InvalidValueError> {
        let event_time = &self.binding.event_time;
        let rules = self.binding.time_zone.file_rules();
        match unquote(json) {
            Some(text) => event_time.parse_text(&text, &rules),
            None if event_time.unit.is_some() => event_time.parse_text(json, &rules),
            None => {
                let problem = "is not a time as text, such as \"2026-11-20T10:00:00Z\", which pandas writes with date_format=\"iso\"";
                Err(advise_unit(InvalidValueError::new(json, problem), json))
            }
        }
    }
}

/// The fields of a line in their order. A map would hide a field that the line has twice.
struct JsonFields<'a>(Vec<(FieldName<'a>, &'a RawValue)>);

#[derive(Deserialize)]
struct FieldName<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Deserialize<'de> for JsonFields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for JsonFields<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<Self, A::Error> {
        while let Some(field) = object.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

fn invalid_line_error(line: &str, error: &serde_json::Error) -> RowError {
    let advice = if line.trim_start().starts_with('[') {
        r#"write one object in each line, in pandas with to_json(orient="records", lines=True)"#
    } else if line.contains('\0') {
        "save the file as UTF-8"
    } else if line.trim_end().contains('\r') {
        "end each line with a line feed, and not only with a carriage return"
    } else {
        "write one whole object in each line, and nothing else"
    };
    // The parser sees only this line, and would call it line 1.
    let cause = error.to_string().replace(" at line 1 column ", " at column ");
    let message = format!("the line is not a JSON object: {cause}; {advice}");
    RowError::new(ErrorReason::InvalidRequest, "", message)
}

/// Puts quotes around NaN and the infinities, which Python and DuckDB write although JSON has none.
fn quote_non_finite_numbers(line: &str) -> String {
    replace_non_finite(line, |word| match word {
        "NaN" => BARE_NAN.to_owned(),
        _ => format!("\"{word}\""),
    })
}

/// The text of a JSON string, or `None` for other values.
fn unquote(json: &str) -> Option<String> {
    if json.starts_with('"') { serde_json::from_str(json).ok() } else { None }
}
