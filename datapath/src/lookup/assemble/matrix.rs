//! The matrix of a response: the values of all rows as numbers of one type, as models take them.
//!
//! The plan step determines the layout. So a request whose features are not numbers, or whose matrix
//! is too large, is refused before rows are read. The assemble step fills the matrix straight from
//! the staged rows.

use super::{ResolvedView, has_value};
use crate::lookup::plan::{MatrixColumn, MatrixLayout, NumberFormat, NumberType};
use bytes::Bytes;
use half::f16;
use proto::codec::array_at;
use std::{hint::select_unpredictable, ops::Range};

/// The number of rows that are filled together. They stay in the L1 cache while one column after
/// the other is written.
const TILE_ROWS: usize = 32;

impl MatrixLayout {
    /// Whether the response must contain the values of a column beside their numbers in the matrix.
    pub(super) fn needs_values(&self, column: &MatrixColumn, view: &ResolvedView<'_>) -> bool {
        if !self.includes_exact_values {
            return false;
        }
        let exact_limit = match self.number_type {
            NumberType::Float32 => 1_u64 << f32::MANTISSA_DIGITS,
            NumberType::Float64 => 1 << f64::MANTISSA_DIGITS,
        };
        let mut rows = view.staged.fixed_bytes().chunks_exact(view.staged.layout().row_bytes());
        let offset = column.staged.offset;
        match column.format {
            _ if column.staged.is_variable() => true,
            NumberFormat::Timestamp | NumberFormat::Category(_) => true,
            NumberFormat::Int32 => rows.any(|row| {
                u64::from(i32::from_le_bytes(array_at(row, offset)).unsigned_abs()) >= exact_limit
            }),
            NumberFormat::Int64 => rows
                .any(|row| i64::from_le_bytes(array_at(row, offset)).unsigned_abs() >= exact_limit),
            NumberFormat::Bool
            | NumberFormat::Int8
            | NumberFormat::Float16
            | NumberFormat::Float32
            | NumberFormat::Float64
            | NumberFormat::Float64AsFloat32 => false,
        }
    }

    /// Fills `matrix`, which has [`Self::byte_count`] bytes. `status_indexes` has a 1-based index
    /// into `statuses` for each column; 0 means that the column has no missing values.
    pub(super) fn fill(
        &self,
        matrix: &mut [u8],
        views: &[ResolvedView<'_>],
        status_indexes: &[u32],
        statuses: &[Bytes],
    ) {
        let mut shared = ColumnSources::default();
        let mut per_row = ColumnSources::default();
        for (column, index) in self.columns.iter().zip(status_indexes) {
            let view = &views[column.view];
            let statuses = index.checked_sub(1).map(|index| &*statuses[index as usize]);
            let sources = if view.is_shared { &mut shared } else { &mut per_row };
            sources.add(column, view, statuses);
        }
        match self.number_type {
            NumberType::Float32 => {
                fill_matrix::<f32>(matrix.as_chunks_mut().0, self.row_length, &shared, &per_row);
            }
            NumberType::Float64 => {
                fill_matrix::<f64>(matrix.as_chunks_mut().0, self.row_length, &shared, &per_row);
            }
        }
    }
}

/// Where the numbers of some columns come from.
#[derive(Default)]
struct ColumnSources<'a> {
    runs: Vec<NumberRun<'a>>,
    /// The elements and the statuses of each column that may lack values.
    statuses: Vec<(Range<usize>, &'a [u8])>,
}

/// Numbers of one format that are adjacent both in a staged row and in the matrix. They belong to
/// one column, or to several that are converted in one loop.
struct NumberRun<'a> {
    /// The first of the columns.
    column: &'a MatrixColumn,
    view: &'a ResolvedView<'a>,
    /// The indexes of the numbers in each row of the matrix.
    elements: Range<usize>,
    /// Where the numbers end in a staged row.
    staged_end: usize,
}

impl<'a> ColumnSources<'a> {
    fn add(
        &mut self,
        column: &'a MatrixColumn,
        view: &'a ResolvedView<'a>,
        statuses: Option<&'a [u8]>,
    ) {
        let elements = column.element_range.clone();
        let staged_end = column.staged.offset + column.staged.width;
        self.statuses.extend(statuses.map(|statuses| (elements.clone(), statuses)));
        match self.runs.last_mut().filter(|run| run.is_continued_by(column)) {
            Some(run) => {
                run.elements.end = elements.end;
                run.staged_end = staged_end;
            }
            None => self.runs.push(NumberRun { column, view, elements, staged_end }),
        }
    }

    /// Fills its columns in `tile`, which holds some rows of the matrix from `first_row` on.
    fn fill<N: MatrixNumber>(&self, tile: &mut [N::Bytes], row_length: usize, first_row: usize) {
        for run in &self.runs {
            run.fill::<N>(tile, row_length, first_row);
        }
        for (elements, statuses) in &self.statuses {
            for (row, status) in tile.chunks_exact_mut(row_length).zip(&statuses[first_row..]) {
                let is_missing = !has_value(*status);
                match &mut row[elements.clone()] {
                    [number] => *number = select_unpredictable(is_missing, N::MISSING, *number),
                    numbers if is_missing => numbers.fill(N::MISSING),
                    _ => {}
                }
            }
        }
    }
}

/// A type of the numbers in a matrix.
trait MatrixNumber {
    /// The little-endian bytes of a number.
    type Bytes: Copy;
    const MISSING: Self::Bytes;

