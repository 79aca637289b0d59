//! The admission queue of one class of calls. It counts the running calls, learns how many may run
//! at once, and orders the waiting ones.
//!
//! Waiting calls are admitted by deadline, the earliest first. A call that could not start in time
//! is rejected on arrival, not when its time is over. The queue predicts the wait from the rate at
//! which calls complete.

use std::{collections::BTreeMap, ops::RangeInclusive};

/// The weight of the newest interval in the average time between two completions.
const COMPLETION_INTERVAL_WEIGHT: f64 = 1.0 / 16.0;
/// A call is queued only if this many times its expected wait fits into its time limit, because the
/// next calls may be slower than the last ones.
const WAIT_SAFETY_FACTOR: u64 = 2;
/// The shortest retry hint.
const MIN_RETRY_MICROS: u64 = 50_000;
/// The longest retry hint.
const MAX_RETRY_MICROS: u64 = 2_000_000;
/// The window in which requests and admissions are counted to compute retry hints.
const DEMAND_WINDOW_MICROS: u64 = 100_000;

/// The minimum number of calls in a measurement window.
const WINDOW_CALLS: u32 = 32;
/// The minimum duration of a window.
const WINDOW_MICROS: u64 = 50_000;
/// The process counts as busy all the time if it was busy for at least this fraction of a window.
const BUSY_FRACTION: f64 = 0.9;
/// The factor by which the limit falls after an overloaded window. Within this range, it is the
/// factor that would have brought the calls' duration to the target.
const DECREASE_FACTOR: RangeInclusive<f64> = 0.25..=0.9;
/// The fraction by which the limit grows after a window in which it was reached without overload.
const INCREASE_FRACTION: f64 = 1.0 / 16.0;

/// The settings of an admission queue.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AdmissionQueueConfig {
    /// The limits for running calls.
    pub concurrency: ConcurrencyLimitConfig,
    /// The maximum number of waiting calls.
    pub max_waiting: usize,
    /// The longest time that a call waits.
    pub max_wait_micros: u64,
}

/// Identifies a waiting call. Tickets are ordered by deadline, then by arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueTicket {
    deadline_micros: u64,
    number: u64,
}

impl QueueTicket {
    /// Returns the time until which the call waits at most.
    pub const fn deadline_micros(self) -> u64 {
        self.deadline_micros
    }
}

/// The decision about a new call.
#[derive(Debug, PartialEq, Eq)]
pub enum QueueDecision {
    /// The call may run.
    Admitted,
    /// The call waits. The queue returns its `W` when the wait ends.
    Queued(QueueTicket),
    /// The call is rejected and may be retried after this many microseconds.
    Full(u64),
}

/// Calls whose wait ended because another call completed.
#[derive(Debug)]
pub struct DequeuedCalls<W> {
    /// Calls that may run.
    pub admitted: Vec<W>,
    /// Calls whose time limit passed while they waited.
    pub expired: Vec<W>,
}

/// Decides which calls run, wait or are rejected. `W` is the means to notify a waiting call.
#[derive(Debug)]
pub struct AdmissionQueue<W> {
    config: AdmissionQueueConfig,
    limit: ConcurrencyLimit,
    concurrency_cap: usize,
    running: usize,
    waiting: BTreeMap<QueueTicket, W>,
    last_number: u64,
    completion_rate: CompletionRate,
    demand: DemandRatio,
}

/// The average time between two completions while calls are waiting.
#[derive(Debug, Default)]
struct CompletionRate {
    last_completion_micros: Option<u64>,
    interval_micros: f64,
}

/// The number of requests per admitted call.
#[derive(Debug, Default)]
struct DemandRatio {
    window_start_micros: u64,
    requested: u64,
    admitted: u64,
    ratio: f64,
}

impl<W> AdmissionQueue<W> {
    /// Creates an empty queue.
    pub fn new(config: AdmissionQueueConfig) -> Self {
        Self {
            config,
            limit: ConcurrencyLimit::new(config.concurrency),
            concurrency_cap: usize::MAX,
            running: 0,
            waiting: BTreeMap::new(),
            last_number: 0,
            completion_rate: CompletionRate::default(),
            demand: DemandRatio::default(),
        }
    }

    /// Returns how many calls may run now.
    pub fn limit(&self) -> usize {
        self.limit.calls().min(self.concurrency_cap)
    }

