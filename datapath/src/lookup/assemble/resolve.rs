//! Replaces what replicas returned for one view by what the response contains: expired and missing
//! values by defaults, and regional values by their combination. It also finds the statuses.
//!
//! The values are replaced in the staged rows, so that all rows can be encoded in the same way.
//! Missing values are common, for example the average of an empty window, so they are handled with
//! one loop for each column. Only exceptional and expired rows are visited one by one.

use super::{
    DEFAULTED, EventTimeLimits, LookupOptions, ValueStatus,
    exceptional_cell::CellResult,
    statuses::{ArrayIndexes, ResponseArrays, SharedArrayTable},
};
use crate::{
    error::ApiError,
    lookup::{
        plan::response_too_large_error,
        select::SelectedView,
        staging::{ExceptionalRow, StagedCell, StagedRows},
    },
};
use proto::{record::CellState, time::EventTime};
use registry::catalog::FeatureSource;

const PRESENT: u8 = ValueStatus::Present as u8;

/// A staged row that is exceptional or has expired.
enum SpecialRow {
    /// All cells have this result. Their staged values are already replaced.
    Uniform(CellResult),
    /// Each cell has its own state.
    Mixed(Vec<StagedCell>),
}

/// The results of one column, for each staged row.
#[derive(Default)]
struct ColumnResults {
    statuses: Vec<u8>,
    /// Empty unless the response includes event times.
    times: Vec<EventTime>,
}

pub(super) struct ViewResolver<'a> {
    pub view: &'a SelectedView,
    pub limits: EventTimeLimits,
    pub options: LookupOptions,
    pub staged: &'a mut StagedRows,
    /// For each row of the response, the index of its staged row.
    pub staged_rows: &'a [u32],
}

impl<'a> ViewResolver<'a> {
    /// Replaces the values. Returns the arrays of each column of the layout, or nothing if no
    /// column has any.
    pub fn resolve(mut self, arrays: &mut ResponseArrays) -> Result<Vec<ArrayIndexes>, ApiError> {
        let special_rows = self.resolve_whole_rows();
        let is_all_present = special_rows.is_empty() && self.staged.cell_states().is_empty();
        let mut array_indexes = if is_all_present && !self.options.include_event_times {
            Vec::new()
        } else {
            self.resolve_columns(&special_rows, arrays)
        };
        if self.view.built_column_count() < self.view.layout.columns().len() {
            self.withhold_unbuilt_columns(&mut array_indexes, arrays);
        }
        if self.staged.is_truncated() {
            return Err(response_too_large_error());
        }
        Ok(array_indexes)
    }

    /// Replaces the rows that are absent, unavailable or expired as a whole. Returns all special
    /// rows with their indexes.
    fn resolve_whole_rows(&mut self) -> Vec<(usize, SpecialRow)> {
        let mut special_rows = Vec::new();
        let earliest_served_time = self.limits.earliest_served_time();
        let mut exceptions = self.staged.take_exceptional_rows().into_iter().peekable();
        let mut default_row = None;
        for row in 0..self.staged.row_count() {
            let time = self.staged.times()[row];
            let exception = exceptions.next_if(|(index, _)| *index as usize == row);
            let uniform = |status| SpecialRow::Uniform(CellResult::without_value(status));
            let special_row = match exception.map(|(_, exception)| exception) {
                None if time >= earliest_served_time => continue,
                None => match self.staged.cells_if_incomplete(row) {
                    Some(cells) => SpecialRow::Mixed(cells),
                    None => SpecialRow::Uniform(CellResult::with_age_check(
                        self.limits,
                        time,
                        ValueStatus::Present,
                    )),
                },
                Some(ExceptionalRow::Cells(cells)) => SpecialRow::Mixed(cells),
                Some(ExceptionalRow::Absent) => uniform(ValueStatus::NotFound),
                Some(ExceptionalRow::Unavailable) => uniform(ValueStatus::Unavailable),
            };
            // The staged bytes of an unavailable row are empty already.
            if let SpecialRow::Uniform(result) = &special_row
                && result.status != ValueStatus::Unavailable
            {
                let default_row = default_row.get_or_insert_with(|| {
                    self.staged.build_row(|column| find_default(self.view, column, self.options))
                });
                self.staged.replace_row(row, default_row);
            }
            special_rows.push((row, special_row));
        }
        special_rows
    }

