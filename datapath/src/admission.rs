//! Admission control: how many calls run at the same time, which calls wait, and which are rejected
//! at once.
//!
//! A call counts from the moment when its headers are read until its response is complete, so that
//! calls in the queue of the async runtime count too. The process is overloaded if it is busy all
//! the time and calls take long. Long calls alone are no sign of overload, because a call may wait
//! for another node. Neither is the wait in the queue, because a backlog builds up in the socket
//! buffers instead.
//!
//! Calls are rejected with an error instead of HTTP/2's `REFUSED_STREAM`, which has no retry delay
//! and makes many clients retry at once.
//!
//! In addition, each project has a quota. The modules `queue` and `quota` only decide: they read
//! no clock and start no tasks.

mod call_memory;
mod lookup_memory;
mod memory;
mod metrics;
mod queue;
pub mod quota;
mod scans;
mod start_limiter;

pub use call_memory::CallMemory;
pub use lookup_memory::{LookupMemory, LookupMemoryError};
pub use memory::{
    MAX_PENDING_REQUEST_BYTES, MAX_PENDING_RESPONSE_BYTES, PendingRequest, PendingRequests,
    PendingResponses,
};
pub use memory::{ResponseSize, TrackedResponseBody};
pub use metrics::AdmissionMetrics;
pub use metrics::RejectionMetrics;
pub use scans::MAX_SCANS;
pub use start_limiter::StartLimiter;

use crate::{api_method::ApiMethod, deadline::MonotonicInstant, error::ApiError};
use axum::{
    body::{Body, HttpBody as _},
    http::{HeaderMap, HeaderValue, Response},
};
use parking_lot::Mutex;
use proto::{environment::Clock, reason::ErrorReason};
use queue::{
    AdmissionQueue, AdmissionQueueConfig, ConcurrencyLimitConfig, DequeuedCalls, LoadSample,
    QueueDecision, QueueTicket,
};
use scans::ScanLimiter;
use std::{
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::oneshot,
    time::{Sleep, sleep},
};
use wire::{BULK_CLASS, CLASS_HEADER};

/// How admission control treats the calls of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndpointLoad {
    /// The calls are cheap or rare, and always admitted.
    Unrestricted,
    Lookup,
    Write,
    /// Each message is a write. The messages are admitted one by one, not the call.
    WriteStream,
    /// The calls run for as long as their clients read, and have a limit of their own.
    Scan,
}

/// A class of calls with its own concurrency limit and queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestClass {
    /// Lookups. A user is waiting for a page.
    Lookup,
    /// Writes of fresh features.
    Write,
    /// Writes of a bulk load, which yield to lookups and other writes.
    Bulk,
    /// Old records of a Kafka source. They have fewer permits than other writes, but never pause:
    /// a source that is slower than its topic would stay behind for ever.
    CatchUp,
}

impl RequestClass {
    /// All classes.
    pub const ALL: [Self; 4] = [Self::Lookup, Self::Write, Self::Bulk, Self::CatchUp];

    /// Returns the name in metrics and messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Lookup => "lookup",
            Self::Write => "write",
            Self::Bulk => BULK_CLASS,
            Self::CatchUp => "catch_up",
        }
    }

    /// Returns the class of writes whose call has these headers.
    pub fn for_writes(headers: &HeaderMap) -> Self {
        match headers.get(CLASS_HEADER).map(HeaderValue::as_bytes) {
            Some(class) if class == BULK_CLASS.as_bytes() => Self::Bulk,
            Some(_) | None => Self::Write,
        }
    }

    /// Returns the class in which a call is admitted, or `None` if it is in none.
    pub fn for_endpoint(load: EndpointLoad, headers: &HeaderMap) -> Option<Self> {
        match load {
            EndpointLoad::Unrestricted | EndpointLoad::WriteStream | EndpointLoad::Scan => None,
            EndpointLoad::Lookup => Some(Self::Lookup),
            EndpointLoad::Write => Some(Self::for_writes(headers)),
        }
    }
}

/// Lookups wait in the queue for at most 2 ms. Users wait for them, and another gateway may answer
/// sooner.
const LOOKUP_QUEUE_CONFIG: AdmissionQueueConfig = AdmissionQueueConfig {
    concurrency: ConcurrencyLimitConfig {
        target_latency_micros: 10_000,
        min_calls: 16,
        max_calls: 512,
    },
    max_waiting: 512,
    max_wait_micros: 2_000,
};

