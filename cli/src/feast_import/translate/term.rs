//! What the operators and functions of Python, numpy and pandas mean in Atoll's expressions.

use crate::feast_import::python::{Result, unsupported};
use std::collections::BTreeSet;

/// Variables are replaced by their values, so each line of Python can double an expression.
const MAX_LENGTH: usize = 8_192;

/// What a function receives from Feast.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// A data frame, in which missing numbers are NaN.
    Pandas,
    /// A dictionary of lists, in which missing values are `None`.
    Python,
    /// A dictionary with the values of one row.
    Singleton,
}

/// The type of a value in Python.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A boolean that is never missing, such as the result of a comparison.
    Condition,
    Bool,
    Integer,
    Float,
    Text,
    None,
}

impl Kind {
    fn is_number(self) -> bool {
        matches!(self, Self::Integer | Self::Float)
    }

    /// Returns the kind that holds the values of both kinds.
    pub fn unify(self, other: Self) -> Result<Self> {
        Ok(match (self, other) {
            _ if self == other => self,
            _ if self.is_number() && other.is_number() => Self::Float,
            (Self::Condition, Self::Bool | Self::None)
            | (Self::Bool | Self::None, Self::Condition) => Self::Bool,
            (Self::None, kind) | (kind, Self::None) => kind,
            _ => return unsupported("values of different types together"),
        })
    }
}

/// An expression in Atoll's language, for the value of one row.
#[derive(Debug, Clone)]
pub struct Term {
    pub text: String,
    pub kind: Kind,
    /// The features that the expression reads, as `view:feature` or `request:feature`.
    pub inputs: BTreeSet<String>,
    needs_parentheses: bool,
    /// Whether the value depends on a step that only one of Atoll and Python rounds to float32.
    is_rounded: bool,
}

impl Term {
    pub fn literal(text: impl Into<String>, kind: Kind) -> Self {
        let inputs = BTreeSet::new();
        Self { text: text.into(), kind, inputs, needs_parentheses: false, is_rounded: false }
    }

    pub fn input(name: &str, kind: Kind) -> Self {
        Self { inputs: BTreeSet::from([name.to_owned()]), ..Self::literal(name, kind) }
    }

    pub fn number(token: &str) -> Result<Self> {
        let digits = token.replace('_', "");
        match (digits.parse::<i64>(), digits.parse::<f64>()) {
            (Ok(integer), _) => Ok(Self::integer(integer)),
            (_, Ok(float)) if float.is_finite() => {
                Ok(Self::literal(format!("{float:?}"), Kind::Float))
            }
            _ => unsupported(format!("the number {token}")),
        }
    }

    fn integer(value: i64) -> Self {
        Self::literal(value.to_string(), Kind::Integer)
    }

    fn boolean(value: bool) -> Self {
        Self::literal(value.to_string(), Kind::Condition)
    }

    fn compose(text: String, operands: &[&Self], kind: Kind) -> Result<Self> {
        if text.len() > MAX_LENGTH {
            return unsupported("a very long expression");
        }
        let inputs = operands.iter().flat_map(|operand| &operand.inputs).cloned().collect();
        let is_rounded = operands.iter().any(|operand| operand.is_rounded);
        Ok(Self { text, kind, inputs, needs_parentheses: true, is_rounded })
    }

    fn call(function: &str, operands: &[&Self], kind: Kind) -> Result<Self> {
        let texts: Vec<_> = operands.iter().map(|operand| operand.text.as_str()).collect();
        let call = Self::compose(format!("{function}({})", texts.join(", ")), operands, kind)?;
        Ok(Self { needs_parentheses: false, ..call })
    }

    pub fn mark_rounded(self) -> Self {
        Self { is_rounded: true, ..self }
    }

    /// Rounding changes only the last digits of a number, but it can change the whole result of a
    /// comparison or of `floor`.
    fn require_unrounded(&self, operation: &str) -> Result<()> {
        if self.is_rounded {
            return unsupported(format!("`{operation}` on the rounded result of {}", self.text));
        }
        Ok(())
    }

