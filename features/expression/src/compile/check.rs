//! The type checker. It converts each operand to exactly the type that its operator needs, so
//! the evaluator never chooses a conversion.

use super::{
    error::{Problem, Span},
    functions::{Function, Signature},
    steps::{Source, Steps, Term},
};
use crate::Operator;
use proto::{
    conversion::value_text::parse_zone,
    types::{
        FeatureType::{List, Scalar, Vector},
        ScalarType::{self, Bool, Float64, Int64, Timestamp},
    },
    value::TypedValue,
};
use std::slice;

const TIMESTAMP_ADVICE: &str =
    "; to get a number from timestamps, write `seconds(from, to)`, as in `seconds(x, now())`";

impl Steps {
    /// Checks and adds a function or an operator. The parser has checked the number of operands.
    pub fn apply(
        &mut self,
        function: Function,
        operands: &mut [Term],
        span: Span,
    ) -> Result<Term, Problem> {
        let Function { operator, signature } = function;
        let result = match signature {
            Signature::Arithmetic => {
                for operand in &mut *operands {
                    self.convert_to_number(operand)?;
                }
                Float64
            }
            Signature::Logic => {
                self.convert(operands, Bool)?;
                Bool
            }
            Signature::Equality => {
                refuse_null(operands)?;
                self.unify(operands)?;
                Bool
            }
            Signature::Order => {
                if matches!(self.unify(operands)?, Bool | ScalarType::Bytes) {
                    return span.refuse("bools and bytes have no order; use `=` or `!=`");
                }
                Bool
            }
            Signature::InLiterals => {
                refuse_null(&operands[1..])?;
                require_literals(&operands[1..])?;
                self.unify(operands)?;
                Bool
            }
            Signature::InList => {
                operands.reverse();
                let count =
                    self.apply(Function::new(operator, Signature::ListAndValue), operands, span)?;
                let zero = Term::literal(TypedValue::Int64(0), Int64, span);
                return self.add_operation(Operator::Greater, &[count, zero], Bool, span);
            }
            Signature::NullTest => Bool,
            Signature::Choice => {
                self.convert(&mut operands[..1], Bool)?;
                self.unify(&mut operands[1..])?
            }
            Signature::Alternatives | Signature::Extreme => {
                let ty = self.unify(operands)?;
                if matches!(signature, Signature::Extreme)
                    && !matches!(ty, Int64 | Float64 | Timestamp)
                {
                    return refuse_type(&operands[0], "a number or a timestamp", "");
                }
                return operands[1..].iter().try_fold(operands[0].clone(), |left, right| {
                    self.add_operation(operator.clone(), &[left, right.clone()], ty, span)
                });
            }
            Signature::Fixed(types, result) => {
                if operator == Operator::Contains && matches!(operands[0].ty, Some(List(_))) {
                    return refuse_type(&operands[0], "string", "; for a list, write `x in list`");
                }
                for (operand, ty) in operands.iter_mut().zip(types) {
                    self.convert(slice::from_mut(operand), *ty)?;
                }
                return self.add_typed_operation(operator, operands, result, span);
            }
            Signature::Integer => {
                if operands[0].ty == Some(Scalar(Int64)) {
                    return Ok(Term { span, ..operands[0].clone() });
                }
                self.convert_to_number(&mut operands[0])?;
                Int64
            }
            Signature::Calendar => {
                let time = self.convert_to_local_time(operands, span)?;
                return self.add_operation(operator, &[time], Int64, span);
            }
            Signature::Substring => {
                let mut operands = operands.to_vec();
                operands.resize(3, Term::literal(TypedValue::Int64(i64::MAX), Int64, span));
                self.convert(&mut operands[..1], ScalarType::String)?;
                self.convert(&mut operands[1..], Int64)?;
                return self.add_operation(operator, &operands, ScalarType::String, span);
            }
            Signature::Texts => {
                for operand in &mut *operands {
                    self.convert_to_text(operand)?;
                }
                ScalarType::String
            }
            Signature::Length => {
                if operands[0].ty == Some(Scalar(ScalarType::String)) {
                    return self.apply(Function::TEXT_LENGTH, operands, span);
                }
                element_type(&operands[0])?;
                Int64
            }
            Signature::Vectors => {
                require_equal_dimensions(&operands[0], &operands[1])?;
                Float64
            }
            Signature::Lists => {
                let ty = List(element_type(&operands[0])?);
                if let Some(other) = operands.iter().find(|operand| operand.ty != Some(ty)) {
                    return refuse_type(other, &format!("{ty} like the first list"), "");
                }
                Int64
            }
            Signature::NumberList => {
                if !matches!(element_type(&operands[0])?, Int64 | Float64) {
                    return refuse_type(&operands[0], "a list of numbers", "");
                }
                Float64
            }
            Signature::OrderedList => {
                let element = element_type(&operands[0])?;
                if !matches!(element, Int64 | Float64 | Timestamp) {
                    return refuse_type(&operands[0], "a list of numbers or timestamps", "");
                }
                element
            }
            Signature::ListAndIndex => {
                let element = element_type(&operands[0])?;
                self.convert(&mut operands[1..], Int64)?;
                element
            }
            Signature::ListAndValue => {
                let element = element_type(&operands[0])?;
                self.convert(&mut operands[1..], element)?;
                Int64
            }
            Signature::Map => {
                let [keys, values, key] = [0, 1, 2].map(|index| operands[index].clone());
                let search = Function::new(Operator::Position, Signature::ListAndValue);
                let position = self.apply(search, &mut [keys, key], span)?;
                let element = element_type(&values)?;
                return self.add_operation(operator, &[values, position], element, span);
            }
        };
        self.add_operation(operator, operands, result, span)
    }

