//! Checks whether every answerable lookup was answered.

use super::timeline::{ClusterCondition, Timeline};
use sim::history::HistoryTime;
use std::{fmt, time::Duration};

/// The time after a node stopped or started in which failures are counted, but are no violation.
pub const FAILOVER_PERIOD: Duration = Duration::from_secs(3);
/// The maximum number of violations that a report describes.
const MAX_EXAMPLES: usize = 5;

/// The result of a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LookupResult {
    /// All requested values were returned.
    Complete,
    /// The lookup returned `STALE` for its token.
    Stale,
    /// This number of values were `UNAVAILABLE`.
    Unavailable(usize),
    /// The call failed or timed out.
    Failed(String),
    /// The lookup returned a value that was never written, or a written value was missing.
    Wrong(String),
}

/// A lookup with its times and its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LookupRecord {
    /// The index of the node whose gateway was called.
    pub gateway: usize,
    /// When the lookup was sent.
    pub sent_at: HistoryTime,
    /// When the response arrived or the lookup failed.
    pub answered_at: HistoryTime,
    pub result: LookupResult,
}

/// The numbers of lookups in a time range, by result.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LookupReport {
    /// All lookups.
    pub total: usize,
    /// Lookups that must be answered.
    pub answerable: usize,
    /// Answerable lookups that returned `STALE`.
    pub stale: usize,
    /// Answerable lookups that failed or had `UNAVAILABLE` values soon after a node stopped or
    /// started.
    pub failed_in_failover: usize,
    /// Answerable lookups that failed or had `UNAVAILABLE` values at any other time.
    pub failed: usize,
    /// Lookups with wrong values, at any time.
    pub wrong: usize,
    /// Descriptions of the first violations.
    pub examples: Vec<String>,
}

/// Checks the lookups that were sent from `from` until `to`.
pub fn check_lookups(
    timeline: &Timeline,
    records: &[LookupRecord],
    from: HistoryTime,
    to: HistoryTime,
) -> LookupReport {
    let mut report = LookupReport::default();
    let is_in_range = |record: &&LookupRecord| record.sent_at >= from && record.sent_at < to;
    for record in records.iter().filter(is_in_range) {
        let condition = timeline.condition_during(
            record.gateway,
            record.sent_at,
            record.answered_at,
            FAILOVER_PERIOD,
        );
        report.count(record, condition);
    }
    report
}

impl LookupReport {
    fn count(&mut self, record: &LookupRecord, condition: ClusterCondition) {
        self.total += 1;
        self.answerable += usize::from(condition != ClusterCondition::Unanswerable);
        match (&record.result, condition) {
            (LookupResult::Wrong(_), _) => {
                self.wrong += 1;
                self.add_example(record);
            }
            (LookupResult::Complete, _) | (_, ClusterCondition::Unanswerable) => {}
            (LookupResult::Stale, _) => self.stale += 1,
            (
                LookupResult::Unavailable(_) | LookupResult::Failed(_),
                ClusterCondition::Failover,
            ) => {
                self.failed_in_failover += 1;
            }
            (LookupResult::Unavailable(_) | LookupResult::Failed(_), ClusterCondition::Steady) => {
                self.failed += 1;
                self.add_example(record);
            }
        }
    }

    fn add_example(&mut self, record: &LookupRecord) {
        if self.examples.len() < MAX_EXAMPLES {
            self.examples.push(record.to_string());
        }
    }

    /// Whether there are no violations.
    pub const fn is_clean(&self) -> bool {
        self.failed == 0 && self.wrong == 0
    }
}

impl fmt::Display for LookupReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { total, answerable, stale, failed_in_failover, failed, wrong, .. } = self;
        write!(
            f,
            "{total} lookups, {answerable} answerable: {failed} failed, {wrong} wrong, \
             {failed_in_failover} failed within {FAILOVER_PERIOD:?} after a node stopped or started, {stale} stale"
        )
    }
}

impl fmt::Display for LookupRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { gateway, sent_at: issued, answered_at: answered, result: outcome } = self;
        write!(f, "lookup through node {gateway} from {issued} to {answered}: {outcome:?}")
    }
}

#[cfg(test)]
mod tests {
    use super::{super::timeline::ServingChange, *};

    fn at(seconds: u64) -> HistoryTime {
        HistoryTime(seconds * 1_000_000)
    }

    /// Three nodes that serve from second 0. The last node is stopped from second 10.
    fn timeline() -> Timeline {
        let mut timeline = Timeline::new(3);
        for node in 0..3 {
            timeline.record(at(0), node, ServingChange::Started);
        }
        timeline.record(at(10), 2, ServingChange::Stopping);
        timeline
    }

    fn check_one(gateway: usize, sent_second: u64, outcome: LookupResult) -> LookupReport {
        let record = LookupRecord {
            gateway,
            sent_at: at(sent_second),
            answered_at: at(sent_second),
            result: outcome,
        };
        check_lookups(&timeline(), &[record], at(0), at(100))
    }

    #[test]
    fn failure_is_a_violation_if_a_live_replica_can_answer() {
        let failure = || LookupResult::Failed("refused".into());
        assert_eq!(check_one(0, 20, failure()).failed, 1);
        assert_eq!(check_one(0, 20, LookupResult::Unavailable(3)).failed, 1);
        assert_eq!(check_one(0, 11, failure()).failed_in_failover, 1);
        assert!(check_one(0, 11, failure()).is_clean());
        assert!(check_one(2, 20, failure()).is_clean(), "the gateway is stopped");
        assert!(check_one(0, 20, LookupResult::Stale).is_clean());
        assert_eq!(check_one(0, 20, LookupResult::Stale).stale, 1);
    }

    #[test]
    fn wrong_value_is_always_a_violation() {
        for (gateway, from) in [(0, 20), (0, 11), (2, 20)] {
            assert!(!check_one(gateway, from, LookupResult::Wrong("x".into())).is_clean());
        }
    }

    #[test]
    fn only_lookups_in_the_time_range_count() {
        let record = LookupRecord {
            gateway: 0,
            sent_at: at(5),
            answered_at: at(5),
            result: LookupResult::Complete,
        };
        let count = |from, to| {
            check_lookups(&timeline(), std::slice::from_ref(&record), at(from), at(to)).total
        };
        assert_eq!([count(0, 5), count(5, 6), count(6, 9)], [0, 1, 0]);
    }
}
