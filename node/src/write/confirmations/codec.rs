//! Encodes requests for confirmations and their responses.
//!
//! ```text
//! request:  version 1 | streams 4 | each: shard 2, residency 2, incarnation 4, sequence 8
//! response: version 1 | streams 4 | each: regions 2, region 2 each
//! ```

use super::OwnStreamKey;
use bytes::{BufMut, Bytes, BytesMut};
use proto::{
    codec::{ByteReader, DecodeError},
    id::{Incarnation, RegionId, ResidencyId, Sequence, ShardId},
    token::StreamPosition,
};
use std::collections::BTreeSet;

const VERSION: u8 = 1;

/// The entries whose confirmations are requested.
pub type ConfirmationRequest = Vec<(OwnStreamKey, StreamPosition)>;

/// Encodes a request.
pub fn encode_request(request: &ConfirmationRequest) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    out.put_u32_le(request.len() as u32);
    for ((shard, residency), entry) in request {
        out.put_u16_le(shard.0);
        out.put_u16_le(residency.0);
        out.put_u32_le(entry.incarnation.0);
        out.put_u64_le(entry.sequence.0);
    }
    out.freeze()
}

/// Decodes a request.
pub fn decode_request(bytes: &[u8]) -> Result<ConfirmationRequest, DecodeError> {
    let mut reader = read_version(bytes, "confirmation request")?;
    let count = reader.u32()?;
    let mut request = Vec::new();
    for _ in 0..count {
        let stream = (ShardId(reader.u16()?), ResidencyId(reader.u16()?));
        let entry = StreamPosition {
            incarnation: Incarnation(reader.u32()?),
            sequence: Sequence(reader.u64()?),
        };
        request.push((stream, entry));
    }
    reader.finish()?;
    Ok(request)
}

/// Encodes, for each requested entry, the regions that hold it.
pub fn encode_response(regions_by_entry: &[BTreeSet<RegionId>]) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    out.put_u32_le(regions_by_entry.len() as u32);
    for regions in regions_by_entry {
        out.put_u16_le(regions.len() as u16);
        regions.iter().for_each(|region| out.put_u16_le(region.0));
    }
    out.freeze()
}

/// Decodes, for each requested entry, the regions that hold it.
pub fn decode_response(bytes: &[u8]) -> Result<Vec<BTreeSet<RegionId>>, DecodeError> {
    let mut reader = read_version(bytes, "confirmations")?;
    let count = reader.u32()?;
    let mut regions_by_entry = Vec::new();
    for _ in 0..count {
        let count = reader.u16()?;
        let region = |_| Ok(RegionId(reader.u16()?));
        regions_by_entry.push((0..count).map(region).collect::<Result<_, _>>()?);
    }
    reader.finish()?;
    Ok(regions_by_entry)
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
        let entry = StreamPosition {
            incarnation: Incarnation(1),
            sequence: Sequence(u64::MAX),
        };
        let entries = vec![((ShardId(1), ResidencyId(2)), entry); 3];
        let request = encode_request(&entries);
        assert_eq!(decode_request(&request), Ok(entries));
        let regions_by_entry = vec![BTreeSet::from([RegionId(1), RegionId(9)]), BTreeSet::new()];
        let response = encode_response(&regions_by_entry);
        assert_eq!(decode_response(&response), Ok(regions_by_entry));
        for length in 0..request.len() {
            assert!(decode_request(&request[..length]).is_err(), "{length}");
        }
        mutations::check(10_000, &[&request, &response], |damaged| {
            drop(decode_request(damaged));
            drop(decode_response(damaged));
        });
    }
}
