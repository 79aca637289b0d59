//! Counts the demo's load: rates, latencies, value statuses and errors, per second and in total.

use super::members::DemoRegion;
use hdrhistogram::Histogram;
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::Instant;
use wire::v1::{LookupResponse, ValueStatus};

/// The bit of a status byte that is set if the default was returned.
const DEFAULTED: u8 = 16;
/// Longer latencies are recorded as this value.
const MAX_LATENCY_MICROS: u64 = 60_000_000;

pub type CountsByRegion = BTreeMap<DemoRegion, LoadCounts>;

/// The counts of some span of time.
#[derive(Debug, Clone)]
pub struct LoadCounts {
    /// Transaction lines whose features are durable.
    pub events: u64,
    /// Feature rows that are durable.
    pub rows: u64,
    /// Write requests that failed after all retries.
    pub failed_writes: u64,
    /// Rows that were rejected.
    pub rejected_rows: u64,
    /// Successful lookups.
    pub lookups: u64,
    pub failed_lookups: u64,
    /// Values by status.
    pub values: BTreeMap<&'static str, u64>,
    /// Values for which the default was returned.
    pub defaulted: u64,
    /// Latencies of lookups of one customer and items, in microseconds.
    pub items: Histogram<u64>,
    /// Latencies of lookups of one customer and articles, in microseconds.
    pub articles: Histogram<u64>,
    /// The longest time between two acknowledged writes.
    pub longest_write_gap: Duration,
    /// By origin region, the reported staleness of answers.
    pub lags: BTreeMap<String, ObservedLag>,
    /// Errors of failed calls, with their number.
    pub errors: BTreeMap<String, u64>,
}

/// The staleness that answers reported for one origin region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ObservedLag {
    /// The longest reported staleness.
    pub longest: Duration,
    /// Whether an answer reported an unknown staleness.
    pub was_unknown: bool,
}

impl ObservedLag {
    fn add(&mut self, other: Self) {
        self.longest = self.longest.max(other.longest);
        self.was_unknown |= other.was_unknown;
    }
}

