//! Reads HTTP request bodies within limits of size and time.

use crate::body_time_limit::{MIN_TIME_LIMIT, time_limit, timeout_error};
use axum::body::{Body, Bytes, HttpBody};
use datapath::{admission::PendingRequest, error::ApiError};
use http_body_util::BodyExt;
use proto::{limits::MESSAGE_BYTES, reason::ErrorReason};
use std::{pin::pin, time::Duration};
use tokio::time::{sleep, timeout};

/// How long a client has to notice that its body was refused.
const DISCARD_TIME_LIMIT: Duration = Duration::from_secs(2);

/// Reads a complete body, or returns an error if it is too large or too slow, or if the gateway has
/// no memory for it. Its bytes count towards `pending`.
pub async fn read_body(body: &mut Body, pending: &mut PendingRequest) -> Result<Bytes, ApiError> {
    if body.size_hint().lower() > MESSAGE_BYTES as u64 {
        return Err(too_large());
    }
    let mut timer = pin!(sleep(MIN_TIME_LIMIT));
    let start = timer.deadline() - MIN_TIME_LIMIT;
    let mut first = Bytes::new();
    let mut rest = Vec::new();
    let count_bytes = |first: &Bytes, rest: &Vec<u8>| first.len() + rest.len();
    loop {
        let received_bytes = count_bytes(&first, &rest);
        timer.as_mut().reset(start + time_limit(received_bytes));
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            () = timer.as_mut() => return Err(timeout_error(received_bytes)),
        };
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|error| {
            let message = format!("the request body cannot be read: {error}");
            ApiError::new(ErrorReason::InvalidRequest, message)
        })?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        if received_bytes + data.len() > MESSAGE_BYTES {
            return Err(too_large());
        }
        pending.add_bytes(data.len())?;
        // Most bodies arrive in one piece, which is not copied.
        if received_bytes == 0 {
            first = data;
        } else {
            if rest.is_empty() {
                // A buffer that grows would need up to three times the memory of the body.
                let expected = usize::try_from(body.size_hint().lower()).unwrap_or(0);
                rest.reserve_exact(received_bytes + data.len() + expected);
            }
            rest.extend_from_slice(&std::mem::take(&mut first));
            rest.extend_from_slice(&data);
        }
    }
    Ok(if rest.is_empty() { first } else { rest.into() })
}

/// Reads the rest of a refused body for a while. If its HTTP/2 stream were reset at once, some clients,
/// such as curl 7.88, would report that and not the response.
pub async fn discard(mut body: Body) {
    let read_to_end = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = timeout(DISCARD_TIME_LIMIT, read_to_end).await;
}

fn too_large() -> ApiError {
    let message =
        format!("the request body has more than {MESSAGE_BYTES} bytes; split the request");
    ApiError::new(ErrorReason::TooLarge, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use datapath::admission::{MAX_PENDING_REQUEST_BYTES, PendingRequests};
    use futures::stream;
    use std::convert::Infallible;

    /// A body that arrives in pieces with an interval of `seconds`.
    fn slow_body(pieces: usize, bytes: usize, seconds: u64) -> Body {
        let piece = move |remaining: usize| async move {
            let next_remaining = remaining.checked_sub(1)?;
            sleep(Duration::from_secs(seconds)).await;
            Some((Ok::<_, Infallible>(vec![b'x'; bytes]), next_remaining))
        };
        Body::from_stream(stream::unfold(pieces, piece))
    }

    async fn read_body(mut body: Body) -> Result<Bytes, ApiError> {
        super::read_body(&mut body, &mut PendingRequests::default().start()).await
    }

    #[tokio::test(start_paused = true)]
    async fn slow_body_is_rejected_and_large_body_gets_more_time() {
        let error = read_body(slow_body(100, 1, 1)).await.unwrap_err();
        assert_eq!(error.reason, ErrorReason::TooSlow);
        assert!(error.message.contains("bytes in 10 s"), "{error}");
        let large = read_body(slow_body(40, 256 << 10, 1)).await.unwrap();
        assert_eq!(large.len(), 10 << 20);
        assert_eq!(read_body(slow_body(3, 2, 3)).await.unwrap().len(), 6);
    }

    #[tokio::test(start_paused = true)]
    async fn large_body_is_rejected_while_others_fill_the_memory() {
        let requests = PendingRequests::default();
        let mut other = requests.start();
        other.add_bytes(MAX_PENDING_REQUEST_BYTES).unwrap();
        let read = async |pieces| {
            super::read_body(&mut slow_body(pieces, 1 << 10, 0), &mut requests.start()).await
        };
        assert_eq!(read(10).await.unwrap().len(), 10 << 10);
        let error = read(1 << 10).await.unwrap_err();
        assert_eq!(error.reason, ErrorReason::Overloaded);
        drop(other);
        assert_eq!(read(1 << 10).await.unwrap().len(), 1 << 20);
        assert_eq!(requests.bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn too_large_body_is_rejected_before_it_is_complete() {
        let error = read_body(slow_body(80, 1 << 20, 0)).await.unwrap_err();
        assert_eq!(error.reason, ErrorReason::TooLarge);
    }
}
