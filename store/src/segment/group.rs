//! A write group: the unit that is appended, written and recovered atomically.
//!
//! ```text
//!  0 magic 4 | version 2 | flags 2 | segment id 8
//! 16 group number 8 | synced through group 8
//! 32 payload length 4 | entries 4 | prefix length 4 | payload crc-32c 4 (flag)
//! 48 zeros 12 | crc-32c 4 of the header before it and the prefix, seeded with the segment id
//! 64 prefix, zeros to a multiple of 16 | payload, zeros to a multiple of 16
//! ```
//! The user of the log chooses the prefix: data that the header's checksum must cover too. The
//! payload contains its own checksums, or the header has one for it if the log is configured that
//! way.

use super::{SegmentId, file::FORMAT_VERSION};
use bytes::Bytes;
use proto::codec::{ByteReader, align16};

/// The size of a group's header, in bytes.
pub const GROUP_HEADER_BYTES: usize = 64;
pub(super) const MAGIC: [u8; 4] = *b"ATGR";
const CRC_OFFSET: usize = 60;
const FLAG_PAYLOAD_CRC: u16 = 1;
/// The largest possible group. A greater length is corrupt and must not be allocated.
pub(super) const GROUP_BYTES_MAX: usize = 64 << 20;

/// The header of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteGroupHeader {
    pub segment: SegmentId,
    /// The number of the group. Numbers are consecutive over all segments of the log and start at
    /// 1.
    pub number: u64,
    /// The last group that was known to be synced when this one was created.
    pub synced_through: u64,
    /// The number of entries in the payload, as the writer counts them.
    pub entry_count: u32,
    pub(super) payload_bytes: u32,
    pub(super) prefix_bytes: u32,
    pub(super) payload_crc: Option<u32>,
}

/// A group that was read. Its header and its prefix are valid.
#[derive(Debug, Clone)]
pub struct WriteGroup {
    pub header: WriteGroupHeader,
    /// The offset of the group in its file.
    pub offset: u64,
    pub(super) bytes: Bytes,
}

impl WriteGroupHeader {
    /// The size of the whole group, in bytes.
    pub fn group_bytes(&self) -> usize {
        self.payload_offset_in_group() + align16(self.payload_bytes as usize)
    }

    /// The offset of the payload in the group.
    pub fn payload_offset_in_group(&self) -> usize {
        GROUP_HEADER_BYTES + align16(self.prefix_bytes as usize)
    }

    /// Reads a header. `bytes` must contain the prefix too. `None` if it is not a valid header of a
    /// group in `segment`.
    pub(super) fn decode(bytes: &[u8], segment: SegmentId) -> Option<Self> {
        let header = Self::decode_unchecked(bytes)?;
        let prefix_end = GROUP_HEADER_BYTES + header.prefix_bytes as usize;
        let prefix = bytes.get(GROUP_HEADER_BYTES..prefix_end)?;
        let crc = header_crc(segment, &bytes[..CRC_OFFSET], prefix);
        (header.segment == segment && bytes[CRC_OFFSET..GROUP_HEADER_BYTES] == crc.to_le_bytes())
            .then_some(header)
    }

    /// Reads the fields without verifying the checksum. The caller learns from them how long the
    /// prefix is.
    pub(super) fn decode_unchecked(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(bytes.get(..GROUP_HEADER_BYTES)?, "group header");
        let magic: [u8; 4] = reader.array().ok()?;
        let version = reader.u16().ok()?;
        let flags = reader.u16().ok()?;
        if magic != MAGIC || version > FORMAT_VERSION {
            return None;
        }
        let segment = SegmentId(reader.u64().ok()?);
        let number = reader.u64().ok()?;
        let synced_through = reader.u64().ok()?;
        let [payload_bytes, entry_count, prefix_bytes, crc] =
            [reader.u32().ok()?, reader.u32().ok()?, reader.u32().ok()?, reader.u32().ok()?];
        let payload_crc = (flags & FLAG_PAYLOAD_CRC != 0).then_some(crc);
        let header = Self {
            segment,
            number,
            synced_through,
            entry_count,
            payload_bytes,
            prefix_bytes,
            payload_crc,
        };
        let is_plausible =
            (payload_bytes as usize).saturating_add(prefix_bytes as usize) <= GROUP_BYTES_MAX;
        is_plausible.then_some(header)
    }

