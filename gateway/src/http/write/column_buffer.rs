//! The buffer for the values of one feature, and its conversion to a protobuf column.

use bytes::Bytes;
use datapath::{error::ApiError, lookup::type_number};
use proto::{
    types::{ElementType, FeatureType, ScalarType},
    value::list_items,
};
use wire::packed;

/// The values of a column by row. A row without a value has zeros or an empty slice.
#[derive(Debug, Clone)]
pub enum ColumnBuffer {
    /// Concatenated values of fixed width.
    Fixed(Vec<u8>),
    /// Values of variable length.
    Variable(Vec<Bytes>),
}

impl ColumnBuffer {
    /// Creates a column with `row_count` empty values of type `ty`.
    pub fn new(ty: FeatureType, row_count: usize) -> Self {
        match ty.width() {
            None => Self::Variable(vec![Bytes::new(); row_count]),
            Some(width) => Self::Fixed(vec![0; row_count * width]),
        }
    }

    /// Sets the value of `row`, or clears it if `bytes` is empty.
    pub fn set(&mut self, row: usize, width: usize, bytes: &[u8]) {
        match self {
            Self::Fixed(values) => {
                let value = &mut values[row * width..(row + 1) * width];
                if bytes.is_empty() {
                    value.fill(0);
                } else {
                    value.copy_from_slice(bytes);
                }
            }
            Self::Variable(cells) => cells[row] = Bytes::copy_from_slice(bytes),
        }
    }

    /// Converts the buffer to a protobuf column without name, statuses and times.
    pub fn into_column(self, ty: FeatureType) -> Result<packed::Column, ApiError> {
        let mut column = packed::Column { r#type: type_number(ty), ..Default::default() };
        match (self, ty) {
            (Self::Fixed(values), FeatureType::Scalar(scalar)) => {
                set_numbers(&mut column, scalar, values.into());
            }
            (Self::Fixed(values), FeatureType::Vector(element, dimension)) => {
                column.dimension = dimension;
                let values = Bytes::from(values);
                match element {
                    ElementType::Float32 => set_numbers(&mut column, ScalarType::Float32, values),
                    ElementType::Float16 | ElementType::Int8 => column.raw = values,
                }
            }
            (Self::Variable(cells), FeatureType::Scalar(ScalarType::String)) => {
                column.strings = cells;
            }
            (Self::Variable(cells), FeatureType::Scalar(_)) => column.blobs = cells,
            (Self::Variable(cells), FeatureType::List(scalar)) => {
                set_lists(&mut column, scalar, &cells)?;
            }
            (Self::Fixed(_), FeatureType::List(_))
            | (Self::Variable(_), FeatureType::Vector(..)) => {
                return Err(ApiError::internal("a column's buffer does not match its type"));
            }
        }
        Ok(column)
    }
}

fn set_numbers(column: &mut packed::Column, scalar: ScalarType, values: Bytes) {
    if values.is_empty() {
        return;
    }
    let field = match scalar {
        ScalarType::Bool => &mut column.bools,
        ScalarType::Int32 => &mut column.i32,
        ScalarType::Int64 | ScalarType::Timestamp => &mut column.i64,
        ScalarType::Float32 => &mut column.f32,
        ScalarType::Float64 => &mut column.f64,
        ScalarType::String => &mut column.strings,
        ScalarType::Bytes => &mut column.blobs,
    };
    *field = vec![values];
}

fn set_lists(
    column: &mut packed::Column,
    scalar: ScalarType,
    cells: &[Bytes],
) -> Result<(), ApiError> {
    column.list = true;
    let mut items: u32 = 0;
    let mut joined = Vec::new();
    let mut pieces = Vec::new();
    for cell in cells {
        let cell_items = if cell.is_empty() {
            Vec::new()
        } else {
            list_items(scalar, cell).map_err(|error| ApiError::internal(error.to_string()))?
        };
        items += u32::try_from(cell_items.len()).expect("a cell is limited to 256 KiB");
        column.ends.push(items);
        match scalar {
            ScalarType::String | ScalarType::Bytes => {
                pieces.extend(cell_items.iter().map(|item| cell.slice_ref(item)));
            }
            _ => joined.extend_from_slice(cell),
        }
    }
    match scalar {
        ScalarType::String => column.strings = pieces,
        ScalarType::Bytes => column.blobs = pieces,
        _ => set_numbers(column, scalar, joined.into()),
    }
    Ok(())
}
