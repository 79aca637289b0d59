//! The aggregate functions. Each has one [`Definition`], which says what the function accepts, and
//! composes its result from [operations](Operation).
//!
//! Everything else follows from that composition: the type of the result, what a key stores, how a
//! lookup computes the feature, and the steps of a training plan.

use crate::{
    decay::Decay,
    filter::EventFilter,
    limits::{DISTINCT_VALUES, HALF_LIVES_PER_WINDOW, LIST_LENGTH},
    number::{is_float, is_number},
    window::{InvalidWindowError, Window},
};
use proto::{
    id::FeatureId,
    types::{FeatureType, ScalarType},
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// What is computed from the events in a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AggregateFunction {
    Count,
    Sum,
    Avg,
    Min,
    Max,
    LastN,
    CountDistinct,
    LastDistinct,
    Stddev,
    Percentile,
    Last,
}

struct Definition {
    function: AggregateFunction,
    /// The name in definition files.
    name: &'static str,
    /// Whether `of` can have this type.
    accepts: fn(ScalarType) -> bool,
    parameter: Parameter,
    /// Composes the result, given the type of `of`.
    result: fn(&WindowAggregate, ScalarType) -> Term,
}

/// The setting that a function takes besides `of`, `window` and `where`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parameter {
    None,
    /// `n`, from 1 to this number.
    Length(usize),
    /// `p`, from 0 to 1.
    Fraction,
    /// `half_life`, which is optional.
    HalfLife,
}

/// In the order of the variants of [`AggregateFunction`].
const DEFINITIONS: &[Definition] = &[
    Definition {
        function: AggregateFunction::Count,
        name: "count",
        accepts: |_| true,
        parameter: Parameter::HalfLife,
        result: |aggregate, _| count(aggregate),
    },
    Definition {
        function: AggregateFunction::Sum,
        name: "sum",
        accepts: can_be_added,
        parameter: Parameter::HalfLife,
        result: sum,
    },
    Definition {
        function: AggregateFunction::Avg,
        name: "avg",
        accepts: can_be_added,
        parameter: Parameter::HalfLife,
        result: |aggregate, ty| Operation::Divide.of([sum(aggregate, ty), count(aggregate)]),
    },
    Definition {
        function: AggregateFunction::Min,
        name: "min",
        accepts: is_ordered,
        parameter: Parameter::None,
        result: |_, _| Operation::Min.of_events(),
    },
    Definition {
        function: AggregateFunction::Max,
        name: "max",
        accepts: is_ordered,
        parameter: Parameter::None,
        result: |_, _| Operation::Max.of_events(),
    },
    Definition {
        function: AggregateFunction::LastN,
        name: "last_n",
        accepts: |_| true,
        parameter: Parameter::Length(LIST_LENGTH),
        result: |_, _| Operation::LastN.of_events(),
    },
    Definition {
        function: AggregateFunction::CountDistinct,
        name: "count_distinct",
        accepts: |_| true,
        parameter: Parameter::Length(DISTINCT_VALUES),
        result: |_, _| Operation::CountDistinct.of_events(),
    },
    Definition {
        function: AggregateFunction::LastDistinct,
        name: "last_distinct",
        accepts: |_| true,
        parameter: Parameter::Length(LIST_LENGTH),
        result: |_, _| Operation::LastDistinct.of_events(),
    },
    Definition {
        function: AggregateFunction::Stddev,
        name: "stddev",
        accepts: is_number,
        parameter: Parameter::None,
        result: |_, _| {
            use Operation::{Count, FloatSum, Max, Min, StandardDeviation, SumOfSquares};
            let operands = [Count, FloatSum, SumOfSquares, Min, Max];
            StandardDeviation.of(operands.map(Operation::of_events))
        },
    },
    Definition {
        function: AggregateFunction::Percentile,
        name: "percentile",
        accepts: is_number,
        parameter: Parameter::Fraction,
        result: |_, _| Operation::Percentile.of_events(),
    },
    Definition {
        function: AggregateFunction::Last,
        name: "last",
        accepts: |_| true,
        parameter: Parameter::None,
        result: |_, _| Operation::Last.of_events(),
    },
];

