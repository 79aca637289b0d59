//! An entry of a shard's log: one atomic record, with the same bytes on every replica.
//!
//! ```text
//! header, 80 bytes
//!    0 crc-32c 4 | length 4 | shard 2 | origin 2 | kind 1 | flags 1 | records 2
//!   16 epoch 4 | previous epoch 4 | position 8
//!   32 incarnation 4 | residency 2 | part 2 | sequence 8
//!   48 HLC 8 | request id 16 | transport position 8
//! extras: length 4, bytes, zeros up to a multiple of 16 (flag)
//! records, each a multiple of 16
//! ```
//!
//! The CRC covers the rest of the header, the extras and the checksums of the records; each
//! record's checksum covers its own bytes. So a region computes a record's checksum only once, and
//! an entry never passes with wrong records. An entry identifies its predecessor by the previous
//! epoch and its own position - 1; a secondary appends it only after that one.

use crate::{
    codec::{DecodeError, align16, array_at},
    hlc::Hlc,
    id::{Epoch, Incarnation, Position, RegionId, ResidencyId, Sequence, ShardId, StreamKey},
    limits::{ENTRY_BYTES, ROWS_PER_ENTRY},
    record::RecordView,
    request::{RequestId, RequestPartNumber},
};
use bytes::Bytes;

/// Bytes of an entry's header.
pub const HEADER_BYTES: usize = 80;
const FLAG_EXTRAS: u8 = 1;

/// What an entry does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// Rows that this region accepted. Extras: the outcome for the request's rows.
    Rows = 1,
    /// Rows of another region, with their stream's incarnation and sequence. Extras: if it was a
    /// *start* there, the ended incarnations; otherwise none.
    Remote = 2,
    /// Rows merged from a snapshot or by repair. They belong to no stream.
    Merged = 3,
    /// Rows of this region that were lost here and recovered from another region. They get new
    /// sequences and keep their versions.
    Reissued = 4,
    /// A log record of one store only: the store discards the shard's entries after a position. The
    /// record has no position itself.
    Truncate = 5,
    /// The first entry of an epoch.
    Epoch = 6,
    /// The first entry of an incarnation. Extras: the ended incarnations.
    Start = 7,
    /// The stream ends, and nothing follows until a *resume*.
    End = 8,
    /// The stream resumes.
    Resume = 9,
    /// The outbox dropped entries, so region links must continue with a snapshot.
    Skip = 10,
    /// A position without rows. For another region's stream: where to continue reading the
    /// transport. For a stream of this region: the log position up to which everything was shipped.
    TransportPosition = 11,
    /// A shard's state at the start of a segment, of one store only. It has no position.
    State = 12,
    /// This region has recovered everything that earlier incarnations of the stream had
    /// acknowledged and other regions still had. Extras: the ended incarnations again, with a flag.
    RecoveryComplete = 13,
    /// The shard's tombstone watermarks. All streams are complete here up to the HLC timestamp in
    /// the field for the transport position; tombstones may be collected up to the timestamp in the
    /// HLC field.
    Watermarks = 14,
}

impl EntryKind {
    /// The kind with a stored number.
    pub const fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Rows,
            2 => Self::Remote,
            3 => Self::Merged,
            4 => Self::Reissued,
            5 => Self::Truncate,
            6 => Self::Epoch,
            7 => Self::Start,
            8 => Self::End,
            9 => Self::Resume,
            10 => Self::Skip,
            11 => Self::TransportPosition,
            12 => Self::State,
            13 => Self::RecoveryComplete,
            14 => Self::Watermarks,
            _ => return None,
        })
    }

    /// Whether the entry has a position in its shard's log and is the same on all replicas.
    pub const fn is_replicated(self) -> bool {
        !matches!(self, Self::Truncate | Self::State)
    }
}

