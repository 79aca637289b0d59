//! The `where` of an aggregate feature, as definition files write it, and its translation to a
//! [`Condition`] on stored bytes.

use aggregate::{Comparison, Condition};
use proto::types::ScalarType;
use serde::{Deserialize, Serialize};
use serde_json::{Number, json};
use std::collections::{BTreeMap, BTreeSet};

/// What one field of an event must be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    untagged,
    expecting = "where takes a value, a list of values or null for each field, or a map from \
                 the comparisons =, !=, <, <=, > and >= to values; in YAML, put a comparison in \
                 quotes, as in amount: { '>': 5 }"
)]
pub enum FieldCondition {
    Equals(ComparedValues),
    Passes(BTreeMap<Comparison, ComparedValues>),
}

/// The right side of a comparison.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ComparedValues {
    One(ComparedValue),
    Any(Vec<ComparedValue>),
    Null,
}

/// A value that a field is compared with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ComparedValue {
    Bool(bool),
    Number(Number),
    Text(String),
}

impl FieldCondition {
    /// The comparisons that the field must pass.
    pub fn comparisons(&self) -> Vec<(Comparison, &ComparedValues)> {
        match self {
            Self::Equals(values) => vec![(Comparison::Equal, values)],
            Self::Passes(all) => {
                all.iter().map(|(comparison, values)| (*comparison, values)).collect()
            }
        }
    }

    /// The text for plans. Stored proposals contain it, so it must not change.
    pub fn describe(&self, field: &str) -> String {
        let parts = self.comparisons().into_iter().map(|(comparison, values)| {
            let verb = match comparison {
                Comparison::Equal => "is",
                Comparison::NotEqual => "is not",
                Comparison::Greater => ">",
                Comparison::GreaterOrEqual => ">=",
                Comparison::Less => "<",
                Comparison::LessOrEqual => "<=",
            };
            format!("{field} {verb} {}", json!(values))
        });
        parts.collect::<Vec<_>>().join(" and ")
    }

    /// Whether no value of this type passes all comparisons, as with `{ '>': 10, '<': 5 }`.
    pub(crate) fn is_impossible(&self, ty: ScalarType) -> bool {
        let (mut lowest, mut highest) = match ty {
            ScalarType::Bool => (0, 1),
            ScalarType::Int32 => (i32::MIN.into(), i32::MAX.into()),
            _ => (i128::from(i64::MIN), i128::from(i64::MAX)),
        };
        let mut allowed: &[ComparedValue] = &[];
        let mut excluded: &[ComparedValue] = &[];
        for (comparison, values) in self.comparisons() {
            let values = values.list().unwrap_or_default();
            match (comparison, values.first().and_then(|value| value.rank(ty))) {
                (Comparison::Equal, _) => allowed = values,
                (Comparison::NotEqual, _) => excluded = values,
                (Comparison::Greater, Some(rank)) => lowest = lowest.max(rank + 1),
                (Comparison::GreaterOrEqual, Some(rank)) => lowest = lowest.max(rank),
                (Comparison::Less, Some(rank)) => highest = highest.min(rank - 1),
                (Comparison::LessOrEqual, Some(rank)) => highest = highest.min(rank),
                (_, None) => {}
            }
        }
        let range = lowest..=highest;
        let excluded_ranks: BTreeSet<_> =
            excluded.iter().filter_map(|value| value.rank(ty)).collect();
        let passes = |rank: i128| range.contains(&rank) && !excluded_ranks.contains(&rank);
        if allowed.is_empty() {
            // The search ends at the first value that is not excluded.
            return !range.clone().any(passes);
        }
        !allowed.iter().any(|value| value.rank(ty).map_or(!excluded.contains(value), passes))
    }