fn count(aggregate: &WindowAggregate) -> Term {
    match aggregate.half_life {
        Some(_) => Operation::DecayedCount.of_events(),
        None => Operation::Count.of_events(),
    }
}

fn sum(aggregate: &WindowAggregate, ty: ScalarType) -> Term {
    match aggregate.half_life {
        Some(_) => Operation::DecayedSum.of_events(),
        None if is_float(ty) => Operation::FloatSum.of_events(),
        None => Operation::IntegerSum.of_events(),
    }
}

fn can_be_added(ty: ScalarType) -> bool {
    is_number(ty) || ty == ScalarType::Bool
}

fn is_ordered(ty: ScalarType) -> bool {
    is_number(ty) || ty == ScalarType::Timestamp
}

impl AggregateFunction {
    pub fn all() -> impl Iterator<Item = Self> {
        DEFINITIONS.iter().map(|definition| definition.function)
    }

    const fn definition(self) -> &'static Definition {
        &DEFINITIONS[self as usize]
    }

    /// The name in definition files.
    pub const fn as_str(self) -> &'static str {
        self.definition().name
    }

    /// Whether the function is older than reproducible sums, and so follows a view's plain sums.
    pub const fn is_known_to_old_release(self) -> bool {
        matches!(self, Self::Count | Self::Sum | Self::Avg | Self::Min | Self::Max | Self::LastN)
    }

    /// The window of this length, with the hop that suits what the function stores.
    pub fn window(self, length: Duration) -> Result<Window, InvalidWindowError> {
        if self.definition().parameter == Parameter::Fraction {
            Window::with_long_hops(length)
        } else {
            Window::new(length)
        }
    }
}

/// The building blocks of functions. Each is a `PlanOperation` in a training plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    Count,
    IntegerSum,
    FloatSum,
    SumOfSquares,
    DecayedCount,
    DecayedSum,
    Min,
    Max,
    Last,
    LastN,
    LastDistinct,
    CountDistinct,
    Percentile,
    /// Takes a dividend and a divisor.
    Divide,
    /// Takes a count, a sum, a sum of squares, a minimum and a maximum.
    StandardDeviation,
}

impl Operation {
    fn of(self, operands: impl Into<Vec<Term>>) -> Term {
        Term { operation: self, operands: operands.into() }
    }

    fn of_events(self) -> Term {
        self.of([])
    }

    pub(crate) const fn operand_count(self) -> usize {
        match self {
            Self::Divide => 2,
            Self::StandardDeviation => 5,
            _ => 0,
        }
    }

    /// The type of the result, for a field of the type `ty`.
    pub(crate) const fn result_type(self, ty: ScalarType) -> FeatureType {
        match self {
            Self::Count | Self::IntegerSum | Self::CountDistinct => {
                FeatureType::Scalar(ScalarType::Int64)
            }
            Self::Min | Self::Max | Self::Last => FeatureType::Scalar(ty),
            Self::LastN | Self::LastDistinct => FeatureType::List(ty),
            Self::FloatSum
            | Self::SumOfSquares
            | Self::DecayedCount
            | Self::DecayedSum
            | Self::Percentile
            | Self::Divide
            | Self::StandardDeviation => FeatureType::Scalar(ScalarType::Float64),
        }
    }
}

/// An operation on the results of other terms. A term without operands reads the window's events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Term {
    pub operation: Operation,
    pub operands: Vec<Self>,
}

impl Term {
    pub(crate) fn contains(&self, operation: Operation) -> bool {
        self.operation == operation || self.operands.iter().any(|term| term.contains(operation))
    }
}

/// A value of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operand {
    EventTime,
    /// The field with this index.
    Field(FeatureId),
}

