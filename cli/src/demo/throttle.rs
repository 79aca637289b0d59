//! Fits the demo's load to the machine. The cluster and its clients share a few cores, so a fixed
//! load would overload a slow or busy machine and show nothing but timeouts.
//!
//! The demo starts with a small share of the requested rates. The share rises while lookups are
//! fast, and falls when they become slow.

use super::load_meter::LoadCounts;
use std::{
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    time::Duration,
};

const INITIAL_PERCENT: u32 = 8;
/// The rates rise after a second whose median latency is below the first limit, and fall after one
/// above the second limit. The gap between the limits lets the rates settle.
const FAST_MEDIAN: Duration = Duration::from_millis(7);
const SLOW_MEDIAN: Duration = Duration::from_millis(9);
/// Lower rates would leave nothing to see. If even these are too high, the limits on requests in
/// flight slow the clients down.
const MIN_RATES: LoadRates = LoadRates { events: 40, lookups: 16 };

/// Rates per second, over all regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadRates {
    pub events: u32,
    pub lookups: u32,
}

/// Decides how much of the requested load the demo sends.
#[derive(Debug)]
pub struct Throttle {
    requested: LoadRates,
    percent: AtomicU32,
    is_stopped: AtomicBool,
}

impl Throttle {
    pub const fn new(requested: LoadRates) -> Self {
        Self {
            requested,
            percent: AtomicU32::new(INITIAL_PERCENT),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Tells the clients to send nothing more.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// The rates to send now.
    pub fn rates(&self) -> LoadRates {
        let percent = self.percent.load(Ordering::Relaxed);
        let lower = |requested: u32, min: u32| (requested * percent / 100).max(min).min(requested);
        LoadRates {
            events: lower(self.requested.events, MIN_RATES.events),
            lookups: lower(self.requested.lookups, MIN_RATES.lookups),
        }
    }

    /// Adapts the rates to the counts of the last second.
    pub fn adjust(&self, second: &LoadCounts) {
        let median = Duration::from_micros(second.latencies().value_at_quantile(0.5));
        let percent = self.percent.load(Ordering::Relaxed);
        let percent = if second.lookups == 0 || second.failed_lookups > 0 || median > SLOW_MEDIAN {
            percent / 2
        } else if median < FAST_MEDIAN {
            (percent + percent / 2 + 1).min(100)
        } else {
            percent
        };
        self.percent.store(percent, Ordering::Relaxed);
    }

    /// Says to which rates the load is limited. `None` if the demo sends the requested rates.
    pub fn describe_limit(&self) -> Option<String> {
        let rates @ LoadRates { events, lookups } = self.rates();
        (rates != self.requested).then(|| {
            format!("To keep lookups fast with this build and machine, the demo limited its load to {events} events and {lookups} lookups per second.")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUESTED: LoadRates = LoadRates { events: 2_000, lookups: 200 };

    fn second_with_latency(millis: u64) -> LoadCounts {
        let mut counts = LoadCounts { lookups: 1, ..LoadCounts::default() };
        counts.items.record(millis * 1_000).unwrap();
        counts
    }

    fn repeat(throttle: &Throttle, second: &LoadCounts, seconds: usize) -> LoadRates {
        (0..seconds).for_each(|_| throttle.adjust(second));
        throttle.rates()
    }

    #[test]
    fn rates_follow_the_speed_of_the_machine_in_both_directions() {
        let throttle = Throttle::new(REQUESTED);
        assert_eq!(repeat(&throttle, &second_with_latency(1), 6), REQUESTED);
        assert_eq!(throttle.describe_limit(), None);
        let halved = LoadRates { events: 1_000, lookups: 100 };
        assert_eq!(repeat(&throttle, &second_with_latency(50), 1), halved);
        assert_eq!(repeat(&throttle, &second_with_latency(8), 3), halved);
        assert!(throttle.describe_limit().unwrap().contains("1000 events and 100 lookups"));
        assert_eq!(repeat(&throttle, &second_with_latency(50), 8), MIN_RATES);
        assert_eq!(repeat(&throttle, &second_with_latency(1), 11), REQUESTED);
    }

    #[test]
    fn failed_or_unanswered_lookups_lower_the_rates() {
        let failing = LoadCounts { failed_lookups: 1, ..second_with_latency(1) };
        for second in [failing, LoadCounts::default()] {
            assert_eq!(repeat(&Throttle::new(REQUESTED), &second, 2), MIN_RATES);
        }
    }

    #[test]
    fn rates_never_exceed_the_requested_ones() {
        let requested = LoadRates { events: 0, lookups: 3 };
        assert_eq!(Throttle::new(requested).rates(), requested);
    }
}
