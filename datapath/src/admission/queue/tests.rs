//! Tests the order of waiting calls, retry hints, and how the concurrency limit follows the load.

use super::*;
use std::collections::BTreeSet;

const CONFIG: AdmissionQueueConfig = AdmissionQueueConfig {
    concurrency: ConcurrencyLimitConfig {
        target_latency_micros: 1_000,
        min_calls: 2,
        max_calls: 2,
    },
    max_waiting: 3,
    max_wait_micros: 10_000,
};

fn full_queue() -> AdmissionQueue<&'static str> {
    let mut queue = AdmissionQueue::new(CONFIG);
    for _ in 0..2 {
        assert_eq!(queue.request_admission(0, 1_000_000, || ""), QueueDecision::Admitted);
    }
    queue
}

#[test]
fn waiting_calls_are_admitted_by_deadline() {
    let mut queue = full_queue();
    for (name, deadline) in [("late", 9_000), ("early", 5_000), ("last", 1_000_000)] {
        let decision = queue.request_admission(0, deadline, || name);
        assert!(matches!(decision, QueueDecision::Queued(_)), "{decision:?}");
    }
    let decision = queue.request_admission(0, 1_000_000, || "one too many");
    assert!(matches!(decision, QueueDecision::Full(_)), "{decision:?}");
    for name in ["early", "late", "last"] {
        assert_eq!(queue.release_unused(100).admitted, [name]);
    }
    assert_eq!((queue.running_calls(), queue.waiting_calls()), (2, 0));
}

#[test]
fn waiting_call_goes_before_new_call() {
    let mut queue = full_queue();
    assert!(matches!(queue.request_admission(0, 9_000, || "first"), QueueDecision::Queued(_)));
    queue.running -= 1;
    let decision = queue.request_admission(0, 9_000, || "second");
    assert!(matches!(decision, QueueDecision::Queued(_)), "{decision:?}");
}

#[test]
fn expired_call_is_not_admitted() {
    let mut queue = full_queue();
    assert!(matches!(queue.request_admission(0, 500, || "early"), QueueDecision::Queued(_)));
    assert!(matches!(queue.request_admission(0, 9_000, || "late"), QueueDecision::Queued(_)));
    let dequeued = queue.release_unused(600);
    assert_eq!((dequeued.expired, dequeued.admitted), (vec!["early"], vec!["late"]));
}

#[test]
fn call_that_would_start_too_late_is_rejected_on_arrival() {
    let mut queue = full_queue();
    // A call completes every two milliseconds while others wait, so the queue learns this rate.
    for now in (0..400_000).step_by(2_000) {
        let decision = queue.request_admission(now, now + 9_000, || "");
        assert!(matches!(decision, QueueDecision::Queued(_)), "{decision:?} at {now}");
        queue.release_unused(now + 2_000);
    }
    let now = 402_000;
    assert!(matches!(queue.request_admission(now, now + 9_000, || ""), QueueDecision::Queued(_)));
    let decision = queue.request_admission(now, now + 1_000, || "it has one millisecond");
    assert!(matches!(decision, QueueDecision::Full(_)), "{decision:?}");
    let decision = queue.request_admission(now, now + 9_000, || "it has nine");
    assert!(matches!(decision, QueueDecision::Queued(_)), "{decision:?}");
}

#[test]
fn cancelled_call_is_not_admitted() {
    let mut queue = full_queue();
    let QueueDecision::Queued(ticket) = queue.request_admission(0, 9_000, || "cancelled") else {
        panic!("the call should wait")
    };
    assert!(queue.cancel(ticket));
    assert!(!queue.cancel(ticket));
    let dequeued = queue.release_unused(10);
    assert!(dequeued.admitted.is_empty() && dequeued.expired.is_empty());
    assert_eq!(queue.running_calls(), 1);
}

#[test]
fn retry_hints_have_few_values_and_are_never_rounded_down() {
    let distinct_hints: BTreeSet<u64> = (40_000..120_000).map(round_up_retry).collect();
    assert!(distinct_hints.len() <= 9, "{distinct_hints:?}");
    for micros in 1..120_000 {
        let hint = round_up_retry(micros);
        assert!((micros..=micros + micros / 4 + 1).contains(&hint), "{micros}: {hint}");
    }
}

