//! Staged rows: the rows of one view on their way from a replica to the assemble step.
//!
//! An ordinary row consists of its bytes, one event time, and for each cell whether it has a value,
//! a null or nothing. Rows that are absent or unavailable, or whose cells have different event times,
//! are listed as exceptions. Expiry, regional values and defaults are left to the assemble step,
//! which applies them with a single `now` for the whole lookup.
//!
//! Rows cannot go straight into the response, because the size of each of its columns is known only
//! after all rows have been read.

mod aggregates;
mod cached;
mod cells;
mod codec;
mod copy;

use aggregate::AggregateQuery;
pub use cached::ImportedRow;
use proto::{
    codec::DecodeError,
    id::{FeatureId, Revision, RowSetId},
    limits::MESSAGE_BYTES,
    record::{CellState, RecordCells, RecordView},
    row::Row,
    schema::{Combine, RowSchema},
    time::EventTime,
    types::FeatureType,
    value::{TypeMismatchError, TypedValue},
};
use registry::aggregation::ViewAggregates;
use smallvec::SmallVec;
use std::{ops::Range, sync::Arc};

/// A column in a staged row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StagedColumn {
    pub feature: FeatureId,
    /// The type in the newest schema, which staged values have.
    pub ty: FeatureType,
    /// How regional values are combined to one value.
    pub combine: Combine,
    /// The offset in the row.
    pub offset: usize,
    /// The number of bytes in the row: the width of the value, or for variable length, of its start
    /// and end in the variable bytes.
    pub width: usize,
}

impl StagedColumn {
    /// Returns whether the value has a variable length, so that the row only contains its range.
    pub const fn is_variable(&self) -> bool {
        self.ty.width().is_none()
    }
}

/// A run of bytes that can be copied unchanged from a record to a staged row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ByteRun {
    /// Where it is in the record's fixed area.
    pub record_range: Range<usize>,
    /// Where it is in the staged row.
    pub row_range: Range<usize>,
}

/// The columns of one view that a lookup reads, and their layout in staged rows.
///
/// The columns are in the order of their feature ids, as in a stored record. So adjacent columns of
/// fixed width can be copied as one run of bytes. A value of variable length is not in the row
/// itself: the row contains the start and end of the value in the [variable
/// bytes](StagedRows::variable_bytes), which all rows share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowLayout {
    schema: Arc<RowSchema>,
    columns: Vec<StagedColumn>,
    runs: Vec<ByteRun>,
    row_bytes: usize,
    has_regional_values: bool,
    has_only_runs: bool,
    aggregates: Option<AggregateLayout>,
}

/// How the columns of an aggregate view are computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AggregateLayout {
    /// It has the features of the columns, in their order.
    pub query: AggregateQuery,
    /// The id under which the view's overlays are stored.
    pub overlay: RowSetId,
}

/// The bytes that a value of variable length takes in a staged row: its start and end in the
/// variable bytes.
const VARIABLE_RANGE_BYTES: usize = 8;

impl RowLayout {
    /// Creates the layout for `features`, in any order and with or without duplicates.
    pub fn new(schema: Arc<RowSchema>, features: impl IntoIterator<Item = FeatureId>) -> Self {
        let mut features: Vec<FeatureId> = features.into_iter().collect();
        features.sort_unstable();
        features.dedup();
        Self::in_order(schema, features)
    }

    /// Keeps distinct features in the given order, so that unavailable ones can come last. Such a
    /// layout is only for assembling a response, because replicas sort the columns.
    pub(super) fn in_order(
        schema: Arc<RowSchema>,
        features: impl IntoIterator<Item = FeatureId>,
    ) -> Self {
        let mut row_bytes = 0;
        let columns: Vec<StagedColumn> = features
            .into_iter()
            .map(|feature| {
                let column = schema.columns()[usize::from(feature.0)];
                let offset = row_bytes;
                let width = column.ty.width().unwrap_or(VARIABLE_RANGE_BYTES);
                row_bytes += width;
                StagedColumn { feature, ty: column.ty, combine: column.combine, offset, width }
            })
            .collect();
        let has_regional_values = columns.iter().any(|column| column.combine != Combine::Latest);
        let runs = find_runs(&schema, &columns);
        let has_only_runs = !has_regional_values && !columns.iter().any(StagedColumn::is_variable);
        Self {
            schema,
            columns,
            runs,
            row_bytes,
            has_regional_values,
            has_only_runs,
            aggregates: None,
        }
    }

