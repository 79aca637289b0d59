//! Admission control for the gRPC services.

use super::{
    class::RequestClass,
    controller::{AdmissionController, AdmissionDecision, AdmissionPermit, overloaded_error},
    pending_responses::{ResponseSize, TrackedResponseBody},
};
use crate::{
    access::find_endpoint,
    error::ApiError,
    grpc::{parse_timeout, to_status},
    service::DEFAULT_DEADLINE,
};
use axum::http::{HeaderMap, Request, Response};
use futures::future::{BoxFuture, Either, Ready, ready};
use parking_lot::Mutex;
use proto::reason::ErrorReason;
use std::{
    collections::VecDeque,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::task::yield_now;
use tonic::body::Body;
use tower::{Layer, Service, ServiceExt as _};

/// The maximum number of cached rejections.
const MAX_CACHED_REJECTIONS: usize = 32;

/// The offer of a connection to run a call on the connection's task. The call then needs no start
/// permit, because the connection takes one. Only a call that is admitted at once accepts the offer;
/// from any other request it is removed.
#[derive(Clone, Default)]
pub(crate) struct InlineOffer(Arc<AtomicBool>);

impl InlineOffer {
    pub(crate) fn accept(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns whether the offer was accepted, and resets it for the next call.
    pub(crate) fn take_acceptance(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// Adds admission control to a gRPC service.
#[derive(Clone)]
pub(crate) struct AdmissionLayer(pub Arc<AdmissionController>);

impl<S> Layer<S> for AdmissionLayer {
    type Service = AdmissionService<S>;

    fn layer(&self, inner: S) -> AdmissionService<S> {
        AdmissionService {
            controller: Arc::clone(&self.0),
            rejections: Arc::default(),
            inner,
        }
    }
}

/// A gRPC service with admission control.
#[derive(Clone)]
pub(crate) struct AdmissionService<S> {
    controller: Arc<AdmissionController>,
    rejections: Arc<RejectionCache>,
    inner: S,
}

/// Caches the responses to rejected calls. There are few different ones, and an overloaded gateway
/// sends them tens of thousands of times per second. Creating each anew takes a fifth of the work
/// for such a call.
#[derive(Default)]
struct RejectionCache(Mutex<VecDeque<(RequestClass, u64, HeaderMap)>>);

type ServiceResult<E> = Result<Response<Body>, E>;

impl<S> Service<Request<Body>> for AdmissionService<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future =
        Either<Ready<ServiceResult<S::Error>>, BoxFuture<'static, ServiceResult<S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let headers = request.headers();
        let load = find_endpoint(request.uri().path()).map(|endpoint| endpoint.load);
        let Some(class) = load.and_then(|load| RequestClass::for_endpoint(load, headers)) else {
            let call_timeout = parse_timeout(headers);
            let response = run_after_yield(self.inner.call(request));
            return Either::Right(match call_timeout {
                None => Box::pin(response),
                Some(call_timeout) => Box::pin(run_with_timeout(call_timeout, response)),
            });
        };
        let call_timeout = parse_timeout(headers).unwrap_or(DEFAULT_DEADLINE);
        let controller = Arc::clone(&self.controller);
        match controller.request_admission(class, call_timeout) {
            AdmissionDecision::Full(retry_micros) => Either::Left(ready(Ok(self
                .rejections
                .get_or_create_response(class, retry_micros)))),
            AdmissionDecision::Rejected(failure) => {
                Either::Left(ready(Ok(error_response(failure))))
            }
            AdmissionDecision::Admitted(permit) => {
                let offer = request.extensions().get::<InlineOffer>();
                let is_inline = offer.map(InlineOffer::accept).is_some();
                let response = self.inner.call(request);
                Either::Right(if is_inline {
                    Box::pin(run_inline(controller, permit, response))
                } else {
                    Box::pin(run_admitted(controller, permit, response))
                })
            }
            AdmissionDecision::Queued(queued_call) => {
                request.extensions_mut().remove::<InlineOffer>();
                let inner = self.inner.clone();
                Either::Right(Box::pin(async move {
                    match queued_call.await {
                        Ok(permit) => {
                            run_admitted(controller, permit, inner.oneshot(request)).await
                        }
                        Err(failure) => Ok(error_response(failure)),
                    }
                }))
            }
        }
    }
}

/// Yields before it runs a call without admission. The task of a connection starts its calls
/// itself, so without the yield such a call would delay the connection's other calls.
async fn run_after_yield<E>(response: impl Future<Output = ServiceResult<E>>) -> ServiceResult<E> {
    yield_now().await;
    response.await
}

/// Ends a call at its deadline, for calls that do not check the deadline themselves.
async fn run_with_timeout<E>(
    timeout: Duration,
    response: impl Future<Output = ServiceResult<E>>,
) -> ServiceResult<E> {
    let timeout_response = || {
        let message = "the deadline passed before the call completed; it may still take effect";
        Ok(error_response(ApiError::new(
            ErrorReason::Deadline,
            message,
        )))
    };
    tokio::time::timeout(timeout, response)
        .await
        .unwrap_or_else(|_| timeout_response())
}

async fn run_admitted<E>(
    controller: Arc<AdmissionController>,
    permit: AdmissionPermit,
    response: impl Future<Output = ServiceResult<E>>,
) -> ServiceResult<E> {
    match controller.run(&permit, response).await {
        Ok(response) => Ok(track_response(&controller, permit, response?)),
        Err(failure) => Ok(error_response(failure)),
    }
}

async fn run_inline<E>(
    controller: Arc<AdmissionController>,
    permit: AdmissionPermit,
    response: impl Future<Output = ServiceResult<E>>,
) -> ServiceResult<E> {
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
        Body::new(TrackedResponseBody::new(
            controller,
            bytes,
            Some(permit),
            body,
        ))
    })
}

impl RejectionCache {
    fn get_or_create_response(&self, class: RequestClass, retry_micros: u64) -> Response<Body> {
        let mut cached_rejections = self.0.lock();
        let cached = cached_rejections
            .iter()
            .find(|(cached_class, cached_retry, _)| {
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
