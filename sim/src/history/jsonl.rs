//! Reads and writes histories as JSON lines: first the header, then one event per line.

use super::{
    event::HistoryLine,
    header::{FORMAT, HistoryHeader},
    log::{History, RecordEventError},
};
use std::io::{self, BufRead, Write};

/// A file is not a valid history.
#[derive(Debug, thiserror::Error)]
pub enum JsonlError {
    #[error("the history cannot be read: {0}")]
    Io(#[from] io::Error),
    /// A line is not valid.
    #[error("line {line} of the history is invalid: {source}")]
    Line {
        /// The line number, counted from 1.
        line: usize,
        source: serde_json::Error,
    },
    /// The file is empty.
    #[error("the history is empty; its first line is the header")]
    Empty,
    /// A newer program wrote the history.
    #[error(
        "the history has format {0}, and this program reads {FORMAT}; check it with the program that wrote it"
    )]
    Format(u32),
    /// An event contradicts an earlier one.
    #[error("the history contradicts itself: {0}")]
    Record(#[from] RecordEventError),
}

impl History {
    /// Writes the complete history.
    pub fn write_jsonl(&self, to: &mut impl Write) -> io::Result<()> {
        write_line(self.header(), to)?;
        self.entries().iter().try_for_each(|entry| write_line(entry, to))
    }

    /// Reads a complete history.
    pub fn read_jsonl(from: impl BufRead) -> Result<Self, JsonlError> {
        let mut lines = from.lines().enumerate();
        let (_, first) = lines.next().ok_or(JsonlError::Empty)?;
        let header: HistoryHeader = parse(0, &first?)?;
        if header.format != FORMAT {
            return Err(JsonlError::Format(header.format));
        }
        let mut entries: Vec<HistoryLine> = Vec::new();
        for (index, line) in lines {
            entries.push(parse(index, &line?)?);
        }
        Ok(Self::from_entries(header, entries)?)
    }
}

fn write_line(value: &impl serde::Serialize, to: &mut impl Write) -> io::Result<()> {
    serde_json::to_writer(&mut *to, value)?;
    to.write_all(b"\n")
}

fn parse<T: serde::de::DeserializeOwned>(index: usize, line: &str) -> Result<T, JsonlError> {
    serde_json::from_str(line).map_err(|source| JsonlError::Line { line: index + 1, source })
}
