//! The features whose values the caller sends with a lookup.
//!
//! They arrive among the join keys, and are parsed in the same way. Here they become staged rows, which
//! `LookupPlan::complete_rows` adds to those that the replicas return. The assemble step then treats
//! them like the features of a view.

use super::{RequestColumns, RequestKeys};
use crate::{
    error::ApiError,
    keys,
    lookup::{select::SelectedView, staging::StagedRows},
};
use proto::{
    reason::{ErrorReason, RequestError},
    types::ScalarType,
};
use std::sync::Arc;

impl<'a> RequestColumns<'a> {
    pub(super) fn find_request_features(
        selected: &SelectedView,
        keys: &RequestKeys<'a>,
    ) -> Result<Self, ApiError> {
        let find = |(name, ty): (&str, ScalarType)| {
            let (column, source) = keys.get(name).ok_or_else(|| {
                let message = format!("the service needs the request feature {name} in shared or rows; give null if it is not known");
                ApiError::for_field(ErrorReason::MissingKey, name, message)
            })?;
            Ok((keys::parse_nullable_values(column, ty).map_err(as_request_feature_error)?, source))
        };
        selected.request_features().map(find).collect::<Result<_, _>>().map(Self::new)
    }

    pub(super) fn stage_values(
        &self,
        selected: &SelectedView,
        row_count: usize,
    ) -> Result<StagedRows, ApiError> {
        let mut staged = StagedRows::with_capacity(Arc::clone(&selected.layout), row_count);
        let mut row_values = Vec::with_capacity(self.columns.len());
        for row in 0..row_count {
            row_values.clear();
            for (values, source) in &self.columns {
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

/// Request features are read as join keys are.
pub fn as_request_feature_error(error: RequestError) -> ApiError {
    let message = match error.message.strip_prefix("join key ") {
        Some(rest) => format!("request feature {rest}"),
        None => format!("request feature {}: {}", error.field, error.message),
    };
    RequestError { message, ..error }.into()
}
