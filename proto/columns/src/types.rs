//! The Arrow type of each of Atoll's types.

use arrow_schema::{DataType, Field, TimeUnit};
use proto::types::{ElementType, FeatureType, ScalarType};
use std::sync::Arc;

/// Vectors are plain lists, and float16 is float32, because Spark and Polars refuse the exact types.
pub fn data_type(ty: FeatureType) -> DataType {
    match ty {
        FeatureType::Scalar(scalar) => scalar_type(scalar),
        FeatureType::List(scalar) => list_type(scalar_type(scalar)),
        FeatureType::Vector(ElementType::Int8, _) => list_type(DataType::Int8),
        FeatureType::Vector(ElementType::Float32 | ElementType::Float16, _) => {
            list_type(DataType::Float32)
        }
    }
}

pub fn scalar_type(scalar: ScalarType) -> DataType {
    match scalar {
        ScalarType::Bool => DataType::Boolean,
        ScalarType::Int32 => DataType::Int32,
        ScalarType::Int64 => DataType::Int64,
        ScalarType::Float32 => DataType::Float32,
        ScalarType::Float64 => DataType::Float64,
        ScalarType::String => DataType::Utf8,
        ScalarType::Bytes => DataType::Binary,
        ScalarType::Timestamp => time_type(),
    }
}

pub fn list_type(element: DataType) -> DataType {
    DataType::List(Arc::new(Field::new("element", element, true)))
}

pub fn time_type() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}
