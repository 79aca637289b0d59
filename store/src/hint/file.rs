//! Hint files on disk. They are written under a temporary name and renamed; their sections are read
//! one by one.

use super::{
    HintEntry, HintPart, HintRow, HintShardSection, HintTruncation, SegmentSummary,
    codec::{self, EncodedHint, HEADER_BYTES},
    rows,
};
use crate::{
    disk::{Disk, DiskFile},
    index_entry::SegmentSlot,
    segment::{SegmentDirectory, SegmentId},
};
use proto::{codec::DecodeError, id::ShardId};
use std::{io, sync::Arc};

/// The listing of a hint file, and the open file for reading the sections.
pub(crate) struct HintFile {
    pub(crate) summary: SegmentSummary,
    /// Sorted by shard.
    pub(crate) sections: Vec<HintShardSection>,
    pub(crate) truncations: Vec<HintTruncation>,
    file: Arc<dyn DiskFile>,
    bytes: u64,
}

/// The path of a segment's hint file.
pub(crate) fn hint_path(directory: &SegmentDirectory, segment: SegmentId) -> String {
    directory.path(segment, "hint")
}

impl EncodedHint {
    /// Writes the file. Its name is durable after the directory is synced.
    pub(crate) fn write(&self, directory: &SegmentDirectory, segment: SegmentId) -> io::Result<()> {
        let temporary_path = directory.path(segment, "hint-new");
        let disk = directory.disk();
        if let Err(error) = disk.delete(&temporary_path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }
        let file = disk.create(&temporary_path, 0)?;
        file.write_at(0, &self.bytes)?;
        file.sync()?;
        disk.rename(&temporary_path, &hint_path(directory, segment))
    }
}

impl HintFile {
    /// Opens the hint file at `path`. `None` if it is corrupt: the caller then rebuilds it from the
    /// segment.
    pub(crate) fn open(disk: &dyn Disk, path: &str) -> io::Result<Option<Self>> {
        match Self::from_file(disk.open(path)?) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
            read => read.map(Some),
        }
    }

    /// Reads the listing of an open file. The error is `InvalidData` if it is corrupt.
    pub(crate) fn from_file(file: Arc<dyn DiskFile>) -> io::Result<Self> {
        let invalid = |fault| {
            let format = "hint file";
            invalid_data(DecodeError { format, fault })
        };
        let size = file.size_bytes()?;
        let mut bytes = vec![0; HEADER_BYTES];
        if size < HEADER_BYTES as u64 {
            return Err(invalid("it ends within its header"));
        }
        file.read_at(0, &mut bytes)?;
        let head = codec::decode_head(&bytes).map_err(invalid_data)?;
        let end = HEADER_BYTES + head.listing_bytes();
        if head.total_bytes as u64 != size || end as u64 > size {
            return Err(invalid("its length differs from the one in its header"));
        }
        bytes.resize(end, 0);
        file.read_at(HEADER_BYTES as u64, &mut bytes[HEADER_BYTES..])?;
        if codec::head_crc(&bytes) != head.crc {
            return Err(invalid("the checksum of its listing differs"));
        }
        let (sections, truncations) =
            codec::decode_listing(&head, &bytes[HEADER_BYTES..]).map_err(invalid_data)?;
        Ok(Self { summary: head.summary, sections, truncations, file, bytes: size })
    }

    /// The section of `shard`, if the segment contains data of it.
    pub(crate) fn section(&self, shard: ShardId) -> Option<&HintShardSection> {
        let found = self.sections.binary_search_by_key(&shard, |section| section.shard);
        found.ok().map(|index| &self.sections[index])
    }

    /// The committed entries of a shard, sorted by position.
    pub(crate) fn entries(&self, shard: ShardId) -> io::Result<Vec<HintEntry>> {
        let Some(section) = self.section(shard) else {
            return Ok(Vec::new());
        };
        codec::decode_entries(&self.read(section.entries)?).map_err(invalid_data)
    }

    /// The rows of a shard. Their locations refer to `slot`. The error is `InvalidData` if they are corrupt.
    pub(crate) fn rows(&self, shard: ShardId, slot: SegmentSlot) -> io::Result<Vec<HintRow>> {
        let Some(section) = self.section(shard) else {
            return Ok(Vec::new());
        };
        rows::decode(&self.read(section.rows)?, shard, slot).map_err(invalid_data)
    }

    /// The number of rows of all shards.
    pub(crate) fn row_count(&self) -> u64 {
        self.sections.iter().map(|section| u64::from(section.row_count)).sum()
    }

    /// Whether the entries of all shards match their checksums.
    pub(crate) fn has_valid_entries(&self) -> io::Result<bool> {
        match self.sections.iter().try_for_each(|section| self.read(section.entries).map(drop)) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(false),
            result => result.map(|()| true),
        }
    }

    fn read(&self, HintPart { offset, length, crc }: HintPart) -> io::Result<Vec<u8>> {
        // Check before allocating: a corrupt listing may contain any length.
        if u64::from(offset) + u64::from(length) > self.bytes {
            return Err(invalid_data(DecodeError {
                format: "hint file",
                fault: "one of its sections ends after the end of the file",
            }));
        }
        let mut bytes = vec![0; length as usize];
        self.file.read_at(offset.into(), &mut bytes)?;
        if crc32c::crc32c(&bytes) == crc {
            return Ok(bytes);
        }
        Err(invalid_data(DecodeError { format: "hint file", fault: "a checksum differs" }))
    }
}

fn invalid_data(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
