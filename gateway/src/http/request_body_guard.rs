//! Keeps the body of an HTTP/2 request until its response is complete.
//!
//! A handler that refuses a request, for example because it is too large, drops the rest of its
//! body. HTTP/2 then resets the stream at once, and the client sees a broken connection instead of
//! the response, and tries again.

use axum::{
    Router,
    body::{Body, Bytes, HttpBody},
    http::{Request, Response, Version},
};
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tower::ServiceExt as _;

/// Handles a request.
pub async fn call_router(
    router: Router,
    request: Request<Incoming>,
) -> Result<Response<Body>, Infallible> {
    if request.version() != Version::HTTP_2 {
        return router.oneshot(request).await;
    }
    let (head, body) = request.into_parts();
    let request_body = SharedBody(Arc::new(Mutex::new(body)));
    let request = Request::from_parts(head, request_body.clone());
    let response = router.oneshot(request).await?;
    Ok(response.map(|body| Body::new(GuardedResponseBody { body, _request_body: request_body })))
}

/// The body of a request. Clones share it.
#[derive(Clone)]
struct SharedBody(Arc<Mutex<Incoming>>);

impl HttpBody for SharedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        Pin::new(&mut *self.0.lock()).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().size_hint()
    }
}

/// The body of a response, with that of its request.
struct GuardedResponseBody {
    body: Body,
    _request_body: SharedBody,
}

impl HttpBody for GuardedResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
