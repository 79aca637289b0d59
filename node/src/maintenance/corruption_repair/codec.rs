//! Encodes requests for copies of corrupt rows, and their responses. Records contain a checksum,
//! and the caller knows which records it needs, so the messages need no checksum.
//!
//! ```text
//! request:  version 1 | shard 2 | rows 2 | each: hash 8, position 8
//! response: version 1 | copies 2 | each: index of the row 2, length 4, record
//! ```

use super::ROWS_PER_REQUEST;
use bytes::Bytes;
use proto::{
    codec::{ByteReader, DecodeError},
    id::{Position, ShardId},
    limits::ROW_BYTES,
};

const VERSION: u8 = 1;
/// The limit on the bytes of records in one response. The first record may exceed it. The caller
/// requests omitted rows again.
pub(super) const RESPONSE_BYTES: usize = 4 << 20;

/// Rows of a shard, by hash and position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RepairRequest {
    pub(super) shard: ShardId,
    pub(super) rows: Vec<(u64, Position)>,
}

pub(super) fn encode_request(request: &RepairRequest) -> Bytes {
    let mut out = vec![VERSION];
    out.extend(request.shard.0.to_le_bytes());
    out.extend((request.rows.len() as u16).to_le_bytes());
    for (hash, position) in &request.rows {
        out.extend(hash.to_le_bytes());
        out.extend(position.0.to_le_bytes());
    }
    out.into()
}

pub(super) fn decode_request(bytes: &[u8]) -> Result<RepairRequest, DecodeError> {
    let mut reader = read_version(bytes)?;
    let shard = ShardId(reader.u16()?);
    let count = reader.u16()?;
    if usize::from(count) > ROWS_PER_REQUEST {
        return Err(reader.malformed("it requests too many rows"));
    }
    let row = |_| Ok((reader.u64()?, Position(reader.u64()?)));
    let rows = (0..count).map(row).collect::<Result<_, _>>()?;
    reader.finish()?;
    Ok(RepairRequest { shard, rows })
}

pub(super) fn encode_response(copies: &[(u16, Vec<u8>)]) -> Bytes {
    let mut out = vec![VERSION];
    out.extend((copies.len() as u16).to_le_bytes());
    for (row, copy) in copies {
        out.extend(row.to_le_bytes());
        out.extend((copy.len() as u32).to_le_bytes());
        out.extend(copy);
    }
    out.into()
}

pub(super) fn decode_response(bytes: &[u8]) -> Result<Vec<(u16, Vec<u8>)>, DecodeError> {
    let mut reader = read_version(bytes)?;
    let count = reader.u16()?;
    let mut copies = Vec::new();
    for _ in 0..count {
        let (row, length) = (reader.u16()?, reader.u32()? as usize);
        if length > ROW_BYTES {
            return Err(reader.malformed("a copy is larger than a row"));
        }
        copies.push((row, reader.take(length)?.to_vec()));
    }
    reader.finish()?;
    Ok(copies)
}

fn read_version(bytes: &[u8]) -> Result<ByteReader<'_>, DecodeError> {
    let mut reader = ByteReader::new(bytes, "repair");
    if reader.u8()? == VERSION {
        Ok(reader)
    } else {
        Err(reader.malformed("unknown version"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_survive_a_round_trip_and_truncated_ones_are_refused() {
        let request = RepairRequest {
            shard: ShardId(7),
            rows: vec![(u64::MAX, Position(3)), (0, Position(1 << 40))],
        };
        let bytes = encode_request(&request);
        assert_eq!(decode_request(&bytes), Ok(request));
        for length in 0..bytes.len() {
            assert!(decode_request(&bytes[..length]).is_err(), "{length}");
        }
        let copies = vec![(1, vec![1, 2, 3]), (0, Vec::new())];
        let bytes = encode_response(&copies);
        assert_eq!(decode_response(&bytes), Ok(copies));
        for length in 0..bytes.len() {
            assert!(decode_response(&bytes[..length]).is_err(), "{length}");
        }
    }

    #[test]
    fn request_for_too_many_rows_or_of_a_newer_version_is_refused() {
        let request = RepairRequest {
            shard: ShardId(7),
            rows: vec![(1, Position(1)); ROWS_PER_REQUEST + 1],
        };
        assert!(decode_request(&encode_request(&request)).is_err());
        assert!(decode_request(&[VERSION + 1, 0, 0, 0, 0]).is_err());
    }
}
