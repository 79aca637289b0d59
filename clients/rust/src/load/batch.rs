//! Combines rows into one write request, and remembers the row of the file behind each row of the
//! request.

use super::{
    source::{RowSource, SourceError},
    source_row::{BatchLimits, OriginalRow, RowError, SourceRow},
};
use crate::{
    column::CellInput,
    rows::{TypedRow, view_rows},
};
use arrow_array::RecordBatch;
use hashbrown::HashTable;
use std::sync::Arc;
use wire::{codec, packed};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Consecutive rows of a file.
#[derive(Debug)]
pub struct LoadBatch {
    /// The number of the row before the first row of the batch.
    pub previous_row: u64,
    pub last_row: u64,
    /// The rows to send. `None` if no row could be read.
    pub rows: Option<packed::ViewRows>,
    /// The rows of the file that are sent.
    pub sent: SentRows,
    /// The hash of each row's join keys and event time. Of two rows with the same hash, the later
    /// one must be written last.
    pub conflict_hashes: Vec<u64>,
    pub row_errors: Vec<(u64, OriginalRow, RowError)>,
}

/// The [`LoadBatch::conflict_hashes`] of several batches.
#[derive(Debug, Default)]
pub struct ConflictHashes(HashTable<u64>);

impl ConflictHashes {
    pub fn contains_any(&self, batch: &LoadBatch) -> bool {
        batch.conflict_hashes.iter().any(|hash| self.0.find(*hash, |other| other == hash).is_some())
    }

    pub fn insert(&mut self, batch: &LoadBatch) {
        for hash in &batch.conflict_hashes {
            let entry = self.0.entry(*hash, |other| other == hash, |other| *other);
            entry.or_insert(*hash);
        }
    }

    pub fn remove(&mut self, batch: &LoadBatch) {
        for hash in &batch.conflict_hashes {
            if let Ok(entry) = self.0.find_entry(*hash, |other| other == hash) {
                entry.remove();
            }
        }
    }
}

/// The rows of the file behind the rows of a request, in the same order.
#[derive(Debug)]
pub enum SentRows {
    /// The number and the original of each row. A row of the file with several event times is
    /// several rows of the request.
    Listed(Vec<(u64, OriginalRow)>),
    /// All rows of a part of a Parquet file.
    Consecutive {
        /// The number of the row before the first one.
        previous_row: u64,
        rows: Arc<RecordBatch>,
    },
}

impl SentRows {
    /// The number of rows of the file.
    pub fn count(&self) -> usize {
        match self {
            Self::Listed(rows) => rows.chunk_by(|row, next| row.0 == next.0).count(),
            Self::Consecutive { rows, .. } => rows.num_rows(),
        }
    }

    /// The number and the original of the row behind row `index` of the request.
    pub fn get(&self, index: usize) -> Option<(u64, OriginalRow)> {
        match self {
            Self::Listed(rows) => rows.get(index).cloned(),
            Self::Consecutive { previous_row, rows } => (index < rows.num_rows()).then(|| {
                let original = OriginalRow::Arrow(Arc::clone(rows), index);
                (previous_row + index as u64 + 1, original)
            }),
        }
    }
}

/// Reads batches from a source.
#[derive(Debug)]
pub struct BatchReader {
    pub(super) source: RowSource,
    view: String,
    limits: BatchLimits,
    /// The event time of rows that have none.
    event_time_micros: i64,
    last_row: u64,
}

impl BatchReader {
    /// Starts after `last_row`, the last row that `source` skipped.
    pub fn new(
        source: RowSource,
        view: String,
        limits: BatchLimits,
        event_time_micros: i64,
        last_row: u64,
    ) -> Self {
        Self { source, view, limits, event_time_micros, last_row }
    }

    /// Reads the next batch, or `None` at the end of the file. The batch ends at the limits, or
    /// exactly at row `end_row` if an earlier run ended a batch there.
    pub fn next(&mut self, end_row: Option<u64>) -> Result<Option<LoadBatch>, SourceError> {
        if let Some(batch) = self.next_columns(end_row)? {
            return Ok(Some(batch));
        }
        let mut contents = BatchContents::default();
        let mut last_row = self.last_row;
        while !contents.is_full(self.limits, end_row, last_row) {
            let Some(row) = self.source.next_row()? else {
                break;
            };
            last_row = row.number;
            contents.add(row, self.event_time_micros);
        }
        if last_row == self.last_row {
            return Ok(None);
        }
        let previous_row = std::mem::replace(&mut self.last_row, last_row);
        Ok(Some(self.build_batch(contents, previous_row, last_row)))
    }

