//! Limits the memory of calls: of requests that the gateway is receiving or working on, and of
//! responses that clients have not read yet. A request that does not fit is refused.
//!
//! An HTTP/2 client that opens no flow-control window leaves its responses in this process, one for
//! each of its calls. Their bytes are counted until they are handed to the connection. A large
//! response is handed over in copied slices, so that a stalled connection holds little more than is
//! counted. If there are too many responses, the oldest are dropped.
//!
//! A call keeps its admission permit until its response is handed over, because a process that
//! creates responses faster than it can send them runs too many calls. If a client does not read
//! its response for long, the call returns its permit, since a slow client says nothing about the
//! load of the process.

use super::{AdmissionController, AdmissionPermit};
use crate::error::ApiError;
use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use proto::{environment::Clock, reason::ErrorReason};
use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

/// The highest limit for the memory of all large requests: four of the largest, or very many of usual
/// size.
pub const MAX_PENDING_REQUEST_BYTES: usize = 256 << 20;
/// The first bytes of a request are not counted, since the limit on concurrent calls suffices for
/// small requests.
pub(super) const FREE_BYTES: usize = 64 << 10;
/// When a refused caller should try again.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The requests of a gateway. Clones share the count.
#[derive(Debug, Clone)]
pub struct PendingRequests {
    total: Arc<AtomicUsize>,
    limit: usize,
}

impl Default for PendingRequests {
    fn default() -> Self {
        Self::new(MAX_PENDING_REQUEST_BYTES)
    }
}

/// The memory of one request. It counts until this value is dropped.
#[derive(Debug)]
pub struct PendingRequest {
    total: Arc<AtomicUsize>,
    limit: usize,
    bytes: usize,
}

impl PendingRequests {
    /// Creates the count for requests that may take `limit` bytes together.
    pub fn new(limit: usize) -> Self {
        Self { total: Arc::default(), limit }
    }

    /// Starts to count a request.
    #[must_use]
    pub fn start(&self) -> PendingRequest {
        PendingRequest { total: Arc::clone(&self.total), limit: self.limit, bytes: 0 }
    }

    /// The bytes that count now.
    pub fn bytes(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }
}

impl PendingRequest {
    /// Counts more bytes, or refuses the request if there are too many.
    pub fn add_bytes(&mut self, count: usize) -> Result<(), ApiError> {
        self.set_bytes(self.bytes.saturating_add(count))
    }

    /// Changes the size of the request, or refuses the request if that is too large.
    pub fn set_bytes(&mut self, bytes: usize) -> Result<(), ApiError> {
        let counted_before = self.counted_bytes();
        self.bytes = bytes;
        let counted = self.counted_bytes();
        if counted <= counted_before {
            let released = counted_before - counted;
            self.total.fetch_sub(released, Ordering::Relaxed);
            return Ok(());
        }
        let added = counted - counted_before;
        let total = self.total.fetch_add(added, Ordering::Relaxed) + added;
        if total <= self.limit {
            return Ok(());
        }
        if counted > self.limit {
            let message =
                format!("the request needs more than {} bytes of memory; split it", self.limit);
            return Err(ApiError::new(ErrorReason::TooLarge, message));
        }
        let message = "this gateway has no memory for another large request; try again later, use another gateway, or \
                       split the request";
        Err(ApiError::new(ErrorReason::Overloaded, message).retry_after(RETRY_DELAY))
    }

    fn counted_bytes(&self) -> usize {
        self.bytes.saturating_sub(FREE_BYTES)
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.total.fetch_sub(self.counted_bytes(), Ordering::Relaxed);
    }
}

/// The highest limit for the bytes of responses that are being built or are unread: enough for a few
/// of the largest, or for very many of usual size.
pub const MAX_PENDING_RESPONSE_BYTES: usize = 512 << 20;
/// The minimum time for which an unread response is kept when the limit is reached.
const MIN_RETENTION_MICROS: u64 = 10_000_000;
/// The maximum time for which a call keeps its permit while its response is unread.
const MAX_PERMIT_MICROS: u64 = 100_000;
/// The number of bytes that a connection receives at once.
const SLICE_BYTES: usize = 64 << 10;
/// A response of up to this size may be handed to its connection whole, which saves a copy.
const MAX_WHOLE_BYTES: usize = 256 << 10;
/// How many responses above [`SLICE_BYTES`] all connections together may hold whole.
const MAX_WHOLE_RESPONSES: usize = 256;

