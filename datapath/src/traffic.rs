//! Counts lookups and writes over the last hours, so that the console can plot them without Prometheus.
//!
//! Latencies are kept as histograms, because the percentiles of several gateways cannot be combined.

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// Latencies are clamped to this range, from 16 µs to 16 s, which limits the size of a histogram.
const MIN_MICROS: u64 = 1 << 4;
const MAX_MICROS: u64 = (1 << 24) - 1;

/// How finely, and for how long, calls are counted. Both together take about 1 MB, and at most
/// 3 MB if calls take seconds all the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resolution {
    /// Ten minutes in steps of two seconds.
    Seconds,
    /// Six hours in steps of a minute.
    Minutes,
}

impl Resolution {
    pub const ALL: [Self; 2] = [Self::Seconds, Self::Minutes];

    pub const fn step_seconds(self) -> u64 {
        match self {
            Self::Seconds => 2,
            Self::Minutes => 60,
        }
    }

    pub const fn span_seconds(self) -> u64 {
        match self {
            Self::Seconds => 600,
            Self::Minutes => 6 * 3_600,
        }
    }

    /// The beginning of the step that includes a time.
    pub const fn start_of_step(self, seconds: u64) -> u64 {
        seconds - seconds % self.step_seconds()
    }
}

/// The calls of one step.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TrafficCounts {
    pub lookups: LatencyHistogram,
    pub writes: LatencyHistogram,
    pub rows: u64,
}

/// Steps by their beginning in seconds since 1970. Those without calls are left out.
pub type TrafficSteps = BTreeMap<u64, TrafficCounts>;

/// The calls of one process.
#[derive(Debug, Default)]
pub struct TrafficLog(Mutex<[TrafficSteps; 2]>);

impl TrafficLog {
    pub fn record_lookup(&self, now_millis: u64, elapsed: Duration) {
        self.record(now_millis, |counts| counts.lookups.record(elapsed));
    }

    pub fn record_write(&self, now_millis: u64, elapsed: Duration, rows: u64) {
        self.record(now_millis, |counts| {
            counts.writes.record(elapsed);
            counts.rows += rows;
        });
    }

    /// Counts rows that no client wrote.
    pub fn record_rows(&self, now_millis: u64, rows: u64) {
        self.record(now_millis, |counts| counts.rows += rows);
    }

    /// The steps that begin at a time or later.
    pub fn read(&self, resolution: Resolution, since_seconds: u64) -> TrafficSteps {
        let steps = &self.0.lock()[resolution as usize];
        steps.range(since_seconds..).map(|(start, counts)| (*start, counts.clone())).collect()
    }

    fn record(&self, now_millis: u64, count: impl Fn(&mut TrafficCounts)) {
        for (resolution, steps) in Resolution::ALL.into_iter().zip(self.0.lock().iter_mut()) {
            let start = resolution.start_of_step(now_millis / 1_000);
            if let Some(mut last) = steps.last_entry().filter(|last| *last.key() == start) {
                count(last.get_mut());
                continue;
            }
            // A clock that was set back leaves steps in the future.
            steps.retain(|other, _| other.abs_diff(start) <= resolution.span_seconds());
            count(steps.entry(start).or_default());
        }
    }
}

impl TrafficCounts {
    pub fn add(&mut self, other: &Self) {
        self.lookups.add(&other.lookups);
        self.writes.add(&other.writes);
        self.rows += other.rows;
    }
}

/// The latencies of calls in microseconds.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(from = "SentHistogram", into = "SentHistogram")]
pub struct LatencyHistogram(Histogram<u32>);

impl Default for LatencyHistogram {
    fn default() -> Self {
        // One significant digit takes 64 bytes for each doubling, up to the longest recorded latency.
        let mut histogram =
            Histogram::new_with_bounds(4, MIN_MICROS, 1).expect("the bounds are valid");
        histogram.auto(true);
        Self(histogram)
    }
}

impl LatencyHistogram {
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// The latency that this share of the calls did not exceed. `None` without calls.
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        if self.0.is_empty() {
            return None;
        }
        Some(Duration::from_micros(self.0.median_equivalent(self.0.value_at_quantile(share))))
    }

    fn record(&mut self, elapsed: Duration) {
        self.record_calls(elapsed.as_micros().try_into().unwrap_or(MAX_MICROS), 1);
    }

    fn record_calls(&mut self, micros: u64, calls: u32) {
        self.0.record_n(micros.clamp(MIN_MICROS, MAX_MICROS), calls).expect("the histogram grows");
    }

    fn add(&mut self, other: &Self) {
        self.0.add(&other.0).expect("the histogram grows");
    }
}