    /// Gives scalars one type, and returns it. Integers beside a float become floats.
    fn unify(&mut self, terms: &mut [Term]) -> Result<ScalarType, Problem> {
        let first = terms.iter().find(|term| term.ty.is_some()).unwrap_or(&terms[0]);
        let mut common = scalar_type(first)?;
        for term in terms.iter().filter(|term| term.ty.is_some()) {
            let ty = scalar_type(term)?;
            let advice = match (common, ty) {
                _ if ty == common => continue,
                (Int64, Float64) | (Float64, Int64) => {
                    common = Float64;
                    continue;
                }
                (Timestamp, _) | (_, Timestamp) => TIMESTAMP_ADVICE,
                (Bool, Int64 | Float64) | (Int64 | Float64, Bool) => {
                    "; write `true` or `false`, or make the bool a number with `if(x, 1, 0)`"
                }
                (ScalarType::String, Int64 | Float64) | (Int64 | Float64, ScalarType::String) => {
                    "; write strings in quotes, and numbers without them"
                }
                _ => "",
            };
            return first.span.join(term.span).refuse(format!(
                "these values must have the same type, but are {} and {}{advice}",
                common.as_str(),
                ty.as_str(),
            ));
        }
        self.convert(terms, common)?;
        Ok(common)
    }

    /// Requires terms of type `wanted`. A `null` gets that type, and an integer can become a float.
    fn convert(&mut self, terms: &mut [Term], wanted: ScalarType) -> Result<(), Problem> {
        for term in terms {
            match (*term.ty.get_or_insert(Scalar(wanted)), wanted) {
                (ty, _) if ty == Scalar(wanted) => {}
                (Scalar(Int64), Float64) => self.convert_to_number(term)?,
                (Scalar(Float64), Int64) => {
                    let advice = "; arithmetic always gives a float64, so write `int(x)` (the \
                                  index -1 is the last element)";
                    return refuse_type(term, "int64", advice);
                }
                (_, Bool) => {
                    let advice = "; write a condition, such as `x > 0` or `x is not null`";
                    return refuse_type(term, "bool", advice);
                }
                _ => return refuse_type(term, wanted.as_str(), ""),
            }
        }
        Ok(())
    }