/// An entry's header without checksum, length and counts, which the builder sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryHeader {
    /// The shard whose log holds the entry.
    pub shard: ShardId,
    /// The region that accepted it.
    pub origin: RegionId,
    pub kind: EntryKind,
    /// The epoch of the primary that appended it.
    pub epoch: Epoch,
    /// The epoch of the preceding entry.
    pub previous_epoch: Epoch,
    /// The entry's position in the shard's log in this region.
    pub position: Position,
    /// The stream's incarnation.
    pub incarnation: Incarnation,
    /// The regions that receive the stream.
    pub residency: ResidencyId,
    /// The number of the request's part that the entry contains.
    pub part: RequestPartNumber,
    /// The entry's sequence in its stream; 0 if it belongs to none.
    pub sequence: Sequence,
    /// The largest write time of its rows.
    pub hlc: Hlc,
    /// The request that it carries out, or [`RequestId::NONE`]. In a `Remote` entry, these bytes are
    /// its [`Arrival`].
    pub request: RequestId,
    /// For an entry of another region's stream: the position in the transport after it.
    /// [`EntryKind`] says which kinds use the field for something else.
    pub transport_position: u64,
}

/// When writes of another region arrived in this one. The history needs it to know what lookups here
/// could see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    /// When the origin accepted the first of the writes. The entry's HLC says when it accepted the last.
    pub first_accepted_millis: u64,
    pub arrived_millis: u64,
}

impl Arrival {
    /// The value of [`EntryHeader::request`] that holds it.
    pub fn to_request_field(self) -> RequestId {
        let bits = u128::from(self.arrived_millis) << 64 | u128::from(self.first_accepted_millis);
        RequestId::from_stored(bits.to_le_bytes())
    }
}

impl From<&EntryHeader> for StreamKey {
    fn from(header: &EntryHeader) -> Self {
        Self::new(header.origin, header.residency)
    }
}

impl EntryHeader {
    /// The id of the request that the entry carries out, or [`RequestId::NONE`].
    pub fn request_id(&self) -> RequestId {
        if self.kind == EntryKind::Remote { RequestId::NONE } else { self.request }
    }

    /// `None` unless it is a `Remote` entry that arrived while this region answered lookups.
    pub fn arrival(&self) -> Option<Arrival> {
        let bits = u128::from_le_bytes(*self.request.as_bytes());
        (self.kind == EntryKind::Remote && bits != 0).then_some(Arrival {
            first_accepted_millis: bits as u64,
            arrived_millis: (bits >> 64) as u64,
        })
    }

    fn write(&self, flags: u8, records: u16, length: u32) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        let mut offset = 4;
        let mut put = |bytes: &[u8]| {
            out[offset..offset + bytes.len()].copy_from_slice(bytes);
            offset += bytes.len();
        };
        put(&length.to_le_bytes());
        put(&self.shard.0.to_le_bytes());
        put(&self.origin.0.to_le_bytes());
        put(&[self.kind as u8, flags]);
        put(&records.to_le_bytes());
        put(&self.epoch.0.to_le_bytes());
        put(&self.previous_epoch.0.to_le_bytes());
        put(&self.position.0.to_le_bytes());
        put(&self.incarnation.0.to_le_bytes());
        put(&self.residency.0.to_le_bytes());
        put(&self.part.0.to_le_bytes());
        put(&self.sequence.0.to_le_bytes());
        put(&self.hlc.0.to_le_bytes());
        put(self.request.as_bytes());
        put(&self.transport_position.to_le_bytes());
        out
    }

    fn read(bytes: &[u8], kind: EntryKind) -> Self {
        Self {
            shard: ShardId(u16::from_le_bytes(array_at(bytes, 8))),
            origin: RegionId(u16::from_le_bytes(array_at(bytes, 10))),
            kind,
            epoch: Epoch(u32::from_le_bytes(array_at(bytes, 16))),
            previous_epoch: Epoch(u32::from_le_bytes(array_at(bytes, 20))),
            position: Position(u64::from_le_bytes(array_at(bytes, 24))),
            incarnation: Incarnation(u32::from_le_bytes(array_at(bytes, 32))),
            residency: ResidencyId(u16::from_le_bytes(array_at(bytes, 36))),
            part: RequestPartNumber(u16::from_le_bytes(array_at(bytes, 38))),
            sequence: Sequence(u64::from_le_bytes(array_at(bytes, 40))),
            hlc: Hlc(u64::from_le_bytes(array_at(bytes, 48))),
            request: RequestId::from_stored(array_at(bytes, 56)),
            transport_position: u64::from_le_bytes(array_at(bytes, 72)),
        }
    }
}

