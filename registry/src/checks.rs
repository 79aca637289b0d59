//! Checks on the values of a feature or an event field: how they are declared, and what fails them.
//!
//! `docs/how-to/batch-features.md` says when each check applies.

use crate::literal::Literal;
use proto::types::{FeatureType, ScalarType};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Number, Value as Json};
use std::{collections::BTreeSet, fmt};

const MAX_ALLOWED_VALUES: usize = 1_000;
/// Values are compared as floats, which is exact for integers as long as the limit is below 2^53.
const MAX_EXACT_INTEGER: f64 = 9_007_199_254_740_991.0;

/// What the values of a feature, or of a stream's field, must be like.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Checks {
    /// The smallest allowed number. In a list or a vector, it applies to each element.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min: Option<Number>,
    /// The largest allowed number. NaN fails both `min` and `max`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<Number>,
    /// The only allowed values of a string or an integer, at most 1,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed: Option<Vec<Json>>,
    /// Whether NaN and infinity are forbidden, also as elements of a list or a vector.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub finite: bool,
    /// The largest share of a view's rows that may lack a value, from 0 to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_null_share: Option<Number>,
    /// What happens to a written row that fails a check; `count` by default.
    #[serde(default, skip_serializing_if = "crate::source::is_default")]
    pub on_violation: OnViolation,
}

/// What happens to a written row that fails a check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnViolation {
    /// The row is stored, and a metric counts the violation.
    #[default]
    Count,
    /// The row is rejected, and the metric counts it too.
    Reject,
}

/// One of the checks that a single value can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValueCheck {
    Finite,
    Min,
    Max,
    Allowed,
}

/// A check that a value has failed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Violation {
    pub check: ValueCheck,
    /// The number at fault, unless the value is a string.
    pub number: Option<f64>,
}

/// [`Checks`] in the form in which writes apply them.
#[derive(Debug)]
pub struct CompiledChecks {
    pub declared: Checks,
    min: Option<f64>,
    max: Option<f64>,
    allowed_integers: Option<BTreeSet<i64>>,
    allowed_strings: Option<BTreeSet<Vec<u8>>>,
}

impl Checks {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn max_null_share(&self) -> Option<f64> {
        self.max_null_share.as_ref().and_then(Number::as_f64)
    }

    /// The checks that a single value can fail.
    pub fn value_checks(&self) -> impl Iterator<Item = ValueCheck> {
        let checks = [
            // NaN is neither below nor above a limit, so it is counted as not finite.
            (ValueCheck::Finite, self.finite || self.min.is_some() || self.max.is_some()),
            (ValueCheck::Min, self.min.is_some()),
            (ValueCheck::Max, self.max.is_some()),
            (ValueCheck::Allowed, self.allowed.is_some()),
        ];
        checks.into_iter().filter_map(|(check, is_declared)| is_declared.then_some(check))
    }

    /// Says what is wrong with a value that fails a check, such as "below the minimum of 0".
    pub fn describe_failure(&self, check: ValueCheck) -> String {
        let show = |limit: &Option<Number>| limit.as_ref().map_or_default(Number::to_string);
        match check {
            ValueCheck::Finite => "NaN or infinite".to_owned(),
            ValueCheck::Min => format!("below the minimum of {}", show(&self.min)),
            ValueCheck::Max => format!("above the maximum of {}", show(&self.max)),
            ValueCheck::Allowed => "none of the allowed values".to_owned(),
        }
    }

