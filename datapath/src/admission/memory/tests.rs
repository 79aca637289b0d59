//! Tests how requests and unread responses are counted, and what happens when memory is full.

use super::*;
use crate::admission::{LookupMemory, RejectionMetrics, RequestClass};
use http_body_util::BodyExt as _;
use proto::environment::{Clock, ClockReading};
use std::{sync::atomic::AtomicU64, time::Duration};

#[test]
fn large_requests_are_refused_until_others_are_done() {
    let requests = PendingRequests::default();
    let mut small = requests.start();
    small.add_bytes(FREE_BYTES).unwrap();
    assert_eq!(requests.bytes(), 0);
    let mut large: Vec<PendingRequest> = (0..4).map(|_| requests.start()).collect();
    for request in &mut large {
        request.add_bytes(MAX_PENDING_REQUEST_BYTES / 4 + FREE_BYTES).unwrap();
    }
    let mut refused = requests.start();
    let error = refused.add_bytes(FREE_BYTES + 1).unwrap_err();
    assert_eq!(error.reason, ErrorReason::Overloaded);
    let error = refused.set_bytes(MAX_PENDING_REQUEST_BYTES * 2).unwrap_err();
    assert_eq!(error.reason, ErrorReason::TooLarge);
    drop((refused, large.pop()));
    requests.start().add_bytes(1 << 20).unwrap();
    large[0].set_bytes(0).unwrap();
    assert_eq!(requests.bytes(), MAX_PENDING_REQUEST_BYTES / 2);
    drop(large);
    assert_eq!(requests.bytes(), 0);
}

/// A clock that tests advance.
#[derive(Default)]
pub struct SteppedClock(pub AtomicU64);

impl Clock for SteppedClock {
    fn now(&self) -> ClockReading {
        ClockReading::new(Duration::from_micros(self.0.load(Ordering::Relaxed)), 0)
    }
}

#[tokio::test]
async fn large_response_is_sent_in_slices_and_counted_until_it_is_read() {
    let controller =
        AdmissionController::new(Arc::<SteppedClock>::default(), RejectionMetrics::default());
    let content = vec![7; MAX_WHOLE_BYTES + 1];
    let mut body =
        TrackedResponseBody::new(&controller, content.len(), None, Body::from(content.clone()));
    assert_eq!(controller.pending_responses().bytes(), content.len());
    assert_eq!(body.size_hint().exact(), Some(content.len() as u64));
    let mut read = Vec::new();
    while let Some(frame) = body.frame().await {
        let data = frame.unwrap().into_data().unwrap();
        assert!(data.len() <= SLICE_BYTES);
        read.extend_from_slice(&data);
    }
    assert!(body.is_end_stream());
    drop(body);
    assert_eq!((read, controller.pending_responses().bytes()), (content, 0));
}

#[tokio::test]
async fn only_a_limited_number_of_unsent_responses_are_whole() {
    let controller =
        AdmissionController::new(Arc::<SteppedClock>::default(), RejectionMetrics::default());
    let content = Bytes::from(vec![7; MAX_WHOLE_BYTES]);
    let take_first_frame = async || {
        let body = Body::from(content.clone());
        let mut body = TrackedResponseBody::new(&controller, content.len(), None, body);
        body.frame().await.unwrap().unwrap().into_data().unwrap()
    };
    let mut unsent = Vec::new();
    for _ in 0..MAX_WHOLE_RESPONSES {
        let data = take_first_frame().await;
        assert_eq!(data.as_ptr_range(), content.as_ptr_range(), "not a copy");
        unsent.push(data);
    }
    assert_eq!(take_first_frame().await.len(), SLICE_BYTES);
    unsent.pop();
    assert_eq!(take_first_frame().await.len(), MAX_WHOLE_BYTES);
}