    /// Reads the next batch at once, if its rows need not be read one by one.
    fn next_columns(&mut self, end_row: Option<u64>) -> Result<Option<LoadBatch>, SourceError> {
        let row_count = |end_row: u64| usize::try_from(end_row - self.last_row).ok();
        let (min_rows, limits) = match end_row.and_then(row_count) {
            // An earlier run has sent these rows in one request.
            Some(rows) => (rows, BatchLimits { rows, bytes: usize::MAX }),
            None => (1, self.limits),
        };
        let event_time = self.event_time_micros;
        let Some((mut rows, originals)) = self.source.next_columns(min_rows, limits, event_time)?
        else {
            return Ok(None);
        };
        rows.view.clone_from(&self.view);
        let previous_row = self.last_row;
        self.last_row += originals.num_rows() as u64;
        Ok(Some(LoadBatch {
            previous_row,
            last_row: self.last_row,
            conflict_hashes: conflict_hashes(&rows),
            rows: Some(rows),
            sent: SentRows::Consecutive { previous_row, rows: Arc::new(originals) },
            row_errors: Vec::new(),
        }))
    }

    fn build_batch(&self, contents: BatchContents, previous_row: u64, last_row: u64) -> LoadBatch {
        let BatchContents { mut typed, sent, row_errors, .. } = contents;
        let binding = self.source.binding();
        if binding.has_events {
            // Each request of a load needs all fields, even if none of its JSON lines has one.
            let cells = typed.iter_mut().flat_map(|row| &mut row.cells);
            for cell in cells.filter(|cell| **cell == CellInput::Unchanged) {
                *cell = CellInput::Null;
            }
        }
        let rows = (!typed.is_empty()).then(|| {
            let rows = view_rows(&self.view, &binding.keys, &binding.features, &typed)
                .expect("a source reads each value with the type of its column");
            codec::pack::<packed::ViewRows>(&rows)
        });
        LoadBatch {
            previous_row,
            last_row,
            conflict_hashes: rows.as_ref().map_or_default(conflict_hashes),
            rows,
            sent: SentRows::Listed(sent),
            row_errors,
        }
    }
}

fn conflict_hashes(rows: &packed::ViewRows) -> Vec<u64> {
    let event_times = codec::concat_pieces(&rows.event_times_us);
    let (event_times, _) = event_times.as_chunks();
    let mut hashes: Vec<u64> = event_times.iter().map(|time| u64::from_le_bytes(*time)).collect();
    for key in &rows.keys {
        let numbers = codec::concat_pieces(&key.ints);
        let texts = std::iter::once(0)
            .chain(key.ends.iter().copied())
            .zip(&key.ends)
            .map(|(start, end)| &key.joined[start as usize..*end as usize]);
        for (hash, value) in hashes.iter_mut().zip(numbers.chunks(8).chain(texts)) {
            *hash = xxh3_64_with_seed(value, *hash);
        }
    }
    hashes
}

#[derive(Debug, Default)]
struct BatchContents {
    typed: Vec<TypedRow>,
    sent: Vec<(u64, OriginalRow)>,
    row_errors: Vec<(u64, OriginalRow, RowError)>,
    bytes: usize,
}

impl BatchContents {
    fn is_full(&self, limits: BatchLimits, end_row: Option<u64>, last_row: u64) -> bool {
        match end_row {
            Some(end_row) => last_row >= end_row,
            None => {
                self.typed.len() + self.row_errors.len() >= limits.rows
                    || self.bytes >= limits.bytes
            }
        }
    }

    fn add(&mut self, row: SourceRow, event_time_micros: i64) {
        match row.result {
            Ok(newest) => {
                self.bytes += row.bytes;
                for older in row.older {
                    self.push(row.number, row.raw.clone(), older);
                }
                let event_time = Some(newest.event_time.unwrap_or(event_time_micros));
                let newest = TypedRow { event_time, ..newest };
                self.push(row.number, row.raw, newest);
            }
            Err(error) => self.row_errors.push((row.number, row.raw, error)),
        }
    }

    fn push(&mut self, number: u64, raw: OriginalRow, typed: TypedRow) {
        self.typed.push(typed);
        self.sent.push((number, raw));
    }
}
