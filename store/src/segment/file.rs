//! A segment file: its name, its header, and access to its content. Groups are in `group.rs`.

use super::LogOpenError;
use crate::disk::{Disk, DiskFile};
use proto::codec::ByteReader;
use std::{
    fmt, io,
    sync::{Arc, OnceLock},
};

/// The size of a file's header, in bytes. The first group follows it.
pub const FILE_HEADER_BYTES: u64 = 64;
/// The format version of the files and groups that this program writes. It reads this version and
/// earlier ones.
pub const FORMAT_VERSION: u16 = 1;
const MAGIC: [u8; 4] = *b"ATSG";
const CRC_OFFSET: usize = 60;

/// The id of a segment. It is never reused in a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SegmentId(pub u64);

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The kind of a segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub enum SegmentKind {
    /// A part of the log.
    Log = 1,
    /// Written completely before it is published, and only read after that.
    Sealed = 2,
}

/// The header of a segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentHeader {
    pub kind: SegmentKind,
    pub id: SegmentId,
    /// The log segment before this one; 0 for the first one.
    pub previous: SegmentId,
    /// The end of the groups in that segment. The bytes after it were never part of the log.
    pub previous_end: u64,
    /// The number of the first group in a log segment.
    pub first_group: u64,
    /// The last group of the log when the file was created.
    pub created_after_group: u64,
    /// A number that the directory's user set to identify the owner of the file; 0 if none was set
    /// or if the header was corrupt.
    pub owner: u64,
}

impl SegmentHeader {
    /// The header of a base segment. It is not part of the log, so it has no predecessor.
    pub const fn for_base_segment(id: SegmentId, created_after_group: u64, owner: u64) -> Self {
        Self {
            kind: SegmentKind::Sealed,
            id,
            previous: SegmentId(0),
            previous_end: 0,
            first_group: 1,
            created_after_group,
            owner,
        }
    }

    /// The binary form of the header.
    pub fn encode(&self) -> [u8; FILE_HEADER_BYTES as usize] {
        let mut out = [0; FILE_HEADER_BYTES as usize];
        out[..4].copy_from_slice(&MAGIC);
        out[4..6].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        out[6..8].copy_from_slice(&(self.kind as u16).to_le_bytes());
        let numbers = [
            self.id.0,
            self.previous.0,
            self.previous_end,
            self.first_group,
            self.created_after_group,
            self.owner,
        ];
        for (index, number) in numbers.into_iter().enumerate() {
            out[8 + index * 8..16 + index * 8].copy_from_slice(&number.to_le_bytes());
        }
        let crc = crc32c::crc32c(&out[..CRC_OFFSET]);
        out[CRC_OFFSET..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Reads a header. `None` if the bytes are not a valid header; an error if a later version
    /// wrote it.
    pub fn decode(bytes: &[u8], path: &str) -> Result<Option<Self>, LogOpenError> {
        let Some(bytes) = bytes.first_chunk::<{ FILE_HEADER_BYTES as usize }>() else {
            return Ok(None);
        };
        let crc = crc32c::crc32c(&bytes[..CRC_OFFSET]);
        if bytes[..4] != MAGIC || bytes[CRC_OFFSET..] != crc.to_le_bytes() {
            return Ok(None);
        }
        let found = u16::from_le_bytes([bytes[4], bytes[5]]);
        if found > FORMAT_VERSION {
            return Err(LogOpenError::NewerFormat {
                path: path.to_owned(),
                found,
                known: FORMAT_VERSION,
            });
        }
        Ok(Self::decode_fields(&bytes[6..]))
    }

    fn decode_fields(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(bytes, "segment header");
        let kind = match reader.u16().ok()? {
            1 => SegmentKind::Log,
            2 => SegmentKind::Sealed,
            _ => return None,
        };
        Some(Self {
            kind,
            id: SegmentId(reader.u64().ok()?),
            previous: SegmentId(reader.u64().ok()?),
            previous_end: reader.u64().ok()?,
            first_group: reader.u64().ok()?,
            created_after_group: reader.u64().ok()?,
            owner: reader.u64().ok()?,
        })
    }
}

/// A segment file. Its groups lie between its header and an end that the file does not store
/// itself.
pub struct Segment {
    pub id: SegmentId,
    pub header: SegmentHeader,
    path: String,
    size_bytes: u64,
    file: OnceLock<Arc<dyn DiskFile>>,
}

impl fmt::Debug for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Segment({})", self.path)
    }
}