    /// Lets replicas compute the columns, if the view is an aggregate view.
    pub fn with_aggregates(self, aggregates: Option<&ViewAggregates>) -> Self {
        let aggregates = aggregates.map(|aggregates| AggregateLayout {
            query: aggregates.query(self.columns.iter().map(|column| column.feature)),
            overlay: aggregates.overlay,
        });
        Self { aggregates, ..self }
    }

    pub const fn aggregates(&self) -> Option<&AggregateLayout> {
        self.aggregates.as_ref()
    }

    /// See [`ViewAggregates::patch`].
    pub fn patch(&self) -> Revision {
        self.aggregates.as_ref().map_or_default(|aggregates| aggregates.query.patch())
    }

    pub fn row_set(&self) -> RowSetId {
        self.schema.row_set()
    }

    /// The newest schema, whose types the staged values have.
    pub fn schema(&self) -> &Arc<RowSchema> {
        &self.schema
    }

    pub fn columns(&self) -> &[StagedColumn] {
        &self.columns
    }

    /// The runs to copy from a record of [`Self::schema`] whose columns all have values. They
    /// exclude columns of variable length and columns with regional values.
    pub fn runs(&self) -> &[ByteRun] {
        &self.runs
    }

    /// Returns the size of a staged row.
    pub const fn row_bytes(&self) -> usize {
        self.row_bytes
    }

    /// Returns whether the runs fill a row completely: all columns have a fixed width, and none has
    /// regional values.
    pub const fn has_only_runs(&self) -> bool {
        self.has_only_runs
    }

    /// Returns whether a column has regional values.
    pub const fn has_regional_values(&self) -> bool {
        self.has_regional_values
    }

    /// Returns the index of a feature in [`Self::columns`].
    pub fn column_index(&self, feature: FeatureId) -> Option<usize> {
        let if_sorted = self.columns.binary_search_by_key(&feature, |column| column.feature).ok();
        if_sorted.or_else(|| self.columns.iter().position(|column| column.feature == feature))
    }
}

fn find_runs(schema: &RowSchema, columns: &[StagedColumn]) -> Vec<ByteRun> {
    let mut runs: Vec<ByteRun> = Vec::new();
    for column in columns {
        if column.is_variable() || column.combine != Combine::Latest {
            continue;
        }
        let record_offset = schema.offset(column.feature);
        match runs.last_mut() {
            Some(run)
                if run.record_range.end == record_offset && run.row_range.end == column.offset =>
            {
                run.record_range.end += column.width;
                run.row_range.end += column.width;
            }
            _ => runs.push(ByteRun {
                record_range: record_offset..record_offset + column.width,
                row_range: column.offset..column.offset + column.width,
            }),
        }
    }
    runs
}

/// Rows of one view, in the order of the requested keys.
#[derive(Debug, Clone, PartialEq)]
pub struct StagedRows {
    layout: Arc<RowLayout>,
    times: Vec<EventTime>,
    fixed_bytes: Vec<u8>,
    variable_bytes: Vec<u8>,
    /// The state of each cell, row by row. It stays empty while all cells have values. The cells of
    /// an exceptional row count as values here.
    cell_states: Vec<CellState>,
    /// The exceptional rows with their indexes, in ascending order.
    exceptional_rows: Vec<(u32, ExceptionalRow)>,
    /// Values were omitted because they exceed the size of any response.
    is_truncated: bool,
}

