//! Reads CSV files with a header, and text files with one key on each line. All values are text,
//! which is parsed as the type of the column in the view.
//!
//! An empty field is null, and so is `\N`, which many databases write. `""` is an empty string.

pub mod decimal_mark;
pub mod records;

use super::{
    column_binding::{ColumnBinding, ColumnTarget, RowField},
    lookalikes::{IN_QUOTES, find_slip_in_key},
    source_row::{FormatError, OriginalRow, RowBuilder, RowError, SourceRow},
};
use crate::{InvalidValueError, rows::TypedRow, value_text};
use decimal_mark::{DecimalMark, MarkSurvey};
use proto::{
    conversion::input,
    plural::counted,
    reason::ErrorReason,
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use records::{CsvField, CsvRecord, CsvRecords};
use std::{io::BufRead, sync::Arc};

const UNLESS_PART_OF_KEY: &str = ", or use a .jsonl file if the key is really written like this";

#[derive(Debug)]
pub struct CsvSource<R> {
    binding: ColumnBinding,
    /// `None` in a text file of keys.
    header: Option<CsvRecord>,
    columns: Arc<[String]>,
    targets: Vec<ColumnTarget>,
    records: CsvRecords<R>,
    /// The first record, which was read together with the header.
    first_record: Option<CsvRecord>,
    row: u64,
    /// The columns of strings, until one of them has caused a warning.
    watched_columns: Vec<usize>,
    has_warned_of_quotes: bool,
}

impl<R: BufRead> CsvSource<R> {
    /// Reads the header and binds its columns. Returns `None` if the file contains nothing.
    pub fn open(file: R, mut binding: ColumnBinding) -> Result<Option<Self>, FormatError> {
        let mut records = CsvRecords::new(file);
        let Some(header) = records.read_header()? else {
            return Ok(None);
        };
        let columns = read_column_names(&header, &binding)?;
        let mut first = CsvRecord::default();
        let has_record = records.read(&mut first)?;
        let first_texts: Vec<_> = first.lossy_texts().collect();
        let has_times =
            |index: usize| first_texts.get(index).is_some_and(|text| value_text::is_time(text));
        let targets = binding.bind_columns(&columns, has_times)?;
        let is_string = |field| binding.type_of(field) == FeatureType::Scalar(ScalarType::String);
        let watched_columns = (0..targets.len())
            .filter(|index| targets[*index].value.is_some_and(is_string))
            .collect();
        Ok(Some(Self {
            binding,
            header: Some(header),
            columns: columns.into(),
            targets,
            records,
            first_record: has_record.then_some(first),
            row: 0,
            watched_columns,
            has_warned_of_quotes: false,
        }))
    }

    /// Opens a file without a header, whose lines are values of the binding's only join key.
    pub fn open_keys(file: R, mut binding: ColumnBinding) -> Result<Self, FormatError> {
        let [key] = &binding.keys[..] else {
            return Err(FormatError::ColumnTypes(
                "a .txt file has one value on each line, but the entity has several join keys; use a .csv file"
                    .to_owned(),
            ));
        };
        let columns = [key.name.clone()];
        let targets = binding.bind_columns(&columns, |_| false)?;
        Ok(Self {
            binding,
            header: None,
            columns: columns.into(),
            targets,
            records: CsvRecords::new(file),
            first_record: None,
            row: 0,
            watched_columns: Vec::new(),
            has_warned_of_quotes: false,
        })
    }

    /// Reads a second copy of the whole file before any row is used, so that a stray quote or an
    /// ambiguous number refuses the file while nothing has been written.
    pub fn check(&mut self, copy: R) -> Result<(), FormatError> {
        let mut records = CsvRecords::new(copy);
        records.read_header()?;
        let may_have_commas = records.separator() != b',' && self.binding.decimal_mark.is_none();
        let is_surveyed = |index: &usize| {
            let field = self.targets[*index].value;
            may_have_commas && field.is_some_and(|field| is_number(self.binding.type_of(field)))
        };
        let numbers: Vec<usize> = (0..self.targets.len()).filter(is_surveyed).collect();
        let mut survey = MarkSurvey::default();
        let mut record = CsvRecord::default();
        while records.read(&mut record)? {
            for number in numbers.iter().filter_map(|index| record.field_bytes(*index)) {
                survey.add(record.line, number.trim_ascii());
            }
        }
        self.binding.decimal_mark.get_or_insert(survey.decide()?);
        Ok(())
    }

    /// Skips the rows that are already loaded.
    pub fn skip(&mut self, loaded_rows: u64) -> Result<(), FormatError> {
        let mut skipped = CsvRecord::default();
        while self.row < loaded_rows && self.next_record(&mut skipped)? {}
        Ok(())
    }

    pub fn binding(&self) -> &ColumnBinding {
        &self.binding
    }

    /// The next row, or `None` at the end of the file. Blank rows are skipped, and so are the
    /// repeated headers of files that were concatenated, unless they could be rows.
    pub fn next_row(&mut self) -> Result<Option<SourceRow>, FormatError> {
        let mut record = self.header.as_ref().map_or_default(CsvRecord::allocate_similar);
        while self.next_record(&mut record)? {
            let is_header = self.header.as_ref().is_some_and(|header| record.repeats(header));
            if record.is_blank() || (is_header && !self.could_header_be_key()) {
                continue;
            }
            let result = if is_header {
                let message = format!("the line repeats the header; remove it{UNLESS_PART_OF_KEY}");
                Err(RowError::new(ErrorReason::InvalidRequest, "", message))
            } else {
                self.parse_row(&record)
            };
            let raw = OriginalRow::Csv(Arc::clone(&self.columns), record);
            return Ok(Some(SourceRow::new(self.row, raw, result)));
        }
        Ok(None)
    }

    /// Warns once of a record that is valid CSV, but probably consists of several rows.
    pub fn warn_of_joined_rows(&mut self, record: &CsvRecord) -> Option<String> {
        if !record.may_join_rows || self.has_warned_of_quotes {
            return None;
        }
        self.has_warned_of_quotes = true;
        Some(format!(
            "a quoted field that begins in line {} contains what look like further rows; it is \
             stored as one text, so remove the stray quotes if that is wrong",
            record.line
        ))
    }

    /// Warns once of spaces around a string, which belong to it unless they only align the columns.
    pub fn warn_of_padded_text(&mut self, record: &CsvRecord) -> Option<String> {
        let index = *self.watched_columns.iter().find(|index| record.is_padded(**index))?;
        self.watched_columns.clear();
        Some(format!(
            "the text in line {}, column {} begins or ends with a space; it is stored with its \
             spaces, so remove them if that is wrong, or quote the text if it is right",
            record.line, self.columns[index]
        ))
    }

    fn could_header_be_key(&self) -> bool {
        self.columns.len() == 1 && self.binding.keys.iter().all(|key| key.ty == ScalarType::String)
    }

    fn next_record(&mut self, record: &mut CsvRecord) -> Result<bool, FormatError> {
        let has_record = match self.first_record.take() {
            Some(first) => {
                *record = first;
                true
            }
            None => self.records.read(record)?,
        };
        self.row += u64::from(has_record);
        Ok(has_record)
    }

    fn parse_row(&self, record: &CsvRecord) -> Result<(TypedRow, Vec<TypedRow>), RowError> {
        let cells = record.fields().ok_or_else(RowError::not_utf8)?;
        self.check_length(record)?;
        let binding = &self.binding;
        if binding.is_for_keys() && record.may_join_rows {
            let message = "the row has a line break inside quotes, which may hide the keys of other \
                           rows; remove the stray quote or the line break, or use a .jsonl file";
            return Err(RowError::new(ErrorReason::InvalidRequest, "", message));
        }
        let rules = binding.time_zone.file_rules();
        let mut row = RowBuilder::new(binding)?;
        for ((target, cell), column) in self.targets.iter().zip(cells).zip(&*self.columns) {
            let value_error = |error: InvalidValueError| RowError::for_value(column, &error);
            let time = || select_text(&cell, FeatureType::Scalar(ScalarType::Timestamp));
            if target.event_time {
                let event_time = time().map(|text| binding.event_time.parse_text(text, &rules));
                row.set_event_time(event_time.transpose().map_err(value_error)?)?;
            }
            if let Some(feature) = target.feature_time {
                let event_time = time().map(|text| input::convert_time(text, &rules));
                row.set_feature_time(feature, event_time.transpose().map_err(value_error)?);
            }
            if let Some(field) = target.value {
                let value = self
                    .parse_value(field, &cell)
                    .map_err(|error| RowError::for_value(binding.name_of(field), &error))?;
                row.set_field(field, value)?;
            }
        }
        Ok(row.finish())
    }

    fn check_length(&self, record: &CsvRecord) -> Result<(), RowError> {
        if record.field_count() == self.columns.len() {
            return Ok(());
        }
        let message = if self.header.is_some() {
            format!(
                "the line has {} and the header has {}; quote values that contain {:?}",
                counted(record.field_count(), "field"),
                self.columns.len(),
                char::from(self.records.separator())
            )
        } else {
            format!("the line has a comma; put each key on its own line{UNLESS_PART_OF_KEY}")
        };
        Err(RowError::new(ErrorReason::UnequalLengths, "", message))
    }

    fn parse_value(
        &self,
        field: RowField,
        cell: &CsvField<'_>,
    ) -> Result<TypedValue, InvalidValueError> {
        let ty = self.binding.type_of(field);
        let Some(text) = select_text(cell, ty) else {
            return Ok(TypedValue::Null);
        };
        if matches!((field, ty), (RowField::Key(_), FeatureType::Scalar(ScalarType::String))) {
            self.check_string_key(cell)?;
        }
        if is_number(ty) {
            let mark = self.binding.decimal_mark.unwrap_or(DecimalMark::Point);
            return self.binding.parse_text(field, &mark.normalize(text)?);
        }
        self.binding.parse_text(field, text)
    }

    /// Any text is a valid string key, so a slip gives the key of nobody. An erasure would then
    /// leave the person in place, which is why the rules for its keys are stricter.
    fn check_string_key(&self, cell: &CsvField<'_>) -> Result<(), InvalidValueError> {
        let key = &*cell.text;
        if !self.binding.is_for_keys() {
            if key.trim() != key && !cell.is_quoted {
                let problem = "begins or ends with a space; remove it, or quote the field if it is part of the key";
                return Err(InvalidValueError::new(key, problem));
            }
            return Ok(());
        }
        let is_whole_line = self.columns.len() == 1 && !cell.is_quoted;
        let problem = if let Some(slip) = find_slip_in_key(key) {
            slip
        } else if cell.is_quoted && self.header.is_none() {
            IN_QUOTES
        } else if is_whole_line && key.contains([';', '\t']) {
            "has a semicolon or a tab; put each key on its own line"
        } else {
            return Ok(());
        };
        Err(InvalidValueError::new(key, format_args!("{problem}{UNLESS_PART_OF_KEY}")))
    }
}

fn read_column_names(
    header: &CsvRecord,
    binding: &ColumnBinding,
) -> Result<Vec<String>, FormatError> {
    let not_utf8 =
        || FormatError::Damaged("the header is not UTF-8; save the file as UTF-8".into());
    let to_name = |field: CsvField<'_>| match &*field.text {
        name if name.contains('\0') => Err(not_utf8()),
        name if binding.is_named_by_option(name) => Ok(name.to_owned()),
        name => Ok(name.trim().to_owned()),
    };
    header.fields().ok_or_else(not_utf8)?.map(to_name).collect()
}

