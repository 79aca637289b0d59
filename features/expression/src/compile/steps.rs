//! The steps of a program while it is compiled. Equal steps are added only once.

use super::error::{Problem, Span};
use crate::{
    Input, Operator, Output, Program, Step,
    column::normalize,
    limits::{CHAIN, STEPS, TEXT_STEPS},
};
use proto::{
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use std::collections::BTreeMap;

/// A part of an expression whose types are checked.
#[derive(Clone)]
pub struct Term {
    pub source: Source,
    /// `None` for a `null` to which no other operand has given a type yet.
    pub ty: Option<FeatureType>,
    pub span: Span,
}

#[derive(Clone)]
pub enum Source {
    /// A literal becomes a step only when it is used, because its use can change its type.
    Literal(TypedValue),
    Step(usize),
}

impl Term {
    pub fn literal(value: TypedValue, ty: ScalarType, span: Span) -> Self {
        let value = if let TypedValue::Float64(float) = value {
            if float.is_finite() { TypedValue::Float64(normalize(float)) } else { TypedValue::Null }
        } else {
            value
        };
        Self { source: Source::Literal(value), ty: Some(FeatureType::Scalar(ty)), span }
    }

    pub fn known_type(&self) -> Result<FeatureType, Problem> {
        match self.ty {
            Some(ty) => Ok(ty),
            None => self.span.refuse(
                "this `null` has no type; use it beside another value, as in `if(x > 0, x, null)`",
            ),
        }
    }
}

/// What makes two steps equal.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum StepKey {
    Input(usize),
    /// The type and the stored bytes, which null does not have.
    Literal(FeatureType, Option<Vec<u8>>),
    Operation(&'static str, Vec<usize>),
}

#[derive(Debug, Default)]
pub struct Steps {
    inputs: Vec<Input>,
    steps: Vec<Step>,
    /// For each step, the number of operators in the longest chain that ends with it.
    chain_lengths: Vec<usize>,
    indexes: BTreeMap<StepKey, usize>,
}

impl Steps {
    pub fn add_input(&mut self, input: Input, span: Span) -> Result<Term, Problem> {
        let ty = match input.ty {
            FeatureType::Scalar(scalar) => FeatureType::Scalar(widen(scalar)),
            FeatureType::List(element) => FeatureType::List(widen(element)),
            FeatureType::Vector(..) => input.ty,
        };
        let known = self.inputs.iter().position(|known| known.name == input.name);
        let index = known.unwrap_or(self.inputs.len());
        let step = Step { operator: Operator::Input(index), operands: Vec::new(), ty };
        let step = self.add(StepKey::Input(index), step, span)?;
        if known.is_none() {
            self.inputs.push(input);
        }
        Ok(Term { source: Source::Step(step), ty: Some(ty), span })
    }

    /// Adds an operator whose operands already have the types that it needs.
    pub fn add_operation(
        &mut self,
        operator: Operator,
        operands: &[Term],
        result: ScalarType,
        span: Span,
    ) -> Result<Term, Problem> {
        self.add_typed_operation(operator, operands, FeatureType::Scalar(result), span)
    }

    /// Like [`Self::add_operation`], for a result that may be a list.
    pub fn add_typed_operation(
        &mut self,
        operator: Operator,
        operands: &[Term],
        ty: FeatureType,
        span: Span,
    ) -> Result<Term, Problem> {
        let operands: Vec<usize> =
            operands.iter().map(|term| self.add_term(term)).collect::<Result<_, _>>()?;
        let key = StepKey::Operation(operator.name(), operands.clone());
        let step = self.add(key, Step { operator, operands, ty }, span)?;
        Ok(Term { source: Source::Step(step), ty: Some(ty), span })
    }

    /// Returns the index of the term's step, and adds that step if the term is a new literal.
    pub fn add_term(&mut self, term: &Term) -> Result<usize, Problem> {
        match &term.source {
            Source::Step(index) => Ok(*index),
            Source::Literal(value) => {
                let ty = term.known_type()?;
                let step =
                    Step { operator: Operator::Literal(value.clone()), operands: Vec::new(), ty };
                self.add(StepKey::Literal(ty, value.encode(ty).ok()), step, term.span)
            }
        }
    }

    fn add(&mut self, key: StepKey, step: Step, span: Span) -> Result<usize, Problem> {
        if let Some(index) = self.indexes.get(&key) {
            return Ok(*index);
        }
        let index = self.steps.len();
        if index == STEPS {
            return span.refuse(format!(
                "the expressions have more than {STEPS} different operators, inputs and literals; \
                 simplify them, or split their service or stream"
            ));
        }
        if step.operator.creates_text()
            && self.steps.iter().filter(|step| step.operator.creates_text()).count() == TEXT_STEPS
        {
            return span.refuse(format!(
                "the expressions create more than {TEXT_STEPS} different texts and lists; simplify \
                 them, or split their service or stream"
            ));
        }
        let chains = step.operands.iter().map(|operand| self.chain_lengths[*operand] + 1);
        let chain_length = chains.max().unwrap_or(0);
        if chain_length > CHAIN {
            return span.refuse(format!(
                "this is a chain of more than {CHAIN} operators, including those of the computed \
                 features that it uses; group long sums, as in `(a + b) + (c + d)`"
            ));
        }
        self.steps.push(step);
        self.chain_lengths.push(chain_length);
        self.indexes.insert(key, index);
        Ok(index)
    }

    /// The ascending indexes of the inputs that a step depends on.
    pub fn find_inputs(&self, last: usize) -> Vec<usize> {
        let mut is_needed = vec![false; last + 1];
        is_needed[last] = true;
        let mut inputs = Vec::new();
        for (index, step) in self.steps[..=last].iter().enumerate().rev() {
            if !is_needed[index] {
                continue;
            }
            for operand in &step.operands {
                is_needed[*operand] = true;
            }
            if let Operator::Input(input) = step.operator {
                inputs.push(input);
            }
        }
        inputs.reverse();
        inputs
    }

    pub fn count(&self) -> usize {
        self.steps.len()
    }

    /// Keeps only the first `count` steps and their inputs.
    pub fn truncate(&mut self, count: usize) {
        for step in self.steps.drain(count..) {
            if let Operator::Input(index) = step.operator {
                self.inputs.truncate(index);
            }
        }
        self.chain_lengths.truncate(count);
        self.indexes.retain(|_, index| *index < count);
    }

    pub fn into_program(self, outputs: Vec<Output>) -> Program {
        Program::new(self.inputs, self.steps, outputs)
    }
}

fn widen(scalar: ScalarType) -> ScalarType {
    match scalar {
        ScalarType::Int32 | ScalarType::Int64 => ScalarType::Int64,
        ScalarType::Float32 | ScalarType::Float64 => ScalarType::Float64,
        ScalarType::Bool | ScalarType::String | ScalarType::Bytes | ScalarType::Timestamp => scalar,
    }
}
