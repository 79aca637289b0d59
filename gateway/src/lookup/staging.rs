//! Staged rows: the rows of one view on their way from a replica to the assemble step.
//!
//! A row whose columns all have values of one version consists of its bytes and its event time. Any
//! other row is an exception that lists the state of each column. Expiry, regional values and
//! defaults are left to the assemble step, which applies them with a single `now` for the whole
//! lookup.

mod codec;
mod copy;

use super::layout::{RowLayout, StagedColumn, VARIABLE_RANGE_BYTES};
use proto::{
    codec::DecodeError,
    limits::MESSAGE_BYTES,
    record::{CellState, RecordCells, RecordView},
    row::{Cell, CellValue, RegionalValue, Row},
    schema::{Combine, RowSchema},
    time::EventTime,
    value,
};
use smallvec::SmallVec;
use std::sync::Arc;

/// Rows of one view, in the order of the requested keys.
#[derive(Debug, Clone, PartialEq)]
pub struct StagedRows {
    layout: Arc<RowLayout>,
    times: Vec<EventTime>,
    fixed_bytes: Vec<u8>,
    variable_bytes: Vec<u8>,
    /// The rows that are absent or unavailable, or whose columns do not all have values of one
    /// version. With their indexes, in ascending order.
    exceptional_rows: Vec<(u32, ExceptionalRow)>,
    /// Values were omitted because they exceed the size of any response.
    is_truncated: bool,
}

/// A row that does not have values of one version in all columns.
#[derive(Debug, Clone, PartialEq)]
pub enum ExceptionalRow {
    /// The row does not exist.
    Absent,
    /// The row could not be read. It may exist.
    Unavailable,
    /// The state of each column of the layout.
    Cells(Vec<StagedCell>),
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
    Regional(SmallVec<[StagedRegionalValue; 2]>),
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
    #[must_use]
    pub fn with_capacity(layout: Arc<RowLayout>, row_count: usize) -> Self {
        let fixed_bytes = Vec::with_capacity(row_count * layout.row_bytes());
        Self {
            layout,
            times: Vec::with_capacity(row_count),
            fixed_bytes,
            variable_bytes: Vec::new(),
            exceptional_rows: Vec::new(),
            is_truncated: false,
        }
    }

    /// Creates rows that [`Self::set_record`], [`Self::set_absent`] and [`Self::set_unavailable`]
    /// fill in any order, each row once. After that, call [`Self::sort_exceptional_rows`].
    #[must_use]
    pub fn unfilled(layout: Arc<RowLayout>, row_count: usize) -> Self {
        Self {
            fixed_bytes: vec![0; row_count * layout.row_bytes()],
            times: vec![EventTime::default(); row_count],
            variable_bytes: Vec::new(),
            exceptional_rows: Vec::new(),
            is_truncated: false,
            layout,
        }
    }

    #[must_use]
    pub fn layout(&self) -> &Arc<RowLayout> {
        &self.layout
    }

