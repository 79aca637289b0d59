//! Copies and removes staged rows.

use super::{ExceptionalRow, RowLayout, StagedCell, StagedColumn, StagedRows, to_row_number};
use proto::record::CellState;
use std::sync::Arc;

impl StagedRows {
    /// Returns a copy of one row.
    ///
    /// # Panics
    /// If there are fewer rows.
    pub fn copy_row(&self, index: usize) -> Self {
        let mut single = Self::with_capacity(Arc::clone(&self.layout), 1);
        single.push_copy(self, index);
        single
    }

    /// Appends the rows of `other`.
    ///
    /// # Panics
    /// If the layouts differ.
    pub fn append(&mut self, other: &Self) {
        assert_eq!(self.layout, other.layout, "the layouts must be the same");
        if self.layout.columns().iter().any(StagedColumn::is_variable) {
            return (0..other.row_count()).for_each(|row| self.push_copy(other, row));
        }
        let first_row = self.row_count();
        if !self.cell_states.is_empty() || !other.cell_states.is_empty() {
            let column_count = self.layout.columns().len();
            self.cell_states.resize(first_row * column_count, CellState::Value);
            self.cell_states.extend_from_slice(&other.cell_states);
            let row_count = first_row + other.row_count();
            self.cell_states.resize(row_count * column_count, CellState::Value);
        }
        self.times.extend_from_slice(&other.times);
        self.fixed_bytes.extend_from_slice(&other.fixed_bytes);
        for (row, exception) in &other.exceptional_rows {
            self.exceptional_rows.push((to_row_number(first_row) + row, exception.clone()));
        }
    }

    /// Keeps only the rows whose flag is `true`. The variable bytes stay as they are.
    ///
    /// # Panics
    /// If the number of flags differs from the number of rows.
    pub fn retain_rows(&mut self, flags: &[bool]) {
        assert_eq!(flags.len(), self.row_count(), "there must be one flag for each row");
        let mut next_indexes = 0..;
        let new_index_by_row: Vec<Option<u32>> = flags
            .iter()
            .map(|is_retained| is_retained.then(|| next_indexes.next()).flatten())
            .collect();
        self.fixed_bytes = retain_chunks(&self.fixed_bytes, self.layout.row_bytes(), flags);
        self.cell_states = retain_chunks(&self.cell_states, self.layout.columns().len(), flags);
        let mut remaining_flags = flags.iter();
        self.times.retain(|_| *remaining_flags.next().expect("there is one flag for each row"));
        self.exceptional_rows.retain_mut(|(row, _)| {
            let index = new_index_by_row[*row as usize];
            *row = index.unwrap_or(*row);
            index.is_some()
        });
    }

    /// The size of all values of these rows, which may repeat.
    pub fn count_value_bytes(&self, rows: &[u32]) -> usize {
        let variable_columns = self.layout.columns().iter().filter(|column| column.is_variable());
        let values = variable_columns
            .flat_map(|column| rows.iter().filter_map(|row| self.value(*row as usize, column)));
        rows.len() * self.layout.row_bytes() + values.map(<[u8]>::len).sum::<usize>()
    }

    pub(super) fn find_exception(&self, row: usize) -> Option<&ExceptionalRow> {
        let found = self.exceptional_rows.binary_search_by_key(&row, |(row, _)| *row as usize);
        Some(&self.exceptional_rows[found.ok()?].1)
    }

    /// Changes to a layout that begins with the present columns. Its other columns stay empty.
    pub fn append_empty_columns(&mut self, layout: Arc<RowLayout>) {
        debug_assert!(layout.columns().starts_with(self.layout.columns()));
        let [old_bytes, new_bytes] = [&self.layout, &layout].map(|layout| layout.row_bytes());
        self.fixed_bytes = widen_chunks(&self.fixed_bytes, old_bytes, new_bytes, 0);
        let [old_count, new_count] = [&self.layout, &layout].map(|layout| layout.columns().len());
        self.cell_states = widen_chunks(&self.cell_states, old_count, new_count, CellState::Value);
        for (_, row) in &mut self.exceptional_rows {
            if let ExceptionalRow::Cells(cells) = row {
                cells.resize(layout.columns().len(), StagedCell::NotSet);
            }
        }
        self.layout = layout;
    }

