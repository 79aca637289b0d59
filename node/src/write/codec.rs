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
//! ```
//!
//! Numbers are little endian. The format is never stored. Decoded cells are slices of the received
//! bytes, so nothing is copied.

mod forwarded;
mod part;
mod response;

pub use forwarded::{decode_forwarded, encode_forwarded};
pub use part::{PartWriteMessage, decode_part, encode_part};
pub use response::{decode_response, encode_response};

const VERSION: u16 = 3;

#[cfg(test)]
mod tests;
