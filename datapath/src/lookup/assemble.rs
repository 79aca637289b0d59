//! Step 4 of a lookup: turns staged rows into the encoded columns of the response, and gives each
//! value its status. It uses no clock: the caller passes one `now` for the whole lookup.
//!
//! Two passes do this. The first changes only exceptional rows (missing rows, nulls, expired values,
//! regional values, failed shards), in their staged form. The second writes all rows to their place
//! in the response, several at a time.

mod encode;
mod exceptional_cell;
mod matrix;
mod statuses;

use super::{
    EncodedResponse,
    fetch::{self, ValidatedRows},
    plan::{LookupPlan, response_too_large_error},
    select::{FeatureSelection, SelectedView},
    staging::{ExceptionalRow, StagedCell, StagedColumn, StagedRows},
};
use crate::error::ApiError;
pub(super) use encode::EncodedColumns;
use exceptional_cell::CellResult;
use proto::time::EventTime;
use registry::{
    Catalog,
    catalog::{CatalogView, FeatureSource},
};
use statuses::{ArrayIndexes, ResponseArrays, SharedArrayTable};
pub use statuses::{DEFAULTED, StatusCounts, ValueCounts, ValueStatus, has_value};
use std::time::Duration;
use wire::packed;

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
pub struct EventTimeLimits {
    /// Data before this time no longer exists.
    expiry_watermark: EventTime,
    /// Data before this time is older than the view's ttl.
    cutoff: EventTime,
}

impl EventTimeLimits {
    fn for_source(catalog: &Catalog, source: &FeatureSource, now: EventTime) -> Self {
        match source {
            FeatureSource::View { view, .. } => Self::for_view(catalog, view, now),
            FeatureSource::Request(_) => {
                Self { expiry_watermark: EventTime::default(), cutoff: EventTime::default() }
            }
        }
    }

