//! Writes the rejects file: one JSON line for each rejected row, with its number, the reason and
//! the row itself, so that the row can be corrected and loaded again.

use super::{
    arrow_value,
    source_row::{OriginalRow, RowError},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, value::RawValue};
use std::{
    fs::{File, OpenOptions},
    io::{self, BufWriter, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
};

/// An open rejects file. The file is created when the first row is rejected.
#[derive(Debug)]
pub struct RejectsFile {
    path: PathBuf,
    file: Option<BufWriter<File>>,
    bytes: u64,
}

/// The limit of [`RejectCounts`], which are saved after each batch.
const MAX_REASONS: usize = 50;

/// Counts rejected rows by reason and field, up to a limited number of reasons.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RejectCounts(Vec<RejectCount>);

/// The rows that were rejected for the same reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectCount {
    pub rows: u64,
    pub reason: String,
    pub field: String,
    /// The number of the first of these rows in its file. Earlier releases did not store it.
    #[serde(default)]
    pub first_row: Option<u64>,
    /// The message of the first of these rows.
    pub example: String,
}

impl RejectCount {
    /// Names the first of the rows, and says what is wrong with it.
    pub fn describe_first_row(&self) -> String {
        let row = self.first_row.map(|number| format!("row {number}"));
        let field = Some(self.field.clone()).filter(|field| !field.is_empty());
        let place: Vec<String> = row.into_iter().chain(field).collect();
        format!("{}: {}", place.join(", "), self.example)
    }
}

impl RejectCounts {
    /// Counts one row.
    pub fn add(&mut self, number: u64, error: &RowError) {
        self.add_count(&RejectCount {
            rows: 1,
            first_row: Some(number),
            reason: error.reason.clone(),
            field: error.field.clone(),
            example: error.message.clone(),
        });
    }

    /// Adds the counts of another file.
    #[must_use]
    pub fn combine(mut self, other: &Self) -> Self {
        other.0.iter().for_each(|count| self.add_count(count));
        self
    }

    /// Returns the counts, the highest first.
    pub fn sorted(&self) -> Vec<&RejectCount> {
        let mut counts: Vec<&RejectCount> = self.0.iter().collect();
        counts.sort_by_key(|count| std::cmp::Reverse(count.rows));
        counts
    }

    fn add_count(&mut self, added: &RejectCount) {
        let is_same =
            |count: &&mut RejectCount| count.reason == added.reason && count.field == added.field;
        if let Some(count) = self.0.iter_mut().find(is_same) {
            count.rows += added.rows;
        } else if self.0.len() < MAX_REASONS {
            self.0.push(added.clone());
        }
    }
}

#[derive(Serialize)]
struct RejectedLine<'a> {
    row: u64,
    reason: &'a str,
    field: &'a str,
    message: &'a str,
    raw: Json,
}

impl RejectsFile {
    /// Prepares a new file. The file of an earlier load is renamed to `FILE.old`: it is not lost, and
    /// does not stop the load.
    pub fn create(path: &Path) -> io::Result<Self> {
        if path.is_file() {
            let mut old_path = path.as_os_str().to_owned();
            old_path.push(".old");
            std::fs::rename(path, old_path)?;
        }
        Ok(Self { path: path.to_owned(), file: None, bytes: 0 })
    }

    /// Continues the file of an earlier run after `bytes`. The rest is truncated, because its rows
    /// are read again.
    pub fn resume(path: &Path, bytes: u64) -> io::Result<Self> {
        // If the file was deleted or shortened meanwhile, it continues at its present end instead
        // of being padded with zeros.
        let length = std::fs::metadata(path).map_or(0, |metadata| metadata.len());
        let mut rejects = Self { path: path.to_owned(), file: None, bytes: bytes.min(length) };
        if length > 0 {
            rejects.open_file()?;
        }
        Ok(rejects)
    }

    pub fn add(&mut self, number: u64, raw: &OriginalRow, error: &RowError) -> io::Result<()> {
        let line = RejectedLine {
            row: number,
            reason: &error.reason,
            field: &error.field,
            message: &error.message,
            raw: row_to_json(raw),
        };
        let mut text = serde_json::to_vec(&line)?;
        text.push(b'\n');
        self.open_file()?.write_all(&text)?;
        self.bytes += text.len() as u64;
        Ok(())
    }

    /// Writes buffered lines to the operating system.
    pub fn flush(&mut self) -> io::Result<()> {
        self.file.as_mut().map_or(Ok(()), BufWriter::flush)
    }

    /// The length of the file.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    fn open_file(&mut self) -> io::Result<&mut BufWriter<File>> {
        if self.file.is_none() {
            let mut file =
                OpenOptions::new().create(true).write(true).truncate(false).open(&self.path)?;
            // A device such as /dev/null has no length.
            if file.metadata()?.is_file() {
                file.set_len(self.bytes)?;
                file.seek(SeekFrom::End(0))?;
            }
            self.file = Some(BufWriter::new(file));
        }
        Ok(self.file.as_mut().expect("it was just opened"))
    }
}

pub(super) fn row_to_json(raw: &OriginalRow) -> Json {
    match raw {
        OriginalRow::Arrow(batch, row) => {
            let schema = batch.schema();
            schema
                .fields()
                .iter()
                .zip(batch.columns())
                .map(|(field, array)| (field.name().clone(), arrow_value::to_json(array, *row)))
                .collect()
        }
        OriginalRow::Csv(columns, record) => {
            // Surplus fields of a line are named by their column numbers.
            let column_name = |index: usize| match columns.get(index) {
                Some(name) => name.clone(),
                None => format!("column {}", index + 1),
            };
            record
                .lossy_texts()
                .enumerate()
                .map(|(index, text)| (column_name(index), Json::from(text)))
                .collect()
        }
        // Valid JSON is written as it is, with the original digits of numbers. Other text becomes a
        // string.
        OriginalRow::Json(text) => match serde_json::from_str::<&RawValue>(text) {
            Ok(_) => serde_json::from_str(text).unwrap_or_else(|_| Json::from(text.as_str())),
            Err(_) => Json::from(text.as_str()),
        },
    }
}
