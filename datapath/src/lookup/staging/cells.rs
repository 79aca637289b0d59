//! Stages a row cell by cell. This is the slow path, for rows with several versions, regional values
//! or an older schema.

use super::{
    ExceptionalRow, RowStates, StagedCell, StagedColumn, StagedRegionalValue, StagedRows,
    to_row_number,
};
use proto::{
    codec::DecodeError,
    record::{CellState, RecordCells},
    row::{Cell, CellValue, RegionalValue},
    schema::{Combine, RowSchema},
    time::EventTime,
    value,
};
use smallvec::SmallVec;
use std::sync::Arc;

impl StagedRows {
    pub(super) fn set_record_cells(
        &mut self,
        row: usize,
        cells: &RecordCells<'_>,
        schema: &RowSchema,
    ) -> Result<(), DecodeError> {
        let find_cell = |column: &StagedColumn| {
            let feature = column.feature;
            if schema.column(feature).is_none() || cells.state(feature)? == CellState::NotSet {
                return Ok(None);
            }
            if column.combine != Combine::Latest {
                return cells.regional_values(feature).map(Cell::Regional).map(Some);
            }
            let version = cells.version(feature)?;
            let content = match cells.state(feature)? {
                CellState::Null | CellState::NotSet => CellValue::Null,
                CellState::Value => {
                    CellValue::Value(bytes::Bytes::copy_from_slice(cells.bytes(feature)?))
                }
            };
            Ok(Some(Cell::Latest { version, content }))
        };
        self.set_cells(row, find_cell, schema)
    }

    /// Fills a row from its cells. It is an exception unless they have one event time.
    pub(super) fn set_cells(
        &mut self,
        row: usize,
        mut find_cell: impl FnMut(&StagedColumn) -> Result<Option<Cell>, DecodeError>,
        schema: &RowSchema,
    ) -> Result<(), DecodeError> {
        let layout = Arc::clone(&self.layout);
        let mut staged_cells = Vec::with_capacity(layout.columns().len());
        let start = row * layout.row_bytes();
        for column in layout.columns() {
            let cell = match find_cell(column)? {
                None => StagedCell::NotSet,
                Some(Cell::Aggregates(_)) => {
                    return Err(DecodeError { format: "cell", fault: "it is no feature" });
                }
                Some(Cell::Regional(regional_values)) => {
                    StagedCell::Regional(stage_regional_values(&regional_values, column, schema)?)
                }
                Some(Cell::Latest { version, content: CellValue::Null }) => {
                    StagedCell::Null(version.event_time)
                }
                Some(Cell::Latest { version, content: CellValue::Value(bytes) }) => {
                    let widened_bytes = widen(&bytes, column, schema)?;
                    self.write_value(start, column, widened_bytes.as_deref().unwrap_or(&bytes));
                    StagedCell::Value(version.event_time)
                }
            };
            staged_cells.push(cell);
        }
        if staged_cells.iter().all(|cell| *cell == StagedCell::NotSet) {
            self.set_absent(row);
        } else if let Some((time, states)) = split_common_time(&staged_cells) {
            self.times[row] = time;
            self.set_states(row, &states);
        } else {
            self.exceptional_rows.push((to_row_number(row), ExceptionalRow::Cells(staged_cells)));
        }
        Ok(())
    }
}

/// Returns the event time and the states of the cells, if all that are set have the same time.
fn split_common_time(cells: &[StagedCell]) -> Option<(EventTime, RowStates)> {
    let mut common_time = None;
    let mut has_common_time = |time: EventTime| *common_time.get_or_insert(time) == time;
    let to_state = |cell: &StagedCell| match cell {
        StagedCell::NotSet => Some(CellState::NotSet),
        StagedCell::Null(time) => has_common_time(*time).then_some(CellState::Null),
        StagedCell::Value(time) => has_common_time(*time).then_some(CellState::Value),
        StagedCell::Regional(_) => None,
    };
    let states = cells.iter().map(to_state).collect::<Option<_>>()?;
    Some((common_time?, states))
}

fn widen(
    bytes: &[u8],
    column: &StagedColumn,
    schema: &RowSchema,
) -> Result<Option<Vec<u8>>, DecodeError> {
    let stored_type = schema.columns()[usize::from(column.feature.0)].ty;
    let malformed = DecodeError {
        format: "cell",
        fault: "its type cannot be widened to the type of its feature",
    };
    if stored_type != column.ty {
        return value::widen(stored_type, column.ty, bytes).map(Some).ok_or(malformed);
    }
    let fits = column.ty.width().is_none_or(|width| width == bytes.len());
    if fits {
        Ok(None)
    } else {
        Err(DecodeError { format: "cell", fault: "its length does not match its type" })
    }
}

fn stage_regional_values(
    values: &[RegionalValue],
    column: &StagedColumn,
    schema: &RowSchema,
) -> Result<SmallVec<StagedRegionalValue, 2>, DecodeError> {
    values
        .iter()
        .map(|regional| {
            let time = regional.version.event_time;
            let CellValue::Value(bytes) = &regional.content else {
                return Ok(StagedRegionalValue { time, value: None });
            };
            let widened_bytes = widen(bytes, column, schema)?;
            let bytes = widened_bytes.as_deref().unwrap_or(bytes);
            let mut value = [0; 8];
            let target = value.get_mut(..bytes.len());
            target
                .ok_or(DecodeError { format: "regional value", fault: "its type cannot combine" })?
                .copy_from_slice(bytes);
            Ok(StagedRegionalValue { time, value: Some(value) })
        })
        .collect()
}