    pub fn for_view(catalog: &Catalog, view: &CatalogView, now: EventTime) -> Self {
        let cutoff = view.ttl().map_or(EventTime::default(), |ttl| now.minus(ttl));
        Self { expiry_watermark: catalog.expiry_watermark(view.row_set), cutoff }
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
    pub fn earliest_served_time(self) -> EventTime {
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
    catalog: &Catalog,
    selection: &FeatureSelection,
    rows: &ValidatedRows,
    now: EventTime,
    sample_number: usize,
) -> Vec<(usize, Duration)> {
    let age = |(index, selected): (usize, &SelectedView)| {
        let times = rows.node_rows.iter().flat_map(|node_rows| {
            node_rows.groups[selected.group].views[selected.index_in_group].times()
        });
        let count = times.clone().count();
        let time = *times.cycle().nth(sample_number.checked_rem(count)?)?;
        let is_served = time > EventTime::default()
            && time
                >= EventTimeLimits::for_source(catalog, &selected.source, now)
                    .earliest_served_time();
        let age = now.micros().saturating_sub(time.micros());
        is_served.then(|| (index, Duration::from_micros(age)))
    };
    selection.views.iter().enumerate().filter_map(age).collect()
}

/// Creates the columns of the response.
pub fn assemble(
    catalog: &Catalog,
    selection: &FeatureSelection,
    plan: &LookupPlan,
    rows: &mut ValidatedRows,
    now: EventTime,
    options: LookupOptions,
) -> Result<EncodedColumns, ApiError> {
    let row_count =
        |selected: &SelectedView| if plan.is_shared[selected.group] { 1 } else { plan.row_count };
    let mut arrays = ResponseArrays::default();
    let mut array_indexes = Vec::with_capacity(selection.views.len());
    for selected in &selection.views {
        let resolver = ViewResolver {
            view: selected,
            row_count: row_count(selected),
            limits: EventTimeLimits::for_source(catalog, &selected.source, now),
            options,
            rows_by_node: &mut view_rows_by_node(selected, &mut rows.node_rows),
        };
        let missing = &rows.missing_keys[selected.group];
        array_indexes.push(resolver.resolve(missing, &mut arrays)?);
    }
    let node_rows = &rows.node_rows;
    let views =
        selection.views.iter().zip(array_indexes).map(|(selected, array_indexes)| ResolvedView {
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
pub fn assemble_rows(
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
        rows_by_node: &mut [NodeViewRows { row_indexes: &rows, staging: &mut *staging }],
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
    node_rows
        .iter_mut()
        .map(|part| &mut part.groups[selected.group])
        .map(|rows| NodeViewRows {
            row_indexes: &rows.keys,
            staging: &mut rows.views[selected.index_in_group],
        })
        .collect()
}

/// The rows of one view with their final values.
struct ResolvedView<'a> {
    /// Whether one row applies to all rows of the response.
    is_shared: bool,
    row_count: usize,
    /// The rows of each node, with their indexes in the response.
    rows_by_node: Vec<(&'a [u32], &'a StagedRows)>,
    /// The arrays of each column of the layout; empty if no column has any.
    array_indexes: Vec<ArrayIndexes>,
}

/// A row in which not all values are served as they are stored.
struct ResolvedRow {
    /// The index in the response.
    row: usize,
    cells: ResolvedCells,
}

enum ResolvedCells {
    /// All cells have this result. Their staged values are already replaced.
    Same(CellResult),
    /// Each cell has its own state.
    Separate { node: usize, staged_row: usize, cells: Vec<StagedCell> },
}

/// Replaces what replicas returned for one view by what the response contains: expired and missing
/// values by defaults, regional values by their combination. It happens in the staged rows, so that
/// all rows can be encoded in the same way.
struct ViewResolver<'a, 'r> {
    view: &'a SelectedView,
    row_count: usize,
    limits: EventTimeLimits,
    options: LookupOptions,
    rows_by_node: &'a mut [NodeViewRows<'r>],
}

impl ViewResolver<'_, '_> {
    /// Replaces the values. The rows in `missing` are unavailable. Returns the arrays of each
    /// column of the layout; nothing if no column has any.
    fn resolve(
        mut self,
        missing: &[u32],
        arrays: &mut ResponseArrays,
    ) -> Result<Vec<ArrayIndexes>, ApiError> {
        let unavailable_row = |row: &u32| ResolvedRow {
            row: *row as usize,
            cells: ResolvedCells::Same(CellResult::without_value(ValueStatus::Unavailable)),
        };
        let mut rows = missing.iter().map(unavailable_row).collect();
        for node in 0..self.rows_by_node.len() {
            self.resolve_rows(node, &mut rows);
        }
        let mut array_indexes = if rows.is_empty() && !self.options.include_event_times {
            Vec::new()
        } else {
            self.resolve_columns(&rows, arrays)
        };
        if self.view.built_column_count() < self.view.layout.columns().len() {
            self.withhold_unbuilt_columns(&mut array_indexes, arrays);
        }
        let mut staging = self.rows_by_node.iter().map(|rows| &rows.staging);
        if staging.any(|staging| staging.is_truncated()) {
            return Err(response_too_large_error());
        }
        Ok(array_indexes)
    }

    /// Makes the features that are not built unavailable in all rows. They are the last columns.
    fn withhold_unbuilt_columns(
        &self,
        array_indexes: &mut Vec<ArrayIndexes>,
        arrays: &mut ResponseArrays,
    ) {
        let all_rows: Vec<usize> = (0..self.row_count).collect();
        let statuses = arrays.add_unavailable(0, self.row_count, &all_rows);
        let mut unavailable = ArrayIndexes { statuses, times: 0 };
        if self.options.include_event_times {
            let times = vec![EventTime::default(); self.row_count];
            unavailable.times = SharedArrayTable::default().add_times(&times, arrays);
        }
        array_indexes.resize(self.view.built_column_count(), ArrayIndexes::default());
        array_indexes.resize(self.view.layout.columns().len(), unavailable);
    }

    /// Replaces the rows of one node that are absent, unavailable or expired as a whole.
    fn resolve_rows(&mut self, node: usize, resolved_rows: &mut Vec<ResolvedRow>) {
        let NodeViewRows { row_indexes, staging } = &mut self.rows_by_node[node];
        let earliest_served_time = self.limits.earliest_served_time();
        let mut exceptions = staging.take_exceptional_rows().into_iter().peekable();
        let mut default_row = None;
        for (staged_row, row) in row_indexes.iter().enumerate() {
            let exception = exceptions.next_if(|(index, _)| *index as usize == staged_row);
            let time = staging.times()[staged_row];
            let result = match exception.map(|(_, exception)| exception) {
                Some(ExceptionalRow::Cells(cells)) => {
                    resolved_rows.push(ResolvedRow {
                        row: *row as usize,
                        cells: ResolvedCells::Separate { node, staged_row, cells },
                    });
                    continue;
                }
                Some(ExceptionalRow::Absent) => CellResult::without_value(ValueStatus::NotFound),
                Some(ExceptionalRow::Unavailable) => {
                    CellResult::without_value(ValueStatus::Unavailable)
                }
                None if time < earliest_served_time => {
                    CellResult::with_age_check(self.limits, time, ValueStatus::Present)
                }
                None => continue,
            };
            // The staged bytes of an unavailable row are empty.
            if result.status != ValueStatus::Unavailable {
                let default_row = default_row
                    .get_or_insert_with(|| build_default_row(self.view, self.options, staging));
                staging.replace_row(staged_row, default_row);
            }
            resolved_rows
                .push(ResolvedRow { row: *row as usize, cells: ResolvedCells::Same(result) });
        }
    }

    /// Replaces single cells, column by column, and adds the statuses and event times of each
    /// column to the response.
    fn resolve_columns(
        &mut self,
        rows: &[ResolvedRow],
        arrays: &mut ResponseArrays,
    ) -> Vec<ArrayIndexes> {
        let view = self.view;
        let columns = &view.layout.columns()[..view.built_column_count()];
        let mut table = SharedArrayTable::default();
        let mut statuses = vec![ValueStatus::Present as u8; self.row_count];
        let mut times = self.collect_times();
        let is_same = |row: &ResolvedRow| matches!(row.cells, ResolvedCells::Same(_));
        let are_all_same = rows.iter().all(is_same);
        let mut indexes_by_default = [None; 2];
        let mut array_indexes = Vec::with_capacity(columns.len());
        for (index, column) in columns.iter().enumerate() {
            let default = find_default(view, index, self.options);
            // If no cell has a state of its own, columns differ only in whether they have a default.
            let known_indexes = &mut indexes_by_default[usize::from(default.is_some())];
            if let Some(indexes) = known_indexes.filter(|_| are_all_same) {
                array_indexes.push(indexes);
                continue;
            }
            let mut is_all_present = true;
            for row in rows {
                let result = self.resolve_cell(row, index, column);
                let default = find_default_for(result.status, view, index, self.options);
                statuses[row.row] = result.status as u8 + default.map_or(0, |_| DEFAULTED);
                is_all_present &= result.status == ValueStatus::Present;
                if let Some(time) = times.get_mut(row.row) {
                    *time = result.time;
                }
            }
            let indexes = ArrayIndexes {
                statuses: if is_all_present { 0 } else { table.add_statuses(&statuses, arrays) },
                times: if self.options.include_event_times {
                    table.add_times(&times, arrays)
                } else {
                    0
                },
            };
            *known_indexes = Some(indexes);
            array_indexes.push(indexes);
        }
        array_indexes
    }

    /// Returns the result of a cell, and replaces its staged value if this has not happened yet.
    fn resolve_cell(
        &mut self,
        row: &ResolvedRow,
        column_index: usize,
        column: &StagedColumn,
    ) -> CellResult {
        let (node, staged_row, cells) = match &row.cells {
            ResolvedCells::Same(result) => return *result,
            ResolvedCells::Separate { node, staged_row, cells } => (*node, *staged_row, cells),
        };
        let staging = &mut self.rows_by_node[node].staging;
        let result = CellResult::from_cell(&cells[column_index], column, self.limits);
        match (result.status, result.combined) {
            (ValueStatus::Present, Some(word)) => {
                staging.replace_value(staged_row, column, &word[..column.width]);
            }
            (ValueStatus::Present, None) => {}
            (status, _) => {
                let default = find_default_for(status, self.view, column_index, self.options);
                staging.replace_value(staged_row, column, default.unwrap_or_default());
            }
        }
        result
    }

    /// Returns the event time of each row of the response; nothing if event times are not requested.
    fn collect_times(&self) -> Vec<EventTime> {
        if !self.options.include_event_times {
            return Vec::new();
        }
        let mut times = vec![EventTime::default(); self.row_count];
        for rows in &*self.rows_by_node {
            for (row, time) in rows.row_indexes.iter().zip(rows.staging.times()) {
                times[*row as usize] = *time;
            }
        }
        times
    }
}

/// Returns the default of a column, if the response may contain it. An expired row is purged some
/// time later. Both have the default, so that a model does not see a change when that happens.
fn find_default(view: &SelectedView, column: usize, options: LookupOptions) -> Option<&[u8]> {
    let default = view.feature(column).default.as_deref();
    default.filter(|_| options.include_defaults && column < view.built_column_count())
}

/// Returns the default of a column, if it replaces a value with this status.
fn find_default_for(
    status: ValueStatus,
    view: &SelectedView,
    column: usize,
    options: LookupOptions,
) -> Option<&[u8]> {
    let is_replaced = match status {
        ValueStatus::NotFound | ValueStatus::OutsideMaxAge => true,
        ValueStatus::NullValue => view.feature(column).has_default_for_null,
        ValueStatus::Present | ValueStatus::Unavailable => false,
    };
    is_replaced.then(|| find_default(view, column, options))?
}

fn build_default_row(
    view: &SelectedView,
    options: LookupOptions,
    staging: &mut StagedRows,
) -> Vec<u8> {
    staging.build_row(|column| find_default(view, column, options))
}
