//! Records and entries as they are in segments. Each record is [packed](record::pack) by itself, so that one read
//! returns a row.
//!
//! ```text
//! record: packed record | zeros up to its stored length
//! entry:  stored length 4 | crc-32c 4 of that length and the head | head: header and extras | records
//! ```
//! The first checksum of an entry shows whose entry it is and where the next one begins, even if a record is corrupt.

use crate::{
    index_entry::{RecordFlags, RecordLocation, SegmentSlot, stored_length},
    uncommitted::UncommittedRow,
};
use bytes::Bytes;
use proto::{
    codec::{ByteReader, DecodeError},
    entry::{EntryHead, EntryView},
    record::{self, RecordView},
};
use smallvec::SmallVec;

/// The size of an entry's length and first checksum.
pub(crate) const FRAME_BYTES: usize = 8;

/// The indexed records of an entry. Until the entry has a place in a segment, their locations count from its start.
pub(crate) type EntryRows = SmallVec<UncommittedRow, 1>;

/// Appends the stored form of a record to `out`, and returns its size.
pub(crate) fn pack_record(record: &RecordView<'_>, out: &mut Vec<u8>) -> usize {
    let start = out.len();
    record::pack(record, out);
    let length = stored_length(out.len() - start);
    out.resize(start + length, 0);
    length
}

/// Appends the record at the start of `stored` to `out`, without verifying its checksum. Returns it, and its stored
/// size.
pub(crate) fn unpack_unverified<'a>(
    stored: &[u8],
    out: &'a mut Vec<u8>,
) -> Result<(RecordView<'a>, usize), DecodeError> {
    let mut reader = ByteReader::new(stored, "record");
    let start = out.len();
    record::unpack(&mut reader, out)?;
    let packed_bytes = stored.len() - reader.rest().len();
    let length = stored_length(packed_bytes);
    reader.take(length - packed_bytes)?;
    Ok((RecordView::parse(&out[start..])?, length))
}

/// Like [`unpack_unverified`], and verifies the checksum.
pub(crate) fn unpack_record<'a>(
    stored: &[u8],
    out: &'a mut Vec<u8>,
) -> Result<(RecordView<'a>, usize), DecodeError> {
    let (record, length) = unpack_unverified(stored, out)?;
    record.verify()?;
    Ok((record, length))
}

/// Returns the stored form of an entry, and its indexed records.
pub(crate) fn pack_entry(entry: &EntryView<'_>) -> (Vec<u8>, EntryRows) {
    let head = entry.head().bytes();
    let mut out = Vec::with_capacity(FRAME_BYTES + entry.bytes().len() * 9 / 8);
    out.extend([0; FRAME_BYTES]);
    out.extend_from_slice(head);
    let mut rows = EntryRows::with_capacity(entry.record_count());
    for (offset, record) in entry.records() {
        let stored_offset = out.len();
        let length = pack_record(&record, &mut out);
        rows.extend(to_row(&record, offset, stored_offset, length));
    }
    let length = u32::try_from(out.len()).expect("entries have a size limit");
    out[..4].copy_from_slice(&length.to_le_bytes());
    out[4..8].copy_from_slice(&frame_crc(length, head).to_le_bytes());
    (out, rows)
}

fn frame_crc(length: u32, head: &[u8]) -> u32 {
    crc32c::crc32c_append(length, head)
}

fn to_row(
    record: &RecordView<'_>,
    offset: usize,
    stored_offset: usize,
    length: usize,
) -> Option<UncommittedRow> {
    record.kind().is_indexed().then(|| UncommittedRow {
        hash: record.index_hash(),
        is_erasure: record.row_set().is_erasure_list(),
        offset: offset as u32,
        location: RecordLocation::new(
            SegmentSlot(0),
            stored_offset as u64,
            length,
            RecordFlags::from(record),
        ),
    })
}

/// An entry in a segment. Its head is verified, its records are not.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredEntry<'a> {
    pub(crate) head: EntryHead<'a>,
    bytes: &'a [u8],
}

impl<'a> StoredEntry<'a> {
    /// Parses the entry at the start of `bytes`; more bytes may follow.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "entry");
        let length = reader.u32()?;
        let crc = reader.u32()?;
        let head = EntryHead::parse(reader.take((length as usize).saturating_sub(FRAME_BYTES))?)?;
        if frame_crc(length, head.bytes()) != crc {
            return Err(reader.malformed("its checksum differs"));
        }
        Ok(Self { head, bytes: &bytes[..length as usize] })
    }

    /// The stored size, in bytes.
    pub(crate) const fn len(&self) -> usize {
        self.bytes.len()
    }

    /// The stored records.
    pub(crate) fn records(&self) -> &'a [u8] {
        &self.bytes[FRAME_BYTES + self.head.bytes().len()..]
    }

    /// Returns the entry as it was appended, and its indexed records. It verifies all checksums.
    pub(crate) fn unpack(&self) -> Result<(Bytes, EntryRows), DecodeError> {
        let mut entry = Vec::with_capacity(2 * self.len());
        entry.extend_from_slice(self.head.bytes());
        let mut rest = self.records();
        let mut rows = EntryRows::new();
        while !rest.is_empty() {
            let offset = entry.len();
            let (record, length) = unpack_record(rest, &mut entry)?;
            rows.extend(to_row(&record, offset, self.len() - rest.len(), length));
            rest = &rest[length..];
        }
        EntryView::parse(&entry)?.verify_header()?;
        Ok((entry.into(), rows))
    }
}
