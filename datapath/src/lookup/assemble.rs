//! Step 4 of a lookup: turns staged rows into the encoded columns of the response, and gives each
//! value its status. It uses no clock: the caller passes one `now` for the whole lookup.
//!
//! Two passes do this. The first, in `resolve`, works on the staged rows, and so once for each
//! distinct key. It replaces missing and expired values by defaults, and finds the statuses. The
//! second copies the values to their places in the response. Between the passes, the final values
//! supply the keys of later rounds and the inputs of computed features.

mod computed;
mod encode;
mod exceptional_cell;
mod matrix;
mod resolve;
mod statuses;

use super::{
    EncodedResponse,
    plan::LookupPlan,
    select::{FeatureSelection, SelectedColumn},
    staging::StagedRows,
};
use crate::error::ApiError;
use bytes::Bytes;
pub(super) use computed::ServedColumn;
pub(super) use encode::{EncodedColumns, UnavailableValue};
use proto::time::EventTime;
use registry::{
    Catalog,
    catalog::{CatalogView, FeatureSource},
};
use resolve::ViewResolver;
use statuses::{ArrayIndexes, ResponseArrays};
pub use statuses::{DEFAULTED, StatusCounts, ValueCounts, ValueStatus, has_value};
use std::{iter, mem, time::Duration};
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

/// The rows of one entity group.
#[derive(Debug, Default)]
pub struct GroupRows {
    /// For each view of the group, one row for each distinct key.
    pub views: Vec<StagedRows>,
    /// For each row of the response, the index of its staged row in all these views. A shared group
    /// has a single row.
    pub staged_rows: Vec<u32>,
}

impl GroupRows {
    /// Wraps the rows of a single view, of which row *n* fills row *n* of the response.
    fn in_order(rows: StagedRows) -> Self {
        Self { staged_rows: (0..).take(rows.row_count()).collect(), views: vec![rows] }
    }
}

/// Collects the entity groups of one lookup, and then encodes the columns.
pub(super) struct Assembler<'a> {
    catalog: &'a Catalog,
    selection: &'a FeatureSelection,
    plan: &'a LookupPlan<'a>,
    options: LookupOptions,
    pub now: EventTime,
    /// The rows of each group, with their final values. A group is empty until it is added.
    pub groups: Vec<GroupRows>,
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
        let read_group_count = selection.groups.len() - usize::from(selection.program.is_some());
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
            groups: iter::repeat_with(GroupRows::default).take(read_group_count).collect(),
            arrays: ResponseArrays::default(),
            array_indexes: vec![Vec::new(); selection.views.len()],
            age_sample,
            ages: Vec::new(),
        }
    }

    /// Adds the groups from index `first` on, and determines their final values and statuses.
    pub fn add_groups(
        &mut self,
        first: usize,
        groups: impl IntoIterator<Item = GroupRows>,
    ) -> Result<(), ApiError> {
        for (number, mut rows) in (first..).zip(groups) {
            let group = &self.selection.groups[number];
            for (index, staged) in group.views.iter().zip(&mut rows.views) {
                let view = &self.selection.views[*index];
                let limits = EventTimeLimits::for_source(self.catalog, &view.source, self.now);
                if let Some(age) = self.sample_age(staged, limits) {
                    self.ages.push((*index, age));
                }
                let resolver = ViewResolver {
                    view,
                    limits,
                    options: self.options,
                    staged,
                    staged_rows: &rows.staged_rows,
                };
                self.array_indexes[*index] = resolver.resolve(&mut self.arrays)?;
            }
            self.groups[number] = rows;
        }
        Ok(())
    }

    /// Adds the groups of request features, which follow those of the views.
    pub fn add_request_features(&mut self, groups: Vec<StagedRows>) -> Result<(), ApiError> {
        let first = self.groups.len() - groups.len();
        self.add_groups(first, groups.into_iter().map(GroupRows::in_order))
    }

    fn sample_age(&self, staged: &StagedRows, limits: EventTimeLimits) -> Option<Duration> {
        let time = staged.times()[self.age_sample?.checked_rem(staged.row_count())?];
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
            let rows = &self.groups[selected.group];
            ResolvedView {
                is_shared: self.plan.is_shared[selected.group],
                staged: &rows.views[selected.index_in_group],
                staged_rows: &rows.staged_rows,
                array_indexes,
            }
        });
        let views: Vec<_> = views.collect();
        let mut columns = match &self.plan.matrix {
            None => encode::encode_columns(selection, &views, arrays, self.options),
            Some(layout) => encode::encode_matrix(selection, &views, layout, arrays, self.options),
        }?;
        for (input, statuses) in selection.inputs.iter().zip(input_statuses) {
            columns.value_counts.add_input(input.view, views[input.view].row_count(), statuses);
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
    let staged_rows: &Vec<u32> = &(0..).take(staging.row_count()).collect();
    let mut arrays = ResponseArrays::default();
    let resolver =
        ViewResolver { view: &selection.views[0], limits, options, staged: staging, staged_rows };
    let array_indexes = resolver.resolve(&mut arrays)?;
    let view = ResolvedView { is_shared: false, staged: staging, staged_rows, array_indexes };
    let columns = encode::encode_columns(selection, &[view], arrays, options)?;
    let arrays = packed::LookupResponse {
        statuses: columns.arrays.statuses,
        times: columns.arrays.times,
        ..Default::default()
    };
    Ok(EncodedResponse::new(columns.bytes, &arrays)?.decode())
}

/// The rows of one view with their final values.
struct ResolvedView<'a> {
    /// Whether one row applies to all rows of the response.
    is_shared: bool,
    staged: &'a StagedRows,
    /// See [`GroupRows::staged_rows`].
    staged_rows: &'a [u32],
    /// The arrays of each column of the layout; empty if no column has any.
    array_indexes: Vec<ArrayIndexes>,
}

impl ResolvedView<'_> {
    const fn row_count(&self) -> usize {
        self.staged_rows.len()
    }
}
