//! The matrix of a response: the values of all rows as numbers of one type, as models take them.
//!
//! The plan step determines the layout. So a request whose features are not numbers, or whose matrix
//! is too large, is refused before rows are read. The assemble step fills the matrix straight from
//! the staged rows.

use super::{encode::ResolvedView, has_value};
use crate::{
    error::ApiError,
    lookup::select::{FeatureSelection, SelectedColumn},
};
use bytes::Bytes;
use half::f16;
use proto::{
    limits::VALUES_PER_LOOKUP,
    reason::ErrorReason,
    types::{ElementType, FeatureType, ScalarType},
};
use std::ops::Range;
use wire::packed;

/// The maximum number of features that an error names.
const MAX_NAMED_FEATURES: usize = 10;

/// The rows and columns of a matrix.
#[derive(Debug)]
pub struct MatrixLayout {
    number_type: NumberType,
    row_count: usize,
    /// The number of elements in each row.
    row_length: usize,
    /// The columns of the selection.
    columns: Vec<MatrixColumn>,
}

/// The type of the numbers in a matrix.
#[derive(Debug, Clone, Copy)]
enum NumberType {
    Float32,
    Float64,
}

/// A column of the selection, and where its numbers come from and go to.
#[derive(Debug)]
struct MatrixColumn {
    /// Index into [`FeatureSelection::views`].
    view: usize,
    /// The offset of the value in a staged row.
    staged_offset: usize,
    format: NumberFormat,
    /// The indexes of the column's numbers in each row of the matrix.
    element_range: Range<usize>,
}

/// How the numbers of a feature are stored.
#[derive(Debug, Clone, Copy)]
enum NumberFormat {
    Bool,
    Int8,
    Int32,
    Int64,
    Float16,
    Float32,
    Float64,
    /// Stored as float64, but the feature service was defined when the feature was float32.
    Float64AsFloat32,
}

impl MatrixColumn {
    /// Places a column at index `start` of the matrix. Returns `None` if its type is not numeric.
    fn new(selection: &FeatureSelection, column: &SelectedColumn, start: usize) -> Option<Self> {
        let staged = &selection.views[column.view].layout.columns()[column.column];
        let (format, length) = match staged.ty {
            FeatureType::Scalar(scalar) => {
                let format = match scalar {
                    ScalarType::Bool => NumberFormat::Bool,
                    ScalarType::Int32 => NumberFormat::Int32,
                    ScalarType::Int64 => NumberFormat::Int64,
                    ScalarType::Float32 => NumberFormat::Float32,
                    ScalarType::Float64 if column.ty != staged.ty => NumberFormat::Float64AsFloat32,
                    ScalarType::Float64 => NumberFormat::Float64,
                    // As float32, a timestamp would be accurate to only about two minutes.
                    ScalarType::Timestamp | ScalarType::String | ScalarType::Bytes => return None,
                };
                (format, 1)
            }
            FeatureType::Vector(element, dimension) => {
                let format = match element {
                    ElementType::Float32 => NumberFormat::Float32,
                    ElementType::Float16 => NumberFormat::Float16,
                    ElementType::Int8 => NumberFormat::Int8,
                };
                (format, dimension as usize)
            }
            FeatureType::List(_) => return None,
        };
        Some(Self {
            view: column.view,
            staged_offset: staged.offset,
            format,
            element_range: start..start + length,
        })
    }
}

impl MatrixLayout {
    /// Returns the layout of the matrix that a request asks for, or `None` if it asks for columns.
    pub fn for_request(
        request: &packed::LookupRequest,
        selection: &FeatureSelection,
        row_count: usize,
    ) -> Result<Option<Self>, ApiError> {
        let number_type = match request.matrix() {
            packed::MatrixType::NoMatrix => return Ok(None),
            packed::MatrixType::Float32 => NumberType::Float32,
            packed::MatrixType::Float64 => NumberType::Float64,
        };
        let mut columns = Vec::with_capacity(selection.columns.len());
        let mut row_length = 0;
        for column in &selection.columns {
            let column = MatrixColumn::new(selection, column, row_length)
                .ok_or_else(|| not_numeric_error(selection))?;
            row_length = column.element_range.end;
            columns.push(column);
        }
        // A request with only shared keys yields one row.
        let row_count = if request.rows.is_empty() {
            1
        } else {
            row_count
        };
        if row_count * row_length > VALUES_PER_LOOKUP {
            let message = format!(
                "a matrix has at most {VALUES_PER_LOOKUP} numbers, and {row_count} rows × {row_length} numbers are \
                 more; request fewer rows or features"
            );
            return Err(ApiError::for_field(
                ErrorReason::TooManyRows,
                "rows",
                message,
            ));
        }
        Ok(Some(Self {
            number_type,
            row_count,
            row_length,
            columns,
        }))
    }

