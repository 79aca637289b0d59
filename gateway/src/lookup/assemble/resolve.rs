//! Replaces what replicas returned by what the response contains: expired and missing values by
//! defaults, regional values by their combination. It happens in the staged rows, so that all rows
//! can be encoded in the same way.

use super::{
    DEFAULTED, EventTimeLimits, LookupOptions, NodeViewRows, ValueStatus,
    exceptional_cell::CellResult,
    statuses::{ResponseArrays, SharedArrayTable},
};
use crate::{
    error::ApiError,
    lookup::{
        layout::StagedColumn,
        plan::response_too_large_error,
        select::SelectedView,
        staging::{ExceptionalRow, StagedCell, StagedRows},
    },
};
use proto::time::EventTime;

/// The indexes of a column's statuses and event times in the response, from 1. 0 means that the
/// column has none.
#[derive(Debug, Clone, Copy, Default)]
pub struct ArrayIndexes {
    pub statuses: u32,
    pub times: u32,
}

/// A row in which not all values are served as they are stored.
struct ResolvedRow {
    /// The index in the response.
    row: usize,
    cells: ResolvedCells,
}

enum ResolvedCells {
    /// All cells have this result. Their staged values are already replaced.
    Same(CellResult),
    /// Each cell has its own state.
    Separate {
        node: usize,
        staged_row: usize,
        cells: Vec<StagedCell>,
    },
}

/// The rows of one view, from all nodes.
pub struct ViewResolver<'a, 'r> {
    pub view: &'a SelectedView,
    pub row_count: usize,
    pub limits: EventTimeLimits,
    pub options: LookupOptions,
    pub rows_by_node: &'a mut [NodeViewRows<'r>],
}

impl ViewResolver<'_, '_> {
    /// Replaces the values. The rows in `missing` are unavailable. Returns the arrays of each
    /// column of the layout; nothing if no column has any.
    pub fn resolve(
        mut self,
        missing: &[u32],
        arrays: &mut ResponseArrays,
    ) -> Result<Vec<ArrayIndexes>, ApiError> {
        let unavailable_row = |row: &u32| ResolvedRow {
            row: *row as usize,
            cells: ResolvedCells::Same(CellResult::without_value(ValueStatus::Unavailable)),
        };
        let mut rows = missing.iter().map(unavailable_row).collect();
        for node in 0..self.rows_by_node.len() {
            self.resolve_rows(node, &mut rows);
        }
        let array_indexes = if rows.is_empty() && !self.options.include_event_times {
            Vec::new()
        } else {
            self.resolve_columns(&rows, arrays)
        };
        let mut staging = self.rows_by_node.iter().map(|rows| &rows.staging);
        if staging.any(|staging| staging.is_truncated()) {
            return Err(response_too_large_error());
        }
        Ok(array_indexes)
    }

    /// Replaces the rows of one node that are absent, unavailable or expired as a whole.
    fn resolve_rows(&mut self, node: usize, resolved_rows: &mut Vec<ResolvedRow>) {
        let NodeViewRows {
            row_indexes,
            staging,
        } = &mut self.rows_by_node[node];
        let earliest_served_time = self.limits.earliest_served_time();
        let mut exceptions = staging.take_exceptional_rows().into_iter().peekable();
        let mut default_row = None;
        for (staged_row, row) in row_indexes.iter().enumerate() {
            let exception = exceptions.next_if(|(index, _)| *index as usize == staged_row);
            let time = staging.times()[staged_row];
            let result = match exception.map(|(_, exception)| exception) {
                Some(ExceptionalRow::Cells(cells)) => {
                    resolved_rows.push(ResolvedRow {
                        row: *row as usize,
                        cells: ResolvedCells::Separate {
                            node,
                            staged_row,
                            cells,
                        },
                    });
                    continue;
                }
                Some(ExceptionalRow::Absent) => CellResult::without_value(ValueStatus::NotFound),
                Some(ExceptionalRow::Unavailable) => {
                    CellResult::without_value(ValueStatus::Unavailable)
                }
                None if time < earliest_served_time => {
                    CellResult::with_age_check(self.limits, time, ValueStatus::Present)
                }
                None => continue,
            };
            // The staged bytes of an unavailable row are empty.
            if result.status != ValueStatus::Unavailable {
                let default_row = default_row
                    .get_or_insert_with(|| build_default_row(self.view, self.options, staging));
                staging.replace_row(staged_row, default_row);
            }
            resolved_rows.push(ResolvedRow {
                row: *row as usize,
                cells: ResolvedCells::Same(result),
            });
        }
    }

