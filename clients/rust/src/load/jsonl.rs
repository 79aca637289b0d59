//! Reads JSON lines: one object per line, with values as in HTTP bodies. An absent field leaves the
//! stored value unchanged; null is written as a value.

use super::{
    column_binding::{ColumnBinding, RowField, is_named_like_a_time},
    event_time::advise_unit,
    source_row::{FormatError, OriginalRow, RowBuilder, RowError, SourceRow},
};
use crate::{InvalidValueError, column::CellInput, rows::TypedRow, value_json, value_text};
use proto::{
    limits::MESSAGE_BYTES,
    reason::ErrorReason,
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use serde_json::value::RawValue;
use std::{
    collections::BTreeMap,
    io::{BufRead, Read as _},
};

/// The maximum length of a line. A row in a longer line could not fit in a request.
const MAX_LINE_BYTES: u64 = MESSAGE_BYTES as u64;
/// The text `NaN` in a form that no tool writes, so that it differs from a text in the file.
const BARE_NAN: &str = r#""\u004eaN""#;

#[derive(Debug)]
pub struct JsonlSource<R> {
    binding: ColumnBinding,
    reader: R,
    row: u64,
    /// The indexes of the features that no valid line has had so far.
    unseen: Vec<usize>,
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
        let mut source = Self { binding, reader, row: 0, unseen };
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
                    let row_error = RowError::new(
                        ErrorReason::WrongType,
                        "",
                        "the line is not UTF-8; convert the file",
                    );
                    let lossy = String::from_utf8_lossy(error.as_bytes()).into_owned();
                    return Ok(Some(self.source_row(lossy, Err(row_error))));
                }
            };
            let result = self.parse_row(&text);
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
        let mut bounded = (&mut self.reader).take(MAX_LINE_BYTES);
        let length = bounded
            .read_until(b'\n', &mut line)
            .map_err(|error| FormatError::Damaged(error.to_string()))?;
        if length == 0 {
            return Ok(None);
        }
        self.row += 1;
        if line.last() == Some(&b'\n') {
            line.pop();
        } else if line.len() as u64 == MAX_LINE_BYTES {
            let message = format!(
                "line {} is longer than {MAX_LINE_BYTES} bytes; check that the file has one JSON object per line",
                self.row
            );
            return Err(FormatError::Damaged(message));
        }
        Ok(Some(line))
    }

    fn parse_row(&self, text: &str) -> Result<(TypedRow, Vec<TypedRow>), RowError> {
        let quoted;
        let fields: Result<BTreeMap<String, &RawValue>, _> = match serde_json::from_str(text) {
            Err(_) => {
                quoted = quote_non_finite_numbers(text);
                serde_json::from_str(&quoted)
            }
            fields => fields,
        };
        let fields = fields.map_err(|error| {
            let advice = if text.trim_start().starts_with('[') {
"; write one object in each line, in pandas with to_json(orient=\"records\", lines=True)"
} else {
""
};
            RowError::new(ErrorReason::InvalidRequest, "", format!("the line is not a JSON object: {error}{advice}"))
        })?;
        let mut row = RowBuilder::new(&self.binding)?;
        for (name, json) in &fields {
            let json = json.get();
            // pandas has NaN where a text or a whole number is missing.
            let is_missing = json == BARE_NAN && !self.is_float(name);
            self.read_field(&mut row, name, if is_missing { "null" } else { json })?;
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

    fn is_float(&self, name: &str) -> bool {
        let field = self.binding.target_of(name).and_then(|target| target.value);
        let ty = field.map(|field| self.binding.type_of(field));
        matches!(ty, Some(FeatureType::Scalar(ScalarType::Float32 | ScalarType::Float64)))
    }

    fn read_field(&self, row: &mut RowBuilder<'_>, name: &str, json: &str) -> Result<(), RowError> {
        // A line has one event time. Values with other times are in lines of their own.
        let target = self.binding.target_of(name);
        let target = target.filter(|target| target.feature_time.is_none());
        let Some(target) = target else {
            let is_time = is_named_like_a_time(name) || parse_time(json).is_ok();
            let advice = if is_time && !self.binding.event_time_required {
                format!(
                    "if this field is the event time, name it event_time, or use atoll load \
                     --event-time {name}; otherwise "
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
            return Err(RowError::new(ErrorReason::UnknownFeature, name, message));
        };
        if target.event_time {
            let micros =
                self.parse_event_time(json).map_err(|error| RowError::for_value(name, &error))?;
            row.set_event_time(Some(micros))?;
        }
        let Some(field) = target.value else {
            return Ok(());
        };
        if let RowField::Feature(index) = field
            && row.row().cells[index] != CellInput::Unchanged
            && self.binding.constants.iter().all(|(constant, _)| *constant != field)
        {
            let message = format!(
                "the line has two fields for feature {}; remove one",
                self.binding.name_of(field)
            );
            return Err(RowError::new(ErrorReason::InvalidRequest, name, message));
        }
        let value = value_json::parse(self.binding.type_of(field), json)
            .map_err(|error| RowError::for_value(self.binding.name_of(field), &error))?;
        row.set_field(field, value)
    }

    fn parse_event_time(&self, json: &str) -> Result<i64, InvalidValueError> {
        if self.binding.event_time.unit.is_some() {
            return self.binding.event_time.parse_text(json);
        }
        parse_time(json).map_err(|error| advise_unit(error, json))
    }
}

/// Puts quotes around NaN and the infinities, which Python and DuckDB write although JSON has none.
fn quote_non_finite_numbers(line: &str) -> String {
    let mut quoted = String::new();
    let mut rest = line;
    let mut is_in_text = false;
    let mut is_escaped = false;
    while let Some(letter) = rest.chars().next() {
        let mut numbers = ["NaN", "Infinity", "-Infinity"].into_iter();
        if let Some(number) = numbers.find(|number| !is_in_text && rest.starts_with(number)) {
            match number {
                "NaN" => quoted.push_str(BARE_NAN),
                _ => quoted.extend(["\"", number, "\""]),
            }
            rest = &rest[number.len()..];
            continue;
        }
        is_in_text ^= letter == '"' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        quoted.push(letter);
        rest = &rest[letter.len_utf8()..];
    }
    quoted
}

fn parse_time(json: &str) -> Result<i64, InvalidValueError> {
    let text: String = serde_json::from_str(json).map_err(|_| {
        InvalidValueError::new(
            json,
            "is not a time as text, such as \"2026-11-20T10:00:00Z\", which pandas writes with date_format=\"iso\"",
        )
    })?;
    value_text::parse_time(&text)
}