    /// Replaces single cells, and adds the statuses and event times of each column to the response.
    fn resolve_columns(
        &mut self,
        special_rows: &[(usize, SpecialRow)],
        arrays: &mut ResponseArrays,
    ) -> Vec<ArrayIndexes> {
        let is_uniform = |(_, row): &(usize, SpecialRow)| matches!(row, SpecialRow::Uniform(_));
        let are_rows_uniform =
            self.staged.cell_states().is_empty() && special_rows.iter().all(is_uniform);
        let mut table = SharedArrayTable::default();
        let mut results = ColumnResults::default();
        let mut indexes_by_default = [None; 2];
        let mut array_indexes = Vec::with_capacity(self.view.built_column_count());
        for column in 0..self.view.built_column_count() {
            // If no cell has a state of its own, columns differ only in whether they have a default.
            let has_default = find_default(self.view, column, self.options).is_some();
            let known_indexes = &mut indexes_by_default[usize::from(has_default)];
            if let Some(indexes) = known_indexes.filter(|_| are_rows_uniform) {
                array_indexes.push(indexes);
                continue;
            }
            self.resolve_ordinary_cells(column, &mut results);
            for (row, special_row) in special_rows {
                let result = self.resolve_special_cell(*row, special_row, column);
                results.statuses[*row] = self.encode_status(result.status, column);
                if let Some(time) = results.times.get_mut(*row) {
                    *time = result.time;
                }
            }
            let indexes = self.add_arrays(&results, &mut table, arrays);
            *known_indexes = Some(indexes);
            array_indexes.push(indexes);
        }
        array_indexes
    }

    /// Resolves a column as if all rows were ordinary.
    fn resolve_ordinary_cells(&mut self, column: usize, results: &mut ColumnResults) {
        let ColumnResults { statuses, times } = results;
        statuses.clear();
        if self.options.include_event_times {
            self.staged.times().clone_into(times);
        }
        if self.staged.cell_states().is_empty() {
            return statuses.resize(self.staged.row_count(), PRESENT);
        }
        let columns = self.view.layout.columns();
        let not_found = self.encode_status(ValueStatus::NotFound, column);
        let null = self.encode_status(ValueStatus::NullValue, column);
        // A table is faster than a branch here, because the states follow no pattern.
        let mut statuses_by_state = [PRESENT; 3];
        statuses_by_state[CellState::NotSet as usize] = not_found;
        statuses_by_state[CellState::Null as usize] = null;
        let rows = self.staged.cell_states().chunks_exact(columns.len());
        statuses.extend(rows.map(|states| statuses_by_state[states[column] as usize]));

        for (time, _) in
            times.iter_mut().zip(&*statuses).filter(|(_, status)| **status == not_found)
        {
            *time = EventTime::default();
        }
        // A cell without a value is zero, which is also the most common default.
        let default = find_default(self.view, column, self.options);
        let is_zero = |default: &&[u8]| {
            !columns[column].is_variable() && default.iter().all(|byte| *byte == 0)
        };
        if let Some(default) = default.filter(|default| !is_zero(default)) {
            for (row, _) in
                statuses.iter().enumerate().filter(|(_, status)| *status & DEFAULTED != 0)
            {
                self.staged.replace_value(row, &columns[column], default);
            }
        }
    }

