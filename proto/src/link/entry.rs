//! An entry of a replication stream as other regions receive it.

use super::{
    HEAD_BYTES, KIND_ENTRY, LinkRecordError, LinkRecordHeader, UnsupportedField, begin_record,
    finish_record, malformed,
};
use crate::{
    codec::{DecodeError, align16, array_at},
    entry::{EntryKind, EntryView},
    hlc::Hlc,
    id::{ClusterId, Incarnation, Sequence, StreamId},
    record::RecordView,
    token::StreamPosition,
};
use bytes::Bytes;

/// The offset of the ended incarnations, or of the first row.
const BODY_OFFSET: usize = 64;

/// A decoded entry. All its lengths were checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkEntry {
    head: LinkRecordHeader,
    kind: EntryKind,
    position: StreamPosition,
    hlc: Hlc,
    rows_offset: usize,
    bytes: Bytes,
}

impl LinkEntry {
    /// The cluster that wrote the entry.
    pub const fn cluster(&self) -> ClusterId {
        self.head.cluster
    }

    /// The entry's stream.
    pub const fn stream(&self) -> StreamId {
        self.head.stream
    }

    /// The entry's kind.
    pub const fn kind(&self) -> EntryKind {
        self.kind
    }

    /// The entry's position in the stream.
    pub const fn stream_position(&self) -> StreamPosition {
        self.position
    }

    /// The largest HLC timestamp that its primary had issued when it appended the entry.
    pub const fn hlc(&self) -> Hlc {
        self.hlc
    }

    /// The ended incarnations of a *start*; empty for all other kinds.
    pub fn ended_incarnations(&self) -> &[u8] {
        let length = u32::from_le_bytes(array_at(&self.bytes, 56)) as usize;
        &self.bytes[BODY_OFFSET..BODY_OFFSET + length]
    }

    /// The number of rows.
    pub fn row_count(&self) -> usize {
        row_count(&self.bytes)
    }

    /// The rows as they were written.
    pub fn rows(&self) -> impl Iterator<Item = RecordView<'_>> {
        let mut rest = &self.bytes[self.rows_offset..];
        (0..self.row_count()).map(move |_| {
            let row = RecordView::parse(rest).expect("the rows were checked by decode");
            rest = &rest[row.bytes().len()..];
            row
        })
    }

    /// The record's bytes as received.
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

/// Whether entries of this kind are sent to other regions.
const fn is_shipped(kind: EntryKind) -> bool {
    match kind {
        EntryKind::Rows
        | EntryKind::Reissued
        | EntryKind::Start
        | EntryKind::End
        | EntryKind::Resume
        | EntryKind::Skip => true,
        EntryKind::Remote
        | EntryKind::Merged
        | EntryKind::Truncate
        | EntryKind::Epoch
        | EntryKind::TransportPosition
        | EntryKind::State
        | EntryKind::RecoveryComplete
        | EntryKind::Watermarks => false,
    }
}

/// Encodes the record that ships an entry of a shard's log. `None` if the entry stays in its
/// region.
pub fn encode_entry(cluster: ClusterId, entry: &EntryView<'_>) -> Option<Bytes> {
    let header = entry.header();
    if !is_shipped(header.kind) {
        return None;
    }
    let stream =
        StreamId { origin: header.origin, shard: header.shard, residency: header.residency };
    let ended_incarnations = match header.kind {
        EntryKind::Start => entry.extras(),
        _ => &[],
    };
    let shipped_rows = || entry.records().map(|(_, row)| row).filter(|row| row.kind().is_shipped());
    let rows =
        u16::try_from(shipped_rows().count()).expect("an entry counts its records in 16 bits");
    let mut out = begin_record(&LinkRecordHeader { cluster, stream }, KIND_ENTRY);
    out.extend(header.incarnation.0.to_le_bytes());
    out.extend([header.kind as u8, 0]);
    out.extend(rows.to_le_bytes());
    out.extend(header.sequence.0.to_le_bytes());
    out.extend(header.hlc.0.to_le_bytes());
    out.extend((ended_incarnations.len() as u32).to_le_bytes());
    out.extend([0; 4]);
    out.extend_from_slice(ended_incarnations);
    out.resize(align16(out.len()), 0);
    shipped_rows().for_each(|row| out.extend_from_slice(row.bytes()));
    Some(finish_record(out))
}

pub(super) fn decode(head: LinkRecordHeader, bytes: &Bytes) -> Result<LinkEntry, LinkRecordError> {
    if bytes.len() < BODY_OFFSET {
        return Err(malformed("it ends within its header").into());
    }
    let number = bytes[36];
    let kind = EntryKind::from_number(number)
        .filter(|kind| is_shipped(*kind))
        .ok_or(LinkRecordError::Unsupported { head, what: UnsupportedField::EntryKind, number })?;
    let position = StreamPosition {
        incarnation: Incarnation(u32::from_le_bytes(array_at(bytes, HEAD_BYTES))),
        sequence: Sequence(u64::from_le_bytes(array_at(bytes, 40))),
    };
    if position.sequence == Sequence(0) || position.incarnation == Incarnation(0) {
        return Err(malformed("it has no position in its stream").into());
    }
    let incarnation_bytes = u32::from_le_bytes(array_at(bytes, 56)) as usize;
    let rows_offset = align16(BODY_OFFSET + incarnation_bytes);
    if rows_offset > bytes.len() || (kind != EntryKind::Start && incarnation_bytes > 0) {
        return Err(malformed("the length of its ended incarnations is invalid").into());
    }
    check_rows(bytes, rows_offset)?;
    Ok(LinkEntry {
        head,
        kind,
        position,
        hlc: Hlc(u64::from_le_bytes(array_at(bytes, 48))),
        rows_offset,
        bytes: bytes.clone(),
    })
}

fn row_count(bytes: &[u8]) -> usize {
    usize::from(u16::from_le_bytes(array_at(bytes, 38)))
}

fn check_rows(bytes: &[u8], rows_offset: usize) -> Result<(), DecodeError> {
    let mut offset = rows_offset;
    for _ in 0..row_count(bytes) {
        let row = RecordView::parse(&bytes[offset..])?;
        if !row.kind().is_shipped() {
            return Err(malformed("it has a merged row, which never leaves a region"));
        }
        offset += row.bytes().len();
    }
    if offset == bytes.len() { Ok(()) } else { Err(malformed("its rows do not match its length")) }
}