/// A function over the events in a window.
#[derive(Debug, Clone, PartialEq)]
pub struct WindowAggregate {
    pub function: AggregateFunction,
    /// Events without this value do not count. Only `count` needs none.
    pub operand: Option<Operand>,
    pub filter: EventFilter,
    pub window: Window,
    /// The largest length of a list, or the largest distinct count.
    pub n: Option<usize>,
    /// Which percentile to compute, from 0 to 1.
    pub p: Option<f64>,
    /// The age at which an event counts half.
    pub half_life: Option<Duration>,
}

impl WindowAggregate {
    /// Checks the settings, and composes the result for an operand of the type `ty`.
    pub(crate) fn to_term(&self, ty: ScalarType) -> Result<Term, AggregateError> {
        let definition = self.function.definition();
        if self.operand.is_none() && self.function != AggregateFunction::Count {
            return Err(AggregateError::MissingOperand(self.function));
        }
        if !(definition.accepts)(ty) {
            return Err(AggregateError::WrongType(self.function, ty));
        }
        self.check_parameter(definition.parameter)?;
        Ok((definition.result)(self, ty))
    }

    fn check_parameter(&self, parameter: Parameter) -> Result<(), AggregateError> {
        let function = self.function;
        for (name, is_set, is_taken) in [
            ("n", self.n.is_some(), matches!(parameter, Parameter::Length(_))),
            ("p", self.p.is_some(), parameter == Parameter::Fraction),
            ("half_life", self.half_life.is_some(), parameter == Parameter::HalfLife),
        ] {
            if is_set && !is_taken {
                return Err(AggregateError::UnusedParameter(function, name));
            }
        }
        match parameter {
            Parameter::Length(limit) if self.n.is_none_or(|n| !(1..=limit).contains(&n)) => {
                Err(AggregateError::InvalidLength(function, limit))
            }
            Parameter::Fraction if self.p.is_none_or(|p| !(0.0..=1.0).contains(&p)) => {
                Err(AggregateError::InvalidFraction(function))
            }
            Parameter::HalfLife if self.half_life.is_some() && self.decay().is_none() => {
                Err(AggregateError::InvalidHalfLife)
            }
            Parameter::None | Parameter::Length(_) | Parameter::Fraction | Parameter::HalfLife => {
                Ok(())
            }
        }
    }

    /// How events lose weight, if there is a valid half-life.
    pub fn decay(&self) -> Option<Decay> {
        Decay::new(self.half_life?, self.window)
    }
}

/// The definition of a feature of an aggregate view.
#[derive(Debug, Clone, PartialEq)]
pub enum Aggregate {
    Window(WindowAggregate),
    /// The dividend and the divisor.
    Ratio([WindowAggregate; 2]),
}

/// Why a feature cannot be computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AggregateError {
    #[error("{} needs `of`: the name of a field", .0.as_str())]
    MissingOperand(AggregateFunction),
    #[error("{} takes numbers, and this field has the type {}", .0.as_str(), .1.as_str())]
    WrongType(AggregateFunction, ScalarType),
    #[error("{} needs `n`, from 1 to {}", .0.as_str(), .1)]
    InvalidLength(AggregateFunction, usize),
    #[error("{} needs `p`, from 0 to 1, such as 0.5 for the median", .0.as_str())]
    InvalidFraction(AggregateFunction),
    #[error(
        "`half_life` must be at least 1m, and the window can last at most {HALF_LIVES_PER_WINDOW} \
         half-lives; raise the half-life, or shorten the window"
    )]
    InvalidHalfLife,
    #[error("{} does not take `{}`; remove it", .0.as_str(), .1)]
    UnusedParameter(AggregateFunction, &'static str),
    #[error("a ratio divides numbers, and one of its features has the type {0}")]
    RatioOfOtherType(FeatureType),
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::de::value::{Error, StrDeserializer};

    #[test]
    fn each_function_has_the_name_under_which_it_is_parsed() {
        for function in AggregateFunction::all() {
            let name = StrDeserializer::<Error>::new(function.as_str());
            assert_eq!(AggregateFunction::deserialize(name), Ok(function));
        }
    }
}
