//! `Lookup` of the gRPC API. The gateway reads the request and writes the response itself: the
//! layers of the generated server take as long as the lookup's own steps.
//!
//! A few small lookups run inline, on the task of their connection: see [`InlineRunner`].

use super::status::{parse_timeout, to_status};
use crate::{Gateway, access::Caller};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header::CONTENT_TYPE};
use bytes::{Bytes, BytesMut};
use datapath::{
    admission::{ResponseSize, StartLimiter},
    api_method::ApiMethod,
    keys::count_values,
    lookup::FRAME_HEADER_BYTES,
};
use futures::{future::BoxFuture, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use parking_lot::Mutex;
use proto::limits::MESSAGE_BYTES;
use std::{
    convert::Infallible,
    mem::take,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker, ready},
};
use tokio::{sync::SemaphorePermit, task::yield_now};
use tonic::{Status, body::Body};
use wire::{codec, packed};

/// The path of the method.
pub(super) const PATH: &str = "/atoll.v1.FeatureService/Lookup";

/// A lookup with more bytes or more rows takes too long for the task of its connection: other lookups
/// would wait for it while threads are idle.
const MAX_INLINE_BYTES: usize = 16 << 10;
const MAX_INLINE_ROWS: usize = 128;

static GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// The number of lookups that a connection answers before it reads again.
pub(super) const MAX_INLINE_LOOKUPS: usize = 8;

/// Answers one call.
pub(super) async fn handle(
    gateway: Arc<Gateway>,
    request: Request<Body>,
) -> Result<Response<Body>, Infallible> {
    let response = lookup(&gateway, request).await;
    Ok(response.unwrap_or_else(Status::into_http))
}

async fn lookup(gateway: &Gateway, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let message = read_message(body).await?;
    let small_request: Option<packed::LookupRequest> = if message.len() <= MAX_INLINE_BYTES {
        Some(codec::decode_request(message.clone())?)
    } else {
        None
    };
    let is_large = small_request.as_ref().is_none_or(has_many_rows);
    let mut answer = pin!(async {
        let request = small_request.map_or_else(|| codec::decode_request(message), Ok)?;
        let _pending = gateway.count_request(ApiMethod::Lookup, &request).map_err(to_status)?;
        let caller = Caller::from_extensions(&head.extensions);
        let timeout = parse_timeout(&head.headers);
        let response = gateway.lookup(&caller, &request, timeout).await;
        response.map_err(to_status)
    });
    let response = if is_large && head.extensions.get::<InlineOffer>().is_some() {
        // The lookup gets a task of its own, and then waits for its turn like any other call.
        yield_now().await;
        gateway.admission().start_limiter().run(&mut answer).await
    } else {
        answer.await
    };
    let frame = response?.into_frame();
    let size = ResponseSize(frame.len());
    let mut response = Response::new(new_body(frame));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response.extensions_mut().insert(size);
    Ok(response)
}

fn has_many_rows(request: &packed::LookupRequest) -> bool {
    let row_count = request.rows.first().map_or(Ok(0), count_values);
    row_count.is_ok_and(|count| count > MAX_INLINE_ROWS)
}

/// Reads the only message of a call. A message that is too large is refused as soon as its length
/// has arrived.
async fn read_message(mut body: Body) -> Result<Bytes, Status> {
    let mut received = BytesMut::new();
    let mut end = None;
    while let Some(frame) = body.frame().await {
        // Anything after the message is ignored.
        if let Ok(data) = frame?.into_data()
            && end.is_none_or(|end| received.len() < end)
        {
            received.extend_from_slice(&data);
            end = read_length(&received)?.map(|length| FRAME_HEADER_BYTES + length);
        }
    }
    match end {
        Some(end) if end <= received.len() => Ok(received.freeze().slice(FRAME_HEADER_BYTES..end)),
        Some(_) | None => {
            Err(Status::invalid_argument("the call ended before its message was complete"))
        }
    }
}

/// Reads the length of a message, if it has arrived.
fn read_length(frame: &[u8]) -> Result<Option<usize>, Status> {
    let Some([flag, length @ ..]) = frame.first_chunk::<FRAME_HEADER_BYTES>() else {
        return Ok(None);
    };
    if *flag != 0 {
        return Err(Status::unimplemented(
            "the message is compressed, and this server accepts only uncompressed messages",
        ));
    }
    let length = u32::from_be_bytes(*length) as usize;
    if length > MESSAGE_BYTES {
        return Err(Status::out_of_range(format!(
            "the message has {length} bytes, and a message may have {MESSAGE_BYTES}; split it"
        )));
    }
    Ok(Some(length))
}

/// The message, followed by the status of a call that succeeded.
fn new_body(frame: Bytes) -> Body {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(&GRPC_STATUS, HeaderValue::from_static("0"));
    let frames = [Frame::data(frame), Frame::trailers(trailers)];
    Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>))))
}

