//! Encodes the request for one replica's record of a row, and the response.
//!
//! ```text
//! request:  version 1 | shard 2 | view 4 | hash 8 | key
//! response: version 1 | kind 1 | row: its record · absent · no replica · unreadable: text
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use proto::{
    codec::{ByteReader, DecodeError},
    id::{ShardId, ViewId},
};

const VERSION: u8 = 1;

/// The row that is requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaRowRequest {
    pub shard: ShardId,
    pub view: ViewId,
    /// The hash of the row in the store's index.
    pub hash: u64,
    pub key: Bytes,
}

/// A replica's record of the row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaRowResponse {
    /// The row's record, as it is stored.
    Row(Bytes),
    /// The replica does not have the row.
    Absent,
    /// The node has no readable replica of the shard.
    NoReplica,
    /// The row cannot be read, for this reason.
    Unreadable(String),
}

/// Encodes a request.
pub fn encode_request(request: &ReplicaRowRequest) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    out.put_u16_le(request.shard.0);
    out.put_u32_le(request.view.0);
    out.put_u64_le(request.hash);
    out.extend_from_slice(&request.key);
    out.freeze()
}

/// Decodes a request.
pub fn decode_request(bytes: &Bytes) -> Result<ReplicaRowRequest, DecodeError> {
    let mut reader = read_version(bytes, "row request")?;
    Ok(ReplicaRowRequest {
        shard: ShardId(reader.u16()?),
        view: ViewId(reader.u32()?),
        hash: reader.u64()?,
        key: Bytes::copy_from_slice(reader.rest()),
    })
}

/// Encodes a response.
pub fn encode_response(response: &ReplicaRowResponse) -> Bytes {
    let (kind, rest): (u8, &[u8]) = match response {
        ReplicaRowResponse::Row(record) => (1, record),
        ReplicaRowResponse::Absent => (2, &[]),
        ReplicaRowResponse::NoReplica => (3, &[]),
        ReplicaRowResponse::Unreadable(reason) => (4, reason.as_bytes()),
    };
    [&[VERSION, kind], rest].concat().into()
}

/// Decodes a response. The record contains its own checksum.
pub fn decode_response(bytes: &Bytes) -> Result<ReplicaRowResponse, DecodeError> {
    let mut reader = read_version(bytes, "row of a replica")?;
    Ok(match reader.u8()? {
        1 => ReplicaRowResponse::Row(Bytes::copy_from_slice(reader.rest())),
        2 => ReplicaRowResponse::Absent,
        3 => ReplicaRowResponse::NoReplica,
        4 => ReplicaRowResponse::Unreadable(String::from_utf8_lossy(reader.rest()).into_owned()),
        _ => return Err(reader.malformed("unknown kind")),
    })
}

fn read_version<'a>(bytes: &'a [u8], format: &'static str) -> Result<ByteReader<'a>, DecodeError> {
    let mut reader = ByteReader::new(bytes, format);
    if reader.u8()? == VERSION {
        Ok(reader)
    } else {
        Err(reader.malformed("unknown version"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutations;

    #[test]
    fn messages_survive_a_round_trip_and_damaged_ones_do_not_panic() {
        let request = ReplicaRowRequest {
            shard: ShardId(900),
            view: ViewId(7),
            hash: u64::MAX,
            key: Bytes::from_static(b"key"),
        };
        let encoded_request = encode_request(&request);
        assert_eq!(decode_request(&encoded_request), Ok(request));
        let responses = [
            ReplicaRowResponse::Row(Bytes::from_static(b"record")),
            ReplicaRowResponse::Absent,
            ReplicaRowResponse::NoReplica,
            ReplicaRowResponse::Unreadable("why".into()),
        ];
        let mut messages = vec![encoded_request];
        for response in responses {
            let bytes = encode_response(&response);
            assert_eq!(decode_response(&bytes), Ok(response));
            messages.push(bytes);
        }
        let retained: Vec<&[u8]> = messages.iter().map(|bytes| &bytes[..]).collect();
        mutations::check(10_000, &retained, |damaged| {
            let damaged = Bytes::copy_from_slice(damaged);
            let _ = decode_request(&damaged);
            drop(decode_response(&damaged));
        });
    }
}
