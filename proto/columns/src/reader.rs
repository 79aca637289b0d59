//! Reads the values of an Arrow array in their stored form. Most of them need no copy.

use arrow_array::{Array, ListArray, cast::AsArray as _};
use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer};
use arrow_schema::DataType;
use proto::codec::{ByteReader, DecodeError, put_varint};

pub struct ColumnReader {
    nulls: Option<NullBuffer>,
    values: Values,
}

enum Values {
    Bits(BooleanBuffer),
    FixedWidth {
        bytes: Buffer,
        width: usize,
    },
    /// The offsets count units of `width` bytes.
    VariableWidth {
        offsets: OffsetBuffer<i32>,
        bytes: Buffer,
        width: usize,
    },
    /// Lists whose stored form differs from Arrow's. The ends begin with 0.
    Copied {
        ends: Vec<usize>,
        bytes: Vec<u8>,
    },
}

impl ColumnReader {
    /// # Panics
    /// If the array's type is not a [`data_type`](crate::data_type).
    pub fn new(column: &dyn Array) -> Self {
        let variable = |offsets: &OffsetBuffer<i32>, bytes: &Buffer| Values::VariableWidth {
            offsets: offsets.clone(),
            bytes: bytes.clone(),
            width: 1,
        };
        let values = match column.data_type() {
            DataType::Boolean => Values::Bits(column.as_boolean().values().clone()),
            DataType::Utf8 => {
                let texts = column.as_string();
                variable(texts.offsets(), texts.values())
            }
            DataType::Binary => {
                let values = column.as_binary();
                variable(values.offsets(), values.values())
            }
            DataType::List(_) => read_lists(column.as_list()),
            number => {
                let width = number.primitive_width().expect("the other types have a fixed width");
                let data = column.to_data();
                Values::FixedWidth { bytes: data.buffers()[0].slice(data.offset() * width), width }
            }
        };
        Self { nulls: column.nulls().filter(|nulls| nulls.null_count() > 0).cloned(), values }
    }

    /// The stored bytes of a value, or `None` for null.
    #[inline]
    pub fn value(&self, row: usize) -> Option<&[u8]> {
        if self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
            return None;
        }
        Some(self.values.get(row))
    }
}

impl Values {
    #[inline]
    fn get(&self, row: usize) -> &[u8] {
        match self {
            Self::Bits(bits) if bits.value(row) => &[1],
            Self::Bits(_) => &[0],
            Self::FixedWidth { bytes, width } => &bytes[row * width..][..*width],
            Self::VariableWidth { offsets, bytes, width } => {
                &bytes[offsets[row] as usize * width..offsets[row + 1] as usize * width]
            }
            Self::Copied { ends, bytes } => &bytes[ends[row]..ends[row + 1]],
        }
    }
}

/// [`proto::value::list_items`] describes the stored form.
fn read_lists(lists: &ListArray) -> Values {
    let items = ColumnReader::new(lists.values()).values;
    if let Values::FixedWidth { bytes, width } = items {
        return Values::VariableWidth { offsets: lists.offsets().clone(), bytes, width };
    }
    let mut ends = vec![0];
    let mut bytes = Vec::new();
    for offsets in lists.offsets().windows(2) {
        let values = (offsets[0] as usize..offsets[1] as usize).map(|item| items.get(item));
        if !matches!(items, Values::Bits(_)) {
            bytes.extend((values.len() as u32).to_le_bytes());
            let mut end = 0;
            for value in values.clone() {
                end += value.len() as u32;
                bytes.extend(end.to_le_bytes());
            }
        }
        values.for_each(|value| bytes.extend_from_slice(value));
        ends.push(bytes.len());
    }
    Values::Copied { ends, bytes }
}

/// Appends a value to a temporary record: a varint that is 0 for null, or its length + 1, and its bytes.
#[inline]
pub fn put_value(value: Option<&[u8]>, out: &mut Vec<u8>) {
    let Some(value) = value else { return out.push(0) };
    // With a constant length, the copy is one instruction instead of a call.
    match *value {
        [byte] => out.extend_from_slice(&[2, byte]),
        [a, b, c, d] => out.extend_from_slice(&[5, a, b, c, d]),
        [a, b, c, d, e, f, g, h] => out.extend_from_slice(&[9, a, b, c, d, e, f, g, h]),
        _ => {
            put_varint(value.len() as u64 + 1, out);
            out.extend_from_slice(value);
        }
    }
}

/// The reverse of [`put_value`].
#[inline]
pub fn read_value<'a>(reader: &mut ByteReader<'a>) -> Result<Option<&'a [u8]>, DecodeError> {
    let length = reader.varint_as::<usize>()?.checked_sub(1);
    length.map(|length| reader.take(length)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ColumnBuilder, data_type};
    use proto::{
        types::FeatureType,
        value::TypedValue::{self, Bool, Int8Vector, Int32, List},
    };

    #[test]
    fn slice_of_a_built_array_has_the_stored_bytes() {
        let text = |text: &str| TypedValue::String(text.into());
        for (ty, values) in [
            ("bool", [Bool(true), Bool(false)]),
            ("int32", [Int32(7), Int32(-1)]),
            ("string", [text("é"), text("")]),
            ("list<bool>", [List(vec![Bool(true)]), List(vec![Bool(false), Bool(true)])]),
            ("list<int32>", [List(vec![Int32(1)]), List(vec![Int32(2), Int32(3)])]),
            ("list<string>", [List(vec![]), List(vec![text("a"), text("bc")])]),
            ("vector<int8, 2>", [Int8Vector(vec![1, 2]), Int8Vector(vec![-3, 4])]),
        ] {
            let ty: FeatureType = ty.parse().unwrap();
            let [first, second] = values.map(|value| value.encode(ty).unwrap());
            let rows = [Some(&first[..]), Some(&second[..]), None, Some(&first[..])];
            let mut builder = ColumnBuilder::new(ty);
            rows.iter().for_each(|row| builder.push_optional(*row).unwrap());
            let reader = ColumnReader::new(&builder.take(&data_type(ty)).unwrap().slice(1, 3));
            assert_eq!([0, 1, 2].map(|row| reader.value(row)), rows[1..], "{ty}");
        }
    }
}
