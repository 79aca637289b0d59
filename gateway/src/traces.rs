//! Keeps the timings of sampled calls, until the node exports them as OpenTelemetry spans.
//!
//! A call only hands over the durations that it measures anyway. Keys and values are never kept.

use crate::access::Caller;
use datapath::{
    api_method::ApiMethod, lookup::LookupProfile, trace::TraceContext, write::writer::SlowestShard,
};
use parking_lot::Mutex;
use proto::{environment::Clock, reason::ErrorReason};
use registry::percentage::Percentage;
use std::{
    mem,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::sync::Notify;

/// At about a kilobyte of spans for each call, a batch stays below the limits of collectors.
const MAX_QUEUED_CALLS: usize = 2_048;

/// One finished call.
#[derive(Debug)]
pub struct TracedCall {
    pub method: ApiMethod,
    /// The caller's span, if it has one.
    pub parent: Option<TraceContext>,
    /// Empty if the call failed, because the caller may then have sent any text.
    pub project: String,
    /// In microseconds since 1970.
    pub ended_at_micros: u64,
    /// How long the call waited for admission and for its request, and how long it then ran.
    pub waited: Duration,
    pub elapsed: Duration,
    pub outcome: CallOutcome,
}

#[derive(Debug)]
pub enum CallOutcome {
    Lookup {
        service: String,
        profile: LookupProfile,
    },
    Write {
        accepted: u64,
        rejected: usize,
        replication_time: Duration,
        slowest: Option<SlowestShard>,
    },
    Failed(ErrorReason),
    /// The caller cancelled the call, or closed its connection.
    Abandoned,
}

/// A sampled call that is running. It is queued when it is dropped, so that the slow calls on which
/// callers give up have spans too.
pub(crate) struct OpenCall<'a> {
    traces: &'a CallTraces,
    clock: &'a dyn Clock,
    method: ApiMethod,
    parent: Option<TraceContext>,
    waited: Duration,
    started_micros: u64,
    project: String,
    outcome: CallOutcome,
}

impl OpenCall<'_> {
    pub fn succeed(&mut self, project: &str, outcome: CallOutcome) {
        project.clone_into(&mut self.project);
        self.outcome = outcome;
    }

    pub fn fail(&mut self, reason: ErrorReason) {
        self.outcome = CallOutcome::Failed(reason);
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        let now = self.clock.now();
        self.traces.push(TracedCall {
            method: self.method,
            parent: self.parent,
            project: mem::take(&mut self.project),
            ended_at_micros: now.wall_micros,
            waited: self.waited,
            elapsed: Duration::from_micros(
                now.monotonic_micros().saturating_sub(self.started_micros),
            ),
            outcome: mem::replace(&mut self.outcome, CallOutcome::Abandoned),
        });
    }
}

/// Decides which calls are traced, and queues them.
#[derive(Debug)]
pub struct CallTraces {
    /// The sampled share of the calls that have no `traceparent`.
    share: Percentage,
    calls: AtomicU64,
    queue: Mutex<Vec<TracedCall>>,
    half_full: Notify,
    /// The sampled calls whose spans have not reached the collector.
    pub dropped: AtomicU64,
}

impl CallTraces {
    pub fn new(share: Percentage) -> Self {
        Self {
            share,
            calls: AtomicU64::new(0),
            queue: Mutex::default(),
            half_full: Notify::new(),
            dropped: AtomicU64::new(0),
        }
    }

    /// Returns `None` if the call is not sampled. It is boxed to keep the futures of all other calls small.
    pub(crate) fn open<'a>(
        &'a self,
        clock: &'a dyn Clock,
        method: ApiMethod,
        caller: &Caller,
    ) -> Option<Box<OpenCall<'a>>> {
        let parent = caller.trace();
        if !self.is_sampled(parent) {
            return None;
        }
        let started_micros = clock.now().monotonic_micros();
        let waited = caller.arrived_at.map(|arrival| arrival.age(started_micros));
        Some(Box::new(OpenCall {
            traces: self,
            clock,
            method,
            parent,
            waited: waited.unwrap_or_default(),
            started_micros,
            project: String::new(),
            outcome: CallOutcome::Abandoned,
        }))
    }

    /// A caller that sends a trace has decided itself, so that its traces are complete or absent.
    fn is_sampled(&self, parent: Option<TraceContext>) -> bool {
        match parent {
            Some(parent) => parent.is_sampled(),
            None => self.share.includes(self.calls.fetch_add(1, Ordering::Relaxed)),
        }
    }

    fn push(&self, call: TracedCall) {
        let mut queue = self.queue.lock();
        if queue.len() == MAX_QUEUED_CALLS {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        queue.push(call);
        if queue.len() == MAX_QUEUED_CALLS / 2 {
            self.half_full.notify_one();
        }
    }

    pub async fn wait_until_half_full(&self) {
        self.half_full.notified().await;
    }

    pub fn take(&self) -> Vec<TracedCall> {
        mem::take(&mut *self.queue.lock())
    }
}