impl Default for LoadCounts {
    fn default() -> Self {
        let histogram = || {
            Histogram::new_with_bounds(1, MAX_LATENCY_MICROS, 3).expect("the bounds are constant")
        };
        Self {
            events: 0,
            rows: 0,
            failed_writes: 0,
            rejected_rows: 0,
            lookups: 0,
            failed_lookups: 0,
            values: BTreeMap::new(),
            defaulted: 0,
            items: histogram(),
            articles: histogram(),
            longest_write_gap: Duration::ZERO,
            lags: BTreeMap::new(),
            errors: BTreeMap::new(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LookupKind {
    /// One customer and items.
    Items,
    /// One customer and articles.
    Articles,
}

/// Collects the counts of concurrent tasks.
#[derive(Debug, Default)]
pub struct LoadMeter {
    counts: Mutex<LoadCounts>,
    last_write: Mutex<Option<Instant>>,
}

impl LoadMeter {
    /// Returns the counts since the last call, and resets them.
    pub fn take(&self) -> LoadCounts {
        std::mem::take(&mut *self.counts())
    }

    /// Counts an acknowledged write with the features of `events` lines.
    pub fn record_write(&self, events: u64, rows: u64, rejected: u64, now: Instant) {
        let previous_write = {
            let mut last = self.last_write.lock().unwrap_or_else(PoisonError::into_inner);
            last.replace(now).unwrap_or(now)
        };
        let mut counts = self.counts();
        counts.events += events;
        counts.rows += rows;
        counts.rejected_rows += rejected;
        counts.longest_write_gap =
            counts.longest_write_gap.max(now.saturating_duration_since(previous_write));
    }

    /// Counts a write that failed after all retries.
    pub fn record_write_error(&self, error: String) {
        let mut counts = self.counts();
        counts.failed_writes += 1;
        *counts.errors.entry(error).or_default() += 1;
    }

    /// Counts a successful lookup. `elapsed` begins when the lookup was due, even if it was sent
    /// later.
    pub fn record_lookup(&self, kind: LookupKind, elapsed: Duration, response: &LookupResponse) {
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(MAX_LATENCY_MICROS);
        let mut counts = self.counts();
        counts.lookups += 1;
        match kind {
            LookupKind::Items => counts.items.saturating_record(micros),
            LookupKind::Articles => counts.articles.saturating_record(micros),
        }
        counts.add_statuses(response);
        counts.add_lags(response);
    }

    pub fn record_lookup_error(&self, error: String) {
        let mut counts = self.counts();
        counts.failed_lookups += 1;
        *counts.errors.entry(error).or_default() += 1;
    }

    fn counts(&self) -> MutexGuard<'_, LoadCounts> {
        // Every statement leaves the counts consistent, so they can be used after another task
        // panicked.
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LoadCounts {
    /// Adds the counts of another span of time.
    pub fn add(&mut self, other: &Self) {
        self.events += other.events;
        self.rows += other.rows;
        self.failed_writes += other.failed_writes;
        self.rejected_rows += other.rejected_rows;
        self.lookups += other.lookups;
        self.failed_lookups += other.failed_lookups;
        self.defaulted += other.defaulted;
        for (status, count) in &other.values {
            *self.values.entry(status).or_default() += count;
        }
        for (origin, lag) in &other.lags {
            self.lags.entry(origin.clone()).or_default().add(*lag);
        }
        for (error, count) in &other.errors {
            *self.errors.entry(error.clone()).or_default() += count;
        }
        self.items.add(&other.items).expect("both have the same bounds");
        self.articles.add(&other.articles).expect("both have the same bounds");
        self.longest_write_gap = self.longest_write_gap.max(other.longest_write_gap);
    }

    /// All returned values.
    pub fn all_values(&self) -> u64 {
        self.values.values().sum()
    }

    /// The number of values with this status.
    pub fn with_status(&self, status: ValueStatus) -> u64 {
        self.values.get(status.as_str_name()).copied().unwrap_or_default()
    }

    /// The latencies of both kinds of lookups.
    pub fn latencies(&self) -> Histogram<u64> {
        let mut both = self.items.clone();
        both.add(&self.articles).expect("both have the same bounds");
        both
    }

    fn add_lags(&mut self, response: &LookupResponse) {
        for staleness in &response.staleness {
            let lag = ObservedLag {
                longest: Duration::from_micros(staleness.micros.unwrap_or_default()),
                was_unknown: staleness.micros.is_none(),
            };
            self.lags.entry(staleness.origin.clone()).or_default().add(lag);
        }
    }

    fn add_statuses(&mut self, response: &LookupResponse) {
        for column in &response.columns {
            let rows = if column.shared { 1 } else { u64::from(response.row_count) };
            let statuses = (column.statuses as usize)
                .checked_sub(1)
                .and_then(|index| response.statuses.get(index));
            let Some(statuses) = statuses else {
                self.add_values(ValueStatus::Present, rows);
                continue;
            };
            for byte in statuses {
                let status = ValueStatus::try_from(i32::from(byte & !DEFAULTED));
                self.add_values(status.unwrap_or(ValueStatus::Unspecified), 1);
                self.defaulted += u64::from(byte & DEFAULTED != 0);
            }
        }
    }

    fn add_values(&mut self, status: ValueStatus, count: u64) {
        *self.values.entry(status.as_str_name()).or_default() += count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use wire::v1::{Column, OriginStaleness};

    #[test]
    fn statuses_and_defaults_are_counted() {
        let column =
            |statuses: u32, shared: bool| Column { statuses, shared, ..Default::default() };
        let response = LookupResponse {
            columns: vec![column(0, true), column(0, false), column(1, false)],
            statuses: vec![Bytes::from_static(&[1, 3 + 16, 5])],
            row_count: 3,
            ..Default::default()
        };
        let meter = LoadMeter::default();
        meter.record_lookup(LookupKind::Items, Duration::from_millis(2), &response);
        let counts = meter.take();
        assert_eq!(counts.with_status(ValueStatus::Present), 1 + 3 + 1);
        assert_eq!(counts.with_status(ValueStatus::NotFound), 1);
        assert_eq!(counts.with_status(ValueStatus::Unavailable), 1);
        assert_eq!((counts.all_values(), counts.defaulted), (7, 1));
        assert_eq!(meter.take().lookups, 0, "take resets the counts");
    }

    #[test]
    fn longest_staleness_and_unknown_staleness_are_recorded_per_region() {
        let response = |micros| LookupResponse {
            staleness: vec![OriginStaleness { origin: "us".to_owned(), micros }],
            ..Default::default()
        };
        let meter = LoadMeter::default();
        let mut total = LoadCounts::default();
        for micros in [Some(400_000), None, Some(300_000)] {
            meter.record_lookup(LookupKind::Items, Duration::ZERO, &response(micros));
            total.add(&meter.take());
        }
        let expected = ObservedLag { longest: Duration::from_millis(400), was_unknown: true };
        assert_eq!(total.lags["us"], expected);
    }

    #[test]
    fn longest_gap_between_writes_spans_several_takes() {
        let start = Instant::now();
        let at = |millis: u64| start + Duration::from_millis(millis);
        let meter = LoadMeter::default();
        meter.record_write(100, 400, 0, at(50));
        let mut total = meter.take();
        meter.record_write(100, 400, 1, at(2_050));
        total.add(&meter.take());
        assert_eq!(total.longest_write_gap, Duration::from_secs(2));
        assert_eq!((total.events, total.rows, total.rejected_rows), (200, 800, 1));
    }
}