    /// The size of the matrix in bytes.
    pub fn byte_count(&self) -> usize {
        let width = match self.number_type {
            NumberType::Float32 => size_of::<f32>(),
            NumberType::Float64 => size_of::<f64>(),
        };
        self.row_count * self.row_length * width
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
        let columns = self.columns.iter().zip(status_indexes);
        let sources = columns.map(|(column, index)| ColumnSource {
            column,
            view: &views[column.view],
            statuses: index
                .checked_sub(1)
                .map_or(&[], |index| &statuses[index as usize]),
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

fn not_numeric_error(selection: &FeatureSelection) -> ApiError {
    let columns = selection.columns.iter();
    let non_numeric = columns.filter(|column| MatrixColumn::new(selection, column, 0).is_none());
    let names: Vec<String> = non_numeric
        .clone()
        .take(MAX_NAMED_FEATURES)
        .map(|column| format!("{} ({})", column.label, column.ty))
        .collect();
    let message = format!(
        "a matrix has only numbers, and these features are not numeric: {}; leave them out, or request a response \
         with columns, which can have all types",
        names.join(", ")
    );
    let first = non_numeric.map(|column| column.label.to_string()).next();
    ApiError::for_field(ErrorReason::WrongType, first.unwrap_or_default(), message)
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
        match self.column.format {
            NumberFormat::Bool => {
                self.convert(numbers, row_length, |[byte]| N::from_integer(byte.into()));
            }
            NumberFormat::Int8 => self.convert(numbers, row_length, |bytes| {
                N::from_integer(i8::from_le_bytes(bytes).into())
            }),
            NumberFormat::Int32 => self.convert(numbers, row_length, |bytes| {
                N::from_integer(i32::from_le_bytes(bytes).into())
            }),
            NumberFormat::Int64 => self.convert(numbers, row_length, |bytes| {
                N::from_integer(i64::from_le_bytes(bytes))
            }),
            NumberFormat::Float16 => self.convert(numbers, row_length, |bytes| {
                N::from_float(f16::from_le_bytes(bytes).to_f64())
            }),
            NumberFormat::Float32 => self.convert(numbers, row_length, |bytes| {
                N::from_float(f32::from_le_bytes(bytes).into())
            }),
            NumberFormat::Float64 => self.convert(numbers, row_length, |bytes| {
                N::from_float(f64::from_le_bytes(bytes))
            }),
            NumberFormat::Float64AsFloat32 => self.convert(numbers, row_length, |bytes| {
                N::from_float((f64::from_le_bytes(bytes) as f32).into())
            }),
        }
        for (row, status) in self.statuses.iter().enumerate() {
            if !has_value(*status) {
                numbers[row * row_length..][..self.column.element_range.len()].fill(N::MISSING);
            }
        }
    }

    /// Converts staged numbers of `WIDTH` bytes. `numbers` starts at the column's first number in
    /// the first row.
    fn convert<const WIDTH: usize, T>(
        &self,
        numbers: &mut [T],
        row_length: usize,
        convert: impl Fn([u8; WIDTH]) -> T,
    ) {
        let length = self.column.element_range.len();
        for (rows, staging) in &self.view.rows_by_node {
            let staged_rows = staging
                .fixed_bytes()
                .chunks_exact(staging.layout().row_bytes());
            for (bytes, row) in staged_rows.zip(*rows) {
                let (values, _) = bytes[self.column.staged_offset..].as_chunks::<WIDTH>();
                let targets = &mut numbers[*row as usize * row_length..][..length];
                for (target, value) in targets.iter_mut().zip(values) {
                    *target = convert(*value);
                }
            }
        }
    }
}