/// The lookups that wait for the connection's own task. Clones share them.
#[derive(Clone, Default)]
pub(super) struct InlineLookups {
    calls: Arc<Mutex<Vec<BoxFuture<'static, ()>>>>,
    offer: InlineOffer,
}

impl InlineLookups {
    /// Returns the offer for the call that starts next, if it may run on the connection's task.
    pub(super) fn offer_for(&self, path: &str) -> Option<InlineOffer> {
        let may_run = path == PATH && self.calls.lock().len() < MAX_INLINE_LOOKUPS;
        may_run.then(|| self.offer.clone())
    }

    /// Starts a call. If it has accepted the offer, it waits for [`InlineRunner::run`]; otherwise
    /// it gets a task of its own. Returns `false` if the call completed at once.
    pub(super) fn start(&self, mut call: BoxFuture<'static, ()>) -> bool {
        let is_inline = self.offer.take_acceptance();
        if !is_pending(&mut call) {
            return false;
        }
        if is_inline {
            self.calls.lock().push(call);
        } else {
            tokio::spawn(call);
        }
        true
    }

    fn is_empty(&self) -> bool {
        self.calls.lock().is_empty()
    }
}

/// Polls a call without a waker. Whoever continues the call polls it again and registers one.
fn is_pending(call: &mut BoxFuture<'static, ()>) -> bool {
    let mut context = Context::from_waker(Waker::noop());
    call.as_mut().poll(&mut context).is_pending()
}

/// Runs the inline lookups of a connection when it is their turn.
pub(super) struct InlineRunner<'a> {
    lookups: &'a InlineLookups,
    limiter: &'a StartLimiter,
    /// Whether the previous poll of the connection's task answered lookups.
    has_just_run: bool,
    next_turn: Option<BoxFuture<'a, Option<SemaphorePermit<'a>>>>,
}

impl<'a> InlineRunner<'a> {
    pub(super) fn new(lookups: &'a InlineLookups, limiter: &'a StartLimiter) -> Self {
        Self { lookups, limiter, has_just_run: false, next_turn: None }
    }

    /// Runs each lookup on this task until it is answered or has to wait. In that case it gets a task
    /// of its own. Returns whether any lookup ran.
    pub(super) fn run(&mut self, context: &mut Context<'_>) -> bool {
        let has_just_run = take(&mut self.has_just_run);
        if self.lookups.is_empty() {
            return false;
        }
        let Poll::Ready(_permit) = self.poll_turn(has_just_run, context) else {
            return false;
        };
        let calls = take(&mut *self.lookups.calls.lock());
        for mut call in calls {
            if is_pending(&mut call) {
                tokio::spawn(call);
            }
        }
        self.has_just_run = true;
        true
    }

    /// Makes the task run again if lookups have arrived since [`Self::run`] answered some.
    pub(super) fn wake_for_next(&self, context: &Context<'_>) {
        if self.has_just_run && !self.lookups.is_empty() {
            context.waker().wake_by_ref();
        }
    }

    /// Waits for a start permit. Unless the gateway is idle, it also waits until the runtime has
    /// polled its sockets, so that other connections are read and their calls admitted or rejected.
    fn poll_turn(
        &mut self,
        has_just_run: bool,
        context: &mut Context<'_>,
    ) -> Poll<Option<SemaphorePermit<'a>>> {
        let permits = self.limiter.permits();
        if !has_just_run
            && self.next_turn.is_none()
            && let Ok(permit) = permits.try_acquire()
        {
            return Poll::Ready(Some(permit));
        }
        let next_turn = self.next_turn.get_or_insert_with(|| {
            Box::pin(async move {
                let permit = permits.acquire().await.ok();
                // A yield ends at the next poll, and the connection's task is polled for many
                // reasons. A separate task is polled again only after the sockets.
                let _ = tokio::spawn(yield_now()).await;
                permit
            })
        });
        let permit = ready!(next_turn.as_mut().poll(context));
        self.next_turn = None;
        Poll::Ready(permit)
    }
}

/// Drops the lookups of a connection that has ended. Each of them refers to the list that contains
/// it, so they would otherwise keep their admission permits forever.
impl Drop for InlineRunner<'_> {
    fn drop(&mut self) {
        let calls = take(&mut *self.lookups.calls.lock());
        drop(calls);
    }
}

/// The offer of a connection to run a call on the connection's task. The call then needs no start
/// permit, because the connection takes one. Only a call that is admitted at once accepts the offer;
/// from any other request it is removed.
#[derive(Clone, Default)]
pub(super) struct InlineOffer(Arc<AtomicBool>);

impl InlineOffer {
    pub(super) fn accept(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns whether the offer was accepted, and resets it for the next call.
    fn take_acceptance(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}
