//! The functions that expressions can call, and advice for names from other languages.

use super::error::{Problem, Span};
use crate::Operator;
use proto::{
    plural::counted,
    suggestion::find_similar_name,
    types::{
        FeatureType::{self, List, Scalar},
        ScalarType::{self, Bool, Float64, Int64, Timestamp},
    },
};
use std::ops::RangeInclusive;

const TEXT: ScalarType = ScalarType::String;

/// The rule by which the type checker treats the operands of a function or an operator.
#[derive(Clone, Copy)]
pub enum Signature {
    /// Numbers or booleans, which become floats.
    Arithmetic,
    /// Booleans.
    Logic,
    /// Two scalars of one type.
    Equality,
    /// Two numbers, strings or timestamps.
    Order,
    /// A scalar, and literals of its type.
    InLiterals,
    /// A scalar, and a list of its type.
    InList,
    /// A value of any type.
    NullTest,
    /// A condition, and two scalars of one type.
    Choice,
    /// Two or more scalars of one type.
    Alternatives,
    /// Two or more numbers or timestamps.
    Extreme,
    /// Scalars of these types, and the type of the result.
    Fixed(&'static [ScalarType], FeatureType),
    /// A number or a boolean.
    Integer,
    /// A timestamp, and optionally a time zone.
    Calendar,
    /// A text, a start, and optionally a length.
    Substring,
    /// Two or more texts or integers.
    Texts,
    /// A list or a text.
    Length,
    /// Two vectors of one dimension.
    Vectors,
    /// Lists of one type.
    Lists,
    /// A list of numbers.
    NumberList,
    /// A list of numbers or timestamps.
    OrderedList,
    /// A list and an integer.
    ListAndIndex,
    /// A list, and a scalar of its type.
    ListAndValue,
    /// A list of keys, a list of values, and a key.
    Map,
}

/// An operator with the rule for its operands.
#[derive(Clone)]
pub struct Function {
    pub operator: Operator,
    pub signature: Signature,
}

/// A function that is called by its name.
pub struct NamedFunction {
    name: &'static str,
    parameters: &'static [&'static str],
    pub function: Function,
}

const fn named(
    name: &'static str,
    parameters: &'static [&'static str],
    operator: Operator,
    signature: Signature,
) -> NamedFunction {
    NamedFunction { name, parameters, function: Function::new(operator, signature) }
}

const TEXT_TEST: Signature = Signature::Fixed(&[TEXT, TEXT], Scalar(Bool));

