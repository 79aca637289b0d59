//! Encodes the messages of calls between nodes that are on no hot path: a version byte, and then
//! the message in the format of the crate `postcard`. These messages are never stored.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use transport::peer::PeerHandlerError;

/// The format has no names of fields. So raise this when any of the messages changes.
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
}

impl From<PeerDecodeError> for PeerHandlerError {
    fn from(error: PeerDecodeError) -> Self {
        Self(error.to_string())
    }
}

pub fn encode(message: &impl Serialize) -> Bytes {
    let encoded = postcard::to_extend(message, vec![VERSION]);
    encoded
        .expect("the collections of messages know their lengths")
        .into()
}

pub fn decode<Message: DeserializeOwned>(bytes: &[u8]) -> Result<Message, PeerDecodeError> {
    let bytes = bytes
        .strip_prefix(&[VERSION])
        .ok_or(PeerDecodeError::UnknownVersion)?;
    let (message, rest) = postcard::take_from_bytes(bytes)?;
    rest.is_empty()
        .then_some(message)
        .ok_or(PeerDecodeError::TrailingBytes)
}

/// Encodes a field of type [`Bytes`], with `#[serde(with = "bytes_field")]`.
pub mod bytes_field {
    use bytes::Bytes;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        <&[u8]>::deserialize(deserializer).map(Bytes::copy_from_slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutations;
    use proto::id::{NodeId, ShardId};
    use std::{collections::BTreeMap, time::Duration};

    type Message = BTreeMap<(ShardId, NodeId), (Option<Duration>, String, Record)>;

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Record(#[serde(with = "bytes_field")] Bytes);

    #[test]
    fn message_survives_a_round_trip_and_damaged_ones_do_not_panic() {
        let value = (
            Some(Duration::MAX),
            "why".into(),
            Record(Bytes::from_static(b"record")),
        );
        let message = Message::from([((ShardId(900), NodeId(u64::MAX)), value)]);
        let bytes = encode(&message);
        assert_eq!(decode(&bytes), Ok(message));
        for length in 0..bytes.len() {
            assert!(decode::<Message>(&bytes[..length]).is_err(), "{length}");
        }
        mutations::check(10_000, &[&bytes], |damaged| {
            drop(decode::<Message>(damaged));
        });
    }

    #[test]
    fn other_version_and_trailing_bytes_are_refused() {
        assert_eq!(
            decode::<u8>(&[VERSION + 1, 7]),
            Err(PeerDecodeError::UnknownVersion)
        );
        assert_eq!(
            decode::<u8>(&[VERSION, 7, 0]),
            Err(PeerDecodeError::TrailingBytes)
        );
    }
}