/// The size of a response that is not encoded yet. The handler attaches it.
#[derive(Debug, Clone, Copy)]
pub struct ResponseSize(pub usize);

/// The responses that a node builds, for clients and for other nodes, and those that clients have not
/// read yet.
pub struct PendingResponses {
    bytes: AtomicUsize,
    limit: usize,
    clock: Arc<dyn Clock>,
    table: Mutex<PendingResponseTable>,
    /// Each [`WholeResponse`] has a clone, so the reference count is their number plus one.
    whole_responses: Arc<()>,
}

/// The bytes of a response, which count until the connection has sent or dropped all of them.
struct WholeResponse {
    data: Bytes,
    _count: Arc<()>,
}

impl AsRef<[u8]> for WholeResponse {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[derive(Default)]
struct PendingResponseTable {
    /// By number, so the oldest is the first.
    responses: BTreeMap<u64, PendingResponse>,
    last_number: u64,
    /// Responses with lower numbers have returned their permits.
    first_with_permit: u64,
}

struct PendingResponse {
    slot: Arc<ResponseSlot>,
    bytes: usize,
    created_at_micros: u64,
    permit: Option<AdmissionPermit>,
}

/// Holds a response; empty once the response was dropped.
struct ResponseSlot(Mutex<Option<ResponseContent>>);

pub(super) struct ResponseContent {
    body: Body,
    /// The rest of the last frame of `body`, not handed to the connection yet.
    rest: Bytes,
}

impl PendingResponses {
    /// Creates the count for responses that may take `limit` bytes together.
    pub fn new(limit: usize, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            bytes: AtomicUsize::new(0),
            limit,
            clock,
            table: Mutex::default(),
            whole_responses: Arc::default(),
        })
    }

    /// Returns whether another response may be created. Makes space by dropping responses that were
    /// unread for too long.
    pub(crate) fn has_capacity(&self, now_micros: u64) -> bool {
        if self.bytes() < self.limit {
            return true;
        }
        self.drop_old_responses(now_micros);
        self.bytes() < self.limit
    }

    /// The bytes up to which large lookups get memory. The rest keeps small ones from being refused.
    pub(super) const fn lookup_limit(&self) -> usize {
        self.limit - self.limit / 16
    }

    /// Counts bytes of a response that is being built, if they fit. Makes space as
    /// [`Self::has_capacity`] does.
    pub(super) fn reserve(&self, count: usize) -> bool {
        let add = |bytes: usize| Some(bytes + count).filter(|sum| *sum <= self.lookup_limit());
        let try_add = || self.bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        try_add() || {
            self.drop_old_responses(self.clock.now().monotonic_micros());
            try_add()
        }
    }

    /// Stops counting bytes that were reserved.
    pub(super) fn release(&self, count: usize) {
        // Most lookups have none, and all threads share the counter.
        if count > 0 {
            self.bytes.fetch_sub(count, Ordering::Relaxed);
        }
    }

    fn drop_old_responses(&self, now_micros: u64) {
        let mut table = self.table.lock();
        while let Some(oldest) = table.responses.first_entry()
            && now_micros.saturating_sub(oldest.get().created_at_micros) >= MIN_RETENTION_MICROS
        {
            let response = oldest.remove();
            *response.slot.0.lock() = None;
            self.bytes.fetch_sub(response.bytes, Ordering::Relaxed);
        }
    }

    /// Releases the permits of calls whose responses were unread for too long.
    pub(crate) fn release_permits_of_slow_readers(&self, now_micros: u64) {
        let mut table = self.table.lock();
        let first_number = table.first_with_permit;
        let old_responses =
            table.responses.range_mut(first_number..).take_while(|(_, response)| {
                now_micros.saturating_sub(response.created_at_micros) >= MAX_PERMIT_MICROS
            });
        let mut last_number = None;
        let mut permits = Vec::new();
        for (number, response) in old_responses {
            last_number = Some(*number);
            permits.extend(response.permit.take());
        }
        table.first_with_permit = last_number.map_or(first_number, |number| number + 1);
        drop(table);
        // Dropping a permit releases it.
        drop(permits);
    }

    /// Returns the bytes that count now.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    fn insert(
        &self,
        slot: &Arc<ResponseSlot>,
        bytes: usize,
        permit: Option<AdmissionPermit>,
        now_micros: u64,
    ) -> u64 {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let mut table = self.table.lock();
        table.last_number += 1;
        let number = table.last_number;
        let response = PendingResponse {
            slot: Arc::clone(slot),
            bytes,
            created_at_micros: now_micros,
            permit,
        };
        table.responses.insert(number, response);
        number
    }

    fn remove(&self, number: u64) {
        let response = self.table.lock().responses.remove(&number);
        if let Some(response) = response {
            self.bytes.fetch_sub(response.bytes, Ordering::Relaxed);
        }
    }
}