static FUNCTIONS: &[NamedFunction] = &[
    named("abs", &["x"], Operator::Abs, Signature::Arithmetic),
    named("coalesce", &["a", "b"], Operator::Coalesce, Signature::Alternatives),
    named("concat", &["a", "b"], Operator::Concat, Signature::Texts),
    named("contains", &["text", "part"], Operator::Contains, TEXT_TEST),
    named("cos", &["x"], Operator::Cos, Signature::Arithmetic),
    named("cosine", &["a", "b"], Operator::Cosine, Signature::Vectors),
    named("count_distinct", &["list"], Operator::CountDistinct, Signature::Lists),
    named("count_of", &["list", "x"], Operator::CountOf, Signature::ListAndValue),
    named("day", &["time", "zone"], Operator::Day, Signature::Calendar),
    named(
        "distance_km",
        &["lat1", "lon1", "lat2", "lon2"],
        Operator::DistanceKm,
        Signature::Arithmetic,
    ),
    named("dot", &["a", "b"], Operator::Dot, Signature::Vectors),
    named("element", &["list", "index"], Operator::Element, Signature::ListAndIndex),
    named("exp", &["x"], Operator::Exp, Signature::Arithmetic),
    named("floor", &["x"], Operator::Floor, Signature::Arithmetic),
    named("frequent", &["list", "rank"], Operator::Frequent, Signature::ListAndIndex),
    named("greatest", &["a", "b"], Operator::Greatest, Signature::Extreme),
    named("hour", &["time", "zone"], Operator::Hour, Signature::Calendar),
    named("if", &["condition", "then", "otherwise"], Operator::If, Signature::Choice),
    named("int", &["x"], Operator::Int, Signature::Integer),
    named("least", &["a", "b"], Operator::Least, Signature::Extreme),
    named("length", &["list"], Operator::Length, Signature::Length),
    named("ln", &["x"], Operator::Ln, Signature::Arithmetic),
    named("log10", &["x"], Operator::Log10, Signature::Arithmetic),
    named("log2", &["x"], Operator::Log2, Signature::Arithmetic),
    named("lower", &["text"], Operator::Lower, Signature::Fixed(&[TEXT], Scalar(TEXT))),
    named("max", &["list"], Operator::Max, Signature::OrderedList),
    named("mean", &["list"], Operator::Mean, Signature::NumberList),
    named("median", &["list"], Operator::Median, Signature::NumberList),
    named("min", &["list"], Operator::Min, Signature::OrderedList),
    named("month", &["time", "zone"], Operator::Month, Signature::Calendar),
    named("now", &[], Operator::Now, Signature::Fixed(&[], Scalar(Timestamp))),
    named("overlap", &["a", "b"], Operator::Overlap, Signature::Lists),
    named("position", &["list", "x"], Operator::Position, Signature::ListAndValue),
    named("pow", &["base", "exponent"], Operator::Pow, Signature::Arithmetic),
    named(
        "seconds",
        &["from", "to"],
        Operator::Seconds,
        Signature::Fixed(&[Timestamp, Timestamp], Scalar(Float64)),
    ),
    named("sin", &["x"], Operator::Sin, Signature::Arithmetic),
    named(
        "split",
        &["text", "separator"],
        Operator::Split,
        Signature::Fixed(&[TEXT, TEXT], List(TEXT)),
    ),
    named("sqrt", &["x"], Operator::Sqrt, Signature::Arithmetic),
    named("starts_with", &["text", "prefix"], Operator::StartsWith, TEXT_TEST),
    named("substring", &["text", "start", "length"], Operator::Substring, Signature::Substring),
    named("sum", &["list"], Operator::Sum, Signature::NumberList),
    named("value_at", &["keys", "values", "key"], Operator::Element, Signature::Map),
    named("week", &["time", "zone"], Operator::Week, Signature::Calendar),
    named("weekday", &["time", "zone"], Operator::Weekday, Signature::Calendar),
];

/// The operators that no function is named after, with the number of their operands.
static OPERATORS: &[(Function, usize)] = &[
    (Function::new(Operator::Add, Signature::Arithmetic), 2),
    (Function::new(Operator::Subtract, Signature::Arithmetic), 2),
    (Function::new(Operator::Multiply, Signature::Arithmetic), 2),
    (Function::new(Operator::Divide, Signature::Arithmetic), 2),
    (Function::new(Operator::Negate, Signature::Arithmetic), 1),
    (Function::new(Operator::Equal, Signature::Equality), 2),
    (Function::new(Operator::NotEqual, Signature::Equality), 2),
    (Function::new(Operator::Less, Signature::Order), 2),
    (Function::new(Operator::LessOrEqual, Signature::Order), 2),
    (Function::new(Operator::Greater, Signature::Order), 2),
    (Function::new(Operator::GreaterOrEqual, Signature::Order), 2),
    (Function::new(Operator::In, Signature::InLiterals), 2),
    (Function::new(Operator::And, Signature::Logic), 2),
    (Function::new(Operator::Or, Signature::Logic), 2),
    (Function::NOT, 1),
    (Function::new(Operator::IsNull, Signature::NullTest), 1),
    (Function::new(Operator::WithDefault, Signature::Alternatives), 2),
    (Function::IN_ZONE, 2),
    (Function::TEXT_LENGTH, 1),
    (Function::TO_TEXT, 1),
];

impl Signature {
    /// How many operands a call with so many named parameters can have.
    const fn list_counts(self, parameter_count: usize) -> RangeInclusive<usize> {
        match self {
            Self::InLiterals | Self::Alternatives | Self::Extreme | Self::Texts => {
                parameter_count..=usize::MAX
            }
            Self::Calendar | Self::Substring => parameter_count - 1..=parameter_count,
            _ => parameter_count..=parameter_count,
        }
    }
}

