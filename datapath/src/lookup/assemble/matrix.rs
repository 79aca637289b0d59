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
        let mut rows = view.rows_by_node.iter().flat_map(|(_, staging)| {
            staging.fixed_bytes().chunks_exact(staging.layout().row_bytes())
        });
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
        let sources = self.columns.iter().zip(status_indexes).map(|(column, index)| ColumnSource {
            column,
            view: &views[column.view],
            statuses: index.checked_sub(1).map_or(&[], |index| &statuses[index as usize]),
        });
        match self.number_type {
            NumberType::Float32 => {
                fill_matrix::<f32>(matrix.as_chunks_mut().0, self.row_length, sources);
            }
            NumberType::Float64 => {
                fill_matrix::<f64>(matrix.as_chunks_mut().0, self.row_length, sources);
            }
        }
    }
}

/// The values of one column.
struct ColumnSource<'a> {
    column: &'a MatrixColumn,
    view: &'a ResolvedView<'a>,
    /// The statuses of the values; empty if all are present.
    statuses: &'a [u8],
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

/// Writes the shared columns to the first row, copies it to all others, and then writes the rest.
fn fill_matrix<'a, N: MatrixNumber>(
    matrix: &mut [N::Bytes],
    row_length: usize,
    sources: impl Iterator<Item = ColumnSource<'a>> + Clone,
) {
    if matrix.is_empty() {
        return;
    }
    for source in sources.clone().filter(|source| source.view.is_shared) {
        source.fill::<N>(matrix, row_length);
    }
    for start in (row_length..matrix.len()).step_by(row_length) {
        matrix.copy_within(..row_length, start);
    }
    for source in sources.filter(|source| !source.view.is_shared) {
        source.fill::<N>(matrix, row_length);
    }
}

impl ColumnSource<'_> {
    fn fill<N: MatrixNumber>(&self, matrix: &mut [N::Bytes], row_length: usize) {
        let numbers = &mut matrix[self.column.element_range.start..];
        match &self.column.format {
            NumberFormat::Bool => {
                self.convert::<_, N>(numbers, row_length, |[byte]| N::from_integer(byte.into()));
            }
            NumberFormat::Int8 => self.convert::<_, N>(numbers, row_length, |bytes| {
                N::from_integer(i8::from_le_bytes(bytes).into())
            }),
            NumberFormat::Int32 => self.convert::<_, N>(numbers, row_length, |bytes| {
                N::from_integer(i32::from_le_bytes(bytes).into())
            }),
            NumberFormat::Int64 => self.convert::<_, N>(numbers, row_length, |bytes| {
                N::from_integer(i64::from_le_bytes(bytes))
            }),
            NumberFormat::Float16 => self.convert::<_, N>(numbers, row_length, |bytes| {
                N::from_float(f16::from_le_bytes(bytes).to_f64())
            }),
            NumberFormat::Float32 => self.convert::<_, N>(numbers, row_length, |bytes| {
                N::from_float(f32::from_le_bytes(bytes).into())
            }),
            NumberFormat::Float64 => {
                self.convert::<_, N>(numbers, row_length, |bytes| {
                    N::from_float(f64::from_le_bytes(bytes))
                });
            }
            NumberFormat::Float64AsFloat32 => self.convert::<_, N>(numbers, row_length, |bytes| {
                N::from_float((f64::from_le_bytes(bytes) as f32).into())
            }),
            NumberFormat::Timestamp => self.convert::<_, N>(numbers, row_length, |bytes| {
                N::from_float(i64::from_le_bytes(bytes) as f64 / 1e6)
            }),
            NumberFormat::Category(codes) => {
                for (rows, staging) in &self.view.rows_by_node {
                    for (staged_row, row) in rows.iter().enumerate() {
                        let code = staging
                            .value(staged_row, &self.column.staged)
                            .and_then(|text| codes.get(text));
                        numbers[*row as usize * row_length] =
                            code.map_or(N::MISSING, |code| N::from_integer(*code));
                    }
                }
            }
        }
        for (row, status) in self.statuses.iter().enumerate() {
            if !has_value(*status) {
                numbers[row * row_length..][..self.column.element_range.len()].fill(N::MISSING);
            }
        }
    }

    /// Converts staged numbers of `WIDTH` bytes. `numbers` starts at the column's first number in
    /// the first row.
    fn convert<const WIDTH: usize, N: MatrixNumber>(
        &self,
        numbers: &mut [N::Bytes],
        row_length: usize,
        convert: impl Fn([u8; WIDTH]) -> N::Bytes,
    ) {
        let length = self.column.element_range.len();
        for (rows, staging) in &self.view.rows_by_node {
            if self.column.staged.is_variable() {
                for (staged_row, row) in rows.iter().enumerate() {
                    let (items, _) = staging
                        .value(staged_row, &self.column.staged)
                        .unwrap_or_default()
                        .as_chunks();
                    let mut items = items.iter().map(|item| convert(*item));
                    numbers[*row as usize * row_length..][..length]
                        .fill_with(|| items.next().unwrap_or(N::MISSING));
                }
                continue;
            }
            let staged_rows = staging.fixed_bytes().chunks_exact(staging.layout().row_bytes());
            for (bytes, row) in staged_rows.zip(*rows) {
                let (values, _) = bytes[self.column.staged.offset..].as_chunks::<WIDTH>();
                let targets = &mut numbers[*row as usize * row_length..][..length];
                for (target, value) in targets.iter_mut().zip(values) {
                    *target = convert(*value);
                }
            }
        }
    }
}
