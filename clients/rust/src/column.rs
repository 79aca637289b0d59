//! Converts typed values to the columns of a write, and the columns of a lookup's response to typed
//! values.

use bytes::{Bytes, BytesMut};
use half::f16;
use proto::{
    types::{ElementType, FeatureType, ScalarType},
    value::{TypeMismatchError, TypedValue},
};
use wire::v1;

/// The states of the cells in [`v1::Column::cells`].
const UNCHANGED: u8 = 0;
const SET: u8 = 1;
const NULL: u8 = 2;

/// One feature in a row that is to be written.
#[derive(Debug, Clone, PartialEq)]
pub enum CellInput {
    /// The row does not name the feature, so the feature keeps its value.
    Unchanged,
    /// The row sets the feature to null.
    Null,
    Value(TypedValue),
}

/// Collects the values of one feature over the rows of a write.
#[derive(Debug)]
pub struct ColumnBuilder {
    ty: FeatureType,
    column: v1::Column,
    cells: Vec<u8>,
    raw: BytesMut,
}

impl ColumnBuilder {
    /// Creates an empty column of the feature `name`.
    pub fn new(name: &str, ty: FeatureType) -> Self {
        let (element, list, dimension) = match ty {
            FeatureType::Scalar(scalar) => (wire_scalar(scalar), false, 0),
            FeatureType::List(scalar) => (wire_scalar(scalar), true, 0),
            FeatureType::Vector(element, dimension) => (wire_element(element), false, dimension),
        };
        let column = v1::Column {
            feature: name.to_owned(),
            r#type: element.into(),
            list,
            dimension,
            ..Default::default()
        };
        Self { ty, column, cells: Vec::new(), raw: BytesMut::new() }
    }

    /// Adds the cell of a row. A value of another type is refused and adds nothing.
    pub fn push(&mut self, cell: &CellInput) -> Result<(), TypeMismatchError> {
        match cell {
            CellInput::Value(value) => {
                self.push_value(value)?;
                self.cells.push(SET);
            }
            CellInput::Null => self.push_empty(NULL),
            CellInput::Unchanged => self.push_empty(UNCHANGED),
        }
        Ok(())
    }

    /// Whether no row sets the feature, so that the request can leave the column out.
    pub fn is_unchanged(&self) -> bool {
        self.cells.iter().all(|state| *state == UNCHANGED)
    }

    pub fn finish(mut self) -> v1::Column {
        if self.cells.iter().any(|state| *state != SET) {
            self.column.cells = self.cells.into();
        }
        self.column.raw = self.raw.freeze();
        self.column
    }

    fn push_value(&mut self, value: &TypedValue) -> Result<(), TypeMismatchError> {
        let ty = self.ty;
        let column = &mut self.column;
        let mismatch = || TypeMismatchError { expected: ty, given: value.kind() };
        match (ty, value) {
            (FeatureType::Scalar(scalar), value) => {
                push_scalar(column, scalar, value).ok_or_else(mismatch)
            }
            (FeatureType::List(scalar), TypedValue::List(items)) => {
                // Checks all elements first, so that a list with a wrong element adds none of the
                // others.
                let all_match = items.iter().all(|item| matches_scalar(scalar, item));
                all_match.then_some(()).ok_or_else(mismatch)?;
                items.iter().for_each(|item| {
                    push_scalar(column, scalar, item).expect("its type was just checked");
                });
                let previous_end = column.ends.last().copied().unwrap_or_default();
                column.ends.push(previous_end + element_count(items.len()));
                Ok(())
            }
            (FeatureType::Vector(element, dimension), value) => {
                push_vector(column, &mut self.raw, element, dimension, value).ok_or_else(mismatch)
            }
            (FeatureType::List(_), _) => Err(mismatch()),
        }
    }

