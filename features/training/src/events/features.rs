//! Turns the steps of a plan into a schema of the crate `aggregate`.

use super::Fields;
use crate::{
    error::{Error, Result},
    output::OutputColumn,
    spec::{ConditionSpec, StepSpec, WindowSpec},
};
use aggregate::{
    AggregateSchema, Comparison, Condition, EventFilter, Operand, Operation, PlannedEvents,
    PlannedStep, Precision, Window,
};
use proto::{
    conversion::value_json,
    id::FeatureId,
    name::EVENT_TIME,
    types::{FeatureType, ScalarType},
};
use serde_json::Value as Json;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

#[derive(Debug)]
pub(super) struct Features {
    types: Vec<ScalarType>,
    steps: Vec<Vec<PlannedStep>>,
    pub rounded: Arc<AggregateSchema>,
    pub full: Arc<AggregateSchema>,
    /// The fields that a feature aggregates or filters by, in ascending order.
    pub used_fields: Vec<usize>,
    /// The fields that a feature aggregates, and those of them whose floats it adds.
    pub operands: Vec<usize>,
    pub added_fields: Vec<usize>,
    /// The lists that leave out long texts.
    pub text_lists: Vec<FeatureId>,
}

impl Features {
    pub fn new(specs: &[Vec<StepSpec>], fields: &Fields, columns: &[OutputColumn]) -> Result<Self> {
        let plan =
            |steps: &Vec<StepSpec>| steps.iter().map(|step| plan_step(step, fields)).collect();
        let steps: Vec<Vec<_>> = specs.iter().map(plan).collect::<Result<_>>()?;
        let types: Vec<_> = (0..fields.count()).map(|field| fields.type_of(field)).collect();
        let create_schema = |precision| {
            let mut schema = AggregateSchema::new(types.clone()).with_precision(precision);
            for (steps, column) in steps.iter().zip(columns) {
                let ty = schema.add_planned_feature(steps).map_err(Error::plan)?;
                if ty != column.stored_type {
                    return Err(Error::plan(format!("{ty} is read as {}", column.stored_type)));
                }
            }
            Ok(Arc::new(schema))
        };
        let full = create_schema(Precision::Full)?;
        let list_operands = |is_wanted: fn(Operation) -> bool| {
            let wanted = steps.iter().flatten().filter(|step| is_wanted(step.operation));
            let fields = wanted.filter_map(|step| match step.events.as_ref()?.operand {
                Operand::Field(field) => Some(usize::from(field.0)),
                Operand::EventTime => None,
            });
            fields.collect::<BTreeSet<_>>().into_iter().collect()
        };
        Ok(Self {
            rounded: create_schema(Precision::Rounded)?,
            used_fields: full.used_fields().into_iter().map(|field| field.0.into()).collect(),
            operands: list_operands(|_| true),
            added_fields: list_operands(|operation| operation == Operation::FloatSum),
            text_lists: full.text_lists().collect(),
            full,
            types,
            steps,
        })
    }

    /// The indexes of the columns and of their steps that have a `where`.
    pub fn list_filtered_steps(&self) -> Vec<(usize, usize)> {
        let columns = self.steps.iter().enumerate();
        let places =
            columns.flat_map(|(column, steps)| (0..steps.len()).map(move |step| (column, step)));
        places
            .filter(|place| self.filter_of(*place).is_some_and(|filter| !filter.is_empty()))
            .collect()
    }

    pub fn filter_of(&self, (column, step): (usize, usize)) -> Option<&EventFilter> {
        Some(&self.steps[column][step].events.as_ref()?.filter)
    }

    pub fn schema_of_step(&self, column: usize, step: usize) -> Result<AggregateSchema> {
        let steps = self.steps.get(column).and_then(|steps| steps.get(step..=step));
        let mut schema = AggregateSchema::new(self.types.clone());
        schema.add_planned_feature(steps.unwrap_or_default()).map_err(Error::plan)?;
        Ok(schema)
    }
}

fn plan_step(spec: &StepSpec, fields: &Fields) -> Result<PlannedStep> {
    Ok(PlannedStep {
        operation: spec.operation,
        operands: spec.operands.clone(),
        events: spec.events.as_ref().map(|events| plan_events(events, fields)).transpose()?,
    })
}

fn plan_events(spec: &WindowSpec, fields: &Fields) -> Result<PlannedEvents> {
    let find_operand = |name: &String| {
        if name == EVENT_TIME {
            return Ok(Operand::EventTime);
        }
        fields.find(name).map(|index| Operand::Field(FeatureId(index as u16)))
    };
    let [length, hop] = [spec.window_us, spec.hop_us].map(Duration::from_micros);
    let mut filter = EventFilter::new();
    for condition in &spec.conditions {
        add_condition(&mut filter, condition, fields)?;
    }
    Ok(PlannedEvents {
        operand: find_operand(&spec.field)?,
        filter,
        window: Window::with_hop(length, hop)
            .ok_or_else(|| Error::plan("no window has such a length and such a hop"))?,
        n: spec.n,
        p: spec.p,
        half_life: spec.half_life_us.map(Duration::from_micros),
        list_columns: spec.list_fields.iter().map(find_operand).collect::<Result<_>>()?,
    })
}

/// A plan has a condition for each comparison, and a filter has one for each field.
fn add_condition(filter: &mut EventFilter, spec: &ConditionSpec, fields: &Fields) -> Result {
    let index = fields.find(&spec.field)?;
    let ty = fields.type_of(index);
    let condition =
        filter.entry(FeatureId(index as u16)).or_insert(Condition::Passes(ty, [].into()));
    let conflict = || Error::plan(format!("the conditions on {} do not fit together", spec.field));
    let Condition::Passes(_, comparisons) = condition else { return Err(conflict()) };
    match (spec.comparison, &spec.values) {
        (Comparison::NotEqual, None) => {}
        (Comparison::Equal, None) if comparisons.is_empty() => *condition = Condition::IsNull,
        (comparison, Some(values)) if !comparisons.contains_key(&comparison) => {
            let values = values.iter().map(|value| encode(value, ty));
            comparisons.insert(comparison, values.collect::<Result<_>>()?);
        }
        _ => return Err(conflict()),
    }
    Ok(())
}

fn encode(value: &Json, ty: ScalarType) -> Result<Vec<u8>> {
    let ty = FeatureType::Scalar(ty);
    value_json::convert(ty, value).map_err(Error::plan)?.encode(ty).map_err(Error::plan)
}