    /// If the condition is a text such as `!= de`, returns how to write the comparison that was
    /// meant. Texts such as `>50K` and `not applicable` are common names of categories.
    pub(crate) fn rewrite_comparison_in_text(&self) -> Option<String> {
        let Self::Equals(ComparedValues::One(ComparedValue::Text(text))) = self else {
            return None;
        };
        let operators = [("!=", "!="), ("<>", "!="), ("==", "="), ("is not ", "!="), ("is ", "=")];
        operators.into_iter().find_map(|(written, operator)| {
            let (start, operand) = text.split_at_checked(written.len())?;
            let operand = operand.trim().trim_matches(['"', '\'']);
            if !start.eq_ignore_ascii_case(written) || operand.is_empty() {
                None
            } else if operand.eq_ignore_ascii_case("null") {
                Some(format!("{{ \"{operator}\": null }}"))
            } else {
                (!written.starts_with("is")).then(|| format!("{{ \"{operator}\": {operand:?} }}"))
            }
        })
    }

    /// Returns `None` if the condition does not suit a field of this type.
    pub(crate) fn resolve(&self, ty: ScalarType) -> Option<Condition> {
        let comparisons = self.comparisons();
        match comparisons[..] {
            [] => return None,
            [(Comparison::Equal, ComparedValues::Null)] => return Some(Condition::IsNull),
            // Equal floats can have different bytes.
            [(Comparison::Equal, values)] if !is_float(ty) => {
                return values.encode(ty).map(Condition::OneOf);
            }
            _ => {}
        }
        let mut resolved = BTreeMap::new();
        for (comparison, values) in comparisons {
            match (comparison, values) {
                (Comparison::NotEqual, ComparedValues::Null) => {}
                (Comparison::Equal | Comparison::NotEqual, _)
                | (_, ComparedValues::One(ComparedValue::Number(_))) => {
                    resolved.insert(comparison, values.encode(ty)?);
                }
                _ => return None,
            }
        }
        Some(Condition::Passes(ty, resolved))
    }
}

impl ComparedValues {
    /// `None` for null.
    pub fn list(&self) -> Option<&[ComparedValue]> {
        match self {
            Self::One(value) => Some(std::slice::from_ref(value)),
            Self::Any(values) => Some(values),
            Self::Null => None,
        }
    }

    fn encode(&self, ty: ScalarType) -> Option<BTreeSet<Vec<u8>>> {
        let values = self.list().filter(|values| !values.is_empty())?;
        values.iter().map(|value| value.encode(ty)).collect()
    }
}

impl ComparedValue {
    /// The nearest value that a field of floats can have, so that a float32 can equal 0.1.
    /// `None` for a field of another type.
    pub fn to_float(&self, ty: ScalarType) -> Option<f64> {
        let Self::Number(number) = self else { return None };
        let value = number.as_f64().filter(|_| is_float(ty))?;
        let rounded = if ty == ScalarType::Float32 { f64::from(value as f32) } else { value };
        rounded.is_finite().then_some(rounded)
    }

    /// The place of a number or a boolean among all values of the type. Neighbors differ by 1.
    fn rank(&self, ty: ScalarType) -> Option<i128> {
        let number = match self {
            Self::Bool(value) => return Some((*value).into()),
            Self::Number(number) => number,
            Self::Text(_) => return None,
        };
        let Some(float) = self.to_float(ty) else { return number.as_i128() };
        let magnitude = if ty == ScalarType::Float32 {
            i128::from((float.abs() as f32).to_bits())
        } else {
            i128::from(float.abs().to_bits())
        };
        Some(if float < 0.0 { -magnitude } else { magnitude })
    }

    /// The stored bytes of the value, if a field of this type can have it.
    fn encode(&self, ty: ScalarType) -> Option<Vec<u8>> {
        Some(match (self, ty) {
            (Self::Bool(value), ScalarType::Bool) => vec![u8::from(*value)],
            (Self::Number(number), ScalarType::Int32) => {
                i32::try_from(number.as_i64()?).ok()?.to_le_bytes().into()
            }
            (Self::Number(number), ScalarType::Int64) => number.as_i64()?.to_le_bytes().into(),
            (_, ScalarType::Float32) => (self.to_float(ty)? as f32).to_le_bytes().into(),
            (_, ScalarType::Float64) => self.to_float(ty)?.to_le_bytes().into(),
            (Self::Text(text), ScalarType::String) => text.clone().into_bytes(),
            _ => return None,
        })
    }
}

pub(crate) const fn is_float(ty: ScalarType) -> bool {
    matches!(ty, ScalarType::Float32 | ScalarType::Float64)
}