/// Writes spend most of their time waiting for disks and other nodes, so many may run at once.
const WRITE_QUEUE_CONFIG: AdmissionQueueConfig = AdmissionQueueConfig {
    concurrency: ConcurrencyLimitConfig {
        target_latency_micros: 50_000,
        min_calls: 64,
        max_calls: 4_096,
    },
    max_waiting: 512,
    max_wait_micros: 20_000,
};

/// Bulk loads count as slow earlier than other writes, so their limit falls first. They can wait
/// longer in the queue: while they yield, the calls of one load run one after the other.
const BULK_QUEUE_CONFIG: AdmissionQueueConfig = AdmissionQueueConfig {
    concurrency: ConcurrencyLimitConfig {
        target_latency_micros: 20_000,
        min_calls: 4,
        max_calls: 64,
    },
    max_waiting: 64,
    max_wait_micros: 5_000_000,
};

/// Bulk loads yield for this long after the last lookup or write.
const FOREGROUND_WINDOW_MICROS: u64 = 1_000_000;
/// While bulk loads yield, one bulk call may run for each of this many worker threads.
const WORKERS_PER_BULK_CALL: usize = 2;

/// After a bulk call that must yield, its permit stays in use for as long again as the call ran, so
/// that bulk loads use half of the time. This is the longest such delay: a call that took longer
/// was waiting for a slow disk, which is no load on this process.
const MAX_RELEASE_DELAY_MICROS: u64 = 100_000;
/// The longest such delay while loads pause for a node's disk. The calls of one load then still
/// start within the time that they may wait in the queue. Further loads may have to retry.
const MAX_DISK_PAUSE_MICROS: u64 = 500_000;

type AdmissionSender = oneshot::Sender<AdmissionSignal>;

/// Ends the wait of a queued call.
#[derive(Debug)]
enum AdmissionSignal {
    Admitted,
    Expired,
}

/// Admission control of one gateway. [`AdmissionController::admit`] admits a call, which holds its
/// [`AdmissionPermit`] until it is answered.
pub struct AdmissionController {
    queues: [Mutex<AdmissionQueue<AdmissionSender>>; RequestClass::ALL.len()],
    /// Limits how many admitted calls begin to execute at once, to one for each worker thread.
    start_limiter: StartLimiter,
    pending_requests: PendingRequests,
    pending_responses: Arc<PendingResponses>,
    scans: ScanLimiter,
    /// When the last lookup or write arrived.
    last_foreground_micros: AtomicU64,
    load_pause_percent: AtomicU64,
    clock: Arc<dyn Clock>,
    rejections: RejectionMetrics,
}

/// The state of one class's queue, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConcurrencyStatus {
    /// The concurrency limit.
    pub limit: usize,
    /// The number of running calls.
    pub running_calls: usize,
    /// The number of waiting calls.
    pub waiting_calls: usize,
}

/// The decision about a new call.
pub enum AdmissionDecision {
    /// The call may run.
    Admitted(AdmissionPermit),
    /// The call waits in the queue.
    Queued(QueuedCall),
    /// The queue is full. The call may be retried after this many microseconds.
    Full(u64),
    /// The call is rejected for another reason.
    Rejected(ApiError),
}

impl AdmissionController {
    /// Creates a controller without calls, with the highest limits on memory.
    pub fn new(clock: Arc<dyn Clock>, rejections: RejectionMetrics) -> Arc<Self> {
        Self::with_memory(CallMemory::largest(&clock), clock, rejections)
    }

    /// Creates a controller without calls.
    pub fn with_memory(
        memory: CallMemory,
        clock: Arc<dyn Clock>,
        rejections: RejectionMetrics,
    ) -> Arc<Self> {
        let create_queue = |class| {
            Mutex::new(AdmissionQueue::new(match class {
                RequestClass::Lookup => LOOKUP_QUEUE_CONFIG,
                RequestClass::Write => WRITE_QUEUE_CONFIG,
                RequestClass::Bulk | RequestClass::CatchUp => BULK_QUEUE_CONFIG,
            }))
        };
        Arc::new(Self {
            queues: RequestClass::ALL.map(create_queue),
            start_limiter: StartLimiter::default(),
            pending_requests: memory.requests,
            pending_responses: memory.responses,
            scans: ScanLimiter::new(memory.max_scans),
            last_foreground_micros: AtomicU64::new(0),
            load_pause_percent: AtomicU64::new(0),
            clock,
            rejections,
        })
    }

