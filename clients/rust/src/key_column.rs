//! Converts join keys to the key columns of a request.

use bytes::{Bytes, BytesMut};
use proto::{
    conversion::value_text,
    types::{ElementType, FeatureType, ScalarType},
    value::{TypeMismatchError, TypedValue},
};
use wire::v1;

/// Collects the values of one join key over the rows of a request.
#[derive(Debug)]
pub struct KeyColumnBuilder {
    ty: ScalarType,
    column: v1::KeyColumn,
    joined: BytesMut,
}

impl KeyColumnBuilder {
    /// Creates an empty column of the join key `name`.
    pub fn new(name: &str, ty: ScalarType) -> Self {
        let is_timestamp = (ty == ScalarType::Timestamp).then_some(true);
        let column = v1::KeyColumn { name: name.to_owned(), is_timestamp, ..Default::default() };
        Self { ty, column, joined: BytesMut::new() }
    }

    /// Adds the key, or the request feature, of a row. A value of another type is refused and adds nothing.
    pub fn push(&mut self, value: &TypedValue) -> Result<(), TypeMismatchError> {
        match (self.ty, value) {
            (ScalarType::Bool, TypedValue::Bool(value)) => self.column.ints.push(i64::from(*value)),
            (ScalarType::Int32, TypedValue::Int32(value)) => {
                self.column.ints.push(i64::from(*value));
            }
            (ScalarType::Int64, TypedValue::Int64(value))
            | (ScalarType::Timestamp, TypedValue::Timestamp(value)) => {
                self.column.ints.push(*value);
            }
            (ScalarType::Float32, TypedValue::Float32(value)) => {
                self.column.floats.push(f64::from(*value));
            }
            (ScalarType::Float64, TypedValue::Float64(value)) => self.column.floats.push(*value),
            (ScalarType::String, TypedValue::String(value)) => self.push_joined(value.as_bytes()),
            (ScalarType::Bytes, TypedValue::Bytes(value)) => self.push_joined(value),
            (ty, value) => {
                return Err(TypeMismatchError {
                    expected: FeatureType::Scalar(ty),
                    given: value.kind(),
                });
            }
        }
        Ok(())
    }

    pub fn finish(mut self) -> v1::KeyColumn {
        self.column.joined = self.joined.freeze();
        self.column
    }

    fn push_joined(&mut self, bytes: &[u8]) {
        self.joined.extend_from_slice(bytes);
        let end = u32::try_from(self.joined.len()).expect("a request's limit is far below 4 GiB");
        self.column.ends.push(end);
    }
}

/// Returns the column of a request feature that is a vector. Each value is a vector of `dimension`
/// elements, or null.
pub fn vector_column(
    name: &str,
    element: ElementType,
    dimension: u32,
    values: &[TypedValue],
) -> Result<v1::KeyColumn, TypeMismatchError> {
    let length = dimension as usize;
    let mut column = v1::KeyColumn { name: name.to_owned(), dimension, ..Default::default() };
    for value in values {
        match value.to_float64_elements() {
            Some(elements) if elements.len() == length => column.floats.extend(elements),
            None if *value == TypedValue::Null => {
                column.floats.extend(std::iter::repeat_n(0.0, length));
            }
            Some(_) | None => {
                let expected = FeatureType::Vector(element, dimension);
                return Err(TypeMismatchError { expected, given: value.kind() });
            }
        }
    }
    if values.contains(&TypedValue::Null) {
        column.nulls = values.iter().map(|value| u8::from(*value == TypedValue::Null)).collect();
    }
    Ok(column)
}

/// Returns the keys as text, for tables.
pub fn column_texts(column: &v1::KeyColumn) -> Vec<String> {
    if column.is_timestamp() {
        return column.ints.iter().copied().map(value_text::format_micros).collect();
    }
    if !column.ints.is_empty() {
        return column.ints.iter().map(ToString::to_string).collect();
    }
    if column.dimension > 0 {
        return vec!["[…]".to_owned(); column.floats.len() / column.dimension as usize];
    }
    if !column.floats.is_empty() {
        return column.floats.iter().map(ToString::to_string).collect();
    }
    if !column.strings.is_empty() {
        return column.strings.clone();
    }
    let mut start = 0;
    let pieces: Vec<Bytes> = column
        .ends
        .iter()
        .map(|end| {
            let piece = column.joined.slice(start..*end as usize);
            start = *end as usize;
            piece
        })
        .chain(column.blobs.iter().cloned())
        .collect();
    pieces.iter().map(|piece| String::from_utf8_lossy(piece).into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integer_and_string_keys_have_separate_encodings() {
        let mut ids = KeyColumnBuilder::new("customer_id", ScalarType::Int64);
        ids.push(&TypedValue::Int64(17_850)).unwrap();
        assert!(ids.push(&TypedValue::String("17850".into())).is_err());
        assert_eq!(column_texts(&ids.finish()), ["17850"]);

        let mut days = KeyColumnBuilder::new("day", ScalarType::Timestamp);
        days.push(&TypedValue::Timestamp(86_400_000_000)).unwrap();
        assert_eq!(column_texts(&days.finish()), ["1970-01-02T00:00:00Z"]);
        let mut codes = KeyColumnBuilder::new("stock_code", ScalarType::String);
        for code in ["85123A", "", "71053"] {
            codes.push(&TypedValue::String(code.into())).unwrap();
        }
        let column = codes.finish();
        assert_eq!(column.ends, [6, 6, 11]);
        assert_eq!(column_texts(&column), ["85123A", "", "71053"]);
    }

    #[test]
    fn request_features_can_be_floats() {
        let mut column = KeyColumnBuilder::new("f", ScalarType::Float64);
        column.push(&TypedValue::Float64(0.5)).unwrap();
        assert_eq!(column_texts(&column.finish()), ["0.5"]);
    }
}
