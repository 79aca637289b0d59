//! Collects the two records of each key of an aggregate view, its base and its overlay, and computes
//! the key's features from them.

use aggregate::{AggregateReader, Layer};
use datapath::lookup::staging::{AggregateLayout, StagedRows};
use proto::{record::RecordView, time::EventTime};

#[derive(Clone, Copy)]
enum KeyState {
    /// No record has arrived. If none does, the key has no events.
    Empty,
    /// The reader has its records under this number.
    Read(usize),
    /// One of its records could not be read.
    Unavailable,
}

/// Collects the records of an aggregate view, and stages its rows once all have arrived.
pub(super) struct AggregateSink<'a> {
    reader: AggregateReader<'a>,
    keys: Vec<KeyState>,
}

impl<'a> AggregateSink<'a> {
    pub(super) fn new(layout: &'a AggregateLayout, row_count: usize, now: EventTime) -> Self {
        Self {
            reader: AggregateReader::new(&layout.query, 0, now),
            keys: vec![KeyState::Empty; row_count],
        }
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.reader.buffered_bytes()
    }

    /// Adds a record of the key of a row; `None` if it is damaged.
    pub(super) fn add(&mut self, row: usize, layer: Layer, record: Option<&RecordView<'_>>) {
        let key = match self.keys[row] {
            KeyState::Empty => self.reader.add_key(),
            KeyState::Read(key) => key,
            KeyState::Unavailable => return,
        };
        let added = record.map(|record| {
            self.reader.add_record(key, layer, record).inspect_err(|error| {
                tracing::error!(view = %record.row_set(), %error, "a row does not match its schema and is unavailable");
            })
        });
        self.keys[row] =
            if added == Some(Ok(())) { KeyState::Read(key) } else { KeyState::Unavailable };
    }

    /// Stages the given rows, in ascending order. A key without records has no events, so it is not absent.
    pub(super) fn finish(mut self, rows: &mut StagedRows, read_rows: impl Iterator<Item = usize>) {
        let mut first_empty_row = None;
        for row in read_rows {
            match (self.keys[row], first_empty_row) {
                (KeyState::Unavailable, _) => rows.set_unavailable(row),
                (KeyState::Read(key), _) => self.compute(rows, row, key),
                (KeyState::Empty, Some(empty_row)) => rows.repeat_aggregates(row, empty_row),
                (KeyState::Empty, None) => {
                    let key = self.reader.add_key();
                    let computed = rows.set_aggregates(row, &mut self.reader, key);
                    computed.expect("a key without records has none that could be malformed");
                    first_empty_row = Some(row);
                }
            }
        }
    }

    fn compute(&mut self, rows: &mut StagedRows, row: usize, key: usize) {
        if let Err(error) = rows.set_aggregates(row, &mut self.reader, key) {
            tracing::debug!(view = %rows.layout().row_set(), %error, "a row of an aggregate view is unavailable");
            rows.set_unavailable(row);
        }
    }
}
