//! Step 4 of a lookup: turns staged rows into the encoded columns of the response, and gives each
//! value its status. It uses no clock: the caller passes one `now` for the whole lookup.
//!
//! Two passes do this. The first changes only exceptional rows (missing rows, nulls, expired values,
//! regional values, failed shards), in their staged form. The second writes all rows to their place
//! in the response, several at a time. Between the passes, the final values supply the keys of later
//! rounds and the inputs of computed features.

mod computed;
mod encode;
mod exceptional_cell;
mod matrix;
mod statuses;

use super::{
    EncodedResponse,
    fetch::EntityRows,
    plan::{LookupPlan, response_too_large_error},
    select::{FeatureSelection, SelectedColumn, SelectedView},
    staging::{ExceptionalRow, StagedCell, StagedColumn, StagedRows},
};
use crate::error::ApiError;
use bytes::Bytes;
pub(super) use computed::ServedColumn;
pub(super) use encode::EncodedColumns;
use exceptional_cell::CellResult;
use proto::time::EventTime;
use registry::{
    Catalog,
    catalog::{CatalogView, FeatureSource},
};
use statuses::{ArrayIndexes, ResponseArrays, SharedArrayTable};
pub use statuses::{DEFAULTED, StatusCounts, ValueCounts, ValueStatus, has_value};
use std::{mem, time::Duration};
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
            FeatureSource::Request(_) | FeatureSource::Computed(_) => {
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

/// The rows of one entity group, numbered as the response numbers them.
pub(super) struct GroupRows {
    /// What each node returned. No row is in more than one part.
    pub parts: Vec<EntityRows>,
    /// The rows that are in no part.
    pub unavailable_rows: Vec<u32>,
}

/// Collects the entity groups of one lookup in their order, and then encodes the columns.
pub(super) struct Assembler<'a> {
    catalog: &'a Catalog,
    selection: &'a FeatureSelection,
    plan: &'a LookupPlan<'a>,
    options: LookupOptions,
    pub now: EventTime,
    /// The parts of each group so far, with their final values.
    pub groups: Vec<Vec<EntityRows>>,
    arrays: ResponseArrays,
    /// The [`ResolvedView::array_indexes`] of each view.
    array_indexes: Vec<Vec<ArrayIndexes>>,
    /// If the lookup records ages: selects the row, modulo the number of rows.
    age_sample: Option<usize>,
    /// The age of the sampled row of each view, unless that row is exceptional or has expired.
    pub ages: Vec<(usize, Duration)>,
}

impl<'a> Assembler<'a> {
    pub fn new(
        catalog: &'a Catalog,
        selection: &'a FeatureSelection,
        plan: &'a LookupPlan<'a>,
        request: &packed::LookupRequest,
        now: EventTime,
        age_sample: Option<usize>,
    ) -> Self {
        Self {
            catalog,
            selection,
            plan,
            options: LookupOptions {
                include_defaults: !request.no_defaults,
                include_event_times: request.event_times,
                include_names: !request.omit_names,
            },
            now,
            groups: Vec::with_capacity(selection.groups.len()),
            arrays: ResponseArrays::default(),
            array_indexes: vec![Vec::new(); selection.views.len()],
            age_sample,
            ages: Vec::new(),
        }
    }

    /// Adds the next groups of the selection, and determines their final values and statuses.
    pub fn add_groups(
        &mut self,
        groups: impl IntoIterator<Item = GroupRows>,
    ) -> Result<(), ApiError> {
        for GroupRows { mut parts, unavailable_rows } in groups {
            let group = self.groups.len();
            for index in &self.selection.groups[group].views {
                let selected = &self.selection.views[*index];
                let limits = EventTimeLimits::for_source(self.catalog, &selected.source, self.now);
                if let Some(age) = self.sample_age(selected, &parts, limits) {
                    self.ages.push((*index, age));
                }
                let resolver = ViewResolver {
                    view: selected,
                    row_count: self.plan.row_count_of(group),
                    limits,
                    options: self.options,
                    rows_by_node: &mut view_rows_by_node(selected, &mut parts),
                };
                self.array_indexes[*index] =
                    resolver.resolve(&unavailable_rows, &mut self.arrays)?;
            }
            self.groups.push(parts);
        }
        Ok(())
    }

