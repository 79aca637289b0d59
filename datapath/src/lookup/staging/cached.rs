//! The form in which a replica caches a staged row. Its layout must have
//! [only values of fixed width](super::RowLayout::has_only_runs).
//!
//! ```text
//! kind 1 (0 omitted, 1 absent, 2 complete, 3 incomplete)
//! unless omitted or absent: event time 8 | the bytes of the row
//! if incomplete: the state of each cell 1
//! ```

use super::{ExceptionalRow, StagedRows, is_incomplete};
use proto::{codec::array_at, record::CellState, time::EventTime};

const OMITTED: u8 = 0;
const ABSENT: u8 = 1;
const COMPLETE: u8 = 2;
const INCOMPLETE: u8 = 3;

const NOT_SET: u8 = CellState::NotSet as u8;
const VALUE: u8 = CellState::Value as u8;

/// What [`StagedRows::import_row`] has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportedRow {
    /// The row is filled.
    Filled,
    /// The row does not exist. The caller must still [mark it](StagedRows::set_absent).
    Absent,
    /// The row was not exported, and must be read.
    Omitted,
}

impl StagedRows {
    /// Whether a row could not be read. The exceptional rows must be sorted.
    pub fn is_unavailable(&self, row: usize) -> bool {
        self.find_exception(row) == Some(&ExceptionalRow::Unavailable)
    }

    /// Appends a row to `out`. It is omitted if its cells have different event times, or if it is
    /// unavailable. The exceptional rows must be sorted.
    pub fn export_row(&self, row: usize, out: &mut Vec<u8>) {
        match self.find_exception(row) {
            Some(ExceptionalRow::Absent) => return out.push(ABSENT),
            Some(ExceptionalRow::Unavailable | ExceptionalRow::Cells(_)) => {
                return out.push(OMITTED);
            }
            None => {}
        }
        let states = self.states_of(row);
        let kind = if is_incomplete(states) { INCOMPLETE } else { COMPLETE };
        out.push(kind);
        out.extend(self.times[row].micros().to_le_bytes());
        out.extend_from_slice(self.row(row));
        if kind == INCOMPLETE {
            out.extend(states.iter().map(|state| *state as u8));
        }
    }

    /// Fills an empty row from the start of `exported`, and advances `exported` past it. The row must
    /// have been exported with the same layout. Aggregates get `now` as their time.
    #[inline]
    pub fn import_row(&mut self, row: usize, exported: &mut &[u8], now: EventTime) -> ImportedRow {
        let mut take = |length: usize| exported.split_off(..length).expect("the layouts are equal");
        let kind = take(1)[0];
        match kind {
            OMITTED => return ImportedRow::Omitted,
            ABSENT => return ImportedRow::Absent,
            _ => {}
        }
        let time = EventTime::saturating(u64::from_le_bytes(array_at(take(8), 0)));
        self.times[row] = if self.layout.aggregates().is_some() { now } else { time };
        self.replace_row(row, take(self.layout.row_bytes()));
        if kind == INCOMPLETE {
            let bytes = take(self.layout.columns().len());
            for (state, byte) in self.states_of_mut(row).iter_mut().zip(bytes) {
                *state = match *byte {
                    NOT_SET => CellState::NotSet,
                    VALUE => CellState::Value,
                    _ => CellState::Null,
                };
            }
        }
        ImportedRow::Filled
    }
}