    /// Returns the number of rows.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.times.len()
    }

    /// The event time of each row that is not an exception.
    #[must_use]
    pub fn times(&self) -> &[EventTime] {
        &self.times
    }

    /// The concatenated bytes of the rows, without values of variable length.
    #[must_use]
    pub fn fixed_bytes(&self) -> &[u8] {
        &self.fixed_bytes
    }

    /// The exceptional rows with their indexes, in ascending order.
    #[must_use]
    pub fn exceptional_rows(&self) -> &[(u32, ExceptionalRow)] {
        &self.exceptional_rows
    }

    /// The values of the variable-length columns of all rows.
    #[must_use]
    pub fn variable_bytes(&self) -> &[u8] {
        &self.variable_bytes
    }

    /// Returns the value of a column. It is zero or empty if the row has none. `None` if the staged
    /// bytes are malformed.
    #[must_use]
    pub fn value(&self, row: usize, column: &StagedColumn) -> Option<&[u8]> {
        if column.is_variable() {
            return self.variable_bytes.get(self.variable_range(row, column));
        }
        let start = row * self.layout.row_bytes() + column.offset;
        self.fixed_bytes.get(start..start + column.width)
    }

    /// Returns where the value of a variable-length column is in [`Self::variable_bytes`].
    #[must_use]
    fn variable_range(&self, row: usize, column: &StagedColumn) -> std::ops::Range<usize> {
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
    #[must_use]
    pub const fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    /// Keeps only the rows whose flag is `true`. The variable bytes stay as they are.
    ///
    /// # Panics
    /// If the number of flags differs from the number of rows.
    pub fn retain_rows(&mut self, flags: &[bool]) {
        assert_eq!(
            flags.len(),
            self.row_count(),
            "there must be one flag for each row"
        );
        let mut next_indexes = 0..;
        let new_index_by_row: Vec<Option<u32>> = flags
            .iter()
            .map(|is_retained| is_retained.then(|| next_indexes.next()).flatten())
            .collect();
        let row_bytes = self.layout.row_bytes();
        let mut retained_bytes = Vec::with_capacity(self.fixed_bytes.len());
        for (old_index, _) in new_index_by_row
            .iter()
            .enumerate()
            .filter(|(_, index)| index.is_some())
        {
            retained_bytes.extend_from_slice(
                &self.fixed_bytes[old_index * row_bytes..(old_index + 1) * row_bytes],
            );
        }
        self.fixed_bytes = retained_bytes;
        let mut remaining_flags = flags.iter();
        self.times.retain(|_| {
            *remaining_flags
                .next()
                .expect("there is one flag for each row")
        });
        self.exceptional_rows.retain_mut(|(row, _)| {
            let index = new_index_by_row[*row as usize];
            *row = index.unwrap_or(*row);
            index.is_some()
        });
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
        self.times.truncate(row);
        self.fixed_bytes.split_off(start)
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
        assert!(
            self.layout.has_only_runs(),
            "the layout has columns that runs do not fill"
        );
        assert_eq!(
            row.len(),
            self.layout.row_bytes(),
            "a row has the bytes of its layout"
        );
        self.fixed_bytes.extend_from_slice(row);
        self.times.push(time);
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
            self.times.truncate(row);
            self.fixed_bytes.truncate(row * self.layout.row_bytes());
        }
        result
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
        let is_plain = record.is_all_values()
            && record.extra_versions() == 0
            && schema.version() == self.layout.schema().version()
            && !self.layout.has_regional_values();
        if !is_plain {
            return self.set_record_cells(row, &cells, schema);
        }
        let start = row * self.layout.row_bytes();
        let record_fixed_area = &record.bytes()[record.fixed_area_offset()..];
        for run in self.layout.runs() {
            self.fixed_bytes[start + run.row_range.start..start + run.row_range.end]
                .copy_from_slice(&record_fixed_area[run.record_range.clone()]);
        }
        if !self.layout.has_only_runs() {
            let layout = Arc::clone(&self.layout);
            for column in layout
                .columns()
                .iter()
                .filter(|column| column.is_variable())
            {
                self.write_value(start, column, cells.bytes(column.feature)?);
            }
        }
        self.times[row] = record.version().event_time;
        Ok(())
    }

    fn set_record_cells(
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

    /// Fills a row from its cells. It is an exception unless all cells have values with the same
    /// event time.
    fn set_cells(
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
                Some(Cell::Regional(regional_values)) => {
                    StagedCell::Regional(stage_regional_values(&regional_values, column, schema)?)
                }
                Some(Cell::Latest {
                    version,
                    content: CellValue::Null,
                }) => StagedCell::Null(version.event_time),
                Some(Cell::Latest {
                    version,
                    content: CellValue::Value(bytes),
                }) => {
                    let widened_bytes = widen(&bytes, column, schema)?;
                    self.write_value(start, column, widened_bytes.as_deref().unwrap_or(&bytes));
                    StagedCell::Value(version.event_time)
                }
            };
            staged_cells.push(cell);
        }
        match find_common_time(&staged_cells) {
            Some(time) => self.times[row] = time,
            None => {
                let row = to_row_number(row);
                self.exceptional_rows
                    .push((row, ExceptionalRow::Cells(staged_cells)));
            }
        }
        Ok(())
    }

    fn add_exceptional_row(&mut self, row: usize, exception: ExceptionalRow) {
        // A malformed record may have left some values.
        let row_bytes = self.layout.row_bytes();
        self.fixed_bytes[row * row_bytes..(row + 1) * row_bytes].fill(0);
        self.exceptional_rows.push((to_row_number(row), exception));
    }

    fn push_empty_row(&mut self) -> usize {
        self.times.push(EventTime::default());
        self.fixed_bytes
            .resize(self.times.len() * self.layout.row_bytes(), 0);
        self.times.len() - 1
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
            u32::try_from(position)
                .expect("the variable bytes are limited to 64 MiB")
                .to_le_bytes()
        };
        let start = encode(self.variable_bytes.len());
        self.variable_bytes.extend_from_slice(bytes);
        let end = encode(self.variable_bytes.len());
        self.fixed_bytes[offset..offset + VARIABLE_RANGE_BYTES / 2].copy_from_slice(&start);
        self.fixed_bytes[offset + VARIABLE_RANGE_BYTES / 2..offset + VARIABLE_RANGE_BYTES]
            .copy_from_slice(&end);
    }
}

