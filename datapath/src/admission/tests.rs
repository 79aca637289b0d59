//! Tests of bulk loads that yield, and of the errors after a wait.

use super::{memory::tests::SteppedClock, *};
use tokio::time::timeout;

#[tokio::test(start_paused = true)]
async fn bulk_load_runs_one_call_half_of_the_time_while_others_are_served() {
    let clock = Arc::<SteppedClock>::default();
    let controller =
        AdmissionController::new(Arc::clone(&clock) as Arc<dyn Clock>, RejectionMetrics::default());
    clock.0.store(1, Ordering::Relaxed);
    let admit = |class| controller.admit(class, Duration::from_secs(10));
    let permits = [admit(RequestClass::Bulk).await, admit(RequestClass::Bulk).await];
    assert_eq!(controller.concurrency_status(RequestClass::Bulk).running_calls, 2);
    permits.into_iter().for_each(|permit| drop(permit.unwrap()));

    drop(admit(RequestClass::Write).await.unwrap());
    let first = admit(RequestClass::Bulk).await.unwrap();
    let AdmissionDecision::Queued(mut second) =
        controller.request_admission(RequestClass::Bulk, Duration::from_secs(10))
    else {
        panic!("one bulk call may run, so the second should wait");
    };
    clock.0.fetch_add(8_000, Ordering::Relaxed);
    drop(first);
    let early_result = timeout(Duration::from_millis(7), &mut second).await;
    assert!(early_result.is_err(), "the permit is returned after a pause as long as the call");
    let second = timeout(Duration::from_millis(5), second).await;
    let second = second.unwrap().unwrap();

    // No lookup or write arrived for a while.
    clock.0.fetch_add(FOREGROUND_WINDOW_MICROS, Ordering::Relaxed);
    let third = admit(RequestClass::Bulk).await.unwrap();
    drop((second, third));
    assert_eq!(controller.concurrency_status(RequestClass::Bulk).running_calls, 0);
}

#[tokio::test(start_paused = true)]
async fn load_pauses_for_the_disk_of_a_node() {
    let clock = Arc::<SteppedClock>::default();
    let controller =
        AdmissionController::new(Arc::clone(&clock) as Arc<dyn Clock>, RejectionMetrics::default());
    clock.0.store(1, Ordering::Relaxed);
    let admit = || controller.admit(RequestClass::Bulk, Duration::from_secs(10));
    let run_call = async |call_micros| {
        let permit = admit().await.unwrap();
        clock.0.fetch_add(call_micros, Ordering::Relaxed);
        drop(permit);
    };
    controller.set_load_pause_percent(700);
    for (call_micros, pause_millis) in [(10_000, 70), (200_000, 500)] {
        run_call(call_micros).await;
        let mut next = Box::pin(admit());
        assert!(timeout(Duration::from_millis(pause_millis - 1), &mut next).await.is_err());
        timeout(Duration::from_millis(2), next).await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn source_that_catches_up_keeps_its_permits_beside_lookups_loads_and_busy_disks() {
    let clock = Arc::<SteppedClock>::default();
    let controller =
        AdmissionController::new(Arc::clone(&clock) as Arc<dyn Clock>, RejectionMetrics::default());
    clock.0.store(1, Ordering::Relaxed);
    controller.set_load_pause_percent(700);
    let admit = |class| match controller.request_admission(class, Duration::from_secs(10)) {
        AdmissionDecision::Admitted(permit) => permit,
        _ => panic!("{class:?} was not admitted at once"),
    };
    let _load = admit(RequestClass::Bulk);
    for _ in 0..100 {
        drop(admit(RequestClass::Lookup));
        let batches = [RequestClass::CatchUp; 4].map(admit);
        clock.0.fetch_add(200_000, Ordering::Relaxed);
        drop(batches);
    }
}

#[test]
fn load_that_yields_is_slowed_down_without_refusals() {
    const CALLS_IN_FLIGHT: usize = 4;
    const CALL_AND_PAUSE_MICROS: u64 = MAX_RELEASE_DELAY_MICROS + MAX_DISK_PAUSE_MICROS;
    let mut queue = AdmissionQueue::new(BULK_QUEUE_CONFIG);
    queue.set_concurrency_cap(1);
    for now in (0..1_000).map(|call| call * CALL_AND_PAUSE_MICROS) {
        assert!(queue.release_unused(now).expired.is_empty());
        while queue.running_calls() + queue.waiting_calls() < CALLS_IN_FLIGHT {
            let decision = queue.request_admission(now, u64::MAX, || ());
            assert!(!matches!(decision, QueueDecision::Full(_)), "after {now} µs");
        }
    }
}

/// Returns the error of a call that waits with `timeout` until its time limit has passed, after
/// which another call completes.
async fn error_after_wait(timeout: Duration) -> ApiError {
    let clock = Arc::<SteppedClock>::default();
    let controller =
        AdmissionController::new(Arc::clone(&clock) as Arc<dyn Clock>, RejectionMetrics::default());
    let mut permits = Vec::new();
    while permits.len() < controller.concurrency_status(RequestClass::Lookup).limit {
        permits.push(controller.admit(RequestClass::Lookup, Duration::MAX).await.unwrap());
    }
    let AdmissionDecision::Queued(queued_call) =
        controller.request_admission(RequestClass::Lookup, timeout)
    else {
        panic!("it should wait");
    };
    clock.0.store(LOOKUP_QUEUE_CONFIG.max_wait_micros + 1, Ordering::Relaxed);
    permits.pop();
    queued_call.await.map(drop).unwrap_err()
}

#[tokio::test]
async fn call_that_was_not_admitted_gets_a_retry_hint_unless_its_deadline_passed() {
    let overloaded = error_after_wait(Duration::from_secs(1)).await;
    assert_eq!(overloaded.reason, ErrorReason::Overloaded);
    assert!(overloaded.retry_after.is_some());
    let late = error_after_wait(Duration::from_millis(1)).await;
    assert_eq!(late.reason, ErrorReason::Deadline);
}