    /// The request bodies that the gateway is receiving or working on.
    pub fn pending_requests(&self) -> &PendingRequests {
        &self.pending_requests
    }

    pub fn start_limiter(&self) -> &StartLimiter {
        &self.start_limiter
    }

    pub fn now(&self) -> MonotonicInstant {
        MonotonicInstant(self.clock.now().monotonic_micros())
    }

    /// Decides about a call that must be answered within `timeout`.
    pub fn request_admission(
        self: &Arc<Self>,
        class: RequestClass,
        timeout: Duration,
    ) -> AdmissionDecision {
        let now_micros = self.clock.now().monotonic_micros();
        let deadline_micros =
            now_micros.saturating_add(u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX));
        if class == RequestClass::Lookup && !self.pending_responses.has_capacity(now_micros) {
            let message = "this gateway's memory is full of responses that clients have not read; read \
                 responses as they arrive";
            let failure = ApiError::new(ErrorReason::Overloaded, message);
            return self.reject(class, failure.retry_after(Duration::from_secs(1)));
        }
        self.pending_responses.release_permits_of_slow_readers(now_micros);
        let mut receiver = None;
        let create_sender = || {
            let (signal_sender, signal_receiver) = oneshot::channel();
            receiver = Some(signal_receiver);
            signal_sender
        };
        let mut queue = self.queue(class).lock();
        match class {
            RequestClass::Lookup | RequestClass::Write => {
                self.last_foreground_micros.store(now_micros, Ordering::Relaxed);
            }
            RequestClass::Bulk if self.must_loads_yield(now_micros) => {
                queue.set_concurrency_cap(yielding_bulk_limit());
            }
            RequestClass::Bulk => queue.set_concurrency_cap(usize::MAX),
            RequestClass::CatchUp => {}
        }
        let decision = queue.request_admission(now_micros, deadline_micros, create_sender);
        drop(queue);
        match (decision, receiver) {
            (QueueDecision::Admitted, _) => {
                AdmissionDecision::Admitted(self.create_permit(class, now_micros, deadline_micros))
            }
            (QueueDecision::Queued(ticket), Some(signal_receiver)) => {
                AdmissionDecision::Queued(QueuedCall {
                    controller: Arc::clone(self),
                    class,
                    ticket,
                    deadline_micros,
                    signal: Some(signal_receiver),
                    timeout: Box::pin(sleep(Duration::from_micros(
                        ticket.deadline_micros().saturating_sub(now_micros),
                    ))),
                })
            }
            (QueueDecision::Queued(_), None) => self.reject(
                class,
                ApiError::internal("a queued call has no receiver for its admission"),
            ),
            (QueueDecision::Full(retry_micros), _) => {
                self.record_rejection(class, ErrorReason::Overloaded);
                AdmissionDecision::Full(retry_micros)
            }
        }
    }

    /// Admits a call, waiting in the queue if necessary.
    pub async fn admit(
        self: &Arc<Self>,
        class: RequestClass,
        timeout: Duration,
    ) -> Result<AdmissionPermit, ApiError> {
        match self.request_admission(class, timeout) {
            AdmissionDecision::Admitted(permit) => Ok(permit),
            AdmissionDecision::Queued(queued_call) => queued_call.await,
            AdmissionDecision::Full(retry_micros) => Err(overloaded_error(class, retry_micros)),
            AdmissionDecision::Rejected(failure) => Err(failure),
        }
    }

    /// Runs an admitted call once a start permit is free; there is one for each worker thread.
    /// Fails if the deadline of the call has passed by then.
    pub async fn run<W: Future>(
        &self,
        permit: &AdmissionPermit,
        work: W,
    ) -> Result<W::Output, ApiError> {
        let start = async {
            permit.check_deadline()?;
            Ok(work.await)
        };
        self.start_limiter.run(start).await
    }

    /// Sets how long bulk loads pause after each call, in percent of its duration, so that the
    /// disks of the region's nodes have time for lookups.
    pub fn set_load_pause_percent(&self, percent: u64) {
        self.load_pause_percent.store(percent, Ordering::Relaxed);
    }

    fn reject(&self, class: RequestClass, failure: ApiError) -> AdmissionDecision {
        self.record_rejection(class, failure.reason);
        AdmissionDecision::Rejected(failure)
    }

    fn record_rejection(&self, class: RequestClass, reason: ErrorReason) {
        let method = match class {
            RequestClass::Lookup => ApiMethod::Lookup,
            RequestClass::Write | RequestClass::Bulk | RequestClass::CatchUp => ApiMethod::Write,
        };
        self.rejections.record_rejection(method, reason);
    }

    /// Returns the state of a class's queue.
    pub fn concurrency_status(&self, class: RequestClass) -> ConcurrencyStatus {
        let queue = self.queue(class).lock();
        ConcurrencyStatus {
            limit: queue.limit(),
            running_calls: queue.running_calls(),
            waiting_calls: queue.waiting_calls(),
        }
    }

    /// Counts the bytes of a response until its caller has read it.
    pub fn track_response(
        self: &Arc<Self>,
        permit: AdmissionPermit,
        response: Response<Body>,
    ) -> Response<Body> {
        let Some(bytes) = response.body().size_hint().exact() else {
            return response;
        };
        response.map(|body| {
            Body::new(TrackedResponseBody::new(self, bytes as usize, Some(permit), body))
        })
    }

    /// Returns the responses that callers have not read yet.
    pub fn pending_responses(&self) -> &Arc<PendingResponses> {
        &self.pending_responses
    }

    /// Returns the time of the clock that deadlines refer to.
    pub fn now_micros(&self) -> u64 {
        self.clock.now().monotonic_micros()
    }

    fn queue(&self, class: RequestClass) -> &Mutex<AdmissionQueue<AdmissionSender>> {
        &self.queues[class as usize]
    }

    fn create_permit(
        self: &Arc<Self>,
        class: RequestClass,
        admitted_at_micros: u64,
        deadline_micros: u64,
    ) -> AdmissionPermit {
        AdmissionPermit { controller: Arc::clone(self), class, admitted_at_micros, deadline_micros }
    }

    /// Returns whether bulk loads must yield to recent lookups or writes, or to a node's disk.
    fn must_loads_yield(&self, now_micros: u64) -> bool {
        is_recent(&self.last_foreground_micros, now_micros) || self.disk_pause_percent() > 0
    }

    fn disk_pause_percent(&self) -> u64 {
        self.load_pause_percent.load(Ordering::Relaxed)
    }

    /// How long the permit of a bulk call stays in use after the call. While other calls are
    /// served, that is as long as the call ran, so that loads work half of the time.
    fn pause_after_bulk_call(&self, duration_micros: u64, now_micros: u64) -> Duration {
        let for_calls = if is_recent(&self.last_foreground_micros, now_micros) {
            duration_micros.min(MAX_RELEASE_DELAY_MICROS)
        } else {
            0
        };
        let for_disks = duration_micros.saturating_mul(self.disk_pause_percent()) / 100;
        Duration::from_micros(for_calls.max(for_disks.min(MAX_DISK_PAUSE_MICROS)))
    }

    fn release(&self, class: RequestClass, duration_micros: u64) {
        let sample = LoadSample {
            at_micros: self.clock.now().monotonic_micros(),
            worker_busy_micros: self.clock.worker_busy_micros(),
        };
        let dequeued = self.queue(class).lock().release(sample, duration_micros);
        let mut abandoned = notify(dequeued);
        while abandoned > 0 {
            abandoned -= 1;
            let dequeued = self.queue(class).lock().release_unused(sample.at_micros);
            abandoned += notify(dequeued);
        }
    }
}

