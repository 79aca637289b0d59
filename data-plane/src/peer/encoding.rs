//! Encodes the messages of calls between nodes that are on no hot path: a version byte, and then
//! the message in the format of the crate `postcard`. These messages are never stored.
//!
//! Raft messages, clock readings, snapshot pieces and the frames of links have no version byte. A
//! rolling upgrade needs them, so they must keep working when `VERSION` rises. The version in the
//! hello of their connection covers them instead.

use bytes::Bytes;
use proto::codec::DecodeError;
use serde::{Serialize, de::DeserializeOwned};
use transport::peer::PeerHandlerError;

/// The format has no names of fields. So raise this when a message of [`encode`] changes.
const VERSION: u8 = 4;

/// Why the message of another node cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerDecodeError {
    #[error(
        "the message of another node has an unknown version; run the same release on all nodes"
    )]
    UnknownVersion,
    #[error("the message of another node is malformed: {0}")]
    Malformed(#[from] postcard::Error),
    #[error("the message of another node has bytes after its end")]
    TrailingBytes,
    #[error(transparent)]
    HandWritten(#[from] DecodeError),
}

impl From<PeerDecodeError> for PeerHandlerError {
    fn from(error: PeerDecodeError) -> Self {
        Self(error.to_string())
    }
}

pub fn encode(message: &impl Serialize) -> Bytes {
    encode_unversioned(&(VERSION, message))
}

pub fn decode<Message: DeserializeOwned>(bytes: &[u8]) -> Result<Message, PeerDecodeError> {
    let bytes = bytes.strip_prefix(&[VERSION]).ok_or(PeerDecodeError::UnknownVersion)?;
    decode_unversioned(bytes)
}

/// Encodes a message without the version byte. When the message changes, raise the version of its
/// connection: `WIRE_VERSION` in `transport`, or the one in `direct_transport/protocol.rs`.
pub fn encode_unversioned(message: &impl Serialize) -> Bytes {
    let encoded = postcard::to_extend(message, Vec::new());
    encoded.expect("the collections of messages know their lengths").into()
}

pub fn decode_unversioned<Message: DeserializeOwned>(
    bytes: &[u8],
) -> Result<Message, PeerDecodeError> {
    let (message, rest) = postcard::take_from_bytes(bytes)?;
    rest.is_empty().then_some(message).ok_or(PeerDecodeError::TrailingBytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{
        codec::bytes_field,
        id::{NodeId, ShardId},
    };
    use std::{collections::BTreeMap, time::Duration};

    type Message = BTreeMap<(ShardId, NodeId), (Option<Duration>, String, Record)>;

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Record(#[serde(with = "bytes_field")] Bytes);

    #[test]
    fn message_survives_a_round_trip_and_truncated_ones_are_refused() {
        let value = (Some(Duration::MAX), "why".into(), Record(Bytes::from_static(b"record")));
        let message = Message::from([((ShardId(900), NodeId(u64::MAX)), value)]);
        let bytes = encode(&message);
        assert_eq!(decode(&bytes), Ok(message));
        for length in 0..bytes.len() {
            assert!(decode::<Message>(&bytes[..length]).is_err(), "{length}");
        }
    }

    #[test]
    fn other_version_and_trailing_bytes_are_refused() {
        assert_eq!(decode::<u8>(&[VERSION + 1, 7]), Err(PeerDecodeError::UnknownVersion));
        assert_eq!(decode::<u8>(&[VERSION, 7, 0]), Err(PeerDecodeError::TrailingBytes));
    }
}
