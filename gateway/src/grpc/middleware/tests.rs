//! Tests the limits of request bodies, and the timeouts of calls.

use super::*;
use datapath::admission::PendingRequests;
use futures::stream;
use http_body_util::{BodyExt as _, StreamBody};
use tonic_types::StatusExt as _;

/// Reads a body that arrives in pieces with an interval of `seconds`.
async fn read(pieces: usize, bytes: usize, seconds: u64) -> Result<usize, Status> {
    let piece = move |remaining: usize| async move {
        let next_remaining = remaining.checked_sub(1)?;
        sleep(Duration::from_secs(seconds)).await;
        let data = Bytes::from(vec![b'x'; bytes]);
        Some((Ok::<_, Infallible>(Frame::data(data)), next_remaining))
    };
    let slow_pieces = Box::pin(stream::unfold(pieces, piece));
    let pending = PendingRequests::default().start();
    let limited_body = LimitedBody::new(StreamBody::new(slow_pieces), pending);
    limited_body.collect().await.map(|body| body.to_bytes().len())
}

#[tokio::test(start_paused = true)]
async fn slow_body_is_rejected_and_large_body_gets_more_time() {
    let status = read(100, 1, 1).await.unwrap_err();
    let reason = status.get_error_details().error_info().unwrap().reason.clone();
    assert_eq!(reason, "BODY_TIMEOUT");
    assert!(status.message().contains("bytes in 10 s"), "{status}");
    assert_eq!(read(40, 256 << 10, 1).await.unwrap(), 10 << 20);
    assert_eq!(read(3, 2, 3).await.unwrap(), 6);
}

#[test]
fn only_the_incomplete_message_of_a_stream_counts() {
    let message = |length: u8| [&[0, 0, 0, 0, length][..], &vec![7; length.into()]].concat();
    let stream = [message(3), message(0), message(9), message(2)].concat();
    let ends = [0, 8, 13, 27, 34];
    for split in 0..=stream.len() {
        let mut partial = PartialMessage::default();
        let start = ends.iter().rfind(|end| **end <= split).unwrap();
        assert_eq!(partial.add(&stream[..split]), split - start);
        assert_eq!(partial.add(&stream[split..]), 0);
    }
}

#[test]
fn timeouts_are_read_in_every_unit() {
    for (text, expected) in
        [("20m", Some(20_000)), ("3S", Some(3_000_000)), ("7u", Some(7)), ("x", None), ("", None)]
    {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-timeout", text.parse().unwrap());
        assert_eq!(parse_timeout(&headers), expected.map(Duration::from_micros), "{text:?}");
    }
}
