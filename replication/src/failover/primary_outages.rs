//! Decides how long a write waits for its shard's primary here before another region accepts it.
//!
//! Replacing a primary takes one or two seconds, or more if the leader of the region's Raft group
//! fails as well. A write whose timeout allows it waits for that, because accepting it in another
//! region is correct but has no advantage. If a shard has had no primary for longer, waiting no
//! longer helps, so later writes do not wait.

use proto::id::ShardId;
use std::{collections::BTreeMap, time::Duration};

/// An upper bound on the time that replacing a primary takes, even if the leader of the region's
/// Raft group fails as well.
const MAX_REPLACEMENT_TIME: Duration = Duration::from_secs(10);

/// The shards without a primary, and since when. See the module.
#[derive(Debug, Clone, Default)]
pub struct PrimaryOutageMap(BTreeMap<ShardId, PrimaryOutage>);

#[derive(Debug, Clone, Copy)]
struct PrimaryOutage {
    since_micros: u64,
    last_reported_at_micros: u64,
}

impl PrimaryOutageMap {
    /// Records that a write found no primary.
    pub fn record_missing_primary(&mut self, shard: ShardId, now_micros: u64) {
        let outage = self.0.entry(shard).or_insert(PrimaryOutage {
            since_micros: now_micros,
            last_reported_at_micros: now_micros,
        });
        // If no write tried the shard for this long, it may have had a primary in between.
        if Duration::from_micros(now_micros.saturating_sub(outage.last_reported_at_micros))
            > MAX_REPLACEMENT_TIME
        {
            outage.since_micros = now_micros;
        }
        outage.last_reported_at_micros = now_micros;
    }

    /// Records that a primary responded.
    pub fn record_recovery(&mut self, shard: ShardId) {
        if !self.0.is_empty() {
            self.0.remove(&shard);
        }
    }

    /// How long a write with this timeout may wait for the shard's primary in this region. Half of
    /// the timeout is left for the other regions.
    pub fn wait_limit(&self, shard: ShardId, timeout: Duration, now_micros: u64) -> Duration {
        let outage = self.0.get(&shard);
        let elapsed = outage.map_or(0, |outage| now_micros.saturating_sub(outage.since_micros));
        let remaining = MAX_REPLACEMENT_TIME.saturating_sub(Duration::from_micros(elapsed));
        remaining.min(timeout / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const SHARD: ShardId = ShardId(3);

    /// Checks the wait limit of a write with this timeout.
    #[track_caller]
    fn check(outages: &PrimaryOutageMap, now: u64, timeout_seconds: u64, expected_millis: u64) {
        let timeout = Duration::from_secs(timeout_seconds);
        let wait_limit = outages.wait_limit(SHARD, timeout, now);
        assert_eq!(wait_limit, Duration::from_millis(expected_millis));
    }

    #[test]
    fn wait_limit_is_half_the_timeout_and_at_most_the_remaining_replacement_time() {
        let mut outages = PrimaryOutageMap::default();
        check(&outages, 0, 1, 500);
        check(&outages, 0, 60, 10_000);
        outages.record_missing_primary(SHARD, 0);
        outages.record_missing_primary(SHARD, 7 * SECOND);
        check(&outages, 7 * SECOND, 1, 500);
        check(&outages, 7 * SECOND, 60, 3_000);
        outages.record_missing_primary(SHARD, 12 * SECOND);
        check(&outages, 12 * SECOND, 60, 0);
    }

    #[test]
    fn outage_ends_with_a_response_or_when_no_write_reports_it() {
        let mut outages = PrimaryOutageMap::default();
        outages.record_missing_primary(SHARD, 0);
        outages.record_missing_primary(SHARD, 9 * SECOND);
        outages.record_recovery(SHARD);
        check(&outages, 9 * SECOND, 60, 10_000);
        outages.record_missing_primary(SHARD, 9 * SECOND);
        outages.record_missing_primary(SHARD, 20 * SECOND);
        check(&outages, 20 * SECOND, 60, 10_000);
        outages.record_missing_primary(SHARD, 25 * SECOND);
        check(&outages, 25 * SECOND, 60, 5_000);
    }
}
