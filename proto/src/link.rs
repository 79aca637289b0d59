//! Records between regions. A record is one entry of a replication stream, or one heartbeat of a
//! node.
//!
//! ```text
//! head, 32 bytes, the same in every version
//!    0 crc-32c 4 | length 4 | version 1 | kind 1 | origin 2 | cluster 16 | shard 2 | residency 2
//! entry
//!   32 incarnation 4 | entry kind 1 | spare 1 | rows 2 | sequence 8 | HLC 8 | incarnations length 4 | spare 4
//!   64 the ended incarnations of a *start*, zeros up to a multiple of 16
//!      rows: sealed records, each a multiple of 16
//! heartbeat: see `heartbeat`
//! ```
//!
//! The CRC covers everything after itself. If it matches, a reader that does not support the
//! record's version or kind still finds the stream in the header, and blocks it. If the CRC
//! differs, not even the stream is certain.
//!
//! A record contains only what the client wrote. It has no merged row, outcome, epoch or request
//! id.

mod entry;
mod heartbeat;

pub use entry::{LinkEntry, encode_entry};
pub use heartbeat::{DurabilityReport, Heartbeat, HeartbeatClosedTimestamp, NodeClockEcho};

use crate::{
    codec::{DecodeError, array_at},
    id::{ClusterId, RegionId, ResidencyId, ShardId, StreamId},
    limits::LINK_RECORD_BYTES,
};
use bytes::Bytes;

/// The size of a record's header in bytes.
pub const HEAD_BYTES: usize = 32;
/// The version that this release writes.
pub const VERSION: u8 = 1;
const KIND_ENTRY: u8 = 1;
const KIND_HEARTBEAT: u8 = 2;
const FORMAT: &str = "link record";

/// The header of every record, the same in all versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkRecordHeader {
    /// The cluster that wrote the record. Readers refuse records of another cluster in the same
    /// topic.
    pub cluster: ClusterId,
    /// The stream. A heartbeat belongs to no shard and has [`LinkRecordHeader::NO_SHARD`].
    pub stream: StreamId,
}

impl LinkRecordHeader {
    /// The shard in the header of a record that concerns many shards.
    pub const NO_SHARD: ShardId = ShardId(u16::MAX);
    /// The residency in the header of a record that concerns many residencies.
    pub const NO_RESIDENCY: ResidencyId = ResidencyId(u16::MAX);
}

/// A decoded record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkRecord {
    /// An entry of a replication stream.
    Entry(LinkEntry),
    /// The heartbeat that a node sends four times a second.
    Heartbeat(Heartbeat),
}

/// Why a record cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LinkRecordError {
    /// The record is corrupt; even its stream is uncertain.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// The record is intact, but a later release wrote it.
    #[error(
        "a record of shard {shard} from region {origin} has {what} {number}, which this node does not support; update this node",
        shard = head.stream.shard, origin = head.stream.origin
    )]
    Unsupported {
        /// The record's header. Its stream is blocked.
        head: LinkRecordHeader,
        /// The unsupported field.
        what: UnsupportedField,
        /// The field's value.
        number: u8,
    },
}

/// A field that may have a new value in a later release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsupportedField {
    /// The layout of the record.
    Version,
    /// The kind of record: neither entry nor heartbeat.
    Kind,
    /// The kind of entry.
    EntryKind,
}

impl std::fmt::Display for UnsupportedField {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Version => "version",
            Self::Kind => "kind",
            Self::EntryKind => "entry kind",
        })
    }
}

const fn malformed(fault: &'static str) -> DecodeError {
    DecodeError { format: FORMAT, fault }
}

/// Decodes a record received over a region link, and verifies its checksum. Rows are not copied.
pub fn decode(bytes: &Bytes) -> Result<LinkRecord, LinkRecordError> {
    let head = read_head(bytes)?;
    let unknown = |field, number| LinkRecordError::Unsupported { head, what: field, number };
    let version = bytes[8];
    let kind = bytes[9];
    if version != VERSION {
        return Err(unknown(UnsupportedField::Version, version));
    }
    match kind {
        KIND_ENTRY => entry::decode(head, bytes).map(LinkRecord::Entry),
        KIND_HEARTBEAT => Ok(LinkRecord::Heartbeat(heartbeat::decode(head, bytes)?)),
        _ => Err(unknown(UnsupportedField::Kind, kind)),
    }
}

fn read_head(bytes: &[u8]) -> Result<LinkRecordHeader, DecodeError> {
    if !(HEAD_BYTES..=LINK_RECORD_BYTES).contains(&bytes.len()) {
        return Err(malformed("its length is invalid"));
    }
    if u32::from_le_bytes(array_at(bytes, 4)) as usize != bytes.len() {
        return Err(malformed("its length does not match its header"));
    }
    if u32::from_le_bytes(array_at(bytes, 0)) != crc32c::crc32c(&bytes[4..]) {
        return Err(malformed("its checksum differs"));
    }
    Ok(LinkRecordHeader {
        cluster: ClusterId(u128::from_le_bytes(array_at(bytes, 12))),
        stream: StreamId {
            origin: RegionId(u16::from_le_bytes(array_at(bytes, 10))),
            shard: ShardId(u16::from_le_bytes(array_at(bytes, 28))),
            residency: ResidencyId(u16::from_le_bytes(array_at(bytes, 30))),
        },
    })
}

/// Starts a record with its header. [`finish_record`] fills in the length and the checksum.
fn begin_record(head: &LinkRecordHeader, kind: u8) -> Vec<u8> {
    let mut out = vec![0; 8];
    out.extend([VERSION, kind]);
    out.extend(head.stream.origin.0.to_le_bytes());
    out.extend(head.cluster.0.to_le_bytes());
    out.extend(head.stream.shard.0.to_le_bytes());
    out.extend(head.stream.residency.0.to_le_bytes());
    out
}

fn finish_record(mut out: Vec<u8>) -> Bytes {
    let length = u32::try_from(out.len()).expect("records are bounded");
    out[4..8].copy_from_slice(&length.to_le_bytes());
    let crc = crc32c::crc32c(&out[4..]);
    out[..4].copy_from_slice(&crc.to_le_bytes());
    out.into()
}

#[cfg(test)]
mod tests;
