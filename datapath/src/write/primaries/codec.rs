//! Encodes the parts of a write and their outcomes for other nodes.
//!
//! ```text
//! version and checksum: see `message_header`
//! part:     timeout 8 (µs) | incarnation 4 | epoch 4 | after HLC 8 | project 4 | revision 8 | request 16
//!           | ack 1 | value region 2 | trace 1 (0 no, 1 yes, and then 25 bytes)
//!           | reader 1 (0 no, 1 yes, and then shard 2 | incarnation 4 | epoch 4)
//!           | shard 2 | residency 2 | number 2 | rows 4
//!   row:    write 4 | row 4 | view 4 | schema 2 | hash 8 | event time 8 | key: length 2, bytes
//!           | cells 2 (0xffff deletes the row, 0xfffe restores a record: length 4, bytes; 0xfffd erases it)
//!   cell:   feature 2, ascending | length 4 (0xffffffff is null) | bytes
//! response: kind 1 (0 unknown, 1 written, 2 refused)
//!   written: copies 4 | position 8 | residency 2 | incarnation 4 | sequence 8 | HLC 8 | outcome as stored
//!   refused: reason 2 | retry after 8 (µs, all ones for none) | field: length 2, bytes | message: the same
//! response of another region: count 2, regions that have the part 2 each | response
//! ```
//!
//! Numbers are little endian. The format is never stored. Decoded cells are slices of the received
//! bytes, so nothing is copied.

mod part;
mod response;

pub use part::{PartWriteMessage, decode_part, encode_part};
pub use response::{decode_response, encode_response};

const VERSION: u16 = 4;

use crate::routing::message_header::{begin_message, finish_message, read_message};
use bytes::Bytes;
use proto::{codec::DecodeError, id::RegionId};
use replication::write::WriteOutcome;
use std::collections::BTreeSet;

/// Encodes the response, and the regions that have the part.
pub fn encode_forwarded(response: &WriteOutcome, confirmed_regions: &BTreeSet<RegionId>) -> Bytes {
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
pub fn decode_forwarded(bytes: &[u8]) -> Result<(WriteOutcome, BTreeSet<RegionId>), DecodeError> {
    let mut reader = read_message(bytes, VERSION, "response to a forwarded part of a write")?;
    let count = reader.u16()?;
    let confirmed_regions: Result<BTreeSet<RegionId>, DecodeError> =
        (0..count).map(|_| reader.u16().map(RegionId)).collect();
    Ok((decode_response(reader.rest())?, confirmed_regions?))
}

#[cfg(test)]
mod tests;