/// A row that does not have one event time.
#[derive(Debug, Clone, PartialEq)]
pub enum ExceptionalRow {
    /// The row does not exist.
    Absent,
    /// The row could not be read. It may exist.
    Unavailable,
    /// The state of each column of the layout.
    Cells(Vec<StagedCell>),
}

impl ExceptionalRow {
    fn cell_bytes(&self) -> usize {
        match self {
            Self::Cells(cells) => size_of_val(cells.as_slice()),
            Self::Absent | Self::Unavailable => 0,
        }
    }
}

/// The state of one column in an exceptional row. The bytes of a value are in the row.
#[derive(Debug, Clone, PartialEq)]
pub enum StagedCell {
    /// The column was never set.
    NotSet,
    /// A null was written at this event time.
    Null(EventTime),
    /// A value was written at this event time.
    Value(EventTime),
    /// One value per region, ordered by region.
    Regional(SmallVec<StagedRegionalValue, 2>),
}

/// The value that one region wrote, for a feature that combines regions.
#[derive(Debug, Clone, PartialEq)]
pub struct StagedRegionalValue {
    pub time: EventTime,
    /// The value in the low bytes, widened to the column's type. `None` is a null.
    pub value: Option<[u8; 8]>,
}

impl StagedRows {
    /// Creates an empty list with capacity for `row_count` rows.
    pub fn with_capacity(layout: Arc<RowLayout>, row_count: usize) -> Self {
        let fixed_bytes = Vec::with_capacity(row_count * layout.row_bytes());
        Self {
            layout,
            times: Vec::with_capacity(row_count),
            fixed_bytes,
            variable_bytes: Vec::new(),
            cell_states: Vec::new(),
            exceptional_rows: Vec::new(),
            is_truncated: false,
        }
    }

    /// Creates rows that [`Self::set_record`], [`Self::set_absent`] and [`Self::set_unavailable`]
    /// fill in any order, each row once. After that, call [`Self::sort_exceptional_rows`].
    pub fn unfilled(layout: Arc<RowLayout>, row_count: usize) -> Self {
        Self {
            fixed_bytes: vec![0; row_count * layout.row_bytes()],
            times: vec![EventTime::default(); row_count],
            variable_bytes: Vec::new(),
            cell_states: Vec::new(),
            exceptional_rows: Vec::new(),
            is_truncated: false,
            layout,
        }
    }

    pub fn layout(&self) -> &Arc<RowLayout> {
        &self.layout
    }

    /// Returns the number of rows.
    pub fn row_count(&self) -> usize {
        self.times.len()
    }

    /// The event time of each row that is not an exception.
    pub fn times(&self) -> &[EventTime] {
        &self.times
    }

    /// The concatenated bytes of the rows, without values of variable length.
    pub fn fixed_bytes(&self) -> &[u8] {
        &self.fixed_bytes
    }

    /// The state of each cell, row by row. It is empty if all cells of ordinary rows have values.
    pub(super) fn cell_states(&self) -> &[CellState] {
        &self.cell_states
    }

    /// The cells of an ordinary row with their event time, if some of them have no value.
    pub(super) fn cells_if_incomplete(&self, row: usize) -> Option<Vec<StagedCell>> {
        let time = self.times[row];
        let to_cell = |state: &CellState| match state {
            CellState::NotSet => StagedCell::NotSet,
            CellState::Null => StagedCell::Null(time),
            CellState::Value => StagedCell::Value(time),
        };
        let states = self.states_of(row);
        is_incomplete(states).then(|| states.iter().map(to_cell).collect())
    }

    /// The states of a row's cells. They are empty if [`Self::cell_states`] is.
    fn states_of(&self, row: usize) -> &[CellState] {
        let column_count = self.layout.columns().len();
        self.cell_states.get(row * column_count..(row + 1) * column_count).unwrap_or_default()
    }

    fn states_of_mut(&mut self, row: usize) -> &mut [CellState] {
        let column_count = self.layout.columns().len();
        self.cell_states.resize(self.times.len() * column_count, CellState::Value);
        &mut self.cell_states[row * column_count..][..column_count]
    }