    /// Replaces single cells, column by column, and adds the statuses and event times of each
    /// column to the response.
    fn resolve_columns(
        &mut self,
        rows: &[ResolvedRow],
        arrays: &mut ResponseArrays,
    ) -> Vec<ArrayIndexes> {
        let view = self.view;
        let columns = view.layout.columns();
        let mut table = SharedArrayTable::default();
        let mut statuses = vec![ValueStatus::Present as u8; self.row_count];
        let mut times = self.collect_times();
        let is_same = |row: &ResolvedRow| matches!(row.cells, ResolvedCells::Same(_));
        let are_all_same = rows.iter().all(is_same);
        let mut indexes_by_default = [None; 2];
        let mut array_indexes = Vec::with_capacity(columns.len());
        for (index, column) in columns.iter().enumerate() {
            let default = find_default(view, index, self.options);
            // If no cell has a state of its own, columns differ only in whether they have a default.
            let known_indexes = &mut indexes_by_default[usize::from(default.is_some())];
            if let Some(indexes) = known_indexes.filter(|_| are_all_same) {
                array_indexes.push(indexes);
                continue;
            }
            let mut is_all_present = true;
            for row in rows {
                let result = self.resolve_cell(row, index, column, default);
                statuses[row.row] = status_byte(result.status, default);
                is_all_present &= result.status == ValueStatus::Present;
                if let Some(time) = times.get_mut(row.row) {
                    *time = result.time;
                }
            }
            let indexes = ArrayIndexes {
                statuses: match is_all_present {
                    true => 0,
                    false => table.add_statuses(&statuses, arrays),
                },
                times: match self.options.include_event_times {
                    true => table.add_times(&times, arrays),
                    false => 0,
                },
            };
            *known_indexes = Some(indexes);
            array_indexes.push(indexes);
        }
        array_indexes
    }

    /// Returns the result of a cell, and replaces its staged value if this has not happened yet.
    fn resolve_cell(
        &mut self,
        row: &ResolvedRow,
        column_index: usize,
        column: &StagedColumn,
        default: Option<&[u8]>,
    ) -> CellResult {
        let (node, staged_row, cells) = match &row.cells {
            ResolvedCells::Same(result) => return *result,
            ResolvedCells::Separate {
                node,
                staged_row,
                cells,
            } => (*node, *staged_row, cells),
        };
        let staging = &mut self.rows_by_node[node].staging;
        let result = CellResult::from_cell(&cells[column_index], column, self.limits);
        match (result.status, result.combined) {
            (ValueStatus::Present, Some(word)) => {
                staging.replace_value(staged_row, column, &word[..column.width]);
            }
            (ValueStatus::Present, None) => {}
            (ValueStatus::NotFound | ValueStatus::OutsideMaxAge, _) => {
                staging.replace_value(staged_row, column, default.unwrap_or_default());
            }
            (ValueStatus::NullValue | ValueStatus::Unavailable, _) => {
                staging.replace_value(staged_row, column, &[]);
            }
        }
        result
    }

    /// Returns the event time of each row of the response; nothing if event times are not requested.
    fn collect_times(&self) -> Vec<EventTime> {
        if !self.options.include_event_times {
            return Vec::new();
        }
        let mut times = vec![EventTime::default(); self.row_count];
        for rows in &*self.rows_by_node {
            for (row, time) in rows.row_indexes.iter().zip(rows.staging.times()) {
                times[*row as usize] = *time;
            }
        }
        times
    }
}

/// Returns the default of a column, if the response may contain it. An expired row is purged some
/// time later. Both have the default, so that a model does not see a change when that happens.
fn find_default(view: &SelectedView, column: usize, options: LookupOptions) -> Option<&[u8]> {
    let default = view.feature(column).default.as_deref();
    default.filter(|_| options.include_defaults)
}

fn status_byte(status: ValueStatus, default: Option<&[u8]>) -> u8 {
    match status {
        ValueStatus::NotFound | ValueStatus::OutsideMaxAge if default.is_some() => {
            status as u8 + DEFAULTED
        }
        _ => status as u8,
    }
}

fn build_default_row(
    view: &SelectedView,
    options: LookupOptions,
    staging: &mut StagedRows,
) -> Vec<u8> {
    staging.build_row(|column| find_default(view, column, options))
}
