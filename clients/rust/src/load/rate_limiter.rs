//! Implements `--rows-per-second`: schedules batches at a constant rate. After a stall there is no
//! burst to catch up.

use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How late a batch can be before the schedule starts again from now.
const MAX_LATENESS: Duration = Duration::from_secs(1);

/// Schedules batches by their number of rows.
#[derive(Debug)]
pub struct RowRateLimiter {
    rows_per_second: Option<f64>,
    next_batch_at: Instant,
}

impl RowRateLimiter {
    /// Starts at `now`. Without a rate, batches are never delayed.
    pub fn new(rows_per_second: Option<f64>, now: Instant) -> Self {
        Self { rows_per_second, next_batch_at: now }
    }

    /// Returns when a batch of `rows` rows that is ready at `now` can be sent.
    pub fn schedule(&mut self, rows: usize, now: Instant) -> Instant {
        let Some(rate) = self.rows_per_second else {
            return now;
        };
        if self.next_batch_at + MAX_LATENESS < now {
            self.next_batch_at = now;
        }
        let due = self.next_batch_at;
        self.next_batch_at += Duration::from_secs_f64(rows as f64 / rate);
        due
    }

    /// Waits until a batch of `rows` rows can be sent.
    pub async fn wait(&mut self, rows: usize) {
        let due = self.schedule(rows, Instant::now());
        sleep_until(due).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_follow_the_rate_without_a_burst_after_a_stall() {
        let start = Instant::now();
        let after = |millis: u64| start + Duration::from_millis(millis);
        let mut limiter = RowRateLimiter::new(Some(1_000.0), start);
        assert_eq!(limiter.schedule(100, start), start);
        assert_eq!(limiter.schedule(100, after(1)), after(100));
        // A delay of half a second is caught up. A delay of ten seconds is not.
        assert_eq!(limiter.schedule(100, after(700)), after(200));
        assert_eq!(limiter.schedule(100, after(10_000)), after(10_000));
        assert_eq!(limiter.schedule(100, after(10_000)), after(10_100));
    }

    #[test]
    fn batches_are_not_delayed_without_a_rate() {
        let start = Instant::now();
        let mut limiter = RowRateLimiter::new(None, start);
        assert_eq!(limiter.schedule(1_000_000, start), start);
        assert_eq!(limiter.schedule(1, start), start);
    }
}
