//! The error of a lookup with an `UNAVAILABLE` value. A model would take such a value for an empty
//! window or a missing row, so only callers that ask for it get the response.

use super::{
    FeatureSelection,
    assemble::{Assembler, UnavailableValue},
    fetch::FetchResponse,
};
use crate::error::ApiError;
use proto::reason::ErrorReason;

/// Names the first unavailable value, the cause and the remedy.
#[cold]
pub(super) fn unavailable_error(
    first: UnavailableValue,
    selection: &FeatureSelection,
    assembler: &Assembler<'_>,
    fetch_response: &FetchResponse,
) -> ApiError {
    let label = &selection.columns[first.column].label;
    let cause = describe_cause(selection, assembler, fetch_response);
    let message = format!(
        "{label} is unavailable in row {}: {cause}, or use on_unavailable: serve to get the other values",
        first.row
    );
    ApiError::new(ErrorReason::ValueUnavailable, message)
}

pub(super) fn describe_cause(
    selection: &FeatureSelection,
    assembler: &Assembler<'_>,
    fetch_response: &FetchResponse,
) -> String {
    find_build(selection)
        .or_else(|| find_misfit(selection, assembler))
        .unwrap_or_else(|| describe_failed_read(fetch_response))
}

fn find_build(selection: &FeatureSelection) -> Option<String> {
    selection.views.iter().find_map(|selected| {
        let features = selected.layout.columns().iter().map(|column| column.feature);
        let error = selected.source.view()?.check_is_available(features).err()?;
        Some(error.message)
    })
}

fn find_misfit(selection: &FeatureSelection, assembler: &Assembler<'_>) -> Option<String> {
    let mut columns = selection.columns.iter().chain(&selection.inputs);
    let column = columns.find(|column| assembler.has_misfit(column))?;
    Some(format!(
        "a value of {} does not fit {}, the type that the service has kept; define a new service",
        column.label, column.ty
    ))
}

fn describe_failed_read(fetch_response: &FetchResponse) -> String {
    let cause = match fetch_response.failed_shards.first() {
        Some((shard, _)) => format!("no replica of shard {shard} answered before the deadline"),
        None => "no replica could read its row before the deadline".to_owned(),
    };
    format!("{cause}; check `atoll status` and try again")
}
