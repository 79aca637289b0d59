//! The steps that compute one feature of a view. For an aggregate, they are the operations from
//! which the crate `aggregate` composes its function.

use aggregate::{Comparison, Operand, Operation, Term, WindowAggregate};
use proto::{id::FeatureId, name::EVENT_TIME, schema::Combine, types::ScalarType};
use registry::{
    aggregation::{EventsDefinition, WindowComputation},
    catalog::CatalogView,
    event_condition::{ComparedValue, ComparedValues},
};
use wire::v1::{self, EventComparison, PlanOperation};

/// A window of a feature. A ratio has two, and a stored feature has none.
struct FeatureWindow<'a> {
    computation: WindowComputation,
    aggregate: WindowAggregate,
    term: Term,
    list_columns: Vec<Operand>,
    events: &'a EventsDefinition,
}

fn list_windows(view: &CatalogView, feature: FeatureId) -> Vec<FeatureWindow<'_>> {
    let (Some(aggregates), Some(events)) = (view.as_aggregate(), view.definition.events()) else {
        return Vec::new();
    };
    let schema = &aggregates.defined_schema;
    let name = &view.definition.features[usize::from(feature.0)].name;
    let windows = view.definition.window_computations(name).into_iter().map(|computation| {
        let aggregate = events.resolve_window(&computation).expect("the planner has checked it");
        let term = schema.term_of(&aggregate).expect("the planner has checked it");
        let list_columns = schema.list_columns(feature);
        FeatureWindow { computation, aggregate, term, list_columns, events }
    });
    windows.collect()
}

pub(super) fn plan_steps(view: &CatalogView, feature: FeatureId) -> Vec<v1::PlanStep> {
    let mut steps = Steps::default();
    let windows = list_windows(view, feature);
    let results: Vec<_> =
        windows.iter().map(|window| steps.add_term(&window.term, window)).collect();
    if results.len() == 2 {
        steps.add(PlanOperation::Divide, results, None);
    }
    if windows.is_empty() {
        let operation = match view.definition.features[usize::from(feature.0)].combine {
            Combine::Latest => PlanOperation::Latest,
            Combine::Sum => PlanOperation::SumOfRegions,
            Combine::Min => PlanOperation::MinOfRegions,
            Combine::Max => PlanOperation::MaxOfRegions,
        };
        steps.add(operation, Vec::new(), None);
    }
    steps.0
}

/// The steps of one column. Each method returns the index of the step that has its result.
#[derive(Default)]
struct Steps(Vec<v1::PlanStep>);

impl Steps {
    fn add(
        &mut self,
        operation: PlanOperation,
        operands: Vec<u32>,
        events: Option<v1::WindowEvents>,
    ) -> u32 {
        self.0.push(v1::PlanStep { operation: operation.into(), operands, events });
        self.0.len() as u32 - 1
    }

    fn add_term(&mut self, term: &Term, window: &FeatureWindow<'_>) -> u32 {
        let operands = term.operands.iter().map(|term| self.add_term(term, window)).collect();
        let events = term.operands.is_empty().then(|| window.select_events());
        self.add(to_plan_operation(term.operation), operands, events)
    }
}

const fn to_plan_operation(operation: Operation) -> PlanOperation {
    match operation {
        Operation::Count => PlanOperation::Count,
        Operation::IntegerSum => PlanOperation::IntegerSum,
        Operation::FloatSum => PlanOperation::FloatSum,
        Operation::SumOfSquares => PlanOperation::SumOfSquares,
        Operation::DecayedCount => PlanOperation::DecayedCount,
        Operation::DecayedSum => PlanOperation::DecayedSum,
        Operation::Min => PlanOperation::Min,
        Operation::Max => PlanOperation::Max,
        Operation::Last => PlanOperation::Last,
        Operation::LastN => PlanOperation::LastN,
        Operation::LastDistinct => PlanOperation::LastDistinct,
        Operation::CountDistinct => PlanOperation::CountDistinct,
        Operation::Percentile => PlanOperation::Percentile,
        Operation::Divide => PlanOperation::Divide,
        Operation::StandardDeviation => PlanOperation::StandardDeviation,
    }
}

impl FeatureWindow<'_> {
    fn select_events(&self) -> v1::WindowEvents {
        let name_of = |operand: &Operand| match operand {
            Operand::EventTime => EVENT_TIME.to_owned(),
            Operand::Field(id) => self.events.fields[usize::from(id.0)].name.to_string(),
        };
        let mut conditions = Vec::new();
        for (name, condition) in &self.computation.filters {
            let (_, ty) = self.events.find_field(name.as_str()).expect("the filter was resolved");
            for (comparison, values) in condition.comparisons() {
                conditions.push(to_condition(name.to_string(), ty, comparison, values));
            }
        }
        let aggregate = &self.aggregate;
        let decay = aggregate.decay();
        v1::WindowEvents {
            field: name_of(&aggregate.operand.unwrap_or(Operand::EventTime)),
            window_us: aggregate.window.length().as_micros() as u64,
            hop_us: aggregate.window.hop().as_micros() as u64,
            conditions,
            n: aggregate.n.unwrap_or(0) as u32,
            list_fields: self.list_columns.iter().map(name_of).collect(),
            p: aggregate.p.unwrap_or(0.0),
            half_life_us: decay.map_or(0, |decay| decay.half_life_micros),
            epoch_half_lives: decay.map_or(0, |decay| decay.epoch_half_lives as u32),
        }
    }
}

fn to_condition(
    field: String,
    ty: ScalarType,
    comparison: Comparison,
    values: &ComparedValues,
) -> v1::EventCondition {
    let comparison = match (comparison, values.list()) {
        (Comparison::Equal, None) => EventComparison::IsNull,
        (Comparison::Equal, Some(_)) => EventComparison::Unspecified,
        (Comparison::NotEqual, None) => EventComparison::IsNotNull,
        (Comparison::NotEqual, Some(_)) => EventComparison::NoneOf,
        (Comparison::Greater, _) => EventComparison::Greater,
        (Comparison::GreaterOrEqual, _) => EventComparison::GreaterOrEqual,
        (Comparison::Less, _) => EventComparison::Less,
        (Comparison::LessOrEqual, _) => EventComparison::LessOrEqual,
    };
    let mut condition =
        v1::EventCondition { field, comparison: comparison.into(), ..Default::default() };
    for value in values.list().unwrap_or_default() {
        match (value, value.to_float(ty)) {
            (_, Some(float)) => condition.floats.push(float),
            (ComparedValue::Bool(flag), None) => condition.integers.push((*flag).into()),
            (ComparedValue::Number(number), None) => condition.integers.extend(number.as_i64()),
            (ComparedValue::Text(text), None) => condition.strings.push(text.clone()),
        }
    }
    condition
}