/// Returns whether the last call of some kind arrived within the foreground window.
fn is_recent(last_micros: &AtomicU64, now_micros: u64) -> bool {
    let last = last_micros.load(Ordering::Relaxed);
    last > 0 && now_micros.saturating_sub(last) < FOREGROUND_WINDOW_MICROS
}

/// Notifies the dequeued calls. Returns how many of the admitted ones had given up.
fn notify(dequeued: DequeuedCalls<AdmissionSender>) -> usize {
    for sender in dequeued.expired {
        let _ = sender.send(AdmissionSignal::Expired);
    }
    dequeued
        .admitted
        .into_iter()
        .filter_map(|sender| sender.send(AdmissionSignal::Admitted).err())
        .count()
}

fn yielding_bulk_limit() -> usize {
    let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
    (threads / WORKERS_PER_BULK_CALL).max(1)
}

/// The error for a call that finds the queue full.
pub fn overloaded_error(class: RequestClass, retry_micros: u64) -> ApiError {
    let message = format!(
        "this gateway is overloaded with {} calls; try again later, or use another gateway",
        class.as_str()
    );
    ApiError::new(ErrorReason::Overloaded, message).retry_after(Duration::from_micros(retry_micros))
}

/// Permission for a call to run until its response is being sent. Dropping it lets other calls run.
pub struct AdmissionPermit {
    controller: Arc<AdmissionController>,
    class: RequestClass,
    admitted_at_micros: u64,
    deadline_micros: u64,
}