    /// The exact value of a power of two integer literals, such as `10 ** 11`.
    fn fold_power(&self, exponent: &Self) -> Option<Self> {
        let power = self.text.parse::<i64>().ok()?.checked_pow(exponent.text.parse().ok()?)?;
        Some(Self::integer(power))
    }

    fn infix(&self, operator: &str, right: &Self, kind: Kind) -> Result<Self> {
        let text = format!("{} {operator} {}", self.to_operand(), right.to_operand());
        Self::compose(text, &[self, right], kind)
    }

    fn to_operand(&self) -> String {
        if self.needs_parentheses { format!("({})", self.text) } else { self.text.clone() }
    }

    fn test_for_null(&self, operator: &str) -> Result<Self> {
        self.infix(operator, &Self::literal("null", Kind::None), Kind::Condition)
    }

    /// A comparison with a missing value is null in Atoll, but true or false in Python.
    fn or_if_missing(&self, answer: &Self) -> Result<Self> {
        Self::call("coalesce", &[self, answer], Kind::Condition)
    }

    /// Returns what Python's `bool` makes of the value.
    fn to_condition(&self) -> Result<Self> {
        let empty = match self.kind {
            Kind::Condition => return Ok(self.clone()),
            Kind::Bool | Kind::None => return self.or_if_missing(&Self::boolean(false)),
            Kind::Integer | Kind::Float => Self::integer(0),
            Kind::Text => Self::literal("''", Kind::Text),
        };
        self.infix("!=", &empty, Kind::Bool)?.to_condition()
    }

    pub fn negate_condition(&self) -> Result<Self> {
        let text = format!("not {}", self.to_condition()?.to_operand());
        Self::compose(text, &[self], Kind::Condition)
    }

    pub fn choose(&self, then: &Self, otherwise: &Self) -> Result<Self> {
        let kind = then.kind.unify(otherwise.kind)?;
        Self::call("if", &[&self.to_condition()?, then, otherwise], kind)
    }

    pub fn test_membership(&self, values: &[Self]) -> Result<Self> {
        if values.iter().any(|value| !value.inputs.is_empty() || value.text == "null") {
            return unsupported("a list of something other than numbers or strings");
        }
        self.require_unrounded("in")?;
        let list = Self::call("", &values.iter().collect::<Vec<_>>(), self.kind)?;
        self.infix("in", &list, Kind::Bool)?.to_condition()
    }

    pub fn apply_unary(&self, operator: &str, mode: Mode) -> Result<Self> {
        let is_series = mode == Mode::Pandas && !self.inputs.is_empty();
        match operator {
            "-" if self.kind.is_number() => {
                Self::compose(format!("-{}", self.to_operand()), &[self], self.kind)
            }
            // Outside a series, `~True` is -2.
            "~" if is_series && self.kind == Kind::Condition => self.negate_condition(),
            "not" if mode != Mode::Pandas => self.negate_condition(),
            _ => unsupported(format!("`{operator}` on {}", self.text)),
        }
    }

    pub fn apply_binary(&self, operator: &str, right: &Self, mode: Mode) -> Result<Self> {
        let kinds = [self.kind, right.kind];
        let is_python = mode != Mode::Pandas;
        let are_conditions = kinds == [Kind::Condition; 2];
        // One operand must be a number, because pandas adds two booleans with a logical or.
        let is_arithmetic = kinds.iter().any(|kind| kind.is_number())
            && !kinds.iter().any(|kind| matches!(kind, Kind::Text | Kind::None));
        let number = if kinds.contains(&Kind::Float) { Kind::Float } else { Kind::Integer };
        if matches!(operator, "<" | "<=" | ">" | ">=" | "==" | "!=") {
            self.require_unrounded(operator)?;
            right.require_unrounded(operator)?;
        }
        match operator {
            "+" | "-" | "*" if is_arithmetic => self.infix(operator, right, number),
            "/" if is_arithmetic => self.infix(operator, right, Kind::Float),
            // Unlike `pow`, a product is not rounded to float32.
            "**" if is_arithmetic && right.text == "2" => self.infix("*", self, number),
            "**" if is_arithmetic => match self.fold_power(right) {
                Some(power) => Ok(power),
                None => Self::call("pow", &[self, right], Kind::Float).map(Self::mark_rounded),
            },
            "<" | "<=" | ">" | ">=" => self.infix(operator, right, Kind::Bool)?.to_condition(),
            "==" if !kinds.contains(&Kind::None) => {
                // `None` equals itself, but a missing value in a series does not.
                let if_missing = if is_python && !self.inputs.is_empty() && !right.inputs.is_empty()
                {
                    self.test_for_null("is")?.apply_binary(
                        "&",
                        &right.test_for_null("is")?,
                        mode,
                    )?
                } else {
                    Self::boolean(false)
                };
                self.infix("=", right, Kind::Bool)?.or_if_missing(&if_missing)
            }
            "!=" if !kinds.contains(&Kind::None) => {
                self.apply_binary("==", right, mode)?.negate_condition()
            }
            "is" | "is not" if is_python && right.kind == Kind::None => {
                self.test_for_null(operator)
            }
            "&" | "and" if are_conditions => self.infix("and", right, Kind::Condition),
            "|" | "or" if are_conditions => self.infix("or", right, Kind::Condition),
            "and" if is_python => self.choose(right, self),
            "or" if is_python => self.choose(self, right),
            _ => unsupported(format!("`{operator}` between {} and {}", self.text, right.text)),
        }
    }