    /// Explains why these checks make no sense for a type.
    pub(crate) fn find_problem(&self, ty: FeatureType) -> Option<String> {
        use ScalarType::{Float32, Float64, Int32, Int64, String as Text};
        let (has_floats, has_integers) = match ty {
            FeatureType::Scalar(scalar) | FeatureType::List(scalar) => {
                (matches!(scalar, Float32 | Float64), matches!(scalar, Int32 | Int64))
            }
            FeatureType::Vector(..) => (true, false),
        };
        let [min, max] = [&self.min, &self.max].map(|limit| limit.as_ref()?.as_f64());
        let is_inexact = |number: f64| number.abs() > MAX_EXACT_INTEGER;
        let allowed = self.allowed.as_deref().unwrap_or_default();
        let misfit = allowed.iter().find(|value| {
            let literal = Literal::deserialize(*value).ok();
            let is_plain = if has_integers { value.is_i64() } else { value.is_string() };
            !is_plain || literal.is_none_or(|literal| literal.value(ty).is_err())
        });
        let problem = if min.or(max).is_some() && !has_floats && !has_integers {
            format!("`min` and `max` need numbers, but the type is {ty}")
        } else if min.zip(max).is_some_and(|(min, max)| min > max) {
            "`min` is larger than `max`, so every value would fail".to_owned()
        } else if has_integers && [min, max].into_iter().flatten().any(is_inexact) {
            "`min` and `max` of an integer must lie between -2^53 and 2^53".to_owned()
        } else if self.finite && !has_floats {
            format!("`finite` needs floats, but the type is {ty}")
        } else if self.allowed.is_some() && !matches!(ty, FeatureType::Scalar(Text | Int32 | Int64))
        {
            format!("`allowed` needs a string or an integer, but the type is {ty}")
        } else if self.allowed.is_some() && !(1..=MAX_ALLOWED_VALUES).contains(&allowed.len()) {
            format!("`allowed` must list 1 to {MAX_ALLOWED_VALUES} values")
        } else if let Some(value) = misfit {
            format!("`allowed` lists {value}, which is not of type {ty}")
        } else if self.max_null_share().is_some_and(|share| !(0.0..=1.0).contains(&share)) {
            "`max_null_share` must be a number from 0 to 1, such as 0.01 for 1 %".to_owned()
        } else if self.on_violation == OnViolation::Reject && self.value_checks().next().is_none() {
            "`on_violation` needs a check that one row can fail: `min`, `max`, `allowed` or `finite`"
                .to_owned()
        } else {
            return None;
        };
        Some(problem)
    }
}

/// Formats the checks as in a definition file.
impl fmt::Display for Checks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { min, max, allowed, finite, max_null_share, on_violation } = self;
        let parts = [
            min.as_ref().map(|min| format!("min: {min}")),
            max.as_ref().map(|max| format!("max: {max}")),
            allowed.as_ref().map(|values| format!("allowed: {}", Json::from(values.clone()))),
            finite.then(|| "finite: true".to_owned()),
            max_null_share.as_ref().map(|share| format!("max_null_share: {share}")),
            (*on_violation == OnViolation::Reject).then(|| "on_violation: reject".to_owned()),
        ];
        let parts: Vec<_> = parts.into_iter().flatten().collect();
        f.write_str(&parts.join(", "))
    }
}

impl ValueCheck {
    /// Its key in a definition file.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Finite => "finite",
            Self::Min => "min",
            Self::Max => "max",
            Self::Allowed => "allowed",
        }
    }
}

impl CompiledChecks {
    /// Returns `None` if nothing is checked.
    pub(crate) fn new(checks: &Checks) -> Option<Self> {
        let allowed = checks.allowed.as_ref();
        let integers = allowed.and_then(|values| values.iter().map(Json::as_i64).collect());
        let to_bytes = |value: &Json| value.as_str().map(|text| text.as_bytes().to_vec());
        (!checks.is_empty()).then(|| Self {
            declared: checks.clone(),
            min: checks.min.as_ref().and_then(Number::as_f64),
            max: checks.max.as_ref().and_then(Number::as_f64),
            allowed_integers: integers,
            allowed_strings: allowed.and_then(|values| values.iter().map(to_bytes).collect()),
        })
    }

    /// Returns the first check that the stored bytes of a value fail.
    pub fn find_violation(&self, ty: FeatureType, value: &[u8]) -> Option<Violation> {
        if let Some(allowed) = &self.allowed_strings {
            let violation = Violation { check: ValueCheck::Allowed, number: None };
            return (!allowed.contains(value)).then_some(violation);
        }
        // A float32 that was written as 0.1 is a little larger than that, but must pass `max: 0.1`.
        let [min, max] = [self.min, self.max].map(|limit| Some(statistics::round_like(ty, limit?)));
        let is_allowed = self
            .allowed_integers
            .as_ref()
            .is_none_or(|allowed| decode_integer(value).is_some_and(|n| allowed.contains(&n)));
        let mut first = None;
        statistics::visit_numbers(ty, value, |number| {
            let has_limit = min.or(max).is_some();
            let check =
                if self.declared.finite && !number.is_finite() || has_limit && number.is_nan() {
                    ValueCheck::Finite
                } else if min.is_some_and(|min| number < min) {
                    ValueCheck::Min
                } else if max.is_some_and(|max| number > max) {
                    ValueCheck::Max
                } else if !is_allowed {
                    ValueCheck::Allowed
                } else {
                    return;
                };
            first.get_or_insert(Violation { check, number: Some(number) });
        });
        first
    }
}