    /// The bytes of one row, without values of variable length.
    #[inline]
    pub(super) fn row(&self, row: usize) -> &[u8] {
        let row_bytes = self.layout.row_bytes();
        &self.fixed_bytes[row * row_bytes..][..row_bytes]
    }

    /// The exceptional rows with their indexes, in ascending order.
    pub fn exceptional_rows(&self) -> &[(u32, ExceptionalRow)] {
        &self.exceptional_rows
    }

    /// The values of the variable-length columns of all rows.
    pub fn variable_bytes(&self) -> &[u8] {
        &self.variable_bytes
    }

    /// The memory that depends on the content of the rows: values of variable length, once staged and
    /// once encoded, and the cells of exceptional rows.
    pub fn unplanned_bytes(&self) -> usize {
        let cells = self.exceptional_rows.iter().map(|(_, row)| row.cell_bytes());
        2 * self.variable_bytes.len() + cells.sum::<usize>()
    }

    /// Returns the value of a column. It is zero or empty if the row has none. `None` if the staged
    /// bytes are malformed.
    #[inline]
    pub fn value(&self, row: usize, column: &StagedColumn) -> Option<&[u8]> {
        if column.is_variable() {
            return self.variable_bytes.get(self.variable_range(row, column));
        }
        let start = row * self.layout.row_bytes() + column.offset;
        self.fixed_bytes.get(start..start + column.width)
    }

    /// Sets a column of fixed width in all rows.
    pub(super) fn fill_column<const WIDTH: usize>(
        &mut self,
        column: &StagedColumn,
        values: impl Iterator<Item = [u8; WIDTH]>,
    ) {
        assert_eq!(column.ty.width(), Some(WIDTH), "the values have the type of their column");
        let offset = column.offset;
        for (row, value) in self.fixed_bytes.chunks_exact_mut(self.layout.row_bytes()).zip(values) {
            row[offset..offset + WIDTH].copy_from_slice(&value);
        }
    }

    /// Returns where the value of a variable-length column is in [`Self::variable_bytes`].
    fn variable_range(&self, row: usize, column: &StagedColumn) -> Range<usize> {
        let start = row * self.layout.row_bytes() + column.offset;
        let read_u32 = |offset: usize| {
            u32::from_le_bytes(
                *self.fixed_bytes[offset..]
                    .first_chunk()
                    .expect("the range of a value has 8 bytes"),
            )
        };
        read_u32(start) as usize..read_u32(start + 4) as usize
    }

    /// Returns whether values were omitted because they exceed the size of any response.
    pub const fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    /// Takes the exceptional rows. From then on, their staged bytes are what is served.
    pub(super) fn take_exceptional_rows(&mut self) -> Vec<(u32, ExceptionalRow)> {
        std::mem::take(&mut self.exceptional_rows)
    }

