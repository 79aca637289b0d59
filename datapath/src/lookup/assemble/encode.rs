//! Encodes the columns of a response. Their values are written once, at their place in the
//! message: the lengths of all columns are known before their values are copied.

use super::{
    LookupOptions, ResolvedView,
    statuses::{ArrayIndexes, ResponseArrays, ValueCounts, ValueStatus},
};
use crate::{
    error::ApiError,
    lookup::{
        FRAME_HEADER_BYTES,
        plan::{MatrixLayout, response_too_large_error},
        select::{FeatureSelection, SelectedColumn, SelectedView, ValueEncoding, value_field},
        staging::StagedColumn,
    },
};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, uint32};
use proto::{limits::MESSAGE_BYTES, types::ScalarType, value};
use smallvec::SmallVec;

/// Fields of `LookupResponse` and `Column`.
const COLUMNS_FIELD: u32 = 1;
const MATRIX_FIELD: u32 = 12;
const STATUSES_FIELD: u32 = 5;
const TIMES_FIELD: u32 = 6;
const ENDS_FIELD: u32 = 15;
/// The encoded field `shared` with the value `true`.
const SHARED: [u8; 3] = [0x88, 0x01, 0x01];
/// The size of a column's fields besides its head and its values, at most.
const SMALL_FIELDS_BYTES: usize = 24;
/// The space for the fields after the columns.
const OTHER_FIELDS_BYTES: usize = 1 << 10;
/// The number of rows that are copied together. A column reads one cache line of each, and these
/// stay in the L1 cache for the next columns.
const TILE_ROWS: usize = 64;

/// The columns of a response, and the arrays that they refer to.
#[derive(Debug)]
pub struct EncodedColumns {
    /// Space for the header of a gRPC message, and the encoded matrix and columns.
    pub bytes: Vec<u8>,
    pub arrays: ResponseArrays,
    pub value_counts: ValueCounts,
    pub first_unavailable: Option<UnavailableValue>,
}

/// The place of a value with the status `UNAVAILABLE`.
#[derive(Debug, Clone, Copy)]
pub struct UnavailableValue {
    /// Index into [`FeatureSelection::columns`].
    pub column: usize,
    pub row: usize,
}