#[test]
fn retry_hints_grow_with_demand() {
    let retry = |requests_per_completion: u64| {
        let mut queue = full_queue();
        let mut hints = Vec::new();
        for step in 0..400 {
            let now = step * 1_000;
            for _ in 0..requests_per_completion {
                if let QueueDecision::Full(micros) = queue.request_admission(now, now, || "") {
                    hints.push(micros);
                }
            }
            queue.release_unused(now);
            queue.request_admission(now, now + 9_000, || "");
        }
        let later_hints = &hints[hints.len() / 2..];
        later_hints.iter().sum::<u64>() / later_hints.len() as u64
    };
    let few = retry(2);
    let many = retry(10);
    assert!(many > few * 2, "{few} and {many}");
    assert!(many <= MAX_RETRY_MICROS);
}

const LIMIT_CONFIG: ConcurrencyLimitConfig =
    ConcurrencyLimitConfig { target_latency_micros: 1_000, min_calls: 4, max_calls: 256 };

/// A process under load. A call completes every `work_micros`, and each takes as long as all
/// calls that run at the same time together.
struct SimulatedLoad {
    limit: ConcurrencyLimit,
    now: LoadSample,
}

impl SimulatedLoad {
    fn new() -> Self {
        Self {
            limit: ConcurrencyLimit::new(LIMIT_CONFIG),
            now: LoadSample { at_micros: 0, worker_busy_micros: Some(0) },
        }
    }

    /// Runs calls while more are always waiting. The process is idle for `idle_of_1000`
    /// thousandths of the time.
    fn complete_calls(&mut self, calls: u64, work_micros: u64, idle_of_1000: u64) {
        for _ in 0..calls {
            self.now.at_micros += work_micros;
            let busy = self.now.worker_busy_micros.as_mut().unwrap();
            *busy += work_micros * (1_000 - idle_of_1000) / 1_000;
            self.limit.record_rejection();
            let duration = self.limit.calls() as u64 * work_micros;
            self.limit.record_completion(self.now, duration);
        }
    }
}

#[test]
fn overloaded_process_keeps_calls_near_the_target_duration() {
    let mut load = SimulatedLoad::new();
    for work_micros in [100, 40, 200] {
        load.complete_calls(2_000_000 / work_micros * 5, work_micros, 0);
        let duration = load.limit.calls() as u64 * work_micros;
        let expected = LIMIT_CONFIG.target_latency_micros * 7 / 10
            ..=LIMIT_CONFIG.target_latency_micros * 13 / 10;
        assert!(expected.contains(&duration), "{duration} µs at {work_micros} each");
    }
}

#[test]
fn calls_that_wait_for_others_do_not_lower_the_limit() {
    let mut load = SimulatedLoad::new();
    load.complete_calls(100_000, 500, 300);
    assert_eq!(load.limit.calls(), LIMIT_CONFIG.max_calls);
    load.now.worker_busy_micros = None;
    for _ in 0..10_000 {
        load.now.at_micros += 1_000;
        load.limit.record_completion(load.now, 50_000);
    }
    assert_eq!(load.limit.calls(), LIMIT_CONFIG.max_calls, "the busy time is unknown");
}

#[test]
fn busy_process_with_fast_calls_keeps_its_limit() {
    let mut load = SimulatedLoad::new();
    load.complete_calls(100_000, 3, 0);
    assert_eq!(load.limit.calls(), LIMIT_CONFIG.max_calls);
}

#[test]
fn limit_recovers_after_a_short_stall() {
    let mut load = SimulatedLoad::new();
    load.complete_calls(501, 100, 0);
    assert_eq!(load.limit.calls(), 64, "a quarter of 256");
    load.complete_calls(25 * 500, 100, 500);
    assert_eq!(load.limit.calls(), LIMIT_CONFIG.max_calls);
}

#[test]
fn limit_stays_within_its_bounds() {
    let mut load = SimulatedLoad::new();
    load.complete_calls(10_000, 100_000, 0);
    assert_eq!(load.limit.calls(), LIMIT_CONFIG.min_calls);
    load.complete_calls(100_000, 1_000, 900);
    assert_eq!(load.limit.calls(), LIMIT_CONFIG.max_calls);
}
