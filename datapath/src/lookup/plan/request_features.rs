//! The features whose values the caller sends with a lookup.
//!
//! They arrive among the join keys, and scalars are parsed in the same way. Here they become staged
//! rows, which the assemble step treats like the rows of a view. Each vector has rows of its own,
//! so that a shared vector is not repeated when another request feature differs from row to row.

use super::{KeySource, RequestKeys};
use crate::{
    error::ApiError,
    keys::{self, KeyValues},
    lookup::{select::SelectedView, staging::StagedRows},
};
use bytes::Bytes;
use proto::{
    conversion::{
        input::{self, Input, InputSource, Rules},
        source_number::SourceNumber,
    },
    reason::{ErrorReason, RequestError},
    types::FeatureType,
    value::TypedValue,
};
use std::{fmt, sync::Arc};
use wire::{codec::concat_pieces, packed};

/// The values that a request gives for the features of one [`SelectedView`].
pub(super) struct RequestFeatures<'a>(Vec<(FeatureValues<'a>, KeySource)>);

enum FeatureValues<'a> {
    Scalars(KeyValues<'a>),
    Vectors { column: &'a packed::KeyColumn, ty: FeatureType, floats: Bytes },
}

impl<'a> RequestFeatures<'a> {
    pub(super) fn find(selected: &SelectedView, keys: &RequestKeys<'a>) -> Result<Self, ApiError> {
        let find = |(name, ty): (&str, FeatureType)| {
            let (column, source) = keys.get(name).ok_or_else(|| {
                let message = format!(
                    "the service needs the request feature {name} in shared or rows; give null if \
                     it is not known"
                );
                ApiError::for_field(ErrorReason::MissingKey, name, message)
            })?;
            Ok((FeatureValues::parse(column, ty).map_err(as_request_feature_error)?, source))
        };
        selected.request_features().map(find).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn is_shared(&self) -> bool {
        self.0.iter().all(|(_, source)| *source == KeySource::Shared)
    }

    pub(super) fn stage(
        &self,
        selected: &SelectedView,
        row_count: usize,
    ) -> Result<StagedRows, ApiError> {
        let mut staged = StagedRows::with_capacity(Arc::clone(&selected.layout), row_count);
        let mut row_values = Vec::with_capacity(self.0.len());
        for row in 0..row_count {
            row_values.clear();
            for (values, source) in &self.0 {
                row_values
                    .push(values.value(source.index_of(row)).map_err(as_request_feature_error)?);
            }
            staged
                .push_values(&row_values)
                .map_err(|error| ApiError::internal(error.to_string()))?;
        }
        Ok(staged)
    }
}

impl<'a> FeatureValues<'a> {
    fn parse(column: &'a packed::KeyColumn, ty: FeatureType) -> Result<Self, RequestError> {
        let dimension = match ty {
            FeatureType::Scalar(scalar) => {
                return keys::parse_nullable_values(column, scalar).map(Self::Scalars);
            }
            FeatureType::Vector(_, dimension) => dimension,
            FeatureType::List(_) => unreachable!("the registry refuses lists as request features"),
        };
        let null_count = column.nulls.iter().filter(|flag| **flag != 0).count();
        if column.dimension == dimension || null_count == keys::count_values(column)? {
            return Ok(Self::Vectors { column, ty, floats: concat_pieces(&column.floats) });
        }
        let message = match column.dimension {
            0 => format!(
                "its type is {ty}, but single values are given; send one vector in shared or one \
                 for each row, and upgrade the client if it cannot send vectors"
            ),
            given => format!("its type is {ty}, but the given vectors have {given} elements"),
        };
        Err(RequestError::for_field(ErrorReason::WrongType, &column.name, message))
    }

    fn value(&self, row: usize) -> Result<TypedValue, RequestError> {
        match self {
            Self::Scalars(values) => values.value(row),
            Self::Vectors { column, .. }
                if column.nulls.get(row).is_some_and(|flag| *flag != 0) =>
            {
                Ok(TypedValue::Null)
            }
            Self::Vectors { column, ty, floats } => {
                let dimension = column.dimension as usize;
                let elements = &floats.as_chunks().0[row * dimension..][..dimension];
                input::convert(Floats::Vector(elements), *ty, &Rules::REQUEST).map_err(|error| {
                    RequestError::for_field(ErrorReason::WrongType, &column.name, error.to_string())
                })
            }
        }
    }
}

/// Lets the elements of a vector follow the same conversion rules as any other input.
#[derive(Clone, Copy)]
enum Floats<'a> {
    Vector(&'a [[u8; 8]]),
    Element(f64),
}

impl InputSource for Floats<'_> {
    fn to_input(&self) -> Input<'_> {
        match self {
            Self::Vector(_) => Input::Other,
            Self::Element(float) => Input::Number(SourceNumber::Float64(*float)),
        }
    }

    fn items(self) -> Option<impl ExactSizeIterator<Item = Self>> {
        match self {
            Self::Vector(elements) => {
                Some(elements.iter().map(|bytes| Self::Element(f64::from_le_bytes(*bytes))))
            }
            Self::Element(_) => None,
        }
    }
}

impl fmt::Display for Floats<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vector(_) => f.write_str("a vector"),
            Self::Element(float) => float.fmt(f),
        }
    }
}

/// Request features are read as join keys are.
pub fn as_request_feature_error(error: RequestError) -> ApiError {
    let message = match error.message.strip_prefix("join key ") {
        Some(rest) => format!("request feature {rest}"),
        None => format!("request feature {}: {}", error.field, error.message),
    };
    RequestError { message, ..error }.into()
}
