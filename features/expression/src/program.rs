//! The compiled form of a service's expressions, which lookups and training sets share.

use crate::limits::{OLD_EXPRESSIONS, OLD_STEPS};
use proto::{
    types::{FeatureType, ScalarType},
    value::TypedValue,
};

/// A value that expressions can name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Input {
    /// `view:feature`, `role:feature`, `request:feature`, or the name of a join key.
    pub name: String,
    /// The type in which the service serves the value.
    pub ty: FeatureType,
}

/// One operation. Its operands have exactly the types that the operator needs.
#[derive(Debug, Clone, PartialEq)]
pub struct Step {
    pub operator: Operator,
    /// Indexes of earlier steps.
    pub operands: Vec<usize>,
    /// The type of the result. Only an input can be a vector.
    pub ty: FeatureType,
}

/// One computed feature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    pub name: String,
    /// The index of the step that gives the value, before the feature's own default applies.
    pub step: usize,
    pub ty: ScalarType,
    /// The ascending indexes of all inputs that the feature depends on, also indirectly.
    pub inputs: Vec<usize>,
}

/// All computed features of a service. Equal parts of their expressions share their steps.
#[derive(Debug, Clone, PartialEq)]
pub struct Program {
    inputs: Vec<Input>,
    steps: Vec<Step>,
    outputs: Vec<Output>,
    /// For each step, how many operands and outputs refer to it.
    pub(crate) use_counts: Vec<usize>,
}

impl Program {
    pub(crate) fn new(inputs: Vec<Input>, steps: Vec<Step>, outputs: Vec<Output>) -> Self {
        let mut use_counts = vec![0; steps.len()];
        let operands = steps.iter().flat_map(|step| &step.operands);
        for used in operands.chain(outputs.iter().map(|output| &output.step)) {
            use_counts[*used] += 1;
        }
        Self { inputs, steps, outputs, use_counts }
    }

    /// The inputs that at least one expression uses.
    pub fn inputs(&self) -> &[Input] {
        &self.inputs
    }

    /// The steps, each after its operands.
    pub fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// The computed features, in the order of their definitions.
    pub fn outputs(&self) -> &[Output] {
        &self.outputs
    }

    /// A program with only one of the outputs, and only the steps and inputs that this one needs.
    pub fn for_output(&self, index: usize) -> Self {
        let output = &self.outputs[index];
        let mut is_needed = vec![false; output.step + 1];
        is_needed[output.step] = true;
        for step in (0..=output.step).rev() {
            if is_needed[step] {
                self.steps[step].operands.iter().for_each(|operand| is_needed[*operand] = true);
            }
        }
        let kept: Vec<_> = (0..=output.step).filter(|step| is_needed[*step]).collect();
        let renumber = |kept: &[usize], old: &usize| kept.binary_search(old).expect("it is kept");
        let steps = kept.iter().map(|step| {
            let Step { operator, operands, ty } = &self.steps[*step];
            let operator = if let Operator::Input(input) = operator {
                Operator::Input(renumber(&output.inputs, input))
            } else {
                operator.clone()
            };
            Step {
                operator,
                operands: operands.iter().map(|old| renumber(&kept, old)).collect(),
                ty: *ty,
            }
        });
        let inputs: Vec<_> =
            output.inputs.iter().map(|input| self.inputs[*input].clone()).collect();
        let only =
            Output { step: kept.len() - 1, inputs: (0..inputs.len()).collect(), ..output.clone() };
        Self::new(inputs, steps.collect(), vec![only])
    }

    /// The vector elements to multiply for one row: the dimension of each `dot` and `cosine`.
    pub fn work_per_row(&self) -> usize {
        self.steps
            .iter()
            .filter(|step| matches!(step.operator, Operator::Dot | Operator::Cosine))
            .map(|step| match self.steps[step.operands[0]].ty {
                FeatureType::Vector(_, dimension) => dimension as usize,
                FeatureType::Scalar(_) | FeatureType::List(_) => 0,
            })
            .sum()
    }

    /// Whether nodes of release 0.3.0 compile the same expressions.
    pub fn is_known_to_old_release(&self) -> bool {
        self.outputs.len() <= OLD_EXPRESSIONS
            && self.steps.len() <= OLD_STEPS
            && self.steps.iter().all(|step| step.operator.is_known_to_old_release())
    }
}

