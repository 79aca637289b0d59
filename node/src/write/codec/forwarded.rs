//! Encodes and decodes the response to a part that was forwarded to another region.
//!
//! ```text
//! version and checksum: see `message_header` | count 2, regions that have the part 2 each | response of the primary
//! ```

use super::{VERSION, decode_response, encode_response};
use crate::{
    peer::message_header::{begin_message, finish_message, read_message},
    shard::PartWriteResponse,
};
use bytes::Bytes;
use proto::{codec::DecodeError, id::RegionId};
use std::collections::BTreeSet;

/// Encodes the response, and the regions that have the part.
#[must_use]
pub fn encode_forwarded(
    response: &PartWriteResponse,
    confirmed_regions: &BTreeSet<RegionId>,
) -> Bytes {
    let mut out = begin_message(VERSION, 256);
    let count = u16::try_from(confirmed_regions.len()).expect("there are at most 16 regions");
    out.extend(count.to_le_bytes());
    for region in confirmed_regions {
        out.extend(region.0.to_le_bytes());
    }
    out.extend(encode_response(response));
    finish_message(out)
}

/// Decodes the response, and the regions that have the part.
pub fn decode_forwarded(
    bytes: &[u8],
) -> Result<(PartWriteResponse, BTreeSet<RegionId>), DecodeError> {
    let mut reader = read_message(bytes, VERSION, "response to a forwarded part of a write")?;
    let count = reader.u16()?;
    let confirmed_regions: Result<BTreeSet<RegionId>, DecodeError> =
        (0..count).map(|_| reader.u16().map(RegionId)).collect();
    Ok((decode_response(reader.rest())?, confirmed_regions?))
}
