//! Counts events of the last hour in constant memory.

use std::sync::atomic::{AtomicU64, Ordering};

const PERIOD_MILLIS: u64 = 300_000;
/// The present period, and an hour before it.
const PERIODS: u64 = 13;
/// A bucket has the number of its period above these bits, which lasts until the year 2129.
const COUNT_BITS: u32 = 40;
const MAX_COUNT: u64 = (1 << COUNT_BITS) - 1;

/// The events of the last 60 to 65 minutes. Times are milliseconds since 1970.
#[derive(Debug, Default)]
pub struct HourlyCount([AtomicU64; PERIODS as usize]);

impl HourlyCount {
    pub fn add(&self, count: u64, at_millis: u64) {
        let period = at_millis / PERIOD_MILLIS;
        let add = |bucket: u64| {
            // An event that is more than an hour older than the bucket changes nothing.
            let bucket =
                (bucket >> COUNT_BITS <= period).then(|| bucket.max(period << COUNT_BITS))?;
            Some(bucket + count.min(MAX_COUNT - (bucket & MAX_COUNT)))
        };
        let _ = self.0[(period % PERIODS) as usize].try_update(
            Ordering::Relaxed,
            Ordering::Relaxed,
            add,
        );
    }

    pub fn sum(&self, now_millis: u64) -> u64 {
        let buckets = self.0.iter().map(|bucket| bucket.load(Ordering::Relaxed));
        let recent =
            buckets.filter(|bucket| (bucket >> COUNT_BITS) + PERIODS > now_millis / PERIOD_MILLIS);
        recent.map(|bucket| bucket & MAX_COUNT).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_counts_for_an_hour_and_at_most_five_minutes_more() {
        let count = HourlyCount::default();
        let minute = |minute: u64| (29_000_000 + minute) * 60_000;
        count.add(2, minute(4));
        count.add(3, minute(5));
        assert_eq!([64, 65, 69, 70].map(|now| count.sum(minute(now))), [5, 3, 3, 0]);
        count.add(7, minute(65));
        count.add(100, minute(0));
        assert_eq!(count.sum(minute(65)), 10);
    }
}
