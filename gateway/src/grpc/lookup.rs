//! `Lookup` of the gRPC API. The gateway reads the request and writes the response itself: the
//! layers of the generated server take as long as the lookup's own steps.

use super::{middleware::parse_timeout, status::to_status};
use crate::{
    Gateway, access::Caller, admission::ResponseSize, api_method::ApiMethod,
    grpc::server::InlineOffer, keys::count_values, lookup::FRAME_HEADER_BYTES,
};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header::CONTENT_TYPE};
use bytes::{Bytes, BytesMut};
use futures::stream;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use proto::limits::MESSAGE_BYTES;
use std::{convert::Infallible, pin::pin, sync::Arc};
use tokio::task::yield_now;
use tonic::{Status, body::Body};
use wire::{codec, packed};

/// The path of the method.
pub(super) const PATH: &str = "/atoll.v1.FeatureService/Lookup";

/// A lookup with more bytes or more rows takes too long for the task of its connection: other lookups
/// would wait for it while threads are idle.
const MAX_INLINE_BYTES: usize = 16 << 10;
const MAX_INLINE_ROWS: usize = 128;

static GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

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
    let small_request: Option<packed::LookupRequest> = match message.len() <= MAX_INLINE_BYTES {
        true => Some(codec::decode_request(message.clone())?),
        false => None,
    };
    let is_large = small_request.as_ref().is_none_or(has_many_rows);
    let mut answer = pin!(async {
        let request = small_request.map_or_else(|| codec::decode_request(message), Ok)?;
        let _pending = gateway
            .count_request(ApiMethod::Lookup, &request)
            .map_err(to_status)?;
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
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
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
        Some(_) | None => Err(Status::invalid_argument(
            "the call ended before its message was complete",
        )),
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
    Body::new(StreamBody::new(stream::iter(
        frames.map(Ok::<_, Infallible>),
    )))
}