    /// Adds the groups of request features, which follow those of the views.
    pub fn add_request_features(&mut self, groups: Vec<StagedRows>) -> Result<(), ApiError> {
        self.add_groups(groups.into_iter().map(|rows| GroupRows {
            parts: vec![EntityRows::in_order(rows)],
            unavailable_rows: Vec::new(),
        }))
    }

    fn sample_age(
        &self,
        selected: &SelectedView,
        parts: &[EntityRows],
        limits: EventTimeLimits,
    ) -> Option<Duration> {
        let mut times = parts.iter().flat_map(|part| part.views[selected.index_in_group].times());
        let row = self.age_sample?.checked_rem(times.clone().count())?;
        let time = *times.nth(row)?;
        let is_served = time > EventTime::default() && time >= limits.earliest_served_time();
        is_served.then(|| Duration::from_micros(self.now.micros().saturating_sub(time.micros())))
    }

    /// The statuses of each hidden input. They are empty if all of its values are present.
    pub fn input_statuses(&self) -> Vec<Bytes> {
        let statuses_of = |input: &SelectedColumn| {
            let staged = &self.selection.views[input.view].layout.columns()[input.column];
            // Only the values show which of them do not fit a narrower type.
            if input.ty == staged.ty {
                self.statuses_of(input)
            } else {
                self.read_column(input).statuses
            }
        };
        self.selection.inputs.iter().map(statuses_of).collect()
    }

    fn statuses_of(&self, column: &SelectedColumn) -> Bytes {
        let index = (self.array_indexes_of(column).statuses as usize).checked_sub(1);
        index.map_or_else(Bytes::new, |index| self.arrays.statuses[index].clone())
    }

    fn array_indexes_of(&self, column: &SelectedColumn) -> ArrayIndexes {
        self.array_indexes[column.view].get(column.column).copied().unwrap_or_default()
    }

    /// Creates the columns of the response. Afterwards, only the rows and their ages are left.
    pub fn encode(&mut self, input_statuses: &[Bytes]) -> Result<EncodedColumns, ApiError> {
        let selection = self.selection;
        if !selection.inputs.is_empty() {
            self.drop_arrays_of_inputs();
        }
        let array_indexes = mem::take(&mut self.array_indexes);
        let arrays = mem::take(&mut self.arrays);
        let views = selection.views.iter().zip(array_indexes).map(|(selected, array_indexes)| {
            let parts = self.groups[selected.group].iter();
            ResolvedView {
                is_shared: self.plan.is_shared[selected.group],
                row_count: self.plan.row_count_of(selected.group),
                rows_by_node: parts
                    .map(|part| (&*part.keys, &part.views[selected.index_in_group]))
                    .collect(),
                array_indexes,
            }
        });
        let views: Vec<_> = views.collect();
        let mut columns = match &self.plan.matrix {
            None => encode::encode_columns(selection, &views, arrays, self.options),
            Some(layout) => encode::encode_matrix(selection, &views, layout, arrays, self.options),
        }?;
        for (input, statuses) in selection.inputs.iter().zip(input_statuses) {
            columns.value_counts.add_input(input.view, views[input.view].row_count, statuses);
        }
        Ok(columns)
    }

    /// Leaves the statuses and event times of hidden inputs out of the response.
    fn drop_arrays_of_inputs(&mut self) {
        let columns = &self.selection.columns;
        let mut indexes: Vec<_> =
            columns.iter().map(|column| self.array_indexes_of(column)).collect();
        self.arrays.retain_arrays_of(&mut indexes);
        for (column, new_indexes) in columns.iter().zip(indexes) {
            if let Some(indexes) = self.array_indexes[column.view].get_mut(column.column) {
                *indexes = new_indexes;
            }
        }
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
    parts: &'a mut [EntityRows],
) -> Vec<NodeViewRows<'a>> {
    parts
        .iter_mut()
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