fn to_row_number(index: usize) -> u32 {
    u32::try_from(index).expect("rows of a lookup are limited")
}

/// Returns the event time of the cells if all are values with the same event time.
fn find_common_time(cells: &[StagedCell]) -> Option<EventTime> {
    let StagedCell::Value(first) = cells.first()? else {
        return None;
    };
    cells
        .iter()
        .all(|cell| *cell == StagedCell::Value(*first))
        .then_some(*first)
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
        return value::widen(stored_type, column.ty, bytes)
            .map(Some)
            .ok_or(malformed);
    }
    let fits = column.ty.width().is_none_or(|width| width == bytes.len());
    if fits {
        Ok(None)
    } else {
        Err(DecodeError {
            format: "cell",
            fault: "its length does not match its type",
        })
    }
}

fn stage_regional_values(
    values: &[RegionalValue],
    column: &StagedColumn,
    schema: &RowSchema,
) -> Result<SmallVec<[StagedRegionalValue; 2]>, DecodeError> {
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
                .ok_or(DecodeError {
                    format: "regional value",
                    fault: "its type cannot combine",
                })?
                .copy_from_slice(bytes);
            Ok(StagedRegionalValue {
                time,
                value: Some(value),
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{
        hlc::Hlc,
        id::{FeatureId, RegionId, SchemaVersion, ViewId},
        record::{RecordKind, encode},
        schema::Column,
        version::CellVersion,
    };

    #[test]
    fn malformed_record_does_not_shift_the_next_rows() {
        let columns = ["int64", "string"].map(|ty| Column::new(ty.parse().unwrap()));
        let schema = Arc::new(RowSchema::new(
            ViewId(1),
            SchemaVersion(1),
            columns.to_vec(),
        ));
        let layout = Arc::new(RowLayout::new(
            Arc::clone(&schema),
            [FeatureId(0), FeatureId(1)],
        ));
        let version = CellVersion {
            event_time: EventTime::saturating(5),
            write_time: Hlc(6),
            origin: RegionId(1),
        };
        let mut row = Row::default();
        let cell = |content: &'static [u8]| Cell::Latest {
            version,
            content: CellValue::Value(content.into()),
        };
        row.set(FeatureId(0), cell(&[7, 0, 0, 0, 0, 0, 0, 0]));
        row.set(FeatureId(1), cell(b"text"));
        let good = encode(&row, RecordKind::ImageAndDelta, b"key", &schema)
            .unwrap()
            .bytes;
        let mut malformed = good.clone();
        let end = RecordView::parse(&good).unwrap().fixed_area_offset() + 8;
        malformed[end..end + 4].copy_from_slice(&u32::MAX.to_le_bytes());

        let mut staging = StagedRows::with_capacity(layout, 2);
        let malformed_record = RecordView::parse(&malformed).unwrap();
        assert!(staging.push_record(&malformed_record, &schema).is_err());
        staging.push_unavailable();
        staging
            .push_record(&RecordView::parse(&good).unwrap(), &schema)
            .unwrap();
        let row_bytes = staging.layout().row_bytes();
        assert_eq!(
            (staging.row_count(), staging.fixed_bytes().len()),
            (2, 2 * row_bytes)
        );
        assert_eq!(staging.fixed_bytes()[row_bytes], 7);
    }
}
