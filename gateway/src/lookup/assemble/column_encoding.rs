//! How a column of the response is encoded, as far as this does not depend on the rows. It is
//! determined once for each selection.

use prost::Message as _;
use proto::types::{ElementType, FeatureType, ScalarType};
use wire::packed;

/// The constant part of a column's protobuf message, and the form of its values.
#[derive(Debug)]
pub struct ColumnEncoding {
    /// The encoded fields before `statuses`, the name first.
    head: Vec<u8>,
    /// The size of the encoded name in `head`.
    name_bytes: usize,
    pub values: ValueEncoding,
}

/// How staged values become protobuf fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueEncoding {
    /// The field with this number has the bytes of all values.
    Copied(u32),
    /// The same, but the staged values have a wider type.
    Narrowed(u32),
    /// Each value is a field with this number.
    Separate(u32),
    /// Each item of a list is a value, as in the other forms; another field has the end of each list.
    Lists(ScalarType),
}

impl ColumnEncoding {
    /// Determines the encoding of a column with type `ty`, whose staged values have `staged_type`.
    pub fn new(name: &str, ty: FeatureType, staged_type: FeatureType) -> Self {
        let named = packed::Column {
            feature: name.to_owned(),
            ..Default::default()
        };
        let mut head = named.encode_to_vec();
        let name_bytes = head.len();
        let typed = packed::Column {
            r#type: type_number(ty),
            list: matches!(ty, FeatureType::List(_)),
            dimension: match ty {
                FeatureType::Vector(_, dimension) => dimension,
                FeatureType::Scalar(_) | FeatureType::List(_) => 0,
            },
            ..Default::default()
        };
        head.extend(typed.encode_to_vec());
        let values = match ty {
            FeatureType::List(scalar) => ValueEncoding::Lists(scalar),
            FeatureType::Scalar(scalar) if scalar.width().is_none() => {
                ValueEncoding::Separate(value_field(scalar))
            }
            FeatureType::Scalar(scalar) if ty == staged_type => {
                ValueEncoding::Copied(value_field(scalar))
            }
            FeatureType::Scalar(scalar) => ValueEncoding::Narrowed(value_field(scalar)),
            FeatureType::Vector(ElementType::Float32, _) => {
                ValueEncoding::Copied(value_field(ScalarType::Float32))
            }
            FeatureType::Vector(ElementType::Float16 | ElementType::Int8, _) => {
                ValueEncoding::Copied(RAW_FIELD)
            }
        };
        Self {
            head,
            name_bytes,
            values,
        }
    }

    /// Returns the encoded fields before `statuses`, with or without the column's name.
    pub fn head(&self, include_name: bool) -> &[u8] {
        if include_name {
            &self.head
        } else {
            &self.head[self.name_bytes..]
        }
    }
}

/// The field `raw` of a column.
const RAW_FIELD: u32 = 12;

/// Returns the number of the field that contains values of this type.
pub const fn value_field(scalar: ScalarType) -> u32 {
    match scalar {
        ScalarType::Float64 => 7,
        ScalarType::Float32 => 8,
        ScalarType::Int64 | ScalarType::Timestamp => 9,
        ScalarType::Int32 => 10,
        ScalarType::Bool => 11,
        ScalarType::String => 13,
        ScalarType::Bytes => 14,
    }
}

/// Returns the protobuf number of a type, or of the element type of a vector or list.
pub fn type_number(ty: FeatureType) -> i32 {
    match ty {
        FeatureType::Scalar(scalar) | FeatureType::List(scalar) => scalar as i32,
        FeatureType::Vector(element, _) => element as i32,
    }
}