    /// Returns the result of a cell, and replaces its staged value if this has not happened yet.
    fn resolve_special_cell(
        &mut self,
        row: usize,
        special_row: &SpecialRow,
        column: usize,
    ) -> CellResult {
        let cell = match special_row {
            SpecialRow::Uniform(result) => return *result,
            SpecialRow::Mixed(cells) => &cells[column],
        };
        let staged_column = &self.view.layout.columns()[column];
        let result = CellResult::from_cell(cell, staged_column, self.limits);
        match (result.status, result.combined) {
            (ValueStatus::Present, Some(word)) => {
                self.staged.replace_value(row, staged_column, &word[..staged_column.width]);
            }
            (ValueStatus::Present, None) => {}
            (status, _) => {
                let default = self.find_default_for(status, column);
                self.staged.replace_value(row, staged_column, default.unwrap_or_default());
            }
        }
        result
    }

    /// Adds the results of a column to the response, in the order of its rows.
    fn add_arrays(
        &self,
        results: &ColumnResults,
        table: &mut SharedArrayTable,
        arrays: &mut ResponseArrays,
    ) -> ArrayIndexes {
        let mut indexes = ArrayIndexes::default();
        if !ValueStatus::are_all_present(&results.statuses) {
            indexes.statuses = table.add_statuses(&self.order_by_row(&results.statuses), arrays);
        }
        if self.options.include_event_times {
            let mut times = self.order_by_row(&results.times);
            // A window's staged time is that of the lookup. Totals do not know their newest event.
            if self.is_aggregate() {
                times.fill(EventTime::default());
            }
            indexes.times = table.add_times(&times, arrays);
        }
        indexes
    }

    fn is_aggregate(&self) -> bool {
        matches!(&self.view.source, FeatureSource::View { view, .. } if view.as_aggregate().is_some())
    }

    fn order_by_row<T: Copy>(&self, by_staged_row: &[T]) -> Vec<T> {
        self.staged_rows.iter().map(|row| by_staged_row[*row as usize]).collect()
    }

    /// Makes the features that are not built unavailable in all rows. They are the last columns.
    fn withhold_unbuilt_columns(
        &self,
        array_indexes: &mut Vec<ArrayIndexes>,
        arrays: &mut ResponseArrays,
    ) {
        let row_count = self.staged_rows.len();
        let all_rows: Vec<usize> = (0..row_count).collect();
        let statuses = arrays.add_unavailable(0, row_count, &all_rows);
        let mut unavailable = ArrayIndexes { statuses, times: 0 };
        if self.options.include_event_times {
            let times = vec![EventTime::default(); row_count];
            unavailable.times = SharedArrayTable::default().add_times(&times, arrays);
        }
        array_indexes.resize(self.view.built_column_count(), ArrayIndexes::default());
        array_indexes.resize(self.view.layout.columns().len(), unavailable);
    }

    /// The byte for a status in the response, which also says whether a default applies.
    fn encode_status(&self, status: ValueStatus, column: usize) -> u8 {
        status as u8 + self.find_default_for(status, column).map_or(0, |_| DEFAULTED)
    }

    /// Returns the default of a column, if it replaces a value with this status. An expired row is
    /// purged some time later, so it gets the same default as a row that does not exist.
    fn find_default_for(&self, status: ValueStatus, column: usize) -> Option<&'a [u8]> {
        let is_replaced = match status {
            ValueStatus::NotFound | ValueStatus::OutsideMaxAge => true,
            ValueStatus::NullValue => self.view.feature(column).has_default_for_null,
            ValueStatus::Present | ValueStatus::Unavailable => false,
        };
        is_replaced.then(|| find_default(self.view, column, self.options))?
    }
}

/// Returns the default of a column, if the response may contain it.
pub(super) fn find_default(
    view: &SelectedView,
    column: usize,
    options: LookupOptions,
) -> Option<&[u8]> {
    let default = view.feature(column).default.as_deref();
    default.filter(|_| options.include_defaults && column < view.built_column_count())
}