    /// Rounds to the nearest number.
    fn from_integer(integer: i64) -> Self::Bytes;

    /// Rounds to the nearest number.
    fn from_float(float: f64) -> Self::Bytes;
}

impl MatrixNumber for f32 {
    type Bytes = [u8; 4];
    const MISSING: [u8; 4] = Self::NAN.to_le_bytes();

    fn from_integer(integer: i64) -> [u8; 4] {
        (integer as Self).to_le_bytes()
    }

    fn from_float(float: f64) -> [u8; 4] {
        (float as Self).to_le_bytes()
    }
}

impl MatrixNumber for f64 {
    type Bytes = [u8; 8];
    const MISSING: [u8; 8] = Self::NAN.to_le_bytes();

    fn from_integer(integer: i64) -> [u8; 8] {
        (integer as Self).to_le_bytes()
    }

    fn from_float(float: f64) -> [u8; 8] {
        float.to_le_bytes()
    }
}

/// Converts the shared columns once, copies them to all rows, and adds the other columns.
fn fill_matrix<N: MatrixNumber>(
    matrix: &mut [N::Bytes],
    row_length: usize,
    shared: &ColumnSources<'_>,
    per_row: &ColumnSources<'_>,
) {
    let mut shared_row = vec![N::MISSING; row_length];
    shared.fill::<N>(&mut shared_row, row_length, 0);
    for (index, tile) in matrix.chunks_mut(TILE_ROWS * row_length).enumerate() {
        for row in tile.chunks_exact_mut(row_length) {
            row.copy_from_slice(&shared_row);
        }
        per_row.fill::<N>(tile, row_length, index * TILE_ROWS);
    }
}

impl NumberRun<'_> {
    fn is_continued_by(&self, column: &MatrixColumn) -> bool {
        !self.column.staged.is_variable()
            && !column.staged.is_variable()
            && (column.view, &column.format) == (self.column.view, &self.column.format)
            && column.staged.offset == self.staged_end
            && column.element_range.start == self.elements.end
    }

    fn fill<N: MatrixNumber>(&self, tile: &mut [N::Bytes], row_length: usize, first_row: usize) {
        let staged_rows = self.view.staged_rows[first_row..].iter().map(|row| *row as usize);
        let rows = tile.chunks_exact_mut(row_length).zip(staged_rows);
        match &self.column.format {
            NumberFormat::Bool => self.convert::<_, N>(rows, |[byte]| N::from_integer(byte.into())),
            NumberFormat::Int8 => {
                self.convert::<_, N>(rows, |bytes| {
                    N::from_integer(i8::from_le_bytes(bytes).into())
                });
            }
            NumberFormat::Int32 => {
                self.convert::<_, N>(rows, |bytes| {
                    N::from_integer(i32::from_le_bytes(bytes).into())
                });
            }
            NumberFormat::Int64 => {
                self.convert::<_, N>(rows, |bytes| N::from_integer(i64::from_le_bytes(bytes)));
            }
            NumberFormat::Float16 => {
                self.convert::<_, N>(rows, |bytes| {
                    N::from_float(f16::from_le_bytes(bytes).to_f64())
                });
            }
            NumberFormat::Float32 => {
                self.convert::<_, N>(rows, |bytes| N::from_float(f32::from_le_bytes(bytes).into()));
            }
            NumberFormat::Float64 => {
                self.convert::<_, N>(rows, |bytes| N::from_float(f64::from_le_bytes(bytes)));
            }
            NumberFormat::Float64AsFloat32 => self.convert::<_, N>(rows, |bytes| {
                N::from_float((f64::from_le_bytes(bytes) as f32).into())
            }),
            NumberFormat::Timestamp => self.convert::<_, N>(rows, |bytes| {
                N::from_float(i64::from_le_bytes(bytes) as f64 / 1e6)
            }),
            NumberFormat::Category(codes) => {
                for (row, staged_row) in rows {
                    let text = self.view.staged.value(staged_row, &self.column.staged);
                    let code = text.and_then(|text| codes.get(text));
                    row[self.elements.start] =
                        code.map_or(N::MISSING, |code| N::from_integer(*code));
                }
            }
        }
    }

    /// Converts staged numbers of `WIDTH` bytes. Each row of the matrix comes with the index of its
    /// staged row.
    fn convert<'m, const WIDTH: usize, N: MatrixNumber<Bytes: 'm>>(
        &self,
        rows: impl Iterator<Item = (&'m mut [N::Bytes], usize)>,
        convert: impl Fn([u8; WIDTH]) -> N::Bytes,
    ) {
        let staged = self.view.staged;
        let column = &self.column.staged;
        let elements = self.elements.clone();
        if column.is_variable() {
            for (row, staged_row) in rows {
                let (items, _) = staged.value(staged_row, column).unwrap_or_default().as_chunks();
                let mut items = items.iter().map(|item| convert(*item));
                row[elements.clone()].fill_with(|| items.next().unwrap_or(N::MISSING));
            }
            return;
        }
        let bytes = staged.fixed_bytes().get(column.offset..).unwrap_or_default();
        let row_bytes = staged.layout().row_bytes();
        if elements.len() == 1 {
            for (row, staged_row) in rows {
                row[elements.start] = convert(array_at(bytes, staged_row * row_bytes));
            }
            return;
        }
        for (row, staged_row) in rows {
            let (values, _) = bytes[staged_row * row_bytes..].as_chunks();
            for (number, value) in row[elements.clone()].iter_mut().zip(values) {
                *number = convert(*value);
            }
        }
    }
}
