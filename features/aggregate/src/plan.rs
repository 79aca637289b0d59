//! Adds the features of a training plan to a schema. A plan can come from a manifest, which is a file, so each step
//! must pass the checks of a definition.

use crate::{
    filter::EventFilter,
    formula::Formula,
    function::{AggregateFunction, Operand, Operation, Term, WindowAggregate},
    number::is_number,
    schema::AggregateSchema,
    window::Window,
};
use proto::types::{FeatureType, ScalarType};
use std::time::Duration;

/// Far more than any function has. This bounds the recursion of a formula.
const MAX_STEPS: usize = 64;

#[derive(Debug, Clone)]
pub struct PlannedStep {
    pub operation: Operation,
    /// Indexes of earlier steps, each of which can be used once.
    pub operands: Vec<usize>,
    /// Set if the step has no operands.
    pub events: Option<PlannedEvents>,
}

/// The settings of a [`WindowAggregate`], without a function.
#[derive(Debug, Clone)]
pub struct PlannedEvents {
    pub operand: Operand,
    pub filter: EventFilter,
    pub window: Window,
    pub n: Option<usize>,
    pub p: Option<f64>,
    pub half_life: Option<Duration>,
    /// See [`AggregateSchema::list_columns`].
    pub list_columns: Vec<Operand>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no aggregate function has such steps")]
pub struct InvalidStepError;

impl AggregateSchema {
    /// Adds a feature whose last step gives its value, and returns its type.
    ///
    /// # Panics
    /// If a step names a field that the events do not have.
    pub fn add_planned_feature(
        &mut self,
        steps: &[PlannedStep],
    ) -> Result<FeatureType, InvalidStepError> {
        if steps.len() > MAX_STEPS {
            return Err(InvalidStepError);
        }
        let mut results = Vec::new();
        for step in steps {
            let result = match &step.events {
                Some(events) if step.operands.is_empty() => self.add_step(step.operation, events),
                Some(_) => None,
                None => combine_results(step, &mut results),
            };
            results.push(Some(result.ok_or(InvalidStepError)?));
        }
        let (formula, ty) = results.pop().flatten().ok_or(InvalidStepError)?;
        self.features.push((formula, ty));
        Ok(ty)
    }

    fn add_step(
        &mut self,
        operation: Operation,
        events: &PlannedEvents,
    ) -> Option<(Formula, FeatureType)> {
        let term = Term { operation, operands: Vec::new() };
        // The first column of a list decides the order of events with equal times.
        if operation == Operation::LastN {
            for column in &events.list_columns {
                self.add_term(&term, &self.find_aggregate(operation, events, *column)?);
            }
        }
        let aggregate = self.find_aggregate(operation, events, events.operand)?;
        let (_, ty) = self.column_of(&aggregate);
        Some((self.add_term(&term, &aggregate), operation.result_type(ty)))
    }

    /// Finds a function that accepts these settings, and that reads its events with this operation.
    fn find_aggregate(
        &self,
        operation: Operation,
        events: &PlannedEvents,
        operand: Operand,
    ) -> Option<WindowAggregate> {
        if operation.operand_count() != 0 {
            return None;
        }
        let PlannedEvents { ref filter, window, n, p, half_life, .. } = *events;
        let mut aggregates = AggregateFunction::all().map(|function| {
            let filter = filter.clone();
            WindowAggregate { function, operand: Some(operand), filter, window, n, p, half_life }
        });
        aggregates
            .find(|aggregate| self.term_of(aggregate).is_ok_and(|term| term.contains(operation)))
    }
}

fn combine_results(
    step: &PlannedStep,
    results: &mut [Option<(Formula, FeatureType)>],
) -> Option<(Formula, FeatureType)> {
    if step.operands.is_empty() || step.operands.len() != step.operation.operand_count() {
        return None;
    }
    let operands = step.operands.iter().map(|operand| match results.get_mut(*operand)?.take()? {
        (formula, FeatureType::Scalar(ty)) if is_number(ty) => Some(formula),
        _ => None,
    });
    let formula = Formula::of_operands(step.operation, operands.collect::<Option<_>>()?);
    Some((formula, step.operation.result_type(ScalarType::Float64)))
}
