//! The `where` of a feature, which selects the events that count.

use crate::number::{is_float, to_float, to_ordered};
use proto::{id::FeatureId, types::ScalarType};
use serde::{Deserialize, Serialize};
use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

/// Selects the events in which each of these fields meets its condition.
pub type EventFilter = BTreeMap<FeatureId, Condition>;

/// A condition on one field. All values are stored bytes of the field's type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// The field has exactly the bytes of one of the values.
    OneOf(BTreeSet<Vec<u8>>),
    IsNull,
    /// The field is not null, and passes all of the comparisons, of which there may be none.
    Passes(ScalarType, BTreeMap<Comparison, BTreeSet<Vec<u8>>>),
}

/// Compares a field with values. `Equal` must hold for one of them, and the others for all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Comparison {
    #[serde(rename = "=")]
    Equal,
    #[serde(rename = "!=")]
    NotEqual,
    #[serde(rename = ">")]
    Greater,
    #[serde(rename = ">=")]
    GreaterOrEqual,
    #[serde(rename = "<")]
    Less,
    #[serde(rename = "<=")]
    LessOrEqual,
}

impl Comparison {
    fn holds(self, mut orderings: impl Iterator<Item = Ordering>) -> bool {
        match self {
            Self::Equal => orderings.any(Ordering::is_eq),
            Self::NotEqual => orderings.all(Ordering::is_ne),
            Self::Greater => orderings.all(Ordering::is_gt),
            Self::GreaterOrEqual => orderings.all(Ordering::is_ge),
            Self::Less => orderings.all(Ordering::is_lt),
            Self::LessOrEqual => orderings.all(Ordering::is_le),
        }
    }
}

impl Condition {
    #[inline]
    pub(crate) fn accepts(&self, field: Option<&[u8]>) -> bool {
        let Some(field) = field else {
            return matches!(self, Self::IsNull);
        };
        match self {
            Self::OneOf(values) => values.contains(field),
            Self::IsNull => false,
            Self::Passes(ty, comparisons) => comparisons.iter().all(|(comparison, values)| {
                comparison.holds(values.iter().map(|value| compare(*ty, field, value)))
            }),
        }
    }

    /// Whether `other` certainly accepts every value that this condition accepts.
    fn implies(&self, other: &Self) -> bool {
        match self {
            Self::OneOf(values) => values.iter().all(|value| other.accepts(Some(value))),
            Self::IsNull | Self::Passes(..) => self == other,
        }
    }
}

fn compare(ty: ScalarType, one: &[u8], other: &[u8]) -> Ordering {
    if is_float(ty) {
        // Adding zero turns -0.0 into 0.0.
        let [one, other] = [one, other].map(|bytes| to_float(ty, to_ordered(ty, bytes)) + 0.0);
        one.total_cmp(&other)
    } else if ty.width().is_some() {
        to_ordered(ty, one).cmp(&to_ordered(ty, other))
    } else {
        one.cmp(other)
    }
}

/// Whether each event that `filter` selects is certainly selected by one of `others`.
pub(crate) fn is_covered(filter: &EventFilter, others: &[&EventFilter]) -> bool {
    let is_covered_by_one = |filter: &EventFilter| {
        others.iter().any(|other| {
            other.iter().all(|(field, wider)| {
                filter.get(field).is_some_and(|condition| condition.implies(wider))
            })
        })
    };
    let is_covered_by_values = |(field, condition): (&FeatureId, &Condition)| {
        let Condition::OneOf(values) = condition else { return false };
        values.iter().all(|value| {
            let mut narrower = filter.clone();
            narrower.insert(*field, Condition::OneOf([value.clone()].into()));
            is_covered_by_one(&narrower)
        })
    };
    is_covered_by_one(filter) || filter.iter().any(is_covered_by_values)
}
