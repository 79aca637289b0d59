//! A replicated log entry: its encoded bytes, which pass through unchanged, and its parsed header.

use bytes::Bytes;
use proto::{
    codec::{ByteReader, DecodeError},
    entry::{EntryBuilder, EntryHead, EntryHeader, EntryKind, EntryView},
    id::{LogPosition, Position},
    request::{RequestFingerprint, RowSummary},
};

/// An entry that every replica of the shard stores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    header: EntryHeader,
    bytes: Bytes,
}

impl LogEntry {
    /// Decodes an entry from the network or from disk, and verifies its lengths and checksums.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let view = EntryView::parse(&bytes)?;
        view.verify()?;
        let header = *view.header();
        if header.kind.is_replicated() {
            Ok(Self { header, bytes })
        } else {
            Err(DecodeError {
                format: "entry",
                fault: "entries of its kind are local to one store and are not replicated",
            })
        }
    }

    pub(crate) fn from_builder(header: EntryHeader, builder: EntryBuilder) -> Self {
        let bytes = builder.finish();
        Self { header, bytes }
    }

    pub const fn header(&self) -> &EntryHeader {
        &self.header
    }

    /// The encoded entry, identical on all replicas.
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub const fn log_position(&self) -> LogPosition {
        LogPosition { epoch: self.header.epoch, position: self.header.position }
    }

    /// The log position of the entry before this one.
    pub const fn previous(&self) -> LogPosition {
        LogPosition {
            epoch: self.header.previous_epoch,
            position: Position(self.header.position.0 - 1),
        }
    }

    /// The outcome of the write request that this entry carries out, if it carries out one, and the
    /// fingerprint of its rows.
    pub fn request_outcome(&self) -> Option<(RowSummary, RequestFingerprint)> {
        decode_outcome(&self.header, EntryHead::parse(&self.bytes).ok()?.extras())
    }
}

/// [`LogEntry::request_outcome`] of the entry with this header and these extras.
pub(crate) fn decode_outcome(
    header: &EntryHeader,
    extras: &[u8],
) -> Option<(RowSummary, RequestFingerprint)> {
    if header.kind != EntryKind::Rows {
        return None;
    }
    let mut reader = ByteReader::new(extras, "write outcome");
    let outcome = RowSummary::decode(&mut reader).ok()?;
    Some((outcome, RequestFingerprint::decode(&mut reader).ok()?))
}