/// The body of a response that is counted until the client has read it.
pub struct TrackedResponseBody {
    controller: Arc<AdmissionController>,
    number: u64,
    slot: Arc<ResponseSlot>,
}

impl TrackedResponseBody {
    /// Counts a response of `bytes` until it is read. It holds the call's permit until then, but
    /// not for long.
    pub fn new(
        controller: &Arc<AdmissionController>,
        bytes: usize,
        permit: Option<AdmissionPermit>,
        body: Body,
    ) -> Self {
        let content = ResponseContent::new(body);
        let slot = Arc::new(ResponseSlot(Mutex::new(Some(content))));
        let number =
            controller.pending_responses().insert(&slot, bytes, permit, controller.now_micros());
        Self { controller: Arc::clone(controller), number, slot }
    }
}

impl Drop for TrackedResponseBody {
    fn drop(&mut self) {
        self.controller.pending_responses().remove(self.number);
    }
}

impl ResponseContent {
    pub(super) const fn new(body: Body) -> Self {
        Self { body, rest: Bytes::new() }
    }

    pub(super) fn is_end(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    /// Returns the next frame for the connection.
    pub(super) fn next(
        &mut self,
        responses: &PendingResponses,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let whole_responses = &responses.whole_responses;
        if self.rest.is_empty() {
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                other => return Poll::Ready(other),
            };
            match frame.into_data() {
                Ok(data) if data.len() <= SLICE_BYTES => {
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                Ok(data)
                    if data.len() <= MAX_WHOLE_BYTES
                        && Arc::strong_count(whole_responses) <= MAX_WHOLE_RESPONSES =>
                {
                    let _count = Arc::clone(whole_responses);
                    let data = Bytes::from_owner(WholeResponse { data, _count });
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                Ok(data) => self.rest = data,
                Err(frame) => return Poll::Ready(Some(Ok(frame))),
            }
        }
        let slice = self.rest.split_to(self.rest.len().min(SLICE_BYTES));
        // The slice itself would keep the whole response in memory, even after it is dropped here.
        Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(&slice)))))
    }
}

impl HttpBody for TrackedResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        match self.slot.0.lock().as_mut() {
            Some(content) => content.next(self.controller.pending_responses(), context),
            None => Poll::Ready(Some(Err(axum::Error::new(
                "the client did not read the response in time, and the gateway dropped it to free memory",
            )))),
        }
    }

    fn is_end_stream(&self) -> bool {
        let slot = self.slot.0.lock();
        slot.as_ref().is_some_and(ResponseContent::is_end)
    }

    fn size_hint(&self) -> SizeHint {
        let slot = self.slot.0.lock();
        let Some(content) = slot.as_ref() else {
            return SizeHint::default();
        };
        let rest = content.rest.len() as u64;
        let body = content.body.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(body.lower() + rest);
        if let Some(upper) = body.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}

#[cfg(test)]
pub(super) mod tests;