/// A histogram as nodes send it: the number of calls in each of the
/// [`sent_buckets`], up to the last bucket that contains any.
#[derive(Serialize, Deserialize)]
struct SentHistogram(Vec<u32>);

/// The start and the width of each bucket in microseconds. Each doubling has four buckets.
fn sent_buckets() -> impl Iterator<Item = (u64, u64)> {
    (MIN_MICROS.ilog2()..=MAX_MICROS.ilog2()).flat_map(|power| {
        let width = 1 << (power - 2);
        (4..8).map(move |multiple| (multiple * width, width))
    })
}

impl From<LatencyHistogram> for SentHistogram {
    fn from(LatencyHistogram(histogram): LatencyHistogram) -> Self {
        let counts = sent_buckets()
            .take_while(|(start, _)| *start <= histogram.max())
            .map(|(start, width)| histogram.count_between(start, start + width - 1))
            .map(|calls| calls.try_into().unwrap_or(u32::MAX));
        Self(counts.collect())
    }
}

impl From<SentHistogram> for LatencyHistogram {
    fn from(sent: SentHistogram) -> Self {
        let mut histogram = Self::default();
        for ((start, width), calls) in sent_buckets().zip(sent.0) {
            // The calls are spread over the quarters of their bucket, the middle ones first.
            // Otherwise a plotted percentile would jump from one bucket to the next.
            for (earlier_quarters, quarter) in (0..calls).zip([1, 2, 0, 3]) {
                histogram.record_calls(
                    start + quarter * width / 4,
                    (calls - earlier_quarters).div_ceil(4),
                );
            }
        }
        histogram
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_of_two_gateways_are_those_of_all_their_calls() {
        let mut fast = LatencyHistogram::default();
        let mut slow = LatencyHistogram::default();
        (1..=900).for_each(|index| fast.record(Duration::from_micros(100 + index)));
        (1..=100).for_each(|index| slow.record(Duration::from_millis(index)));
        fast.add(&SentHistogram::from(slow).into());
        assert_eq!(fast.count(), 1_000);
        for (share, expected_micros) in [(0.5, 600.0), (0.99, 90_000.0)] {
            let ratio = fast.quantile(share).unwrap().as_micros() as f64 / expected_micros;
            assert!((0.9..1.1).contains(&ratio), "{share}: {ratio}");
        }
        assert_eq!(LatencyHistogram::default().quantile(0.5), None);
    }

    #[test]
    fn single_call_is_reported_within_an_eighth_of_its_time() {
        for micros in (16..16_000_000).step_by(997) {
            let mut histogram = LatencyHistogram::default();
            histogram.record(Duration::from_micros(micros));
            let received = SentHistogram::from(histogram.clone()).into();
            for histogram in [histogram, received] {
                let ratio = histogram.quantile(0.99).unwrap().as_micros() as f64 / micros as f64;
                assert!((0.875..=1.125).contains(&ratio), "{micros}: {ratio}");
            }
        }
    }

    #[test]
    fn histogram_is_sent_in_the_buckets_of_the_first_release() {
        let mut histogram = LatencyHistogram::default();
        assert!(SentHistogram::from(histogram.clone()).0.is_empty());
        for micros in [0, 19, 20, 32, 39, 40] {
            histogram.record(Duration::from_micros(micros));
        }
        assert_eq!(SentHistogram::from(histogram.clone()).0, [2, 1, 0, 0, 2, 1]);
        histogram.record(Duration::MAX);
        assert_eq!(SentHistogram::from(histogram).0[78..], [0, 1]);

        let counts: Vec<u32> = (0..80).collect();
        let received = LatencyHistogram::from(SentHistogram(counts.clone()));
        assert_eq!(SentHistogram::from(received).0, counts);
    }

    #[test]
    fn old_steps_are_dropped_also_if_the_clock_is_set_back() {
        let log = TrafficLog::default();
        let day = 86_400;
        (day..day + 7 * 3_600).for_each(|second| log.record_rows(second * 1_000, 1));
        let minutes = log.read(Resolution::Minutes, 0);
        assert_eq!((minutes.len(), log.read(Resolution::Seconds, 0).len()), (361, 301));
        assert!(minutes.values().all(|counts| counts.rows == 60));
        log.record_rows(0, 1);
        assert_eq!(log.read(Resolution::Minutes, 0).into_keys().collect::<Vec<_>>(), [0]);
    }
}