#[tokio::test]
async fn dropped_response_is_freed_while_its_connection_holds_a_slice() {
    let controller =
        AdmissionController::new(Arc::<SteppedClock>::default(), RejectionMetrics::default());
    let content = Bytes::from(vec![7; MAX_WHOLE_BYTES + 1]);
    let body = Body::from(content.clone());
    let mut body = TrackedResponseBody::new(&controller, MAX_PENDING_RESPONSE_BYTES, None, body);
    let unsent_slice = body.frame().await.unwrap().unwrap();
    assert!(!content.is_unique(), "the response waits for its client");
    let responses = controller.pending_responses();
    assert!(responses.has_capacity(MIN_RETENTION_MICROS));
    assert!(content.is_unique(), "only this test refers to the response");
    drop(unsent_slice);
}

#[tokio::test]
async fn call_keeps_its_permit_until_its_response_is_read_but_not_for_long() {
    let clock = Arc::<SteppedClock>::default();
    let controller =
        AdmissionController::new(Arc::clone(&clock) as Arc<dyn Clock>, RejectionMetrics::default());
    let running = || controller.concurrency_status(RequestClass::Lookup).running_calls;
    let mut bodies = Vec::new();
    for _ in 0..3 {
        let permit = controller.admit(RequestClass::Lookup, Duration::MAX).await.unwrap();
        bodies.push(TrackedResponseBody::new(
            &controller,
            10,
            Some(permit),
            Body::from("a response"),
        ));
    }
    assert_eq!(running(), 3);
    bodies.pop();
    assert_eq!(running(), 2);
    clock.0.store(MAX_PERMIT_MICROS - 1, Ordering::Relaxed);
    controller.pending_responses().release_permits_of_slow_readers(controller.now_micros());
    assert_eq!(running(), 2);
    clock.0.store(MAX_PERMIT_MICROS, Ordering::Relaxed);
    let other = controller.admit(RequestClass::Lookup, Duration::MAX).await.unwrap();
    assert_eq!(running(), 1, "a new call reclaims the permits of slow clients");
    drop((bodies, other));
    assert_eq!(running(), 0, "each permit was released once");
}

#[tokio::test]
async fn old_unread_responses_are_dropped_when_memory_is_full() {
    let clock = Arc::<SteppedClock>::default();
    let controller =
        AdmissionController::new(Arc::clone(&clock) as Arc<dyn Clock>, RejectionMetrics::default());
    let add_response =
        |bytes| TrackedResponseBody::new(&controller, bytes, None, Body::from("a response"));
    let mut old = add_response(MAX_PENDING_RESPONSE_BYTES / 2);
    let half = MAX_PENDING_RESPONSE_BYTES / 2;
    clock.0.store(MIN_RETENTION_MICROS - 1, Ordering::Relaxed);
    let mut new = add_response(half);
    assert!(
        !controller.pending_responses().has_capacity(controller.now_micros()),
        "no response is old enough to be dropped"
    );
    clock.0.store(MIN_RETENTION_MICROS, Ordering::Relaxed);
    assert!(controller.pending_responses().has_capacity(controller.now_micros()));
    assert!(old.frame().await.unwrap().is_err(), "the old response was dropped");
    assert!(new.frame().await.unwrap().is_ok());
    drop((old, new));
    assert_eq!(controller.pending_responses().bytes(), 0, "each response is subtracted once");
}

#[tokio::test]
async fn old_unread_response_makes_space_for_a_large_lookup() {
    let clock = Arc::<SteppedClock>::default();
    let controller =
        AdmissionController::new(Arc::clone(&clock) as Arc<dyn Clock>, RejectionMetrics::default());
    let half = MAX_PENDING_RESPONSE_BYTES / 2;
    let mut unread = TrackedResponseBody::new(&controller, half, None, Body::from("a response"));
    let start_lookup = || LookupMemory::new(controller.pending_responses()).add(half);
    assert!(start_lookup().is_err());
    clock.0.store(MIN_RETENTION_MICROS, Ordering::Relaxed);
    start_lookup().unwrap();
    assert!(unread.frame().await.unwrap().is_err());
}