/// Builds an entry from its header, extras and records.
#[derive(Debug)]
pub struct EntryBuilder {
    bytes: Vec<u8>,
    flags: u8,
    records: u16,
    header: EntryHeader,
}

impl EntryBuilder {
    /// Starts an entry without extras.
    pub fn new(header: EntryHeader) -> Self {
        Self::with_capacity(header, None, 0)
    }

    /// Starts an entry with extras, whose meaning depends on the kind.
    pub fn with_extras(header: EntryHeader, extras: &[u8]) -> Self {
        Self::with_capacity(header, Some(extras), 0)
    }

    /// Starts an entry with space for exactly `record_bytes` of records. Recent entries stay in
    /// memory, with any space that they do not use.
    ///
    /// # Panics
    /// If the extras exceed an entry's size limit. The code that writes extras bounds them.
    pub fn with_capacity(header: EntryHeader, extras: Option<&[u8]>, record_bytes: usize) -> Self {
        let records_offset =
            extras.map_or(HEADER_BYTES, |extras| align16(HEADER_BYTES + 4 + extras.len()));
        let mut bytes = Vec::with_capacity(records_offset + record_bytes);
        bytes.resize(HEADER_BYTES, 0);
        if let Some(extras) = extras {
            let length = u32::try_from(extras.len()).expect("extras are bounded");
            bytes.extend(length.to_le_bytes());
            bytes.extend_from_slice(extras);
            bytes.resize(records_offset, 0);
        }
        Self { bytes, flags: if extras.is_some() { FLAG_EXTRAS } else { 0 }, records: 0, header }
    }

    /// Whether a record of `length` bytes fits into the entry.
    pub fn has_space_for(&self, length: usize) -> bool {
        self.bytes.len() + length <= ENTRY_BYTES && usize::from(self.records) < ROWS_PER_ENTRY
    }

    /// Adds a sealed record.
    pub fn push(&mut self, record: &[u8]) {
        debug_assert!(
            RecordView::parse(record).is_ok_and(|view| view.bytes().len() == record.len())
        );
        self.bytes.extend_from_slice(record);
        self.records += 1;
    }

    /// Completes the entry and returns its bytes.
    pub fn finish(mut self) -> Bytes {
        let length = u32::try_from(self.bytes.len()).expect("entries are bounded");
        let header = self.header.write(self.flags, self.records, length);
        self.bytes[..HEADER_BYTES].copy_from_slice(&header);
        let crc =
            EntryView::parse(&self.bytes).expect("the builder writes valid entries").compute_crc();
        self.bytes[..4].copy_from_slice(&crc.to_le_bytes());
        self.bytes.into()
    }
}

/// An entry that is read directly from its bytes. All lengths were checked.
#[derive(Debug, Clone, Copy)]
pub struct EntryView<'a> {
    bytes: &'a [u8],
    head: EntryHead<'a>,
}

/// The header and the extras of an entry: all before its records.
#[derive(Debug, Clone, Copy)]
pub struct EntryHead<'a> {
    bytes: &'a [u8],
    header: EntryHeader,
}

const fn malformed(fault: &'static str) -> DecodeError {
    DecodeError { format: "entry", fault }
}

/// The length of the entry at the start of `bytes`, if there can be one.
pub fn length_of(bytes: &[u8]) -> Option<usize> {
    let length = u32::from_le_bytes(*bytes.get(4..)?.first_chunk()?) as usize;
    (length >= HEADER_BYTES && length.is_multiple_of(16) && length <= bytes.len()).then_some(length)
}

