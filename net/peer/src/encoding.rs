//! The encodings of calls between nodes. Their messages are never stored.

use super::frame::PeerHandlerError;
use bytes::Bytes;
use proto::codec::DecodeError;
use serde::{Serialize, de::DeserializeOwned};

/// `postcard` has no names of fields, and nodes of two releases call each other during an upgrade. So a
/// message that changes becomes a new call, which is sent only in a cluster of a newer format.
const VERSION: u8 = 4;

/// Why the message of another node cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerDecodeError {
    #[error(
        "the message of another node has an unknown version; run the same release on all nodes"
    )]
    UnknownVersion,
    #[error("the message of another node is malformed: {0}")]
    Malformed(
        #[from] postcard::DeserializerError<postcard::UnexpectedEnd, std::convert::Infallible>,
    ),
    #[error("the message of another node is malformed: {0}")]
    Json(String),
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

/// How messages of the type `T` travel between nodes.
pub trait Encoding<T> {
    fn encode(message: &T) -> Bytes;
    fn decode(bytes: Bytes) -> Result<T, PeerDecodeError>;
}

/// A version byte and `postcard`. The choice for a new call, unless a measurement shows that its path is hot.
pub struct Postcard;

/// `postcard` without the version byte: for Raft messages, clock readings, snapshot pieces and the
/// frames of links.
pub struct UnversionedPostcard;

/// JSON, for messages with stored metadata, whose optional fields `postcard` cannot express.
pub struct Json;

impl<T: Serialize + DeserializeOwned> Encoding<T> for Postcard {
    fn encode(message: &T) -> Bytes {
        encode_unversioned(&(VERSION, message))
    }

    fn decode(bytes: Bytes) -> Result<T, PeerDecodeError> {
        decode_unversioned(bytes.strip_prefix(&[VERSION]).ok_or(PeerDecodeError::UnknownVersion)?)
    }
}

impl<T: Serialize + DeserializeOwned> Encoding<T> for UnversionedPostcard {
    fn encode(message: &T) -> Bytes {
        encode_unversioned(message)
    }

    fn decode(bytes: Bytes) -> Result<T, PeerDecodeError> {
        decode_unversioned(&bytes)
    }
}

impl<T: Serialize + DeserializeOwned> Encoding<T> for Json {
    fn encode(message: &T) -> Bytes {
        serde_json::to_vec(message).expect("a message is plain data").into()
    }

    fn decode(bytes: Bytes) -> Result<T, PeerDecodeError> {
        serde_json::from_slice(&bytes).map_err(|error| PeerDecodeError::Json(error.to_string()))
    }
}

/// Encodes a message as [`UnversionedPostcard`].
pub fn encode_unversioned(message: &impl Serialize) -> Bytes {
    postcard::to_vec(message).expect("the collections of messages know their lengths").into()
}

pub fn decode_unversioned<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, PeerDecodeError> {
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

    fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, PeerDecodeError> {
        Postcard::decode(Bytes::copy_from_slice(bytes))
    }

    type Message = BTreeMap<(ShardId, NodeId), (Option<Duration>, String, Record)>;

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Record(#[serde(with = "bytes_field")] Bytes);

    #[test]
    fn message_survives_a_round_trip_and_truncated_ones_are_refused() {
        let value = (Some(Duration::MAX), "why".into(), Record(Bytes::from_static(b"record")));
        let message = Message::from([((ShardId(900), NodeId(u64::MAX)), value)]);
        let bytes = Postcard::encode(&message);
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