/// Encodes the columns of `selection` from the rows of its views.
pub(super) fn encode_columns(
    selection: &FeatureSelection,
    views: &[ResolvedView<'_>],
    mut arrays: ResponseArrays,
    options: LookupOptions,
) -> Result<EncodedColumns, ApiError> {
    let mut bytes = Vec::with_capacity(estimate_bytes(selection, views));
    bytes.resize(FRAME_HEADER_BYTES, 0);
    // Where the values of each column begin that are copied from rows at the end.
    let mut offsets = vec![0; selection.columns.len()];
    let mut status_indexes = Vec::with_capacity(selection.columns.len());
    for (column, offset) in selection.columns.iter().zip(&mut offsets) {
        let encoder = ColumnEncoder::new(selection, column, views, options);
        status_indexes.push(encoder.encode(&mut bytes, offset, &mut arrays)?);
        if bytes.len() > MESSAGE_BYTES {
            return Err(response_too_large_error());
        }
    }
    for (view, selected) in views.iter().zip(&selection.views) {
        copy_rows(selected, view, &offsets, &mut bytes);
    }
    Ok(EncodedColumns::new(selection, views, bytes, &status_indexes, arrays))
}

/// Encodes the values as a matrix, and most columns of `selection` without values. The matrix is the
/// first field, so that a client finds it without decoding the others.
pub(super) fn encode_matrix(
    selection: &FeatureSelection,
    views: &[ResolvedView<'_>],
    layout: &MatrixLayout,
    mut arrays: ResponseArrays,
    options: LookupOptions,
) -> Result<EncodedColumns, ApiError> {
    let capacity = selection
        .columns
        .iter()
        .map(|column| column.encoding.head(true).len() + SMALL_FIELDS_BYTES)
        .sum::<usize>()
        + layout.byte_count()
        + OTHER_FIELDS_BYTES;
    let mut bytes = Vec::with_capacity(capacity);
    bytes.resize(FRAME_HEADER_BYTES, 0);
    put_packed(MATRIX_FIELD, layout.byte_count(), &mut bytes);
    let matrix = bytes.len()..bytes.len() + layout.byte_count();
    bytes.resize(matrix.end, 0);
    let mut status_indexes = Vec::with_capacity(selection.columns.len());
    for (column, in_matrix) in selection.columns.iter().zip(&layout.columns) {
        let encoder = ColumnEncoder::new(selection, column, views, options);
        status_indexes.push(if layout.needs_values(in_matrix, encoder.view) {
            encoder.encode_with_values(&mut bytes, &mut arrays)?
        } else {
            encoder.encode_without_values(&mut bytes, &mut arrays)?
        });
        if bytes.len() > MESSAGE_BYTES {
            return Err(response_too_large_error());
        }
    }
    layout.fill(&mut bytes[matrix], views, &status_indexes, &arrays.statuses);
    Ok(EncodedColumns::new(selection, views, bytes, &status_indexes, arrays))
}

impl EncodedColumns {
    /// `status_indexes` has the index of each column's statuses in `arrays`.
    fn new(
        selection: &FeatureSelection,
        views: &[ResolvedView<'_>],
        bytes: Vec<u8>,
        status_indexes: &[u32],
        arrays: ResponseArrays,
    ) -> Self {
        let columns = selection.columns.iter().zip(status_indexes).map(|(column, statuses)| {
            (column.view, views[column.view].row_count() as u64, *statuses)
        });
        let value_counts = ValueCounts::new(views.len(), columns, &arrays.statuses);
        let first_unavailable = match value_counts.total.with_status(ValueStatus::Unavailable) {
            0 => None,
            _ => find_unavailable(status_indexes, &arrays),
        };
        Self { bytes, arrays, value_counts, first_unavailable }
    }
}

fn find_unavailable(status_indexes: &[u32], arrays: &ResponseArrays) -> Option<UnavailableValue> {
    status_indexes.iter().enumerate().find_map(|(column, index)| {
        let statuses = &arrays.statuses[(*index as usize).checked_sub(1)?];
        let row = statuses.iter().position(|status| *status == ValueStatus::Unavailable as u8)?;
        Some(UnavailableValue { column, row })
    })
}

fn estimate_bytes(selection: &FeatureSelection, views: &[ResolvedView<'_>]) -> usize {
    let columns = selection.columns.iter().map(|column| {
        let width = selection.views[column.view].layout.columns()[column.column].width;
        let head = column.encoding.head(true).len();
        head + SMALL_FIELDS_BYTES + views[column.view].row_count() * width
    });
    let variable_bytes: usize = views.iter().map(|view| view.staged.variable_bytes().len()).sum();
    (columns.sum::<usize>() + variable_bytes + OTHER_FIELDS_BYTES).min(MESSAGE_BYTES)
}

/// Encodes one column.
struct ColumnEncoder<'a> {
    column: &'a SelectedColumn,
    staged: &'a StagedColumn,
    view: &'a ResolvedView<'a>,
    include_name: bool,
}

impl<'a> ColumnEncoder<'a> {
    fn new(
        selection: &'a FeatureSelection,
        column: &'a SelectedColumn,
        views: &'a [ResolvedView<'a>],
        options: LookupOptions,
    ) -> Self {
        Self {
            column,
            staged: &selection.views[column.view].layout.columns()[column.column],
            view: &views[column.view],
            include_name: options.include_names,
        }
    }

    fn array_indexes(&self) -> ArrayIndexes {
        let indexes = self.view.array_indexes.get(self.column.column);
        indexes.copied().unwrap_or_default()
    }

    /// Appends the column without its values. Returns the index of the column's statuses.
    fn encode_without_values(
        &self,
        out: &mut Vec<u8>,
        arrays: &mut ResponseArrays,
    ) -> Result<u32, ApiError> {
        let mut indexes = self.array_indexes();
        if matches!(self.column.encoding.values, ValueEncoding::Narrowed(_)) {
            self.narrow_values(&mut indexes, arrays)?;
        }
        self.put_column(out, indexes, 0, |_| ());
        Ok(indexes.statuses)
    }

    /// Appends the column and all its values at once. Returns the index of the column's statuses.
    fn encode_with_values(
        &self,
        out: &mut Vec<u8>,
        arrays: &mut ResponseArrays,
    ) -> Result<u32, ApiError> {
        let mut offset = 0;
        let statuses = self.encode(out, &mut offset, arrays)?;
        if matches!(self.column.encoding.values, ValueEncoding::Copied(_)) {
            let targets = out[offset..].chunks_exact_mut(self.staged.width);
            for (target, cell) in targets.zip(self.collect_cells()?) {
                target[..cell.len()].copy_from_slice(cell);
            }
        }
        Ok(statuses)
    }

    /// Appends the column. If its values are copied from rows later, `offset` becomes their place
    /// in `out`. Returns the index of the column's statuses.
    fn encode(
        &self,
        out: &mut Vec<u8>,
        offset: &mut usize,
        arrays: &mut ResponseArrays,
    ) -> Result<u32, ApiError> {
        let mut indexes = self.array_indexes();
        match self.column.encoding.values {
            ValueEncoding::Copied(field) => {
                let length = self.view.row_count() * self.staged.width;
                self.put_column(out, indexes, length, |out| {
                    put_packed(field, length, out);
                    out.resize(out.len() + length, 0);
                });
                let end = if self.view.is_shared { SHARED.len() } else { 0 };
                *offset = out.len() - end - length;
            }
            ValueEncoding::Narrowed(field) => {
                let values = self.narrow_values(&mut indexes, arrays)?;
                self.put_column(out, indexes, values.len(), |out| {
                    put_packed(field, values.len(), out);
                    out.extend_from_slice(&values);
                });
            }
            ValueEncoding::Separate(field) => {
                let cells = self.collect_cells()?;
                let length = cells.iter().map(|cell| cell.len() + 2).sum();
                self.put_column(out, indexes, length, |out| {
                    cells.iter().for_each(|cell| put_bytes(field, cell, out));
                    if self.include_name {
                        out.extend_from_slice(&self.column.encoding.categories);
                    }
                });
            }
            ValueEncoding::Lists(scalar) => {
                let cells = self.collect_cells()?;
                let mut values = Vec::new();
                let ends = encode_list_items(scalar, &cells, &mut values)?;
                self.put_column(out, indexes, values.len() + ends.len(), |out| {
                    out.extend_from_slice(&values);
                    uint32::encode_packed(ENDS_FIELD, &ends, out);
                });
            }
        }
        Ok(indexes.statuses)
    }

    /// Appends the column, whose values have about `value_bytes`.
    fn put_column(
        &self,
        out: &mut Vec<u8>,
        indexes: ArrayIndexes,
        value_bytes: usize,
        put_values: impl FnOnce(&mut Vec<u8>),
    ) {
        let head = self.column.encoding.head(self.include_name);
        let expected_length = head.len() + value_bytes;
        put_message(COLUMNS_FIELD, expected_length, out, |out| {
            out.extend_from_slice(head);
            for (field, index) in [(STATUSES_FIELD, indexes.statuses), (TIMES_FIELD, indexes.times)]
            {
                if index > 0 {
                    uint32::encode(field, &index, out);
                }
            }
            put_values(out);
            if self.view.is_shared {
                out.extend_from_slice(&SHARED);
            }
        });
    }

    /// Returns the value of each row; empty for rows without one.
    fn collect_cells(&self) -> Result<Vec<&[u8]>, ApiError> {
        let value_of = |row: &u32| self.view.staged.value(*row as usize, self.staged);
        let cells: Option<_> = self.view.staged_rows.iter().map(value_of).collect();
        cells.ok_or_else(|| ApiError::internal("the range of a staged value is invalid"))
    }

    /// Converts the values to the type that the service had when it was created. A feature can be
    /// widened later, and a model that reads the service still gets the type that it was trained
    /// with. A value that does not fit becomes unavailable.
    fn narrow_values(
        &self,
        indexes: &mut ArrayIndexes,
        arrays: &mut ResponseArrays,
    ) -> Result<Vec<u8>, ApiError> {
        let mut values = Vec::with_capacity(self.view.row_count() * 4);
        let mut misfits = Vec::new();
        for (row, cell) in self.collect_cells()?.into_iter().enumerate() {
            let wide = cell.first_chunk().copied().unwrap_or_default();
            let narrow = value::narrow(self.column.ty, wide);
            if narrow.is_none() {
                misfits.push(row);
            }
            values.extend(narrow.unwrap_or_default());
        }
        if !misfits.is_empty() {
            indexes.statuses =
                arrays.add_unavailable(indexes.statuses, self.view.row_count(), &misfits);
        }
        Ok(values)
    }
}

/// Appends the items of all lists, and returns the end of each list.
fn encode_list_items(
    scalar: ScalarType,
    cells: &[&[u8]],
    out: &mut Vec<u8>,
) -> Result<Vec<u32>, ApiError> {
    let field = value_field(scalar);
    if let Some(width) = scalar.width() {
        put_packed(field, cells.iter().map(|cell| cell.len()).sum(), out);
        cells.iter().for_each(|cell| out.extend_from_slice(cell));
        return Ok(count_items(cells.iter().map(|cell| cell.len() / width)));
    }
    let mut item_counts = Vec::with_capacity(cells.len());
    for cell in cells {
        let items = match cell {
            [] => Vec::new(),
            _ => value::list_items(scalar, cell)
                .map_err(|error| ApiError::internal(error.to_string()))?,
        };
        items.iter().for_each(|item| put_bytes(field, item, out));
        item_counts.push(items.len());
    }
    Ok(count_items(item_counts.into_iter()))
}

/// Returns the number of items up to the end of each list.
fn count_items(list_lengths: impl Iterator<Item = usize>) -> Vec<u32> {
    let add_length = |item_count: &mut usize, length| {
        *item_count += length;
        Some(u32::try_from(*item_count).expect("a cell is limited to 256 KiB"))
    };
    list_lengths.scan(0, add_length).collect()
}

/// Appends a nested message. `expected_length` determines the space for its length; if that does
/// not fit, the message moves.
fn put_message(
    field: u32,
    expected_length: usize,
    out: &mut Vec<u8>,
    put_fields: impl FnOnce(&mut Vec<u8>),
) {
    encode_key(field, WireType::LengthDelimited, out);
    let start = out.len();
    let reserved = encoded_len_varint(expected_length as u64);
    out.resize(start + reserved, 0);
    put_fields(out);
    let length = (out.len() - start - reserved) as u64;
    let needed = encoded_len_varint(length);
    if needed != reserved {
        out.splice(start..start + reserved, std::iter::repeat_n(0, needed));
    }
    encode_varint(length, &mut &mut out[start..start + needed]);
}

/// Appends the start of a packed field, whose values follow. A field without values is omitted.
fn put_packed(field: u32, length: usize, out: &mut Vec<u8>) {
    if length > 0 {
        encode_key(field, WireType::LengthDelimited, out);
        encode_varint(length as u64, out);
    }
}

fn put_bytes(field: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Copies values of fixed width from the rows of a view to their columns, which begin at `offsets`
/// in `out`.
fn copy_rows(selected: &SelectedView, view: &ResolvedView<'_>, offsets: &[usize], out: &mut [u8]) {
    let row_bytes = selected.layout.row_bytes();
    for (tile_index, staged_rows) in view.staged_rows.chunks(TILE_ROWS).enumerate() {
        let first_row = tile_index * TILE_ROWS;
        if staged_rows.is_sorted_by(|row, next| row + 1 == *next) {
            // With rows of equal length, the compiler checks the bounds once for each column.
            let start = staged_rows[0] as usize * row_bytes;
            let tile = &view.staged.fixed_bytes()[start..][..staged_rows.len() * row_bytes];
            copy_tile(selected, &tile.chunks_exact(row_bytes), first_row, offsets, out);
        } else {
            let rows: SmallVec<_, TILE_ROWS> =
                staged_rows.iter().map(|row| view.staged.row(*row as usize)).collect();
            copy_tile(selected, &rows.iter().copied(), first_row, offsets, out);
        }
    }
}

/// Copies the staged `rows` to the rows of the response from `first_row` on.
fn copy_tile<'a>(
    selected: &SelectedView,
    rows: &(impl Iterator<Item = &'a [u8]> + Clone),
    first_row: usize,
    offsets: &[usize],
    out: &mut [u8],
) {
    for column in &selected.copied_columns {
        let values = &mut out[offsets[column.index] + first_row * column.width..];
        match column.width {
            8 => copy_cells::<8>(rows.clone(), column.row_offset, values),
            4 => copy_cells::<4>(rows.clone(), column.row_offset, values),
            1 => copy_cells::<1>(rows.clone(), column.row_offset, values),
            width => {
                for (value, row) in values.chunks_exact_mut(width).zip(rows.clone()) {
                    value.copy_from_slice(&row[column.row_offset..][..width]);
                }
            }
        }
    }
}

fn copy_cells<'a, const WIDTH: usize>(
    rows: impl Iterator<Item = &'a [u8]>,
    offset: usize,
    values: &mut [u8],
) {
    for (value, row) in values.as_chunks_mut::<WIDTH>().0.iter_mut().zip(rows) {
        *value = *row[offset..].first_chunk().expect("a column lies within its row");
    }
}
