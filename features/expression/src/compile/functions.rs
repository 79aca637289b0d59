//! The functions that expressions can call, and advice for names from other languages.

use super::error::{Problem, Span};
use crate::Operator;
use proto::{plural::counted, suggestion::find_similar_name, types::ScalarType};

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
    /// Timestamps, with a result of this type.
    Time(ScalarType),
    /// Two vectors of one dimension.
    Vectors,
    /// Lists of one type.
    Lists,
    /// A list of numbers.
    NumberList,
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

static FUNCTIONS: &[NamedFunction] = &[
    named("abs", &["x"], Operator::Abs, Signature::Arithmetic),
    named("coalesce", &["a", "b"], Operator::Coalesce, Signature::Alternatives),
    named("cosine", &["a", "b"], Operator::Cosine, Signature::Vectors),
    named("count_of", &["list", "x"], Operator::CountOf, Signature::ListAndValue),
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
    named("greatest", &["a", "b"], Operator::Greatest, Signature::Extreme),
    named("hour", &["time"], Operator::Hour, Signature::Time(ScalarType::Int64)),
    named("if", &["condition", "then", "otherwise"], Operator::If, Signature::Choice),
    named("least", &["a", "b"], Operator::Least, Signature::Extreme),
    named("length", &["list"], Operator::Length, Signature::Lists),
    named("ln", &["x"], Operator::Ln, Signature::Arithmetic),
    named("log10", &["x"], Operator::Log10, Signature::Arithmetic),
    named("log2", &["x"], Operator::Log2, Signature::Arithmetic),
    named("median", &["list"], Operator::Median, Signature::NumberList),
    named("now", &[], Operator::Now, Signature::Time(ScalarType::Timestamp)),
    named("overlap", &["a", "b"], Operator::Overlap, Signature::Lists),
    named("position", &["list", "x"], Operator::Position, Signature::ListAndValue),
    named("pow", &["base", "exponent"], Operator::Pow, Signature::Arithmetic),
    named("seconds", &["from", "to"], Operator::Seconds, Signature::Time(ScalarType::Float64)),
    named("sqrt", &["x"], Operator::Sqrt, Signature::Arithmetic),
    named("value_at", &["keys", "values", "key"], Operator::Element, Signature::Map),
    named("weekday", &["time"], Operator::Weekday, Signature::Time(ScalarType::Int64)),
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
];

impl Function {
    pub const NOT: Self = Self::new(Operator::Not, Signature::Logic);

    pub const fn new(operator: Operator, signature: Signature) -> Self {
        Self { operator, signature }
    }

    /// Finds the function of a step in a training plan.
    pub fn for_step(name: &str, operand_count: usize) -> Option<Self> {
        let named = FUNCTIONS.iter().map(|named| (&named.function, named.parameters.len()));
        let mut all = OPERATORS.iter().map(|(function, count)| (function, *count)).chain(named);
        let (function, count) = all.find(|(function, _)| function.operator.name() == name)?;
        let takes_more = matches!(function.signature, Signature::InLiterals);
        (operand_count == count || takes_more && operand_count > count).then(|| function.clone())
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
        let takes_more = matches!(function.signature, Signature::Alternatives | Signature::Extreme);
        if count == parameters.len() || takes_more && count > parameters.len() {
            return Ok(());
        }
        span.refuse(format!(
            "`{name}` takes {}{}, but got {count}; write `{name}({})`",
            if takes_more { "at least " } else { "" },
            counted(parameters.len(), "argument"),
            parameters.join(", "),
        ))
    }
}

fn suggest(unknown: &str) -> String {
    let replacement = match unknown {
        "log" => "`ln(x)` for the natural logarithm, or `log10(x)` or `log2(x)`",
        "log1p" => "`ln(1 + x)`",
        "power" => "`pow(base, exponent)`",
        "min" | "minimum" => "`least(a, b)`",
        "max" | "maximum" => "`greatest(a, b)`",
        "clip" | "clamp" => "`least(greatest(x, low), high)`",
        "ceil" | "ceiling" => "`-floor(-x)`",
        "round" => "`floor(x + 0.5)`",
        "mod" => "`a - b * floor(a / b)`",
        "sigmoid" => "`1 / (1 + exp(-x))`",
        "len" | "size" | "cardinality" => "`length(list)`",
        "contains" | "array_contains" | "list_contains" => "`x in list`",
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