/// Formats a number with the precision of its type, so that the float32 0.31 is not 0.3100000023841858.
pub fn format_number(ty: FeatureType, number: f64) -> String {
    match ty {
        FeatureType::Scalar(ScalarType::Float32)
        | FeatureType::List(ScalarType::Float32)
        | FeatureType::Vector(..) => (number as f32).to_string(),
        FeatureType::Scalar(_) | FeatureType::List(_) => number.to_string(),
    }
}

fn decode_integer(bytes: &[u8]) -> Option<i64> {
    let narrow = bytes.try_into().map(i32::from_le_bytes).map(i64::from);
    narrow.or_else(|_| bytes.try_into().map(i64::from_le_bytes)).ok()
}

#[cfg(test)]
mod tests {
    use super::{ValueCheck::*, *};

    fn parse(checks: &str, ty: &str) -> (Checks, FeatureType) {
        (serde_json::from_str(checks).unwrap(), ty.parse().unwrap())
    }

    #[test]
    fn values_fail_the_checks_that_they_should() {
        for (checks, ty, value, expected) in [
            (r#"{"min": 0, "max": 9}"#, "int64", "0", None),
            (r#"{"min": 0, "max": 9}"#, "int32", "-1", Some(Min)),
            (r#"{"max": 9007199254740991}"#, "int64", "9007199254740993", Some(Max)),
            (r#"{"max": 0.1}"#, "float32", "0.1", None),
            (r#"{"min": 0.1}"#, "vector<float16, 1>", "[0.1]", None),
            (r#"{"max": 1}"#, "list<float64>", "[0.5, 1.5]", Some(Max)),
            (r#"{"min": 0}"#, "float64", r#""NaN""#, Some(Finite)),
            (r#"{"min": 0}"#, "float64", r#""Infinity""#, None),
            (r#"{"finite": true}"#, "vector<float32, 2>", r#"[1, "-Infinity"]"#, Some(Finite)),
            (r#"{"allowed": ["a", "b"]}"#, "string", r#""b""#, None),
            (r#"{"allowed": ["a", "b"]}"#, "string", r#""""#, Some(Allowed)),
            (r#"{"allowed": [-1, 5]}"#, "int32", "-1", None),
            (r#"{"allowed": [9007199254740993]}"#, "int64", "9007199254740992", Some(Allowed)),
        ] {
            let (checks, ty) = parse(checks, ty);
            assert_eq!(checks.find_problem(ty), None);
            let literal: Literal = serde_json::from_str(value).unwrap();
            let bytes = literal.value(ty).unwrap().encode(ty).unwrap();
            let violation = CompiledChecks::new(&checks).unwrap().find_violation(ty, &bytes);
            assert_eq!(violation.map(|violation| violation.check), expected, "{checks}: {value}");
        }
    }

    #[test]
    fn numbers_are_shown_with_the_precision_of_their_type() {
        let format = |ty: &str| format_number(ty.parse().unwrap(), f64::from(0.31_f32));
        assert_eq!([format("float32"), format("float64")], ["0.31", "0.3100000023841858"]);
    }

    #[test]
    fn checks_that_make_no_sense_are_refused() {
        for (checks, ty, expected) in [
            (r#"{"min": 0}"#, "timestamp", "need numbers"),
            (r#"{"min": 2, "max": 1}"#, "int64", "larger than `max`"),
            (r#"{"max": 9007199254740992}"#, "int64", "2^53"),
            (r#"{"finite": true}"#, "int64", "needs floats"),
            (r#"{"allowed": [0.5]}"#, "float64", "a string or an integer"),
            (r#"{"allowed": []}"#, "string", "1 to 1000"),
            (r#"{"allowed": ["yes", true]}"#, "string", "lists true"),
            (r#"{"allowed": [3000000000]}"#, "int32", "not of type int32"),
            (r#"{"max_null_share": 5}"#, "string", "from 0 to 1"),
            (r#"{"max_null_share": 0, "on_violation": "reject"}"#, "string", "one row can fail"),
        ] {
            let (checks, ty) = parse(checks, ty);
            let problem = checks.find_problem(ty).unwrap_or_default();
            assert!(problem.contains(expected), "{checks}: {problem}");
        }
    }
}
