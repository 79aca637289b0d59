//! Failover of lookups: another region answers them while this region's data is too stale.
//!
//! A region's staleness rises and falls with each heartbeat, so it crosses a given limit again and
//! again. If each lookup were decided on its own, the returned values would alternate between two
//! regions. Therefore, once a lookup fails over, all lookups with the same or a lower staleness
//! limit also use the other region for a time span. After each span, one lookup probes whether this
//! region is fresh enough again. If it is not, the next span is twice as long.
//!
//! If no region is as fresh as required, calls to other regions cost much and gain nothing. A
//! budget limits them: in the long run, one lookup in ten may make such a wasted call. Failovers
//! that succeed cost nothing, because all lookups need one while a region's own replicas are down.

use std::time::Duration;

/// How long a failover lasts at first, and at most, before a lookup probes this region.
const FIRST_SPAN_MICROS: u64 = 500_000;
const MAX_SPAN_MICROS: u64 = 8_000_000;
/// The number of lookups that earn the budget for one wasted call.
const LOOKUPS_PER_WASTED_CALL: u32 = 10;
/// The most wasted calls that the budget can save up.
const MAX_SAVED_WASTED_CALLS: u32 = 16;

/// Decides where lookups start. See the module.
#[derive(Debug, Clone)]
pub struct LookupFailover {
    saved_lookups: u32,
    active: Option<ActiveFailover>,
}

#[derive(Debug, Clone, Copy)]
struct ActiveFailover {
    /// Lookups with this staleness limit or a lower one use the other region.
    limit: Duration,
    until_micros: u64,
    span_micros: u64,
    /// Whether a lookup has probed this region since the last span ended.
    is_probing: bool,
}

/// The region where a lookup starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LookupTarget {
    /// This region's replicas.
    LocalRegion,
    OtherRegion,
}

impl Default for LookupFailover {
    fn default() -> Self {
        Self { saved_lookups: MAX_SAVED_WASTED_CALLS * LOOKUPS_PER_WASTED_CALL, active: None }
    }
}

impl LookupFailover {
    /// Selects the region for a new lookup that allows this much staleness.
    pub fn select_target(&mut self, limit: Option<Duration>, now_micros: u64) -> LookupTarget {
        self.saved_lookups =
            (self.saved_lookups + 1).min(MAX_SAVED_WASTED_CALLS * LOOKUPS_PER_WASTED_CALL);
        let (Some(active), Some(limit)) = (&mut self.active, limit) else {
            return LookupTarget::LocalRegion;
        };
        if limit > active.limit {
            return LookupTarget::LocalRegion;
        }
        if active.until_micros > now_micros {
            return LookupTarget::OtherRegion;
        }
        // This lookup probes this region; the others wait for its result.
        active.until_micros = now_micros + active.span_micros;
        active.is_probing = true;
        LookupTarget::LocalRegion
    }

    /// Whether a lookup may call another region.
    pub fn can_try_other_region(&self) -> bool {
        self.saved_lookups >= LOOKUPS_PER_WASTED_CALL
    }

    /// Records that another region was no fresher.
    pub fn record_wasted_call(&mut self) {
        self.saved_lookups = self.saved_lookups.saturating_sub(LOOKUPS_PER_WASTED_CALL);
    }

    /// Records that this region was too stale for a lookup and another region was not.
    pub fn start_failover(&mut self, limit: Duration, now_micros: u64) {
        let span_micros = match self.active {
            Some(active) if active.is_probing => (active.span_micros * 2).min(MAX_SPAN_MICROS),
            // This lookup was in flight when another one started the failover.
            Some(active) => active.span_micros,
            None => FIRST_SPAN_MICROS,
        };
        self.active = Some(ActiveFailover {
            limit: self.active.map_or(limit, |active| active.limit.max(limit)),
            until_micros: now_micros + span_micros,
            span_micros,
            is_probing: false,
        });
    }

    /// Records that this region was fresh enough for a lookup.
    pub fn end_failover(&mut self, limit: Duration) {
        if self.active.is_some_and(|active| limit <= active.limit) {
            self.active = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000;
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn lookups_follow_the_first_failover_and_one_of_them_probes_the_local_region() {
        let mut failover = LookupFailover::default();
        assert_eq!(failover.select_target(Some(SECOND), 0), LookupTarget::LocalRegion);
        failover.start_failover(SECOND, 0);
        for now in [1, 100, 499] {
            assert_eq!(failover.select_target(Some(SECOND), now * MS), LookupTarget::OtherRegion);
        }
        assert_eq!(failover.select_target(Some(SECOND), 500 * MS), LookupTarget::LocalRegion);
        assert_eq!(failover.select_target(Some(SECOND), 501 * MS), LookupTarget::OtherRegion);
        failover.end_failover(SECOND);
        assert_eq!(failover.select_target(Some(SECOND), 502 * MS), LookupTarget::LocalRegion);
    }

    #[test]
    fn local_region_is_probed_less_often_while_it_stays_stale() {
        let mut failover = LookupFailover::default();
        failover.start_failover(SECOND, 0);
        let mut probes = 0;
        for now in (1..60_000).map(|millis| millis * MS) {
            if failover.select_target(Some(SECOND), now) == LookupTarget::LocalRegion {
                probes += 1;
                failover.start_failover(SECOND, now + MS);
            }
        }
        // At 0.5, 1, 2, 4 and 8 s, and from then on every 8 s.
        assert!((9..=12).contains(&probes), "{probes}");
    }

    #[test]
    fn lookups_with_a_higher_staleness_limit_use_the_local_region() {
        let mut failover = LookupFailover::default();
        failover.start_failover(SECOND, 0);
        assert_eq!(failover.select_target(Some(2 * SECOND), MS), LookupTarget::LocalRegion);
        assert_eq!(failover.select_target(None, MS), LookupTarget::LocalRegion);
        // The result says nothing about lookups with a lower limit.
        failover.end_failover(2 * SECOND);
        assert_eq!(failover.select_target(Some(SECOND), MS), LookupTarget::OtherRegion);
        assert_eq!(failover.select_target(Some(SECOND / 2), MS), LookupTarget::OtherRegion);
    }

    #[test]
    fn wasted_calls_are_limited_to_one_lookup_in_ten_and_useful_calls_are_not() {
        let mut failover = LookupFailover::default();
        let mut count_calls = |lookups: u32| {
            let calls = (0..lookups).filter(|_| {
                failover.select_target(None, 0);
                let can_call = failover.can_try_other_region();
                if can_call {
                    failover.record_wasted_call();
                }
                can_call
            });
            calls.count()
        };
        count_calls(1_000);
        assert_eq!(count_calls(1_000), 100);
        let failover = LookupFailover::default();
        assert!((0..1_000).all(|_| failover.can_try_other_region()));
    }
}