/// What a step computes. A null operand gives null unless stated otherwise, and a result that is
/// NaN or infinite is null.
#[derive(Debug, Clone, PartialEq)]
pub enum Operator {
    /// The input with this index in [`Program::inputs`], widened to 64 bits.
    Input(usize),
    /// A scalar of the step's type, or null. A float is finite.
    Literal(TypedValue),
    /// The time of the lookup, or that of the training example.
    Now,
    /// The nearest float to an integer, or 0 or 1 for a boolean.
    ToFloat,
    Add,
    Subtract,
    Multiply,
    Divide,
    Negate,
    Abs,
    Floor,
    Sqrt,
    /// Rounded to float32, because math libraries differ in the last bits of a float64.
    Ln,
    /// Rounded to float32, which makes it exact for powers of 2.
    Log2,
    /// Rounded to float32, which makes it exact for powers of 10.
    Log10,
    /// Rounded to float32.
    Exp,
    /// Rounded to float32.
    Pow,
    /// The haversine distance between two pairs of latitude and longitude, rounded to float32.
    DistanceKm,
    Least,
    Greatest,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    /// Whether the first operand equals one of the others, which are literals and not null.
    In,
    /// False if either operand is false, even if the other is null.
    And,
    /// True if either operand is true, even if the other is null.
    Or,
    Not,
    /// Never null.
    IsNull,
    /// The second operand if the first is true, and the third if the first is false or null.
    If,
    /// The first operand, or the second if the first is null.
    Coalesce,
    /// Like `Coalesce`, but always the first operand if the caller asked for no defaults.
    WithDefault,
    /// The seconds from the first timestamp to the second.
    Seconds,
    /// From 0 to 23, in UTC.
    Hour,
    /// From 0 for Monday to 6 for Sunday, in UTC.
    Weekday,
    /// The sum of the float64 products, added in the order of the elements.
    Dot,
    /// `dot(a, b) / (sqrt(dot(a, a)) * sqrt(dot(b, b)))`.
    Cosine,
    Length,
    /// The element of a list at an index from 0. A negative index counts from the end.
    Element,
    /// How many elements of a list equal a value.
    CountOf,
    /// The index of the first element of a list that equals a value.
    Position,
    /// How many distinct values are in both lists.
    Overlap,
    /// The median of a list's finite numbers. For an even count, it is `a / 2 + b / 2`.
    Median,
    /// The sum of a list's finite numbers, added in the order of the elements.
    Sum,
    Mean,
    Min,
    Max,
    CountDistinct,
    /// The most frequent value of a list for the rank 0, and so on. The earlier value wins a tie.
    Frequent,
    /// Drops the fraction of a float.
    Int,
    /// Rounded to float32.
    Sin,
    /// Rounded to float32.
    Cos,
    /// Moves a timestamp by the offset of a zone, so that the operators for UTC give local results.
    InZone,
    /// The day of the month, from 1, in UTC.
    Day,
    /// The week of ISO 8601, in UTC.
    Week,
    /// From 1 to 12, in UTC.
    Month,
    /// The number of code points.
    TextLength,
    Contains,
    StartsWith,
    /// Takes a text, a start and a length in code points. A negative start counts from the end.
    Substring,
    /// Keeps empty pieces. An empty separator gives null.
    Split,
    /// Joins any number of texts.
    Concat,
    Lower,
    /// The decimal digits of an integer.
    ToText,
}

impl Operator {
    /// The name in training plans.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Input(_) => "input",
            Self::Literal(_) => "literal",
            Self::Now => "now",
            Self::ToFloat => "to_float",
            Self::Add => "add",
            Self::Subtract => "subtract",
            Self::Multiply => "multiply",
            Self::Divide => "divide",
            Self::Negate => "negate",
            Self::Abs => "abs",
            Self::Floor => "floor",
            Self::Sqrt => "sqrt",
            Self::Ln => "ln",
            Self::Log2 => "log2",
            Self::Log10 => "log10",
            Self::Exp => "exp",
            Self::Pow => "pow",
            Self::DistanceKm => "distance_km",
            Self::Least => "least",
            Self::Greatest => "greatest",
            Self::Equal => "equal",
            Self::NotEqual => "not_equal",
            Self::Less => "less",
            Self::LessOrEqual => "less_or_equal",
            Self::Greater => "greater",
            Self::GreaterOrEqual => "greater_or_equal",
            Self::In => "in",
            Self::And => "and",
            Self::Or => "or",
            Self::Not => "not",
            Self::IsNull => "is_null",
            Self::If => "if",
            Self::Coalesce => "coalesce",
            Self::WithDefault => "with_default",
            Self::Seconds => "seconds",
            Self::Hour => "hour",
            Self::Weekday => "weekday",
            Self::Dot => "dot",
            Self::Cosine => "cosine",
            Self::Length => "length",
            Self::Element => "element",
            Self::CountOf => "count_of",
            Self::Position => "position",
            Self::Overlap => "overlap",
            Self::Median => "median",
            Self::Sum => "sum",
            Self::Mean => "mean",
            Self::Min => "min",
            Self::Max => "max",
            Self::CountDistinct => "count_distinct",
            Self::Frequent => "frequent",
            Self::Int => "int",
            Self::Sin => "sin",
            Self::Cos => "cos",
            Self::InZone => "in_zone",
            Self::Day => "day",
            Self::Week => "week",
            Self::Month => "month",
            Self::TextLength => "text_length",
            Self::Contains => "contains",
            Self::StartsWith => "starts_with",
            Self::Substring => "substring",
            Self::Split => "split",
            Self::Concat => "concat",
            Self::Lower => "lower",
            Self::ToText => "to_text",
        }
    }

    /// Whether the results need an [`Arena`](crate::Arena).
    pub(crate) const fn creates_text(&self) -> bool {
        matches!(self, Self::Split | Self::Concat | Self::Lower | Self::ToText)
    }

    const fn is_known_to_old_release(&self) -> bool {
        !self.creates_text()
            && !matches!(
                self,
                Self::Sum
                    | Self::Mean
                    | Self::Min
                    | Self::Max
                    | Self::CountDistinct
                    | Self::Frequent
                    | Self::Int
                    | Self::Sin
                    | Self::Cos
                    | Self::InZone
                    | Self::Day
                    | Self::Week
                    | Self::Month
                    | Self::TextLength
                    | Self::Contains
                    | Self::StartsWith
                    | Self::Substring
            )
    }
}