impl AdmissionPermit {
    /// Fails if the deadline passed before the call started.
    pub fn check_deadline(&self) -> Result<(), ApiError> {
        let now_micros = self.controller.clock.now().monotonic_micros();
        if now_micros < self.deadline_micros {
            return Ok(());
        }
        let failure = deadline_error();
        self.controller.record_rejection(self.class, failure.reason);
        Err(failure)
    }
}

fn deadline_error() -> ApiError {
    let message = "the deadline passed before the call started; use a longer deadline, or send fewer calls at once";
    ApiError::new(ErrorReason::Deadline, message)
}

impl Drop for AdmissionPermit {
    fn drop(&mut self) {
        let class = self.class;
        let now_micros = self.controller.clock.now().monotonic_micros();
        let duration_micros = now_micros.saturating_sub(self.admitted_at_micros);
        let must_yield =
            class == RequestClass::Bulk && self.controller.must_loads_yield(now_micros);
        let Some(runtime) = Handle::try_current().ok().filter(|_| must_yield) else {
            return self.controller.release(class, duration_micros);
        };
        let controller = Arc::clone(&self.controller);
        let pause = controller.pause_after_bulk_call(duration_micros, now_micros);
        runtime.spawn(async move {
            sleep(pause).await;
            controller.release(class, duration_micros);
        });
    }
}

/// A call that waits in the admission queue.
pub struct QueuedCall {
    controller: Arc<AdmissionController>,
    class: RequestClass,
    ticket: QueueTicket,
    deadline_micros: u64,
    /// `None` once the wait has ended.
    signal: Option<oneshot::Receiver<AdmissionSignal>>,
    timeout: Pin<Box<Sleep>>,
}

impl QueuedCall {
    fn create_permit(&self) -> AdmissionPermit {
        let now_micros = self.controller.clock.now().monotonic_micros();
        self.controller.create_permit(self.class, now_micros, self.deadline_micros)
    }

    /// The error for a call that was not admitted within its time limit.
    fn rejection_error(&self) -> ApiError {
        let failure = if self.controller.clock.now().monotonic_micros() < self.deadline_micros {
            let retry_micros = self.controller.queue(self.class).lock().retry_after_micros();
            overloaded_error(self.class, retry_micros)
        } else {
            deadline_error()
        };
        self.controller.record_rejection(self.class, failure.reason);
        failure
    }
}

impl Future for QueuedCall {
    type Output = Result<AdmissionPermit, ApiError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(receiver) = &mut self.signal else {
            return Poll::Ready(Err(ApiError::internal(
                "a queued call was polled after its wait had ended",
            )));
        };
        let Poll::Ready(signal) = Pin::new(receiver).poll(context) else {
            return self.timeout.as_mut().poll(context).map(|()| Err(self.rejection_error()));
        };
        self.signal = None;
        Poll::Ready(match signal {
            Ok(AdmissionSignal::Admitted) => Ok(self.create_permit()),
            Ok(AdmissionSignal::Expired) => Err(self.rejection_error()),
            Err(_) => Err(ApiError::internal("admission control stopped while a call was waiting")),
        })
    }
}

impl Drop for QueuedCall {
    fn drop(&mut self) {
        let Some(mut receiver) = self.signal.take() else {
            return;
        };
        let was_waiting = self.controller.queue(self.class).lock().cancel(self.ticket);
        // The call may have been admitted just before it was dropped. After `close`, either the
        // signal is received here, or sending it fails and the sender releases the permit.
        receiver.close();
        if !was_waiting && matches!(receiver.try_recv(), Ok(AdmissionSignal::Admitted)) {
            drop(self.create_permit());
        }
    }
}

#[cfg(test)]
mod tests;