    /// Takes a timestamp, and optionally a zone. A zone from a feature can only be checked later.
    fn convert_to_local_time(
        &mut self,
        operands: &mut [Term],
        span: Span,
    ) -> Result<Term, Problem> {
        let [_, zone] = &*operands else {
            self.convert(operands, Timestamp)?;
            return Ok(operands[0].clone());
        };
        if let Source::Literal(TypedValue::String(name)) = &zone.source
            && let Err(error) = parse_zone(name)
        {
            return zone.span.refuse(error.to_string());
        }
        self.apply(Function::IN_ZONE, operands, span)
    }

    fn convert_to_text(&mut self, term: &mut Term) -> Result<(), Problem> {
        match *term.ty.get_or_insert(Scalar(ScalarType::String)) {
            Scalar(ScalarType::String) => Ok(()),
            Scalar(Int64) => {
                let span = term.span;
                *term = self.apply(Function::TO_TEXT, slice::from_mut(term), span)?;
                Ok(())
            }
            Scalar(Float64) => refuse_type(term, "a string or an integer", "; write `int(x)`"),
            Scalar(_) | List(_) | Vector(..) => refuse_type(term, "a string or an integer", ""),
        }
    }

    /// Makes a float of an operand of arithmetic.
    pub fn convert_to_number(&mut self, term: &mut Term) -> Result<(), Problem> {
        term.ty.get_or_insert(Scalar(Float64));
        *term = match (scalar_type(term)?, &term.source) {
            (Float64, _) => return Ok(()),
            (_, Source::Literal(TypedValue::Int64(integer))) => {
                Term::literal(TypedValue::Float64(*integer as f64), Float64, term.span)
            }
            (Int64 | Bool, _) => {
                self.add_operation(Operator::ToFloat, slice::from_ref(term), Float64, term.span)?
            }
            (Timestamp, _) => return refuse_type(term, "a number", TIMESTAMP_ADVICE),
            _ => return refuse_type(term, "a number", ""),
        };
        Ok(())
    }
}

pub fn scalar_type(term: &Term) -> Result<ScalarType, Problem> {
    let advice = match term.known_type()? {
        Scalar(scalar) => return Ok(scalar),
        List(_) => "; use `x in list`, or a function such as `length` or `element`",
        Vector(..) => "; use `dot` or `cosine`",
    };
    refuse_type(term, "a single value", advice)
}

fn element_type(term: &Term) -> Result<ScalarType, Problem> {
    if let Some(List(element)) = term.ty { Ok(element) } else { refuse_type(term, "a list", "") }
}

fn require_equal_dimensions(left: &Term, right: &Term) -> Result<(), Problem> {
    let dimension = |term: &Term| match term.ty {
        Some(Vector(_, dimension)) => Ok(dimension),
        Some(List(_)) => {
            refuse_type(term, "a vector", "; give the feature a type like `vector<float32, 128>`")
        }
        Some(Scalar(_)) | None => refuse_type(term, "a vector", ""),
    };
    let first = dimension(left)?;
    let second = dimension(right)?;
    if first == second {
        return Ok(());
    }
    left.span.join(right.span).refuse(format!(
        "these vectors must have the same dimension, but have {first} and {second} elements"
    ))
}

fn require_literals(terms: &[Term]) -> Result<(), Problem> {
    match terms.iter().find(|term| matches!(term.source, Source::Step(_))) {
        None => Ok(()),
        Some(term) => term.span.refuse(
            "the brackets after `in` can only contain literals; write `x = a or x = b`, or \
             `x in view:feature` without brackets for a list feature",
        ),
    }
}

fn refuse_null(terms: &[Term]) -> Result<(), Problem> {
    match terms.iter().find(|term| term.ty.is_none()) {
        None => Ok(()),
        Some(term) => term
            .span
            .refuse("a comparison with `null` is never true; write `x is null` or `x is not null`"),
    }
}

fn refuse_type<T>(term: &Term, expected: &str, advice: &str) -> Result<T, Problem> {
    let found = term.ty.map_or_else(|| "null".to_owned(), |ty| ty.to_string());
    term.span.refuse(format!("expected {expected}, but this is {found}{advice}"))
}