    /// Makes some rows unavailable, and drops their values.
    pub fn withhold_rows(&mut self, is_withheld: impl Fn(usize) -> bool) {
        let mut kept = Self::with_capacity(Arc::clone(&self.layout), self.row_count());
        for row in 0..self.row_count() {
            if is_withheld(row) {
                kept.push_unavailable();
            } else {
                kept.push_copy(self, row);
            }
        }
        kept.is_truncated |= self.is_truncated;
        *self = kept;
    }

    fn push_copy(&mut self, other: &Self, source_index: usize) {
        let layout = Arc::clone(&self.layout);
        let new_index = self.push_empty_row();
        let bytes = layout.row_bytes();
        let start = new_index * bytes;
        self.fixed_bytes[start..]
            .copy_from_slice(&other.fixed_bytes[source_index * bytes..(source_index + 1) * bytes]);
        for column in layout.columns().iter().filter(|column| column.is_variable()) {
            let offset = start + column.offset;
            let range = &mut self.fixed_bytes[offset..offset + column.width];
            // The range of a cell without a value may lie outside the variable bytes. For any other
            // cell that is an error, so the range must stay invalid.
            match other.value(source_index, column) {
                None => range.fill(u8::MAX),
                Some([]) => range.fill(0),
                Some(value) => {
                    range.fill(0);
                    self.write_value(start, column, value);
                }
            }
        }
        self.times[new_index] = other.times[source_index];
        self.set_states(new_index, other.states_of(source_index));
        if let Some(exception) = other.find_exception(source_index) {
            self.exceptional_rows.push((to_row_number(new_index), exception.clone()));
        }
        self.is_truncated |= other.is_truncated;
    }
}

/// Returns the chunks of `items` whose flag is `true`.
fn retain_chunks<T: Copy>(items: &[T], chunk_length: usize, flags: &[bool]) -> Vec<T> {
    let mut retained = Vec::with_capacity(items.len());
    for (chunk, _) in items.chunks_exact(chunk_length).zip(flags).filter(|(_, flag)| **flag) {
        retained.extend_from_slice(chunk);
    }
    retained
}

/// Pads each chunk of `items` to a new length.
fn widen_chunks<T: Copy>(items: &[T], old_length: usize, new_length: usize, padding: T) -> Vec<T> {
    let mut widened = vec![padding; items.len() / old_length * new_length];
    for (new, old) in widened.chunks_exact_mut(new_length).zip(items.chunks_exact(old_length)) {
        new[..old_length].copy_from_slice(old);
    }
    widened
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lookup::staging::RowLayout;
    use proto::{
        hlc::Hlc,
        id::{FeatureId, RegionId, RowSetId, SchemaVersion},
        row::{Cell, CellValue, Row},
        schema::{Column, RowSchema},
        time::EventTime,
        version::CellVersion,
    };

    #[test]
    fn copied_rows_equal_the_originals() {
        let columns = ["int64", "string", "string"].map(|ty| Column::new(ty.parse().unwrap()));
        let schema = RowSchema::new(RowSetId(1), SchemaVersion(1), columns.to_vec());
        let layout = Arc::new(RowLayout::new(Arc::new(schema.clone()), [0, 1, 2].map(FeatureId)));
        let version = CellVersion {
            event_time: EventTime::saturating(5),
            write_time: Hlc(6),
            origin: RegionId(1),
        };
        let row = |cells: &[(u16, &'static [u8])]| {
            let mut row = Row::default();
            for (feature, bytes) in cells {
                let content = CellValue::Value((*bytes).into());
                row.set(FeatureId(*feature), Cell::Latest { version, content });
            }
            row
        };
        let mut all = StagedRows::with_capacity(Arc::clone(&layout), 4);
        let rows = [
            row(&[(0, &[7; 8]), (1, b"one"), (2, b"two")]),
            row(&[(2, b"alone")]),
            row(&[]),
            row(&[(0, &[8; 8]), (1, b""), (2, b"three")]),
        ];
        for row in &rows {
            all.push_row(row, &schema).unwrap();
        }
        let mut copy = StagedRows::with_capacity(Arc::clone(&layout), 4);
        for at in [3, 1, 2, 0] {
            copy.append(&all.copy_row(at));
        }
        let mut expected = StagedRows::with_capacity(layout, 4);
        for at in [3, 1, 2, 0] {
            expected.push_row(&rows[at], &schema).unwrap();
        }
        assert_eq!(copy, expected);
    }
}
