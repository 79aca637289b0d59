//! Counts lookups and writes over the last hours, so that the console can plot them without Prometheus.
//!
//! Latencies are kept as histograms, because the percentiles of several gateways cannot be combined.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// Four buckets for each doubling, from 16 µs to 16 s.
const BUCKETS: usize = 80;
const FIRST_POWER: u32 = 4;

/// How finely, and for how long, calls are counted. Both together take at most half a megabyte.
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
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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

/// The number of calls in each bucket, up to the last one that has any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatencyHistogram(Vec<u32>);

impl LatencyHistogram {
    pub fn count(&self) -> u64 {
        self.0.iter().copied().map(u64::from).sum()
    }

    /// The latency that this share of the calls did not exceed. `None` without calls.
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let mut remaining = (self.count() as f64 * share).max(0.5);
        self.0.iter().enumerate().find_map(|(bucket, count)| {
            let count = f64::from(*count);
            if remaining > count {
                remaining -= count;
                return None;
            }
            let (low, high) = (lower_bound_micros(bucket), lower_bound_micros(bucket + 1));
            // The middle of the call's share of the bucket.
            let position = (remaining.ceil() - 0.5) / count;
            Some(Duration::from_secs_f64((low + (high - low) * position) / 1e6))
        })
    }

    fn record(&mut self, elapsed: Duration) {
        let micros = elapsed.as_micros().max(1 << FIRST_POWER);
        let (power, quarter) = (micros.ilog2(), (micros >> (micros.ilog2() - 2)) & 3);
        let bucket = ((power - FIRST_POWER) as usize * 4 + quarter as usize).min(BUCKETS - 1);
        self.extend_to(bucket + 1);
        self.0[bucket] = self.0[bucket].saturating_add(1);
    }

    fn add(&mut self, other: &Self) {
        self.extend_to(other.0.len());
        for (count, more) in self.0.iter_mut().zip(&other.0) {
            *count = count.saturating_add(*more);
        }
    }

    fn extend_to(&mut self, buckets: usize) {
        if self.0.len() < buckets {
            self.0.reserve_exact(buckets - self.0.len());
            self.0.resize(buckets, 0);
        }
    }
}

fn lower_bound_micros(bucket: usize) -> f64 {
    ((4 + bucket as u64 % 4) << (bucket as u64 / 4 + u64::from(FIRST_POWER) - 2)) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_of_two_gateways_are_those_of_all_their_calls() {
        let (mut fast, mut slow) = (LatencyHistogram::default(), LatencyHistogram::default());
        (1..=900).for_each(|index| fast.record(Duration::from_micros(100 + index)));
        (1..=100).for_each(|index| slow.record(Duration::from_millis(index)));
        fast.add(&slow);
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
            let ratio = histogram.quantile(0.99).unwrap().as_micros() as f64 / micros as f64;
            assert!((0.875..=1.125).contains(&ratio), "{micros}: {ratio}");
        }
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
        assert_eq!(Vec::from_iter(log.read(Resolution::Minutes, 0).into_keys()), [0]);
    }
}
