//! Step 4 of a lookup: turns staged rows into the encoded columns of the response, and gives each
//! value its status. It uses no clock: the caller passes one `now` for the whole lookup.
//!
//! Two passes do this. The first changes only exceptional rows (missing rows, nulls, expired values,
//! regional values, failed shards), in their staged form. The second writes all rows to their place
//! in the response, several at a time.

mod column_encoding;
mod encode;
mod exceptional_cell;
mod matrix;
mod resolve;
mod statuses;

use super::{
    fetch::{self, ValidatedRows},
    plan::LookupPlan,
    respond::EncodedResponse,
    select::{FeatureSelection, SelectedView},
    staging::StagedRows,
};
use crate::{
    catalog::{GatewayCatalog, GatewayView},
    error::ApiError,
};
use encode::ResolvedView;
use proto::time::EventTime;
use resolve::ViewResolver;
use statuses::ResponseArrays;
use std::time::Duration;
use wire::packed;

pub(crate) use column_encoding::type_number;
pub(super) use column_encoding::{ColumnEncoding, ValueEncoding};
pub(super) use encode::EncodedColumns;
pub use matrix::MatrixLayout;
pub use statuses::{DEFAULTED, StatusCounts, ValueCounts, ValueStatus, has_value};

/// What a response contains in addition to the values.
#[derive(Debug, Clone, Copy)]
pub struct LookupOptions {
    /// Whether defaults replace values that were not found.
    pub include_defaults: bool,
    /// Whether each value has its event time.
    pub include_event_times: bool,
    /// Whether columns have their names.
    pub include_names: bool,
}

/// The event times that decide whether data of a view is served.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EventTimeLimits {
    /// Data before this time no longer exists.
    expiry_watermark: EventTime,
    /// Data before this time is older than the view's ttl.
    cutoff: EventTime,
}

impl EventTimeLimits {
    pub(crate) fn for_view(catalog: &GatewayCatalog, view: &GatewayView, now: EventTime) -> Self {
        let cutoff = view.ttl.map_or(EventTime::default(), |ttl| now.minus(ttl));
        Self {
            expiry_watermark: catalog.expiry_watermark(view.id),
            cutoff,
        }
    }

    /// Returns the status of data with this event time. If the data has not expired, it is
    /// `status_if_served`.
    fn status_at(self, time: EventTime, status_if_served: ValueStatus) -> ValueStatus {
        if time < self.expiry_watermark {
            ValueStatus::NotFound
        } else if time < self.cutoff {
            ValueStatus::OutsideMaxAge
        } else {
            status_if_served
        }
    }

    /// Returns the earliest event time whose data has not expired.
    pub(crate) fn earliest_served_time(self) -> EventTime {
        self.expiry_watermark.max(self.cutoff)
    }
}

/// The rows of one view from one node, and their indexes in the response.
struct NodeViewRows<'a> {
    row_indexes: &'a [u32],
    staging: &'a mut StagedRows,
}

/// Samples the age of one value in each view. `sample_number` selects the row, modulo the number of rows.
/// Views in which this row is exceptional or has expired are left out.
pub fn sample_value_ages(
    catalog: &GatewayCatalog,
    selection: &FeatureSelection,
    rows: &ValidatedRows,
    now: EventTime,
    sample_number: usize,
) -> Vec<(usize, Duration)> {
    let age = |(index, selected): (usize, &SelectedView)| {
        let all_node_rows = rows.node_rows.iter();
        let times = all_node_rows.flat_map(|node_rows| {
            node_rows.groups[selected.group].views[selected.index_in_group].times()
        });
        let count = times.clone().count();
        let time = *times.cycle().nth(sample_number.checked_rem(count)?)?;
        let is_served = time > EventTime::default()
            && time
                >= EventTimeLimits::for_view(catalog, &selected.view, now).earliest_served_time();
        let age = now.micros().saturating_sub(time.micros());
        is_served.then(|| (index, Duration::from_micros(age)))
    };
    let views = selection.views.iter().enumerate();
    views.filter_map(age).collect()
}

/// Creates the columns of the response.
pub fn assemble(
    catalog: &GatewayCatalog,
    selection: &FeatureSelection,
    plan: &LookupPlan,
    rows: &mut ValidatedRows,
    now: EventTime,
    options: LookupOptions,
) -> Result<EncodedColumns, ApiError> {
    let row_count = |selected: &SelectedView| match plan.is_shared[selected.group] {
        true => 1,
        false => plan.row_count,
    };
    let mut arrays = ResponseArrays::default();
    let mut array_indexes = Vec::with_capacity(selection.views.len());
    for selected in &selection.views {
        let resolver = ViewResolver {
            view: selected,
            row_count: row_count(selected),
            limits: EventTimeLimits::for_view(catalog, &selected.view, now),
            options,
            rows_by_node: &mut view_rows_by_node(selected, &mut rows.node_rows),
        };
        let missing = &rows.missing_keys[selected.group];
        array_indexes.push(resolver.resolve(missing, &mut arrays)?);
    }
    let node_rows = &rows.node_rows;
    let views = selection.views.iter().zip(array_indexes);
    let views = views.map(|(selected, array_indexes)| ResolvedView {
        is_shared: plan.is_shared[selected.group],
        row_count: row_count(selected),
        rows_by_node: node_rows
            .iter()
            .map(|node_rows| {
                let rows = &node_rows.groups[selected.group];
                (&*rows.keys, &rows.views[selected.index_in_group])
            })
            .collect(),
        array_indexes,
    });
    let views: Vec<_> = views.collect();
    match &plan.matrix {
        None => encode::encode_columns(selection, &views, arrays, options),
        Some(layout) => encode::encode_matrix(selection, &views, layout, arrays, options),
    }
}

/// Creates the columns for rows of a selection with a single view, as a response that has nothing
/// else. Each staged row becomes the row with the same index.
pub(crate) fn assemble_rows(
    selection: &FeatureSelection,
    staging: &mut StagedRows,
    limits: EventTimeLimits,
    options: LookupOptions,
) -> Result<packed::LookupResponse, ApiError> {
    let rows: Vec<u32> = (0..).take(staging.row_count()).collect();
    let mut arrays = ResponseArrays::default();
    let resolver = ViewResolver {
        view: &selection.views[0],
        row_count: rows.len(),
        limits,
        options,
        rows_by_node: &mut [NodeViewRows {
            row_indexes: &rows,
            staging: &mut *staging,
        }],
    };
    let view = ResolvedView {
        is_shared: false,
        row_count: rows.len(),
        array_indexes: resolver.resolve(&[], &mut arrays)?,
        rows_by_node: vec![(&rows[..], &*staging)],
    };
    let columns = encode::encode_columns(selection, &[view], arrays, options)?;
    let arrays = packed::LookupResponse {
        statuses: columns.arrays.statuses,
        times: columns.arrays.times,
        ..Default::default()
    };
    Ok(EncodedResponse::new(columns.bytes, &arrays)?.decode())
}

/// Returns the rows of one view from each node.
fn view_rows_by_node<'a>(
    selected: &SelectedView,
    node_rows: &'a mut [fetch::NodeRows],
) -> Vec<NodeViewRows<'a>> {
    let groups = node_rows
        .iter_mut()
        .map(|part| &mut part.groups[selected.group]);
    groups
        .map(|rows| NodeViewRows {
            row_indexes: &rows.keys,
            staging: &mut rows.views[selected.index_in_group],
        })
        .collect()
}
