//! Lets something happen at once while it is rare, and at regular moments while it is frequent.

use std::time::Duration;

/// A token bucket. Times are microseconds of a monotonic clock.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    interval_micros: u64,
    burst: u64,
    /// When the bucket will be full again.
    full_at: u64,
}

impl Pace {
    /// Allows one action for each `interval`, and `burst` further ones after a quiet time.
    pub const fn new(interval: Duration, burst: u64) -> Self {
        Self { interval_micros: interval.as_micros() as u64, burst, full_at: 0 }
    }

    pub const fn allows(&self, now_micros: u64) -> bool {
        self.full_at <= now_micros + self.burst * self.interval_micros
    }

    /// Records an action. One that was not allowed leaves no debt beyond the next interval.
    pub fn record(&mut self, now_micros: u64) {
        let empty_at = now_micros + self.burst * self.interval_micros;
        self.full_at = self.full_at.clamp(now_micros, empty_at) + self.interval_micros;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list_allowed(pace: &mut Pace, times: impl Iterator<Item = u64>) -> Vec<u64> {
        let mut allowed = Vec::new();
        for now in times {
            if pace.allows(now) {
                pace.record(now);
                allowed.push(now);
            }
        }
        allowed
    }

    #[test]
    fn burst_is_followed_by_one_action_for_each_interval_until_it_is_quiet_again() {
        let mut pace = Pace::new(Duration::from_micros(10), 2);
        assert_eq!(list_allowed(&mut pace, 100..135), [100, 101, 102, 110, 120, 130]);
        assert_eq!(list_allowed(&mut pace, 200..205), [200, 201, 202]);
    }

    #[test]
    fn actions_that_could_not_wait_delay_the_next_one_by_one_interval() {
        let mut pace = Pace::new(Duration::from_micros(10), 2);
        (0..50).for_each(|_| pace.record(100));
        assert_eq!(list_allowed(&mut pace, 100..115), [110]);
    }
}
