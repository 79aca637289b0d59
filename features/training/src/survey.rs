//! What the steps before the sweep learn about a whole history, including the keys that no example has.

use crate::spec::NEVER;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The times are event times for a stream, and those from which examples see a change for stored rows.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Survey {
    pub rows: u64,
    pub first: i64,
    pub last: i64,
    /// When the first event arrived that counts only from its arrival.
    pub first_arrival: i64,
    /// One for each field of the events, or for each stored feature.
    pub fields: Vec<FieldSurvey>,
    /// The indexes of the columns and their steps whose `where` no event has matched.
    pub unmatched: Vec<(usize, usize)>,
    /// The indexes of the lists that have left out an event, and of the fields that were too long.
    pub long_texts: BTreeSet<(usize, usize)>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct FieldSurvey {
    pub values: u64,
    pub first_value: i64,
    /// The same for the values that do not come from a backfill.
    pub first_write: i64,
    pub has_negatives: bool,
}

impl Survey {
    pub fn new(field_count: usize, filters: Vec<(usize, usize)>) -> Self {
        let field =
            FieldSurvey { values: 0, first_value: NEVER, first_write: NEVER, has_negatives: false };
        Self {
            rows: 0,
            first: NEVER,
            last: 0,
            first_arrival: NEVER,
            fields: vec![field; field_count],
            unmatched: filters,
            long_texts: BTreeSet::new(),
        }
    }

    #[inline]
    pub fn count_row(&mut self, time: i64) {
        self.rows += 1;
        self.first = self.first.min(time);
        self.last = self.last.max(time);
    }

    pub fn merge(&mut self, other: &Self) {
        self.rows += other.rows;
        self.first = self.first.min(other.first);
        self.last = self.last.max(other.last);
        self.first_arrival = self.first_arrival.min(other.first_arrival);
        for (own, other) in self.fields.iter_mut().zip(&other.fields) {
            own.values += other.values;
            own.first_value = own.first_value.min(other.first_value);
            own.first_write = own.first_write.min(other.first_write);
            own.has_negatives |= other.has_negatives;
        }
        self.unmatched.retain(|step| other.unmatched.contains(step));
        self.long_texts.extend(&other.long_texts);
    }
}

impl FieldSurvey {
    #[inline]
    pub fn count_value(&mut self, time: i64) {
        self.values += 1;
        self.first_value = self.first_value.min(time);
    }
}
