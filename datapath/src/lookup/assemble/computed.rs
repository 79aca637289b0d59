//! Computed features: hands the served values to a service's expressions, and stages the results
//! like the rows of one more view.
//!
//! The crate `expression` knows only values and nulls. This file adds the statuses. A result is
//! unavailable if any of its inputs is, even inside `coalesce`, so a failure never becomes a default.

use super::{
    Assembler, DEFAULTED, GroupRows, ValueStatus, has_value,
    resolve::find_default,
    statuses::{ArrayIndexes, SharedArrayTable},
};
use crate::{
    admission::LookupMemory,
    error::ApiError,
    lookup::{
        plan::response_too_large_error,
        select::{SelectedColumn, SelectedProgram, ValueOrigin},
        staging::{StagedColumn, StagedRows},
    },
};
use bytes::Bytes;
use expression::{Arena, Column, Context};
use proto::{key::EntityKey, limits::MESSAGE_BYTES, time::EventTime, types::FeatureType, value};
use std::sync::Arc;

const PRESENT: u8 = ValueStatus::Present as u8;
const NOT_FOUND: u8 = ValueStatus::NotFound as u8;
const UNAVAILABLE: u8 = ValueStatus::Unavailable as u8;

/// The values of one feature as a lookup serves them, which is after the TTL and with defaults.
pub struct ServedColumn<'a> {
    staged: &'a StagedRows,
    column: &'a StagedColumn,
    /// See [`GroupRows::staged_rows`].
    staged_rows: &'a [u32],
    /// Whether the service serves the feature in a narrower type than it has now.
    is_narrowed: bool,
    is_shared: bool,
    /// Empty if all values are present.
    pub(super) statuses: Bytes,
}

/// A computed feature that supplies a join key, and is therefore evaluated before the others.
pub struct ComputedKey {
    rows: GroupRows,
    /// The index in the layout of the computed features.
    column: usize,
    statuses: Bytes,
}

impl ComputedKey {
    pub fn as_column(&self) -> ServedColumn<'_> {
        let staged = &self.rows.views[0];
        ServedColumn {
            staged,
            column: &staged.layout().columns()[self.column],
            staged_rows: &self.rows.staged_rows,
            is_narrowed: false,
            is_shared: staged.row_count() == 1,
            statuses: self.statuses.clone(),
        }
    }
}

impl<'a> ServedColumn<'a> {
    const fn index_of(&self, row: usize) -> usize {
        if self.is_shared { 0 } else { row }
    }

    /// The value with this index among the group's rows, if there is one.
    #[inline]
    fn value(&self, index: usize) -> Option<&'a [u8]> {
        let value = self.staged.value(self.staged_rows[index] as usize, self.column);
        value.filter(|_| self.statuses.get(index).is_none_or(|status| has_value(*status)))
    }

    fn values(&self) -> impl Iterator<Item = Option<&'a [u8]>> {
        (0..self.staged_rows.len()).map(|index| self.value(index))
    }

    /// The staged values of `WIDTH` bytes, whatever their status. With a constant width, decoding
    /// them compiles to a much shorter loop than [`Self::values`] does.
    fn fixed_values<const WIDTH: usize>(&self) -> impl Iterator<Item = Option<&'a [u8]>> {
        let bytes = self.staged.fixed_bytes().get(self.column.offset..).unwrap_or_default();
        let row_bytes = self.staged.layout().row_bytes();
        self.staged_rows.iter().map(move |row| Some(&bytes[*row as usize * row_bytes..][..WIDTH]))
    }

    /// The status and the value of one row, modulo their number. `None` if there are no rows.
    pub fn sample(&self, row: usize) -> Option<(u8, Option<&'a [u8]>)> {
        let index = row.checked_rem(self.staged_rows.len())?;
        Some((self.statuses.get(index).copied().unwrap_or(PRESENT), self.value(index)))
    }

    /// The value in a row of the response.
    pub fn value_in_row(&self, row: usize) -> Option<&'a [u8]> {
        self.value(self.index_of(row))
    }

    pub fn has_unavailable_values(&self) -> bool {
        self.statuses.contains(&UNAVAILABLE)
    }

    pub fn is_unavailable(&self, row: usize) -> bool {
        self.statuses.get(self.index_of(row)) == Some(&UNAVAILABLE)
    }

    /// Appends the value of a row to a key. Returns `false` if it is missing, or too long for a key.
    pub fn append_to_key(&self, row: usize, key: &mut EntityKey) -> bool {
        let FeatureType::Scalar(scalar) = self.column.ty else {
            unreachable!("the registry accepts only scalars as keys");
        };
        self.value_in_row(row).is_some_and(|value| key.push_stored(scalar, value).is_ok())
    }

    fn to_expression_input(&self) -> Column<'a> {
        let ty = self.column.ty;
        let mut input = match ty.width() {
            Some(4) => Column::from_stored(ty, self.fixed_values::<4>()),
            Some(8) => Column::from_stored(ty, self.fixed_values::<8>()),
            _ => Column::from_stored(ty, self.values()),
        };
        input.set_nulls(self.statuses.iter().map(|status| !has_value(*status)));
        if let Column::Floats(floats) = &mut input
            && self.is_narrowed
        {
            for float in floats {
                *float = f64::from(*float as f32);
            }
        }
        input
    }
}