impl<'a> EntryHead<'a> {
    /// Parses the head at the start of `bytes`; more bytes may follow.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let extras = bytes.get(HEADER_BYTES..).ok_or(malformed("it ends within its header"))?;
        let kind = EntryKind::from_number(bytes[12]).ok_or(malformed("its kind is unknown"))?;
        let mut length = HEADER_BYTES;
        if bytes[13] & FLAG_EXTRAS != 0 {
            let extras = extras.first_chunk().ok_or(malformed("its extras are truncated"))?;
            length = align16(HEADER_BYTES + 4 + u32::from_le_bytes(*extras) as usize);
        }
        let bytes = bytes.get(..length).ok_or(malformed("its extras are truncated"))?;
        Ok(Self { bytes, header: EntryHeader::read(bytes, kind) })
    }

    pub const fn header(&self) -> &EntryHeader {
        &self.header
    }

    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The number of records.
    pub fn record_count(&self) -> usize {
        usize::from(u16::from_le_bytes(array_at(self.bytes, 14)))
    }

    /// The extras, or an empty slice.
    pub fn extras(&self) -> &'a [u8] {
        if self.bytes.len() == HEADER_BYTES {
            return &[];
        }
        let length = u32::from_le_bytes(array_at(self.bytes, HEADER_BYTES)) as usize;
        &self.bytes[HEADER_BYTES + 4..HEADER_BYTES + 4 + length]
    }
}

impl<'a> EntryView<'a> {
    /// Parses the entry at the start of `bytes`; more bytes may follow.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let length = length_of(bytes).ok_or(malformed("its length is invalid"))?;
        let bytes = &bytes[..length];
        let view = Self { bytes, head: EntryHead::parse(bytes)? };
        view.check_records()?;
        Ok(view)
    }

    fn check_records(&self) -> Result<(), DecodeError> {
        let mut offset = self.head.bytes.len();
        for _ in 0..self.record_count() {
            offset += RecordView::parse(&self.bytes[offset..])?.bytes().len();
        }
        if offset == self.bytes.len() {
            Ok(())
        } else {
            Err(malformed("its records do not match its length"))
        }
    }

    pub const fn header(&self) -> &EntryHeader {
        &self.head.header
    }

    pub const fn head(&self) -> &EntryHead<'a> {
        &self.head
    }

    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The number of records.
    pub fn record_count(&self) -> usize {
        self.head.record_count()
    }

    /// The extras, or an empty slice.
    pub fn extras(&self) -> &'a [u8] {
        self.head.extras()
    }

    /// The records with their offsets in the entry.
    pub fn records(&self) -> impl Iterator<Item = (usize, RecordView<'a>)> + use<'a> {
        let bytes = self.bytes;
        let mut next_offset = self.head.bytes.len();
        std::iter::from_fn(move || {
            if next_offset == bytes.len() {
                return None;
            }
            let record = RecordView::parse(&bytes[next_offset..])
                .expect("the records were checked by parse");
            let offset = next_offset;
            next_offset += record.bytes().len();
            Some((offset, record))
        })
    }

    /// Verifies the entry's checksum and those of all its records.
    pub fn verify(&self) -> Result<(), DecodeError> {
        self.verify_header()?;
        self.records().try_for_each(|(_, record)| record.verify())
    }

    /// Verifies only the entry's own checksum. If it matches, the header, the extras and the
    /// expected checksums of the records are intact, even if the records themselves are corrupt.
    pub fn verify_header(&self) -> Result<(), DecodeError> {
        if self.compute_crc() == u32::from_le_bytes(array_at(self.bytes, 0)) {
            Ok(())
        } else {
            Err(malformed("its checksum differs"))
        }
    }

    fn compute_crc(&self) -> u32 {
        let head = crc32c::crc32c(&self.head.bytes[4..]);
        self.records()
            .fold(head, |crc, (_, record)| crc32c::crc32c_append(crc, &record.bytes()[..4]))
    }
}

#[cfg(test)]
mod tests;