    /// Builds the bytes of a row, for [`Self::replace_row`]. `value_of` returns the value of the
    /// column with this index, or `None` for zero or an empty value.
    pub(super) fn build_row<'v>(
        &mut self,
        value_of: impl Fn(usize) -> Option<&'v [u8]>,
    ) -> Vec<u8> {
        let layout = Arc::clone(&self.layout);
        let row = self.push_empty_row();
        let start = row * layout.row_bytes();
        for (index, column) in layout.columns().iter().enumerate() {
            if let Some(value) = value_of(index) {
                self.write_value(start, column, value);
            }
        }
        let bytes = self.row(row).to_vec();
        self.truncate(row);
        bytes
    }

    /// Replaces all values of a row by those of a row that [`Self::build_row`] built.
    pub(super) fn replace_row(&mut self, row: usize, bytes: &[u8]) {
        let start = row * bytes.len();
        self.fixed_bytes[start..start + bytes.len()].copy_from_slice(bytes);
    }

    /// Replaces the value of one column. An empty `value` is zero or an empty value.
    pub(super) fn replace_value(&mut self, row: usize, column: &StagedColumn, value: &[u8]) {
        let row_start = row * self.layout.row_bytes();
        let start = row_start + column.offset;
        self.fixed_bytes[start..start + column.width].fill(0);
        if !value.is_empty() {
            self.write_value(row_start, column, value);
        }
    }

    pub fn push_absent(&mut self) {
        let row = self.push_empty_row();
        self.set_absent(row);
    }

    pub fn push_unavailable(&mut self) {
        let row = self.push_empty_row();
        self.set_unavailable(row);
    }

    pub fn set_absent(&mut self, row: usize) {
        self.add_exceptional_row(row, ExceptionalRow::Absent);
    }

    pub fn set_unavailable(&mut self, row: usize) {
        self.add_exceptional_row(row, ExceptionalRow::Unavailable);
    }

    /// Restores the order of the exceptional rows after rows were set in any order.
    pub fn sort_exceptional_rows(&mut self) {
        self.exceptional_rows.sort_unstable_by_key(|(row, _)| *row);
    }

    /// Adds a row whose values have one version, from the concatenated [runs](RowLayout::runs) of
    /// its record.
    ///
    /// # Panics
    /// If the layout [has other columns](RowLayout::has_only_runs), or the row has the wrong
    /// length.
    pub fn push_runs(&mut self, row: &[u8], time: EventTime) {
        assert!(self.layout.has_only_runs(), "the layout has columns that runs do not fill");
        assert_eq!(row.len(), self.layout.row_bytes(), "a row has the bytes of its layout");
        let index = self.push_empty_row();
        self.replace_row(index, row);
        self.times[index] = time;
    }

    /// Adds a row without an event time, which has a value or a null for each column.
    pub(super) fn push_values(&mut self, values: &[TypedValue]) -> Result<(), TypeMismatchError> {
        let layout = Arc::clone(&self.layout);
        let row = self.push_empty_row();
        for (index, (column, value)) in layout.columns().iter().zip(values).enumerate() {
            if matches!(value, TypedValue::Null) {
                self.states_of_mut(row)[index] = CellState::Null;
            } else {
                self.write_value(row * layout.row_bytes(), column, &value.encode(column.ty)?);
            }
        }
        Ok(())
    }

    /// Adds a row from a record that was stored with `schema`. If the record is malformed, nothing
    /// is added.
    pub fn push_record(
        &mut self,
        record: &RecordView<'_>,
        schema: &RowSchema,
    ) -> Result<(), DecodeError> {
        let row = self.push_empty_row();
        let result = self.set_record(row, record, schema);
        self.remove_if_failed(row, result)
    }

    /// Adds a row whose values have the types of `schema`.
    pub fn push_row(&mut self, row: &Row, schema: &RowSchema) -> Result<(), DecodeError> {
        if !row.has_cells() {
            self.push_absent();
            return Ok(());
        }
        let find_cell = |column: &StagedColumn| Ok(row.cell(column.feature).cloned());
        let index = self.push_empty_row();
        let result = self.set_cells(index, find_cell, schema);
        self.remove_if_failed(index, result)
    }

    /// Removes the last row after an error, because it would shift the rows after it.
    fn remove_if_failed(
        &mut self,
        row: usize,
        result: Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        if result.is_err() {
            self.truncate(row);
        }
        result
    }

    fn truncate(&mut self, row_count: usize) {
        self.times.truncate(row_count);
        self.fixed_bytes.truncate(row_count * self.layout.row_bytes());
        self.cell_states.truncate(row_count * self.layout.columns().len());
    }

    /// Fills a row from a record that was stored with `schema`. If the record is malformed, the row
    /// must be [unavailable](Self::set_unavailable).
    pub fn set_record(
        &mut self,
        row: usize,
        record: &RecordView<'_>,
        schema: &RowSchema,
    ) -> Result<(), DecodeError> {
        if record.kind().is_tombstone() {
            self.set_absent(row);
            return Ok(());
        }
        let cells = record.cells(schema)?;
        let is_plain = record.extra_versions() == 0
            && schema.version() == self.layout.schema().version()
            && !self.layout.has_regional_values();
        if !is_plain {
            return self.set_record_cells(row, &cells, schema);
        }
        if !record.is_all_values() {
            let states = self.read_states(&cells)?;
            if states.iter().all(|state| *state == CellState::NotSet) {
                self.set_absent(row);
                return Ok(());
            }
            self.set_states(row, &states);
        }
        let start = row * self.layout.row_bytes();
        let record_fixed_area = &record.bytes()[record.fixed_area_offset()..];
        for run in self.layout.runs() {
            self.fixed_bytes[start + run.row_range.start..start + run.row_range.end]
                .copy_from_slice(&record_fixed_area[run.record_range.clone()]);
        }
        if !self.layout.has_only_runs() {
            let layout = Arc::clone(&self.layout);
            for column in layout.columns().iter().filter(|column| column.is_variable()) {
                if cells.state(column.feature)? == CellState::Value {
                    self.write_value(start, column, cells.bytes(column.feature)?);
                }
            }
        }
        self.times[row] = record.version().event_time;
        Ok(())
    }

    fn read_states(&self, cells: &RecordCells<'_>) -> Result<RowStates, DecodeError> {
        self.layout.columns().iter().map(|column| cells.state(column.feature)).collect()
    }

    /// Sets the states of a row whose cells counted as values so far.
    fn set_states(&mut self, row: usize, states: &[CellState]) {
        if is_incomplete(states) {
            self.states_of_mut(row).copy_from_slice(states);
        }
    }

    fn add_exceptional_row(&mut self, row: usize, exception: ExceptionalRow) {
        // A malformed record may have left some values.
        self.clear_row(row);
        self.exceptional_rows.push((to_row_number(row), exception));
    }

    /// Removes the values of an ordinary row, so that it can be filled again.
    pub fn clear_row(&mut self, row: usize) {
        self.times[row] = EventTime::default();
        let row_bytes = self.layout.row_bytes();
        self.fixed_bytes[row * row_bytes..(row + 1) * row_bytes].fill(0);
        if !self.cell_states.is_empty() {
            self.states_of_mut(row).fill(CellState::Value);
        }
    }

    fn push_empty_row(&mut self) -> usize {
        let row = self.times.len();
        self.times.push(EventTime::default());
        self.fixed_bytes.resize(self.times.len() * self.layout.row_bytes(), 0);
        if !self.cell_states.is_empty() {
            self.states_of_mut(row).fill(CellState::Value);
        }
        row
    }

    fn write_value(&mut self, row_start: usize, column: &StagedColumn, bytes: &[u8]) {
        let offset = row_start + column.offset;
        if !column.is_variable() {
            self.fixed_bytes[offset..offset + column.width].copy_from_slice(bytes);
            return;
        }
        if self.variable_bytes.len() + bytes.len() > MESSAGE_BYTES {
            self.is_truncated = true;
            return;
        }
        let encode = |position: usize| {
            u32::try_from(position).expect("the variable bytes are limited to 64 MiB").to_le_bytes()
        };
        let start = encode(self.variable_bytes.len());
        self.variable_bytes.extend_from_slice(bytes);
        let end = encode(self.variable_bytes.len());
        self.fixed_bytes[offset..offset + VARIABLE_RANGE_BYTES / 2].copy_from_slice(&start);
        self.fixed_bytes[offset + VARIABLE_RANGE_BYTES / 2..offset + VARIABLE_RANGE_BYTES]
            .copy_from_slice(&end);
    }
}

/// The states of one row's cells.
type RowStates = SmallVec<CellState, 64>;

fn is_incomplete(states: &[CellState]) -> bool {
    states.iter().any(|state| *state != CellState::Value)
}

fn to_row_number(index: usize) -> u32 {
    u32::try_from(index).expect("rows of a lookup are limited")
}

#[cfg(test)]
mod tests;