    /// Caps the number of running calls, regardless of the learned limit.
    pub fn set_concurrency_cap(&mut self, calls: usize) {
        self.concurrency_cap = calls;
    }

    /// Returns the number of running calls.
    pub const fn running_calls(&self) -> usize {
        self.running
    }

    /// Returns the number of waiting calls.
    pub fn waiting_calls(&self) -> usize {
        self.waiting.len()
    }

    /// Decides about a new call. If the call is queued, `create_notifier` creates the means to notify it.
    pub fn request_admission(
        &mut self,
        now_micros: u64,
        deadline_micros: u64,
        create_notifier: impl FnOnce() -> W,
    ) -> QueueDecision {
        self.demand.record_request(now_micros);
        if self.running < self.limit() && self.waiting.is_empty() {
            self.running += 1;
            self.demand.admitted += 1;
            return QueueDecision::Admitted;
        }
        self.limit.record_rejection();
        let latest_start_micros =
            deadline_micros.min(now_micros.saturating_add(self.config.max_wait_micros));
        let expected_wait_micros = self.completion_rate.estimate_wait(self.waiting.len() + 1);
        let expected_start_micros =
            now_micros.saturating_add(expected_wait_micros.saturating_mul(WAIT_SAFETY_FACTOR));
        if self.waiting.len() >= self.config.max_waiting
            || expected_start_micros > latest_start_micros
        {
            return QueueDecision::Full(self.retry_after_micros());
        }
        let ticket =
            QueueTicket { deadline_micros: latest_start_micros, number: self.next_number() };
        self.waiting.insert(ticket, create_notifier());
        QueueDecision::Queued(ticket)
    }

    /// Records the duration of a completed call, and admits waiting calls.
    pub fn release(&mut self, now: LoadSample, duration_micros: u64) -> DequeuedCalls<W> {
        self.limit.record_completion(now, duration_micros);
        self.release_unused(now.at_micros)
    }

    /// Takes back the admission of a call that had given up while it waited.
    pub fn release_unused(&mut self, now_micros: u64) -> DequeuedCalls<W> {
        self.running = self.running.saturating_sub(1);
        self.completion_rate.record_completion(now_micros, !self.waiting.is_empty());
        self.admit_waiting(now_micros)
    }

    /// Removes a waiting call. Returns `false` if it is no longer in the queue: it was admitted or
    /// expired meanwhile, and if it was admitted, the caller must release it.
    pub fn cancel(&mut self, ticket: QueueTicket) -> bool {
        self.waiting.remove(&ticket).is_some()
    }

    /// Returns the retry hint for a call that waited and was rejected.
    pub fn retry_after_micros(&mut self) -> u64 {
        let number = self.next_number();
        self.demand.retry_micros(number)
    }

    fn admit_waiting(&mut self, now_micros: u64) -> DequeuedCalls<W> {
        let mut dequeued = DequeuedCalls { admitted: Vec::new(), expired: Vec::new() };
        while self.running < self.limit()
            && let Some((ticket, call)) = self.waiting.pop_first()
        {
            if ticket.deadline_micros < now_micros {
                dequeued.expired.push(call);
            } else {
                self.running += 1;
                self.demand.admitted += 1;
                dequeued.admitted.push(call);
            }
        }
        dequeued
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

impl CompletionRate {
    fn record_completion(&mut self, now_micros: u64, has_waiting_calls: bool) {
        let previous_micros = self.last_completion_micros.replace(now_micros);
        let Some(previous_micros) = previous_micros.filter(|_| has_waiting_calls) else {
            return;
        };
        let interval = now_micros.saturating_sub(previous_micros) as f64;
        self.interval_micros += (interval - self.interval_micros) * COMPLETION_INTERVAL_WEIGHT;
    }

    /// Estimates how long it takes until this many calls have completed.
    fn estimate_wait(&self, calls: usize) -> u64 {
        (self.interval_micros * calls as f64) as u64
    }
}

impl DemandRatio {
    fn record_request(&mut self, now_micros: u64) {
        if now_micros.saturating_sub(self.window_start_micros) >= DEMAND_WINDOW_MICROS {
            self.ratio = self.requested as f64 / self.admitted.max(1) as f64;
            self.window_start_micros = now_micros;
            self.requested = 0;
            self.admitted = 0;
        }
        self.requested += 1;
    }

    /// Returns a retry hint that grows with the demand and is spread, so that callers do not all
    /// retry at the same time.
    fn retry_micros(&self, number: u64) -> u64 {
        let wait = MIN_RETRY_MICROS as f64 * self.ratio.max(1.0);
        // The multiples of the golden ratio, modulo 1, are spread evenly, however many there are.
        let spread = (number as f64 * 0.618_033_988_749_895).fract() + 0.5;
        round_up_retry((wait * spread) as u64).clamp(MIN_RETRY_MICROS / 2, MAX_RETRY_MICROS)
    }
}

/// Rounds up to one of four steps per power of two. There are then few different hints, so that
/// rejections can be cached and HTTP/2 header compression sends a repeated hint in one byte.
fn round_up_retry(micros: u64) -> u64 {
    let step = micros.max(8).next_power_of_two() / 8;
    micros.next_multiple_of(step)
}

/// The settings of a concurrency limit.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ConcurrencyLimitConfig {
    /// The duration above which a call counts as slow.
    pub target_latency_micros: u64,
    /// The smallest limit.
    pub min_calls: usize,
    /// The largest limit, which is also the initial one, because an idle process cannot learn a
    /// limit.
    pub max_calls: usize,
}

/// The total time for which the process had been busy at a point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadSample {
    /// The time of the measurement.
    pub at_micros: u64,
    /// The busy time per thread since an arbitrary start, if it is known.
    pub worker_busy_micros: Option<u64>,
}

