//! Why an example lacks a value, or has an incomplete one.

use serde::Deserialize;

/// The Python client has the same numbers, and explains each reason (`_plan/coverage.py`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reason {
    Complete = 0,
    NoKey = 1,
    BeforeHistory = 2,
    BeforeFeature = 3,
    WrittenLater = 4,
    KnownAfterTtl = 5,
    IncompleteWindow = 6,
    CorrectedAfterRetention = 7,
    NotFound = 8,
    NotFoundOrExpired = 9,
    NullValue = 10,
    EmptyWindow = 11,
    NoKeyFromFeature = 12,
    Unavailable = 13,
}

/// What the client has concluded about one column from the [survey](crate::survey) of its history.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Coverage {
    /// Earlier examples precede all changes of a view that stores rows.
    pub history_start: i64,
    /// Earlier examples precede all live writes. Once writes arrive at all, a late one is no mistake, because
    /// lookups have missed it too.
    pub first_write: i64,
    /// Periods without their ends. The first one that contains an example gives its reason.
    pub periods: Vec<(i64, i64, Reason)>,
}

impl Coverage {
    #[inline]
    pub fn find_period(&self, time: i64) -> Option<Reason> {
        let period = self.periods.iter().find(|(start, end, _)| (*start..*end).contains(&time));
        period.map(|(_, _, reason)| *reason)
    }
}