    /// A cell without a value is stored as zero, or as an empty value if values have no fixed
    /// width.
    fn push_empty(&mut self, state: u8) {
        let column = &mut self.column;
        match self.ty {
            FeatureType::Scalar(scalar) => {
                push_scalar(column, scalar, &zero(scalar)).expect("a scalar's zero is of its type");
            }
            FeatureType::List(_) => {
                let previous_end = column.ends.last().copied().unwrap_or_default();
                column.ends.push(previous_end);
            }
            FeatureType::Vector(ElementType::Float32, dimension) => {
                column.f32.resize(column.f32.len() + dimension as usize, 0.0);
            }
            FeatureType::Vector(
                element @ (ElementType::Float16 | ElementType::Int8),
                dimension,
            ) => {
                let bytes = element.width() * dimension as usize;
                self.raw.resize(self.raw.len() + bytes, 0);
            }
        }
        self.cells.push(state);
    }
}

fn element_count(items: usize) -> u32 {
    u32::try_from(items).expect("a row's limit keeps lists below 2^32 elements")
}

fn push_scalar(column: &mut v1::Column, scalar: ScalarType, value: &TypedValue) -> Option<()> {
    match (scalar, value) {
        (ScalarType::Bool, TypedValue::Bool(value)) => column.bools.push(*value),
        (ScalarType::Int32, TypedValue::Int32(value)) => column.i32.push(*value),
        (ScalarType::Int64, TypedValue::Int64(value))
        | (ScalarType::Timestamp, TypedValue::Timestamp(value)) => {
            column.i64.push(*value);
        }
        (ScalarType::Float32, TypedValue::Float32(value)) => column.f32.push(*value),
        (ScalarType::Float64, TypedValue::Float64(value)) => column.f64.push(*value),
        (ScalarType::String, TypedValue::String(value)) => column.strings.push(value.clone()),
        (ScalarType::Bytes, TypedValue::Bytes(value)) => {
            column.blobs.push(Bytes::copy_from_slice(value));
        }
        _ => return None,
    }
    Some(())
}

fn push_vector(
    column: &mut v1::Column,
    raw: &mut BytesMut,
    element: ElementType,
    dimension: u32,
    value: &TypedValue,
) -> Option<()> {
    let dimension = dimension as usize;
    match (element, value) {
        (ElementType::Float32, TypedValue::Float32Vector(items)) if items.len() == dimension => {
            column.f32.extend(items);
        }
        (ElementType::Float16, TypedValue::Float16Vector(items)) if items.len() == dimension => {
            items.iter().for_each(|item| raw.extend_from_slice(&item.to_le_bytes()));
        }
        (ElementType::Int8, TypedValue::Int8Vector(items)) if items.len() == dimension => {
            items.iter().for_each(|item| raw.extend_from_slice(&item.to_le_bytes()));
        }
        _ => return None,
    }
    Some(())
}

fn matches_scalar(scalar: ScalarType, value: &TypedValue) -> bool {
    match scalar {
        ScalarType::Bool => matches!(value, TypedValue::Bool(_)),
        ScalarType::Int32 => matches!(value, TypedValue::Int32(_)),
        ScalarType::Int64 => matches!(value, TypedValue::Int64(_)),
        ScalarType::Float32 => matches!(value, TypedValue::Float32(_)),
        ScalarType::Float64 => matches!(value, TypedValue::Float64(_)),
        ScalarType::String => matches!(value, TypedValue::String(_)),
        ScalarType::Bytes => matches!(value, TypedValue::Bytes(_)),
        ScalarType::Timestamp => matches!(value, TypedValue::Timestamp(_)),
    }
}

fn zero(scalar: ScalarType) -> TypedValue {
    match scalar {
        ScalarType::Bool => TypedValue::Bool(false),
        ScalarType::Int32 => TypedValue::Int32(0),
        ScalarType::Int64 => TypedValue::Int64(0),
        ScalarType::Float32 => TypedValue::Float32(0.0),
        ScalarType::Float64 => TypedValue::Float64(0.0),
        ScalarType::String => TypedValue::String(String::new()),
        ScalarType::Bytes => TypedValue::Bytes(Vec::new()),
        ScalarType::Timestamp => TypedValue::Timestamp(0),
    }
}

