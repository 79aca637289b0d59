//! Applies the `checks` of features and event fields to written rows, and counts the violations.

use parking_lot::Mutex;
use proto::{
    cell_list::CellList,
    event_stream::KNOWN_TIME_FIELD,
    id::{FeatureId, ViewId},
    reason::{ErrorReason, RequestError},
    schema::RowSchema,
};
use registry::{
    catalog::{CatalogView, ViewKind},
    checks::{OnViolation, ValueCheck, format_number},
};
use std::collections::BTreeMap;

/// How many written values have failed each check of each feature or field.
#[derive(Debug, Default)]
pub struct Violations(BTreeMap<(ViewId, FeatureId, ValueCheck), u64>);

/// The violations of all writes and Kafka records that this process has parsed.
#[derive(Debug, Default)]
pub struct ViolationCounts(Mutex<Violations>);

/// Which of the rows that fail a check are rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Enforcement {
    /// Those that fail a check with `on_violation: reject`.
    AsDeclared,
    /// All of them. The load of a stream, or the period of a batch source, then fails, and changes nothing.
    Always,
}

impl Enforcement {
    /// Returns `None` if the view has no checks. `reference` is the name that the write gave.
    ///
    /// The rows of a replacement are checked again before its switch. They are checked here too,
    /// because a straggling writer can add rows while that check is running.
    pub fn for_write(view: &CatalogView, reference: &str) -> Option<Self> {
        let is_load = view.is_stream() && reference.contains('#');
        let enforcement = if is_load { Self::Always } else { Self::AsDeclared };
        view.written_columns().has_checks.then_some(enforcement)
    }
}

impl Violations {
    /// Counts the checks that a row fails, and returns an error if that rejects the row. `schema` is
    /// the one with which the cells of a view's row were encoded.
    pub fn check_row(
        &mut self,
        view: &CatalogView,
        schema: &RowSchema,
        cells: &CellList,
        enforcement: Enforcement,
    ) -> Result<(), RequestError> {
        let columns = view.written_columns();
        let mut result = Ok(());
        for (id, value) in cells.iter().take_while(|(id, _)| *id != KNOWN_TIME_FIELD) {
            let Some((checks, value)) = columns[id].checks.as_ref().zip(value) else { continue };
            let ty = match view.kind {
                ViewKind::Rows => schema.columns()[usize::from(id.0)].ty,
                ViewKind::Aggregate(_) | ViewKind::Stream(_) => columns.type_of(id),
            };
            let Some(violation) = checks.find_violation(ty, value) else { continue };
            *self.0.entry((view.definition.id, id, violation.check)).or_default() += 1;
            let is_rejected = enforcement == Enforcement::Always
                || checks.declared.on_violation == OnViolation::Reject;
            if is_rejected && result.is_ok() {
                let name = columns[id].name.as_str();
                let value = violation
                    .number
                    .map_or("the value".to_owned(), |number| format_number(ty, number));
                let message = format!(
                    "{} {name} fails its checks: {value} is {}; correct the data, or change the checks",
                    columns.noun,
                    checks.declared.describe_failure(violation.check)
                );
                result = Err(RequestError::for_field(ErrorReason::CheckFailed, name, message));
            }
        }
        result
    }
}

impl ViolationCounts {
    pub fn add(&self, violations: &Violations) {
        for (check, count) in &violations.0 {
            *self.0.lock().0.entry(*check).or_default() += count;
        }
    }

    pub fn get(&self, view: ViewId, feature: FeatureId, check: ValueCheck) -> u64 {
        self.0.lock().0.get(&(view, feature, check)).copied().unwrap_or(0)
    }
}