impl Assembler<'_> {
    /// Returns the values of a column whose group has been added.
    pub fn read_column(&self, column: &SelectedColumn) -> ServedColumn<'_> {
        self.read_with_statuses(column, self.statuses_of(column))
    }

    /// Whether a value does not fit the narrower type in which a service serves the column.
    pub fn has_misfit(&self, column: &SelectedColumn) -> bool {
        self.read_with_statuses(column, Bytes::new()).has_unavailable_values()
    }

    fn read_with_statuses(&self, column: &SelectedColumn, statuses: Bytes) -> ServedColumn<'_> {
        let selected = &self.selection.views[column.view];
        let staged = &selected.layout.columns()[column.column];
        let rows = &self.groups[selected.group];
        let mut served = ServedColumn {
            staged: &rows.views[selected.index_in_group],
            column: staged,
            staged_rows: &rows.staged_rows,
            is_narrowed: column.ty != staged.ty,
            is_shared: self.plan.is_shared[selected.group],
            statuses,
        };
        if served.is_narrowed {
            let mut with_misfits = served.statuses.to_vec();
            with_misfits.resize(rows.staged_rows.len(), PRESENT);
            for (status, value) in with_misfits.iter_mut().zip(served.values()) {
                let wide = value.and_then(<[u8]>::first_chunk);
                if wide.is_some_and(|wide| value::narrow(column.ty, *wide).is_none()) {
                    *status = UNAVAILABLE;
                }
            }
            served.statuses = with_misfits.into();
        }
        served
    }

    /// The size that the stored hidden inputs would add to the response if they were returned.
    pub fn count_input_bytes(&self) -> usize {
        let count_bytes = |input: &SelectedColumn| -> usize {
            let selected = &self.selection.views[input.view];
            match input.ty.width() {
                _ if selected.source.is_request() => 0,
                Some(width) => width * self.plan.row_count_of(selected.group),
                None => self.read_column(input).values().flatten().map(<[u8]>::len).sum(),
            }
        };
        self.selection.inputs.iter().map(count_bytes).sum()
    }

    /// Evaluates the expressions, and adds their results as the last group.
    pub fn add_computed_features(
        &mut self,
        selected: &SelectedProgram,
        memory: &LookupMemory,
    ) -> Result<(), ApiError> {
        let row_count = self.plan.row_count_of(self.selection.views[selected.view].group);
        let (staged, statuses_by_column) = self.evaluate(selected, row_count, memory)?;
        let mut table = SharedArrayTable::default();
        for statuses in &statuses_by_column {
            let mut indexes = ArrayIndexes::default();
            if !ValueStatus::are_all_present(statuses) {
                indexes.statuses = table.add_statuses(statuses, &mut self.arrays);
            }
            if self.options.include_event_times {
                let time_of = |status: &u8| match *status {
                    PRESENT => self.now,
                    _ => EventTime::default(),
                };
                let times: Vec<_> = statuses.iter().map(time_of).collect();
                indexes.times = table.add_times(&times, &mut self.arrays);
            }
            self.array_indexes[selected.view].push(indexes);
        }
        self.groups.push(GroupRows::in_order(staged));
        Ok(())
    }

    /// Evaluates one of the [key programs](super::FeatureSelection::key_programs).
    pub fn compute_key(
        &self,
        selected: &SelectedProgram,
        memory: &LookupMemory,
    ) -> Result<ComputedKey, ApiError> {
        let is_shared = self.plan.shared_keys.contains(&selected.first_column);
        let row_count = if is_shared { 1 } else { self.plan.row_count };
        let (staged, mut statuses) = self.evaluate(selected, row_count, memory)?;
        Ok(ComputedKey {
            rows: GroupRows::in_order(staged),
            column: selected.first_column,
            statuses: statuses.swap_remove(0).into(),
        })
    }

    /// Returns the results with their defaults, and the statuses of each computed feature.
    fn evaluate(
        &self,
        selected: &SelectedProgram,
        row_count: usize,
        memory: &LookupMemory,
    ) -> Result<(StagedRows, Vec<Vec<u8>>), ApiError> {
        let mut inputs = Vec::with_capacity(selected.inputs.len());
        let mut failed_inputs = Vec::new();
        for (index, input) in selected.inputs.iter().enumerate() {
            match input {
                ValueOrigin::Feature(column) => {
                    let column = self.read_column(self.selection.read_column(*column));
                    inputs.push(column.to_expression_input());
                    if column.has_unavailable_values() {
                        failed_inputs.push((index, column));
                    }
                }
                ValueOrigin::Request(key) => {
                    let ty = FeatureType::Scalar(selected.join_keys[*key].ty);
                    inputs.push(Column::from_stored(ty, self.plan.expression_key_values(*key)));
                }
            }
        }
        let context = Context {
            now_micros: self.now.micros().cast_signed(),
            include_defaults: self.options.include_defaults,
        };
        let arena = Arena::with_limit(MESSAGE_BYTES);
        let results = selected.program.evaluate(inputs, context, &arena);
        if arena.is_exhausted() {
            return Err(response_too_large_error());
        }
        memory.add(arena.allocated_bytes())?;

        let view = &self.selection.views[selected.view];
        let mut staged = StagedRows::unfilled(Arc::clone(&view.layout), row_count);
        let mut statuses_by_column = Vec::with_capacity(results.len());
        let results = results.into_iter().zip(selected.program.outputs());
        for (index, (result, output)) in (selected.first_column..).zip(results) {
            let column = &view.layout.columns()[index];
            let earlier_bytes = staged.unplanned_bytes();
            let mut statuses = stage_result(result, column, &mut staged);
            for (_, input) in
                failed_inputs.iter().filter(|(input, _)| output.inputs.contains(input))
            {
                for row in (0..row_count).filter(|row| input.is_unavailable(*row)) {
                    statuses[row] = UNAVAILABLE;
                    staged.replace_value(row, column, &[]);
                }
            }
            let default = find_default(view, index, self.options);
            if let Some(default) = default.filter(|_| statuses.contains(&NOT_FOUND)) {
                for (row, status) in statuses.iter_mut().enumerate() {
                    if *status == NOT_FOUND {
                        *status += DEFAULTED;
                        staged.replace_value(row, column, default);
                    }
                }
            }
            if staged.is_truncated() {
                return Err(response_too_large_error());
            }
            memory.add(staged.unplanned_bytes() - earlier_bytes)?;
            statuses_by_column.push(statuses);
        }
        Ok((staged, statuses_by_column))
    }
}