/// The text to parse as `ty`, or `None` if the field is null. Only strings keep their spaces.
fn select_text<'a>(cell: &'a CsvField<'_>, ty: FeatureType) -> Option<&'a str> {
    use ScalarType::{Bytes, Float32, Float64, String};
    let is_string = ty == FeatureType::Scalar(String);
    let text = if is_string { &*cell.text } else { cell.text.trim_ascii() };
    let is_null = match text {
        "" => !(cell.is_quoted && matches!(ty, FeatureType::Scalar(String | Bytes))),
        r"\N" => true,
        // pandas and NumPy mark missing values of any type like this.
        "NaN" | "nan" | "NaT" => {
            !matches!(ty, FeatureType::Scalar(String | Bytes | Float32 | Float64))
        }
        _ => false,
    };
    if is_null { None } else { Some(text) }
}

const fn is_number(ty: FeatureType) -> bool {
    use ScalarType::{Float32, Float64, Int32, Int64};
    matches!(ty, FeatureType::Scalar(Int32 | Int64 | Float32 | Float64))
}

#[cfg(test)]
mod tests {
    use crate::{table_text, time_zone::DeclaredZone};
    use proto::types::{FeatureType, ScalarType};

    /// Each row of the table has types, and examples of text that is exact, that is rounded, and that
    /// is refused.
    #[test]
    fn documented_examples_are_read_as_the_table_says() {
        let page = include_str!("../../../../docs/reference/data-formats.md");
        let (_, table) = page.split_once("| Type | Exact |").unwrap();
        let examples = |cell: &'static str| cell.split('`').skip(1).step_by(2);
        let zone: DeclaredZone = "UTC".parse().unwrap();
        let rules = zone.file_rules();
        let mut types = Vec::new();
        for row in table.lines().skip(2).take_while(|line| line.starts_with('|')) {
            let cells: Vec<&str> = row.trim_matches('|').split(" | ").collect();
            for name in examples(cells[0]) {
                let ty: FeatureType = name.parse().unwrap();
                types.push(name);
                for text in examples(cells[1]).chain(examples(cells[2])) {
                    assert!(table_text::parse(ty, text, &rules).is_ok(), "{ty} refuses {text}");
                }
                for text in examples(cells[3]) {
                    assert!(table_text::parse(ty, text, &rules).is_err(), "{ty} accepts {text}");
                }
            }
        }
        let all = ScalarType::ALL.map(ScalarType::as_str);
        assert_eq!(types[..all.len()], all);
        assert_eq!(types.len(), all.len() + 2, "a list and a vector");
    }
}
