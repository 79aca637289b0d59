//! The growing pauses between the attempts of an operation.

use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};
use std::time::Duration;

/// Pauses in whole milliseconds that double up to a limit. They have no jitter, so a simulation is
/// repeatable. The caller waits, and decides when to give up.
#[derive(Debug)]
pub struct Backoff {
    settings: ExponentialBuilder,
    pauses: ExponentialBackoff,
}

impl Backoff {
    pub fn new(first: Duration, max: Duration) -> Self {
        let settings =
            ExponentialBuilder::new().with_min_delay(first).with_max_delay(max).without_max_times();
        Self { settings, pauses: settings.build() }
    }

    /// For a caller whose number of attempts limits the pauses.
    pub fn without_limit(first: Duration) -> Self {
        Self::new(first, Duration::MAX)
    }

    pub fn next_pause(&mut self) -> Duration {
        let pause = self.pauses.next().expect("the number of pauses has no limit");
        // The library multiplies in `f32`, so twice 20 ms is a nanosecond short of 40 ms.
        Duration::from_millis((pause.as_secs_f64() * 1e3).round() as u64)
    }

    /// Starts again with the first pause.
    pub fn reset(&mut self) {
        self.pauses = self.settings.build();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_exactly_up_to_the_limit_until_a_reset() {
        let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));
        for millis in [5, 10, 20, 40, 80, 160, 200, 200] {
            assert_eq!(backoff.next_pause(), Duration::from_millis(millis));
        }
        backoff.reset();
        assert_eq!(backoff.next_pause(), Duration::from_millis(5));
    }
}
