//! Builders of Arrow arrays for each of Atoll's types.

use arrow_array::{
    ArrayRef,
    builder::{
        ArrayBuilder, BinaryBuilder, BooleanBuilder, FixedSizeListBuilder, Float16Builder,
        Float32Builder, Float64Builder, Int8Builder, Int32Builder, Int64Builder, ListBuilder,
        StringBuilder, TimestampMicrosecondBuilder,
    },
};
use arrow_schema::{DataType, TimeUnit};
use proto::{
    types::{ElementType, FeatureType, ScalarType},
    value::TypedValue,
};
use std::{any::Any, sync::Arc};

/// Evaluates an expression with the inner builder of any variant.
macro_rules! with_builder {
    ($any:expr, $builder:ident => $result:expr) => {
        match $any {
            Self::Bool($builder) => $result,
            Self::Int8($builder) => $result,
            Self::Int32($builder) => $result,
            Self::Int64($builder) => $result,
            Self::Float16($builder) => $result,
            Self::Float32($builder) => $result,
            Self::Float64($builder) => $result,
            Self::String($builder) => $result,
            Self::Bytes($builder) => $result,
            Self::Timestamp($builder) => $result,
        }
    };
}

/// Builds the array of a column.
pub(super) enum ColumnArrayBuilder {
    Scalar(ScalarArrayBuilder),
    List(ListBuilder<ScalarArrayBuilder>),
    Vector(FixedSizeListBuilder<ScalarArrayBuilder>, usize),
}

/// Builds an array of scalars.
pub(super) enum ScalarArrayBuilder {
    Bool(BooleanBuilder),
    Int8(Int8Builder),
    Int32(Int32Builder),
    Int64(Int64Builder),
    Float16(Float16Builder),
    Float32(Float32Builder),
    Float64(Float64Builder),
    String(StringBuilder),
    Bytes(BinaryBuilder),
    Timestamp(TimestampMicrosecondBuilder),
}

impl ColumnArrayBuilder {
    /// Creates an empty builder.
    pub(super) fn new(ty: FeatureType) -> Self {
        match ty {
            FeatureType::Scalar(scalar) => Self::Scalar(ScalarArrayBuilder::for_scalar(scalar)),
            FeatureType::List(scalar) => {
                Self::List(ListBuilder::new(ScalarArrayBuilder::for_scalar(scalar)))
            }
            FeatureType::Vector(element, dimension) => {
                let items = match element {
                    ElementType::Float32 => ScalarArrayBuilder::Float32(Float32Builder::new()),
                    ElementType::Float16 => ScalarArrayBuilder::Float16(Float16Builder::new()),
                    ElementType::Int8 => ScalarArrayBuilder::Int8(Int8Builder::new()),
                };
                let length = i32::try_from(dimension).expect("at most 16,384 elements");
                Self::Vector(FixedSizeListBuilder::new(items, length), dimension as usize)
            }
        }
    }

    /// Appends a value of the builder's type, or a null.
    pub(super) fn push(&mut self, value: Option<&TypedValue>) {
        match self {
            Self::Scalar(builder) => builder.push(value),
            Self::List(builder) => {
                if let Some(TypedValue::List(items)) = value {
                    items.iter().for_each(|item| builder.values().push(Some(item)));
                }
                builder.append(value.is_some());
            }
            Self::Vector(builder, dimension) => {
                match value {
                    Some(TypedValue::Float32Vector(items)) => items
                        .iter()
                        .for_each(|item| builder.values().push(Some(&TypedValue::Float32(*item)))),
                    Some(TypedValue::Float16Vector(items)) => match builder.values() {
                        ScalarArrayBuilder::Float16(values) => {
                            items.iter().for_each(|item| values.append_value(*item));
                        }
                        // The export was asked to write float32 instead.
                        values => items.iter().for_each(|item| {
                            values.push(Some(&TypedValue::Float32(item.to_f32())));
                        }),
                    },
                    Some(TypedValue::Int8Vector(items)) => {
                        if let ScalarArrayBuilder::Int8(values) = builder.values() {
                            items.iter().for_each(|item| values.append_value(*item));
                        }
                    }
                    _ => (0..*dimension).for_each(|_| builder.values().push(None)),
                }
                builder.append(value.is_some());
            }
        }
    }

    /// Returns the array.
    pub(super) fn finish(self) -> ArrayRef {
        match self {
            Self::Scalar(mut builder) => builder.finish(),
            Self::List(mut builder) => Arc::new(builder.finish()),
            Self::Vector(mut builder, _) => Arc::new(builder.finish()),
        }
    }
}

impl ScalarArrayBuilder {
    fn for_scalar(scalar: ScalarType) -> Self {
        match scalar {
            ScalarType::Bool => Self::Bool(BooleanBuilder::new()),
            ScalarType::Int32 => Self::Int32(Int32Builder::new()),
            ScalarType::Int64 => Self::Int64(Int64Builder::new()),
            ScalarType::Float32 => Self::Float32(Float32Builder::new()),
            ScalarType::Float64 => Self::Float64(Float64Builder::new()),
            ScalarType::String => Self::String(StringBuilder::new()),
            ScalarType::Bytes => Self::Bytes(BinaryBuilder::new()),
            ScalarType::Timestamp => {
                Self::Timestamp(TimestampMicrosecondBuilder::new().with_data_type(timestamp_type()))
            }
        }
    }

    /// Appends a value of the builder's type, or a null. The caller has verified the type of the
    /// column.
    fn push(&mut self, value: Option<&TypedValue>) {
        match (self, value) {
            (Self::Bool(builder), Some(TypedValue::Bool(value))) => builder.append_value(*value),
            (Self::Int32(builder), Some(TypedValue::Int32(value))) => builder.append_value(*value),
            (Self::Int64(builder), Some(TypedValue::Int64(value))) => builder.append_value(*value),
            (Self::Float32(builder), Some(TypedValue::Float32(value))) => {
                builder.append_value(*value);
            }
            (Self::Float64(builder), Some(TypedValue::Float64(value))) => {
                builder.append_value(*value);
            }
            (Self::String(builder), Some(TypedValue::String(value))) => builder.append_value(value),
            (Self::Bytes(builder), Some(TypedValue::Bytes(value))) => builder.append_value(value),
            (Self::Timestamp(builder), Some(TypedValue::Timestamp(value))) => {
                builder.append_value(*value);
            }
            (builder, _) => builder.push_null(),
        }
    }

    fn push_null(&mut self) {
        with_builder!(self, builder => builder.append_null());
    }
}

impl ArrayBuilder for ScalarArrayBuilder {
    fn len(&self) -> usize {
        with_builder!(self, builder => builder.len())
    }

    fn finish(&mut self) -> ArrayRef {
        with_builder!(self, builder => Arc::new(builder.finish()))
    }

    fn finish_cloned(&self) -> ArrayRef {
        with_builder!(self, builder => Arc::new(builder.finish_cloned()))
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }

    fn into_box_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// The Arrow type of timestamps.
pub(super) fn timestamp_type() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}