/// Learns how many calls may run at once. The limit falls when the process is busy all the time and
/// calls are slow; it grows when calls are rejected or must wait.
///
/// Slow calls alone are no sign of overload: they may wait for other nodes, or for a client that
/// sends its body slowly, and with fewer of them the process would only be idle. But in a process
/// that is never idle, each additional call makes all others slower and none completes earlier.
#[derive(Debug)]
struct ConcurrencyLimit {
    config: ConcurrencyLimitConfig,
    calls: f64,
    window: Window,
}

#[derive(Debug, Default)]
struct Window {
    start: Option<LoadSample>,
    calls: u32,
    slow_calls: u32,
    total_micros: u64,
    limit_reached: bool,
}

impl ConcurrencyLimit {
    /// Creates a limit at its maximum.
    fn new(config: ConcurrencyLimitConfig) -> Self {
        Self { config, calls: config.max_calls as f64, window: Window::default() }
    }

    /// Returns how many calls may run at once.
    fn calls(&self) -> usize {
        self.calls as usize
    }

    /// Records that a call had to wait or was rejected.
    fn record_rejection(&mut self) {
        self.window.limit_reached = true;
    }

    /// Records the duration of a completed call.
    fn record_completion(&mut self, now: LoadSample, duration_micros: u64) {
        let window_start = *self.window.start.get_or_insert(now);
        self.window.calls += 1;
        self.window.total_micros += duration_micros;
        self.window.slow_calls += u32::from(duration_micros > self.config.target_latency_micros);
        let window_micros = now.at_micros.saturating_sub(window_start.at_micros);
        if self.window.calls >= WINDOW_CALLS && window_micros >= WINDOW_MICROS {
            self.adjust(now.busy_since(window_start) >= BUSY_FRACTION * window_micros as f64);
            self.window = Window { start: Some(now), ..Window::default() };
        }
    }

    fn adjust(&mut self, was_busy: bool) {
        let are_slow = self.window.slow_calls * 2 > self.window.calls;
        let min_calls = self.config.min_calls as f64;
        let max_calls = self.config.max_calls as f64;
        if was_busy && are_slow {
            let target_total = self.config.target_latency_micros * u64::from(self.window.calls);
            let factor = target_total as f64 / self.window.total_micros.max(1) as f64;
            self.calls = (self.calls
                * factor.clamp(*DECREASE_FACTOR.start(), *DECREASE_FACTOR.end()))
            .max(min_calls);
        } else if self.window.limit_reached {
            self.calls = (self.calls + (self.calls * INCREASE_FRACTION).max(1.0)).min(max_calls);
        }
    }
}

impl LoadSample {
    fn busy_since(self, earlier: Self) -> f64 {
        match (self.worker_busy_micros, earlier.worker_busy_micros) {
            (Some(now), Some(earlier_micros)) => now.saturating_sub(earlier_micros) as f64,
            (None, _) | (_, None) => 0.0,
        }
    }
}

#[cfg(test)]
mod tests;
