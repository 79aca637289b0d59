//! Builds a program from the steps of a training plan. A plan can come from a manifest, which is a file, so its steps
//! pass the same type checker as an expression's text.

use super::{
    check::scalar_type,
    error::{Problem, Span},
    functions::Function,
    steps::{Steps, Term},
};
use crate::{Input, Operator, Output, Program};
use proto::{
    types::{FeatureType, ScalarType},
    value::TypedValue,
};

#[derive(Debug, Clone)]
pub enum PlannedStep {
    Input(Input),
    Literal(TypedValue, ScalarType),
    /// The [name](Operator::name) of an operator, and the indexes of earlier steps.
    Call(String, Vec<usize>),
}

/// Says why the steps of a plan are no program of this release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidPlanError(pub String);

impl Program {
    /// `outputs` has the name of each computed feature, and the index of its step.
    pub fn from_plan(
        planned: Vec<PlannedStep>,
        outputs: &[(&str, usize)],
    ) -> Result<Self, InvalidPlanError> {
        compile(planned, outputs).map_err(|problem| InvalidPlanError(problem.message))
    }
}

fn compile(planned: Vec<PlannedStep>, results: &[(&str, usize)]) -> Result<Program, Problem> {
    let mut steps = Steps::default();
    let mut terms = Vec::new();
    for step in planned {
        terms.push(add_step(&mut steps, step, &terms)?);
    }
    let mut outputs = Vec::new();
    for (name, index) in results {
        let term = find_term(&terms, *index)?;
        let ty = scalar_type(&term)?;
        let step = steps.add_term(&term)?;
        outputs.push(Output {
            name: (*name).to_owned(),
            step,
            ty,
            inputs: steps.find_inputs(step),
        });
    }
    Ok(steps.into_program(outputs))
}

fn add_step(steps: &mut Steps, step: PlannedStep, earlier: &[Term]) -> Result<Term, Problem> {
    let span = Span::default();
    match step {
        PlannedStep::Input(input) => steps.add_input(input, span),
        PlannedStep::Literal(value, ty) => {
            let is_wide = !matches!(ty, ScalarType::Int32 | ScalarType::Float32);
            let has_type =
                value == TypedValue::Null || value.encode(FeatureType::Scalar(ty)).is_ok();
            if !is_wide || !has_type {
                return span.refuse(format!(
                    "a literal of type {} is {}",
                    ty.as_str(),
                    value.kind()
                ));
            }
            Ok(Term::literal(value, ty, span))
        }
        PlannedStep::Call(name, operands) => {
            let operands = operands.into_iter().map(|operand| find_term(earlier, operand));
            let mut operands = operands.collect::<Result<Vec<_>, _>>()?;
            if let [operand] = &mut operands[..]
                && name == Operator::ToFloat.name()
            {
                steps.convert_to_number(operand)?;
                return Ok(operand.clone());
            }
            match Function::for_step(&name, operands.len()) {
                Some(function) => steps.apply(function, &mut operands, span),
                None => span.refuse(format!("the operator '{name}' is unknown with such operands")),
            }
        }
    }
}

fn find_term(terms: &[Term], index: usize) -> Result<Term, Problem> {
    let missing = || Span::default().refuse("a step refers to one that does not precede it");
    terms.get(index).cloned().map_or_else(missing, Ok)
}
