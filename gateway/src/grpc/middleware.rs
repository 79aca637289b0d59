//! What every gRPC call passes on the way to its handler: access control, admission control, and
//! the limits of its request body in time and memory.

use super::{
    GrpcServices,
    lookup::{self, InlineOffer},
    status::parse_timeout,
    to_status,
};
use crate::{
    access::{
        AccessGuard, AuditLogging, AuditNote, AuditOutcome, Caller, Endpoint, RejectedCall,
        find_endpoint,
    },
    body_time_limit::{MIN_TIME_LIMIT, time_limit, timeout_error},
    service::DEFAULT_DEADLINE,
};
use axum::http::{HeaderMap, Request, Response};
use bytes::Bytes;
use datapath::{
    admission::{
        AdmissionController, AdmissionDecision, AdmissionPermit, EndpointLoad, PendingRequest,
        RequestClass, ResponseSize, TrackedResponseBody, overloaded_error,
    },
    error::ApiError,
};
use futures::future::{BoxFuture, Either, Ready, ready};
use http_body::{Body as HttpBody, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use proto::reason::ErrorReason;
use std::{
    collections::VecDeque,
    convert::Infallible,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    task::yield_now,
    time::{Instant, Sleep, sleep},
};
use tonic::{Status, body::Body};
use tower::Service;

/// The maximum number of cached rejections.
const MAX_CACHED_REJECTIONS: usize = 32;

/// Methods whose clients may send messages at any time.
const STREAMING_METHODS: [&str; 3] = [
    "/atoll.v1.FeatureService/WriteStream",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

type CallResult = Result<Response<Body>, Infallible>;
/// A rejection is ready at once, so its future is not boxed.
type CallFuture = Either<Ready<CallResult>, BoxFuture<'static, CallResult>>;

/// The gRPC services behind access control and admission control.
#[derive(Clone)]
pub(super) struct Middleware {
    guard: AccessGuard,
    controller: Arc<AdmissionController>,
    rejections: Arc<RejectionCache>,
    services: GrpcServices,
}

impl Service<Request<Body>> for Middleware {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = CallFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    /// Attaches the [`Caller`] to the request and admits the call, or
    /// rejects it.
    fn call(&mut self, mut request: Request<Body>) -> CallFuture {
        let Some(endpoint) = find_endpoint(request.uri().path()) else {
            // tonic's router would answer with this status too.
            let status = Status::unimplemented(format!(
                "there is no gRPC method {}; if the client is older than the cluster, upgrade the \
                 client",
                request.uri().path()
            ));
            return Either::Left(ready(Ok(status.into_http())));
        };
        let authorization = self.guard.authorize(request.headers(), endpoint);
        match (authorization, endpoint.audit_logging) {
            (Ok(caller), AuditLogging::Skip) => {
                request.extensions_mut().insert(caller);
                self.admit(endpoint, request)
            }
            (Ok(caller), AuditLogging::Record) => {
                let entry = self.guard.begin_audit_entry(*endpoint, caller.clone());
                let extensions = request.extensions_mut();
                extensions.insert(caller);
                extensions.insert(entry.note.clone());
                let response = self.admit(endpoint, request);
                Either::Right(Box::pin(async move {
                    let response = response.await?;
                    entry.finish(read_outcome(response.headers()));
                    Ok(response)
                }))
            }
            (Err(RejectedCall { caller, failure }), logging) => {
                if logging == AuditLogging::Record {
                    let note = AuditNote::default();
                    self.guard.write_audit_log(
                        endpoint,
                        &caller,
                        &note,
                        AuditOutcome::from(&*failure),
                    );
                }
                Either::Left(ready(Ok(error_response(*failure))))
            }
        }
    }
}

impl Middleware {
    pub(super) fn new(
        services: GrpcServices,
        guard: AccessGuard,
        controller: Arc<AdmissionController>,
    ) -> Self {
        Self { guard, controller, rejections: Arc::default(), services }
    }

    /// Starts a call, queues it, or rejects it.
    fn admit(&mut self, endpoint: &Endpoint, mut request: Request<Body>) -> CallFuture {
        let headers = request.headers();
        let Some(class) = RequestClass::for_endpoint(endpoint.load, headers) else {
            let call_timeout = parse_timeout(headers);
            let response = run_after_yield(self.services.route(request));
            let response = if endpoint.load == EndpointLoad::Scan {
                Either::Left(run_scan(Arc::clone(&self.controller), response))
            } else {
                Either::Right(response)
            };
            return Either::Right(match call_timeout {
                None => Box::pin(response),
                Some(call_timeout) => Box::pin(run_with_timeout(call_timeout, response)),
            });
        };
        let call_timeout = parse_timeout(headers).unwrap_or(DEFAULT_DEADLINE);
        let controller = Arc::clone(&self.controller);
        if let Some(caller) = request.extensions_mut().get_mut::<Caller>() {
            caller.arrived_at = Some(controller.now());
        }
        match controller.request_admission(class, call_timeout) {
            AdmissionDecision::Full(retry_micros) => {
                Either::Left(ready(Ok(self.rejections.get_or_create_response(class, retry_micros))))
            }
            AdmissionDecision::Rejected(failure) => {
                Either::Left(ready(Ok(error_response(failure))))
            }
            AdmissionDecision::Admitted(permit) => {
                let offer = request.extensions().get::<InlineOffer>();
                let is_inline = offer.map(InlineOffer::accept).is_some();
                let response = self.services.route(request);
                Either::Right(if is_inline {
                    Box::pin(run_inline(controller, permit, response))
                } else {
                    Box::pin(run_admitted(controller, permit, response))
                })
            }
            AdmissionDecision::Queued(queued_call) => {
                request.extensions_mut().remove::<InlineOffer>();
                let mut services = self.services.clone();
                Either::Right(Box::pin(async move {
                    match queued_call.await {
                        Ok(permit) => {
                            let response = async move { services.route(request).await };
                            run_admitted(controller, permit, response).await
                        }
                        Err(failure) => Ok(error_response(failure)),
                    }
                }))
            }
        }
    }
}

impl GrpcServices {
    /// Passes a call to its handler. All handlers are always ready.
    fn route(&mut self, request: Request<Body>) -> impl Future<Output = CallResult> + use<> {
        match &self.gateway {
            Some(gateway) if request.uri().path() == lookup::PATH => {
                Either::Left(Box::pin(lookup::handle(Arc::clone(gateway), request)))
            }
            Some(_) | None => Either::Right(self.routes.call(request)),
        }
    }
}

/// Yields before it runs a call without admission. The task of a connection starts its calls
/// itself, so without the yield such a call would delay the connection's other calls.
async fn run_after_yield(response: impl Future<Output = CallResult>) -> CallResult {
    yield_now().await;
    response.await
}

/// Ends a call at its deadline, for calls that do not check the deadline themselves.
async fn run_with_timeout(
    timeout: Duration,
    response: impl Future<Output = CallResult>,
) -> CallResult {
    let timeout_response = || {
        let message = "the deadline passed before the call completed; it may still take effect";
        Ok(error_response(ApiError::new(ErrorReason::Deadline, message)))
    };
    tokio::time::timeout(timeout, response).await.unwrap_or_else(|_| timeout_response())
}

async fn run_scan(
    controller: Arc<AdmissionController>,
    response: impl Future<Output = CallResult>,
) -> CallResult {
    let permit = match controller.admit_scan().await {
        Ok(permit) => permit,
        Err(failure) => return Ok(error_response(failure)),
    };
    let track = |pages| Body::new(controller.track_scan(permit, axum::body::Body::new(pages)));
    Ok(response.await?.map(track))
}

async fn run_admitted(
    controller: Arc<AdmissionController>,
    permit: AdmissionPermit,
    response: impl Future<Output = CallResult>,
) -> CallResult {
    match controller.run(&permit, response).await {
        Ok(response) => Ok(track_response(&controller, permit, response?)),
        Err(failure) => Ok(error_response(failure)),
    }
}

async fn run_inline(
    controller: Arc<AdmissionController>,
    permit: AdmissionPermit,
    response: impl Future<Output = CallResult>,
) -> CallResult {
    // The connection first starts its other calls, and then polls this one again without a wake-up.
    futures::pending!();
    match permit.check_deadline() {
        Ok(()) => Ok(track_response(&controller, permit, response.await?)),
        Err(failure) => Ok(error_response(failure)),
    }
}

/// Counts the bytes of a response, if it states them, until its caller has read it.
fn track_response(
    controller: &Arc<AdmissionController>,
    permit: AdmissionPermit,
    response: Response<Body>,
) -> Response<Body> {
    let Some(ResponseSize(bytes)) = response.extensions().get().copied() else {
        return response;
    };
    response.map(|body| {
        let body = axum::body::Body::new(body);
        Body::new(TrackedResponseBody::new(controller, bytes, Some(permit), body))
    })
}

/// Caches the responses to rejected calls. There are few different ones, and an overloaded gateway
/// sends them tens of thousands of times per second. Creating each anew takes a fifth of the work
/// for such a call.
#[derive(Default)]
struct RejectionCache(Mutex<VecDeque<(RequestClass, u64, HeaderMap)>>);

impl RejectionCache {
    fn get_or_create_response(&self, class: RequestClass, retry_micros: u64) -> Response<Body> {
        let mut cached_rejections = self.0.lock();
        let cached = cached_rejections.iter().find(|(cached_class, cached_retry, _)| {
            (*cached_class, *cached_retry) == (class, retry_micros)
        });
        if let Some((_, _, headers)) = cached {
            let mut response = Response::new(Body::default());
            *response.headers_mut() = headers.clone();
            return response;
        }
        let response = error_response(overloaded_error(class, retry_micros));
        if cached_rejections.len() == MAX_CACHED_REJECTIONS {
            cached_rejections.pop_front();
        }
        cached_rejections.push_back((class, retry_micros, response.headers().clone()));
        response
    }
}

fn error_response(failure: ApiError) -> Response<Body> {
    to_status(failure).into_http()
}

/// Reads the outcome from the response headers. A failed gRPC response without a body has its
/// status there.
fn read_outcome(headers: &HeaderMap) -> AuditOutcome {
    use tonic_types::StatusExt as _;
    match Status::from_header_map(headers) {
        Some(status) if status.code() != tonic::Code::Ok => {
            let details = status.get_error_details();
            let reason = details.error_info().map(|info| info.reason.clone());
            AuditOutcome::Refused {
                reason: reason.unwrap_or_else(|| ErrorReason::Internal.as_str().into()),
                message: status.message().into(),
            }
        }
        Some(_) | None => AuditOutcome::Done,
    }
}

/// Adds the limits to the body of a call. Only the time of a method that streams requests is not
/// limited. Each message counts as `pending` while it is received.
pub(super) fn with_limits(path: &str, body: Incoming, pending: PendingRequest) -> Body {
    Body::new(LimitedBody {
        has_time_limit: !STREAMING_METHODS.contains(&path),
        ..LimitedBody::new(body, pending)
    })
}

/// A body that must arrive in time, and for whose messages there must be memory. Otherwise a call
/// whose message never arrives would occupy capacity for as long as its connection exists, and one
/// connection can have many calls.
struct LimitedBody<B> {
    body: B,
    received_bytes: usize,
    message: PartialMessage,
    pending: PendingRequest,
    has_time_limit: bool,
    /// When the body was first waited for, and the timer. Most bodies need none, because they are
    /// complete when they are read.
    timer: Option<(Instant, Pin<Box<Sleep>>)>,
}

/// The message that is being received. In gRPC, a flag and the length precede each message.
#[derive(Default)]
struct PartialMessage {
    header: [u8; 5],
    received_bytes: usize,
}

impl PartialMessage {
    /// Adds received bytes, which can end messages and begin others. Returns how much of the last
    /// one has arrived; 0 if it is complete.
    fn add(&mut self, mut data: &[u8]) -> usize {
        while !data.is_empty() {
            let header_rest = &mut self.header[self.received_bytes.min(5)..];
            let count = if header_rest.is_empty() {
                data.len().min(self.total_bytes() - self.received_bytes)
            } else {
                let count = data.len().min(header_rest.len());
                header_rest[..count].copy_from_slice(&data[..count]);
                count
            };
            data = &data[count..];
            self.received_bytes += count;
            if self.received_bytes >= self.header.len() && self.received_bytes == self.total_bytes()
            {
                self.received_bytes = 0;
            }
        }
        self.received_bytes
    }

    fn total_bytes(&self) -> usize {
        let [_, length @ ..] = self.header;
        self.header.len() + u32::from_be_bytes(length) as usize
    }
}

impl<B> LimitedBody<B> {
    fn new(body: B, pending: PendingRequest) -> Self {
        Self {
            body,
            received_bytes: 0,
            message: PartialMessage::default(),
            pending,
            has_time_limit: true,
            timer: None,
        }
    }

    fn count(&mut self, data: &Bytes) -> Result<(), ApiError> {
        self.received_bytes += data.len();
        let message_bytes = self.message.add(data);
        self.pending.set_bytes(message_bytes)
    }

    /// Returns whether the time limit is exceeded. If not, the task is woken at that time.
    fn poll_is_late(&mut self, context: &mut Context<'_>) -> bool {
        if !self.has_time_limit {
            return false;
        }
        let limit = time_limit(self.received_bytes);
        let (start, timer) = self.timer.get_or_insert_with(|| {
            let sleep_timer = sleep(MIN_TIME_LIMIT);
            (sleep_timer.deadline() - MIN_TIME_LIMIT, Box::pin(sleep_timer))
        });
        let deadline = *start + limit;
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        timer.as_mut().poll(context).is_ready()
    }
}

impl<B> HttpBody for LimitedBody<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match Pin::new(&mut self.body).poll_frame(context) {
            Poll::Ready(frame) => {
                if let Some(Ok(frame)) = &frame
                    && let Some(data) = frame.data_ref()
                    && let Err(failure) = self.count(data)
                {
                    return Poll::Ready(Some(Err(to_status(failure))));
                }
                Poll::Ready(
                    frame.map(|frame| frame.map_err(|error| Status::from_error(error.into()))),
                )
            }
            Poll::Pending if self.poll_is_late(context) => {
                let failure = timeout_error(self.received_bytes);
                Poll::Ready(Some(Err(to_status(failure))))
            }
            Poll::Pending => Poll::Pending,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests;
