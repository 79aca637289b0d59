//! Says which backfilled rows of a view's history count. The server and the training kernel share this rule.
//!
//! The id of a backfill is a time in microseconds since 1970, which the registry makes unique and
//! ascending. Each row has it in the column `_backfill_time`.

use serde::Deserialize;
use std::collections::BTreeSet;

/// What the registry knows about the backfills of one view.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackfillRules {
    /// Later backfills had not begun yet.
    pub last_id: i64,
    /// The backfills that were not completed, or were undone.
    pub void: BTreeSet<i64>,
    /// The backfills whose rows take back the earlier ones with the same key and event time.
    pub replacing: BTreeSet<i64>,
    /// In order, and without overlaps.
    pub periods: Vec<ReplacedPeriod>,
}

/// The event times in which a backfill hides all earlier ones. They do not include `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplacedPeriod {
    pub start: i64,
    pub end: i64,
    pub id: i64,
}

/// What a backfilled row says about its backfill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackfillMark {
    Registered(i64),
    /// Before cluster format 7, a gateway's clock dated a backfill, and each row counted at once.
    Unregistered {
        time: Option<i64>,
        replaces: bool,
    },
}

impl BackfillMark {
    /// Takes the columns `_backfill_time` and `_replaces`.
    pub fn new(time: Option<i64>, replaces: Option<bool>) -> Self {
        match (time, replaces) {
            (Some(id), None) => Self::Registered(id),
            (time, replaces) => Self::Unregistered { time, replaces: replaces.unwrap_or(false) },
        }
    }

    pub const fn time(self) -> Option<i64> {
        match self {
            Self::Registered(id) => Some(id),
            Self::Unregistered { time, .. } => time,
        }
    }
}

impl BackfillRules {
    #[inline]
    pub fn counts(&self, mark: BackfillMark, event_time: i64) -> bool {
        if let BackfillMark::Registered(id) = mark
            && (id > self.last_id || self.void.contains(&id))
        {
            return false;
        }
        self.find_period(event_time).is_none_or(|period| mark.time() >= Some(period.id))
    }

    #[inline]
    pub fn replaces(&self, mark: BackfillMark) -> bool {
        match mark {
            BackfillMark::Registered(id) => self.replacing.contains(&id),
            BackfillMark::Unregistered { replaces, .. } => replaces,
        }
    }

    #[inline]
    pub fn find_period(&self, event_time: i64) -> Option<&ReplacedPeriod> {
        let next = self.periods.partition_point(|period| period.end <= event_time);
        self.periods.get(next).filter(|period| period.start <= event_time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_completed_backfills_count_and_a_period_hides_the_earlier_ones() {
        let periods = vec![ReplacedPeriod { start: 100, end: 200, id: 7 }];
        let rules = BackfillRules { last_id: 9, void: [8].into(), periods, ..Default::default() };
        let counted = |event_time| -> Vec<_> {
            (6..=10).filter(|id| rules.counts(BackfillMark::Registered(*id), event_time)).collect()
        };
        assert_eq!(
            [99, 100, 199, 200].map(counted),
            [&[6, 7, 9][..], &[7, 9], &[7, 9], &[6, 7, 9]]
        );
    }

    #[test]
    fn rows_of_earlier_releases_count_without_the_registry() {
        let mut rules = BackfillRules::default();
        let marks = [BackfillMark::new(None, None), BackfillMark::new(Some(5), Some(true))];
        assert_eq!(marks.map(|mark| rules.counts(mark, 100)), [true, true]);
        assert_eq!(marks.map(|mark| rules.replaces(mark)), [false, true]);
        rules.periods.push(ReplacedPeriod { start: 100, end: 200, id: 7 });
        assert_eq!(marks.map(|mark| rules.counts(mark, 100)), [false, false]);
    }
}