    fn encode(&self, prefix: &[u8]) -> [u8; GROUP_HEADER_BYTES] {
        let mut out = [0; GROUP_HEADER_BYTES];
        let flags = if self.payload_crc.is_some() { FLAG_PAYLOAD_CRC } else { 0 };
        out[..4].copy_from_slice(&MAGIC);
        out[4..6].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        out[6..8].copy_from_slice(&flags.to_le_bytes());
        out[8..16].copy_from_slice(&self.segment.0.to_le_bytes());
        out[16..24].copy_from_slice(&self.number.to_le_bytes());
        out[24..32].copy_from_slice(&self.synced_through.to_le_bytes());
        let words = [
            self.payload_bytes,
            self.entry_count,
            self.prefix_bytes,
            self.payload_crc.unwrap_or(0),
        ];
        for (index, word) in words.into_iter().enumerate() {
            out[32 + index * 4..36 + index * 4].copy_from_slice(&word.to_le_bytes());
        }
        let crc = header_crc(self.segment, &out[..CRC_OFFSET], prefix);
        out[CRC_OFFSET..].copy_from_slice(&crc.to_le_bytes());
        out
    }
}

impl WriteGroup {
    /// The user's data that the header's checksum covers.
    pub fn prefix(&self) -> &[u8] {
        &self.bytes[GROUP_HEADER_BYTES..GROUP_HEADER_BYTES + self.header.prefix_bytes as usize]
    }

    pub fn payload(&self) -> &[u8] {
        let start = self.header.payload_offset_in_group();
        &self.bytes[start..start + self.header.payload_bytes as usize]
    }

    /// The payload as shared bytes, without a copy.
    pub fn payload_bytes(&self) -> Bytes {
        let start = self.header.payload_offset_in_group();
        self.bytes.slice(start..start + self.header.payload_bytes as usize)
    }

    /// The offset of the payload in the file.
    pub fn payload_offset(&self) -> u64 {
        self.offset + self.header.payload_offset_in_group() as u64
    }

    /// The offset of the next group in the file.
    pub fn end(&self) -> u64 {
        self.offset + self.header.group_bytes() as u64
    }

    /// Whether the payload matches the checksum in the header. `true` if the header has none.
    pub fn has_valid_payload(&self) -> bool {
        self.header.payload_crc.is_none_or(|crc| crc == crc32c::crc32c(self.payload()))
    }
}

/// Encodes a group.
pub(super) fn encode(
    segment: SegmentId,
    number: u64,
    synced_through: u64,
    prefix: &[u8],
    payload: &[&[u8]],
    entry_count: u32,
    with_crc: bool,
) -> Vec<u8> {
    let payload_bytes: usize = payload.iter().map(|part| part.len()).sum();
    let crc = || payload.iter().fold(0, |crc, part| crc32c::crc32c_append(crc, part));
    let header = WriteGroupHeader {
        segment,
        number,
        synced_through,
        entry_count,
        payload_bytes: u32::try_from(payload_bytes).expect("groups have a size limit"),
        prefix_bytes: u32::try_from(prefix.len()).expect("groups have a size limit"),
        payload_crc: with_crc.then(crc),
    };
    let mut out = Vec::with_capacity(header.group_bytes());
    out.extend_from_slice(&header.encode(prefix));
    out.extend_from_slice(prefix);
    out.resize(header.payload_offset_in_group(), 0);
    for part in payload {
        out.extend_from_slice(part);
    }
    out.resize(header.group_bytes(), 0);
    out
}

/// The size of a group whose prefix and payload have these sizes, in bytes.
pub(super) fn encoded_bytes(prefix: usize, payload: usize) -> u64 {
    (GROUP_HEADER_BYTES + align16(prefix) + align16(payload)) as u64
}

fn header_crc(segment: SegmentId, header: &[u8], prefix: &[u8]) -> u32 {
    let seed = crc32c::crc32c(&segment.0.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(seed, header), prefix)
}