    /// Applies a function such as `np.log`, or a method of a series such as `.abs`.
    pub fn apply_function(name: &str, arguments: &[Self], mode: Mode) -> Result<Self> {
        let are_numbers = arguments.iter().all(|argument| argument.kind.is_number());
        let on_numbers = |function, operands: &[&Self], kind| {
            if !are_numbers {
                return unsupported(format!("`{name}` on something other than numbers"));
            }
            Self::call(function, operands, kind)
        };
        let rounded = |function, value: &Self| {
            on_numbers(function, &[value], Kind::Float).map(Self::mark_rounded)
        };
        match (name, arguments) {
            ("abs" | "np.abs" | "np.absolute" | ".abs", [value]) => {
                on_numbers("abs", &[value], value.kind)
            }
            ("np.sqrt" | "math.sqrt", [value]) => on_numbers("sqrt", &[value], Kind::Float),
            ("np.exp" | "math.exp", [value]) => rounded("exp", value),
            ("np.log" | "math.log", [value]) => rounded("ln", value),
            ("np.log2" | "math.log2", [value]) => rounded("log2", value),
            ("np.log10" | "math.log10", [value]) => rounded("log10", value),
            ("np.log1p" | "math.log1p", [value]) => {
                rounded("ln", &Self::integer(1).infix("+", value, Kind::Float)?)
            }
            ("np.floor" | "math.floor", [value]) => {
                value.require_unrounded(name)?;
                on_numbers("floor", &[value], Kind::Integer)
            }
            ("np.power" | "math.pow", [base, power]) => base.apply_binary("**", power, mode),
            ("np.minimum" | "min", [left, right]) => {
                on_numbers("least", &[left, right], left.kind.unify(right.kind)?)
            }
            ("np.maximum" | "max", [left, right]) => {
                on_numbers("greatest", &[left, right], left.kind.unify(right.kind)?)
            }
            ("np.where", [condition, then, otherwise])
                if matches!(condition.kind, Kind::Condition | Kind::Bool) =>
            {
                condition.choose(then, otherwise)
            }
            (".fillna", [value, other]) => {
                Self::call("coalesce", &[value, other], value.kind.unify(other.kind)?)
            }
            (".isna" | ".isnull" | "pd.isna", [value]) => value.test_for_null("is"),
            (".notna" | ".notnull" | "pd.notna", [value]) => value.test_for_null("is not"),
            ("int" | "float", [value]) if value.kind == Kind::Condition => {
                value.choose(&Self::integer(1), &Self::integer(0))
            }
            ("int", [value]) if value.kind == Kind::Integer => Ok(value.clone()),
            ("float", [value]) if are_numbers => Ok(Self { kind: Kind::Float, ..value.clone() }),
            _ => {
                let shown = arguments.iter().skip(usize::from(name.starts_with('.')));
                let shown: Vec<_> = shown.map(|argument| argument.text.as_str()).collect();
                unsupported(format!("`{name}({})`", shown.join(", ")))
            }
        }
    }
}