/// Writes the results of one expression to their column, and returns their statuses.
fn stage_result(result: Column<'_>, column: &StagedColumn, staged: &mut StagedRows) -> Vec<u8> {
    let row_count = staged.row_count();
    let status_if = |has_value: bool| if has_value { PRESENT } else { NOT_FOUND };
    // Without an early exit, the loop is vectorized.
    let has_nulls = |floats: &[f64]| floats.iter().fold(false, |any, float| any | float.is_nan());
    match result {
        // This is the usual result, and it needs no decision for each row.
        Column::Floats(floats) if !has_nulls(&floats) => {
            let floats = broadcast(floats, row_count);
            staged.fill_column(column, floats.iter().map(|float| float.to_le_bytes()));
            vec![PRESENT; row_count]
        }
        Column::Floats(floats) => {
            let floats = broadcast(floats, row_count);
            let encode = |float: &f64| if float.is_nan() { [0; 8] } else { float.to_le_bytes() };
            staged.fill_column(column, floats.iter().map(encode));
            floats.iter().map(|float| status_if(!float.is_nan())).collect()
        }
        Column::Integers(integers) => {
            let integers = broadcast(integers, row_count);
            let encode = |integer: &Option<i64>| integer.unwrap_or(0).to_le_bytes();
            staged.fill_column(column, integers.iter().map(encode));
            integers.iter().map(|integer| status_if(integer.is_some())).collect()
        }
        Column::Bools(flags) => {
            let flags = broadcast(flags, row_count);
            staged.fill_column(column, flags.iter().map(|flag| [u8::from(*flag == Some(true))]));
            flags.iter().map(|flag| status_if(flag.is_some())).collect()
        }
        Column::Bytes(texts) => {
            let texts = broadcast(texts, row_count);
            for (row, text) in texts.iter().enumerate() {
                staged.replace_value(row, column, text.unwrap_or_default());
            }
            texts.iter().map(|text| status_if(text.is_some())).collect()
        }
    }
}

/// Repeats a value that all rows share.
fn broadcast<T: Copy>(mut values: Vec<T>, row_count: usize) -> Vec<T> {
    if let [shared] = values[..] {
        values.resize(row_count, shared);
    }
    values
}