impl Function {
    pub const NOT: Self = Self::new(Operator::Not, Signature::Logic);
    pub const IN_ZONE: Self =
        Self::new(Operator::InZone, Signature::Fixed(&[Timestamp, TEXT], Scalar(Timestamp)));
    pub const TEXT_LENGTH: Self =
        Self::new(Operator::TextLength, Signature::Fixed(&[TEXT], Scalar(Int64)));
    pub const TO_TEXT: Self = Self::new(Operator::ToText, Signature::Fixed(&[Int64], Scalar(TEXT)));

    pub const fn new(operator: Operator, signature: Signature) -> Self {
        Self { operator, signature }
    }

    /// Finds the function of a step in a training plan.
    pub fn for_step(name: &str, operand_count: usize) -> Option<Self> {
        let named = FUNCTIONS.iter().map(|named| (&named.function, named.parameters.len()));
        let mut all = OPERATORS.iter().map(|(function, count)| (function, *count)).chain(named);
        let (function, count) = all.find(|(function, _)| function.operator.name() == name)?;
        function.signature.list_counts(count).contains(&operand_count).then(|| function.clone())
    }

    /// Finds a function by its name in any case.
    pub fn find(name: &str, span: Span) -> Result<&'static NamedFunction, Problem> {
        let lowercase = name.to_ascii_lowercase();
        match FUNCTIONS.iter().find(|function| function.name == lowercase) {
            Some(function) => Ok(function),
            None => span.refuse(format!("unknown function `{name}`; {}", suggest(&lowercase))),
        }
    }
}

impl NamedFunction {
    pub fn check_argument_count(&self, count: usize, span: Span) -> Result<(), Problem> {
        let Self { name, parameters, function } = self;
        let counts = function.signature.list_counts(parameters.len());
        if counts.contains(&count) {
            return Ok(());
        }
        let expected = match counts.into_inner() {
            (least, usize::MAX) => format!("at least {}", counted(least, "argument")),
            (least, most) if least < most => format!("{least} or {most} arguments"),
            (least, _) => counted(least, "argument"),
        };
        let alternative = match function.operator {
            Operator::Min => ", or `least(a, b)` for single values",
            Operator::Max => ", or `greatest(a, b)` for single values",
            _ => "",
        };
        span.refuse(format!(
            "`{name}` takes {expected}, but got {count}; write `{name}({})`{alternative}",
            parameters.join(", "),
        ))
    }
}

fn suggest(unknown: &str) -> String {
    let replacement = match unknown {
        "log" => "`ln(x)` for the natural logarithm, or `log10(x)` or `log2(x)`",
        "log1p" => "`ln(1 + x)`",
        "power" => "`pow(base, exponent)`",
        "minimum" => "`least(a, b)`, or `min(list)`",
        "maximum" => "`greatest(a, b)`, or `max(list)`",
        "avg" | "average" => "`mean(list)`",
        "mode" => "`frequent(list, 0)`",
        "substr" | "left" => "`substring(text, start, length)`",
        "trunc" | "cast" => "`int(x)`",
        "clip" | "clamp" => "`least(greatest(x, low), high)`",
        "ceil" | "ceiling" => "`-floor(-x)`",
        "round" => "`floor(x + 0.5)`",
        "mod" => "`a - b * floor(a / b)`",
        "sigmoid" => "`1 / (1 + exp(-x))`",
        "len" | "size" | "cardinality" => "`length(list)`",
        "array_contains" | "list_contains" => "`x in list`",
        "ifnull" | "nvl" | "fillna" => "`coalesce(a, b)`",
        "isnull" | "is_null" | "isnan" => "`x is null`",
        "where" => "`if(condition, then, otherwise)`",
        "datediff" | "date_diff" | "days" | "hours" | "minutes" => {
            "`seconds(from, to)`, and divide the result"
        }
        "dayofweek" | "day_of_week" => "`weekday(time)`",
        "cosine_similarity" => "`cosine(a, b)`",
        "dot_product" | "inner_product" => "`dot(a, b)`",
        "haversine" | "distance" => "`distance_km(lat1, lon1, lat2, lon2)`",
        _ => {
            let names: Vec<&str> = FUNCTIONS.iter().map(|function| function.name).collect();
            return match find_similar_name(unknown, names.iter().copied()) {
                Some(similar) => format!("did you mean `{similar}`?"),
                None => format!("the functions are {}", names.join(", ")),
            };
        }
    };
    format!("write {replacement}")
}
