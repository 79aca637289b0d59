//! Copies and removes staged rows.

use super::{ExceptionalRow, RowLayout, StagedCell, StagedRows, to_row_number};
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
        (0..other.row_count()).for_each(|at| self.push_copy(other, at));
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
        let row_bytes = self.layout.row_bytes();
        let mut retained_bytes = Vec::with_capacity(self.fixed_bytes.len());
        for (old_index, _) in
            new_index_by_row.iter().enumerate().filter(|(_, index)| index.is_some())
        {
            retained_bytes.extend_from_slice(
                &self.fixed_bytes[old_index * row_bytes..(old_index + 1) * row_bytes],
            );
        }
        self.fixed_bytes = retained_bytes;
        let mut remaining_flags = flags.iter();
        self.times.retain(|_| *remaining_flags.next().expect("there is one flag for each row"));
        self.exceptional_rows.retain_mut(|(row, _)| {
            let index = new_index_by_row[*row as usize];
            *row = index.unwrap_or(*row);
            index.is_some()
        });
    }

    /// Replaces the rows by those with these indexes, which may repeat. Copies of a row share its
    /// variable bytes.
    pub fn repeat_rows(&mut self, rows: &[usize]) {
        let row_bytes = self.layout.row_bytes();
        let mut fixed_bytes = Vec::with_capacity(rows.len() * row_bytes);
        let mut exceptional_rows = Vec::new();
        for (new_row, row) in (0..).zip(rows) {
            fixed_bytes.extend_from_slice(&self.fixed_bytes[row * row_bytes..][..row_bytes]);
            if let Some(exception) = self.find_exception(*row) {
                exceptional_rows.push((new_row, exception.clone()));
            }
        }
        self.times = rows.iter().map(|row| self.times[*row]).collect();
        self.fixed_bytes = fixed_bytes;
        self.exceptional_rows = exceptional_rows;
    }

    /// The size of all values of these rows, which may repeat.
    pub fn count_value_bytes(&self, rows: &[usize]) -> usize {
        let variable_columns = self.layout.columns().iter().filter(|column| column.is_variable());
        let values = variable_columns
            .flat_map(|column| rows.iter().filter_map(|row| self.value(*row, column)));
        rows.len() * self.layout.row_bytes() + values.map(<[u8]>::len).sum::<usize>()
    }

    /// The memory that the states of single cells need in these rows, which may repeat.
    pub fn count_cell_bytes(&self, rows: &[usize]) -> usize {
        rows.iter()
            .filter_map(|row| self.find_exception(*row))
            .map(ExceptionalRow::cell_bytes)
            .sum()
    }

    fn find_exception(&self, row: usize) -> Option<&ExceptionalRow> {
        let found = self.exceptional_rows.binary_search_by_key(&row, |(row, _)| *row as usize);
        Some(&self.exceptional_rows[found.ok()?].1)
    }

    /// Changes to a layout that begins with the present columns. Its other columns stay empty.
    pub fn append_empty_columns(&mut self, layout: Arc<RowLayout>) {
        debug_assert!(layout.columns().starts_with(self.layout.columns()));
        let mut fixed_bytes = vec![0; self.row_count() * layout.row_bytes()];
        let old_rows = self.fixed_bytes.chunks_exact(self.layout.row_bytes());
        for (new_row, old_row) in fixed_bytes.chunks_exact_mut(layout.row_bytes()).zip(old_rows) {
            new_row[..old_row.len()].copy_from_slice(old_row);
        }
        for (_, row) in &mut self.exceptional_rows {
            if let ExceptionalRow::Cells(cells) = row {
                cells.resize(layout.columns().len(), StagedCell::NotSet);
            }
        }
        self.fixed_bytes = fixed_bytes;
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
            // The range of a cell without a value may lie outside the variable bytes.
            let value = other
                .variable_bytes
                .get(other.variable_range(source_index, column))
                .unwrap_or_default();
            let offset = start + column.offset;
            self.fixed_bytes[offset..offset + column.width].fill(0);
            if !value.is_empty() {
                self.write_value(start, column, value);
            }
        }
        self.times[new_index] = other.times[source_index];
        if let Some(exception) = other.find_exception(source_index) {
            self.exceptional_rows.push((to_row_number(new_index), exception.clone()));
        }
        self.is_truncated |= other.is_truncated;
    }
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