fn wire_scalar(scalar: ScalarType) -> v1::Type {
    match scalar {
        ScalarType::Bool => v1::Type::Bool,
        ScalarType::Int32 => v1::Type::Int32,
        ScalarType::Int64 => v1::Type::Int64,
        ScalarType::Float32 => v1::Type::Float32,
        ScalarType::Float64 => v1::Type::Float64,
        ScalarType::String => v1::Type::String,
        ScalarType::Bytes => v1::Type::Bytes,
        ScalarType::Timestamp => v1::Type::Timestamp,
    }
}

fn wire_element(element: ElementType) -> v1::Type {
    match element {
        ElementType::Float32 => v1::Type::Float32,
        ElementType::Float16 => v1::Type::Float16,
        ElementType::Int8 => v1::Type::Int8,
    }
}

/// Returns the type that a column of a response declares.
pub fn type_of(column: &v1::Column) -> Option<FeatureType> {
    let element = v1::Type::try_from(column.r#type).ok()?;
    if column.dimension > 0 {
        let element = match element {
            v1::Type::Float32 => ElementType::Float32,
            v1::Type::Float16 => ElementType::Float16,
            v1::Type::Int8 => ElementType::Int8,
            _ => return None,
        };
        return Some(FeatureType::Vector(element, column.dimension));
    }
    let scalar = match element {
        v1::Type::Bool => ScalarType::Bool,
        v1::Type::Int32 => ScalarType::Int32,
        v1::Type::Int64 => ScalarType::Int64,
        v1::Type::Float32 => ScalarType::Float32,
        v1::Type::Float64 => ScalarType::Float64,
        v1::Type::String => ScalarType::String,
        v1::Type::Bytes => ScalarType::Bytes,
        v1::Type::Timestamp => ScalarType::Timestamp,
        v1::Type::Unspecified | v1::Type::Float16 | v1::Type::Int8 => return None,
    };
    Some(if column.list { FeatureType::List(scalar) } else { FeatureType::Scalar(scalar) })
}

/// Returns the value in row `row`. `None` if the column is shorter or its type is unknown.
pub fn value_at(column: &v1::Column, row: usize) -> Option<TypedValue> {
    match type_of(column)? {
        FeatureType::Scalar(scalar) => scalar_at(column, scalar, row),
        FeatureType::List(scalar) => {
            let end = *column.ends.get(row)? as usize;
            let start =
                row.checked_sub(1).map_or(0, |previous_row| column.ends[previous_row] as usize);
            let items = (start..end).map(|index| scalar_at(column, scalar, index));
            items.collect::<Option<_>>().map(TypedValue::List)
        }
        FeatureType::Vector(element, dimension) => {
            vector_at(column, element, dimension as usize, row)
        }
    }
}

fn scalar_at(column: &v1::Column, scalar: ScalarType, index: usize) -> Option<TypedValue> {
    Some(match scalar {
        ScalarType::Bool => TypedValue::Bool(*column.bools.get(index)?),
        ScalarType::Int32 => TypedValue::Int32(*column.i32.get(index)?),
        ScalarType::Int64 => TypedValue::Int64(*column.i64.get(index)?),
        ScalarType::Timestamp => TypedValue::Timestamp(*column.i64.get(index)?),
        ScalarType::Float32 => TypedValue::Float32(*column.f32.get(index)?),
        ScalarType::Float64 => TypedValue::Float64(*column.f64.get(index)?),
        ScalarType::String => TypedValue::String(column.strings.get(index)?.clone()),
        ScalarType::Bytes => TypedValue::Bytes(column.blobs.get(index)?.to_vec()),
    })
}

fn vector_at(
    column: &v1::Column,
    element: ElementType,
    dimension: usize,
    row: usize,
) -> Option<TypedValue> {
    let start = row * dimension;
    let end = (row + 1) * dimension;
    let raw = || column.raw.get(start * element.width()..end * element.width());
    Some(match element {
        ElementType::Float32 => TypedValue::Float32Vector(column.f32.get(start..end)?.to_vec()),
        ElementType::Float16 => {
            let (items, _) = raw()?.as_chunks();
            TypedValue::Float16Vector(items.iter().map(|item| f16::from_le_bytes(*item)).collect())
        }
        ElementType::Int8 => {
            TypedValue::Int8Vector(raw()?.iter().map(|byte| byte.cast_signed()).collect())
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_round_trip(ty: &str, values: Vec<TypedValue>) {
        let ty = ty.parse().unwrap();
        let mut builder = ColumnBuilder::new("f", ty);
        builder.push(&CellInput::Null).unwrap();
        for value in &values {
            builder.push(&CellInput::Value(value.clone())).unwrap();
        }
        builder.push(&CellInput::Unchanged).unwrap();
        let column = builder.finish();
        assert_eq!(type_of(&column), Some(ty));
        let read: Vec<TypedValue> =
            (1..=values.len()).map(|row| value_at(&column, row).unwrap()).collect();
        assert_eq!(read, values);
        let mut states = vec![NULL];
        states.extend(values.iter().map(|_| SET));
        states.push(UNCHANGED);
        assert_eq!(column.cells, states);
        assert!(
            value_at(&column, values.len() + 1).is_some(),
            "a cell without a value has a position too"
        );
        assert_eq!(value_at(&column, values.len() + 2), None);
    }

    #[test]
    fn values_of_all_types_survive_a_round_trip() {
        check_round_trip("bool", vec![TypedValue::Bool(true)]);
        check_round_trip("int32", vec![TypedValue::Int32(i32::MIN)]);
        check_round_trip("int64", vec![TypedValue::Int64(i64::MAX), TypedValue::Int64(1)]);
        check_round_trip("float32", vec![TypedValue::Float32(f32::NAN)]);
        check_round_trip("float64", vec![TypedValue::Float64(f64::INFINITY)]);
        check_round_trip(
            "string",
            vec![TypedValue::String("ä".into()), TypedValue::String("".into())],
        );
        check_round_trip("bytes", vec![TypedValue::Bytes(vec![0, 255])]);
        check_round_trip("timestamp", vec![TypedValue::Timestamp(-1)]);
        let strings = |items: &[&str]| {
            TypedValue::List(items.iter().map(|item| TypedValue::String((*item).into())).collect())
        };
        check_round_trip("list<string>", vec![strings(&["a", "b"]), strings(&[]), strings(&["c"])]);
        check_round_trip("vector<float32, 2>", vec![TypedValue::Float32Vector(vec![1.0, 2.0])]);
        let halves = vec![f16::from_f32(0.5), f16::from_f32(-2.0)];
        check_round_trip("vector<float16, 2>", vec![TypedValue::Float16Vector(halves)]);
        check_round_trip("vector<int8, 3>", vec![TypedValue::Int8Vector(vec![-128, 0, 127])]);
    }

    #[test]
    fn column_without_missing_values_has_no_cell_states() {
        let mut builder = ColumnBuilder::new("f", "int64".parse().unwrap());
        builder.push(&CellInput::Value(TypedValue::Int64(1))).unwrap();
        assert!(builder.finish().cells.is_empty());
    }

    #[test]
    fn a_value_of_another_type_adds_nothing() {
        let mut builder = ColumnBuilder::new("f", "list<int64>".parse().unwrap());
        let mixed = TypedValue::List(vec![TypedValue::Int64(1), TypedValue::String("x".into())]);
        assert!(builder.push(&CellInput::Value(mixed)).is_err());
        builder.push(&CellInput::Value(TypedValue::List(vec![TypedValue::Int64(7)]))).unwrap();
        let column = builder.finish();
        assert_eq!((column.i64, column.ends), (vec![7], vec![1]));
    }
}
