//! Stages the rows of aggregate views, which are computed from a key's totals. Their values
//! have the time at which their windows end.

use super::StagedRows;
use aggregate::{AggregateReader, ReadError};
use proto::record::CellState;
use std::sync::Arc;

impl StagedRows {
    /// Fills a row with the features of the reader's key with the number `key`. After an error, the
    /// row must be [unavailable](Self::set_unavailable).
    pub fn set_aggregates(
        &mut self,
        row: usize,
        reader: &mut AggregateReader<'_>,
        key: usize,
    ) -> Result<(), ReadError> {
        let start = row * self.layout.row_bytes();
        reader.finish_key(key, |index, value| {
            let offset = start + self.layout.columns()[index].offset;
            match value {
                // A copy of constant length is one instruction.
                Some(bytes) if bytes.len() == 8 && self.layout.has_only_runs() => {
                    self.fixed_bytes[offset..offset + 8].copy_from_slice(bytes);
                }
                Some(bytes) => {
                    let layout = Arc::clone(&self.layout);
                    self.write_value(start, &layout.columns()[index], bytes);
                }
                None => self.states_of_mut(row)[index] = CellState::NotSet,
            }
        })?;
        self.times[row] = reader.now();
        Ok(())
    }

    /// Fills a row with the features that [`Self::set_aggregates`] has computed for the row `source`.
    pub fn repeat_aggregates(&mut self, row: usize, source: usize) {
        let row_bytes = self.layout.row_bytes();
        self.fixed_bytes.copy_within(source * row_bytes..(source + 1) * row_bytes, row * row_bytes);
        if !self.cell_states.is_empty() {
            let count = self.layout.columns().len();
            self.cell_states.copy_within(source * count..(source + 1) * count, row * count);
        }
        self.times[row] = self.times[source];
    }
}
