//! Points on the monotonic clock: the deadline of a call, and the instants from which staleness is
//! measured.

use proto::environment::Clock;

/// A point on the monotonic clock, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MonotonicInstant(pub u64);

impl MonotonicInstant {
    /// The time from this instant to `now_micros`.
    pub fn age(self, now_micros: u64) -> std::time::Duration {
        std::time::Duration::from_micros(now_micros.saturating_sub(self.0))
    }

    /// The deadline that is `wait` after this instant.
    pub fn plus(self, wait: std::time::Duration) -> Deadline {
        let micros = u64::try_from(wait.as_micros()).unwrap_or(u64::MAX);
        Deadline(self.0.saturating_add(micros))
    }
}

/// A point on the monotonic clock, in microseconds, by which a call must be answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(pub u64);

impl Deadline {
    /// The deadline that is `wait` from now.
    pub fn after(clock: &dyn Clock, wait: std::time::Duration) -> Self {
        MonotonicInstant(clock.now().monotonic_micros()).plus(wait)
    }

    /// The time until the deadline; zero once it has passed.
    pub fn remaining(self, clock: &dyn Clock) -> std::time::Duration {
        std::time::Duration::from_micros(self.0.saturating_sub(clock.now().monotonic_micros()))
    }
}