impl Segment {
    /// A new segment whose file does not exist yet. [`Self::set_file`] adds the file.
    pub(super) fn new_unwritten(header: SegmentHeader, path: String, size_bytes: u64) -> Self {
        Self { id: header.id, header, path, size_bytes, file: OnceLock::new() }
    }

    pub(crate) fn with_file(
        header: SegmentHeader,
        path: String,
        size_bytes: u64,
        file: Arc<dyn DiskFile>,
    ) -> Self {
        Self { id: header.id, header, path, size_bytes, file: OnceLock::from(file) }
    }

    /// Opens a completely written file. `None` if its header is not valid.
    pub fn open(disk: &dyn Disk, path: String) -> Result<Option<Self>, LogOpenError> {
        let file = disk.open(&path);
        Self::from_file(path, file.map_err(LogOpenError::with_context("opening a segment"))?)
    }

    /// As [`Self::open`], for a file that is already open.
    pub(super) fn from_file(
        path: String,
        file: Arc<dyn DiskFile>,
    ) -> Result<Option<Self>, LogOpenError> {
        let with_context = LogOpenError::with_context;
        let size_bytes = file.size_bytes().map_err(with_context("measuring a segment"))?;
        let mut bytes = [0; FILE_HEADER_BYTES as usize];
        if size_bytes < FILE_HEADER_BYTES {
            return Ok(None);
        }
        file.read_at(0, &mut bytes).map_err(with_context("reading a segment's header"))?;
        let header = SegmentHeader::decode(&bytes, &path)?;
        Ok(header.map(|header| Self::with_file(header, path, size_bytes, file)))
    }

    pub(super) fn set_file(&self, file: Arc<dyn DiskFile>) {
        self.file.set(file).ok().expect("a segment gets its file once");
    }

    /// Writes the header again after corruption destroyed it. The header is durable on return.
    pub fn restore_header(&self) -> io::Result<()> {
        let file = self.file()?;
        file.write_at(0, &self.header.encode())?;
        file.sync()
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// The file. It exists once the writer has started the segment.
    pub fn file(&self) -> io::Result<&Arc<dyn DiskFile>> {
        self.file.get().ok_or_else(|| io::Error::other("the segment has not been written yet"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_survives_a_round_trip_and_any_flipped_bit_is_detected() {
        let header = SegmentHeader {
            kind: SegmentKind::Log,
            id: SegmentId(7),
            previous: SegmentId(6),
            previous_end: 4096,
            first_group: 99,
            created_after_group: 98,
            owner: 5,
        };
        let bytes = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes, "x").unwrap(), Some(header));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHeader::decode(&flipped, "x").unwrap(), None, "bit {bit}");
        }
    }

    #[test]
    fn newer_format_version_is_refused_with_a_clear_error() {
        let header = SegmentHeader {
            kind: SegmentKind::Log,
            id: SegmentId(1),
            previous: SegmentId(0),
            previous_end: 0,
            first_group: 1,
            created_after_group: 0,
            owner: 0,
        };
        let mut bytes = header.encode();
        bytes[4] = 2;
        let crc = crc32c::crc32c(&bytes[..60]);
        bytes[60..].copy_from_slice(&crc.to_le_bytes());
        let error = SegmentHeader::decode(&bytes, "store/1.log").unwrap_err().to_string();
        assert_eq!(
            error,
            "store/1.log has format version 2, this program reads up to 1; start the newer version"
        );
    }
}
